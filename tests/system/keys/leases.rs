//! Keys with a lease live as long as a client renews it, whatever happens to the nodes, and are
//! deleted afterwards.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clerk::LeaseId;
use serde_json::Value;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, process};

fn exists(cluster: &Cluster, key: &str) -> bool {
    cluster.kvcli(["get", key]).code == 0
}

fn json(cluster: &Cluster, args: &[&str]) -> Value {
    serde_json::from_slice(&cluster.kvcli([&["-o", "json"], args].concat()).expect_code(0).stdout)
        .expect("JSON")
}

#[test]
fn a_renewed_lease_survives_leader_changes_and_expires_without_renewal() {
    let mut cluster = Cluster::start(3);
    let ttl = Duration::from_secs(8);
    let lease = cluster.clerk().grant_lease(ttl).expect("it serves");
    cluster.clerk().put_leased("owned", "v", lease).expect("it serves");
    let is_over = AtomicBool::new(false);
    let keeper = cluster.clerk();
    thread::scope(|scope| {
        let keeper = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                keeper.keep_lease(lease).expect("it does not end early");
                // sleeps because renewals at intervals are what is tested
                thread::sleep(ttl / 20);
            }
        });
        for _ in 0..2 {
            let leader = cluster.leader();
            cluster.kill(leader);
            wait_until("another node leads", WAIT_MAX, || exists(&cluster, "owned"));
            cluster.start_node(leader);
            cluster.wait_healthy();
        }
        let follower = cluster.follower();
        cluster.pause(follower);
        // sleeps because the node must not count this time as passed when it leads
        thread::sleep(2 * ttl);
        cluster.resume(follower);
        let name = cluster.nodes[follower].name.clone();
        wait_until("the paused node can lead", WAIT_MAX, || {
            cluster.kvcli(["transfer-leader", &name]).code == 0
        });
        assert!(exists(&cluster, "owned"));
        is_over.store(true, Ordering::Relaxed);
        keeper.join().expect("the lease was alive");
    });
    wait_until("the key is gone, although nobody writes", WAIT_MAX, || !exists(&cluster, "owned"));
    assert_eq!(cluster.clerk().leases().expect("it serves"), []);
    cluster.wait_equal();
}

#[test]
fn lease_keep_exits_with_an_error_if_no_node_answers() {
    let mut cluster = Cluster::start(1);
    let lease = cluster.clerk().grant_lease(Duration::from_secs(4)).expect("it serves").to_string();
    let mut command =
        cluster.kvcli_command(&cluster.endpoints(), ["lease", "keep", &lease, "--every", "100ms"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut keeper = process::spawn(command).expect("kvcli starts");
    // sleeps because the lease must have been renewed for longer than it lasts
    thread::sleep(Duration::from_secs(5));
    assert!(keeper.try_wait().expect("a child").is_none(), "it keeps the lease");
    cluster.pause(0);
    assert!([3, 4].contains(&keeper.wait().expect("it ends").code().expect("a code")));
    cluster.resume(0);
}

#[test]
fn leases_are_granted_kept_listed_and_revoked_from_a_shell() {
    let cluster = Cluster::start(1);
    let printed = String::from_utf8(cluster.kvcli(["lease", "grant", "1h"]).expect_code(0).stdout)
        .expect("digits");
    let lease = printed.trim();
    let id: LeaseId = LeaseId(lease.parse().expect("a number"));
    cluster.kvcli(["put", "--lease", lease, "web/1", "up"]).expect_code(0);
    cluster.kvcli(["cas", "--ttl=2h", "--absent", "first", "me"]).expect_code(0);
    cluster
        .kvcli_reading(format!("put web/2 up lease {lease}\nput t x ttl 30m\n").as_bytes(), ["txn"])
        .expect_code(0);
    let found = json(&cluster, &["get", "web/1"]);
    assert_eq!(found["lease"], id.0.get());
    assert_eq!(found["lease_id"], lease);
    for command in ["dump", "scan"] {
        let lines =
            cluster.kvcli([command, "-o", "jsonl"]).expect_stdout(&["\"lease\":", "lease_id"]);
        cluster.kvcli_reading(&lines.stdout, ["load", "--dry-run"]).expect_code(0);
    }
    assert!(
        (1..=3_600_000).contains(&found["remaining_ms"].as_u64().expect("a number")),
        "{found}"
    );
    let scanned = json(&cluster, &["scan", "web/1"]).to_string();
    assert!(scanned.contains("\"remaining_ms\":3"), "{scanned}");
    let listed = json(&cluster, &["lease", "list"]);
    let listed: Vec<[u64; 2]> = listed
        .as_array()
        .expect("a list")
        .iter()
        .map(|lease| [&lease["ttl_ms"], &lease["keys"]].map(|n| n.as_u64().unwrap()))
        .collect();
    assert_eq!(listed, [[3_600_000, 2], [7_200_000, 1], [1_800_000, 1]]);
    cluster.kvcli(["lease", "keep", lease]).expect_code(0);
    cluster.kvcli(["lease", "keep", lease, "--every", "1h"]).expect_code(2);
    cluster.kvcli(["put", "web/2", "for ever"]).expect_code(0);
    cluster.kvcli(["lease", "revoke", lease]).expect_code(0);
    assert_eq!(cluster.kvcli(["scan", "web/"]).expect_code(0).stdout, b"web/2\tfor ever\n");
    assert!(json(&cluster, &["get", "web/2"]).get("lease").is_none());

    for args in [
        &["lease", "keep", lease][..],
        &["lease", "revoke", lease],
        &["put", "--lease", lease, "k", "v"],
    ] {
        cluster.kvcli(args).expect_code(1).expect_output(&["no such lease, or it has ended"]);
    }
    cluster
        .kvcli_reading(format!("put a 1\nput b 2 lease {lease}\n").as_bytes(), ["txn"])
        .expect_code(1)
        .expect_output(&["line 2 (put b)"]);
    assert!(!exists(&cluster, "a"));
    for (args, why) in [
        (&["lease", "grant", "0s"][..], "a lease lasts at least"),
        (&["lease", "grant", "--", "-5s"], "is not a duration"),
        (&["lease", "grant", "11y"], "at most ten years"),
        (&["put", "--ttl=5ms", "k", "v"], "at least 100ms"),
        (&["put", "--ttl=5s", "--lease=7", "k", "v"], "cannot be used with"),
        (&["lease", "keep", "zero"], "is a number"),
    ] {
        cluster.kvcli(args).expect_code(2).expect_output(&[why]);
    }
    cluster.kvcli(["lease", "grant", "1y"]).expect_code(0);
    cluster
        .kvcli_reading(b"put a 1 ttl 1s\nput b 2 ttl 2s\n", ["txn"])
        .expect_code(6)
        .expect_output(&["have different TTLs"]);
}
