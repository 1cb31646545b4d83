//! Injects and undoes faults on the host of a deployed node. Each fault has a deadline at which the
//! host undoes it, even if the `chaos` that injected it is gone.
//!
//! A fault is begun in three steps: its record is written, a *guard* process is started, and only
//! then the change is made. So whenever the agent dies, whatever it has changed is undone, by the
//! guard at the deadline or by the next `chaos heal`. Undoing is harmless if the change was never
//! made. The records are in /run, because a reboot ends every fault anyway.

use std::fs::DirBuilder;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Greeting;
use super::firewall::{self, Action, Rule};
use super::node::{self, Revived, Victim};
use crate::cluster::lock::{self, Lock};
use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::interrupt::Interrupt;
use crate::process::uptime_ms;

/// The directory of the fault records. It has a subdirectory for each node, and in that one for
/// each fault.
const ROOT: &str = "/run/chaos";
/// The name of the file in a fault's directory that holds its [`Record`].
const RECORD: &str = "fault.json";
/// How long to wait for a node's lock, in case the `chaos` command that holds it is about to exit.
const CLAIM_WAIT: Duration = Duration::from_secs(3);
/// How long to wait for another process that is undoing a fault. systemd gives a node five minutes
/// to start.
const UNDO_WAIT: Duration = Duration::from_secs(320);
/// How long the record of an ended fault is kept, so that the command that has injected the fault
/// can still read its effect.
const KEEP_MS: u64 = 600_000;
/// How long a fault may outlast its deadline before a starting agent undoes it, on the assumption
/// that the guard process, which should have done so, has died.
const OVERDUE_MS: u64 = 1000;
/// The interval at which a fault's guard process checks whether the fault is over or due to be
/// undone.
const GUARD_INTERVAL: Duration = Duration::from_millis(50);
/// How many times a fault's guard process tries to undo the fault, and the pause between two
/// attempts.
const GUARD_ATTEMPTS: usize = 5;
const GUARD_PAUSE: Duration = Duration::from_secs(5);

/// What one host must do for a fault, and for how long. A fault that involves several nodes, such
/// as a partition, has one `Part` for each.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// A random id of the fault, which is the same on all hosts that take part in it.
    pub(crate) token: u64,
    /// The description of the whole fault, or `None` for rules that only count packets.
    pub(crate) label: Option<Label>,
    pub(crate) change: HostChange,
    pub(crate) lasts_ms: u64,
}

/// The description of a fault that is stored on its hosts, so that a later `chaos status` or
/// `chaos heal` can show it, even from another machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    pub(crate) targets: Vec<String>,
    /// For a network fault: what it does, and the names of the sender and the receiver of each
    /// link.
    pub(crate) links: Option<(Action, Vec<[String; 2]>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HostChange {
    Kill,
    Pause,
    Rules(Vec<Rule>),
}

/// An agent's report about a fault on its host: how long it has lasted, and what effect it has had
/// there.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) token: u64,
    pub(crate) label: Option<Label>,
    pub(crate) age_ms: u64,
    /// The time until the fault's deadline, or `None` if this host has undone the fault.
    pub(crate) left_ms: Option<u64>,
    pub(crate) effect: Effect,
    /// The number of packets that each firewall rule of the fault has matched, or `None` for a rule
    /// that is missing from the firewall.
    pub(crate) packets: Vec<Option<u64>>,
    /// A warning that the fault may differ, or has differed, from what the user asked for, for
    /// example because something else resumed a paused node.
    pub(crate) warning: Option<String>,
}

/// The content of `fault.json`: all that this host needs to report and undo a fault. Times are on
/// the clock of `uptime_ms`.
#[derive(Serialize, Deserialize)]
struct Record {
    part: Part,
    victim: Option<Victim>,
    /// A random number in the comments of this record's firewall rules, by which they are found
    /// again. The fault's token would not do, because nodes that share a host have the same token
    /// and the same firewall.
    tag: u64,
    /// The address on which the node listened for clients when the fault began. It distinguishes
    /// the node from another cluster's node with the same name and port on this host.
    listener: Option<SocketAddr>,
    began_ms: u64,
    /// Whether the latest attempt to undo the fault has failed.
    has_failed: bool,
    /// The time at which the fault was undone, and its final report, or `None` while it is active.
    ended: Option<(u64, Report)>,
    /// Whether `chaos` has verified the healing, by seeing the node answer after the fault was
    /// undone.
    is_closed: bool,
}

