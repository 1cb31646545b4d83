use raft::EntryKind;
use wire::command::{Announce, ClusterLevel, Command};
use wire::{
    ChangeKind, Condition, HistoryOp, LEVEL_MIN, LockOp, NewLease, Op, OwnedOp, RangeRead, Reply,
    SessionId, Step, Txn, WriteId,
};

use super::*;
use crate::fixture::entry;
use crate::replica::clock::ClusterClock;
use crate::requests::backups::Backups;
use crate::requests::request_id::ClientId;
use crate::state::members::tests::{announce, three};
use crate::state::sessions::counting;

/// A cluster's state, and a replay that starts from a base of it and applies the same entries.
struct Followed {
    state: State,
    bounds: Bounds,
    replay: Replay,
    time_ms: u64,
}

impl Followed {
    /// Creates a cluster at the lowest level, whose members support `LEVEL_MAX + 1`.
    fn new(bounds: Bounds) -> Followed {
        let mut members = three();
        for id in 1..=3 {
            members.announce(Announce { level: LEVEL_MAX + 1, ..announce(id, id.into()) });
        }
        let mut state = State::default().bounded(bounds);
        state.members = members;
        apply_next(&mut state, &entry(1, 0, EntryKind::NoOp, &[]), LEVEL_MAX).unwrap();
        let replay = Replay::from_base(&base_of(&mut state)[..], bounds).unwrap();
        Followed { state, bounds, replay, time_ms: 0 }
    }

    fn take_base(&mut self) {
        self.replay = Replay::from_base(&base_of(&mut self.state)[..], self.bounds).unwrap();
    }

    fn apply(&mut self, payload: &[u8]) -> Result<(), NodeError> {
        let entry = entry(1, self.time_ms, EntryKind::Command, payload);
        apply_next(&mut self.state, &entry, u16::MAX).unwrap();
        self.state.keyspace.locks.take_changed();
        self.replay.apply(&entry)
    }

    fn set_level(&mut self, level: u16) -> Result<(), NodeError> {
        let mut payload = Vec::new();
        Command::SetLevel(ClusterLevel { level, ..ClusterLevel::default() }).encode(&mut payload);
        self.apply(&payload)
    }

    /// Applies a write in a session of its own, and returns its position.
    fn write(&mut self, op: &Op<'_>) -> Index {
        let birth_index = self.replay.position();
        let session = SessionId(birth_index.0.into());
        let write_id = WriteId { session, birth_index, seq: 1, first_unanswered: 1 };
        let mut payload = Vec::new();
        wire::encode_write(&write_id, op, &mut payload);
        self.apply(&payload).unwrap();
        self.replay.position()
    }

    /// Returns the last entry's changes under `prefix`, each formatted like `put key=value`, or
    /// `None` if the replay does not know them.
    fn last_changes(&self, prefix: &str) -> Option<Vec<String>> {
        let range = EventsRead::watch(RangeRead::prefix(prefix), Index(0), 0);
        let shown = |change: wire::Change| {
            let key = change.key.escape_ascii();
            format!("{} {key}={}", change.kind.name(), change.value.escape_ascii())
        };
        Some(self.replay.last_changes(&range)?.into_iter().map(Into::into).map(shown).collect())
    }
}

/// Returns the file of a base (a backup with the key history), as a node with `state` would send
/// it.
fn base_of(state: &mut State) -> Vec<u8> {
    let clock = ClusterClock::stopped(0, 0);
    let Reply::Backup(part) = Backups::default().base(state, ClientId(1), &clock) else {
        panic!("no base")
    };
    let mut writer = backup::Writer::new(ClusterId(7), part.position, 0, part.time_ms);
    let mut file = Vec::new();
    writer.push(&part.records, &mut file).unwrap();
    writer.finish(&mut file).unwrap();
    file
}

#[test]
fn a_replay_refuses_a_revert_like_the_cluster_if_the_key_was_deleted_before_the_base() {
    let mut followed = Followed::new(Bounds::default());
    let position = followed.write(&Op::put(b"k", b"old"));
    followed.write(&Op::delete(b"k"));
    followed.take_base();
    followed.write(&Op::cas(b"k", Condition::AbsentSince(position), b"reverted"));
    assert_eq!(followed.state.get(b"k"), None);
    assert_eq!(followed.replay.state().get(b"k"), None);
}

#[test]
fn a_replay_applies_a_transaction_that_reads_a_revision_from_before_its_base() {
    let mut followed = Followed::new(Bounds::default());
    let position = followed.write(&Op::put(b"k", b"old"));
    followed.write(&Op::put(b"k", b"new"));
    followed.take_base();
    let read = Step::Read(RangeRead::key("k").at(position));
    let write = Step::Write { key: b"acknowledged", write: wire::Write::put(b"v") };
    let txn = OwnedOp::from(&Txn { then: vec![read, write], ..Txn::default() });
    followed.write(&txn.borrow().unwrap());
    assert!(followed.state.get(b"acknowledged").is_some());
    assert!(followed.replay.state().get(b"acknowledged").is_some());
}

#[test]
fn a_replay_does_not_repeat_a_write_from_before_its_base_that_is_retried_after_it() {
    let mut followed = Followed::new(Bounds::default());
    let write_id =
        WriteId { session: SessionId(7), birth_index: Index(1), seq: 1, first_unanswered: 1 };
    let mut payload = Vec::new();
    wire::encode_write(&write_id, &Op::append(b"k", b"once"), &mut payload);
    followed.apply(&payload).unwrap();
    followed.take_base();
    followed.apply(&payload).unwrap();
    assert_eq!(followed.replay.state().get(b"k").unwrap().value, b"once");
}

