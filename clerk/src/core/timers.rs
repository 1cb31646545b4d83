//! The next timeout of each request. They are sorted, so that a turn costs nothing for requests
//! that are not due: a hundred thousand may wait, and there is a turn for every few replies.

use std::collections::BTreeSet;

use super::pending::PendingRequest;
use crate::core::RequestNumber;

/// The unfinished requests, sorted by the time of their next timeout.
#[derive(Debug, Default)]
pub(super) struct Timers(BTreeSet<(u64, RequestNumber)>);

impl Timers {
    /// Updates the timer of a request. Call it whenever the request's phase may have changed.
    pub(super) fn set(&mut self, number: RequestNumber, pending: &mut PendingRequest) {
        let due_us = pending.next_due_us();
        if pending.timer_us != Some(due_us) {
            self.clear(number, pending);
            self.0.insert((due_us, number));
            pending.timer_us = Some(due_us);
        }
    }

    /// Removes the timer of a request.
    pub(super) fn clear(&mut self, number: RequestNumber, pending: &mut PendingRequest) {
        if let Some(due_us) = pending.timer_us.take() {
            self.0.remove(&(due_us, number));
        }
    }

    /// Returns the requests whose timers have expired.
    pub(super) fn due(&self, now_us: u64) -> BTreeSet<RequestNumber> {
        self.0
            .iter()
            .take_while(|(due_us, _)| *due_us <= now_us)
            .map(|(_, number)| *number)
            .collect()
    }

    /// Returns the time of the earliest timer.
    pub(super) fn first_us(&self) -> Option<u64> {
        self.0.first().map(|(due_us, _)| *due_us)
    }
}
