//! The totals of a range of seeds. If something never happened in a range, the range has not tested
//! it.

use std::fmt;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use sim::{Effect, Effects, FaultKind, Profile, Reached, Report};

/// The minimum number of seeds at which `chaos sim`, with the default profile, is inconclusive
/// unless every rare code path was reached.
const SEEDS_FOR_RARE_PATHS: u64 = 10_000;

/// The simulator's event counters that count as injected faults in the summary, unlike those for
/// the consequences of faults.
const FAULTS: [Effect; 10] = [
    Effect::Killed,
    Effect::PowerLost,
    Effect::Paused,
    Effect::LinkCut,
    Effect::ConnectionReset,
    Effect::DegradedLink,
    Effect::SlowSync,
    Effect::SyncError,
    Effect::WriteError,
    Effect::FullDisk,
];

/// The simulated events that must each occur at least once in a range of at least
/// `SEEDS_FOR_RARE_PATHS` seeds of the default profile.
const MUST_HAPPEN: [Effect; 3] =
    [Effect::AddressChanged, Effect::LevelRaised, Effect::ClusterRecovered];

/// The sums of the reports of many simulated runs.
#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) seeds: u64,
    requests: u64,
    leader_changes: u64,
    installs: u64,
    committed: u64,
    transactions: u64,
    checks_failed: u64,
    simulated_us: u64,
    /// The simulated time of repeated runs, which are not counted elsewhere.
    repeated_us: u64,
    /// The longest time that a majority needed to resume serving after its faults had stopped.
    core_us_max: u64,
    clerk_faults: u64,
    scans: u64,
    pages: u64,
    followed: u64,
    cached_reads: u64,
    buffered_writes: u64,
    longest_key: usize,
    longest_value: usize,
    /// The number of keys whose operations were checked for linearizability a second time, without
    /// the log positions that nodes reported as hints.
    keys_alone: u64,
    keys_given_up: u64,
    effects: Effects,
    reached: Reached,
}

impl Totals {
    pub(crate) fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.requests += report.calls;
        self.leader_changes += report.leader_changes.saturating_sub(1);
        self.installs += report.installs;
        self.committed += report.acknowledged;
        self.transactions += report.committed;
        self.checks_failed += report.checks_failed;
        self.simulated_us += report.simulated_us;
        self.core_us_max = self.core_us_max.max(report.core_us);
        self.clerk_faults += report.clerks_lost + report.clerk_cuts;
        self.scans += report.scans;
        self.pages += report.pages;
        self.followed += report.followed;
        self.cached_reads += report.cached_reads;
        self.buffered_writes += report.buffered_writes;
        self.longest_key = self.longest_key.max(report.longest_key);
        self.longest_value = self.longest_value.max(report.longest_value);
        self.keys_alone += report.keys_alone;
        self.keys_given_up += report.keys_given_up;
        self.effects += &report.effects;
        self.reached.add(&report.reached);
    }

    /// Adds the simulated time of a run that was repeated to check its determinism.
    pub(crate) fn repeated(&mut self, report: &Report) {
        self.repeated_us += report.simulated_us;
    }

    /// Returns the names of the events, such as crashes or leader changes, that `profile` should
    /// cause but that occurred in no seed.
    pub(crate) fn missing(&self, profile: Profile) -> Vec<&'static str> {
        let has = |kind: FaultKind| profile.has(kind);
        let has_any = !matches!(
            profile,
            Profile::Calm
                | Profile::SlowDisks
                | Profile::FarNodes
                | Profile::Bursts
                | Profile::Cloud
                | Profile::Outages
        );
        let must = [
            true,
            has(FaultKind::Kills) || has(FaultKind::PowerCuts),
            has(FaultKind::PowerCuts),
            has_any,
            has_any,
            has(FaultKind::Transfers),
            // With damaged disks they are so rare that a good range may have none.
            profile != Profile::Damage
                && (has(FaultKind::Replacements) || has(FaultKind::Removals)),
        ];
        let counts = self
            .counts()
            .into_iter()
            .zip(must)
            .filter(|((_, count), must)| *must && *count == 0)
            .map(|((name, _), _)| name);
        let is_long = profile == Profile::Default && self.seeds >= SEEDS_FOR_RARE_PATHS;
        // Four keys of five must be decided. A search that gives up proves nothing.
        let alone = (self.keys_alone <= 4 * self.keys_given_up)
            .then_some("enough keys decided without positions");
        let effects =
            MUST_HAPPEN.into_iter().filter(|effect| self.effects[*effect] == 0).map(Effect::name);
        counts
            .chain(
                alone.into_iter().chain(effects).chain(self.reached.missing()).filter(|_| is_long),
            )
            .collect()
    }

    fn counts(&self) -> [(&'static str, u64); 7] {
        let effects = &self.effects;
        [
            ("requests", self.requests),
            ("crashes", effects[Effect::Killed] + effects[Effect::PowerLost]),
            ("lost writes", effects[Effect::LostSector]),
            ("leader changes", self.leader_changes),
            ("installs", self.installs),
            ("leader transfers", effects[Effect::LeaderTransferred]),
            ("member changes", effects[Effect::MemberReplaced] + effects[Effect::MemberAdded]),
        ]
    }

    /// Formats the simulator's speed, as simulated time per real time and per processor time.
    pub(crate) fn speed(&self, spent: &Elapsed) -> String {
        let simulated = (self.simulated_us + self.repeated_us) as f64 / 1e6;
        let wall = spent.wall.as_secs_f64();
        let cpu = spent.cpu.as_secs_f64();
        format!(
            "simulated {simulated:.0} s in {wall:.1} s: {:.0} x real time, {:.0} x per core; {:.0} \
             committed writes per core-second",
            simulated / wall.max(1e-6),
            simulated / cpu.max(1e-6),
            self.committed as f64 / cpu.max(1e-6),
        )
    }

    /// Formats the requests and faults per simulated second, and the longest recovery.
    pub(crate) fn rates(&self) -> String {
        let seconds = (self.simulated_us as f64 / 1e6).max(1e-6);
        let faults: u64 = FAULTS.iter().map(|effect| self.effects[*effect]).sum();
        format!(
            "{:.1} requests and {:.1} faults per simulated second; a majority resumed serving \
             within {:.1} s after its faults stopped",
            self.requests as f64 / seconds,
            faults as f64 / seconds,
            self.core_us_max as f64 / 1e6
        )
    }

    /// Formats the lengths of the longest key and value, and the counts of scans, cached reads and
    /// transactions.
    pub(crate) fn sizes(&self) -> String {
        let Totals {
            scans,
            pages,
            followed,
            cached_reads,
            buffered_writes,
            transactions,
            checks_failed,
            longest_key,
            longest_value,
            ..
        } = self;
        format!(
            "longest key {longest_key} bytes, longest value {longest_value} bytes; {scans} scans \
             with {pages} pages; {followed} updates of followed ranges; {cached_reads} cached \
             reads, {buffered_writes} buffered writes; {transactions} transactions committed, \
             {checks_failed} refused by a check"
        )
    }

    /// Formats how many keys were checked for linearizability again without log positions as hints,
    /// and for how many the checker gave up.
    pub(crate) fn alone(&self) -> String {
        format!(
            "keys checked again without log positions: {}, undecided: {}",
            self.keys_alone, self.keys_given_up
        )
    }

    /// Formats the number of faults of each kind.
    pub(crate) fn faults(&self) -> String {
        let effects =
            self.effects.iter().map(|(effect, count)| format!("{} {count}", effect.name()));
        let counts: Vec<String> =
            effects.chain([format!("client faults {}", self.clerk_faults)]).collect();
        format!("faults: {}", counts.join(", "))
    }
}

