//! When a leader hands over, and to whom.
//!
//! There is one order of successors, whether the leader stops, lacks disk space or memory, is slow
//! or stalled, or avoids leading. With an order for each reason, one could undo what another has
//! done, and leadership would circle.

use std::cmp::Reverse;

use health::is_clearly_less_memory;
use raft::NodeId;

use super::Replica;
use crate::event::Event;
use crate::limits::{
    HAND_OVER_EVERY_ELECTIONS, PROPOSED_BYTES_MAX, SLOW_LEADER_FORGOTTEN_US, SLOW_LEADER_MARGIN_US,
    SLOW_LEADER_US,
};

/// The timers that keep a leader from handing over too soon or too often.
#[derive(Default)]
pub(super) struct Succession {
    /// The earliest time of the next attempt to hand over.
    next_attempt_us: u64,
    /// The time for which another voter would have been a faster leader. It shrinks while none
    /// would.
    outrun_us: u64,
    /// The number of recent hand-overs because this node was slow.
    hand_overs: u32,
    handed_over_us: u64,
}

impl Succession {
    pub(super) fn wait_until(&mut self, time_us: u64) {
        self.next_attempt_us = self.next_attempt_us.max(time_us);
    }
}

/// The reasons against a member as the leader, apart from its speed. The first field weighs most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_stopping: bool,
    /// The memory that the member lacks for the data and the next writes.
    lacking_bytes: u64,
    avoids_leading: bool,
}

impl Replica {
    /// Hands over if another voter should lead. Call it after each tick.
    pub(crate) fn consider_succession(&mut self, ticks: u32, data_bytes: u64) {
        // If all voters held back, elections would only be slower.
        let mut voters = self.raft.membership().voters.iter();
        let holds_back = self.config.avoids_leading && voters.any(|id| !self.avoids_leading(*id));
        self.raft.set_avoids_leading(holds_back);
        if !self.raft.is_leader() {
            self.succession.outrun_us = 0;
            return;
        }
        let own = self.drawbacks(self.id(), data_bytes);
        let successor = self
            .choose_successor(data_bytes)
            .filter(|peer| self.drawbacks(*peer, data_bytes) <= own);
        if self.hand_over_if_stalled() {
            return;
        }
        match successor {
            Some(to) if own.avoids_leading && !self.avoids_leading(to) => self.give_way(to),
            _ => self.hand_over_if_slow(successor, ticks),
        }
    }

    /// Hands over if `data_bytes` exceed this leader's memory, but not that of a majority. Returns
    /// whether a leader with more memory is about to follow.
    pub(crate) fn hand_over_for_memory(&mut self, data_bytes: u64) -> bool {
        if self.is_standing_in(data_bytes) {
            return true;
        }
        let is_fit =
            |peer| data_bytes <= self.max_data_bytes(peer) && self.raft.has_caught_up(peer);
        if !self.has_less_memory(self.id()) || !self.raft.membership().is_quorum(is_fit) {
            return false;
        }
        let successor = self.choose_successor(data_bytes);
        let has_more = |peer| self.max_data_bytes(self.id()) < self.max_data_bytes(peer);
        if successor.is_some_and(has_more) && self.try_hand_over() {
            self.coverage.mark("a leader at its limit of memory hands over");
        }
        true
    }

    /// Returns whether this node leads only temporarily: it was just elected, is configured to
    /// avoid leading, and an ordinary voter has enough memory for `data_bytes`.
    fn is_standing_in(&self, data_bytes: u64) -> bool {
        let is_new = self.raft.led_ticks() < 2 * u64::from(self.raft.election_ticks());
        let is_better = |voter: &NodeId| {
            !self.avoids_leading(*voter) && data_bytes <= self.max_data_bytes(*voter)
        };
        self.config.avoids_leading && is_new && self.raft.membership().voters.iter().any(is_better)
    }

    /// Starts a transfer to the successor, unless one was tried recently. Returns whether it has
    /// begun.
    pub(super) fn try_hand_over(&mut self) -> bool {
        let now_us = self.clock.now_us;
        if now_us < self.succession.next_attempt_us || self.raft.transferring_to().is_some() {
            return false;
        }
        let Ok(to) = self.raft.transfer_leadership(None) else { return false };
        self.succession.wait_until(now_us + HAND_OVER_EVERY_ELECTIONS * self.peer_timeout_us(to));
        true
    }

    /// Gives raft the order of successors, and returns the first that could take over now.
    fn choose_successor(&mut self, data_bytes: u64) -> Option<NodeId> {
        let mut peers = Vec::from_iter(self.raft.progress());
        peers.sort_by_key(|&(peer, progress)| {
            let commit_us = self.commit_us_of(peer);
            let drawbacks = self.drawbacks(peer, data_bytes);
            (drawbacks, commit_us.is_none(), commit_us, Reverse(progress.match_index()))
        });
        let best_first = peers.into_iter().map(|(peer, _)| peer).collect();
        self.raft.set_successors(best_first);
        self.raft.successor()
    }

