//! What a leader knows of one follower, and what it may send to it.
//!
//! - *Probe*: the leader looks for the place where the logs agree. It sends one append at a time
//!   and waits for the reply.
//! - *Replicate*: the logs agree at `match_index`. Appends are pipelined: `next_index` runs ahead,
//!   within a window of messages and bytes.
//! - *Snapshot*: the follower needs entries that were compacted. It is offered a snapshot, and gets
//!   no appends until it acknowledges the base. The offer is repeated when it answers a heartbeat,
//!   since messages can be lost.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

use crate::in_memory::InMemory;
use crate::timeouts::Timeout;
use crate::types::Index;

/// What a leader knows of one follower.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The index up to which the follower has the leader's entries on disk.
    match_index: Index,
    /// The length of all pipelined entries that the follower has acknowledged.
    acknowledged_bytes: u64,
    /// The next entry to send.
    next_index: Index,
    state: ReplicationState,
    /// The leader's clock when the follower last sent anything.
    pub(crate) last_heard: u64,
    /// The ticks for which the follower has been silent. Time in which the leader's own process was
    /// stalled is mostly left out.
    pub(crate) silent_ticks: u32,
    /// The leader's clock when the follower last had all entries of the leader's log, received more
    /// of them, or said that it is still saving.
    pub(crate) last_progress: u64,
    /// The highest commit index sent to the follower.
    pub(crate) commit_sent: Index,
    /// The number of the newest round of heartbeats for confirming reads that the follower has
    /// answered.
    pub(crate) round_acked: u64,
    /// Whether the follower's last heartbeat reply reported a full disk.
    pub(crate) disk_full: bool,
    /// Whether the follower has last reported a stalled disk.
    pub(crate) disk_stalled: bool,
    pub(crate) catch_up: CatchUp,
    /// Whether the follower's next heartbeat reply triggers a retransmission of what it has not
    /// acknowledged. Sending a heartbeat sets it, and an acknowledgement or retransmission clears
    /// it.
    pub(crate) repeat_due: bool,
    /// Whether to send an append even if it is empty. The follower is alive but has not
    /// acknowledged everything, so a message may be lost.
    send_empty: bool,
}

/// How fast the follower catches up, measured in rounds: each is over when it has all entries that
/// existed at its beginning (dissertation 4.2.1).
#[derive(Clone, Debug)]
pub(crate) struct CatchUp {
    /// The index that the follower must reach to finish this round of catching up: the leader's
    /// last index when the round began.
    target: Index,
    /// The leader's clock, in ticks, when the follower's current round of catching up began.
    since: u64,
    /// Whether the follower counts as caught up: its last round of receiving all missing entries
    /// took at most an election timeout, and so does the current one so far.
    pub(crate) is_done: bool,
}

#[derive(Clone, Hash, Debug)]
enum ReplicationState {
    Probe(Probe),
    Replicate(Window),
    Snapshot(SnapshotOffer),
}

/// Whether the leader still has to offer its snapshot to a follower that needs it, or has done so.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum SnapshotOffer {
    Due,
    /// The offer was sent. The follower may take long to fetch the snapshot.
    Sent,
}

/// The state of a probe, which is an append that tests where a follower's log agrees with the
/// leader's.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Probe {
    /// The probing append must be sent, with as many entries from memory as fit.
    Due,
    /// The probing append must be repeated without entries: they may still be on their way, or the
    /// follower may be down.
    Again,
    /// The probing append was sent, and awaits its reply.
    Sent,
}

/// The appends that were sent to a follower and are not acknowledged yet.
#[derive(Clone, Hash, Debug, Default)]
struct Window {
    sent: VecDeque<SentAppend>,
    bytes: usize,
}

#[derive(Clone, Copy, Hash, Debug)]
struct SentAppend {
    last: Index,
    bytes: usize,
}

/// What may be sent to a follower now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NextMessage {
    Nothing,
    /// An append without entries.
    Empty,
    /// An append with as many entries as fit.
    Entries,
    Offer,
}

/// The maximum number and size of unacknowledged appends to one follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowMax {
    pub(crate) appends: usize,
    pub(crate) bytes: usize,
}

impl Progress {
    /// Creates the progress of a follower whose log is unknown. Probing starts at `next_index`.
    pub(crate) fn new(next_index: Index, now: u64) -> Progress {
        Progress {
            match_index: Index(0),
            acknowledged_bytes: 0,
            next_index,
            state: ReplicationState::Probe(Probe::Due),
            last_heard: now,
            silent_ticks: 0,
            last_progress: now,
            commit_sent: Index(0),
            round_acked: 0,
            disk_full: false,
            disk_stalled: false,
            catch_up: CatchUp { target: next_index, since: now, is_done: false },
            repeat_due: false,
            send_empty: false,
        }
    }

