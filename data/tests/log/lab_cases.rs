//! Rows T-60 to T-63, T-65 and T-69 of the lab cases (TinyKV's `PeerStorage` and its snapshot
//! files), in our terms. There, entries and hard state are records in a key/value store; here they
//! are batches in a log. What is compacted away lies below the *base*, the entry before the first,
//! and asking below that is a mistake of the caller, not an answer.

use std::panic::{AssertUnwindSafe, catch_unwind};

use data::{SnapshotDecoder, SnapshotMeta, Store, init, snapshot_path};
use raft::{EntryId, Index, Term};

use crate::common::{
    Content, FIRST_SEGMENT, Log, ReadSnapshot, SMALL, batches, entry, first_entry, identity,
    new_disk, open, open_with, vote,
};
use crate::snapshots::{content, id, loaded, take, transfer};

/// Recovery returns the term of every entry, and of the entry before the first (T-60,
/// PeerStorageTerm).
#[test]
fn t60_the_terms_of_all_entries_and_of_the_base_are_known() {
    let mut log = Log::new();
    log.save(vote(3, 1), 2, &[entry(3, b"")]);
    log.save(vote(5, 1), 3, &[entry(4, b""), entry(5, b"")]);
    let (store, recovered) =
        Store::open(log.disk.clone(), &identity(), SMALL).expect("an undamaged log");
    let terms: Vec<(u64, u64)> =
        recovered.entries.iter().map(|meta| (meta.index.0, meta.term.0)).collect();
    assert_eq!(terms, [(1, 0), (2, 3), (3, 4), (4, 5)]);
    assert_eq!(recovered.base, EntryId { index: Index(0), term: Term(0) });
    assert_eq!(store.first_index(), Index(1));
}

/// Appends create exactly the expected files, and a repeated `init` leaves nothing of the old log
/// (T-61, PeerStorageClearMeta).
#[test]
fn t61_appends_create_exactly_the_files_of_a_log_and_a_reset_deletes_the_old_ones() {
    let mut log = Log::new();
    for _ in 0..5 {
        log.append(b"x");
    }
    let files = ["identity", "identity.copy", FIRST_SEGMENT, "promised", "promised.copy"];
    assert_eq!(log.disk.files(), files);

    let mut disk = new_disk();
    data::undo_init(&mut disk).expect("the disk is healthy");
    disk.crash_losing_all();
    init(&mut disk, &identity(), &first_entry()).expect("without an identity nothing counts");
    assert_eq!(disk.files(), files);
    assert_eq!(open(&disk).expect("a new log opens").1, Content::new());
}

/// Any range of the log is read back exactly, from memory or disk, and a range outside the log
/// panics (T-62, PeerStorageEntries).
#[test]
fn t62_any_range_of_entries_is_read_back_exactly() {
    let mut log = Log::new();
    for index in 2..=12_u8 {
        log.append(&vec![index; usize::from(index) * 60]);
    }
    log.fill_segments(4);
    let last = log.content.last_index();
    for cache_bytes in [0, 3000, 1 << 20] {
        let (mut store, _) =
            open_with(&log.disk, data::Options { cache_bytes, ..SMALL }).expect("an undamaged log");
        // Some of the entries are in memory, the newest, and some only on the disk.
        let kept = store.read(Index(last), Index(last), &mut Vec::new());
        assert!(kept.is_ok());
        for first in 1..=last {
            for end in first..=last {
                let mut bytes = Vec::new();
                store.read(Index(first), Index(end), &mut bytes).expect("they exist");
                let range = crate::common::position(first)..=crate::common::position(end);
                assert_eq!(
                    bytes,
                    log.content.entries[range].concat(),
                    "{first} to {end} with {cache_bytes} bytes of cache"
                );
            }
        }
        for (first, end) in [(0, 1), (0, last), (last, last + 1), (last + 1, last + 1)] {
            let asked = catch_unwind(AssertUnwindSafe(|| {
                store.read(Index(first), Index(end), &mut Vec::new()).is_ok()
            }));
            assert!(asked.is_err(), "{first} to {end} is not in the log");
        }
    }
}

