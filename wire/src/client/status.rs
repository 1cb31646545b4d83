//! The status of a node. Later versions may add fields at the end, which a reader ignores if it
//! does not know them. No field is ever moved, resized or removed.

use std::fmt;

use raft::{ClusterId, Index, NodeId, Term};

use crate::codec::{Added, Address, DecodeError, Explanation, Field, Name, Reader, Version};
use crate::command::level::ClusterLevel;
use crate::command::member::MemberRole;

encoded! {
    /// The role of a node.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum RoleName {
        /// Follows a leader, or waits for one.
        Follower = 1,
        /// Asks for pre-votes.
        PreCandidate = 2,
        /// Asks for votes.
        Candidate = 3,
        /// Leads.
        Leader = 4,
        /// Receives the log, but does not vote.
        Learner = 5,
    }

    /// The status of a node, as it sees itself.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct NodeStatus {
        /// Its cluster.
        pub cluster_id: ClusterId,
        /// Its id.
        pub id: NodeId,
        /// Its name.
        pub name: String as Name,
        /// Its address for clients.
        pub client_addr: String as Address,
        /// Its address for peers.
        pub peer_addr: String as Address,
        /// Its role in the current term.
        pub role: RoleName,
        /// Whether it votes.
        pub voter: bool,
        /// The leader, which may be itself. `None`: unknown.
        pub leader: Option<NodeId>,
        /// Its term.
        pub term: Term,
        /// The first entry in its log.
        pub first_log_index: Index,
        /// The last entry of its log.
        pub last_log_index: Index,
        /// Entries up to here are committed.
        pub commit_index: Index,
        /// Entries up to here are applied.
        pub applied_index: Index,
        /// The last entry that its snapshot covers; 0 if there is none.
        pub snapshot_index: Index,
        /// Encoded length of the hard state and the entries after the snapshot, in bytes.
        pub log_bytes: u64,
        /// Length of the snapshot in bytes.
        pub snapshot_bytes: u64,
        /// Number of keys.
        pub keys: u64,
        /// Memory of keys and values in bytes.
        pub data_bytes: u64,
        /// Number of sessions.
        pub sessions: u64,
        /// Digest of the state at `digest_index`.
        pub state_digest: u64,
        /// The applied index that `state_digest` belongs to.
        pub digest_index: Index,
        /// Messages received from peers since the start.
        pub peer_messages_received: u64,
        /// Bytes sent to and received from peers since the start.
        pub peer_bytes: u64,
        /// 99th percentile of the duration of syncs in the last minutes, in microseconds.
        pub fsync_us_p99: u64,
        /// Time since the start in milliseconds.
        pub uptime_ms: u64,
        /// Its version.
        pub version: String as Version,
        /// Whether all first members have announced themselves. Until then the cluster does not
        /// serve.
        pub formed: bool,
        /// The members, as this node knows them.
        pub members: Vec<MemberStatus>,
        /// Whether its disk is full, so that it accepts no writes.
        pub disk_full: bool,
        /// Limit of the memory for keys and values in bytes. `None`: no limit.
        pub max_data_bytes: Option<u64>,
        /// The level of the cluster.
        pub level: ClusterLevel,
        /// The highest level that this program supports.
        pub level_max: u16,
        /// Why the other members refuse this node. Empty: they do not.
        pub refused: String as Explanation,
        /// Its disk and its settings.
        pub setup: NodeSetup,
    }

    /// The disk and the settings of a node.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct NodeSetup {
        /// Free space on the disk with its data, in bytes. `None`: unknown.
        pub disk_free_bytes: Option<u64>,
        /// Its shortest election timeout in microseconds.
        pub election_us: u64,
        /// Its interval of heartbeats in microseconds.
        pub heartbeat_us: u64,
        /// Until when others accept its certificate, in seconds since 1970. 0: they refuse it.
        /// `None`: no TLS.
        pub certificate_until_s: Option<u64>,
        /// Whether its file system needs new space to overwrite a file.
        pub copy_on_write: bool,
        /// The voters to which it has no connection.
        pub unreached: Vec<NodeId>,
        /// Time since it last finished to check all its files, in milliseconds. `None`: not since
        /// its start.
        pub scrub_age_ms: Option<u64>,
        /// How often it has repaired its files in the last day, since its start.
        pub repairs: u64,
        /// The damage that it is repairing. Empty: none.
        pub damage: String as Explanation,
        /// Whether it has lost entries, and needs them from a leader.
        pub refilling: bool,
        /// Whether lines have waited for seconds to be written to its audit log.
        pub audit_stalled: bool,
        /// The settings that it was given, as `NAME=VALUE` or `NAME`, and always `listen-client`.
        /// Empty: its version does not tell.
        pub settings: Vec<String> as Vec<Explanation>,
        /// The history of the keys.
        pub history: HistoryStatus,
        /// The snapshot that it needs from its leader. `None`: it needs none.
        pub awaited_snapshot: Option<AwaitedSnapshot>,
        /// How fast its disk and its links are at present.
        pub measured: Measured,
        /// The [origin](crate::Origin) of its cluster. `None`: it has not seen the cluster form.
        pub origin: Option<u64>,
        /// The nodes of other clusters that it has met in the last seconds, as `NAME=HOST:PORT`.
        pub foreign_peers: Vec<String> as Vec<Explanation>,
        /// The instance of `kvnode@.service` that has its data directory. `None`: there is none.
        pub service: Option<String> as Option<Explanation>,
        /// Why it would not start again. Empty: no reason is known.
        pub start_error: String as Explanation,
        /// What is unsafe in its settings, or ignored. Empty: nothing.
        pub warnings: String as Explanation,
        /// Whether there are users, but no admin of all keys, so that no role is enforced.
        pub lacks_admin: bool,
        /// `None`: it runs version 0.3.0.
        pub details: Option<NodeDetails> as Added<NodeDetails>,
    }

    /// The part of a status that version 0.4.0 has added.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct NodeDetails {
        /// What its reads of about 256 KiB steadily take, in microseconds; 0 if there were too few.
        pub read_us: u64,
        /// How far its wall clock is ahead of other members', in milliseconds. It is negative for a
        /// clock that is behind, and 0 for one that a majority agrees with.
        pub clock_ahead_ms: i64,
        /// The `max_data_bytes` of its leader; 0 if it follows none, and the maximum for no limit.
        pub leader_max_data_bytes: u64,
        /// The memory that its process may use, in bytes. `None`: unknown.
        pub memory_bytes: Option<u64>,
        /// How far the wall time of the last change lies in the future, in milliseconds; 0 if that
        /// is a second at most.
        pub labels_ahead_ms: u64,
        /// Whether no majority agrees on the wall time, so that it refuses questions by time.
        pub is_time_disputed: bool,
        /// Whether it runs with `--avoid-leading`.
        pub avoids_leading: bool,
        /// A member for which this leader slows heavy writers, until it has caught up.
        pub slows_writers_for: Option<NodeId>,
    }

    /// How far a node is with a snapshot from its leader.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct AwaitedSnapshot {
        /// The bytes that it has received.
        pub received_bytes: u64,
        /// The length of the snapshot. 0: not known yet.
        pub total_bytes: u64,
        /// Milliseconds since the last bytes arrived, or since the transfer began.
        pub idle_ms: u64,
    }

    /// What a node has measured in the last seconds, in microseconds.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct Measured {
        /// Its present election timeout.
        pub election_us: u64,
        /// What its syncs steadily take; 0 if there were too few.
        pub sync_us: u64,
        /// One for each peer that has answered lately.
        pub round_trips: Vec<RoundTrip>,
    }

    /// How far away a peer is.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct RoundTrip {
        /// The peer.
        pub peer: NodeId,
        /// What pings steadily take, without the time that they wait for disks, in microseconds.
        /// Less than a tick may count as 0.
        pub took_us: u64,
        /// How long the node waits for answers of this peer, in microseconds.
        pub timeout_us: u64,
    }

    /// How much of the past a node has.
    #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
    pub struct HistoryStatus {
        /// The oldest position at which all keys can be read. Some prefixes may go back further.
        pub oldest: Index,
        /// Milliseconds of wall time since then.
        pub age_ms: u64,
        /// Its size, in bytes.
        pub bytes: u64,
        /// The size that it may have on these machines, in bytes. 0: it is not saved.
        pub budget_bytes: u64,
        /// What decides that size.
        pub limited_by: crate::HistoryLimit,
        /// For how long changes should be kept, in milliseconds.
        pub wanted_age_ms: u64,
        /// Whether younger changes are missing because they did not fit.
        pub is_short: bool,
    }

    /// A member, as this node knows it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct MemberStatus {
        /// Its id.
        pub id: NodeId,
        /// Its name.
        pub name: String as Name,
        /// Its part in the cluster.
        pub role: MemberRole,
        /// Its address for clients. Empty: never announced.
        pub client_addr: String as Address,
        /// Its address for peers.
        pub peer_addr: String as Address,
        /// Whether it has announced its disk id.
        pub announced: bool,
    }
}

