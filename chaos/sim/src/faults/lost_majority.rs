//! Simulates the permanent loss of a majority of the machines. The operator does what `kvnode
//! recover` does: the best surviving directory becomes the first member of a new cluster, and the
//! other places are given to new machines, one by one.
//!
//! Until then the old members may run on, and lost machines may come back with their disks. They
//! are still checked, as members of the old cluster. No client reaches them, and the new cluster
//! must refuse them.
//!
//! All calls are judged before. After that, only what the survivor has counts: it is renumbered,
//! its sessions end, and its locks stay held. What the old cluster had acknowledged after the
//! survivor's last entry may be missing, and nothing else.

use clerk::ClerkError;
use data::{FakeDisk, Identity, InitialMember, Recovered};
use node::Survivor;
use raft::{ClusterId, DiskId, EntryId, Index};
use wire::Reply;

use crate::checks::ledger::Ledger;
use crate::checks::{Checker, end};
use crate::clients::clerks::Call;
use crate::clients::operator::{PendingChange, Step};
use crate::clients::{archiver, clerks, operator};
use crate::faults::effects::Effect;
use crate::faults::recovery;
use crate::machine::disk::WatchedDisk;
use crate::machine::process;
use crate::machine::process::too_old;
use crate::plan::stream;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// How long the old members run beside the new cluster before the operator replaces the first of
/// them.
const OVERLAP_US: u64 = 500_000;

/// The number of log positions that a cluster recovered from a lost majority skips after the last
/// one of the old cluster.
const POSITION_GAP: u64 = 100;

/// How long a recovered cluster grants no lock. It is shorter than in production, so that most runs
/// see the end of the wait.
const LOCK_WAIT_MS: u64 = 1_500;

/// Loses the first machines of `order`, a majority. After `down_us` the operator makes a new
/// cluster.
pub(crate) fn lose_majority(world: &mut World, order: &[usize], down_us: u64, come_back: bool) {
    let is_member = |host: &crate::machine::Host| {
        !host.wiped && host.damage.is_none() && !host.refused && !host.is_lost
    };
    if !world.formed || world.member_change.is_some() || !world.hosts.iter().all(is_member) {
        return;
    }
    let (lost, left) = order.split_at(world.plan.quorum());
    for node in lost {
        operator::lose(world, *node);
    }
    world.member_change = Some(PendingChange {
        node: left[0],
        effect: Effect::ClusterRecovered,
        step: Step::Recover { come_back },
    });
    world.after(down_us, Event::Operator);
}

/// Stops the surviving nodes, and makes a new cluster from the one with the most up-to-date log.
pub(crate) fn recover_cluster(world: &mut World, come_back: bool) {
    world.member_change = None;
    let left: Vec<usize> =
        (0..world.hosts.len()).filter(|node| !world.hosts[*node].is_lost).collect();
    for node in &left {
        process::kill(world, *node, Death::Process, None);
    }
    // As in an election: the later term counts first (Raft 5.4.1).
    let copies = left.iter().map(|node| (last_entry(world, *node), *node));
    let (_, best) = copies
        .max_by_key(|(last, node)| ((last.term, last.index), *node))
        .expect("a minority is left");
    if holds_data(world, best) {
        begin_new_cluster(world, best, come_back);
    } else {
        // The operator has to repair lost machines.
        for host in &mut world.hosts {
            host.is_lost = false;
        }
        start_all(world);
    }
}

/// Returns whether this node's disk holds the data of a formed cluster. If its server version is
/// too old to read the disk, a newer one is installed.
fn holds_data(world: &mut World, node: usize) -> bool {
    loop {
        let disk = copy_of_disk(world, node);
        let host = &mut world.hosts[node];
        match Survivor::read(
            disk,
            &host.identity,
            world.plan.workload.bounds,
            host.program,
            |_, _, _| (),
        ) {
            Ok(survivor) => return survivor.has_data(),
            Err(error) => {
                host.program = too_old(&error)
                    .unwrap_or_else(|| panic!("a stopped node can be read: {error}"))
                    .level
                    .level
            }
        }
    }
}

