//! Sends snapshots to peers that need older entries than the log has. The peer asks for its first
//! missing byte after each chunk, which is the flow control and lets it resume after any break.
//!
//! A transfer's window grows until chunks begin to queue, so that it hardly delays clients. But it
//! always may send two bytes for each new byte of the log, so that writers cannot starve it.

use std::collections::BTreeMap;

use data::{SnapshotPart, StoreError};
use raft::{EntryId, NodeId};
use wire::PeerFrame;
use wire::limits::SNAPSHOT_CHUNK_LEN_MAX;

use super::SnapshotHandler;
use super::take::exceeds_history;
use crate::limits::{
    CHUNK_QUEUED_US_MAX, SNAPSHOT_PACE, SNAPSHOT_TRUSTED_US, SNAPSHOT_WINDOW_BYTES_MAX,
    SNAPSHOT_WINDOW_CHUNKS_MAX, TRANSFER_FRAME_US_MAX,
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
    /// The bytes of all snapshots that each peer has confirmed.
    confirmed_bytes: BTreeMap<NodeId, u64>,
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
    window: Window,
    loaded: Option<Loaded>,
    /// The time at which the last chunk was sent.
    sent_us: u64,
    /// The time of the peer's last request.
    requested_us: u64,
}

impl Transfer {
    /// Returns the length of the file and its bytes from `next_offset` on, as far as they have been
    /// read. They are empty only beyond the end of the file.
    fn unsent(&self) -> Option<(u64, &[u8])> {
        let Loaded { file_len, offset, bytes } = self.loaded.as_ref()?;
        let rest = bytes.get(usize::try_from(self.next_offset.checked_sub(*offset)?).ok()?..)?;
        (!rest.is_empty() || bytes.is_empty()).then_some((*file_len, rest))
    }

    fn is_due(&self) -> bool {
        !self.is_at_end && self.window.has_room(self.next_offset - self.fetched_offset)
    }
}

/// The limit on the bytes in flight for a snapshot transfer.
#[derive(Default)]
struct Window {
    chunk_bytes: u64,
    /// The bytes that can be in flight without a queue.
    bytes: u64,
    /// The bytes that may be sent even if they queue, because the log has grown.
    owed_bytes: u64,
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

impl Window {
    fn bytes_max(&self) -> u64 {
        SNAPSHOT_WINDOW_CHUNKS_MAX as u64 * self.chunk_bytes
    }

    fn has_room(&self, in_flight_bytes: u64) -> bool {
        let is_owed = self.chunk_bytes <= self.owed_bytes;
        in_flight_bytes < if is_owed { self.bytes_max() } else { self.bytes.max(self.chunk_bytes) }
    }

