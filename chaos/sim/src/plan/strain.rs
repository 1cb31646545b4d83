//! Plans in which a majority is always up and connected, but slow or overloaded. Nodes and clerks
//! have their default timeouts, and writes must go on: see `Workload::gap_us_max`.

use clerk::Timeouts;
use fastrand::Rng;
use node::{Bounds, MaxLogBytes};
use wire::limits::VALUE_LEN_MAX;

use crate::clients::workload::{Weights, Workload};
use crate::faults::{Fault, Moment, Planned, Target};
use crate::plan::network::LinkQuality;
use crate::plan::{DiskPlan, Plan, Ticks};

/// The time by which a new cluster without faults serves requests.
pub(crate) const SERVES_US: u64 = 1_500_000;

/// The longest allowed time without a successful write on fast machines. It is enough for a few
/// elections.
const GAP_US: u64 = 3_000_000;

/// The number of slow syncs or round trips that are allowed on top of [`GAP_US`].
const GAP_DELAYS: u64 = 20;

/// The longest allowed time without a successful write while a majority on cloud volumes is
/// undisturbed. It is less than an election timeout.
const UNNOTICED_GAP_US: u64 = 250_000;

impl Plan {
    /// Adapts the plan to `Profile::SlowDisks`: syncs are slow on all nodes.
    pub(super) fn make_disks_slow(&mut self, rng: &mut Rng) {
        let sync_us = self.make_slow(rng);
        if rng.bool() {
            let sync_us_min = if rng.bool() { sync_us } else { sync_us / 4 };
            self.disks.fill(DiskPlan { sync_us_min, sync_us_max: sync_us, ..DiskPlan::good() });
        } else {
            let count = u32::try_from(self.faulty_us / sync_us).expect("a run is short");
            self.add(SERVES_US, Fault::SlowSyncs { target: Target::All, sync_us, count });
        }
    }

    /// Adapts the plan to `Profile::FarNodes`: round trips are slow between all nodes.
    pub(super) fn make_nodes_far(&mut self, rng: &mut Rng) {
        let one_way_us = self.make_slow(rng) / 2;
        let jitter_us = rng.u64(0..one_way_us / 4);
        let quality =
            LinkQuality { base_us: one_way_us - jitter_us, jitter_us, ..LinkQuality::GOOD };
        if rng.bool() {
            self.network.links.fill(quality);
        } else {
            let from = Target::All;
            let to = Target::All;
            let for_us = self.faulty_us - SERVES_US;
            self.add(SERVES_US, Fault::DegradedLink { from, to, quality, for_us });
        }
    }

    /// Draws and returns the duration of a slow sync or round trip in microseconds, and scales the
    /// run's length, request rate and deadlines to it. In half of the runs a node is killed in the
    /// middle.
    fn make_slow(&mut self, rng: &mut Rng) -> u64 {
        let delay_us = (rng.u64(50_000..100_000) << rng.u32(0..5)).min(1_000_000);
        let gap_us = GAP_US + GAP_DELAYS * delay_us;
        self.expect_writes(gap_us);
        self.faulty_us = 3 * gap_us;
        self.workload.requests_per_s = (2_000_000 / delay_us).clamp(3, 20);
        self.max_log_bytes = MaxLogBytes::Default;
        self.workload.bounds.log_entries_default = rng.u64(30..100);
        if rng.bool() {
            let target = if rng.bool() { Target::Leader } else { Target::BehindLeader(1) };
            let down_us = rng.u64(0..2 * gap_us);
            self.add(self.faulty_us * 3 / 5, Fault::Kill { target, moment: Moment::Now, down_us });
        }
        delay_us
    }

    /// Adapts the plan to `Profile::Bursts`: bursts of large writes arrive at followers. Megabytes
    /// take long to simulate, so most seeds scale values, reads and bandwidth down together.
    pub(super) fn make_bursts(&mut self, rng: &mut Rng) {
        self.expect_writes(GAP_US);
        let value_len = if rng.u32(0..256) == 0 { VALUE_LEN_MAX / 2 } else { 4 << 10 };
        self.workload = Workload {
            clerk_count: rng.usize(4..=8),
            watcher_count: 0,
            reaches_only_followers: true,
            requests_per_s: rng.u64(50..100),
            bursts: 1.0,
            weights: Weights { get: 1, put: 15, ..Weights::default() },
            padding_len: value_len,
            ..self.workload.clone()
        };
        self.max_log_bytes = MaxLogBytes::Default;
        self.network.part_len = value_len as u64 / 16;
        let bytes_per_ms = Some(value_len as u64 / rng.u64(1..8));
        self.network.links.fill(LinkQuality { bytes_per_ms, ..LinkQuality::GOOD });
        // A burst stalls machines, and all at once if they share a disk or a processor.
        for at_us in [rng.u64(SERVES_US..3_000_000), rng.u64(6_000_000..7_000_000)] {
            let target = if rng.bool() { Target::All } else { Target::Leader };
            let for_us = rng.u64(200_000..500_000);
            let slow_sync = Fault::SlowSyncs { target, sync_us: for_us, count: 1 };
            self.add(at_us, if rng.bool() { slow_sync } else { Fault::Pause { target, for_us } });
        }
    }