    /// Returns the index up to which the follower has the leader's entries on disk.
    pub fn match_index(&self) -> Index {
        self.match_index
    }

    /// Returns how many bytes of entries the follower has acknowledged to this leader, apart from
    /// those in probes.
    pub fn acknowledged_bytes(&self) -> u64 {
        self.acknowledged_bytes
    }

    /// Returns the next entry that the leader sends.
    pub fn next_index(&self) -> Index {
        self.next_index
    }

    /// Whether appends are pipelined. Otherwise the leader is still looking for the place where the
    /// logs agree.
    pub fn is_replicating(&self) -> bool {
        matches!(self.state, ReplicationState::Replicate(_))
    }

    /// Whether the follower needs entries that were compacted, so that it gets a snapshot.
    pub fn needs_snapshot(&self) -> bool {
        matches!(self.state, ReplicationState::Snapshot(_))
    }

    /// Returns the number of appends that are not acknowledged yet.
    pub fn inflight_appends(&self) -> usize {
        match &self.state {
            ReplicationState::Probe(probe) => usize::from(*probe == Probe::Sent),
            ReplicationState::Replicate(window) => window.sent.len(),
            ReplicationState::Snapshot(_) => 0,
        }
    }

    pub(crate) fn heard(&mut self, now: u64) {
        self.last_heard = now;
        self.silent_ticks = 0;
    }

    pub(crate) fn is_heard(&self, timeout: Timeout) -> bool {
        self.silent_ticks < timeout.silence_ticks
    }

    pub(crate) fn could_lead(&self, timeout: Timeout) -> bool {
        self.is_heard(timeout) && !self.disk_full
    }

    /// Returns which kind of message the follower should get now, if the leader's log ends at
    /// `last`.
    pub(crate) fn sending(&self, last: Index, max: WindowMax) -> NextMessage {
        match &self.state {
            ReplicationState::Probe(Probe::Due) => NextMessage::Entries,
            ReplicationState::Probe(Probe::Again) => NextMessage::Empty,
            ReplicationState::Probe(Probe::Sent) => NextMessage::Nothing,
            ReplicationState::Replicate(_) if self.match_index >= last => NextMessage::Nothing,
            ReplicationState::Replicate(window)
                if self.next_index <= last
                    && window.sent.len() < max.appends
                    && window.bytes < max.bytes =>
            {
                NextMessage::Entries
            }
            ReplicationState::Replicate(_) if self.send_empty => NextMessage::Empty,
            ReplicationState::Replicate(_) => NextMessage::Nothing,
            ReplicationState::Snapshot(SnapshotOffer::Due) => NextMessage::Offer,
            ReplicationState::Snapshot(SnapshotOffer::Sent) => NextMessage::Nothing,
        }
    }

    /// Returns which kind of message the follower should get now, given that only the entries
    /// `in_memory` can be sent.
    pub(crate) fn sending_from(
        &self,
        in_memory: &InMemory,
        last: Index,
        max: WindowMax,
    ) -> NextMessage {
        match self.sending(last, max) {
            NextMessage::Entries if !in_memory.contains(self.next_index) => {
                let must_ask = self.send_empty || !self.is_replicating();
                if must_ask { NextMessage::Empty } else { NextMessage::Nothing }
            }
            message => message,
        }
    }

    /// Records that an append was sent. `last` is its last entry, or the one before if it is empty;
    /// `bytes` is the length of its entries.
    pub(crate) fn sent(&mut self, last: Index, bytes: usize) {
        self.send_empty = false;
        match &mut self.state {
            ReplicationState::Probe(probe) => *probe = Probe::Sent,
            ReplicationState::Replicate(_) if bytes == 0 => {}
            ReplicationState::Replicate(window) => {
                window.sent.push_back(SentAppend { last, bytes });
                window.bytes += bytes;
                self.next_index = last.next();
            }
            ReplicationState::Snapshot(_) => {
                panic!("an append up to {last} to a follower that needs a snapshot")
            }
        }
    }

    /// Records that the offer of a snapshot was sent.
    pub(crate) fn offered(&mut self) {
        assert!(self.needs_snapshot(), "a snapshot was offered to a follower that gets appends");
        self.state = ReplicationState::Snapshot(SnapshotOffer::Sent);
    }

