//! Applies the faults of the plan. The affected nodes are looked up now; nothing is random here.

use std::rc::Rc;

use clerk::internal::Request;
use data::Identity;
use raft::DiskId;

use crate::clients::operator;
use crate::faults::effects::Effect;
use crate::faults::{Fault, Moment, Target, damage, lost_majority, moves};
use crate::machine::disk::WatchedDisk;
use crate::machine::{CrashLoop, LateTicks, PlannedDeath, SlowSyncs, process};
use crate::network::{links, peers};
use crate::plan::stream;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The longest wait for the condition that triggers a crash. After that, the process ends anyway.
const TRIGGER_WAIT_US_MAX: u64 = 1_000_000;

/// Schedules an event for the beginning of each fault in `Plan::faults`.
pub(crate) fn plan_faults(world: &mut World) {
    for index in 0..world.plan.faults.len() {
        world.after(world.plan.faults[index].at_us, Event::Fault { index });
    }
}

/// Returns the index of the node that leads in the highest term.
pub(crate) fn leader(world: &World) -> Option<usize> {
    // If two nodes claim to lead, the one with the higher term does.
    let leads = |host: &crate::machine::Host| {
        host.process.as_ref().filter(|node| node.raft().is_leader()).map(|node| node.raft().term())
    };
    let leaders = world
        .hosts
        .iter()
        .enumerate()
        .filter_map(|(position, host)| leads(host).map(|term| (term, position)));
    leaders.max().map(|(_, position)| position)
}

fn targets(world: &World, target: Target) -> Vec<usize> {
    target.positions(world.hosts.len(), leader(world))
}

fn running_targets(world: &World, target: Target) -> Vec<usize> {
    let mut nodes = targets(world, target);
    nodes.retain(|node| world.hosts[*node].process.is_some());
    nodes
}

fn reset_all(world: &mut World, pairs: Vec<(usize, usize)>) {
    for (from, to) in pairs {
        world.report.effects[Effect::ConnectionReset] += u64::from(links::reset(world, from, to));
    }
}

