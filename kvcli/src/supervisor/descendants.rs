//! Finds and signals the descendants of this process, in any process group or session.

use std::collections::BTreeMap;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

struct Process {
    id: Pid,
    parent: Pid,
    group: Pid,
    is_dead: bool,
}

/// Signals all descendants outside the group `except`, parents first. Returns whether a living one
/// got the signal.
pub(super) fn signal(signal: Signal, except: Option<Pid>) -> bool {
    let mut children: BTreeMap<Pid, Vec<Process>> = BTreeMap::new();
    let ids = std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    for process in ids.filter_map(read) {
        children.entry(process.parent).or_default().push(process);
    }
    let mut parents = vec![Pid::this()];
    let mut is_any_alive = false;
    while let Some(parent) = parents.pop() {
        for process in children.remove(&parent).unwrap_or_default() {
            if Some(process.group) != except {
                let is_signalled = kill(process.id, signal).is_ok();
                is_any_alive |= is_signalled && !process.is_dead;
            }
            parents.push(process.id);
        }
    }
    is_any_alive
}

/// Reads the parent, group and state of a process, as described in proc_pid_stat(5). The name in
/// parentheses may have any bytes.
fn read(id: i32) -> Option<Process> {
    let stat = std::fs::read(format!("/proc/{id}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, after_name) = stat.rsplit_once(") ")?;
    let mut fields = after_name.split(' ');
    let state = fields.next()?;
    let parent = Pid::from_raw(fields.next()?.parse().ok()?);
    let group = Pid::from_raw(fields.next()?.parse().ok()?);
    // A zombie child is about to be reaped, and may have left a child that this scan has missed.
    let is_dead = state == "Z" && parent != Pid::this();
    Some(Process { id: Pid::from_raw(id), parent, group, is_dead })
}