    /// Transfers leadership from this node, which is configured to avoid leading, to the voter
    /// `to`, provided that `to` can reach a majority. A new leader first waits for a timeout,
    /// because that voter may be the last leader, which is about to stop.
    fn give_way(&mut self, to: NodeId) {
        let has_waited = u64::from(self.raft.election_ticks()) <= self.raft.led_ticks();
        if has_waited && self.commit_us_of(to).is_some() && self.try_hand_over() {
            self.events.push(Event::AvoidsLeading { to });
        }
    }

    /// Hands over if this leader's disk is stalled while the others go on committing. That costs
    /// the clients a moment, so it waits for some seconds, unless too many entries wait for the
    /// disk. Returns whether a transfer has begun.
    fn hand_over_if_stalled(&mut self) -> bool {
        // After an earlier stall, this node expects too little of its own disk.
        let behind_successor_us = || self.overdue_us(self.commit_us_of(self.raft.successor()?)?);
        let Some(stalled_us) = self.stalled_us().or_else(behind_successor_us) else { return false };
        // Without a recent commit, all disks may be stalled, and no vote could be saved.
        let heartbeat_us = u64::from(self.config.heartbeat_ticks) * self.config.tick_us;
        let is_committing = self.clock.now_us < self.committed_us + heartbeat_us;
        let is_due = SLOW_LEADER_US <= stalled_us && is_committing || self.is_disk_behind();
        let is_left_behind = self.raft.log().stable_index() < self.raft.commit_index();
        let has_begun = is_due && is_left_behind && self.try_hand_over();
        if let Some(to) = self.raft.transferring_to().filter(|_| has_begun) {
            self.events.push(Event::StalledLeader { to, stalled_us });
        }
        has_begun
    }

    /// Hands over if the successor has been clearly faster for some seconds. Each time a node waits
    /// twice as long, so leadership cannot circle if leading itself makes a node slow.
    fn hand_over_if_slow(&mut self, successor: Option<NodeId>, ticks: u32) {
        let now_us = self.clock.now_us;
        let passed_us = u64::from(ticks) * self.config.tick_us;
        let outrun = successor.and_then(|to| self.outrun_by(to));
        let succession = &mut self.succession;
        let Some(event) = outrun else {
            succession.outrun_us = succession.outrun_us.saturating_sub(passed_us);
            return;
        };
        if succession.handed_over_us + SLOW_LEADER_FORGOTTEN_US <= now_us {
            succession.hand_overs = 0;
        }
        succession.outrun_us += passed_us;
        if SLOW_LEADER_US << succession.hand_overs <= succession.outrun_us && self.try_hand_over() {
            self.succession.outrun_us = 0;
            self.succession.handed_over_us = now_us;
            self.succession.hand_overs += 1;
            self.events.push(event);
        }
    }

    /// Returns an `Event::SlowLeader` if the voter `to` would commit, as leader, in less than half
    /// the time that this leader takes.
    fn outrun_by(&self, to: NodeId) -> Option<Event> {
        let their_us = self.commit_us_of(to)?;
        let own_us = self.steady_commit_us()?;
        (2 * their_us + SLOW_LEADER_MARGIN_US < own_us).then_some(Event::SlowLeader {
            to,
            own_us,
            their_us,
        })
    }

    fn drawbacks(&self, member: NodeId, data_bytes: u64) -> Drawbacks {
        // Users are refused before the memory is full, and proposed writes count, too.
        let needed_bytes = (data_bytes + 2 * PROPOSED_BYTES_MAX as u64) * 5 / 4;
        let lacking_bytes = needed_bytes.saturating_sub(self.max_data_bytes(member));
        Drawbacks {
            is_stopping: self.is_peer_stopping(member),
            lacking_bytes: if self.has_less_memory(member) { lacking_bytes } else { 0 },
            avoids_leading: self.avoids_leading(member),
        }
    }

    /// Whether another voter has a clearly higher limit of memory.
    fn has_less_memory(&self, member: NodeId) -> bool {
        let own = self.max_data_bytes(member);
        self.raft
            .membership()
            .voters
            .iter()
            .any(|voter| is_clearly_less_memory(own, self.max_data_bytes(*voter)))
    }

    fn max_data_bytes(&self, member: NodeId) -> u64 {
        if member == self.id() {
            return self.config.max_data_bytes.unwrap_or(u64::MAX);
        }
        self.announcements.heard.get(&member).map_or(0, |hello| hello.max_data_bytes)
    }

    fn avoids_leading(&self, member: NodeId) -> bool {
        if member == self.id() {
            return self.config.avoids_leading;
        }
        self.announcements.heard.get(&member).is_some_and(|hello| hello.details.avoids_leading)
    }
}