    /// Records that the follower has acknowledged everything up to `match_index`. An old
    /// acknowledgement changes nothing.
    pub(crate) fn accepted(&mut self, match_index: Index, base: Index) {
        self.repeat_due &= match_index <= self.match_index;
        self.match_index = self.match_index.max(match_index);
        self.next_index = self.next_index.max(self.match_index.next());
        match &mut self.state {
            // Below the base it answers something older than this probe or offer.
            ReplicationState::Probe(_) | ReplicationState::Snapshot(_)
                if self.match_index < base => {}
            ReplicationState::Probe(_) | ReplicationState::Snapshot(_) => {
                self.next_index = self.match_index.next();
                self.state = ReplicationState::Replicate(Window::default());
            }
            ReplicationState::Replicate(window) => {
                while let Some(append) =
                    window.sent.pop_front_if(|append| append.last <= match_index)
                {
                    window.bytes -= append.bytes;
                    self.acknowledged_bytes += append.bytes as u64;
                }
            }
        }
    }

    /// Whether a rejection of `prev_log_index` answers the last append. Otherwise it is outdated,
    /// and ignored.
    pub(crate) fn is_fresh_rejection(&self, prev_log_index: Index) -> bool {
        match self.state {
            ReplicationState::Probe(_) => {
                Index(0) < prev_log_index && prev_log_index == self.next_index.prev()
            }
            ReplicationState::Replicate(_) => {
                self.match_index < prev_log_index && prev_log_index < self.next_index
            }
            ReplicationState::Snapshot(_) => self.match_index < prev_log_index,
        }
    }

    /// Moves `next_index` back after the follower has rejected `prev_log_index`. Its log may agree
    /// with ours up to `guess` at best. `None`: at no entry that the log still has.
    ///
    /// It may have acknowledged that entry before, since a disk can lose synced data. Then all its
    /// acknowledgements are void.
    pub(crate) fn rejected(&mut self, prev_log_index: Index, guess: Option<Index>, base: Index) {
        if prev_log_index <= self.match_index {
            self.match_index = Index(0);
        }
        let next_index =
            guess.map_or(base, Index::next).clamp(self.match_index.next(), prev_log_index);
        // A follower that waits for a snapshot continues to do so, unless the guess is in the log:
        // a late rejection must not repeat the offer.
        if base < next_index || !self.needs_snapshot() {
            self.send_from(next_index, base);
        }
    }

    /// Goes back to probing for the end of the follower's log after the follower's connection
    /// broke, which loses everything in flight. It may have more than it has acknowledged, so probe
    /// before sending a snapshot. It may also have less, after a restart on a disk that has lost
    /// data, so probe even if there is nothing to send.
    pub(crate) fn unreachable(&mut self, base: Index) {
        match self.state {
            // It may have acknowledged nothing to this leader yet, and still have most of the log.
            ReplicationState::Probe(_) => self.send_from(self.next_index, base),
            ReplicationState::Replicate(_) => {
                self.send_from(self.match_index.max(base).next(), base);
            }
            ReplicationState::Snapshot(_) => {}
        }
        // It may be down, and then this happens at every failed dial.
        if let ReplicationState::Probe(probe) = &mut self.state {
            *probe = Probe::Again;
        }
    }

    /// Switches to offering a snapshot if a compaction up to `base` has dropped the next entry to
    /// send.
    pub(crate) fn compacted(&mut self, base: Index) {
        if self.next_index <= base && !self.needs_snapshot() {
            self.send_from(self.next_index, base);
        }
    }

    /// Schedules a retransmission when the follower answers a heartbeat but still owes an
    /// acknowledgement. Its disk may only be slow, so repeat at most once per heartbeat interval or
    /// new connection, even if reads cause more replies.
    pub(crate) fn answered_heartbeat(&mut self) {
        if !core::mem::take(&mut self.repeat_due) {
            return;
        }
        match &mut self.state {
            ReplicationState::Probe(probe @ Probe::Sent) => *probe = Probe::Again,
            ReplicationState::Probe(_) => {}
            ReplicationState::Replicate(window) => self.send_empty = !window.sent.is_empty(),
            ReplicationState::Snapshot(offer) => *offer = SnapshotOffer::Due,
        }
    }

    /// Returns the leader's clock when the follower's current round of catching up began. A round
    /// ends when the follower has all entries that existed at its start.
    pub(crate) fn round_since(&self) -> u64 {
        self.catch_up.since
    }

