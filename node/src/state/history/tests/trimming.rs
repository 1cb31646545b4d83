//! Tests of which changes a full history drops.

use super::*;

#[test]
fn a_full_history_drops_its_oldest_changes_and_reports_them_as_gone() {
    let mut log = Log::new(10_000);
    log.fill("k", 100);
    let Gone(oldest) = log.changes(Index(1), PLENTY).unwrap_err();
    let kept = log.changes(oldest, PLENTY).unwrap().1.len();
    assert!((7_500 / (256 + 12)..=10_000 / (256 + 12)).contains(&kept), "{kept}");
    assert_eq!(log.count("", oldest.prev()), Err(Gone(oldest)));
    assert_eq!(log.count("", oldest), Ok(100 - kept));
}

#[test]
fn a_delete_larger_than_the_history_evicts_no_changes_of_other_prefixes() {
    let mut log = Log::new(100_000);
    log.fill("large/", 1_000);
    let before = log.fill("small/", 10);
    log.write(OwnedOp::delete_prefix(b"small/").borrow().unwrap());
    let deleted = log.write(OwnedOp::delete_prefix(b"large/").borrow().unwrap());
    assert_eq!(
        (deleted.outcome, log.count("small/", before)),
        (decided(1_000, false, deleted), Ok(10))
    );
    for prefix in ["", "large/", "large/00007"] {
        assert_eq!(log.count(prefix, before), Err(Gone(deleted.position)), "{prefix}");
    }
}

#[test]
#[ignore = "full tier"]
fn a_rarely_written_prefix_keeps_its_history_however_the_busy_keys_are_named() {
    let names: [fn(u64) -> String; 6] = [
        |_| "svc".into(),
        |n| format!("bench/{n:08}"),
        |n| format!("{:x}", mix(n)),
        |n| format!("svc/{}/{:x}", ["conf", "configs"][usize::from(n % 2 == 0)], mix(n)),
        |n| format!("svc/config{}", ["", "0"][usize::from(n % 2 == 0)]),
        |n| format!("{}{}", "s".repeat(usize::try_from(n % 300).unwrap()), mix(n)),
    ];
    for name in names {
        let mut log = Log::new(4 << 20);
        let before = log.fill("svc/config/", 10);
        log.write(OwnedOp::delete_prefix(b"svc/config/").borrow().unwrap());
        let start = log.last();
        for n in 0..15_000 {
            assert!(start < log.put(&name(n), [0; 100]));
        }
        assert!(log.count("", start).is_err() && log.history().bytes() <= 4 << 20);
        let content = log.snapshot_content(StateEncoder::begin);
        assert_eq!(log.loaded(&content).count("svc/config/", before), Ok(10), "{}", name(7));
    }
}

#[test]
fn a_prefix_that_becomes_busy_does_not_evict_the_history_of_its_neighbours() {
    let mut log = Log::new(1 << 20);
    log.fill("tenant", 20_000);
    for _ in 0..5_000 {
        assert!(Index(0) < log.put("other", ""));
    }
    let before = log.last();
    log.fill("tenant00123/", 10_000);
    assert!(log.count("tenant00123", before).is_err());
    assert_eq!(["tenant00122", "tenant00124"].map(|key| log.count(key, before)), [Ok(1), Ok(1)]);
}

#[test]
fn a_key_among_busy_neighbours_is_readable_back_to_its_own_last_dropped_change() {
    let mut log = Log::new(10_000);
    let written = log.put("k00050x", "old");
    log.fill("k", 1_000);
    log.put("k00050x", "new");
    let read = |at| log.read(RangeRead::key("k00050x"), at).map(|found| found[0].value.clone());
    assert_eq!([written.prev(), written].map(read), [Err(Gone(written)), Ok(b"old".to_vec())]);
}

#[test]
fn trimming_drops_only_changes_past_the_age_limit_and_is_spread_over_many_entries() {
    let mut log = Log::with(Bounds { old_history_bytes: 1 << 20, ..Bounds::default() });
    let before = log.put("quiet", "1");
    log.put("quiet", "2");
    log.fill("k", 10_000);
    assert_eq!((log.trim(), log.count("", before)), (0, Ok(1)));
    log.write(Op::History(HistoryOp::SetAge { age_ms: 10 }));
    assert!(log.trim() > 100);
    assert!((900_000..=1 << 20).contains(&log.history().bytes()));
    assert!(log.count("k", before).is_err() && !log.history().status(log.wall_ms).is_short);
    assert_eq!(log.read(RangeRead::prefix("q"), before).unwrap()[0].value, b"1");
    log.write(Op::History(HistoryOp::Compact { position: log.last().0, keep_changes: false }));
    assert_eq!((log.trim() > 10, log.history().bytes()), (true, 0));
}

#[test]
fn trimming_a_deep_prefix_tree_drops_many_changes_in_each_descent() {
    let mut tree = Branch::of_prefix(b"", None);
    for (len, byte) in (0..50).cartesian_product(1..=255) {
        let key = [vec![0; len], vec![byte]].concat();
        let at = Moment::default();
        tree.add(&Change::new(0, at, 0, ChangeKind::Put, &key, None), 0);
    }
    let mut counts = [0; 2];
    tree.clone().drop_busiest(0, 0, &mut |_| counts[0] += 1);
    tree.drop_up_to(1, Index(0), &mut |_| counts[1] += 1);
    assert!(counts.iter().all(|count| (100..1_000).contains(count)), "{counts:?}");
}

#[test]
fn revoking_a_lease_with_large_values_keeps_the_history_of_other_keys() {
    let mut log = Log::new(100_000);
    let before = log.put("other", "1");
    let lease =
        LeaseId::granted_at(log.write(Op::Lease(LeaseOp::Grant { ttl_ms: 1_000 })).position);
    for key in [b"leased1", b"leased2"] {
        log.write(Op::put_leased(key, &[0; 60_000], lease.into()));
    }
    log.write(Op::Lease(LeaseOp::Revoke { lease }));
    let content = log.snapshot_content(StateEncoder::begin);
    assert_eq!(log.loaded(&content).count("other", before), Ok(1));
}
