//! Finds and signals the descendants of this process, in any process group or session.

use std::collections::BTreeMap;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::Stat;

/// Signals all descendants outside the group `except`, parents first. Returns whether a living one
/// got the signal.
pub(super) fn signal(signal: Signal, except: Option<Pid>) -> bool {
    let mut children: BTreeMap<i32, Vec<Stat>> = BTreeMap::new();
    let processes = procfs::process::all_processes().into_iter().flatten().flatten();
    for process in processes.filter_map(|process| process.stat().ok()) {
        children.entry(process.ppid).or_default().push(process);
    }
    let own_id = Pid::this().as_raw();
    let mut parents = vec![own_id];
    let mut is_any_alive = false;
    while let Some(parent) = parents.pop() {
        for process in children.remove(&parent).unwrap_or_default() {
            if Some(Pid::from_raw(process.pgrp)) != except {
                let is_signalled = kill(Pid::from_raw(process.pid), signal).is_ok();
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
