//! `kvcli config show`: prints the settings in effect, and where each comes from.

use std::io::Write as _;

use serde::Serialize;

use crate::command_line::Mode;
use crate::command_line::settings::{DEFAULT_ENDPOINTS, Settings};
use crate::command_line::sources::{KEYS, Origin};
use crate::failure::Failure;
use crate::output::{document, say};

/// One setting in the output of `kvcli config show`, with its value and origin.
#[derive(Serialize)]
struct Shown<'a> {
    setting: &'a str,
    /// The text of the setting, or `None` if it is not set and has no constant default.
    value: Option<&'a str>,
    origin: String,
}

pub(crate) fn show(settings: &Settings) -> Result<(), Failure> {
    let all = KEYS.map(|key| match settings.chosen.get(key) {
        Some(setting) => {
            let kind = match setting.origin {
                Origin::Option(_) => "option",
                Origin::Variable(_) => "environment",
                Origin::File { .. } => "file",
            };
            let origin = format!("{kind} {}", setting.origin);
            Shown { setting: key, value: Some(&setting.text), origin }
        }
        None => {
            let value = (key == "endpoints").then_some(DEFAULT_ENDPOINTS);
            Shown { setting: key, value, origin: "default".to_owned() }
        }
    });
    say(|out| match settings.mode {
        Mode::Json => document(out, &all),
        Mode::Jsonl => all.iter().try_for_each(|shown| document(out, shown)),
        _ => all.iter().try_for_each(|Shown { setting, value, origin }| {
            let line = match value {
                Some(text) => format!("{setting} = {}", toml::Value::from(*text)),
                None => format!("#{setting} ="),
            };
            writeln!(out, "{} # {origin}", cli::pad(&cli::one_line(&line), 40))
        }),
    })
}
