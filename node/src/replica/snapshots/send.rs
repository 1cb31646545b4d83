//! Sends snapshots to peers that need older entries than the log has. The peer asks for its first
//! missing byte after each chunk, which is the flow control and lets it resume after any break.
//!
//! While clients use the cluster, a transfer has a limited rate and one chunk in flight, or a few
//! for a slow peer. Otherwise it has no limit but its window, which grows until the link is full.

use std::collections::BTreeMap;

use data::{SnapshotPart, StoreError};
use raft::{EntryId, NodeId};
use wire::PeerFrame;

use super::SnapshotHandler;
use super::take::exceeds_history;
use crate::limits::{
    CHUNK_QUEUED_US_MAX, CHUNKS_PER_READ, CHUNKS_PER_TICK_MAX, SNAPSHOT_TRUSTED_US,
    SNAPSHOT_WINDOW_CHUNKS_MAX,
};
use crate::outbox::Outbox;
use crate::state::State;

/// The snapshots that this node is sending to peers.
#[derive(Default)]
pub(crate) struct SnapshotSender {
    transfers: BTreeMap<NodeId, Transfer>,
    /// The snapshot and the offset of the last read from disk.
    reading: (EntryId, u64),
    /// The snapshot that a peer has reported as damaged.
    suspect: Option<EntryId>,
    /// The time until which reports of damage are ignored, because the snapshot has just been
    /// retaken.
    trusted_until_us: u64,
    /// The number of chunks that may still be sent in this tick, or `None` if there is no limit
    /// because the links are idle.
    chunks_left: Option<u32>,
}

/// Bytes of a snapshot that have been read from disk.
struct Loaded {
    file_len: u64,
    offset: u64,
    bytes: Vec<u8>,
}

struct Transfer {
    last: EntryId,
    /// The offset of the first byte that the peer has not confirmed.
    fetched_offset: u64,
    /// The offset of the next chunk to send, which is never below `fetched_offset`.
    next_offset: u64,
    is_at_end: bool,
    /// The number of bytes that may be in flight while clients use the cluster.
    shared_window_bytes: u64,
    idle_window: IdleWindow,
    loaded: Option<Loaded>,
    /// The time at which the last chunk was sent.
    sent_us: u64,
}

impl Transfer {
    /// Returns the length of the file and its bytes from `next_offset` on, as far as they have been
    /// read. They are empty only beyond the end of the file.
    fn unsent(&self) -> Option<(u64, &[u8])> {
        let Loaded { file_len, offset, bytes } = self.loaded.as_ref()?;
        let rest = bytes.get(usize::try_from(self.next_offset.checked_sub(*offset)?).ok()?..)?;
        (!rest.is_empty() || bytes.is_empty()).then_some((*file_len, rest))
    }

    fn is_due(&self, is_link_idle: bool) -> bool {
        let idle_window_bytes = if is_link_idle { self.idle_window.bytes } else { 0 };
        let window_bytes = self.shared_window_bytes.max(idle_window_bytes);
        !self.is_at_end && self.next_offset - self.fetched_offset < window_bytes
    }
}

/// The limit on the bytes in flight for a snapshot transfer on an otherwise idle link. It grows
/// only until chunks begin to queue, so that a new client request is hardly delayed.
#[derive(Default)]
struct IdleWindow {
    bytes: u64,
    /// The chunks in flight, by the offset of their end.
    sent: BTreeMap<u64, SentChunk>,
    /// The shortest time that the peer has needed to confirm a chunk.
    round_trip_us_min: Option<u64>,
}

struct SentChunk {
    at_us: u64,
    /// The bytes in flight when this chunk was sent, including the chunk itself.
    in_flight_bytes: u64,
}

