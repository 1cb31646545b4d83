//! A majority of the machines is lost for good. The operator does what `kvnode recover` does: the best surviving directory becomes the first member of a
//! new cluster, and the other places are given to new machines, one by one.
//!
//! Until then the old members may run on, and lost machines may come back with their disks. They are still checked, as members of the old cluster. No
//! client reaches them, and the new cluster must refuse them.
//!
//! All calls are judged before. After that, only what the survivor has counts: the log continues from its last entry. What the old cluster had acknowledged
//! behind that may be missing, and nothing else.

use clerk::{Answer, ClerkError};
use data::{FakeDisk, Identity, InitialMember, Recovered};
use node::Survivor;
use raft::{ClusterId, DiskId, EntryId, Index};

use crate::checks::Checker;
use crate::checks::ledger::Ledger;
use crate::clients::clerks::Call;
use crate::clients::operator::{PendingChange, Step};
use crate::faults::effects::Effect;
use crate::machine::disk::WatchedDisk;
use crate::machine::process::too_old;
use crate::plan::stream;
use crate::report::failure::must;
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

/// How long the old members run beside the new cluster before the operator takes the first one.
const OVERLAP_US: u64 = 500_000;

impl World {
    /// Loses the first machines of `order`, a majority. After `down_us` the operator makes a new cluster.
    pub(crate) fn lose_majority(&mut self, order: &[usize], down_us: u64, come_back: bool) {
        let is_member = |host: &crate::machine::Host| !host.wiped && host.damage.is_none() && !host.refused && !host.is_lost;
        if !self.formed || self.member_change.is_some() || !self.hosts.iter().all(is_member) {
            return;
        }
        let (lost, left) = order.split_at(self.plan.quorum());
        lost.iter().for_each(|node| self.lose(*node));
        self.member_change = Some(PendingChange { node: left[0], effect: Effect::ClusterRecovered, step: Step::Recover { come_back } });
        self.after(down_us, Event::Operator);
    }

    /// The operator makes a new cluster of the best disk that is left.
    pub(crate) fn recover_cluster(&mut self, come_back: bool) {
        self.member_change = None;
        let left: Vec<usize> = (0..self.hosts.len()).filter(|node| !self.hosts[*node].is_lost).collect();
        left.iter().for_each(|node| self.kill(*node, Death::Process, None));
        // As in an election: the later term counts first (Raft 5.4.1).
        let copies = left.iter().map(|node| (self.last_entry(*node), *node));
        let (_, best) = copies.max_by_key(|(last, node)| ((last.term, last.index), *node)).expect("a minority is left");
        if self.holds_data(best) {
            self.begin_new_cluster(best, come_back);
        } else {
            // The operator has to repair lost machines.
            self.hosts.iter_mut().for_each(|host| host.is_lost = false);
            self.start_all();
        }
    }

    /// Whether the cluster of this node was complete when it last wrote. If its program is too old to read the disk, a newer one is installed.
    fn holds_data(&mut self, node: usize) -> bool {
        loop {
            let (disk, host) = (self.copy_of_disk(node), &mut self.hosts[node]);
            match Survivor::read(disk, &host.identity, self.plan.workload.bounds, host.program, |_, _, _| ()) {
                Ok(survivor) => return survivor.has_data(),
                Err(error) => host.program = too_old(&error).unwrap_or_else(|| panic!("a stopped node can be read: {error}")).level.level,
            }
        }
    }

