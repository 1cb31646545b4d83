//! Tests the last release after the cluster's level has risen: its node is refused without harm,
//! and a backup from before the rise is the way back.

use tests::{Cluster, CommandOutput, programs};

use super::version::{Kvcli, Version};

/// The arguments with which `kvcli` prints keys of the workload that never expire.
pub(super) const LASTING_KEYS: &str = "scan app/l";

/// Checks that `old` neither restores a backup of the new level nor runs a member, and that it says
/// which version is needed. The member then runs `new` again.
pub(super) fn expect_refusals(cluster: &mut Cluster, old: &Version, new: &Version) {
    let admin = Kvcli::new(new, cluster, "root");
    let level = format!("level {}", wire::LEVEL_MAX);
    admin.run("backup raised.backup");
    let mut restore = programs::command(old.kvnode());
    restore.args("restore --backup raised.backup --data-dir refused".split(' '));
    restore.arg(format!("--new-cluster=n1={}", cluster.nodes[0].peer_addr));
    restore.current_dir(cluster.path());
    assert_ne!(CommandOutput::run(restore, b"").expect_output(&[&level]).code, 0);

    assert!(cluster.terminate(0).success());
    let log_offset = cluster.log(0).len();
    cluster.nodes[0].kvnode = old.kvnode();
    cluster.start_node(0);
    assert_eq!(cluster.wait_end(0).code(), Some(78));
    let log = cluster.log(0).split_off(log_offset);
    assert!(log.contains(&level) && log.contains(&new.number), "{log}");
    cluster.nodes[0].kvnode = new.kvnode();
    cluster.start_node(0);
    admin.run("wait --all");
    cluster.wait_equal();
    println!("{} is refused at {level}", old.name);
}

/// Replaces `cluster` by one node of the release `old`, which restores `pinned.backup`. The new
/// version has taken that backup before the level rose, when `LASTING_KEYS` printed `keys`.
pub(super) fn go_back(mut cluster: Cluster, old: &Version, keys: &str) {
    let admin = Kvcli::new(old, &cluster, "root");
    let backup = cluster.path().join("pinned.backup");
    cluster.nodes[0].kvnode = old.kvnode();
    cluster.replace_by_backup(&backup);
    cluster.start_all();
    cluster.wait_healthy();
    assert!(admin.run(LASTING_KEYS) == keys, "the restored keys differ");
    admin.run("put restored yes");
    println!("{} has restored a backup from before the rise", old.name);
}
