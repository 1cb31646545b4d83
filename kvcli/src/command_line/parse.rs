//! Parses the command line, and refuses options where a script may have meant a value.
//!
//! `kvcli put k "$value"` must store the content of `$value` or fail. If that is `--timeout=1s` or
//! `-h`, the parser sees an option and no value. It would read a file or print the help, and exit
//! with 0.

use std::cell::RefCell;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::FromArgMatches as _;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use cli::words::quote;

use crate::command_line::{self, Cli, PLACEHOLDER, suggestions};

/// Parses a command line, whose first word is the name of the program.
///
/// # Errors
///
/// Returns clap's errors, which include requests for help. Also fails if the command does not use a
/// given global option, if VALUE is missing, or if `--help` comes with an operand.
pub(crate) fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let parsed = read(words).map_err(cli::printable_usage);
    if let Ok(cli) = &parsed
        && let Some(option) =
            cli.global.given().find(|option| !command_line::uses(cli.command.name(), option))
    {
        let name = cli.command.name();
        return Err(refuse(&format!(
            "--{option} is not an option of {name}; see: kvcli {name} --help"
        )));
    }
    match &parsed {
        Ok(cli) if cli.command.write().is_some_and(|write| write.value.is_none()) => {
            // An option and its argument may be the two words of a `$value` without quotes. But
            // `--file f` says where the value is.
            let has_no_file = cli.command.write().is_some_and(|write| write.file.is_none());
            let count_max = if has_no_file { 2 } else { 1 };
            let mut candidates = (1..=count_max).flat_map(|count| {
                words[1..].windows(count).enumerate().map(move |(at, some)| (at + 1, some))
            });
            match candidates.find(|(at, some)| could_be_value(words, *at, some.len())) {
                Some((_, some)) => Err(in_place_of_value(some, cli.command.name())),
                None if has_no_file => Err(no_value(cli.command.name())),
                None => parsed,
            }
        }
        Err(error) if error.kind() == ErrorKind::DisplayHelp => match command_with_operand(words) {
            Some(name) => Err(help_beside_operand(&name)),
            None => parsed,
        },
        Err(error) if let Some(hint) = suggestions::hint(error, words) => Err(refuse(&hint)),
        _ => parsed,
    }
}

/// Parses a command line with clap alone, without the additional checks of [`parse`].
fn read(words: &[OsString]) -> Result<Cli, clap::Error> {
    thread_local! {
        /// Building it takes many times longer than parsing a line of the shell.
        static DEFINITION: RefCell<clap::Command> = RefCell::new(command_line::definition());
    }
    DEFINITION.with_borrow_mut(|definition| {
        let mut matches = definition.try_get_matches_from_mut(words)?;
        Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(definition))
    })
}

/// Returns whether the `count` words from index `at` stand where the command expects its VALUE.
fn could_be_value(words: &[OsString], at: usize, count: usize) -> bool {
    let mut words = words.to_vec();
    words.splice(at..at + count, [PLACEHOLDER.into()]);
    let Ok(cli) = read(&words) else { return false };
    cli.command.write().is_some_and(|write| write.value.as_deref() == Some(OsStr::new(PLACEHOLDER)))
}

