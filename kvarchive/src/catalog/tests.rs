use proptest::prelude::*;
use raft::ClusterId;

use super::prune::Pruning;
use super::timeline::{Goal, Timeline};
use super::*;

pub(crate) const CLUSTER: Cluster = Cluster { id: ClusterId(1), origin: 2 };
pub(crate) const KEY: KeyTag = KeyTag(1);
const NOW_MS: u64 = 10_000_000;

/// Returns a log object with the entries after `after` up to `last`. `time_s` is the time in its
/// name, in seconds, or `None` for an object without a trusted time.
pub(crate) fn log(after: u64, last: u64, time_s: impl Into<Option<u64>>) -> Object {
    let time_ms = time_s.into().map(|time_s| 1000 * time_s);
    let name =
        LogName { after: Index(after), last: Index(last), time_ms, fingerprint: 0, key: KEY };
    Object { name: Name::Log(name), len: 1 }
}

fn part(position: u64, begun_s: u64, number: u32, is_last: bool) -> Object {
    let base = BaseId { position: Index(position), begun_ms: 1000 * begun_s, key: KEY };
    Object { name: Name::Part(PartName { base, number, is_last }), len: 1 }
}

pub(crate) fn base(position: u64, begun_s: u64) -> Object {
    part(position, begun_s, 0, true)
}

fn with_key(mut object: Object, key: KeyTag) -> Object {
    match &mut object.name {
        Name::Log(log) => log.key = key,
        Name::Part(part) => part.base.key = key,
    }
    object
}

pub(crate) fn catalog(objects: &[Object]) -> Catalog {
    Catalog::new(CLUSTER, objects.iter().copied().map(Listed::Intact))
}

fn stretches(objects: &[Object]) -> Vec<[u64; 2]> {
    catalog(objects).stretches().iter().map(|stretch| [stretch.first.0, stretch.last.0]).collect()
}

/// Returns the lowest and highest position at which a restore of `time_s` from `objects` may stop,
/// or the reason why that time cannot be restored.
fn goal(objects: &[Object], time_s: u64) -> Result<[u64; 2], String> {
    let goal = Timeline::of(&catalog(objects)).goal(1000 * time_s);
    goal.map(|Goal { from, until, .. }| [from.0, until.0])
}

fn pruned(objects: &[Object], cutoff_s: u64) -> Vec<Object> {
    let Pruning { first, then } = Pruning::plan(&catalog(objects), KEY, 1000 * cutoff_s, NOW_MS);
    [first, then].concat()
}

#[test]
fn a_base_is_restorable_only_if_none_of_its_parts_is_missing() {
    let parts = [part(5, 0, 0, false), part(5, 0, 1, false), part(5, 0, 2, true)];
    assert_eq!(stretches(&parts), [[5, 5]]);
    for missing in parts {
        let rest: Vec<Object> = parts.into_iter().filter(|part| *part != missing).collect();
        assert!(stretches(&rest).is_empty());
    }
}

#[test]
fn a_hole_in_the_log_is_a_gap_unless_another_archiver_covers_it() {
    let one = [base(5, 0), log(0, 10, 10), log(20, 30, 30), base(25, 25)];
    assert_eq!(stretches(&one), [[5, 10], [25, 30]]);
    assert!(goal(&one, 20).unwrap_err().contains("has a gap from"));
    let two = [&one[..], &[log(8, 22, 22)]].concat();
    assert_eq!(stretches(&two), [[5, 30]]);
    assert_eq!(goal(&two, 20), Ok([10, 22]));
}

#[test]
fn a_base_that_the_log_has_not_reached_yet_is_no_gap() {
    assert!(!catalog(&[base(5, 0), log(0, 10, 10), base(12, 12)]).has_gap());
    assert!(catalog(&[base(5, 0), log(0, 10, 10), log(11, 12, 12)]).has_gap());
}

