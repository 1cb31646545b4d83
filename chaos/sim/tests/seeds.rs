//! Simulates whole clusters from seeds. The case that a failed seed has shown is a named test below
//! with explicit faults, because the seed itself gives another run when plans are drawn
//! differently.

use sim::{
    Cut, Effect, Fault, LinkQuality, MinorityState, Moment, Plan, Planned, Profile, Report, Target,
};
use test_support::effort;
use test_support::effort::share;
use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};
use wire::{LEVEL_MAX, LEVEL_MIN};

/// The allocator that `chaos` uses too, because a simulated second makes thousands of allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn run(plan: &Plan) -> Report {
    sim::run(plan).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Returns the first seed to run: the one from `cargo xtask test --seed N`, or else a random one.
fn first_seed() -> u64 {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(1, |since| since.as_micros());
    let drawn = u64::try_from(now).unwrap_or(1) % 1_000_000_000;
    std::env::var("KVRAFT_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(drawn)
}

/// The names of the rare code paths that a hundred random runs are expected to take many times.
const OFTEN_REACHED: [&str; 19] = [
    "a call below the eviction horizon is refused",
    "a call that is in the log twice runs once",
    "a deposed leader learns of the newer term",
    "a follower begins again since its position is gone",
    "a late append does not truncate the log",
    "a leader that no majority answers steps down",
    "a log conflict reaches back into an older term",
    "a pending write is answered with leadership lost",
    "a read round is ended by a step-down",
    "a repeated call is answered from the session table",
    "a second candidate of a term is refused",
    "a session is evicted for a new one",
    "a session was evicted while its calls were in flight",
    "a snapshot is installed during appends",
    "a vote is refused while a leader is alive",
    "a wiped disk is refused",
    "an election ends without a winner",
    "the lowest unanswered number drops kept replies",
    "unsent votes or acknowledgements are dropped by a newer term",
];

/// The counters that may stay 0 by chance over a range of seeds. All others must rise.
const RARE: [&str; 3] = ["early_wipes", "late_wipes", "overtaken_saves"];

type Count = fn(&Report) -> u64;

fn sum(reports: &[Report], count: impl Fn(&Report) -> u64) -> u64 {
    reports.iter().map(count).sum()
}

fn run_range(node_count: usize, seeds: u64) {
    let first = first_seed();
    println!(
        "seeds={first}..{} nodes={node_count} (again with: KVRAFT_SEED={first})",
        first + seeds - 1
    );
    let run_seed = |seed| run(&Plan::draw(seed, node_count, Profile::Default));
    let reports: Vec<Report> = (first..first + seeds).map(run_seed).collect();
    let counts: [(&str, Count); 39] = [
        ("acknowledged", |r| r.acknowledged),
        ("reads", |r| r.reads),
        ("scans", |r| r.scans),
        ("more_pages", |r| r.pages.saturating_sub(r.scans)),
        ("changes", |r| r.changes),
        ("followed", |r| r.followed),
        ("replays", |r| r.archive.replays),
        ("positions_gone", |r| r.positions_gone),
        ("trimmed", |r| r.has_trimmed.into()),
        ("retries", |r| r.retries),
        ("unknown", |r| r.unknown),
        ("not_done", |r| r.not_done),
        ("resumes", |r| r.resumes),
        ("settled", |r| r.settled),
        ("committed", |r| r.committed),
        ("checks_failed", |r| r.checks_failed),
        ("expired", |r| r.expired),
        ("fences", |r| r.fences),
        ("clerks_lost", |r| r.clerks_lost),
        ("clerk_cuts", |r| r.clerk_cuts),
        ("keys_alone", |r| r.keys_alone),
        ("kills", |r| r.kills),
        ("cuts", |r| r.effects[Effect::LinkCut]),
        ("pauses", |r| r.effects[Effect::Paused]),
        ("leader_changes", |r| r.leader_changes.saturating_sub(1)),
        ("snapshots", |r| r.snapshots),
        ("installs", |r| r.installs),
        ("early_wipes", |r| r.early_wipes),
        ("late_wipes", |r| r.late_wipes),
        ("full_disks", |r| r.full_disks),
        ("slow_syncs", |r| r.slow_syncs),
        ("breaks", |r| r.breaks),
        ("batches", |r| r.batches),
        ("truncations", |r| r.truncations),
        ("overtaken_saves", |r| r.overtaken_saves),
        ("leader_transfers", |r| r.effects[Effect::LeaderTransferred]),
        ("stops", |r| r.effects[Effect::Stopped]),
        ("gatherings", |r| r.effects[Effect::Gathered]),
        ("member_changes", |r| r.effects[Effect::MemberReplaced] + r.effects[Effect::MemberAdded]),
    ];
    let line: Vec<String> =
        counts.iter().map(|(name, count)| format!("{name}={}", sum(&reports, count))).collect();
    println!("{}", line.join(" "));
    let mut reached = sim::Reached::default();
    for report in &reports {
        reached.add(&report.reached);
    }
    for (path, count) in reached.counts() {
        println!("{count:>6} x {path}");
    }
    if effort::is_quick() {
        return assert!(
            sum(&reports, |r| r.acknowledged) > 0 && sum(&reports, |r| r.kills) > 0,
            "inconclusive"
        );
    }
    // If an event never happened, the range has not tested it.
    for (name, count) in counts.into_iter().filter(|(name, _)| !RARE.contains(name)) {
        assert!(sum(&reports, count) > 0, "inconclusive: {name} is 0");
    }
    // About one power cut in six reverts a sector, including those of idle machines. A hundred
    // seeds may fall far below that, so more are run if necessary.
    let total = |effect| sum(&reports, |r| r.effects[effect]);
    let mut cuts = total(Effect::PowerLost);
    let mut lost = total(Effect::LostSector);
    let mut more = (first + seeds..first + 8 * seeds).map(run_seed);
    while 20 * lost < cuts {
        let report = more.next().unwrap_or_else(|| {
            panic!("inconclusive: {cuts} power cuts have taken back {lost} sectors")
        });
        cuts += report.effects[Effect::PowerLost];
        lost += report.effects[Effect::LostSector];
    }
    println!("{cuts} power cuts, {lost} sectors lost");
    // Some of these paths follow rare events.
    let is_often = |path: &&str| OFTEN_REACHED.contains(path);
    while let Some(path) = Vec::from_iter(reached.missing().filter(is_often)).pop() {
        let report = more.next().unwrap_or_else(|| panic!("inconclusive: never reached: {path}"));
        reached.add(&report.reached);
    }
    assert!(OFTEN_REACHED.iter().all(|path| sim::RARE_PATHS.contains(path)), "a path that is none");
}

#[test]
fn three_nodes_are_linearizable_under_random_faults() {
    run_range(3, share(150));
}

#[test]
#[ignore = "full tier"]
fn five_nodes_are_linearizable_under_random_faults() {
    run_range(5, share(100));
}

/// Runs seeds until keys and values have reached their size limits, which the default profile
/// rarely does.
#[test]
#[ignore = "full tier"]
fn keys_and_values_of_every_size_are_read_as_written() {
    let first = first_seed();
    println!("seeds from {first} on (again with: KVRAFT_SEED={first})");
    let mut longest_key = 0;
    let mut longest_value = 0;
    let mut too_long = 0;
    // One range of thirty seeds in ten lacks one of these, so more seeds are run if necessary.
    let has_all = (1..=300).any(|count| {
        let report = run(&Plan::draw(first + count - 1, 3, Profile::Sizes));
        longest_key = longest_key.max(report.longest_key);
        longest_value = longest_value.max(report.longest_value);
        too_long += report.too_long;
        count >= share(30)
            && (longest_key, longest_value) == (KEY_LEN_MAX, VALUE_LEN_MAX)
            && too_long > 0
    });
    assert!(
        has_all,
        "longest key {longest_key}, longest value {longest_value}, {too_long} appends refused \
         because of their length"
    );
}

/// Runs fresh seeds of a profile, and further ones until each count is above its minimum.
fn run_profile(profile: Profile, minima: &[(Count, u64)]) {
    let first = first_seed();
    println!("seeds from {first} on (again with: KVRAFT_SEED={first})");
    let mut reports = Vec::new();
    let is_conclusive = (first..first + 120).any(|seed| {
        reports.push(run(&Plan::draw(seed, 3, profile)));
        reports.len() >= share(60) && minima.iter().all(|(count, min)| sum(&reports, count) > *min)
    });
    assert!(
        is_conclusive,
        "inconclusive: {:?}",
        minima.iter().map(|(count, _)| sum(&reports, count)).collect::<Vec<_>>()
    );
}

#[test]
#[ignore = "full tier"]
fn a_minority_with_damaged_disks_repairs_itself_without_violating_safety() {
    run_profile(
        Profile::Damage,
        &[
            (|r| r.effects[Effect::Repaired], share(30)),
            (|r| r.effects[Effect::DamagedTail], share(30)),
            (|r| r.effects[Effect::GarbledSector], 0),
        ],
    );
}

/// Every read of all accounts shows the same total, and the recording of all transfers is judged as
/// a whole.
#[test]
#[ignore = "full tier"]
fn transfers_between_accounts_lose_nothing_under_random_faults() {
    run_profile(
        Profile::Bank,
        &[(|r| r.committed, 0), (|r| r.checks_failed, 0), (|r| r.settled, 0)],
    );
}

/// A watcher's copy of the keys must match the state at every log position that it reaches.
#[test]
#[ignore = "full tier"]
fn watchers_of_leased_keys_see_every_change_under_random_faults() {
    run_profile(Profile::Registry, &[(|r| r.followed, share(1_000))]);
}

#[test]
#[ignore = "full tier"]
fn reads_of_the_past_and_transactions_with_reads_match_the_model_under_random_faults() {
    let report = |seed| {
        let mut plan = Plan::draw(seed, 3, Profile::Registry);
        plan.workload.weights.past = 50;
        run(&plan)
    };
    let reports: Vec<_> = (1..=20).map(report).collect();
    let counts: [fn(&Report) -> u64; 5] = [
        |r| r.old_reads,
        |r| r.lists,
        |r| r.full_transactions,
        |r| r.positions_gone,
        |r| r.retries,
    ];
    let sums = counts.map(|count| reports.iter().map(count).sum::<u64>());
    assert!(sums.iter().all(|sum| *sum > 10), "inconclusive: {sums:?}");
}

#[test]
#[ignore = "full tier"]
fn a_rarely_written_prefix_keeps_its_history_while_that_of_busy_keys_is_trimmed() {
    let report = |seed| {
        let mut plan = Plan::draw(seed, 3, Profile::Calm);
        plan.workload.weights.past = 50;
        plan.workload.padding_len = 4_000;
        plan.workload.bounds.history_bytes_max = 40_000;
        plan.workload.write_us_max = Some(10_000_000); // then no admin compacts
        run(&plan)
    };
    // If the history dropped the wrong changes, only about one run in three would show it.
    let first = first_seed();
    let old_reads: u64 = (first..first + 30).map(|seed| report(seed).old_reads).sum();
    assert!(old_reads > 100, "inconclusive");
}

/// Runs the plans that `draw` makes from fresh seeds, each with two archivers. Runs at least
/// `seed_count` seeds, and goes on until each of `counts` is above 0. Fails after 200 seeds.
fn run_archived(seed_count: usize, draw: impl Fn(u64) -> Plan, counts: &[Count]) {
    let first = first_seed();
    println!("seeds from {first} on (again with: KVRAFT_SEED={first})");
    let mut reports = Vec::new();
    let is_conclusive = (first..first + 200).any(|seed| {
        let mut plan = draw(seed);
        plan.workload.archiver_count = 2;
        reports.push(run(&plan));
        seed_count <= reports.len() && counts.iter().all(|count| sum(&reports, count) > 0)
    });
    let sums = Vec::from_iter(counts.iter().map(|count| sum(&reports, count)));
    println!("{} seeds: {sums:?}", reports.len());
    assert!(is_conclusive, "inconclusive: {sums:?}");
}

#[test]
fn archive_replays_from_random_bases_reproduce_the_clusters_state_under_random_faults() {
    let draw = |seed| {
        let profiles = [Profile::Default, Profile::Snapshots, Profile::Damage];
        let mut plan = Plan::draw(seed, 3, profiles[usize::try_from(seed % 3).unwrap()]);
        plan.workload.weights.past = 20;
        plan
    };
    let counts: [Count; 4] = [
        |r| r.archive.replays,
        |r| r.archive.writes_on_history,
        |r| r.archive.changes,
        |r| r.archive.gaps,
    ];
    run_archived(share(40), draw, &counts);
}

/// The cluster starts at `LEVEL_MIN`, and is upgraded first to `LEVEL_MAX` and then to a simulated
/// future version, whose level the replay does not know.
#[test]
fn archive_replays_follow_an_upgrade_but_stop_at_a_level_that_they_do_not_know() {
    let install =
        |level, every_us| Fault::Install { order: vec![1, 2, 0], level, every_us, down_us: 50_000 };
    let draw = |seed| {
        let faults = [
            (30_000, install(LEVEL_MIN, 0)),
            (2_500_000, install(LEVEL_MAX, 400_000)),
            (6_000_000, install(LEVEL_MAX + 1, 400_000)),
        ];
        plan_with(seed, faults)
    };
    run_archived(share(5), draw, &[|r| r.archive.level_changes, |r| r.archive.refusals]);
}

#[test]
#[ignore = "full tier"]
fn bases_of_many_parts_are_replayed_although_keys_change_between_the_parts() {
    let draw = |seed| {
        let mut plan = plan_with(seed, []);
        plan.workload.padding_len = 50_000;
        plan
    };
    run_archived(2, draw, &[|r| r.archive.later_parts, |r| r.archive.replays]);
}

/// Every client's cache must match the state after every entry of the log.
#[test]
#[ignore = "full tier"]
fn client_caches_are_never_stale_under_random_faults() {
    run_profile(Profile::Caches, &[(|r| r.cached_reads, share(1_000)), (|r| r.buffered_writes, 0)]);
}

#[test]
#[ignore = "full tier"]
fn overwrites_of_a_large_state_are_done_in_time_while_a_majority_is_healthy() {
    let first = first_seed();
    println!("seeds from {first} on (again with: KVRAFT_SEED={first})");
    for seed in first..first + share(20) {
        let report = run(&Plan::draw(seed, 3, Profile::Large));
        assert!(report.snapshots > 0, "inconclusive: {report:?}");
    }
}

/// With this seed, a turn begins at the very instant at which the disk stops blocking the leader.
#[test]
#[ignore = "full tier"]
fn a_reply_that_a_blocking_disk_has_delayed_is_not_lost() {
    assert!(run(&Plan::draw(22, 3, Profile::Large)).snapshots > 0);
}

/// Runs fresh seeds of a profile with slow or overloaded nodes, and returns their reports. The
/// profile's own check fails a run in which writes stop for too long.
fn run_strained(profile: Profile) -> Vec<Report> {
    let first = first_seed();
    println!("seeds from {first} on (again with: KVRAFT_SEED={first})");
    let seeds = (first..first + share(40)).zip([3, 3, 3, 5].into_iter().cycle());
    seeds.map(|(seed, node_count)| run(&Plan::draw(seed, node_count, profile))).collect()
}

#[test]
#[ignore = "full tier"]
fn writes_keep_succeeding_while_all_disks_are_slow() {
    assert!(sum(&run_strained(Profile::SlowDisks), |r| r.snapshots) > 0, "inconclusive");
}

#[test]
#[ignore = "full tier"]
fn writes_keep_succeeding_with_one_slow_member_on_cloud_volumes() {
    run_strained(Profile::Cloud);
}

/// A cluster with one slow member forms: the four fast voters must not keep starting elections
/// while the fifth is saving its vote.
#[test]
#[ignore = "full tier"]
fn a_cluster_forms_although_one_of_five_members_is_slow() {
    run(&Plan::draw(16, 5, Profile::Cloud));
}

#[test]
#[ignore = "full tier"]
fn no_client_notices_that_a_member_is_away_and_catches_up() {
    assert!(sum(&run_strained(Profile::Outages), |r| r.installs) > 0, "inconclusive");
}

#[test]
#[ignore = "full tier"]
fn writes_keep_succeeding_with_long_round_trips_between_nodes() {
    run_strained(Profile::FarNodes);
}

#[test]
#[ignore = "full tier"]
fn writes_keep_succeeding_when_followers_receive_large_bursts() {
    assert!(sum(&run_strained(Profile::Bursts), |r| r.receipts) > 0, "inconclusive");
}

#[test]
#[ignore = "full tier"]
fn a_hostile_user_cannot_exceed_its_roles_or_starve_other_users() {
    let reports: Vec<_> =
        (1..=12).map(|seed| run(&Plan::draw(seed, 3, Profile::Hostile))).collect();
    for (place, what) in ["done", "denied", "busy"].into_iter().enumerate() {
        assert!(
            reports.iter().any(|report| report.hostile[place] > 0),
            "inconclusive: none of its requests was {what}"
        );
    }
}

#[test]
#[ignore = "full tier"]
fn a_leader_at_its_limit_of_memory_hands_over_to_a_majority_with_higher_limits() {
    let hands_over = |small| {
        let mut plan = Plan {
            faults: Vec::new(),
            disk_bytes: vec![None; 3],
            faulty_us: 4_000_000,
            ..Plan::draw(1, 3, Profile::Large)
        };
        plan.max_data_bytes =
            (0..3).map(|node| Some(if node == small { 20 << 10 } else { 1 << 20 })).collect();
        run(&plan).leader_changes > 1
    };
    assert!((0..3).any(hands_over));
}

/// A cache becomes stale, and the checks notice, if its clock is too slow. Caches assume that a
/// client's clock is at most 5 % slower than any node's.
#[test]
#[ignore = "full tier"]
fn a_cache_whose_clock_is_too_slow_is_caught_serving_stale_values() {
    let is_old = |seed| {
        let mut plan = Plan::draw(seed, 3, Profile::Caches);
        plan.workload.slowest_cache_permille = 100;
        plan.workload.fault_every_us = Some(200_000); // clients are cut off, and their claims end
        sim::run(&plan).err().map(|failure| failure.to_string())
    };
    // The search begins at a seed that is known to fail, to save time.
    let failure = (15..200).find_map(is_old).expect("it is noticed");
    assert!(failure.contains("a cache must never be stale"), "{failure}");
}

/// Returns the settings of a three-node run with only these faults, at these times.
fn plan_with(seed: u64, faults: impl IntoIterator<Item = (u64, Fault)>) -> Plan {
    let planned =
        faults.into_iter().map(|(at_us, fault)| Planned { at_us, fault }).collect::<Vec<Planned>>();
    let kinds = planned.iter().map(|planned| planned.fault.kind()).collect();
    Plan { kinds, faults: planned, ..Plan::calm(seed, 3) }
}

/// A node reaches its planned kill during a sync, and is then paused until the faults end. Its exit
/// must count as that kill, not as an error of the node.
#[test]
#[ignore = "full tier"]
fn a_planned_kill_happens_even_if_its_sync_returns_after_the_end_of_the_faults() {
    let target = Target::All;
    let mut killed = 0;
    for seed in 1..=share(100) {
        let slow = Fault::SlowSyncs { target, sync_us: 200_000, count: 20 };
        let kill = Fault::Kill { target, moment: Moment::AtStep(seed % 12), down_us: 50_000 };
        let pause = Fault::Pause { target, for_us: 1_000_000 };
        killed += run(&plan_with(seed, [(7_600_000, slow), (7_700_000, kill), (7_900_000, pause)]))
            .effects[Effect::Killed];
    }
    assert!(killed > share(50), "{killed} were killed");
}

/// A node outside the majority whose faults end first is paused even if a crash loop delays its
/// start. Otherwise it could become a leader that no client reaches.
#[test]
fn a_node_meant_to_be_paused_while_a_majority_recovers_is_paused_even_if_it_starts_late() {
    for seed in 1..=share(20) {
        let cut = Fault::CrashLoop { target: Target::All, steps: vec![0, 0], down_us: 70_000 };
        let plan = plan_with(seed, [(7_920_000, cut)]);
        let minority_states = vec![MinorityState::Paused; plan.node_count];
        let report = run(&Plan { minority_states, ..plan });
        assert!(report.effects[Effect::RecoveryInterrupted] > 0, "{report:?}");
    }
}

/// The cluster serves again although both followers' disks were full until the faults ended. The
/// leader may still refuse the final write at first, so that must be retried.
#[test]
#[ignore = "full tier"]
fn disks_that_were_full_until_the_end_of_the_faults_accept_writes_again() {
    let mut refused = 0;
    for seed in 1..=share(20) {
        let full = |places| {
            (
                2_000_000,
                Fault::FullDisk {
                    target: Target::BehindLeader(places),
                    free: 20,
                    for_us: 9_000_000,
                },
            )
        };
        let mut plan = plan_with(seed, [full(1), full(2)]);
        plan.workload.requests_per_s = 50;
        plan.workload.padding_len = 60;
        refused += run(&plan).not_done;
    }
    assert!(refused > share(50), "{refused} calls met a full disk");
}

/// A long value that is in transit at 20 KB a second when the faults end must not keep blocking its
/// link.
#[test]
fn long_values_in_transit_on_slow_links_block_nothing_after_the_end_of_the_faults() {
    for seed in 1..=share(5) {
        let mut plan = plan_with(seed, []);
        plan.network.links.fill(LinkQuality { bytes_per_ms: Some(20), ..LinkQuality::GOOD });
        plan.workload.requests_per_s = 5;
        plan.workload.padding_len = 900_000;
        run(&plan);
    }
}

#[test]
#[ignore = "full tier"]
fn machines_that_have_all_moved_find_each_other_if_one_address_is_known() {
    for seed in 1..=share(10).max(2) {
        let moved = Fault::Move {
            nodes: vec![2, 0, 1],
            exchange: seed % 2 == 0,
            down_us: vec![10_000 * seed; 3],
        };
        let report = run(&plan_with(seed, [(3_000_000, moved)]));
        assert!(
            report.effects[Effect::AddressChanged] == 3
                && report.effects[Effect::SeedAnswered] >= 2,
            "{report:?}"
        );
    }
}

/// The operator adds a member at an address that the log still gives to a wiped, refused member. It
/// must switch to another address instead of retrying for ever.
#[test]
fn a_new_member_gets_another_address_if_a_wiped_member_still_holds_its_address() {
    for seed in 1..=share(10) {
        let wiped = Fault::Wipe { node: 2, down_us: 50_000 };
        let moved = Fault::Move { nodes: vec![1, 2], exchange: true, down_us: vec![50_000; 5] };
        let removed = Fault::RemoveMember { node: 1, away_us: 100_000 };
        let Plan { kinds, faults, .. } =
            plan_with(seed, [(3_000_000, wiped), (4_000_000, moved), (6_000_000, removed)]);
        let report = run(&Plan { kinds, faults, ..Plan::calm(seed, 5) });
        assert_eq!(
            (report.effects[Effect::AddressChanged], report.effects[Effect::MemberAdded]),
            (2, 1),
            "{report:?}"
        );
    }
}

#[test]
fn the_feature_level_rises_after_a_rolling_upgrade_unless_pinned_to_allow_a_downgrade() {
    let install =
        |level| Fault::Install { order: vec![1, 2, 0], level, every_us: 400_000, down_us: 50_000 };
    for seed in 1..=share(10) {
        let report = run(&plan_with(
            seed,
            [(2_000_000, install(LEVEL_MAX + 1)), (4_000_000, install(LEVEL_MAX))],
        ));
        assert_eq!(report.effects[Effect::LevelRaised], 1, "{report:?}");
        assert!(report.effects[Effect::ProgramTooOld] > 0, "{report:?}");
        let pin = Fault::PinLevel { level: Some(LEVEL_MAX) };
        let report = run(&plan_with(
            seed,
            [
                (1_500_000, pin),
                (2_000_000, install(LEVEL_MAX + 1)),
                (4_000_000, install(LEVEL_MAX)),
            ],
        ));
        assert_eq!(
            (report.effects[Effect::LevelRaised], report.effects[Effect::ProgramTooOld]),
            (0, 0),
            "{report:?}"
        );
    }
}

#[test]
fn a_cluster_recovered_from_a_surviving_disk_refuses_the_old_members() {
    for seed in 1..=share(10) {
        let lost = Fault::LoseMajority { order: vec![1, 2, 0], down_us: 300_000, come_back: true };
        let report = run(&plan_with(seed, [(4_000_000, lost)]));
        assert_eq!(
            (report.effects[Effect::ClusterRecovered], report.effects[Effect::JoinedNewCluster]),
            (1, 2),
            "{report:?}"
        );
        assert!(report.effects[Effect::OldMemberRefused] > 0, "{report:?}");
    }
}

/// The level rises while a minority is cut off. A cluster that is recovered from that minority thus
/// has a lower level than the old members, which keep running. An old member that is downgraded
/// must be refused, although its program would support the level of the recovered cluster.
#[test]
fn a_downgraded_old_member_is_refused_even_if_the_recovered_cluster_has_a_lower_level() {
    let install = |order, level| Fault::Install { order, level, every_us: 0, down_us: 50_000 };
    let cut_off = |node| Fault::Cut { cut: Cut::Isolate(Target::Node(node)), for_us: 2_500_000 };
    let lost =
        Fault::LoseMajority { order: vec![2, 3, 4, 0, 1], down_us: 300_000, come_back: true };
    // n1 has missed the new level, and is refused by the others. n3 has it, and refuses to start.
    for downgraded in [0, 2] {
        let mut plan = Plan::calm(1, 5);
        let faults = [
            (1_500_000, Fault::PinLevel { level: Some(LEVEL_MAX) }),
            (2_000_000, install(vec![0, 1, 2, 3, 4], LEVEL_MAX + 1)),
            (3_500_000, cut_off(0)),
            (4_500_000, cut_off(1)), // so that its log is the one that is recovered
            (5_000_000, Fault::PinLevel { level: None }),
            (5_900_000, lost.clone()),
            (6_300_000, install(vec![downgraded], LEVEL_MAX)),
        ];
        plan.faults = faults.map(|(at_us, fault)| Planned { at_us, fault }).into();
        let report = run(&plan);
        assert_eq!(report.effects[Effect::ClusterRecovered], 1, "{report:?}");
        assert!(report.effects[Effect::ProgramTooOld] > 0, "{report:?}");
    }
}

#[test]
fn reinitialising_the_first_member_as_a_new_cluster_does_not_disrupt_the_old_one() {
    for seed in 1..=share(10) {
        let report = run(&plan_with(seed, [(3_000_000, Fault::FoundAgain { for_us: 2_500_000 })]));
        assert!(report.effects[Effect::OldMemberRefused] > 0, "{report:?}");
        assert_eq!(report.effects[Effect::MemberReplaced], 1, "{report:?}");
    }
}

/// A run recovers twice from the loss of a majority, and the two new clusters must have different
/// ids.
#[test]
#[ignore = "full tier"]
fn a_cluster_recovered_twice_refuses_the_members_from_the_first_recovery() {
    // The node that is left was started more or less often before.
    for starts in 0..=6 {
        let lost = |order| Fault::LoseMajority { order, down_us: 300_000, come_back: true };
        let kill = |number| {
            (
                1_000_000 + number * 150_000,
                Fault::Kill { target: Target::Node(0), moment: Moment::Now, down_us: 50_000 },
            )
        };
        let faults = (0..starts)
            .map(kill)
            .chain([(3_000_000, lost(vec![1, 2, 0])), (7_000_000, lost(vec![1, 0, 2]))]);
        let report = run(&plan_with(starts, faults));
        assert_eq!(report.effects[Effect::ClusterRecovered], 2, "{report:?}");
    }
}

#[test]
fn recovery_from_a_lost_majority_loses_only_the_writes_that_no_survivor_has() {
    let mut lost_writes = 0;
    for seed in 1..=share(10) {
        let cut = Fault::Cut { cut: Cut::Isolate(Target::Node(0)), for_us: 3_000_000 };
        let lost = Fault::LoseMajority { order: vec![1, 2, 0], down_us: 300_000, come_back: false };
        lost_writes +=
            run(&plan_with(seed, [(3_000_000, cut), (4_000_000, lost)])).effects[Effect::WriteLost];
    }
    assert!(lost_writes > share(10), "{lost_writes}");
}

#[test]
#[ignore = "full tier"]
fn keys_and_leases_expire_at_the_same_entry_everywhere_and_never_early() {
    let mut ended_alone = 0;
    for seed in 1..=share(30) {
        let mut plan = Plan::draw(seed, 3, Profile::Default);
        plan.workload.weights.lease = 40;
        let report = run(&plan);
        ended_alone += report
            .reached
            .counts()
            .filter(|(path, count)| *path == "a lease ends although nobody writes" && *count > 0)
            .count();
    }
    assert!(ended_alone > share(10), "{ended_alone}");
}

#[test]
fn a_semaphore_never_has_more_holders_than_slots_under_random_faults() {
    let mut acknowledged = 0;
    for seed in 1..=share(20) {
        let mut plan = Plan::draw(seed, 3, Profile::Registry);
        plan.workload.slots = Some(2);
        acknowledged += run(&plan).acknowledged;
    }
    assert!(acknowledged > 100, "inconclusive: {acknowledged}");
}

/// The last write goes to a removed node just before its machine is switched off, and correctly
/// ends as unknown.
#[test]
#[ignore = "full tier"]
fn the_final_write_of_a_run_is_retried_if_it_is_lost_with_a_removed_node() {
    let loses_last_write = |seed| {
        let mut plan = Plan::calm(seed, 3);
        plan.faulty_us = 1_500_000;
        plan.workload.bounds.sessions_max = 1;
        plan.faults = vec![Planned {
            at_us: plan.faulty_us - 6_000,
            fault: Fault::RemoveMember { node: 1, away_us: 400_000 },
        }];
        run(&plan).last_writes_lost > 0
    };
    // About one seed in 250 does. The search begins at one that did when this was written.
    let seed = (380..5_000).find(|seed| loses_last_write(*seed)).expect("inconclusive");
    println!("seed {seed}");
}

/// The scan of all keys at the end of a run is retried if the node aborts it. Here the expiry of a
/// single lease exceeds the tiny memory limit for keeping a scan's keys consistent.
#[test]
#[ignore = "full tier"]
fn the_final_scan_of_a_run_is_retried_if_a_lease_expiry_aborts_it() {
    for seed in 1..=share(200) {
        let mut plan = Plan::calm(seed, 3);
        plan.workload.weights.lease = 80;
        plan.workload.bounds.view_bytes_max = 1;
        plan.workload.bounds.page_bytes_max = 1;
        run(&plan);
    }
}

#[test]
fn a_quiet_cluster_elects_one_leader_and_keeps_it() {
    for seed in 1..=share(20) {
        let report = run(&Plan::calm(seed, 3));
        assert_eq!((report.leader_changes, report.retries > 400), (1, false), "{report:?}");
        assert!(report.acknowledged > 30 && report.calls > 110, "{report:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 14, 159] {
        if let Err(failure) = sim::run_twice(&Plan::draw(seed, 3, Profile::Default)) {
            panic!("{failure}");
        }
    }
}
