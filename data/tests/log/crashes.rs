//! Tests of crashes at any step: acknowledged saves survive, and an unfinished save survives as a
//! whole or not at all.

use data::fake::FakeDisk;
use data::{Options, SaveStatus, Store, StoreError};
use fastrand::Rng;
use raft::HardState;
use test_support::effort;

use crate::common::{Content, entry, new_disk, open, open_with, save, term_of, vote};

/// Drives a log through many random runs, each of which ends in a crash. The model knows what was
/// acknowledged, and what was under way when the run ended.
struct RandomRuns {
    rng: Rng,
    disk: FakeDisk,
    acknowledged: Content,
    under_way: Option<Content>,
    counts: Counts,
}

/// Counts of the events in the random runs, which show that the test has exercised enough.
#[derive(Default, Debug)]
struct Counts {
    saves: u64,
    crashes: u64,
    failures: u64,
    kept: u64,
    dropped: u64,
    recoveries_cut_short: u64,
    segments: u64,
}

struct RandomSave {
    hard_state: HardState,
    commit_index: u64,
    first: u64,
    entries: Vec<Vec<u8>>,
}

impl RandomRuns {
    fn new(seed: u64) -> RandomRuns {
        let counts = Counts::default();
        RandomRuns {
            rng: Rng::with_seed(seed),
            disk: new_disk(),
            acknowledged: Content::new(),
            under_way: None,
            counts,
        }
    }

    /// Recovers the log, makes random saves under injected faults, and ends with a crash.
    fn run(&mut self) {
        let mut store = self.recover();
        let steps = self.rng.u64(..60);
        match self.rng.u8(..6) {
            0 => self.disk.stop_after(steps),
            1 => self.disk.fail_sync_after(steps / 3),
            2 => self.disk.fail_write_after(steps / 3),
            _ => {}
        }
        for _ in 0..self.rng.u8(..25) {
            let acted = self.act(&mut store);
            if self.disk.is_held() {
                break;
            }
            if let Err(error) = acted {
                self.counts.failures += 1;
                // Once it failed, it fails for ever.
                assert!(!matches!(error, StoreError::Poisoned), "poisoned without a failure");
                let after =
                    save(&mut store, vote(1 << 40, 0), self.acknowledged.commit_index, 0, &[]);
                assert!(matches!(after, Err(StoreError::Poisoned)), "{after:?}");
                assert!(matches!(store.seal(), Err(StoreError::Poisoned)));
                assert!(matches!(store.prepare_slice(), Err(StoreError::Poisoned)));
                break;
            }
        }
        self.end_run();
    }

    fn act(&mut self, store: &mut Store) -> Result<(), StoreError> {
        match self.rng.u8(..10) {
            0 => store.seal(),
            1..4 => {
                if store.needs_prepare() {
                    store.prepare_slice()?;
                }
                Ok(())
            }
            _ => {
                let RandomSave { hard_state, commit_index, first, entries } = self.draw_save();
                self.under_way =
                    Some(self.acknowledged.after(hard_state, commit_index, first, &entries));
                self.disk.hold_requests(self.rng.u8(..8) == 0);
                if save(store, hard_state, commit_index, first, &entries)? == SaveStatus::Pending {
                    assert!(store.poll_saved()?.is_none(), "a sync finished by itself");
                    assert!(
                        !store.needs_prepare() && !store.needs_seal(),
                        "work beside a pending save"
                    );
                    if self.rng.bool() {
                        return Ok(()); // the run ends with the sync under way
                    }
                    self.disk.hold_requests(false);
                    self.disk.finish_request();
                    assert!(store.poll_saved()?.is_some());
                }
                self.counts.saves += 1;
                self.acknowledged = self.under_way.take().expect("it was put there");
                Ok(())
            }
        }
    }