#[test]
fn a_time_outside_the_archive_is_refused_but_one_at_which_the_cluster_was_idle_is_restorable() {
    let objects = [log(0, 3, 3), base(5, 5), log(3, 10, 10), log(10, 10, 70)];
    assert!(goal(&objects, 9).unwrap_err().contains("begins at 1970-01-01T00:00:10.000Z"));
    assert_eq!(goal(&objects, 10), Ok([10, 10]));
    assert_eq!(goal(&objects, 70), Ok([10, 10]));
    assert!(goal(&objects, 71).unwrap_err().contains("end at 1970-01-01T00:01:10.000Z"));
}

#[test]
fn a_time_at_which_the_clocks_disagreed_is_refused_unless_another_archiver_saved_trusted_times() {
    let one = [base(0, 0), log(0, 10, 10), log(10, 20, None), log(20, 30, 30), log(30, 40, 40)];
    assert!(goal(&one, 25).unwrap_err().contains("Give a position from 10 to 30"));
    assert_eq!(goal(&one, 35), Ok([30, 40]));
    assert_eq!(goal(&[&one[..], &[log(5, 22, 22)]].concat(), 25), Ok([22, 30]));
}

#[test]
fn restoring_a_time_is_refused_if_it_occurred_twice_because_the_clocks_were_set_back() {
    let objects = [base(0, 0), log(0, 1, 10), log(1, 2, 50), log(2, 3, 30), log(3, 4, 70)];
    assert!(goal(&objects, 40).unwrap_err().contains("twice"));
    assert_eq!((goal(&objects, 20), goal(&objects, 60)), (Ok([1, 2]), Ok([3, 4])));
}

#[test]
fn pruning_deletes_what_precedes_the_newest_base_before_the_cutoff() {
    let old = [base(0, 0), part(3, 3, 0, false), log(0, 10, 10)];
    let kept =
        [base(15, 15), log(10, 20, 20), base(25, 25), part(26, 26, 0, false), log(20, 30, 30)];
    let objects = [&old[..], &kept].concat();
    assert_eq!(pruned(&objects, 29), old);
    assert_eq!(pruned(&objects, 19), [part(3, 3, 0, false)]);
    assert_eq!(pruned(&objects, 2), []);
}

#[test]
fn pruning_keeps_the_last_state_however_old_it_is() {
    let objects = [base(5, 0), log(5, 5, 1), base(5, 50), log(5, 5, 60)];
    assert_eq!(pruned(&objects, 9999), [base(5, 0), log(5, 5, 1)]);
}

#[test]
fn a_log_object_dated_in_the_future_does_not_block_pruning() {
    let old = [base(0, 0), log(0, 10, 10), log(10, 20, 99_999)];
    let objects = [&old[..], &[base(25, 25), log(20, 30, 30)]].concat();
    assert_eq!(pruned(&objects, 29), []);
    assert_eq!(pruned(&objects, 30), old);
}

#[test]
fn pruning_keeps_the_objects_of_another_encryption_key_until_all_of_them_are_too_old() {
    let other = [base(0, 0), log(0, 10, 10), log(10, 25, 25)].map(|it| with_key(it, KeyTag(2)));
    let own = [base(15, 15), log(10, 20, 20), base(28, 28), log(20, 30, 30)];
    let objects = [&other[..], &own].concat();
    assert_eq!(pruned(&objects, 22), []);
    assert!(other.iter().all(|object| pruned(&objects, 30).contains(object)));
}

