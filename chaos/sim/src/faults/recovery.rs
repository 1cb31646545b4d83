//! The end of the faults: first for a majority, which must serve while the others are down, cut off or worse; then for all nodes.

use clerk::Op;

use crate::faults::effects::Effect;
use crate::faults::inject::Triggers;
use crate::faults::{Cut, Target};
use crate::machine::disk::Process;
use crate::plan::network::LinkQuality;
use crate::plan::{DiskPlan, Rest, Ticks};
use crate::report::failure::{FailureKind, broken};
use crate::report::trace::tell;
use crate::report::words::ended;
use crate::world::World;
use crate::world::event::{Death, Event};

/// Virtual time within which a majority without faults must elect a leader, agree on one log, and answer every call: the pending ones
/// and a new one of each client.
pub(crate) fn bound_us(ticks: &Ticks) -> u64 {
    40 * ticks.election_us() + 20_000_000
}

/// The time between two kills of a restless node.
const KILL_INTERVAL_US: u64 = 700_000;

/// A cluster without faults is formed by then.
const FORMED_US: u64 = 2_000_000;

impl World {
    /// For runs whose majority was always healthy: every write must have been done in time.
    pub(crate) fn check_progress(&self) {
        let Some(write_us_max) = self.plan.workload.write_us_max else { return };
        for call in self.clerks.calls.iter().filter(|call| call.ask.is_write() && call.called_us >= FORMED_US) {
            let due_us = call.called_us + write_us_max;
            let is_done = matches!(call.outcome, Some(Ok(_))) && call.returned_us <= Some(due_us);
            if !is_done && due_us <= self.now_us {
                let detail = format!("{call}: {}\n{}", ended(call.outcome.as_ref()), self.describe());
                broken(FailureKind::Liveness, "with a healthy majority every write is done in time", detail);
            }
        }
    }

    /// Ends the faults for a majority.
    pub(crate) fn calm_core(&mut self) {
        self.calm = true;
        // A cluster cannot form without all members; and a plan without faults needs no phase with a majority only.
        let sound = self.plan.core_order.iter().copied().filter(|node| !self.hosts[*node].wiped);
        self.core = match self.formed && !self.plan.kinds.is_empty() {
            // The new member may be needed for a majority.
            true if self.member_change.is_some() => sound.collect(),
            true => sound.filter(|node| self.hosts[*node].damage.is_none()).take(self.plan.quorum()).collect(),
            false => (0..self.hosts.len()).collect(),
        };
        tell!(self, "the faults are over for {}", self.core.iter().map(|node| format!("n{}", node + 1)).collect::<Vec<_>>().join(", "));
        self.network.heal();
        self.triggers = Triggers::default();
        for node in 0..self.hosts.len() {
            if self.core.contains(&node) {
                self.calm_node(node);
            } else {
                self.apply_rest(node);
            }
        }
        self.after(0, Event::FindUnreached);
        self.hasten_messages(self.now_us + LinkQuality::GOOD.jitter_us);
        self.cuts_healed();
        self.call_after_faults();
    }

    /// Ends the faults for all nodes.
    pub(crate) fn calm_all(&mut self) {
        self.core = (0..self.hosts.len()).collect();
        tell!(self, "all faults are over");
        self.network.heal();
        for node in 0..self.hosts.len() {
            self.calm_node(node);
        }
        self.hasten_messages(self.now_us + LinkQuality::GOOD.jitter_us);
        self.cuts_healed();
        if self.report.effects[Effect::AddressChanged] > 0 {
            self.restart_clerks(); // some may know only addresses that no machine has any more
        }
        self.call_after_faults();
    }

    fn calm_node(&mut self, node: usize) {
        self.network.is_calm[node] = true;
        let host = &mut self.hosts[node];
        // A sync in progress may already have met the fault that ends its process: the process then still ends when the sync returns.
        host.disk.disarm();
        (host.is_full, host.late, host.refuses_until_us, host.slow_syncs) = (false, (0, 0), 0, (0, 0));
        host.crash_loop.0.clear();
        host.disk_plan = DiskPlan::good(host.disk_plan.background_sync);
        host.paused_until_us = host.paused_until_us.min(self.now_us);
        let (incarnation, number, is_syncing) = (host.incarnation, host.sync_number, host.syncing);
        if host.process.is_none() {
            return self.start(node);
        }
        if is_syncing {
            self.after(0, Event::SyncDone { node, incarnation, number, took_us: 0 });
        }
        self.after(0, Event::Wake { node, incarnation });
    }