impl IdleWindow {
    /// Notes that the peer has confirmed the bytes before `offset`, and adjusts the window. If the
    /// confirmed chunk was hardly delayed by queueing, the window grows to one chunk more than was
    /// in flight when it was sent. Otherwise the window shrinks to one chunk less than that.
    fn confirm(&mut self, offset: u64, chunk_bytes: u64, now_us: u64) {
        let confirmed = self.sent.remove(&offset);
        self.sent.retain(|end, _| offset < *end);
        let Some(SentChunk { at_us, in_flight_bytes }) = confirmed else { return };
        let round_trip_us = now_us - at_us;
        let shortest_us = self.round_trip_us_min.map_or(round_trip_us, |us| us.min(round_trip_us));
        self.round_trip_us_min = Some(shortest_us);
        let bytes = if round_trip_us - shortest_us <= CHUNK_QUEUED_US_MAX {
            self.bytes.max(in_flight_bytes + chunk_bytes)
        } else {
            self.bytes.min(in_flight_bytes.saturating_sub(chunk_bytes))
        };
        self.bytes = bytes.min(SNAPSHOT_WINDOW_CHUNKS_MAX as u64 * chunk_bytes);
    }
}

impl SnapshotHandler<'_> {
    /// Handles a peer's request for the bytes of a snapshot from `offset` on.
    pub(crate) fn chunk_requested(
        &mut self,
        peer: NodeId,
        last: EntryId,
        offset: u64,
        damaged: bool,
    ) {
        let sender = &mut self.snapshots.sender;
        let now_us = self.clock.now_us;
        // A request that is no further than the last one means that chunks were lost.
        let earlier = sender.transfers.remove(&peer);
        let earlier = earlier.filter(|one| one.last == last && one.fetched_offset < offset);
        let (next_offset, is_at_end) = (earlier.as_ref())
            .filter(|earlier| offset < earlier.next_offset)
            .map_or((offset, false), |earlier| (earlier.next_offset, earlier.is_at_end));

        let chunk_bytes = self.config.bounds.chunk_bytes_max as u64;
        let shared_window_bytes = u64::from(self.raft.peer_slowness(peer).pow(2)) * chunk_bytes;
        let (mut idle_window, loaded, sent_us) = earlier
            .map(|earlier| (earlier.idle_window, earlier.loaded, earlier.sent_us))
            .unwrap_or_default();
        idle_window.confirm(offset, chunk_bytes, now_us);
        let transfer = Transfer {
            last,
            fetched_offset: offset,
            next_offset,
            is_at_end,
            shared_window_bytes,
            idle_window,
            loaded,
            sent_us,
        };
        sender.transfers.insert(peer, transfer);
        if damaged && sender.trusted_until_us <= now_us {
            sender.suspect = Some(last);
        }
        if let Some(catch_up) = self.snapshots.catch_ups.get_mut(&peer)
            && catch_up.snapshot == Some(last)
        {
            catch_up.fetched(offset, now_us);
            if damaged {
                self.snapshots.catch_ups.remove(&peer);
            }
        }
    }

    /// Sends the next chunk of a snapshot, if one is due and has been read. Also compacts the log
    /// if entries are no longer kept for some lagging follower.
    pub(crate) fn send_snapshots(
        &mut self,
        state: &State,
        outbox: &mut impl Outbox,
    ) -> Result<(), StoreError> {
        if self.update_catch_ups() {
            self.compact(state)?;
        }
        let sender = &mut self.snapshots.sender;
        let Some(peer) = sender.next_receiver() else { return Ok(()) };
        let transfer = sender.transfers.get_mut(&peer).expect("it was just chosen");
        let (file_len, unsent) = transfer.unsent().expect("it was chosen for them");
        let bytes = &unsent[..unsent.len().min(self.config.bounds.chunk_bytes_max)];
        // For an offset after the end, send the end. The peer has bytes of another file, and will
        // start again.
        let offset = transfer.next_offset.min(file_len);
        outbox.send_auxiliary(
            peer,
            &PeerFrame::SnapshotChunk { last: transfer.last, file_len, offset, bytes },
        );

        transfer.next_offset += bytes.len() as u64;
        transfer.is_at_end = file_len <= transfer.next_offset;
        transfer.sent_us = self.clock.now_us;
        let in_flight_bytes = transfer.next_offset - transfer.fetched_offset;
        let sent = SentChunk { at_us: self.clock.now_us, in_flight_bytes };
        transfer.idle_window.sent.insert(transfer.next_offset, sent);
        if transfer.is_at_end || transfer.unsent().is_none() {
            transfer.loaded = None;
        }
        if let Some(chunks_left) = &mut sender.chunks_left {
            *chunks_left -= 1;
        }
        Ok(())
    }

    /// Starts to read the next chunks for one of the `waiting_peers`.
    pub(crate) fn read_for(&mut self, peer: NodeId) -> Result<(), StoreError> {
        let sender = &mut self.snapshots.sender;
        let Transfer { last, next_offset, .. } = sender.transfers[&peer];
        sender.reading = (last, next_offset);
        let len_max = CHUNKS_PER_READ * self.config.bounds.chunk_bytes_max as u64;
        self.store.start_snapshot_read(last, next_offset, len_max)
    }

    /// Takes the result of `read_for`. A snapshot with clearly more history than
    /// `history_bytes_max` is withdrawn.
    pub(crate) fn part_read(
        &mut self,
        peer: NodeId,
        SnapshotPart { file_len, bytes }: SnapshotPart,
        history_bytes_max: Option<u64>,
        state: &State,
    ) {
        let (last, offset) = self.snapshots.sender.reading;
        let transfers = &mut self.snapshots.sender.transfers;
        let Some(transfer) = transfers.get_mut(&peer).filter(|transfer| transfer.last == last)
        else {
            return;
        };
        let is_too_long =
            |len| history_bytes_max.is_some_and(|max| exceeds_history(len, max, state));
        // If the snapshot is gone or too long, send nothing: a heartbeat offers a newer one.
        if let Some(file_len) = file_len.filter(|len| !is_too_long(*len)) {
            transfer.loaded = Some(Loaded { file_len, offset, bytes });
        } else {
            transfers.remove(&peer);
            self.coverage.mark("a requested snapshot no longer exists");
            self.snapshots.withdraw_snapshot(last);
        }
    }

    /// Clears a report of damage, after a new snapshot was written. If the peer cannot use this one
    /// either, the fault is the peer's.
    pub(super) fn trust_snapshot(&mut self) {
        if let Some(suspect) = self.snapshots.sender.suspect.take() {
            self.snapshots.withdraw_snapshot(suspect);
            self.snapshots.sender.trusted_until_us = self.clock.now_us + SNAPSHOT_TRUSTED_US;
        }
    }
}

