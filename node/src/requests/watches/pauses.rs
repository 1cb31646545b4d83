//! Measures the pauses of writers, in which replies to watches delay nobody.
//!
//! Only the time in which the node sleeps with no write under way counts. A write that has waited
//! in its socket while the node was busy follows no pause.

use crate::limits::WATCH_REPLY_US;

#[derive(Default)]
pub(crate) struct Pauses {
    /// The time since which the node has slept with no write under way, if it does.
    asleep_since_us: Option<u64>,
    /// The length of the pause since the last write.
    current_us: u64,
    /// The time that replies may still take: the pause before the last write and the one since,
    /// less the replies that were sent since that write.
    spare_us: u64,
}

impl Pauses {
    /// Notes the end of a turn. `is_quiet` says that all entries of the log are applied.
    pub(crate) fn sleep(&mut self, is_quiet: bool, now_us: u64) {
        self.asleep_since_us = is_quiet.then_some(now_us);
    }

    /// Notes the beginning of a turn.
    pub(crate) fn wake(&mut self, now_us: u64) {
        let slept_us = self.asleep_since_us.take().map_or(0, |since| now_us.saturating_sub(since));
        self.current_us += slept_us;
        self.spare_us += slept_us;
    }

    /// Notes that entries were applied. The next pause is expected to be as long as the last.
    pub(super) fn written(&mut self) {
        self.spare_us = std::mem::take(&mut self.current_us);
    }

    /// Notes the reply to a watch.
    pub(super) fn replied(&mut self) {
        self.spare_us = self.spare_us.saturating_sub(WATCH_REPLY_US);
    }

    /// Returns whether the writers leave enough time for `reply_count` replies.
    pub(super) fn fit(&self, reply_count: usize) -> bool {
        self.missing_us(reply_count) == 0
    }

    /// Returns the time at which `reply_count` replies will fit if the node sleeps until then, or
    /// `None` if a write is under way.
    pub(super) fn fit_at_us(&self, reply_count: usize) -> Option<u64> {
        Some(self.asleep_since_us? + self.missing_us(reply_count))
    }

    fn missing_us(&self, reply_count: usize) -> u64 {
        (reply_count as u64 * WATCH_REPLY_US).saturating_sub(self.spare_us)
    }
}
