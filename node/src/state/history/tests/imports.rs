//! Tests of the history of keys that were imported from another store.

use super::*;

/// The last revision of the store that the tests import.
const SOURCE: Index = Index(5);

impl Log {
    fn import(&mut self, key: &str) -> Index {
        let key = key.as_bytes();
        let created = Index(2);
        let modified = Index(4);
        let op = ImportOp::Key { key, value: b"theirs", lease: None, created, modified, writes: 3 };
        self.write(Op::Import(op)).position
    }

    fn finish_import(&mut self, has_other_keys: bool) {
        let last = SOURCE.next();
        let position = self.last();
        let revisions = ImportedRevisions { first: SOURCE, last, position, has_other_keys };
        assert_eq!(self.write(Op::Import(ImportOp::Finish(revisions))).outcome, WriteOutcome::Done);
    }
}

#[test]
fn an_imported_key_keeps_its_revisions_and_later_writes_count_on_from_them() {
    let mut log = Log::at_level_7();
    let revisions = |log: &Log| log.state.get(b"k").map(|k| (k.created.0, k.modified.0, k.writes));
    log.put("k", "ours");
    log.import("k");
    assert_eq!(revisions(&log), Some((2, 4, 3)));
    let position = log.put("k", "new");
    assert_eq!(revisions(&log), Some((2, position.0, 4)));
}

#[test]
fn an_import_of_a_revision_that_is_not_below_its_own_position_changes_nothing() {
    let mut log = Log::at_level_7();
    let modified = log.last().next();
    let op =
        ImportOp::Key { key: b"k", value: b"", lease: None, created: SOURCE, modified, writes: 1 };
    assert_eq!(log.write(Op::Import(op)).outcome, WriteError::NoSuchPosition.into());
    assert_eq!(log.state.get(b"k"), None);
}

#[test]
fn readers_of_an_imported_store_go_on_from_its_last_revision_and_all_others_must_read_again() {
    let mut log = Log::at_level_7();
    let before = log.last();
    log.import("a");
    log.import("b");
    assert_eq!([SOURCE, before].map(|since| log.change_count(since)), [None; 2]);
    log.finish_import(false);
    log.write(Op::delete(b"a"));
    let content = log.snapshot_content(StateEncoder::begin);
    for log in [log.loaded(&content), log] {
        let counts = [4, 5, 6, 7, before.0].map(|since| log.change_count(Index(since)));
        assert_eq!(counts, [None, Some(1), Some(1), None, None]);
        assert_eq!(log.count("", SOURCE), Ok(2));
    }
}

#[test]
fn readers_of_an_imported_store_must_read_again_if_their_range_has_other_keys() {
    let mut log = Log::at_level_7();
    log.put("ours", "v");
    log.import("theirs");
    log.finish_import(true);
    assert_eq!(log.count("theirs", SOURCE), Ok(1));
    assert_eq!(log.change_count(SOURCE), None);
}

#[test]
fn an_imported_key_has_changed_for_a_client_that_read_the_cluster_before_the_import() {
    let mut log = Log::at_level_7();
    let before = log.put("k", "ours");
    log.import("k");
    for _ in 0..3 {
        log.apply(&Command::Expire);
    }
    log.finish_import(false);
    let after = log.history().revision();
    for (read_at, is_unchanged) in [(SOURCE, true), (before, false), (after, true)] {
        let range = |relation, bound| Compare::Range {
            from: b"k",
            to: None,
            relation,
            operand: Operand::Modified(bound),
        };
        let condition = wire::Condition::UnchangedSince(read_at);
        for (compare, expected) in [
            (Compare::Key { key: b"k", condition }, is_unchanged),
            (range(Relation::Less, read_at.0 + 1), is_unchanged),
            (range(Relation::Greater, read_at.0), !is_unchanged),
        ] {
            let otherwise = vec![Step::Read(RangeRead::prefix("k"))];
            let txn = Txn { compares: vec![compare], then: Vec::new(), otherwise };
            let outcome = log.txn(&txn).outcome;
            let has_held = matches!(outcome, WriteOutcome::Decided { branches: 1, .. });
            assert_eq!(has_held, expected, "{txn:?}: {outcome:?}");
        }
    }
}

#[test]
fn a_watch_that_is_far_behind_does_not_miss_an_imported_key() {
    let mut log = Log::at_level_7();
    let since = log.import("imported").prev();
    log.fill("k", 2 * FEW_CHANGES);
    let read = EventsRead::watch(RangeRead::key("imported"), since, 0);
    let page = log.state.keyspace.events(&read, None, log.now(), &mut { PLENTY }).unwrap();
    assert_eq!(page.events.len(), 1);
}

#[test]
fn a_snapshot_that_is_under_way_has_none_of_the_keys_that_are_imported_meanwhile() {
    let mut log = Log::at_level_7();
    log.put("replaced", "ours");
    let expected = log.snapshot_content(StateEncoder::begin);
    let mut encoder = StateEncoder::begin(&mut log.state);
    for key in ["new", "replaced", "rewritten"].repeat(2) {
        log.import(key);
    }
    log.put("rewritten", "again");
    let mut content = Vec::new();
    while encoder.slice(&mut log.state, 500, &mut content) == SliceStatus::More {}
    assert_eq!(content, expected);
}
