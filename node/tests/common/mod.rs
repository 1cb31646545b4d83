//! The setup of a single-node cluster on a fake disk, shared by the tests.

use data::{FakeDisk, Identity, InitialMember};
use node::{Bounds, MaxLogBytes, NodeConfig};
use raft::{DiskId, Incarnation, NodeId};

pub(crate) const TICK_US: u64 = 10_000;

/// Initialises an empty disk, and returns the configuration of its node.
pub(crate) fn init(disk: &FakeDisk) -> NodeConfig {
    let members =
        vec![InitialMember { id: NodeId(1), name: "n1".into(), peer_addr: "n1:7217".into() }];
    let cluster_id = data::cluster_id("", &[("n1", "n1:7217")]);
    let identity = Identity {
        cluster_id,
        node: NodeId(1),
        name: "n1".into(),
        disk_id: DiskId(7),
        members: members.clone(),
        origin: None,
    };
    data::init(&mut disk.clone(), &identity, &node::first_entry(&members))
        .expect("init succeeds on an empty disk");
    NodeConfig {
        identity,
        incarnation: Incarnation(1),
        seed: 1,
        client_addr: "n1:7117".into(),
        peer_addr: "n1:7217".into(),
        http_addr: String::new(),
        version: "test".into(),
        level_max: wire::LEVEL_MAX,
        election_ticks: 30,
        heartbeat_ticks: 5,
        tick_us: TICK_US,
        avoids_leading: false,
        max_data_bytes: None,
        memory_bytes: None,
        disk_bytes: None,
        max_log_bytes: MaxLogBytes::Never,
        first_admin: None,
        max_log_entries: None,
        bounds: Bounds::default(),
    }
}
