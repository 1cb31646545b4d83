//! Tests of crashes and full disks at any step of taking, receiving and installing snapshots, and
//! of compacting the log.

use data::fake::FakeDisk;
use data::{SnapshotMeta, StoreError};
use fastrand::Rng;
use raft::{HardState, Term};
use test_support::effort;

use crate::common::{entry, new_disk, segments_in_use, vote};
use crate::snapshot_model::{Known, Node};
use crate::snapshots::id;

/// Runs a fixed scenario with every kind of snapshot operation. Ends at the first failure.
fn fixed_run(disk: &FakeDisk, known: &mut Known) -> Result<(), StoreError> {
    first_half(disk, known)?;
    second_half(disk, known)
}

/// Takes snapshots between saves, compacts the log, replaces its tail, and leaves two snapshots
/// unfinished.
fn first_half(disk: &FakeDisk, known: &mut Known) -> Result<(), StoreError> {
    let Ok(mut node) = Node::open(disk, known) else { return Err(StoreError::Poisoned) };
    node.new_term(1)?;
    node.append(3000)?;
    for _ in 0..6 {
        node.append(900)?;
    }
    node.store.seal()?;
    node.commit()?;
    // With saves between its slices, one of them in a new segment.
    node.begin_taking(6)?;
    while !node.continue_taking(60_000)? {
        node.append(1800)?;
        node.prepare()?;
    }
    node.compact(4)?;
    while node.trim()? {}
    node.append(2000)?;
    node.commit()?;
    // An uncommitted tail over more than a segment, which a new leader replaces: some of it may
    // then be the first thing in the log.
    for _ in 0..4 {
        node.append(1500)?;
    }
    node.new_term(0)?;
    let first = node.model().commit_index + 1;
    let hard_state = node.model().hard_state;
    node.save(hard_state, first - 1, first, &[entry(hard_state.term.0, &[1; 800])])?;
    node.commit()?;
    let last = node.model().last_index();
    node.take(last, 1 << 20)?;
    node.compact(last - 1)?;
    while node.trim()? {
        node.append(700)?;
    }
    node.compact(last)?;
    while node.trim()? {}
    // Two that are not finished.
    node.begin_taking(last)?;
    node.continue_taking(70_000)?;
    node.store.abort_snapshot(data::Unfinished::Own)?;
    node.begin_taking(last)?;
    node.begin_receiving(id(last + 9, 9))?;
    node.continue_receiving(100)?;
    Ok(())
}

/// Receives three snapshots: one whose last entry the log holds, one that conflicts with the log,
/// and one beyond its end.
fn second_half(disk: &FakeDisk, known: &mut Known) -> Result<(), StoreError> {
    let Ok(mut node) = Node::open(disk, known) else { return Err(StoreError::Poisoned) };
    for _ in 0..3 {
        node.append(600)?;
    }
    let last = node.model().last_index();
    let held = node.model().id_at(last - 1);
    node.receive(held, 50_000)?;
    node.compact(last - 2)?;
    while node.trim()? {}
    node.begin_receiving(id(last, 7))?;
    while !node.continue_receiving(40_000)? {
        node.append(100)?;
    }
    while node.trim()? {}
    node.append(1000)?;
    node.store.seal()?;
    let last = node.model().last_index();
    // The term is known to be later than the snapshot's by now.
    node.save(vote(20, 2), last, last + 1, &[])?;
    node.receive(id(last + 30, 12), 1 << 20)?;
    for _ in 0..5 {
        node.append(1200)?;
        node.prepare()?;
    }
    while node.trim()? {}
    node.commit()?;
    let last = node.model().last_index();
    node.take(last - 2, 1 << 20)?;
    node.compact(last - 2)?;
    while node.trim()? {}
    node.store.seal()
}

/// A function that simulates one kind of power cut, or a killed process.
pub(crate) type Crash = fn(&FakeDisk);

