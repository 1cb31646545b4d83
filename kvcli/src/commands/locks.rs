//! `lock`: runs a command, or just waits, while it holds a lock.

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use clerk::internal::{Driver, KeepAlive};
use clerk::{ClerkError, LockClaim};
use cli::escape;
use documents::ListedClaim;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::Serialize;
use wire::ClaimDetails;

use crate::client::interrupts::{Interrupts, terminating_signals};
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{LockArgs, Mode, compact_duration};
use crate::exit;
use crate::failure::{Failure, request_failure};
use crate::output::{self, document, holder, say};
use crate::supervisor::{AfterSignal, Order, Supervised, caught_signals};

const COLUMNS: [&str; 10] =
    ["LOCK", "TOKEN", "STATE", "KIND", "LEFT", "LEASE", "USER", "HOST", "SINCE", "VALUE"];

/// The number of holders that the message about a lock that is not free names.
const HOLDERS_SHOWN_MAX: usize = 10;

/// The fraction of a lock's TTL that is left when its command gets SIGTERM, because the lock cannot
/// be renewed.
const TERM_LEFT: f64 = 0.4;
/// The fraction of a lock's TTL that is left when its command gets SIGKILL.
const KILL_LEFT: f64 = 0.1;

/// Runs `kvcli lock`.
///
/// # Errors
///
/// `Failure::LockHeld` if the lock is not free in time, `Failure::No` if it is lost, and
/// `Failure::Exited` if the command fails.
pub(crate) fn run(args: &LockArgs, settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let name = args.name.as_deref().unwrap_or_default().as_bytes();
    if args.list {
        return list(&mut clerk, name, settings);
    }
    if args.command.is_empty() && std::env::args_os().next_back().is_some_and(|last| last == "--") {
        // Perhaps a variable is empty. Without the two dashes it would hold the lock until Ctrl-C.
        return Err(Failure::Usage("there is no command after --".to_owned()));
    }
    let name = settings
        .namespace
        .stored_key(name)
        .map_err(|reason| request_failure(ClerkError::Rejected { reason }))?;
    // Under `nohup` it is meant to outlive its parent.
    let parent = (args.command.is_empty() && terminating_signals().contains(&Signal::SIGHUP))
        .then(Pid::parent);
    let until = args.wait.and_then(|wait| Instant::now().checked_add(wait));
    let value = args.value.as_deref().unwrap_or_default().as_bytes().to_vec();
    let details = ClaimDetails { slots: args.slots, value };
    let mut lock = KeepAlive::lock(&name, args.shared, details, args.ttl);
    clerk.keep_alive(&mut lock, Duration::MAX).map_err(request_failure)?;
    let signals = Interrupts::of(&caught_signals())?;
    clerk.watch_descriptor(&signals).map_err(request_failure)?;
    let result = Holder { clerk: &mut clerk, lock, args, settings, signals: &signals, parent }
        .run(&name, until);
    clerk.unwatch_descriptor(&signals).map_err(request_failure)?;
    result
}

struct Holder<'a> {
    clerk: &'a mut Driver,
    lock: KeepAlive,
    args: &'a LockArgs,
    settings: &'a Settings,
    signals: &'a Interrupts,
    /// The parent process, if the lock is to be released when that exits. This applies only without
    /// a command.
    parent: Option<Pid>,
}

