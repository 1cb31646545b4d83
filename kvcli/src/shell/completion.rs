//! Completes commands, options and keys of the cluster.

use std::ffi::OsString;

use clerk::{Namespace, Options, parse_endpoints};
use cli::words;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use crate::command_line;
use crate::completion;
use crate::completion::names::{self, Source};

/// The commands that cannot run inside a shell, and so are not offered.
const UNAVAILABLE_COMMANDS: [&str; 2] = ["shell", "demo"];

pub(super) struct Completion {
    pub(super) endpoints: Vec<String>,
    pub(super) namespace: Namespace,
    pub(super) options: Options,
    /// The demo's backslash commands, such as `\kill`. It is empty outside the demo.
    pub(super) controls: Vec<String>,
    pub(super) nodes: Vec<String>,
}

impl Helper for Completion {}
impl Highlighter for Completion {}
impl Validator for Completion {}

impl Hinter for Completion {
    type Hint = String;
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        Ok(self.candidates(&line[..position]))
    }
}

/// The kind of word that is expected at the cursor.
#[derive(PartialEq, Eq, Debug)]
enum Expected {
    Word(Vec<String>),
    /// A key is expected. The fields have the line's own `--namespace` and `--endpoints`, if any.
    Key {
        namespace: Option<String>,
        endpoints: Option<String>,
    },
}

impl Completion {
    /// Returns the offset of the word at the cursor, and its completions.
    fn candidates(&self, before: &str) -> (usize, Vec<Pair>) {
        let controls = before.trim_start();
        if controls.starts_with('\\') && !self.controls.is_empty() {
            let (known, begin) = match controls.rfind(' ') {
                None => (&self.controls, before.len() - controls.len()),
                Some(blank) => (&self.nodes, before.len() - controls.len() + blank + 1),
            };
            return (begin, matching(known.clone(), &before[begin..]));
        }
        let words::Unfinished { mut earlier, begin, word, .. } =
            words::unfinished(before.as_bytes());
        if earlier.first().is_some_and(|word| word == "kvcli") {
            earlier.remove(0);
        }
        let word = String::from_utf8_lossy(&word);
        match expected(&earlier, &word) {
            Expected::Word(known) => (begin, matching(known, &word)),
            Expected::Key { namespace, endpoints } => {
                let namespace = namespace
                    .map_or_else(|| self.namespace.clone(), |given| Namespace::new(&given));
                let Ok(endpoints) = endpoints
                    .map_or_else(|| Ok(self.endpoints.clone()), |given| parse_endpoints(&given))
                else {
                    return (begin, Vec::new());
                };
                (begin, keys(Source { endpoints, options: self.options.clone(), namespace }, &word))
            }
        }
    }
}

/// Returns the keys and directories that begin with `typed` as completions.
fn keys(source: Source, typed: &str) -> Vec<Pair> {
    let is_typable = |name: &String| !name.starts_with('-') && !name.chars().any(char::is_control);
    let found = names::find(typed.into(), || Some(source));
    let found = found.into_iter().filter_map(|name| String::from_utf8(name).ok());
    let found: Vec<String> = found.filter(is_typable).collect();
    let mut offered = pairs(found.iter().map(|name| words::quote(name.as_bytes())).collect());
    if let ([name], [pair]) = (&found[..], &mut offered[..])
        && name.ends_with(names::SEPARATOR)
    {
        pair.replacement.clone_from(&pair.display); // without a space, since the word goes on
    }
    offered
}

/// Returns what kind of word can follow the words `earlier`. `word` is the part that is typed so
/// far.
fn expected(earlier: &[OsString], word: &str) -> Expected {
    let definition = command_line::definition();
    let commands = || definition.get_subcommands().map(|command| command.get_name().to_owned());
    if earlier.first().is_some_and(|word| word == "help") {
        return Expected::Word(commands().collect());
    }
    let matches = completion::parse_around_cursor(earlier, &[]);
    let Some((name, arguments)) = matches.subcommand() else {
        return Expected::Word(match word.starts_with('-') {
            true => options(&definition),
            false => commands()
                .filter(|name| !UNAVAILABLE_COMMANDS.contains(&name.as_str()))
                .chain(["exit", "quit"].map(str::to_owned))
                .collect(),
        });
    };
    if word.starts_with('-') && !earlier.iter().any(|word| word == "--") {
        return Expected::Word(definition.find_subcommand(name).map(options).unwrap_or_default());
    }
    let given = |id| arguments.try_get_one::<String>(id).ok().flatten().cloned();
    match completion::is_at_key(arguments) {
        true => Expected::Key { namespace: given("namespace"), endpoints: given("endpoints") },
        false => Expected::Word(Vec::new()), // values are not completed
    }
}