/// The kinds of crash that the tests try, each with a description.
pub(crate) const CRASHES: [(&str, Crash); 9] = [
    ("killed", FakeDisk::kill),
    ("all unsynced lost", FakeDisk::crash_losing_all),
    ("names without bytes", FakeDisk::crash_keeping_names),
    ("torn after 1 byte", |disk| disk.crash_tearing_at(1)),
    ("torn after 64 bytes", |disk| disk.crash_tearing_at(64)),
    ("torn after 700 bytes", |disk| disk.crash_tearing_at(700)),
    ("in any mixture, 1", |disk| disk.crash(104)),
    ("in any mixture, 2", |disk| disk.crash(101)),
    ("in any mixture, 3", |disk| disk.crash(106)),
];

#[test]
#[ignore = "full tier"]
fn a_crash_at_any_step_of_a_snapshot_loses_nothing_that_was_acknowledged() {
    let healthy = new_disk();
    fixed_run(&healthy, &mut Known::new()).expect("nothing fails");
    let all_steps = healthy.steps();
    let mut recoveries = 0;
    for steps in effort::sample(0..all_steps - new_disk().steps()) {
        let disk = new_disk();
        let mut known = Known::new();
        disk.stop_after(steps);
        assert!(fixed_run(&disk, &mut known).is_err(), "the run did not reach step {steps}");
        for (what, crash) in CRASHES {
            let disk = disk.fork();
            crash(&disk);
            recoveries += recover_through_crashes(&disk, &known, &format!("step {steps}, {what}"));
        }
    }
    assert!(effort::share(5 * all_steps) < recoveries, "{recoveries} recoveries were cut short");
}

/// Crashes recovery at each of its steps, and checks that the disk still opens in a state that the
/// model allows. Also checks that the recovered node works. Returns how many recoveries were
/// interrupted.
pub(crate) fn recover_through_crashes(disk: &FakeDisk, known: &Known, what: &str) -> u64 {
    let straight = disk.fork();
    let before = straight.steps();
    let mut found = known.clone();
    drop(found.open(&straight).unwrap_or_else(|error| panic!("{what}: {error}")));
    let recovery_steps = straight.steps() - before;
    straight.crash_losing_all();
    let shown = found.acknowledged.clone();
    assert_works(&straight, &mut found, what);
    for steps in 0..recovery_steps {
        let disk = disk.fork();
        let mut after = known.clone();
        disk.stop_after(steps);
        let attempt = after.open(&disk).is_ok();
        disk.crash(steps ^ 0x9e37);
        after
            .open(&disk)
            .unwrap_or_else(|error| panic!("{what}, then step {steps} of recovery: {error}"));
        assert!(
            !attempt || after.acknowledged == shown,
            "{what}, then step {steps} of recovery: what was shown is gone"
        );
    }
    recovery_steps
}

/// Asserts that a node on this disk can save, take a snapshot, compact and restart, and leaves no
/// unneeded files.
fn assert_works(disk: &FakeDisk, known: &mut Known, what: &str) {
    let mut node = Node::open(disk, known).unwrap_or_else(|error| panic!("{what}: again: {error}"));
    let mut go_on = || {
        node.new_term(0)?;
        node.append(5000)?;
        node.commit()?;
        let last = node.model().last_index();
        node.take(last, 1 << 20)?;
        node.compact(last)?;
        node.store.seal()?;
        while node.trim()? {}
        Ok::<(), StoreError>(())
    };
    go_on().unwrap_or_else(|error| panic!("{what}: it does not work: {error}"));
    assert_eq!(segments_in_use(disk).len(), 1, "{what}: files that nobody needs");
    let snapshots = disk.files().iter().filter(|path| path.starts_with("snapshot/")).count();
    assert_eq!(snapshots, 1, "{what}: files that nobody needs: {:?}", disk.files());
    disk.crash_losing_all();
    drop(Node::open(disk, known).unwrap_or_else(|error| panic!("{what}: after that: {error}")));
}

/// Returns a disk with a committed log and a snapshot.
fn settled(known: &mut Known) -> FakeDisk {
    let disk = new_disk();
    let mut node = Node::open(&disk, known).expect("a new log opens");
    let mut settle = || {
        node.new_term(1)?;
        for _ in 0..14 {
            node.append_exactly(900)?;
        }
        node.commit()?;
        node.take(5, 1 << 20)
    };
    settle().expect("the disk is healthy");
    disk
}

