//! The last durations of something that repeats: the syncs of a disk, or the round trips to a peer.

use std::collections::VecDeque;

/// The number of samples that are kept. Under load, new ones replace them soon after trouble has
/// ended.
const SAMPLES_MAX: usize = 64;

/// The time for which a sample counts as recent, so that timeouts also fall on an idle node.
const RECENT_US: u64 = 15_000_000;

/// The number of longest samples that are ignored. A process that is paused in a sync measures the
/// pause, which says nothing about its next sync.
const OUTLIERS: usize = 2;

/// The number of latest samples whose median says what is usual.
const STEADY_OF: usize = 7;

/// The number of latest samples whose median says what to expect next. The syncs of a single vote
/// replace them all.
const NEXT_OF: usize = 3;

#[derive(Default)]
pub(super) struct Samples {
    /// The measurements, newest first.
    samples: VecDeque<Sample>,
}

struct Sample {
    at_us: u64,
    duration_us: u64,
}

/// Three estimates of a duration, from pessimistic to optimistic.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Estimate {
    /// The longest recent sample apart from outliers, and at least the last. 0 if none is recent.
    pub(super) recent_us: u64,
    /// The expected duration of the next operation: the last sample or the median, whichever is
    /// longer, however old they are.
    pub(super) next_us: u64,
    /// An optimistic estimate of the duration: the last sample or the median, whichever is shorter.
    /// 0 if none is recent.
    pub(super) steady_us: u64,
}

impl Samples {
    pub(super) fn add(&mut self, duration_us: u64, now_us: u64) {
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(Sample { at_us: now_us, duration_us });
    }

    /// Returns the shorter of the last measured duration and the median, or 0 if the last sample is
    /// `age_us` old. It suits operations that are measured rarely.
    pub(super) fn steady_within_us(&self, age_us: u64, now_us: u64) -> u64 {
        let last = self.samples.front().filter(|last| now_us < last.at_us + age_us);
        last.map_or(0, |last| self.estimate(last.at_us).steady_us)
    }

    pub(super) fn estimate(&self, now_us: u64) -> Estimate {
        let Some(&Sample { at_us: last_at_us, duration_us: last_us }) = self.samples.front() else {
            return Estimate::default();
        };
        let next_us = last_us.max(self.median_us::<NEXT_OF>());
        let is_recent = |at_us: u64| now_us < at_us + RECENT_US;
        if !is_recent(last_at_us) {
            return Estimate { next_us, ..Estimate::default() };
        }
        let mut longest = [last_us; OUTLIERS + 1];
        for &Sample { at_us, duration_us } in &self.samples {
            if longest[0] < duration_us && is_recent(at_us) {
                longest[0] = duration_us;
                longest.sort_unstable();
            }
        }
        Estimate {
            recent_us: longest[0],
            next_us,
            steady_us: last_us.min(self.median_us::<STEADY_OF>()),
        }
    }

    fn median_us<const COUNT: usize>(&self) -> u64 {
        let mut latest: [u64; COUNT] =
            std::array::from_fn(|age| self.samples.get(age).map_or(0, |sample| sample.duration_us));
        latest.sort_unstable();
        latest[COUNT / 2]
    }
}

impl Estimate {
    pub(super) fn longest_us(self) -> u64 {
        self.recent_us.max(self.next_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(durations: &[u64], now_us: u64) -> [u64; 3] {
        let mut samples = Samples::default();
        for duration in durations {
            samples.add(*duration, 0);
        }
        let Estimate { recent_us, next_us, steady_us } = samples.estimate(now_us);
        [recent_us, next_us, steady_us]
    }

    #[test]
    fn a_single_slow_sample_raises_the_estimate_only_until_the_next_sample() {
        assert_eq!(estimate(&[1, 1, 1, 1, 900], 0), [900, 900, 1]);
        assert_eq!(estimate(&[1, 1, 1, 1, 900, 1], 0), [1, 1, 1]);
    }

    #[test]
    fn recurring_slow_samples_raise_the_estimate_until_fast_ones_replace_them() {
        let stalls = [900, 1, 1, 800, 1, 1, 700, 1, 1];
        assert_eq!(estimate(&stalls, 0), [700, 1, 1]);
        assert_eq!(estimate(&[&stalls[..], &[1; SAMPLES_MAX]].concat(), 0), [1, 1, 1]);
    }

    #[test]
    fn old_samples_still_predict_the_next_duration_but_no_longer_count_as_recent() {
        assert_eq!(estimate(&[900; 4], RECENT_US - 1), [900, 900, 900]);
        assert_eq!(estimate(&[900; 4], RECENT_US), [0, 900, 0]);
    }
}