/// The faults of one node, as recorded in its directory below `/run/chaos`.
pub(crate) struct Faults {
    dir: PathBuf,
}

impl Faults {
    /// Opens or creates the directory of a node's fault records. It also undoes overdue faults,
    /// whose guard process has died, and deletes the records of faults that ended long ago.
    pub(super) fn of_node(node: &Greeting) -> Result<Faults, Failure> {
        check_root()?;
        let name =
            wire::address::parse_name(&node.name).map_err(|why| Exit::Usage.with_message(why))?;
        let dir = Path::new(ROOT).join(format!("{name}:{}", node.locator.port));
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(cannot_use(&dir))?;
        let faults = Faults { dir };
        for (dir, record) in faults.records() {
            let is_overdue = record.deadline_ms().saturating_add(OVERDUE_MS) < uptime_ms();
            match record.ended {
                Some((ended_ms, _)) if ended_ms + KEEP_MS < uptime_ms() => forget(&dir),
                // If that fails, the fault is still reported as active.
                None if is_overdue && !record.has_failed => drop(end(&dir, &[], |_| true)),
                _ => {}
            }
        }
        Ok(faults)
    }

    /// Returns the fault records of each node for which an agent has run on this host since it
    /// booted.
    pub(crate) fn of_this_host() -> Result<Vec<Faults>, Failure> {
        check_root()?;
        Ok(entries(Path::new(ROOT)).map(|dir| Faults { dir }).collect())
    }

    /// Locks the node against other `chaos` commands, because their faults and ours together could
    /// leave the cluster without a majority. Fails if another command holds the lock.
    pub(super) fn claim(&self) -> Result<Lock, Failure> {
        let lock = lock::take(&self.dir, CLAIM_WAIT).map_err(cannot_use(&self.dir))?;
        let why = "another chaos is injecting faults there: wait for it, or stop it";
        lock.ok_or_else(|| Exit::Inconclusive.with_message(why))
    }

    /// Returns a report for each recorded fault. If `listener`, the node's address for clients, is
    /// given, it omits faults recorded for another address, which belong to another cluster.
    pub(crate) fn reports(&self, listener: Option<SocketAddr>) -> Vec<Report> {
        let is_ours = |record: &Record| record.listener.zip(listener).is_none_or(|(a, b)| a == b);
        let records = self.records().map(|(_, record)| record).filter(is_ours);
        records.map(|record| record.report()).collect()
    }

    /// Injects a fault on this host, after writing its record and starting the guard process that
    /// undoes it at its deadline. After an error, call `end` to undo what was done.
    pub(super) fn begin(&self, part: Part, node: &Greeting) -> Result<Report, Failure> {
        let found = node.locator.find();
        let victim = match part.change {
            HostChange::Rules(_) => None,
            HostChange::Kill | HostChange::Pause => Some(Victim::new(found, &node.start)?),
        };
        let mut warning = None;
        match (&part.change, &victim) {
            (HostChange::Kill, Some(victim)) => victim.check_start()?,
            (_, Some(victim)) => {
                warning = victim.watchdog_warning(Duration::from_millis(part.lasts_ms))
            }
            (_, None) => {}
        }
        let dir = self.dir_of(part.token);
        std::fs::create_dir(&dir).map_err(cannot_use(&dir))?;
        let _lock = lock_fault(&dir)?;
        let mut record = Record {
            part,
            victim,
            tag: fastrand::u64(..),
            listener: found.map(|found| found.listener),
            began_ms: uptime_ms(),
            has_failed: false,
            ended: None,
            is_closed: false,
        };
        record.write(&dir)?;
        start_guard(&dir)?;
        record.began_ms = uptime_ms();
        record.write(&dir)?;
        match (&record.part.change, &record.victim) {
            (HostChange::Rules(rules), _) => firewall::add(record.tag, rules)?,
            (HostChange::Kill, Some(victim)) => victim.kill()?,
            (HostChange::Pause, Some(victim)) => victim.pause()?,
            (_, None) => unreachable!("a fault of the process has a victim"),
        }
        Ok(Report { token: record.part.token, warning, ..Report::default() })
    }

