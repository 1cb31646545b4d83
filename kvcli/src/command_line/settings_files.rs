//! The settings files of `kvcli`: TOML, with the names of the long options as keys.

use std::path::{Path, PathBuf};

use clerk::parse_endpoints;
use cli::settings_file::{self, Entry};
use toml::de::DeValue;

use crate::command_line::settings::parse_mode;
use crate::command_line::sources::{CREDENTIALS, KEYS, Origin, SEPARATE_TLS_FILES, Setting};
use crate::command_line::{local_node, parse_timeout};
use crate::failure::Failure;

/// The minimum similarity, from 0 to 1, between an unknown name in a settings file and a known
/// setting for the error to ask "did you mean".
const SIMILARITY_MIN: f64 = 0.8;

/// The settings files that a command uses, in order of precedence, the highest first.
#[derive(Clone, Default, Debug)]
pub(crate) struct SettingsFiles {
    files: Vec<SettingsFile>,
    /// Whether these are the default files, because neither `--config` nor `KVCLI_CONFIG` names
    /// one.
    are_usual: bool,
}

/// The valid settings of one file.
#[derive(Clone, Debug)]
pub(crate) struct SettingsFile(pub(crate) Vec<Setting>);

impl SettingsFiles {
    /// Reads the settings file `only` (from `--config`), or else the one that `KVCLI_CONFIG` names,
    /// or else the default files of the user and the system.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if a file cannot be read or has a mistake. Going on without it could send
    /// a write to another cluster.
    pub(crate) fn read(only: Option<&Path>) -> Result<SettingsFiles, Failure> {
        let only = only.map(Path::to_owned).or_else(settings_file::named_for_kvcli);
        let are_usual = only.is_none();
        let paths = only.map_or_else(settings_file::usual_for_kvcli, |path| vec![path]);
        let files: Result<_, _> = paths.iter().map(|path| SettingsFile::read(path)).collect();
        Ok(SettingsFiles { files: files.map_err(Failure::Usage)?, are_usual })
    }

    /// Returns client settings for the nodes that run as services on this machine. Returns `None`
    /// if there are none, or if the user has named a settings file.
    pub(crate) fn local_node(&self) -> Option<SettingsFile> {
        self.are_usual.then(local_node::settings)?
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SettingsFile> {
        self.files.iter()
    }
}

impl SettingsFile {
    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.key == key)
    }

    fn read(path: &Path) -> Result<SettingsFile, String> {
        let text = text::read_file(path).map_err(|error| {
            format!(
                "cannot read the settings file {}: {error}. To do without: --config /dev/null",
                path.display()
            )
        })?;
        SettingsFile::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<SettingsFile, String> {
        let mut entries = settings_file::parse(path, text, checked_text)?;
        let mut file = SettingsFile(Vec::new());
        for key in KEYS {
            let Some(Entry { line, value }) = entries.remove(key) else { continue };
            let text = match CREDENTIALS.contains(&key) {
                true => located(&value, path).display().to_string(),
                false => value,
            };
            file.0.push(Setting { key, text, origin: Origin::File { path: path.into(), line } });
        }
        file.check_tls()?;
        Ok(file)
    }

    /// Checks that the file does not combine `tls` with `tls-ca`, `tls-cert` or `tls-key`, and that
    /// it has both or neither of `tls-cert` and `tls-key`.
    fn check_tls(&self) -> Result<(), String> {
        let separate = SEPARATE_TLS_FILES.iter().find_map(|key| self.get(key));
        if let Some(separate) = separate.filter(|_| self.get("tls").is_some()) {
            let name = separate.name();
            return Err(format!("{name} conflicts with tls, which has everything in one file"));
        }
        match (self.get("tls-cert"), self.get("tls-key")) {
            (Some(cert), None) => Err(format!("{} needs tls-key in the same file", cert.name())),
            (None, Some(key)) => Err(format!("{} needs tls-cert in the same file", key.name())),
            _ => Ok(()),
        }
    }
}

/// Resolves the path `text`, which appears in the settings file `from`. A relative path starts in
/// the directory of that file, and `~/` in the user's home directory.
fn located(text: &str, from: &Path) -> PathBuf {
    match (text.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => from.with_file_name("").join(text),
    }
}

/// Validates the TOML value of the setting `key`, and converts it to the text that the command-line
/// option of that name takes. `source` is the value as written in the file, for error messages.
fn checked_text(key: &str, value: &DeValue<'_>, source: &str) -> Result<String, String> {
    if !KEYS.contains(&key) {
        return Err(unknown(key));
    }
    let text = match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Array(list) if key == "endpoints" => {
            let texts: Option<Vec<&str>> = list.iter().map(|one| one.get_ref().as_str()).collect();
            texts.map(|texts| texts.join(","))
        }
        _ => None,
    };
    let wrong = |why: &str| format!("{key} = {source}: {why}");
    let example = match key {
        "endpoints" => r#"["db1:7117", "db2"]"#,
        "timeout" => r#""5s""#,
        "output" => r#""json""#,
        "namespace" => r#""NAME""#,
        _ => r#""FILE""#,
    };
    // An empty namespace overrides that of a weaker file.
    let text = text.filter(|text| !text.is_empty() || key == "namespace");
    let text = text.ok_or_else(|| wrong(&format!("write it like {key} = {example}")))?;
    let mistake = match key {
        "endpoints" => parse_endpoints(&text).err().map(|error| error.to_string()),
        "timeout" => parse_timeout(&text).err(),
        "output" => parse_mode(&text).err(),
        _ => None,
    };
    mistake.map_or(Ok(text), |why| Err(wrong(&why)))
}

