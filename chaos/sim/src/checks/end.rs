//! The checks at the end of a run, when no request is pending: the state of the nodes must match
//! the acknowledged writes.

use std::collections::BTreeSet;

use checker::{Answer, Call, Limits, Op, Outcome, Recording, Verdict};
use clerk::internal::Request;
use clerk::{ClerkError, Range};
use node::limits::{CLIENT_SCANS_MAX, SCAN_IDLE_US_MAX};
use raft::{Index, Term};

use crate::checks::ledger::value_of;
use crate::checks::outcomes::recording;
use crate::clients::contents::shorten;
use crate::clients::{archiver, clerks};
use crate::faults::effects::Effect;
use crate::faults::recovery;
use crate::machine::Host;
use crate::report::failure::{FailureKind, fail_run, must};
use crate::report::words::{ShowWriteId, ended, instead, shown, tried};
use crate::world::World;

/// The time limit for each of the final requests: a write, and a scan of all keys.
const FINAL_REQUESTS_US: u64 = 10_000_000;

/// The recording of one run in this many is also checked for linearizability without the help of
/// log positions. The run's seed decides which.
const WITHOUT_POSITIONS_EVERY: u64 = 16;

/// The limits of a linearizability search without log positions, which allow some milliseconds per
/// key.
const LIMITS_WITHOUT_POSITIONS: Limits = Limits { steps_max: 20_000, states_max: 20_000 };

/// Returns whether all members have applied the whole log, and no request, repair or change is
/// pending.
pub(crate) fn has_converged(world: &World) -> bool {
    let everywhere = |host: &Host| {
        // A leader may begin to trim the history although no client writes.
        let whole = host.process.as_ref().filter(|node| !node.state().is_partial());
        let applied = whole.map(|node| node.state().last_applied().index);
        applied == Some(world.checker.applied_index()) && host.damage.is_none()
    };
    world.member_change.is_none()
        && !world.clerks.ledger.levels.is_too_low()
        && world.clerks.are_idle()
        && members(world).all(everywhere)
}

/// Returns all nodes except those that were refused because their disks were wiped.
pub(crate) fn members(world: &World) -> impl Iterator<Item = &Host> {
    world.hosts.iter().filter(|host| !host.refused)
}

pub(crate) fn describe(world: &World) -> String {
    let node = |host: &Host| match &host.process {
        Some(node) => {
            let leader = node
                .leader()
                .map_or("follows no leader".into(), |leader| format!("follows {leader}"));
            let formed = if node.status().formed { "" } else { ", still forming" };
            let damage = if host.damage.is_some() {
                format!(", damaged: {}", node.store().damage().unwrap_or("unnoticed"))
            } else {
                String::new()
            };
            format!(
                "{}, {leader}, applied {}{formed}{damage}\n",
                node.raft(),
                node.state().last_applied()
            )
        }
        None => format!("{} is down\n", host.identity.name),
    };
    world.hosts.iter().map(node).chain([world.clerks.describe()]).collect()
}

/// Makes the final requests and runs all checks of the end of a run.
pub(crate) fn judge(world: &mut World) {
    make_final_requests(world);
    world.report.simulated_us = world.now_us;
    world.report.reached = std::mem::take(&mut world.checker.reached);
    world.report.effects[Effect::LevelRaised] = world.clerks.ledger.levels.raised_count;
    let nodes = members(world).filter_map(|host| host.process.as_ref());
    let oldest = nodes.map(|node| node.status().setup.history.oldest).max();
    world.report.has_trimmed = oldest > Some(world.clerks.ledger.compacted);
    let digests: BTreeSet<(Index, Term, u64)> = members(world)
        .filter_map(|host| host.process.as_ref())
        .map(|node| node.state().digest())
        .map(|(at, digest)| (at.index, at.term, digest))
        .collect();
    for host in world.hosts.iter().filter(|host| host.refused) {
        let applied = host.process.as_ref().map(|node| node.state().last_applied().index);
        let name = &host.identity.name;
        must!(
            applied <= Some(Index(1)),
            "a refused node must not apply entries",
            "{name} has applied {applied:?}"
        );
    }
    let states = || {
        digests
            .iter()
            .map(|(index, term, digest)| format!("{digest:016x} at {index}/{term}"))
            .collect::<Vec<_>>()
    };
    must!(
        digests.len() == 1,
        "all nodes must end in the same state",
        "their digests are {}",
        states().join(" and ")
    );
    compare_states(world);
    judge_outcomes(world);
    judge_recording(world);
    archiver::end_archives(world);
}

