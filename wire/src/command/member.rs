//! Members, and what they announce about themselves.

use raft::{DiskId, Incarnation, NodeId, Start};

use crate::codec::{Address, DecodeError, Field, Name, Reader};

encoded! {
    /// One member in the payload of a membership entry.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Member {
        /// The member's id, which is never reused. For a member that joined later, it is the index
        /// of the entry that added it.
        pub id: NodeId,
        /// Whether the member is a voter or a learner.
        pub role: MemberRole,
        /// The member's name, unique in the cluster.
        pub name: String as Name,
        /// The member's address for peers, until it announces another one.
        pub peer_addr: String as Address,
    }

    /// Whether a member votes, or only receives the log.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum MemberRole {
        /// A member that receives the log, and does not vote.
        Learner = 0,
        /// A member that votes, and counts for a majority.
        Voter = 1,
        /// A learner that the leader makes a voter once it has caught up.
        Joining = 2,
    }

    /// A member's announcement of its data directory's id, its addresses and its highest supported
    /// feature level. It is committed, so that all others can check it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Announce {
        /// The member's id.
        pub node: NodeId,
        /// Identifies the member's data directory. If it changes, the member has lost its votes and
        /// entries.
        pub disk_id: DiskId,
        /// The member's address for clients.
        pub client_addr: String as Address,
        /// The member's address for peers.
        pub peer_addr: String as Address,
        /// The highest cluster feature level that the member's program supports.
        pub level: u16,
        /// Identifies the latest start of the member's process. A data directory without a record
        /// of this start is an outdated copy.
        pub start: Start,
        /// A later start of the member's process, if any, that peers must refuse because it came up
        /// without log entries that the member had acknowledged.
        pub refused_start: Option<Start>,
    }

    extern struct Start {
        number: u32,
        incarnation: Incarnation,
    }
}

impl Member {
    /// Reads a member of a list with ascending ids. `last` is the id of the previous one.
    pub(crate) fn read_next(
        reader: &mut Reader<'_>,
        last: &mut NodeId,
    ) -> Result<Member, DecodeError> {
        let offset = reader.offset();
        let member = Member::read(reader, "member")?;
        if member.id <= *last {
            return Err(DecodeError::OutOfRange { what: "id", offset, found: member.id.0 });
        }
        *last = member.id;
        Ok(member)
    }
}
