//! Tests that one damaged block is rebuilt from parity, and that a cut is recorded if it cannot be.

use data::fake::{FakeDisk, Rot};
use data::limits::BLOCK_LEN;
use data::{Cut, Integrity, Notice, Promised, SaveStatus, Store, snapshot_path, verify};
use raft::{Index, Term};
use test_support::effort;

use crate::common::{
    BatchSpan, Log, SMALL, batches, contents, entry, identity, open, refused, save, vote,
};
use crate::snapshots::{content, id, loaded, take, transfer};

/// Payload lengths for batches of one block, of one block with a longer trailer, and of several.
const LENS: [usize; 4] = [3, 4000, 4008, 13_000];

/// Returns the offsets of the blocks of a batch, including its trailer.
fn blocks(batch: &BatchSpan) -> Vec<usize> {
    let start = usize::try_from(batch.offset).unwrap();
    let end = usize::try_from(batch.offset + batch.len).unwrap();
    (start - start % BLOCK_LEN..end).step_by(BLOCK_LEN).collect()
}

/// Opens the log, asserts that it has the content of `log`, and returns the store.
#[track_caller]
fn open_whole(log: &Log, disk: &FakeDisk) -> Store {
    let (mut store, recovered) = Store::open(disk.clone(), &identity(), SMALL).unwrap();
    assert_eq!(recovered.hard_state, log.content.hard_state);
    let entries = store.entries(Index(1), store.last_index()).unwrap();
    assert!(*entries == log.content.entries.concat(), "{} entries", recovered.entries.len());
    store
}

fn cut_of(disk: &FakeDisk) -> Option<Cut> {
    Store::open(disk.clone(), &identity(), SMALL).unwrap().0.promised().integrity.cut
}

/// Replaces a block of a file with the same block of `source`.
fn copy_block(disk: &FakeDisk, path: &str, offset: usize, source: &[u8]) {
    let mut bytes = disk.content(path).unwrap();
    bytes[offset..][..BLOCK_LEN].copy_from_slice(&source[..BLOCK_LEN]);
    disk.set_content(path, &bytes);
}

/// Returns the log of a sole voter whose last batch has this payload, and is not known to be
/// synced.
fn log_ending_with(payload_len: usize) -> Log {
    let mut log = Log::of_sole_voter();
    log.append(b"one");
    log.append(&content(payload_len));
    log
}

#[test]
fn damage_to_any_one_block_of_a_log_loses_nothing_and_is_mended_on_disk() {
    let mut log = Log::of_sole_voter();
    log.fill_segments(2);
    for len in LENS {
        log.append(&content(len));
    }
    for batch in batches(&log.disk) {
        for (offset, rot) in
            blocks(&batch).into_iter().flat_map(|at| Rot::OF_BLOCKS.map(|rot| (at, rot)))
        {
            println!("{rot:?} at {offset} of {}", batch.path);
            let disk = log.disk.fork();
            disk.rot(&batch.path, offset + 9, rot, offset as u64);
            let before = contents(&disk);
            verify(&mut disk.clone(), &identity()).unwrap();
            assert!(contents(&disk) == before, "verify changes nothing");
            let store = open_whole(&log, &disk);
            assert_eq!(store.promised().integrity, Integrity::default());
            disk.crash_losing_all();
            assert_eq!(open_whole(&log, &disk).take_notices(), []);
        }
    }
}

#[test]
fn the_last_batch_is_rebuilt_if_a_misdirected_write_has_left_the_old_end_mark() {
    for len in LENS {
        let mut log = Log::of_sole_voter();
        log.append(b"one");
        let before = log.disk.fork();
        log.append(&content(len));
        let batch = log.last_batch();
        let offset = blocks(&batch)[0];
        copy_block(&log.disk, &batch.path, offset, &before.content(&batch.path).unwrap()[offset..]);
        let notices = open_whole(&log, &log.disk).take_notices();
        assert!(matches!(notices[..], [Notice::TailRebuilt { .. }]), "{notices:?}");
    }
}

