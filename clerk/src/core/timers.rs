//! When each call needs attention although nothing happens. Sorted, so that a turn costs nothing
//! for calls that are not due: a hundred thousand may wait, and there is a turn for every few
//! replies.

use std::collections::BTreeSet;

use super::call::Call;
use crate::core::CallNumber;

/// Has one entry for each unfinished call.
#[derive(Debug, Default)]
pub(super) struct Timers(BTreeSet<(u64, CallNumber)>);

impl Timers {
    /// Call it whenever the phase of the call may have changed.
    pub(super) fn set(&mut self, number: CallNumber, call: &mut Call) {
        let due_us = call.next_due_us();
        if call.timer_us != Some(due_us) {
            self.clear(number, call);
            self.0.insert((due_us, number));
            call.timer_us = Some(due_us);
        }
    }

    /// The call has finished.
    pub(super) fn clear(&mut self, number: CallNumber, call: &mut Call) {
        if let Some(due_us) = call.timer_us.take() {
            self.0.remove(&(due_us, number));
        }
    }

    /// All calls that are due.
    pub(super) fn due(&self, now_us: u64) -> BTreeSet<CallNumber> {
        self.0
            .iter()
            .take_while(|(due_us, _)| *due_us <= now_us)
            .map(|(_, number)| *number)
            .collect()
    }

    /// When the first one is due.
    pub(super) fn first_us(&self) -> Option<u64> {
        self.0.first().map(|(due_us, _)| *due_us)
    }
}