    /// Undoes the fault `token` on this host, unless it is over, and returns its report. Returns
    /// `None` if the host knows no such fault. Unless `start` is empty, it replaces the recorded
    /// command that starts the node, which the user may have corrected meanwhile.
    pub(crate) fn end(&self, token: u64, start: &[String]) -> Result<Option<Report>, Failure> {
        end(&self.dir_of(token), start, |_| true)
    }

    /// Marks the fault `token` as verified to be healed, and deletes its record if `forgets` is
    /// set.
    pub(super) fn close(&self, token: u64, forgets: bool) -> Result<(), Failure> {
        let dir = self.dir_of(token);
        let lock = lock_fault(&dir);
        let Some(record) = Record::read(&dir) else { return Ok(()) };
        let _lock = lock?;
        Record { is_closed: true, ..record }.write(&dir)?;
        if forgets {
            forget(&dir);
        }
        Ok(())
    }

    fn dir_of(&self, token: u64) -> PathBuf {
        self.dir.join(format!("{token:016x}"))
    }

    fn records(&self) -> impl Iterator<Item = (PathBuf, Record)> {
        entries(&self.dir).filter_map(|dir| Record::read(&dir).map(|record| (dir, record)))
    }
}

impl Record {
    fn read(dir: &Path) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(dir.join(RECORD)).ok()?).ok()
    }

    fn write(&self, dir: &Path) -> Result<(), Failure> {
        let fresh = dir.join("fresh");
        let write = || {
            std::fs::write(&fresh, serde_json::to_vec(self)?)?;
            std::fs::rename(&fresh, dir.join(RECORD))
        };
        write().map_err(cannot_use(dir))
    }

    fn deadline_ms(&self) -> u64 {
        self.began_ms.saturating_add(self.part.lasts_ms)
    }

    fn left_ms(&self) -> u64 {
        self.deadline_ms().saturating_sub(uptime_ms())
    }

    /// Returns the fault's final report, or `None` if the fault is not over. An undone fault counts
    /// as active again if its node has exited before `chaos` saw it answer.
    fn last_report(&self) -> Option<Report> {
        let is_down = |victim: &Victim| victim.successor().is_none();
        let has_relapsed = || !self.is_closed && self.victim.as_ref().is_some_and(is_down);
        self.ended.as_ref().filter(|_| !has_relapsed()).map(|(_, report)| report.clone())
    }

    /// Returns the time from the beginning of the fault to `moment_ms`, but at least 1.
    fn lasted_ms(&self, moment_ms: u64) -> u64 {
        moment_ms.saturating_sub(self.began_ms).max(1)
    }

    fn report(&self) -> Report {
        if let Some(report) = self.last_report() {
            return report;
        }
        let age_ms = self.lasted_ms(uptime_ms());
        let mut report = Report {
            token: self.part.token,
            label: self.part.label.clone(),
            age_ms,
            left_ms: Some(self.left_ms()),
            ..Report::default()
        };
        match (&self.part.change, &self.victim) {
            (HostChange::Rules(rules), _) => {
                match firewall::packets(self.tag, rules) {
                    Ok(packets) => report.packets = packets,
                    Err(failure) => report.warning = Some(failure.to_string()),
                }
                report.effect = firewall::effect(rules, &report.packets);
            }
            (HostChange::Kill, Some(victim)) if victim.has_ended() => {
                report.effect = Effect { killed: 1, down_ms: age_ms, ..Effect::default() };
            }
            (HostChange::Pause, Some(victim)) if victim.is_paused() => {
                report.effect.stopped_ms = age_ms;
            }
            _ => {}
        }
        report
    }

    /// Undoes the fault, by removing its firewall rules or making its node run again, and returns
    /// the final report.
    fn undo(&self) -> Result<Report, Failure> {
        let mut report = Report { left_ms: None, ..self.report() };
        if let HostChange::Rules(rules) = &self.part.change {
            firewall::remove(self.tag, rules)?;
            if report.packets.contains(&None) {
                report.warning = Some("its firewall no longer had the rules".into());
            }
        }
        let Some(victim) = &self.victim else { return Ok(report) };
        let is_kill = matches!(self.part.change, HostChange::Kill);
        match victim.revive()? {
            Revived::Same { was_paused } if was_paused || is_kill => {}
            Revived::Same { .. } => report.warning = Some("something else had resumed it".into()),
            Revived::Started(process) if is_kill => {
                report.effect.down_ms = self.lasted_ms(process.started_ms);
            }
            Revived::Started(_) => {
                report.warning = Some("it had ended during the pause, and was started".into());
            }
            Revived::Replaced(process) => {
                let lasted_ms = self.lasted_ms(process.started_ms);
                let effect = &mut report.effect;
                *if is_kill { &mut effect.down_ms } else { &mut effect.stopped_ms } = lasted_ms;
                report.warning = Some(format!("something else restarted it after {lasted_ms} ms"));
            }
        }
        Ok(report)
    }
}

