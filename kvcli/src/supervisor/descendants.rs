//! Finds and signals the descendants of this process, in any process group or session.
//!
//! `/proc` may belong to an outer PID namespace, as under `chaos exec` or `unshare --pid`. Its
//! process ids then differ from those that `kill` takes.

use std::collections::BTreeMap;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::{Process, Stat};

/// Signals all descendants outside the group `except`, parents first. Returns whether a living one
/// got the signal.
pub(super) fn signal(signal: Signal, except: Option<Pid>) -> bool {
    // The ids of this process, from the namespace of `/proc` down to its own.
    let own_ids = Process::myself().and_then(|process| process.status()).ok();
    let own_ids = own_ids.and_then(|status| status.nspid).unwrap_or_default();
    let own_id = own_ids.first().copied().unwrap_or(Pid::this().as_raw());
    let depth = own_ids.len().saturating_sub(1);
    let mut children: BTreeMap<i32, Vec<Stat>> = BTreeMap::new();
    let processes = procfs::process::all_processes().into_iter().flatten().flatten();
    for process in processes.filter_map(|process| process.stat().ok()) {
        children.entry(process.ppid).or_default().push(process);
    }
    let mut parents = vec![own_id];
    let mut is_any_alive = false;
    while let Some(parent) = parents.pop() {
        for process in children.remove(&parent).unwrap_or_default() {
            if let Some([id, group]) = ids_at(&process, depth)
                && Some(group) != except
            {
                let is_signalled = kill(id, signal).is_ok();
                // A zombie child is about to be reaped, and may have left a child that this scan
                // has missed.
                let is_dead = process.state == 'Z' && parent != own_id;
                is_any_alive |= is_signalled && !is_dead;
            }
            parents.push(process.pid);
        }
    }
    is_any_alive
}

/// Returns the ids of a process and of its group in the PID namespace that lies `depth` levels
/// below that of `/proc`, or `None` if the process is gone.
fn ids_at(process: &Stat, depth: usize) -> Option<[Pid; 2]> {
    if depth == 0 {
        return Some([process.pid, process.pgrp].map(Pid::from_raw));
    }
    let status = Process::new(process.pid).ok()?.status().ok()?;
    Some([*status.nspid?.get(depth)?, *status.nspgid?.get(depth)?].map(Pid::from_raw))
}
