//! A cluster in memory: real nodes, a queue for a network, a vector for a disk. After every input
//! the node's own invariants are checked, and Raft's five safety properties across all nodes
//! (figure 3).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use raft::*;

use crate::disk::{Disk, Snapshot};

/// One message in transit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Envelope {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

/// The state of a node at its start.
#[derive(Clone, Default)]
pub(crate) struct Start {
    pub(crate) term: u64,
    pub(crate) voted_for: Option<u64>,
    /// Terms of the entries from index 1.
    pub(crate) log: Vec<u64>,
    pub(crate) commit: u64,
}

pub(crate) struct Member {
    pub(crate) raft: Raft,
    pub(crate) config: Config,
    /// The state machine: all applied entries, including those of an installed snapshot.
    pub(crate) applied: Vec<EntryId>,
    /// A snapshot that was fetched from a leader, complete, and is not installed yet.
    fetched: Option<Snapshot>,
    pub(crate) reads: Vec<(ReadId, Index)>,
    pub(crate) reads_failed: Vec<ReadId>,
    /// Saves that have reached the disk since the last start.
    pub(crate) saved: Vec<Save>,
    disk: Disk,
    is_up: bool,
    /// Whether this node's disk writes stay unfinished until the test calls `finish_save`.
    holds_saves: bool,
    outstanding: Option<Save>,
}

pub(crate) struct Cluster {
    members: BTreeMap<NodeId, Member>,
    /// The membership before the first membership entry.
    first_membership: Membership,
    /// The payloads of membership entries.
    memberships: BTreeMap<EntryId, Membership>,
    /// The messages in transit, in the order in which they were sent.
    pub(crate) queue: VecDeque<Envelope>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// A filter that selects the messages to drop.
    pub(crate) loses: Option<fn(&Message) -> bool>,
    pub(crate) safety: Safety,
    /// A text log of what has happened in the test cluster.
    pub(crate) trace: Vec<String>,
    incarnations: u64,
}

/// The leaders, commits and reads observed in a cluster, against which its safety is checked.
#[derive(Default)]
pub(crate) struct Safety {
    leaders: BTreeMap<Term, NodeId>,
    pub(crate) committed: BTreeMap<Index, Committed>,
    /// For each read, the lowest index at which it may be served: the highest commit index of any
    /// node when it was requested.
    read_floors: BTreeMap<ReadId, Index>,
    pub(crate) reads_served: usize,
    /// The number of snapshots that were installed.
    pub(crate) installs: usize,
    pub(crate) compactions: usize,
}

/// An entry that some node has committed.
#[derive(Clone, Copy)]
pub(crate) struct Committed {
    term: Term,
    /// The lowest term in which a node knew of the commit.
    known_in: Term,
}

/// Returns a configuration with the timeouts of the tests from Raft teaching labs: 10 ticks for
/// elections, and a heartbeat per tick.
pub(crate) fn config(id: u64, seed: u64) -> Config {
    Config {
        id: NodeId(id),
        incarnation: Incarnation(seed),
        seed,
        election_ticks: 10,
        heartbeat_ticks: 1,
        append_bytes_max: 1 << 20,
        inflight_appends_max: 64,
        inflight_bytes_max: 8 << 20,
        uncommitted_bytes_max: 16 << 20,
        unsaved_bytes_max: 16 << 20,
    }
}

pub(crate) fn start(term: u64, log: &[u64], commit: u64) -> Start {
    Start { term, voted_for: None, log: log.to_vec(), commit }
}

pub(crate) fn meta(index: u64, term: u64) -> EntryMeta {
    EntryMeta { index: Index(index), term: Term(term), payload_len: 10, kind: EntryKind::Command }
}

impl Cluster {
    /// Creates a cluster of nodes with empty logs.
    pub(crate) fn new(count: u64) -> Cluster {
        Cluster::with(&vec![Start::default(); usize::try_from(count).unwrap()])
    }

    /// Creates nodes 1, 2, ... with these initial states.
    pub(crate) fn with(starts: &[Start]) -> Cluster {
        let configs = (1..).take(starts.len()).map(|id| config(id, id));
        Cluster::build(starts.len() as u64, configs.zip(starts.iter().cloned()).collect())
    }

    /// Creates only node 1 of `count` voters. The test sends the messages of the others.
    pub(crate) fn node_in_role(count: u64, start: Start) -> Cluster {
        Cluster::build(count, vec![(config(1, 1), start)])
    }