impl SnapshotSender {
    /// Whether the file of this snapshot may be damaged, so that a new one must be taken from the
    /// state.
    pub(crate) fn suspects(&self, last: EntryId) -> bool {
        self.suspect == Some(last)
    }

    pub(crate) fn tick(&mut self, is_link_idle: bool) {
        self.chunks_left = (!is_link_idle).then_some(CHUNKS_PER_TICK_MAX);
    }

    pub(crate) fn has_work(&self) -> bool {
        self.next_receiver().is_some()
    }

    /// Returns the peer that gets the next chunk, if one may be sent now.
    fn next_receiver(&self) -> Option<NodeId> {
        let is_link_idle = self.chunks_left.is_none();
        let due = self.transfers.iter().filter(|(_, transfer)| {
            self.chunks_left != Some(0)
                && transfer.is_due(is_link_idle)
                && transfer.unsent().is_some()
        });
        due.min_by_key(|(_, transfer)| transfer.sent_us).map(|(peer, _)| *peer)
    }

    /// Returns the peers whose next chunk must be read from disk.
    pub(super) fn waiting_peers(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.transfers.iter();
        let waiting =
            waiting.filter(|(_, transfer)| !transfer.is_at_end && transfer.unsent().is_none());
        waiting.map(|(peer, _)| *peer)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use wire::{Op, SessionId, WriteId};

    use super::*;
    use crate::fixture::Member;

    const CHUNK_LEN: u64 = 16;
    const TICK_COUNT: u64 = 300;

    /// What a leader has sent during a transfer of three seconds.
    struct Sent {
        chunk_count: u64,
        in_flight_max: usize,
    }

    /// The conditions of a simulated transfer: the link's speed, and whether clients are active.
    #[derive(Clone, Copy, Default)]
    struct Scene {
        round_trip_ticks: u64,
        /// The time for which each chunk occupies the link.
        chunk_ticks: u64,
        has_clients: bool,
    }

    /// Returns a leader, and the last entry of its snapshot of 2,000 chunks.
    fn with_snapshot() -> (Member, EntryId) {
        let mut leader = Member::leader();
        // Ticks log the rises of the cluster's level, which must not follow the put.
        while leader.node.level().level < wire::LEVEL_MAX {
            leader.tick(0);
            leader.drive();
            leader.both_accept();
        }
        let birth_index = raft::Index(1);
        let write_id = WriteId { session: SessionId(1), birth_index, seq: 1, first_unanswered: 1 };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &Op::put(b"k", &[0; 32_000]), &mut command);
        let last = leader.node.replica.append(&command).unwrap();
        while leader.node.raft().snapshot() != last {
            leader.tick(1);
            leader.both_accept();
        }
        leader.node.replica.config.bounds.chunk_bytes_max = CHUNK_LEN.try_into().unwrap();
        (leader, last)
    }

