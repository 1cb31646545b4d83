//! `chaos inject`, `heal` and `status` for a deployed cluster. Unlike with `chaos up`, no
//! background process tracks the faults: the nodes' hosts record them, and each command reads them
//! from there.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;

use super::args::{HealArgs, InjectArgs};
use super::status::describe;
use super::{print, show};
use crate::agent::faults::Faults;
use crate::cluster::Cluster;
use crate::cluster::active::{Healed, Injected, Until};
use crate::cluster::deployed::file::ClusterFile;
use crate::cluster::deployed::{Deployed, check_kind};
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::interrupt::Interrupt;

/// The interval at which `chaos inject --for` asks the hosts whether another command has healed its
/// fault early.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `chaos inject` on the deployed cluster that `file` describes. With `--for`, it waits until
/// the fault ends, verifies the healing and prints the effect.
pub(super) fn inject(args: &InjectArgs, file: &Path, fault: &Fault) -> Result<Exit, Failure> {
    let file = ClusterFile::read(file)?;
    check_kind(fault.kind())?;
    let heal_command = format!("chaos heal {}", file.as_option());
    let time_max = humantime::format_duration(file.fault_time_max);
    let (until, end) = match args.lasts {
        Some(time) => (Until::Elapsed(time), format!("for {}", humantime::format_duration(time))),
        None => (Until::Healed, format!("until `{heal_command}`, but for {time_max} at most")),
    };
    let mut deployed = Deployed::new(file);
    deployed.prepare()?;
    let mut cluster = Cluster::attach(deployed, args.consent.allow_outage, fastrand::u64(..));
    let exact = cluster.aim(fault)?.exact;
    let end = if fault.kind() == sim::names::RESTART { String::new() } else { format!(" {end}") };
    args.consent.ask(&format!("plan: {exact}{end}"))?;
    if !args.consent.allow_outage {
        hosts(&mut cluster).exclude_others()?;
    }
    // From here on, an interrupt must heal the fault first.
    let interrupt = Interrupt::catch()?;
    let injected = cluster.inject_as(fault, &exact, until)?;
    hosts(&mut cluster).release()?;
    print(args.json, &json!(injected), show::injected)?;
    match args.lasts {
        Some(time) if injected.over.is_none() => {
            let waited = wait(&mut cluster, &injected, time, &interrupt);
            let healed = heal_one(&mut cluster, injected.id, args.json)?;
            waited?;
            if interrupt.is_requested() {
                return Ok(Exit::Interrupted);
            }
            if healed.effect.is_nothing() {
                return Err(Exit::Inconclusive.with_message("the fault had no effect"));
            }
            Ok(Exit::Passed)
        }
        _ => Ok(Exit::Passed),
    }
}

/// Waits until a fault has lasted for `time`, has been healed, or the user interrupts.
fn wait(
    cluster: &mut Cluster,
    fault: &Injected,
    time: Duration,
    interrupt: &Interrupt,
) -> Result<(), Failure> {
    let end = Instant::now() + time;
    while Instant::now() < end
        && !interrupt.is_requested()
        && !hosts(cluster).has_ended(fault.id)?
    {
        // sleeps because the passing of time is what was asked for
        std::thread::sleep(ASK_INTERVAL.min(end.saturating_duration_since(Instant::now())));
    }
    Ok(())
}

/// Heals a fault, and prints its effect.
fn heal_one(cluster: &mut Cluster, id: u64, as_json: bool) -> Result<Healed, Failure> {
    let healed = cluster.heal(id)?;
    // A closed output must not keep other faults from being healed.
    let _ = print(as_json, &json!(healed), show::healed);
    Ok(healed)
}

/// Runs `chaos heal` on the deployed cluster that `file` describes. It heals what it can on the
/// reachable hosts, and fails afterwards if a host was unreachable or a fault was not healed.
pub(super) fn heal(args: &HealArgs, file: &Path) -> Result<Exit, Failure> {
    let (mut cluster, reached) = attach(file)?;
    let mut ids = cluster.healing_order();
    ids.retain(|id| args.id.is_none_or(|wanted| wanted == *id));
    let outcomes = ids.iter().map(|id| heal_one(&mut cluster, *id, args.json));
    let failures = Vec::from_iter(outcomes.filter_map(Result::err).chain(reached.err()));
    Failure::of_all(failures).map_or(Ok(()), Err)?;
    if ids.is_empty() && !args.json {
        match args.id {
            Some(id) => writeln!(io::stdout(), "fault {id} was not active")?,
            None => writeln!(io::stdout(), "no fault was active")?,
        }
    }
    warn(&mut cluster);
    Ok(Exit::Passed)
}

/// Runs `chaos heal --this-host`, which undoes the active faults of the deployed nodes on this
/// machine. It needs no cluster file.
pub(super) fn heal_this_host(args: &HealArgs) -> Result<Exit, Failure> {
    let mut failures = Vec::new();
    let mut healed = Vec::new();
    for faults in Faults::of_this_host()? {
        for active in faults.reports(None).iter().filter(|report| report.left_ms.is_some()) {
            match faults.end(active.token, &[]) {
                Ok(report) => healed.extend(report.and_then(|it| Some((it.label?, it.effect)))),
                Err(failure) => failures.push(failure),
            }
        }
    }
    if healed.is_empty() && failures.is_empty() && !args.json {
        writeln!(io::stdout(), "no fault was active on this host")?;
    }
    for (label, effect) in healed {
        let healed = Healed { id: label.id, fault: label.fault, targets: label.targets, effect };
        print(args.json, &json!(healed), show::healed)?;
    }
    Failure::of_all(failures).map_or(Ok(Exit::Passed), Err)
}

/// Prints the nodes and the active faults. It fails afterwards if a host could not be asked.
pub(super) fn status(file: &Path, as_json: bool) -> Result<Exit, Failure> {
    let (mut cluster, reached) = attach(file)?;
    let health = cluster.monitor().health(cluster.layout().node_names())?;
    let status = describe(&mut cluster, &health)?;
    print(as_json, &status, |status| show::status(status).trim_end().to_owned())?;
    warn(&mut cluster);
    reached.map(|()| Exit::Passed)
}

/// Connects to the deployed cluster that `file` describes without checking its health, so that this
/// works even while all nodes are down. The outer error means that the file is unusable, and the
/// inner one that some host could not be asked.
fn attach(file: &Path) -> Result<(Cluster, Result<(), Failure>), Failure> {
    let mut deployed = Deployed::new(ClusterFile::read(file)?);
    let reached = deployed.inspect();
    Ok((Cluster::attach(deployed, false, 0), reached))
}

fn warn(cluster: &mut Cluster) {
    for remark in hosts(cluster).remarks() {
        let _ = writeln!(io::stderr(), "warning: {remark}"); // the exit code does not depend on it
    }
}

fn hosts(cluster: &mut Cluster) -> &mut Deployed {
    cluster.deployed().expect("it was attached")
}
