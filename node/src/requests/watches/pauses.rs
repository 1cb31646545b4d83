//! Measures the pauses between writes, in which a node can answer watches without delaying a
//! writer.
//!
//! Only the time in which the node sleeps with no write under way counts. A write that has waited
//! in its socket while the node was busy follows no pause.

use crate::limits::WATCH_REPLY_US;

#[derive(Default)]
pub(crate) struct Pauses {
    /// The time at which the node went to sleep, or `None` if it is awake or a write is under way.
    asleep_since_us: Option<u64>,
    /// The total time for which the node has slept since the last write, with no write under way.
    current_us: u64,
    /// The time that is left for replies to watches: the pause before the last write plus the pause
    /// since, minus `WATCH_REPLY_US` for each reply since that write.
    spare_us: u64,
}

impl Pauses {
    /// Notes that the node goes to sleep after a turn. The sleep counts as a pause only if
    /// `is_quiet`, which says that all entries of the log are applied.
    pub(crate) fn sleep(&mut self, is_quiet: bool, now_us: u64) {
        self.asleep_since_us = is_quiet.then_some(now_us);
    }

    /// Notes that the node wakes up for a turn. If it slept with no write under way, that time
    /// counts towards the pause since the last write, in which watches can be answered.
    pub(crate) fn wake(&mut self, now_us: u64) {
        let slept_us = self.asleep_since_us.take().map_or(0, |since| now_us.saturating_sub(since));
        self.current_us += slept_us;
        self.spare_us += slept_us;
    }

    /// Notes that entries were applied, which ends the current pause. The next pause is expected to
    /// be as long, so that much time is available for replies.
    pub(super) fn written(&mut self) {
        self.spare_us = std::mem::take(&mut self.current_us);
    }

    /// Notes that a watch was answered, which uses up `WATCH_REPLY_US` of the available time.
    pub(super) fn replied(&mut self) {
        self.spare_us = self.spare_us.saturating_sub(WATCH_REPLY_US);
    }

    /// Returns whether the pauses between writes leave enough time to answer `reply_count` watches.
    pub(super) fn fit(&self, reply_count: usize) -> bool {
        self.missing_us(reply_count) == 0
    }

    /// Returns the time at which the current pause will be long enough to answer `reply_count`
    /// watches. Returns `None` if the node is awake or a write is under way.
    pub(super) fn fit_at_us(&self, reply_count: usize) -> Option<u64> {
        Some(self.asleep_since_us? + self.missing_us(reply_count))
    }

    fn missing_us(&self, reply_count: usize) -> u64 {
        (reply_count as u64 * WATCH_REPLY_US).saturating_sub(self.spare_us)
    }
}
