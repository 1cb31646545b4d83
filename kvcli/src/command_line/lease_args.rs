//! The arguments that name leases, TTLs and locks.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use wire::limits::{TTL_MS_MAX, TTL_MS_MIN};
use wire::{LeaseId, NewLease};

use super::{compact_duration, parse_timeout};

#[derive(Subcommand, Debug)]
pub(crate) enum LeaseCommand {
    /// Grant a lease, and print its ID.
    Grant {
        /// How long it lasts without a renewal: 500ms, 10s, 1h.
        #[arg(value_name = "TIME", value_parser = parse_ttl)]
        ttl: Duration,
    },
    /// Renew a lease: restart its TTL. Exits 1 if it has ended.
    Keep {
        /// As printed by `grant`.
        #[arg(value_name = "ID", value_parser = parse_lease)]
        lease: LeaseId,
        /// Renew at this interval until Ctrl-C (130), or until no renewal has succeeded for a whole
        /// TTL (3 or 4). A third of the TTL is a good choice.
        #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
        every: Option<Duration>,
    },
    /// End a lease now, and delete its keys. Exits 1 if it has ended.
    Revoke {
        /// As printed by `grant`.
        #[arg(value_name = "ID", value_parser = parse_lease)]
        lease: LeaseId,
    },
    /// Print the keys of a lease. Exits 1 if it has ended.
    Keys {
        /// As printed by `grant`.
        #[arg(value_name = "ID", value_parser = parse_lease)]
        lease: LeaseId,
    },
    /// List all leases with their remaining time.
    List,
}

/// The options that make a written key expire.
#[derive(Args, Clone, Copy, Default, Debug)]
#[group(multiple = false)]
pub(crate) struct LeaseArgs {
    /// Delete KEY after this time, unless it is written again: 500ms, 10s, 1h.
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Delete KEY when this lease ends, unless it is written again.
    #[arg(long, value_name = "ID", value_parser = parse_lease)]
    pub(crate) lease: Option<LeaseId>,
}

impl LeaseArgs {
    pub(crate) fn chosen(self) -> Option<NewLease> {
        self.ttl.map(NewLease::from).or(self.lease.map(NewLease::from))
    }

    /// Formats these options for a resume command, with a trailing space unless there are none.
    pub(crate) fn repeat(self) -> String {
        match self {
            LeaseArgs { ttl: Some(ttl), .. } => format!("--ttl={} ", compact_duration(ttl)),
            LeaseArgs { lease: Some(lease), .. } => format!("--lease={lease} "),
            LeaseArgs { .. } => String::new(),
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct LockArgs {
    /// Any bytes, at most 64 KiB. With --list: a prefix of the names.
    #[arg(required_unless_present = "list")]
    pub(crate) name: Option<OsString>,
    /// Take a shared lock: other clients with --shared can hold it at the same time.
    #[arg(long)]
    pub(crate) shared: bool,
    /// Take one of the N slots of a semaphore. All its clients must give the same N.
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..),
        conflicts_with = "shared"
    )]
    pub(crate) slots: Option<u32>,
    /// A value of at most 1 KiB that --list shows, such as the address of this machine.
    #[arg(long)]
    pub(crate) value: Option<OsString>,
    /// How long the lock lasts without a renewal, for example if this machine is lost.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_lock_ttl)]
    pub(crate) ttl: Duration,
    /// Exit with 1 if it is not free within this time; 0s: at once. By default, wait indefinitely.
    #[arg(long, value_name = "TIME", value_parser = cli::parse_duration)]
    pub(crate) wait: Option<Duration>,
    /// Exit with CODE instead of 1 if the lock is not free within --wait.
    #[arg(short = 'E', long, value_name = "CODE", requires = "wait")]
    pub(crate) conflict_exit_code: Option<u8>,
    /// The time between SIGTERM and SIGKILL for processes that must end. It is shorter if the lock
    /// expires sooner.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "10s",
        value_parser = cli::parse_duration,
        requires = "command"
    )]
    pub(crate) grace: Duration,
    /// List the holders and waiters of locks.
    #[arg(
        long,
        conflicts_with_all = [
            "shared", "slots", "value", "ttl", "wait", "conflict_exit_code", "command"
        ]
    )]
    pub(crate) list: bool,
    /// The program, and its arguments.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// Parses the TTL of a lease. Fails with a message if it is not a duration within the limits of a
/// lease.
pub(crate) fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl =
        cli::parse_duration(text).map_err(|why| format!("{text:?} is not a duration: {why}"))?;
    match ttl.as_millis() {
        ms if ms < TTL_MS_MIN.into() => {
            Err(format!("{text:?} is too short: a lease lasts at least {TTL_MS_MIN}ms"))
        }
        ms if ms > TTL_MS_MAX.into() => {
            Err(format!("{text:?} is too long: a lease lasts at most ten years"))
        }
        _ => Ok(ttl),
    }
}

/// Parses the TTL of a lock. It must be at least a second, to leave time for stopping the command
/// before the lock expires.
fn parse_lock_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_ttl(text)?;
    if ttl < Duration::from_secs(1) {
        Err(format!("{text:?} is too short: a lock lasts at least 1s"))
    } else {
        Ok(ttl)
    }
}

pub(crate) fn parse_lease(text: &str) -> Result<LeaseId, String> {
    text.parse()
        .map(LeaseId)
        .map_err(|_| "the ID of a lease is a number, as `kvcli lease grant` prints it".to_owned())
}
