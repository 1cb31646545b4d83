//! Tests of taking, sending, receiving and installing snapshots, and of compacting the log after
//! them.

use std::sync::LazyLock;

use data::fake::FakeDisk;
use data::limits::SNAPSHOT_SYNC_LEN;
use data::{
    RealDisk, Record, SaveStatus, SnapshotDecoder, SnapshotInfo, SnapshotMeta, Store, Unfinished,
    snapshot_path,
};
use raft::{EntryId, HardState, Index, Term};

use crate::common::{
    BatchSpan, Log, ReadSnapshot, SMALL, entry, identity, open, refused, save, segments_in_use,
    vote,
};

pub(crate) fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// Returns `len` bytes of a pattern with a long period, so that a misplaced piece is noticed.
pub(crate) fn content(len: usize) -> Vec<u8> {
    const PERIOD_LEN: usize = 251 * 256;
    static PERIOD: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..PERIOD_LEN).map(|at| (at * 31 + at / 251).to_le_bytes()[0]).collect());
    [&PERIOD.repeat(len / PERIOD_LEN), &PERIOD[..len % PERIOD_LEN]].concat()
}

/// Takes a snapshot of `content` that ends with `last`.
pub(crate) fn take(store: &mut Store, last: EntryId, content: &[u8]) -> SnapshotInfo {
    store.begin_snapshot(SnapshotMeta { last, time_ms: last.index.0 * 10 });
    for slice in content.chunks(100_000) {
        store.write_snapshot(slice);
    }
    store.finish_snapshot().expect("the disk is healthy").expect("enough space")
}

/// Returns all content of the newest snapshot.
pub(crate) fn loaded(store: &mut Store) -> Vec<u8> {
    let Some(SnapshotInfo { meta, .. }) = store.snapshot() else { return Vec::new() };
    let mut file = Vec::new();
    store.read_snapshot(meta.last, 0, usize::MAX, &mut file).expect("the disk is healthy");
    let mut decoder = SnapshotDecoder::new(identity().cluster_id);
    assert_eq!(decoder.push(&file).and_then(|()| decoder.end()), Ok(meta));
    decoder.take_content()
}

/// Sends the newest snapshot of one node to another, in pieces of `piece_len`, verified on the way.
pub(crate) fn transfer(from: &mut Store, to: &mut Store, piece_len: usize) -> SnapshotInfo {
    let last = from.snapshot().expect("there is one").meta.last;
    to.begin_incoming(last).expect("the disk is healthy");
    let mut decoder = SnapshotDecoder::new(identity().cluster_id);
    while let Some((_, offset)) = to.incoming_len() {
        let mut piece = Vec::new();
        let len = from
            .read_snapshot(last, offset, piece_len, &mut piece)
            .expect("the disk is healthy")
            .expect("it exists");
        if offset == len {
            break;
        }
        decoder.push(&piece).expect("undamaged data");
        to.write_incoming(&piece);
    }
    assert_eq!(decoder.end().map(|meta| meta.last), Ok(last));
    to.finish_incoming().expect("the disk is healthy").expect("enough space")
}