impl NodeStatus {
    /// The name and the value of each setting that the node was given. A switch has an empty value.
    pub fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.setup.settings.iter().map(|setting| setting.split_once('=').unwrap_or((setting, "")))
    }

    /// The [origin](crate::Origin) of its cluster, if it knows that.
    pub fn origin(&self) -> Option<u64> {
        self.setup.origin
    }

    /// The value of a setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    /// As in [`NodeSetup`].
    pub fn service(&self) -> Option<String> {
        self.setup.service.clone()
    }

    /// Appends the fields.
    pub fn encode(&self, out: &mut Vec<u8>) {
        NodeStatus::write(self, out);
    }

    /// Decodes the fields, and ignores those added by later versions.
    pub fn decode(bytes: &[u8]) -> Result<NodeStatus, DecodeError> {
        NodeStatus::read(&mut Reader::new(bytes), "status")
    }
}

impl Field<'_> for Box<NodeStatus> {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "`NodeStatus`";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Box<NodeStatus>, DecodeError> {
        NodeStatus::read(reader, what).map(Box::new)
    }

    fn write(value: &Box<NodeStatus>, out: &mut Vec<u8>) {
        value.encode(out);
    }
}

impl fmt::Display for AwaitedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.received_bytes.saturating_mul(100).checked_div(self.total_bytes) {
            Some(percent) => {
                write!(f, "{percent}% of {}MiB received", self.total_bytes.div_ceil(1 << 20))?
            }
            None => f.write_str("0% received")?,
        }
        match self.idle_ms / 1000 {
            0 => Ok(()),
            idle_s => write!(f, ", nothing for {idle_s} s"),
        }
    }
}

