//! All settings of a run, drawn from its seed: each seed has its own mix of faults and intensities
//! (swarm testing). A seed with many crashes and no message loss finds other bugs than one with a
//! little of everything.
//!
//! A plan is data: the properties of clocks, links and disks, and a schedule of faults. Random
//! numbers that are drawn during a run come from separate streams, one per purpose: leaving out one
//! fault or one client does not change the random numbers of the others.

pub(crate) mod disk_speed; // how long reads and writes take
pub(crate) mod network; // the quality of the links
pub(crate) mod profile; // profiles: which faults a seed may draw
pub(crate) mod schedule; // draws the faults of a plan
pub(crate) mod shrink; // finds a smaller plan that fails in the same way
pub(crate) mod strain; // plans in which a healthy majority is slow or overloaded

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use disk_speed::DiskSpeed;
use fastrand::Rng;
use network::{LinkQuality, NetworkPlan};
use node::link::LinkTimeouts;
use node::{Bounds, LINK_OUTPUT_BYTES_MAX, MaxLogBytes};
use profile::Profile;
use schedule::Scope;
use strum::{IntoEnumIterator, VariantArray};

use crate::clients::workload::{Weights, Workload};
use crate::faults::kind::FaultKind;
use crate::faults::{Fault, Planned, Target};

/// The settings of one run. Times in microseconds of virtual time.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub profile: Profile,
    pub node_count: usize,
    /// The requests that the clients send, and the faults that they suffer.
    pub workload: Workload,
    /// The duration of the phase in which faults are injected. Then they end for a majority, which
    /// must serve, and at last for all nodes.
    pub faulty_us: u64,
    /// The kinds of faults that this run has.
    pub kinds: BTreeSet<FaultKind>,
    /// The scheduled faults, ordered by time.
    pub faults: Vec<Planned>,
    pub clocks: Vec<ClockPlan>,
    /// The time of the first start of each node.
    pub starts_us: Vec<u64>,
    pub ticks: Ticks,
    pub disks: Vec<DiskPlan>,
    pub network: NetworkPlan,
    /// For each machine, whether lookups of its name hang while its node is down.
    pub loses_name: Vec<bool>,
    /// The log size in bytes from which the segment size is derived: a segment is a quarter of
    /// this.
    pub segments_for: u64,
    /// The log size in bytes above which a snapshot is taken. Tiny, so that snapshots are frequent.
    pub max_log_bytes: MaxLogBytes,
    /// The number of entries above which a snapshot is taken.
    pub max_log_entries: Option<u64>,
    /// Whether each node runs with `--avoid-leading`.
    pub avoids_leading: Vec<bool>,
    /// The value of `--max-data-bytes` of each node.
    pub max_data_bytes: Vec<Option<u64>>,
    /// The memory size of each machine, which limits only the key history.
    pub memory_bytes: Vec<Option<u64>>,
    /// The size of each node's disk until the faults end, or `None` if it is unlimited.
    pub disk_bytes: Vec<Option<u64>>,
    /// The order in which nodes are chosen for the majority whose faults end first.
    pub core_order: Vec<usize>,
    /// For each node, the state that it is put in if it is outside the majority whose faults end
    /// first.
    pub minority_states: Vec<MinorityState>,
    /// Whether each start rolls the first node's disk back to its previous start. This loses synced
    /// data on purpose, to demonstrate a failure.
    pub sabotage: bool,
}

/// The drift and the tick delays of a node's clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClockPlan {
    /// The rate of the clock: the microseconds that it counts in 1000 true ones.
    pub rate_permille: u64,
    /// The longest random delay of a tick.
    pub late_us: u64,
}

/// The timer settings of all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ticks {
    /// The length of a tick on a true clock.
    pub tick_us: u64,
    /// The number of ticks between heartbeats.
    pub heartbeat_ticks: u32,
    /// The shortest election timeout, in ticks.
    pub election_ticks: u32,
}

/// The speed of a disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskPlan {
    /// Whether the node waits for every request, as a real one does if the kernel refuses AIO.
    pub is_blocking: bool,
    /// The shortest duration of a sync.
    pub sync_us_min: u64,
    /// The longest duration of a sync, apart from latency spikes.
    pub sync_us_max: u64,
    /// The mean number of syncs per latency spike, or 0 for no spikes.
    pub spike_in: u32,
    /// The longest duration of a sync during a latency spike.
    pub spike_us_max: u64,
    /// How long reads and writes take.
    pub speed: DiskSpeed,
}

