//! When a node updates its roster and scrubs its files. `data` says how.
//!
//! A running node repairs damage with a snapshot of its state: see `snapshots::take`. If a start
//! finds that entries are lost, the node *refills*: raft has a floor, and the state is an old one
//! until the leader has sent everything again. Meanwhile the node knows its peers from its roster,
//! and serves no clients.

use std::collections::VecDeque;

use data::{Missing, Notice, StoreError};
use raft::{EntryId, Index};

use crate::event::Event;
use crate::limits::DAY_US;
use crate::replica::Replica;
use crate::replica::roster::Roster;
use crate::state::State;

/// The schedule of the background check of the files for damage (the scrub), and the statistics of
/// repairs.
#[derive(Default)]
pub(crate) struct Repairs {
    /// Whether the members or the cluster level (the version of operations and formats) have
    /// changed since their copy outside the log was saved.
    pub(super) is_roster_due: bool,
    /// The next copy of the members and the level, and the entry up to which the log must be saved
    /// before it.
    next_roster: Option<(Index, data::Roster)>,
    scrub_at_us: u64,
    pass_began_us: Option<u64>,
    /// The time at which the last background check of all files for damage ended.
    pub(crate) scrubbed_us: Option<u64>,
    pub(crate) scrub_count: u64,
    pub(crate) count: u64,
    /// When the repairs of the last day ended.
    pub(crate) recent_us: VecDeque<u64>,
}

impl Replica {
    /// Marks a starting node as having lost its log entries up to `floor`, which it must fetch
    /// again from the leader. Meanwhile it uses the members in `roster`, which were saved outside
    /// the log.
    pub(crate) fn begin_refill(&mut self, floor: EntryId, roster: Roster) {
        self.raft.set_floor(Some(floor));
        self.announcements.roster = Some(roster);
        // A leader refuses a node that has less than it has acknowledged, unless the node knows
        // that. Only within one term do indexes tell.
        self.announcements.own.last_entry =
            if floor.term == self.raft.term() { floor } else { EntryId::end_of(self.raft.term()) };
        self.events.extend(self.missing().map(Event::Refilling));
    }

    pub(crate) fn is_refilling(&self) -> bool {
        self.announcements.roster.is_some()
    }

    /// Returns the range of log entries that this node has lost to damage and not yet fetched
    /// again.
    pub(crate) fn missing(&self) -> Option<Missing> {
        self.raft
            .floor()
            .map(|floor| Missing { first: self.raft.log().stable_index().next(), floor })
    }

    /// Keeps the list of members that is saved outside the log up to date, and reports when a node
    /// that had lost entries has all of them again. Call it when all entries are applied that can
    /// be.
    pub(crate) fn update_roster(&mut self, state: &State) {
        if self
            .announcements
            .roster
            .take_if(|roster| {
                self.raft.floor().is_none() && roster.index <= state.last_applied().index
            })
            .is_some()
        {
            self.coverage.mark("a damaged log is refilled");
            self.events.push(Event::Refilled);
            self.repairs.is_roster_due = true;
        }
        let is_newer = self
            .announcements
            .roster
            .as_ref()
            .is_none_or(|roster| roster.index < state.last_applied().index);
        if is_newer && state.members.formed() && std::mem::take(&mut self.repairs.is_roster_due) {
            self.repairs.next_roster =
                Some((state.last_applied().index, Roster::encode(state, self.id())));
        }
        self.record_applied();
    }

    /// Passes on to the store what is both applied and saved. A start takes the entries that its
    /// files call applied for committed, so they must not name one that the log may lack.
    pub(crate) fn record_applied(&mut self) {
        let saved = self.raft.log().stable_index();
        self.store.set_applied(self.raft.applied_index().min(saved));
        if let Some((_, roster)) = self.repairs.next_roster.take_if(|(index, _)| *index <= saved) {
            self.store.set_roster(roster);
        }
    }

    /// Advances the repair of damaged files, once per tick. Call it at the end of each turn.
    pub(super) fn maintain_repairs(&mut self, state: &State) -> Result<(), StoreError> {
        if !self.ticked {
            return Ok(());
        }
        let now_us = self.clock.now_us;
        // A leader has all committed entries.
        if self.is_refilling()
            && self.raft.leader().is_some()
            && (self.is_disk_full() || self.store.is_space_short())
        {
            self.store.release_set_aside();
        }
        if self.raft.log().base().index < self.store.repair_index(self.raft.snapshot().index) {
            self.snapshot_handler().compact(state)?;
        }
        self.store.advance_repairs()?;
        self.take_notices();
        self.repairs.recent_us.pop_front_if(|at_us| *at_us + DAY_US < now_us);
        Ok(())
    }

    pub(super) fn is_scrub_due(&self) -> bool {
        self.repairs.scrub_at_us <= self.clock.now_us
    }

    /// Starts to check the next slice of the node's files for damage.
    pub(super) fn scrub_step(&mut self) -> Result<(), StoreError> {
        let now_us = self.clock.now_us;
        let is_at_end = self.store.scrub_slice()?;
        let bounds = &self.config.bounds;
        let repairs = &mut self.repairs;
        let took_us = now_us - *repairs.pass_began_us.get_or_insert(now_us);
        repairs.scrub_at_us = now_us + u64::from(bounds.scrub_ticks.max(1)) * self.config.tick_us;
        if is_at_end {
            repairs.scrub_at_us += (bounds.scrub_pause_factor * (took_us + 1_000_000)).min(DAY_US);
            repairs.pass_began_us = None;
            repairs.scrubbed_us = Some(now_us);
            repairs.scrub_count += 1;
        }
        Ok(())
    }

