//! Tests that damage to a log is detected, and reported with file and offset. These logs belong to
//! a sole voter, so a start either has every entry, or fails and changes nothing.

use data::fake::FakeDisk;
use data::{OpenError, Record, Recovered, SegmentName, Store, inspect, verify};
use raft::Index;
use test_support::effort;

use crate::common::{
    BatchSpan, FIRST_SEGMENT, Log, SMALL, batches, destroy_trailer, entry, identity, open, refused,
    save, segments_in_use, vote,
};
use crate::snapshots::{id, loaded, take, transfer};

/// The result of opening a possibly damaged directory.
#[derive(PartialEq, Debug)]
enum Outcome {
    Intact,
    /// Recovery has found this damage, but lost no entry.
    Skipped(String),
    Refused(String),
}

impl Outcome {
    #[track_caller]
    fn damage(self) -> String {
        match self {
            Outcome::Intact => panic!("the damage was not noticed"),
            Outcome::Skipped(damage) | Outcome::Refused(damage) => damage,
        }
    }
}

/// Opens `disk`, a damaged copy of `log`, as a starting node would, and returns how that went. If
/// it opens, asserts that no entry is lost or changed.
fn start(log: &mut Log, disk: &FakeDisk) -> Outcome {
    let steps = disk.steps();
    let verified = verify(&mut disk.clone(), &identity());
    assert_eq!(disk.steps(), steps, "verify changes nothing");
    if let Err(OpenError::Lost { damage, .. }) = verified {
        assert_eq!(refused(disk), damage);
        return Outcome::Refused(damage);
    }
    let (mut store, recovered) = Store::open(disk.clone(), &identity(), SMALL).expect("no loss");
    assert_eq!(verified.expect("no loss"), recovered);
    let Recovered { hard_state, snapshot, .. } = recovered;
    assert_eq!((hard_state, snapshot), (log.content.hard_state, log.store.snapshot()));
    assert_eq!(loaded(&mut store), loaded(&mut log.store));
    let first = snapshot.map_or(Index(1), |it| it.meta.last.index.next());
    let last = store.last_index();
    assert_eq!(last, log.store.last_index());
    assert!(store.entries(first, last).unwrap() == log.store.entries(first, last).unwrap());
    store.damage().map_or(Outcome::Intact, |damage| Outcome::Skipped(damage.to_owned()))
}

/// A copy of the disk, in which one file is changed.
fn changed(disk: &FakeDisk, path: &str, change: impl FnOnce(&mut Vec<u8>)) -> FakeDisk {
    let copy = disk.fork();
    let mut bytes = disk.content(path).expect("it exists");
    change(&mut bytes);
    copy.set_content(path, &bytes);
    copy
}

#[track_caller]
fn assert_names(damage: &str, segment: &str, offset: u64) {
    let is_named = damage.starts_with(segment) && damage.ends_with(&format!(" at offset {offset}"));
    assert!(is_named, "not offset {offset} of {segment}: {damage}");
}

/// Builds a log with three segments and several kinds of batch. The last batch is a seal.
fn long_log() -> Log {
    let mut log = Log::of_sole_voter();
    log.append(b"a");
    log.save(vote(2, 3), log.content.last_index() + 1, &[]);
    log.save(vote(2, 3), 2, &[entry(2, b"b"), entry(2, &[0; 40]), entry(2, &[0xff; 100])]);
    log.store.seal().expect("the disk is healthy");
    // An entry of what looks like numbers, in two blocks.
    let payload: Vec<u8> = (0..1100_u32).flat_map(|number| (number / 3).to_le_bytes()).collect();
    log.save(vote(2, 3), log.content.last_index() + 1, &[entry(2, &payload), entry(2, b"")]);
    for _ in 0..10 {
        log.save(vote(2, 3), log.content.last_index() + 1, &[entry(2, &[9; 30])]);
    }
    log.store.seal().and_then(|()| log.store.record_reach()).expect("the disk is healthy");
    assert_eq!(segments_in_use(&log.disk).len(), 3);
    log
}

