//! Tests of keyed writes, as entries that a state applies.

use raft::{EntryKind, Index};
use wire::{
    Author, ClusterLevel, Command, IdempotencyKey, LEVEL_0_4, LEVEL_0_5, Op, OwnedOp, WriteId,
};

use super::KeyRefusal::{AlreadyRan, KeyReused, KeysFull};
use super::*;
use crate::fixture::entry;
use crate::limits::Bounds;
use crate::replay::apply_next;
use crate::state::members::tests::{announce, three};
use crate::state::sessions::counting;
use crate::state::snapshot::{Loading, SliceStatus, StateEncoder};
use crate::state::{Change, State, WriteResult};
use crate::work::CHANGE_WORK;

const HOUR_MS: u64 = 3_600_000;
const COUNT: Op<'_> = Op::incr(b"count", 1);
const OTHER: Op<'_> = Op::incr(b"count", 2);

fn bounds() -> Bounds {
    Bounds { sessions_max: 4, ..Bounds::default() }
}

/// A state with a small session table, and what its leader puts into the next entry.
struct Log {
    state: State,
    time_ms: u64,
    keys_max: u32,
}

impl Log {
    fn at_level(level: u16) -> Log {
        let mut state = State { members: three(), ..State::default() }.bounded(bounds());
        for id in 1..=3 {
            state.members.announce(wire::Announce { level: LEVEL_0_5, ..announce(id, id.into()) });
        }
        let mut log = Log { state, time_ms: 59_999, keys_max: 1 << 20 };
        log.set_level(level);
        log
    }

    fn new() -> Log {
        Log::at_level(LEVEL_0_5)
    }

    fn set_level(&mut self, level: u16) {
        self.apply(&Command::SetLevel(ClusterLevel { level, ..ClusterLevel::default() }));
        assert_eq!(self.state.level.level, level);
    }

    fn entry(&self, command: &Command<'_>) -> Vec<u8> {
        let mut payload = Vec::new();
        command.encode(&mut payload);
        entry(1, self.time_ms, EntryKind::Command, &payload)
    }

    fn apply(&mut self, command: &Command<'_>) -> Change {
        let entry = self.entry(command);
        apply_next(&mut self.state, &entry, wire::LEVEL_MAX).unwrap().change
    }

    fn position(&self) -> Index {
        self.state.last_applied().index
    }