    /// Adapts the plan to `Profile::Cloud`: one member is slow, and then the leader is lost.
    pub(super) fn make_cloud(&mut self, rng: &mut Rng) {
        let delay_us = rng.u64(20_000..60_000) << rng.u32(0..5);
        let gap_us = GAP_US + GAP_DELAYS * delay_us * 3 / 4;
        self.expect_writes(gap_us);
        self.use_cloud_volumes(rng);
        self.faulty_us = 3 * gap_us;
        self.workload.requests_per_s = (2_000_000 / delay_us).clamp(5, 20);
        let slow = rng.usize(0..self.node_count);
        match rng.u32(0..3) {
            0 => {
                self.disks[slow].sync_us_min = delay_us / rng.u64(1..=2);
                self.disks[slow].sync_us_max = delay_us;
            }
            1 => self.disks[slow].speed.read_latency_us = delay_us / 4,
            _ => {
                for peer in 0..self.node_count {
                    self.network.links[peer * self.node_count + slow].bytes_per_ms = Some(250);
                }
            }
        }
        let target = Target::Leader;
        let for_us = rng.u64(0..2 * gap_us);
        let fault = match rng.u32(0..3) {
            0 => Fault::Kill { target, moment: Moment::Now, down_us: for_us },
            1 => Fault::Stop { target, down_us: for_us },
            _ => Fault::Pause { target, for_us },
        };
        self.add(self.faulty_us * 3 / 5, fault);
    }

    /// Adapts the plan to `Profile::Outages`: one follower is down for many writes. Tens of
    /// thousands of writes take long to simulate, so most seeds have fewer.
    pub(super) fn make_outage(&mut self, rng: &mut Rng) {
        self.expect_writes(GAP_US);
        self.use_cloud_volumes(rng);
        let write_count = match rng.u32(0..256) {
            0 => rng.u64(10_000..40_000),
            _ => rng.u64(100..800),
        };
        self.workload = Workload {
            clerk_count: 4,
            watcher_count: 0,
            requests_per_s: 200,
            weights: Weights { get: 1, put: 15, ..Weights::default() },
            hot_keys: 100,
            bursts: 0.0,
            short_lived: 0.0,
            delay_us_max: 1_000,
            gap_us_max: Some(UNNOTICED_GAP_US),
            ..self.workload.clone()
        };
        // With this limit, the follower needs a snapshot in about half of the runs.
        self.workload.bounds.log_entries_default = rng.u64(write_count / 4..2 * write_count);
        let down_us = write_count * 1_000_000 / self.workload.requests_per_s;
        let target = Target::BehindLeader(1);
        self.add(SERVES_US, Fault::Kill { target, moment: Moment::Now, down_us });
        self.faulty_us = SERVES_US + down_us + down_us / 4 + 1_000_000;
    }

    fn use_cloud_volumes(&mut self, rng: &mut Rng) {
        self.disks.fill(DiskPlan::cloud());
        self.loses_name.fill_with(|| rng.bool());
        self.max_log_bytes = MaxLogBytes::Default;
        self.workload.bounds = Bounds {
            log_entries_default: rng.u64(50..500),
            history_bytes_max: 8_000, // a longer history would put snapshots off
            ..Bounds::default()
        };
        // Long values would make the time depend on the bandwidth alone.
        self.workload.padding_len = rng.usize(0..200);
        self.workload.key_padding_len = 0;
        self.workload.long_value_len_max = None;
    }

    /// Resets timers, disks and clients to healthy defaults, and requires a successful write in
    /// every period of `gap_us_max`.
    fn expect_writes(&mut self, gap_us_max: u64) {
        self.ticks = Ticks::default();
        self.segments_for = 1 << 20;
        self.max_log_entries = None;
        self.disks.fill(DiskPlan::good());
        self.workload = Workload {
            cache_count: 0,
            weights: Weights { put: 30, ..self.workload.weights },
            timeouts: Timeouts::default(),
            gap_us_max: Some(gap_us_max),
            ..self.workload.clone().calm()
        };
    }

    fn add(&mut self, at_us: u64, fault: Fault) {
        self.faults.push(Planned { at_us, fault });
        self.faults.sort_by_key(|planned| planned.at_us);
    }
}
