//! The status of a node. Later versions may add fields at the end, which a reader ignores if it
//! does not know them. No field is ever moved, resized or removed.

use std::fmt;

use raft::{ClusterId, Index, NodeId, Term};

use crate::codec::{Address, DecodeError, Explanation, Field, Later, Name, Reader, Version};
use crate::command::level::ClusterLevel;
use crate::command::member::MemberRole;

encoded! {
    /// The role of a node.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum RoleName {
        /// The node follows a leader, or waits for one.
        Follower = 1,
        /// The node asks for pre-votes.
        PreCandidate = 2,
        /// The node asks for votes.
        Candidate = 3,
        /// The node is the leader.
        Leader = 4,
        /// The node receives the log, but does not vote.
        Learner = 5,
    }

    /// The status of a node, as it sees itself.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct NodeStatus {
        /// The node's cluster.
        pub cluster_id: ClusterId,
        /// The node's id.
        pub id: NodeId,
        /// The node's name.
        pub name: String as Name,
        /// The node's address for clients.
        pub client_addr: String as Address,
        /// The node's address for peers.
        pub peer_addr: String as Address,
        /// The node's role in the current term.
        pub role: RoleName,
        /// Whether the node votes.
        pub voter: bool,
        /// The leader that the node knows, which may be itself. `None`: unknown.
        pub leader: Option<NodeId>,
        /// The node's term.
        pub term: Term,
        /// The first entry in the node's log.
        pub first_log_index: Index,
        /// The last entry of the node's log.
        pub last_log_index: Index,
        /// The index of the last entry that is known to be committed.
        pub commit_index: Index,
        /// The index of the last applied entry.
        pub applied_index: Index,
        /// The last entry that the node's snapshot covers; 0 if there is none.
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
        /// A hash of the node's state machine at `digest_index`, by which nodes check that they
        /// agree.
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
        /// The version of the node's program.
        pub version: String as Version,
        /// Whether all initial members have started and registered their data directories. Until
        /// then the cluster does not serve.
        pub formed: bool,
        /// The members, as this node knows them.
        pub members: Vec<MemberStatus>,
        /// Whether the node's disk is full, so that it accepts no writes.
        pub disk_full: bool,
        /// Limit of the memory for keys and values in bytes. `None`: no limit.
        pub max_data_bytes: Option<u64>,
        /// The cluster's feature level, which selects the operations and formats that it may use.
        pub level: ClusterLevel,
        /// The highest cluster feature level that this program supports.
        pub level_max: u16,
        /// Why the other members refuse this node. Empty: they do not.
        pub refused: String as Explanation,
        /// Further details: the node's disk, settings and measurements.
        pub setup: NodeSetup,
    }

    /// The disk and the settings of a node.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct NodeSetup {
        /// Free space on the disk with the node's data, in bytes. `None`: unknown.
        pub disk_free_bytes: Option<u64>,
        /// The node's shortest election timeout in microseconds.
        pub election_us: u64,
        /// The node's interval of heartbeats in microseconds.
        pub heartbeat_us: u64,
        /// The time until which others accept the node's certificate, in seconds since 1970. 0:
        /// they refuse it. `None`: no TLS.
        pub certificate_until_s: Option<u64>,
        /// Whether the node's file system needs new space to overwrite a file.
        pub copy_on_write: bool,
        /// The voters to which the node has no connection.
        pub unreached: Vec<NodeId>,
        /// The time since the node last completed a check of all its files, in milliseconds.
        /// `None`: not since its start.
        pub scrub_age_ms: Option<u64>,
        /// How often the node has repaired its files in the last day, since its start.
        pub repairs: u64,
        /// A description of the damage to its files that the node is repairing. Empty: none.
        pub damage: String as Explanation,
        /// Whether the node has lost log entries to disk damage, and needs them from a leader.
        pub refilling: bool,
        /// Whether lines have waited for seconds to be written to the node's audit log.
        pub audit_stalled: bool,
        /// The settings that the node was given, as `NAME=VALUE` or `NAME`, and always
        /// `listen-client`. Empty: its version does not report them.
        pub settings: Vec<String> as Vec<Explanation>,
        /// The size and age of the node's key history.
        pub history: HistoryStatus,
        /// The snapshot that the node needs from its leader. `None`: it needs none.
        pub awaited_snapshot: Option<AwaitedSnapshot>,
        /// How fast the node's disk and its links are at present.
        pub measured: Measured,
        /// The [origin](crate::Origin) of the node's cluster: a hash that tells a recreated cluster
        /// from an earlier one with the same id. `None`: the node has not yet seen the cluster
        /// start with all its initial members.
        pub origin: Option<u64>,
        /// The nodes of other clusters that the node has met in the last seconds, as
        /// `NAME=HOST:PORT`.
        pub foreign_peers: Vec<String> as Vec<Explanation>,
        /// The name of the systemd instance of `kvnode@.service` that uses the node's data
        /// directory. `None`: there is none.
        pub service: Option<String> as Option<Explanation>,
        /// Why a restart of the running node would fail. Empty: no reason is known.
        pub start_error: String as Explanation,
        /// Warnings about settings of the node that are unsafe or are ignored. Empty: there are
        /// none.
        pub warnings: String as Explanation,
        /// Whether there are users, but no admin of all keys, so that strangers need no role.
        pub lacks_admin: bool,
        /// The node's clock, memory and disk reads. Every field that is added after this one is
        /// also encoded as `Later`, because the previous release does not send it.
        pub details: NodeDetails as Later<NodeDetails>,
        /// The node's doubts that its log has the same entries as the cluster's.
        pub integrity: LogIntegrity as Later<LogIntegrity>,
        /// Whether the node is held up by its disk.
        pub disk: DiskStatus as Later<DiskStatus>,
        /// The archives that the cluster knows, by id.
        pub archives: Vec<ArchiveStatus> as Later<Vec<ArchiveStatus>>,
    }

    /// An archive, as its archivers have reported it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ArchiveStatus {
        /// The archive's id.
        pub id: crate::ArchiveId,
        /// The archive's directory or bucket, as text for people.
        pub target: String as Explanation,
        /// The log position after which the nodes keep the log for the archive.
        pub position: Index,
        /// The milliseconds since the last moment that could be restored, or else since the first
        /// report.
        pub age_ms: u64,
        /// Whether that moment can be restored, by the last report that knew.
        pub is_restorable: bool,
        /// The disk space of the log that this node retains after `position`, in bytes.
        pub retained_bytes: u64,
    }

    /// The ways in which a node may be held up by its disk.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct DiskStatus {
        /// For how many milliseconds the disk has not answered, if that is far longer than usual;
        /// otherwise 0.
        pub stalled_ms: u64,
        /// Whether the kernel refuses Linux AIO, so that the node waits for every write and sync.
        pub is_aio_refused: bool,
    }

    /// The reasons to doubt that a node's log has the same entries as the cluster's.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct LogIntegrity {
        /// A committed entry of the node, for which the cluster has committed another one. The node
        /// then serves nothing.
        pub contradicted_at: Option<Index>,
        /// The entry after which the node has cut off its log, if it has helped to elect a leader
        /// in the last day without knowing whether it had acknowledged later ones.
        pub unverified_after: Option<Index>,
        /// For how many more milliseconds the node waits for other voters before it votes, because
        /// it has cut off the end of its log.
        pub cut_wait_ms: Option<u64>,
    }

    /// The part of a status that describes a node's clock, memory and disk reads.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct NodeDetails {
        /// The sustained duration of the node's disk reads of about 256 KiB, in microseconds; 0 if
        /// there were too few.
        pub read_us: u64,
        /// How far the node's wall clock is ahead of other members', in milliseconds. It is
        /// negative for a clock that is behind, and 0 for one that a majority agrees with.
        pub clock_ahead_ms: i64,
        /// The memory limit for keys and values of the node's leader, in bytes. It is 0 if the node
        /// follows no leader, and `u64::MAX` if the leader has no limit.
        pub leader_max_data_bytes: u64,
        /// The memory that the node's process may use, in bytes. `None`: unknown.
        pub memory_bytes: Option<u64>,
        /// How far the timestamp of the last change of a key lies in the future, in milliseconds; 0
        /// if that is a second at most.
        pub labels_ahead_ms: u64,
        /// Whether no majority agrees on the wall time, so that the node refuses reads at a given
        /// time.
        pub is_time_disputed: bool,
        /// Whether the node runs with `--avoid-leading`.
        pub avoids_leading: bool,
        /// A follower of this leader that is behind, and receives less than clients write.
        pub slow_member: Option<NodeId>,
    }

    /// A node's progress in receiving a snapshot from its leader.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct AwaitedSnapshot {
        /// The number of bytes received so far.
        pub received_bytes: u64,
        /// The length of the snapshot. 0: not known yet.
        pub total_bytes: u64,
        /// Milliseconds since the last bytes arrived, or since the transfer began.
        pub idle_ms: u64,
    }

    /// The latencies that a node has measured in the last seconds, and its resulting timeout.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct Measured {
        /// The node's present election timeout.
        pub election_us: u64,
        /// How long the node's disk syncs have consistently taken lately, in microseconds; 0 if
        /// there were too few to tell.
        pub sync_us: u64,
        /// The round-trip time to each peer that has answered lately.
        pub round_trips: Vec<RoundTrip>,
    }

    /// The network latency from a node to one of its peers.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct RoundTrip {
        /// The peer's id.
        pub peer: NodeId,
        /// The sustained round-trip time of pings, without their waits for disks, in microseconds.
        /// Less than a tick may count as 0.
        pub took_us: u64,
        /// How long the node waits for answers of this peer, in microseconds.
        pub timeout_us: u64,
    }

    /// The size, age and limits of a node's key history.
    #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
    pub struct HistoryStatus {
        /// The oldest log position at which all keys can still be read. The history of some key
        /// prefixes may go back further.
        pub oldest: Index,
        /// The age of the position `oldest`, in milliseconds of wall time.
        pub age_ms: u64,
        /// The history's size, in bytes.
        pub bytes: u64,
        /// The size limit of the key history that is in effect, in bytes, given the setting and the
        /// members' memory and disks. 0: the history is not saved to disk.
        pub budget_bytes: u64,
        /// What determines the key history's size limit, `budget_bytes`: the setting, memory or
        /// disk space.
        pub limited_by: crate::HistoryLimit,
        /// For how long the key history is configured to keep changes, in milliseconds.
        pub wanted_age_ms: u64,
        /// Whether changes younger than `wanted_age_ms` were dropped to keep the key history within
        /// its size limit.
        pub is_short: bool,
    }

    /// A member, as this node knows it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct MemberStatus {
        /// The member's id.
        pub id: NodeId,
        /// The member's name.
        pub name: String as Name,
        /// Whether the member is a voter or a learner.
        pub role: MemberRole,
        /// The member's address for clients. Empty: never announced.
        pub client_addr: String as Address,
        /// The member's address for peers.
        pub peer_addr: String as Address,
        /// Whether the member has registered the random id of its data directory with the cluster.
        pub announced: bool,
    }
}