/// Makes one more write, and a scan of all keys on every running node.
fn make_final_requests(world: &mut World) {
    let up = |(_, host): &(usize, &Host)| host.process.is_some() && !host.refused;
    let nodes: Vec<usize> =
        world.hosts.iter().enumerate().filter(up).map(|(node, _)| node).collect();
    recovery::begin_last_write(world);
    if !world.until(world.now_us + FINAL_REQUESTS_US, recovery::last_write_is_done) {
        fail_run(
            FailureKind::Liveness,
            "a cluster without faults must serve requests",
            recovery::liveness_report(world),
        );
    }
    // Resent requests open scans that nobody reads. They can keep a watcher from opening its own
    // until they time out.
    let may_refuse_scans = world
        .hosts
        .iter()
        .filter_map(|host| host.process.as_ref())
        .any(|node| node.open_scans() >= CLIENT_SCANS_MAX);
    let wait_us = FINAL_REQUESTS_US + if may_refuse_scans { SCAN_IDLE_US_MAX } else { 0 };
    if !world.until(world.now_us + wait_us, |world| world.clerks.watchers_are_current()) {
        fail_run(
            FailureKind::Liveness,
            "clients that follow a range must learn of every change",
            recovery::liveness_report(world),
        );
    }
    scan_at(world, nodes);
}

/// Scans all keys on each of these nodes. The scan is retried if the node aborts it, which can
/// happen when a lease expires meanwhile and the node's limits are small.
fn scan_at(world: &mut World, mut nodes: Vec<usize>) {
    let end_us = world.now_us + FINAL_REQUESTS_US;
    while !nodes.is_empty() {
        let scan = |world: &mut World, node: usize| {
            let clerk = clerks::add_clerk(world, Some(node));
            (
                node,
                clerks::submit(
                    world,
                    clerk,
                    Request::from(Range::default()),
                    end_us.saturating_sub(world.now_us),
                ),
            )
        };
        let scans: Vec<(usize, usize)> = nodes.drain(..).map(|node| scan(world, node)).collect();
        world.until(end_us + 1, has_converged);
        for (node, call) in scans {
            let call = &world.clerks.calls[call];
            match &call.outcome {
                Some(Ok(_)) => {}
                Some(Err(ClerkError::ScanLost { .. })) if world.now_us < end_us => nodes.push(node),
                outcome => fail_run(
                    FailureKind::Liveness,
                    "a cluster without faults must serve requests",
                    format!("{call}: {}", ended(outcome.as_ref())),
                ),
            }
        }
    }
}

/// Checks that the keys and the feature level of every member match the reference model (`Ledger`),
/// and that its sessions stay within their limit.
fn compare_states(world: &World) {
    let ledger = &world.clerks.ledger;
    for host in members(world) {
        let Some(node) = &host.process else { continue };
        let count = node.state().session_count();
        let sessions_max = world.plan.workload.bounds.sessions_max;
        must!(
            count <= sessions_max as u64,
            "the number of sessions must stay within its limit",
            "{} has {count} sessions, but the limit is {sessions_max}",
            host.identity.name
        );
        let level = node.state().level();
        let known = &ledger.levels;
        must!(
            (level.level, level.pinned) == (known.level, known.pinned)
                && level.level <= host.program,
            "all nodes must be at the level of the cluster",
            "{} is at {level:?} and supports level {}, but the cluster is at {}, pinned at {:?}",
            host.identity.name,
            host.program,
            known.level,
            known.pinned
        );
        for key in ledger.keys() {
            let held = node.state().get(key).map(value_of);
            let known = ledger.value(key);
            let name = &host.identity.name;
            must!(
                held.as_ref() == known,
                "every node must hold the applied writes",
                "{name} has the wrong value for key {}: {}",
                shown(key),
                instead(held.as_ref(), known)
            );
        }
    }
}

