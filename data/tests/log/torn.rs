//! Tests that tear the last batch at every byte. Recovery must return the synced batches, with the
//! last one either complete or absent.

use data::{SaveStatus, Store};
use raft::HardState;
use test_support::effort;

use crate::common::{BatchSpan, Content, Log, SMALL, entry, identity, open, save, vote};
use crate::snapshots::{id, take, transfer};

/// Saves with the sync held back, so that the batch is written and not durable. Returns the content
/// that the log has if the batch survives.
fn begin_save(log: &mut Log, hard_state: HardState, first: u64, entries: &[Vec<u8>]) -> Content {
    log.disk.hold_requests(true);
    let commit_index = log.content.commit_index;
    assert_eq!(
        save(&mut log.store, hard_state, commit_index, first, entries).expect("it is written"),
        SaveStatus::Pending
    );
    log.content.after(hard_state, commit_index, first, entries)
}

/// Tears the last write at every byte, and checks that recovery keeps the batch only if it is
/// complete.
fn tear_everywhere(log: &Log, with_batch: &Content) {
    let BatchSpan { path: segment, offset, len } = log.last_batch();
    let whole = log.disk.content(&segment).expect("the segment is there");
    let from = usize::try_from(offset).expect("test logs are short");
    let body_len = u32::from_le_bytes(whole[from + 8..from + 12].try_into().expect("four bytes"));
    let batch = from..from + 64 + body_len as usize;
    // Of a long batch, only the first blocks are torn at every byte.
    for torn_at in effort::sample((0..=len + 8).filter(|at| *at < 5000 || at % 61 == 0)) {
        let disk = log.disk.fork();
        disk.crash_tearing_at(torn_at);
        // Zeros at its end make a batch whole before its last byte is written.
        let is_whole =
            disk.content(&segment).expect("it exists")[batch.clone()] == whole[batch.clone()];
        let expected = if is_whole { with_batch } else { &log.content };
        let (_, found) =
            open(&disk).unwrap_or_else(|error| panic!("torn at {torn_at} of {len}: {error}"));
        assert_eq!(&found, expected, "torn at {torn_at} of {len}");
        let left = disk.content(&segment).expect("the segment is there");
        assert!(
            is_whole || data::written_len(&left) == from,
            "torn at {torn_at} of {len}: the torn batch is left"
        );
        disk.crash_losing_all();
        assert_eq!(
            &open(&disk).expect("it was repaired").1,
            expected,
            "torn at {torn_at} of {len}: the repair was not durable"
        );
    }
}

/// Crashes with random subsets of the last batch's sectors on disk, and checks that the batch is
/// complete or absent.
fn scatter(log: &Log, with_batch: &Content) {
    let mut without = 0;
    let mut with = 0;
    for seed in 0..400 {
        let disk = log.disk.fork();
        disk.crash(seed);
        let (_, found) = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        match found {
            found if found == *with_batch => with += 1,
            found if found == log.content => without += 1,
            found => panic!("seed {seed}: {found:?}"),
        }
    }
    assert!(0 < with && 0 < without, "the crashes were all alike: {with} with, {without} without");
}

/// Builds a log with `prepare`, writes one more batch without a sync, and checks recovery from all
/// ways of tearing it.
fn torn(prepare: impl Fn(&mut Log), hard_state: HardState, first: u64, entries: &[Vec<u8>]) {
    let mut log = Log::new();
    prepare(&mut log);
    let with_batch = begin_save(&mut log, hard_state, first, entries);
    tear_everywhere(&log, &with_batch);
    scatter(&log, &with_batch);
}

fn three(log: &mut Log) {
    for payload in [&b"one"[..], b"two", b"three"] {
        log.append(payload);
    }
}

#[test]
fn a_torn_append_is_complete_or_absent() {
    torn(three, vote(1, 1), 5, &[entry(1, b"four"), entry(1, &[0xff; 700]), entry(1, b"")]);
}

#[test]
fn a_torn_replacement_of_the_tail_is_complete_or_absent() {
    torn(three, vote(2, 0), 3, &[entry(2, &[7; 1000])]);
}

#[test]
fn a_torn_vote_is_complete_or_absent() {
    torn(three, vote(9, 3), 5, &[]);
}

#[test]
fn a_torn_payload_of_zeros_is_complete_or_absent() {
    torn(three, vote(1, 1), 5, &[entry(1, &[0; 1500])]);
}

#[test]
fn a_torn_payload_that_contains_a_batch_is_complete_or_absent() {
    // The bytes of a good batch inside a torn one are out of their place: they must not pass for
    // data behind it.
    let mut log = Log::new();
    three(&mut log);
    let BatchSpan { path: segment, offset, len } = log.last_batch();
    let from = usize::try_from(offset).expect("test logs are short");
    let copy = log.disk.content(&segment).expect("it exists")[from..]
        [..usize::try_from(len).expect("short")]
        .to_vec();
    let with_batch = begin_save(&mut log, vote(1, 1), 5, &[entry(1, &copy.repeat(5))]);
    tear_everywhere(&log, &with_batch);
}

#[test]
#[ignore = "full tier"]
fn a_torn_first_batch_of_a_segment_is_complete_or_absent() {
    let fill = |log: &mut Log| {
        log.fill_segments(3);
        // Leaves no space in segment 3 for the batch that follows.
        log.append(&vec![1; 24_000]);
    };
    let mut log = Log::new();
    fill(&mut log);
    let next = log.content.last_index() + 1;
    torn(fill, vote(1, 1), next, &[entry(1, &[3; 1200])]);
}

#[test]
#[ignore = "full tier"]
fn a_torn_batch_longer_than_a_segment_is_complete_or_absent() {
    let mut log = Log::new();
    log.fill_segments(3);
    let next = log.content.last_index() + 1;
    let with_batch = begin_save(&mut log, vote(1, 1), next, &[entry(1, &vec![5; 70_000])]);
    let BatchSpan { path: segment, .. } = log.last_batch();
    assert_eq!(
        log.disk.content(&segment).map(|bytes| bytes.len()),
        Some(4 * (80 << 10)),
        "four times as long as the batch"
    );
    tear_everywhere(&log, &with_batch);
    scatter(&log, &with_batch);
}

#[test]
fn recovery_finishes_a_snapshot_installation_whose_log_write_was_torn_at_any_byte() {
    let mut leader = Log::new();
    leader.save(vote(3, 0), 2, &(2..=30).map(|_| entry(3, b"")).collect::<Vec<_>>());
    take(&mut leader.store, id(30, 3), b"state");
    let mut log = Log::new();
    three(&mut log);
    transfer(&mut leader.store, &mut log.store, 1000);
    // Write and sync: the sync does not happen.
    log.disk.stop_after(1);
    log.store.install(raft::SaveId(1), id(30, 3), vote(5, 2)).expect_err("it was cut short");
    for torn_at in 0..=64 {
        let disk = log.disk.fork();
        disk.crash_tearing_at(torn_at);
        // Zeros at its end make a batch whole before its last byte is written.
        let expected = if 63 <= torn_at { vote(5, 2) } else { vote(3, 0) };
        for _ in 0..2 {
            let (store, recovered) =
                Store::open(disk.clone(), &identity(), SMALL).expect("no crash leaves damage");
            assert_eq!(
                (recovered.base, recovered.entries.len()),
                (id(30, 3), 0),
                "torn at {torn_at}"
            );
            assert_eq!(recovered.hard_state, expected, "torn at {torn_at}");
            assert!(store.needs_seal(), "a base batch is no proof that it was synced");
            disk.crash_losing_all();
        }
    }
}
