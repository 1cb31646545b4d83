//! Tests of recovery and repair after damage. A directory may lose bytes, but never its term, its
//! vote, or the knowledge of how far its log reached.

use data::fake::Rot;
use data::limits::BLOCK_LEN;
use data::{
    FakeDisk, Notice, OpenError, Recovered, Roster, SnapshotMeta, Store, StoreError, read_identity,
    verify,
};
use raft::{EntryId, Incarnation, Index, Term};
use test_support::effort;

use crate::common::*;

fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// Builds a log with entries up to `last`, each in a batch of its own. A segment holds 7 of them.
fn log_up_to(last: u64) -> Log {
    let mut log = Log::new();
    for index in 2..=last {
        log.append(format!("<{index}>").as_bytes());
    }
    log
}

fn take_snapshot(store: &mut Store, last: EntryId) {
    store.begin_snapshot(SnapshotMeta { last, time_ms: 0 });
    store.write_snapshot(b"state");
    store.finish_snapshot().unwrap().unwrap();
}

/// Returns the file and the offset of an entry.
fn place(disk: &FakeDisk, index: u64) -> (String, usize) {
    let text = format!("<{index}>").into_bytes();
    let find = |path: String| {
        disk.content(&path)
            .unwrap()
            .windows(text.len())
            .position(|bytes| bytes == text)
            .map(|at| (path, at))
    };
    disk.files().into_iter().rev().find_map(find).unwrap()
}

/// Damages an entry and the trailer of its batch, so that it cannot be rebuilt.
fn damage(disk: &FakeDisk, index: u64, rot: Rot) {
    let (path, offset) = place(disk, index);
    destroy_trailer(disk, &path, offset as u64);
    disk.rot(&path, offset, rot, 1);
}

fn restart(disk: &FakeDisk) -> (Store, Recovered) {
    disk.kill();
    assert_eq!(read_identity(&mut disk.clone()).unwrap(), Some(identity()));
    Store::open(disk.clone(), &identity(), SMALL).unwrap()
}

fn floor(store: &Store) -> Option<EntryId> {
    store.promised().floor
}

fn last(recovered: &Recovered) -> EntryId {
    recovered.entries.last().map_or(recovered.base, |entry| entry.id())
}

fn scrub(store: &mut Store) {
    while !store.scrub_slice().unwrap() {}
}

fn tidy(store: &mut Store) {
    store.record_reach().unwrap();
    while store.needs_trim() {
        store.trim_slice().unwrap();
    }
    store.advance_repairs().unwrap();
}

#[test]
fn no_damaged_block_makes_a_node_forget_its_vote_or_how_far_its_log_reached() {
    let mut log = log_up_to(20);
    take_snapshot(&mut log.store, id(8, 1));
    log.store.compact(Index(4)).unwrap();
    log.save(vote(2, 3), 21, &[]);
    tidy(&mut log.store);
    let mut whole = 0;
    let mut refilled = 0;
    for path in log.disk.files() {
        let offsets = (0..log.disk.content(&path).unwrap().len())
            .step_by(BLOCK_LEN)
            .flat_map(|block| [block + 5, block + 55]);
        for (offset, rot) in
            offsets.flat_map(|offset| Rot::ALL.iter().map(move |&rot| (offset, rot)))
        {
            let disk = log.disk.fork();
            let case = format!("{rot:?} at {offset} of {path}");
            disk.rot(&path, offset, rot, offset as u64);
            let (mut store, recovered) = restart(&disk);
            assert!(
                recovered.hard_state == vote(2, 3) || recovered.hard_state == vote(3, 0),
                "{case}"
            );
            assert!(id(20, 1).rank() <= floor(&store).unwrap_or(last(&recovered)).rank(), "{case}");
            for meta in &recovered.entries {
                assert_eq!(
                    store.entry(meta.index).unwrap(),
                    log.content.entries[position(meta.index.0)],
                    "{case}"
                );
            }
            *(if floor(&store).is_some() { &mut refilled } else { &mut whole }) += 1;
        }
    }
    assert!(whole > 100 && refilled > 100, "{whole} whole, {refilled} refilled");
}

