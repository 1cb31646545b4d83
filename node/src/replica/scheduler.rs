//! Decides who uses the disk next. It has one request at a time, and the node never waits for it.
//!
//! A save goes before all other *jobs*, but after each save one job may take a step, so that
//! neither starves. Jobs take turns, and most are also limited to a share of the disk's time, by a
//! pause after each step. Only the node's own snapshot can hold back saves, because it must keep up
//! with the log.

#[cfg(test)]
mod tests;

use data::{StoreError, Unfinished};
use strum::VariantArray;

use crate::limits::{IDLE_SYNCS, IDLE_US, PACED_STEP_US_MAX, RECORD_BUSY_US};
use crate::replica::Replica;
use crate::state::State;

/// The work on a node's files other than saves. Among equally urgent jobs, the one that has
/// waited longest goes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, VariantArray)]
enum Job {
    /// Recording how far the log is synced: see `data::recovery`.
    Reach,
    /// Reading committed entries in order to apply them.
    Unapplied,
    /// Recording a change of the members, or a doubt about the log.
    Record,
    /// Deleting unneeded files.
    Trim,
    OwnSnapshot,
    IncomingSnapshot,
    /// Switching to the next segment.
    Segment,
    /// Preparing the next segment in advance.
    Prepare,
    Scrub,
    /// Reading for followers and archivers that are behind.
    CatchUp,
    /// Finding the retained entries again after a start.
    Reindex,
}

/// The part of the disk's time that some jobs may take together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Share {
    /// All that the saves leave.
    Urgent,
    /// Half, or all while the log is idle.
    Half,
    Tenth,
}

impl Share {
    /// Returns the length of a step and the pause after it, as a multiple of the step.
    const fn parts(self) -> u64 {
        match self {
            Share::Urgent => 0,
            Share::Half => 2,
            Share::Tenth => 10,
        }
    }
}

/// The state of a node's decisions about its disk.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// The time at which the pause of each share ends.
    pause_until_us: [u64; 3],
    /// The number of steps so far, as it was after the last step of each job.
    last_steps: [u64; Job::VARIANTS.len()],
    step_count: u64,
    running: Option<Step>,
    /// Whether a save has ended, and no job has been offered the disk since.
    pub(super) is_jobs_turn: bool,
    /// Whether the next turn is due at once, because a step has ended and more may follow.
    pub(crate) wants_turn: bool,
    /// Whether this turn has yet to read the writes of clients, which should share the next save.
    pub(crate) awaits_clients: bool,
    /// The time since which the file `promised`, which records how far the log is synced, has been
    /// behind the log.
    unrecorded_since_us: Option<u64>,
    /// The earliest time of the next attempt to get space for a segment on a full disk.
    retry_at_us: u64,
}

/// A step of a job that has been started.
struct Step {
    share: Share,
    began_us: u64,
    /// The disk's times before the step.
    spent_before: DiskTime,
}

/// The time that all requests have taken so far, and for which calls have blocked.
#[derive(Clone, Copy)]
struct DiskTime {
    requests_us: u64,
    blocked_us: u64,
}

impl Scheduler {
    fn is_paused(&self, share: Share, is_log_idle: bool, now_us: u64) -> bool {
        now_us < self.pause_until_us[share as usize] && !(share == Share::Half && is_log_idle)
    }

    /// Begins the pause after the running step, if there is one.
    fn end_step(&mut self, spent: DiskTime) {
        let Some(Step { share, began_us, spent_before }) = self.running.take() else { return };
        // Without AIO, a request counts in both.
        let took_us = (spent.requests_us - spent_before.requests_us)
            .max(spent.blocked_us - spent_before.blocked_us);
        self.pause_until_us[share as usize] =
            began_us + share.parts() * took_us.min(PACED_STEP_US_MAX);
        self.wants_turn = true;
    }
}

impl Replica {
    /// Takes note of what the disk has done besides saves. Call it after each use of the store.
    pub(crate) fn note_disk(&mut self, state: &State) {
        if !self.store.is_busy() && self.scheduler.running.is_some() {
            self.scheduler.end_step(self.disk_time());
        }
        self.timing.note_requests(self.store.requests(), self.store.is_busy(), self.clock.now_us);
        self.take_snapshot_part(state);
        self.raft.set_in_memory(self.store.in_memory());
        self.postpone();
    }

