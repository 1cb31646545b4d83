//! One member of a cluster: its state, inputs and outputs.

use alloc::vec::Vec;
use core::fmt;

use crate::coverage::CoverageMarks;
use crate::cut::Cut;
use crate::entry::EntryMeta;
use crate::in_memory::InMemory;
use crate::log::LogPositions;
use crate::membership::{Membership, Replaced};
use crate::message::{Append, AppendOutcome, Message};
use crate::pending_reads::ReadResults;
use crate::progress::Progress;
use crate::ready::{Ready, Released, Save, SaveId, Saves};
use crate::role::{ElectionReason, Follower, Role, RoleName, Timer};
use crate::timeouts::Timeouts;
use crate::types::{EntryId, HardState, Incarnation, Index, NodeId, Term};

/// Settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// A random number that identifies this start of the process.
    pub incarnation: Incarnation,
    /// The seed of the random election timeouts.
    pub seed: u64,
    /// Shortest election timeout. Each timeout is random, from this to just below twice as much.
    /// [`Raft::set_timeouts`] can raise it.
    pub election_ticks: u32,
    /// Interval of heartbeats.
    pub heartbeat_ticks: u32,
    /// The maximum encoded length of the entries in one append. A larger entry is sent alone.
    pub append_bytes_max: usize,
    /// The maximum number of unacknowledged appends to one follower.
    pub inflight_appends_max: usize,
    /// The maximum encoded length of the unacknowledged entries sent to one follower.
    pub inflight_bytes_max: usize,
    /// The maximum encoded length of a leader's uncommitted entries. Above it proposals fail with
    /// `Busy`.
    pub uncommitted_bytes_max: usize,
    /// The maximum encoded length of the entries that wait for their disk write to begin. Above it
    /// a leader refuses proposals with `Busy`, and a follower ignores appends.
    pub unsaved_bytes_max: usize,
}

/// The state read from disk at the start, all of it synced.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The current term and vote.
    pub hard_state: HardState,
    /// The last index that is known to be committed. Later entries may be, too.
    pub commit_index: Index,
    /// The last entry in the state machine: that of the loaded snapshot, or 0. At least
    /// `snapshot.index`.
    pub applied_index: Index,
    /// The last entry that the newest snapshot covers; index 0 of term 0 if there is none.
    pub snapshot: EntryId,
    /// The entry just before the first of `entries`. It may be older than the snapshot's last
    /// entry, since some covered entries are kept for slow followers, but never newer.
    pub base: EntryId,
    /// The entries of the log, which are consecutive after `base`.
    pub entries: Vec<EntryMeta>,
    /// The membership as of `applied_index`. Later ones follow with [`Raft::membership_appended`].
    pub membership: Membership,
}