/// Returns the command's name, if the line has a KEY, a PREFIX or a FILE together with `--help`.
fn command_with_operand(words: &[OsString]) -> Option<String> {
    let others = words.iter().filter(|word| *word != "-h" && *word != "--help");
    let matches =
        command_line::definition().ignore_errors(true).try_get_matches_from(others).ok()?;
    let (name, matches) = matches.subcommand()?;
    let definition = command_line::definition();
    let is_given = |operand: &clap::Arg| {
        matches.value_source(operand.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    let has_operand = definition.find_subcommand(name)?.get_positionals().any(is_given);
    has_operand.then(|| name.to_owned())
}

fn no_value(name: &str) -> clap::Error {
    refuse(&format!(
        "VALUE is missing. Is it a variable without quotes?\n  for an empty value:  kvcli {name} \
         ... KEY ''\n  for standard input:  kvcli {name} ... KEY -"
    ))
}

fn in_place_of_value(words: &[OsString], name: &str) -> clap::Error {
    let shown = cli::words::join(words.iter().map(OsString::as_os_str));
    let value = quote(words.join(OsStr::new(" ")).as_bytes());
    refuse(&format!(
        "`{shown}` is in the place of VALUE, and VALUE is missing\n  to store it:        kvcli \
         {name} ... -- KEY {value}\n  as an option:       write it before KEY"
    ))
}

fn help_beside_operand(name: &str) -> clap::Error {
    refuse(&format!(
        "`--help` together with other arguments of {name}: nothing was done\n  \
         for the help:       kvcli {name} --help\n  \
         as a key or value:  write it after `--`"
    ))
}

fn refuse(why: &str) -> clap::Error {
    clap::Error::raw(ErrorKind::ArgumentConflict, format!("{why}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Cli, clap::Error> {
        parse(&cli::words::split(format!("kvcli {line}").as_bytes()).unwrap())
    }

    #[test]
    fn an_option_in_place_of_the_value_is_refused() {
        for (line, word) in [
            ("put k --timeout=1s", "--timeout=1s"),
            ("append k --output=json", "--output=json"),
            ("put k -ojson", ""),
            ("put -- k -", ""),
            ("put k --", "--"),
            ("put k --timeout 1s", "--timeout 1s"),
            ("append k -o json", "-o json"),
            ("put k --timeout 1s -", ""),
            ("put k --timeout 1s v", ""),
            ("put --timeout 1s k -", ""),
            ("cas k --timeout=1s --expect=1", "--timeout=1s"),
            ("cas --expect 1 k --timeout=1s", "--timeout=1s"),
            ("cas k --absent -", ""),
            ("cas --expect=1 k -", ""),
            ("put --timeout=1s k -", ""),
            ("--timeout 1s -o json put k -", ""),
            ("put k --timeout=1s -", ""),
            ("put k --timeout=1s v", ""),
            ("put k --file=f", "--file=f"),
            ("put k --file f", ""),
            ("put --file=f k", ""),
            ("put --timeout=1s VALUE -", ""),
        ] {
            match parse_line(line) {
                Ok(_) => assert_eq!(word, "", "{line}"),
                Err(error) => {
                    let text = error.to_string();
                    assert!(
                        !word.is_empty()
                            && text.contains(&format!("`{word}` is in the place of VALUE")),
                        "{line}: {text}"
                    );
                }
            }
        }
    }

    #[test]
    fn common_mistakes_and_etcdctl_commands_get_a_suggestion() {
        for (line, hint) in [
            ("put k", "kvcli put ... KEY -"),
            ("append k", "VALUE is missing"),
            ("cas k --absent", "VALUE is missing"),
            ("get --prefix app/", "kvcli scan PREFIX"),
            ("--namespace get watch app/ --prefix", "kvcli watch PREFIX"),
            ("ls --prefix=app/", "kvcli scan PREFIX"),
            ("elect x", "kvcli lock NAME"),
            ("--endpoints a snapshot save f", "kvcli backup FILE"),
            ("endpoint health", "kvcli status"),
            ("move-leader 1", "kvcli transfer-leader"),
            ("lease keep-alive 1", "kvcli lease keep"),
            ("restore monday.backup", "kvnode restore"),
            ("revert k --at 2s", "--to POSITION"),
            ("stauts", "'status'"),
        ] {
            let error = parse_line(line).unwrap_err();
            assert!(error.use_stderr() && error.to_string().contains(hint), "{line}: {error}");
        }
    }

    #[test]
    fn options_that_a_command_does_not_support_are_refused_and_not_in_its_help() {
        let options =
            [("--endpoints", "a"), ("--timeout", "1s"), ("--output", "json"), ("--namespace", "n")];
        for command in command_line::definition()
            .get_subcommands()
            .map(|command| command.get_name())
            .filter(|name| *name != "help")
        {
            let help = parse_line(&format!("{command} --help")).unwrap_err().to_string();
            let command = match command {
                "member" => "member list",
                "cluster" => "cluster level",
                "config" => "config show",
                "lease" => "lease list",
                "user" => "user list",
                "backup" => "backup file",
                "compact" => "compact now",
                command => command,
            };
            let is_write = ["cas", "txn", "lease list", "load"].contains(&command)
                || wire::Write::kinds().iter().any(|write| write.traits().name == command);
            assert_eq!(help.contains("--resume <TOKEN>"), is_write, "{command}");
            for (option, value) in options {
                let said = parse_line(&format!("{option} {value} {command}"))
                    .err()
                    .map(|error| error.to_string())
                    .unwrap_or_default();
                let is_refused =
                    said.contains("is not an option of") || said.contains("unexpected argument");
                assert_eq!(
                    is_refused,
                    !help.contains(&format!("{option} <")),
                    "{option} {command}: {said}"
                );
            }
        }
        let token = clerk::ResumeToken {
            origin: None,
            purpose: clerk::internal::Purpose::Write,
            cluster_id: raft::ClusterId(1),
            session: wire::SessionId(2),
            birth_index: raft::Index(3),
            seq: 1,
            op_digest: 4,
        };
        for line in ["get k", "status", "scan", "wait", "dump", "bench", "shell", "demo"] {
            let error = parse_line(&format!("{line} --resume {token}")).unwrap_err();
            assert!(
                error.to_string().contains("unexpected argument '--resume'"),
                "{line}: {error}"
            );
            let error = parse_line(&format!("--resume {token} {line} k")).unwrap_err();
            assert!(error.use_stderr(), "{line}: {error}");
        }
    }

    #[test]
    fn the_help_option_is_refused_together_with_an_operand() {
        for line in [
            "put -h",
            "put --timeout 1s --help",
            "status --watch --help",
            "scan -h",
            "--help",
            "--help put",
            "delete -h --must-exist",
            "help put",
            "help",
        ] {
            assert_eq!(parse_line(line).unwrap_err().kind(), ErrorKind::DisplayHelp, "{line}");
        }
        for line in [
            "put k -h",
            "put k --help",
            "put -h v",
            "put k v -h",
            "cas k -h --absent",
            "cas k -h",
            "delete k -h",
            "get k -h",
            "load f -h",
        ] {
            let error = parse_line(line).unwrap_err();
            assert!(
                error.use_stderr()
                    && error.to_string().contains("--help` together with other arguments of"),
                "{line}: {error}"
            );
        }
    }
}