    /// Tells raft what must wait. While a leader's last save is neither finished nor committed, its
    /// followers are busy with the same entries, so the next ones gather for all of them.
    pub(crate) fn postpone(&mut self) {
        let is_gathering = self.scheduler.awaits_clients && self.raft.is_leader();
        self.raft.postpone_saves(is_gathering || self.store.is_busy());
        self.raft.postpone_appends(is_gathering || self.is_saving_uncommitted());
    }

    pub(super) fn is_saving_uncommitted(&self) -> bool {
        self.raft.has_outstanding_save()
            && self.raft.commit_index().next() < self.raft.log().first_unsaved()
    }

    /// Lets a job have the disk before a save that is due, if it is the jobs' turn. Votes are
    /// too rare to starve them.
    pub(crate) fn start_job_before_save(&mut self, state: &State) -> Result<(), StoreError> {
        let is_owed = self.scheduler.is_jobs_turn || self.snapshot_policy().is_behind_log();
        let is_owed = is_owed && !self.raft.has_unsaved_vote();
        if is_owed && self.raft.wants_save() { self.start_job(state) } else { Ok(()) }
    }

    /// Gives a disk that no save needs to a job, and looks after the files. Call it at the end of
    /// each turn.
    pub(crate) fn maintain(&mut self, state: &State) -> Result<(), StoreError> {
        self.scheduler.wants_turn = false;
        self.store.set_recycling(self.config.log_limit(self.store.snapshot()));
        if !self.raft.wants_save() {
            self.start_job(state)?;
        }
        self.store.check_readable_after(state.last_applied().index)?;
        self.maintain_repairs(state)?;
        self.measure_space(state)?;
        self.store.set_space_short(self.snapshot_policy().is_space_short(state));
        self.timing.note_blocked(self.store.disk_usage().took_us(), self.clock.now_us);
        self.ticked = false;
        Ok(())
    }

