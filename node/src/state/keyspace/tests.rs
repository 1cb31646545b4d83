//! Tests of what each operation does to the keys.

use wire::TxnBuilder;

use super::*;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
    Op::put(key, value)
}

fn append<'a>(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
    Op::append(key, value)
}

fn run(ops: &[Op<'_>]) -> (Keyspace, Vec<WriteOutcome>) {
    let mut keyspace = Keyspace::default();
    let answers = (1..)
        .zip(ops)
        .map(|(index, op)| keyspace.apply(Index(index), 0, op))
        .map(|w| w.outcome)
        .collect();
    (keyspace, answers)
}

#[test]
fn versions_count_writes_and_a_recreated_key_repeats_none() {
    use WriteOutcome::*;
    let delete = Op::delete(b"k");
    let (keyspace, answers) =
        run(&[put(b"k", b"a"), append(b"k", b"b"), delete, delete, append(b"k", b"c")]);
    assert_eq!(
        answers,
        [Stored { version: 1 }, Stored { version: 2 }, Deleted, NotFound, Stored { version: 3 }]
    );
    assert_eq!(
        keyspace.get(b"k", 0).map(|got| (got.value, got.version, got.modified, got.lease)),
        Some((b"c".to_vec(), 3, Index(5), None))
    );
    assert_eq!((keyspace.key_count(), keyspace.data_bytes()), (1, KEY_BYTES + 2));
}

#[test]
fn a_cas_never_mistakes_a_recreated_key_for_the_deleted_one() {
    use WriteOutcome::*;
    let cas = |version| Op::cas(b"k", Condition::Version(version), b"clobbered");
    let (_, answers) =
        run(&[put(b"k", b"mine"), Op::delete(b"k"), put(b"k", b"yours"), cas(1), cas(2)]);
    assert_eq!(
        answers,
        [
            Stored { version: 1 },
            Deleted,
            Stored { version: 2 },
            NotSwapped { version: 2 },
            Swapped { version: 3 }
        ]
    );
    // The deletion of any key raises the first version of all new ones.
    let (_, answers) = run(&[put(b"a", b""), put(b"a", b""), Op::delete(b"a"), put(b"b", b"")]);
    assert_eq!(answers.last(), Some(&Stored { version: 3 }));
}

#[test]
fn cas_swaps_only_the_expected_value_and_reports_the_current_one() {
    use WriteOutcome::*;
    let cas = |expect, value| Op::cas(b"k", expect, value);
    let (keyspace, answers) = run(&[
        cas(Condition::Value(b""), b"x"),
        cas(Condition::Version(0), b"x"),
        cas(Condition::Absent, b"a"),
        cas(Condition::Absent, b"b"),
        cas(Condition::Value(b"a"), b"b"),
        cas(Condition::Version(1), b"c"),
        cas(Condition::Version(2), b"c"),
    ]);
    let expected = [
        NotSwapped { version: 0 },
        NotSwapped { version: 0 },
        Swapped { version: 1 },
        NotSwapped { version: 1 },
        Swapped { version: 2 },
        NotSwapped { version: 2 },
        Swapped { version: 3 },
    ];
    assert_eq!(answers, expected);
    assert_eq!(keyspace.get(b"k", 0).unwrap().value, b"c");
}

#[test]
fn an_increment_adds_to_a_number_and_refuses_anything_else() {
    use WriteOutcome::*;
    let incr = |amount| Op::incr(b"k", amount);
    let (keyspace, answers) = run(&[
        incr(2),
        incr(-5),
        put(b"k", b"9223372036854775807"),
        incr(1),
        incr(0),
        put(b"k", b"1 "),
        incr(1),
    ]);

    assert_eq!(
        answers,
        [
            Incremented { sum: 2, version: 1 },
            Incremented { sum: -3, version: 2 },
            Stored { version: 3 },
            WriteError::Overflow.into(),
            Incremented { sum: i64::MAX, version: 4 },
            Stored { version: 5 },
            WriteError::NotANumber.into()
        ]
    );
    assert_eq!(keyspace.get(b"k", 0).unwrap().value, b"1 ");
}

#[test]
fn a_transaction_writes_all_or_nothing_and_reports_the_failed_check_or_step() {
    let mut keyspace = Keyspace::default();
    let revision = Index(0); // only `finished` sets it
    let committed = WriteOutcome::Decided { branches: 1, deleted: 0, has_reads: false, revision };
    let mut run = |index, checks: &[(&[u8], Condition<'_>)], writes: &[(&[u8], Write<'_>)]| {
        let mut transaction = TxnBuilder::default();
        for (key, condition) in checks {
            transaction.check(key, *condition);
        }
        for (key, write) in writes {
            transaction.write(key, *write);
        }
        let before = keyspace.digest();
        let written = keyspace.apply(Index(index), 0, &transaction.build().borrow().unwrap());
        assert_eq!(keyspace.digest() == before, written.outcome != committed, "{written:?}");
        written.outcome
    };
    let a = b"a".as_slice();
    let b = b"b".as_slice();
    let c = b"c".as_slice();
    let move_one = [
        (a, Write::Incr { amount: -1 }),
        (b, Write::Incr { amount: 1 }),
        (c, Write::Append { value: b"x" }),
    ];
    assert_eq!(run(1, &[(a, Condition::Absent)], &move_one), committed);
    assert_eq!(
        run(2, &[(a, Condition::Present), (c, Condition::Absent)], &move_one),
        WriteOutcome::CheckFailed { check: 1, revision }
    );
    assert_eq!(
        run(3, &[(a, Condition::UnchangedSince(Index(1))), (c, Condition::Value(b"x"))], &move_one),
        committed
    );
    assert_eq!(
        run(4, &[(a, Condition::UnchangedSince(Index(2)))], &move_one),
        WriteOutcome::CheckFailed { check: 0, revision }
    );
    assert_eq!(
        run(5, &[(a, Condition::Version(1))], &move_one),
        WriteOutcome::CheckFailed { check: 0, revision }
    );
    let not_a_number = [(a, Write::Delete), (c, Write::Incr { amount: 1 })];
    assert_eq!(
        run(6, &[], &not_a_number),
        WriteOutcome::Failed { step: Some(1), error: WriteError::NotANumber }
    );
    let too_long = [(c, Write::Append { value: &vec![0; VALUE_LEN_MAX] })];
    assert_eq!(
        run(7, &[], &too_long),
        WriteOutcome::Failed { step: Some(0), error: WriteError::ValueTooLong }
    );
    let overflow = [(b, Write::Incr { amount: i64::MAX })];
    assert_eq!(
        run(8, &[], &overflow),
        WriteOutcome::Failed { step: Some(0), error: WriteError::Overflow }
    );
    let values = [a, b, c].map(|key| keyspace.get(key, 0).map(|found| found.value));
    assert_eq!(values, [Some(b"-2".to_vec()), Some(b"2".to_vec()), Some(b"xx".to_vec())]);
}

#[test]
fn counted_memory_matches_the_memory_of_values_that_grew() {
    let mut keyspace = Keyspace::default();
    for index in 1..=40_000 {
        keyspace.apply(Index(index), 0, &append(b"grown", b"12345678"));
        if index % 1000 == 0 {
            let len = usize::try_from(index % 7_000).unwrap();
            keyspace.apply(Index(index), 0, &put(b"replaced", &vec![0; len]));
        }
        let taken = keyspace.map.allocated_len();
        assert!(
            taken as u64 <= keyspace.data_bytes() * 5 / 4,
            "{taken} bytes are taken and {} counted",
            keyspace.data_bytes()
        );
    }
}

#[test]
fn an_append_past_the_limit_is_refused_and_changes_nothing() {
    let full = vec![b'v'; VALUE_LEN_MAX];
    let (mut keyspace, _) = run(&[put(b"k", &full[1..])]);
    assert_eq!(
        keyspace.apply(Index(2), 0, &append(b"k", b"x")).outcome,
        WriteOutcome::Stored { version: 2 }
    );
    let digest = keyspace.digest();
    let refused = Written { outcome: WriteError::ValueTooLong.into(), position: Index(3) };
    assert_eq!(keyspace.apply(Index(3), 0, &append(b"k", b"x")), refused);
    assert_eq!(
        (keyspace.digest(), keyspace.get(b"k", 0).unwrap().value.len()),
        (digest, VALUE_LEN_MAX)
    );
}

#[test]
fn the_digest_depends_on_the_state_and_not_on_the_order_of_writes() {
    let mut one = Keyspace::default();
    let mut other = Keyspace::default();
    one.apply(Index(1), 0, &put(b"a", b"1"));
    one.apply(Index(2), 0, &put(b"b", b"2"));
    other.apply(Index(2), 0, &put(b"b", b"2"));
    other.apply(Index(1), 0, &put(b"a", b"1"));
    assert_eq!(one.digest(), other.digest());
    for change in [put(b"a", b"2"), append(b"a", b""), Op::delete(b"a"), put(b"c", b"")] {
        let before = one.digest();
        one.apply(Index(3), 0, &change);
        assert_ne!(one.digest(), before, "{change:?}");
    }
    one.apply(Index(4), 0, &Op::delete(b"b"));
    one.apply(Index(5), 0, &Op::delete(b"c"));
    assert_eq!((one.slots_digest, one.data_bytes()), (0, 0), "no key is left");
    assert_ne!(
        one.digest(),
        Keyspace::default().digest(),
        "a new key gets another version here than there"
    );
}