/// Returns the error message for the unknown setting `key`, with a suggestion if a known name is
/// similar. The message leaves out the value, which may be a secret.
fn unknown(key: &str) -> String {
    let name = key.rsplit('.').next().unwrap_or(key).to_lowercase();
    let similarity = |known: &str| strsim::jaro(known, &name);
    let closest = KEYS.into_iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    match closest.filter(|known| SIMILARITY_MIN <= similarity(known)) {
        Some(known) => format!("unknown setting {key}; did you mean {known}?"),
        None => format!("unknown setting {key}; the settings are {}", KEYS.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::parse::parse;
    use crate::command_line::sources::Chosen;

    /// Returns the settings that result from these options and variables, and from the content of
    /// the files `/user/f` and `/system/f`.
    fn chosen(options: &str, variables: &[(&str, &str)], files: [&str; 2]) -> String {
        let words = cli::words::split(format!("kvcli {options} get k").as_bytes()).unwrap();
        let files = ["/user/f", "/system/f"].into_iter().zip(files);
        let files = files.map(|(path, text)| SettingsFile::parse(path.as_ref(), text));
        let files = SettingsFiles { files: files.map(Result::unwrap).collect(), are_usual: false };
        let env = |name: &str| Some(variables.iter().find(|(set, _)| *set == name)?.1.into());
        let chosen = Chosen::new(&parse(&words).unwrap().global, env, &files).unwrap();
        let texts = KEYS.map(|key| Some(format!("{key}={}", chosen.get(key)?.text)));
        texts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn settings_come_from_options_then_variables_then_the_users_file_then_the_system_file() {
        let user = "endpoints = 'u'\ntimeout = '3s'\noutput = 'plain'";
        let system = "endpoints = 's'\ntimeout = '4s'\noutput = 'json'\nnamespace = 'system'";
        let variables = [("KVCLI_ENDPOINTS", "v"), ("KVCLI_TIMEOUT", "2s")];
        assert_eq!(
            chosen("--endpoints o", &variables, [user, system]),
            "endpoints=o timeout=2s output=plain namespace=system"
        );
    }

    #[test]
    fn endpoints_may_be_a_list_and_paths_are_relative_to_their_file() {
        let user = "endpoints = ['a:1', 'b']\ntoken-file = 'secrets/token'";
        assert_eq!(
            chosen("", &[], [user, "tls-ca = '/ca.crt'"]),
            "endpoints=a:1,b tls-ca=/ca.crt token-file=/user/secrets/token"
        );
    }

    #[test]
    fn a_file_never_changes_the_user_identity_set_by_a_settings_source_of_higher_precedence() {
        let admin = "tls = 'admin.pem'\ntoken-file = 'admin.token'";
        let separate = "tls-ca = 'ca'\ntoken-file = 'admin.token'";
        for (options, system, expected) in [
            (
                "--endpoints a",
                admin,
                "endpoints=a tls=/system/admin.pem token-file=/system/admin.token",
            ),
            ("--tls app.pem", admin, "tls=app.pem"),
            ("--tls app.pem", separate, "tls=app.pem"),
            ("--tls-ca ca", admin, "tls-ca=ca"),
            ("--tls-ca ca --token-file t", admin, "tls-ca=ca token-file=t"),
            ("--token-file t", admin, "tls=/system/admin.pem token-file=t"),
            ("--tls-cert c --tls-key k", separate, "tls-ca=/system/ca tls-cert=c tls-key=k"),
        ] {
            assert_eq!(chosen(options, &[], ["", system]), expected, "{options}");
        }
        assert_eq!(chosen("", &[("KVCLI_TLS_CA", "ca")], ["", admin]), "tls-ca=ca");
        assert_eq!(chosen("", &[], ["tls = 'app.pem'", admin]), "tls=/user/app.pem");
    }

    #[test]
    fn the_value_of_an_unknown_setting_is_never_printed() {
        for line in ["token = kvt_SECRET", "token = 'kvt_SECRET'"] {
            let error = SettingsFile::parse("f.toml".as_ref(), line).unwrap_err();
            assert!(error.contains("unknown setting token") && !error.contains("kvt_"), "{error}");
        }
    }

    #[test]
    fn a_mistake_in_a_settings_file_is_named_with_its_line() {
        for (line, expected) in [
            ("endpoint = 'a'", "unknown setting endpoint; did you mean endpoints?"),
            ("tls_ca = 'a'", "did you mean tls-ca?"),
            ("colour = 'a'", "the settings are endpoints, timeout,"),
            ("endpoints = db1", "write endpoints = \"db1\""),
            ("endpoints = []", "write it like endpoints = [\"db1:7117\""),
            ("endpoints = {}", "write it like endpoints"),
            ("endpoints = ['a', 1]", "write it like endpoints"),
            ("endpoints = ['a:x']", "\"a:x\" is not an address"),
            ("timeout = 5", "write it like timeout = \"5s\""),
            ("timeout = 'soon'", "is not a duration"),
            ("output = 'xml'", "is not an output mode"),
            ("tls = ''", "write it like tls = \"FILE\""),
            ("tls-ca = 'a'\ntls = 'b'", "tls-ca conflicts with tls"),
            ("tls-cert = 'a'", "tls-cert needs tls-key"),
            ("tls-key = 'a'", "tls-key needs tls-cert"),
            ("namespace = 'again'", "may appear only once"),
        ] {
            let text = format!("# a comment\nnamespace = ''\n{line}");
            let error = SettingsFile::parse("f.toml".as_ref(), &text).unwrap_err();
            assert!(error.starts_with("f.toml:3: ") && error.contains(expected), "{error}");
        }
    }
}
