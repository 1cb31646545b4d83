//! Suggests the right command to users who type one of etcdctl, or make a common mistake.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};

use crate::command_line;

/// Common mistakes and their corrections. Each row has the kvcli command (empty at the top level),
/// the word that it does not know, and what to type instead.
const HABITS: &[(&str, &str, &str)] = &[
    ("get", "--prefix", "scan PREFIX"),
    ("get", "--from-key", "scan --from KEY"),
    ("get", "--keys-only", "scan PREFIX --keys-only"),
    ("get", "--print-value-only", "get KEY -o raw"),
    ("get", "--consistency", "get KEY --stale"),
    ("get", "--rev", "get KEY --at POSITION"),
    ("get", "--count-only", "scan PREFIX --count"),
    ("get", "--order", "scan PREFIX --reverse"),
    ("diff", "--prefix", "diff PREFIX --at POSITION"),
    ("revert", "--at", "revert KEY --to POSITION"),
    ("scan", "--prefix", "scan PREFIX"),
    ("scan", "--delimiter", "scan PREFIX --shallow --separators CHARACTERS"),
    ("revert", "--user", "history --user NAME"),
    ("watch", "--initial", "watch PREFIX --with-state"),
    ("watch", "--prefix", "watch PREFIX"),
    ("watch", "--rev", "watch PREFIX --since REVISION-1"),
    ("lease", "keep-alive", "lease keep ID --every TIME"),
    ("lease", "timetolive", "lease list"),
    ("", "compaction", "compact POSITION"),
    ("", "persist", "expire KEY never"),
    ("", "undo", "revert KEY --to POSITION"),
    ("", "elect", "lock NAME -- COMMAND"),
    ("", "snapshot", "backup FILE"),
    ("", "endpoint", "status"),
    ("", "alarm", "doctor"),
    ("", "move-leader", "transfer-leader NAME"),
    ("", "role", "user grant NAME ROLE PREFIX"),
    ("", "auth", "user grant NAME admin --all"),
    ("", "check", "bench"),
    ("", "version", "--version"),
];

const NODE_COMMANDS: [&str; 6] = ["init", "found", "restore", "recover", "certs", "config"];

/// Returns a message that suggests the right command, if the parse error is a known mistake.
pub(crate) fn hint(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand)?.to_string(),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg)?.to_string(),
        _ => return None,
    };
    let matches =
        command_line::definition().ignore_errors(true).try_get_matches_from(words).ok()?;
    let command = matches.subcommand_name().unwrap_or_default();
    if command.is_empty() && NODE_COMMANDS.contains(&unknown.as_str()) {
        return Some(format!(
            "kvcli has no `{unknown}`; on a node's machine, use: kvnode {unknown}"
        ));
    }
    let (_, _, instead) =
        HABITS.iter().find(|(known, word, _)| *known == command && *word == unknown)?;
    Some(format!(
        "{} has no `{unknown}`; use: kvcli {instead}",
        if command.is_empty() { "kvcli" } else { command }
    ))
}
