//! Tests of the changes that watches get from the history.

use super::*;

#[test]
fn a_watch_of_a_quiet_prefix_does_not_scan_the_changes_of_other_keys() {
    let mut log = Log::new(64 << 20);
    let since = log.fill("quiet/", 3);
    for op in
        [Op::delete(b"quiet/00000"), Op::append(b"quiet/00001", b"+"), Op::put(b"quiet/", b"")]
    {
        log.fill("busy/", 2_000);
        log.write(op);
    }
    let read = EventsRead::watch(RangeRead::prefix("quiet/"), since, 0);
    let page =
        log.state.keyspace.events(&read, None, log.now(), &mut Allowance { steps: 100, ..PLENTY });
    let kinds = page.unwrap().events.iter().map(|event| event.kind).collect_vec();
    assert_eq!(kinds, [ChangeKind::Delete, ChangeKind::Append, ChangeKind::Put]);
}

#[test]
fn a_watch_of_one_key_does_not_scan_all_changes_of_a_large_delete() {
    let mut log = Log::new(64 << 20);
    let read = EventsRead::watch(RangeRead::key("k01000"), log.fill("k", 2_000), 0);
    let deleted = log.write(OwnedOp::delete_prefix(b"k").borrow().unwrap()).position;
    let page =
        log.state.keyspace.events(&read, None, log.now(), &mut Allowance { steps: 100, ..PLENTY });
    assert_eq!(page.map(|page| (page.position, page.events.len())), Ok((deleted, 1)));
}

#[test]
fn a_watch_advances_past_a_log_entry_only_once_it_has_all_changes_of_that_entry() {
    let mut log = Log::new(64 << 20);
    let before = log.fill("k", 5);
    let deleted = log.write(OwnedOp::delete_prefix(b"k").borrow().unwrap()).position;
    for (bytes, expected) in [(1, (before, 1)), (PLENTY.bytes, (deleted, 5))] {
        let (position, changes) = log.changes(before, Allowance { bytes, ..PLENTY }).unwrap();
        assert_eq!((position, changes.len()), expected);
    }
}

#[test]
fn all_keys_of_a_lease_are_deleted_at_one_position_whose_events_span_several_pages() {
    const COUNT: usize = 3 * ENDED_PER_ENTRY_MAX;
    for is_revoked in [false, true] {
        let mut log = Log::new(1 << 20);
        let lease = LeaseId(std::num::NonZeroU64::MAX);
        let outcomes =
            [0, 1].map(|_| log.write(Op::Lease(LeaseOp::GrantAs { lease, ttl_ms: 1_000 })).outcome);
        assert_eq!(outcomes, [WriteOutcome::Done, WriteOutcome::LeaseExists]);
        for key in (0..COUNT).map(usize::to_be_bytes) {
            log.write(Op::put_leased(&key, b"v", lease.into()));
        }
        while log.state.keyspace.key_count() == COUNT as u64 {
            log.write(if is_revoked {
                Op::Lease(LeaseOp::Revoke { lease })
            } else {
                Op::delete(b"none")
            });
        }
        let mut read = EventsRead { since: Some(log.last().prev()), ..EventsRead::default() };
        let mut keys = Vec::new();
        while read.since < Some(log.last()) {
            let page = log
                .state
                .keyspace
                .events(&read, None, log.now(), &mut Allowance { bytes: 999, ..PLENTY })
                .unwrap();
            assert!(page.events.len() < 10);
            keys.extend(page.events.iter().map(|event| event.key().to_vec()));
            read = read.after(&page);
        }
        assert_eq!(keys, (0..COUNT).map(usize::to_be_bytes).collect_vec());
    }
}

#[test]
fn with_a_history_size_of_0_watches_work_but_snapshots_and_digests_omit_the_history() {
    let mut log = Log::new(1 << 20);
    let budget = |bytes| Op::History(HistoryOp::SetBudget { bytes });
    let since = log.write(budget(0)).position;
    for _ in 0..100 {
        assert!(since < log.put("k", [0; 100]));
    }
    let content = log.snapshot_content(StateEncoder::begin);
    let mut restarted = log.loaded(&content);
    assert!(content.len() < 1_000 && restarted.changes(since, PLENTY).is_err());
    assert_eq!(log.changes(since, PLENTY).unwrap().1.len(), 100);
    let since = log.last();
    for log in [&mut log, &mut restarted] {
        log.txn(&steps(vec![
            Step::Read(RangeRead::default().at(since)),
            Step::DeleteRange { from: b"", to: None },
        ]));
        log.write(budget(4 << 20));
        log.put("k", "last");
    }
    assert_eq!(
        log.snapshot_content(StateEncoder::begin),
        restarted.snapshot_content(StateEncoder::begin)
    );
    assert_eq!(log.changes(since, PLENTY).unwrap().1.len(), 1);
}

#[test]
fn from_level_7_a_watch_goes_on_from_a_revision_that_was_read_just_before_or_after_a_compaction() {
    for level in [wire::LEVEL_0_4, wire::LEVEL_0_5] {
        let mut log = Log::at_level_7();
        log.state.level.level = level;
        log.put("k", "secret");
        let before = log.put("k", "v");
        log.apply(&Command::Expire);
        log.write(Op::History(HistoryOp::Compact { position: log.last().0, keep_changes: false }));
        let after = log.history().revision();
        log.put("k", "new");
        let counts = [before, after.prev(), after].map(|since| log.change_count(since));
        assert_eq!(counts, [(level == wire::LEVEL_0_5).then_some(1); 3]);
        assert_eq!(log.change_count(before.prev()), None);
    }
}

#[test]
fn a_restarted_node_without_a_saved_history_serves_a_watch_from_the_current_revision() {
    let mut log = Log::at_level_7();
    log.write(Op::History(HistoryOp::SetBudget { bytes: 0 }));
    let revision = log.put("k", "v");
    log.apply(&Command::Expire);
    let content = log.snapshot_content(StateEncoder::begin);
    assert_eq!(log.loaded(&content).change_count(revision), Some(0));
}