/// Flips every `stride`-th byte of all headers and bodies before the last batch by `pattern`, in a
/// batch that has lost its trailer. Only padding is left out, which has no meaning.
fn flip_everything(mut log: Log, pattern: u8, stride: usize) {
    let mut parts = Vec::new();
    let mut segment = String::new();
    inspect(&mut log.disk, &mut |record| match record {
        Record::Segment { name, header: Some(_), .. } => {
            segment = name.to_string();
            parts.push((segment.clone(), 0..64));
        }
        Record::Batch { offset, header, .. } => {
            parts.push((segment.clone(), offset..offset + 64 + u64::from(header.body_len)));
        }
        _ => {}
    })
    .expect("the directory can be listed");
    parts.pop();
    for (segment, part) in parts {
        let unprotected = log.disk.fork();
        destroy_trailer(&unprotected, &segment, part.start);
        for at in effort::sample(part.clone().step_by(stride)) {
            let disk = unprotected.fork();
            disk.flip(&segment, at, pattern);
            assert_names(&start(&mut log, &disk).damage(), &segment, part.start);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn flipping_all_bits_of_any_byte_before_the_last_batch_is_found() {
    flip_everything(long_log(), 0xff, 1);
}

#[test]
fn flipping_the_lowest_bit_of_a_byte_before_the_last_batch_is_found() {
    flip_everything(long_log(), 0x01, 7);
}

#[test]
fn flipping_the_highest_bit_of_a_byte_before_the_last_batch_is_found() {
    flip_everything(long_log(), 0x80, 11);
}

enum SnapshotSource {
    Taken,
    Installed,
}

/// Builds a log whose first segments were deleted after a snapshot, and which has grown into
/// another segment since.
fn compacted_log(source: SnapshotSource) -> Log {
    let mut log = long_log();
    let mut last = id(log.content.last_index() - 3, 2);
    if let SnapshotSource::Installed = source {
        last = id(log.content.last_index() + 100, 2);
        let mut leader = Log::new();
        leader.save(vote(2, 0), 2, &(2..=last.index.0).map(|_| entry(2, b"")).collect::<Vec<_>>());
        take(&mut leader.store, last, b"state");
        transfer(&mut leader.store, &mut log.store, 1000);
        log.store.install(raft::SaveId(0), last, vote(2, 3)).expect("the disk is healthy");
    } else {
        take(&mut log.store, last, b"state");
        log.store.compact(last.index).expect("the disk is healthy");
    }
    while log.store.needs_trim() {
        log.store.trim_slice().expect("the disk is healthy");
    }
    for _ in 0..8 {
        let next = log.store.last_index().0 + 1;
        save(&mut log.store, vote(2, 3), last.index.0, next, &[entry(2, &[4; 800])])
            .expect("the disk is healthy");
    }
    log.store.seal().and_then(|()| log.store.record_reach()).expect("the disk is healthy");
    log
}

#[test]
fn flipping_any_byte_of_a_log_that_starts_after_a_snapshot_is_found() {
    for source in [SnapshotSource::Taken, SnapshotSource::Installed] {
        let log = compacted_log(source);
        assert!(log.disk.content(FIRST_SEGMENT).is_none());
        assert!(2 <= segments_in_use(&log.disk).len());
        flip_everything(log, 0xff, 3);
    }
}

#[test]
fn random_damage_is_refused_or_loses_nothing() {
    let mut rng = fastrand::Rng::with_seed(0x5a9);
    for mut log in
        [long_log(), compacted_log(SnapshotSource::Taken), compacted_log(SnapshotSource::Installed)]
    {
        let mut files = log.disk.files();
        files.retain(|path| path.contains('/'));
        let mut opened = 0;
        let mut refused = 0;
        for round in 0..effort::share(1500) {
            println!("round {round}");
            let disk = log.disk.fork();
            for _ in 0..rng.usize(1..4) {
                let path = &files[rng.usize(..files.len())];
                let Some(mut bytes) = disk.content(path) else { continue };
                let at = rng.usize(..=bytes.len());
                let len = rng.usize(..=(bytes.len() - at).min(15_000));
                match rng.u8(..7) {
                    0 => bytes[at..at + len].fill(0),
                    1 => rng.fill(&mut bytes[at..at + len]),
                    2 => bytes.truncate(at),
                    3 => bytes[at..at + len.min(1)].fill(0xff),
                    4 => bytes[at..at + len].fill(0xff),
                    5 => bytes.extend_from_slice(&[0; 9]),
                    _ => {
                        disk.delete(path);
                        continue;
                    }
                }
                disk.set_content(path, &bytes);
            }
            match start(&mut log, &disk) {
                Outcome::Refused(_) => refused += 1,
                _ => opened += 1,
            }
        }
        assert!(0 < opened && effort::share(800) < refused, "{opened} opened, {refused} refused");
    }
}

#[test]
fn large_damage_to_the_last_batch_looks_like_a_torn_write_until_an_empty_batch_follows_it() {
    let mut log = Log::of_sole_voter();
    log.append(b"one");
    let before = log.content.clone();
    log.append(b"two");
    let BatchSpan { path: segment, offset, .. } = log.last_batch();
    destroy_trailer(&log.disk, &segment, offset);
    let len = 64 + 32; // without the padding
    for at in offset..offset + len {
        let disk = log.disk.fork();
        disk.flip(&segment, at, 0x10);
        // Nothing tells this from a torn write. The docs of `recovery` say so.
        assert_eq!(open(&disk).expect("taken for a torn write").1, before);
    }
    log.store.seal().expect("the disk is healthy");
    for at in offset..offset + len {
        log.disk.flip(&segment, at, 0x10);
        assert_names(&refused(&log.disk), &segment, offset);
        log.disk.flip(&segment, at, 0x10);
    }
}

#[test]
fn a_zeroed_sealed_batch_is_detected() {
    let mut log = Log::of_sole_voter();
    log.append(&[1; 300]);
    let BatchSpan { path: segment, offset, len } = log.last_batch();
    log.store.seal().expect("the disk is healthy");
    let mut bytes = log.disk.content(&segment).expect("it exists");
    let range =
        usize::try_from(offset).expect("short")..usize::try_from(offset + len).expect("short");
    bytes[range].fill(0);
    log.disk.set_content(&segment, &bytes);
    assert_names(&refused(&log.disk), &segment, offset);
}

#[test]
fn recovery_refuses_a_damaged_last_batch_that_is_known_to_have_been_synced() {
    let mut log = Log::of_sole_voter();
    log.append(b"one");
    log.append(&[1; 100]);
    log.store.record_step().expect("the disk is healthy");
    let BatchSpan { path: segment, offset, .. } = log.last_batch();
    destroy_trailer(&log.disk, &segment, offset);
    log.disk.flip(&segment, offset + 70, 1);
    assert_names(&refused(&log.disk), &segment, offset);
}

#[test]
fn a_missing_segment_is_named_in_the_error() {
    let log = long_log();
    let in_use = segments_in_use(&log.disk);
    for path in &in_use {
        let disk = log.disk.fork();
        disk.delete(path);
        let damage = refused(&disk);
        if path == FIRST_SEGMENT {
            // The beginning may have been compacted away: but then there would be a snapshot.
            assert!(damage.starts_with(&in_use[1]) && damage.contains("no snapshot"), "{damage}");
        } else {
            assert_eq!(damage, format!("{path}: the file is missing"));
        }
    }
    for path in &in_use {
        log.disk.delete(path);
    }
    assert_eq!(refused(&log.disk), format!("{}: the file is missing", in_use[2]));
}

#[test]
fn a_truncated_segment_is_named_in_the_damage_report() {
    let mut log = long_log();
    for segment in segments_in_use(&log.disk) {
        for len in [65_535, 65_024, 4096, 64, 63, 1, 0] {
            let disk = changed(&log.disk, &segment, |bytes| bytes.truncate(len));
            let damage = start(&mut log, &disk).damage();
            assert!(damage.starts_with(&segment), "cut to {len}: {damage}");
        }
    }
}

#[test]
fn data_after_the_end_of_a_segment_is_never_used_and_inspect_names_it() {
    let mut log = long_log();
    for path in segments_in_use(&log.disk) {
        let mut disk = changed(&log.disk, &path, |bytes| bytes.extend([0, 0, 1]));
        let mut bad = Vec::new();
        inspect(&mut disk, &mut |record| {
            if let Record::Bad { segment, what, .. } = record {
                bad.push(format!("{segment}: {what}"));
            }
        })
        .expect("the directory can be listed");
        assert_eq!(bad, [format!("{path}: the file is not 65536 bytes long")]);
        assert_eq!(start(&mut log, &disk), Outcome::Intact);
    }
}

#[test]
fn trailing_zeros_after_a_segment_are_harmless() {
    let mut log = long_log();
    log.store.prepare_slice().expect("the disk is healthy");
    let in_use = segments_in_use(&log.disk);
    let spare = SegmentName(in_use.len() as u64 + 1).to_string();
    for segment in in_use.into_iter().chain([spare]) {
        let disk = log.disk.fork();
        let whole = disk.content(&segment).expect("it exists");
        disk.set_content(&segment, &[&whole[..], &[0; 4096]].concat());
        inspect(&mut disk.clone(), &mut |record| {
            assert!(!matches!(record, Record::Bad { .. }), "{segment}: {record:?}")
        })
        .expect("a disk");
        let (mut store, mut content) = open(&disk).expect("nothing is missing");
        assert_eq!(content, log.content, "{segment}");
        // And the log goes on, into the next segments.
        for _ in 0..12 {
            let first = content.last_index() + 1;
            let entries = [entry(2, &[7; 2000])];
            save(&mut store, vote(2, 3), 2, first, &entries).expect("the disk is healthy");
            content = content.after(vote(2, 3), 2, first, &entries);
        }
        assert_eq!(open(&disk).expect("nothing is missing").1, content, "{segment}");
    }
}

#[test]
fn swapped_segment_files_are_refused() {
    let log = long_log();
    let in_use = segments_in_use(&log.disk);
    let second = &in_use[1];
    let third = &in_use[2];
    let content = |path: &str| log.disk.content(path).expect("it exists");
    let second_bytes = content(second);
    let third_bytes = content(third);
    log.disk.set_content(second, &third_bytes);
    log.disk.set_content(third, &second_bytes);
    assert_eq!(
        refused(&log.disk),
        format!("{second}: a segment with sequence number 3 at offset 0")
    );
}

#[test]
fn the_log_of_another_cluster_is_refused() {
    let log = long_log();
    let mut other = identity();
    other.cluster_id = raft::ClusterId(7);
    assert!(matches!(Store::open(log.disk.clone(), &other, SMALL), Err(OpenError::Promised)));
    let mut theirs = FakeDisk::new();
    data::init_empty(&mut theirs, &other).expect("a new disk is healthy");
    log.disk.set_content(FIRST_SEGMENT, &theirs.content(FIRST_SEGMENT).expect("it exists"));
    assert!(refused(&log.disk).contains(&format!("of another cluster, {}", other.cluster_id)));
}

#[test]
fn a_batch_copied_elsewhere_is_never_accepted() {
    let log = long_log();
    let all = batches(&log.disk);
    let BatchSpan { path: last_segment, offset: last_offset, len: last_len } =
        all.last().expect("a log is never without a batch").clone();
    let end = usize::try_from(last_offset + last_len).expect("short");
    for BatchSpan { path: segment, offset, len } in &all {
        let from = usize::try_from(*offset).expect("short");
        let batch = log.disk.content(segment).expect("it exists")[from..]
            [..usize::try_from(*len).expect("short")]
            .to_vec();
        // Behind the last batch, where the next one would stand: another segment, or another
        // offset.
        let disk = log.disk.fork();
        let mut bytes = disk.content(&last_segment).expect("it exists");
        if bytes.len() < end + batch.len() {
            continue;
        }
        bytes[end..end + batch.len()].copy_from_slice(&batch);
        disk.set_content(&last_segment, &bytes);
        assert_eq!(
            open(&disk).expect("taken for a torn write").1,
            log.content,
            "{segment} {offset}"
        );
    }
}

#[test]
fn parts_of_another_nodes_log_are_never_accepted() {
    // The same batches at the same places, under another cluster id: what a recycled block would
    // hold.
    let log = long_log();
    let mut other = identity();
    other.cluster_id = raft::ClusterId(7);
    let mut disk = FakeDisk::new();
    data::init(&mut disk, &other, &crate::common::first_entry()).expect("a new disk is healthy");
    let ours = log.disk.content(FIRST_SEGMENT).expect("it exists");
    let mut theirs = disk.content(FIRST_SEGMENT).expect("it exists");
    let BatchSpan { offset: second, .. } = batches(&log.disk)[2].clone();
    let second = usize::try_from(second).expect("short");
    theirs[second..].copy_from_slice(&ours[second..]);
    disk.set_content(FIRST_SEGMENT, &theirs);
    let (_, recovered) =
        data::Store::open(disk, &other, data::Options::default()).expect("taken for a torn write");
    assert_eq!(recovered.entries.len(), 1);
}

#[test]
fn a_used_segment_zeroed_after_its_header_is_refused() {
    let log = long_log();
    for segment in segments_in_use(&log.disk) {
        let disk = changed(&log.disk, &segment, |bytes| bytes[64..].fill(0));
        assert_names(&refused(&disk), &segment, 64);
    }
}

#[test]
fn the_error_for_lost_entries_names_file_offset_and_missing_positions() {
    let mut log = Log::of_sole_voter();
    log.append(&[1; 100]);
    log.append(b"x");
    destroy_trailer(&log.disk, FIRST_SEGMENT, 16_384);
    log.disk.flip(FIRST_SEGMENT, 16_384 + 70, 1);
    assert_eq!(
        open(&log.disk).map(|_| ()).expect_err("it is damaged").to_string(),
        "log/0000000000000001.seg: bad batch body at offset 16384. Positions 2 to 3 are missing"
    );
}

#[test]
fn inspect_shows_the_readable_part_of_a_damaged_log() {
    let log = long_log();
    let all = batches(&log.disk);
    let BatchSpan { path: segment, offset, .. } = all[4].clone();
    log.disk.flip(&segment, offset + 70, 1);
    let mut intact = 0;
    let mut not_intact = 0;
    let mut bad = Vec::new();
    data::inspect(&mut log.disk.clone(), &mut |record| match record {
        Record::Batch { intact: true, .. } => intact += 1,
        Record::Batch { offset, intact: false, .. } => not_intact += offset,
        Record::Bad { segment, offset, .. } => bad.push((segment.to_string(), offset)),
        _ => {}
    })
    .expect("the directory can be listed");
    assert_eq!((intact, not_intact, bad), (all.len() - 1, offset, vec![(segment, offset)]));
}

#[test]
fn inspect_shows_everything_in_a_healthy_log_and_changes_nothing() {
    let mut log = Log::of_sole_voter();
    log.save(vote(2, 3), 2, &[entry(2, b"abc"), entry(2, b"")]);
    log.store.seal().expect("the disk is healthy");
    let steps = log.disk.steps();
    let mut lines = Vec::new();
    data::inspect(&mut log.disk.clone(), &mut |record| {
        lines.push(match record {
            Record::Identity(identity) => format!("{} of {}", identity.name, identity.cluster_id),
            Record::NoIdentity(error) => format!("no identity {error:?}"),
            Record::Promised(promised) => format!("promised {}", promised.last),
            Record::BadCopy(file) => format!("bad {file}"),
            Record::Snapshot { file, file_len, state } => format!("{file} {file_len} {state:?}"),
            Record::SnapshotContent(content) => format!("{} bytes of content", content.len()),
            Record::BadSnapshot(error) => format!("bad {error}"),
            Record::Segment { name, file_len, header } => {
                format!("{name} {file_len} {}", header.is_some())
            }
            Record::Batch { offset, header, intact } => {
                format!(
                    "batch {offset} {intact} {}+{} t{}",
                    header.first_index, header.entry_count, header.hard_state.term.0
                )
            }
            Record::Entry { index, header, payload } => {
                format!("{index}/{} {}", header.term, String::from_utf8_lossy(payload))
            }
            Record::Bad { segment, offset, what } => format!("bad {segment} {offset} {what}"),
        });
    })
    .expect("the directory can be listed");
    assert_eq!(
        lines,
        [
            &format!("n1 of {}", identity().cluster_id)[..],
            "promised i3/t2",
            "log/0000000000000001.seg 65536 true",
            "batch 64 true i1+0 t0",
            "batch 8192 true i1+1 t0",
            "i1/t0 n1 n2 n3.",
            "batch 16384 true i2+2 t2",
            "i2/t2 abc",
            "i3/t2 ",
            "batch 24576 true i4+0 t2",
        ]
    );
    assert_eq!(log.disk.steps(), steps);
}

#[test]
fn inspect_names_missing_files_and_an_unreadable_identity() {
    let log = long_log();
    log.disk.delete("log/0000000000000002.seg");
    log.disk.flip("identity", 30, 1);
    log.disk.delete("identity.copy");
    let mut identities = Vec::new();
    let mut bad = Vec::new();
    let mut entries = 0;
    data::inspect(&mut log.disk.clone(), &mut |record| match record {
        Record::NoIdentity(error) => identities.push(error.map(|error| error.to_string())),
        Record::Bad { segment, what, .. } => bad.push(format!("{segment}: {what}")),
        Record::Entry { .. } => entries += 1,
        _ => {}
    })
    .expect("the directory can be listed");
    let len = log.disk.content("identity").expect("it exists").len() - 4;
    assert_eq!(identities, [Some(format!("identity: bad checksum at offset {len}"))]);
    assert_eq!(bad, ["log/0000000000000002.seg: the file is missing"]);
    assert!(5 < entries, "the log speaks for itself");
}