    pub(crate) fn build(count: u64, starts: Vec<(Config, Start)>) -> Cluster {
        let membership = Membership::of_voters((1..=count).map(NodeId));
        let mut cluster = Cluster {
            members: BTreeMap::new(),
            first_membership: membership,
            memberships: BTreeMap::new(),
            queue: VecDeque::new(),
            cuts: BTreeSet::new(),
            loses: None,
            safety: Safety::default(),
            trace: Vec::new(),
            incarnations: 0,
        };
        for (config, Start { term, voted_for, log, commit }) in starts {
            let entries = (1..).zip(log).map(|(index, term)| meta(index, term)).collect();
            let hard_state = HardState { term: Term(term), voted_for: voted_for.map(NodeId) };
            let disk = Disk { hard_state, commit_index: Index(commit), entries, ..Disk::default() };
            let member = cluster.boot(config.clone(), disk);
            cluster.members.insert(config.id, member);
            cluster.turn(config.id.0);
        }
        cluster
    }

    fn boot(&mut self, mut config: Config, mut disk: Disk) -> Member {
        self.incarnations += 1;
        config.incarnation = Incarnation(self.incarnations);
        let membership = match &disk.snapshot {
            Some(snapshot) => snapshot.membership.clone(),
            None if self.first_membership.contains(config.id) => self.first_membership.clone(),
            None => Membership::default(),
        };
        let recovered = Recovered { membership, ..disk.recover() };
        let applied = recovered.applied_index;
        let later: Vec<EntryId> = recovered
            .entries
            .iter()
            .map(EntryMeta::id)
            .filter(|entry| applied < entry.index)
            .collect();
        let mut raft = Raft::new(config.clone(), recovered);
        for entry in later {
            if let Some(membership) = self.memberships.get(&entry) {
                raft.membership_appended(entry.index, membership.clone());
            }
        }
        Member {
            raft,
            config,
            applied: disk.snapshot.clone().map_or_else(Vec::new, |snapshot| snapshot.applied),
            fetched: None,
            reads: Vec::new(),
            reads_failed: Vec::new(),
            saved: Vec::new(),
            disk,
            is_up: true,
            holds_saves: false,
            outstanding: None,
        }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.members.keys().map(|id| id.0).collect()
    }

    pub(crate) fn member(&self, node: u64) -> &Member {
        &self.members[&NodeId(node)]
    }

    pub(crate) fn raft(&self, node: u64) -> &Raft {
        &self.member(node).raft
    }

    pub(crate) fn is_up(&self, node: u64) -> bool {
        self.members.get(&NodeId(node)).is_some_and(|member| member.is_up)
    }

    /// Returns the term of each entry in a node's log.
    pub(crate) fn terms(&self, node: u64) -> Vec<u64> {
        self.raft(node).log().from(Index(1)).map(|entry| entry.term.0).collect()
    }

    pub(crate) fn commit(&self, node: u64) -> u64 {
        self.raft(node).commit_index().0
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders =
            self.members.values().filter(|member| member.is_up && member.raft.is_leader());
        leaders.max_by_key(|member| member.raft.term()).map(|member| member.raft.id().0)
    }

    /// Passes an input to a node, and checks the invariants.
    pub(crate) fn input<T>(&mut self, node: u64, input: impl FnOnce(&mut Raft) -> T) -> T {
        let member = self.members.get_mut(&NodeId(node)).expect("a real node");
        let facts = member.raft.facts();
        let before = notation(&member.raft);
        let result = input(&mut member.raft);
        member.raft.check(&facts);
        let after = notation(&member.raft);
        if before != after {
            self.trace.push(after);
        }
        let members = &self.members;
        self.safety.check(NodeId(node), members);
        result
    }

    /// Lets a node save, send and apply until it has no more output.
    pub(crate) fn turn(&mut self, node: u64) {
        while self.member(node).raft.has_ready() {
            let ready = self.input(node, Raft::take_ready);
            self.send(node, ready.appends);
            let holds = self.member(node).holds_saves;
            match ready.save {
                Some(save) if holds => {
                    self.trace.push(format!("n{node} begins to save {}", save_notation(&save)));
                    self.members.get_mut(&NodeId(node)).unwrap().outstanding = Some(save);
                }
                Some(save) => self.finish(node, &save),
                None => {}
            }
            self.release(node);
        }
        // If `has_ready` is false, there must really be no output.
        let mut idle = self.member(node).raft.clone();
        assert_eq!(
            (idle.take_ready(), idle.take_released()),
            (Ready::default(), Released::default()),
            "n{node} has more than it says"
        );
    }

