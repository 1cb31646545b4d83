//! The arguments of `kvcli member` and `kvcli cluster`.

use std::time::Duration;

use clap::Subcommand;
use wire::address::{Address, parse_member};
use wire::limits::{HISTORY_BYTES_MAX, HISTORY_BYTES_MIN};

#[derive(Subcommand, Debug)]
pub(crate) enum MemberCommand {
    /// List the members, with their addresses and the problems of those that are not ready.
    List,
    /// Add a member, and print the command that starts it. It becomes a voter by itself when it has
    /// caught up.
    Add {
        /// Its name, and the address at which the other nodes reach it.
        #[arg(value_name = "NAME=HOST:PORT", value_parser = parse_member)]
        member: (String, Address),
        /// Keep it a learner: it has all data, and does not vote.
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter.
    Promote {
        /// The learner.
        name: String,
        /// Even if it is behind, or if too few voters answer.
        #[arg(long)]
        force: bool,
    },
    /// Remove a member permanently. Its data directory cannot be used afterwards.
    Remove {
        /// The member.
        name: String,
        /// Even if too few of the remaining voters answer. Then nothing can be written until they
        /// do.
        #[arg(long)]
        force: bool,
    },
    /// Replace a lost member with a new machine, and print the command that starts it.
    Replace {
        /// The lost member.
        old: String,
        /// The new member: its name and address may be those of the old one.
        #[arg(value_name = "NAME=HOST:PORT", value_parser = parse_member)]
        member: (String, Address),
        /// Even if the old member still answers, or if too few voters do.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Print the level, and the highest one that all members support.
    Level,
    /// Keep the level at N while an upgrade is tried, so that a downgrade remains possible; `none`
    /// lets it rise again.
    PinLevel {
        /// The present level or a higher one, or `none`.
        #[arg(value_name = "N|none", value_parser = parse_pin)]
        level: Pin,
    },
    /// Print how far back the history of the keys reaches, or set its size and age.
    History {
        /// The memory that it may take on each node, from 4MiB to 1GiB; 0 keeps it out of
        /// snapshots. Small machines lower it further.
        #[arg(value_parser = parse_budget)]
        bytes: Option<u64>,
        /// For how long all changes are kept if they fit. A new cluster keeps them for 10m.
        #[arg(long, value_name = "TIME", value_parser = cli::parse_duration)]
        age: Option<Duration>,
    },
    /// List the archives for which the nodes keep log, with their ages.
    Archive {
        /// Keep no more log for this archive, unless an archiver reports it again.
        #[arg(long, value_name = "ID", value_parser = parse_archive_id)]
        forget: Option<wire::ArchiveId>,
    },
}

/// The argument of `cluster pin-level`: a level, or `none`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pin {
    Unpinned,
    At(u16),
}

fn parse_archive_id(text: &str) -> Result<wire::ArchiveId, &'static str> {
    text.parse().map_err(|_| "expected the first column of `kvcli cluster archive`")
}

fn parse_budget(text: &str) -> Result<u64, String> {
    cli::parse_size(text)
        .ok()
        .filter(|bytes| *bytes == 0 || (HISTORY_BYTES_MIN..=HISTORY_BYTES_MAX).contains(bytes))
        .ok_or_else(|| {
            format!(
                "expected a size from {}MiB to {}GiB, or 0",
                HISTORY_BYTES_MIN >> 20,
                HISTORY_BYTES_MAX >> 30
            )
        })
}

fn parse_pin(text: &str) -> Result<Pin, String> {
    match text {
        "none" => Ok(Pin::Unpinned),
        number => number
            .parse()
            .map(Pin::At)
            .map_err(|_| "a level is a number from 1, or `none`".to_owned()),
    }
}
