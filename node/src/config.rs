//! The configuration of a node, fixed at its start.

use data::{Identity, SnapshotInfo};
use raft::{EntryId, Incarnation, Term};
use wire::TokenHash;
use wire::hello::PeerHello;

use crate::limits::Bounds;

/// The settings of a node, which are fixed at its start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The ids of the cluster, the member and its disk, from the data directory.
    pub identity: Identity,
    /// The id of this process, drawn at random at every start.
    pub incarnation: Incarnation,
    /// The seed for election timeouts and unpredictable ids. It is never sent.
    pub seed: u64,
    /// The address that clients are told to connect to.
    pub client_addr: String,
    /// The address that peers are told to connect to.
    pub peer_addr: String,
    /// The address to which peers send HTTP clients. It is empty if this node serves no HTTP.
    pub http_addr: String,
    pub version: String,
    /// The token of the first admin, if `kvnode init` was given one.
    pub first_admin: Option<TokenHash>,
    /// The highest cluster level (the version of operations and formats) that the program supports:
    /// `LEVEL_MAX`, except in simulation.
    pub level_max: u16,
    /// The shortest election timeout. Slow disks and links raise it.
    pub election_ticks: u32,
    /// Interval of heartbeats.
    pub heartbeat_ticks: u32,
    /// Length of a tick in microseconds.
    pub tick_us: u64,
    /// Whether this node leads only while no ordinary voter can.
    pub avoids_leading: bool,
    /// Limit of memory for keys and values, in bytes. Writes that would exceed it are refused.
    pub max_data_bytes: Option<u64>,
    /// The memory that this process may use, in bytes. `None`: unknown.
    pub memory_bytes: Option<u64>,
    /// The size of the file system with its data, in bytes. `None`: unknown.
    pub disk_bytes: Option<u64>,
    /// The length of the log since the last snapshot above which the next is due.
    pub max_log_bytes: MaxLogBytes,
    /// The number of entries since the last snapshot at which the next is due.
    pub max_log_entries: Option<u64>,
    /// The internal limits, which only the simulator and tests change.
    pub bounds: Bounds,
}

impl NodeConfig {
    /// The election timeout while disks and links are fast: see `Replica::election_us`.
    pub(crate) fn election_us_min(&self) -> u64 {
        u64::from(self.election_ticks) * self.tick_us
    }

    /// Bytes of log above which a snapshot is due.
    pub(crate) fn log_limit(&self, snapshot: Option<SnapshotInfo>) -> u64 {
        match self.max_log_bytes {
            MaxLogBytes::Default => default_log_bytes(
                snapshot.map_or(0, |snapshot| snapshot.len),
                self.bounds.log_bytes_default,
            ),
            MaxLogBytes::Never => u64::MAX,
            MaxLogBytes::Above(bytes) => bytes,
        }
    }

    /// Returns the greeting that this node sends to its peers, given the term and the last log
    /// entry with which it has started.
    pub(crate) fn hello(&self, term: Term, last_entry: EntryId) -> PeerHello {
        PeerHello {
            node: self.identity.node,
            name: self.identity.name.clone(),
            to: None,
            disk_id: self.identity.disk_id,
            incarnation: self.incarnation,
            client_addr: self.client_addr.clone(),
            peer_addr: self.peer_addr.clone(),
            version: self.version.clone(),
            level: self.level_max,
            starts: Vec::new(), // known once this start is recorded
            term,
            last_entry,
            http_addr: self.http_addr.clone(),
            max_data_bytes: self.max_data_bytes.unwrap_or(u64::MAX),
            members: Vec::new(), // `Node::hello` adds them
            origin: self.identity.origin,
            details: wire::hello::PeerDetails::default(), // `Node::hello` adds them, too
        }
    }
}

/// The limit on the length of the log, as set by `--max-log-bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MaxLogBytes {
    /// The limit follows the size of the snapshot. The log is also limited to the entries that a
    /// restart applies in about half a second, or in the time that loading the keys takes if that
    /// is longer.
    Default,
    /// The log is never compacted.
    Never,
    /// A snapshot is due above this many bytes.
    Above(u64),
}

/// Returns the default limit of the log for a snapshot of this length.
///
/// With a log of four times that length, snapshots are only a fifth of all written bytes
/// (dissertation 5.1.2). The lower bound spares a small state many snapshots. The upper one saves
/// disk space and time at a start, but a log shorter than the snapshot would make the node write
/// mostly snapshots.
fn default_log_bytes(snapshot_len: u64, min: u64) -> u64 {
    snapshot_len.saturating_mul(4).clamp(min, 4 * min).max(snapshot_len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_log_limit_is_four_times_the_snapshot_size_within_bounds() {
        let limit_mib =
            |mib: u64| default_log_bytes(mib << 20, Bounds::default().log_bytes_default) >> 20;
        assert_eq!([0, 16, 40, 64, 200, 1000].map(limit_mib), [64, 64, 160, 256, 256, 1000]);
    }
}
