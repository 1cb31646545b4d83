//! The archiver's thread that uploads log objects. It retries each until it is stored, so that a
//! failed upload leaves no hole in the archive.

use std::sync::mpsc::Receiver;

use object_store::PutPayload;

use super::trouble::Trouble;
use super::{Archiver, pause};
use crate::limits::RETRY_PAUSE;
use crate::name::Name;
use crate::object::Sealed;

/// Uploads the objects of the queue, until its sender is dropped.
pub(super) fn run(archiver: &Archiver, queue: &Receiver<Sealed>) {
    let mut trouble = Trouble::new("the target takes the log again");
    for Sealed { object, bytes } in queue {
        let bytes = PutPayload::from(bytes);
        while let Err(failure) = archiver.target.put(archiver.cluster, object, &bytes) {
            archiver.state.lock().failure_count += 1;
            trouble.failed(failure);
            pause(RETRY_PAUSE);
        }
        trouble.ended();
        let Name::Log(name) = object.name else { unreachable!("the keeper uploads the bases") };
        let mut state = archiver.state.lock();
        state.queued_bytes -= object.len;
        state.needed_position = state.needed_position.max(name.last);
        state.uploaded_ms = name.time_ms.unwrap_or(state.uploaded_ms);
        state.update_restorable();
    }
}