/// One member of a cluster. The [crate documentation](crate) shows the order of calls.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) timeouts: Timeouts,
    /// The last term for which this node stopped asking for pre-votes to let a rival go first. It
    /// does so only once per term.
    pub(crate) yielded_term: Term,
    pub(crate) rng: fastrand::Rng,
    pub(crate) hard_state: HardState,
    pub(crate) log: LogPositions,
    pub(crate) in_memory: InMemory,
    /// The newest membership in the log, committed or not.
    pub(crate) membership: Membership,
    /// The index of the entry that holds `membership`, or the applied index with which it was
    /// loaded.
    pub(crate) membership_index: Index,
    pub(crate) replaced: Replaced,
    /// The highest index that this process has acknowledged to the leader of the current term.
    pub(crate) acknowledged_index: Index,
    /// The last entry that the log had before it was damaged, until the log has caught up again.
    pub(crate) floor: Option<EntryId>,
    /// What the node knows of its peers' logs, while its own may lack entries that were cut off.
    pub(crate) cut: Option<Cut>,
    /// Whether the node has helped to elect a log that may lack such entries.
    pub(crate) has_elected_unverified: bool,
    /// Whether elections need every vote, not a majority.
    pub(crate) every_vote: bool,
    /// Whether the disk is full. Then others should stand for election first, and the leader is
    /// told.
    pub(crate) disk_full: bool,
    /// Whether the disk is stalled: see [`Raft::set_disk_stalled`].
    pub(crate) disk_stalled: bool,
    /// Whether this node delays its own campaigns, so that it is elected only if no other node can
    /// win.
    pub(crate) avoids_leading: bool,
    /// The voters to which a leader would hand over, the best first.
    pub(crate) successors: Vec<NodeId>,
    pub(crate) commit_index: Index,
    /// The committed entry for which the cluster has another one. Then the node is halted.
    pub(crate) contradicted_at: Option<Index>,
    /// The last entry given to the caller to apply.
    pub(crate) handed_out: Index,
    pub(crate) applied_index: Index,
    /// The last entry that the newest snapshot covers. Offered to followers that need compacted
    /// entries.
    pub(crate) snapshot: EntryId,
    pub(crate) role: Role,
    pub(crate) saves: Saves,
    /// Whether the caller has asked for no save for now, with [`Raft::postpone_saves`].
    pub(crate) postpones_saves: bool,
    /// Whether a leader sends only entries that are in a save: see [`Raft::postpone_appends`].
    pub(crate) postpones_appends: bool,
    /// The messages for the next `take_ready`, with their receivers.
    pub(crate) outbox: Vec<(NodeId, Message)>,
    /// The counter that numbers the messages with which this process confirms reads: rounds of
    /// heartbeats as a leader, and `ReadIndex` requests as a follower.
    pub(crate) read_rounds: u64,
    pub(crate) read_results: ReadResults,
    pub(crate) coverage: CoverageMarks,
}

impl Raft {
    /// Creates a node that has just started: a follower without a known leader.
    ///
    /// # Panics
    /// If `heartbeat_ticks` is not between 0 and `election_ticks`, or if the term, snapshot,
    /// applied index and log in `recovered` contradict each other.
    pub fn new(config: Config, recovered: Recovered) -> Raft {
        let Recovered {
            hard_state,
            commit_index,
            applied_index,
            snapshot,
            base,
            entries,
            membership,
        } = recovered;
        assert!(
            0 < config.heartbeat_ticks && config.heartbeat_ticks < config.election_ticks,
            "heartbeats must be faster than elections"
        );
        let log = LogPositions::recovered(base, entries);
        assert!(
            log.last().term <= hard_state.term,
            "the log ends with {}, ahead of {}",
            log.last(),
            hard_state.term
        );
        assert!(
            applied_index <= log.last_index(),
            "applied to {applied_index}, but the log ends with {}",
            log.last()
        );
        assert!(
            base.index <= snapshot.index,
            "the log begins after {base}, beyond the snapshot {snapshot}"
        );
        assert!(
            snapshot.index <= applied_index,
            "applied to {applied_index}, but the snapshot is {snapshot}"
        );
        assert!(
            log.holds(snapshot),
            "the log from {base} to {} does not hold the snapshot's {snapshot}",
            log.last()
        );
        let timer = Timer::default();
        let mut raft = Raft {
            rng: fastrand::Rng::with_seed(config.seed),
            timeouts: Timeouts::new(config.election_ticks),
            yielded_term: Term(0),
            config,
            hard_state,
            commit_index: commit_index.min(log.last_index()).max(applied_index),
            contradicted_at: None,
            handed_out: applied_index,
            applied_index,
            snapshot,
            log,
            in_memory: InMemory::default(),
            postpones_saves: false,
            postpones_appends: false,
            membership,
            membership_index: applied_index,
            replaced: Replaced::default(),
            acknowledged_index: Index(0),
            floor: None,
            cut: None,
            has_elected_unverified: false,
            every_vote: false,
            disk_full: false,
            disk_stalled: false,
            avoids_leading: false,
            successors: Vec::new(),
            role: Role::Follower(Follower::new(None, timer)),
            saves: Saves::recovered(hard_state),
            outbox: Vec::new(),
            read_rounds: 0,
            read_results: ReadResults::default(),
            coverage: CoverageMarks::default(),
        };
        let timer = raft.normal_timer();
        *raft.role.timer_mut().expect("a node starts as follower") = timer;
        raft
    }

