//! Completes keys in bash and zsh, one level at a time. `kvcli shell` shares the search.
//!
//! On Tab, the shell's script runs `kvcli --complete-key SHELL BEFORE AFTER`, with the text of the
//! command before and after the cursor. Bash adds the text that it is going to replace. Nothing in
//! the line is ever executed, and the settings are those that the command itself would have.

mod bash; // quotes completions for bash
mod line; // the words of a line of bash or zsh
pub(crate) mod names; // asks the cluster

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use clap::{ArgMatches, FromArgMatches as _};
use cli::Completers;
use cli::words::Unfinished;

use self::names::Source;
use crate::command_line::settings::Settings;
use crate::command_line::settings_files::SettingsFiles;
use crate::command_line::{self, Command, Global, Mode, PLACEHOLDER};
use crate::exit;
use crate::output::say;

/// The first argument with which the scripts run `kvcli`.
pub(crate) const OPTION: &str = "--complete-key";

pub(crate) const COMPLETERS: Completers = Completers {
    bash: include_str!("completion/keys.bash"),
    zsh: include_str!("completion/keys.zsh"),
};

/// The clap ids of the arguments that take keys or prefixes of keys.
const KEY_ARGUMENTS: [&str; 5] = ["key", "keys", "prefix", "from", "to"];

/// Prints the completions, and returns the exit code: 0 if the cursor is at a key, even if none is
/// found. Bash gets quoted lines. Zsh quotes them itself, and gets a zero byte after each.
pub(crate) fn main(arguments: &[OsString]) -> u8 {
    let arguments: Vec<&[u8]> = arguments.iter().map(|argument| argument.as_bytes()).collect();
    let (before, after, replaced) = match arguments[..] {
        [b"bash", before, after, replaced] => (before, after, Some(replaced)),
        [b"zsh", before, after] => (before, after, None),
        _ => return exit::USAGE,
    };
    let Some(place) = KeyPlace::of(before, after) else { return exit::NO };
    let KeyPlace { typed, global, allows_hyphen } = place;
    let mut found = names::find(typed.clone(), move || source(global));
    // No argument can contain a zero byte.
    found.retain(|name| !name.contains(&0) && (allows_hyphen || !name.starts_with(b"-")));
    let (completions, end) = match replaced {
        Some(replaced) => {
            let rests: Vec<&[u8]> = found.iter().map(|name| &name[typed.len()..]).collect();
            (bash::completions(before, replaced, &rests), b'\n')
        }
        None => (found, 0),
    };
    let printed = say(|out| {
        for completion in completions {
            out.extend(completion);
            out.push(end);
        }
        Ok(())
    });
    exit::report(printed.map(|()| 0), Mode::Plain)
}

/// A place in a command line at which a key is being typed.
#[derive(Debug)]
struct KeyPlace {
    /// The beginning of the key, without quotes.
    typed: Vec<u8>,
    /// The options of the line that choose the cluster, the user and the namespace.
    global: Global,
    /// Whether a key that begins with a hyphen would not be taken for an option here.
    allows_hyphen: bool,
}

impl KeyPlace {
    /// Returns the place between the texts `before` and `after`, unless no key is expected there.
    fn of(before: &[u8], after: &[u8]) -> Option<KeyPlace> {
        let Unfinished { mut earlier, word: mut typed, .. } = line::split(before);
        // With the placeholder, there is a word at the cursor even if nothing is typed yet.
        let all = line::split(&[before, PLACEHOLDER.as_bytes(), after, b" "].concat()).earlier;
        let later = all.get(earlier.len() + 1..).unwrap_or_default();
        let mut allows_hyphen = earlier.iter().any(|word| word == "--");
        if typed.starts_with(b"-") && !allows_hyphen {
            // Only the value of an option such as `--prefix=` can be a key.
            let equals = typed.iter().position(|byte| *byte == b'=')?;
            let value = typed.split_off(equals + 1);
            earlier.push(OsString::from_vec(typed[..equals].to_vec()));
            typed = value;
            allows_hyphen = true;
        }
        let matches = parse_around_cursor(earlier.get(1..)?, later);
        matches.subcommand().filter(|(_, arguments)| is_at_key(arguments))?;
        Some(KeyPlace { typed, global: Global::from_arg_matches(&matches).ok()?, allows_hyphen })
    }
}

/// Parses as much as possible of a command line that has a placeholder between the words `earlier`
/// and `later`. They do not include the name of the program.
pub(crate) fn parse_around_cursor(earlier: &[OsString], later: &[OsString]) -> ArgMatches {
    let line = [&["kvcli".into()], earlier, &[PLACEHOLDER.into()], later].concat();
    command_line::definition().ignore_errors(true).try_get_matches_from(line).unwrap_or_default()
}

/// Returns whether a command has taken the placeholder of [`parse_around_cursor`] for a key.
pub(crate) fn is_at_key(arguments: &ArgMatches) -> bool {
    let values = KEY_ARGUMENTS.iter().filter_map(|id| arguments.try_get_raw(id).ok().flatten());
    values.flatten().any(|value| value == PLACEHOLDER)
}

/// Returns where a command with the options `global` would look for keys, or `None` if its settings
/// are invalid.
fn source(global: Global) -> Option<Source> {
    let files = SettingsFiles::read(global.config.as_deref()).ok()?;
    let global = Global { resume: None, ..global };
    // A shell has every setting that any command on keys has.
    let settings = Settings::new(global, &Command::Shell, |name| std::env::var_os(name), files);
    let Settings { endpoints, namespace, tls, mode, .. } = settings.ok()?;
    Some(Source { endpoints, options: tls.options(mode).ok()?, namespace })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the place at the `|` of `line`.
    fn place(line: &str) -> Option<KeyPlace> {
        let (before, after) = line.split_once('|').unwrap();
        KeyPlace::of(before.as_bytes(), after.as_bytes())
    }

    #[test]
    fn keys_are_completed_only_where_a_key_or_a_prefix_is_expected() {
        for (line, typed) in [
            ("kvcli get |", Some("")),
            ("kvcli get a 'b c|", Some("b c")),
            ("./kvcli put a\\ b| v", Some("a b")),
            ("kvcli put | v", Some("")),
            ("kvcli rm --prefix=a/|", Some("a/")),
            ("kvcli get -- -a|", Some("-a")),
            ("kvcli ls --from a|b --limit 1", Some("a")),
            ("kvcli|", None),
            ("kvcli ge|", None),
            ("kvcli get --st|", None),
            ("kvcli get --endpoints=a|", None),
            ("kvcli put k |", None),
            ("kvcli load |", None),
        ] {
            assert_eq!(place(line).map(|place| place.typed), typed.map(Vec::from), "{line}");
        }
    }

    #[test]
    fn the_options_on_both_sides_of_the_cursor_choose_the_cluster() {
        for line in [
            "kvcli --endpoints a:1 --token-file=t get |",
            "kvcli get --endpoints=a:1 k| --token-file t",
            "kvcli put | --endpoints 'a:1' --token-file t",
            "kvcli --token-file t get 'a b|' --endpoints a:1",
        ] {
            let Global { endpoints, tls, .. } = place(line).unwrap().global;
            let given = (endpoints.as_deref(), tls.token_file.as_deref());
            assert_eq!(given, (Some("a:1"), Some("t")), "{line}");
        }
    }
}
