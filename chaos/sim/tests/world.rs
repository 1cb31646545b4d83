//! Tests that the simulator follows its plan: every kind of fault has its effect, and without
//! faults there is none.

use sim::{Effect, Effects, Fault, FaultKind, Plan, Profile, Reached, run};
use strum::IntoEnumIterator;
use test_support::effort;

/// The allocator that `chaos` uses too, because a simulated second makes thousands of allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn effects(profile: Profile, seeds: u64) -> Effects {
    let mut sum = Effects::default();
    for seed in 1..=seeds {
        let report =
            run(&Plan::draw(seed, 5, profile)).unwrap_or_else(|failure| panic!("{failure}"));
        sum += &report.effects;
    }
    sum
}

#[test]
#[ignore = "full tier"]
fn random_runs_produce_every_kind_of_fault_effect_except_the_known_rare_ones() {
    let mut sum = effects(Profile::Storm, 15);
    sum += &effects(Profile::Network, 40);
    sum += &effects(Profile::Disk, 100);
    println!("{sum:?}");
    // A recovery needs disk space only for a new segment; the others are rare, and tested in
    // `tests/seeds.rs`.
    let missing: Vec<&str> =
        Effect::iter().filter(|effect| sum[*effect] == 0).map(Effect::name).collect();
    assert!(
        missing.iter().all(|name| [
            "recovery-disk-full",
            "wiped",
            "write-lost",
            "level-pinned",
            "program-too-old"
        ]
        .contains(name)),
        "never happened: {missing:?}"
    );
}

/// Which kills and power cuts are left in a run's schedule of faults.
#[derive(Clone, Copy, PartialEq)]
enum Crashes {
    None,
    Triggered,
}

/// Returns the rare paths in a run of the profile `storm`, either without kills and power cuts, or
/// only with those that a certain event triggers.
fn reached_with(seed: u64, crashes: Crashes) -> Reached {
    let mut plan = Plan::draw(seed, 5, Profile::Storm);
    for planned in &mut plan.faults {
        match planned.fault {
            Fault::Kill { .. } => {
                planned.fault =
                    Fault::KillAfterReadRequest { delay_us: 1_000 * (seed % 50), down_us: 1_000 }
            }
            Fault::PowerCut { .. } => {
                planned.fault = Fault::PowerCutInInstall { steps: seed % 6, down_us: 50_000 }
            }
            _ => {}
        }
    }
    plan.faults.retain(|planned| match planned.fault {
        Fault::KillAfterReadRequest { .. }
        | Fault::PowerCutInInstall { .. }
        | Fault::PowerCutInTruncation { .. } => crashes == Crashes::Triggered,
        _ => !matches!(planned.fault.kind(), FaultKind::Kills | FaultKind::PowerCuts),
    });
    run(&plan).unwrap_or_else(|failure| panic!("{failure}")).reached
}

/// Triggered crashes reach rare paths that the same runs miss without them. The seeds are fixed,
/// because others may miss a path by chance.
#[test]
#[ignore = "full tier"]
fn triggered_crashes_reach_rare_paths_that_are_missed_without_them() {
    for path in [
        "a follower gets a read reply for an earlier incarnation",
        "an interrupted installation is finished at start",
    ] {
        let is_reached = |seed, crashes| {
            reached_with(seed, crashes).counts().any(|(name, count)| name == path && count > 0)
        };
        let wanted = effort::share(3);
        let only_with = (420..600).filter(|seed| {
            is_reached(*seed, Crashes::Triggered) && !is_reached(*seed, Crashes::None)
        });
        assert_eq!(
            only_with.take(wanted).count(),
            wanted,
            "seeds that reach it only with these faults: {path}"
        );
    }
}

/// The leader keeps leading although its heartbeats wait behind appends that take seconds.
#[test]
fn slow_links_depose_no_leader() {
    for seed in 1..=effort::share(10) {
        let mut plan = Plan::draw(seed, 3, Profile::Calm);
        plan.network.shared_line = true;
        for link in &mut plan.network.links {
            link.bytes_per_ms = Some(256);
        }
        plan.workload.padding_len = 500_000;
        plan.workload.requests_per_s = 1;
        let report = run(&plan).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(
            report.acknowledged > 0 && report.leader_changes <= 1,
            "seed {seed}: {} changes of leader",
            report.leader_changes
        );
    }
}

