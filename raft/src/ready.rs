//! The results of a turn, and the messages that wait for the disk.
//!
//! A *promise* is a message that relies on saved data: a vote, a vote request, an acknowledgement.
//! It names the save that it needs, and is sent once that has finished.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem::discriminant;

use crate::entry::EntryMeta;
use crate::message::{AppendOutcome, Message};
use crate::pending_reads::ReadId;
use crate::types::{HardState, Index, NodeId, Term};

/// Identifies a save, which is one write of term, vote and log entries to disk. Saves are numbered
/// from 1 and finish in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SaveId(pub u64);

/// The work that `Raft::take_ready` gives to its caller: messages to send at once, and data to
/// save.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ready {
    /// The messages to send at once: a leader's appends, snapshot offers and heartbeats, replies to
    /// heartbeats, and `ReadIndex` requests and replies. The caller adds the payloads of appends.
    pub appends: Vec<(NodeId, Message)>,
    /// The data to write and sync as one batch. `None` if another save is running or nothing has
    /// changed.
    pub save: Option<Save>,
}

/// A batch of hard state and entries, which must be written to disk atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Save {
    /// The id to pass to [`Raft::saved`](crate::Raft::saved) once the batch is on disk.
    pub id: SaveId,
    /// The current term and vote.
    pub hard_state: HardState,
    /// The current commit index. With it a restarted node can apply entries before it hears a
    /// leader.
    pub commit_index: Index,
    /// The consecutive entries to write. If they start at or below the last saved index, they
    /// replace everything from there on. Empty if only the hard state has changed.
    pub entries: Vec<EntryMeta>,
}

/// The work that `Raft::take_released` gives to its caller: messages, committed entries and reads
/// that no longer wait for the disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Released {
    /// The votes, vote requests and acknowledgements that may be sent now, because the state that
    /// they vouch for is on disk.
    pub promises: Vec<(NodeId, Message)>,
    /// The first and the last entry to apply: committed, and not returned before. They are on a
    /// majority of disks, but perhaps not on this node's (dissertation 10.2.1).
    pub committed: Option<(Index, Index)>,
    /// Confirmed reads. Answer each once its index is applied.
    pub reads: Vec<(ReadId, Index)>,
    /// Reads that will not be confirmed: leadership was lost, or the leader did not answer.
    pub reads_failed: Vec<ReadId>,
}

/// Tracks which disk writes of the Raft state have been requested and have finished, and holds back
/// the messages that wait for them.
#[derive(Clone, Debug)]
pub(crate) struct Saves {
    /// The id of the last disk write that the caller was asked to make.
    issued: SaveId,
    /// The id of the last disk write that has finished. While a write is running, it is the one
    /// before `issued`.
    finished: SaveId,
    /// The term and vote that the caller was last asked to write to disk.
    saving: HardState,
    /// The hard state on disk.
    saved: HardState,
    promises: Vec<Promise>,
}

#[derive(Clone, Debug)]
struct Promise {
    relies_on: SaveId,
    to: NodeId,
    message: Message,
}

impl Saves {
    pub(crate) fn recovered(hard_state: HardState) -> Saves {
        Saves {
            issued: SaveId(0),
            finished: SaveId(0),
            saving: hard_state,
            saved: hard_state,
            promises: Vec::new(),
        }
    }

    pub(crate) fn is_outstanding(&self) -> bool {
        self.finished < self.issued
    }

    pub(crate) fn saved_hard_state(&self) -> HardState {
        self.saved
    }

    /// Whether this term and vote differ from those that the caller was last asked to write to
    /// disk.
    pub(crate) fn is_unsaved(&self, hard_state: HardState) -> bool {
        self.saving != hard_state
    }

    pub(crate) fn issue(&mut self, hard_state: HardState) -> SaveId {
        assert!(!self.is_outstanding(), "save {:?} is still outstanding", self.issued);
        self.saving = hard_state;
        self.issued = SaveId(self.issued.0 + 1);
        self.issued
    }

    pub(crate) fn finish(&mut self, id: SaveId) {
        assert!(
            self.is_outstanding() && id == self.issued,
            "save {id:?} finished, but {:?} was issued",
            self.issued
        );
        self.finished = id;
        self.saved = self.saving;
    }

