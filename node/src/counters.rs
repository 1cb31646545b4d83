//! What a node has done since its start, for `status` and the metrics. Counting is an addition of
//! integers; somebody who asks pays for the rest.

use hdrhistogram::Histogram;
use raft::{ElectionReason, Term};
use strum::{Display, EnumCount, EnumIter};
use wire::{BusyReason, Reply};

use crate::requests::request_id::{RequestId, RequestKind};

/// The statistics of a node since its start.
pub struct Counters {
    pub(crate) started_us: u64,
    pub(crate) peer_messages_received: u64,
    pub(crate) peer_bytes: u64,
    /// The durations of the syncs in the current interval of `SYNCS_COUNTED_US`.
    sync_us: Histogram<u32>,
    /// The durations of the syncs in the previous interval.
    older_sync_us: Histogram<u32>,
    syncs_since_us: u64,
    pub(crate) syncs: Buckets,
    /// Entries in each save.
    pub(crate) batches: Buckets,
    /// Answered requests, by `RequestKind` and `Outcome`.
    pub(crate) requests: [[u64; Outcome::COUNT]; RequestKind::COUNT],
    /// Microseconds from a request to its reply, by `RequestKind`.
    pub(crate) latencies: [Buckets; RequestKind::COUNT],
    /// How often this node has asked for votes, by `ElectionReason`.
    pub(crate) elections: [u64; 3],
    /// The last election in which this node was a candidate.
    pub(crate) last_election: Option<Election>,
    /// The last election that this node has won.
    pub(crate) last_won: Option<Election>,
    /// The number of times that this node has seen a new leader, which may be itself.
    pub(crate) leader_changes: u64,
    pub(crate) snapshots_taken: u64,
    pub(crate) snapshots_received: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Election {
    pub(crate) term: Term,
    pub(crate) reason: ElectionReason,
    pub(crate) at_us: u64,
}

/// The interval of one histogram of syncs. The 99th percentile covers one to two such intervals.
const SYNCS_COUNTED_US: u64 = 300_000_000;

impl Counters {
    pub(crate) fn new(now_us: u64) -> Counters {
        // Two significant digits up to a minute need some 6 KiB.
        let sync_us =
            Histogram::new_with_bounds(1, 60_000_000, 2).expect("the bounds are constants");
        Counters {
            started_us: now_us,
            peer_messages_received: 0,
            peer_bytes: 0,
            older_sync_us: sync_us.clone(),
            sync_us,
            syncs_since_us: now_us,
            syncs: Buckets::default(),
            batches: Buckets::default(),
            requests: Default::default(),
            latencies: Default::default(),
            elections: [0; 3],
            last_election: None,
            last_won: None,
            leader_changes: 0,
            snapshots_taken: 0,
            snapshots_received: 0,
        }
    }

    pub(crate) fn synced(&mut self, sync_us: u64, now_us: u64) {
        if self.syncs_since_us + SYNCS_COUNTED_US <= now_us {
            std::mem::swap(&mut self.sync_us, &mut self.older_sync_us);
            self.sync_us.reset();
            self.syncs_since_us = now_us;
        }
        self.sync_us.saturating_record(sync_us);
        self.syncs.add(sync_us);
    }

    /// Returns the 99th percentile of the syncs of the last minutes.
    pub(crate) fn sync_us_p99(&self) -> u64 {
        self.sync_us.value_at_quantile(0.99).max(self.older_sync_us.value_at_quantile(0.99))
    }

    pub(crate) fn replied(&mut self, request: &RequestId, reply: &Reply, now_us: u64) {
        let kind = request.kind as usize;
        self.requests[kind][Outcome::of(reply) as usize] += 1;
        self.latencies[kind].add(now_us.saturating_sub(request.received_us));
    }
}

/// A histogram of integers. The bounds of its buckets are the powers of two, so the place of a
/// number needs no search.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Buckets {
    counts: [u64; BUCKETS_LEN],
    sum: u64,
}

/// The number of buckets. The last has everything above 2^25, which is half a minute in
/// microseconds.
const BUCKETS_LEN: usize = 27;

impl Buckets {
    pub(crate) fn add(&mut self, number: u64) {
        let bits = number.saturating_sub(1).bit_width() as usize;
        self.counts[bits.min(BUCKETS_LEN - 1)] += 1;
        self.sum += number;
    }

    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }

    /// The upper bound of each bucket, included, and its count. The last has no bound.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        self.counts
            .iter()
            .enumerate()
            .map(|(bits, count)| ((bits < BUCKETS_LEN - 1).then(|| 1 << bits), *count))
    }
}

/// The class of a reply, used as a label of metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Display, EnumCount, EnumIter)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Outcome {
    /// The request was carried out. Its result may be *no*, for example: no such key.
    Done,
    NotLeader,
    /// The request was refused because of a passing overload.
    Busy,
    /// A write was refused because the data has reached `--max-data-bytes`.
    MemoryFull,
    DiskFull,
    LogFull,
    /// Not carried out for another reason. The client may repeat it.
    NotDone,
    /// A write that may have happened.
    Unknown,
    /// The request is invalid or not allowed, so repeating it is useless.
    Rejected,
}

impl Outcome {
    fn of(reply: &Reply) -> Outcome {
        match reply {
            Reply::NotLeader { .. } => Outcome::NotLeader,
            Reply::Busy { reason: BusyReason::Full } => Outcome::MemoryFull,
            Reply::Busy { reason: BusyReason::NoSpace } => Outcome::DiskFull,
            Reply::Busy { reason: BusyReason::Log } => Outcome::LogFull,
            Reply::Busy { .. } => Outcome::Busy,
            Reply::Forming { .. }
            | Reply::Replaced
            | Reply::SessionExpired
            | Reply::Unavailable { .. }
            | Reply::ScanLost
            | Reply::PositionGone { .. } => Outcome::NotDone,
            Reply::LeadershipLost => Outcome::Unknown,
            Reply::Rejected { .. } | Reply::Refused { .. } => Outcome::Rejected,
            Reply::Written(_)
            | Reply::Records { .. }
            | Reply::Status(_)
            | Reply::Members { .. }
            | Reply::Backup(_)
            | Reply::Log(_)
            | Reply::Range(_)
            | Reply::Events(_)
            | Reply::LeaseKeys(_)
            | Reply::Transacted { .. }
            | Reply::Changed { .. }
            | Reply::Transferred { .. }
            | Reply::Leases { .. }
            | Reply::Caller { .. }
            | Reply::Claim { .. }
            | Reply::Locks { .. }
            | Reply::Users { .. } => Outcome::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use strum::IntoEnumIterator;

    use super::*;

    #[test]
    fn a_number_is_counted_in_the_first_bucket_whose_bound_it_does_not_exceed() {
        for (number, bound) in [
            (0, Some(1)),
            (1, Some(1)),
            (2, Some(2)),
            (3, Some(4)),
            (4, Some(4)),
            (5, Some(8)),
            (1 << 25, Some(1 << 25)),
        ]
        .into_iter()
        .chain([((1 << 25) + 1, None), (u64::MAX, None)])
        {
            let mut buckets = Buckets::default();
            buckets.add(number);
            assert_eq!(buckets.iter().find(|(_, count)| *count > 0), Some((bound, 1)), "{number}");
            assert_eq!(buckets.sum(), number);
        }
    }

    #[test]
    fn request_kinds_and_outcomes_iterate_in_the_order_of_their_counters() {
        assert!(RequestKind::iter().enumerate().all(|(place, kind)| kind as usize == place));
        assert!(Outcome::iter().enumerate().all(|(place, outcome)| outcome as usize == place));
    }
}
