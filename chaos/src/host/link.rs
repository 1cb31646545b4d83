//! The policy of one directed link, and its packet counters.

use std::time::Duration;

use serde::Serialize;

/// The faults of a directed link. The default has none.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Policy {
    /// All packets are dropped.
    pub(crate) cut: bool,
    /// TCP segments are dropped, and both sides get a reset.
    pub(crate) reset: bool,
    /// The share of packets that are lost, 0 to 1.
    pub(crate) loss: f64,
    /// The share of packets that are duplicated.
    pub(crate) duplicate: f64,
    /// The share of packets that are held back, each for a random time up to [`REORDER_HOLD`], so
    /// that later ones overtake them.
    pub(crate) reorder: f64,
    /// An additional delay of all packets.
    pub(crate) delay: Duration,
    /// A random delay on top of `delay`, drawn per packet; the order is kept.
    pub(crate) jitter: Duration,
    /// The bandwidth limit in bytes per second, if there is one.
    pub(crate) rate: Option<u64>,
}

/// A new policy for the link from one host to another.
pub(crate) struct LinkChange {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) policy: Policy,
}

/// The longest time that a packet is held back for reordering: long enough for many others to pass.
pub(crate) const REORDER_HOLD: Duration = Duration::from_millis(20);
/// The longest time that a packet may queue at a rate-limited link. Further packets are dropped, as
/// by a router.
pub(crate) const RATE_QUEUE: Duration = Duration::from_millis(500);

impl Policy {
    /// Returns the policy of a link that has the faults of both: delays add up, probabilities
    /// compound, and the lower bandwidth applies.
    pub(crate) fn and(self, other: Policy) -> Policy {
        // The second share applies to the packets that the first has left.
        let either = |a: f64, b: f64| 1.0 - (1.0 - a) * (1.0 - b);
        Policy {
            cut: self.cut || other.cut,
            reset: self.reset || other.reset,
            loss: either(self.loss, other.loss),
            duplicate: either(self.duplicate, other.duplicate),
            reorder: either(self.reorder, other.reorder),
            delay: self.delay + other.delay,
            jitter: self.jitter + other.jitter,
            rate: [self.rate, other.rate].into_iter().flatten().min(),
        }
    }

    /// Returns whether a packet may take longer with this policy than with the other.
    pub(crate) fn is_slower_than(&self, other: &Policy) -> bool {
        let rate = |policy: &Policy| policy.rate.unwrap_or(u64::MAX);
        self.delay > other.delay || self.jitter > other.jitter || rate(self) < rate(other)
    }

    /// Returns whether a firewall can implement this policy. A firewall can drop and reject
    /// packets, but not delay them.
    pub(crate) fn is_filter(&self) -> bool {
        Policy { cut: false, reset: false, loss: 0.0, ..*self } == Policy::default()
    }
}

/// Packet counters of a link since its creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct Counters {
    /// Packets that have arrived or are in transit.
    pub(crate) passed: u64,
    /// Packets dropped because the link was cut.
    pub(crate) cut: u64,
    /// Packets that were answered by a TCP reset.
    pub(crate) reset: u64,
    /// Packets that were lost at random.
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Packets that were overtaken by a later one.
    pub(crate) reordered: u64,
    pub(crate) delayed: u64,
    /// The total delay of all packets. Packets in transit count with their delay so far.
    pub(crate) delayed_us: u64,
    /// Packets dropped because the queue of a slow link was full.
    pub(crate) queue_full: u64,
}

impl Counters {
    /// Adds the delay of one packet.
    pub(crate) fn add_delay(&mut self, delay: Duration) {
        self.delayed += u64::from(!delay.is_zero());
        self.delayed_us += u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
    }

    /// Returns the field-by-field sum of two sets of counters.
    pub(crate) fn plus(self, other: Counters) -> Counters {
        self.zip(other, |a, b| a + b)
    }

    /// Returns how much each counter has grown since `before`.
    pub(crate) fn since(self, before: Counters) -> Counters {
        self.zip(before, |now, then| now - then)
    }

    fn zip(self, other: Counters, f: impl Fn(u64, u64) -> u64) -> Counters {
        Counters {
            passed: f(self.passed, other.passed),
            cut: f(self.cut, other.cut),
            reset: f(self.reset, other.reset),
            lost: f(self.lost, other.lost),
            duplicated: f(self.duplicated, other.duplicated),
            reordered: f(self.reordered, other.reordered),
            delayed: f(self.delayed, other.delayed),
            delayed_us: f(self.delayed_us, other.delayed_us),
            queue_full: f(self.queue_full, other.queue_full),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_faults_on_a_link_are_combined() {
        let a = Policy {
            loss: 0.5,
            delay: Duration::from_millis(10),
            rate: Some(1000),
            ..Policy::default()
        };
        let b =
            Policy { loss: 0.5, delay: Duration::from_millis(5), cut: true, ..Policy::default() };
        let both = a.and(b);
        assert_eq!(
            (both.loss, both.delay, both.rate, both.cut),
            (0.75, Duration::from_millis(15), Some(1000), true)
        );
        assert_eq!(Policy::default().and(Policy::default()), Policy::default());
    }

    #[test]
    fn a_firewall_can_drop_and_reset_but_not_delay() {
        assert!(Policy { cut: true, reset: true, loss: 0.1, ..Policy::default() }.is_filter());
        assert!(!Policy { jitter: Duration::from_millis(1), ..Policy::default() }.is_filter());
        assert!(!Policy { rate: Some(1), ..Policy::default() }.is_filter());
    }
}