/// Generates random archives with overlapping log objects, holes, objects without a time, idle
/// periods and unfinished bases. The cluster advances by one position every 3 s, and in some
/// archives the clocks are set back by 20 s half way.
fn archives() -> impl Strategy<Value = Vec<Object>> {
    let logs = prop::collection::vec((0..100_u64, 0..30_u64, 0..8_u8), 0..40);
    let bases = prop::collection::vec((0..100_u64, 0..4_u8), 0..6);
    (logs, bases, any::<bool>()).prop_map(|(logs, bases, is_set_back)| {
        let clock = |second: u64| if is_set_back && second > 50 { second - 20 } else { second };
        let logs = logs.into_iter().map(|(from, length, dice)| {
            log(from / 3, (from + length) / 3, (dice > 0).then_some(clock(from + length)))
        });
        let parts = bases.into_iter().flat_map(|(second, dice)| {
            let parts = [
                part(second / 3, clock(second), 0, false),
                part(second / 3, clock(second), 1, true),
            ];
            parts.into_iter().take(if dice == 0 { 1 } else { 2 })
        });
        logs.chain(parts).collect()
    })
}

proptest! {
    #[test]
    fn every_time_after_the_cutoff_stays_restorable_wherever_pruning_is_interrupted(
        objects in archives(),
        cutoff_s in 0..140_u64,
        seed: u64,
    ) {
        let mut random = fastrand::Rng::with_seed(seed);
        let pruning = Pruning::plan(&catalog(&objects), KEY, 1000 * cutoff_s, NOW_MS);
        let Pruning { mut first, mut then } = pruning;
        let end = |objects: &[Object]| stretches(objects).last().map(|it| it[1]);
        random.shuffle(&mut first);
        random.shuffle(&mut then);
        let mut rest = objects.clone();
        for deleted in [first, then].concat() {
            rest.retain(|object| *object != deleted);
            prop_assert_eq!(end(&rest), end(&objects));
            for time_s in cutoff_s + 1..140 {
                let Ok([from, until]) = goal(&objects, time_s) else { continue };
                prop_assert_eq!(goal(&rest, time_s), Ok([from, until]), "at {}", time_s);
                prop_assert!(catalog(&rest).bases_for(Index(from), Index(until)).next().is_some());
            }
        }
    }
}

#[test]
fn a_list_of_changes_may_begin_in_a_gap_but_not_at_a_time_for_which_a_clock_was_wrong() {
    let rough = |objects: &[Object], time_s: u64| {
        let catalog = catalog(objects);
        let goal = Timeline::of(&catalog).rough_goal(&catalog, 1000 * time_s, Index(30));
        goal.map(|Goal { from, until, .. }| [from.0, until.0])
    };
    let gap = [base(5, 0), log(0, 10, 10), log(20, 30, 30), base(25, 25)];
    assert_eq!(rough(&gap, 20), Ok([10, 30]));
    let untimed = [base(5, 0), log(0, 10, 10), log(10, 20, None), log(20, 30, 30)];
    assert!(rough(&untimed, 20).unwrap_err().contains("were wrong"));
    assert_eq!(rough(&untimed, 5), Ok([0, 10]));
    let set_back = [base(5, 0), log(0, 10, 50), log(10, 15, 60), log(15, 20, 40), log(20, 30, 70)];
    assert!(rough(&set_back, 55).unwrap_err().contains("twice"));
}

#[test]
fn a_jump_of_the_clocks_does_not_count_as_time_that_can_be_restored() {
    let before = [base(0, 0), log(0, 10, 10), log(10, 20, 50)];
    let jumped = [log(20, 30, None), log(30, 40, 9000), log(40, 50, 9010)];
    let timeline = Timeline::of(&catalog(&[before, jumped].concat()));
    let starts = [5_000, 30_000, 51_000].map(|length_ms| timeline.start_of_last(length_ms));
    assert_eq!(starts, [Some(9_005_000), Some(30_000), None]);
}

#[test]
fn a_base_with_a_cold_part_is_neither_restorable_nor_damaged() {
    let cold = part(5, 0, 0, false);
    let mut catalog = catalog(&[cold, part(5, 0, 1, true), log(0, 30, 30), base(20, 20)]);
    catalog.cold.insert(cold);
    let readable = catalog.readable();
    assert_eq!(readable.stretches(), [Stretch { first: Index(20), last: Index(30) }]);
    assert!(readable.incomplete.is_empty());
}
