//! Pinning the level. `cargo xtask soak upgrade` tests clusters of two versions.

use serde_json::Value;
use tests::Cluster;

use crate::members::start_load;

#[test]
fn a_rolling_restart_keeps_the_pinned_feature_level_and_causes_no_client_errors() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["cluster", "pin-level", &wire::LEVEL_MAX.to_string()]).expect_code(0);
    let load = start_load(&cluster, None);
    for number in 0..3 {
        assert!(cluster.terminate(number).success());
        cluster.start_node(number);
        cluster.wait_healthy();
    }
    load.finish_without_errors(&cluster.endpoints());
    let ran = cluster.kvcli(["-o", "json", "cluster", "level"]).expect_code(0);
    let level: Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    assert_eq!(level["pinned"], wire::LEVEL_MAX);
}

#[test]
fn a_level_that_no_member_supports_cannot_be_pinned() {
    Cluster::start(1)
        .kvcli(["cluster", "pin-level", "999"])
        .expect_code(1)
        .expect_output(&["there is no level 999 yet"]);
}