    /// Updates whether the follower has caught up, and makes `last` its next target if it has
    /// reached the previous one. `last` is the leader's last entry.
    pub(crate) fn check_catch_up(&mut self, last: Index, now: u64, election_ticks: u64) {
        let is_fast = now - self.catch_up.since <= election_ticks;
        if self.catch_up.target <= self.match_index {
            self.catch_up = CatchUp { target: last, since: now, is_done: is_fast };
        } else {
            self.catch_up.is_done &= is_fast;
        }
    }

    /// Hashes all fields that do not depend on time, for
    /// [`Raft::hash_without_clocks`](crate::Raft::hash_without_clocks).
    pub(crate) fn hash_without_clock(&self, hasher: &mut impl Hasher) {
        let Progress {
            match_index,
            acknowledged_bytes: _,
            next_index,
            state,
            last_heard: _,
            silent_ticks: _,
            last_progress: _,
            commit_sent,
            round_acked,
            disk_full,
            disk_stalled: _,
            catch_up: _,
            repeat_due,
            send_empty,
        } = self;
        (
            match_index,
            next_index,
            state,
            commit_sent,
            round_acked,
            disk_full,
            repeat_due,
            send_empty,
        )
            .hash(hasher);
    }

    /// Restarts replication at `next_index` with a probe, or with a snapshot offer if that entry
    /// was compacted.
    fn send_from(&mut self, next_index: Index, base: Index) {
        self.next_index = next_index;
        self.send_empty = false;
        self.state = if next_index <= base {
            ReplicationState::Snapshot(SnapshotOffer::Due)
        } else {
            ReplicationState::Probe(Probe::Due)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: WindowMax = WindowMax { appends: 2, bytes: 100 };
    const NO_BASE: Index = Index(0);

    fn replicating() -> Progress {
        let mut progress = Progress::new(Index(5), 0);
        progress.accepted(Index(4), NO_BASE);
        progress
    }

    /// Simulates a heartbeat and its reply.
    fn beat(progress: &mut Progress) {
        progress.repeat_due = true;
        progress.answered_heartbeat();
    }

    #[test]
    fn an_unanswered_probe_blocks_further_appends_and_is_repeated_without_entries() {
        let mut progress = Progress::new(Index(5), 0);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Entries);
        progress.sent(Index(9), 50);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Nothing);
        beat(&mut progress);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Empty);
        progress.sent(Index(4), 0);
        assert_eq!(progress.next_index(), Index(5));
        progress.accepted(Index(4), NO_BASE);
        assert_eq!(
            (progress.is_replicating(), progress.sending(Index(9), MAX)),
            (true, NextMessage::Entries)
        );
    }

    #[test]
    fn unacknowledged_appends_are_limited_in_number_and_in_bytes() {
        let mut progress = replicating();
        progress.sent(Index(5), 10);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Entries);
        progress.sent(Index(6), 10);
        assert_eq!(
            progress.sending(Index(9), MAX),
            NextMessage::Nothing,
            "two appends are on their way"
        );
        progress.accepted(Index(5), NO_BASE);
        progress.sent(Index(7), 95);
        assert_eq!(
            progress.sending(Index(9), MAX),
            NextMessage::Nothing,
            "105 bytes are on their way"
        );
        progress.accepted(Index(7), NO_BASE);
        assert_eq!(
            (progress.sending(Index(9), MAX), progress.inflight_appends()),
            (NextMessage::Entries, 0)
        );
    }

    #[test]
    fn a_missing_acknowledgement_is_requested_again_after_a_heartbeat_reply() {
        let mut progress = replicating();
        progress.sent(Index(9), 10);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Nothing);
        beat(&mut progress);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Empty);
        progress.sent(Index(9), 0);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Nothing);
        progress.accepted(Index(9), NO_BASE);
        beat(&mut progress);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Nothing, "nothing is owed");
    }

    #[test]
    fn replies_to_the_extra_heartbeats_for_reads_do_not_cause_repeated_appends() {
        let mut progress = replicating();
        progress.sent(Index(8), 10);
        progress.sent(Index(9), 10);
        progress.answered_heartbeat();
        assert_eq!(
            progress.sending(Index(9), MAX),
            NextMessage::Nothing,
            "no heartbeat interval has passed"
        );
        progress.repeat_due = true;
        progress.accepted(Index(8), NO_BASE);
        progress.answered_heartbeat();
        assert_eq!(
            progress.sending(Index(9), MAX),
            NextMessage::Nothing,
            "it has just acknowledged something"
        );
    }

    #[test]
    fn a_rejection_of_an_earlier_append_is_recognised_as_stale() {
        let mut progress = replicating();
        progress.sent(Index(9), 10);
        assert!(!progress.is_fresh_rejection(Index(4)), "4 is acknowledged");
        assert!(progress.is_fresh_rejection(Index(9)));
        progress.rejected(Index(9), Some(Index(2)), NO_BASE);
        assert_eq!(progress.next_index(), Index(5), "never below what is acknowledged");
        assert!(!progress.is_fresh_rejection(Index(9)), "the probe asks about 4");
    }

    #[test]
    fn a_rejected_append_lowers_next_index_even_if_its_hint_is_higher() {
        let mut progress = Progress::new(Index(9), 0);
        progress.rejected(Index(8), Some(Index(20)), NO_BASE);
        assert_eq!(progress.next_index(), Index(8));
    }

    /// Returns the progress of a follower of a leader whose log was compacted to 7 while appends up
    /// to 9 were in flight.
    fn needing_a_snapshot() -> Progress {
        let mut progress = replicating();
        progress.sent(Index(9), 10);
        progress.rejected(Index(9), None, Index(7));
        assert_eq!(
            (progress.needs_snapshot(), progress.next_index(), progress.inflight_appends()),
            (true, Index(7), 0)
        );
        progress
    }

    #[test]
    fn a_snapshot_offer_is_repeated_only_after_a_heartbeat_reply() {
        let mut progress = needing_a_snapshot();
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Offer);
        progress.offered();
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Nothing);
        progress.unreachable(Index(7));
        progress.compacted(Index(8));
        progress.rejected(Index(9), None, Index(8));
        assert_eq!(
            progress.sending(Index(9), MAX),
            NextMessage::Nothing,
            "it still needs one, and may be fetching it"
        );
        beat(&mut progress);
        assert_eq!(progress.sending(Index(9), MAX), NextMessage::Offer);
    }

    #[test]
    fn a_follower_that_acknowledges_the_last_compacted_entry_gets_appends_again() {
        let mut progress = needing_a_snapshot();
        progress.accepted(Index(6), Index(7));
        assert_eq!(
            (progress.needs_snapshot(), progress.match_index(), progress.next_index()),
            (true, Index(6), Index(7))
        );
        progress.accepted(Index(7), Index(7));
        assert_eq!((progress.is_replicating(), progress.next_index()), (true, Index(8)));
    }

    #[test]
    fn a_snapshot_is_needed_only_if_unsent_entries_are_compacted() {
        let mut progress = replicating();
        progress.sent(Index(6), 10);
        progress.compacted(Index(6));
        assert_eq!(
            (progress.is_replicating(), progress.inflight_appends()),
            (true, 1),
            "it may arrive"
        );
        progress.compacted(Index(7));
        assert_eq!(
            (progress.needs_snapshot(), progress.sending(Index(9), MAX)),
            (true, NextMessage::Offer)
        );
    }

    #[test]
    fn a_reconnected_follower_is_probed_after_the_compacted_entries_despite_stale_acks() {
        let mut progress = replicating();
        progress.sent(Index(9), 10);
        progress.unreachable(Index(7));
        assert_eq!(
            (progress.needs_snapshot(), progress.next_index()),
            (false, Index(8)),
            "it may hold what it has not acknowledged"
        );
        progress.accepted(Index(5), Index(7));
        assert_eq!(
            (progress.is_replicating(), progress.next_index()),
            (false, Index(8)),
            "5 was acknowledged before the connection broke"
        );
        progress.accepted(Index(8), Index(7));
        assert_eq!((progress.is_replicating(), progress.next_index()), (true, Index(9)));
    }

    #[test]
    fn a_follower_that_was_down_during_the_election_is_not_sent_the_whole_log() {
        let mut progress = Progress::new(Index(900), 0);
        progress.sent(Index(900), 10);
        progress.unreachable(NO_BASE);
        assert_eq!(
            (progress.next_index(), progress.sending(Index(900), MAX)),
            (Index(900), NextMessage::Empty)
        );
    }

    #[test]
    fn after_a_broken_connection_appends_restart_at_the_last_acknowledged_entry() {
        let mut progress = replicating();
        progress.sent(Index(9), 10);
        progress.unreachable(NO_BASE);
        assert_eq!(
            (progress.next_index(), progress.is_replicating(), progress.inflight_appends()),
            (Index(5), false, 0)
        );
    }
}
