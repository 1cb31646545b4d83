//! Tests of the entries that stay on disk for readers who are behind.

use data::{Disk, DiskCall, Record, Store, StoreError};
use raft::Index;

use crate::common::{
    FIRST_SEGMENT, Log, SMALL, assert_undamaged, entry, identity, segments_in_use, vote,
};
use crate::snapshots::{content, id, take};

const LAST: u64 = 302;
const COVERED: u64 = 290;

fn entry_at(index: u64) -> Vec<u8> {
    entry(2, &content(usize::try_from(index * 7).expect("it is small")))
}

fn trim(store: &mut Store) {
    while store.needs_trim() {
        store.trim_slice().expect("the disk is healthy");
    }
}

/// Returns a log of many segments, whose entries up to `COVERED` are retained. Each of its batches
/// replaces the last entry of the one before.
fn retaining() -> Log {
    let mut log = Log::new();
    for first in (2..LAST).step_by(3) {
        let mut entries = Vec::from_iter((first..first + 3).map(entry_at));
        entries.push(entry(2, b"replaced"));
        log.save(vote(2, 1), first, &entries);
    }
    take(&mut log.store, id(COVERED, 2), b"state");
    log.store.retain(Index(COVERED));
    trim(&mut log.store);
    log
}

#[test]
fn retained_entries_are_read_back_from_any_index_until_they_are_compacted() {
    let Log { disk, mut store, .. } = retaining();
    for index in (2..LAST).rev() {
        assert_eq!(store.entry(Index(index)).expect("it is intact"), entry_at(index), "{index}");
    }
    let segment_count = segments_in_use(&disk).len();
    for to in [99, 100, 101, COVERED - 1] {
        store.compact(Index(to)).expect("the disk is healthy");
        trim(&mut store);
        assert_eq!(store.first_index(), Index(to + 1));
        let mut read = Vec::new();
        store.read(Index(to + 1), Index(LAST - 1), &mut read).expect("they are intact");
        assert_eq!(read, Vec::from_iter((to + 1..LAST).flat_map(entry_at)));
    }
    assert!(segments_in_use(&disk).len() <= 2 && 10 < segment_count);
    assert_undamaged(&mut store);
}

#[test]
fn the_size_of_retained_entries_counts_their_padding() {
    let Log { disk, store, .. } = retaining();
    let size = store.covered_size_after(Index(1));
    let entry_bytes: usize = (2..=COVERED).map(|index| entry_at(index).len()).sum();
    assert_eq!(size.entry_bytes, entry_bytes as u64);
    let file_bytes = segments_in_use(&disk).len() as u64 * store.segment_len();
    assert!((file_bytes * 3 / 4..file_bytes * 5 / 4).contains(&size.disk_bytes), "{size:?}");
}

#[test]
fn a_start_reads_no_retained_segment_and_deletes_them_all() {
    let Log { disk, mut store, .. } = retaining();
    store.record_reach().expect("the disk is healthy");
    let retained_bytes = store.retained_bytes();
    let read_before = store.disk_usage().of(DiskCall::Read).bytes;
    disk.crash_losing_all();
    let (mut store, recovered) = Store::open(disk.clone(), &identity(), SMALL).expect("it opens");
    assert!(store.disk_usage().of(DiskCall::Read).bytes - read_before < retained_bytes / 3);
    assert!(recovered.base.index <= Index(COVERED));
    assert_eq!(store.entry(Index(LAST - 1)).expect("it is intact"), entry_at(LAST - 1));
    trim(&mut store);
    assert!(segments_in_use(&disk).len() <= 2);
    assert_undamaged(&mut store);
}

#[test]
fn a_damaged_retained_entry_is_not_returned_and_the_repair_drops_it() {
    let Log { disk, mut store, .. } = retaining();
    let file = disk.content(FIRST_SEGMENT).expect("it is retained");
    let wanted = entry_at(7);
    let offset = file.windows(wanted.len()).position(|bytes| bytes == wanted).expect("it is there");
    disk.flip(FIRST_SEGMENT, offset as u64 + 30, 4);
    assert_eq!(store.entry(Index(4)).expect("its batch is intact"), entry_at(4));
    assert!(matches!(store.entry(Index(7)), Err(StoreError::Corrupt { .. })));
    assert_eq!(store.repair_index(Index(COVERED)), Index(COVERED));
}

#[test]
fn deleting_many_retained_segments_is_not_urgent() {
    let Log { mut store, .. } = retaining();
    store.compact(Index(COVERED)).expect("the disk is healthy");
    assert!(store.needs_trim() && !store.trim_is_urgent());
}

#[test]
fn deleting_becomes_urgent_if_retained_segments_are_released_one_by_one_and_pile_up() {
    let Log { mut store, .. } = retaining();
    for to in 2..=COVERED {
        store.compact(Index(to)).expect("the disk is healthy");
    }
    assert!(store.trim_is_urgent());
}

#[test]
fn a_gap_among_the_segments_that_a_start_skips_is_no_damage() {
    let Log { mut disk, mut store, .. } = retaining();
    store.record_reach().expect("the disk is healthy");
    disk.remove(&segments_in_use(&disk)[3]).expect("it exists");
    data::inspect(&mut disk, &mut |record| {
        assert!(!matches!(record, Record::Bad { .. }), "{record:?}");
    })
    .expect("the disk is healthy");
}

/// Restarts the log of `retaining`, after `damage` has been done to its disk, and lets it reindex.
fn reindexed(damage: impl FnOnce(&data::fake::FakeDisk)) -> (data::fake::FakeDisk, Store) {
    let Log { disk, mut store, .. } = retaining();
    store.record_reach().expect("the disk is healthy");
    disk.crash_losing_all();
    damage(&disk);
    let (mut store, _) = Store::open(disk.clone(), &identity(), SMALL).expect("it opens");
    store.begin_reindex();
    while store.is_reindexing() {
        trim(&mut store);
        store.reindex_step().expect("the disk is healthy");
    }
    trim(&mut store);
    (disk, store)
}

#[test]
fn reindexing_finds_the_retained_entries_and_none_that_were_replaced() {
    let (disk, mut store) = reindexed(|_| {});
    assert_eq!(store.first_index(), Index(1));
    for index in 2..LAST {
        assert_eq!(store.entry(Index(index)).expect("it is intact"), entry_at(index), "{index}");
    }
    store.compact(Index(COVERED)).expect("the disk is healthy");
    trim(&mut store);
    assert!(segments_in_use(&disk).len() <= 2);
    assert_undamaged(&mut store);
}

#[test]
fn reindexing_ends_at_a_damaged_segment_and_deletes_the_earlier_ones() {
    let (disk, mut store) = reindexed(|disk| disk.flip(&segments_in_use(disk)[3], 8 << 10, 4));
    assert!((20..COVERED - 100).contains(&store.first_index().0), "{}", store.first_index());
    for index in store.first_index().0..LAST {
        assert_eq!(store.entry(Index(index)).expect("it is intact"), entry_at(index), "{index}");
    }
    assert!(disk.content(FIRST_SEGMENT).is_none());
}

#[test]
fn the_newest_retained_entries_that_fit_into_a_budget_can_be_kept() {
    let Log { mut store, .. } = retaining();
    let bytes_max = store.retained_bytes() / 3;
    store.compact(store.retained_start(bytes_max)).expect("the disk is healthy");
    assert!((bytes_max * 9 / 10..=bytes_max).contains(&store.retained_bytes()));
    assert_eq!(store.retained_start(0), Index(COVERED));
}
