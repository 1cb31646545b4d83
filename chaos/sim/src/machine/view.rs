//! The state of a node at one moment, short enough for a column.

use std::fmt;

use raft::{EntryId, Index, RoleName, Term};

use crate::machine::disk::Process;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeView {
    pub role: RoleName,
    pub term: Term,
    pub commit_index: Index,
    pub applied_index: Index,
    /// The last entry of the node's log.
    pub last: EntryId,
    /// The number of entries in the node's log.
    pub log_len: u64,
    /// The last index that the node's snapshot covers, or 0 without a snapshot.
    pub snapshot_index: Index,
}

impl NodeView {
    /// The width of a displayed view in characters, as long as numbers have at most six digits.
    pub const WIDTH: usize = 30;
    /// The legend that explains the fields of a displayed view.
    pub const LEGEND: &str = "role, term, committed/applied, +log entries, snapshot; - is down";

    pub(crate) fn of(node: &Process) -> NodeView {
        let raft = node.raft();
        NodeView {
            role: raft.role(),
            term: raft.term(),
            commit_index: raft.commit_index(),
            applied_index: node.state().last_applied().index,
            last: raft.log().last(),
            log_len: raft.log().last_index().0 - raft.log().base().index.0,
            snapshot_index: raft.snapshot().index,
        }
    }
}

/// Formats the view as in `L t3 i120/i118 +20 s100`.
impl fmt::Display for NodeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            RoleName::Leader => 'L',
            RoleName::Follower => 'F',
            RoleName::Candidate => 'C',
            RoleName::PreCandidate => 'P',
        };
        write!(
            f,
            "{role} {} {}/{} +{}",
            self.term, self.commit_index, self.applied_index, self.log_len
        )?;
        if self.snapshot_index > Index(0) {
            write!(f, " s{}", self.snapshot_index.0)
        } else {
            Ok(())
        }
    }
}