    /// Notes that the peer has confirmed the bytes before `offset`, and adjusts the window. If the
    /// confirmed chunk was hardly delayed by queueing, the window grows to twice what was in flight
    /// when it was sent. Otherwise the window shrinks to one chunk less than was in flight.
    fn confirm(&mut self, offset: u64, now_us: u64) {
        let confirmed = self.sent.remove(&offset);
        self.sent.retain(|end, _| offset < *end);
        let Some(SentChunk { at_us, in_flight_bytes }) = confirmed else { return };
        let round_trip_us = now_us - at_us;
        let shortest_us = self.round_trip_us_min.map_or(round_trip_us, |us| us.min(round_trip_us));
        self.round_trip_us_min = Some(shortest_us);
        // The round trips of a long link vary by more.
        let bytes = if round_trip_us - shortest_us <= CHUNK_QUEUED_US_MAX.max(shortest_us / 4) {
            self.bytes.max(2 * in_flight_bytes)
        } else {
            self.bytes.min(in_flight_bytes.saturating_sub(self.chunk_bytes))
        };
        self.bytes = bytes.min(self.bytes_max());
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
        let confirmed = earlier.as_ref().map_or(0, |one| offset - one.fetched_offset);
        *sender.confirmed_bytes.entry(peer).or_default() +=
            confirmed.min(SNAPSHOT_WINDOW_BYTES_MAX as u64);
        let (next_offset, is_at_end) = (earlier.as_ref())
            .filter(|earlier| offset < earlier.next_offset)
            .map_or((offset, false), |earlier| (earlier.next_offset, earlier.is_at_end));

        let (mut window, loaded, sent_us) = earlier
            .map(|earlier| (earlier.window, earlier.loaded, earlier.sent_us))
            .unwrap_or_default();
        window.chunk_bytes = self.config.bounds.chunk_bytes_max as u64;
        window.confirm(offset, now_us);
        let transfer = Transfer {
            last,
            fetched_offset: offset,
            next_offset,
            is_at_end,
            window,
            loaded,
            sent_us,
            requested_us: now_us,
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

    /// Sends the next chunk of a snapshot, if one is due and has been read.
    pub(crate) fn send_snapshots(&mut self, outbox: &mut impl Outbox) {
        self.update_catch_ups();
        let sender = &mut self.snapshots.sender;
        // A receiver that is gone must not hold memory. If it comes back, it asks again.
        let now_us = self.clock.now_us;
        sender.transfers.retain(|_, one| now_us < one.requested_us + TRANSFER_FRAME_US_MAX);
        let Some(peer) = sender.next_receiver() else { return };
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

        let len = bytes.len() as u64;
        transfer.window.owed_bytes = transfer.window.owed_bytes.saturating_sub(len);
        transfer.next_offset += len;
        transfer.is_at_end = file_len <= transfer.next_offset;
        transfer.sent_us = self.clock.now_us;
        let in_flight_bytes = transfer.next_offset - transfer.fetched_offset;
        let sent = SentChunk { at_us: self.clock.now_us, in_flight_bytes };
        transfer.window.sent.insert(transfer.next_offset, sent);
        if transfer.is_at_end || transfer.unsent().is_none() {
            transfer.loaded = None;
        }
    }

    /// Starts to read the next chunks for one of the `waiting_peers`: as many as have `len` bytes
    /// by default.
    pub(crate) fn read_for(&mut self, peer: NodeId, len: u64) -> Result<(), StoreError> {
        let sender = &mut self.snapshots.sender;
        let Transfer { last, next_offset, .. } = sender.transfers[&peer];
        sender.reading = (last, next_offset);
        let len_max =
            len / SNAPSHOT_CHUNK_LEN_MAX as u64 * self.config.bounds.chunk_bytes_max as u64;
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

    /// Lets all transfers keep ahead of the log, which has grown by `len` bytes.
    pub(crate) fn log_grew(&mut self, len: u64) {
        for Transfer { window, .. } in self.transfers.values_mut() {
            window.owed_bytes = (window.owed_bytes + SNAPSHOT_PACE * len).min(window.bytes_max());
        }
    }

    /// Returns how many bytes of snapshots `peer` has received from this process.
    pub(crate) fn confirmed_bytes(&self, peer: NodeId) -> u64 {
        self.confirmed_bytes.get(&peer).copied().unwrap_or(0)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.next_receiver().is_some()
    }

    /// Returns the peer that gets the next chunk, if one may be sent now.
    fn next_receiver(&self) -> Option<NodeId> {
        let transfers = self.transfers.iter();
        let due = transfers.filter(|(_, one)| one.is_due() && one.unsent().is_some());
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

    /// The conditions of a simulated transfer: the link's speed, and that of the writers.
    #[derive(Clone, Copy, Default)]
    struct Scene {
        round_trip_ticks: u64,
        /// The time for which each chunk occupies the link.
        chunk_ticks: u64,
        /// The bytes by which the log grows in each tick.
        written_bytes: u64,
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
            leader.node.replica.snapshots.sender.log_grew(scene.written_bytes);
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
    fn a_transfer_whose_receiver_is_gone_gives_its_memory_back() {
        let (mut leader, last) = with_snapshot();
        leader.node.replica.snapshot_handler().chunk_requested(NodeId(2), last, 0, false);
        leader.drive();
        assert!(leader.node.replica.snapshots.sender.transfers[&NodeId(2)].loaded.is_some());
        leader.now_us += TRANSFER_FRAME_US_MAX;
        leader.tick(0);
        leader.drive();
        assert!(leader.node.replica.snapshots.sender.transfers.is_empty());
    }

    #[test]
    fn a_transfer_gets_two_bytes_for_each_new_byte_of_the_log_even_if_they_queue() {
        let thin = Scene { chunk_ticks: 20, ..Scene::default() };
        let busy = transfer(Scene { written_bytes: CHUNK_LEN, ..thin });
        assert_eq!(busy.in_flight_max, SNAPSHOT_WINDOW_CHUNKS_MAX);
    }

    #[test]
    fn the_window_of_a_transfer_grows_only_on_a_link_that_can_carry_more() {
        let distant = Scene { round_trip_ticks: 8, ..Scene::default() };
        assert_eq!(transfer(distant).in_flight_max, SNAPSHOT_WINDOW_CHUNKS_MAX);
        assert_eq!(transfer(Scene { chunk_ticks: 20, ..distant }).in_flight_max, 2);
    }

    #[test]
    fn a_transfer_keeps_a_slow_link_busy_with_at_most_two_chunks_in_flight() {
        // A chunk takes 20 ms, as with 100 Mbit/s.
        let thin = Scene { chunk_ticks: 2, ..Scene::default() };
        let sent = transfer(thin);
        assert_eq!(sent.in_flight_max, 2);
        assert!(sent.chunk_count >= TICK_COUNT / thin.chunk_ticks);
    }
}
