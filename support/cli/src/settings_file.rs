//! Reads the TOML files that hold settings, and names the line of each mistake.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use crate::escape::one_line;

/// The path of `kvcli`'s system-wide settings file.
const SYSTEM_FILE: &str = "/etc/kvcli.toml";

/// The maximum number of mistakes that are reported, so that a large file of another kind is
/// refused quickly.
const MISTAKES_MAX: usize = 20;

/// The value of a setting in a file, with the number of its line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry<T> {
    pub line: usize,
    pub value: T,
}

/// Returns the path in `KVCLI_CONFIG`, which `kvcli` reads instead of its default settings files.
/// Returns `None` if that variable is unset or empty.
pub fn named_for_kvcli() -> Option<PathBuf> {
    variable("KVCLI_CONFIG")
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|text| !text.is_empty()).map(PathBuf::from)
}

/// Returns those of `kvcli`'s default settings files that exist: first the user's, then the
/// system's. They apply unless a settings file is named explicitly.
pub fn usual_for_kvcli() -> Vec<PathBuf> {
    let absolute = |name| variable(name).filter(|path| path.is_absolute());
    let dir = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
    let own = dir.map(|dir| dir.join("kvcli.toml"));
    // A broken link counts, so that it is reported. Another user's home directory does not.
    own.into_iter()
        .chain([SYSTEM_FILE.into()])
        .filter(|path| path.symlink_metadata().is_ok())
        .collect()
}

/// Returns whether a `kvcli` with the environment of this process would read a settings file.
pub fn kvcli_has_any() -> bool {
    named_for_kvcli().map_or_else(|| !usual_for_kvcli().is_empty(), |path| path != *"/dev/null")
}

/// Parses `text`, the content of the TOML file `path`, into settings by name. `convert` validates
/// and converts one setting, given its name, its parsed value, and the value's source text.
///
/// # Errors
///
/// Fails with a line `FILE:LINE: MISTAKE` for each of the first mistakes, in the order of the file.
pub fn parse<T>(
    path: &Path,
    text: &str,
    convert: impl Fn(&str, &DeValue<'_>, &str) -> Result<T, String>,
) -> Result<BTreeMap<String, Entry<T>>, String> {
    let line_at = |offset| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let located =
        |line: usize, mistake: &str| one_line(&format!("{}:{line}: {mistake}", path.display()));
    let table = DeTable::parse(text).map_err(|error| {
        let line = line_at(error.span().unwrap_or_default().start);
        let mistake = match unquoted(text.lines().nth(line - 1).unwrap_or_default()) {
            // The value of an unknown key may be a secret, so it must not be repeated.
            Some((key, value)) => {
                let source = format!("\"{value}\"");
                convert(key, &DeValue::String(value.into()), &source)
                    .err()
                    .unwrap_or_else(|| format!("a text needs quotes; write {key} = {source}"))
            }
            None => format!(
                "{}; a line is KEY = VALUE, and each KEY may appear only once",
                error.message()
            ),
        };
        located(line, &mistake)
    })?;
    let mut settings = BTreeMap::new();
    let mut mistakes = Vec::new();
    let mut entries = entries("", table.get_ref(), text);
    entries.sort_by_key(|(_, at, _)| at.start);
    for (key, at, value) in entries {
        let line = line_at(at.start);
        match convert(&key, value, &text[at]) {
            Ok(value) => drop(settings.insert(key, Entry { line, value })),
            Err(mistake) => mistakes.push(located(line, &mistake)),
        }
        if mistakes.len() == MISTAKES_MAX {
            break;
        }
    }
    if mistakes.is_empty() { Ok(settings) } else { Err(mistakes.join("\n  ")) }
}

/// Flattens a TOML table into its keys, each with the byte range of its value and the value. Keys
/// in sections are `SECTION.KEY`: there is no such setting, but the error can name a similar one.
fn entries<'a>(
    section: &str,
    table: &'a DeTable<'_>,
    text: &str,
) -> Vec<(String, Range<usize>, &'a DeValue<'a>)> {
    let entry = |(key, value): (&'a toml::Spanned<_>, &'a toml::Spanned<DeValue<'a>>)| {
        let key = format!("{section}{}", key.get_ref());
        match value.get_ref() {
            // `KEY = {}` has no keys to report, so it counts as a value.
            DeValue::Table(table) if !table.is_empty() || !text[value.span()].starts_with('{') => {
                entries(&format!("{key}."), table, text)
            }
            other => vec![(key, value.span(), other)],
        }
    };
    table.iter().flat_map(entry).collect()
}

/// Returns the key and the value of a TOML `line` that is invalid only because its value lacks
/// quotes. Returns `None` for any other line.
fn unquoted(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default().trim();
    let quoted = format!("{} = \"{value}\"", key.trim());
    (!value.is_empty() && DeTable::parse(line).is_err() && DeTable::parse(&quoted).is_ok())
        .then_some((key.trim(), value))
}
