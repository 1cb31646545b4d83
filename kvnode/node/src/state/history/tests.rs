//! The history as entries change it. The simulator compares random reads and transactions with a
//! model.

use raft::{EntryHeader, EntryKind, Term};
use wire::client::WriteError;
use wire::limits::{CHANGES_LEN_MAX, ENDED_PER_ENTRY_MAX, LEN_MAX_BELOW_LEVEL_5};
use wire::{
    CallId, ClusterLevel, Command, Compare, EventsRead, HISTORY_LEVEL, HistoryOp, KeyRecord,
    KeyWrite, LeaseId, LeaseOp, NewLease, Op, Operand, OwnedOp, RangeRead, Relation, SessionId,
    Step, Txn, UserOp, WriteOutcome, Written,
};

use super::*;
use crate::state::image::{ImageEncoder, Loading, SliceStatus};
use crate::state::keyspace::past::Allowance;
use crate::state::members::tests::{announce, three};
use crate::{Bounds, State, WriteResult};

const PLENTY: Allowance = Allowance { steps: usize::MAX, bytes: usize::MAX };

/// Each entry takes a millisecond.
struct Log {
    state: State,
    bounds: Bounds,
}

impl Log {
    fn below_level_5(history_bytes_max: usize) -> Log {
        let bounds = Bounds { history_bytes_max, turn_work_max: 100_000, ..Bounds::default() };
        let mut members = three();
        (1..=3).for_each(|id| {
            members.announce(wire::Announce { level: HISTORY_LEVEL, ..announce(id, id.into()) })
        });
        Log { state: State { members, ..State::default() }.bounded(bounds), bounds }
    }

    fn new(history_bytes_max: usize) -> Log {
        let mut log = Log::below_level_5(history_bytes_max);
        log.raise_level();
        log
    }

    fn raise_level(&mut self) {
        self.apply(&Command::SetLevel(ClusterLevel {
            level: HISTORY_LEVEL,
            ..ClusterLevel::first()
        }));
    }

    fn last(&self) -> Index {
        self.state.last_applied().index
    }

    fn apply(&mut self, command: &Command<'_>) -> crate::Change {
        let (mut payload, index) = (Vec::new(), self.last().next());
        command.encode(&mut payload);
        let payload_len = payload.len().try_into().unwrap();
        let header =
            EntryHeader { term: Term(1), time_ms: index.0, payload_len, kind: EntryKind::Command };
        let entry = [&header.encode()[..], &payload].concat();
        std::iter::repeat_with(|| {
            self.state.keyspace.work.allow(self.bounds.turn_work_max);
            self.state.apply(index, &entry).unwrap()
        })
        .flatten()
        .next()
        .unwrap()
        .change
    }

