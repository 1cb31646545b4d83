//! On cloud volumes, a follower is down for long and then catches up, while clients keep writing.
//! No request may fail, no renewed lease may expire, and there may be no election.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use launcher::Disks;
use tests::wait::let_pass;
use tests::{Cluster, programs};

use crate::bench::Bench;

/// The seconds within which a follower must catch up after its outage, while clients keep writing.
/// With ten minutes of history the snapshot has up to 1.1 GiB.
const CATCH_UP_S: u64 = 180;

/// The arguments of `kvcli bench`. They give about 100 MB of data, so that sending a snapshot takes
/// a while.
const LOAD: &str = "--op=mixed --clients=16 --keys=100000 --value-size=1000 --timeout=2s";

const LEASE_COUNT: usize = 5;

/// Keeps a follower down for `seconds` under load, and panics unless it then catches up. Returns
/// whether all requests succeeded without an election.
pub(crate) fn run(seconds: u64) -> bool {
    let (mut cluster, _disks) = cluster_on_cloud_volumes();
    let (leader, absent) = cluster.leader_and_follower();
    let keepers = Vec::from_iter((0..LEASE_COUNT).map(|_| keep_a_lease(&cluster)));
    let mut bench = Bench::start(&cluster, &format!("{LOAD} --seconds={}", seconds + CATCH_UP_S));
    cluster.kill(absent);
    let_pass(Duration::from_secs(seconds));

    cluster.start_node(absent);
    let returned = Instant::now();
    while !keeps_up(&cluster, absent, leader) {
        assert!(bench.is_running(), "it has not caught up:\n{}", cluster.log(leader));
    }
    assert!(bench.is_running(), "it has caught up only after the last write");
    println!("a follower was down for {seconds} s, and caught up in {:.0?}", returned.elapsed());

    let has_passed = bench.finish(&cluster);
    for mut keeper in keepers {
        assert_eq!(keeper.try_wait().expect("a child"), None, "a renewed lease has ended");
        keeper.kill().expect("it runs");
        keeper.wait().expect("it ends");
    }
    has_passed
}

/// Starts three nodes with their default settings, on the disks of `chaos run --disk cloud`.
fn cluster_on_cloud_volumes() -> (Cluster, Disks) {
    let mut cluster = Cluster::prepare(3);
    cluster.run_args.clear();
    let disks = Disks::attach(&programs::chaos(), Some("cloud"), &mut cluster.nodes)
        .expect("chaos serves disks");
    if !disks.are_devices() {
        println!("without root the nodes get no Linux AIO, and wait for their disks");
    }
    cluster.start_all();
    cluster.wait_healthy();
    (cluster, disks)
}

/// Starts a process that renews a short lease, and exits as soon as the lease may have expired.
fn keep_a_lease(cluster: &Cluster) -> Child {
    let granted = cluster.kvcli(["lease", "grant", "3s"]).expect_code(0);
    let id = String::from_utf8(granted.stdout).expect("a number");
    let args = ["lease", "keep", id.trim(), "--every=1s"];
    let mut keep = cluster.kvcli_command(&cluster.endpoints(), args);
    keep.stdout(Stdio::null());
    launcher::spawn(keep).expect("kvcli starts")
}

/// Returns whether the follower is less than a second behind the leader.
fn keeps_up(cluster: &Cluster, follower: usize, leader: usize) -> bool {
    let applied = |node: usize| cluster.status().number(&cluster.nodes[node].name, "applied_index");
    let goal = applied(leader).expect("the leader answers");
    let_pass(Duration::from_secs(1));
    applied(follower).is_some_and(|index| goal <= index)
}