    fn finish(&mut self, node: u64, save: &Save) {
        self.trace.push(format!("n{node} saves {}", save_notation(save)));
        let member = self.members.get_mut(&NodeId(node)).unwrap();
        member.disk.write(save);
        member.saved.push(save.clone());
        self.input(node, |raft| raft.saved(save.id));
    }

    fn release(&mut self, node: u64) {
        let released = self.input(node, Raft::take_released);
        self.send(node, released.promises);
        if let Some((first, last)) = released.committed {
            self.trace.push(format!("n{node} applies {first}..{last}"));
            let member = self.members.get_mut(&NodeId(node)).unwrap();
            assert_eq!(
                member.applied.last().map_or(Index(0), |entry| entry.index).next(),
                first,
                "a gap in what n{node} applies"
            );
            for index in (first.0..=last.0).map(Index) {
                let term =
                    member.raft.log().term_at(index).expect("handed out entries are in the log");
                member.applied.push(EntryId { index, term });
            }
            self.input(node, |raft| raft.applied(last));
        }
        for (read, index) in released.reads {
            self.trace.push(format!("n{node} may serve r{} at {index}", read.0));
            self.safety.check_read(read, index);
            self.members.get_mut(&NodeId(node)).unwrap().reads.push((read, index));
        }
        for read in released.reads_failed {
            self.trace.push(format!("n{node} fails r{}", read.0));
            self.members.get_mut(&NodeId(node)).unwrap().reads_failed.push(read);
        }
    }

    fn send(&mut self, from: u64, messages: Vec<(NodeId, Message)>) {
        let from = NodeId(from);
        for (to, message) in messages {
            assert_ne!(from, to, "{from} sends to itself: {message}");
            if self.cuts.contains(&(from, to)) || self.loses.is_some_and(|loses| loses(&message)) {
                self.trace.push(format!("{from} -> {to} {message} (lost)"));
            } else {
                self.trace.push(format!("{from} -> {to} {message}"));
                self.queue.push_back(Envelope { from, to, message });
            }
        }
    }

    /// Passes a message from a peer to a node, and lets the node save, send and apply.
    pub(crate) fn step(&mut self, node: u64, from: u64, message: Message) {
        let mut memberships = Vec::new();
        if let Message::Append { entries, .. } = &message {
            let log = self.raft(node).log();
            let new_entries = entries
                .iter()
                .map(EntryMeta::id)
                .filter(|entry| log.base().index < entry.index && !log.holds(*entry));
            memberships.extend(
                new_entries
                    .filter_map(|entry| Some((entry, self.memberships.get(&entry)?.clone()))),
            );
        }
        self.input(node, |raft| {
            raft.step(NodeId(from), message);
            for (entry, membership) in memberships {
                if raft.log().holds(entry) {
                    raft.membership_appended(entry.index, membership);
                }
            }
        });
        self.turn(node);
    }

    /// Starts an empty node, which is no member until a leader adds it.
    pub(crate) fn join(&mut self, node: u64) {
        let member = self.boot(config(node, node), Disk::default());
        self.members.insert(NodeId(node), member);
    }

    pub(crate) fn propose_membership(
        &mut self,
        node: u64,
        membership: Membership,
    ) -> Result<EntryId, MembershipError> {
        let entry = self.input(node, |raft| raft.propose_membership(membership.clone(), 10))?;
        self.memberships.insert(entry, membership);
        Ok(entry)
    }

    /// Returns the number of membership changes that were committed.
    pub(crate) fn committed_changes(&self) -> usize {
        self.memberships
            .keys()
            .filter(|entry| {
                self.safety
                    .committed
                    .get(&entry.index)
                    .is_some_and(|known| known.term == entry.term)
            })
            .count()
    }

    /// Returns the membership as of the last entry that this node has applied.
    fn applied_membership(&self, node: u64) -> Membership {
        let newest =
            self.member(node).applied.iter().rev().find_map(|entry| self.memberships.get(entry));
        newest.unwrap_or(&self.first_membership).clone()
    }

    /// Delivers one message, unless its receiver is down or not there.
    pub(crate) fn deliver(&mut self, envelope: Envelope) {
        if self.is_up(envelope.to.0) {
            self.step(envelope.to.0, envelope.from.0, envelope.message);
        }
    }