#[test]
fn a_damaged_last_batch_is_rebuilt_although_the_next_one_is_torn() {
    for (len, seed) in LENS.into_iter().flat_map(|len| (0..40).map(move |seed| (len, seed))) {
        let mut log = log_ending_with(len);
        let batch = log.last_batch();
        log.disk.hold_requests(true);
        let next = [entry(1, &content(9000))];
        assert_eq!(save(&mut log.store, vote(1, 1), 1, 4, &next).unwrap(), SaveStatus::Pending);
        log.disk.crash_garbling(seed);
        let offset = fastrand::Rng::with_seed(seed).choice(blocks(&batch)).unwrap();
        log.disk.rot(&batch.path, offset, Rot::GarbledBlock, seed);
        let (mut store, _) = Store::open(log.disk.clone(), &identity(), SMALL).unwrap();
        let found = store.entries(Index(1), store.last_index()).unwrap();
        assert!(found.starts_with(&log.content.entries.concat()), "{len} bytes, seed {seed}");
    }
}

#[test]
fn a_batch_that_is_kept_with_a_torn_trailer_gets_a_new_one() {
    for len in LENS {
        let log = log_ending_with(len);
        let batch = log.last_batch();
        log.disk.rot(&batch.path, *blocks(&batch).last().unwrap(), Rot::ZeroedBlock, 0);
        open_whole(&log, &log.disk);
        log.disk.rot(&batch.path, blocks(&batch)[0], Rot::ZeroedBlock, 0);
        open_whole(&log, &log.disk);
    }
}

#[test]
fn the_trailer_of_an_earlier_batch_at_the_same_place_protects_nothing_and_is_replaced() {
    let earlier = log_ending_with(3);
    let mut log = Log::of_sole_voter();
    log.append(b"one");
    log.append(b"new");
    let batch = log.last_batch();
    let [first, trailer] = blocks(&batch)[..] else { panic!("a short batch") };
    let old_bytes = earlier.disk.content(&batch.path).unwrap();
    copy_block(&log.disk, &batch.path, trailer, &old_bytes[trailer..]);
    open_whole(&log, &log.disk);
    log.disk.rot(&batch.path, first, Rot::ZeroedBlock, 0);
    open_whole(&log, &log.disk);
}

#[test]
fn a_trailer_from_another_offset_segment_or_disk_rebuilds_nothing() {
    let mut log = Log::of_sole_voter();
    log.fill_segments(2);
    log.append(b"one");
    let before = log.content.clone();
    log.append(b"two");
    let last = log.last_batch();
    let [first, trailer] = blocks(&last)[..] else { panic!("a short batch") };

    // This disk has the same batches at the same places.
    let other = data::Identity { disk_id: raft::DiskId(5), ..identity() };
    let mut twin = FakeDisk::new();
    data::init(&mut twin, &other, &crate::common::first_entry()).unwrap();
    let (mut store, _) = Store::open(twin.clone(), &other, SMALL).unwrap();
    for (index, entry) in (1..).zip(&log.content.entries).skip(1) {
        save(&mut store, vote(1, 1), 1, index, std::slice::from_ref(entry)).unwrap();
    }
    assert_eq!(batches(&twin), batches(&log.disk));

    for (source, is_own) in [(&log.disk, true), (&twin, false)] {
        for batch in batches(source).into_iter().filter(|batch| !is_own || *batch != last) {
            for offset in blocks(&batch) {
                let disk = log.disk.fork();
                disk.rot(&last.path, first, Rot::ZeroedBlock, 0);
                copy_block(
                    &disk,
                    &last.path,
                    trailer,
                    &source.content(&batch.path).unwrap()[offset..],
                );
                assert_eq!(open(&disk).unwrap().1, before, "{offset} of {}", batch.path);
            }
        }
    }
}

/// A client chooses a value, and so all but the first bytes of the parity. If the parity began a
/// block, a value of zeros would put the batch's header there, and a CRC is easy to adjust.
#[test]
fn no_block_of_a_trailer_has_the_tag_where_a_batch_header_has_it() {
    for len in effort::sample((0..40_000).step_by(61)) {
        let mut log = Log::new();
        log.append(&vec![0; len]);
        let batch = log.last_batch();
        let bytes = log.disk.content(&batch.path).unwrap();
        let tag_of = |offset: &usize| &bytes[offset + 60..offset + 64];
        let offsets = blocks(&batch);
        assert!(offsets[1..].iter().all(|at| tag_of(at) != tag_of(&offsets[0])), "{len} bytes");
    }
}

