//! Tests of a running store: reading, sealing, switching segments, full disks and failures.

use std::borrow::Cow;
use std::io::ErrorKind;

use data::fake::{FakeDisk, FakeError};
use data::{
    Disk, InitError, Options, RealDisk, Request, SaveStatus, Store, StoreError, init, read_identity,
};
use raft::{EntryHeader, Index, Save, SaveId};

use crate::common::{
    BatchSpan, Content, Log, SMALL, batches, entry, first_entry, identity, new_disk, open,
    open_with, save, segments_in_use, start_save, vote,
};

/// The numbers of disk calls that a save may take: a write and a sync, or three more of each if it
/// begins a segment.
const SAVE_STEPS: [u64; 2] = [2, 8];

#[test]
fn one_save_is_one_batch_one_write_and_one_sync() {
    let mut log = Log::new();
    log.fill_segments(3);
    let steps = log.disk.steps();
    let batch_count = batches(&log.disk).len();
    log.save(vote(1, 1), 2, &[entry(1, b"a"), entry(1, b"b"), entry(1, b"c")]);
    assert_eq!((log.disk.steps(), batches(&log.disk).len()), (steps + 2, batch_count + 1));
}

#[test]
fn a_save_that_needs_a_new_segment_waits_without_reporting_a_full_disk() {
    let mut log = Log::new();
    let mut syncs = log.disk.syncs();
    let status = start_save(&mut log.store, vote(0, 0), 1, 2, &[entry(0, &vec![1; 70_000])]);
    assert_eq!(status.unwrap(), SaveStatus::Pending);
    while log.store.poll_saved().unwrap().is_none() {
        assert!(!log.store.no_space() && log.store.segment_step().unwrap());
        syncs += 1;
        assert_eq!(log.disk.syncs(), syncs);
    }
    assert_eq!(log.disk.syncs(), syncs + 1);
}

#[test]
fn after_each_save_the_log_asks_once_for_an_empty_batch_that_proves_the_sync() {
    let mut log = Log::new();
    assert!(log.store.needs_seal(), "of a new directory too");
    log.append(b"x");
    assert!(log.store.needs_seal());
    log.store.seal().expect("the disk is healthy");
    assert!(!log.store.needs_seal());
    log.save(vote(2, 3), log.content.last_index() + 1, &[]);
    assert!(log.store.needs_seal(), "a vote is a promise like any other");
    log.store.seal().expect("the disk is healthy");
    let (store, found) = open(&log.disk).expect("an undamaged log");
    assert!(!store.needs_seal(), "a seal is known again after a restart");
    assert_eq!(found, log.content);
}

#[test]
fn staged_entries_are_readable_and_hide_the_ones_they_replace() {
    let mut log = Log::new();
    log.save(vote(1, 1), 2, &[entry(1, b"a"), entry(1, b"b"), entry(1, b"c")]);
    log.store.stage(Index(3), &[&entry(2, b"B")]);
    assert_eq!(log.store.last_index(), Index(3));
    assert_eq!(log.store.entry(Index(2)).expect("it exists"), entry(1, b"a"));
    assert_eq!(log.store.entry(Index(3)).expect("it exists"), entry(2, b"B"));
    let log_bytes = log.store.log_bytes();
    assert_eq!(
        log_bytes,
        16 + log.content.entries.concat().len() as u64,
        "what is only staged does not count yet"
    );
    log.disk.crash_losing_all();
    assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content, "and does not last");
}

