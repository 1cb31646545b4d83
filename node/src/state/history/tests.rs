//! Tests of the key history, which apply log entries to a state. The simulator compares random
//! reads and transactions with a model.

mod packing; // blocks, memory and work
mod users; // who has made a change

use raft::{EntryHeader, EntryKind, Term};
use wire::limits::ENDED_PER_ENTRY_MAX;
use wire::{
    Command, Compare, EventsRead, HistoryOp, ImportOp, KeyRecord, LeaseId, LeaseOp, NewLease, Op,
    Operand, OwnedOp, RangeRead, Relation, SessionId, Step, Txn, Write, WriteError, WriteId,
    WriteOutcome, Written,
};

use super::*;
use crate::state::keyspace::past::Allowance;
use crate::state::snapshot::{Loading, SliceStatus, StateEncoder};
use crate::{Bounds, State, WriteResult};

const PLENTY: Allowance = Allowance { steps: usize::MAX, bytes: usize::MAX };

/// A state to which a test applies log entries. Each entry takes a millisecond of cluster time, and
/// a second of wall time.
struct Log {
    state: State,
    bounds: Bounds,
    wall_ms: u64,
}

impl Log {
    fn new(history_bytes_max: usize) -> Log {
        Log::with(Bounds { history_bytes_max, turn_work_max: 100_000, ..Bounds::default() })
    }

    fn with(bounds: Bounds) -> Log {
        let mut log = Log { state: State::default().bounded(bounds), bounds, wall_ms: 0 };
        log.apply(&Command::Expire); // the first entry of a cluster is never a write
        log
    }

    fn last(&self) -> Index {
        self.state.last_applied().index
    }

    fn now(&self) -> Dated {
        Dated { position: self.last(), wall_ms: self.wall_ms }
    }

    fn history(&self) -> &History {
        &self.state.keyspace.history
    }

    /// Applies `TrimHistory` entries for as long as a leader would, and returns their number.
    fn trim(&mut self) -> u64 {
        let first = self.last();
        while self.history().needs_trim(self.last().0) {
            self.apply(&Command::TrimHistory { budget: self.history().members_budget() });
        }
        self.last().0 - first.0
    }