#[test]
fn a_restart_finds_the_snapshot_and_the_log_after_it() {
    let mut log = Log::new();
    for _ in 0..9 {
        log.append(b"value");
    }
    let content = content(200_000);
    let info = take(&mut log.store, id(7, 1), &content);
    assert_eq!(log.store.snapshot(), Some(info));
    assert_eq!(loaded(&mut log.store), content);
    let entry_len = entry(1, b"value").len() as u64;
    assert_eq!((log.store.log_entries(), log.store.log_bytes()), (3, 16 + 3 * entry_len));

    log.disk.crash_losing_all();
    let (mut store, recovered) =
        Store::open(log.disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!(
        (recovered.snapshot, recovered.base, recovered.entries.len()),
        (Some(info), id(0, 0), 10)
    );
    assert_eq!(recovered.commit_index, Index(7), "a snapshot holds only what is committed");
    assert_eq!(loaded(&mut store), content);
    assert_eq!((store.log_entries(), store.log_bytes()), (3, 16 + 3 * entry_len));
}

#[test]
fn a_received_snapshot_replaces_a_log_that_ends_before_it() {
    let mut leader = Log::new();
    for _ in 0..40 {
        leader.append(&[7; 900]);
    }
    let info = take(&mut leader.store, id(30, 1), &content(150_000));
    let mut follower = Log::new();
    follower.save(vote(0, 3), 2, &(2..=20).map(|_| entry(0, &[8; 900])).collect::<Vec<_>>());
    for _ in 0..4 {
        follower.save(vote(0, 3), 21, &[entry(0, &vec![8; 48_000])]);
    }
    let disk = follower.disk;
    let mut store = follower.store;
    assert_eq!(segments_in_use(&disk).len(), 5);
    assert_eq!(transfer(&mut leader.store, &mut store, 4096), info);
    assert!(!store.holds(id(30, 1)));
    store.install(raft::SaveId(1), id(30, 1), vote(3, 2)).expect("the disk is healthy");
    assert_eq!(
        (store.first_index(), store.last_index(), store.log_bytes()),
        (Index(31), Index(30), 16)
    );
    while store.needs_trim() {
        store.trim_slice().expect("the disk is healthy");
    }
    save(&mut store, vote(3, 2), 30, 31, &[entry(3, b"next")]).expect("the disk is healthy");

    disk.crash_losing_all();
    assert_eq!(segments_in_use(&disk).len(), 1, "the current one");
    let (mut store, recovered) =
        Store::open(disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!(
        (recovered.snapshot, recovered.base, recovered.hard_state),
        (Some(info), id(30, 1), vote(3, 2))
    );
    assert_eq!(recovered.entries.iter().map(|meta| meta.id()).collect::<Vec<_>>(), [id(31, 3)]);
    assert_eq!(loaded(&mut store), content(150_000));
}

#[test]
fn an_interrupted_installation_is_finished_at_the_next_start() {
    let mut leader = Log::new();
    for _ in 0..40 {
        leader.append(&[7; 900]);
    }
    let info = take(&mut leader.store, id(30, 1), b"state");
    // The follower holds an entry 30, but of another term, so its log has diverged.
    let mut follower = Log::new();
    follower.save(vote(0, 3), 2, &(2..=35).map(|_| entry(0, b"lost")).collect::<Vec<_>>());
    transfer(&mut leader.store, &mut follower.store, 50);
    assert!(!follower.store.holds(id(30, 1)));
    follower.disk.crash_losing_all();
    for _ in 0..2 {
        let (mut store, recovered) =
            Store::open(follower.disk.clone(), &identity(), SMALL).expect("undamaged data");
        assert_eq!(
            (recovered.snapshot, recovered.base, recovered.entries.len()),
            (Some(info), id(30, 1), 0)
        );
        assert_eq!(recovered.hard_state, vote(1, 0), "the term rose, so the vote is over");
        assert_eq!((recovered.commit_index, recovered.last_time_ms), (Index(30), 300));
        assert_eq!(loaded(&mut store), b"state");
        follower.disk.crash_losing_all();
    }
}

#[test]
fn a_log_without_the_snapshot_that_it_continues_is_refused() {
    let mut log = Log::of_sole_voter();
    log.fill_segments(4);
    let last = log.content.last_index() - 1;
    take(&mut log.store, id(last, 1), b"state");
    log.store.compact(Index(last)).expect("the disk is healthy");
    while log.store.needs_trim() {
        log.store.trim_slice().expect("the disk is healthy");
    }
    log.disk.delete(&snapshot_path(id(last, 1)));
    let message = refused(&log.disk);
    assert!(message.contains("there is no snapshot; what was before is missing"), "{message}");
}

#[test]
fn no_segment_is_deleted_while_only_an_unsynced_batch_would_remain() {
    let mut log = Log::new();
    log.fill_segments(3);
    let last = log.content.last_index();
    take(&mut log.store, id(last, 1), b"state");
    log.store.compact(Index(last)).expect("the disk is healthy");
    // The first batch of a new segment is on its way, and it holds all there is above the base.
    log.disk.hold_requests(true);
    save(&mut log.store, vote(1, 1), last, last + 1, &[entry(1, &vec![1; 60_000])])
        .expect("it is written");
    assert_eq!(segments_in_use(&log.disk).len(), 4);
    assert!(!log.store.needs_trim());
    log.disk.hold_requests(false);
    log.disk.finish_request();
    log.store.poll_saved().expect("the disk is healthy");
    while log.store.needs_trim() {
        log.store.trim_slice().expect("the disk is healthy");
    }
    assert_eq!(segments_in_use(&log.disk).len(), 1);
    log.disk.crash_losing_all();
    let (_, recovered) = Store::open(log.disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!((recovered.base, recovered.entries.len()), (id(last, 1), 1));
}

#[test]
fn a_snapshot_is_not_deleted_while_it_is_pinned_for_sending() {
    let mut log = Log::new();
    for _ in 0..9 {
        log.append(b"value");
    }
    let first = take(&mut log.store, id(3, 1), &content(100_000));
    log.store.pin_snapshots([id(3, 1)]);
    take(&mut log.store, id(5, 1), b"later");
    take(&mut log.store, id(7, 1), b"later still");
    let trim = |store: &mut Store| {
        while store.needs_trim() {
            store.trim_slice().expect("the disk is healthy");
        }
    };
    trim(&mut log.store);
    let complete = |disk: &FakeDisk| {
        disk.files().into_iter().filter(|path| path.starts_with("snapshot/")).collect::<Vec<_>>()
    };
    assert_eq!(complete(&log.disk), [snapshot_path(id(3, 1)), snapshot_path(id(7, 1))]);
    let mut bytes = Vec::new();
    let mut read = 0;
    while read < first.len {
        let len = log
            .store
            .read_snapshot(id(3, 1), read, 30_000, &mut bytes)
            .expect("the disk is healthy");
        assert_eq!(len, Some(first.len));
        read = bytes.len() as u64;
    }
    assert_eq!(bytes, log.disk.content(&snapshot_path(id(3, 1))).expect("it exists"));
    // Beyond its end there is nothing.
    assert_eq!(
        log.store.read_snapshot(id(3, 1), read, 10, &mut bytes).expect("the disk is healthy"),
        Some(first.len)
    );
    assert_eq!(bytes.len() as u64, first.len);
    log.store.pin_snapshots([]);
    trim(&mut log.store);
    assert_eq!(complete(&log.disk), [snapshot_path(id(7, 1))]);
    assert_eq!(
        log.store.read_snapshot(id(3, 1), 0, 10, &mut bytes).expect("the disk is healthy"),
        None
    );
    assert_eq!(
        log.store.read_snapshot(id(6, 1), 0, 10, &mut bytes).expect("the disk is healthy"),
        None,
        "there never was one"
    );
}

#[test]
fn a_snapshot_file_with_one_chunk_adds_72_bytes_to_its_content() {
    // Header and one chunk: what is left for the content of the 500 bytes is 428.
    let mut log = Log::new();
    log.append(b"value");
    let info = take(&mut log.store, id(2, 1), &[1; 428]);
    assert_eq!(info.len, 500);
    assert_eq!(log.disk.content(&snapshot_path(id(2, 1))).map(|bytes| bytes.len()), Some(500));
}

#[test]
fn a_received_snapshot_is_refused_if_it_is_not_the_announced_one_or_not_newer() {
    let mut leader = Log::new();
    for _ in 0..9 {
        leader.append(b"value");
    }
    take(&mut leader.store, id(7, 1), b"state");
    let mut bytes = Vec::new();
    leader.store.read_snapshot(id(7, 1), 0, 1000, &mut bytes).expect("the disk is healthy");
    let mut follower = Log::new();
    let receive = |store: &mut Store, last, bytes: &[u8]| {
        store.begin_incoming(last).expect("the disk is healthy");
        store.write_incoming(bytes);
        store.finish_incoming().expect("it is no failure")
    };
    for (last, bytes) in [
        (id(8, 1), &bytes[..]),
        (id(7, 2), &bytes),
        (id(7, 1), &bytes[..63]),
        (id(7, 1), &[9; 100]),
        (id(7, 1), b""),
    ] {
        assert_eq!(
            receive(&mut follower.store, last, bytes),
            None,
            "{last} of {} bytes",
            bytes.len()
        );
        assert_eq!((follower.store.snapshot(), follower.store.snapshot_no_space()), (None, false));
    }
    let info = receive(&mut follower.store, id(7, 1), &bytes);
    assert_eq!(info, leader.store.snapshot());
    assert_eq!(receive(&mut follower.store, id(7, 1), &bytes), None, "it is there already");
    assert_eq!(follower.store.snapshot(), info);
    assert_eq!(
        follower.disk.files().iter().filter(|path| path.starts_with("snapshot/")).count(),
        1
    );
}

#[test]
fn a_partly_received_snapshot_can_be_restarted_or_aborted() {
    let mut follower = Log::new();
    follower.store.begin_incoming(id(7, 1)).expect("the disk is healthy");
    follower.store.write_incoming(b"bytes");
    assert_eq!(follower.store.incoming_len(), Some((id(7, 1), 5)));
    follower.store.begin_incoming(id(9, 2)).expect("the disk is healthy");
    assert_eq!(follower.store.incoming_len(), Some((id(9, 2), 0)));
    follower.store.write_incoming(&content(4096));
    follower.store.snapshot_step(Unfinished::Incoming).expect("the disk is healthy");
    assert_eq!(follower.disk.content("snapshot/incoming.tmp"), Some(content(4096)));
    follower.store.abort_snapshot(Unfinished::Incoming).expect("the disk is healthy");
    assert_eq!(
        (follower.store.incoming_len(), follower.disk.content("snapshot/incoming.tmp")),
        (None, None)
    );
    follower.store.write_incoming(b"late");
    assert_eq!(follower.store.finish_incoming().expect("there is nothing to finish"), None);
}

/// Deletes the first segment, so that the log needs a snapshot up to `last`.
fn drop_first_segment(log: &mut Log, last: EntryId) {
    assert_eq!(log.content.last_index(), last.index.0);
    log.append(&vec![1; 60_000]);
    log.disk.delete(crate::common::FIRST_SEGMENT);
}

#[test]
fn a_flipped_bit_or_a_cut_anywhere_in_the_newest_snapshot_is_refused_with_file_and_offset() {
    let mut log = Log::of_sole_voter();
    log.append(b"value");
    let info = take(&mut log.store, id(2, 1), &content(70_000));
    let path = snapshot_path(id(2, 1));
    let whole = log.disk.content(&path).expect("it exists");
    let chunk = 64 + 8 + (64 << 10);
    drop_first_segment(&mut log, id(2, 1));
    for at in
        (0..whole.len()).step_by(997).chain([8, 63, 64, 67, 68, chunk, chunk + 8, whole.len() - 1])
    {
        let disk = log.disk.fork();
        disk.flip(&path, at as u64, 0x20);
        let damage = refused(&disk);
        let start = [0, 64, chunk][usize::from(64 <= at) + usize::from(chunk <= at)] as u64;
        let offset = if damage.contains("cut off") { info.len } else { start };
        assert!(damage.starts_with(&path), "byte {at}: {damage}");
        assert!(damage.ends_with(&format!(" at offset {offset}")), "byte {at}: {damage}");
        let verified = data::verify(&mut disk.clone(), &identity()).expect_err("damage passed");
        assert!(verified.to_string().starts_with(&damage), "byte {at}: {verified}");
    }
    for len in [0, 1, 63, 64, 71, 72, 5000, chunk, chunk + 8, whole.len() - 1] {
        let disk = log.disk.fork();
        disk.set_content(&path, &whole[..len]);
        assert_eq!(refused(&disk), format!("{path}: the snapshot is cut off at offset {len}"));
    }
    let disk = log.disk.fork();
    disk.set_content(&path, &[&whole[..], b"x"].concat());
    assert_eq!(
        refused(&disk),
        format!("{path}: bytes after the end of the snapshot at offset {}", info.len)
    );
    // Under another's name.
    let disk = log.disk.fork();
    disk.delete(&path);
    disk.set_content(&snapshot_path(id(2, 2)), &whole);
    let message = refused(&disk);
    assert_eq!(
        message,
        format!("{}: a snapshot that ends with i2/t1 at offset 0", snapshot_path(id(2, 2)))
    );
    // Of another cluster.
    let mut other = Vec::new();
    data::SnapshotEncoder::new(raft::ClusterId(7), info.meta).finish(&mut other);
    log.disk.set_content(&path, &other);
    let message = refused(&log.disk);
    assert!(message.starts_with(&format!("{path}: a snapshot of another cluster, ")), "{message}");
}

#[test]
fn inspect_shows_snapshots_and_what_will_be_removed() {
    let mut log = Log::new();
    log.append(b"value");
    take(&mut log.store, id(1, 0), b"old");
    take(&mut log.store, id(2, 1), &content(70_000));
    log.store.begin_snapshot(SnapshotMeta { last: id(2, 1), time_ms: 20 });
    log.store.write_snapshot(&content(70_000));
    log.store.snapshot_step(Unfinished::Own).expect("the disk is healthy");
    let show = |disk: &FakeDisk| {
        let mut lines = Vec::new();
        let mut content = Vec::new();
        data::inspect(&mut disk.clone(), &mut |record| match record {
            Record::Snapshot { file, file_len, state } => {
                lines.push(format!("{file} {file_len} {state:?}"))
            }
            Record::SnapshotContent(piece) => content.extend_from_slice(piece),
            Record::BadSnapshot(error) => lines.push(error.to_string()),
            _ => {}
        })
        .expect("the directory can be listed");
        (lines, content)
    };
    let newest = SnapshotMeta { last: id(2, 1), time_ms: 20 };
    let expected = [
        "snapshot/0000000000000001-0000000000000000.snap 75 Leftover".to_owned(),
        format!("snapshot/0000000000000002-0000000000000001.snap 70080 Newest({newest:?})"),
        "snapshot/0000000000000002-0000000000000001.snap.tmp 65536 Leftover".to_owned(),
    ];
    assert_eq!(show(&log.disk), (expected.to_vec(), content(70_000)));
    log.disk.flip(&snapshot_path(id(2, 1)), 66_000, 1);
    let (lines, shown) = show(&log.disk);
    assert_eq!(lines[1], expected[1], "its header is good");
    assert_eq!(
        lines[2],
        "snapshot/0000000000000002-0000000000000001.snap: bad snapshot chunk at offset 65608"
    );
    assert!(shown.is_empty(), "its first chunk ends in the same piece as the damage");
}

#[test]
fn space_freed_by_compaction_lets_a_waiting_save_continue() {
    let mut log = Log::new();
    log.fill_segments(4);
    let last = log.content.last_index();
    take(&mut log.store, id(last, 1), b"state");
    log.disk.set_space(Some(log.disk.used()));
    // Longer than what is left of the segment; the next one is not made yet.
    let entries = [entry(1, &vec![1; 60_000])];
    assert_eq!(
        save(&mut log.store, vote(1, 1), last, last + 1, &entries).expect("it is no failure"),
        SaveStatus::Pending
    );
    assert!(log.store.no_space() && !log.store.can_resume_save());
    log.store.prepare_slice().expect("it is no failure");
    assert!(!log.store.can_resume_save(), "nothing was freed");
    log.store.compact(Index(last)).expect("the disk is healthy");
    assert!(log.store.needs_trim(), "what waits is not begun, and the last batch is synced");
    while log.store.needs_trim() {
        log.store.trim_slice().expect("the disk is healthy");
    }
    while log.store.segment_step().expect("enough space") {}
    assert!(log.store.poll_saved().expect("enough space").is_some());
    assert!(!log.store.no_space());
    log.disk.crash_losing_all();
    let (_, recovered) = Store::open(log.disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!(recovered.entries.last().map(|meta| meta.id()), Some(id(last + 1, 1)));
}

#[test]
fn a_received_snapshot_is_aborted_if_the_disk_has_no_space_to_install_it() {
    let mut leader = Log::new();
    for _ in 0..40 {
        leader.append(b"value");
    }
    let info = take(&mut leader.store, id(30, 1), b"state");
    let mut follower = Log::new();
    // The segment is used up to its last byte, and there is no space for another.
    follower.append(&vec![1; 55_000]);
    let BatchSpan { path: segment, offset, len } = follower.last_batch();
    assert_eq!(follower.disk.content(&segment).expect("it exists").len() as u64, offset + len);
    follower.disk.set_space(Some(follower.disk.used() + info.len));
    let receive = |follower: &mut Log, leader: &mut Log| {
        let mut bytes = Vec::new();
        leader.store.read_snapshot(id(30, 1), 0, 1000, &mut bytes).expect("the disk is healthy");
        follower.store.begin_incoming(id(30, 1)).expect("the disk is healthy");
        follower.store.write_incoming(&bytes);
        assert_eq!(follower.store.incoming_len(), Some((id(30, 1), info.len)));
        follower.store.finish_incoming().expect("it is no failure")
    };
    assert_eq!(receive(&mut follower, &mut leader), None);
    assert!(follower.store.snapshot_no_space());
    assert_eq!(
        (follower.store.snapshot(), follower.disk.content("snapshot/incoming.tmp")),
        (None, None)
    );
    assert_eq!(
        open(&follower.disk.fork()).expect("undamaged data").1,
        follower.content,
        "nothing has changed"
    );
    follower.disk.set_space(None);
    follower.store.prepare_slice().expect("the disk is healthy");
    assert_eq!(receive(&mut follower, &mut leader), Some(info));
    follower.store.install(raft::SaveId(1), id(30, 1), vote(1, 1)).expect("enough space");
    follower.disk.crash_losing_all();
    let (_, recovered) =
        Store::open(follower.disk.clone(), &identity(), SMALL).expect("undamaged data");
    assert_eq!((recovered.base, recovered.hard_state), (id(30, 1), vote(1, 1)));
}

#[test]
fn snapshots_work_on_a_real_disk() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let mut disk = RealDisk::create(root.path()).expect("it can be made");
    data::init(&mut disk, &identity(), &crate::common::first_entry()).expect("it is healthy");
    let reopen = || {
        Store::open(RealDisk::open(root.path()).expect("it exists"), &identity(), SMALL)
            .expect("undamaged data")
    };
    let files = |dir: &str| {
        let names = std::fs::read_dir(root.path().join(dir)).expect("it exists");
        let mut names: Vec<String> = names
            .map(|entry| entry.expect("it exists").file_name().into_string().expect("ours"))
            .collect();
        names.sort();
        names
    };
    let (mut store, recovered) = reopen();
    assert_eq!((recovered.snapshot, files("snapshot").len()), (None, 0));
    append(&mut store, vote(1, 1), 99);
    take(&mut store, id(40, 1), &content(200_000));
    take(&mut store, id(90, 1), &content(100_000));
    store.compact(Index(80)).expect("it is healthy");
    while store.needs_trim() {
        store.trim_slice().expect("it is healthy");
    }
    assert_eq!(files("snapshot"), ["000000000000005a-0000000000000001.snap"]);
    assert_ne!(files("log")[0], "0000000000000001.seg");
    // Two that are left unfinished.
    store.begin_snapshot(SnapshotMeta { last: id(95, 1), time_ms: 0 });
    store.write_snapshot(&content(100_000));
    store.begin_incoming(id(200, 1)).expect("it is healthy");
    store.write_incoming(&content(5_000));
    for which in [Unfinished::Own, Unfinished::Incoming] {
        store.snapshot_step(which).expect("it is healthy");
    }
    assert_eq!(files("snapshot").len(), 3);
    drop(store);

    let (mut store, recovered) = reopen();
    assert_eq!(files("snapshot").len(), 1, "leftovers are removed");
    assert_eq!(recovered.entries.last().map(|meta| meta.id()), Some(id(100, 1)));
    assert!((66..=81).contains(&recovered.base.index.0), "{}", recovered.base);
    assert_eq!(loaded(&mut store), content(100_000));
    let mut leader = Log::new();
    leader.save(vote(1, 0), 2, &(2..=300).map(|_| entry(1, b"")).collect::<Vec<_>>());
    take(&mut leader.store, id(300, 1), &content(150_000));
    transfer(&mut leader.store, &mut store, 10_000);
    store.install(raft::SaveId(1), id(300, 1), vote(4, 2)).expect("it is healthy");
    append(&mut store, vote(4, 2), 1);
    drop(store);

    let (mut store, recovered) = reopen();
    assert_eq!(
        (recovered.base, recovered.hard_state, recovered.entries.len()),
        (id(300, 1), vote(4, 2), 1)
    );
    assert_eq!(loaded(&mut store), content(150_000));
    while store.needs_trim() {
        store.trim_slice().expect("it is healthy");
    }
    assert_eq!(files("snapshot"), ["000000000000012c-0000000000000001.snap"]);
    assert!(files("log").len() <= 3, "{:?}", files("log"));
}

/// Saves `count` more entries of the term of `hard_state`, one per batch.
fn append(store: &mut Store, hard_state: HardState, count: u64) {
    for _ in 0..count {
        let index = store.last_index().next();
        let entry = entry(hard_state.term.0, &[0x5a; 900]);
        let saved = save(store, hard_state, index.0, index.0, &[entry]);
        assert_eq!(saved.expect("it is healthy"), SaveStatus::Synced);
    }
}

#[test]
fn a_damaged_newest_snapshot_stops_the_start_before_other_files_are_changed() {
    let mut log = Log::of_sole_voter();
    for _ in 0..9 {
        log.append(b"value");
    }
    let older = take(&mut log.store, id(4, 1), &content(80_000));
    let newest = take(&mut log.store, id(10, 1), &content(200_000));
    drop_first_segment(&mut log, id(10, 1));
    // Nobody had the time to trim: both are there.
    log.disk.crash_losing_all();
    log.disk.flip(&snapshot_path(newest.meta.last), newest.len / 2, 1);
    assert!(refused(&log.disk).starts_with(&snapshot_path(newest.meta.last)));
    assert!(log.disk.files().contains(&snapshot_path(older.meta.last)));
}

#[test]
fn a_loader_gets_only_the_older_snapshot_if_the_newest_is_damaged_at_its_end() {
    let mut log = Log::new();
    for _ in 0..9 {
        log.append(b"value");
    }
    take(&mut log.store, id(4, 1), b"older");
    let newest = take(&mut log.store, id(10, 1), &content(300_000));
    log.disk.crash_losing_all();
    log.disk.flip(&snapshot_path(newest.meta.last), newest.len - 1, 1);
    let mut loaded = Vec::new();
    let (_, recovered) = Store::open_loading(log.disk, &identity(), SMALL, &mut loaded).unwrap();
    assert_eq!(recovered.snapshot.map(|info| info.meta.last), Some(id(4, 1)));
    assert!(loaded == b"older");
}

#[test]
fn a_start_reads_its_snapshot_once_and_rereads_only_the_log_that_exceeds_the_replay_cache() {
    const SNAPSHOT_LEN: usize = 4 << 20;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut disk = RealDisk::create(root.path()).unwrap();
    data::init(&mut disk, &identity(), &crate::common::first_entry()).unwrap();
    let (mut store, _) = Store::open(disk, &identity(), SMALL).unwrap();
    append(&mut store, vote(1, 1), 99);
    take(&mut store, id(40, 1), &content(SNAPSHOT_LEN));
    drop(store);

    let read_bytes = |store: &Store| store.disk_usage().of(data::DiskCall::Read).bytes;
    // Returns the bytes that are read from disk to get the entries after the snapshot.
    let read_again = |replay_bytes, applied| {
        let options = data::Options { replay_bytes, ..SMALL };
        let disk = RealDisk::open(root.path()).unwrap();
        let mut loaded = Vec::new();
        let (mut store, _) = Store::open_loading(disk, &identity(), options, &mut loaded).unwrap();
        let at_start = read_bytes(&store);
        assert!(loaded == content(SNAPSHOT_LEN) && at_start < SNAPSHOT_LEN as u64 * 3 / 2);
        store.evict(Index(applied));
        store.read(Index(41), Index(100), &mut Vec::new()).unwrap();
        read_bytes(&store) - at_start
    };
    let all = read_again(0, 40);
    assert!((1..all).contains(&read_again(all / 2, 40)));
    assert_eq!(read_again(3 * all / 2, 40), 0, "covered segments take none of the memory");
    assert_eq!(read_again(u64::MAX, 100), all, "applied segments are freed");
}

#[test]
fn a_long_snapshot_is_synced_in_parts() {
    let mut log = Log::new();
    let last = id(2, 1);
    let slice = content(1 << 20);
    log.append(b"value");
    log.store.begin_snapshot(SnapshotMeta { last, time_ms: 0 });
    log.store.begin_incoming(last).expect("the disk is healthy");
    for _ in 0..=SNAPSHOT_SYNC_LEN >> 20 {
        log.store.write_snapshot(&slice);
        log.store.write_incoming(&slice);
        for which in [Unfinished::Own, Unfinished::Incoming] {
            while log.store.snapshot_step(which).expect("the disk is healthy") {}
        }
    }
    log.disk.crash_keeping_names();
    for path in [snapshot_path(last) + ".tmp", "snapshot/incoming.tmp".to_owned()] {
        let synced_len = log.disk.content(&path).expect("its name was kept").len() as u64;
        assert!(synced_len > SNAPSHOT_SYNC_LEN / 2, "{path}: {synced_len} bytes");
    }
}

#[test]
fn a_snapshot_of_unsaved_entries_cannot_be_finished_until_they_are_saved() {
    let mut log = Log::new();
    log.store.begin_snapshot(SnapshotMeta { last: id(2, 1), time_ms: 0 });
    log.store.write_snapshot(b"state");
    log.store.end_snapshot(Unfinished::Own);
    while log.store.snapshot_step(Unfinished::Own).expect("the disk is healthy") {}
    assert!(!log.store.can_finish_snapshot());
    log.append(b"value");
    assert!(log.store.can_finish_snapshot());
}
