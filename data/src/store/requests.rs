//! The store's one request in flight, and what happens when it completes. Part of [`Store`].
//!
//! Every step of the store's work ends with one request at most, and no step begins before the last
//! request has completed. So the disk sees all changes in their order, and a crash leaves what it
//! would leave if each step had waited. That lets a step update the store's memory at once: only a
//! save must not be reported early. If a step is called while the disk is busy, it waits, which
//! suits starts and offline commands. A running node asks [`Store::is_busy`] first.

use std::io;

use raft::SaveId;

use crate::disk::Completion;
use crate::disk::usage::{DiskCall, DiskUsage};
use crate::error::StoreError;
use crate::snapshot::files::{Unfinished, store_error};
use crate::snapshot::parity::PARITY;
use crate::store::reading::Read;
use crate::store::{Store, io_error};

/// The purpose of the request in flight.
#[derive(Debug)]
pub(super) enum Job {
    /// The synced write of a batch.
    Batch,
    /// A sync or synced write of this file or directory. Its failure poisons the store.
    Sync {
        file: String,
        what: &'static str,
    },
    /// A step of preparing the next segment.
    Spare(DiskCall),
    Snapshot(Unfinished, DiskCall),
    /// A step of saving the parity of the newest snapshot. The last one writes it.
    Parity {
        is_last: bool,
    },
    Read(Read),
}

impl Job {
    /// Returns how the request is counted. A synced write counts as a sync.
    fn kind(&self) -> DiskCall {
        match self {
            Job::Batch | Job::Sync { .. } | Job::Parity { .. } => DiskCall::Sync,
            Job::Spare(kind) | Job::Snapshot(_, kind) => *kind,
            Job::Read(_) => DiskCall::Read,
        }
    }
}

impl Store {
    /// Whether a request is in flight, so that any further step would wait for the disk.
    pub fn is_busy(&self) -> bool {
        self.job.is_some()
    }

    /// Returns the count and duration of the completed requests.
    pub fn requests(&self) -> DiskUsage {
        self.requests
    }

    /// Goes on with the work whose request has completed, and returns the id of the pending save
    /// once it is durable. A save that has waited for the next segment is started here.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a request has failed, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    pub fn poll_saved(&mut self) -> Result<Option<SaveId>, StoreError> {
        self.poison_on_error(Store::poll)?;
        if self.can_resume_save() {
            let save = self.waiting.as_ref().expect("it can be resumed").save.clone();
            self.write_save(&save)?;
        }
        Ok(self.saved.take())
    }

    /// Waits until no request is in flight.
    ///
    /// # Errors
    ///
    /// Those of [`Store::poll_saved`].
    pub fn wait(&mut self) -> Result<(), StoreError> {
        self.poison_on_error(|store| {
            while store.job.is_some() {
                let completion = store.disk.wait();
                store.complete(completion)?;
            }
            Ok(())
        })
    }

    /// Runs a step that uses the disk, after the request in flight. The step may leave a request of
    /// its own, which it names with `expect`. A failure poisons the store.
    pub(super) fn step<T>(
        &mut self,
        act: impl FnOnce(&mut Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.wait()?;
        self.poison_on_error(|store| {
            let result = act(store)?;
            store.poll()?;
            Ok(result)
        })
    }

    /// Notes the purpose of the request that the current step has started, if it has started one.
    pub(super) fn expect(&mut self, job: Job) {
        if self.disk.has_request() {
            self.job = Some(job);
        }
    }

    /// Notes that the current step may have started a sync of `file`, which must not fail.
    pub(super) fn expect_sync(&mut self, file: &str, what: &'static str) {
        self.expect(Job::Sync { file: file.to_owned(), what });
    }

    fn poll(&mut self) -> Result<(), StoreError> {
        while self.job.is_some()
            && let Some(completion) = self.disk.poll()
        {
            self.complete(completion)?;
        }
        Ok(())
    }

    fn complete(&mut self, Completion { result, took_us }: Completion) -> Result<(), StoreError> {
        let job = self.job.take().expect("the request has a job");
        self.requests.add(job.kind(), 0, took_us);
        let done = |result: io::Result<Vec<u8>>| result.map(drop);
        match job {
            Job::Batch => {
                done(result).map_err(io_error(self.current.header.name, "write or sync"))?;
                self.last_save_us = took_us;
                self.syncing_from = None;
                self.cache.shrink(self.cache_bytes, self.first_kept());
            }
            Job::Sync { file, what } => done(result).map_err(store_error(&file, what))?,
            Job::Spare(_) => {
                let result = self.spare.finish_step(done(result));
                self.note_space(result)?;
            }
            Job::Snapshot(which, _) => self.snapshots.finish_step(which, done(result)).map(drop)?,
            Job::Parity { is_last } => self
                .snapshots
                .finish_parity_step(is_last, done(result))
                .map_err(store_error(PARITY, "write"))?,
            Job::Read(read) => self.finish_read(read, result)?,
        }
        self.follow_up()
    }

    /// Does the work that must come before any other step, unless a request is in flight. A save
    /// is durable once none is left.
    pub(super) fn follow_up(&mut self) -> Result<(), StoreError> {
        if self.is_busy() {
            return Ok(());
        }
        if let Some((offset, fields)) = self.unwritten_base.take() {
            self.current.write_batch(offset, &fields, 0, &[]);
            self.expect(Job::Batch);
            return Ok(());
        }
        if self.has_unrecorded_vote() {
            return self.start_record();
        }
        if let Some(id) = self.pending.take() {
            self.saved = Some(id);
        }
        self.snapshots.remove_aborted(&mut *self.disk)
    }
}
