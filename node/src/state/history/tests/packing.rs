//! Tests of how changes are packed into blocks, and of the memory and work that they take.

use std::collections::VecDeque;
use std::num::{NonZeroU16, NonZeroU64};

use wire::snapshot::Generation;

use super::*;
use crate::state::map::slot::PACKED_LEN_MAX;
use crate::state::sessions::counting;

/// Draws a change whose numbers have any length. Only offsets must rise.
fn any_change<'a>(rng: &mut fastrand::Rng, offset: u64, bytes: &'a [u8]) -> Change<'a> {
    let mut number = || rng.u64(..) >> rng.u32(..64);
    let at = Dated { position: Index(number()), wall_ms: number() };
    let [time_ms, version, modified, created, writes, lease, left_ms] = [(); 7].map(|()| number());
    let len_max = rng.choice([0, 100, 100, 3_000, bytes.len()]).unwrap();
    let old = Slot {
        value: Value::Plain(&bytes[rng.usize(bytes.len() - len_max..=bytes.len())..]),
        checksum: rng.u32(..),
        version,
        modified: Index(modified),
        generation: Generation { created: Index(created), writes },
        lease: NonZeroU64::new(lease).filter(|_| rng.bool()).map(LeaseId),
    };
    let kinds = [ChangeKind::Put, ChangeKind::Append, ChangeKind::Delete, ChangeKind::Expire];
    Change {
        offset,
        at,
        time_ms,
        kind: rng.choice(kinds).unwrap(),
        key: &bytes[..rng.usize(..200)],
        kept_len: rng.u32(..) >> rng.u32(..32),
        old: rng.bool().then_some(old),
        left_ms: rng.bool().then_some(left_ms),
        user: NonZeroU16::new(rng.u16(..)).filter(|_| rng.bool()).map(UserNumber),
    }
}

fn fields<'a>(change: Change<'a>) -> impl PartialEq + std::fmt::Debug + use<'a> {
    let Change { offset, at, time_ms, kind, key, kept_len, left_ms, user, .. } = change;
    (offset, at, time_ms, kind, key, kept_len, change.old(), left_ms, user)
}

#[test]
fn a_queue_gives_back_what_was_pushed_and_its_clone_stays_as_it_was() {
    let mut rng = fastrand::Rng::with_seed(1);
    let bytes = Vec::from_iter((0..2 * PACKED_LEN_MAX).map(|_| rng.u8(..)));
    let mut queue = Queue::default();
    let mut model = VecDeque::new();
    let mut frozen = (queue.clone(), model.clone());
    for offset in 1..3_000 {
        // The queue grows and runs empty by turns.
        if rng.u64(..10) < 3 + 4 * (offset / 100 % 2) {
            model.push_back(any_change(&mut rng, offset, &bytes));
            queue.push(&model[model.len() - 1]);
        } else if let Some(first) = model.pop_front() {
            queue.pop(|change| assert_eq!(fields(*change), fields(first))).unwrap();
        }
        if offset % 37 == 0 {
            let (queue, model) = std::mem::replace(&mut frozen, (queue.clone(), model.clone()));
            assert!(queue.skip_early(|_| false).map(fields).eq(model.into_iter().map(fields)));
        }
        let end = offset.saturating_sub(rng.u64(..100));
        let early_count = model.partition_point(|change| change.offset <= end);
        let skipped = rng.usize(..20);
        assert_eq!(
            queue.skip_early(|mark| mark.offset <= end).nth(skipped).map(fields),
            model.get(early_count + skipped).copied().map(fields)
        );
        assert_eq!(
            queue.last_early(|mark| mark.offset <= end).map(fields),
            model.iter().take(early_count).copied().next_back().map(fields)
        );
        assert_eq!(queue.bytes(), model.iter().map(Change::bytes).sum::<u64>());
    }
}

#[test]
fn a_change_takes_little_more_memory_than_its_key_and_its_old_value() {
    const COUNT: usize = 20_000;
    let key = |number: usize| format!("key-{:012}", number % (COUNT / 100));
    let mut log = Log::new(1 << 30);
    let mut creations = History::default();
    let of_creations = counting::kept_by(|| {
        for number in 0..COUNT {
            let now = Moment { position: Index(number as u64), time_ms: number as u64 / 50 };
            creations.push(now, ChangeKind::Put, key(number).as_bytes(), None, None, "");
        }
    });
    assert!(of_creations < COUNT * (16 + 16), "{} bytes each", of_creations / COUNT);
    let mut rewrite = || (0..COUNT).map(|number| log.put(&key(number), [0; 256])).max();
    rewrite();
    let of_rewrites = counting::kept_by(|| assert!(rewrite().is_some()));
    assert!(of_rewrites < COUNT * (16 + 256 + 100), "{} bytes each", of_rewrites / COUNT);
}

#[test]
fn a_queue_that_has_become_short_takes_no_more_memory_than_its_branch_counts() {
    let old = Slot {
        value: Value::Plain(&[0; 100]),
        checksum: 0,
        version: 1,
        modified: Index(1),
        generation: Generation { created: Index(1), writes: 1 },
        lease: None,
    };
    let change = Change::new(0, Moment::default(), 0, ChangeKind::Put, b"k", Some(old));
    for count in 1..100 {
        let mut queue = Queue::default();
        let taken = counting::kept_by(|| {
            (0..count).for_each(|_| queue.push(&change));
            (1..count).for_each(|_| queue.pop(|_| {}).unwrap());
        });
        assert!(taken as u64 <= queue.bytes() + BRANCH_BYTES, "{taken} bytes after {count}");
    }
}

#[test]
fn a_long_value_moves_from_the_map_into_the_history_without_a_copy() {
    for replace in [Op::put(b"k", b"short"), Op::delete(b"k")] {
        let mut log = Log::new(1 << 20);
        log.put("k", [1; 100_000]);
        let kept = counting::kept_by(|| _ = log.write(Op::append(b"k", b"+")));
        assert!(kept < 50_000, "an append has kept {kept} bytes");
        let address = log.state.keyspace.value_address(b"k");
        log.write(replace);
        log.write(Op::History(HistoryOp::SetBudget { bytes: 130_000 }));
        log.trim();
        assert_eq!(log.history().recent.bytes(), 0, "it has moved on to the older changes");
        let last = log.history().after(KeyRange::ALL, Index(0), 0).last().unwrap();
        assert_eq!(last.old().map(|old| old.value.as_ptr_range()), address);
    }
}

#[test]
fn an_append_is_charged_for_what_it_adds_unless_the_value_must_be_copied() {
    let mut log = Log::new(1 << 30);
    let work_of_append = |log: &mut Log| {
        let before = log.state.keyspace.work.done();
        log.write(Op::append(b"k", b"more"));
        log.state.keyspace.work.done() - before
    };
    log.put("k", "short");
    let of_short = work_of_append(&mut log);
    log.put("k", vec![0; 1_000_000]);
    assert_eq!(work_of_append(&mut log), of_short + 1_000_000, "the first must make room");
    assert_eq!(work_of_append(&mut log), of_short);
    let last = log.last();
    log.state.keyspace.open_view(last, b"", None);
    assert_eq!(work_of_append(&mut log), of_short + 1_000_008);
    assert_eq!(work_of_append(&mut log), of_short);
}