    /// Queues a message that may be sent only when the node's current term, vote and log are on
    /// disk. `dirty` says that they have changes whose save has not begun, so that the message
    /// waits for the next save.
    ///
    /// While a disk is full, a save can take very long, and peers repeat their requests. So of the
    /// replies that wait for the same save, each peer gets only the newest of a kind, and only the
    /// acknowledgement that covers most.
    pub(crate) fn promise(&mut self, dirty: bool, to: NodeId, message: Message) {
        let relies_on = if dirty { SaveId(self.issued.0 + 1) } else { self.issued };
        let same = |promise: &&mut Promise| {
            promise.relies_on == relies_on
                && promise.to == to
                && is_same_kind(&promise.message, &message)
        };
        match self.promises.iter_mut().find(same) {
            Some(promise) if acknowledged(&promise.message) > acknowledged(&message) => {}
            Some(promise) => promise.message = message,
            None => self.promises.push(Promise { relies_on, to, message }),
        }
    }

    /// Queues a message that can be sent without waiting for a disk write.
    pub(crate) fn queue(&mut self, to: NodeId, message: Message) {
        self.promises.push(Promise { relies_on: SaveId(0), to, message });
    }

    /// Drops all votes and acknowledgements that still wait for the disk, because a new term has
    /// begun. Those of older terms are useless, and some may become false: the new leader may
    /// overwrite an acknowledged entry before its save was even handed out.
    pub(crate) fn forget_promises(&mut self) {
        self.promises.clear();
    }

    /// Drops the acknowledgements that still wait for the disk, because a snapshot has replaced
    /// their entries.
    pub(crate) fn forget_acknowledgements(&mut self) {
        self.promises.retain(|promise| !matches!(promise.message, Message::AppendReply { .. }));
    }

    /// Hashes the state of saves, for
    /// [`Raft::hash_without_clocks`](crate::Raft::hash_without_clocks). Save numbers grow for ever,
    /// so only the distance to the last finished one counts.
    pub(crate) fn hash_distances(&self, hasher: &mut impl Hasher) {
        let Saves { issued, finished, saving, saved, promises } = self;
        (issued.0 - finished.0, saving, saved, promises.len()).hash(hasher);
        for Promise { relies_on, to, message } in promises {
            (relies_on.0.saturating_sub(finished.0), to, message).hash(hasher);
        }
    }

    pub(crate) fn has_promises(&self) -> bool {
        !self.promises.is_empty()
    }

    pub(crate) fn has_released(&self) -> bool {
        self.promises.iter().any(|promise| promise.relies_on <= self.finished)
    }

    /// Removes and returns, in order, the queued messages whose disk writes have finished.
    pub(crate) fn take_released(&mut self, term: Term, stable: Index) -> Vec<(NodeId, Message)> {
        let finished = self.finished;
        let released = self.promises.extract_if(.., |promise| promise.relies_on <= finished);
        let released: Vec<(NodeId, Message)> =
            released.map(|promise| (promise.to, promise.message)).collect();
        for (to, message) in &released {
            if let Message::AppendReply {
                term: promised,
                outcome: AppendOutcome::Accepted { match_index },
            } = message
            {
                assert_eq!(*promised, term, "an acknowledgement to {to} outlived its term");
                assert!(
                    *match_index <= stable,
                    "acknowledged {match_index} to {to}, but only {stable} is on disk"
                );
            }
        }
        released
    }
}

/// Whether two messages are of the same kind, so that the later may replace the earlier in the
/// queue. A granted and a refused vote are of different kinds.
fn is_same_kind(one: &Message, other: &Message) -> bool {
    let is_yes = |message| {
        acknowledged(message).is_some()
            || matches!(message, Message::RequestVoteReply { vote_granted: true, .. })
    };
    discriminant(one) == discriminant(other) && is_yes(one) == is_yes(other)
}

/// Returns the last index that `message` acknowledges, if it is an accepting `AppendReply`.
fn acknowledged(message: &Message) -> Option<Index> {
    match message {
        Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
            Some(*match_index)
        }
        _ => None,
    }
}