    fn begin_new_cluster(&mut self, best: usize, come_back: bool) {
        let (old, program, bounds) = (self.hosts[best].identity.clone(), self.hosts[best].program, self.plan.workload.bounds);
        self.judge_outcomes();
        self.judge_history();

        let mut disk = self.copy_of_disk(best);
        let ledger = &mut self.clerks.ledger;
        let former_ledger = ledger.clone();
        let survivor = Survivor::read(disk.clone(), &old, bounds, program, |state, entry, _| ledger.recovers(old.node, state, entry));
        let survivor = survivor.expect("it was read before");
        // A run may need several, and each has its own id.
        let mut rng = stream(self.plan.seed, &format!("new cluster {}", self.report.effects[Effect::ClusterRecovered]));
        let new = Identity {
            cluster_id: ClusterId(rng.u128(..)),
            disk_id: DiskId(u128::from(rng.u64(..))),
            members: vec![InitialMember { id: old.node, name: old.name.clone(), peer_addr: self.hosts[best].address.for_peers() }],
            ..old
        };
        let level = survivor.state.level().clone();
        let last = survivor.found_cluster(&mut disk, &new, |_, _| ()).expect("a disk with room takes the new cluster");
        ledger.ends_at(last.index, &new, &level, program);
        let common = ledger.common_with(&former_ledger);
        tell!(
            self,
            "n{} is the first member of a new cluster with all entries up to {last}, as the old one had them up to {common}",
            best + 1
        );
        self.forget_calls(common);
        let checker = self.checker.of_new_cluster(last);
        self.former = Some(Box::new(Former { checker: std::mem::replace(&mut self.checker, checker), ledger: former_ledger }));
        self.report.effects[Effect::ClusterRecovered] += 1;

        for node in 0..self.hosts.len() {
            let host = &mut self.hosts[node];
            host.former_disks.clear(); // the new cluster may give the same ids again
            if node != best {
                host.is_former = true;
                host.is_lost &= !come_back;
                self.joins_due.push(node);
            }
        }
        let hard_state = self.hosts[best].disk.hard_state();
        self.hosts[best].set_disk(new, WatchedDisk::of_new_cluster(disk, last, hard_state.term));
        self.hosts[best].former_disks.clear();
        self.start_all();
        self.join_next(OVERLAP_US);
    }

    /// The next new machine joins the new cluster, in the place of an old member.
    pub(crate) fn join_next(&mut self, delay_us: u64) {
        if let Some(node) = self.joins_due.pop() {
            self.member_change = Some(PendingChange { node, effect: Effect::JoinedNewCluster, step: Step::Request(None) });
            self.after(delay_us, Event::Operator);
        }
    }

    fn start_all(&mut self) {
        for node in 0..self.hosts.len() {
            if self.may_start(node) {
                self.start(node);
            }
        }
    }

    fn copy_of_disk(&self, node: usize) -> FakeDisk {
        let copy = self.hosts[node].disk.fork();
        copy.disarm();
        copy.set_space(None);
        copy.hold_syncs(false);
        copy
    }

    fn last_entry(&self, node: usize) -> EntryId {
        let verified = data::verify(&mut self.copy_of_disk(node), &self.hosts[node].identity);
        let Recovered { entries, base, .. } = verified.expect("the directory of a stopped node is whole");
        entries.last().map_or(base, |meta| meta.id())
    }

    /// Clients cannot continue with the new cluster. Acknowledged writes after `common` count as writes of unknown outcome.
    fn forget_calls(&mut self, common: Index) {
        let position = |call: &Call| match &call.outcome {
            Some(Ok(Answer::Written(written))) => Some(written.position),
            Some(Ok(Answer::Value { position, .. } | Answer::StaleValue { position, .. })) => Some(*position),
            Some(Ok(Answer::Page { page, .. })) => Some(page.position),
            _ => None,
        };
        self.remove_clerks();
        let clerks = &mut self.clerks;
        clerks.asks.forget_seen();
        for call in &mut clerks.calls {
            // An entry that another leader had replaced may take effect after all.
            let is_not_done = matches!(call.outcome, Some(Err(ClerkError::NotDone { .. })));
            if is_not_done || position(call).is_some_and(|position| common < position) {
                self.report.effects[Effect::WriteLost] += u64::from(matches!(call.outcome, Some(Ok(Answer::Written(_)))));
                (call.outcome, call.returned_us) = (None, None);
                clerks.last_clerk += 1;
                (call.clerk, call.unknown_count) = (clerks.last_clerk, 0);
            }
            call.fenced_at = call.fenced_at.filter(|position| *position <= common);
        }
    }

    /// The checks of the cluster that this node belongs to.
    pub(crate) fn checker_of(&mut self, node: usize) -> &mut Checker {
        match &mut self.former {
            Some(former) if self.hosts[node].is_former => &mut former.checker,
            _ => &mut self.checker,
        }
    }

    /// Nodes of the old cluster and of the new one must not meet.
    pub(crate) fn must_be_of_one_cluster(&self, one: usize, other: usize) {
        let (a, b) = (&self.hosts[one].identity, &self.hosts[other].identity);
        must!(a.cluster_id == b.cluster_id, "nodes of different clusters refuse each other", "n{} accepts n{}", one + 1, other + 1);
    }
}

/// What is known of the cluster that was lost.
pub(crate) struct Former {
    pub(crate) checker: Checker,
    pub(crate) ledger: Ledger,
}