/// Checks the results of all client requests to the old cluster, and then founds a new cluster from
/// the disk of node `best`.
fn begin_new_cluster(world: &mut World, best: usize, come_back: bool) {
    let old = world.hosts[best].identity.clone();
    let program = world.hosts[best].program;
    let bounds = world.plan.workload.bounds;
    end::judge_outcomes(world);
    end::judge_recording(world);
    archiver::end_archives(world);

    let mut disk = copy_of_disk(world, best);
    let ledger = &mut world.clerks.ledger;
    let former_ledger = ledger.clone();
    let survivor = Survivor::read(disk.clone(), &old, bounds, program, |state, entry, _| {
        ledger.recovers(old.node, state, entry)
    });
    let mut survivor = survivor.expect("it was read before");
    let kept = survivor.state.last_applied().index;
    let position = Index(kept.max(former_ledger.last_index()).0 + POSITION_GAP);
    survivor.begin_at(position, LOCK_WAIT_MS);
    let leases = survivor.state.leases();
    // A run may recover several times, and each new cluster needs its own id.
    let mut rng = stream(
        world.plan.seed,
        &format!("new cluster {}", world.report.effects[Effect::ClusterRecovered]),
    );
    let new = Identity {
        cluster_id: ClusterId(rng.u128(..)),
        disk_id: DiskId(u128::from(rng.u64(..))),
        members: vec![InitialMember {
            id: old.node,
            name: old.name.clone(),
            peer_addr: world.hosts[best].address.for_peers(),
        }],
        origin: None,
        ..old
    };
    let level = survivor.state.level().clone();
    let last = survivor
        .found_cluster(&mut disk, &new, |_, _| ())
        .expect("a disk with free space takes the new cluster");
    ledger.ends_at(kept, &new, &level, program);
    let common = ledger.common_with(&former_ledger);
    ledger.renumber(last.index, LOCK_WAIT_MS, &leases);
    record!(
        world,
        "n{} founds a new cluster with its entries up to {kept}, which match the old cluster's up \
         to {common}; the log continues at {last}",
        best + 1
    );
    forget_calls(world, common);
    let checker = world.checker.of_new_cluster(last);
    world.former = Some(Box::new(LostCluster {
        checker: std::mem::replace(&mut world.checker, checker),
        ledger: former_ledger,
    }));
    world.report.effects[Effect::ClusterRecovered] += 1;

    for node in 0..world.hosts.len() {
        let host = &mut world.hosts[node];
        host.former_disks.clear(); // the new cluster may give the same ids again
        if node != best {
            host.is_former = true;
            host.is_lost &= !come_back;
            world.joins_due.push(node);
        }
    }
    // A killed process may have written a term that it had not synced yet.
    let term = world.hosts[best].disk.hard_state().term.max(read_disk(world, best).hard_state.term);
    world.hosts[best].set_disk(new, WatchedDisk::of_new_cluster(disk, last, term));
    world.hosts[best].former_disks.clear();
    start_all(world);
    join_next(world, OVERLAP_US);
}

/// Schedules the next new machine to join the recovered cluster, in the place of an old member.
pub(crate) fn join_next(world: &mut World, delay_us: u64) {
    if let Some(node) = world.joins_due.pop() {
        world.member_change = Some(PendingChange {
            node,
            effect: Effect::JoinedNewCluster,
            step: Step::Request(None),
        });
        world.after(delay_us, Event::Operator);
    }
}

fn start_all(world: &mut World) {
    for node in 0..world.hosts.len() {
        if recovery::may_start(world, node) {
            process::start(world, node);
        }
    }
}

fn copy_of_disk(world: &World, node: usize) -> FakeDisk {
    let copy = world.hosts[node].disk.fork();
    copy.disarm();
    copy.set_space(None);
    copy.hold_requests(false);
    copy
}

fn read_disk(world: &World, node: usize) -> Recovered {
    data::verify(&mut copy_of_disk(world, node), &world.hosts[node].identity)
        .expect("the directory of a stopped node is whole")
}

fn last_entry(world: &World, node: usize) -> EntryId {
    let Recovered { entries, base, .. } = read_disk(world, node);
    entries.last().map_or(base, |meta| meta.id())
}

/// Replaces all clerks, and forgets the outcomes that the recovered cluster need not honour.
/// Acknowledged writes after `common` count as writes of unknown outcome.
fn forget_calls(world: &mut World, common: Index) {
    let position = |call: &Call| match &call.outcome {
        Some(Ok(Reply::Written(written))) => Some(written.position),
        Some(Ok(Reply::Transacted { written, .. })) => Some(written.position),
        Some(Ok(Reply::Records { position, .. })) => Some(*position),
        Some(Ok(Reply::Range(page))) => Some(page.position),
        _ => None,
    };
    clerks::remove_clerks(world);
    let clerks = &mut world.clerks;
    clerks.generator.forget_seen();
    for call in &mut clerks.calls {
        // An entry that another leader had replaced may take effect after all.
        let is_not_done = matches!(call.outcome, Some(Err(ClerkError::NotDone { .. })));
        if is_not_done || position(call).is_some_and(|position| common < position) {
            world.report.effects[Effect::WriteLost] +=
                u64::from(matches!(call.outcome, Some(Ok(Reply::Written(_)))));
            call.outcome = None;
            call.returned_us = None;
            clerks.last_clerk += 1;
            call.clerk = clerks.last_clerk;
            call.unknown_count = 0;
        }
        call.fenced_at = call.fenced_at.filter(|position| *position <= common);
    }
}

/// Returns the invariant checker of the cluster that this node belongs to: the current cluster, or
/// one that was lost or founded by mistake.
pub(crate) fn checker_of(world: &mut World, node: usize) -> &mut Checker {
    match &mut world.former {
        Some(former) if world.hosts[node].is_former => &mut former.checker,
        _ => &mut world.checker,
    }
}

/// Returns the ledger of the cluster that `node` belongs to: the current cluster, or a former one
/// that still runs beside it.
pub(crate) fn ledger_of(world: &World, node: usize) -> &Ledger {
    match &world.former {
        Some(former) if world.hosts[node].is_former => &former.ledger,
        _ => &world.clerks.ledger,
    }
}

/// The state of the invariant checks for a second cluster: one that was lost, or one that was
/// founded by mistake.
#[derive(Default)]
pub(crate) struct LostCluster {
    pub(crate) checker: Checker,
    pub(crate) ledger: Ledger,
}