/// Returns all pairs of a node in `from` and a different node in `to`.
fn pairs(world: &World, from: Target, to: Target) -> Vec<(usize, usize)> {
    let from = targets(world, from);
    let to = targets(world, to);
    from.iter()
        .flat_map(|from| to.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
        .collect()
}

/// Injects the fault with this index in `Plan::faults`, unless the fault phase is over.
pub(crate) fn fault(world: &mut World, index: usize) {
    if world.calm {
        return;
    }
    let fault = world.plan.faults[index].fault.clone();
    record!(world, "fault: {fault}");
    match &fault {
        Fault::Kill { target, moment, down_us } => {
            for node in targets(world, *target) {
                kill_at(world, node, Death::Process, *moment, *down_us);
            }
        }
        Fault::PowerCut { target, moment, down_us } => {
            world.report.effects[Effect::AllPowerLost] += u64::from(*target == Target::All);
            let victims: Vec<Victim> = targets(world, *target)
                .into_iter()
                .map(|node| Victim { node, down_us: down_us[node] })
                .collect();
            match *moment {
                Moment::InSync(permille) => cut_power_in_sync(world, victims, permille),
                _ => {
                    for Victim { node, down_us } in victims {
                        kill_at(world, node, Death::Power, *moment, down_us);
                    }
                }
            }
        }
        Fault::KillAfterReadRequest { delay_us, down_us } => world
            .triggers
            .after_read_request
            .push(ReadTrigger { delay_us: *delay_us, down_us: *down_us }),
        Fault::PowerCutInTruncation { down_us } => world.triggers.in_truncation.push(*down_us),
        Fault::PowerCutInInstall { steps, down_us } => {
            world.triggers.in_install.push(InstallTrigger { steps: *steps, down_us: *down_us })
        }
        Fault::CrashLoop { target, steps, down_us } => {
            for node in targets(world, *target) {
                world.hosts[node].crash_loop =
                    CrashLoop { steps: steps.iter().copied().collect(), down_us: *down_us };
                kill_at(world, node, Death::Power, Moment::Now, *down_us);
            }
        }
        Fault::Pause { target, for_us } => {
            for node in running_targets(world, *target) {
                world.report.effects[Effect::Paused] += 1;
                process::pause(world, node, world.now_us + for_us);
            }
        }
        Fault::LateTicks { target, late_us, for_us } => {
            for node in targets(world, *target) {
                world.hosts[node].late =
                    LateTicks { until_us: world.now_us + for_us, delay_us_max: *late_us };
            }
        }
        Fault::Cut { cut, for_us } => {
            let links = cut.links(world.hosts.len(), leader(world));
            world.report.effects[Effect::LinkCut] += u64::from(!links.is_empty());
            world.network.cut(&links);
            record!(world, "links cut: {}", world.network);
            world.after(*for_us, Event::Heal { links: links.into() });
        }
        Fault::Reset { from, to } => reset_all(world, pairs(world, *from, *to)),
        Fault::RefuseDials { target, for_us } => {
            for node in targets(world, *target) {
                world.hosts[node].refuses_until_us = world.now_us + for_us;
                // Peers dial only if their connections are down.
                reset_all(
                    world,
                    (0..world.hosts.len())
                        .filter(|peer| *peer != node)
                        .map(|peer| (peer, node))
                        .collect(),
                );
            }
        }
        Fault::DegradedLink { from, to, quality, for_us } => {
            for (from, to) in pairs(world, *from, *to) {
                world.report.effects[Effect::DegradedLink] += 1;
                world.network.set_temporary_quality(from, to, Some(index as u64), *quality);
                world
                    .after(*for_us, Event::TemporaryQualityEnds { from, to, number: index as u64 });
            }
        }
        Fault::Replay { from, to, pick, count } => {
            for (from, to) in pairs(world, *from, *to) {
                for (place, packet) in (0..).zip(world.network.pick_old(from, to, *pick, *count)) {
                    world.after(50 * place, Event::Deliver { packet });
                }
            }
        }
        Fault::SlowSyncs { target, sync_us, count } => {
            for node in targets(world, *target) {
                world.hosts[node].slow_syncs = SlowSyncs { remaining: *count, sync_us: *sync_us };
            }
        }
        Fault::SyncError { target, after_syncs, down_us, power_cut_us } => {
            for node in running_targets(world, *target) {
                world.hosts[node].error_down_us = *down_us;
                world.hosts[node].disk.fail_sync_after(*after_syncs);
                if let Some(power_cut_us) = power_cut_us {
                    world.after(*power_cut_us, Event::PowerCut { node, down_us: *down_us });
                }
            }
        }
        Fault::WriteError { target, after_writes, down_us } => {
            for node in running_targets(world, *target) {
                world.hosts[node].error_down_us = *down_us;
                world.hosts[node].disk.fail_write_after(*after_writes);
            }
        }
        Fault::FullDisk { target, free, for_us } => {
            for node in targets(world, *target) {
                let host = &mut world.hosts[node];
                host.fill_disk(*free);
                world.report.full_disks += 1;
                world.report.effects[Effect::FullDisk] += u64::from(host.process.is_some());
                world.after(*for_us, Event::FreeDisk { node });
            }
        }
        Fault::Damage { target, rot, pick, down_us } => {
            damage::damage(world, targets(world, *target)[0], *rot, *pick, *down_us)
        }
        Fault::DamageTail { target, rot, blocks, pick, down_us } => {
            for node in running_targets(world, *target) {
                damage::damage_tail(world, node, *rot, *blocks, pick ^ node as u64, *down_us);
            }
        }
        Fault::Wipe { node, down_us } => wipe(world, *node, Some(*down_us), index),
        Fault::TransferLeader { to } => {
            let to = to.map(|to| world.hosts[targets(world, to)[0]].identity.name.clone());
            operator::ask_as_operator(world, Request::TransferLeader { to });
        }
        Fault::Stop { target, down_us } => {
            for node in targets(world, *target) {
                process::stop(world, node, world.hosts[node].incarnation, *down_us);
            }
        }
        Fault::LoseMachine { node, down_us } => operator::lose_machine(world, *node, *down_us),
        Fault::RemoveMember { node, away_us } => operator::remove_member(world, *node, *away_us),
        Fault::FoundAgain { for_us } => operator::found_again(world, *for_us),
        Fault::LoseMajority { order, down_us, come_back } => {
            lost_majority::lose_majority(world, order, *down_us, *come_back)
        }
        Fault::Install { order, level, every_us, down_us } => {
            for (place, node) in (0..).zip(order) {
                world.after(
                    place * every_us,
                    Event::Install { node: *node, level: *level, down_us: *down_us },
                );
            }
        }
        Fault::PinLevel { level } => {
            operator::ask_as_operator(world, Request::PinLevel { level: *level });
        }
        Fault::Move { nodes, exchange, down_us } => {
            moves::move_machines(world, nodes, *exchange, down_us)
        }
    }
}

/// Ends a process now, or after a number of disk operations.
fn kill_at(world: &mut World, node: usize, death: Death, moment: Moment, down_us: u64) {
    let host = &mut world.hosts[node];
    match moment {
        Moment::AtStep(steps) if host.process.is_some() => {
            host.planned_death = Some(PlannedDeath { death, down_us });
            host.disk.stop_after(steps);
            kill_later(world, TRIGGER_WAIT_US_MAX, death, &[Victim { node, down_us }]);
        }
        _ => process::kill(world, node, death, Some(down_us)),
    }
}

/// Cuts the power of these machines at one instant, when most of them are in the middle of a sync.
fn cut_power_in_sync(world: &mut World, victims: Vec<Victim>, permille: u64) {
    kill_later(world, TRIGGER_WAIT_US_MAX, Death::Power, &victims);
    world.triggers.in_sync.push(SyncTrigger {
        victims,
        permille,
        until_us: world.now_us + TRIGGER_WAIT_US_MAX,
    });
}

/// Schedules a power cut that was waiting for the sync that `node` begins now, if most of its
/// victims are syncing. The sync lasts `took_us`.
pub(crate) fn fire_sync_triggers(world: &mut World, node: usize, took_us: u64) {
    world.triggers.in_sync.retain(|trigger| world.now_us < trigger.until_us);
    let is_victim = |victim: &Victim| victim.node == node;
    let syncs = |victim: &&Victim| {
        let host = &world.hosts[victim.node];
        host.disk.held() == Some(data::DiskCall::Sync) && host.process.is_some()
    };
    let is_due = |trigger: &SyncTrigger| {
        trigger.victims.iter().any(is_victim)
            && trigger.victims.len() < 2 * trigger.victims.iter().filter(syncs).count()
    };
    if let Some(due) = world.triggers.in_sync.iter().position(is_due) {
        let SyncTrigger { victims, permille, .. } = world.triggers.in_sync.remove(due);
        kill_later(world, took_us * permille / 1000, Death::Power, &victims);
    }
}

/// Schedules a kill that was waiting for a node to request a read index, as `node` just did.
pub(crate) fn fire_read_triggers(world: &mut World, node: usize) {
    if let Some(ReadTrigger { delay_us, down_us }) = world.triggers.after_read_request.pop() {
        kill_later(world, delay_us, Death::Process, &[Victim { node, down_us }]);
    }
}

/// Schedules a power cut that was waiting for a node to sync a log truncation, as `node` now does.
pub(crate) fn fire_truncation_triggers(world: &mut World, node: usize) {
    if let Some(down_us) = world.triggers.in_truncation.pop() {
        kill_later(world, 1, Death::Power, &[Victim { node, down_us }]);
    }
}

/// Ends processes after a delay, unless they have been restarted by then.
pub(crate) fn kill_later(world: &mut World, delay_us: u64, death: Death, victims: &[Victim]) {
    for &Victim { node, down_us } in victims {
        let incarnation = world.hosts[node].incarnation;
        world.after(delay_us, Event::Kill { node, incarnation, death, down_us });
    }
}

/// Deletes a data directory and creates it again. At most a minority is wiped: Raft cannot keep
/// data that a majority has lost.
pub(crate) fn wipe(world: &mut World, node: usize, down_us: Option<u64>, number: usize) {
    if world.hosts[node].wiped || !may_lose_disk(world, node) {
        return;
    }
    if world.formed {
        world.report.late_wipes += 1;
    } else {
        world.report.early_wipes += 1;
    }
    world.report.effects[Effect::Wiped] += 1;
    record!(world, "the directory of n{} is deleted and created again", node + 1);
    process::kill(world, node, Death::Process, down_us);
    // Members that joined later, and those of a recovered cluster, begin with an empty log.
    let is_first_member =
        world.former.is_none() && world.hosts[node].identity.node.0 <= world.hosts.len() as u64;
    let host = &mut world.hosts[node];
    let disk_id = DiskId(u128::from(stream(world.plan.seed, &format!("wipe {number}")).u64(..)));
    let identity = Identity { disk_id, ..host.identity.clone() };
    let mut disk = WatchedDisk::new();
    let created = if is_first_member {
        data::init(&mut disk, &identity, &node::first_entry(&identity.members))
    } else {
        data::init_empty(&mut disk, &identity)
    };
    created.expect("init succeeds on an empty disk");
    world.checker.wiped(identity.node);
    host.set_disk(identity, disk);
    host.wiped = true;
}

/// Returns whether the cluster keeps its data without the disk of this node: a majority of the
/// disks must be left, and all nodes must be members.
pub(crate) fn may_lose_disk(world: &World, node: usize) -> bool {
    let lost = world
        .hosts
        .iter()
        .enumerate()
        .filter(|(other, host)| *other != node && (host.wiped || host.damage.is_some()))
        .count();
    world.member_change.is_none() && 2 * (lost + 1) < world.hosts.len()
}

pub(crate) fn heal_links(world: &mut World, links: &Rc<[(usize, usize)]>) {
    if !world.calm {
        world.network.heal_links(links);
        record!(world, "a partition heals; links still cut: {}", world.network);
        peers::cuts_healed(world);
    }
}

/// Crashes that wait until some node reaches a certain state.
#[derive(Default)]
pub(crate) struct Triggers {
    pub(crate) in_sync: Vec<SyncTrigger>,
    /// Kills that wait for a node to request a read index from its leader.
    pub(crate) after_read_request: Vec<ReadTrigger>,
    /// The downtimes of the power cuts that wait for the sync of a log truncation.
    pub(crate) in_truncation: Vec<u64>,
    /// Power cuts that wait for the installation of a snapshot.
    pub(crate) in_install: Vec<InstallTrigger>,
}

/// A power cut of several machines at one instant, when most of them are in a sync.
pub(crate) struct SyncTrigger {
    /// The machines that lose power, each with its downtime.
    pub(crate) victims: Vec<Victim>,
    /// The delay of the power cut, in thousandths of the duration of the sync that triggers it.
    pub(crate) permille: u64,
    /// The time at which the power is cut even if the trigger has not fired.
    pub(crate) until_us: u64,
}

/// A kill of the next node that requests a read index, `delay_us` after its request.
pub(crate) struct ReadTrigger {
    delay_us: u64,
    down_us: u64,
}

/// A power cut of the next node that installs a snapshot.
pub(crate) struct InstallTrigger {
    /// The number of disk operations between the rename of the snapshot file and the power cut.
    pub(crate) steps: u64,
    pub(crate) down_us: u64,
}

/// A node that a fault will crash, and its downtime.
pub(crate) struct Victim {
    node: usize,
    down_us: u64,
}