/// Takes or receives a snapshot of three chunks.
fn take_or_receive(node: &mut Node<'_>, taken: bool) -> Result<(), StoreError> {
    if taken { node.take(13, 50_000) } else { node.receive(id(34, 5), 50_000) }
}

/// Asserts that a snapshot that a full disk has aborted left no files, that saves still work, and
/// that a retry succeeds once there is space.
fn assert_works_after_abort(disk: &FakeDisk, mut node: Node<'_>, taken: bool, what: &str) {
    assert!(node.store.snapshot_no_space(), "{what}");
    assert!(!node.store.snapshot_in_progress() && node.store.incoming_len().is_none(), "{what}");
    let leftovers: Vec<String> =
        disk.files().into_iter().filter(|path| path.ends_with(".tmp")).collect();
    assert!(leftovers.is_empty(), "{what}: {leftovers:?}");
    node.append_exactly(300).unwrap_or_else(|error| panic!("{what}: {error}"));
    node.known.check(&node.store);
    disk.set_space(None);
    let before = node.model().snapshot;
    take_or_receive(&mut node, taken).unwrap_or_else(|error| panic!("{what}, with space: {error}"));
    assert!(
        before < node.model().snapshot && !node.store.snapshot_no_space(),
        "{what}, with space"
    );
}

#[test]
fn without_space_for_a_snapshot_the_node_continues_without_one() {
    for taken in [true, false] {
        let mut aborted = 0;
        let mut finished = 0;
        for space in (0..160_000).step_by(4000) {
            let mut known = Known::new();
            let disk = settled(&mut known);
            let mut node = Node::open(&disk, &mut known).expect("it is healthy");
            disk.set_space(Some(disk.used() + space));
            take_or_receive(&mut node, taken)
                .unwrap_or_else(|error| panic!("{space} bytes: {error}"));
            if node.aborted > 0 {
                aborted += 1;
                assert_works_after_abort(&disk, node, taken, &format!("{space} bytes"));
            } else {
                finished += 1;
            }
            disk.crash_losing_all();
            drop(known.open(&disk).unwrap_or_else(|error| panic!("{space} bytes: {error}")));
        }
        assert!(10 < aborted && 1 < finished, "{aborted} aborted, {finished} finished");
    }
}

#[test]
fn a_full_disk_at_any_step_of_a_snapshot_stops_the_node_only_during_a_rename() {
    for taken in [true, false] {
        let mut aborted = 0;
        let mut stopped = Vec::new();
        for steps in 0.. {
            let mut known = Known::new();
            let disk = settled(&mut known);
            let mut node = Node::open(&disk, &mut known).expect("it is healthy");
            disk.full_after(steps);
            let before = node.model().snapshot;
            match take_or_receive(&mut node, taken) {
                Ok(()) if node.aborted > 0 => {
                    aborted += 1;
                    assert_eq!(node.model().snapshot, before);
                    assert_works_after_abort(&disk, node, taken, &format!("step {steps}"));
                }
                Ok(()) => break,
                Err(error) => {
                    assert!(matches!(
                        node.store.abort_snapshot(data::Unfinished::Own),
                        Err(StoreError::Poisoned)
                    ));
                    stopped.push(error.to_string());
                }
            }
            for crash in [FakeDisk::kill, FakeDisk::crash_losing_all] {
                crash(&disk);
                drop(known.open(&disk).unwrap_or_else(|error| panic!("step {steps}: {error}")));
            }
        }
        let name = "snapshot: sync failed: ";
        let log = "log/0000000000000003.seg: ";
        // A rename whose directory was not synced may last or not; and the installation is a write
        // to the log like any other.
        assert!(stopped[0].starts_with(name), "{stopped:?}");
        assert!(
            stopped[1..]
                .iter()
                .all(|error| error.starts_with(log) || error.starts_with("promised")),
            "{stopped:?}"
        );
        assert_eq!(
            stopped.len(),
            if taken { 1 } else { 7 },
            "the name, then write and sync of the base batch and of `promised`: {stopped:?}"
        );
        assert!(5 <= aborted, "{aborted} aborted");
    }
}