#[test]
fn a_power_cut_that_garbles_the_block_being_written_loses_no_saved_entry() {
    let start = log_up_to(12);
    for (steps, seed) in (0..70).flat_map(|steps| (0..4).map(move |seed| (steps, 4 * steps + seed)))
    {
        let disk = start.disk.fork();
        let mut saved = id(12, 1);
        disk.stop_after(steps);
        if let Ok((mut store, _)) = Store::open(disk.clone(), &identity(), SMALL) {
            while let next = id(saved.index.0 + 1, saved.index.0 / 2)
                && save(
                    &mut store,
                    vote(next.term.0, 1),
                    1,
                    next.index.0,
                    &[entry(next.term.0, b"more")],
                )
                .is_ok()
            {
                saved = next;
            }
        }
        disk.crash_garbling(seed);
        let (store, recovered) = restart(&disk);
        assert!(
            saved <= last(&recovered) && floor(&store).is_none(),
            "after {steps} steps, seed {seed}"
        );
    }
}

#[test]
fn a_node_that_loses_all_segments_cannot_vote_twice_in_its_term() {
    for is_pending in [false, true] {
        let mut log = log_up_to(3);
        log.disk.hold_requests(is_pending);
        save(&mut log.store, vote(5, 2), 1, 4, &[]).unwrap();
        log.disk.finish_request();
        log.store.poll_saved().unwrap();
        for path in log.disk.files().iter().filter(|path| path.starts_with("log/")) {
            log.disk.delete(path);
        }
        let (store, recovered) = restart(&log.disk);
        assert_eq!(
            (recovered.hard_state, floor(&store)),
            (vote(6, 0), Some(EntryId::end_of(Term(5))))
        );
    }
}

#[test]
fn the_last_entry_of_a_truncated_log_is_known_only_after_a_clean_stop() {
    for (is_clean, expected) in [(true, id(9, 1)), (false, EntryId::end_of(Term(1)))] {
        let mut log = log_up_to(9);
        if is_clean {
            log.store.close().unwrap();
        }
        damage(&log.disk, 8, Rot::Truncated);
        assert_eq!(floor(&restart(&log.disk).0), Some(expected));
    }
}

#[test]
fn a_file_that_ends_within_its_last_batch_is_damaged_even_if_that_batch_filled_it() {
    for index in 2..40 {
        let log = log_up_to(index);
        damage(&log.disk, index, Rot::Truncated);
        assert!(
            floor(&restart(&log.disk).0).is_some_and(|floor| id(index, 1).rank() <= floor.rank()),
            "entry {index}"
        );
    }
}

#[test]
fn an_entry_whose_trailing_zeros_were_truncated_is_still_readable() {
    let mut log = log_up_to(1);
    for index in 2..40 {
        log.append(format!("<{index}>\0\0\0\0").as_bytes());
    }
    let last_of_segment =
        (3..39).find(|index| place(&log.disk, *index).0 != place(&log.disk, index + 1).0).unwrap();
    let (path, offset) = place(&log.disk, last_of_segment);
    log.disk.rot(&path, offset + 5, Rot::Truncated, 1);
    assert_eq!(
        restart(&log.disk).0.entry(Index(last_of_segment)).unwrap(),
        log.content.entries[position(last_of_segment)]
    );
}

#[test]
fn a_torn_tail_is_cut_and_reported_once() {
    let log = log_up_to(9);
    damage(&log.disk, 9, Rot::GarbledBlock);
    let (mut store, recovered) = restart(&log.disk);
    assert_eq!((last(&recovered), floor(&store)), (id(8, 1), None));
    assert!(matches!(store.take_notices()[..], [Notice::TailCut { .. }]));
    assert_eq!(restart(&log.disk).0.take_notices(), []);
}

#[test]
fn a_bad_batch_before_a_torn_one_is_damage() {
    let log = log_up_to(9);
    damage(&log.disk, 8, Rot::ZeroedBlock);
    damage(&log.disk, 9, Rot::FlippedBit);
    assert_eq!(floor(&restart(&log.disk).0), Some(id(9, 1)));
}

