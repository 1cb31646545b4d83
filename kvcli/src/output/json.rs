//! The JSON output for scripts, one document per line. Errors go to standard error. Fields keep
//! their order; new ones may be added, but none removed.

use clerk::Tried;
use clerk::internal::{Overview, role_name};
pub(crate) use documents::{Counted, Event, Item, Pair, Record};
use serde::Serialize;
use wire::{HistoryStatus, MemberRole, NodeStatus, WriteOutcome};

/// The result of a write. Which fields exist depends on the command.
#[derive(Default, Serialize)]
pub(crate) struct Written {
    #[serde(skip_serializing_if = "Option::is_none")]
    existed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    swapped: Option<bool>,
    /// The sum after an increment.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<i64>,
    /// The version of the key after the write; 0 if the key does not exist. Not for deletes.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    position: u64,
}

impl Written {
    pub(crate) fn new(written: &wire::Written) -> Written {
        let document = Written {
            version: Some(written.version().unwrap_or(0)),
            position: written.position.0,
            ..Written::default()
        };
        match written.outcome {
            outcome @ (WriteOutcome::Deleted | WriteOutcome::NotFound) => Written {
                existed: Some(outcome == WriteOutcome::Deleted),
                version: None,
                ..document
            },
            WriteOutcome::Swapped { .. } => Written { swapped: Some(true), ..document },
            WriteOutcome::NotSwapped { .. } => Written { swapped: Some(false), ..document },
            WriteOutcome::Incremented { sum, .. } => Written { value: Some(sum), ..document },
            _ => document,
        }
    }

    /// Returns the result of a delete with a condition, which has the fields of a cas, too.
    pub(crate) fn of_conditional_delete(written: &wire::Written) -> Written {
        Written {
            existed: Some(written.outcome != WriteOutcome::NotSwapped { version: 0 }),
            swapped: Some(written.outcome == WriteOutcome::Deleted),
            ..Written::new(written)
        }
    }
}

/// The status of the key history: how far back it reaches, its size and its limits.
#[derive(Serialize)]
pub(crate) struct History {
    oldest: u64,
    age_ms: u64,
    bytes: u64,
    budget_bytes: u64,
    limited_by: &'static str,
    wanted_age_ms: u64,
}

impl From<HistoryStatus> for History {
    fn from(status: HistoryStatus) -> History {
        let HistoryStatus { age_ms, bytes, budget_bytes, wanted_age_ms, .. } = status;
        let oldest = status.oldest.0;
        let limited_by = status.limited_by.name();
        History { oldest, age_ms, bytes, budget_bytes, limited_by, wanted_age_ms }
    }
}

#[derive(Serialize)]
pub(crate) struct Compacted {
    pub(crate) compacted: u64,
    pub(crate) position: u64,
}

/// The log position up to which a watch has reported all changes.
#[derive(Serialize)]
pub(crate) struct Watched {
    pub(crate) position: u64,
}

/// A warning, after which the command continues.
#[derive(Serialize)]
pub(crate) struct Warning<'a> {
    pub(crate) warning: &'a str,
}

/// The log position of a stale read, and how old its data may be.
#[derive(Serialize)]
pub(crate) struct Age {
    pub(crate) position: u64,
    pub(crate) age_ms: Option<u64>,
}

/// The summary of a complete load.
#[derive(Serialize)]
pub(crate) struct Loaded {
    pub(crate) lines: u64,
    /// The log position of the last write, or null if there was none.
    pub(crate) position: Option<u64>,
}

/// The result of a successful `kvcli wait`.
#[derive(Serialize)]
pub(crate) struct Ready<'a> {
    pub(crate) verdict: &'static str,
    pub(crate) leader: Option<String>,
    pub(crate) nodes: Vec<&'a str>,
}

#[derive(Serialize)]
pub(crate) struct Error {
    pub(crate) code: u8,
    pub(crate) message: String,
    pub(crate) outcome: Option<&'static str>,
    pub(crate) resume: Option<String>,
    pub(crate) endpoints: Vec<Endpoint>,
}

/// A node that was tried, and the reason why the request failed there.
#[derive(Serialize)]
pub(crate) struct Endpoint {
    address: String,
    reason: String,
}

impl Endpoint {
    pub(crate) fn new(tried: &Tried) -> Endpoint {
        Endpoint { address: tried.address.clone(), reason: tried.reason.to_string() }
    }
}

/// The status of a cluster.
#[derive(Serialize)]
pub(crate) struct Status<'a> {
    cluster_id: Option<String>,
    verdict: &'static str,
    nodes: Vec<Node<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<History>,
}