fn options(command: &clap::Command) -> Vec<String> {
    command.get_arguments().filter_map(|option| Some(format!("--{}", option.get_long()?))).collect()
}

/// Returns the words of `known` that begin with `typed`, as sorted completions.
fn matching(mut known: Vec<String>, typed: &str) -> Vec<Pair> {
    known.retain(|candidate| candidate.starts_with(typed));
    known.sort();
    pairs(known)
}

/// Turns words into completions. A single completion gets a trailing space, so that the next word
/// can follow.
fn pairs(known: Vec<String>) -> Vec<Pair> {
    let end = if known.len() == 1 { " " } else { "" };
    known
        .into_iter()
        .map(|word| Pair { replacement: format!("{word}{end}"), display: word })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(before: &str) -> Vec<String> {
        let controls = ["\\kill", "\\status"].map(str::to_owned).into();
        let nodes = ["leader", "n1", "n2"].map(str::to_owned).into();
        let completion = Completion {
            endpoints: Vec::new(),
            namespace: Namespace::default(),
            options: Options::default(),
            controls,
            nodes,
        };
        let (begin, found) = completion.candidates(before);
        found.iter().map(|pair| format!("{}{}", &before[..begin], pair.replacement)).collect()
    }

    #[test]
    fn commands_and_their_options_are_completed() {
        assert_eq!(complete("appe"), ["append "]);
        assert_eq!(complete("append"), ["append "], "the next word begins");
        assert_eq!(complete("kvcli st"), ["kvcli status "]);
        assert_eq!(complete("--timeout 1s st"), ["--timeout 1s status "]);
        assert_eq!(complete("delete --mu"), ["delete --must-exist "]);
        assert_eq!(complete("get --ti"), ["get --timeout "]);
        assert_eq!(complete("get --re"), [""; 0], "no option of get");
        assert_eq!(complete("help appe"), ["help append "]);
        assert_eq!(complete("put k v"), [""; 0], "values are the user's");
        let all = complete("");
        assert!(
            all.contains(&"put".into())
                && all.contains(&"exit".into())
                && !all.contains(&"shell".into()),
            "{all:?}"
        );
    }

    #[test]
    fn keys_are_completed_where_a_command_expects_a_key() {
        let line = |line: &str| words::split(line.as_bytes()).unwrap();
        for before in [
            "get",
            "get k",
            "put",
            "del --must-exist",
            "cas --absent",
            "-o json get",
            "scan",
            "ls --limit 3 --from",
            "scan --to",
            "get --",
            "ttl",
            "expire",
        ] {
            assert_eq!(
                expected(&line(before), "k"),
                Expected::Key { namespace: None, endpoints: None },
                "{before}"
            );
        }
        for before in ["--namespace n --endpoints=a get", "get --endpoints a --namespace=n"] {
            let there = Expected::Key { namespace: Some("n".into()), endpoints: Some("a".into()) };
            assert_eq!(expected(&line(before), "k"), there, "{before}");
        }
        for before in [
            "put k",
            "expire k",
            "revert k --to",
            "scan --limit",
            "get --timeout",
            "cas --expect",
            "load",
            "status",
            "unknown",
        ] {
            assert!(matches!(expected(&line(before), "k"), Expected::Word(_)), "{before}");
        }
    }

    #[test]
    fn backslash_commands_and_node_names_are_completed_in_the_demo() {
        assert_eq!(complete("\\k"), ["\\kill "]);
        assert_eq!(complete(" \\kill l"), [" \\kill leader "]);
        assert_eq!(complete("\\kill n"), ["\\kill n1", "\\kill n2"]);
    }
}