#[test]
fn a_last_batch_with_two_bad_blocks_is_cut_off_and_the_cut_outlasts_restarts() {
    for len in LENS {
        let log = log_ending_with(len);
        let batch = log.last_batch();
        for offset in &blocks(&batch)[..2] {
            log.disk.rot(&batch.path, *offset, Rot::GarbledBlock, 1);
        }
        for _ in 0..2 {
            assert_eq!(cut_of(&log.disk), Some(Cut { after: Index(2), term: Term(1) }), "{len}");
            log.disk.crash_losing_all();
        }
    }
}

#[test]
fn a_cut_is_recorded_if_only_an_end_mark_further_on_shows_that_a_batch_was_written() {
    let mut log = Log::of_sole_voter();
    log.append(b"one");
    let before = log.disk.fork();
    log.append(b"two");
    let batch = log.last_batch();
    for offset in blocks(&batch) {
        copy_block(&log.disk, &batch.path, offset, &before.content(&batch.path).unwrap()[offset..]);
    }
    let (mut store, _) = Store::open(log.disk.clone(), &identity(), SMALL).unwrap();
    assert!(store.promised().integrity.cut.is_some());
    store.set_integrity(Integrity::default());
    store.record_reach().unwrap();
    assert_eq!(cut_of(&log.disk), None, "the remains are erased");
}

#[test]
fn a_cut_is_recorded_if_the_end_mark_has_moved_to_the_place_of_a_destroyed_batch() {
    let log = log_ending_with(3);
    let batch = log.last_batch();
    let end = usize::try_from(batch.offset + batch.len).unwrap();
    let content = log.disk.content(&batch.path).unwrap();
    for offset in blocks(&batch).into_iter().chain([end]) {
        log.disk.rot(&batch.path, offset, Rot::ZeroedBlock, 0);
    }
    copy_block(&log.disk, &batch.path, blocks(&batch)[0], &content[end..]);
    assert_eq!(cut_of(&log.disk), Some(Cut { after: Index(2), term: Term(1) }));
}