#[test]
fn replaced_entries_do_not_come_back_when_their_replacement_is_lost() {
    let mut log = log_up_to(5);
    log.save(vote(2, 2), 5, &[entry(2, b"<55>")]);
    log.save(vote(2, 2), 6, &[entry(2, b"next")]);
    damage(&log.disk, 55, Rot::ZeroedBlock);
    assert_eq!(floor(&restart(&log.disk).0), Some(id(6, 2)));
}

#[test]
fn a_node_remembers_through_crashes_that_it_lost_entries_until_it_has_them_again() {
    let log = log_up_to(9);
    damage(&log.disk, 4, Rot::FlippedBit);
    for steps in 0..40 {
        let disk = log.disk.fork();
        disk.stop_after(steps);
        let _ = Store::open(disk.clone(), &identity(), SMALL);
        disk.crash_garbling(steps);
        assert_eq!(floor(&restart(&disk).0), Some(id(9, 1)), "after {steps} steps");
    }
    let (damaged, _) = place(&log.disk, 9);
    let (mut store, _) = restart(&log.disk);
    save(&mut store, vote(1, 1), 1, 1, &log.content.entries[..3]).unwrap();
    tidy(&mut store);
    store.close().unwrap();
    assert!(log.disk.content(&damaged).is_some(), "nothing is deleted yet");
    assert!(
        verify(&mut log.disk.clone(), &identity())
            .unwrap_err()
            .to_string()
            .ends_with("Positions 4 to 9 are missing")
    );
    damage(&log.disk, 2, Rot::FlippedBit);

    let (mut store, _) = restart(&log.disk);
    assert_eq!(floor(&store), Some(id(9, 1)));
    save(&mut store, vote(1, 1), 1, 1, &log.content.entries).unwrap();
    tidy(&mut store);
    assert_eq!((floor(&store), store.damage(), log.disk.content(&damaged)), (None, None, None));
    assert_eq!(open(&log.disk).unwrap().1, log.content);
}

#[test]
fn a_sole_voter_skips_harmless_damage_and_refuses_a_loss_without_changing_files() {
    let mut log = log_up_to(9);
    take_snapshot(&mut log.store, id(5, 1));
    log.store.set_roster(Roster { is_sole_voter: true, bytes: Vec::new() });
    log.store.record_reach().unwrap();
    let without_snapshot = log.disk.fork();
    without_snapshot.rot(&data::snapshot_path(id(5, 1)), 70, Rot::FlippedBit, 1);
    assert!(restart(&without_snapshot).0.damage().is_some());
    assert_eq!(open(&without_snapshot).unwrap().1, log.content);
    damage(&log.disk, 3, Rot::UnreadableBlock);
    assert_eq!(last(&restart(&log.disk).1), id(9, 1));

    damage(&log.disk, 7, Rot::FlippedBit);
    let before = contents(&log.disk);
    let error = Store::open(log.disk.clone(), &identity(), SMALL).unwrap_err();
    assert!(error.to_string().ends_with("Positions 7 to 9 are missing"), "{error}");
    assert!(contents(&log.disk) == before);
}

#[test]
fn a_metadata_file_survives_damage_to_one_copy_but_losing_both_is_an_error() {
    let mut log = log_up_to(3);
    log.store.record_start(None, Incarnation(1)).unwrap();
    for (path, count) in [("promised", 2), ("promised", 3), ("promised.copy", 4)] {
        log.disk.rot(path, 20, Rot::FlippedBit, 1);
        assert_eq!(restart(&log.disk).0.record_start(None, Incarnation(2)).unwrap().len(), count);
    }
    for path in ["promised", "promised.copy"] {
        log.disk.delete(path);
    }
    assert!(matches!(open(&log.disk), Err(OpenError::Promised)));
    let mut disk = log_up_to(3).disk;
    for path in ["identity", "identity.copy"] {
        disk.delete(path);
    }
    assert!(matches!(read_identity(&mut disk), Err(data::IdentityError::Missing)));
}

#[test]
fn recovery_ignores_a_batch_that_a_failed_sync_left_only_in_the_page_cache() {
    let mut log = log_up_to(3);
    log.disk.fail_sync_after(0);
    save(&mut log.store, vote(1, 1), 1, 4, &[entry(1, b"lost")]).unwrap_err();
    assert_eq!(last(&restart(&log.disk).1), id(3, 1));
}

