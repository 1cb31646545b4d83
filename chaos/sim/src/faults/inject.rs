//! Applies the faults of the plan. The affected nodes are looked up now; nothing is random here.

use std::rc::Rc;

use clerk::Ask;
use data::Identity;
use raft::DiskId;

use crate::faults::effects::Effect;
use crate::faults::{Fault, Moment, Target};
use crate::machine::disk::WatchedDisk;
use crate::plan::stream;
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

/// If the condition for the end of a process is not met within this time, the process ends anyway.
const TRIGGER_WAIT_US_MAX: u64 = 1_000_000;

impl World {
    /// Schedules every fault of the plan.
    pub(crate) fn plan_faults(&mut self) {
        for (index, planned) in self.plan.faults.iter().enumerate().map(|(index, planned)| (index, planned.at_us)).collect::<Vec<_>>() {
            self.after(planned, Event::Fault { index });
        }
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        // If two nodes claim to lead, the one with the higher term does.
        let leads =
            |host: &crate::machine::Host| host.process.as_ref().filter(|node| node.raft().is_leader()).map(|node| node.raft().term());
        let leaders = self.hosts.iter().enumerate().filter_map(|(position, host)| leads(host).map(|term| (term, position)));
        leaders.max().map(|(_, position)| position)
    }

    fn targets(&self, target: Target) -> Vec<usize> {
        target.positions(self.hosts.len(), self.leader())
    }

    fn reset_all(&mut self, pairs: Vec<(usize, usize)>) {
        for (from, to) in pairs {
            self.report.effects[Effect::ConnectionReset] += u64::from(self.reset(from, to));
        }
    }