    /// Advances time by one tick, or by more after a pause. Only a small part of a pause counts as
    /// silence of other nodes, because it was this node that did not listen.
    pub fn tick(&mut self, ticks: u32) {
        if self.is_leader() {
            self.tick_leader(ticks);
            return;
        }
        let ticks = ticks.min(self.config.heartbeat_ticks);
        if let Role::Follower(Follower { leader: Some(leader), reads, .. }) = &mut self.role {
            let overdue = reads.tick(ticks, self.timeouts.of_peer(*leader).save_ticks);
            self.read_results.failed.extend(overdue);
        }
        self.tick_cut(ticks);
        self.tick_timer(ticks);
    }

    /// Handles a message from another node. This cannot fail: stale, repeated and invalid messages
    /// are ignored.
    pub fn step(&mut self, from: NodeId, message: Message) {
        if from == self.config.id || !message.is_within_limits() || self.contradicted_at.is_some() {
            return;
        }
        if let Message::PreVote { term, .. } | Message::RequestVote { term, .. } = message
            && self.hard_state.term < term
            && self.leader() == Some(from)
        {
            // It has stepped down, so nothing that it sends may hold back an election any more.
            self.become_follower(self.hard_state.term, None);
        }
        if self.ignores(&message) {
            return self.coverage.mark("a vote is refused while a leader is alive");
        }
        match message.term() {
            Some(term) if term < self.hard_state.term => return self.answer_stale(from, message),
            Some(term) if self.hard_state.term < term => self.become_follower(term, None),
            _ => {}
        }
        // From here on the terms are equal.
        match message {
            Message::PreVote { term, last_log_index, last_log_term } => {
                self.handle_pre_vote(
                    from,
                    term,
                    EntryId { index: last_log_index, term: last_log_term },
                );
            }
            Message::PreVoteReply { term, vote_granted } => {
                self.handle_pre_vote_reply(from, term, vote_granted)
            }
            Message::RequestVote { term, last_log_index, last_log_term, transfer: _ } => {
                self.handle_request_vote(
                    from,
                    term,
                    EntryId { index: last_log_index, term: last_log_term },
                );
            }
            Message::RequestVoteReply { vote_granted, .. } => {
                self.handle_request_vote_reply(from, vote_granted)
            }
            Message::Append { prev_log_index, prev_log_term, leader_commit, entries, .. } => {
                let prev = EntryId { index: prev_log_index, term: prev_log_term };
                self.handle_append(from, Append { prev, leader_commit, entries });
            }
            Message::InstallSnapshot { last_included, .. } => {
                self.handle_install_snapshot(from, last_included)
            }
            Message::AppendReply { outcome, .. } => self.handle_append_reply(from, outcome),
            Message::Heartbeat { leader_commit, read_tag, .. } => {
                self.handle_heartbeat(from, leader_commit, read_tag)
            }
            Message::HeartbeatReply { read_tag, disk_full, .. } => {
                self.handle_heartbeat_reply(from, read_tag, disk_full)
            }
            Message::ReadIndex { tag, .. } => self.handle_read_index(from, tag),
            Message::ReadIndexReply { tag, index, .. } => {
                self.handle_read_index_reply(from, tag, index)
            }
            Message::TimeoutNow { .. } => self.handle_timeout_now(from),
        }
    }

    /// Whether `message` is a vote request that must be ignored. While a leader is alive, a vote
    /// request must not even raise our term. Otherwise a node that returns after a network fault
    /// would end a working leadership (dissertation 4.2.3). A transfer is requested by the leader
    /// itself.
    fn ignores(&self, message: &Message) -> bool {
        matches!(message, Message::PreVote { .. } | Message::RequestVote { transfer: false, .. })
            && self.has_live_leader()
    }