#[test]
fn unsynced_entries_that_recovery_returns_survive_a_later_power_cut() {
    for last in 2..20 {
        let mut log = log_up_to(last);
        log.disk.hold_requests(true);
        save(&mut log.store, vote(1, 1), 1, last + 1, &[entry(1, b"unsynced")]).unwrap();
        let (_, found) = restart(&log.disk);
        log.disk.crash_losing_all();
        assert_eq!(restart(&log.disk).1, found);
    }
}

/// The process is killed while it saves a vote, and the power fails during the next start. A start
/// that finds one copy of the metadata file `promised` newer writes the other. If the newer one
/// were only in the page cache, one power cut could tear both.
#[test]
fn a_power_cut_during_recovery_from_a_kill_leaves_one_copy_of_the_vote_intact() {
    for (kill_at, cut_at) in (0..6).flat_map(|kill_at| (0..20).map(move |at| (kill_at, at))) {
        let mut log = log_up_to(3);
        log.disk.stop_after(kill_at);
        save(&mut log.store, vote(2, 2), 1, 4, &[]).unwrap_err();
        log.disk.kill();
        log.disk.stop_after(cut_at);
        let _ = Store::open(log.disk.clone(), &identity(), SMALL);
        log.disk.crash_tearing_at(12);
        assert_eq!(open(&log.disk).unwrap().1.entries, log.content.entries);
    }
}

#[test]
fn a_flipped_bit_in_any_recorded_batch_is_noticed_and_forgets_no_entry() {
    let mut log = log_up_to(20);
    log.store.record_reach().unwrap();
    for BatchSpan { path, offset, .. } in batches(&log.disk) {
        // The header, and the entry or padding after it.
        for at in effort::sample(0..96) {
            let disk = log.disk.fork();
            disk.flip(&path, offset + at, 1);
            let (mut store, recovered) = restart(&disk);
            let case = format!("{path}, byte {at} after {offset}");
            assert!(store.damage().is_some() || 64 <= at, "{case}");
            assert!(id(20, 1).rank() <= floor(&store).unwrap_or(last(&recovered)).rank(), "{case}");
            for (meta, entry) in recovered.entries.iter().zip(&log.content.entries) {
                assert_eq!(store.entry(meta.index).unwrap(), entry, "{case}");
            }
        }
    }
}

#[test]
fn no_segment_is_deleted_while_a_copy_of_the_metadata_file_still_names_it() {
    let mut log = log_up_to(7);
    take_snapshot(&mut log.store, id(7, 1));
    log.store.compact(Index(7)).unwrap();
    while log.store.segment_step().unwrap() {
        while log.store.needs_trim() {
            log.store.trim_slice().unwrap();
        }
        for path in ["promised", "promised.copy"] {
            let disk = log.disk.fork();
            disk.delete(path);
            assert_eq!(floor(&restart(&disk).0), None);
        }
    }
    assert_eq!(segments_in_use(&log.disk), ["log/0000000000000002.seg"]);
}

#[test]
fn losing_one_copy_of_the_metadata_file_loses_no_saved_entry() {
    for (index, path) in (2..20).flat_map(|index| [(index, "promised"), (index, "promised.copy")]) {
        let log = log_up_to(index);
        log.disk.delete(path);
        assert_eq!(last(&restart(&log.disk).1), id(index, 1));
    }
}

#[test]
fn a_torn_write_of_the_metadata_file_falls_back_to_its_previous_content() {
    let mut log = log_up_to(3);
    for index in 4..8 {
        log.store.record_step().unwrap();
        log.append(format!("<{index}>").as_bytes());
        let syncs = log.disk.syncs();
        scrub(&mut log.store);
        assert_eq!((log.store.damage(), log.disk.syncs()), (None, syncs), "a copy may lag");
    }
    log.disk.stop_after(1);
    log.store.record_step().unwrap_err();
    log.disk.crash_tearing_at(12);
    assert_eq!(data::Promised::read(&mut log.disk, &identity()).unwrap().last, id(6, 1));
}