    /// Returns the command that a leader logs for a keyed write.
    fn command<'a>(
        &self,
        user: &'a str,
        text: &'a str,
        since: Option<Index>,
        op: Op<'a>,
    ) -> Command<'a> {
        let has_since = since.is_some();
        let key =
            IdempotencyKey { text: text.as_bytes(), has_since, user, keys_max: self.keys_max };
        let birth_index = since.unwrap_or(self.position()).next();
        let write_id =
            WriteId { session: key.session(&op), birth_index, seq: 1, first_unanswered: 1 };
        match self.state.level.level {
            LEVEL_0_5.. => Command::KeyedWrite { key, author: Author::default(), write_id, op },
            _ => Command::Write { write_id, op },
        }
    }

    fn write(&mut self, user: &str, text: &str, since: Option<Index>, op: Op<'_>) -> WriteResult {
        match self.apply(&self.command(user, text, since, op)) {
            Change::Write(_, result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn runs(&mut self, user: &str, text: &str, since: Option<Index>) -> bool {
        matches!(self.write(user, text, since, COUNT), WriteResult::Executed(_))
    }

    /// Tries `count` writes with new keys, and returns how many have run.
    fn flood(&mut self, user: &str, has_since: bool, count: usize) -> usize {
        let mut runs = || {
            let position = self.position();
            self.runs(user, &position.to_string(), has_since.then_some(position))
        };
        (0..count).filter(|_| runs()).count()
    }

    fn pass_ms(&mut self, ms: u64) {
        self.time_ms += ms;
        self.apply(&Command::Expire);
    }

    fn content(&mut self, begin: fn(&mut State) -> StateEncoder) -> Vec<u8> {
        let mut content = Vec::new();
        let mut encoder = begin(&mut self.state);
        while encoder.slice(&mut self.state, 1 << 20, &mut content) == SliceStatus::More {}
        content
    }

    fn reloaded(&mut self, begin: fn(&mut State) -> StateEncoder) -> Log {
        let mut loading = Loading::new(wire::LEVEL_MAX);
        loading.push(&self.content(begin)).unwrap();
        Log { state: loading.finish(self.state.position).unwrap().bounded(bounds()), ..*self }
    }

    /// Does what `kvnode recover` and `kvnode restore` do to a state.
    fn found_new_cluster(&mut self) {
        self.state.keep_keyed_writes();
        self.state.renumber(Index(self.position().0 + 1_000_000));
    }
}

#[test]
fn a_retry_gets_the_first_result_and_is_refused_once_its_session_is_evicted() {
    for since in [None, Some(Index(1))] {
        let mut log = Log::new();
        let WriteResult::Executed(first) = log.write("ann", "key", since, COUNT) else { panic!() };
        assert_eq!(log.write("ann", "key", since, COUNT), WriteResult::Repeated(first));
        assert_eq!(log.flood("ann", false, 10), 10);
        assert_eq!(log.write("ann", "key", since, COUNT), WriteResult::Refused(AlreadyRan));
    }
}

#[test]
fn a_key_is_refused_for_another_request_of_its_user_but_is_free_for_other_users() {
    let mut log = Log::new();
    assert!(log.runs("ann", "key", None));
    assert_eq!(log.write("ann", "key", None, OTHER), WriteResult::Refused(KeyReused));
    log.flood("ann", false, 10);
    assert_eq!(log.write("ann", "key", None, OTHER), WriteResult::Refused(KeyReused));
    assert!(log.runs("bob", "key", None) && log.runs("", "key", None));
}

#[test]
fn a_key_is_remembered_for_a_whole_hour_and_forgotten_within_another_minute() {
    for start_ms in [0, 1, 2, 1_001, 59_999, 60_000] {
        let mut log = Log::new();
        log.pass_ms(start_ms);
        assert!(log.runs("ann", "key", None));
        log.pass_ms(HOUR_MS - 1);
        assert_eq!(log.write("ann", "key", None, OTHER), WriteResult::Refused(KeyReused));
        log.pass_ms(60_001);
        assert_eq!(
            (log.state.idempotency_keys.bytes(), log.state.idempotency_keys.digest()),
            (0, 0)
        );
        assert!(matches!(log.write("ann", "key", None, OTHER), WriteResult::Executed(_)));
    }
}

#[test]
fn a_flood_of_keys_takes_half_of_the_memory_and_refuses_no_other_user() {
    let mut log = Log { keys_max: 100, ..Log::new() };
    assert!(log.runs("ann", "first", None));
    let before_the_flood = log.position();
    assert_eq!(log.flood("ann", false, 200), 49);
    assert_eq!(log.write("ann", "new", None, COUNT), WriteResult::Refused(KeysFull));
    assert_eq!(log.write("ann", "first", None, COUNT), WriteResult::Refused(AlreadyRan));
    assert_eq!(log.flood("ann", true, 200), 200);
    assert!(log.runs("bob", "first", Some(before_the_flood)));
    assert_eq!(log.flood("bob", false, 200), 24);
    assert!(log.runs("", "first", None));
    assert_eq!(log.state.idempotency_keys.count(), 76);
    log.pass_ms(HOUR_MS + 60_000);
    assert_eq!(log.flood("ann", false, 200), 50);
}

#[test]
fn a_write_with_since_runs_once_although_there_is_no_memory_for_its_key() {
    let mut log = Log { keys_max: 0, ..Log::new() };
    let since = Some(log.position());
    let WriteResult::Executed(first) = log.write("ann", "key", since, COUNT) else { panic!() };
    for keys_max in [0, 100] {
        log.keys_max = keys_max;
        for since in [since, None] {
            assert_eq!(log.write("ann", "key", since, COUNT), WriteResult::Repeated(first));
            assert_eq!(log.write("ann", "key", since, OTHER), WriteResult::Refused(KeyReused));
        }
    }
    assert_eq!(log.flood("ann", true, 10), 10);
    for op in [COUNT, OTHER] {
        assert_eq!(log.write("ann", "key", since, op), WriteResult::SessionExpired);
        assert_eq!(log.write("ann", "key", None, op), WriteResult::Refused(KeysFull));
    }
    log.pass_ms(2 * HOUR_MS);
    assert!(!log.runs("ann", "key", since));
    assert!(log.runs("ann", "new", None));
}

#[test]
fn a_keyed_write_that_is_applied_in_slices_is_remembered_once() {
    for keys_max in [0, 100] {
        let mut log = Log::new();
        for number in 0..50 {
            let key = format!("many/{number}");
            log.write("bob", &key, None, Op::put(key.as_bytes(), b"v"));
        }
        log.keys_max = keys_max;
        let delete = OwnedOp::delete_prefix(b"many/");
        let since = Some(log.position());
        let command = log.command("ann", "key", since, delete.borrow().unwrap());
        let mut at_once = log.reloaded(StateEncoder::begin);
        let expected = at_once.apply(&command);
        let entry = log.entry(&command);
        let mut slices = 0;
        let applied = loop {
            slices += 1;
            log.state.keyspace.work.allow(10 * CHANGE_WORK);
            if let Some(applied) = log.state.apply(log.position().next(), &entry).unwrap() {
                break applied;
            }
        };
        assert!(1 < slices && matches!(expected, Change::Write(_, WriteResult::Executed(_))));
        assert_eq!((applied.change, log.state.digest()), (expected, at_once.state.digest()));
    }
}

#[test]
fn a_write_from_before_level_7_does_not_run_again_after_its_session_is_evicted() {
    let mut log = Log::at_level(LEVEL_0_4);
    let WriteResult::Executed(first) = log.write("ann", "key", None, COUNT) else { panic!() };
    assert_eq!(log.state.idempotency_keys.digest(), 0, "version 0.4.0 has the same state");
    log.set_level(LEVEL_0_5);
    assert_eq!(log.write("ann", "key", None, COUNT), WriteResult::Repeated(first));
    assert_eq!(log.flood("", false, 10), 10);
    assert_eq!(log.write("ann", "key", None, COUNT), WriteResult::Refused(AlreadyRan));
}

#[test]
fn a_write_does_not_run_again_in_a_cluster_that_is_made_from_a_directory_or_a_backup() {
    for level in [LEVEL_0_4, LEVEL_0_5] {
        for begin in [StateEncoder::begin, StateEncoder::begin_backup] {
            let mut old = Log::at_level(level);
            assert!(old.runs("ann", "key", None));
            let mut new = old.reloaded(begin);
            new.found_new_cluster();
            let mut new = new.reloaded(StateEncoder::begin);
            new.pass_ms(HOUR_MS - 1);
            assert_eq!(new.write("ann", "key", None, COUNT), WriteResult::Refused(AlreadyRan));
            assert!(new.runs("ann", "new", None));
        }
    }
}

#[test]
fn a_cluster_that_is_made_from_a_pinned_one_keeps_its_level() {
    let mut log = Log::at_level(LEVEL_0_4);
    log.state.level.pinned = Some(LEVEL_0_4);
    assert!(log.runs("ann", "key", None));
    log.found_new_cluster();
    assert_eq!((log.state.level.level, log.state.idempotency_keys.digest()), (LEVEL_0_4, 0));
}

/// One state frees forgotten keys, one never does, and one is reloaded again and again. A model
/// says which writes may run.
#[test]
fn all_nodes_run_the_same_keyed_writes_and_none_twice_within_an_hour() {
    for seed in 0..test_support::effort::share(100) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut logs = [Log::new(), Log::new(), Log::new()];
        let mut ran_ms = BTreeMap::new();
        let mut sinces = BTreeMap::new();
        for _ in 0..300 {
            let user = ["", "ann", "bob"][rng.usize(..3)];
            let text = rng.u8(..40).to_string();
            let op = [COUNT, OTHER][usize::from(rng.u8(..8) == 0)];
            let now = logs[0].position();
            let first_since = *sinces.entry((user, text.clone())).or_insert(now);
            let since = rng.bool().then_some(first_since);
            let step_ms = rng.u64(..120_000);
            let keys_max = rng.u32(10..60);
            let results = logs.each_mut().map(|log| {
                log.time_ms += step_ms;
                log.keys_max = keys_max;
                (log.write(user, &text, since, op), log.state.digest())
            });
            assert_eq!(results, [results[0]; 3], "seed {seed}");
            if let (WriteResult::Executed(_), _) = results[0] {
                let now_ms = logs[0].time_ms;
                let earlier_ms = ran_ms.insert((user, text), now_ms);
                assert!(earlier_ms.is_none_or(|ms| ms + HOUR_MS <= now_ms), "seed {seed}");
            }
            logs[0].state.free_some();
            if rng.u8(..20) == 0 {
                let contents = logs.each_mut().map(|log| log.content(StateEncoder::begin));
                assert!(contents.iter().all(|content| *content == contents[0]), "seed {seed}");
                logs[2] = logs[2].reloaded(StateEncoder::begin);
            }
        }
        assert!(ran_ms.len() > 30, "seed {seed}: only {} keys have run", ran_ms.len());
    }
}

/// Adds `count` fingerprints of one user, whose lists begin with `list_bits` zeros.
fn fill(keys: &mut IdempotencyKeys, count: u64, list_bits: u32, time_ms: u64) {
    let write_id =
        WriteId { session: SessionId(1), birth_index: Index(0), seq: 1, first_unanswered: 1 };
    for number in 0..count {
        let key = Some(mix(time_ms + number) >> list_bits);
        keys.add("ann", Permit { write_id, key }, time_ms);
    }
}

#[test]
fn a_snapshot_of_many_keys_has_short_slices_and_ignores_later_writes_and_expiries() {
    let mut log = Log::new();
    fill(&mut log.state.idempotency_keys, 20_000, 0, 0);
    let expected = log.content(StateEncoder::begin);
    let mut encoder = StateEncoder::begin(&mut log.state);
    let mut content = Vec::new();
    let mut before = 0;
    while encoder.slice(&mut log.state, 1_000, &mut content) == SliceStatus::More {
        assert!(content.len() - before < 20_000, "a slice of {}", content.len() - before);
        before = content.len();
        log.flood("ann", false, 10);
        log.pass_ms(HOUR_MS / 4);
        log.state.free_some();
    }
    assert!(content == expected);
}

/// A 256th of the lists gets a 256th of 25 million keys.
#[test]
fn keys_take_no_more_memory_than_is_counted_and_give_it_back_after_their_hour() {
    let mut keys = IdempotencyKeys::default();
    let taken = counting::kept_by(|| fill(&mut keys, 100_000, 8, 0));
    assert!((1_600_000..keys.bytes()).contains(&(taken as u64)), "{taken} bytes");
    let change = counting::kept_by(|| {
        fill(&mut keys, 10_000, 8, HOUR_MS / 2);
        keys.expire(HOUR_MS);
        keys.free_some();
    });
    let left = taken.wrapping_add(change);
    assert!(keys.count() == 10_000 && left < taken / 7, "{left} bytes");
}