/// Six kinds of append to the entries 3/t3, 4/t4 and 5/t5 each replace all entries from their first
/// index on (T-63, PeerStorageAppend).
#[test]
fn t63_an_append_replaces_everything_from_its_first_entry_on() {
    // First index and terms of the append, terms of entries 3, 4, ... afterwards.
    let shapes: [(&str, u64, &[u64], &[u64]); 6] = [
        ("rewrites the same", 3, &[3, 4, 5], &[3, 4, 5]),
        ("rewrites with later terms, and the older tail goes", 3, &[3, 6, 6], &[3, 6, 6]),
        ("rewrites and extends", 3, &[3, 4, 5, 5], &[3, 4, 5, 5]),
        ("overlaps from further below", 2, &[2, 3, 5], &[3, 5]),
        ("cuts back to one", 4, &[5], &[3, 5]),
        ("plainly appends", 6, &[5], &[3, 4, 5, 5]),
    ];
    for (what, first, terms, expected) in shapes {
        let mut log = Log::new();
        log.save(
            vote(6, 1),
            2,
            &[entry(2, b"two"), entry(3, b"three"), entry(4, b"four"), entry(5, b"five")],
        );
        let new: Vec<Vec<u8>> =
            terms.iter().map(|term| entry(*term, format!("{what} {term}").as_bytes())).collect();
        log.save(vote(6, 1), first, &new);

        let mut bytes = Vec::new();
        log.store.read(Index(1), log.store.last_index(), &mut bytes).expect("they exist");
        assert_eq!(bytes, log.content.entries.concat(), "{what}: while running");
        log.disk.crash_losing_all();
        let (_, recovered) =
            Store::open(log.disk.clone(), &identity(), SMALL).expect("an undamaged log");
        let found: Vec<u64> = recovered.entries.iter().skip(2).map(|meta| meta.term.0).collect();
        assert_eq!(found, expected, "{what}");
        assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content, "{what}");
    }
}

/// Replaced entries stay in the file in their old batch, but recovery never brings them back
/// (T-63).
#[test]
fn t63_a_replaced_tail_stays_replaced_after_later_saves_and_crashes() {
    let mut log = Log::new();
    log.save(vote(1, 1), 2, &[entry(1, b"a"), entry(1, b"b"), entry(1, b"c")]);
    log.save(vote(2, 2), 2, &[entry(2, b"A")]);
    let batches_before = batches(&log.disk).len();
    log.save(vote(3, 3), 3, &[]);
    assert_eq!(batches(&log.disk).len(), batches_before + 1);
    log.disk.crash_losing_all();
    let (_, found) = open(&log.disk).expect("an undamaged log");
    assert_eq!(found, log.content);
    assert_eq!(found.entries.len(), 2);
}

