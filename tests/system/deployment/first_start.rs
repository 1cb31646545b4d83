//! Tests that the same start command is safe for a new, wiped or recovered node, and that clients
//! notice when their cluster was replaced.

use clerk::internal::{Driver, Purpose};
use clerk::{ClerkError, Options, ResumeToken};
use tests::raw::Raw;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, wait_until};
use wire::{Op, Origin, SessionId};

use crate::deployment::members::{join, wait_for_voters};

fn driver(cluster: &Cluster) -> Driver {
    Driver::new(cluster.endpoints().split(','), Options::default().with_timeout(WAIT_MAX))
        .expect("valid endpoints")
}

fn wipe(cluster: &Cluster, number: usize) {
    std::fs::remove_dir_all(&cluster.nodes[number].data_dir).expect("its directory");
}

fn wait_until_logged(cluster: &Cluster, number: usize, text: &str) {
    wait_until(&format!("its log says {text:?}"), WAIT_MAX, || cluster.log(number).contains(text));
}

fn found(cluster: &Cluster, number: usize) -> CommandOutput {
    let dir = cluster.nodes[number].data_dir.to_str().expect("text");
    CommandOutput::kvnode(["found", "--data-dir", dir])
}

#[test]
fn the_same_start_command_works_for_bootstrap_and_after_losing_a_majority() {
    let mut cluster = Cluster::prepare(3);
    for number in 0..3 {
        wipe(&cluster, number);
        cluster.nodes[number].run_args =
            vec![format!("--name=n{}", number + 1), format!("--cluster={}", cluster.members)];
    }
    for number in 0..2 {
        cluster.start_node(number);
    }
    wait_until_logged(&cluster, 1, "kvnode found --data-dir");
    cluster.kvcli(["status"]).expect_code(3).expect_output(&["kvnode found --data-dir"]);
    found(&cluster, 1).expect_code(0);
    wait_until_logged(&cluster, 0, "becomes a first member");
    cluster.start_node(2);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.wait_equal();
    found(&cluster, 0).expect_code(78).expect_output(&["already"]);
    for number in 0..3 {
        assert!(cluster.terminate(number).success());
    }

    // A majority is empty, and the node with the data is down.
    for number in [1, 2] {
        wipe(&cluster, number);
        std::fs::remove_file(&cluster.nodes[number].log_file).expect("its log");
        cluster.start_node(number);
    }
    wait_until_logged(&cluster, 2, "It waits for n1");
    cluster.start_node(0);
    wait_until_logged(&cluster, 2, "kvcli member replace n3 n3=");
    found(&cluster, 2).expect_code(78).expect_output(&["the cluster of n1"]);
    assert!(!cluster.nodes[2].data_dir.join("identity").exists());
    let advice = cluster.kvcli(["doctor"]).expect_code(1).stdout;
    assert!(String::from_utf8_lossy(&advice).contains("kvnode recover"));
    assert!(cluster.terminate(2).success());

    cluster.kill(0);
    CommandOutput::run(cluster.nodes[0].recover_command(), b"").expect_code(0);
    cluster.start_all();
    for number in [1, 2] {
        let member = format!("n{}={}", number + 1, cluster.nodes[number].peer_addr);
        wait_until_logged(&cluster, number, &format!("kvcli member add {member}"));
        cluster.kvcli(["member", "add", &member]).expect_code(0);
    }
    wait_for_voters(&cluster, &["n1", "n2", "n3"]);
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"v");
}

#[test]
fn a_wiped_founder_waits_instead_of_bootstrapping_a_second_cluster() {
    let mut cluster = Cluster::start(1);
    let first_day = vec!["--name=n1".to_owned(), format!("--cluster={}", cluster.members)];
    join(&mut cluster, &["add"], "n2");
    wait_for_voters(&cluster, &["n1", "n2"]);
    cluster.kill_all();
    wipe(&cluster, 0);
    cluster.nodes[0].run_args = first_day;
    cluster.start_node(0);
    wait_until_logged(&cluster, 0, "kvnode found");
    cluster.start_node(1);
    wait_until_logged(&cluster, 0, "waits until the cluster of n2 expects it:");
    found(&cluster, 0).expect_code(78).expect_output(&["the cluster of n2"]);
    assert!(!cluster.nodes[0].data_dir.join("identity").exists());
}