/// Undoes the fault recorded in `dir` if `is_due` says so, and returns its final report, or `None`
/// if it is not due or has no record. Unless `start` is empty, it replaces the recorded command
/// that starts the node.
fn end(
    dir: &Path,
    start: &[String],
    is_due: impl Fn(&Record) -> bool,
) -> Result<Option<Report>, Failure> {
    let lock = lock_fault(dir);
    // Another process may have removed the directory meanwhile.
    let Some(mut record) = Record::read(dir) else { return Ok(None) };
    let _lock = lock?;
    if let Some(report) = record.last_report() {
        return Ok(Some(report));
    }
    if !is_due(&record) {
        return Ok(None);
    }
    if let Some(victim) = record.victim.as_mut().filter(|_| !start.is_empty()) {
        victim.start = start.to_vec();
    }
    let undone = record.undo();
    record.has_failed = undone.is_err();
    record.ended = undone.as_ref().ok().map(|report| (uptime_ms(), report.clone()));
    record.write(dir)?;
    undone.map(Some)
}

fn forget(dir: &Path) {
    let _ = std::fs::remove_dir_all(dir); // a record that is left is removed by a later agent
}

fn lock_fault(dir: &Path) -> Result<Lock, Failure> {
    let lock = lock::take(dir, UNDO_WAIT).map_err(cannot_use(dir))?;
    lock.ok_or_else(|| Exit::Late.with_message("another process is still undoing the fault"))
}

/// Starts the guard process, which undoes the fault in `dir` at its deadline, and waits until the
/// guard is detached from this process and ready.
fn start_guard(dir: &Path) -> Result<(), Failure> {
    let cannot = |why: String| {
        Exit::Unsupported.with_message(format!("cannot start the process for the deadline: {why}"))
    };
    // The link itself, not its target: an upgrade may have replaced the file.
    let program = format!("/proc/{}/exe", std::process::id());
    let words = [program, "internal".into(), "guard".into(), dir.display().to_string()];
    let mut command = node::detached(&words);
    command.current_dir("/").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut guard = command.spawn().map_err(|error| cannot(error.to_string()))?;
    let stdout = guard.stdout.take().expect("it is piped");
    if BufReader::new(stdout).read_line(&mut String::new()).is_ok_and(|len| len > 0) {
        node::reap_later(guard);
        return Ok(());
    }
    let said = guard.wait_with_output().map(|output| output.stderr).unwrap_or_default();
    Err(cannot(String::from_utf8_lossy(&said).trim().to_owned()))
}

/// Runs the guard process of the fault in `dir`: undoes the fault at its deadline, or earlier if
/// this process is told to terminate. Returns as soon as the fault is over.
pub(crate) fn guard(dir: &Path) -> Result<Exit, Failure> {
    let _ = nix::sys::prctl::set_name(c"chaos-guard"); // only for those who list processes
    let interrupt = Interrupt::catch()?;
    writeln!(io::stdout(), "ready")?;
    let is_due = |record: &Record| record.left_ms() == 0 || interrupt.is_requested();
    let mut attempts = 0;
    while let Some(record) = Record::read(dir).filter(|record| record.ended.is_none()) {
        let mut pause = GUARD_INTERVAL.min(Duration::from_millis(record.left_ms()));
        if is_due(&record)
            && let Err(failure) = end(dir, &[], is_due)
        {
            attempts += 1;
            if attempts == GUARD_ATTEMPTS {
                return Err(failure); // the record stays, so `chaos heal` tries again
            }
            pause = GUARD_PAUSE;
        }
        // sleeps because the passing of time is what it waits for
        std::thread::sleep(pause);
    }
    Ok(Exit::Passed)
}

fn check_root() -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Exit::Unsupported.with_message("chaos needs root there, for example through sudo"))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn cannot_use(dir: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Exit::Io.with_message(format!("{}: {error}", dir.display()))
}