#[test]
#[ignore = "full tier"]
fn the_calm_profile_injects_no_faults() {
    let mut effects = effects(Profile::Calm, 5);
    effects[Effect::Gathered] = 0; // it is no fault
    assert_eq!(effects, Effects::default());
}

#[test]
fn excluding_one_kind_of_fault_does_not_change_the_others() {
    let plan = Plan::draw(9, 5, Profile::Storm);
    for kind in FaultKind::iter() {
        let less = plan.without(kind);
        assert!(less.faults.iter().all(|planned| planned.fault.kind() != kind));
        let others = plan.faults.iter().filter(|planned| planned.fault.kind() != kind);
        assert!(others.eq(less.faults.iter()), "{kind}");
    }
    let seconds = plan.faulty_us as f64 / 1e6;
    assert!(plan.faults.len() as f64 / seconds >= 1.0, "at least one fault per second");
}

/// Pairs of fault kinds and the observable effects that only those kinds can cause.
const CAUSES: [(&[FaultKind], &[Effect]); 23] = [
    (&[FaultKind::PowerCuts, FaultKind::Damage], &[Effect::AllPowerLost]),
    (
        &[
            FaultKind::PowerCuts,
            FaultKind::CrashLoops,
            FaultKind::SyncErrors,
            FaultKind::Replacements,
            FaultKind::Removals,
            FaultKind::Recoveries,
            FaultKind::Damage,
        ],
        &[Effect::PowerLost, Effect::LostSector],
    ),
    (&[FaultKind::CrashLoops], &[Effect::RecoveryInterrupted]),
    (&[FaultKind::Pauses], &[Effect::Paused]),
    (&[FaultKind::LateTicks, FaultKind::Clocks], &[Effect::LateTick]),
    (&[FaultKind::Cuts], &[Effect::LinkCut]),
    (&[FaultKind::Resets, FaultKind::RefusedDials], &[Effect::ConnectionReset]),
    (&[FaultKind::RefusedDials], &[Effect::RefusedConnection]),
    (&[FaultKind::DegradedLinks], &[Effect::DegradedLink]),
    (&[FaultKind::Reordering, FaultKind::DegradedLinks], &[Effect::DuplicatedMessage]),
    (&[FaultKind::Replays], &[Effect::ReplayedMessage]),
    (&[FaultKind::SlowSyncs], &[Effect::SlowSync]),
    (&[FaultKind::SyncErrors], &[Effect::SyncError]),
    (&[FaultKind::WriteErrors], &[Effect::WriteError]),
    (&[FaultKind::FullDisks], &[Effect::FullDisk, Effect::RecoveryDiskFull]),
    (&[FaultKind::Wipes], &[Effect::Wiped]),
    (&[FaultKind::Transfers], &[Effect::LeaderTransferred]),
    (&[FaultKind::Replacements], &[Effect::MemberReplaced]),
    (
        &[FaultKind::Recoveries],
        &[Effect::ClusterRecovered, Effect::JoinedNewCluster, Effect::WriteLost],
    ),
    (
        &[FaultKind::Upgrades],
        &[Effect::ProgramChanged, Effect::ProgramTooOld, Effect::LevelRaised, Effect::LevelPinned],
    ),
    (&[FaultKind::Recoveries, FaultKind::Replacements], &[Effect::OldMemberRefused]),
    (&[FaultKind::Moves], &[Effect::AddressChanged, Effect::WrongMachine, Effect::SeedAnswered]),
    (&[FaultKind::Removals], &[Effect::MemberRemoved, Effect::MemberAdded, Effect::ChangeRefused]),
];

#[test]
#[ignore = "full tier"]
fn excluded_faults_have_no_effect() {
    for (profile, seed) in [(Profile::Storm, 1), (Profile::Storm, 2)]
        .into_iter()
        .chain((1..=5).map(|seed| (Profile::Crash, seed)))
    {
        let plan = Plan::draw(seed, 3, profile);
        for (kinds, effects) in effort::sample(CAUSES) {
            let less = kinds.iter().fold(plan.clone(), |plan, kind| plan.without(*kind));
            let report = run(&less).unwrap_or_else(|failure| panic!("{failure}"));
            for effect in effects {
                assert_eq!(
                    report.effects[*effect],
                    0,
                    "{profile}, seed {seed} without {kinds:?}: {}",
                    effect.name()
                );
            }
        }
    }
}
