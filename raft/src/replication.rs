//! Replication: appends, acknowledgements and commit (Raft 5.3, 5.4.2).

use alloc::vec::Vec;

use crate::entry::{ENTRY_HEADER_LEN, EntryKind, EntryMeta};
use crate::in_memory::InMemory;
use crate::limits::{GAPS_PER_TIMEOUT, STALLED_ELECTION_TIMEOUTS};
use crate::log::LogPositions;
use crate::message::{Append, AppendOutcome, Message, ReadTag};
use crate::progress::{NextMessage, Progress, WindowMax};
use crate::raft::{Config, Raft};
use crate::role::{Leader, Role};
use crate::timeouts::Timeout;
use crate::types::{EntryId, Index, NodeId, Term};

/// Why a proposal was refused. Nothing was appended, so it can safely be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// This node does not lead.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many bytes are not committed or not saved yet, or leadership is being transferred.
    Busy,
}

/// The voters from which [`Raft::is_majority`] may form a majority.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voters {
    /// The leader always counts towards the majority, together with the followers that meet the
    /// caller's condition.
    All,
    /// Only the followers that meet the caller's condition count towards the majority, and the
    /// leader does not.
    Followers,
}

impl Raft {
    /// Appends a command with a payload of this length to the leader's log. The command is
    /// committed when [`Released::committed`](crate::Released::committed) has an entry with the
    /// same index *and* term: another leader may have replaced it.
    ///
    /// # Errors
    /// `NotLeader`, or `Busy` during a leadership transfer and while too many bytes are uncommitted
    /// or unsaved.
    pub fn propose(&mut self, payload_len: u32) -> Result<EntryId, ProposeError> {
        self.may_propose(payload_len)?;
        let meta = EntryMeta {
            index: self.log.last_index().next(),
            term: self.hard_state.term,
            payload_len,
            kind: EntryKind::Command,
        };
        self.append_own(meta);
        Ok(meta.id())
    }

    /// Checks that this leader accepts an entry with a payload of this length now.
    pub(crate) fn may_propose(&self, payload_len: u32) -> Result<(), ProposeError> {
        let Role::Leader(leader) = &self.role else {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        };
        let encoded_len = ENTRY_HEADER_LEN + payload_len as usize;
        // A single entry of any size is always accepted, otherwise it never could be. During a
        // save, new entries wait for the next one, whose length is limited.
        let is_uncommitted = leader.uncommitted_bytes > 0
            && self.config.uncommitted_bytes_max < leader.uncommitted_bytes + encoded_len;
        let is_unsaved = self.log.has_unsaved()
            && self.config.unsaved_bytes_max < self.log.unsaved_bytes() + encoded_len;
        if is_uncommitted || is_unsaved || leader.transfer.is_some() {
            Err(ProposeError::Busy)
        } else {
            Ok(())
        }
    }