#[test]
fn unsaved_entries_stay_in_memory_with_any_cache_size() {
    let disk = new_disk();
    let (mut store, _) =
        open_with(&disk, Options { cache_bytes: 0, ..SMALL }).expect("a new log opens");
    let entries: Vec<Vec<u8>> = (0..50).map(|n| entry(1, &[n; 200])).collect();
    for (index, entry) in (2..).zip(&entries) {
        store.stage(Index(index), &[&entry[..]]);
    }
    let metas = (2..)
        .zip(&entries)
        .map(|(index, entry)| EntryHeader::decode(entry).expect("whole").meta(Index(index)))
        .collect();
    store
        .save(&Save {
            id: SaveId(1),
            hard_state: vote(1, 1),
            commit_index: Index(1),
            entries: metas,
        })
        .expect("it is healthy");
    for (index, entry) in (2..).zip(&entries) {
        assert_eq!(store.entry(Index(index)).expect("it exists"), entry, "from the disk now");
    }
}

#[test]
fn evicted_entries_come_from_the_disk_and_unsaved_ones_are_not_evicted() {
    let mut log = Log::new();
    log.fill_segments(3);
    let next = log.store.last_index().next();
    let unsaved = entry(1, b"unsaved");
    log.store.stage(next, &[&unsaved]);
    log.store.evict(next);
    assert!(matches!(log.store.entries(next, next), Ok(Cow::Borrowed(bytes)) if bytes == unsaved));
    assert!(matches!(log.store.entries(next.prev(), next), Ok(Cow::Owned(_))));
    assert_eq!(
        log.store.entries(Index(1), next).expect("they exist"),
        [log.content.entries.concat(), unsaved].concat()
    );
}

#[test]
fn a_replaced_entry_is_not_returned_from_the_read_ahead_buffer() {
    let disk = new_disk();
    let (mut store, _) =
        open_with(&disk, Options { cache_bytes: 0, ..SMALL }).expect("a new log opens");
    save(&mut store, vote(1, 1), 1, 2, &[entry(1, b"a"), entry(1, b"b"), entry(1, b"c")])
        .expect("it is healthy");
    assert_eq!(store.entry(Index(2)).expect("it exists"), entry(1, b"a"));
    save(&mut store, vote(2, 1), 1, 3, &[entry(2, b"B"), entry(2, b"C")]).expect("it is healthy");
    assert_eq!(store.entry(Index(3)).expect("it exists"), entry(2, b"B"));
    assert_eq!(store.entry(Index(4)).expect("it exists"), entry(2, b"C"));
}

#[test]
fn an_entry_damaged_on_disk_is_not_returned_by_a_running_node() {
    let disk = new_disk();
    let (mut store, _) =
        open_with(&disk, Options { cache_bytes: 0, ..SMALL }).expect("a new log opens");
    save(&mut store, vote(1, 1), 1, 2, &[entry(1, b"value")]).expect("it is healthy");
    let BatchSpan { path: segment, offset, .. } = batches(&disk).pop().expect("it exists");
    disk.flip(&segment, offset + 64 + 24 + 2, 4);
    match store.read(Index(1), Index(2), &mut Vec::new()) {
        Err(StoreError::Corrupt { segment: found, offset: at, index: Index(2) }) => {
            assert_eq!((found.to_string(), at), (segment, offset + 64));
        }
        other => panic!("{other:?}"),
    }
    assert!(store.damage().is_some());
}

#[test]
fn saves_after_the_first_segment_never_wait_for_the_next_file_to_be_zero_filled() {
    let disk = new_disk();
    let (mut store, found) = open_with(&disk, Options { max_log_bytes: Some(8 << 20), ..SMALL })
        .expect("a new log opens");
    for (turn, index) in (found.last_index() + 1..).take(1500).enumerate() {
        let steps = disk.steps();
        save(&mut store, vote(1, 1), 1, index, &[entry(1, &[1; 5000])]).expect("it is healthy");
        assert!(
            turn < 20 || SAVE_STEPS.contains(&(disk.steps() - steps)),
            "turn {turn}: a save of {} steps",
            disk.steps() - steps
        );
        if store.needs_prepare() {
            let steps = disk.steps();
            store.prepare_slice().expect("it is healthy");
            assert!(disk.steps() - steps <= 5, "256 KiB in writes of 64 KiB, and a sync");
        }
    }
    assert!(4 <= segments_in_use(&disk).len());
}

