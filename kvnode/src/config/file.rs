//! The configuration file of `kvnode run`: TOML, one key for each flag. The module `flags` alone
//! defines names, types and defaults. Each value is parsed like that of its flag, and then replaces
//! the default of the flag for this process. So flags and environment override it, and a new flag
//! is a new key.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use clap::builder::{OsStr, Resettable};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, ArgMatches, Command};
use cli::settings_file::{self, Entry};
use toml::de::DeValue;

use crate::config::flags::definition;
use crate::exit::{Exit, Failure};

/// The settings read from a configuration file. Empty if no file is given.
#[derive(Default, Debug)]
pub(crate) struct ConfigFile {
    pub(crate) path: Option<PathBuf>,
    settings: BTreeMap<String, Setting>,
}

/// One setting of the configuration file, with its value converted to the arguments of the
/// corresponding flag.
type Setting = Entry<Vec<String>>;

impl ConfigFile {
    /// Reads the file named by `--config` in `arguments`, or by `KVNODE_CONFIG`.
    pub(crate) fn named_by(arguments: &[OsString]) -> Result<ConfigFile, Failure> {
        // Required flags may be set in the file, so none is required yet. Other errors are found
        // again, and reported, when the whole command line is parsed.
        let matches = definition(|flag| flag.required(false)).try_get_matches_from(arguments).ok();
        let name = matches
            .as_ref()
            .and_then(run_flags)
            .and_then(|flags| flags.get_one::<PathBuf>("config"));
        name.map_or_else(|| Ok(ConfigFile::default()), |name| ConfigFile::read(name))
    }

    fn read(name: &Path) -> Result<ConfigFile, Failure> {
        let optional = name
            .as_os_str()
            .as_bytes()
            .strip_prefix(b"-")
            .map(|name| PathBuf::from(OsString::from_vec(name.to_vec())));
        let path = optional.as_deref().unwrap_or(name);
        match text::read_file(path) {
            Ok(text) => match parse(path, &text) {
                Ok(settings) => Ok(ConfigFile { path: Some(path.to_owned()), settings }),
                Err(errors) => Err(Exit::Config.with_message(errors)),
            },
            Err(error) if error.kind() == ErrorKind::NotFound && optional.is_some() => {
                Ok(ConfigFile::default())
            }
            Err(error) => Err(Exit::Config.with_message(format!(
                "cannot read the configuration file {}: {error}",
                path.display()
            ))),
        }
    }

    /// Makes the value in the file, if there is one, the default of this flag.
    pub(crate) fn complete(&self, flag: Arg) -> Arg {
        match flag.get_long().and_then(|key| self.settings.get(key)) {
            Some(setting) if !crate::config::flags::is_overridden(&flag) => {
                flag.required(false).default_values(&setting.value)
            }
            _ => flag,
        }
    }

    /// Returns `FILE:LINE` of a setting, if it is in the file.
    pub(crate) fn place(&self, key: &str) -> Option<String> {
        Some(format!("{}:{}", self.path.as_ref()?.display(), self.settings.get(key)?.line))
    }
}

/// Returns the parsed flags of `kvnode run` or `kvnode config`, and `None` for other subcommands.
pub(crate) fn run_flags(matches: &ArgMatches) -> Option<&ArgMatches> {
    match matches.subcommand()? {
        ("run", flags) => Some(flags),
        ("config", action) => Some(action.subcommand()?.1),
        _ => None,
    }
}

/// Returns the flags of `run` that a file can set.
pub(crate) fn settings() -> Vec<Arg> {
    let command = definition(|flag| flag);
    let run = command.find_subcommand("run").expect("it is defined");
    run.get_arguments().filter(|flag| flag.get_long() != Some("config")).cloned().collect()
}

/// Returns the TOML line that sets this flag to its default, or to the name of its value if it has
/// none.
pub(crate) fn example(flag: &Arg) -> String {
    let defaults: Vec<String> = flag
        .get_default_values()
        .iter()
        .map(|value| value.to_string_lossy().into_owned())
        .collect();
    let names =
        || flag.get_value_names().unwrap_or_default().iter().map(ToString::to_string).collect();
    match defaults.is_empty() {
        true if !flag.get_action().takes_values() => assignment(flag, vec!["false".to_owned()]),
        true => assignment(flag, names()),
        false => assignment(flag, defaults),
    }
}

/// Returns the TOML line that sets this flag to these values.
pub(crate) fn assignment(flag: &Arg, values: Vec<String>) -> String {
    let is_number = |text: &str| {
        text == "N" || text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
    };
    let is_bare = |text: &str| is_number(text) || !flag.get_action().takes_values();
    let literal =
        |text: String| if is_bare(&text) { text } else { toml::Value::from(text).to_string() };
    let values: Vec<String> = values.into_iter().map(literal).collect();
    let is_list = matches!(flag.get_action(), ArgAction::Append);
    let key = flag.get_long().expect("all flags have long names");
    let values = values.join(", ");
    if is_list { format!("{key} = [{values}]") } else { format!("{key} = {values}") }
}

/// Parses `text`, the content of the configuration file at `path`, into its settings by name.
/// Fails with a message that lists all errors, and where in the file they are.
fn parse(path: &Path, text: &str) -> Result<BTreeMap<String, Setting>, String> {
    let flags = settings();
    settings_file::parse(path, text, |key, value, source| values(&flags, key, value, source))
}

