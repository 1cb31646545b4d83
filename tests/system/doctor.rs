//! `kvcli doctor` with real nodes. It may also find that this machine is slow, or its disk nearly
//! full.

use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_for};

#[test]
fn another_election_timeout_and_a_lost_member_are_found() {
    let mut cluster = Cluster::start(3);
    let wait_until_found = |cluster: &Cluster, parts: [&str; 2]| {
        wait_for(&format!("{parts:?} is found"), WAIT_MAX, || {
            let ran = cluster.kvcli(["doctor", "-o", "json"]).expect_code(1);
            let text = String::from_utf8(ran.stdout).expect("text");
            // a slow node may not have answered
            if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
        });
    };
    cluster.kill(2);
    wait_until_found(
        &cluster,
        ["{\"member\":\"n3\",\"finding\":\"", "kvcli member replace n3 n3="],
    );
    cluster.run_args = ["--election-ticks", "60"].map(String::from).into();
    cluster.start_node(2);
    cluster.wait_healthy();
    wait_until_found(
        &cluster,
        ["different election timeouts and heartbeats", "n1 300/50 ms, n2 300/50 ms, n3 600/50 ms"],
    );
}
