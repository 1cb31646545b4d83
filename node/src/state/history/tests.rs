//! Tests of the key history, which apply log entries to a state. The simulator compares random
//! reads and transactions with a model.

mod imports; // keys from another store
mod packing; // blocks, memory and work
mod transactions; // their conditions and reads
mod trimming; // what a full history drops
mod users; // who has made a change
mod watches; // the changes that they get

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

const PLENTY: Allowance = Allowance::of_transaction(usize::MAX, usize::MAX);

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

    /// Returns a log at level 7 whose positions are above `SOURCE`.
    fn at_level_7() -> Log {
        let mut log = Log::new(64 << 20);
        log.state.level.level = wire::LEVEL_0_5;
        while log.last() < Index(20) {
            log.apply(&Command::Expire);
        }
        log
    }

    fn change_count(&self, since: Index) -> Option<usize> {
        self.changes(since, PLENTY).ok().map(|(_, changes)| changes.len())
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
fn a_page_of_the_past_ends_sooner_among_deleted_keys_than_among_live_ones() {
    let mut log = Log::new(1 << 20);
    let before = log.put("other", "");
    let keys = Vec::from_iter((0..200).map(|number| format!("k{number:03}")));
    let rest = |log: &Log| {
        let mut left = Allowance { steps: 170, ..Allowance::of_page(usize::MAX) };
        log.state.keyspace.read_at(&RangeRead::prefix("k"), before, &mut left).unwrap().rest
    };
    keys.iter().for_each(|key| _ = log.put(key, ""));
    assert_eq!(rest(&log), Some(b"k170".to_vec()));
    keys.iter().for_each(|key| _ = log.write(Op::delete(key.as_bytes())));
    assert_eq!(rest(&log), Some(b"k010".to_vec()));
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
