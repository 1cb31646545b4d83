//! What a leader does for a follower that needs a snapshot, until that follower has caught up.
//!
//! The follower is offered one snapshot, however many newer ones the leader takes. That file stays
//! until it is installed, and the entries after it stay until they are acknowledged. If the log
//! grows much faster than the follower receives it, writers are slowed. All this ends if the
//! follower makes no progress, or if compaction must drop the entries after all.

use raft::{EntryId, Index, LogPositions, NodeId};

use crate::event::Event;
use crate::limits::{
    CATCH_UP_DEBT_MAX, CATCH_UP_PACE, PACED_AFTER_PROGRESS_US, PACED_WRITE_EVERY_US,
    PACED_WRITE_LEN_MAX, TRANSFER_FRAME_US_MAX, TRANSFER_SILENT_ELECTIONS, TRANSFER_SILENT_US_MIN,
};
use crate::replica::Replica;

/// A follower that catches up.
pub(super) struct CatchUp {
    /// The snapshot that it is offered. `None`: it gets entries again.
    pub(super) snapshot: Option<EntryId>,
    /// The highest offset that it has requested. Starting again and again is no progress.
    offset: u64,
    /// It needs the entries after this one.
    pub(super) needs_after: Index,
    progress_us: u64,
    /// When part of a long frame last arrived there.
    receipt_us: u64,
    /// Bytes that may be appended before writers are slowed.
    credit: i64,
    /// It has made progress at all.
    has_advanced: bool,
    /// The log has said that writers are slowed.
    is_reported: bool,
}

impl CatchUp {
    fn advance(&mut self, bytes: u64, now_us: u64) {
        self.credit = self.credit.saturating_add_unsigned(bytes / CATCH_UP_PACE);
        self.progress_us = now_us;
        self.has_advanced = true;
    }

    pub(super) fn fetched(&mut self, offset: u64, now_us: u64) {
        if self.offset < offset {
            self.advance(offset - self.offset, now_us);
            self.offset = offset;
        }
    }

    fn acknowledged(&mut self, index: Index, log: &LogPositions, now_us: u64) {
        if self.snapshot.take().is_some() || self.needs_after < index {
            let entries = log.from(self.needs_after.next()).take_while(|meta| meta.index <= index);
            self.advance(entries.map(|meta| meta.encoded_len() as u64).sum(), now_us);
            self.needs_after = index;
        }
    }

    fn is_stalled(&self, now_us: u64, election_us: u64) -> bool {
        let alive_us =
            self.receipt_us.clamp(self.progress_us, self.progress_us + TRANSFER_FRAME_US_MAX);
        alive_us + TRANSFER_SILENT_US_MIN.max(TRANSFER_SILENT_ELECTIONS * election_us) <= now_us
    }
}

impl Replica {
    /// Call it after each message from `peer`: nothing is kept for a follower that is down.
    pub(crate) fn begin_catch_up(&mut self, peer: NodeId) {
        if self.raft.peers_in_snapshot().any(|other| other == peer)
            && self.snapshot_for(peer).is_none()
        {
            let catch_up = CatchUp {
                snapshot: Some(self.raft.snapshot()),
                offset: 0,
                needs_after: self.raft.snapshot().index,
                progress_us: self.clock.now_us,
                receipt_us: 0,
                credit: self.full_credit(),
                has_advanced: false,
                is_reported: false,
            };
            self.catch_ups.insert(peer, catch_up);
        }
    }

    /// The snapshot to offer to `peer` instead of the newest.
    pub(crate) fn snapshot_for(&self, peer: NodeId) -> Option<EntryId> {
        self.catch_ups.get(&peer)?.snapshot
    }

    /// Part of a long frame has arrived at `peer`.
    pub(crate) fn prolong_catch_up(&mut self, peer: NodeId) {
        if let Some(catch_up) = self.catch_ups.get_mut(&peer) {
            catch_up.receipt_us = self.clock.now_us;
        }
    }

    /// This snapshot cannot be sent. Its receivers are offered the newest one from now on.
    pub(super) fn withdraw_snapshot(&mut self, last: EntryId) {
        self.catch_ups.retain(|_, catch_up| catch_up.snapshot != Some(last));
    }

    /// Follows the acknowledgements. Returns whether a catch-up has ended.
    pub(super) fn update_catch_ups(&mut self) -> bool {
        let (now_us, election_us) = (self.clock.now_us, self.election_us());
        let (raft, count, full_credit) = (&self.raft, self.catch_ups.len(), self.full_credit());
        self.catch_ups.retain(|peer, catch_up| {
            let progress =
                raft.progress().find_map(|(other, progress)| (other == *peer).then_some(progress));
            if let Some(progress) = progress.filter(|progress| progress.is_replicating()) {
                catch_up.acknowledged(progress.match_index(), raft.log(), now_us);
                // A distant follower always lags. It keeps up if all that it lacks is in flight.
                if raft.commit_index() < progress.next_index() {
                    catch_up.credit = full_credit;
                    if raft.snapshot().index <= progress.match_index() {
                        return false;
                    }
                }
            }
            // While nobody leads, this node may be elected again.
            (progress.is_some() || raft.leader().is_none())
                && !catch_up.is_stalled(now_us, election_us)
        });
        self.store.pin_snapshots(self.catch_ups.values().filter_map(|catch_up| catch_up.snapshot));
        self.catch_ups.len() < count
    }

    /// The log may grow by its limit, and at least by the default one, before anybody is slowed.
    fn full_credit(&self) -> i64 {
        let limit = self.config.log_limit(self.store.snapshot());
        i64::try_from(limit.max(self.config.bounds.log_bytes_default)).unwrap_or(i64::MAX)
    }

    /// This leader has appended an entry of this length.
    pub(super) fn charge_catch_ups(&mut self, len: usize) {
        for catch_up in self.catch_ups.values_mut() {
            catch_up.credit =
                catch_up.credit.saturating_sub_unsigned(len as u64).max(-CATCH_UP_DEBT_MAX);
        }
    }

    /// Whether to answer a write with *busy*, so that a follower gains on the log. Some short
    /// writes always pass, however slow the follower is.
    pub(crate) fn pace_write(&mut self, len: usize) -> bool {
        let now_us = self.clock.now_us;
        // Writers do not wait for a dead follower, but a slow one needs longer for each step.
        let is_advancing = |peer: NodeId, catch_up: &CatchUp| {
            let step_us = PACED_AFTER_PROGRESS_US * u64::from(self.raft.peer_slowness(peer));
            catch_up.has_advanced && now_us < catch_up.progress_us + step_us
        };
        let mut all = self.catch_ups.iter_mut();
        let Some((peer, catch_up)) =
            all.find(|(peer, catch_up)| catch_up.credit < 0 && is_advancing(**peer, catch_up))
        else {
            return false;
        };
        if !std::mem::replace(&mut catch_up.is_reported, true) {
            self.events.push(Event::WritesSlowed { peer: *peer });
        }
        let must_wait = PACED_WRITE_LEN_MAX < len || now_us < self.next_paced_write_us;
        if !must_wait {
            self.next_paced_write_us = now_us + PACED_WRITE_EVERY_US;
        }
        must_wait
    }
}
