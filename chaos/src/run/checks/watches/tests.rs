use super::*;
use crate::run::clients::etcd::Put;

const OTHER: Watcher = Watcher { client: 5, prefix: "/registry/" };

fn put(key: &str, old: Option<&Event>, revision: i64) -> Event {
    let put = Put { value: format!("v{revision}"), ..Put::default() };
    Event::of(&format!("/registry/{key}"), Some(put), old.map(|old| old.kv.clone()), revision)
}

/// Returns four sample watch events: puts at revisions 10, 20 and 30, and a key's expiry at
/// revision 30.
fn changes() -> [Event; 4] {
    let a = put("a", None, 10);
    let b = put("b", None, 20);
    let update = put("a", Some(&a), 30);
    let expiry = Event::of(&b.kv.key, None, Some(b.kv.clone()), 30);
    [a, b, update, expiry]
}

fn add(judge: &mut Judge, record: Record) {
    judge.add(Line { at_ns: 0, endpoint: "n1".into(), record });
}

/// Returns a checker whose watcher of all keys has received the `changes`.
fn judge() -> Judge {
    let mut judge = Judge::default();
    add(&mut judge, Record::Watched(WITNESS, Response::Created { start: 1 }));
    add(&mut judge, Record::Watched(WITNESS, Response::Events(changes().into())));
    judge
}

/// Returns the guarantee that these records break, or "none".
fn broken(records: impl IntoIterator<Item = Record>) -> String {
    let mut judge = judge();
    let mut found = Findings::default();
    for record in records {
        add(&mut judge, record);
    }
    judge.finish(&mut found);
    let violation = found.all.iter().find(|finding| finding.exit == Exit::Violation);
    violation.map_or("none", |finding| finding.why.split('"').nth(1).expect("a name")).into()
}

fn from(start: i64) -> Record {
    Record::Watched(OTHER, Response::Created { start })
}

/// Returns a watch response with the `changes` that have these indexes.
fn got(numbers: &[usize]) -> Record {
    let events = numbers.iter().map(|number| changes()[*number].clone());
    Record::Watched(OTHER, Response::Events(events.collect()))
}

/// Returns a watch response with the sample put and expiry of revision 30, after `alter` has
/// modified the put.
fn altered(alter: impl Fn(&mut Event)) -> Record {
    let [_, _, mut update, expiry] = changes();
    alter(&mut update);
    Record::Watched(OTHER, Response::Events(vec![update, expiry]))
}

fn progress(revision: i64) -> Record {
    Record::Watched(OTHER, Response::Progress { revision, is_requested: true })
}

#[test]
fn revisions_may_have_gaps_and_may_hold_both_a_write_and_an_expiry() {
    let wrote = Record::Wrote(vec![changes()[2].clone()]);
    let records = [wrote, from(5), got(&[0]), progress(19), from(20), got(&[1, 3, 2])];
    assert_eq!(broken(records), "none");
}

#[test]
fn swapped_watch_events_violate_ordering() {
    assert_eq!(broken([from(1), got(&[1, 0])]), "ordered");
    assert_eq!(broken([from(1), got(&[1]), got(&[0])]), "ordered");
}

#[test]
fn a_repeated_watch_event_violates_uniqueness() {
    assert_eq!(broken([from(1), got(&[0, 0])]), "unique");
    assert_eq!(broken([from(1), got(&[0]), got(&[0, 1])]), "unique");
}

#[test]
fn a_missing_watch_event_is_a_violation_even_if_all_watchers_missed_it() {
    assert_eq!(broken([from(1), got(&[0]), got(&[2, 3])]), "complete");
    for delay in [0, 2 * CONTEXT] {
        let unseen = Record::Wrote(vec![put("c", None, 15)]);
        assert_eq!(broken((0..delay).map(|_| from(1)).chain([unseen])), "complete");
    }
}

#[test]
fn a_revision_split_over_two_watch_responses_is_a_violation() {
    assert_eq!(broken([from(21), got(&[2]), got(&[3])]), "whole revisions");
}

#[test]
fn a_watch_must_begin_exactly_at_its_start_revision() {
    assert_eq!(broken([from(11), got(&[0, 1])]), "resumable");
    assert_eq!(broken([from(10), got(&[1])]), "resumable");
}

#[test]
fn a_progress_notification_ahead_of_or_behind_the_events_is_a_violation() {
    assert_eq!(broken([from(1), progress(10), got(&[0])]), "true progress");
    assert_eq!(broken([from(1), got(&[0]), progress(9)]), "true progress");
}

#[test]
fn a_watch_event_must_have_the_right_previous_value_unless_compaction_removed_it() {
    let after = |compacted, response| broken([Record::Compacting(compacted), from(30), response]);
    assert_eq!(after(30, altered(|it| it.prev_kv = Some(it.kv.clone()))), "true previous values");
    assert_eq!(after(29, altered(|it| it.prev_kv = None)), "true previous values");
    assert_eq!(after(30, altered(|it| it.prev_kv = None)), "none");
}

#[test]
fn an_event_with_a_wrong_version_or_an_unwatched_key_is_a_violation() {
    assert_eq!(broken([from(30), altered(|it| it.kv.version += 1)]), "true events");
    assert_eq!(broken([from(30), altered(|it| it.kv.key = "other".into())]), "true events");
}

#[test]
fn a_guarded_write_that_succeeds_despite_a_stale_comparison_is_a_violation() {
    let write = Event { prev_kv: None, ..changes()[2].clone() };
    assert_eq!(broken([Record::Wrote(vec![write])]), "true guards");
}

#[test]
fn a_list_page_that_disagrees_with_the_watch_events_is_a_violation() {
    let list = |revision, count| {
        let range = Range { key: "/".into(), range_end: "0".into(), limit: 1, revision };
        let kvs = vec![changes()[0].kv.clone()];
        broken([Record::Listed(
            range,
            Some(Page { kvs, count, more: count > 1, ..Page::default() }),
        )])
    };
    assert_eq!([list(19, 1), list(29, 2)], ["none"; 2]);
    assert_eq!([list(20, 1), list(30, 1)], ["true lists"; 2]);
}

#[test]
fn refusing_a_revision_as_compacted_is_a_violation_unless_a_compaction_covered_it() {
    for (revision, expected) in [(19, "none"), (20, "true compaction")] {
        let list = Record::Listed(Range { revision, ..Range::default() }, None);
        for refusal in [list, Record::Watched(OTHER, Response::Compacted)] {
            assert_eq!(broken([Record::Compacting(20), from(revision), refusal]), expected);
        }
    }
}

#[test]
fn a_run_with_too_few_checked_watch_events_is_inconclusive() {
    let mut found = Findings::default();
    judge().finish(&mut found);
    assert_eq!(
        Vec::from_iter(found.all.iter().map(|it| it.exit)),
        [Exit::Inconclusive; NEEDED.len()]
    );
}

#[test]
fn the_watch_checker_drops_old_changes_but_keeps_the_last_value_of_each_key() {
    let mut judge = judge();
    let mut last = None;
    for revision in (40..).take(REVISIONS_MAX + CONTEXT) {
        last = Some(put("busy", last.as_ref(), revision));
        add(&mut judge, Record::Watched(WITNESS, Response::Events(Vec::from_iter(last.clone()))));
    }
    assert_eq!(judge.violation, None);
    assert_eq!(judge.log.keys["/registry/busy"].len(), REVISIONS_MAX + 1);
    assert_eq!(judge.evidence().len(), 2 * CONTEXT);
    assert_eq!(judge.log.get("/registry/a", judge.latest()), Some(&changes()[2].kv));
}