/// Counts of the events in the random runs, which show that the test has exercised enough.
#[derive(Default, Debug)]
struct Counts {
    taken: u64,
    received: u64,
    installed: u64,
    trimmed: u64,
    replaced: u64,
    pending: u64,
    beside_pending: u64,
    aborted: u64,
    failures: u64,
    recoveries_cut_short: u64,
}

/// Opens a node and makes a random number of random operations, up to the first injected failure.
fn random_run(disk: &FakeDisk, known: &mut Known, rng: &mut Rng, counts: &mut Counts) {
    let mut node = Node::open(disk, known).expect("no crash leaves damage");
    let steps = rng.u64(..120);
    match rng.u8(..6) {
        0 => disk.stop_after(steps),
        1 => disk.fail_sync_after(steps / 3),
        2 => disk.fail_write_after(steps / 3),
        _ => {}
    }
    for _ in 0..rng.u8(..60) {
        match random_act(disk, &mut node, rng, counts) {
            Ok(()) => {}
            Err(error) => {
                counts.failures += 1;
                assert!(!matches!(error, StoreError::Poisoned), "poisoned without a failure");
                let steps = disk.steps();
                assert!(
                    matches!(
                        node.store.abort_snapshot(data::Unfinished::Own),
                        Err(StoreError::Poisoned)
                    ),
                    "it goes on after {error}"
                );
                assert!(
                    matches!(node.store.trim_slice(), Err(StoreError::Poisoned)),
                    "it goes on after {error}"
                );
                assert_eq!(disk.steps(), steps);
                break;
            }
        }
    }
    counts.aborted += node.aborted;
}

fn random_act(
    disk: &FakeDisk,
    node: &mut Node<'_>,
    rng: &mut Rng,
    counts: &mut Counts,
) -> Result<(), StoreError> {
    let pending = !node.known.under_way.is_empty();
    counts.beside_pending += u64::from(pending);
    let commit = node.model().commit_index;
    let last = node.model().last_index();
    let covered = node.model().covered();
    match rng.u8(..20) {
        0 | 19 if pending => {
            let held = disk.is_held();
            disk.finish_request();
            disk.hold_requests(false);
            let saved = node.store.poll_saved()?;
            assert!(
                saved.is_some() || !held || node.store.needs_segment(),
                "a sync that has finished"
            );
            if saved.is_some() {
                let change = node.known.under_way.pop().expect("a save was under way");
                node.known.acknowledged.apply(&change);
            }
        }
        1 if !pending => node.store.seal()?,
        2 | 3 => {
            node.store.wait()?;
            let syncs = disk.syncs();
            match rng.u8(..6) {
                0 => node.store.record_step()?,
                1 | 2 => _ = node.store.segment_step()?,
                _ => node.prepare()?,
            }
            assert!(disk.syncs() <= syncs + 1, "a step with several syncs");
        }
        4 if !node.store.snapshot_in_progress() && covered < commit => {
            node.begin_taking(rng.u64(covered.max(node.model().base.index.0).max(1)..=commit))?;
        }
        5..=7 if node.store.snapshot_in_progress() => {
            counts.taken += u64::from(
                node.continue_taking(rng.usize(1..100_000))? && node.model().covered() > covered,
            );
        }
        8 => {
            let lowest = node.store.first_index().0 - 1;
            if lowest < covered {
                node.compact(rng.u64(lowest..=covered))?;
            }
        }
        9 | 10 => counts.trimmed += u64::from(node.trim()?),
        11 if !pending => {
            let index = rng.u64(covered + 1..covered.max(commit) + 20);
            let term = node.model().hard_state.term.0 + rng.u64(..2);
            // What is committed is the same everywhere.
            let agrees = index <= commit || (index <= last && rng.bool());
            let beyond = id(index, term.max(1));
            node.begin_receiving(if agrees { node.model().id_at(index) } else { beyond })?;
        }
        12..=14 if !pending && node.incoming.is_some() => {
            let base = node.model().base;
            let before = node.model().snapshot;
            let last_incoming = node.incoming.as_ref().map_or(id(0, 0), |(last, _)| *last);
            // Committed entries are the same everywhere, so no leader sends a snapshot that
            // contradicts them.
            let committed = node.model().id_at(last_incoming.index.0.clamp(base.index.0, commit));
            if committed.index == last_incoming.index && committed != last_incoming
                || last_incoming.term < committed.term
            {
                node.incoming = None;
                return node.store.abort_snapshot(data::Unfinished::Incoming);
            }
            node.continue_receiving(rng.usize(1..100_000))?;
            counts.received += u64::from(node.model().snapshot != before);
            counts.installed += u64::from(node.model().base != base);
        }
        15 => match rng.u8(..4) {
            0 => node.store.abort_snapshot(data::Unfinished::Own)?,
            1 => {
                node.store.abort_snapshot(data::Unfinished::Incoming)?;
                node.incoming = None;
            }
            _ => disk.set_space(rng.bool().then(|| disk.used() + rng.u64(..80_000))),
        },
        _ if !pending && !node.store.no_space() => {
            let HardState { term, .. } = node.model().hard_state;
            let hard_state = if rng.u8(..5) == 0 {
                vote(term.0 + 1, rng.u64(..4))
            } else {
                node.model().hard_state
            };
            let first = if rng.u8(..3) == 0 { rng.u64(commit + 1..=last + 1) } else { last + 1 };
            let lowest = node.model().id_at(first - 1).term;
            let entries: Vec<Vec<u8>> = (0..rng.u8(..4))
                .map(|_| {
                    entry(
                        rng.u64(lowest.0..=hard_state.term.0),
                        &vec![rng.u8(..); rng.usize(..100) * rng.usize(1..30)],
                    )
                })
                .scan(Term(0), |highest, entry| {
                    // Terms do not fall within a save either.
                    let falls = crate::common::term_of(&entry) < highest.0;
                    *highest = Term(crate::common::term_of(&entry).max(highest.0));
                    (!falls).then_some(entry)
                })
                .collect();
            let first = if entries.is_empty() { last + 1 } else { first };
            counts.replaced += u64::from(first <= last);
            let end = first + entries.len() as u64 - 1;
            disk.hold_requests(rng.u8(..6) == 0);
            let synced = node.save(hard_state, rng.u64(commit..=end), first, &entries)?;
            counts.pending += u64::from(!synced);
        }
        _ => {}
    }
    if node.known.under_way.is_empty() {
        node.known.check(&node.store);
    }
    Ok(())
}