impl Holder<'_> {
    /// Waits for the lock, runs the command or waits for a signal, and releases the lock.
    fn run(&mut self, name: &[u8], until: Option<Instant>) -> Result<(), Failure> {
        let held = match self.acquire(until) {
            Ok(true) if !self.args.command.is_empty() => return self.run_command(),
            Ok(true) => self.hold(),
            Ok(false) => {
                return Err(match self.clerk.release(&self.lock) {
                    Ok(()) | Err(ClerkError::LockLost) => taken(self.clerk, name, self.args),
                    // An unknown outcome does no harm here, because the claim expires anyway.
                    Err(ClerkError::Unknown { endpoints, .. }) => {
                        request_failure(ClerkError::NotDone { endpoints })
                    }
                    Err(error) => request_failure(error),
                });
            }
            Err(failure) => Err(failure),
        };
        let _ = self.clerk.release(&self.lock); // without an answer the claim expires
        held
    }

    /// Waits until the lock is held with enough time left to start a command. Returns false if
    /// `until` passes first.
    fn acquire(&mut self, until: Option<Instant>) -> Result<bool, Failure> {
        while !self.lock.is_held() || self.lock.remaining() < self.lock.ttl() / 2 {
            self.check()?;
            let left = until
                .filter(|_| !self.lock.is_held())
                .map_or(Duration::MAX, |until| until.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                return Ok(false);
            }
            let kept = self.clerk.keep_alive(&mut self.lock, left);
            if self.lock.has_ended() {
                return Err(match kept {
                    Ok(()) | Err(ClerkError::Unknown { .. }) => lost(self.args),
                    Err(error) => request_failure(error),
                });
            }
        }
        Ok(true)
    }

    /// Fails if the lock should be released, because a signal has arrived or the parent process has
    /// exited.
    fn check(&self) -> Result<(), Failure> {
        if let Some(signal) = self.next_signal() {
            return Err(Failure::Stopped(signal));
        }
        match self.parent.filter(|parent| *parent != Pid::parent()) {
            Some(parent) => Err(Failure::No(format!(
                "the parent process {parent} has ended, so the lock is released. To keep it, use \
                 nohup"
            ))),
            None => Ok(()),
        }
    }

    fn next_signal(&self) -> Option<Signal> {
        std::iter::from_fn(|| self.signals.signal()).find(|signal| *signal != Signal::SIGCHLD)
    }

    /// Prints the fencing token, and renews the lock until a signal arrives, the parent exits or
    /// the lock is lost.
    fn hold(&mut self) -> Result<(), Failure> {
        let token = self.lock.token().0;
        say(|out| match self.settings.mode {
            Mode::Json | Mode::Jsonl => document(out, &Held { token }),
            _ => writeln!(out, "{token}"),
        })?;
        let mut warned = None;
        while self.lock.is_held() {
            self.check()?;
            self.renew(&mut warned);
        }
        Err(lost(self.args))
    }

    /// Renews the lock when that is due, and warns of the first failure after each successful
    /// renewal. `warned` is the lock's expiry time as of the last warning.
    fn renew(&mut self, warned: &mut Option<Duration>) {
        if let Err(error) = self.clerk.keep_alive(&mut self.lock, Duration::MAX)
            && warned.replace(self.lock.expires()) != Some(self.lock.expires())
        {
            output::warn(
                self.settings.mode,
                &format!("cannot renew the lock: {}", escape(error.to_string().as_bytes())),
            );
        }
    }

    fn deadlines(&self) -> Order {
        let before_expiry =
            |part| self.lock.expires().saturating_sub(self.lock.ttl().mul_f64(part));
        Order::Deadlines { stop: before_expiry(TERM_LEFT), kill: before_expiry(KILL_LEFT) }
    }

    /// Runs the user's command while renewing the lock. The lock is released only when all
    /// processes of the command are known to have exited. Otherwise it expires.
    fn run_command(&mut self) -> Result<(), Failure> {
        let mut command = Supervised::start(
            &self.args.command,
            &[Order::Grace(self.args.grace), self.deadlines()],
            |command| {
                command.env("KV_LOCK_TOKEN", self.lock.token().0.to_string());
                self.settings.pass_config_to(command)
            },
        )?;
        let mut warned = None;
        let report = loop {
            while self.next_signal().is_some() {
                command.forward_signal(self.signals, AfterSignal::LetRun);
            }
            if let Some(report) = command.ended()? {
                break report;
            }
            self.renew(&mut warned);
            command.order(self.deadlines());
        };
        let warn = |warning: &str| output::warn(self.settings.mode, warning);
        if let Some(error) = &report.error {
            warn(&format!("cannot run {}: {error}", escape(self.args.command[0].as_bytes())));
        }
        let left = self.lock.remaining();
        let is_lost = match self.clerk.release(&self.lock) {
            Ok(()) => false,
            Err(ClerkError::LockLost) => true,
            Err(_) if left.is_zero() => true,
            Err(_) => {
                warn(&format!(
                    "the lock could not be released: it expires within {}",
                    shown_time(left)
                ));
                false
            }
        };
        while self.next_signal().is_some() {} // they were meant for the command
        match report.code {
            // Despite its exit code, the command may not have finished its work under the lock.
            0 if is_lost || report.missed_deadline => return Err(lost(self.args)),
            0 => return Ok(()),
            _ if report.missed_deadline => {
                warn("the lock could not be renewed in time, so the command was stopped")
            }
            _ if is_lost => warn("the lock was lost while the command ran"),
            _ => {}
        }
        Err(Failure::Exited(report.code))
    }
}

