//! Tests of the conditions and reads of transactions, which use the history.

use super::*;

#[test]
fn earlier_deletes_do_not_count_towards_the_read_limit_of_a_transaction() {
    let mut log = Log::new(64 << 20);
    log.fill("q/", 2_000);
    log.write(OwnedOp::delete_prefix(b"q/").borrow().unwrap());
    let put = Step::Write { key: b"seen", write: Write::put(b"") };
    let txn = steps([vec![put], vec![Step::Read(RangeRead::prefix("q/")); 500]].concat());
    let written = log.txn(&txn);
    assert_eq!(log.state.keyspace.reads_of(&txn, written).0.map(|pages| pages.len()), Some(500));
}

#[test]
fn a_transaction_that_overflows_the_history_gets_read_results_but_an_altered_retry_gets_none() {
    let mut log = Log::new(10_000);
    log.fill("k", 100);
    let txn = |prefix| {
        let read = Step::Read(RangeRead::prefix(prefix));
        steps(vec![read.clone(), Step::DeleteRange { from: b"k00001", to: None }, read])
    };
    let written = log.txn(&txn("k"));
    let counts = |prefix| {
        let pages = log.state.keyspace.reads_of(&txn(prefix), written).0?;
        Some(pages.iter().map(|page| page.count).collect_vec())
    };
    assert_eq!(["k", "k0000"].map(counts), [Some(vec![100, 1]), None]);
}

#[test]
fn a_transaction_that_overflows_the_history_keeps_its_read_results_after_later_ones() {
    let mut log = Log::new(10_000);
    log.put("k", [0; 20_000]);
    let write = Step::Write { key: b"k", write: Write::put(b"short") };
    let txn = steps(vec![write, Step::Read(RangeRead::key("k"))]);
    let [first, ..] = [(); 9].map(|()| log.txn(&txn));
    assert_eq!(log.state.keyspace.reads_of(&txn, first).0.unwrap()[0].records[0].value, b"short");
}

#[test]
fn a_check_that_a_key_stayed_absent_fails_if_it_was_created_and_deleted_meanwhile() {
    let mut log = Log::new(1 << 20);
    let positions = [log.put("k", "v").prev(), log.write(Op::delete(b"k")).position];
    let outcomes = positions.map(|since| {
        let mut transaction = wire::TxnBuilder::default();
        transaction.check(b"k", wire::Condition::AbsentSince(since));
        log.write(transaction.build().borrow().unwrap()).outcome
    });
    assert!(matches!(
        outcomes,
        [WriteOutcome::CheckFailed { check: 0, .. }, WriteOutcome::Decided { .. }]
    ));
}

#[test]
fn a_transactions_read_results_stay_the_same_until_the_history_drops_them() {
    let mut log = Log::new(10_000);
    log.put("a", "1");
    let read = || Step::Read(RangeRead::default());
    let put = Step::Write { key: b"b", write: Write::put(b"2") };
    let delete = Step::DeleteRange { from: b"a", to: Some(b"b") };
    let txn = steps(vec![read(), put, read(), delete, read()]);
    let written = log.txn(&txn);
    assert_eq!(written.outcome, decided(1, true, written));
    let values = |log: &Log| {
        let pages = log.state.keyspace.reads_of(&txn, written).0?.into_iter();
        Some(
            pages
                .map(|page| page.records.iter().map(|record| record.value.escape_ascii()).join(""))
                .join(" "),
        )
    };
    for key in ["a", "b", "c", "d"] {
        assert_eq!(values(&log).as_deref(), Some("1 12 2"));
        log.put(key, "later");
    }
    log.txn(&steps(vec![read()])); // the reads of the last one are kept beside the history
    log.fill("k", 100);
    assert_eq!(values(&log), None);
}

#[test]
fn a_transaction_that_examines_or_returns_too_much_changes_nothing() {
    let mut log = Log::new(1 << 20);
    log.fill("k", 1_000);
    let value = vec![0; 1 << 20];
    let put = |value| Step::Write { key: b"new", write: Write::put(value) };
    let all = Compare::Range {
        from: b"",
        to: None,
        relation: Relation::Equal,
        operand: Operand::Writes(1),
    };
    let many = |step, count| steps([vec![put(&value)], vec![step; count]].concat());
    for txn in [
        Txn { compares: vec![all; 200], then: vec![put(b"")], otherwise: vec![put(b"")] },
        many(Step::Read(RangeRead { limit: Some(0), count: true, ..RangeRead::prefix("k") }), 200),
        many(Step::Read(RangeRead::key("new")), 2),
        many(Step::Nested(Txn::default()), 64),
    ] {
        assert!(matches!(
            log.txn(&txn).outcome,
            WriteOutcome::Failed { error: WriteError::TooLarge, .. }
        ));
        assert_eq!(log.state.get(b"new"), None);
    }
    let deleted = log.txn(&steps(vec![Step::DeleteRange { from: b"k", to: None }; 2]));
    assert_eq!(deleted.outcome, decided(1_000, false, deleted));
}