/// The status of a member. If it does not answer, only the fields that other members know are set.
#[derive(Serialize)]
struct Node<'a> {
    name: Option<&'a str>,
    id: Option<u64>,
    client_addr: &'a str,
    peer_addr: Option<&'a str>,
    reachable: bool,
    reason: Option<String>,
    role: Option<&'static str>,
    voter: Option<bool>,
    leader: Option<u64>,
    term: Option<u64>,
    first_log_index: Option<u64>,
    last_log_index: Option<u64>,
    commit_index: Option<u64>,
    applied_index: Option<u64>,
    snapshot_index: Option<u64>,
    log_bytes: Option<u64>,
    snapshot_bytes: Option<u64>,
    keys: Option<u64>,
    data_bytes: Option<u64>,
    sessions: Option<u64>,
    /// The digest of the node's state in hexadecimal, since a JSON number cannot represent all 64
    /// bits.
    state_digest: Option<String>,
    digest_index: Option<u64>,
    peer_messages_received: Option<u64>,
    peer_bytes: Option<u64>,
    fsync_us_p99: Option<u64>,
    uptime_ms: Option<u64>,
    version: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    findings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scrub_age_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repairs: Option<u64>,
    disk_full: Option<bool>,
    max_data_bytes: Option<u64>,
    level: Option<u16>,
    disk_free_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_until_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    election_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    avoids_leading: bool,
}

impl<'a> Status<'a> {
    pub(crate) fn new(overview: &'a Overview) -> Status<'a> {
        Status {
            cluster_id: overview.cluster_id.map(|id| id.to_string()),
            verdict: overview.verdict.name(),
            nodes: overview.rows.iter().map(Node::new).collect(),
            history: overview.history().map(History::from),
        }
    }
}

impl<'a> Node<'a> {
    fn new(row: &'a clerk::internal::Row) -> Node<'a> {
        let member = row.member.as_ref();
        let status = row.status();
        let number = |field: fn(&NodeStatus) -> u64| status.map(field);
        Node {
            name: member
                .map(|member| member.name.as_str())
                .or(status.map(|status| status.name.as_str())),
            id: member.map(|member| member.id).or(status.map(|status| status.id)).map(|id| id.0),
            client_addr: status.map_or(&row.address, |status| &status.client_addr),
            peer_addr: status
                .map(|status| status.peer_addr.as_str())
                .or(member.map(|member| member.peer_addr.as_str())),
            reachable: status.is_some(),
            reason: row.problem.as_ref().map(ToString::to_string),
            role: status.map(|status| role_name(status.role)),
            voter: member
                .map(|member| member.role == MemberRole::Voter)
                .or(status.map(|status| status.voter)),
            leader: status.and_then(|status| status.leader).map(|leader| leader.0),
            term: number(|status| status.term.0),
            first_log_index: number(|status| status.first_log_index.0),
            last_log_index: number(|status| status.last_log_index.0),
            commit_index: number(|status| status.commit_index.0),
            applied_index: number(|status| status.applied_index.0),
            snapshot_index: number(|status| status.snapshot_index.0),
            log_bytes: number(|status| status.log_bytes),
            snapshot_bytes: number(|status| status.snapshot_bytes),
            keys: number(|status| status.keys),
            data_bytes: number(|status| status.data_bytes),
            sessions: number(|status| status.sessions),
            state_digest: status.map(|status| format!("{:016x}", status.state_digest)),
            digest_index: number(|status| status.digest_index.0),
            peer_messages_received: number(|status| status.peer_messages_received),
            peer_bytes: number(|status| status.peer_bytes),
            fsync_us_p99: number(|status| status.fsync_us_p99),
            uptime_ms: number(|status| status.uptime_ms),
            version: status.map(|status| status.version.as_str()),
            findings: row.findings.iter().map(ToString::to_string).collect(),
            scrub_age_ms: status.and_then(|status| status.setup.scrub_age_ms),
            repairs: status.map(|status| status.setup.repairs),
            disk_full: status.map(|status| status.disk_full),
            max_data_bytes: status.and_then(|status| status.max_data_bytes),
            level: status.map(|status| status.level.level),
            disk_free_bytes: status.and_then(|status| status.setup.disk_free_bytes),
            certificate_until_s: status.and_then(|status| status.setup.certificate_until_s),
            election_timeout_ms: super::status::election_timeout_ms(row),
            avoids_leading: super::status::avoids_leading(row),
        }
    }
}
