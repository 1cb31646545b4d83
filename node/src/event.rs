//! Events that are logged for operators.

use raft::{ElectionReason, EntryId, Index, NodeId, RoleName, Term};
use wire::hello::Refused;

/// Something that has happened in a node, and that the server logs or acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The role, the term or the leader has changed.
    Role {
        role: RoleName,
        term: Term,
        leader: Option<NodeId>,
        /// The cause of the election in which this node is a candidate.
        reason: Option<ElectionReason>,
    },
    /// All initial members have announced their disk ids in the log, so the new cluster starts to
    /// serve clients.
    Formed,
    /// The cluster has committed another entry at `index` than this node, which serves nothing any
    /// more.
    Contradicted {
        index: Index,
    },
    /// This node has helped to elect a leader without knowing whether the bytes that it has cut off
    /// after the entry `after` were acknowledged entries.
    ElectedUnverified {
        after: Index,
    },
    /// This follower lags behind its leader. It waits for a snapshot if `snapshot` is set, and
    /// otherwise for log entries.
    Behind {
        leader: NodeId,
        snapshot: Option<wire::AwaitedSnapshot>,
    },
    /// A snapshot from a peer has replaced this node's state.
    Installed {
        from: NodeId,
        last: EntryId,
        bytes: u64,
    },
    /// A snapshot from a peer cannot be used. It is requested again.
    SnapshotRefused {
        from: NodeId,
        last: EntryId,
        reason: String,
    },
    /// A follower of this leader is behind, and receives less than clients write.
    TooSlow {
        peer: NodeId,
    },
    /// This leader avoids leading, and hands over to an ordinary voter.
    AvoidsLeading {
        to: NodeId,
    },
    /// The store has truncated an interrupted write, or has found or repaired damage.
    Disk(data::Notice),
    /// The node has started without some entries that it once had, and must fetch them again.
    Refilling(data::Missing),
    /// The node has fetched its lost entries, and serves clients again.
    Refilled,
    /// The disk has no space for a snapshot. It is tried again.
    NoSpaceForSnapshot,
    /// A snapshot was written after there had been no space for one.
    SpaceForSnapshot,
    /// The disk is full. A leader refuses writes; entries that the log has no space for stay
    /// unsaved.
    DiskFull,
    DiskHasSpace,
    /// The limit on the size of the history has changed.
    HistoryLimit {
        bytes: u64,
        reason: wire::HistoryLimit,
    },
    /// The election timeout has doubled or halved.
    Timeout {
        timeout_us: u64,
        /// The expected duration of this node's next sync, in microseconds.
        sync_us: u64,
    },
    /// This leader hands over: a commit takes `own_us` here, and would take `their_us` there.
    SlowLeader {
        to: NodeId,
        own_us: u64,
        their_us: u64,
    },
    /// This leader hands over to `to`, because its disk has not answered for `stalled_us`.
    StalledLeader {
        to: NodeId,
        stalled_us: u64,
    },
    /// A connected peer is no longer accepted, because the log now records another disk id for it,
    /// or a later start of its process. Its connections must be closed in both directions. In the
    /// second case it can connect again, unless it runs on an old copy of its data.
    Refused {
        node: NodeId,
        /// The refusal to send to the peer.
        refused: Refused,
    },
}