/// The way in which a node stays impaired during the phase in which faults have ended only for a
/// majority of other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, VariantArray)]
pub enum MinorityState {
    Down,
    Paused,
    /// All links of the node are cut.
    CutOff,
    /// Messages to the node are lost, but its own arrive.
    InboundCut,
    /// Messages from the node are lost, but it still receives.
    OutboundCut,
    /// The node is killed and restarted again and again, and its links lose half of the messages.
    CrashLooping,
}

/// Completes a sentence that begins with `n3 is`.
impl fmt::Display for MinorityState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MinorityState::Down => "down",
            MinorityState::Paused => "paused",
            MinorityState::CutOff => "cut off",
            MinorityState::InboundCut => "cut off from incoming messages",
            MinorityState::OutboundCut => "cut off from outgoing messages",
            MinorityState::CrashLooping => "in a crash loop",
        })
    }
}

/// The time within which all nodes start, unless the run has late starts. If they all started at
/// once, their ticks would coincide, which real machines' ticks do not.
const START_SPREAD_US: u64 = 20_000;

impl Plan {
    /// Derives all settings and faults of a run from `seed`.
    ///
    /// # Panics
    ///
    /// May panic if `node_count` is below 2, because some faults need a second node.
    pub fn draw(seed: u64, node_count: usize, profile: Profile) -> Plan {
        let mut rng = stream(seed, "kinds");
        let kinds: BTreeSet<FaultKind> =
            FaultKind::iter().filter(|kind| rng.u32(0..100) < profile.chance(*kind)).collect();
        let is_calm = matches!(profile, Profile::Calm | Profile::Large | Profile::Hostile);
        let has = |kind: FaultKind| kinds.contains(&kind);

        let mut rng = stream(seed, "workload");
        let workload = Workload::draw(&mut rng);
        let mut workload = match profile {
            Profile::Calm => workload.calm(),
            Profile::Bank => Workload {
                clerk_count: rng.usize(2..=16),
                requests_per_s: rng.u64(40..=120),
                ..workload
            },
            Profile::Registry => Workload {
                clerk_count: rng.usize(6..=12),
                watcher_count: rng.usize(2..=6),
                requests_per_s: rng.u64(40..=120),
                weights: Weights { lease: 100, ..workload.weights },
                ..workload
            },
            Profile::Caches => Workload {
                clerk_count: rng.usize(3..=10),
                requests_per_s: rng.u64(40..=200),
                weights: Weights { get: 100, lease: 10, ..workload.weights },
                hot_keys: rng.u64(1..=3),
                ..workload
            },
            Profile::Clients => Workload {
                clerk_count: rng.usize(6..=16),
                requests_per_s: rng.u64(40..=120),
                fault_every_us: Some(rng.u64(50_000..400_000)),
                ..workload
            },
            Profile::Hostile => Workload {
                requests_per_s: rng.u64(40..=120),
                weights: Weights { lease: 40, ..workload.weights },
                write_us_max: kinds.is_empty().then_some(3_000_000),
                timeouts: clerk::Timeouts::default(),
                ..workload.calm()
            },
            Profile::Sizes => workload.of_every_size(),
            _ => workload,
        };
        workload.weights.bank = match stream(seed, "bank").u32(0..4) {
            _ if profile == Profile::Bank => 100,
            0 => 8,
            _ => 0,
        };
        workload.slots = match stream(seed, "slots").u32(0..6) {
            slots @ 1..=3 if profile == Profile::Registry => Some(slots),
            _ => None,
        };
        workload.cache_count = match stream(seed, "caches").usize(0..4) {
            _ if profile == Profile::Caches => workload.clerk_count - 1,
            0 => workload.clerk_count / 2,
            _ => 0,
        };
        if workload.cache_count > 0 {
            // Caches claim their keys again and again. If sessions were evicted soon, nobody else
            // could begin one.
            let Bounds { sessions_max, session_idle_ms_max, .. } = Bounds::default();
            workload.bounds = Bounds { sessions_max, session_idle_ms_max, ..workload.bounds };
        }
        let faulty_us = 8_000_000;

        let mut rng = stream(seed, "limits");
        let segments_for = if rng.u32(0..4) > 0 { 16 << 10 } else { 128 << 10 };
        let always = profile == Profile::Snapshots;
        let max_log_bytes = (rng.u32(0..4) > 0 || always).then(|| {
            if rng.bool() || always { rng.u64(300..6_000) } else { rng.u64(6_000..60_000) }
        });
        let max_log_entries = (rng.u32(0..4) == 0).then(|| rng.u64(3..200));
        // A heartbeat at every tick means five times the messages: few seeds have it.
        let (heartbeat_ticks, election_ticks) = match rng.u32(0..10) {
            0 => (1, 10),
            1 | 2 => (3, 10),
            3 | 4 => (10, 60),
            _ => (5, 30),
        };
        let tick_us = match rng.u32(0..10) {
            0 => 5_000,
            1 | 2 => 20_000,
            _ => 10_000,
        };
        let ticks = if is_calm {
            Ticks::default()
        } else {
            Ticks { tick_us, heartbeat_ticks, election_ticks }
        };

        let mut rng = stream(seed, "clocks");
        let clocks =
            (0..node_count).map(|_| ClockPlan::draw(&mut rng, has(FaultKind::Clocks))).collect();
        let mut rng = stream(seed, "starts");
        let starts_us = (0..node_count)
            .map(|_| {
                rng.u64(0..if has(FaultKind::LateStarts) { 2_000_000 } else { START_SPREAD_US })
            })
            .collect();
        let mut rng = stream(seed, "disks");
        let is_blocking = rng.u32(0..4) == 0;
        let disks = (0..node_count)
            .map(|_| DiskPlan::draw(&mut rng, is_blocking, has(FaultKind::SlowSyncs)))
            .collect();
        let network = NetworkPlan::draw(&mut stream(seed, "network"), node_count, &kinds);

        let mut rng = stream(seed, "pace");
        let every_us = if profile == Profile::Storm {
            rng.u64(150_000..500_000)
        } else {
            rng.u64(100_000..900_000)
        };
        let quiet_us = if rng.u32(0..4) > 0 { 1_500_000 } else { 0 };
        let faults = schedule::draw(
            seed,
            &kinds,
            &Scope {
                node_count,
                quiet_us,
                end_us: faulty_us,
                election_us: ticks.election_us(),
                every_us,
            },
        );

        let mut rng = stream(seed, "core");
        let mut core_order: Vec<usize> = (0..node_count).collect();
        rng.shuffle(&mut core_order);
        let minority_states = (0..node_count)
            .map(|_| MinorityState::VARIANTS[rng.usize(0..MinorityState::VARIANTS.len())])
            .collect();
        let mut plan = Plan {
            seed,
            profile,
            node_count,
            workload,
            faulty_us,
            kinds,
            faults,
            clocks,
            starts_us,
            ticks,
            disks,
            network,
            loses_name: vec![false; node_count],
            segments_for,
            max_log_bytes: max_log_bytes.map_or(MaxLogBytes::Never, MaxLogBytes::Above),
            max_log_entries,
            avoids_leading: vec![false; node_count],
            max_data_bytes: vec![None; node_count],
            memory_bytes: vec![None; node_count],
            disk_bytes: vec![None; node_count],
            core_order,
            minority_states,
            sabotage: false,
        };
        let mut rng = stream(seed, "scale");
        match profile {
            Profile::SlowDisks => plan.make_disks_slow(&mut rng),
            Profile::FarNodes => plan.make_nodes_far(&mut rng),
            Profile::Bursts => plan.make_bursts(&mut rng),
            Profile::Cloud => plan.make_cloud(&mut rng),
            Profile::Outages => plan.make_outage(&mut rng),
            Profile::Large => plan.make_large(&mut rng),
            Profile::Hostile => {
                plan.workload.bounds =
                    Bounds { sessions_max: 48, page_bytes_max: 500, ..Bounds::default() }
            }
            Profile::Calm | Profile::Sizes => {}
            _ => {
                if rng.bool() {
                    plan.scale_defaults(&mut rng);
                }
                if rng.u32(0..8) == 0 {
                    plan.max_data_bytes.fill_with(|| Some(rng.u64(2_000..12_000)));
                }
                plan.scale_history(&mut stream(seed, "history"));
                if rng.u32(0..4) == 0 {
                    plan.avoids_leading.fill_with(|| rng.bool());
                }
                plan.workload.archiver_count = match stream(seed, "archivers").u32(..8) {
                    0 => 1,
                    1 => 2,
                    _ => 0,
                };
            }
        }
        if plan.kinds.contains(&FaultKind::Damage) {
            // The scrub must pass over the whole log before the run ends.
            let is_long = plan.max_log_bytes == MaxLogBytes::Never;
            plan.workload.bounds.scrub_ticks = if is_long { 1 } else { rng.u32(1..=10) };
            plan.workload.bounds.scrub_pause_factor = if is_long { 1 } else { rng.u64(1..=2) };
        }
        plan
    }

