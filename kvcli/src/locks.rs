//! `lock`: runs a command, or just waits, while it holds a lock.

mod group; // the processes of the command

use std::ffi::OsString;
use std::io::{ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clerk::{Clerk, ClerkError, Lock, LockClaim};
use nix::sys::signal::Signal;
use serde::Serialize;
use text::table;

use self::group::Group;
use crate::cli::{LockArgs, Mode, one_word};
use crate::escape::escape;
use crate::failure::{Failure, plainly};
use crate::interrupts::{Interrupts, ending_signals};
use crate::json;
use crate::output::{self, document, say};
use crate::settings::{Settings, clerk};

const COLUMNS: [&str; 5] = ["LOCK", "TOKEN", "STATE", "KIND", "LEFT"];

/// The fractions of a lock's TTL that are left when its command gets SIGTERM, and then SIGKILL, because the lock cannot be renewed.
const TERM_LEFT: f64 = 0.4;
const KILL_LEFT: f64 = 0.1;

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
    let name = settings.namespace.stored_key(name).map_err(|reason| plainly(ClerkError::Rejected { reason }))?;
    let began = Instant::now();
    let lock = clerk.claim_lock(name.clone(), args.shared, args.ttl).map_err(not_run)?;
    let mut caught = ending_signals();
    caught.extend([Signal::SIGQUIT, Signal::SIGCHLD, Signal::SIGTTOU]);
    let signals = Interrupts::of(&caught)?;
    clerk.watch_descriptor(signals.descriptor()).map_err(plainly)?;
    let result = held(&mut clerk, lock, &name, began, args, settings, &signals);
    clerk.unwatch_descriptor(signals.descriptor()).map_err(plainly)?;
    result
}

/// The command has not run. If there is a claim, it ends by itself.
fn not_run(error: ClerkError) -> Failure {
    match error {
        ClerkError::Unknown { endpoints, .. } => plainly(ClerkError::NotDone { endpoints }),
        error => plainly(error),
    }
}

/// Waits for the lock, runs the command or waits for a signal, and releases the lock.
fn held(
    clerk: &mut Clerk,
    mut lock: Lock,
    name: &[u8],
    began: Instant,
    args: &LockArgs,
    settings: &Settings,
    signals: &Interrupts,
) -> Result<(), Failure> {
    while !lock.is_held() {
        let left = args.wait.map_or(Duration::MAX, |wait| wait.saturating_sub(began.elapsed()));
        let signal = received(signals);
        if signal.is_some() || left.is_zero() {
            return Err(match (signal, clerk.unlock(lock)) {
                (Some(signal), _) => Failure::Stopped(signal),
                (None, Ok(_)) => taken(clerk, name, args),
                (None, Err(error)) => not_run(error),
            });
        }
        clerk.wait_for_lock(&mut lock, left).map_err(plainly)?;
    }
    if args.command.is_empty() {
        let result = wait(clerk, &mut lock, args, settings, signals);
        let _ = clerk.unlock(lock); // without an answer the claim ends by itself
        return result;
    }
    let result = run_command(clerk, &mut lock, args, settings, signals);
    let left = lock.left();
    match clerk.unlock(lock) {
        Ok(true) => {}
        Err(_) if !left.is_zero() => output::warn(settings.mode, &format!("no node answers: the lock expires in {}", shown_time(left))),
        _ if result.is_ok() => return Err(lost(args)),
        _ => output::warn(settings.mode, "the lock was lost while the command ran"),
    }
    result
}

fn lost(args: &LockArgs) -> Failure {
    Failure::No(format!("the lock {} was lost: it could not be renewed in time, or was released", shown(args.name.as_ref())))
}

/// The next signal that is meant for us or for the command.
fn received(signals: &Interrupts) -> Option<Signal> {
    let mut first = None;
    while let Some(signal) = signals.signal() {
        first = first.or(Some(signal).filter(|signal| ![Signal::SIGCHLD, Signal::SIGTTOU].contains(signal)));
    }
    first
}

/// Prints the token, and holds the lock until a signal comes.
fn wait(clerk: &mut Clerk, lock: &mut Lock, args: &LockArgs, settings: &Settings, signals: &Interrupts) -> Result<(), Failure> {
    let token = lock.token().0;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Held { token }),
        _ => writeln!(out, "{token}"),
    })?;
    while lock.is_held() {
        if let Some(signal) = received(signals) {
            return Err(Failure::Stopped(signal));
        }
        clerk.keep_lock(lock, Duration::MAX).map_err(plainly)?;
    }
    Err(lost(args))
}

