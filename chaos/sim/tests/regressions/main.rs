//! Situations that once caused failures, in a simulated cluster. All its checks are made at every
//! step.

mod archivers; // what readers of the log cost the others
mod caches; // keys that clients cache
mod catch_up; // members that need a snapshot while clients write
mod clocks; // reads by time while wall clocks are wrong
mod damage; // files that have lost bytes
mod disks; // slow and full disks
mod formation; // first elections, and wiped disks
mod history; // the limit and timestamps of the key history
mod keyed; // writes with an idempotency key
mod leases; // outages and elections
mod lists; // long lists beside writers
mod overload; // more writes than a cluster can take at once
mod requests; // writes and reads that wait
mod retained; // the log that stays for members that are behind
mod snapshots; // interrupted transfers, and logs that grow too long
mod stalls; // disks that do not answer
mod succession; // members that avoid leading
mod timeouts; // slow disks and links, and slow leaders
mod troubles; // what one member in trouble costs the clients

use health::{Context, findings};
use sim::{Cluster, Conditions, Limits};
use wire::{PeerFrame, Query, Request};

const SEED: u64 = 2;

fn get() -> Request<'static> {
    Request::Read(Query::get("k"))
}

fn cluster() -> Cluster {
    Cluster::new(SEED, 3, Conditions::reliable(), Limits::default())
}

/// Returns a cluster of three nodes that have never been started.
fn stopped() -> Cluster {
    Cluster::stopped(SEED, 3, Conditions::reliable(), Limits::default())
}

fn is_append(frame: &PeerFrame<'_>) -> bool {
    matches!(frame, PeerFrame::Raft { message: raft::Message::Append { .. }, .. })
}

fn lose_nothing(cluster: &mut Cluster) {
    cluster.lose(|_, _, _| false);
}

/// Returns the health findings that `doctor` would report for a node.
fn health_findings(cluster: &Cluster, node: usize) -> String {
    findings(&cluster.status(node), Context::default()).iter().map(ToString::to_string).collect()
}