#[test]
fn saves_of_large_batches_never_wait_for_the_next_segment_to_be_zero_filled() {
    let disk = new_disk();
    let (mut store, found) = open_with(&disk, Options { max_log_bytes: Some(64 << 20), ..SMALL })
        .expect("a new log opens");
    let large = entry(1, &vec![1; 1 << 20]);
    let writes = {
        let mut writes = Vec::new();
        for index in (found.last_index() + 1..).take(100) {
            let steps = disk.steps();
            save(&mut store, vote(1, 1), 1, index, std::slice::from_ref(&large))
                .expect("it is healthy");
            writes.push(disk.steps() - steps);
            if store.needs_prepare() {
                store.prepare_slice().expect("it is healthy");
            }
        }
        writes
    };
    // The first segments are shorter than one batch: there is nothing to be ahead of.
    assert!(writes[30..].iter().all(|steps| SAVE_STEPS.contains(steps)), "{writes:?}");
}

#[test]
fn a_full_disk_is_detected_while_the_current_segment_still_accepts_saves() {
    let mut log = Log::new();
    log.disk.set_space(Some(log.disk.used() + (70 << 10)));
    while log.store.needs_prepare() && !log.store.no_space() {
        log.store.prepare_slice().expect("a full disk is no failure");
    }
    assert!(!log.store.no_space(), "64 KiB were free");
    while segments_in_use(&log.disk).len() < 2 {
        log.append(&[1; 900]);
    }
    assert!(!log.store.no_space());
    log.store.prepare_slice().expect("a full disk is no failure");
    assert!(log.store.no_space());
    log.append(b"still taken");
    log.disk.set_space(None);
    log.store.prepare_slice().expect("it is healthy");
    assert!(!log.store.no_space(), "space was freed");
}

#[test]
fn a_restart_on_a_full_disk_keeps_the_space_of_the_next_segment() {
    let mut log = Log::new();
    log.store.prepare_slice().expect("it is healthy");
    log.disk.kill();
    log.disk.set_space(Some(0));
    log.store = open(&log.disk).expect("an undamaged log").0;
    log.fill_segments(2);
}

/// Appends until a save waits for disk space. Returns the log and the entry of that save.
fn full() -> (Log, Vec<u8>) {
    let mut log = Log::new();
    log.disk.set_space(Some(log.disk.used() + (74 << 10)));
    let entry = entry(1, &[1; 900]);
    loop {
        let index = log.content.last_index() + 1;
        assert!(index < 1000, "74 KiB never got full");
        match save(&mut log.store, vote(1, 1), 1, index, std::slice::from_ref(&entry))
            .expect("a full disk is no failure")
        {
            SaveStatus::Synced => {
                log.content = log.content.after(vote(1, 1), 1, index, std::slice::from_ref(&entry))
            }
            SaveStatus::Pending => return (log, entry),
        }
    }
}

/// Takes steps towards the next segment for as long as they make progress, as the event loop does.
fn prepare(store: &mut Store) {
    while store.segment_step().expect("a full disk is no failure") {}
}

#[test]
fn a_save_on_a_full_disk_waits_until_there_is_space() {
    let (mut log, entry) = full();
    let index = log.content.last_index() + 1;
    prepare(&mut log.store);
    assert_eq!(log.store.poll_saved().expect("it is healthy"), None);
    assert!(log.store.no_space() && !log.store.can_resume_save() && !log.store.needs_seal());
    assert_eq!(log.store.entry(Index(index)).expect("it is staged"), entry);
    assert_eq!(log.store.entry(Index(index - 1)).expect("it exists"), entry, "reads go on");

    log.disk.set_space(None);
    prepare(&mut log.store);
    assert!(log.store.can_resume_save());
    assert_eq!(log.store.poll_saved().expect("it is healthy"), Some(SaveId(1)));
    assert!(!log.store.no_space() && !log.store.can_resume_save());
    log.content = log.content.after(vote(1, 1), 1, index, &[entry]);
    log.append(b"and on");
    log.store.seal().expect("the disk is healthy");
    assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content);
}

