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
    let segment_count = || dir.read_dir().expect("the log").count();
    let usual_count = segment_count();
    cluster.kill(absent);
    write(60..100);
    let retaining_count = segment_count();
    assert!(usual_count + 20 < retaining_count, "{usual_count} and {retaining_count} segments");

    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.kvnode = old.kvnode();
    }
    cluster.start_all();
    cluster.wait_healthy();
    cluster.wait_equal();
    for number in 0..100 {
        let record = clerk.get([number]).expect("the cluster serves").record;
        let is_intact = record.is_some_and(|record| record.value == vec![number; VALUE_LEN]);
        assert!(is_intact, "key {number} is lost");
    }
    wait_until("the retained segments are deleted", WAIT_MAX, || {
        segment_count() < usual_count + 10
    });
    println!("{} has started beside {retaining_count} segments, and deleted them", old.number);
}