impl NodeStatus {
    /// Returns the name and the value of each setting that the node was given. A switch has an
    /// empty value.
    pub fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.setup.settings.iter().map(|setting| setting.split_once('=').unwrap_or((setting, "")))
    }

    /// Returns the [origin](crate::Origin) of the node's cluster, if the node knows it: a hash that
    /// tells a recreated cluster from an earlier one with the same id.
    pub fn origin(&self) -> Option<u64> {
        self.setup.origin
    }

    /// Returns the value of a setting, or `None` if the node was not given it.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    /// Returns the name of the systemd instance of `kvnode@.service` that uses the node's data
    /// directory, if any.
    pub fn service(&self) -> Option<String> {
        self.setup.service.clone()
    }

    /// Appends the encoded status to `out`, without a frame.
    ///
    /// # Panics
    /// If a name, an address, a version or a list exceeds its [limit](crate::limits).
    pub fn encode(&self, out: &mut Vec<u8>) {
        NodeStatus::write(self, out);
    }

    /// Decodes a status, ignoring the fields that later versions have added.
    ///
    /// # Errors
    /// If the bytes are truncated, or a field is invalid.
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
    /// Returns how many bytes a change of `key` that overwrites the value `replaced` counts towards
    /// the key history's size limit. It is a high estimate of the change's memory. The formula is
    /// part of the format, because all nodes must drop the same changes.
    pub fn change_bytes(key: &[u8], replaced: &[u8]) -> u64 {
        (256 + 2 * key.len() + replaced.len()) as u64
    }

    /// Returns how many bytes of a key history with the size limit `budget` are reserved for a
    /// complete record of the latest changes: three quarters. A delete of more data than that may
    /// be impossible to undo.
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
                details: NodeDetails {
                    read_us: 1,
                    clock_ahead_ms: -2,
                    leader_max_data_bytes: 3,
                    memory_bytes: Some(4),
                    labels_ahead_ms: 5,
                    is_time_disputed: true,
                    avoids_leading: false,
                    slow_member: None,
                },
                integrity: LogIntegrity::default(),
                disk: DiskStatus { stalled_ms: 6, is_aio_refused: true },
                archives: vec![ArchiveStatus {
                    id: crate::ArchiveId(7),
                    target: "t".into(),
                    position: Index(8),
                    age_ms: 9,
                    is_restorable: true,
                    retained_bytes: 10,
                }],
            },
        }
    }

    #[test]
    fn the_encoding_of_a_node_status_never_changes() {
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
                01 0400000000000000 0500000000000000 01 00 00
                00 00 00 # integrity
                0600000000000000 01 # disk
                0100 07000000 0100 74 0800000000000000 0900000000000000 01 0a00000000000000"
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
    fn status_fields_of_a_later_version_are_ignored_when_decoding() {
        let mut bytes = Vec::new();
        status(RoleName::Leader).encode(&mut bytes);
        for len in 0..bytes.len() {
            let lacks_only_details = [90, 46, 43, 34].map(|rest| bytes.len() - rest).contains(&len);
            assert_eq!(NodeStatus::decode(&bytes[..len]).is_ok(), lacks_only_details, "{len}");
        }
        bytes.extend_from_slice(b"and more");
        assert_eq!(NodeStatus::decode(&bytes), Ok(status(RoleName::Leader)));
    }
}