fn lost(args: &LockArgs) -> Failure {
    Failure::No(format!(
        "the lock {} was lost: it could not be renewed in time, or was released",
        shown(args.name.as_ref())
    ))
}

/// Returns the error for a lock that others hold, with a list of its holders.
fn taken(clerk: &mut Driver, name: &[u8], args: &LockArgs) -> Failure {
    let claims = clerk.locks(name).unwrap_or_default();
    let mut held = claims.iter().filter(|claim| claim.held && claim.name == name);
    let mut holders: Vec<String> = held
        .by_ref()
        .take(HOLDERS_SHOWN_MAX)
        .map(|claim| {
            format!(
                "token {}, {} left{}",
                claim.token.0,
                left(claim),
                holder::Holder::of(claim).in_words()
            )
        })
        .collect();
    let more = held.count();
    if more > 0 {
        holders.push(format!("and {more} more"));
    }
    let holders =
        if holders.is_empty() { String::new() } else { format!(": {}", holders.join("; ")) };
    Failure::LockHeld {
        message: format!("the lock {} is held by others{holders}", shown(args.name.as_ref())),
        code: args.conflict_exit_code.unwrap_or(exit::NO),
    }
}

fn shown(name: Option<&OsString>) -> String {
    name.map_or(String::new(), |name| escape(name.as_bytes()))
}

fn left(claim: &LockClaim) -> String {
    shown_time(Duration::from_millis(claim.lease.remaining_ms))
}

fn shown_time(time: Duration) -> String {
    compact_duration(Duration::from_millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
}

fn list(clerk: &mut Driver, prefix: &[u8], settings: &Settings) -> Result<(), Failure> {
    let mut claims = clerk.locks(settings.namespace.key(prefix)).map_err(request_failure)?;
    if claims.is_empty() {
        super::prefixes::warn_of_wildcard(prefix, super::prefixes::AllKeys::NoPrefix, settings);
    }
    for claim in &mut claims {
        claim.item.name.drain(..settings.namespace.prefix().len());
    }
    let shown: Vec<ListedClaim<'_>> = claims
        .iter()
        .map(|claim| ListedClaim::new(claim, holder::Holder::of(claim).document()))
        .collect();
    let rows = claims.iter().map(|claim| {
        let state = match (claim.cache, claim.held) {
            (true, _) => "cached",
            (_, true) => "held",
            (_, false) => "waiting",
        };
        let kind = match claim.slots {
            Some(slots) => format!("slots={slots}"),
            None if claim.shared => "shared".into(),
            None => "exclusive".into(),
        };
        let [user, host, since] = holder::Holder::of(claim).cells();
        [
            settings.mode.escape(&claim.name),
            claim.token.0.to_string(),
            state.into(),
            kind,
            left(claim),
            claim.lease.lease.to_string(),
            user,
            host,
            since,
            settings.mode.escape(&claim.value),
        ]
    });
    if claims.iter().any(|claim| !claim.value.is_empty()) {
        return say(|out| output::list(out, settings.mode, &shown, COLUMNS, rows));
    }
    // A script that knows no values may read the rest of a line as its last field.
    let [columns @ .., _] = COLUMNS;
    let rows = rows.map(|[cells @ .., _]| cells);
    say(|out| output::list(out, settings.mode, &shown, columns, rows))
}

#[derive(Serialize)]
struct Held {
    token: u64,
}
