//! The members and the level of the cluster, as a node keeps them beside its log. If it loses the
//! log, it still knows its peers and their disks.
//!
//! A node records its first roster when it learns that the cluster is formed. If it loses its log
//! before that, it is in the position of a new member: it dials the members that its identity
//! names, and its floor keeps it from being elected.

use raft::{Index, NodeId};
use wire::ClusterLevel;
use wire::snapshot::{Record, SnapshotHead, decode_record};

use crate::state::State;
use crate::state::members::Members;

/// The members and the cluster level (the version of operations and formats) as of one log index.
/// They are saved outside the log, so that a node still knows them after losing entries.
#[derive(Default)]
pub(crate) struct Roster {
    /// The last entry that was applied when this list of members was recorded.
    pub(crate) index: Index,
    pub(crate) members: Members,
    pub(crate) level: ClusterLevel,
}

impl Roster {
    /// Encodes the members and the cluster level of a state, to be saved outside the log: the
    /// applied index (8 bytes, little-endian), then the head of a snapshot without keys.
    pub(crate) fn encode(state: &State, me: NodeId) -> data::Roster {
        let State { members, level, .. } = state;
        let mut bytes = state.last_applied().index.0.to_le_bytes().to_vec();
        let level = level.clone();
        let formed = members.formed();
        SnapshotHead {
            digest: 0,
            horizon: Index(0),
            deleted_version_max: 0,
            session_count: 0,
            key_count: 0,
            level,
            formed,
            members: members.saved_members(),
            removed: members.saved_removal(),
        }
        .encode(&mut bytes);
        data::Roster { is_sole_voter: members.membership().is_sole_voter(me), bytes }
    }

    pub(crate) fn decode(roster: &data::Roster) -> Option<Roster> {
        if roster.bytes.is_empty() {
            return Some(Roster::default());
        }
        let (index, head) = roster.bytes.split_first_chunk()?;
        let (Record::Head(head), _) = decode_record(head).ok()?? else { return None };
        Some(Roster {
            index: Index(u64::from_le_bytes(*index)),
            members: Members::of_head(&head),
            level: head.level,
        })
    }
}