    /// Reports that the connection for entries to `peer` broke, so everything in flight is lost.
    /// The leader probes again.
    pub fn peer_unreachable(&mut self, peer: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            progress.unreachable(self.log.base().index);
        }
    }

    /// Makes a leader send heartbeats now, not with a later tick. Call it when a peer is connected
    /// again: it may not know the leader.
    pub fn send_heartbeats(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.heartbeat_due = true;
        }
    }

    /// Reports that part of a long message from `peer` has arrived. So its process is alive,
    /// although heartbeats and replies may wait behind the rest. This only affects timers.
    pub fn part_arrived(&mut self, peer: NodeId) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(peer) => follower.timer.ticks = 0,
            Role::Leader(Leader { progress, now, .. }) => {
                if let Some(progress) = progress.get_mut(&peer) {
                    progress.heard(*now);
                }
            }
            _ => {}
        }
    }

    /// Reports that `peer` has received part of a long message from this node. Only a leader's
    /// timers count that. A follower learns nothing from it: the peer would also read if it had
    /// stepped down.
    pub fn part_delivered(&mut self, peer: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            progress.heard(leader.now);
            progress.last_progress = leader.now;
        }
    }

    /// Whether `peer` has lost entries that it had acknowledged to this leader. `term` and `last`
    /// are the term and the last log entry with which the peer has restarted.
    pub fn has_lost_entries(&self, peer: NodeId, term: Term, last: EntryId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let Some(matched) = leader.progress.get(&peer).map(Progress::match_index) else {
            return false;
        };
        let matched_term = self.log.term_at(matched).unwrap_or(Term(0)); // unknown if compacted
        // A later leader may have replaced its entries, but not without telling it the later term.
        term <= self.hard_state.term && (last.index < matched || last.term < matched_term)
    }

    pub(crate) fn append_own(&mut self, meta: EntryMeta) {
        let Role::Leader(leader) = &mut self.role else { panic!("only a leader creates entries") };
        assert_eq!(meta.term, self.hard_state.term, "{} is not of the leader's term", meta.id());
        leader.uncommitted_bytes += meta.encoded_len();
        self.log.append(meta);
    }

    /// Whether a majority of disks has free space, as far as this leader knows. Otherwise nothing
    /// can be committed.
    pub fn majority_has_space(&self) -> bool {
        let voters = if self.disk_full { Voters::Followers } else { Voters::All };
        self.is_majority(voters, Progress::could_lead)
    }

    /// Whether replication makes progress: within the last election timeout, each node of some
    /// majority either had this leader's whole log or received more of it.
    pub fn majority_keeps_up(&self) -> bool {
        self.majority_has_advanced_within(1)
    }

    /// Whether this leader can expect to commit a new entry soon. That needs a majority of nodes
    /// that get the newest entries, that were heard within the last `ticks`, and whose logs lag by
    /// less time than `timeouts` times their own timeout.
    pub fn commits_promptly(&self, ticks: u64, timeouts: u64) -> bool {
        let now = self.led_ticks();
        self.is_majority(self.saving_voters(), |peer, timeout| {
            self.gets_newest(peer)
                && now - peer.last_heard < ticks
                && now - peer.round_since() < timeouts * u64::from(timeout.save_ticks)
        })
    }

    fn majority_has_advanced_within(&self, timeouts: u64) -> bool {
        let now = self.led_ticks();
        self.is_majority(self.saving_voters(), |peer, timeout| {
            now - peer.last_progress < timeouts * u64::from(timeout.save_ticks)
        })
    }

    /// Returns the voters on which a commit can rely, as far as this node's own disk decides that.
    fn saving_voters(&self) -> Voters {
        if self.disk_stalled { Voters::Followers } else { Voters::All }
    }

    /// Notes what a follower has said about its disk. A stalled one is no reason to step down,
    /// because any other leader would wait for it, too.
    pub(crate) fn follower_reported(&mut self, from: NodeId, disk_stalled: bool) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&from)
        {
            progress.disk_stalled = disk_stalled;
            if disk_stalled {
                progress.last_progress = leader.now;
            }
        }
    }

    /// Returns the last entry that a leader may send now. Its first entries go with its probes.
    fn sendable_index(&self) -> Index {
        if self.postpones_appends && self.own_term_committed() {
            self.log.first_unsaved().prev()
        } else {
            self.log.last_index()
        }
    }

    /// Whether this leader has heard a majority within the last `ticks`. Time in which its own
    /// process was stalled counts, too.
    pub fn has_heard_majority_within(&self, ticks: u32) -> bool {
        let now = self.led_ticks();
        self.is_majority(Voters::All, |peer, _| now - peer.last_heard < u64::from(ticks))
    }

    /// Whether this node leads, and the followers for which `holds` is true form a majority.
    /// `voters` says whether the leader counts, too. `holds` gets a follower's progress and its
    /// timeout.
    pub(crate) fn is_majority(
        &self,
        voters: Voters,
        holds: impl Fn(&Progress, Timeout) -> bool,
    ) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.membership.is_quorum(|voter| match leader.progress.get(&voter) {
            Some(peer) => holds(peer, self.timeouts.of_peer(voter)),
            None => voter == self.config.id && voters == Voters::All,
        })
    }

    /// Advances a leader's clock, schedules its heartbeats, and makes it step down if it has lost
    /// its majority. After a pause it asks its followers first: they could not answer heartbeats
    /// that it did not send, and often they were stalled, too.
    pub(crate) fn tick_leader(&mut self, ticks: u32) {
        let listened_ticks =
            ticks.min(self.timeouts.of_majority().silence_ticks.div_ceil(GAPS_PER_TIMEOUT));
        let sendable = self.sendable_index();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.now += u64::from(ticks);
        leader.reads.quickest.clear();
        let last = self.log.last_index();
        for (id, peer) in &mut leader.progress {
            peer.silent_ticks = peer.silent_ticks.saturating_add(listened_ticks);
            let timeout = self.timeouts.of_peer(*id);
            // With a stalled disk this leader needs more followers, and holds entries back. One
            // that has all the rest, or has only just returned, is no reason to step down.
            let is_excused = sendable <= peer.match_index() || !peer.is_heard(timeout);
            if peer.match_index() == last || self.disk_stalled && is_excused {
                peer.last_progress = leader.now;
            }
            peer.check_catch_up(last, leader.now, timeout.save_ticks.into());
        }
        if !self.is_majority(Voters::All, Progress::is_heard) {
            self.coverage.mark("a leader that no majority answers steps down");
            self.become_follower(self.hard_state.term, None);
            // If its followers were only slow, they now wait long for it, until it asks for votes.
            self.role.timer_mut().expect("a follower has one").is_prompt = true;
            return;
        }
        // Heartbeats may arrive where entries do not. Then nothing can be committed while this node
        // leads, but another leader might succeed.
        if !self.majority_has_advanced_within(STALLED_ELECTION_TIMEOUTS)
            && self.is_majority(Voters::Followers, Progress::could_lead)
        {
            self.become_follower(self.hard_state.term, None);
            self.stand_after_others();
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if u64::from(self.config.heartbeat_ticks) <= leader.now - leader.heartbeat_at {
            leader.heartbeat_at = leader.now;
            leader.heartbeat_due = true;
        }
        let heartbeat_due = leader.heartbeat_due;
        // The next append tells followers of a new commit index. If there was none for a tick, a
        // heartbeat does, once the entries are applied. Until then their clients have no replies,
        // so the next append is still to come.
        if self.applied_index() == self.commit_index {
            self.tell_commit_index();
        }
        self.tick_transfer(heartbeat_due);
    }

    /// Makes a leader send its commit index now to the followers that lack it, not with the next
    /// append or tick.
    pub fn tell_commit_index(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let commit_index = self.commit_index;
        leader.commit_update_due = leader
            .progress
            .values()
            .any(|peer| peer.commit_sent < commit_index.min(peer.match_index()));
    }

    /// Whether the leader has anything to send now.
    pub(crate) fn has_leader_messages(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let max = window_max(&self.config);
        let is_sendable = |progress: &Progress| {
            progress.sending_from(&self.in_memory, self.sendable_index(), max)
                != NextMessage::Nothing
        };
        leader.heartbeat_due
            || leader.commit_update_due
            || leader.progress.values().any(is_sendable)
            || self.timeout_now().is_some()
    }

    /// Queues all messages that a leader has to send now: first heartbeats, which also confirm
    /// reads and announce commits, and then appends.
    pub(crate) fn push_leader_messages(&mut self) {
        let is_new_round = self.start_read_round();
        let sendable = self.sendable_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let term = self.hard_state.term;
        let commit_index = self.commit_index;
        let tag = leader
            .reads
            .newest_round()
            .map(|round| ReadTag { incarnation: self.config.incarnation, round });
        for (peer, progress) in &mut leader.progress {
            let is_voter = self.membership.voters.contains(peer);
            let committed_there = commit_index.min(progress.match_index());
            // A follower that has asked for the round needs the commit index, too.
            let has_new_commit = (leader.commit_update_due || is_new_round && is_voter)
                && progress.commit_sent < committed_there;
            progress.repeat_due |= leader.heartbeat_due;
            if leader.heartbeat_due
                || has_new_commit
                || (is_new_round && is_voter && leader.reads.asks(*peer))
            {
                let read_tag = tag.filter(|_| is_voter);
                self.outbox.push((
                    *peer,
                    Message::Heartbeat { term, leader_commit: commit_index, read_tag },
                ));
                progress.commit_sent = progress.commit_sent.max(committed_there);
            }
            let max = window_max(&self.config);
            if progress.sending(self.log.last_index(), max) == NextMessage::Offer {
                self.outbox
                    .push((*peer, Message::InstallSnapshot { term, last_included: self.snapshot }));
                progress.offered();
            }
            while let Some((prev, entries)) =
                next_append(progress, &self.log, sendable, &self.in_memory, &self.config, max)
            {
                let last = Index(prev.index.0 + entries.len() as u64);
                progress.commit_sent = progress.commit_sent.max(commit_index.min(last));
                let prev_log_index = prev.index;
                let prev_log_term = prev.term;
                self.outbox.push((
                    *peer,
                    Message::Append {
                        term,
                        prev_log_index,
                        prev_log_term,
                        leader_commit: commit_index,
                        entries,
                    },
                ));
            }
        }
        leader.heartbeat_due = false;
        leader.commit_update_due = false;
        self.push_timeout_now();
        self.confirm_reads();
    }

    pub(crate) fn handle_append(&mut self, from: NodeId, append: Append) {
        let term = self.hard_state.term;
        if !is_well_formed(&append, term) || !self.follow(from) {
            return;
        }
        let commit_index = self.commit_index;
        let resent = append.entries.iter().map(EntryMeta::id);
        let mut named =
            [append.prev].into_iter().chain(resent.take_while(|id| id.index <= commit_index));
        if named.any(|entry| self.is_contradicted_by(entry, append.leader_commit)) {
            return;
        }
        let bytes: usize = append.entries.iter().map(EntryMeta::encoded_len).sum();
        if self.log.has_unsaved()
            && self.config.unsaved_bytes_max < self.log.unsaved_bytes() + bytes
        {
            return; // the disk is slow; the leader repeats unacknowledged entries
        }
        let Append { prev, leader_commit, entries } = append;
        let matched_index = Index(prev.index.0 + entries.len() as u64);
        let base = self.log.base();
        if base.index <= prev.index && self.log.term_at(prev.index) != Some(prev.term) {
            self.promise(from, self.rejection(prev));
            return;
        }
        // Entries below the base are committed, so the leader has the same. An entry with the same
        // index and term is the same entry. An append with only such entries must not shorten the
        // log, since it may be an old one.
        let first_new = entries.iter().position(|entry| {
            base.index <= entry.index && self.log.term_at(entry.index) != Some(entry.term)
        });
        if let Some(first) = first_new {
            let conflict = entries[first].index;
            if conflict <= self.log.last_index() {
                // A leader never replaces entries that it has appended in its term or confirmed in
                // our log (Leader Append-Only, Raft 5.3), and we may have acknowledged them in this
                // very turn. Ignore a peer that tries.
                if self.log.last().term == term || conflict <= self.acknowledged_index {
                    return;
                }
                if self.log.term_at(conflict) != Some(self.log.last().term) {
                    self.coverage.mark("entries of two terms are truncated at once");
                }
                if self.saves.is_outstanding() && conflict < self.log.first_unsaved() {
                    self.coverage.mark("entries are truncated during their save");
                }
                self.log.truncate(conflict);
                self.membership_truncated(conflict);
            }
            for entry in &entries[first..] {
                self.log.append(*entry);
            }
        } else if !entries.is_empty() && matched_index < self.log.last_index() {
            self.coverage.mark("a late append does not truncate the log");
        }
        self.commit_to(leader_commit.min(matched_index));
        self.acknowledged_index = self.acknowledged_index.max(matched_index);
        let outcome = AppendOutcome::Accepted { match_index: matched_index.max(base.index) };
        self.promise(from, Message::AppendReply { term, outcome });
    }

    /// Returns the rejection of an append whose previous entry, `prev`, is not in this log.
    pub(crate) fn rejection(&self, prev: EntryId) -> Message {
        // The base is committed, so the logs agree there at the latest.
        let hint = self.log.last_at_or_before(prev.index, prev.term).unwrap_or(self.log.base());
        let outcome = AppendOutcome::Rejected {
            prev_log_index: prev.index,
            hint_index: hint.index,
            hint_term: hint.term,
        };
        Message::AppendReply { term: self.hard_state.term, outcome }
    }

    pub(crate) fn handle_append_reply(&mut self, from: NodeId, outcome: AppendOutcome) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.heard(leader.now);
        match outcome {
            AppendOutcome::Accepted { match_index } if match_index <= self.log.last_index() => {
                if progress.match_index() < match_index {
                    progress.last_progress = leader.now;
                }
                progress.accepted(match_index, self.log.base().index);
                self.advance_commit();
            }
            AppendOutcome::Rejected { prev_log_index, hint_index, hint_term }
                if progress.is_fresh_rejection(prev_log_index) =>
            {
                // Above this the logs have no entry in common: the follower has none with a lower
                // term there, and we have none of its term.
                let guess = self.log.last_at_or_before(hint_index, hint_term);
                if guess.is_some_and(|guess| {
                    self.log.term_at(prev_log_index).is_some_and(|term| guess.term < term)
                }) {
                    self.coverage.mark("a log conflict reaches back into an older term");
                }
                progress.rejected(
                    prev_log_index,
                    guess.map(|entry| entry.index),
                    self.log.base().index,
                );
            }
            _ => {} // late, or about entries that we never had
        }
    }

    pub(crate) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        leader_commit: Index,
        read_tag: Option<ReadTag>,
    ) {
        if self.follow(from) {
            // Entries after that may differ from the leader's.
            self.commit_to(leader_commit.min(self.acknowledged_index));
            self.answer_heartbeat(from, read_tag);
        }
    }

    /// Replies to a heartbeat at once, even during a save. The reply only says that this node has
    /// not followed a newer leader. If a newer leader has committed anything, a majority has that
    /// on disk together with its term. So no majority can reply like this, even after a crash.
    pub(crate) fn answer_heartbeat(&mut self, leader: NodeId, read_tag: Option<ReadTag>) {
        let term = self.hard_state.term;
        let disk_full = self.disk_full;
        self.outbox.push((leader, Message::HeartbeatReply { term, read_tag, disk_full }));
    }

    pub(crate) fn handle_heartbeat_reply(
        &mut self,
        from: NodeId,
        read_tag: Option<ReadTag>,
        disk_full: bool,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        progress.heard(leader.now);
        progress.disk_full = disk_full;
        progress.answered_heartbeat();
        if let Some(tag) = read_tag {
            self.acknowledge_round(from, tag);
            self.confirm_reads();
        }
    }

    /// Raises a leader's commit index to the last entry that a majority has on disk. The leader
    /// itself counts only with the entries on its own disk.
    pub(crate) fn advance_commit(&mut self) {
        let Role::Leader(Leader { progress, .. }) = &self.role else { return };
        let me = self.config.id;
        let stable = self.log.stable_index();
        let on_disk = |voter| {
            if voter == me {
                stable
            } else {
                progress.get(&voter).map_or(Index(0), Progress::match_index)
            }
        };
        let agreed = self.membership.agreed(on_disk);
        // Count replicas only for entries of our own term (5.4.2). A leader with a newer last term
        // could still overwrite an older entry that a majority has (figure 8), after a client was
        // told that its write is done.
        if self.commit_index < agreed && self.log.term_at(agreed) == Some(self.hard_state.term) {
            self.commit_to(agreed);
        } else if self.commit_index < agreed {
            self.coverage.mark("an entry of an older term is on a majority and not committed");
        }
    }

    /// Commits up to `index`. The commit index never decreases.
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index <= self.commit_index {
            return;
        }
        assert!(
            index <= self.log.last_index(),
            "cannot commit {index}: the log ends at {}",
            self.log.last()
        );
        let term = self.hard_state.term;
        if let Role::Leader(leader) = &mut self.role {
            let count = index.0 - self.commit_index.0;
            let committed =
                self.log.from(self.commit_index.next()).zip(0..count).map(|(entry, _)| entry);
            leader.uncommitted_bytes -= committed
                .filter(|entry| entry.term == term)
                .map(|entry| entry.encoded_len())
                .sum::<usize>();
        }
        self.commit_index = index;
        self.replaced.committed(index);
    }
}

