//! Keeps the doubts about a node's log, which `data` stores and `raft` acts on: a cut end, an
//! election in spite of it, and a contradiction by the cluster.

use data::Integrity;
use raft::{EntryId, Index};
use wire::client::status::LogIntegrity;
use wire::limits::CUT_WAIT_US;

use crate::event::Event;
use crate::limits::DAY_US;
use crate::replica::Replica;

impl Replica {
    /// Passes the doubts that a starting node finds on its disk to raft.
    pub(crate) fn restore_integrity(&mut self) {
        let Integrity { cut, contradicted_at, .. } = self.store.promised().integrity;
        if let Some(cut) = cut {
            let wait_ticks = CUT_WAIT_US.div_ceil(self.config.tick_us);
            self.raft.set_cut(cut.term, u32::try_from(wait_ticks).unwrap_or(u32::MAX));
            // A leader refuses a node that has less than it has acknowledged, unless the node knows
            // that it may.
            self.announcements.own.last_entry = EntryId::end_of(self.raft.term());
        }
        if let Some(index) = contradicted_at {
            self.raft.set_contradicted(index);
            self.events.push(Event::Contradicted { index });
        }
    }

    /// Has the store record what raft has found out about the log. Call it after every input to
    /// raft.
    pub(crate) fn record_integrity(&mut self) {
        let recorded = self.store.promised().integrity;
        let now_us = self.clock.now_us;
        let mut integrity = Integrity {
            cut: recorded.cut.filter(|_| self.raft.has_cut()),
            unverified_after: recorded
                .unverified_after
                .filter(|_| now_us < self.unverified_since_us + DAY_US),
            contradicted_at: self.raft.contradicted_at(),
        };
        if self.raft.take_unverified_election()
            && let Some(cut) = recorded.cut
        {
            integrity.unverified_after = Some(cut.after);
            self.unverified_since_us = now_us;
            self.events.push(Event::ElectedUnverified { after: cut.after });
        }
        if let (None, Some(index)) = (recorded.contradicted_at, integrity.contradicted_at) {
            self.events.push(Event::Contradicted { index });
        }
        if integrity != recorded {
            self.store.set_integrity(integrity);
        }
    }

    /// Halts this node if a leader sends other bytes for an entry that both have committed. Raft
    /// cannot see that: the entries have the same term if a member has forgotten its vote, and so
    /// has let that term have a second leader.
    pub(crate) fn compare_entry(&mut self, entry: EntryId, encoded: &[u8], leader_commit: Index) {
        if entry.index <= self.raft.commit_index().min(leader_commit)
            && 0 < entry.term.0 // each first member writes entry 1 itself
            && self.raft.log().holds(entry)
            && self.store.differs(entry.index, encoded)
        {
            self.raft.set_contradicted(entry.index);
        }
    }

    /// Returns why this node serves nothing, if the cluster has contradicted its log.
    pub(crate) fn contradiction(&self) -> Option<String> {
        let name = &self.config.identity.name;
        self.raft.contradicted_at().map(|_| {
            format!(
                "{name} has writes that the cluster has lost, so it serves nothing: use another \
                 member, and see `kvcli doctor`"
            )
        })
    }

    /// Returns the doubts about the log, for the node's status.
    pub(crate) fn log_integrity(&self) -> LogIntegrity {
        let wait_ms = |ticks| (u64::from(ticks) * self.config.tick_us).div_ceil(1000);
        LogIntegrity {
            contradicted_at: self.raft.contradicted_at(),
            unverified_after: self.store.promised().integrity.unverified_after,
            cut_wait_ms: self.raft.cut_wait_ticks().map(wait_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::{EntryKind, NodeId, Term};
    use wire::{PeerHello, Reply};

    use super::*;
    use crate::fixture::{Member, append, entry, request_write};

    /// Has node 2 send and commit entry 2 of term 5, with this time in its header.
    fn receive(member: &mut Member, time_ms: u64) {
        let first = EntryId { index: Index(1), term: Term(0) };
        let (message, bytes) =
            append(Term(5), first, 2, &[entry(5, time_ms, EntryKind::NoOp, &[])]);
        member.node.peer_message(NodeId(2), message, &bytes).unwrap();
        member.drive();
    }

    #[test]
    fn a_node_that_gets_other_bytes_for_a_committed_entry_records_that_and_refuses_requests() {
        let mut member = Member::new();
        for _ in 0..2 {
            receive(&mut member, 1);
        }
        assert_eq!(member.node.status().setup.integrity, LogIntegrity::default());
        receive(&mut member, 2);
        let identity = &member.node.replica.config.identity;
        let promised = data::Promised::read(&mut member.disk, identity).unwrap();
        assert_eq!(promised.integrity.contradicted_at, Some(Index(2)));
        request_write(&mut member.node);
        assert!(matches!(member.node.requests.take_replies()[0].1, Reply::Unavailable { .. }));
    }

    #[test]
    fn the_warning_about_an_unverified_election_ends_after_a_day() {
        let mut member = Member::new();
        let integrity = Integrity { unverified_after: Some(Index(1)), ..Integrity::default() };
        member.node.replica.store.set_integrity(integrity);
        for (now_us, expected) in [(DAY_US - 1, Some(Index(1))), (DAY_US, None)] {
            member.node.tick(1, now_us);
            assert_eq!(member.node.status().setup.integrity.unverified_after, expected);
        }
    }

    #[test]
    fn a_pong_has_the_end_of_the_log_only_for_a_peer_that_can_read_it() {
        let Member { mut node, .. } = Member::new();
        let older = PeerHello {
            level: wire::LEVEL_0_4,
            ..node.replica.announcements.heard[&NodeId(3)].clone()
        };
        node.greeted(&older).unwrap();
        assert_eq!(node.timings(NodeId(2), 0).log, Some(node.raft().log_report()));
        assert_eq!(node.timings(NodeId(3), 0).log, None);
    }
}
