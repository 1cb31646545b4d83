//! Tests of recycled segment files: their old bytes are ignored, no crash looks like damage, and
//! damage is still found.

use data::fake::{FakeDisk, Rot};
use data::{Disk, Identity, OpenError, Record, Store, StoreError};
use fastrand::Rng;
use raft::{DiskId, HardState};
use test_support::effort;

use crate::common::{
    BatchSpan, SMALL, batches, destroy_trailer, entry, identity, new_disk, save, vote,
};
use crate::snapshot_crashes::{CRASHES, recover_through_crashes};
use crate::snapshot_model::{Known, Node};

fn open<'a>(disk: &FakeDisk, known: &'a mut Known) -> Node<'a> {
    let mut node = Node::open(disk, known).expect("no crash leaves damage");
    node.store.set_recycling(4 * node.store.segment_len()); // five segments are kept
    node
}

/// Saves one batch for each length in `lens`, and prepares the next segment in between.
fn append(node: &mut Node<'_>, lens: &[usize]) -> Result<(), StoreError> {
    for len in lens {
        node.append(*len)?;
        for _ in 0..3 {
            node.prepare()?;
        }
    }
    Ok(())
}

fn compact(node: &mut Node<'_>) -> Result<(), StoreError> {
    node.commit()?;
    let last = node.model().last_index();
    node.take(last, 1 << 20)?;
    node.compact(last)?;
    while node.trim()? {}
    Ok(())
}

/// Builds a log whose segments are all recycled files, with five more files waiting to be recycled.
fn recycled_log() -> (FakeDisk, Known) {
    let disk = new_disk();
    let mut known = Known::new();
    let mut node = open(&disk, &mut known);
    node.new_term(1).unwrap();
    node.append_exactly(65_000).unwrap();
    for count in [32, 12] {
        append(&mut node, &vec![540; count]).and_then(|()| compact(&mut node)).unwrap();
    }
    assert!(is_all_recycled(&disk));
    assert_eq!(free_count(&disk), 5);
    (disk, known)
}

fn is_all_recycled(disk: &FakeDisk) -> bool {
    let mut is_all = true;
    let mut see = |record: Record<'_>| match record {
        Record::Segment { header: Some(header), .. } => is_all &= header.is_recycled,
        Record::Bad { .. } => panic!("{record:?}"),
        _ => {}
    };
    data::inspect(&mut disk.clone(), &mut see).unwrap();
    is_all
}

fn free_count(disk: &FakeDisk) -> usize {
    disk.files().iter().filter(|path| path.contains(".free")).count()
}

fn is_refused(disk: &FakeDisk) -> bool {
    matches!(data::verify(&mut disk.clone(), &identity()), Err(OpenError::Lost { .. }))
}

#[test]
fn a_steady_log_needs_no_new_segments_even_across_restarts() {
    let (disk, mut known) = recycled_log();
    for _ in 0..5 {
        disk.crash_losing_all();
        let mut node = open(&disk, &mut known);
        append(&mut node, &[540; 12]).unwrap(); // new batches end where old ones begin
        assert!(is_all_recycled(&disk));
        compact(&mut node).unwrap();
    }
}

#[test]
#[ignore = "full tier"]
fn a_crash_at_any_step_of_recycling_loses_nothing() {
    let (start, known) = recycled_log();
    // One batch fills a segment to its last byte, and one is too long for it.
    let run = |node: &mut Node<'_>| {
        append(node, &[2000, 3270, 1500, 10])?;
        compact(node)?;
        append(node, &[3000, 6000, 3000, 3000])
    };
    for steps in 0.. {
        let disk = start.fork();
        let mut known = known.clone();
        let mut node = open(&disk, &mut known);
        disk.stop_after(steps);
        if run(&mut node).is_ok() {
            return assert!(steps > 60, "{steps} steps");
        }
        for (number, (what, crash)) in (steps..).zip(CRASHES) {
            let disk = disk.fork();
            let what = format!("step {steps}, {what}");
            crash(&disk);
            drop(
                known.clone().open(&disk.fork()).unwrap_or_else(|error| panic!("{what}: {error}")),
            );
            if number % 10 < effort::share(10) {
                recover_through_crashes(&disk, &known, &what);
            }
        }
    }
}

#[test]
#[ignore = "full tier"]
fn random_failures_of_a_recycled_log_lose_nothing_and_invent_nothing() {
    let (start, known) = recycled_log();
    for seed in 0..effort::share(500) {
        println!("seed={seed}");
        let mut rng = Rng::with_seed(seed);
        let disk = start.fork();
        let mut known = known.clone();
        for _ in 0..12 {
            let mut node = open(&disk, &mut known);
            let fail = rng
                .choice([
                    FakeDisk::stop_after,
                    FakeDisk::fail_sync_after,
                    FakeDisk::fail_write_after,
                ])
                .unwrap();
            fail(&disk, rng.u64(..25));
            let mut step = || {
                if rng.u8(..8) == 0 {
                    compact(&mut node)
                } else {
                    append(&mut node, &[rng.usize(..70) * rng.usize(..70)])
                }
            };
            while step().is_ok() {}
            disk.crash(rng.u64(..));
        }
    }
}