    /// Lets all nodes save, send and apply, and delivers messages until none is in transit.
    pub(crate) fn settle(&mut self) {
        for node in self.ids() {
            if self.is_up(node) {
                self.turn(node);
            }
        }
        for _ in 0..100_000 {
            let Some(envelope) = self.queue.pop_front() else { return };
            self.deliver(envelope);
        }
        panic!("100,000 messages and no end: {:?}", self.queue);
    }

    /// Removes and returns all messages in transit.
    pub(crate) fn take_sent(&mut self) -> Vec<Envelope> {
        self.queue.drain(..).collect()
    }

    pub(crate) fn tick(&mut self, node: u64, ticks: u32) {
        self.input(node, |raft| raft.tick(ticks));
        self.turn(node);
    }

    /// Runs one tick for every running node, and processes all resulting output and messages.
    pub(crate) fn tick_all(&mut self) {
        for node in self.ids() {
            if self.is_up(node) {
                self.tick(node, 1);
            }
        }
        self.settle();
    }

    /// Makes a node start an election. All followers first forget their leader, so that they accept
    /// its requests.
    pub(crate) fn campaign(&mut self, node: u64) {
        for other in self.ids() {
            if let Some(leader) = self.raft(other).leader() {
                self.input(other, |raft| raft.leader_lost(leader));
            }
        }
        self.input(node, Raft::campaign);
        self.turn(node);
    }

    /// Runs a whole election for `node`, and then a heartbeat that announces its commit index.
    pub(crate) fn elect(&mut self, node: u64) {
        self.campaign(node);
        self.settle();
        if self.raft(node).is_leader() {
            self.beat(node);
        }
    }

    /// Runs one heartbeat interval of the leader, with all following messages.
    pub(crate) fn beat(&mut self, node: u64) {
        let ticks = self.member(node).config.heartbeat_ticks;
        self.tick(node, ticks);
        self.settle();
    }

    pub(crate) fn propose(&mut self, node: u64) -> Result<EntryId, ProposeError> {
        self.input(node, |raft| raft.propose(10))
    }

    pub(crate) fn read(&mut self, node: u64, read: u64) -> Result<(), ReadError> {
        let floor = self.safety.committed.last_key_value().map_or(Index(0), |(index, _)| *index);
        self.safety.read_floors.insert(ReadId(read), floor);
        self.input(node, |raft| raft.read(ReadId(read)))
    }

    pub(crate) fn cut(&mut self, one: u64, other: u64) {
        self.cuts.extend([(NodeId(one), NodeId(other)), (NodeId(other), NodeId(one))]);
    }

    pub(crate) fn isolate(&mut self, node: u64) {
        for other in self.ids() {
            self.cut(node, other);
        }
        self.queue.retain(|envelope| envelope.from.0 != node && envelope.to.0 != node);
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
        self.loses = None;
    }

    /// Kills a node, whose outstanding save is lost.
    pub(crate) fn crash(&mut self, node: u64) {
        let member = self.members.get_mut(&NodeId(node)).unwrap();
        member.outstanding = None;
        member.is_up = false;
    }

    /// Kills a node after its outstanding save has reached the disk, but before raft knows that.
    pub(crate) fn crash_after_save(&mut self, node: u64) {
        let member = self.members.get_mut(&NodeId(node)).unwrap();
        if let Some(save) = &member.outstanding {
            member.disk.write(save);
        }
        self.crash(node);
    }

    pub(crate) fn restart(&mut self, node: u64) {
        let Member { config, disk, .. } = self.member(node);
        let config = config.clone();
        let disk = disk.clone();
        let member = self.boot(config, disk);
        self.members.insert(NodeId(node), member);
        self.trace.push(notation(self.raft(node)));
        self.turn(node);
        // This breaks the connections of all others to it.
        for other in self
            .ids()
            .into_iter()
            .filter(|other| *other != node && self.is_up(*other))
            .collect::<Vec<_>>()
        {
            self.input(other, |raft| raft.peer_unreachable(NodeId(node)));
        }
    }

