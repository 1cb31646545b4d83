//! A limit on the memory that long replies take while they arrive, for many clients together.
//!
//! Nobody knows the length of a reply before its frame begins. A connection then reserves memory
//! for the whole frame before it reads on, so connections cannot block each other halfway.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use wire::limits::FRAME_BODY_LEN_MAX;

/// The length of the frames that need no reservation, and of one read without a reservation.
pub(super) const SHORT_LEN: usize = 64 << 10;
/// The memory for each byte of a frame: two in a buffer that doubles, and one in the decoded reply.
const BYTES_PER_BYTE: usize = 3;

/// The memory for the long replies of several clients. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ReplyMemory(Arc<Mutex<Reservations>>);

#[derive(Debug, Default)]
struct Reservations {
    /// The number and the frame length of each reservation, the oldest first.
    queue: VecDeque<(u64, usize)>,
    count: u64,
}

impl ReplyMemory {
    /// The size of the memory, which is enough for the longest frame.
    pub const BYTES: usize = BYTES_PER_BYTE * FRAME_BODY_LEN_MAX;

    /// Queues a reservation for a frame of this length.
    pub(super) fn reserve(&self, frame_len: usize) -> Reservation {
        let mut all = self.0.lock();
        all.count += 1;
        let number = all.count;
        all.queue.push_back((number, frame_len.min(FRAME_BODY_LEN_MAX)));
        Reservation { memory: self.clone(), number }
    }
}

/// The memory for one frame, or a place in the queue for it. Dropping it frees the memory.
pub(super) struct Reservation {
    memory: ReplyMemory,
    number: u64,
}

impl Reservation {
    /// Returns whether this and all earlier reservations fit into the memory.
    pub(super) fn is_granted(&self) -> bool {
        let all = self.memory.0.lock();
        let up_to_this = all.queue.iter().take_while(|(number, _)| *number <= self.number);
        BYTES_PER_BYTE * up_to_this.map(|(_, len)| len).sum::<usize>() <= ReplyMemory::BYTES
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.0.lock().queue.retain(|(number, _)| *number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_get_their_memory_in_the_order_of_arrival() {
        let memory = ReplyMemory::default();
        let [first, longest, short] =
            [1 << 20, usize::MAX, 1 << 20].map(|frame_len| memory.reserve(frame_len));
        assert!(first.is_granted() && !longest.is_granted() && !short.is_granted());
        drop(first);
        assert!(longest.is_granted() && !short.is_granted());
        drop(longest);
        assert!(short.is_granted());
    }
}