    /// Draws a random save that raft might ask for: terms and votes do not fall, committed entries
    /// are not replaced.
    fn draw_save(&mut self) -> RandomSave {
        let Content { hard_state, commit_index, .. } = self.acknowledged;
        let next = self.acknowledged.last_index() + 1;
        let hard_state = match self.rng.u8(..5) {
            0 => vote(hard_state.term.0 + 1, self.rng.u64(..4)),
            1 if hard_state.voted_for.is_none() && hard_state.term.0 > 0 => {
                vote(hard_state.term.0, self.rng.u64(1..4))
            }
            _ => hard_state,
        };
        if self.rng.u8(..6) == 0 {
            return RandomSave { hard_state, commit_index, first: next, entries: Vec::new() };
        }
        let first =
            if self.rng.u8(..4) == 0 { self.rng.u64(commit_index + 1..=next) } else { next };
        let lowest = self
            .acknowledged
            .entries
            .get(crate::common::position(first) - 1)
            .map_or(0, |entry| term_of(entry));
        let term = self.rng.u64(lowest..=hard_state.term.0);
        let entries: Vec<Vec<u8>> = (0..self.rng.u8(1..4))
            .map(|_| {
                let len = match self.rng.u8(..24) {
                    0 | 1 => self.rng.usize(..40_000),
                    2 => self.rng.usize(..6000),
                    3 => 0,
                    _ => self.rng.usize(..300),
                };
                let fill = [0, 0xff, self.rng.u8(..)][self.rng.usize(..3)];
                entry(term, &vec![fill; len])
            })
            .collect();
        let last = first + entries.len() as u64 - 1;
        RandomSave { hard_state, commit_index: self.rng.u64(commit_index..=last), first, entries }
    }

    fn end_run(&mut self) {
        self.counts.crashes += 1;
        match self.rng.u8(..4) {
            0 => self.disk.kill(),
            1 => self.disk.crash_losing_all(),
            _ => self.disk.crash(self.rng.u64(..)),
        }
        self.disk.hold_requests(false);
    }

    /// Opens the log, maybe after attempts that were cut short, and compares it with the model.
    fn recover(&mut self) -> Store {
        while self.rng.u8(..3) == 0 {
            self.disk.stop_after(self.rng.u64(..20));
            let attempt = open(&self.disk);
            if attempt.is_err() {
                self.counts.recoveries_cut_short += 1;
            }
            if let (Ok((_, found)), Some(under_way)) = (attempt, &self.under_way) {
                // What a finished recovery has shown to raft must stay.
                let kept = found == *under_way;
                self.settle(kept);
            }
            self.end_run();
        }
        let (mut store, mut found) = open(&self.disk).expect("no crash leaves damage");
        if let Some(under_way) = &self.under_way {
            let kept = found == *under_way;
            self.settle(kept);
        }
        assert_eq!(found, self.acknowledged);
        if self.rng.u8(..4) == 0 {
            self.disk.crash_losing_all();
            (store, found) = open(&self.disk).expect("no crash leaves damage");
            assert_eq!(found, self.acknowledged, "recovery showed what was not durable");
        }
        store
    }

    fn settle(&mut self, kept: bool) {
        let under_way = self.under_way.take().expect("something was under way");
        if kept {
            self.counts.kept += 1;
            self.acknowledged = under_way;
        } else {
            self.counts.dropped += 1;
        }
    }
}

#[test]
#[ignore = "full tier"]
fn random_crashes_lose_nothing_and_invent_nothing() {
    let mut total = Counts::default();
    for seed in 0..effort::share(3000) {
        let mut runs = RandomRuns::new(seed);
        let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..6 {
                runs.run();
            }
            runs.recover();
            runs.counts.segments = segment_count(&runs.disk);
        }));
        if let Err(panic) = run {
            eprintln!("seed={seed}");
            std::panic::resume_unwind(panic);
        }
        let Counts { saves, crashes, failures, kept, dropped, recoveries_cut_short, segments } =
            runs.counts;
        total.saves += saves;
        total.crashes += crashes;
        total.failures += failures;
        total.kept += kept;
        total.dropped += dropped;
        total.recoveries_cut_short += recoveries_cut_short;
        total.segments += segments;
    }
    let Counts { saves, crashes, failures, kept, dropped, recoveries_cut_short, segments } = total;
    let runs = [(saves, 50_000), (crashes, 10_000), (failures, 2000), (segments, 8000)];
    let ends = [(kept, 500), (dropped, 500), (recoveries_cut_short, 1000)];
    assert!(
        runs.iter().chain(&ends).all(|(count, least)| effort::share(*least) <= *count),
        "too little happened: {total:?}"
    );
}

fn segment_count(disk: &FakeDisk) -> u64 {
    disk.files().iter().filter(|path| path.starts_with("log/")).count() as u64
}

