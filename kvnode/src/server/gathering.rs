//! Group commit: a leader waits a moment for more writes before it syncs.
//!
//! Clients that have just got their replies send their next writes within microseconds. Without the wait the first of them would get a sync of its own,
//! and the others would wait for the next. A single client never waits, since its batches are all alike.

use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use mio::Events;
use nix::poll::{PollFd, PollFlags, ppoll};

use super::Server;
use super::connection::ListenerKind;
use super::limits::GATHER_MAX;
use crate::exit::Failure;

impl Server {
    /// Reads requests until the batch is as large as the last one, for half the time of the last sync at most.
    pub(super) fn gather(&mut self, events: &mut Events, now: Instant) -> Result<(), Failure> {
        if !self.node.replica.is_batch_short() {
            return Ok(());
        }
        let until = Instant::now() + Duration::from_micros(self.node.store().last_sync_us() / 2).min(GATHER_MAX);
        while self.node.replica.is_batch_short()
            && !self.is_turn_full()
            && self.network.queues(ListenerKind::Client).is_empty()
            && let Some(left) = until.checked_duration_since(Instant::now())
        {
            // mio would round the time up to a millisecond. After an error the loop just comes back sooner.
            let _ = ppoll(&mut [PollFd::new(self.poll.registry().as_fd(), PollFlags::POLLIN)], Some(left.into()), None);
            self.take_events(events, Duration::ZERO)?;
            self.read_ready(ListenerKind::Client, now);
        }
        // A listener may have become ready meanwhile. It causes no second event.
        self.has_more_to_accept |= self.listeners.iter().any(|listener| listener.pending);
        Ok(())
    }
}