pub(crate) fn window_max(config: &Config) -> WindowMax {
    WindowMax { appends: config.inflight_appends_max, bytes: config.inflight_bytes_max }
}

/// Builds the next append for a follower, up to the entry `last`, and records it as sent. Returns
/// the id of the entry that precedes it, and its entries. Call it until it returns `None`.
fn next_append(
    progress: &mut Progress,
    log: &LogPositions,
    last: Index,
    in_memory: &InMemory,
    config: &Config,
    max: WindowMax,
) -> Option<(EntryId, Vec<EntryMeta>)> {
    let sending = progress.sending_from(in_memory, last, max);
    if !matches!(sending, NextMessage::Empty | NextMessage::Entries) {
        return None;
    }
    let prev_index = progress.next_index().prev();
    let Some(term) = log.term_at(prev_index) else {
        panic!("an append after {prev_index}, but the log begins after {}", log.base())
    };
    let prev = EntryId { index: prev_index, term };
    let mut entries = Vec::new();
    let mut bytes = 0;
    if sending == NextMessage::Entries {
        let in_memory = |index| match in_memory.newest_from <= index {
            true => log.meta(index),
            false => in_memory.loaded(index),
        };
        for entry in (prev_index.next().0..=last.0).map(Index).map_while(in_memory) {
            // An entry larger than the limit is sent alone.
            if !entries.is_empty() && config.append_bytes_max < bytes + entry.encoded_len() {
                break;
            }
            bytes += entry.encoded_len();
            entries.push(entry);
        }
    }
    progress.sent(Index(prev_index.0 + entries.len() as u64), bytes);
    Some((prev, entries))
}

/// Whether the entries follow `prev` without a gap, in terms that never decrease and are not above
/// the sender's.
fn is_well_formed(append: &Append, term: Term) -> bool {
    let mut before = append.prev;
    let is_next = |entry: &EntryMeta| {
        let is_next = entry.index == before.index.next() && before.term <= entry.term;
        before = entry.id();
        is_next
    };
    append.entries.iter().all(is_next) && before.term <= term
}