/// Validates the TOML value of `key`, and converts it to the arguments of the corresponding flag.
/// `source` is the value as it is written in the file.
fn values(
    flags: &[Arg],
    key: &str,
    value: &DeValue<'_>,
    source: &str,
) -> Result<Vec<String>, String> {
    // The environment must not hide an error of the file.
    let independent = |flag: &Arg| flag.clone().required(false).env(Resettable::<OsStr>::Reset);
    let command = Command::new("file")
        .no_binary_name(true)
        .disable_help_flag(true)
        .args(flags.iter().map(independent));
    let Some(flag) = flags.iter().find(|flag| flag.get_long() == Some(key)) else {
        let similar = command.try_get_matches_from([format!("--{key}")]).err();
        return Err(
            match similar.as_ref().and_then(|error| error.get(ContextKind::SuggestedArg)) {
                Some(ContextValue::String(flag)) => {
                    format!("unknown setting {key}; did you mean {}?", flag.trim_start_matches('-'))
                }
                _ => format!("unknown setting {key}; `kvnode config show` lists all"),
            },
        );
    };
    let what = if flag.get_default_values().is_empty() { "expected" } else { "default" };
    let wrong = |reason: &str| format!("{key} = {source}: {reason} ({what}: {})", example(flag));
    let text = |value: &DeValue<'_>| match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Some(number.as_str().to_owned()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(is) => Some(is.to_string()),
        _ => None,
    };
    let values = match value {
        DeValue::Boolean(is) if !flag.get_action().takes_values() => {
            return Ok(vec![is.to_string()]);
        }
        _ if !flag.get_action().takes_values() => return Err(wrong("write true or false")),
        DeValue::Array(values) if matches!(flag.get_action(), ArgAction::Append) => {
            values.iter().map(|value| text(value.get_ref())).collect()
        }
        value => text(value).map(|text| vec![text]),
    };
    let values = values.ok_or_else(|| wrong("one text or number is needed"))?;
    match command.try_get_matches_from(values.iter().map(|value| format!("--{key}={value}"))) {
        Ok(_) => Ok(values),
        Err(error) => Err(wrong(&reason(&error))),
    }
}

/// Extracts from clap's error the reason why a value is invalid.
fn reason(error: &clap::Error) -> String {
    match (std::error::Error::source(error), error.get(ContextKind::ValidValue)) {
        (Some(source), _) => source.to_string(),
        (None, Some(ContextValue::Strings(possible))) if !possible.is_empty() => {
            format!("write {}", possible.join(" or "))
        }
        _ => "a value is required".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boolean_flag_is_set_in_the_config_file_by_true_or_false_and_not_by_a_string() {
        let flags = [Arg::new("quiet").long("quiet").action(ArgAction::SetTrue)];
        assert_eq!(
            values(&flags, "quiet", &DeValue::Boolean(false), "false"),
            Ok(vec!["false".to_owned()])
        );
        assert!(
            values(&flags, "quiet", &DeValue::String("no".into()), "\"no\"")
                .unwrap_err()
                .contains("write true or false")
        );
        let file = ConfigFile {
            path: None,
            settings: [("quiet".to_owned(), Setting { line: 1, value: vec!["true".to_owned()] })]
                .into(),
        };
        let command = Command::new("test").args(flags.map(|flag| file.complete(flag)));
        assert!(command.get_matches_from(["test"]).get_flag("quiet"));
    }

    /// Checks that `packaging/kvnode.toml` lists every setting with its help and default.
    /// `UPDATE_GOLDENFILES=1` writes the file.
    #[test]
    fn the_packaged_config_file_lists_every_setting_with_its_default() {
        const HEAD: &str = "\
# Settings of a node. systemd's unit reads /etc/kvnode/NAME.toml and sets data-dir itself; \
                            otherwise: kvnode run --config FILE.
#
# Each line shows the default, or what is expected. Remove the # to change it. Flags (--tick 20ms) \
                            and environment variables
# (KVNODE_TICK=20ms) override this file. `kvnode config check --config FILE` finds errors, `kvnode \
                            config show --config FILE`
# prints what is in effect. Changes need a restart.
";
        let mut text = HEAD.to_owned();
        let mut defaults = String::new();
        for flag in settings() {
            let mut line = "#".to_owned();
            for word in flag.get_help().unwrap().to_string().split_whitespace() {
                if line.len() + word.len() > 120 {
                    text += &format!("\n{line}");
                    line = "#".to_owned();
                }
                line += &format!(" {word}");
            }
            text += &format!("\n{line}\n#{}\n", example(&flag));
            if !flag.get_default_values().is_empty() {
                defaults += &format!("{}\n", example(&flag));
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/kvnode.toml");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        assert_eq!(
            std::fs::read_to_string(path).unwrap_or_default(),
            text,
            "UPDATE_GOLDENFILES=1 cargo test -p kvnode packaged"
        );

        let parsed = parse(Path::new(path), &defaults).unwrap();
        assert!(parsed.len() > 5, "{defaults}");
        for flag in settings() {
            let values = parsed
                .get(flag.get_long().unwrap())
                .map(|setting| setting.value.clone())
                .unwrap_or_default();
            assert_eq!(values, flag.get_default_values(), "{flag}");
        }
    }
}
