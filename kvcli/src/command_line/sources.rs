//! Decides where each setting comes from: an option, else an environment variable, else the first
//! settings file that has it.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::command_line::Global;
use crate::command_line::settings_files::{SettingsFile, SettingsFiles};
use crate::failure::Failure;

/// The names of all settings, as used in settings files and as long options. The environment
/// variable for `tls-ca`, for example, is `KVCLI_TLS_CA`.
pub(crate) const KEYS: [&str; 9] = [
    "endpoints",
    "timeout",
    "output",
    "namespace",
    "tls",
    "tls-ca",
    "tls-cert",
    "tls-key",
    "token-file",
];

/// The settings that say who the client is and whom it trusts. Their values are paths.
pub(crate) const CREDENTIALS: [&str; 5] = ["tls", "tls-ca", "tls-cert", "tls-key", "token-file"];

/// The settings that name the CA, certificate and private key as separate files, whereas `tls`
/// names one file with all three.
pub(crate) const SEPARATE_TLS_FILES: [&str; 3] = ["tls-ca", "tls-cert", "tls-key"];

/// Returns the names of all environment variables that configure `kvcli`.
pub(crate) fn variables() -> Vec<String> {
    KEYS.into_iter().chain(["config"]).map(variable).collect()
}

fn variable(key: &str) -> String {
    format!("KVCLI_{}", key.to_uppercase().replace('-', "_"))
}

/// The text of a setting, and where it came from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) text: String,
    pub(crate) origin: Origin,
}

/// The option, variable or line that has given a setting its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    Option(&'static str),
    Variable(String),
    File { path: PathBuf, line: usize },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Option(key) => write!(f, "--{key}"),
            Origin::Variable(name) => f.write_str(name),
            Origin::File { path, line } => {
                write!(f, "{}:{line}", cli::one_line(&path.to_string_lossy()))
            }
        }
    }
}

impl Setting {
    /// Parses the setting's text with `parse`. A failure becomes a usage error that names the
    /// option, variable or line that the text came from.
    pub(crate) fn parse<T>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, Failure> {
        parse(&self.text).map_err(|why| Failure::Usage(format!("{}: {why}", self.origin)))
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.text)
    }

    /// Returns what to call the setting in an error message: `--tls`, or `FILE:LINE: tls`.
    pub(crate) fn name(&self) -> String {
        match self.origin {
            Origin::File { .. } => format!("{}: {}", self.origin, self.key),
            Origin::Option(_) | Origin::Variable(_) => format!("--{}", self.key),
        }
    }
}

/// The settings in effect that an option, an environment variable or a file has set. Defaults are
/// not included.
#[derive(Default, Debug)]
pub(crate) struct Chosen(Vec<Setting>);

impl Chosen {
    /// Takes each setting from the options in `global`, else from the environment, else from the
    /// first of `files` that has it. `env` looks up an environment variable.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if a variable is not UTF-8.
    pub(crate) fn new(
        global: &Global,
        env: impl Fn(&str) -> Option<OsString>,
        files: &SettingsFiles,
    ) -> Result<Chosen, Failure> {
        let options = global.settings().map(|(key, text)| Setting {
            key,
            text: text.clone(),
            origin: Origin::Option(key),
        });
        let mut chosen = Chosen(options.collect());
        chosen.add_variables(env)?;
        for file in files.iter() {
            chosen.add_file(file);
        }
        Ok(chosen)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Setting> {
        debug_assert!(KEYS.contains(&key), "{key} is not a setting");
        self.0.iter().find(|setting| setting.key == key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Setting> {
        self.0.iter()
    }

    fn has_any(&self, keys: &[&str]) -> bool {
        keys.iter().any(|key| self.get(key).is_some())
    }

    fn add_variables(&mut self, env: impl Fn(&str) -> Option<OsString>) -> Result<(), Failure> {
        for key in KEYS {
            // `KVCLI_TLS` overrides the variables for the separate files, but not their options.
            let is_overridden = match key {
                "tls" => self.has_any(&SEPARATE_TLS_FILES),
                _ => SEPARATE_TLS_FILES.contains(&key) && self.has_any(&["tls"]),
            };
            if is_overridden || self.has_any(&[key]) {
                continue;
            }
            let name = variable(key);
            // `KVCLI_TIMEOUT= kvcli ...` unsets a variable for one command.
            let Some(text) = env(&name).filter(|text| !text.is_empty()) else { continue };
            let text = text.into_string().map_err(|text| {
                Failure::Usage(format!("{name}: {} is not UTF-8", text.display()))
            })?;
            self.0.push(Setting { key, text, origin: Origin::Variable(name) });
        }
        Ok(())
    }

    /// Adds the settings of `file` that no earlier source has set, except for credentials that
    /// would conflict with those already chosen.
    pub(crate) fn add_file(&mut self, file: &SettingsFile) {
        let credentials = self.open_credentials();
        for key in KEYS {
            let is_open = !CREDENTIALS.contains(&key) || credentials.contains(&key);
            if is_open && self.get(key).is_none() {
                self.0.extend(file.get(key).cloned());
            }
        }
    }

    /// Returns the names of the credential settings that a file of lower precedence may still
    /// supply. Such a file must never change who the client is. For example, an admin's token from
    /// a file would override the user of `--tls`.
    fn open_credentials(&self) -> &'static [&'static str] {
        if self.has_any(&["tls", "tls-ca"]) {
            &[]
        } else if self.has_any(&["tls-cert", "tls-key"]) {
            &["tls-ca"]
        } else if self.has_any(&["token-file"]) {
            // A token needs TLS, and names the user whichever certificate comes with it.
            &["tls", "tls-ca", "tls-cert", "tls-key"]
        } else {
            &CREDENTIALS
        }
    }
}