/// Makes a fixed series of small and large saves through several segments, with preparation steps
/// in between. Ends at the first failure.
fn fixed_run(
    disk: &FakeDisk,
    acknowledged: &mut Content,
    under_way: &mut Option<Content>,
) -> Result<(), StoreError> {
    let Ok((mut store, found)) = open(disk) else { return Err(StoreError::Poisoned) };
    assert_eq!(found, *acknowledged);
    let unit = 1500;
    let mut save = |store: &mut Store, hard_state, first, payload_len: usize| {
        let entries: Vec<Vec<u8>> =
            (0..payload_len.min(1)).map(|_| entry(1, &vec![0x77; payload_len])).collect();
        *under_way = Some(acknowledged.after(hard_state, 1, first, &entries));
        save(store, hard_state, 1, first, &entries)?;
        *acknowledged = under_way.take().expect("it was put there");
        Ok::<(), StoreError>(())
    };
    save(&mut store, vote(1, 1), 2, 0)?;
    // Fills the first segment but for a little.
    save(&mut store, vote(1, 1), 2, 62_000)?;
    for round in 0..8 {
        while round % 2 == 0 && store.needs_prepare() {
            store.prepare_slice()?;
        }
        save(&mut store, vote(1, 1), 3, (15 + 2 * round) * unit)?;
        store.seal()?;
    }
    // Longer than the prepared segment; the spare is complete by now.
    while store.needs_prepare() {
        store.prepare_slice()?;
    }
    save(&mut store, vote(2, 0), 2, 90 * unit)?;
    save(&mut store, vote(2, 3), 3, 100)?;
    store.seal()
}

#[test]
#[ignore = "full tier"]
fn a_crash_at_any_step_of_a_segment_change_loses_nothing() {
    let disk = new_disk();
    fixed_run(&disk, &mut Content::new(), &mut None).expect("nothing fails");
    let segments = segment_count(&disk);
    assert!(7 <= segments, "too few segments to show anything: {segments}");
    let all_steps = disk.steps();
    let mut cut_short = 0;
    for steps in effort::sample(0..all_steps) {
        let disk = new_disk();
        let mut acknowledged = Content::new();
        let mut under_way = None;
        disk.stop_after(steps);
        cut_short += u64::from(fixed_run(&disk, &mut acknowledged, &mut under_way).is_err());
        for seed in 0..6 {
            let disk = disk.fork();
            disk.crash(seed);
            let found = recover_through_crashes(&disk, &format!("step {steps}, seed {seed}"));
            assert!(
                found == acknowledged || Some(&found) == under_way.as_ref(),
                "step {steps}, seed {seed}: {found:?}"
            );
        }
    }
    assert!(effort::share(all_steps / 2) < cut_short, "few of {all_steps} steps were reached");
}

/// Recovers the log and returns its content. Also crashes recovery at each of its steps, and checks
/// that the log still opens with anything that recovery had returned.
fn recover_through_crashes(disk: &FakeDisk, what: &str) -> Content {
    let straight = disk.fork();
    let before = straight.steps();
    let (_, found) = open(&straight).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(
        open(&straight).expect("it was just opened").1,
        found,
        "{what}: the second recovery"
    );
    for steps in 0..straight.steps() - before {
        let disk = disk.fork();
        disk.stop_after(steps);
        let attempt = open(&disk).map(|(_, content)| content).ok();
        disk.crash(steps ^ 0x9e37);
        let (_, after) = open(&disk)
            .unwrap_or_else(|error| panic!("{what}, then step {steps} of recovery: {error}"));
        assert!(
            attempt.is_none_or(|attempt| attempt == after),
            "{what}, then step {steps} of recovery: what was shown is gone"
        );
    }
    found
}