/// Runs a command while the lock is held. It ends before another client can get the lock.
fn run_command(clerk: &mut Clerk, lock: &mut Lock, args: &LockArgs, settings: &Settings, signals: &Interrupts) -> Result<(), Failure> {
    let group = match Group::start(&args.command, lock.token().0) {
        Ok(group) => group,
        Err(error) => {
            output::warn(settings.mode, &format!("cannot run {}: {error}", escape(args.command[0].as_bytes())));
            return Err(Failure::Exited(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })); // as a shell does
        }
    };
    let [term_left, kill_left] = [TERM_LEFT, KILL_LEFT].map(|part| lock.ttl().mul_f64(part));
    let (mut is_lost, mut is_told) = (false, false);
    let code = loop {
        if let Some(code) = group.ended(|| kill_left < lock.left()).context("cannot wait for the command").map_err(Failure::Local)? {
            break code;
        }
        if let Some(signal) = received(signals) {
            is_told = true;
            group.send(signal);
        }
        if lock.left() <= term_left && !is_lost {
            clerk.keep_lock(lock, term_left / 4).map_err(plainly)?; // perhaps only this process was paused
        }
        let left = lock.left();
        let is_late = left <= term_left && !std::mem::replace(&mut is_lost, true);
        if is_late {
            output::warn(settings.mode, "the lock could not be renewed in time: stopping the command");
        }
        if left <= kill_left {
            group.send(Signal::SIGKILL);
        } else if is_late {
            group.send(Signal::SIGTERM);
        }
        let until = left.saturating_sub(if is_lost { kill_left } else { term_left });
        clerk.keep_lock(lock, until.max(Duration::from_millis(1))).map_err(plainly)?;
    };
    if is_lost || is_told {
        group.send(Signal::SIGKILL); // the remaining processes of the group
    }
    match code {
        0 if is_lost => Err(lost(args)), // it may not have finished its work
        0 => Ok(()),
        code => Err(Failure::Exited(code)),
    }
}

fn taken(clerk: &mut Clerk, name: &[u8], args: &LockArgs) -> Failure {
    let claims = clerk.locks(name).unwrap_or_default();
    let holders = claims.iter().filter(|claim| claim.held && claim.name == name);
    let holders: Vec<String> = holders.map(|claim| format!("token {}, {} left", claim.token.0, left(claim))).collect();
    let holders = if holders.is_empty() { String::new() } else { format!(": {}", holders.join("; ")) };
    Failure::No(format!("the lock {} is held by others{holders}", shown(args.name.as_ref())))
}

fn shown(name: Option<&OsString>) -> String {
    name.map_or(String::new(), |name| escape(name.as_bytes()))
}

fn left(claim: &LockClaim) -> String {
    shown_time(Duration::from_millis(claim.lease.remaining_ms))
}

fn shown_time(time: Duration) -> String {
    one_word(Duration::from_millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
}

fn list(clerk: &mut Clerk, prefix: &[u8], settings: &Settings) -> Result<(), Failure> {
    let mut claims = clerk.locks(settings.namespace.key(prefix)).map_err(plainly)?;
    claims.iter_mut().for_each(|claim| drop(claim.name.drain(..settings.namespace.prefix().len())));
    let shown: Vec<Listed<'_>> = claims.iter().map(Listed::new).collect();
    say(|out| match settings.mode {
        Mode::Json => document(out, &shown),
        Mode::Jsonl => shown.iter().try_for_each(|claim| document(out, claim)),
        mode => {
            let rows = claims.iter().map(|claim| {
                let state = match (claim.cache, claim.held) {
                    (true, _) => "cached",
                    (_, true) => "held",
                    (_, false) => "waiting",
                };
                let kind = if claim.shared { "shared" } else { "exclusive" };
                [escape(&claim.name), claim.token.0.to_string(), state.into(), kind.into(), left(claim)]
            });
            if mode == Mode::Table {
                let rows: Vec<[String; 5]> = std::iter::once(COLUMNS.map(String::from)).chain(rows).collect();
                return write!(out, "{}", table(&rows));
            }
            rows.into_iter().try_for_each(|cells| writeln!(out, "{}", cells.join("\t")))
        }
    })
}

#[derive(Serialize)]
struct Held {
    token: u64,
}

#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    name: json::Pair<'a>,
    token: u64,
    held: bool,
    shared: bool,
    cache: bool,
    remaining_ms: u64,
}

impl Listed<'_> {
    fn new(claim: &LockClaim) -> Listed<'_> {
        let LockClaim { name, token, shared, held, cache, lease } = claim;
        let name = json::Pair::new(name, None);
        Listed { name, token: token.0, held: *held, shared: *shared, cache: *cache, remaining_ms: lease.remaining_ms }
    }
}
