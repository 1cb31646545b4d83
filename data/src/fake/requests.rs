//! The requests of a fake disk. Usually each completes as it is started. A test can hold it back,
//! and crash the disk or go on with other work meanwhile.

use std::io;
use std::ops::Range;

use super::{FakeDisk, FakeError, FileId, State};
use crate::disk::usage::DiskCall;

/// What is left to do of a request that has been started.
#[derive(Clone, Debug)]
pub(super) enum Held {
    /// Nothing but reporting how a write has gone.
    Write(Outcome),
    /// Syncing these bytes of a file.
    Sync(FileId, Range<u64>),
    SyncDir(String),
    Read {
        file: FileId,
        offset: u64,
        len: usize,
    },
}

/// The result of a request, in a form that can be copied with its disk.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Done(Vec<u8>),
    Injected(FakeError),
    Os(i32),
    Failed(io::ErrorKind),
}

impl Outcome {
    pub(super) fn of(result: io::Result<Vec<u8>>) -> Outcome {
        result.map_or_else(
            |error| {
                let known = FakeError::of(&error).map(Outcome::Injected);
                known
                    .or(error.raw_os_error().map(Outcome::Os))
                    .unwrap_or(Outcome::Failed(error.kind()))
            },
            Outcome::Done,
        )
    }

    pub(super) fn into_result(self) -> io::Result<Vec<u8>> {
        match self {
            Outcome::Done(bytes) => Ok(bytes),
            Outcome::Injected(error) => Err(io::Error::other(error)),
            Outcome::Os(code) => Err(io::Error::from_raw_os_error(code)),
            Outcome::Failed(kind) => Err(kind.into()),
        }
    }
}

impl FakeDisk {
    /// Sets the reported duration of requests that sync, in microseconds.
    pub fn set_sync_us(&self, sync_us: u64) {
        self.state().sync_us = sync_us;
    }

    /// Sets whether a request stays in flight until `finish_request` is called, to simulate a slow
    /// disk.
    pub fn hold_requests(&self, hold: bool) {
        self.state().holds_requests = hold;
    }

    /// Whether a request is in flight.
    pub fn is_held(&self) -> bool {
        self.held().is_some()
    }

    /// Returns the kind of the request in flight. A synced write counts as a sync.
    pub fn held(&self) -> Option<DiskCall> {
        self.state().held.as_ref().map(Held::kind)
    }

    /// Whether a request has completed, and `poll` has not reported it yet.
    pub fn has_completion(&self) -> bool {
        self.state().finished.is_some()
    }

    /// Returns how often a caller has waited for a request in flight.
    pub fn waits(&self) -> u64 {
        self.state().waits
    }

    /// Completes the request in flight, if there is one.
    pub fn finish_request(&self) {
        self.state().finish(None);
    }

    /// Completes the request in flight, if there is one, and reports this duration for it.
    pub fn finish_request_after(&self, took_us: u64) {
        self.state().finish(Some(took_us));
    }
}

impl Held {
    fn kind(&self) -> DiskCall {
        match self {
            Held::Write(_) => DiskCall::Write,
            Held::Sync(..) | Held::SyncDir(_) => DiskCall::Sync,
            Held::Read { .. } => DiskCall::Read,
        }
    }
}

impl State {
    pub(super) fn start(&mut self, request: Held) {
        assert!(
            self.held.is_none() && self.finished.is_none(),
            "a request while another is under way"
        );
        self.held = Some(request);
        if !self.holds_requests {
            self.finish(None);
        }
    }

    fn finish(&mut self, took_us: Option<u64>) {
        let Some(request) = self.held.take() else { return };
        let usual_us = if request.kind() == DiskCall::Sync { self.sync_us } else { 0 };
        let outcome = match request {
            Held::Write(outcome) => outcome,
            Held::Sync(file, bytes) => Outcome::of(self.sync(&file, bytes).map(|()| Vec::new())),
            Held::SyncDir(dir) => Outcome::of(self.sync_dir(&dir).map(|()| Vec::new())),
            Held::Read { file, offset, len } => {
                let mut bytes = vec![0; len];
                let read = self.read_direct(&file, offset, &mut bytes);
                Outcome::of(read.map(|count| bytes.truncate(count)).map(|()| bytes))
            }
        };
        self.finished = Some((outcome, took_us.unwrap_or(usual_us)));
    }
}