#[test]
fn a_save_that_waits_for_space_is_not_reported_as_saved_and_a_crash_drops_it() {
    let (mut log, _) = full();
    prepare(&mut log.store);
    log.disk.crash_losing_all();
    let (mut store, found) = open(&log.disk).expect("the log is whole, on a full disk too");
    assert_eq!(found, log.content);
    assert!(store.read(Index(2), Index(found.last_index()), &mut Vec::new()).is_ok());
}

#[test]
fn entries_staged_while_a_save_waits_for_space_belong_to_the_next_save() {
    let (mut log, waits) = full();
    let index = log.content.last_index() + 1;
    let other = entry(2, b"of another leader");
    log.store.stage(Index(index), &[&other[..]]);
    assert_eq!(log.store.entry(Index(index)).expect("it is staged"), other);
    log.disk.set_space(None);
    prepare(&mut log.store);
    assert_eq!(log.store.poll_saved().expect("it is healthy"), Some(SaveId(1)));
    assert_eq!(log.store.entry(Index(index)).expect("it is staged"), other, "not saved yet");
    log.content = log.content.after(vote(1, 1), 1, index, &[waits]);
    assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content);
    log.save(vote(2, 2), index, std::slice::from_ref(&other));
    assert_eq!(log.store.entry(Index(index)).expect("it is saved"), other);
    assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content);
}

#[test]
fn a_batch_longer_than_the_next_segment_waits_for_space_like_any_other() {
    let mut log = Log::new();
    log.disk.set_space(Some(96 << 10));
    let large = entry(1, &[7; 100_000]);
    let status = save(&mut log.store, vote(1, 1), 1, 2, std::slice::from_ref(&large))
        .expect("a full disk is no failure");
    assert_eq!(status, SaveStatus::Pending);
    prepare(&mut log.store);
    assert!(!log.store.can_resume_save());
    log.disk.set_space(None);
    prepare(&mut log.store);
    assert_eq!(log.store.poll_saved().expect("it is healthy"), Some(SaveId(1)));
    log.content = log.content.after(vote(1, 1), 1, 2, &[large]);
    log.append(b"and on");
    assert_eq!(open(&log.disk).expect("an undamaged log").1, log.content);
}

#[test]
fn a_failed_sync_is_reported_once_and_nothing_is_retried() {
    let mut log = Log::new();
    // This entry is too long for the cache, so reading it below would need the disk.
    log.append(&[7; 2 * SMALL.cache_bytes]);
    log.disk.fail_sync_after(0);
    let first = save(&mut log.store, vote(1, 1), 1, 3, &[entry(1, b"x")]);
    assert!(
        matches!(
            &first,
            Err(StoreError::Io { file, what: "write or sync", .. })
                if *file == log.last_batch().path
        ),
        "{first:?}"
    );
    let steps = log.disk.steps();
    assert!(matches!(
        save(&mut log.store, vote(1, 1), 1, 3, &[entry(1, b"x")]),
        Err(StoreError::Poisoned)
    ));
    assert!(matches!(log.store.seal(), Err(StoreError::Poisoned)));
    assert!(matches!(log.store.prepare_slice(), Err(StoreError::Poisoned)));
    assert!(matches!(log.store.poll_saved(), Err(StoreError::Poisoned)));
    let read = log.store.read(Index(2), Index(2), &mut Vec::new());
    assert!(matches!(read, Err(StoreError::Poisoned)), "{read:?}");
    assert_eq!(log.disk.steps(), steps, "the disk was touched again");
}

