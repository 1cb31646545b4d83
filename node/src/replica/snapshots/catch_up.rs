//! What a leader does for a follower that needs a snapshot, until that follower has caught up.
//!
//! The follower is offered one snapshot, however many newer ones the leader takes. That file stays
//! until it is installed, and the entries after it stay until they are acknowledged. If the log
//! grows much faster than the follower receives it, clients that write much are slowed. All this
//! ends if the follower makes no progress, if even the other clients are too fast for it, or if
//! compaction must drop the entries after all.

use std::collections::BTreeMap;

use raft::{EntryId, Index, LogPositions, NodeId};

use super::{SnapshotHandler, SnapshotPolicy, Snapshots};
use crate::event::Event;
use crate::limits::{
    CATCH_UP_PACE, LIGHT_WRITER_BYTES, LIGHT_WRITER_BYTES_MIN, LIGHT_WRITER_EVERY_US,
    PACED_AFTER_PROGRESS_US, TRANSFER_FRAME_US_MAX, TRANSFER_SILENT_ELECTIONS,
    TRANSFER_SILENT_US_MIN,
};

/// The progress of a follower that catches up, from the offer of a snapshot on.
pub(super) struct CatchUp {
    /// The snapshot that the follower is offered, or `None` once it receives entries again.
    pub(super) snapshot: Option<EntryId>,
    /// The highest byte offset in the snapshot that the follower has requested. Starting over does
    /// not count as progress.
    offset: u64,
    /// The index after which the follower still needs all entries.
    pub(super) needs_after: Index,
    progress_us: u64,
    /// The time at which the follower last confirmed part of a long frame.
    receipt_us: u64,
    /// The bytes by which the log may still grow before the leader slows writes to let this
    /// follower catch up.
    credit: u64,
    /// The bytes by which the log has grown beyond this follower's `credit`, through clients that
    /// write too little to be slowed.
    excess_bytes: u64,
    /// Whether the follower has made any progress yet.
    has_advanced: bool,
    /// Whether an event has reported that writers are slowed for this follower.
    is_reported: bool,
}

impl CatchUp {
    fn advance(&mut self, bytes: u64, now_us: u64) {
        self.credit = self.credit.saturating_add(bytes / CATCH_UP_PACE);
        self.excess_bytes = self.excess_bytes.saturating_sub(bytes / CATCH_UP_PACE);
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

    /// Returns whether a write of `len` bytes may be appended without waiting for this lagging
    /// follower. It may take only half of the bytes by which the log may still grow, so that
    /// clients with long writes leave some for those with shorter ones.
    fn has_credit_for(&self, len: usize) -> bool {
        len as u64 <= self.credit / 2
    }

    /// Returns the time at which the follower last received any bytes.
    fn alive_us(&self) -> u64 {
        self.receipt_us.clamp(self.progress_us, self.progress_us + TRANSFER_FRAME_US_MAX)
    }

    fn is_stalled(&self, now_us: u64, timeout_us: u64) -> bool {
        self.alive_us() + TRANSFER_SILENT_US_MIN.max(TRANSFER_SILENT_ELECTIONS * timeout_us)
            <= now_us
    }
}

/// The bytes that each client may still write in the current interval, however slow a follower is.
#[derive(Default)]
pub(super) struct Allowances {
    /// The remaining allowance of each connection, by the client's address.
    left_bytes: BTreeMap<String, usize>,
    until_us: u64,
}

impl Allowances {
    /// Deducts a write of `len` bytes from what `client` may write in the current interval, or
    /// returns false if it does not fit. It may take only half of what is left, because the
    /// connection of a gateway also carries the shorter writes of other clients.
    fn take(&mut self, client: &str, len: usize, allowed_bytes: usize, now_us: u64) -> bool {
        if self.until_us <= now_us {
            self.left_bytes.clear();
            self.until_us = now_us + LIGHT_WRITER_EVERY_US;
        }
        let left = self.left_bytes.entry(client.to_owned()).or_insert(allowed_bytes);
        let fits = len <= *left / 2;
        if fits {
            *left -= len;
        }
        fits
    }
}

impl Snapshots {
    /// The snapshot to offer to `peer` instead of the newest.
    pub(crate) fn snapshot_for(&self, peer: NodeId) -> Option<EntryId> {
        self.catch_ups.get(&peer)?.snapshot
    }

    /// A follower that has made writers wait, and has not caught up yet.
    pub(crate) fn slows_writers_for(&self) -> Option<NodeId> {
        self.catch_ups.iter().find(|(_, catch_up)| catch_up.is_reported).map(|(peer, _)| *peer)
    }

    /// Stops offering a snapshot that cannot be sent. Its receivers are offered the newest one
    /// instead.
    pub(super) fn withdraw_snapshot(&mut self, last: EntryId) {
        self.catch_ups.retain(|_, catch_up| catch_up.snapshot != Some(last));
    }