/// Checks that no write took effect twice, even under different ids, or although its client was
/// told that it was not done. Also checks that no write of an interrupted bulk load took effect
/// after the load was resumed.
pub(crate) fn judge_outcomes(world: &World) {
    for call in &world.clerks.calls {
        let effects: Vec<Index> = call
            .identities
            .iter()
            .filter_map(|identity| world.clerks.ledger.effect(identity))
            .collect();
        must!(
            effects.len() <= 1,
            "a write must take effect at most once",
            "{call} took effect at {}",
            list(&effects)
        );
        if let Some(Err(ClerkError::NotDone { endpoints })) = &call.outcome {
            must!(
                effects.is_empty(),
                "a write that was reported as not done must have no effect",
                "{call} took effect at {}: {}",
                list(&effects),
                tried(endpoints)
            );
        }
        if let (Some(fence), Some(fenced_at)) = (call.fence, call.fenced_at) {
            let late = world.clerks.ledger.effects_before(fence).find(|(_, at)| fenced_at < **at);
            if let Some((late, at)) = late {
                let fence = ShowWriteId(fence);
                let late = ShowWriteId(*late);
                must!(
                    false,
                    "a write of a bulk load must not take effect after its fence",
                    "{fence} took effect at {fenced_at}, and then {late} at {at}"
                );
            }
        }
    }
}

/// Checks that the recording is linearizable. With log positions the order of the operations is
/// known, and checking it is fast. For some seeds the checker must also find an order without
/// positions, within its limits.
pub(crate) fn judge_recording(world: &mut World) {
    let clerks = &world.clerks;
    let verdict =
        checker::check(&recording(&clerks.calls, Some(&clerks.ledger)), &Limits::default());
    if let Verdict::Unknown(why) = verdict {
        fail_run(FailureKind::Undecided, "linearizable", why.to_string());
    }
    check_verdict(&verdict);
    if world.plan.seed.is_multiple_of(WITHOUT_POSITIONS_EVERY) {
        // Checking each key alone is sufficient (Herlihy and Wing 1990, locality), and one key with
        // too many concurrent calls hides no other.
        let answers = recording(&clerks.calls, None).without_positions();
        for key in clerks.ledger.keys().map(|key| shorten(key)) {
            let mut of_key = Recording::new();
            for op in answers.ops().iter().filter_map(|op| on_key(op, &key)) {
                of_key.push(op).expect("it was one already");
            }
            let verdict = checker::check(&of_key, &LIMITS_WITHOUT_POSITIONS);
            check_verdict(&verdict);
            if verdict == Verdict::Linearizable {
                world.report.keys_alone += 1;
            } else {
                world.report.keys_given_up += 1;
            }
        }
        // Transactions and scans connect keys: together they may contradict each other although
        // each key is correct.
        check_verdict(&checker::check(&answers, &LIMITS_WITHOUT_POSITIONS));
    }
}

/// Returns the part of an operation that concerns `key`, if any. For a transaction, that is its
/// write of the key.
fn on_key(op: &Op, key: &[u8]) -> Option<Op> {
    let Call::Transaction { writes, .. } = &op.call else {
        return (op.call.key() == Some(key)).then(|| op.clone());
    };
    let call = writes.iter().find(|write| write.key() == Some(key)).cloned()?;
    (!matches!(op.outcome, Outcome::Ok(Answer::CheckFailed(_)))).then(|| Op { call, ..op.clone() })
}

fn list(positions: &[Index]) -> String {
    positions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and at ")
}

fn check_verdict(verdict: &Verdict) {
    if let Verdict::Violation(violation) = verdict {
        must!(false, "linearizable", "{violation}");
    }
}