#[test]
fn a_pending_save_is_reported_once_its_sync_has_finished() {
    let mut log = Log::new();
    log.fill_segments(3);
    log.disk.hold_requests(true);
    let save = |id| Save {
        id: SaveId(id),
        hard_state: vote(1, 1),
        commit_index: Index(1),
        entries: Vec::new(),
    };
    assert_eq!(log.store.save(&save(7)).expect("it is healthy"), SaveStatus::Pending);
    assert_eq!(log.store.poll_saved().expect("it is healthy"), None);
    log.disk.finish_request();
    assert_eq!(log.store.poll_saved().expect("it is healthy"), Some(SaveId(7)));
    assert_eq!(log.store.poll_saved().expect("it is healthy"), None);
    assert_eq!(log.store.save(&save(8)).expect("it is healthy"), SaveStatus::Pending);
    log.disk.fail_sync_after(0);
    log.disk.finish_request();
    assert!(matches!(log.store.poll_saved(), Err(StoreError::Io { what: "write or sync", .. })));
    assert!(matches!(log.store.poll_saved(), Err(StoreError::Poisoned)));
}

#[test]
fn a_pending_sync_on_the_fake_disk_reports_the_injected_error() {
    type Fault = fn(&FakeDisk);
    let faults: [(Fault, Option<FakeError>); 3] = [
        (|disk| disk.fail_sync_after(0), Some(FakeError::Sync)),
        (|disk| disk.stop_after(0), Some(FakeError::Stopped)),
        (|disk| disk.full_after(0), None),
    ];
    for (fault, ended_by) in faults {
        let mut disk = FakeDisk::new();
        let file = disk.create("file").expect("it is healthy");
        disk.hold_requests(true);
        file.start(Request::Sync);
        assert!(disk.poll().is_none());
        fault(&disk);
        disk.finish_request();
        let error = disk.wait().result.expect_err("it was told to fail");
        assert_eq!(FakeError::of(&error), ended_by, "{error}");
        assert_eq!(error.kind() == ErrorKind::StorageFull, ended_by.is_none(), "{error}");
    }
}

#[test]
fn init_never_touches_a_log_that_lost_its_identity() {
    let mut log = Log::new();
    log.append(b"precious");
    log.disk.delete("identity");
    let before: Vec<_> = log.disk.files().iter().map(|path| log.disk.content(path)).collect();
    let again = init(&mut log.disk.clone(), &identity(), &first_entry());
    assert!(
        matches!(again, Err(InitError::LogWithoutIdentity { segment }) if segment.0 == 1),
        "{again:?}"
    );
    assert_eq!(
        log.disk.files().iter().map(|path| log.disk.content(path)).collect::<Vec<_>>(),
        before
    );
}

#[test]
fn a_fake_disk_starts_empty_and_can_lose_all_unsynced_writes() {
    let mut disk = FakeDisk::new();
    init(&mut disk, &identity(), &first_entry()).expect("it is healthy");
    let forgetful = FakeDisk::new();
    forgetful.crash_losing_all();
    assert!(forgetful.files().is_empty());
    let (mut store, _) = open(&disk).expect("a new log opens");
    disk.hold_requests(true);
    save(&mut store, vote(1, 1), 1, 2, &[entry(1, b"x")]).expect("it is written");
    disk.crash_losing_all();
    disk.hold_requests(false);
    assert_eq!(open(&disk).expect("an undamaged log").1, Content::new());
}

