//! The arguments of the commands that write, list and watch keys.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use wire::At;

use super::parse_at;
use crate::commands::scans::directory::DirectoryArgs;

/// The arguments for the key and the value, shared by `put`, `append` and `cas`.
#[derive(Args, Debug)]
pub(crate) struct Write {
    /// Any bytes, at most 64 KiB.
    pub(crate) key: OsString,
    /// Any bytes, at most 1.5 MiB; required unless --file is given. `-`: all of standard input,
    /// nothing added or removed.
    #[arg(allow_hyphen_values = true, conflicts_with = "file")]
    pub(crate) value: Option<OsString>,
    /// Read the value from FILE.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Store VALUE literally, even if it is `-`.
    #[arg(long, requires = "value", conflicts_with = "file")]
    pub(crate) literal: bool,
}

impl Write {
    pub(crate) fn reads_stdin(&self) -> bool {
        self.file.is_none()
            && !self.literal
            && self.value.as_ref().is_some_and(|value| value == "-")
    }
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// Any bytes, at most 64 KiB.
    #[arg(required_unless_present_any = ["prefix", "all"])]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix atomically, and print their number.
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true, conflicts_with = "key")]
    pub(crate) prefix: Option<OsString>,
    /// Delete all keys, or all keys of the namespace.
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    pub(crate) all: bool,
    /// Print how many keys there are, and delete none.
    #[arg(long, conflicts_with = "key")]
    pub(crate) dry_run: bool,
    /// Do not ask on a terminal, even if the delete may be too large to be undone.
    #[arg(short, long, conflicts_with = "key")]
    pub(crate) yes: bool,
    /// Exit 1 if there was no such key.
    #[arg(long)]
    pub(crate) must_exist: bool,
    /// Delete KEY only if it has exactly this value.
    #[arg(
        long,
        value_name = "OLD",
        allow_hyphen_values = true,
        conflicts_with_all = ["prefix", "all", "version"]
    )]
    pub(crate) expect: Option<OsString>,
    /// Delete KEY only if it is at this version, which `get -o json` prints.
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with_all = ["prefix", "all"]
    )]
    pub(crate) version: Option<u64>,
}

/// The condition of a cas; exactly one is given.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct Expected {
    /// Write only if KEY has exactly this value.
    #[arg(long, value_name = "OLD", allow_hyphen_values = true)]
    pub(crate) expect: Option<OsString>,
    /// Write only if KEY is at this version, which `get -o json` prints.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) version: Option<u64>,
    /// Write only if KEY does not exist.
    #[arg(long)]
    pub(crate) absent: bool,
}

/// The arguments that select a range of keys, shared by `scan` and `watch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RangeArgs {
    /// Only keys with this prefix.
    pub(crate) prefix: Option<OsString>,
    /// Only keys from this one on.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) from: Option<OsString>,
    /// Only keys before this one.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub(crate) to: Option<OsString>,
    /// Leave the values out.
    #[arg(long)]
    pub(crate) keys_only: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Print at most this many keys.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Read from any node without waiting for a majority. The data may be stale; its age is printed
    /// on standard error.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Read the past: a position, an age such as 10m, or a time such as 14:30.
    /// Exits 7 if it is no longer kept.
    #[arg(long, value_name = "WHEN", value_parser = parse_at)]
    pub(crate) at: Option<At>,
    /// Begin with the last key.
    #[arg(long, conflicts_with = "stale")]
    pub(crate) reverse: bool,
    /// Print only the number of keys.
    #[arg(long, conflicts_with_all = ["limit", "reverse", "stale"])]
    pub(crate) count: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryArgs,
}

#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) range: RangeArgs,
    /// Start after this position, for example where an earlier watch has ended. Exits 7 if no node
    /// keeps these changes any more [default: from now on].
    #[arg(long, value_name = "POSITION")]
    pub(crate) since: Option<u64>,
    /// Print the existing keys first, then every later change. With --since: only if the changes
    /// since then are no longer kept.
    #[arg(long)]
    pub(crate) with_state: bool,
    /// Exit after this many changes. Those of one transaction are not separated.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Run COMMAND in a shell for each change, instead of printing it: KV_EVENT, KV_KEY, KV_VERSION
    /// and KV_POSITION are set, and the value is its standard input.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) exec: Option<OsString>,
    /// Keep DIR equal to the keys that begin with PREFIX: a file for each, named by the rest of the
    /// key. COMMAND then runs after the start, and once for each group of changes that has changed
    /// a file.
    #[arg(
        long,
        value_name = "DIR",
        conflicts_with_all = ["from", "to", "keys_only", "since", "with_state"]
    )]
    pub(crate) into: Option<PathBuf>,
}
