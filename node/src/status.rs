//! The reply to a status request.

use health::{Context, Finding, findings};
use wire::client::status::{
    ArchiveStatus, DiskStatus, MemberStatus, NodeDetails, NodeSetup, NodeStatus, RoleName,
};

use crate::node::Node;
use crate::state::members::MemberRef;

/// The parts of a node's status that only the surrounding server can know. The node reports them
/// in `NodeSetup`, and decides nothing by them.
#[derive(Default, Debug)]
pub struct ProcessStatus {
    /// The time at which the node's certificate expires, in seconds since 1970. `None` without TLS.
    pub certificate_until_s: Option<u64>,
    /// The voters to which the server has no connection.
    pub unreached: Vec<raft::NodeId>,
    /// The settings that the node was given, as `NAME=VALUE` or `NAME`.
    pub settings: Vec<String>,
    /// The name of the systemd service that runs this node, if there is one.
    pub service: Option<String>,
    /// The reason why a restart with the present configuration would fail, or an empty string.
    pub start_error: String,
    /// Warnings about the configuration, separated by semicolons.
    pub warnings: String,
    /// Whether lines have waited for seconds to be written to the audit log.
    pub audit_stalled: bool,
    /// Whether the kernel refuses Linux AIO.
    pub is_aio_refused: bool,
}

impl Node {
    /// Returns the problems that this node can diagnose without asking the others.
    pub fn findings(&self, now_s: u64) -> Vec<Finding> {
        findings(
            &self.status(),
            Context { entries_behind: self.is_behind().into(), absent: &[], now_s },
        )
    }

    pub fn status(&self) -> NodeStatus {
        let Node { state, replica, counters, process, .. } = self;
        let config = &replica.config;
        let raft = &replica.raft;
        let store = &replica.store;
        let identity = &config.identity;
        let snapshot = store.snapshot();
        let applied_index = state.last_applied().index;
        let members = |MemberRef { id, name, peer_addr, role }: MemberRef<'_>| MemberStatus {
            id,
            name: name.to_owned(),
            role,
            client_addr: self.members().client_addr(id).to_owned(),
            peer_addr: peer_addr.to_owned(),
            announced: self.members().announced(id).is_some(),
        };
        let (digest_index, state_digest) = if state.is_partial() {
            (raft::Index(0), 0)
        } else {
            (applied_index, state.content_digest())
        };
        let leader_hello =
            raft.leader().and_then(|leader| replica.announcements.heard.get(&leader));
        NodeStatus {
            cluster_id: identity.cluster_id,
            id: identity.node,
            name: identity.name.clone(),
            client_addr: config.client_addr.clone(),
            peer_addr: config.peer_addr.clone(),
            role: if raft.membership().learners.contains(&identity.node) {
                RoleName::Learner
            } else {
                role_name(raft.role())
            },
            voter: raft.membership().voters.contains(&identity.node),
            leader: raft.leader(),
            term: raft.term(),
            first_log_index: raft.log().first_index(),
            last_log_index: raft.log().last_index(),
            commit_index: raft.commit_index(),
            applied_index,
            snapshot_index: snapshot.map_or(raft::Index(0), |snapshot| snapshot.meta.last.index),
            log_bytes: store.log_bytes(),
            snapshot_bytes: snapshot.map_or(0, |snapshot| snapshot.len),
            keys: state.keyspace.key_count(),
            data_bytes: state.keyspace.data_bytes(),
            sessions: state.sessions.count(),
            state_digest,
            digest_index,
            peer_messages_received: counters.peer_messages_received,
            peer_bytes: counters.peer_bytes,
            fsync_us_p99: counters.sync_us_p99(),
            uptime_ms: replica.clock.now_us.saturating_sub(counters.started_us) / 1000,
            version: config.version.clone(),
            formed: self.members().formed(),
            members: self.members().iter().map(members).collect(),
            disk_full: replica.is_disk_full(),
            max_data_bytes: config.max_data_bytes,
            level: self.level().clone(),
            level_max: config.level_max,
            refused: replica.announcements.refused.clone().unwrap_or_default(),
            setup: NodeSetup {
                disk_free_bytes: store.free_bytes(),
                election_us: config.election_us_min(),
                heartbeat_us: u64::from(config.heartbeat_ticks) * config.tick_us,
                certificate_until_s: process.certificate_until_s,
                scrub_age_ms: replica
                    .repairs
                    .scrubbed_us
                    .map(|at_us| (replica.clock.now_us - at_us) / 1000),
                repairs: replica.repairs.recent_us.len() as u64,
                damage: replica.missing().map_or_else(
                    || store.damage().unwrap_or_default().to_owned(),
                    |missing| missing.to_string(),
                ),
                refilling: replica.is_refilling(),
                copy_on_write: store.is_copy_on_write(),
                unreached: process.unreached.clone(),
                audit_stalled: process.audit_stalled,
                settings: process.settings.clone(),
                service: process.service.clone(),
                start_error: process.start_error.clone(),
                warnings: process.warnings.clone(),
                lacks_admin: !state.users.is_empty() && !state.users.are_enforced(),
                history: self.history_status(),
                awaited_snapshot: replica.snapshot_policy().awaited_snapshot(),
                measured: replica.measured(),
                origin: self.known_origin(),
                foreign_peers: self.foreign_peers.at(replica.clock.now_us),
                details: NodeDetails {
                    read_us: replica.steady_read_us(),
                    clock_ahead_ms: replica.wall_clock.ahead_ms,
                    leader_max_data_bytes: leader_hello.map_or(0, |hello| hello.max_data_bytes),
                    memory_bytes: config.memory_bytes,
                    labels_ahead_ms: replica.labels_ahead_ms(),
                    is_time_disputed: replica.wall_clock.is_disputed,
                    avoids_leading: config.avoids_leading,
                    slow_member: replica.slow_member(),
                },
                integrity: replica.log_integrity(),
                disk: DiskStatus {
                    stalled_ms: replica.stalled_us().unwrap_or(0) / 1000,
                    is_aio_refused: process.is_aio_refused,
                },
                archives: self.archives(),
            },
        }
    }

    /// Returns the archives that the cluster knows.
    pub(crate) fn archives(&self) -> Vec<ArchiveStatus> {
        let Node { state, replica, .. } = self;
        Vec::from_iter(state.archives.iter().map(|archive| {
            ArchiveStatus {
                id: archive.id,
                target: archive.target.clone(),
                position: archive.position,
                // Cluster time stops in an outage, and the wall clock may be set back.
                age_ms: (replica.clock.now_ms().saturating_sub(archive.saved_ms))
                    .max(replica.wall_ms().saturating_sub(archive.saved_wall_ms)),
                is_restorable: archive.is_restorable,
                retained_bytes: replica.store.retained_bytes_after(archive.position),
            }
        }))
    }
}

fn role_name(role: raft::RoleName) -> RoleName {
    match role {
        raft::RoleName::Follower => RoleName::Follower,
        raft::RoleName::PreCandidate => RoleName::PreCandidate,
        raft::RoleName::Candidate => RoleName::Candidate,
        raft::RoleName::Leader => RoleName::Leader,
    }
}
