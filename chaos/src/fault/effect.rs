//! The measured effect of a fault: packets, milliseconds, bytes. An exit status of 0 is no proof
//! that a fault had an effect.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::host::link::{Counters, Policy};

/// The measured effect of a fault. Fields that are 0 are not serialised.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Effect {
    /// Packets dropped at cut links.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_cut: u64,
    /// Packets answered by a reset.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_reset: u64,
    /// Packets that were lost at random.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_lost: u64,
    /// Packets that were duplicated.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_duplicated: u64,
    /// Packets that were overtaken by others.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_reordered: u64,
    /// Packets that were delayed.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_delayed: u64,
    /// The total delay of all delayed packets.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) delayed_ms: u64,
    /// Packets dropped because the queue of a slow link was full.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) packets_queue_full: u64,
    /// The number of processes that were killed.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) killed: u64,
    /// The sum of the nodes' downtimes.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) down_ms: u64,
    /// The sum of the times that processes were stopped according to /proc.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) stopped_ms: u64,
    /// Bytes of files that were cut off, changed or moved away, or that a power cut has lost.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) bytes_lost: u64,
    /// Bytes written until the disk was full.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) bytes_filled: u64,
    /// The number of leadership transfers that changed the leader.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) transferred: u64,
    /// Syncs that were delayed.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) syncs_delayed: u64,
    /// How far the skewed clocks were from the real time when the fault ended, summed over the
    /// nodes.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) skewed_ms: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Effect {
    /// Adds a link's packet counters, but only those that `policy` can have caused, because another
    /// fault may be active on the same link.
    pub(crate) fn add_packets(&mut self, counters: Counters, policy: &Policy) {
        let if_it = |does: bool, count: u64| if does { count } else { 0 };
        let delays = !policy.delay.is_zero() || !policy.jitter.is_zero() || policy.rate.is_some();
        self.packets_cut += if_it(policy.cut, counters.cut);
        self.packets_reset += if_it(policy.reset, counters.reset);
        self.packets_lost += if_it(policy.loss > 0.0, counters.lost);
        self.packets_duplicated += if_it(policy.duplicate > 0.0, counters.duplicated);
        self.packets_reordered += if_it(policy.reorder > 0.0, counters.reordered);
        self.packets_delayed += if_it(delays, counters.delayed);
        self.delayed_ms += if_it(delays, counters.delayed_us / 1000);
        self.packets_queue_full += if_it(policy.rate.is_some(), counters.queue_full);
    }

    pub(crate) fn is_nothing(&self) -> bool {
        *self == Effect::default()
    }

    /// Returns the field-by-field sum of two effects.
    pub(crate) fn with(self, other: &Effect) -> Effect {
        Effect {
            packets_cut: self.packets_cut + other.packets_cut,
            packets_reset: self.packets_reset + other.packets_reset,
            packets_lost: self.packets_lost + other.packets_lost,
            packets_duplicated: self.packets_duplicated + other.packets_duplicated,
            packets_reordered: self.packets_reordered + other.packets_reordered,
            packets_delayed: self.packets_delayed + other.packets_delayed,
            delayed_ms: self.delayed_ms + other.delayed_ms,
            packets_queue_full: self.packets_queue_full + other.packets_queue_full,
            killed: self.killed + other.killed,
            down_ms: self.down_ms + other.down_ms,
            stopped_ms: self.stopped_ms + other.stopped_ms,
            bytes_lost: self.bytes_lost + other.bytes_lost,
            bytes_filled: self.bytes_filled + other.bytes_filled,
            transferred: self.transferred + other.transferred,
            syncs_delayed: self.syncs_delayed + other.syncs_delayed,
            skewed_ms: self.skewed_ms + other.skewed_ms,
        }
    }
}

/// Lists the fields that are not 0, such as `killed 1, stopped_ms 2900`.
impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = serde_json::json!(self);
        let fields = fields.as_object().into_iter().flatten();
        let words: Vec<String> = fields.map(|(name, value)| format!("{name} {value}")).collect();
        if words.is_empty() { f.write_str("no effect") } else { f.write_str(&words.join(", ")) }
    }
}