/// Compacting a log of 100 entries in several steps drops each entry once, and leaves later entries
/// and the snapshot unchanged (T-65, GcRaftLog).
#[test]
fn t65_compaction_drops_exactly_the_entries_up_to_the_base_and_each_once() {
    let mut log = Log::new();
    for index in 2..=100_u8 {
        log.append(&vec![index; 1200]);
    }
    let snapshot = take(&mut log.store, id(80, 1), b"state");
    let log_bytes = log.store.log_bytes();
    let log_entries = log.store.log_entries();
    let mut segments = crate::common::segments_in_use(&log.disk).len();
    for (to, removed) in [(10, 10), (50, 40), (50, 0), (60, 10), (20, 0)] {
        let before = log.store.first_index().0;
        log.store.compact(Index(to)).expect("the disk is healthy");
        assert_eq!(log.store.first_index().0 - before, removed, "up to {to}");
        while log.store.needs_trim() {
            log.store.trim_slice().expect("the disk is healthy");
        }
        let left = crate::common::segments_in_use(&log.disk).len();
        assert!(left <= segments, "up to {to}");
        segments = left;
        let first = log.store.first_index();
        let last = log.store.last_index();
        let mut bytes = Vec::new();
        log.store.read(first, last, &mut bytes).expect("they exist");
        assert_eq!(
            bytes,
            log.content.entries[crate::common::position(first.0)..].concat(),
            "what is above {to}"
        );
        let below = catch_unwind(AssertUnwindSafe(|| {
            log.store.read(Index(first.0 - 1), last, &mut Vec::new()).is_ok()
        }));
        assert!(below.is_err(), "what is at or below {to} is gone");
        assert_eq!(
            (log.store.log_bytes(), log.store.log_entries()),
            (log_bytes, log_entries),
            "what is above the snapshot"
        );
        assert_eq!(log.store.snapshot(), Some(snapshot));
    }
    assert_eq!(log.disk.content(FIRST_SEGMENT), None);
    let beyond = catch_unwind(AssertUnwindSafe(|| log.store.compact(Index(81)).is_ok()));
    assert!(beyond.is_err(), "nothing goes that no snapshot holds");

    log.disk.crash_losing_all();
    let (_, recovered) = Store::open(log.disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!(recovered.hard_state, log.content.hard_state);
    assert_eq!(recovered.entries.last().map(|meta| meta.index), Some(Index(100)));
    assert!((46..=61).contains(&recovered.base.index.0), "whole segments go: {}", recovered.base);
}

/// A snapshot file appears at sender and receiver only when it is complete, arrives unchanged, and
/// is deleted once a newer one exists (T-69, SnapFile).
#[test]
fn t69_a_snapshot_file_is_built_sent_received_and_removed() {
    for data in [content(200_000), Vec::new()] {
        let mut from = Log::new();
        let mut to = Log::new();
        for _ in 0..9 {
            from.append(b"value");
        }
        let last = id(8, 1);
        let path = snapshot_path(id(8, 1));
        let file_len = |log: &Log| log.disk.content(&path).map(|bytes| bytes.len() as u64);
        from.store.begin_snapshot(SnapshotMeta { last, time_ms: 5 });
        from.store.write_snapshot(&data);
        assert_eq!((file_len(&from), from.store.snapshot()), (None, None), "not yet");
        let built =
            from.store.finish_snapshot().expect("the disk is healthy").expect("enough space");
        assert_eq!((file_len(&from), from.store.snapshot()), (Some(built.len), Some(built)));

        let mut bytes = Vec::new();
        from.store.read_snapshot(last, 0, usize::MAX, &mut bytes).expect("the disk is healthy");
        let mut decoder = SnapshotDecoder::new(identity().cluster_id);
        decoder.push(&bytes).expect("undamaged data");
        assert!(decoder.is_complete() && decoder.take_content() == data);
        to.store.begin_incoming(last).expect("the disk is healthy");
        to.store.write_incoming(&bytes);
        assert_eq!(
            (file_len(&to), to.store.snapshot()),
            (None, None),
            "received, and not yet saved"
        );
        let received =
            to.store.finish_incoming().expect("the disk is healthy").expect("enough space");
        assert_eq!((received, file_len(&to)), (built, Some(built.len)));
        to.store.install(raft::SaveId(1), last, vote(1, 0)).expect("the disk is healthy");
        assert_eq!(loaded(&mut to.store), data);
        assert_eq!(to.disk.content(&path), from.disk.content(&path));

        take(&mut from.store, id(10, 1), b"newer");
        transfer(&mut from.store, &mut to.store, 1000);
        to.store.install(raft::SaveId(1), id(10, 1), vote(1, 0)).expect("the disk is healthy");
        for log in [&mut from, &mut to] {
            for _ in 0..2 {
                log.store.trim_slice().expect("the file of the parity is created and written");
            }
            let used = log.disk.used();
            assert!(log.store.needs_trim());
            log.store.trim_slice().expect("the disk is healthy");
            assert_eq!((file_len(log), log.disk.used()), (None, used - built.len));
        }
    }
}