/// Crashes the disk, and sometimes again during the recoveries that follow.
fn end_run(disk: &FakeDisk, known: &mut Known, rng: &mut Rng, counts: &mut Counts) {
    disk.set_space(None);
    loop {
        match rng.u8(..5) {
            0 => disk.kill(),
            1 => disk.crash_losing_all(),
            2 => disk.crash_keeping_names(),
            _ => disk.crash(rng.u64(..)),
        }
        disk.hold_requests(false);
        if rng.u8(..3) > 0 {
            return;
        }
        disk.stop_after(rng.u64(..20));
        counts.recoveries_cut_short += u64::from(known.open(disk).is_err());
    }
}

#[test]
fn random_crashes_with_snapshots_lose_nothing_and_invent_nothing() {
    let mut total = Counts::default();
    for seed in 0..effort::share(1000) {
        let run = std::panic::catch_unwind(|| {
            let mut rng = Rng::with_seed(seed);
            let disk = new_disk();
            let mut known = Known::new();
            let mut counts = Counts::default();
            for _ in 0..6 {
                random_run(&disk, &mut known, &mut rng, &mut counts);
                end_run(&disk, &mut known, &mut rng, &mut counts);
            }
            drop(known.open(&disk).expect("no crash leaves damage"));
            counts
        });
        let counts = run.unwrap_or_else(|panic| {
            eprintln!("seed={seed}");
            std::panic::resume_unwind(panic);
        });
        total.add(&counts);
    }
    let Counts { taken, received, installed, trimmed, replaced, .. } = total;
    let Counts { pending, beside_pending, aborted, failures, recoveries_cut_short, .. } = total;
    let enough = [
        (taken, 1500),
        (received, 500),
        (installed, 300),
        (trimmed, 500),
        (replaced, 2000),
        (pending, 2000),
    ];
    let faults =
        [(beside_pending, 5000), (aborted, 200), (failures, 500), (recoveries_cut_short, 1000)];
    assert!(
        enough.iter().chain(&faults).all(|(count, least)| effort::share(*least) <= *count),
        "too little happened: {total:?}"
    );
}