#[test]
fn a_reinitialised_founder_is_reported_as_a_second_cluster_and_no_data_is_lost() {
    let mut cluster = Cluster::start(1);
    join(&mut cluster, &["add"], "n2");
    join(&mut cluster, &["add"], "n3");
    wait_for_voters(&cluster, &["n1", "n2", "n3"]);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.kill(0);
    wipe(&cluster, 0);
    cluster.init(0).expect_code(0);
    cluster.start_node(0);
    // Its positions pass the ids of the others, so it takes them for removed.
    for _ in 0..20 {
        cluster.kvcli_at([0], ["put", "other", "x"]).expect_code(0);
    }
    let says = |output: CommandOutput, text: &str| {
        String::from_utf8_lossy(&output.stdout).contains(text) || output.to_string().contains(text)
    };
    for number in [0, 1] {
        wait_until("it reports the other cluster", WAIT_MAX, || {
            says(cluster.kvcli_at([number], ["doctor"]), "meets a node of another cluster")
        });
    }
    assert_eq!(cluster.kvcli_at([1, 2], ["get", "k"]).expect_code(0).stdout, b"v");
    // On a busy machine a client may not wait for every endpoint.
    for (order, command, text) in [
        ([0, 1, 2], &["get", "k"][..], "belong to two clusters"),
        ([1, 2, 0], &["get", "k"], "belong to two clusters"),
        ([1, 2, 0], &["wait"], "belong to two clusters"),
        ([0, 1, 2], &["status"], "two-clusters: 2/3 voters"),
        ([0, 1, 2], &["doctor"], "n1: belongs to another cluster"),
    ] {
        wait_until(text, WAIT_MAX, || says(cluster.kvcli_at(order, command), text));
    }
}

#[test]
fn a_node_rolled_back_to_its_single_member_state_stops_serving() {
    let mut cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "old"]).expect_code(0);
    let dir = cluster.nodes[0].data_dir.clone();
    let copy = cluster.path().join("copy");
    cluster.kill(0);
    let copied = std::process::Command::new("cp").arg("-a").args([&dir, &copy]).status();
    assert!(copied.expect("cp starts").success());
    cluster.start_node(0);
    join(&mut cluster, &["add"], "n2");
    join(&mut cluster, &["add"], "n3");
    wait_for_voters(&cluster, &["n1", "n2", "n3"]);
    cluster.kvcli(["put", "k", "new"]).expect_code(0);
    cluster.kill(0);
    wipe(&cluster, 0);
    std::fs::rename(copy, dir).expect("the same file system");
    cluster.start_node(0);
    wait_until_logged(&cluster, 0, "is an old copy, from before");
    cluster.kvcli_at([0], ["get", "k"]).expect_code(5).expect_output(&["member replace n1"]);
    assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"new");
}

#[test]
fn a_node_initialised_with_the_original_members_can_join_a_recovered_cluster() {
    let mut cluster = Cluster::start(2);
    cluster.kill_all();
    CommandOutput::run(cluster.nodes[0].recover_command(), b"").expect_code(0);
    wipe(&cluster, 1);
    for number in 0..2 {
        cluster.init(number).expect_code(0);
    }
    cluster.start_all();
    cluster
        .kvcli_at([0], ["member", "add", &format!("n2={}", cluster.nodes[1].peer_addr)])
        .expect_code(0);
    wait_for_voters(&cluster, &["n1", "n2"]);
    for number in 0..2 {
        cluster.init(number).expect_code(0);
    }
}