#[test]
fn recovery_rewrites_the_end_of_log_marker_that_a_torn_write_has_lost() {
    let (disk, mut known) = recycled_log();
    let mut node = open(&disk, &mut known);
    append(&mut node, &[3000, 104]).unwrap();
    disk.kill();
    let BatchSpan { path, offset, len } = batches(&disk).pop().unwrap();
    disk.rot(&path, (offset + len).try_into().unwrap(), Rot::GarbledBlock, 0);
    let has_mark = || data::written_len(&disk.content(&path).unwrap()) as u64 == offset + len;
    assert!(!has_mark());
    open(&disk, &mut known);
    assert!(has_mark());
}

#[test]
fn damage_before_the_last_batch_of_a_recycled_log_is_refused() {
    let (disk, mut known) = recycled_log();
    let mut node = open(&disk, &mut known);
    append(&mut node, &[540; 6]).and_then(|()| node.store.seal()).unwrap();
    // Those with the entries after the snapshot. No checksum covers their padding.
    let with_entries = batches(&disk).into_iter().filter(|batch| batch.len > 8192);
    for BatchSpan { path, offset, len } in with_entries.rev().take(6) {
        let unprotected = disk.fork();
        destroy_trailer(&unprotected, &path, offset);
        for at in effort::sample((offset..offset + 64).chain((offset..offset + 8180).step_by(47))) {
            let damaged = unprotected.fork();
            damaged.flip(&path, at, 0x10);
            assert!(is_refused(&damaged), "{path}, byte {at}");
        }
        let damaged = disk.fork();
        let mut bytes = disk.content(&path).unwrap();
        bytes[offset.try_into().unwrap()..(offset + len).try_into().unwrap()].fill(0);
        damaged.set_content(&path, &bytes);
        assert!(is_refused(&damaged), "{path}, zeros at {offset}");
    }
}

#[test]
fn recovery_refuses_a_log_with_a_stale_end_marker_before_later_batches() {
    let (disk, mut known) = recycled_log();
    append(&mut open(&disk, &mut known), &[3000, 3000, 100, 100]).unwrap();
    for BatchSpan { path, offset, .. } in
        batches(&disk).into_iter().filter(|batch| batch.offset > 64).rev().skip(1).take(2)
    {
        let damaged = disk.fork();
        destroy_trailer(&damaged, &path, offset);
        let mut bytes = damaged.content(&path).unwrap();
        bytes.copy_within(44..52, offset.try_into().unwrap()); // the salt is the end mark
        damaged.set_content(&path, &bytes);
        assert!(is_refused(&damaged), "{path}, offset {offset}");
    }
}

#[test]
fn a_batch_forged_without_the_secret_salt_is_ignored() {
    // The forger knows everything but the disk id, and writes one batch more.
    let [disk, forged] =
        [(identity().disk_id, 20), (DiskId(7 << 40), 21)].map(|(disk_id, count)| {
            let mut disk = FakeDisk::new();
            let identity = Identity { disk_id, ..identity() };
            data::init_empty(&mut disk, &identity).unwrap();
            let (mut store, _) = Store::open(disk.clone(), &identity, SMALL).unwrap();
            for index in 1..=count {
                save(&mut store, vote(1, 1), 0, index, &[entry(1, b"x")]).unwrap();
            }
            disk
        });
    let BatchSpan { path, .. } = batches(&disk).pop().unwrap();
    let mut bytes = disk.content(&path).unwrap();
    let end = data::written_len(&bytes);
    bytes[end..].copy_from_slice(&forged.content(&path).unwrap()[end..]);
    disk.set_content(&path, &bytes);
    assert_eq!(Store::open(disk, &identity(), SMALL).unwrap().1.entries.len(), 20);
}

#[test]
fn a_segment_set_aside_for_recycling_does_not_rejoin_the_log_after_a_power_cut() {
    let (disk, _) = recycled_log();
    let before = batches(&disk);
    disk.crash_losing_all();
    assert_eq!(batches(&disk), before);
}

#[test]
fn free_segments_are_deleted_when_the_disk_is_full() {
    let (disk, mut known) = recycled_log();
    let mut node = open(&disk, &mut known);
    disk.set_space(Some(disk.used()));
    node.take(node.model().last_index(), 1 << 20).unwrap();
    while node.trim().unwrap() {}
    assert_eq!((node.aborted, free_count(&disk)), (1, 0));
}

#[test]
fn an_operator_may_delete_free_segments_while_the_node_runs() {
    for free_bytes_max in [256 << 10, 0] {
        let (mut disk, mut known) = recycled_log();
        let mut node = open(&disk, &mut known);
        for path in disk.files().iter().filter(|path| path.ends_with(".free")) {
            disk.remove(path).unwrap();
        }
        node.store.set_recycling(free_bytes_max);
        while node.trim().unwrap() {}
        append(&mut node, &[540; 14]).unwrap();
        open(&disk, &mut known);
    }
}

#[test]
fn replacing_a_directory_deletes_its_free_segments() {
    let (mut disk, _) = recycled_log();
    let meta = data::verify(&mut disk, &identity()).unwrap().snapshot.unwrap().meta;
    data::replace(
        &mut disk,
        &identity(),
        HardState { term: meta.last.term, voted_for: None },
        meta,
        |_| false,
    )
    .unwrap();
    assert_eq!(free_count(&disk), 0);
}
