//! Pinned levels, and peers that are too old. `cargo xtask soak upgrade` tests clusters of two
//! versions.

use serde_json::Value;
use tests::raw::Raw;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};
use wire::{Kind, Refused, RefusedReason};

use crate::deployment::members::start_load;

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

#[test]
fn a_peer_of_version_0_3_is_refused_with_the_advice_to_go_through_0_4() {
    const ADVICE: &str = "upgrade to 0.4.0 first";
    let mut frames = include_str!("../../formats/0.3.0/frames").lines();
    let hex = frames.find_map(|line| line.strip_prefix("Hello Peer: ")).expect("a greeting");
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
    let cluster = Cluster::start(1);
    let mut peer = Raw::connect(&cluster.nodes[0].peer_addr);
    peer.send(&Vec::from_iter((0..hex.len()).step_by(2).map(byte)));

    let (kind, body) = peer.frame();
    assert_eq!(kind, Kind::Refused);
    let refused = Refused::decode(&body).expect("a refusal");
    assert_eq!(refused.reason, RefusedReason::WrongVersion);
    assert!(refused.message.contains(ADVICE), "{}", refused.message);
    wait_until("the node logs the advice", WAIT_MAX, || cluster.log(0).contains(ADVICE));
}