impl HistoryStatus {
    /// What a change takes of the budget, in bytes. It is about its memory, and part of the format:
    /// all nodes must drop the same changes.
    pub fn change_bytes(key: &[u8], replaced: &[u8]) -> u64 {
        (256 + 2 * key.len() + replaced.len()) as u64
    }

    /// The latest changes up to this part of a budget are always kept, for all users. A larger
    /// delete may be impossible to undo.
    pub fn spared_bytes(budget: u64) -> u64 {
        budget - budget / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hex::hex;

    fn status(role: RoleName) -> NodeStatus {
        NodeStatus {
            cluster_id: raft::ClusterId(1),
            id: NodeId(2),
            name: "n2".into(),
            client_addr: "c:1".into(),
            peer_addr: "p:22".into(),
            role,
            voter: true,
            leader: Some(NodeId(3)),
            term: Term(4),
            first_log_index: Index(5),
            last_log_index: Index(6),
            commit_index: Index(7),
            applied_index: Index(8),
            snapshot_index: Index(9),
            log_bytes: 10,
            snapshot_bytes: 11,
            keys: 12,
            data_bytes: 13,
            sessions: 14,
            state_digest: 15,
            digest_index: Index(16),
            peer_messages_received: 17,
            peer_bytes: 18,
            fsync_us_p99: 19,
            uptime_ms: 20,
            version: "0.1.0".into(),
            formed: false,
            members: vec![MemberStatus {
                id: NodeId(21),
                name: "n".into(),
                role: MemberRole::Voter,
                client_addr: String::new(),
                peer_addr: "p".into(),
                announced: false,
            }],
            disk_full: true,
            max_data_bytes: Some(22),
            level: ClusterLevel { level: 1, version: "0.2.0".into(), pinned: Some(2) },
            level_max: 3,
            refused: "no".into(),
            setup: NodeSetup {
                history: HistoryStatus {
                    oldest: Index(1),
                    age_ms: 2,
                    bytes: 3,
                    budget_bytes: 4,
                    limited_by: crate::HistoryLimit::Disk,
                    wanted_age_ms: 5,
                    is_short: true,
                },
                origin: None,
                foreign_peers: Vec::new(),
                measured: Measured { election_us: 28, sync_us: 29, round_trips: Vec::new() },
                disk_free_bytes: Some(23),
                election_us: 24,
                heartbeat_us: 25,
                certificate_until_s: Some(26),
                scrub_age_ms: None,
                repairs: 2,
                damage: "x".into(),
                refilling: true,
                settings: vec!["y".into()],
                copy_on_write: true,
                unreached: vec![NodeId(27)],
                audit_stalled: false,
                awaited_snapshot: None,
                service: None,
                start_error: "e".into(),
                warnings: "w".into(),
                lacks_admin: true,
                details: Some(NodeDetails {
                    read_us: 1,
                    clock_ahead_ms: -2,
                    leader_max_data_bytes: 3,
                    memory_bytes: Some(4),
                    labels_ahead_ms: 5,
                    is_time_disputed: true,
                    avoids_leading: false,
                    slows_writers_for: None,
                }),
            },
        }
    }

    #[test]
    fn status_bytes_are_fixed_for_ever() {
        for (role, code) in [
            (RoleName::Follower, "01"),
            (RoleName::PreCandidate, "02"),
            (RoleName::Candidate, "03"),
            (RoleName::Leader, "04"),
            (RoleName::Learner, "05"),
        ] {
            // term to uptime
            let counted: String = (4..=20).map(|n| format!("{n:02x}00000000000000 ")).collect();
            let bytes = format!(
                "01000000000000000000000000000000 0200000000000000 0200 6e32 0300 633a31 0400 \
                 703a3232
                {code} 01 01 0300000000000000 # role, voter, leader
                {counted}
                0500 302e312e30 00 0100 # version, formed, members
                1500000000000000 0100 6e 01 0000 0100 70 00 01 01 1600000000000000
                0100 0500 302e322e30 01 0200 0300 0200 6e6f # level, highest level, refused
                01 1700000000000000 1800000000000000 1900000000000000 01 1a00000000000000 01 0100 \
                 1b00000000000000 # setup
                00 0200000000000000 0100 78 01 00 0100 0100 79 # scrub to settings
                0100000000000000 0200000000000000 0300000000000000 0400000000000000 # history
                02 0500000000000000 01
                00 # awaited snapshot
                1c00000000000000 1d00000000000000 0000 00 0000 # measured, origin, foreign peers
                00 0100 65 0100 77 01 # service, start error, warnings, lacks admin
                0100000000000000 feffffffffffffff 0300000000000000 # details
                01 0400000000000000 0500000000000000 01 00 00"
            );
            let mut out = Vec::new();
            status(role).encode(&mut out);
            assert_eq!(out, hex(&bytes));
            assert_eq!(NodeStatus::decode(&out), Ok(status(role)));
            let mut frame = Vec::new();
            crate::encode_reply(7, &crate::Reply::Status(Box::new(status(role))), &mut frame);
            assert_eq!(
                frame[crate::FRAME_HEADER_LEN..],
                [hex("0700000000000000 03"), out].concat()
            );
        }
    }

    #[test]
    fn fields_of_a_later_version_are_ignored() {
        let mut bytes = Vec::new();
        status(RoleName::Leader).encode(&mut bytes);
        for len in 0..bytes.len() {
            let is_of_version_0_3 = len == bytes.len() - 44;
            assert_eq!(NodeStatus::decode(&bytes[..len]).is_ok(), is_of_version_0_3, "{len}");
        }
        bytes.extend_from_slice(b"and more");
        assert_eq!(NodeStatus::decode(&bytes), Ok(status(RoleName::Leader)));
    }
}
