//! Group commit: a leader waits a moment for more writes before it syncs.
//!
//! Clients that have just got their replies send their next writes within microseconds. Without the
//! wait the first of them would get a sync of its own, and the others would wait for the next. A
//! single client never waits, since its batches are all alike.

use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use mio::Events;
use nix::poll::{PollFd, PollFlags, ppoll};
use node::limits::GATHER_US_MAX;

use super::connection::ListenerKind;
use super::{Halt, Server};

impl Server {
    /// Reads further requests while writes keep arriving, so that one sync of the log covers a
    /// larger batch. If the batch is then smaller than the last one, waits for more: for half the
    /// time of the last sync at most.
    pub(crate) fn gather(&mut self, events: &mut Events, now: Instant) -> Result<(), Halt> {
        let Some(wait_us) =
            self.node.gather_us().filter(|_| self.node.raft().log().unsaved_bytes() > 0)
        else {
            return Ok(());
        };
        let until = Instant::now() + Duration::from_micros(GATHER_US_MAX);
        let mut wait_left = Duration::from_micros(wait_us);
        while self.may_read_more()
            && let start = Instant::now()
            && start < until
        {
            let last_index = self.node.raft().log().last_index();
            self.take_events(events, Duration::ZERO)?;
            self.read_ready(ListenerKind::Client, now);
            if self.node.raft().log().last_index() > last_index {
                continue;
            }
            if self.node.replica.gather_us() == 0 || wait_left.is_zero() || !self.may_read_more() {
                break;
            }
            // mio would round the time up to a millisecond. After an error the loop just comes back
            // sooner.
            let timeout = wait_left.min(until - start);
            let _ = ppoll(
                &mut [PollFd::new(self.poll.registry().as_fd(), PollFlags::POLLIN)],
                Some(timeout.into()),
                None,
            );
            // Time spent on requests that added no write counts as waiting.
            wait_left = wait_left.saturating_sub(start.elapsed());
        }
        // A listener may have become ready meanwhile. It causes no second event.
        self.has_more_to_accept |= self.listeners.iter().any(|listener| listener.pending);
        Ok(())
    }

    /// Returns whether this event-loop turn is below its limit of request bytes, and no client
    /// connection is still queued for service.
    fn may_read_more(&mut self) -> bool {
        !self.is_turn_full() && self.network.queues(ListenerKind::Client).is_empty()
    }
}