#[test]
#[ignore = "full tier"]
fn the_scrub_finds_damage_in_every_file_and_a_snapshot_repairs_it() {
    for (rot, number) in Rot::ALL.iter().flat_map(|&rot| (0..8).map(move |number| (rot, number))) {
        let mut log = log_up_to(18);
        log.append(&[&[7; 600_000][..], b"<19>"].concat());
        log.append(b"<20>");
        take_snapshot(&mut log.store, id(2, 1));
        scrub(&mut log.store);
        assert_eq!(log.store.take_notices(), []);
        let files = [
            "identity",
            "identity.copy",
            "promised",
            "promised.copy",
            &data::snapshot_path(id(2, 1)),
        ]
        .map(|path| (path.to_owned(), 20));
        let (path, offset) = files
            .into_iter()
            .chain([3, 19, 20].map(|index| place(&log.disk, index)))
            .nth(number)
            .unwrap();
        let before = log.disk.content(&path);
        for seed in (0..).take_while(|_| log.disk.content(&path) == before) {
            log.disk.rot(&path, offset, rot, seed);
        }
        scrub(&mut log.store);
        assert!(
            log.store.damage().is_some_and(|damage| damage.starts_with(&path)),
            "{rot:?} in {path}: {:?}",
            log.store.damage()
        );

        log.store.advance_repairs().unwrap();
        while log.store.segment_step().unwrap() {}
        take_snapshot(&mut log.store, id(20, 1));
        log.store.compact(log.store.repair_index(Index(20))).unwrap();
        tidy(&mut log.store);
        assert_eq!(log.store.take_notices().last(), Some(&Notice::Repaired), "{rot:?} in {path}");
        let (mut store, recovered) = restart(&log.disk);
        assert_eq!(
            (last(&recovered), store.take_notices()),
            (id(20, 1), Vec::new()),
            "{rot:?} in {path}"
        );
    }
}

#[test]
fn reading_a_damaged_entry_fails_but_leaves_the_store_usable() {
    let mut log = log_up_to(9);
    log.store.evict(Index(9));
    damage(&log.disk, 4, Rot::UnreadableBlock);
    assert!(matches!(
        log.store.entries(Index(3), Index(9)),
        Err(StoreError::Corrupt { index: Index(4), .. })
    ));
    log.append(b"more");
    assert_eq!(log.store.repair_index(Index(5)), Index(4));
}

#[test]
fn nothing_is_saved_into_a_next_segment_that_was_deleted() {
    let mut log = log_up_to(9);
    log.store.prepare_slice().unwrap();
    let (current, _) = place(&log.disk, 9);
    for path in log.disk.files().iter().filter(|path| path.starts_with("log/") && current < **path)
    {
        log.disk.delete(path);
    }
    for _ in 0..40 {
        log.append(b"more");
    }
    assert_eq!(open(&log.disk).unwrap().1, log.content);
}

#[test]
fn a_snapshot_found_truncated_while_it_is_sent_is_marked_as_damaged() {
    let mut log = log_up_to(9);
    take_snapshot(&mut log.store, id(5, 1));
    log.disk.rot(&data::snapshot_path(id(5, 1)), 70, Rot::Truncated, 1);
    assert_eq!(log.store.read_snapshot(id(5, 1), 0, 1000, &mut Vec::new()).unwrap(), None);
    assert!(log.store.is_snapshot_damaged());
}

#[test]
fn the_encoding_of_the_metadata_file_promised_matches_its_pinned_bytes() {
    let mut log = log_up_to(3);
    log.save(vote(5, 2), 4, &[]);
    log.store.record_start(None, Incarnation(9)).unwrap();
    log.store.set_roster(Roster { is_sole_voter: true, bytes: vec![7] });
    for _ in 0..2 {
        log.store.record_step().unwrap();
    }
    let bytes = log.disk.content("promised").unwrap();
    let numbers: Vec<u64> =
        bytes.as_chunks().0.iter().take(19).map(|number| u64::from_le_bytes(*number)).collect();
    assert_eq!(
        (bytes.len(), numbers),
        (
            BLOCK_LEN,
            vec![
                556_857_202_609,
                5,
                5,
                2,
                1,
                1,
                65_536,
                107_193,
                40_960,
                3,
                1,
                0,
                0,
                2,
                1,
                1,
                9,
                7,
                0
            ]
        )
    );
}