#[test]
fn the_log_works_on_a_real_disk() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let dir = root.path().join("not/there/yet");
    let mut disk = RealDisk::create(&dir).expect("it can be made");
    assert!(read_identity(&mut disk).expect("no file is no error").is_none());
    init(&mut disk, &identity(), &first_entry()).expect("it is healthy");
    assert!(matches!(
        init(&mut disk, &identity(), &first_entry()),
        Err(InitError::AlreadyInitialised)
    ));
    let reopen = || {
        Store::open(RealDisk::open(&dir).expect("it exists"), &identity(), SMALL)
            .expect("an undamaged log")
    };

    let (mut store, _) = reopen();
    for index in 2..200 {
        let entry = entry(1, &vec![0x5a; 700]);
        let saved = save(&mut store, vote(1, 1), index - 1, index, &[entry]);
        assert_eq!(saved.expect("it is healthy"), SaveStatus::Synced);
        if store.needs_prepare() {
            store.prepare_slice().expect("it is healthy");
        }
    }
    store.seal().expect("it is healthy");
    drop(store);

    let (mut store, recovered) = reopen();
    assert_eq!(
        (recovered.entries.len(), recovered.commit_index, recovered.last_time_ms),
        (199, Index(198), 1000)
    );
    assert!(!store.needs_seal());
    let mut bytes = Vec::new();
    store.read(Index(2), Index(199), &mut bytes).expect("they exist");
    assert_eq!(bytes, entry(1, &vec![0x5a; 700]).repeat(198));

    let mut batches = 0;
    let mut read_only = RealDisk::open_read_only(&dir).expect("it exists");
    data::inspect(&mut read_only, &mut |record| match record {
        data::Record::Batch { intact, .. } => batches += i32::from(intact),
        data::Record::Bad { segment, offset, what } => panic!("{segment} {offset}: {what}"),
        _ => {}
    })
    .expect("it can be listed");
    assert_eq!(batches, 1 + 198 + 1 + 29, "each segment begins with an empty one");
}

#[test]
fn a_fake_disk_can_keep_names_without_content_and_can_be_full() {
    let mut disk = FakeDisk::new();
    let file = disk.create("new").expect("it is healthy");
    file.write_at(0, b"bytes").expect("it is healthy");
    disk.rename("new", "named").expect("it is healthy");
    let lost = disk.fork();
    lost.crash_losing_all();
    assert!(lost.files().is_empty());
    disk.crash_keeping_names();
    assert_eq!((disk.files(), disk.content("named")), (vec!["named".to_owned()], Some(Vec::new())));

    let file = disk.open("named").expect("it exists");
    disk.full_after(1);
    file.write_at(0, b"one").expect("not yet");
    let full = file.write_at(3, b"two").map_err(|error| error.kind());
    assert_eq!(full, Err(std::io::ErrorKind::StorageFull));
    file.write_at(3, b"three").expect("not any more");
    assert_eq!((disk.content("named"), disk.used()), (Some(b"onethree".to_vec()), 8));
    // A deleted file takes no space, and no crash brings it back once the directory is synced.
    file.sync().expect("it is healthy");
    disk.sync_dir("").expect("it is healthy");
    disk.remove("named").expect("it is healthy");
    assert_eq!(disk.used(), 0);
    let back = disk.fork();
    back.crash_losing_all();
    assert_eq!(back.content("named"), Some(b"onethree".to_vec()), "the removal was not synced");
    disk.sync_dir("").expect("it is healthy");
    disk.crash_losing_all();
    assert!(disk.files().is_empty());
}

#[test]
fn huge_batches_share_a_longer_segment_if_the_disk_has_plenty_of_space() {
    for (space, added_count) in [(None, 1), (Some(100 << 20), 3)] {
        let disk = new_disk();
        disk.set_space(space);
        let options = Options { max_log_bytes: Some(16 << 20), ..Options::default() };
        let (mut store, _) = open_with(&disk, options).unwrap();
        let before = disk.files().len();
        let entries = vec![entry(1, &vec![7; 1 << 20]); 5];
        for first in [2, 7, 12] {
            assert_eq!(
                save(&mut store, vote(1, 0), 1, first, &entries).unwrap(),
                SaveStatus::Synced
            );
        }
        assert_eq!(disk.files().len() - before, added_count);
        assert_eq!(open_with(&disk, options).unwrap().1.last_index(), 16);
    }
}