impl Counts {
    fn add(&mut self, other: &Counts) {
        let Counts {
            taken,
            received,
            installed,
            trimmed,
            replaced,
            pending,
            beside_pending,
            aborted,
            ..
        } = self;
        for (sum, count) in [
            (taken, other.taken),
            (received, other.received),
            (installed, other.installed),
            (trimmed, other.trimmed),
            (replaced, other.replaced),
            (pending, other.pending),
            (beside_pending, other.beside_pending),
            (aborted, other.aborted),
            (&mut self.failures, other.failures),
            (&mut self.recoveries_cut_short, other.recoveries_cut_short),
        ] {
            *sum += count;
        }
    }
}

/// Returns a node that has a segment and an older snapshot to remove, both large.
fn with_large_files<'a>(disk: &FakeDisk, known: &'a mut Known) -> Node<'a> {
    disk.set_space(Some(100 << 20)); // too little for a segment with capacity for later batches
    let mut node = Node::open(disk, known).expect("a new log opens");
    let mut fill = || {
        node.new_term(1)?;
        node.append_exactly(9 << 20)?;
        for _ in 0..6 {
            node.append(900)?;
        }
        node.commit()?;
        node.store.begin_snapshot(SnapshotMeta { last: node.model().id_at(4), time_ms: 40 });
        node.store.write_snapshot(&vec![7; 10 << 20]);
        assert!(node.store.finish_snapshot()?.is_some());
        node.take(7, 1 << 20)?;
        node.compact(7)
    };
    fill().expect("the disk is healthy");
    assert_eq!(large_files(disk).len(), 2);
    node
}

fn large_files(disk: &FakeDisk) -> Vec<u64> {
    let len = |path: &String| disk.content(path).map_or(0, |bytes| bytes.len() as u64);
    disk.files().iter().map(len).filter(|len| 4 << 20 < *len).collect()
}

fn temporary_files(disk: &FakeDisk) -> Vec<String> {
    disk.files().into_iter().filter(|path| path.ends_with(".tmp")).collect()
}

#[test]
fn a_large_file_is_deleted_in_slices() {
    let disk = new_disk();
    let mut known = Known::new();
    let mut node = with_large_files(&disk, &mut known);
    let mut used = disk.used();
    let mut calls = 0;
    while node.trim().expect("the disk is healthy") {
        assert!(used <= disk.used() + (4 << 20), "{used} bytes, then {}", disk.used());
        used = disk.used();
        calls += 1;
    }
    assert!(8 <= calls, "{calls} calls");
    assert!(
        large_files(&disk).is_empty() && temporary_files(&disk).is_empty(),
        "{:?}",
        disk.files()
    );
}

#[test]
#[ignore = "full tier"]
fn a_file_whose_deletion_was_interrupted_by_a_crash_is_ignored() {
    let disk = new_disk();
    let mut known = Known::new();
    let mut node = with_large_files(&disk, &mut known);
    let before = disk.steps();
    while node.trim().expect("the disk is healthy") {}
    let steps = disk.steps() - before;
    let mut seen = 0;
    for cut in effort::sample(0..steps) {
        // A start removes the older snapshot at once, so every run is a new one.
        let disk = new_disk();
        let mut known = Known::new();
        let mut node = with_large_files(&disk, &mut known);
        disk.stop_after(cut);
        while node.trim().is_ok() {}
        seen += temporary_files(&disk).len();
        for (what, crash) in CRASHES {
            let disk = disk.fork();
            let mut known = node.known.clone();
            crash(&disk);
            drop(known.open(&disk).unwrap_or_else(|error| panic!("step {cut}, {what}: {error}")));
            assert!(temporary_files(&disk).is_empty(), "step {cut}, {what}: {:?}", disk.files());
        }
    }
    assert!(effort::share(6) <= seen, "{seen} temporary files: the slices were not cut short");
}