    /// Uses the default snapshot policy, with its log limits and snapshot slices scaled down to the
    /// size of a run.
    fn scale_defaults(&mut self, rng: &mut Rng) {
        self.max_log_bytes = MaxLogBytes::Default;
        self.max_log_entries = None;
        self.workload.bounds = Bounds {
            log_bytes_default: rng.u64(300..3_000),
            log_entries_default: rng.u64(10..400),
            slice_bytes: rng.usize(30..300),
            scan_stall_us: rng.u64(0..20_000),
            ..self.workload.bounds
        };
    }

    /// Draws limits of age and memory for the key history. One run in four gets a size limit that
    /// is large enough to keep the history of a rarely written prefix.
    fn scale_history(&mut self, rng: &mut Rng) {
        let bounds = &mut self.workload.bounds;
        if rng.u32(..4) == 0 {
            bounds.history_bytes_max =
                bounds.history_bytes_max.max(crate::clients::past::QUIET_HISTORY_BYTES);
        }
        if rng.bool() {
            bounds.history_age_ms = rng.u64(..3_000);
            bounds.old_history_bytes = rng.u64(10_000..30_000);
        }
        self.memory_bytes.fill_with(|| (rng.u32(..8) == 0).then(|| rng.u64(100_000..600_000)));
    }

