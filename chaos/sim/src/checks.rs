//! The invariants of the whole cluster, checked at every step. The checks read the state of nodes
//! from outside and use none of their decisions. The cost of a check depends on the changes since
//! the last one, not on the length of the logs.

pub(crate) mod archive; // pages of the log, and replays of bases
pub(crate) mod end; // checks at the end of a run
pub(crate) mod leases; // leases, and which keys go with them
pub(crate) mod ledger; // all applied writes
pub(crate) mod levels; // the level of the cluster
pub(crate) mod lists; // what lists of leases and locks, and backups, must show
mod logs; // log matching and leader completeness
pub(crate) mod outcomes; // the results of all calls, for the checker
pub(crate) mod pages; // what gets and ranges must show
pub(crate) mod past; // the model of old reads and events
pub(crate) mod promises; // messages between nodes, and replies to clients
pub(crate) mod watches; // judges the answers to watches
pub(crate) mod writes; // the model of all writes of keys

use std::collections::BTreeMap;

use logs::Logs;
use node::ClientId;
pub(crate) use promises::{Vote, check_durable, leads};
use raft::{EntryId, Facts, HardState, Index, Membership, NodeId, Raft, Term};

use crate::machine::disk::{Process, WatchedDisk};
use crate::report::failure::must;
use crate::report::reached::Reached;

/// The checker of cluster-wide invariants, with all that it has observed on any node, across
/// restarts.
#[derive(Default)]
pub(crate) struct Checker {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    logs: Logs,
    /// For each log index, the term of the entry and the digest of the state after it, as first
    /// seen on any node.
    states: Vec<Option<(Term, u64)>>,
    /// The state of each running node at its last check, by node id.
    seen: Vec<Option<Seen>>,
    /// The newest committed membership.
    members: Membership,
    /// The log index of `members`.
    members_index: Index,
    /// The highest log position in any reply to a client.
    acknowledged: Index,
    /// Pending reads, each with the highest acknowledged log position at the time of the request.
    reads: BTreeMap<(NodeId, ClientId, u64), Index>,
    /// Pending requests for log entries (`Query::Log`), each with the position after which entries
    /// are wanted, or `None` if it asks only for the node's position.
    log_reads: BTreeMap<(NodeId, ClientId, u64), Option<Index>>,
    pub(crate) leader_changes: u64,
    pub(crate) reached: Reached,
    paths: Vec<&'static str>,
}

/// The state of a running node at its last check.
struct Seen {
    facts: Facts,
    last: EntryId,
    commit_index: Index,
    applied_index: Index,
}

impl Checker {
    /// Returns whether a node's Raft state is unchanged since its last check, except for its
    /// timers.
    pub(crate) fn is_unchanged(&self, node: &Process) -> bool {
        let seen = self.seen.get(place(node.raft().id())).and_then(Option::as_ref);
        seen.is_some_and(|seen| seen.facts == node.raft().facts())
    }

    /// Checks the Raft invariants on a node that has just handled its inputs (a call of `drive`).
    /// Returns whether conflicting entries were removed from its log.
    pub(crate) fn check_node(&mut self, node: &mut Process, disk: &WatchedDisk) -> bool {
        node.take_coverage(&mut self.paths);
        disk.take_coverage(&mut self.paths);
        let raft = node.raft();
        let id = node.raft().id();
        let log = raft.log();
        let place = place(id);
        if self.seen.len() <= place {
            self.seen.resize_with(place + 1, || None);
        }
        let before = self.seen[place].take();
        match &before {
            Some(before) => raft.check(&before.facts),
            None => self.note_start(id, raft.hard_state()),
        }
        must!(
            raft.contradicted_at().is_none(),
            "a leader must have all committed entries (Raft 5.4)",
            "{id} has halted, because its leader contradicts {:?}",
            raft.contradicted_at()
        );
        self.reached.count(&mut self.paths);
        self.update_members(raft);
        self.logs.take_written(id, disk);
        self.logs.committed(raft, before.as_ref().map_or(Index(0), |before| before.commit_index));
        if raft.is_leader() && self.leads(id, raft.term()) {
            self.logs.elected(raft);
        }
        let at = node.state().last_applied();
        let applied_before = before.as_ref().map_or(Index(0), |before| before.applied_index);
        must!(
            applied_before <= at.index,
            "a node must not undo applied entries",
            "{id} went back from {applied_before} to {at}"
        );
        if applied_before < at.index && !node.state().is_partial() {
            let (_, digest) = node.state().digest();
            self.check_state(id, at, digest);
        }
        let is_cut = before
            .is_some_and(|before| log.base().index <= before.last.index && !log.holds(before.last));
        let seen = Seen {
            facts: raft.facts(),
            last: log.last(),
            commit_index: raft.commit_index(),
            applied_index: at.index,
        };
        self.seen[place] = Some(seen);
        is_cut
    }