    fn transfer(scene: Scene) -> Sent {
        let (mut leader, last) = with_snapshot();
        let mut sent = Sent { chunk_count: 0, in_flight_max: 0 };
        // The tick at which each request will arrive, and its offset.
        let mut fetches = VecDeque::from([(0, 0)]);
        let mut link_free_at = 0;
        for tick in 0..TICK_COUNT {
            if scene.has_clients {
                leader.node.replica.peer_reads.client_asked(leader.now_us);
            }
            leader.tick(0);
            loop {
                for _chunk in leader.drive() {
                    sent.chunk_count += 1;
                    link_free_at = link_free_at.max(tick) + scene.chunk_ticks;
                    let due = link_free_at + scene.round_trip_ticks;
                    fetches.push_back((due, sent.chunk_count * CHUNK_LEN));
                }
                sent.in_flight_max = sent.in_flight_max.max(fetches.len());
                let is_due = |(due, offset): &mut (u64, u64)| *due <= tick && *offset < 30_000;
                let Some((_, offset)) = fetches.pop_front_if(is_due) else { break };
                leader.node.replica.snapshot_handler().chunk_requested(
                    NodeId(2),
                    last,
                    offset,
                    false,
                );
            }
        }
        sent
    }

    #[test]
    fn the_rate_of_a_transfer_is_limited_only_while_clients_use_the_cluster() {
        let limit = TICK_COUNT * u64::from(CHUNKS_PER_TICK_MAX);
        assert_eq!(transfer(Scene { has_clients: true, ..Scene::default() }).chunk_count, limit);
        assert!(transfer(Scene::default()).chunk_count > 3 * limit);
    }

    #[test]
    fn the_links_are_not_idle_while_a_write_waits_for_its_commit() {
        let (mut leader, _) = with_snapshot();
        assert!(leader.node.replica.may_fill_links());
        let mut command = Vec::new();
        wire::Command::Expire.encode(&mut command);
        leader.node.replica.append(&command).unwrap();
        assert!(!leader.node.replica.may_fill_links());
    }

    #[test]
    fn the_window_of_a_transfer_grows_only_on_an_idle_link_that_can_carry_more() {
        let distant = Scene { round_trip_ticks: 8, ..Scene::default() };
        assert_eq!(transfer(distant).in_flight_max, SNAPSHOT_WINDOW_CHUNKS_MAX);
        assert_eq!(transfer(Scene { has_clients: true, ..distant }).in_flight_max, 1);
        assert_eq!(transfer(Scene { chunk_ticks: 20, ..distant }).in_flight_max, 2);
    }

    #[test]
    fn a_transfer_keeps_a_slow_idle_link_busy_with_at_most_two_chunks_in_flight() {
        // A chunk takes 20 ms, as with 100 Mbit/s.
        let thin = Scene { chunk_ticks: 2, ..Scene::default() };
        let sent = transfer(thin);
        assert_eq!(sent.in_flight_max, 2);
        assert!(sent.chunk_count >= TICK_COUNT / thin.chunk_ticks);
    }
}
