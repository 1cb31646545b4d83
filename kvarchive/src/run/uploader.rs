//! Uploads the log objects. A running archiver retries each until it is stored, so that a failed
//! upload leaves no hole in the archive.

use std::sync::mpsc::Receiver;

use object_store::PutPayload;

use super::{Archiver, pause};
use crate::failure::Failure;
use crate::limits::RETRY_PAUSE;
use crate::name::{LogName, Object};
use crate::trouble::Trouble;

/// A log object that waits for its upload.
pub(super) struct Queued {
    pub(super) object: Object<LogName>,
    pub(super) bytes: PutPayload,
    /// The length of the object's entries.
    pub(super) entry_bytes: u64,
}

/// Uploads the objects of the queue, until its sender is dropped.
pub(super) fn run(archiver: &Archiver, queue: &Receiver<Queued>) {
    let mut trouble = Trouble::new("the target takes the log again");
    for queued in queue {
        while let Err(failure) = upload(archiver, &queued) {
            trouble.failed(failure);
            pause(RETRY_PAUSE);
        }
        trouble.ended();
    }
}

/// Uploads one object, and notes the progress.
pub(super) fn upload(archiver: &Archiver, queued: &Queued) -> Result<(), Failure> {
    archiver.target.put(archiver.cluster, queued.object.into(), &queued.bytes)?;
    let Object { name, len } = queued.object;
    let mut state = archiver.state.lock();
    state.queued_bytes -= len;
    state.uploaded_bytes += queued.entry_bytes;
    state.needed_position = state.needed_position.max(name.last);
    state.uploaded_ms = name.time_ms.unwrap_or(state.uploaded_ms);
    state.update_restorable();
    Ok(())
}
