//! The progress of a snapshot from a peer.

use std::collections::BTreeMap;

use data::SnapshotDecoder;
use raft::{ClusterId, EntryId, NodeId};

use crate::error::SnapshotContentError;
use crate::limits::{SNAPSHOT_WINDOW_BYTES_MAX, SNAPSHOT_WINDOW_CHUNKS_MAX};
use crate::state::State;
use crate::state::snapshot::Loading;

/// Receives one snapshot at a time.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    pub(crate) incoming: Option<IncomingSnapshot>,
    /// The next bytes of the snapshot, which have arrived but are not yet checked and stored.
    pub(crate) chunk: Option<Vec<u8>>,
    /// The snapshot whose last transfer has brought damaged bytes.
    pub(crate) damaged: Option<EntryId>,
    /// The end of the pause that follows damaged bytes or a full disk.
    pub(crate) pause_until_us: u64,
}

/// A snapshot that is being received, and the state that is built from it.
pub(crate) struct IncomingSnapshot {
    pub(crate) last: EntryId,
    pub(crate) from: NodeId,
    pub(crate) received: u64,
    /// The length of the whole file, according to the sender.
    pub(crate) file_len: u64,
    /// When bytes last arrived, or the transfer began.
    pub(crate) arrived_us: u64,
    /// Chunks that have overtaken an earlier one, by offset.
    early: BTreeMap<u64, Vec<u8>>,
    decoder: SnapshotDecoder,
    loading: Loading,
    /// When the last request for a snapshot chunk was sent, or part of its answer came. `None`:
    /// send a request now.
    pub(crate) asked_us: Option<u64>,
    /// Consecutive unanswered fetches.
    pub(crate) unanswered: u32,
    /// The state, once all chunks are loaded. It is installed after the running save.
    pub(crate) complete: Option<State>,
}

impl IncomingSnapshot {
    pub(crate) fn new(
        last: EntryId,
        from: NodeId,
        cluster_id: ClusterId,
        level_max: u16,
        now_us: u64,
    ) -> IncomingSnapshot {
        IncomingSnapshot {
            last,
            from,
            received: 0,
            file_len: 0,
            arrived_us: now_us,
            early: BTreeMap::new(),
            decoder: SnapshotDecoder::new(cluster_id),
            loading: Loading::new(level_max),
            asked_us: None,
            unanswered: 0,
            complete: None,
        }
    }

    /// Whether to send a request now. Messages are lost only with their connection, so the timeout
    /// grows with each unanswered request: over a slow link a repeated request would bring the same
    /// bytes twice and delay the missing ones.
    pub(crate) fn is_fetch_due(&self, now_us: u64, timeout_us: u64) -> bool {
        let timeout_us = timeout_us << self.unanswered.min(4);
        self.complete.is_none()
            && self.asked_us.is_none_or(|asked_us| timeout_us <= now_us.saturating_sub(asked_us))
    }