    /// Pairs of two different nodes.
    fn pairs(&self, from: Target, to: Target) -> Vec<(usize, usize)> {
        let (from, to) = (self.targets(from), self.targets(to));
        from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))).filter(|(from, to)| from != to).collect()
    }

    pub(crate) fn fault(&mut self, index: usize) {
        if self.calm {
            return;
        }
        let fault = self.plan.faults[index].fault.clone();
        tell!(self, "fault: {fault}");
        match &fault {
            Fault::Kill { target, moment, down_us } => {
                for node in self.targets(*target) {
                    self.kill_at(node, Death::Process, *moment, *down_us);
                }
            }
            Fault::PowerCut { target, moment, down_us } => {
                self.report.effects[Effect::AllPowerLost] += u64::from(*target == Target::All);
                let victims: Vec<(usize, u64)> = self.targets(*target).into_iter().map(|node| (node, down_us[node])).collect();
                match *moment {
                    Moment::InSync(permille) => self.cut_power_in_sync(victims, permille),
                    _ => victims.into_iter().for_each(|(node, down_us)| self.kill_at(node, Death::Power, *moment, down_us)),
                }
            }
            Fault::KillAfterReadRequest { delay_us, down_us } => self.triggers.after_read_request.push((*delay_us, *down_us)),
            Fault::PowerCutInTruncation { down_us } => self.triggers.in_truncation.push(*down_us),
            Fault::PowerCutInInstall { steps, down_us } => self.triggers.in_install.push((*steps, *down_us)),
            Fault::CrashLoop { target, steps, down_us } => {
                for node in self.targets(*target) {
                    self.hosts[node].crash_loop = (steps.iter().copied().collect(), *down_us);
                    self.kill_at(node, Death::Power, Moment::Now, *down_us);
                }
            }
            Fault::Pause { target, for_us } => {
                for node in self.targets(*target).into_iter().filter(|node| self.hosts[*node].process.is_some()).collect::<Vec<_>>() {
                    self.report.pauses += 1;
                    self.report.effects[Effect::Paused] += 1;
                    self.pause(node, self.now_us + for_us);
                }
            }
            Fault::LateTicks { target, late_us, for_us } => {
                for node in self.targets(*target) {
                    self.hosts[node].late = (self.now_us + for_us, *late_us);
                }
            }
            Fault::Cut { cut, for_us } => {
                let links = cut.links(self.hosts.len(), self.leader());
                self.report.cuts += u64::from(!links.is_empty());
                self.report.effects[Effect::LinkCut] += u64::from(!links.is_empty());
                self.network.cut(&links);
                tell!(self, "the network is cut: {}", self.network);
                self.after(*for_us, Event::Mend { links: links.into() });
            }
            Fault::Reset { from, to } => self.reset_all(self.pairs(*from, *to)),
            Fault::RefuseDials { target, for_us } => {
                for node in self.targets(*target) {
                    self.hosts[node].refuses_until_us = self.now_us + for_us;
                    // Peers dial only if their connections are down.
                    self.reset_all((0..self.hosts.len()).filter(|peer| *peer != node).map(|peer| (peer, node)).collect());
                }
            }
            Fault::DegradedLink { from, to, quality, for_us } => {
                for (from, to) in self.pairs(*from, *to) {
                    self.report.effects[Effect::DegradedLink] += 1;
                    self.network.set_temporary_quality(from, to, Some((index as u64, *quality)));
                    self.after(*for_us, Event::TemporaryQualityEnds { from, to, number: index as u64 });
                }
            }
            Fault::Replay { from, to, pick, count } => {
                for (from, to) in self.pairs(*from, *to) {
                    for (place, packet) in (0..).zip(self.network.pick_old(from, to, *pick, *count)) {
                        self.after(50 * place, Event::Deliver { packet });
                    }
                }
            }
            Fault::SlowSyncs { target, sync_us, count } => {
                for node in self.targets(*target) {
                    self.hosts[node].slow_syncs = (*count, *sync_us);
                }
            }
            Fault::SyncError { target, after_syncs, down_us, power_cut_us } => {
                for node in self.targets(*target).into_iter().filter(|node| self.hosts[*node].process.is_some()).collect::<Vec<_>>() {
                    self.hosts[node].error_down_us = *down_us;
                    self.hosts[node].disk.fail_sync_after(*after_syncs);
                    if let Some(power_cut_us) = power_cut_us {
                        self.after(*power_cut_us, Event::PowerCut { node, down_us: *down_us });
                    }
                }
            }
            Fault::WriteError { target, after_writes, down_us } => {
                for node in self.targets(*target).into_iter().filter(|node| self.hosts[*node].process.is_some()).collect::<Vec<_>>() {
                    self.hosts[node].error_down_us = *down_us;
                    self.hosts[node].disk.fail_write_after(*after_writes);
                }
            }
            Fault::FullDisk { target, free, for_us } => {
                for node in self.targets(*target) {
                    let host = &mut self.hosts[node];
                    host.fill_disk(*free);
                    self.report.full_disks += 1;
                    self.report.effects[Effect::FullDisk] += u64::from(host.process.is_some());
                    self.after(*for_us, Event::Room { node });
                }
            }
            Fault::Damage { target, rot, pick, down_us } => self.damage(self.targets(*target)[0], *rot, *pick, *down_us),
            Fault::Wipe { node, down_us } => self.wipe(*node, Some(*down_us), index),
            Fault::TransferLeader { to } => {
                let to = to.map(|to| self.hosts[self.targets(to)[0]].identity.name.clone());
                self.ask_as_operator(Ask::TransferLeader { to });
            }
            Fault::Stop { target, down_us } => {
                for node in self.targets(*target) {
                    self.stop(node, self.hosts[node].incarnation, *down_us);
                }
            }
            Fault::LoseMachine { node, down_us } => self.lose_machine(*node, *down_us),
            Fault::RemoveMember { node, away_us } => self.remove_member(*node, *away_us),
            Fault::LoseMajority { order, down_us, come_back } => self.lose_majority(order, *down_us, *come_back),
            Fault::Install { order, level, every_us, down_us } => {
                for (place, node) in (0..).zip(order) {
                    self.after(place * every_us, Event::Install { node: *node, level: *level, down_us: *down_us });
                }
            }
            Fault::PinLevel { level } => {
                self.ask_as_operator(Ask::PinLevel { level: *level });
            }
            Fault::Move { nodes, exchange, down_us } => self.move_machines(nodes, *exchange, down_us),
        }
    }

    /// Ends a process now, or after a number of disk operations.
    fn kill_at(&mut self, node: usize, death: Death, moment: Moment, down_us: u64) {
        let host = &mut self.hosts[node];
        match moment {
            Moment::AtStep(steps) if host.process.is_some() => {
                host.planned_death = Some((death, down_us));
                host.disk.stop_after(steps);
                self.kill_later(TRIGGER_WAIT_US_MAX, death, &[(node, down_us)]);
            }
            _ => self.kill(node, death, Some(down_us)),
        }
    }

    /// Cuts the power of these machines at one instant, when most of them are in the middle of a sync.
    fn cut_power_in_sync(&mut self, victims: Vec<(usize, u64)>, permille: u64) {
        self.kill_later(TRIGGER_WAIT_US_MAX, Death::Power, &victims);
        self.triggers.in_sync.push(SyncTrigger { victims, permille, until_us: self.now_us + TRIGGER_WAIT_US_MAX });
    }

    /// Called when a sync begins; `took_us` is its duration.
    pub(crate) fn fire_sync_triggers(&mut self, node: usize, took_us: u64) {
        self.triggers.in_sync.retain(|trigger| self.now_us < trigger.until_us);
        let is_victim = |(victim, _): &(usize, u64)| *victim == node;
        let syncs = |(victim, _): &&(usize, u64)| self.hosts[*victim].syncing && self.hosts[*victim].process.is_some();
        let is_due = |trigger: &SyncTrigger| {
            trigger.victims.iter().any(is_victim) && trigger.victims.len() < 2 * trigger.victims.iter().filter(syncs).count()
        };
        if let Some(due) = self.triggers.in_sync.iter().position(is_due) {
            let SyncTrigger { victims, permille, .. } = self.triggers.in_sync.remove(due);
            self.kill_later(took_us * permille / 1000, Death::Power, &victims);
        }
    }

    /// Called when a node requests a read index from its leader.
    pub(crate) fn fire_read_triggers(&mut self, node: usize) {
        if let Some((delay_us, down_us)) = self.triggers.after_read_request.pop() {
            self.kill_later(delay_us, Death::Process, &[(node, down_us)]);
        }
    }

    /// Called when the sync after a log truncation has begun.
    pub(crate) fn fire_truncation_triggers(&mut self, node: usize) {
        if let Some(down_us) = self.triggers.in_truncation.pop() {
            self.kill_later(1, Death::Power, &[(node, down_us)]);
        }
    }

    /// Ends processes after a delay, unless they have been restarted by then.
    pub(crate) fn kill_later(&mut self, delay_us: u64, death: Death, victims: &[(usize, u64)]) {
        for &(node, down_us) in victims {
            let incarnation = self.hosts[node].incarnation;
            self.after(delay_us, Event::Kill { node, incarnation, death, down_us });
        }
    }

    /// Deletes a data directory and creates it again. At most a minority is wiped: what a majority has forgotten is lost by contract.
    pub(crate) fn wipe(&mut self, node: usize, down_us: Option<u64>, number: usize) {
        if self.hosts[node].wiped || !self.may_lose_disk(node) {
            return;
        }
        *(if self.formed { &mut self.report.late_wipes } else { &mut self.report.early_wipes }) += 1;
        self.report.effects[Effect::Wiped] += 1;
        tell!(self, "the directory of n{} is deleted and created again", node + 1);
        self.kill(node, Death::Process, down_us);
        // Members that joined later, and those of a recovered cluster, begin with an empty log.
        let is_first_member = self.former.is_none() && self.hosts[node].identity.node.0 <= self.hosts.len() as u64;
        let host = &mut self.hosts[node];
        let disk_id = DiskId(u128::from(stream(self.plan.seed, &format!("wipe {number}")).u64(..)));
        let identity = Identity { disk_id, ..host.identity.clone() };
        let mut disk = WatchedDisk::new();
        let created = if is_first_member {
            data::init(&mut disk, &identity, &node::first_entry(&identity.members))
        } else {
            data::init_empty(&mut disk, &identity)
        };
        created.expect("an empty disk takes a node");
        self.checker.wiped(identity.node);
        host.set_disk(identity, disk);
        host.wiped = true;
    }

    /// Whether the cluster keeps its data without the disk of this node: a majority of the disks must be left, and all nodes must be members.
    pub(crate) fn may_lose_disk(&self, node: usize) -> bool {
        let lost = self.hosts.iter().enumerate().filter(|(other, host)| *other != node && (host.wiped || host.damage.is_some())).count();
        self.member_change.is_none() && 2 * (lost + 1) < self.hosts.len()
    }

    pub(crate) fn mend(&mut self, links: &Rc<[(usize, usize)]>) {
        if !self.calm {
            self.network.mend(links);
            tell!(self, "a cut is over, cut now: {}", self.network);
            self.cuts_healed();
        }
    }
}

/// Pending triggers. Times in microseconds; the last value of each pair is the downtime of the node.
#[derive(Default)]
pub(crate) struct Triggers {
    pub(crate) in_sync: Vec<SyncTrigger>,
    /// The delay between a read request to the leader and the end of the process that sent it.
    pub(crate) after_read_request: Vec<(u64, u64)>,
    /// Power cuts in the sync after a log truncation.
    pub(crate) in_truncation: Vec<u64>,
    /// Power cuts during the installation of a snapshot: so many disk operations after the rename of the file.
    pub(crate) in_install: Vec<(u64, u64)>,
}

/// A power cut of several machines at one instant, when most of them are in a sync.
pub(crate) struct SyncTrigger {
    /// Node and downtime.
    pub(crate) victims: Vec<(usize, u64)>,
    /// The delay, in thousandths of the sync that completes the majority.
    pub(crate) permille: u64,
    /// At this time the power is cut in any case.
    pub(crate) until_us: u64,
}