#[test]
fn no_crash_during_recovery_erases_the_evidence_of_a_cut_before_the_cut_is_recorded() {
    let log = log_ending_with(3);
    let batch = log.last_batch();
    for offset in blocks(&batch) {
        log.disk.rot(&batch.path, offset, Rot::ZeroedBlock, 0);
    }
    for steps in 0.. {
        let disk = log.disk.fork();
        disk.stop_after(steps);
        let is_done = Store::open(disk.clone(), &identity(), SMALL).is_ok();
        for seed in 0..8 {
            let crashed = disk.fork();
            crashed.crash(seed);
            assert!(cut_of(&crashed).is_some(), "{steps} steps, seed {seed}");
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn no_cut_is_recorded_after_a_kill_or_for_bytes_that_follow_a_clean_stop() {
    let mut log = log_ending_with(3);
    assert_eq!(cut_of(&log.disk.fork()), None);
    log.store.close().unwrap();
    let seal = log.last_batch();
    for offset in blocks(&seal) {
        log.disk.rot(&seal.path, offset, Rot::GarbledBlock, 1);
    }
    assert_eq!(cut_of(&log.disk), None);
}

#[test]
fn the_doubts_about_a_log_are_stored_behind_the_record_that_the_previous_release_reads() {
    let mut log = Log::new();
    let record_len = |disk: &FakeDisk| disk.content("promised").unwrap()[4..8].to_vec();
    let plain_len = record_len(&log.disk);
    let integrity = Integrity {
        cut: Some(Cut { after: Index(0), term: Term(3) }),
        unverified_after: Some(Index(5)),
        contradicted_at: Some(Index(4)),
    };
    log.store.set_integrity(integrity);
    while log.store.has_urgent_record() {
        log.store.record_step().unwrap();
    }
    log.disk.crash_losing_all();
    assert_eq!(record_len(&log.disk), plain_len);
    // Damage to these fields makes a copy invalid, like any other.
    let len = u32::from_le_bytes(plain_len.try_into().unwrap());
    log.disk.flip("promised", 8 + u64::from(len) + 4, 1);
    assert_eq!(Promised::read(&mut log.disk, &identity()).unwrap().integrity, integrity);
}

#[test]
fn the_scrub_finds_a_damaged_trailer() {
    let mut log = log_ending_with(13_000);
    let batch = log.last_batch();
    log.disk.rot(&batch.path, *blocks(&batch).last().unwrap(), Rot::FlippedBit, 0);
    while !log.store.scrub_slice().unwrap() {}
    let expected = format!("{}: bad batch trailer at offset {}", batch.path, batch.offset);
    assert_eq!(log.store.damage(), Some(&*expected));
}

#[test]
fn the_scrub_finds_an_end_mark_in_place_of_a_batch_without_entries() {
    let mut log = log_ending_with(3);
    let before = log.disk.fork();
    let next = log.content.last_index() + 1;
    log.save(vote(2, 1), next, &[]);
    let batch = log.last_batch();
    log.save(vote(2, 1), next, &[entry(2, &content(200_000))]); // it needs a new segment
    assert_ne!(log.last_batch().path, batch.path);
    while !log.store.scrub_slice().unwrap() {}
    assert_eq!(log.store.damage(), None);

    let offset = blocks(&batch)[0];
    copy_block(&log.disk, &batch.path, offset, &before.content(&batch.path).unwrap()[offset..]);
    while !log.store.scrub_slice().unwrap() {}
    let expected = format!("{}: bad batch header at offset {offset}", batch.path);
    assert_eq!(log.store.damage(), Some(&*expected));
}

/// Returns the log of a sole voter whose only copy of its state is a snapshot of several chunks,
/// and the path of that snapshot.
fn log_with_snapshot(is_received: bool) -> (Log, String) {
    let mut log = Log::of_sole_voter();
    log.fill_segments(2);
    let mut last = id(log.content.last_index(), 1);
    if is_received {
        last = id(50, 1);
        let mut leader = Log::new();
        leader.save(vote(1, 1), 2, &vec![entry(1, b""); 49]);
        take(&mut leader.store, last, &content(140_000));
        transfer(&mut leader.store, &mut log.store, 1000);
        log.store.install(raft::SaveId(1), last, vote(1, 1)).unwrap();
    } else {
        take(&mut log.store, last, &content(140_000));
        log.store.compact(last.index).unwrap();
    }
    while log.store.needs_trim() {
        log.store.trim_slice().unwrap();
    }
    log.disk.crash_losing_all();
    (log, snapshot_path(last))
}

#[test]
fn damage_to_any_one_block_of_a_snapshot_loses_nothing_and_is_mended_on_disk() {
    for is_received in [false, true] {
        let (log, path) = log_with_snapshot(is_received);
        let whole = log.disk.content(&path).unwrap();
        for (offset, rot) in
            (0..whole.len()).step_by(BLOCK_LEN).flat_map(|at| Rot::OF_BLOCKS.map(|rot| (at, rot)))
        {
            println!("{rot:?} at {offset}");
            let disk = log.disk.fork();
            // Its first bytes are the header, or sometimes those of a chunk.
            disk.rot(&path, offset + 67, rot, offset as u64);
            let mut state = Vec::new();
            let (mut store, _) =
                Store::open_loading(disk.clone(), &identity(), SMALL, &mut state).unwrap();
            assert!(state == content(140_000) && loaded(&mut store) == state);
            disk.crash_losing_all();
            assert!(disk.content(&path).unwrap() == whole);
        }
    }
}

#[test]
fn a_snapshot_with_two_damaged_blocks_is_not_rebuilt() {
    let (log, path) = log_with_snapshot(false);
    for second in [2 * BLOCK_LEN, 20 * BLOCK_LEN] {
        let disk = log.disk.fork();
        disk.rot(&path, BLOCK_LEN, Rot::GarbledBlock, 1);
        disk.rot(&path, second, Rot::GarbledBlock, 2);
        assert!(refused(&disk).starts_with(&path));
    }
}

#[test]
fn a_start_writes_the_parity_of_a_snapshot_that_has_none_or_a_damaged_one() {
    for rot in [Rot::Deleted, Rot::FlippedBit, Rot::UnreadableBlock] {
        let (log, path) = log_with_snapshot(false);
        log.disk.rot("parity", 100, rot, 0);
        Store::open(log.disk.clone(), &identity(), SMALL).unwrap();
        log.disk.crash_losing_all();
        log.disk.rot(&path, BLOCK_LEN, Rot::ZeroedBlock, 0);
        let (mut store, _) = Store::open(log.disk.clone(), &identity(), SMALL).unwrap();
        assert!(loaded(&mut store) == content(140_000), "{rot:?}");
    }
}