    /// Puts a node outside the majority into the state that the plan says. Its disk faults stay.
    fn apply_rest(&mut self, node: usize) {
        let node_count = self.hosts.len();
        let rest = self.plan.rest[node];
        if self.hosts[node].process.is_none() && rest != Rest::Down {
            self.start(node);
        }
        match rest {
            Rest::Down => self.kill(node, Death::Process, None),
            Rest::Paused if self.hosts[node].process.is_some() => self.pause(node, u64::MAX / 2),
            Rest::Paused => {} // a disk that fails lets it start later: see `rests_paused`
            Rest::CutOff => self.network.cut(&Cut::Isolate(Target::Node(node)).links(node_count, None)),
            Rest::InboundCut => self.network.cut(&Cut::Inbound(Target::Node(node)).links(node_count, None)),
            Rest::OutboundCut => self.network.cut(&Cut::Outbound(Target::Node(node)).links(node_count, None)),
            Rest::Restless => {
                let quality = LinkQuality { loss_permille: 500, ..LinkQuality::GOOD };
                for peer in (0..node_count).filter(|peer| *peer != node) {
                    self.network.set_temporary_quality(node, peer, Some((u64::MAX, quality)));
                    self.network.set_temporary_quality(peer, node, Some((u64::MAX, quality)));
                }
                self.kill_again(node);
            }
        }
    }

    /// Whether a node is paused from its start on. It is outside the majority, and a fault of its disk may have delayed its start until now.
    /// Without the pause it could lead for ever, and no client would reach it.
    pub(crate) fn rests_paused(&self, node: usize) -> bool {
        self.calm && !self.core.contains(&node) && self.plan.rest[node] == Rest::Paused
    }

    /// Whether this node may be restarted.
    pub(crate) fn may_start(&self, node: usize) -> bool {
        self.core.contains(&node) || self.plan.rest[node] != Rest::Down
    }

    pub(crate) fn kill_again(&mut self, node: usize) {
        if !self.core.contains(&node) {
            self.kill(node, Death::Process, Some(KILL_INTERVAL_US / 2));
            self.after(KILL_INTERVAL_US, Event::KillAgain { node });
        }
    }

    /// Starts one new clerk for each of the workload. Each writes once, with a long timeout: a write of a bulk load may wait for the load's
    /// earlier calls.
    fn call_after_faults(&mut self) {
        for _ in 0..self.plan.workload.clerk_count {
            let clerk = self.add_clerk(None);
            self.write_late(clerk);
        }
    }

    /// A new client writes when all other calls have been answered. If that fails, another one tries: a leader may not know yet that the
    /// followers' disks have free space again.
    pub(crate) fn begin_last_write(&mut self) {
        let clerk = self.add_clerk(None);
        self.last_write = Some(self.write_late(clerk));
    }

    fn write_late(&mut self, clerk: u64) -> usize {
        let value = format!("late {};", self.clerks.calls.len()).into_bytes();
        let may_be_full = self.plan.max_data_bytes.iter().all(Option::is_some);
        let op = if may_be_full { Op::Delete { key: b"h0" } } else { Op::Put { key: b"h0", value: &value } };
        self.submit(clerk, op.into(), bound_us(&self.plan.ticks))
    }

    /// Whether that write has succeeded. Older clients may be told that their sessions have expired, which is allowed; a new one may not.
    pub(crate) fn last_write_is_done(&self) -> bool {
        self.last_write.is_some_and(|call| matches!(self.clerks.calls[call].outcome, Some(Ok(_))))
    }

    /// Whether the majority agrees on a leader and a log, and all calls have been answered.
    pub(crate) fn core_agrees(&self) -> bool {
        let running = || self.core.iter().filter(|node| !self.hosts[**node].refused).map(|node| self.hosts[*node].process.as_ref());
        let leads = |node: &Process| node.raft().is_leader().then(|| node.raft().id());
        let Some(leader) = running().flatten().find_map(leads) else { return false };
        let applied = running().flatten().map(|node| node.raft().applied_index()).max();
        let agrees = |node: &Process| node.leader() == Some(leader) && Some(node.raft().applied_index()) == applied;
        self.clerks.are_idle() && running().all(|process| process.is_some_and(agrees))
    }

    /// The message of a liveness failure: why the faults do not explain that the majority does not serve.
    pub(crate) fn liveness_report(&self) -> String {
        let name = |node: &usize| format!("n{}", node + 1);
        let core: Vec<String> = self.core.iter().map(name).collect();
        let rest = (0..self.hosts.len()).filter(|node| !self.core.contains(node));
        let rest: Vec<String> = rest.map(|node| format!("{} is {}", name(&node), self.plan.rest[node])).collect();
        let rest = if rest.is_empty() { "nobody is left out".to_owned() } else { rest.join(", ") };
        let last_write = self.last_write.map_or("none yet".into(), |call| ended(self.clerks.calls[call].outcome.as_ref()));
        let faults = self.report.effects[Effect::PowerLost] + self.report.effects[Effect::Killed];
        format!(
            "{} of {} nodes ({}) are up and connected, their disks are sound and none has been wiped, and clients reach them; {rest}; \
             {faults} crashes before that are over, so nothing excuses this (last write: {last_write}):\n{}",
            core.len(),
            self.hosts.len(),
            core.join(", "),
            self.describe()
        )
    }
}