#[test]
fn a_reinitialised_cluster_refuses_the_clients_and_resume_tokens_of_its_predecessor() {
    let mut cluster = Cluster::prepare(2);
    let mut clerk = driver(&cluster);
    // Both times the client connects before the cluster is formed.
    let mut connect_and_put = |cluster: &mut Cluster| {
        cluster.start_node(0);
        wait_until("it answers", WAIT_MAX, || clerk.status(&cluster.nodes[0].client_addr).is_ok());
        cluster.start_node(1);
        cluster.wait_healthy();
        let write = clerk.submit(Op::put(b"k", b"old").into(), WAIT_MAX);
        clerk.wait(write)
    };
    connect_and_put(&mut cluster).expect("its own cluster");
    cluster.wait_equal();
    let (_, welcome) = Raw::client(&cluster.nodes[0].client_addr);
    cluster.kill_all();
    for number in 0..2 {
        wipe(&cluster, number);
        cluster.init(number).expect_code(0);
    }
    let refused = connect_and_put(&mut cluster);
    assert!(matches!(refused, Err(ClerkError::Refused { .. })), "{refused:?}");

    let Origin::Known(origin) = welcome.origin else { panic!("{welcome:?}") };
    let op_digest = ResumeToken::digest_of(&Op::put(b"k", b"old").into()).expect("a write");
    let cluster_id = welcome.cluster_id;
    let origin = Some(origin);
    let birth_index = raft::Index(1);
    let token = ResumeToken {
        purpose: Purpose::Write,
        cluster_id,
        origin,
        session: SessionId(7),
        birth_index,
        seq: 1,
        op_digest,
    };
    cluster
        .kvcli(["--resume", &token.to_string(), "put", "k", "old"])
        .expect_code(5)
        .expect_output(&["another cluster"]);
    cluster.kvcli(["get", "k"]).expect_code(1);
}

#[test]
fn a_new_member_inherits_the_settings_and_the_identity_of_the_cluster() {
    let mut cluster = Cluster::prepare(1);
    cluster.serve_http();
    cluster.nodes[0].run_args.extend(
        ["--max-log-entries=1", "--election-ticks=40", "--avoid-leading"].map(String::from),
    );
    cluster.start_all();
    cluster.wait_healthy();
    let origin = |cluster: &Cluster| Raw::client(&cluster.nodes[0].client_addr).1.origin;
    let first = origin(&cluster);
    join(&mut cluster, &["add"], "n2");
    wait_for_voters(&cluster, &["n1", "n2"]);
    let status = driver(&cluster).status(&cluster.nodes[1].client_addr).expect("it runs");
    assert_eq!(
        [status.setting("election-ticks"), status.setting("listen-http")],
        [Some("40"), Some(&cluster.http_addr(1))]
    );
    let avoids_leading =
        ["n1", "n2"].map(|name| cluster.status().node(name)["avoids_leading"] == true);
    assert_eq!(avoids_leading, [true, false], "that setting describes one machine");

    cluster.kill(1);
    cluster.nodes[1].run_args = vec!["--max-log-entries=1".to_owned()];
    cluster.start_node(1);
    let doctor = || String::from_utf8(cluster.kvcli(["doctor"]).stdout).expect("text");
    wait_until("the difference is found", WAIT_MAX, || {
        doctor().contains("serve HTTP and metrics: n1 yes, n2 no")
    });

    cluster.kvcli(["member", "remove", "n1", "--force"]).expect_code(0);
    let removed = cluster.clerk().put("k", "v").expect("n2 leads").position.0;
    cluster.nodes.remove(0);
    wait_until("a snapshot lacks n1", WAIT_MAX, || {
        cluster.status().number("n2", "snapshot_index") >= Some(removed)
    });
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    assert_eq!(origin(&cluster), first);
}

#[test]
fn a_cluster_forms_although_a_member_has_lost_its_log_before_the_first_election() {
    let mut cluster = tests::Cluster::prepare(3);
    std::fs::remove_file(cluster.nodes[2].data_dir.join("log/0000000000000001.seg"))
        .expect("a file");
    cluster.start_all();
    cluster.wait_healthy();
}