#[test]
fn a_failed_write_or_sync_stops_the_log_and_loses_nothing() {
    let healthy = new_disk();
    fixed_run(&healthy, &mut Content::new(), &mut None).expect("nothing fails");
    for (what, fail) in [
        ("write", FakeDisk::fail_write_after as fn(&FakeDisk, u64)),
        ("sync", FakeDisk::fail_sync_after),
    ] {
        let mut failures = 0;
        for nth in 0..healthy.steps() {
            let disk = new_disk();
            let mut acknowledged = Content::new();
            let mut under_way = None;
            fail(&disk, nth);
            if fixed_run(&disk, &mut acknowledged, &mut under_way).is_ok() {
                break;
            }
            failures += 1;
            // First the process alone is gone: the page cache shows what the disk does not have.
            // Then the power is cut.
            disk.kill();
            let (_, found) = open(&disk).unwrap_or_else(|error| panic!("{what} {nth}: {error}"));
            assert!(
                found == acknowledged || Some(&found) == under_way.as_ref(),
                "{what} {nth}: {found:?}"
            );
            disk.crash_losing_all();
            let (_, after) = open(&disk).unwrap_or_else(|error| panic!("{what} {nth}: {error}"));
            assert_eq!(after, found, "{what} {nth}: recovery took the page cache's word");
        }
        assert!(30 < failures, "{what}: only {failures} failures");
    }
}

#[test]
#[ignore = "full tier"]
fn a_crash_at_any_step_towards_a_longer_segment_loses_nothing() {
    // Segments have 2.25 MiB. The longer one holds both huge batches.
    let options = Options { max_log_bytes: Some(9 << 20), ..Options::default() };
    let saves = [vec![entry(1, &vec![7; 1 << 20]); 4], vec![entry(1, &vec![8; 1 << 20]); 4]];
    let one = Content::new().after(vote(1, 1), 1, 2, &saves[0]);
    let contents = [Content::new(), one.clone(), one.after(vote(1, 1), 1, 6, &saves[1])];
    // Makes the saves from this one on. Returns how many are acknowledged then.
    let save_from = |store: &mut Store, done: usize| {
        let fails =
            |at: &usize| save(store, vote(1, 1), 1, 2 + 4 * *at as u64, &saves[*at]).is_err();
        (done..2).find(fails).unwrap_or(2)
    };
    let run = |steps| {
        let disk = new_disk();
        let (mut store, _) = open_with(&disk, options).expect("a new log opens");
        store.prepare_slice().expect("the disk is healthy"); // still for the usual length
        let before = disk.steps();
        disk.stop_after(steps);
        (save_from(&mut store, 0), disk.steps() - before, disk)
    };
    let (_, all_steps, whole) = run(10_000);
    assert_eq!(whole.content("log/0000000000000002.seg").map(|bytes| bytes.len() >> 20), Some(16));
    assert_eq!(segment_count(&whole), 2);

    // The early steps only add zeros.
    for steps in (0..=all_steps).filter(|steps| steps % 100 == 0 || all_steps < steps + 18) {
        let (acknowledged, _, stopped) = run(steps);
        for seed in 0..effort::share(10) {
            let disk = stopped.fork();
            let case = format!("step {steps}, seed {seed}");
            disk.crash(10 * steps + seed);
            let (mut store, found) = open_with(&disk, options).expect(&case);
            let kept = contents.iter().position(|content| *content == found).expect(&case);
            assert!(kept == acknowledged || kept == acknowledged + 1, "{case}");
            assert_eq!(save_from(&mut store, kept), 2, "{case}");
            disk.crash_losing_all();
            assert!(open_with(&disk, options).expect(&case).1 == contents[2], "{case}");
        }
    }
}

#[test]
fn the_fake_disk_counts_what_is_lost_in_crashes() {
    use data::Disk;
    let mut disk = FakeDisk::new();
    let file = disk
        .create("file")
        .and_then(|file| file.write_at(0, &[1; 2_000]).map(|()| file))
        .expect("it is healthy");
    file.sync().and_then(|()| disk.sync_dir("")).expect("it is healthy");
    disk.crash_losing_all();
    assert_eq!(disk.lost_sectors(), 0, "all was synced");
    let rewrite = |disk: &mut FakeDisk| {
        let file = disk.open("file").expect("it exists");
        // The first sector as it was, the second and the third not.
        file.write_at(0, &[1; 512])
            .and_then(|()| file.write_at(600, &[2; 600]))
            .expect("it is healthy");
    };
    rewrite(&mut disk);
    disk.kill();
    assert_eq!(disk.lost_sectors(), 0, "the system continues");
    disk.crash_losing_all();
    assert_eq!(disk.lost_sectors(), 2);
    rewrite(&mut disk);
    let file = disk.open("file").expect("it exists");
    disk.fail_sync_after(0);
    file.sync().expect_err("as it was told");
    disk.crash_losing_all();
    assert_eq!(disk.lost_sectors(), 4, "a failed sync saves nothing");
}
