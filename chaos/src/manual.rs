//! Manual fault injection: a cluster that stays up between commands, and commands that break it.
//!
//! `chaos up` leaves a supervisor process running, which owns the cluster; all other commands
//! connect to its socket. A deployed cluster, which `--cluster` names, needs no supervisor.

mod args; // the flags
mod clean; // `chaos clean`
mod control; // the protocol between commands and the supervisor
mod deployed; // the commands for a deployed cluster
mod doctor; // `chaos doctor`
mod enter; // `chaos exec` and `chaos shell`
mod show; // `chaos status` as text
mod status; // `chaos status` as JSON
mod supervise; // the supervisor
mod up; // `chaos up`

use std::io::Write as _;

use serde_json::Value;

pub(crate) use self::args::Command;
use self::args::{DirArgs, HealArgs, InjectArgs, Internal, StatusArgs};
use self::control::{Connection, Request};
use crate::agent;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::host::disk::{calls, lending, server};
use crate::host::processes;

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
        Command::Internal(Internal::Agent) => agent::serve(),
        Command::Internal(Internal::Guard { dir }) => agent::faults::guard(&dir),
        Command::Internal(Internal::Hold) => processes::reap_orphans(),
        Command::Internal(Internal::Probe { name }) => doctor::probe(&name),
        Command::Internal(Internal::Supervise(args)) => supervise::supervise(args),
        Command::Internal(Internal::OnDisk { timing, command }) => {
            disk_ended(calls::exec_on(&timing, &command))
        }
        Command::Internal(Internal::DelayCalls(timing)) => disk_ended(calls::serve(&timing)),
        Command::Internal(Internal::LendDisks { speed, homes }) => {
            disk_ended(lending::lend(speed.as_deref(), &homes))
        }
        Command::Internal(Internal::ServeDisk { image, timing }) => {
            disk_ended(server::serve(&image, &timing))
        }
    }
}

fn disk_ended(result: std::io::Result<()>) -> Result<Exit, Failure> {
    result
        .map_err(|error| Exit::Io.with_message(format!("an emulated disk has failed: {error}")))?;
    Ok(Exit::Passed)
}

fn inject(args: &InjectArgs) -> Result<Exit, Failure> {
    // Usage errors are reported here, whether a cluster is up or not.
    let fault = Fault::parse(&args.words).map_err(|why| Exit::Usage.with_message(why))?;
    if let Some(file) = &args.cluster.file {
        return deployed::inject(args, file, &fault);
    }
    let lasts_ms = args.lasts.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let reply = Connection::to(&args.dir.dir)?
        .ask(&Request::Inject { words: args.words.clone(), lasts_ms })?;
    print(args.json, &reply, show::injected)
}

fn print(as_json: bool, line: &Value, as_text: fn(&Value) -> String) -> Result<Exit, Failure> {
    writeln!(std::io::stdout(), "{}", if as_json { line.to_string() } else { as_text(line) })?;
    Ok(Exit::Passed)
}

fn heal(args: &HealArgs) -> Result<Exit, Failure> {
    if args.this_host {
        return deployed::heal_this_host(args);
    }
    if let Some(file) = &args.cluster.file {
        return deployed::heal(args, file);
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
    if let Some(file) = &args.cluster.file {
        return deployed::status(file, args.json);
    }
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