    /// Answers a request of an older term with the current one, so that its sender steps down.
    /// Ignores stale replies.
    fn answer_stale(&mut self, from: NodeId, message: Message) {
        let term = self.hard_state.term;
        if matches!(message, Message::Append { .. } | Message::Heartbeat { .. }) {
            self.coverage.mark("a deposed leader learns of the newer term");
        }
        match message {
            Message::RequestVote { .. } => {
                self.promise(from, Message::RequestVoteReply { term, vote_granted: false })
            }
            Message::Append { prev_log_index, prev_log_term, .. } => {
                let rejection =
                    self.rejection(EntryId { index: prev_log_index, term: prev_log_term });
                self.promise(from, rejection);
            }
            Message::InstallSnapshot { last_included, .. } => {
                self.promise(from, self.rejection(last_included))
            }
            // Do not repeat the tag: this reply confirms nothing.
            Message::Heartbeat { .. } => self.answer_heartbeat(from, None),
            _ => {}
        }
    }

    /// Whether the node has output for its caller, such as messages, data to save or committed
    /// entries, which `take_ready` or `take_released` would return.
    pub fn has_ready(&self) -> bool {
        !self.outbox.is_empty()
            || self.is_save_due()
            || self.has_leader_messages()
            || self.can_start_reads()
            || self.saves.has_released()
            || self.handed_out < self.commit_index
            || !self.read_results.confirmed.is_empty()
            || !self.read_results.failed.is_empty()
    }

    /// Returns the messages to send at once and the data to save. Each iteration of the caller's
    /// event loop calls this first, and `take_released` afterwards.
    pub fn take_ready(&mut self) -> Ready {
        self.push_leader_messages();
        let question = self.ask_for_read_index();
        self.outbox.extend(question);
        let save = if self.is_save_due() {
            Some(Save {
                id: self.saves.issue(self.hard_state),
                hard_state: self.hard_state,
                commit_index: self.commit_index,
                entries: self.log.start_save(),
            })
        } else {
            None
        };
        Ready { appends: core::mem::take(&mut self.outbox), save }
    }

    /// Sets whether `take_ready` holds back the next save, for example because the disk is busy.
    /// Like a slow disk, that only delays what relies on the save.
    pub fn postpone_saves(&mut self, postpones_saves: bool) {
        self.postpones_saves = postpones_saves;
    }

    /// Sets whether a leader holds back the entries whose save has not begun. They then reach each
    /// follower together, and share one sync there, too.
    pub fn postpone_appends(&mut self, postpones_appends: bool) {
        self.postpones_appends = postpones_appends;
    }

    /// Whether there is something to save, and no save is running.
    pub fn wants_save(&self) -> bool {
        self.is_dirty() && !self.saves.is_outstanding()
    }

    /// Whether the current term or vote is not on disk yet.
    pub fn has_unsaved_vote(&self) -> bool {
        self.saves.saved_hard_state() != self.hard_state
    }

    fn is_save_due(&self) -> bool {
        self.wants_save() && !self.postpones_saves
    }

    /// Reports that the save `id` is on disk. Now this node's own vote and entries count.
    ///
    /// # Panics
    /// If that is not the outstanding save.
    pub fn saved(&mut self, id: SaveId) {
        self.saves.finish(id);
        self.log.finish_save();
        self.check_floor();
        self.check_cut();
        self.count_own_vote();
        self.advance_commit();
    }

    /// Returns the messages, committed entries and reads that no longer wait for the disk. Each
    /// iteration of the caller's event loop calls this after `take_ready`.
    pub fn take_released(&mut self) -> Released {
        let promises = self.saves.take_released(self.hard_state.term, self.log.stable_index());
        let first = self.handed_out.next();
        let last = self.commit_index;
        let committed = (first <= last).then_some((first, last));
        self.handed_out = self.handed_out.max(last);
        let ReadResults { confirmed, failed } = core::mem::take(&mut self.read_results);
        Released { promises, committed, reads: confirmed, reads_failed: failed }
    }