    /// Adapts the plan to [`Profile::Large`]: steady overwrites of a large state.
    fn make_large(&mut self, rng: &mut Rng) {
        self.workload = Workload { cache_count: 0, ..self.workload.clone().large(rng) };
        self.scale_defaults(rng);
        self.segments_for = 256 << 10;
        self.disk_bytes.fill(rng.bool().then_some(720 << 10));
        match rng.u32(0..4) {
            0 => self.disk_bytes[0] = Some(490 << 10),
            1 => self.max_data_bytes[0] = Some(20 << 10),
            2 => {
                let stop = |at_us| Planned {
                    at_us,
                    fault: Fault::Stop { target: Target::Leader, down_us: 300_000 },
                };
                self.faults = vec![stop(3_000_000), stop(6_000_000)];
            }
            _ => {}
        }
    }

    /// Returns a copy of this plan without one kind of fault. All others happen at the same times
    /// as before.
    pub fn without(&self, kind: FaultKind) -> Plan {
        let mut plan = self.clone();
        plan.kinds.remove(&kind);
        plan.faults.retain(|planned| planned.fault.kind() != kind);
        match kind {
            FaultKind::Clocks => {
                for clock in &mut plan.clocks {
                    *clock = ClockPlan::default();
                }
            }
            FaultKind::LateStarts => {
                for start_us in &mut plan.starts_us {
                    *start_us %= START_SPREAD_US;
                }
            }
            FaultKind::SlowSyncs => {
                for disk in &mut plan.disks {
                    *disk = DiskPlan { is_blocking: disk.is_blocking, ..DiskPlan::good() };
                }
            }
            FaultKind::Reordering => plan.network.in_order = true,
            FaultKind::Queues => plan.network.queue_bytes_max = LINK_OUTPUT_BYTES_MAX as u64,
            _ => {}
        }
        for link in &mut plan.network.links {
            match kind {
                FaultKind::Loss => link.loss_permille = 0,
                FaultKind::Reordering => link.duplicate_permille = 0,
                FaultKind::Delays => {
                    link.base_us = LinkQuality::GOOD.base_us;
                    link.jitter_us = LinkQuality::GOOD.jitter_us;
                }
                FaultKind::Queues => link.bytes_per_ms = None,
                _ => {}
            }
        }
        plan
    }