    /// Starts a step of the first job that is due, unless the disk is busy.
    fn start_job(&mut self, state: &State) -> Result<(), StoreError> {
        if self.store.is_busy() || self.store.has_save_to_poll() {
            return Ok(());
        }
        let now_us = self.clock.now_us;
        let is_behind = self.store.has_unrecorded_reach() || self.store.has_lagging_copy();
        let scheduler = &mut self.scheduler;
        scheduler.is_jobs_turn = false;
        scheduler.unrecorded_since_us =
            is_behind.then_some(scheduler.unrecorded_since_us.unwrap_or(now_us));
        let is_log_idle = self.is_log_idle();
        let mut due: Vec<(Job, Share)> = (Job::VARIANTS.iter())
            .filter_map(|&job| Some((job, self.share_if_due(job, state)?)))
            .filter(|(_, share)| !self.scheduler.is_paused(*share, is_log_idle, now_us))
            .collect();
        // The reach goes first, to bound its lag, and so does deleting if files would pile up.
        let goes_first =
            |job| job == Job::Reach || job == Job::Trim && self.store.trim_falls_behind();
        due.sort_by_key(|&(job, share)| {
            (!goes_first(job), share != Share::Urgent, self.scheduler.last_steps[job as usize])
        });
        for (job, share) in due {
            if self.try_step(job, share, state)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the share in which a job may take a step now, or `None` if it has nothing to do.
    fn share_if_due(&self, job: Job, state: &State) -> Option<Share> {
        let store = &self.store;
        let may_need_space = !store.no_space() || self.scheduler.retry_at_us <= self.clock.now_us;
        let urgent_or = |is_urgent, share| if is_urgent { Share::Urgent } else { share };
        match job {
            Job::Reach => self.is_reach_due().then_some(Share::Tenth),
            Job::Unapplied => self.lacks_next_entry(state).then_some(Share::Urgent),
            Job::Record => store.has_urgent_record().then_some(Share::Urgent),
            // A repair ends only when the damaged files are gone.
            Job::Trim => store.needs_trim().then(|| {
                urgent_or(store.trim_is_urgent() || store.damage().is_some(), Share::Tenth)
            }),
            Job::OwnSnapshot => self.snapshot_policy().share_of_own(),
            Job::IncomingSnapshot => {
                self.snapshot_policy().must_write_incoming().then_some(Share::Urgent)
            }
            Job::Segment => (may_need_space && store.needs_segment()).then_some(Share::Urgent),
            Job::Prepare => (may_need_space && store.needs_prepare()).then_some(Share::Half),
            Job::Scrub => self.is_scrub_due().then_some(Share::Tenth),
            Job::CatchUp => {
                self.next_reader().map(|reader| urgent_or(self.is_overdue(reader), Share::Half))
            }
            Job::Reindex => store.is_reindexing().then_some(Share::Half),
        }
    }

    /// Starts a step of a job. Returns false if the job has found nothing that it can do.
    fn try_step(&mut self, job: Job, share: Share, state: &State) -> Result<bool, StoreError> {
        let began_us = self.clock.now_us;
        if matches!(job, Job::Reach | Job::Prepare | Job::Scrub | Job::Reindex)
            && self.store.lacks_descriptors()
        {
            return Ok(false);
        }
        if matches!(job, Job::Segment | Job::Prepare) {
            self.scheduler.retry_at_us = began_us + self.config.tick_us;
        }
        let spent_before = self.disk_time();
        let store = &mut self.store;
        let is_started = match job {
            Job::Reach => {
                self.scheduler.unrecorded_since_us = None;
                store.record_step().map(|()| true)?
            }
            Job::Unapplied => {
                self.read_entries(state.last_applied().index.next()).map(|()| true)?
            }
            Job::Record => store.record_step().map(|()| true)?,
            Job::Trim => store.trim_slice().map(|()| true)?,
            Job::OwnSnapshot => self.snapshot_handler().write_own()?,
            Job::IncomingSnapshot => store.snapshot_step(Unfinished::Incoming)?,
            Job::Segment => store.segment_step()?,
            Job::Prepare => store.prepare_slice().map(|()| store.is_busy() || !store.no_space())?,
            Job::Scrub => self.scrub_step().map(|()| true)?,
            Job::Reindex => store.reindex_step().map(|()| true)?,
            Job::CatchUp => self.read_for_next_reader().map(|()| true)?,
        };
        self.scheduler.step_count += 1;
        self.scheduler.last_steps[job as usize] = self.scheduler.step_count;
        self.scheduler.running = is_started.then_some(Step { share, began_us, spent_before });
        self.note_disk(state);
        Ok(is_started)
    }

    fn disk_time(&self) -> DiskTime {
        DiskTime {
            requests_us: self.store.requests().took_us(),
            blocked_us: self.store.disk_usage().took_us(),
        }
    }

    /// Whether the next entry to apply is committed, but must first be read from disk.
    pub(crate) fn lacks_next_entry(&self, state: &State) -> bool {
        let next = state.last_applied().index.next();
        next <= self.raft.commit_index() && !self.store.in_memory().contains(next)
    }

    /// Whether to record how far the log is synced. Under load that takes half of a tenth.
    fn is_reach_due(&self) -> bool {
        let busy_us = self.saves_us(2 * Share::Tenth.parts()).max(RECORD_BUSY_US);
        self.scheduler.unrecorded_since_us.is_some_and(|since_us| {
            self.is_log_idle() && self.store.has_unrecorded_reach()
                || since_us + busy_us <= self.clock.now_us
        })
    }

    /// Whether the last save is so long ago that no writer is likely to wait for the next sync.
    fn is_log_idle(&self) -> bool {
        !self.raft.wants_save()
            && self.saved_us + self.saves_us(IDLE_SYNCS).max(IDLE_US) <= self.clock.now_us
    }

    /// Returns the time that this disk needs for `count` saves.
    fn saves_us(&self, count: u64) -> u64 {
        count * self.store.last_save_us().min(PACED_STEP_US_MAX)
    }
}