#[test]
fn a_replay_follows_the_level_of_the_cluster_and_refuses_an_unknown_one() {
    let mut followed = Followed::new(Bounds::default());
    followed.set_level(LEVEL_MAX).unwrap();
    assert_eq!(followed.replay.state().level().level, LEVEL_MAX);
    let refused = followed.set_level(LEVEL_MAX + 1);
    assert!(matches!(refused, Err(NodeError::TooOld(_))), "{refused:?}");
}

#[test]
fn the_memory_of_a_replay_does_not_grow_with_the_number_of_entries() {
    let bounds = Bounds { history_bytes_max: 20_000, sessions_max: 16, ..Bounds::default() };
    let mut followed = Followed::new(bounds);
    followed.set_level(LEVEL_MAX).unwrap();
    let lease = NewLease::Ttl { ttl_ms: 1_000 };
    let mut run = |rounds: u64| {
        for _ in 0..rounds {
            followed.time_ms += 500;
            let name = format!("k{}", followed.time_ms).into_bytes();
            let position = followed.write(&Op::put_leased(&name, b"v", lease));
            followed.write(&Op::Lock(LockOp::Claim { name: &name, shared: false, lease }));
            let read = Step::Read(RangeRead::prefix("k").at(position));
            let txn = OwnedOp::from(&Txn { then: vec![read], ..Txn::default() });
            followed.write(&txn.borrow().unwrap());
        }
    };
    let mut kept_by = |rounds| counting::kept_by(|| run(rounds)).cast_signed();
    let first_bytes = kept_by(500);
    let rounds = test_support::effort::share(50_000);
    let later_bytes = kept_by(rounds);
    assert!(later_bytes < 20_000, "{first_bytes} bytes at first, and {later_bytes} more later");
    assert!(followed.replay.state().claims().len() < 5, "the locks have not expired");
}

#[test]
fn a_replay_reports_only_the_changes_of_its_last_entry_within_the_requested_range() {
    let mut followed = Followed::new(Bounds::default());
    followed.write(&Op::put(b"a/1", b"v"));
    assert_eq!(followed.last_changes("a/").unwrap(), ["put a/1=v"]);
    followed.write(&Op::put(b"b", b"v"));
    assert_eq!(followed.last_changes("a/").unwrap(), [""; 0]);
    followed.write(&Op::delete(b"absent"));
    assert_eq!(followed.last_changes("").unwrap(), [""; 0]);
}

#[test]
fn a_replay_reports_the_changes_of_its_last_entry_even_if_the_key_history_is_turned_off() {
    let mut followed = Followed::new(Bounds::default());
    followed.write(&Op::put(b"k", b"old"));
    followed.write(&Op::History(HistoryOp::SetBudget { bytes: 0 }));
    followed.write(&Op::put(b"k", b"new"));
    assert_eq!(followed.last_changes("").unwrap(), ["put k=new"]);
    followed.take_base();
    followed.write(&Op::delete(b"k"));
    assert_eq!(followed.last_changes("").unwrap(), ["delete k="]);
    assert_eq!(followed.replay.digest(), followed.state.content_digest());
}

#[test]
fn a_replay_reports_the_changes_of_an_entry_that_compacts_the_history_and_of_the_next() {
    let mut followed = Followed::new(Bounds::default());
    let Index(position) =
        followed.write(&Op::put_leased(b"k", b"v", NewLease::Ttl { ttl_ms: 500 }));
    followed.time_ms += 1_000;
    followed.write(&Op::History(HistoryOp::Compact { position, keep_changes: false }));
    assert_eq!(followed.last_changes("").unwrap(), ["expire k="]);
    followed.write(&Op::put(b"k", b"new"));
    assert_eq!(followed.last_changes("").unwrap(), ["put k=new"]);
}

/// Only at the level of version 0.3.0 can one entry both expire a key and write it.
#[test]
fn a_replay_reports_both_changes_if_one_entry_expires_and_writes_the_same_key() {
    let mut followed = Followed::new(Bounds::default());
    assert_eq!(followed.replay.state().level().level, LEVEL_MIN);
    followed.write(&Op::put_leased(b"k", b"old", NewLease::Ttl { ttl_ms: 500 }));
    followed.time_ms += 1_000;
    followed.write(&Op::put(b"k", b"new"));
    assert_eq!(followed.last_changes("").unwrap(), ["expire k=", "put k=new"]);
}

#[test]
fn a_replay_reports_all_changes_of_a_large_delete_or_none_if_they_overflow_the_history() {
    const COUNT: usize = 3_000;
    let deleted = |history_bytes_max| {
        let mut followed = Followed::new(Bounds { history_bytes_max, ..Bounds::default() });
        for number in 0..COUNT {
            followed.write(&Op::put(format!("many/{number:0200}").as_bytes(), b"v"));
        }
        followed.write(&OwnedOp::delete_prefix(b"many/").borrow().unwrap());
        let range = EventsRead::watch(RangeRead::prefix("many/"), Index(0), 0);
        let changes = followed.replay.last_changes(&range);
        followed.write(&Op::put(b"many/0", b"v"));
        assert_eq!(followed.last_changes("many/").unwrap(), ["put many/0=v"]);
        Some(changes?.iter().filter(|event| event.kind == ChangeKind::Delete).count())
    };
    // The changes take several pages.
    assert_eq!(deleted(10 << 20), Some(COUNT));
    assert_eq!(deleted(100_000), None);
}