    fn apply(&mut self, command: &Command<'_>) -> crate::Change {
        let mut payload = Vec::new();
        let index = self.last().next();
        command.encode(&mut payload);
        let payload_len = payload.len().try_into().unwrap();
        self.wall_ms += 1_000;
        let header = EntryHeader {
            term: Term(1),
            time_ms: index.0,
            wall_ms: self.wall_ms,
            payload_len,
            kind: EntryKind::Command,
        };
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
        let write_id =
            WriteId { session: SessionId(1), birth_index: Index(1), seq, first_unanswered: seq };
        match self.apply(&Command::Write { write_id, op }) {
            crate::Change::Write(_, WriteResult::Executed(written)) => written,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Index {
        self.write(Op::put(key.as_bytes(), value.as_ref())).position
    }

    fn fill(&mut self, prefix: &str, count: usize) -> Index {
        (0..count).fold(Index(0), |_, number| self.put(&format!("{prefix}{number:05}"), "v"))
    }

    fn txn(&mut self, txn: &Txn<'_>) -> Written {
        self.write(OwnedOp::from(txn).borrow().unwrap())
    }

    /// Reads a whole range at `position`, in pages of a few keys.
    fn read(&self, read: RangeRead, position: Index) -> Result<Vec<KeyRecord>, Gone> {
        let mut next = Some(read);
        let mut records = Vec::new();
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
        let read = EventsRead::watch(RangeRead::default(), since, 0);
        let page = self.state.keyspace.events(&read, None, self.now(), &mut allowance)?;
        Ok((page.position, page.events.into_iter().map(Into::into).collect()))
    }

    fn snapshot_content(&mut self, begin: fn(&mut State) -> StateEncoder) -> Vec<u8> {
        let mut encoder = begin(&mut self.state);
        let mut content = Vec::new();
        while encoder.slice(&mut self.state, 500, &mut content) == SliceStatus::More {}
        content
    }

    fn loaded(&self, content: &[u8]) -> Log {
        let mut loading = Loading::new(wire::LEVEL_MAX);
        loading.push(content).unwrap();
        Log { state: loading.finish(self.state.position).unwrap().bounded(self.bounds), ..*self }
    }
}

/// The outcome of a transaction whose compares have held, and that has changed keys.
fn decided(deleted: u32, has_reads: bool, written: Written) -> WriteOutcome {
    WriteOutcome::Decided { branches: 1, deleted, has_reads, revision: written.position }
}

fn steps(then: Vec<Step<'_>>) -> Txn<'_> {
    Txn { then, ..Txn::default() }
}

#[test]
fn reads_of_the_past_match_earlier_states_even_after_loading_snapshots() {
    compare_with_copies(Bounds { history_bytes_max: 60_000, ..Bounds::default() });
}

#[test]
#[ignore = "full tier"]
fn reads_of_the_past_match_earlier_states_while_old_changes_are_trimmed() {
    for old_history_bytes in [3_000, 400_000] {
        compare_with_copies(Bounds { history_age_ms: 50, old_history_bytes, ..Bounds::default() });
    }
}

/// Applies random writes to two states, and compares reads of the past with copies made at the
/// time. The second state works in tiny slices, and is often reloaded from a snapshot.
fn compare_with_copies(bounds: Bounds) {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut copies = Vec::new();
    let mut logs = [Log::with(bounds), Log::with(Bounds { turn_work_max: 1, ..bounds })];
    for round in 0..3_000 {
        let key = &[rng.u8(b'a'..b'e'), rng.u8(..4), rng.u8(..3)][..rng.usize(1..9).min(3)];
        let value = &vec![rng.u8(..); rng.usize(..600)][..];
        let delete_prefix = OwnedOp::delete_prefix(&key[..1]);
        let position = logs[0].last().0.saturating_sub(rng.u64(30..100));
        let op = match rng.u32(..100) {
            _ if round % 1_300 == 0 => {
                Op::History(HistoryOp::Compact { position, keep_changes: false })
            }
            3 => delete_prefix.borrow().unwrap(),
            4..20 => Op::delete(key),
            20..50 => Op::append(key, value),
            50..80 => Op::put_leased(key, value, NewLease::Ttl { ttl_ms: rng.u64(..20) }),
            _ => Op::put(key, value),
        };
        let [one, other] =
            logs.each_mut().map(|log| (log.write(op), log.trim(), log.state.digest()));
        assert_eq!(one, other);
        let log = &mut logs[1];
        copies.push((log.last(), log.read(RangeRead::default(), log.last()).unwrap()));
        if round % 97 == 0 {
            let content = log.snapshot_content(StateEncoder::begin);
            *log = log.loaded(&content);
        }
        let (position, copy) =
            &copies[round - rng.usize(..=round.min(if round % 2 == 0 { 200 } else { 1_500 }))];
        let keys = match key.get(..rng.usize(..=4)) {
            Some(prefix) => RangeRead::prefix(prefix),
            None => RangeRead::key(key),
        };
        let read = RangeRead { descending: rng.bool(), ..keys };
        let is_read = |record: &&KeyRecord| KeyRange::of(&read).contains(&record.key);
        let mut expected = copy.iter().filter(is_read).cloned().collect_vec();
        if read.descending {
            expected.reverse();
        }
        match log.read(read, *position) {
            Ok(found) => assert_eq!(found, expected, "at {position}"),
            Err(Gone(oldest)) => {
                assert!(*position < oldest && oldest.0 + 20 < log.last().0, "{oldest}")
            }
        }
        assert!(log.state.history_bytes() <= bounds.history_bytes_max as u64);
    }
}

/// Which changes a full key history drops is part of the format, because nodes of different
/// versions compare their digests and exchange snapshots.
#[test]
fn the_digests_and_the_snapshot_of_a_full_history_match_their_pinned_values() {
    let bounds = Bounds { history_age_ms: 1_500, old_history_bytes: 300_000, ..Bounds::default() };
    let mut log = Log::with(Bounds { history_bytes_max: 1 << 20, ..bounds });
    let mut digest = 0;
    for round in 0..12_000 {
        let draw = |purpose: u64, end: u64| mix(8 * round + purpose) % end;
        let key = format!("{:x}/{}", draw(0, 1 << draw(1, 7)), draw(2, 1 << draw(3, 8)));
        let value = &vec![b'v'; draw(4, 1 << draw(5, 13)).try_into().unwrap()][..];
        let delete_prefix = OwnedOp::delete_prefix(&key.as_bytes()[..2]);
        let position = log.last().0.saturating_sub(2_000);
        log.write(match draw(6, 500) {
            _ if round == 7_000 => {
                Op::History(HistoryOp::Compact { position, keep_changes: false })
            }
            0 => delete_prefix.borrow().unwrap(),
            1..60 => Op::delete(key.as_bytes()),
            60..160 => Op::append(key.as_bytes(), value),
            160..200 => Op::put_leased(key.as_bytes(), value, NewLease::Ttl { ttl_ms: 50 }),
            _ => Op::put(key.as_bytes(), value),
        });
        log.trim();
        digest = mix(digest ^ log.history().digest());
    }
    let mut encoder = snapshot::HistoryEncoder::begin(log.history());
    let mut content = Vec::new();
    assert!(encoder.slice(usize::MAX, &mut content));
    assert_eq!(digest, 2_187_576_551_990_082_064);
    assert_eq!((content.len(), crc32c::crc32c(&content)), (527_885, 3_885_887_544));
}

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
fn an_append_does_not_copy_the_old_value_into_the_history() {
    let mut log = Log::new(1 << 20);
    let first = log.put("k", vec![1; 500_000]);
    for _ in 0..1_000 {
        log.write(Op::append(b"k", b"+"));
    }
    log.put("k", "short");
    assert_eq!(log.changes(first, PLENTY).unwrap().1[0].value, b"+", "nor does a watch");
    let [then] = &log.read(RangeRead::key("k"), Index(first.0 + 7)).unwrap()[..] else { panic!() };
    assert_eq!((then.value.len(), then.created, then.writes), (500_007, first, 8));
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
fn a_read_of_the_past_does_not_scan_every_later_delete_of_its_key() {
    let mut log = Log::new(1 << 20);
    let first = log.put("k", "first");
    for _ in 0..1_000 {
        log.write(Op::delete(b"k"));
        log.put("k", "");
    }
    for descending in [false, true] {
        let read = RangeRead { descending, ..RangeRead::default() };
        let mut left = PLENTY;
        let page = log.state.keyspace.read_at(&read, first, &mut left).unwrap();
        assert!(page.records[0].value == b"first" && PLENTY.steps - left.steps < 50);
    }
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
fn a_read_by_time_of_an_unchanged_key_resolves_to_the_position_of_the_last_compaction() {
    let mut log = Log::new(100_000);
    log.put("quiet", "1");
    let position = log.fill("k", 10);
    log.write(Op::History(HistoryOp::Compact { position: position.0, keep_changes: true }));
    let keys = RangeRead::key("quiet");
    let wall_ms = log.wall_ms;
    log.fill("k", 1_000);
    assert_eq!(log.state.keyspace.position_at(KeyRange::of(&keys), wall_ms), Ok(position));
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
fn an_overwritten_value_is_in_no_backup_and_after_compaction_in_no_reply_or_snapshot() {
    let mut log = Log::new(1 << 20);
    let has_secret = |content: Vec<u8>| content.windows(6).any(|bytes| bytes == b"secret");
    log.fill("k", 300);
    let leaked = log.put("key", "secret");
    let replaced = log.put("key", "new");
    let backup = log.snapshot_content(StateEncoder::begin_backup);
    assert_eq!(log.loaded(&backup).state.history_bytes(), 0);
    assert!(has_secret(log.snapshot_content(StateEncoder::begin)) && !has_secret(backup));
    let mut compact = |position| {
        log.write(Op::History(HistoryOp::Compact { position, keep_changes: false })).outcome
    };
    let gone = WriteError::PositionGone { oldest: replaced };
    assert_eq!(
        [replaced.0, replaced.0, 9_999].map(&mut compact),
        [WriteOutcome::Done, gone.into(), WriteError::NoSuchPosition.into()]
    );
    assert_eq!(
        (log.count("key", leaked), log.changes(leaked, PLENTY)),
        (Err(Gone(replaced)), Err(Gone(replaced)))
    );
    assert!(!has_secret(log.snapshot_content(StateEncoder::begin)));
}

#[test]
fn a_wall_time_resolves_to_the_last_change_up_to_it_or_is_reported_as_gone() {
    let mut log = Log::new(100_000);
    let first = log.put("quiet", "1");
    log.apply(&Command::Expire);
    let second = log.put("quiet", "2");
    let busy = log.fill("k", 10);
    log.fill("k", 1_000);
    let at = |prefix, wall_ms| {
        log.state.keyspace.position_at(KeyRange::of(&RangeRead::prefix(prefix)), wall_ms)
    };
    let times = [0, 1_000 * second.0 - 1, 1_000 * second.0];
    assert_eq!(times.map(|time| at("q", time)), [Index(0), first, second].map(Ok));
    let Gone(oldest) = at("k", 1_000 * busy.0).unwrap_err();
    assert_eq!([0, 1].map(|ms| at("k", 1_000 * oldest.0 - ms)), [Ok(oldest), Err(Gone(oldest))]);
}

#[test]
fn timestamps_of_changes_never_decrease_unless_the_whole_history_is_compacted() {
    let mut log = Log::new(1 << 20);
    for wall_ms in [999_000, 0] {
        log.wall_ms = wall_ms;
        log.put("k", "");
        assert_eq!(log.history().wall_ms(), 1_000_000);
    }
    log.write(Op::History(HistoryOp::Compact { position: log.last().0, keep_changes: false }));
    log.put("k", "");
    assert_eq!(log.history().wall_ms(), 3_000);
    assert!(log.state.keyspace.position_at(KeyRange::ALL, 1_999).is_err());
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

#[test]
fn the_result_of_an_entry_does_not_depend_on_the_work_limit_per_turn() {
    let results = [1, 3_000, 100_000, usize::MAX].map(|turn_work_max| {
        let mut log = Log::new(4 << 20);
        log.bounds.turn_work_max = turn_work_max;
        let grant = Op::Lease(wire::LeaseOp::Grant { ttl_ms: 1_000 });
        let lease =
            NewLease::Existing { lease: wire::LeaseId::granted_at(log.write(grant).position) };
        for key in (0..200u8).map(|number| [b'l', number]) {
            log.write(Op::put_leased(&key, b"", lease));
        }
        log.fill("a", 600);
        log.fill("b", 600);
        let written = log.txn(&steps(vec![
            Step::DeleteRange { from: b"a", to: Some(b"b") },
            Step::DeleteRange { from: b"b", to: Some(b"c") },
            Step::Write { key: b"c", write: Write::put(b"") },
        ]));
        assert_eq!(log.state.keyspace.key_count(), 1);
        (written, log.snapshot_content(StateEncoder::begin))
    });
    assert!(results.iter().all_equal());
}

/// Returns a log at `level` with one lease for each element of `key_counts`, which has that many
/// keys. All leases are due to expire at the next entry. Keys are named `LEASE/KEY`, from `0/0` on.
fn with_due_leases(level: u16, key_counts: &[usize]) -> Log {
    const DEADLINE_MS: u64 = 1_000;
    let mut log = Log::new(10 << 20);
    log.state.level.level = level;
    for (number, count) in key_counts.iter().enumerate() {
        let ttl_ms = DEADLINE_MS - log.state.time_ms() - 1;
        let lease = LeaseId::granted_at(log.write(Op::Lease(LeaseOp::Grant { ttl_ms })).position);
        for key in 0..*count {
            log.write(Op::put_leased(format!("{number}/{key}").as_bytes(), b"", lease.into()));
        }
    }
    while log.state.time_ms() < DEADLINE_MS {
        log.apply(&Command::Expire);
    }
    log
}

#[test]
fn a_key_expires_at_the_position_of_a_write_only_at_the_level_of_version_0_3() {
    for (level, writes) in [(wire::LEVEL_MIN, 1), (wire::LEVEL_0_4, 2)] {
        let mut log = with_due_leases(level, &[1]);
        log.put("0/0", "taken over");
        assert_eq!(log.state.get(b"0/0").unwrap().writes, writes, "level {level}");
    }
}

#[test]
fn several_leases_together_exceed_the_expiry_limit_per_entry_only_at_the_level_of_version_0_3() {
    for (level, expected) in
        [(wire::LEVEL_MIN, [150, 200, 1, 0]), (wire::LEVEL_0_4, [100, 50, 200, 1])]
    {
        let mut log = with_due_leases(level, &[50, 50, 50, 200, 1]);
        let expired = expected.map(|_| {
            let before = log.state.keyspace.key_count();
            log.apply(&Command::Expire);
            before - log.state.keyspace.key_count()
        });
        assert_eq!(expired, expected, "level {level}");
    }
}

/// Each entry of the log takes a millisecond of cluster time.
#[test]
fn from_level_7_the_history_and_its_snapshot_keep_the_time_that_a_replaced_key_had_left() {
    for level in [wire::LEVEL_0_4, wire::LEVEL_0_5] {
        let mut log = Log::new(1 << 20);
        log.state.level.level = level;
        let mut grant =
            |ttl_ms| LeaseId::granted_at(log.write(Op::Lease(LeaseOp::Grant { ttl_ms })).position);
        let leases = [grant(1_000), grant(2_000), grant(10)];
        let [renewed, revoked, _] = leases;
        for (key, lease) in ["a", "b", "c"].into_iter().zip(leases) {
            log.write(Op::put_leased(key.as_bytes(), b"v", lease.into()));
        }
        let then = log.write(Op::put_leased(b"d", b"v", NewLease::Ttl { ttl_ms: 500 })).position;
        log.write(Op::Lease(LeaseOp::Keep { lease: renewed }));
        log.put("a", "without a lease");
        log.write(Op::Lease(LeaseOp::Revoke { lease: revoked }));
        log.write(Op::delete(b"d"));
        for _ in 0..10 {
            log.apply(&Command::Expire);
        }
        let content = log.snapshot_content(StateEncoder::begin);
        for log in [log.loaded(&content), log] {
            let keyspace = &log.state.keyspace;
            let mut page = keyspace.read_at(&RangeRead::default(), then, &mut { PLENTY }).unwrap();
            keyspace.add_time_left(&mut page, log.state.time_ms());
            let left: Vec<_> = page.records.iter().map(|record| record.remaining_ms).collect();
            let is_kept = level == wire::LEVEL_0_5;
            assert_eq!(left, [999, 1_992, 0, 496].map(|ms| is_kept.then_some(ms)));
        }
    }
}

#[test]
fn the_jumps_of_the_clock_are_in_snapshots_whatever_the_budget_but_in_no_backup() {
    let mut log = Log::new(1 << 20);
    log.put("k", "v");
    log.apply(&Command::Clock(wire::ClockNote {
        is_disputed: false,
        jump_ms: 2_000,
        is_measured: true,
        last_change_ms: log.wall_ms,
        boot: None,
    }));
    for bytes in [0, 1 << 20] {
        log.write(Op::History(HistoryOp::SetBudget { bytes }));
        let content = log.snapshot_content(StateEncoder::begin);
        assert_eq!(log.loaded(&content).history().clocks.error_ms(1_000), 2_000);
    }
    let content = log.snapshot_content(StateEncoder::begin_backup);
    assert_eq!(log.loaded(&content).history().clocks.error_ms(1_000), 0);
}

/// The last revision of the store that the tests import.
const SOURCE: Index = Index(5);

impl Log {
    /// Returns a log at level 7 whose positions are above `SOURCE`.
    fn at_level_7() -> Log {
        let mut log = Log::new(64 << 20);
        log.state.level.level = wire::LEVEL_0_5;
        while log.last() < Index(20) {
            log.apply(&Command::Expire);
        }
        log
    }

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

    fn change_count(&self, since: Index) -> Option<usize> {
        self.changes(since, PLENTY).ok().map(|(_, changes)| changes.len())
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
