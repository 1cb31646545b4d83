//! Queues of connections to read, to flush and to close. There is one set for peers, which every
//! turn empties, and one for clients, which a turn serves for a limited time. So a peer's message
//! never waits for many clients.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use node::limits::QUEUE_CAPACITY_KEPT;

use super::connection::{CloseReason, ConnectionKey};

#[derive(Default)]
pub(crate) struct WorkQueues {
    /// The connections to read from.
    pub(crate) ready: VecDeque<ConnectionKey>,
    /// The connections with output to write.
    pub(crate) unsent: VecDeque<ConnectionKey>,
    /// The connections to close, each with the reason.
    pub(crate) closing: VecDeque<(ConnectionKey, CloseReason)>,
}

impl WorkQueues {
    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.unsent.is_empty() && self.closing.is_empty()
    }

    /// Frees the spare capacity of long queues.
    pub(crate) fn release(&mut self) {
        self.ready.shrink_to(QUEUE_CAPACITY_KEPT);
        self.unsent.shrink_to(QUEUE_CAPACITY_KEPT);
        self.closing.shrink_to(QUEUE_CAPACITY_KEPT);
    }
}

/// Calls `piece` until it returns false or `time` has passed. The first call is not timed. Returns
/// whether there may be more.
pub(crate) fn work_for(time: Duration, mut piece: impl FnMut() -> bool) -> bool {
    let mut start = None; // most queues are empty, and need no clock
    while piece() {
        let now = Instant::now();
        if now - *start.get_or_insert(now) >= time {
            return true;
        }
    }
    false
}