    /// Writes a snapshot of everything applied, unless the log on disk lacks some of that.
    pub(crate) fn take_snapshot(&mut self, node: u64) {
        if self.raft(node).log().stable_index() < self.raft(node).applied_index() {
            return;
        }
        let membership = self.applied_membership(node);
        let member = self.members.get_mut(&NodeId(node)).unwrap();
        let snapshot = Snapshot { applied: member.applied.clone(), membership };
        let last = snapshot.last();
        member.disk.snapshot = Some(snapshot);
        self.trace.push(format!("n{node} takes the snapshot {last}"));
        self.input(node, |raft| raft.snapshot_taken(last));
    }

    pub(crate) fn compact(&mut self, node: u64, to: Index) {
        self.input(node, |raft| raft.compact(to));
        self.members.get_mut(&NodeId(node)).unwrap().disk.compact(to);
        self.safety.compactions += 1;
        self.trace.push(format!("n{node} compacts to {}", self.raft(node).log().base()));
    }

    /// Takes a snapshot and compacts the whole log.
    pub(crate) fn compact_all(&mut self, node: u64) {
        self.take_snapshot(node);
        self.compact(node, self.raft(node).snapshot().index);
    }

    /// Copies the snapshot that the node needs from its leader, without installing it: the one
    /// offered, or a newer one if the leader has that by now. Returns whether there was a snapshot
    /// to fetch.
    pub(crate) fn fetch(&mut self, node: u64) -> bool {
        let Some((leader, wanted)) =
            self.raft(node).wanted_snapshot().filter(|(leader, _)| self.is_up(leader.0))
        else {
            return false;
        };
        // A node accepts no offer from beyond its term, and fetches only what it has accepted.
        let term = self.raft(node).term();
        let has_it = |snapshot: &&Snapshot| {
            wanted.index <= snapshot.last().index && snapshot.last().term <= term
        };
        let Some(snapshot) = self.members[&leader].disk.snapshot.as_ref().filter(has_it).cloned()
        else {
            return false;
        };
        self.trace.push(format!("n{node} fetches the snapshot {} from {leader}", snapshot.last()));
        self.members.get_mut(&NodeId(node)).unwrap().fetched = Some(snapshot);
        true
    }

    /// Installs the fetched snapshot, if it is still needed and no save is pending. Returns whether
    /// it was installed.
    pub(crate) fn install(&mut self, node: u64) -> bool {
        let Some(snapshot) = self.take_fetched(node) else { return false };
        self.safety.check_snapshot(&snapshot);
        self.install_unchecked(node, snapshot);
        true
    }

    /// Installs a snapshot from a member that may be malicious.
    pub(crate) fn install_unchecked(&mut self, node: u64, snapshot: Snapshot) {
        let Member { raft, disk, applied, .. } = self.members.get_mut(&NodeId(node)).unwrap();
        let last = snapshot.last();
        disk.snapshot = Some(snapshot.clone());
        disk.replace_log(last, raft.hard_state());
        *applied = snapshot.applied;
        self.trace.push(format!("n{node} installs the snapshot {last}"));
        self.input(node, |raft| {
            let id = raft.install(last, snapshot.membership);
            raft.saved(id);
        });
        self.turn(node);
    }

    fn take_fetched(&mut self, node: u64) -> Option<Snapshot> {
        let Member { raft, fetched, .. } = self.members.get_mut(&NodeId(node)).unwrap();
        fetched.take_if(|snapshot| {
            !raft.is_leader()
                && !raft.has_outstanding_save()
                && raft.needs_snapshot(snapshot.last())
        })
    }

    /// Kills a node during an install, after it has renamed the snapshot but before it has replaced
    /// its log.
    pub(crate) fn crash_installing(&mut self, node: u64) {
        if let Some(snapshot) = self.take_fetched(node) {
            self.members.get_mut(&NodeId(node)).unwrap().disk.snapshot = Some(snapshot);
        }
        self.crash(node);
    }

    /// Simulates a slow disk: from now on, each disk write of the node stays unfinished until
    /// `finish_save`.
    pub(crate) fn hold_saves(&mut self, node: u64) {
        self.members.get_mut(&NodeId(node)).unwrap().holds_saves = true;
    }

    pub(crate) fn stop_holding(&mut self, node: u64) {
        self.members.get_mut(&NodeId(node)).unwrap().holds_saves = false;
        self.finish_save(node);
    }

    /// Completes the node's pending disk write, but does not yet let it send or apply what waited
    /// for that.
    pub(crate) fn finish_save_only(&mut self, node: u64) {
        let save = self
            .members
            .get_mut(&NodeId(node))
            .unwrap()
            .outstanding
            .take()
            .expect("a save is under way");
        self.finish(node, &save);
    }