/// Lists the main counts, such as `requests 12345, crashes 67`.
impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> =
            self.counts().iter().map(|(name, count)| format!("{name} {count}")).collect();
        f.write_str(&counts.join(", "))
    }
}

/// The real time and the processor time since a `Stopwatch` was started.
pub(crate) struct Elapsed {
    pub(crate) wall: Duration,
    pub(crate) cpu: Duration,
}

/// A starting point for measuring real time and processor time.
pub(crate) struct Stopwatch {
    wall: Instant,
    cpu: Duration,
}

impl Stopwatch {
    pub(crate) fn now() -> Stopwatch {
        Stopwatch { wall: Instant::now(), cpu: cpu_time() }
    }

    pub(crate) fn spent(&self) -> Elapsed {
        Elapsed { wall: self.wall.elapsed(), cpu: cpu_time().saturating_sub(self.cpu) }
    }
}

/// Returns the processor time of this process, in user space and in the kernel.
fn cpu_time() -> Duration {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Duration::ZERO };
    let us = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Duration::from_micros(us.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_range_reports_the_expected_events_that_never_occurred() {
        let mut totals = Totals::default();
        let changes = ["leader changes", "installs", "leader transfers", "member changes"];
        assert_eq!(
            totals.missing(Profile::Default),
            [&["requests", "crashes", "lost writes"][..], &changes].concat()
        );
        assert_eq!(totals.missing(Profile::Network), [&["requests"][..], &changes].concat());
        assert_eq!(totals.missing(Profile::Calm), ["requests"]);
        assert!(!totals.missing(Profile::Damage).contains(&"member changes"));
        // The first leader does not count as a change.
        let mut report = Report {
            calls: 1,
            leader_changes: 2,
            keys_alone: 5,
            keys_given_up: 1,
            ..Report::default()
        };
        for effect in
            [Effect::Killed, Effect::LostSector, Effect::LeaderTransferred, Effect::MemberAdded]
                .into_iter()
                .chain(MUST_HAPPEN)
        {
            report.effects[effect] = 1;
        }
        for _ in 1..SEEDS_FOR_RARE_PATHS {
            totals.add(&report);
        }
        assert_eq!(totals.missing(Profile::Default), ["installs"]);
        totals.add(&Report { installs: 1, ..report });
        assert_eq!(
            totals.missing(Profile::Default),
            sim::RARE_PATHS,
            "so many seeds must take them all"
        );
        assert!(totals.missing(Profile::Network).is_empty(), "some of them need what it never has");
        totals.add(&Report { keys_given_up: SEEDS_FOR_RARE_PATHS / 2, ..Report::default() });
        assert_eq!(totals.missing(Profile::Default)[0], "enough keys decided without positions");
    }
}