    fn update_members(&mut self, raft: &Raft) {
        let index = raft.membership_index();
        if self.members_index < index && index <= raft.commit_index() {
            self.members = raft.membership().clone();
            self.members_index = index;
        }
    }

    /// Returns the newest committed membership.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// Counts the rare path in which a node restarts with a vote that it had saved but never sent.
    fn note_start(&mut self, id: NodeId, HardState { term, voted_for }: HardState) {
        if voted_for.is_some_and(|candidate| candidate != id)
            && !self.votes.contains_key(&(id, term))
        {
            self.paths.push("a voter crashes after saving its vote and before sending it");
        }
    }

    /// Records that a node leads `term`, and checks that no other node does. Returns whether the
    /// term had no known leader yet.
    fn leads(&mut self, id: NodeId, term: Term) -> bool {
        let known = self.leaders.get(&term).copied();
        let leader = known.unwrap_or(id);
        must!(
            leader == id,
            "a term must have at most one leader (Raft 5.2)",
            "{leader} and {id} both lead {term}"
        );
        if known.is_none() {
            self.leaders.insert(term, id);
            self.leader_changes += 1;
        }
        known.is_none()
    }

    /// Checks that a node's state at an entry has the same digest as on all other nodes.
    fn check_state(&mut self, id: NodeId, at: EntryId, digest: u64) {
        let position = place_of(at.index);
        if self.states.len() <= position {
            self.states.resize(position + 1, None);
        }
        let (term, known) = *self.states[position].get_or_insert((at.term, digest));
        let is_same = (term, known) == (at.term, digest);
        let rule = "nodes must have the same state at an index (state machine safety, Raft 5.4.3)";
        must!(is_same, rule, "{id} has digest {digest:x} at {at}, others {known:x} in {term}");
    }

    /// Forgets the in-memory state and the pending reads of a restarted node. The votes that it has
    /// sent still count.
    pub(crate) fn restarted(&mut self, id: NodeId) {
        if let Some(seen) = self.seen.get_mut(place(id)) {
            *seen = None;
        }
        self.reads.retain(|(node, ..), _| *node != id);
        self.log_reads.retain(|(node, ..), _| *node != id);
    }

    /// Forgets the votes of a node whose disk was wiped. A leader that is elected with its new
    /// votes is still checked.
    pub(crate) fn wiped(&mut self, id: NodeId) {
        self.votes.retain(|(voter, _), _| *voter != id);
    }

    /// Returns the checker for a recovered cluster, which begins with this cluster's entries up to
    /// `last`.
    pub(crate) fn of_new_cluster(&mut self, last: EntryId) -> Checker {
        Checker {
            logs: self.logs.up_to(last),
            states: vec![None; place_of(last.index) + 1],
            acknowledged: last.index,
            leader_changes: self.leader_changes,
            reached: std::mem::take(&mut self.reached),
            ..Checker::default()
        }
    }

    /// Returns the highest index that any node has applied.
    pub(crate) fn applied_index(&self) -> Index {
        Index(self.states.len().saturating_sub(1) as u64)
    }
}

fn place_of(index: Index) -> usize {
    usize::try_from(index.0).expect("a log in memory")
}

fn place(id: NodeId) -> usize {
    usize::try_from(id.0).expect("a small cluster")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::failure::catch;

    #[test]
    fn two_leaders_of_one_term_are_detected() {
        let mut checker = Checker::default();
        checker.check_leader(NodeId(1), Term(2), Index(0));
        checker.check_leader(NodeId(1), Term(2), Index(0));
        checker.check_leader(NodeId(2), Term(3), Index(0));
        assert_eq!(checker.leader_changes, 2);
        assert!(catch(|| checker.check_leader(NodeId(2), Term(2), Index(0))).is_err());
    }
}