    /// Deducts a new entry of `len` bytes from each lagging follower's credit, the bytes by which
    /// the log may grow before writes are slowed for that follower.
    pub(crate) fn charge_catch_ups(&mut self, len: usize) {
        for catch_up in self.catch_ups.values_mut() {
            catch_up.credit = catch_up.credit.saturating_sub(len as u64);
        }
    }
}

impl SnapshotPolicy<'_> {
    /// Returns by how many bytes the log may grow before writers are slowed: its limit, or at least
    /// the default limit.
    fn full_credit(&self) -> u64 {
        let limit = self.config.log_limit(self.store.snapshot());
        limit.max(self.config.bounds.log_bytes_default)
    }

    /// Returns whether writes are slowed to let this follower catch up, or soon will be: over half
    /// of the log growth that is allowed meanwhile is used up.
    pub(crate) fn is_short_of_credit(&self, peer: NodeId) -> bool {
        self.snapshots
            .catch_ups
            .get(&peer)
            .is_some_and(|catch_up| catch_up.credit < self.full_credit() / 2)
    }
}

impl SnapshotHandler<'_> {
    /// Starts to keep a snapshot and later entries for `peer`, if it needs them. Call it after each
    /// message from that peer, so that nothing is kept for a follower that is down.
    pub(crate) fn begin_catch_up(&mut self, peer: NodeId) {
        if self.raft.peers_in_snapshot().any(|other| other == peer)
            && self.snapshots.snapshot_for(peer).is_none()
        {
            let catch_up = CatchUp {
                snapshot: Some(self.raft.snapshot()),
                offset: 0,
                needs_after: self.raft.snapshot().index,
                progress_us: self.clock.now_us,
                receipt_us: 0,
                credit: self.policy().full_credit(),
                excess_bytes: 0,
                has_advanced: false,
                is_reported: false,
            };
            self.snapshots.catch_ups.insert(peer, catch_up);
        }
    }

    /// Restarts the timeout of a catch-up, because `peer` has received part of a long frame.
    pub(crate) fn prolong_catch_up(&mut self, peer: NodeId) {
        if let Some(catch_up) = self.snapshots.catch_ups.get_mut(&peer) {
            catch_up.receipt_us = self.clock.now_us;
        }
    }

    /// Updates the catch-ups from the followers' acknowledgements, and returns whether one has
    /// ended.
    pub(super) fn update_catch_ups(&mut self) -> bool {
        let now_us = self.clock.now_us;
        let tick_us = self.config.tick_us;
        let raft = &*self.raft;
        let count = self.snapshots.catch_ups.len();
        let full_credit = self.policy().full_credit();
        self.snapshots.catch_ups.retain(|peer, catch_up| {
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
            if full_credit < catch_up.excess_bytes {
                self.events.push(Event::TooSlow { peer: *peer });
                return false;
            }
            let timeout_us = u64::from(raft.peer_timeout(*peer).save_ticks) * tick_us;
            // While nobody leads, this node may be elected again.
            (progress.is_some() || raft.leader().is_none())
                && !catch_up.is_stalled(now_us, timeout_us)
        });
        self.store.pin_snapshots(
            self.snapshots.catch_ups.values().filter_map(|catch_up| catch_up.snapshot),
        );
        self.snapshots.catch_ups.len() < count
    }

    /// Whether to answer a write with *busy*, so that a lagging follower can catch up. `client` is
    /// the address of the writer's connection.
    pub(crate) fn pace_write(&mut self, client: &str, len: usize) -> bool {
        let now_us = self.clock.now_us;
        // One client may have many connections, so ask more of each before a follower is abandoned.
        let is_losing =
            |catch_up: &CatchUp| self.policy().full_credit() / 4 < catch_up.excess_bytes;
        let allowed_bytes = if self.snapshots.catch_ups.values().any(is_losing) {
            LIGHT_WRITER_BYTES_MIN
        } else {
            LIGHT_WRITER_BYTES
        };
        // Writers do not wait for a dead follower, but a slow one needs longer for each step.
        let is_advancing = |peer: NodeId, catch_up: &CatchUp| {
            let step_us = PACED_AFTER_PROGRESS_US * u64::from(self.raft.peer_slowness(peer));
            catch_up.has_advanced && now_us < catch_up.alive_us() + step_us
        };
        let mut outrun = self
            .snapshots
            .catch_ups
            .iter_mut()
            .filter(|(peer, catch_up)| {
                !catch_up.has_credit_for(len) && is_advancing(**peer, catch_up)
            })
            .peekable();
        let must_wait = outrun.peek().is_some()
            && !self.snapshots.allowances.take(client, len, allowed_bytes, now_us);
        for (peer, catch_up) in outrun {
            if !must_wait {
                catch_up.excess_bytes += len as u64;
            } else if !std::mem::replace(&mut catch_up.is_reported, true) {
                self.events.push(Event::WritesSlowed { peer: *peer });
            }
        }
        must_wait
    }
}