    fn write(&mut self, op: Op<'_>) -> Written {
        let seq = self.last().0 + 1;
        let call =
            CallId { session: SessionId(1), birth_index: Index(1), seq, first_unanswered: seq };
        match self.apply(&Command::Write { call, op }) {
            crate::Change::Write(_, WriteResult::Executed(written)) => written,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Index {
        self.write(Op::Put { key: key.as_bytes(), value: value.as_ref() }).position
    }

    fn fill(&mut self, prefix: &str, count: usize) -> Index {
        (0..count).fold(Index(0), |_, number| self.put(&format!("{prefix}{number:05}"), "v"))
    }

    fn txn(&mut self, txn: &Txn<'_>) -> Written {
        self.write(OwnedOp::from(txn).borrow().unwrap())
    }

    /// In pages of a few keys.
    fn read(&self, read: RangeRead, position: Index) -> Result<Vec<KeyRecord>, Gone> {
        let (mut next, mut records) = (Some(read), Vec::new());
        while let Some(read) = next {
            let page = self.state.keyspace.read_at(
                &read,
                position,
                &mut Allowance { steps: 40, ..PLENTY },
            )?;
            next = read.after(&page);
            records.extend(page.records);
        }
        Ok(records)
    }

    fn count(&self, prefix: &str, position: Index) -> Result<usize, Gone> {
        self.read(RangeRead::prefix(prefix), position).map(|records| records.len())
    }

    fn changes(
        &self,
        since: Index,
        mut allowance: Allowance,
    ) -> Result<(Index, Vec<wire::Change>), Gone> {
        self.state.keyspace.changes(KeyRange::ALL, false, [since, self.last()], &mut allowance)
    }

    fn image(&mut self, begin: fn(&mut State) -> ImageEncoder) -> Vec<u8> {
        let (mut encoder, mut content) = (begin(&mut self.state), Vec::new());
        while encoder.slice(&mut self.state, 500, &mut content) == SliceStatus::More {}
        content
    }

    fn loaded(&self, content: &[u8]) -> Log {
        let mut loading = Loading::new(HISTORY_LEVEL);
        loading.push(content).unwrap();
        Log { state: loading.finish(self.state.position).unwrap().bounded(self.bounds), ..*self }
    }
}

fn steps(then: Vec<Step<'_>>) -> Txn<'_> {
    Txn { then, ..Txn::default() }
}

#[test]
fn every_kept_position_reads_as_it_did_also_at_a_node_that_loads_snapshots() {
    let (mut rng, mut copies) = (fastrand::Rng::with_seed(1), Vec::new());
    let mut logs = [Log::new(60_000), Log::new(60_000)];
    logs[1].bounds.turn_work_max = 1;
    for round in 0..3_000 {
        let (key, value) =
            (&[rng.u8(b'a'..b'e'), rng.u8(..12)][..], &vec![rng.u8(..); rng.usize(..600)][..]);
        let (name, role, prefix) = ("ann", Role::Write, &key[..1]);
        let op = match rng.u32(..100) {
            0 => Op::User(UserOp::Add { name }),
            1 => Op::User(UserOp::Grant { name, role, prefix }),
            2 => Op::User(UserOp::Revoke { name, role, prefix }),
            3 => Op::DeletePrefix { prefix },
            4..20 => Op::Delete { key },
            20..50 => Op::Append { key, value },
            50..80 => Op::PutLeased {
                key,
                expect: None,
                lease: NewLease::Ttl { ttl_ms: rng.u64(..20) },
                value,
            },
            _ => Op::Put { key, value },
        };
        let [one, other] = logs.each_mut().map(|log| (log.write(op), log.state.digest()));
        assert_eq!(one, other);
        let log = &mut logs[1];
        copies.push((log.last(), log.read(RangeRead::default(), log.last()).unwrap()));
        if round % 97 == 0 {
            let content = log.image(ImageEncoder::begin);
            *log = log.loaded(&content);
        }
        let (position, copy) = &copies[round - rng.usize(..=round.min(200))];
        let read =
            RangeRead { descending: rng.bool(), ..RangeRead::prefix(&key[..rng.usize(..=2)]) };
        let mut expected =
            copy.iter().filter(|record| record.key.starts_with(&read.from)).cloned().collect_vec();
        if read.descending {
            expected.reverse();
        }
        match log.read(read, *position) {
            Ok(found) => assert_eq!(found, expected, "at {position}"),
            Err(Gone(oldest)) => {
                assert!(*position < oldest && oldest.0 + 20 < log.last().0, "{oldest}")
            }
        }
        assert!(log.state.history_bytes() <= 60_000);
    }
}

#[test]
fn the_oldest_changes_are_dropped_and_said_to_be_gone() {
    let mut log = Log::new(10_000);
    log.fill("k", 100);
    let Gone(oldest) = log.changes(Index(1), PLENTY).unwrap_err();
    assert_eq!(log.changes(oldest, PLENTY).unwrap().1.len(), 10_000 / (256 + 12));
    assert_eq!((log.count("", oldest.prev()), log.count("", oldest)), (Err(Gone(oldest)), Ok(63)));
}

#[test]
fn an_append_does_not_copy_its_value() {
    let mut log = Log::new(1 << 20);
    let first = log.put("k", vec![1; 500_000]);
    for _ in 0..1_000 {
        log.write(Op::Append { key: b"k", value: b"+" });
    }
    log.put("k", "short");
    let [then] = &log.read(RangeRead::key("k"), Index(first.0 + 7)).unwrap()[..] else { panic!() };
    assert_eq!((then.value.len(), then.created, then.writes), (500_007, first, 8));
}

#[test]
fn a_delete_that_is_too_large_to_undo_pushes_out_no_other_changes() {
    let mut log = Log::new(100_000);
    log.fill("large/", 1_000);
    let before = log.fill("small/", 10);
    log.write(Op::DeletePrefix { prefix: b"small/" });
    let deleted = log.write(Op::DeletePrefix { prefix: b"large/" });
    assert_eq!(
        (deleted.outcome, log.count("small/", before)),
        (WriteOutcome::DeletedMany(1_000), Ok(10))
    );
    for prefix in ["", "large/", "large/00007"] {
        assert_eq!(log.count(prefix, before), Err(Gone(deleted.position)), "{prefix}");
    }
}

#[test]
fn neither_a_large_lease_nor_many_revoked_roles_take_the_past_of_other_keys() {
    let mut log = Log::new(100_000);
    let before = log.put("other", "1");
    log.write(Op::User(UserOp::Add { name: "ann" }));
    for number in 0..2 * FORMER_HISTORY_PARTS_MAX {
        let (name, role, prefix) = ("ann", Role::Write, &number.to_be_bytes()[..]);
        log.write(Op::User(UserOp::Grant { name, role, prefix }));
        log.write(Op::Put { key: prefix, value: b"" });
        log.write(Op::User(UserOp::Revoke { name, role, prefix }));
    }
    let lease =
        LeaseId::granted_at(log.write(Op::Lease(LeaseOp::Grant { ttl_ms: 1_000 })).position);
    for key in [b"leased1", b"leased2"] {
        log.write(Op::PutLeased { key, expect: None, lease: lease.into(), value: &[0; 60_000] });
    }
    log.write(Op::Lease(LeaseOp::Revoke { lease }));
    let content = log.image(ImageEncoder::begin);
    assert_eq!(log.loaded(&content).count("other", before), Ok(1));
}

#[test]
fn a_key_that_was_created_and_deleted_meanwhile_is_not_absent_since_then() {
    let mut log = Log::new(1 << 20);
    let positions = [log.put("k", "v").prev(), log.write(Op::Delete { key: b"k" }).position];
    let outcomes = positions.map(|since| {
        let mut transaction = wire::OwnedTransaction::default();
        transaction.check(b"k", wire::Condition::AbsentSince(since));
        log.write(Op::Transaction(transaction.borrow())).outcome
    });
    assert_eq!(outcomes, [WriteOutcome::CheckFailed(0), WriteOutcome::Committed]);
}

#[test]
fn a_compacted_value_is_in_no_reply_and_no_snapshot_and_a_backup_never_has_old_values() {
    let mut log = Log::new(1 << 20);
    let has_secret = |content: Vec<u8>| content.windows(6).any(|bytes| bytes == b"secret");
    log.fill("k", 300);
    let (leaked, replaced) = (log.put("key", "secret"), log.put("key", "new"));
    let backup = log.image(ImageEncoder::begin_backup);
    assert_eq!(log.loaded(&backup).state.history_bytes(), 0);
    assert!(has_secret(log.image(ImageEncoder::begin)) && !has_secret(backup));
    let mut compact = |position| {
        log.write(Op::History(HistoryOp::Compact { position, keep_changes: false })).outcome
    };
    let failed = |error| WriteOutcome::WriteFailed { write: 0, error };
    assert_eq!(
        [replaced.0, replaced.0, 9_999].map(&mut compact),
        [WriteOutcome::Done, failed(WriteError::PositionGone), failed(WriteError::NoSuchPosition)]
    );
    assert_eq!(
        (log.count("key", leaked), log.changes(leaked, PLENTY)),
        (Err(Gone(replaced)), Err(Gone(replaced)))
    );
    assert!(!has_secret(log.image(ImageEncoder::begin)));
}

#[test]
fn an_age_is_the_last_position_before_it() {
    let mut log = Log::new(1 << 20);
    let first = log.put("k", "1");
    (0..10).for_each(|_| assert_eq!(log.apply(&Command::Expire), crate::Change::Nothing));
    let second = log.put("k", "2");
    let at = |time_ms| log.state.keyspace.history.position_at(KeyRange::ALL, time_ms);
    assert_eq!(
        [Some(second.0), Some(second.0 - 1), None].map(at),
        [Ok(second), Ok(first), Err(Gone(Index(0)))]
    );
}

#[test]
fn a_reply_ends_between_positions() {
    let mut log = Log::new(64 << 20);
    let before = log.fill("k", 5);
    let deleted = log.write(Op::DeletePrefix { prefix: b"k" }).position;
    let count = CHANGES_LEN_MAX / 50_000 + 1;
    let filled = log.fill(&"k".repeat(50_000), count);
    let (position, changes) = log.changes(before, Allowance { bytes: 1, ..PLENTY }).unwrap();
    assert_eq!((position, changes.len()), (deleted, 5));
    let too_many = log.write(Op::DeletePrefix { prefix: b"k" }).position;
    assert_eq!(log.changes(filled, PLENTY), Err(Gone(too_many)));
}

#[test]
fn all_keys_of_a_lease_end_at_one_position_whose_events_may_take_several_replies() {
    const COUNT: usize = 3 * ENDED_PER_ENTRY_MAX;
    for is_revoked in [false, true] {
        let (mut log, lease) = (Log::new(1 << 20), LeaseId(std::num::NonZeroU64::MAX));
        let outcomes =
            [0, 1].map(|_| log.write(Op::Lease(LeaseOp::GrantAs { lease, ttl_ms: 1_000 })).outcome);
        assert_eq!(outcomes, [WriteOutcome::Done, WriteOutcome::LeaseExists]);
        for key in (0..COUNT).map(usize::to_be_bytes) {
            log.write(Op::PutLeased { key: &key, expect: None, lease: lease.into(), value: b"v" });
        }
        while log.state.keyspace.key_count() == COUNT as u64 {
            log.write(if is_revoked {
                Op::Lease(LeaseOp::Revoke { lease })
            } else {
                Op::Delete { key: b"none" }
            });
        }
        let (mut read, mut keys) =
            (EventsRead { since: Some(log.last().prev()), ..EventsRead::default() }, Vec::new());
        while read.since < Some(log.last()) {
            let page = log
                .state
                .keyspace
                .events(&read, log.state.moment(), &mut Allowance { bytes: 999, ..PLENTY })
                .unwrap();
            assert!(page.events.len() < 10);
            keys.extend(page.events.iter().map(|event| event.key().to_vec()));
            read = read.after(&page);
        }
        assert_eq!(keys, (0..COUNT).map(usize::to_be_bytes).collect_vec());
    }
}

#[test]
fn watches_continue_across_the_rise_to_level_5_and_nodes_agree_whatever_they_had_before() {
    let mut log = Log::below_level_5(4 << 20);
    log.put("long", vec![0; LEN_MAX_BELOW_LEVEL_5]);
    let append = Op::Append { key: b"long", value: b"+" };
    assert_eq!(log.write(append).outcome, WriteOutcome::ValueTooLong);
    let (since, _) = (log.put("k", "1").prev(), log.put("k", "2"));
    let content = log.image(ImageEncoder::begin);
    let mut restarted = log.loaded(&content);
    for log in [&mut log, &mut restarted] {
        log.raise_level();
        log.put("k", "3");
        assert_eq!(log.write(append).outcome, WriteOutcome::Done);
    }
    assert_eq!(log.image(ImageEncoder::begin), restarted.image(ImageEncoder::begin));
    assert_eq!(
        log.changes(since, PLENTY)
            .unwrap()
            .1
            .into_iter()
            .flat_map(|change| change.value)
            .collect_vec(),
        b"123+"
    );
}

#[test]
fn with_a_budget_of_0_watches_work_but_snapshots_and_digests_have_no_changes() {
    let (mut log, budget) =
        (Log::new(1 << 20), |bytes| Op::History(HistoryOp::SetBudget { bytes }));
    let since = log.write(budget(0)).position;
    (0..100).for_each(|_| assert!(since < log.put("k", [0; 100])));
    let content = log.image(ImageEncoder::begin);
    let mut restarted = log.loaded(&content);
    assert!(content.len() < 1_000 && restarted.changes(since, PLENTY).is_err());
    for log in [&mut log, &mut restarted] {
        log.txn(&steps(vec![
            Step::Read(RangeRead::default().at(since)),
            Step::DeleteRange { from: b"", to: None },
        ]));
        log.write(budget(4 << 20));
        log.put("k", "last");
    }
    assert_eq!(log.image(ImageEncoder::begin), restarted.image(ImageEncoder::begin));
    assert_eq!(log.changes(since, PLENTY).unwrap().1.len(), 101);
}

#[test]
fn a_transaction_has_its_first_reads_until_they_are_gone() {
    let mut log = Log::new(10_000);
    log.put("a", "1");
    let read = || Step::Read(RangeRead::default());
    let (put, delete) = (
        Step::Write(KeyWrite::Put { key: b"b", value: b"2" }),
        Step::DeleteRange { from: b"a", to: Some(b"b") },
    );
    let txn = steps(vec![read(), put, read(), delete, read()]);
    let written = log.txn(&txn);
    assert_eq!(written.outcome, WriteOutcome::Decided { branches: 1, deleted: 1 });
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
    log.fill("k", 100);
    assert_eq!(values(&log), None);
}

#[test]
fn a_transaction_that_examines_or_returns_too_much_changes_nothing() {
    let mut log = Log::new(1 << 20);
    log.fill("k", 1_000);
    let (value, put) =
        (vec![0; 1 << 20], |value| Step::Write(KeyWrite::Put { key: b"new", value }));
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
            WriteOutcome::WriteFailed { error: WriteError::TooLarge, .. }
        ));
        assert_eq!(log.state.get(b"new"), None);
    }
    let deleted = log.txn(&steps(vec![Step::DeleteRange { from: b"k", to: None }; 2])).outcome;
    assert_eq!(deleted, WriteOutcome::Decided { branches: 1, deleted: 1_000 });
}

#[test]
fn the_result_of_an_entry_does_not_depend_on_where_turns_end() {
    let results = [1, 3_000, 100_000, usize::MAX].map(|turn_work_max| {
        let mut log = Log::new(4 << 20);
        log.bounds.turn_work_max = turn_work_max;
        let grant = Op::Lease(wire::LeaseOp::Grant { ttl_ms: 1_000 });
        let lease =
            NewLease::Existing { lease: wire::LeaseId::granted_at(log.write(grant).position) };
        for key in (0..200u8).map(|number| [b'l', number]) {
            log.write(Op::PutLeased { key: &key, expect: None, lease, value: b"" });
        }
        log.fill("a", 600);
        log.fill("b", 600);
        let written = log.txn(&steps(vec![
            Step::DeleteRange { from: b"a", to: Some(b"b") },
            Step::DeleteRange { from: b"b", to: Some(b"c") },
            Step::Write(wire::KeyWrite::Put { key: b"c", value: b"" }),
        ]));
        assert_eq!(log.state.keyspace.key_count(), 1);
        (written, log.image(ImageEncoder::begin))
    });
    assert!(results.iter().all_equal());
}