    /// Derives the settings of a run without faults from `seed`.
    pub fn calm(seed: u64, node_count: usize) -> Plan {
        Plan::draw(seed, node_count, Profile::Calm)
    }

    pub fn quorum(&self) -> usize {
        self.node_count / 2 + 1
    }
}

impl Default for ClockPlan {
    fn default() -> ClockPlan {
        ClockPlan { rate_permille: 1_000, late_us: 0 }
    }
}

impl ClockPlan {
    fn draw(rng: &mut Rng, differs: bool) -> ClockPlan {
        let rate_permille = match rng.u32(0..4) {
            _ if !differs => return ClockPlan::default(),
            0 => [800, 1_200][rng.usize(0..2)],
            _ => rng.u64(950..=1_050),
        };
        ClockPlan { rate_permille, late_us: if rng.u32(0..4) == 0 { rng.u64(0..5_000) } else { 0 } }
    }
}

impl Default for Ticks {
    fn default() -> Ticks {
        Ticks { tick_us: 10_000, heartbeat_ticks: 5, election_ticks: 30 }
    }
}

impl Ticks {
    /// Returns the shortest election timeout on a true clock.
    pub fn election_us(&self) -> u64 {
        self.tick_us * u64::from(self.election_ticks)
    }

    /// Returns the timeouts of connections between nodes.
    pub(crate) fn link_timeouts(&self) -> LinkTimeouts {
        LinkTimeouts {
            heartbeat: Duration::from_micros(self.heartbeat_us()),
            election: Duration::from_micros(self.election_us()),
        }
    }

    /// Returns the time between two heartbeats on a true clock.
    pub fn heartbeat_us(&self) -> u64 {
        self.tick_us * u64::from(self.heartbeat_ticks)
    }
}

impl DiskPlan {
    /// Returns a fast disk, whose syncs take at most a millisecond.
    pub fn good() -> DiskPlan {
        DiskPlan {
            is_blocking: false,
            sync_us_min: 100,
            sync_us_max: 1_000,
            spike_in: 0,
            spike_us_max: 0,
            speed: DiskSpeed::UNLIMITED,
        }
    }

    /// Returns a disk with the speed of a common cloud volume.
    pub fn cloud() -> DiskPlan {
        DiskPlan { sync_us_min: 500, speed: DiskSpeed::CLOUD, ..DiskPlan::good() }
    }

    /// Returns a disk whose syncs take no time.
    pub fn instant() -> DiskPlan {
        DiskPlan { sync_us_min: 0, sync_us_max: 0, ..DiskPlan::good() }
    }

    fn draw(rng: &mut Rng, is_blocking: bool, slow: bool) -> DiskPlan {
        if !slow {
            return DiskPlan { is_blocking, ..DiskPlan::good() };
        }
        let sync_us_max =
            if rng.u32(0..4) == 0 { rng.u64(5_000..40_000) } else { rng.u64(1_000..5_000) };
        let spike_in = if rng.bool() { rng.u32(10..200) } else { 0 };
        DiskPlan {
            is_blocking,
            sync_us_min: 100,
            sync_us_max,
            spike_in,
            spike_us_max: rng.u64(50_000..2_500_000),
            speed: DiskSpeed::UNLIMITED,
        }
    }

    /// Returns whether the node goes on while a request is in flight.
    pub(crate) fn holds_requests(&self) -> bool {
        !self.is_blocking && (self.sync_us_max > 0 || self.speed != DiskSpeed::UNLIMITED)
    }

    /// Draws the duration of the next sync.
    pub(crate) fn sync_us(&self, rng: &mut Rng) -> u64 {
        let is_spike = self.spike_in > 0 && rng.u32(0..self.spike_in) == 0;
        rng.u64(self.sync_us_min..=if is_spike { self.spike_us_max } else { self.sync_us_max })
    }
}

/// Returns the random number generator of this seed for one purpose, independent of those for other
/// purposes.
pub(crate) fn stream(seed: u64, purpose: &str) -> Rng {
    // FNV-1a, with the seed mixed into its offset basis.
    let spread = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    Rng::with_seed(purpose.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, spread))
}
