//! The first record of a snapshot, with a summary of the state and the members.

use raft::{DiskId, Index, NodeId, Start};

use super::{CONTENT_VERSION, encode_record, record_type};
use crate::codec::{
    Address, DecodeError, Field, Later, Name, Reader, Trailing, read_list, write_list,
};
use crate::command::{Announce, ClusterLevel, Member};

encoded! {
    /// The first record of a snapshot, with a summary of the state and the members.
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct SnapshotHead {
        /// The hash of the state machine that the snapshot holds, as `NodeStatus::state_digest`
        /// reports it.
        pub digest: u64,
        /// The last log index at which any evicted client session was active. An unknown session
        /// that began at or before it may have been evicted, so its writes are refused.
        pub horizon: Index,
        /// The highest version that any deleted key had. New keys start above it.
        pub deleted_version_max: u64,
        /// Number of sessions.
        pub session_count: u64,
        /// Number of keys.
        pub key_count: u64,
        /// The cluster's feature level, which selects the operations and formats that it may use.
        pub level: ClusterLevel,
        /// Whether every initial member has started and registered its data directory, so that the
        /// cluster serves. Once true, it stays true.
        pub formed: bool,
        /// Every member, in order of ids, with the data directory id and addresses that it has
        /// announced, if any.
        pub members: Vec<(Member, Option<Announce>)> as Members,
        /// The names of recently removed members, and the cluster's identifying hash if it was
        /// derived from a removed member.
        pub removed: SavedRemoval as Trailing<SavedRemoval>,
    }

    /// What a snapshot keeps about removed members: their names, and the cluster's identifying hash
    /// if it was derived from one of them.
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct SavedRemoval {
        /// The names of the last members that were removed and not added again, the latest last.
        pub names: Vec<String> as Vec<Name>,
        /// The [origin](crate::Origin) of the cluster: a hash that tells a recreated cluster from
        /// an earlier one with the same id. It is derived from the first member's disk id, and so
        /// is stored here only once that member is removed.
        pub origin: Option<u64> as Later<Option<u64>>,
    }
}

impl SnapshotHead {
    /// Appends this summary of the state to `out` as the first record of a snapshot.
    ///
    /// # Panics
    /// If a text or a list exceeds its [limit](crate::limits).
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::HEAD, |out| {
            out.push(CONTENT_VERSION);
            SnapshotHead::write(self, out);
        });
    }
}

/// The encoding of a snapshot's list of members, each with its `Announce`. It leaves out what that
/// would repeat: the node id, and the peer address if it equals the member's.
struct Members;

impl Field<'_, Vec<(Member, Option<Announce>)>> for Members {
    fn read(
        reader: &mut Reader<'_>,
        what: &'static str,
    ) -> Result<Vec<(Member, Option<Announce>)>, DecodeError> {
        let mut last = NodeId(0);
        read_list(reader, what, |reader| {
            let member = Member::read_next(reader, &mut last)?;
            if !bool::read(reader, "announcement")? {
                return Ok((member, None));
            }
            let announce = Announce {
                node: member.id,
                disk_id: DiskId::read(reader, "disk_id")?,
                client_addr: Address::read(reader, "client_addr")?,
                peer_addr: Option::<Address>::read(reader, "announced peer_addr")?
                    .unwrap_or_else(|| member.peer_addr.clone()),
                level: u16::read(reader, "level")?,
                start: Start::read(reader, "start")?,
                refused_start: Option::<Start>::read(reader, "refused_start")?,
            };
            Ok((member, Some(announce)))
        })
    }

    fn write(members: &Vec<(Member, Option<Announce>)>, out: &mut Vec<u8>) {
        write_list(members, out, |(member, announced), out| {
            Member::write(member, out);
            bool::write(&announced.is_some(), out);
            if let Some(Announce {
                node: _,
                disk_id,
                client_addr,
                peer_addr,
                level,
                start,
                refused_start,
            }) = announced
            {
                DiskId::write(disk_id, out);
                Address::write(client_addr, out);
                Option::<Address>::write(
                    &(*peer_addr != member.peer_addr).then(|| peer_addr.clone()),
                    out,
                );
                u16::write(level, out);
                Start::write(start, out);
                Option::<Start>::write(refused_start, out);
            }
        });
    }
}