    /// Checks and loads a chunk. The last one completes the state.
    pub(crate) fn check(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.decoder.push(chunk)?;
        self.loading.push(&self.decoder.take_content())?;
        if self.received < self.file_len {
            return Ok(());
        }
        let meta = self
            .decoder
            .meta()
            .filter(|meta| meta.last == self.last && self.decoder.is_complete())
            .ok_or(SnapshotError::Other)?;
        self.complete = Some(std::mem::take(&mut self.loading).finish(meta)?);
        Ok(())
    }
}

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("{0}")]
    File(#[from] data::SnapshotDamage),
    #[error("{0}")]
    Content(#[from] SnapshotContentError),
    #[error("it is another snapshot than the one that was offered, or of another length")]
    Other,
}

impl SnapshotReceiver {
    /// Whether a snapshot only waits to be installed.
    pub(crate) fn is_complete(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.complete.is_some())
    }

    /// Repeats the last request to a peer after a reconnection, which may have lost it or its
    /// answer.
    pub(crate) fn fetch_again(&mut self, from: NodeId) {
        if let Some(incoming) = self.incoming.as_mut().filter(|incoming| incoming.from == from) {
            incoming.unanswered += u32::from(incoming.asked_us.take().is_some());
        }
    }

    /// Restarts the timeout of the last request, because part of a chunk has arrived.
    pub(crate) fn progress(&mut self, from: NodeId, now_us: u64) {
        if let Some(IncomingSnapshot { asked_us: Some(asked_us), arrived_us, .. }) =
            self.incoming.as_mut().filter(|incoming| incoming.from == from)
        {
            *asked_us = now_us;
            *arrived_us = now_us;
        }
    }

    /// Buffers a chunk that has arrived. Duplicates are dropped, and so is more than one window.
    pub(crate) fn chunk(&mut self, last: EntryId, file_len: u64, offset: u64, bytes: &[u8]) {
        let Some(incoming) = self
            .incoming
            .as_mut()
            .filter(|incoming| incoming.last == last && incoming.complete.is_none())
        else {
            return;
        };
        let waiting_len = self.chunk.as_ref().map_or(0, Vec::len);
        let mut next = incoming.received + waiting_len as u64;
        if next <= offset && !bytes.is_empty() && waiting_len < SNAPSHOT_WINDOW_BYTES_MAX {
            incoming.file_len = file_len;
            incoming.early.insert(offset, bytes.to_vec());
            while let Some(bytes) = incoming.early.remove(&next) {
                next += bytes.len() as u64;
                self.chunk.get_or_insert_default().extend(bytes);
            }
            if SNAPSHOT_WINDOW_CHUNKS_MAX < incoming.early.len() {
                incoming.early.pop_last();
            }
        } else if file_len <= incoming.received {
            // The sender's file ends before what we have, so it is another file. `check` will
            // report it.
            incoming.file_len = file_len;
            self.chunk = Some(Vec::new());
        }
    }

    /// Whether `receive_snapshot` has something to do. `timeout_us` is that of the peer which
    /// offers a snapshot, if there is one.
    pub(crate) fn has_work(&self, timeout_us: Option<u64>, now_us: u64) -> bool {
        match timeout_us {
            _ if now_us < self.pause_until_us => false,
            Some(timeout_us) => {
                self.chunk.is_some()
                    || self
                        .incoming
                        .as_ref()
                        .is_none_or(|incoming| incoming.is_fetch_due(now_us, timeout_us))
            }
            None => self.chunk.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::{Index, Term};

    use super::*;

    const LAST: EntryId = EntryId { index: Index(9), term: Term(1) };
    const SENDER: NodeId = NodeId(2);
    const ELECTION_US: u64 = 300_000;

    /// Returns a receiver that has `received` bytes of a snapshot, and has requested the next
    /// chunk.
    fn receiving(received: u64) -> SnapshotReceiver {
        let incoming = IncomingSnapshot {
            received,
            asked_us: Some(0),
            ..IncomingSnapshot::new(LAST, SENDER, ClusterId(7), 1, 0)
        };
        SnapshotReceiver { incoming: Some(incoming), ..SnapshotReceiver::default() }
    }

    #[test]
    fn an_unanswered_chunk_request_is_retried_with_exponential_backoff() {
        let mut receiver = receiving(0);
        let fetch_is_due_after = |receiver: &SnapshotReceiver, us| {
            let is_due = |now_us| receiver.has_work(Some(ELECTION_US), now_us);
            !is_due(us - 1) && is_due(us)
        };
        assert!(fetch_is_due_after(&receiver, ELECTION_US));
        receiver.progress(SENDER, 200_000);
        receiver.progress(NodeId(3), 250_000);
        assert!(fetch_is_due_after(&receiver, 200_000 + ELECTION_US));
        receiver.incoming.as_mut().expect("it is receiving").unanswered = 2;
        assert!(fetch_is_due_after(&receiver, 200_000 + 4 * ELECTION_US));
    }

    /// A transfer can never finish if the sender has another file of the same name, for example
    /// from another version.
    #[test]
    fn a_snapshot_transfer_fails_if_the_senders_file_is_shorter_than_what_was_received() {
        let mut receiver = receiving(3000);
        receiver.chunk(LAST, 1000, 1000, &[]);
        let chunk = receiver.chunk.take().expect("something to check");
        assert!(receiver.incoming.expect("it is receiving").check(&chunk).is_err());
    }
}