    pub(crate) fn finish_save(&mut self, node: u64) {
        if let Some(save) = self.members.get_mut(&NodeId(node)).unwrap().outstanding.take() {
            self.finish(node, &save);
            self.release(node);
        }
        self.turn(node);
    }
}

impl Safety {
    fn check(&mut self, node: NodeId, members: &BTreeMap<NodeId, Member>) {
        let raft = &members[&node].raft;
        let term = raft.term();
        if raft.is_leader() {
            let is_new = !self.leaders.contains_key(&term);
            let leader = *self.leaders.entry(term).or_insert(node);
            assert_eq!(leader, node, "two leaders in {term} (Election Safety)");
            if is_new {
                for (index, Committed { term: entry, known_in }) in &self.committed {
                    let held = raft.log().term_at(*index);
                    // Entries in a snapshot were compared when it was taken or installed.
                    let is_in_snapshot = *index < raft.log().base().index;
                    assert!(
                        term <= *known_in || is_in_snapshot || held == Some(*entry),
                        "{raft} lacks {index}/{entry}, committed in {known_in} (Leader \
                         Completeness)"
                    );
                }
            }
        }
        for index in (raft.log().base().index.0.max(1)..=raft.commit_index().0).rev().map(Index) {
            let entry = raft.log().term_at(index).expect("committed entries are in the log");
            let Some(known) = self.committed.get(&index).copied() else {
                self.committed.insert(index, Committed { term: entry, known_in: term });
                continue;
            };
            assert_eq!(
                known.term, entry,
                "{raft} committed {index}/{entry}, another node {index}/{} (State Machine Safety)",
                known.term
            );
            if known.known_in <= term {
                if index.0 + 8 < raft.commit_index().0 {
                    break; // what is below was checked when it was committed
                }
            } else {
                self.committed.insert(index, Committed { term: entry, known_in: term });
            }
        }
        for other in members.values().filter(|other| other.raft.id() != node) {
            check_log_matching(raft.log(), other.raft.log());
        }
    }

    fn check_snapshot(&mut self, snapshot: &Snapshot) {
        self.installs += 1;
        assert_eq!(snapshot.applied.len() as u64, snapshot.last().index.0, "a snapshot with gaps");
        for entry in &snapshot.applied {
            let committed = self.committed[&entry.index].term;
            assert_eq!(
                committed,
                entry.term,
                "the snapshot {} holds {entry}, which was not committed",
                snapshot.last()
            );
        }
    }

    fn check_read(&mut self, read: ReadId, index: Index) {
        self.reads_served += 1;
        if let Some(floor) = self.read_floors.get(&read) {
            assert!(
                *floor <= index,
                "r{} may be served at {index}, but {floor} was committed when it was asked",
                read.0
            );
        }
    }
}

/// Checks Log Matching: if two logs have an entry with the same index and term, all earlier entries
/// must be equal.
fn check_log_matching(one: &LogPositions, other: &LogPositions) {
    let last = one.last_index().min(other.last_index());
    let mut matched = false;
    let first = one.base().index.max(other.base().index).max(Index(1));
    for index in (first.0..=last.0).rev().map(Index) {
        let agrees = one.term_at(index) == other.term_at(index);
        assert!(
            agrees || !matched,
            "logs agree above {index} and not there: {:?}, {:?} (Log Matching)",
            one.meta(index),
            other.meta(index)
        );
        matched = agrees;
    }
}

/// Describes a node for traces, as in `n2 follower i7/t3 of n1, t3, commit i6`.
pub(crate) fn notation(raft: &Raft) -> String {
    let mut text = raft.to_string();
    match raft.leader() {
        Some(leader) if leader != raft.id() => write!(text, " of {leader}").unwrap(),
        _ => {}
    }
    write!(text, ", {}, commit {}", raft.term(), raft.commit_index()).unwrap();
    text
}

fn save_notation(save: &Save) -> String {
    let mut text = save.hard_state.term.to_string();
    if let Some(vote) = save.hard_state.voted_for {
        write!(text, ", vote for {vote}").unwrap();
    }
    match save.entries.as_slice() {
        [] => {}
        [one] => write!(text, ", {}", one.id()).unwrap(),
        [first, .., last] => write!(text, ", {} .. {}", first.id(), last.id()).unwrap(),
    }
    text
}
