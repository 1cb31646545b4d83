//! The way back to the last release while the nodes retain log for a member that is down.

use tests::wait::WAIT_MAX;
use tests::wait_until;

use super::version::{Kvcli, Version};
use super::{NODES, found_without_users, mixed};

const VALUE_LEN: usize = 1 << 20;

/// Checks that `old` starts on directories in which `new` retains segments, loses nothing, and
/// deletes them.
pub(super) fn go_back(old: &Version, new: &Version) {
    let mut cluster = found_without_users(old);
    let kvcli = Kvcli::new(old, &cluster, "root").without_user();
    kvcli.run(&format!("cluster pin-level {}", kvcli.number("cluster level", "level")));
    for node in 0..NODES {
        mixed::restart(&mut cluster, node, new);
    }
    let clerk = cluster.clerk();
    let write = |numbers: std::ops::Range<u8>| {
        for number in numbers {
            clerk.put([number], vec![number; VALUE_LEN]).expect("a majority is up");
        }
    };
    write(0..60);
    cluster.wait_equal();
    let (leader, absent) = cluster.leader_and_follower();
    let dir = cluster.nodes[leader].data_dir.join("log");
    let log_mib = || {
        let files = dir.read_dir().expect("the log").flatten();
        files.flat_map(|file| file.metadata()).map(|file| file.len()).sum::<u64>() >> 20
    };
    cluster.kill(absent);
    write(60..110);
    let retaining_mib = log_mib();
    assert!(50 <= retaining_mib, "the log has only {retaining_mib} MiB");

    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.kvnode = old.kvnode();
    }
    cluster.start_all();
    cluster.wait_healthy();
    cluster.wait_equal();
    for number in 0..110 {
        let record = clerk.get([number]).expect("the cluster serves").record;
        let is_intact = record.is_some_and(|record| record.value == vec![number; VALUE_LEN]);
        assert!(is_intact, "key {number} is lost");
    }
    wait_until("the retained segments are deleted", WAIT_MAX, || log_mib() < retaining_mib - 20);
    println!(
        "{} has started beside {retaining_mib} MiB of retained log, and deleted it",
        old.number
    );
}
