//! Manual fault injection: a cluster that stays up between commands, and commands that break it.
//!
//! `chaos up` leaves a supervisor process running, which owns the cluster; all other commands
//! connect to its socket.

mod args; // the flags
mod clean; // `chaos clean`
mod control; // the protocol between commands and the supervisor
mod doctor; // `chaos doctor`
mod enter; // `chaos exec` and `chaos shell`
mod show; // `chaos status` as text
mod supervise; // the supervisor
mod up; // `chaos up`

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

pub(crate) use self::args::Command;
use self::args::{DirArgs, HealArgs, InjectArgs, Internal, StatusArgs};
use self::control::{Connection, Request};
use crate::cluster::lock;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::host::{processes, volume};
use crate::interrupt::Interrupt;
use crate::{external, journal};

pub(crate) fn run(command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Doctor(args) => doctor::doctor(&args),
        Command::Up(args) => up::up(&args),
        Command::Exec(args) => enter::exec(&args),
        Command::Shell(args) => enter::shell(&args),
        Command::Inject(args) => inject(&args),
        Command::Heal(args) => heal(&args),
        Command::Status(args) => status(&args),
        Command::Down(args) => down(&args),
        Command::Clean(args) => clean::clean(&args),
        Command::Internal(Internal::Hold) => processes::reap_orphans(),
        Command::Internal(Internal::Probe { name }) => doctor::probe(&name),
        Command::Internal(Internal::Supervise(args)) => supervise::supervise(args),
        Command::Internal(Internal::OnDisk { disk, command }) => {
            slow_disk_ended(volume::exec_on(&disk, &command))
        }
        Command::Internal(Internal::ServeDisk { disk }) => slow_disk_ended(volume::serve(disk)),
    }
}

fn slow_disk_ended(result: std::io::Result<()>) -> Result<Exit, Failure> {
    result.map_err(|error| Exit::Io.with_message(format!("the slow disk has failed: {error}")))?;
    Ok(Exit::Passed)
}

fn inject(args: &InjectArgs) -> Result<Exit, Failure> {
    // Usage errors are reported here, whether a cluster is up or not.
    let fault = Fault::parse(&args.words).map_err(|why| Exit::Usage.with_message(why))?;
    if let Some(nodes) = &args.nodes {
        return inject_external(args, nodes, &fault);
    }
    let lasts_ms = args.lasts.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let reply = Connection::to(&args.dir.dir)?
        .ask(&Request::Inject { words: args.words.clone(), lasts_ms })?;
    print(args.json, &reply, show::injected)
}

/// Injects a fault into nodes that were not started by chaos. There is no supervisor, so with
/// `--for` this process itself waits.
fn inject_external(args: &InjectArgs, nodes: &Path, fault: &Fault) -> Result<Exit, Failure> {
    if !args.yes_on_this_host {
        return Err(Exit::Usage.with_message(
            "this stops processes and changes the firewall of this host: add --yes-on-this-host \
             to confirm",
        ));
    }
    let dir = &args.dir.dir;
    let _lock = lock_external(dir)?;
    // Before the fault begins: after an interrupt it must be healed first.
    let interrupt = Interrupt::catch()?;
    let begun = external::inject(dir, nodes, fault)?;
    let injected = match begun.outcome {
        Ok(injected) => injected,
        Err(failure) if begun.steps.is_empty() => return Err(failure),
        Err(failure) => {
            let Err(second) = external::heal(dir, Some(&begun.steps)) else { return Err(failure) };
            let why =
                format!("{failure}; undoing it failed, too, `chaos heal` tries it again: {second}");
            return Err(failure.exit.with_message(why));
        }
    };
    let mut line = json!({"fault": fault.to_string(), "targets": injected.targets});
    if let Some(over) = injected.over {
        line["over"] = json!(over);
        return print(args.json, &line, show::external);
    }
    let Some(lasts) = args.lasts else { return print(args.json, &line, show::external) };
    let end = begun.at + lasts;
    while Instant::now() < end && !interrupt.is_requested() {
        // sleeps because the passing of time is what was asked for
        std::thread::sleep(
            Duration::from_millis(5).min(end.saturating_duration_since(Instant::now())),
        );
    }
    line["effect"] = json!(external::heal(dir, Some(&begun.steps))?);
    print(args.json, &line, show::external)
}

fn lock_external(dir: &Path) -> Result<lock::Lock, Failure> {
    let cannot =
        |error: std::io::Error| Exit::Io.with_message(format!("{}: {error}", dir.display()));
    std::fs::create_dir_all(dir).map_err(cannot)?;
    let in_use =
        || Exit::Usage.with_message(format!("{} is in use: choose another --dir", dir.display()));
    lock::take(dir, Duration::ZERO).map_err(cannot)?.ok_or_else(in_use)
}

fn print(as_json: bool, line: &Value, as_text: fn(&Value) -> String) -> Result<Exit, Failure> {
    writeln!(std::io::stdout(), "{}", if as_json { line.to_string() } else { as_text(line) })?;
    Ok(Exit::Passed)
}

fn heal(args: &HealArgs) -> Result<Exit, Failure> {
    // Without a supervisor there may still be faults to undo on this host itself.
    let is_external = journal::pending_steps(&args.dir.dir)
        .is_ok_and(|open| open.iter().any(|(_, undo)| undo.is_external()));
    if is_external && args.id.is_none() {
        let _lock = lock_external(&args.dir.dir)?;
        let effect = external::heal(&args.dir.dir, None)?;
        let line = json!({"fault": "everything", "targets": [], "effect": effect});
        return print(args.json, &line, show::external);
    }
    let reply = Connection::to(&args.dir.dir)?.ask(&Request::Heal { id: args.id })?;
    let mut out = std::io::stdout().lock();
    let healed = reply.as_array().map(Vec::as_slice).unwrap_or_default();
    for line in healed {
        print(args.json, line, show::healed)?;
    }
    if healed.is_empty() && !args.json {
        writeln!(out, "no fault was active")?;
    }
    Ok(Exit::Passed)
}

fn status(args: &StatusArgs) -> Result<Exit, Failure> {
    let reply = Connection::to(&args.dir.dir)?.ask(&Request::Status)?;
    let mut out = std::io::stdout().lock();
    if args.json {
        writeln!(out, "{reply}")?
    } else {
        write!(out, "{}", show::status(&reply))?
    }
    Ok(Exit::Passed)
}

fn down(args: &DirArgs) -> Result<Exit, Failure> {
    let mut connection = Connection::to(&args.dir)?;
    connection.ask(&Request::Down)?;
    connection.wait_for_end();
    Ok(Exit::Passed)
}