    pub(crate) fn take_notices(&mut self) {
        for notice in self.store.take_notices() {
            if notice == Notice::Repaired {
                self.repairs.count += 1;
                self.repairs.recent_us.push_back(self.clock.now_us);
            }
            self.events.push(Event::Disk(notice));
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::{AppendOutcome, Message};
    use wire::{Op, Query, RangeRead, RefusedReason, Request, SessionId, TokenHash, WriteId};

    use super::*;
    use crate::fixture::Member;
    use crate::{ClientId, Credentials, NodeError};

    /// Commits a put whose value exceeds the limit of the log, so that a snapshot follows.
    fn put(leader: &mut Member, key: &[u8]) -> Result<(), NodeError> {
        write(leader, &Op::put(key, &[1; 200]))
    }

    fn write(leader: &mut Member, op: &Op<'_>) -> Result<(), NodeError> {
        let mut command = Vec::new();
        let seq = leader.node.raft().log().last_index().0;
        let write_id = WriteId {
            session: SessionId(seq.into()),
            birth_index: Index(1),
            seq: 1,
            first_unanswered: 1,
        };
        wire::encode_write(&write_id, op, &mut command);
        leader.node.replica.append(&command).unwrap();
        leader.try_drive()?;
        let term = leader.node.raft().term();
        let match_index = leader.node.raft().log().last_index();
        let reply = Message::AppendReply { term, outcome: AppendOutcome::Accepted { match_index } };
        leader.node.peer_message(raft::NodeId(2), reply, &[]).unwrap();
        leader.tick(1);
        leader.try_drive().map(drop)
    }

    fn rotten(value: &[u8], version_change: u64) -> Member {
        let mut leader = Member::leader();
        put(&mut leader, b"k").unwrap();
        leader.node.state.keyspace.rot(b"k", value, version_change);
        leader
    }

    #[test]
    fn memory_corruption_stops_the_node_before_it_reaches_a_snapshot() {
        for mut leader in [rotten(&[3; 200], 0), rotten(&[1; 200], 4)] {
            let before = leader.node.store().snapshot();
            assert!(matches!(
                (0..9).try_for_each(|_| put(&mut leader, b"other")),
                Err(NodeError::Memory)
            ));
            while leader.node.replica.snapshot_handler().write_own().unwrap() {}
            assert_eq!(leader.node.store().snapshot(), before);
        }
    }

    #[test]
    fn memory_corruption_stops_the_node_before_it_reaches_a_client() {
        let scan = |from: &[u8]| {
            Request::Read(Query::scan(
                RangeRead { from: from.into(), ..RangeRead::default() },
                true,
            ))
        };
        for (request, value, version_change) in
            [(Request::Read(Query::get_stale(b"k")), 3, 0), (scan(b"a"), 3, 0), (scan(b""), 1, 4)]
        {
            let mut leader = rotten(&[value; 200], version_change);
            leader.node.request(ClientId(1), 1, request, leader.now_us);
            assert!(matches!(leader.try_drive(), Err(NodeError::Memory)));
        }
    }

    #[test]
    fn memory_corruption_stops_the_node_before_it_decides_a_cas() {
        let cas = Op::cas(b"k", wire::Condition::Value(&[3; 200]), b"");
        assert!(matches!(write(&mut rotten(&[3; 200], 0), &cas), Err(NodeError::Memory)));
        // The comparison itself notices it, not only the next snapshot.
        let mut keyspace = rotten(&[3; 200], 0).node.state.keyspace;
        keyspace.apply(raft::Index(99), 0, &cas);
        assert!(keyspace.is_corrupt());
    }

    #[test]
    fn the_members_are_recorded_only_once_the_log_is_saved_as_far_as_they_are_applied() {
        let Member { mut node, .. } = Member::leader();
        let saved = node.raft().log().stable_index();
        let is_recorded = [saved.next(), saved].map(|applied| {
            let roster = data::Roster { is_sole_voter: true, bytes: Vec::new() };
            node.replica.repairs.next_roster = Some((applied, roster));
            node.replica.record_applied();
            node.store().promised().roster.is_sole_voter
        });
        assert_eq!(is_recorded, [false, true]);
    }

    #[test]
    fn a_node_that_is_refetching_lost_entries_refuses_logins_and_stale_reads() {
        let Member { mut node, .. } = Member::leader();
        let roster = Roster::decode(&Roster::encode(&node.state, node.replica.id())).unwrap();
        node.replica.begin_refill(EntryId::end_of(raft::Term(1)), roster);
        node.state.users.set_admin(TokenHash([1; 32])); // it may have been revoked since
        let refused = node.identify(
            ClientId(1),
            Credentials { certificate: None, token: Some(TokenHash([1; 32])), from: String::new() },
        );
        assert_eq!(refused.map_err(|refused| refused.reason), Err(RefusedReason::Loading));
        node.request(ClientId(2), 1, Request::Read(Query::get_stale(b"k")), 0);
        assert!(node.requests.reads.pop_ready().is_none(), "its state may be an old one");
    }
}