    /// Reports that the state machine has applied everything up to `index`.
    ///
    /// # Panics
    /// If `index` is below an earlier one, or beyond what [`Raft::take_released`] has returned.
    pub fn applied(&mut self, index: Index) {
        assert!(self.applied_index <= index, "applied {index} after {}", self.applied_index);
        assert!(
            index <= self.handed_out,
            "applied {index}, but only {} was handed out",
            self.handed_out
        );
        self.applied_index = index;
        self.step_down_if_removed();
    }

    /// Queues a message, such as a vote or an acknowledgement, that may be sent only when the
    /// current term, vote and log are on disk.
    pub(crate) fn promise(&mut self, to: NodeId, message: Message) {
        if let Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } =
            &message
        {
            assert!(
                *match_index <= self.log.last_index(),
                "about to vouch for {match_index}, the log ends at {}",
                self.log.last()
            );
        }
        self.saves.promise(self.is_dirty(), to, message);
    }

    /// Whether the caller was asked to write data to disk, and has not yet reported its completion
    /// with [`Raft::saved`].
    pub fn has_outstanding_save(&self) -> bool {
        self.saves.is_outstanding()
    }

    /// Whether the term, vote or log have changes that the caller was not yet asked to write to
    /// disk.
    pub(crate) fn is_dirty(&self) -> bool {
        self.saves.is_unsaved(self.hard_state) || self.log.has_unsaved()
    }

    /// Moves the names of the rare code paths taken since the last call to `out`, for the coverage
    /// reports of random tests.
    pub fn take_coverage(&mut self, out: &mut Vec<&'static str>) {
        self.coverage.take(out);
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the current term and vote. The caller writes them to disk with the new, empty log
    /// when it installs a snapshot.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the vote in the current term.
    pub fn voted_for(&self) -> Option<NodeId> {
        self.hard_state.voted_for
    }

    /// Returns the current role.
    pub fn role(&self) -> RoleName {
        self.role.name()
    }

    /// Returns why this node stands for election, if it does.
    pub fn election_reason(&self) -> Option<ElectionReason> {
        match &self.role {
            Role::PreCandidate(tally) | Role::Candidate(tally) => Some(tally.reason),
            Role::Follower(_) | Role::Leader(_) => None,
        }
    }

    /// Whether this node is the leader, as far as it knows.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the encoded length of the uncommitted entries that this leader has proposed.
    pub fn uncommitted_bytes(&self) -> usize {
        if let Role::Leader(leader) = &self.role { leader.uncommitted_bytes } else { 0 }
    }

    /// Returns the leader of this term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Leader(_) => Some(self.config.id),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the last entry known to be committed.
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// Returns the last entry that the state machine has applied.
    pub fn applied_index(&self) -> Index {
        self.applied_index
    }

    /// Returns the last entry that the newest snapshot covers; index 0 of term 0 if there is none.
    pub fn snapshot(&self) -> EntryId {
        self.snapshot
    }

    /// Returns the log, without payloads.
    pub fn log(&self) -> &LogPositions {
        &self.log
    }

    /// Returns the members of the cluster: those of the newest membership in the log.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the index of the entry that holds the current membership. For a membership that was
    /// loaded at the start or with a snapshot, it is the applied index of that time.
    pub fn membership_index(&self) -> Index {
        self.membership_index
    }

    /// Whether this node leads and has committed an entry of its own term. Then it knows all
    /// committed entries.
    pub fn own_term_committed(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.noop_index <= self.commit_index)
    }

    /// Returns what a leader knows of each other member. Empty on other nodes.
    pub fn progress(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        let progress = match &self.role {
            Role::Leader(leader) => Some(&leader.progress),
            _ => None,
        };
        progress.into_iter().flatten().map(|(peer, progress)| (*peer, progress))
    }
}

/// Formats a node in the notation of logs, scripts and dumps: `n2 follower i7/t3`, with the last
/// entry.
impl fmt::Display for Raft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.config.id, self.role.name(), self.log.last())
    }
}
