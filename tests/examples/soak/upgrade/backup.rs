//! Tests that the last release can back up a cluster whose level has risen, and restore that
//! backup. Once the level has risen, this is the only way back.

use std::num::NonZeroU64;

use clerk::{Clerk, Options};
use tests::Cluster;
use tests::wait::WAIT_MAX;
use wire::{LeaseId, LeaseOp, Op};

use super::version::{Kvcli, Version};

/// The id of the lease that the test imports. Ids in etcd are random, and so mostly this large.
const LEASE: NonZeroU64 = NonZeroU64::new(1 << 62).expect("not zero");

/// Replaces `cluster` by one node of the release `old`, with only that release's programs. Checks
/// that it has the same keys, and that an imported lease works there, although `old` cannot import
/// one.
pub(super) fn go_back(mut cluster: Cluster, old: &Version) {
    let admin = Kvcli::new(old, &cluster, "root");
    import_lease(&cluster);
    admin.run(&format!("put --lease {LEASE} imported yes"));
    let keys = admin.run("scan app/");
    admin.run("backup old.backup");

    let backup = cluster.path().join("old.backup");
    cluster.nodes[0].kvnode = old.kvnode();
    cluster.replace_by_backup(&backup);
    cluster.start_all();
    cluster.wait_healthy();

    assert!(admin.run("scan app/") == keys, "the restored keys differ");
    assert_eq!(admin.run("get imported"), "yes");
    admin.run(&format!("lease revoke {LEASE}"));
    admin.try_run("get imported").expect_code(1);
    println!("{} has backed up and restored the upgraded cluster", old.name);
}

fn import_lease(cluster: &Cluster) {
    let options = Options::default().with_token_file(cluster.path().join("root.token"));
    let clerk = Clerk::new(cluster.endpoints().split(','), options).expect("valid endpoints");
    let import = Op::Lease(LeaseOp::Import { lease: LeaseId(LEASE), ttl_ms: 3_600_000 });
    clerk.submit(import.into(), WAIT_MAX).wait().expect("the lease is imported");
}
