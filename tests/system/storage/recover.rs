//! `kvnode recover`: a surviving directory becomes the first member of a new cluster.

use std::path::{Path, PathBuf};

use launcher::{Node, spawn};
use nix::sys::signal::Signal;
use raft::Index;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput, host, programs, unique};
use wire::{
    Frame, Hello, LockOp, NewLease, Op, RefusedReason, Reply, Request, SessionId, WriteId,
    WriteOutcome,
};

use crate::access::tls::Secure;
use crate::deployment::members::{join, wait_for_voters};

fn recover(dirs: &[&Path], more: &[&str]) -> CommandOutput {
    let dirs = dirs.iter().flat_map(|dir| ["--data-dir".to_owned(), dir.display().to_string()]);
    CommandOutput::kvnode(
        ["recover".to_owned()].into_iter().chain(dirs).chain(more.iter().map(ToString::to_string)),
    )
}

/// Sends the same `incr` each time, as a client that retries a write.
fn incr(client_addr: &str, birth_index: Index) -> Reply {
    let (mut raw, _) = Raw::client(client_addr);
    let mut command = Vec::new();
    let write_id = WriteId { session: SessionId(7), birth_index, seq: 1, first_unanswered: 1 };
    wire::encode_write(&write_id, &Op::incr(b"visits", 1), &mut command);
    raw.request(1, &Request::Write { command: &command });
    raw.reply().1
}

#[test]
fn a_lone_survivor_keeps_all_acknowledged_writes_and_grows_to_three_members_again() {
    let mut cluster = Cluster::start(3);
    for key in 0..30 {
        cluster.kvcli(["put", &format!("key-{key}"), &format!("value-{key}")]).expect_code(0);
    }
    let leader = cluster.leader();
    let (_, welcome) = Raw::client(&cluster.nodes[leader].client_addr);
    assert!(matches!(
        incr(&cluster.nodes[leader].client_addr, welcome.applied_index),
        Reply::Written(_)
    ));
    let before = cluster.kvcli(["dump"]).expect_code(0).stdout;
    cluster.kill_all();
    let survivor = cluster.nodes.swap_remove(leader);
    let mut old: Node = cluster.nodes.remove(0);
    let old_dir = cluster.path().join("old");
    std::fs::rename(&old.data_dir, &old_dir).expect("its directory");
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).expect("its directory");
    cluster.nodes = vec![survivor];

    // Run the command that the comparison prints.
    let dir = cluster.nodes[0].data_dir.clone();
    let shown = String::from_utf8(recover(&[&dir], &[]).expect_code(0).stdout).expect("a text");
    assert!(shown.contains(&format!("The best copy is {}", dir.display())), "{shown}");
    let printed =
        shown.lines().find_map(|line| line.trim().strip_prefix("kvnode ")).expect("a command");
    let trace = cluster.path().join("applied.jsonl").display().to_string();
    CommandOutput::kvnode(printed.split(' ').chain(["--apply-trace", &trace])).expect_code(0);
    let traced = std::fs::read_to_string(&trace).expect("a trace");
    assert!(
        traced
            .contains(&format!("\"session\":\"{:032x}\",\"seq\":1,\"outcome\":\"incremented\"", 7)),
        "{traced}"
    );

    cluster.start_node(0);
    cluster.wait_healthy();
    assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, before);
    let client_addr = cluster.nodes[0].client_addr.clone();
    assert_eq!(
        incr(&client_addr, welcome.applied_index),
        Reply::SessionExpired,
        "a repeated write is not run again"
    );

    let first = cluster.nodes[0].name.clone();
    join(&mut cluster, &["add"], "n4");
    join(&mut cluster, &["add"], "n5");
    wait_for_voters(&cluster, &[&first, "n4", "n5"]);
    assert_eq!(
        cluster.kvcli_at([2], ["get", "--stale", "key-29"]).expect_code(0).stdout,
        b"value-29"
    );

    // An old member comes back, and a client that knows the old cluster.
    old.data_dir = old_dir;
    old.start(old.run_command(), spawn).expect("kvnode starts");
    let is_refused = || {
        std::fs::read_to_string(&old.log_file)
            .is_ok_and(|log| log.contains("this node is of cluster"))
    };
    wait_until("the new cluster refuses the old member", WAIT_MAX, is_refused);
    wait_for_voters(&cluster, &[&first, "n4", "n5"]);
    let mut raw = Raw::connect(&client_addr);
    let mut hello = Vec::new();
    wire::encode_hello(
        &Hello::Client { cluster_id: Some(welcome.cluster_id), token: None },
        &mut hello,
    );
    raw.send(&hello);
    let (kind, body) = raw.frame();
    let refused = wire::decode_welcome(Frame { kind, body: &body })
        .expect("an answer")
        .expect_err("it is another cluster");
    assert_eq!(refused.reason, RefusedReason::WrongCluster);
}

#[test]
fn recover_recommends_the_directory_with_the_newest_last_entry() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    cluster.kill(follower);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let dirs = [follower, leader].map(|number| cluster.nodes[number].data_dir.clone());
    recover(&[&dirs[0], &dirs[1]], &[]).expect_code(75).expect_output(&["in use by process"]);
    cluster.kill_all();
    let shown = recover(&[&dirs[0], &dirs[1]], &[]).expect_code(0).stdout;
    let shown = String::from_utf8(shown).expect("a text");
    assert!(shown.contains(&format!("The best copy is {}:", dirs[1].display())), "{shown}");
    recover(&[&dirs[0], &dirs[1]], &["--new-cluster", "n1=127.0.0.1:7217"])
        .expect_code(64)
        .expect_output(&["one --data-dir"]);
    cluster.start_all();
    cluster.wait_healthy();
}

/// Copies the directory of a running node, and returns the copy.
fn copy_of(cluster: &mut Cluster, number: usize, name: &str) -> PathBuf {
    let copy = cluster.path().join(name);
    cluster.pause(number);
    let mut cp = programs::command("cp");
    cp.args(["-a", "-T"]).args([&cluster.nodes[number].data_dir, &copy]);
    CommandOutput::run(cp, b"").expect_code(0);
    cluster.resume(number);
    copy
}

const NEW_CLUSTER: [&str; 2] = ["--new-cluster", "r=127.0.0.1:7217"];

#[test]
fn recover_refuses_while_a_majority_answers_with_or_without_tls_unless_it_is_a_rehearsal() {
    let mut secure = Secure::prepare(3);
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--all", "--timeout", "100s"]).expect_code(0);
    for mut cluster in [Cluster::start(3), secure.cluster] {
        cluster.kill(2);
        let dir = cluster.nodes[2].data_dir.clone();
        let identity = std::fs::read(dir.join("identity")).expect("a file");
        let running = [0, 1].map(|number| cluster.nodes[number].peer_addr.clone());
        recover(&[&dir], &NEW_CLUSTER).expect_code(75).expect_output(&[
            &running[0],
            &running[1],
            "--rehearsal",
        ]);
        assert_eq!(std::fs::read(dir.join("identity")).expect("a file"), identity);
        recover(&[&dir], &[&NEW_CLUSTER[..], &["--rehearsal"]].concat()).expect_code(0);
    }
}

#[test]
fn recover_refuses_a_copy_of_a_running_sole_node_but_not_once_another_cluster_has_its_address() {
    let mut cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let copy = copy_of(&mut cluster, 0, "copy");
    recover(&[&copy], &NEW_CLUSTER).expect_code(75).expect_output(&["still answers"]);
    // The same arguments give a new cluster the same id.
    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).expect("its directory");
    cluster.init(0).expect_code(0);
    cluster.start_all();
    cluster.wait_healthy();
    recover(&[&copy], &NEW_CLUSTER).expect_code(0);
}

#[test]
fn recover_does_not_count_a_hanging_member_and_names_a_minority_that_still_runs() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.wait_equal();
    cluster.kill(2);
    cluster.pause(1);
    let running = format!("still run: n1 at {}\n", cluster.nodes[0].peer_addr);
    recover(&[&cluster.nodes[2].data_dir], &NEW_CLUSTER).expect_code(0).expect_output(&[&running]);
}

/// Asks for a lock with a TTL of an hour, and returns whether it is held at once.
fn claim(cluster: &Cluster, name: &str) -> bool {
    let (mut raw, welcome) = Raw::client(&cluster.nodes[0].client_addr);
    let birth_index = welcome.applied_index;
    let session = SessionId(birth_index.0.into());
    let write_id = WriteId { session, birth_index, seq: 1, first_unanswered: 1 };
    let lease = NewLease::Ttl { ttl_ms: 3_600_000 };
    let mut command = Vec::new();
    let op = Op::Lock(LockOp::Claim { name: name.as_bytes(), shared: false, lease });
    wire::encode_write(&write_id, &op, &mut command);
    raw.request(1, &Request::Write { command: &command });
    match raw.reply().1 {
        Reply::Written(written) => written.outcome == WriteOutcome::Done,
        other => panic!("{other:?}"),
    }
}

/// The test ends the wait by revoking the recovery lease, as an operator may.
#[test]
fn a_recovered_node_serves_keys_at_once_but_grants_no_held_lock_even_after_a_restart() {
    let mut cluster = Cluster::start(1);
    assert!(claim(&cluster, "known"));
    cluster.kill_all();
    let said = CommandOutput::run(cluster.nodes[0].recover_command(), b"").expect_code(0).stdout;
    let said = String::from_utf8(said).expect("a text");
    let (_, rest) = said.split_once("and lease ").expect("the recovery lease");
    let (lease, _) = rest.split_once(' ').expect("more words");
    cluster.start_all();
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    // On a very slow machine the wait may be over.
    let is_over = |cluster: &Cluster| {
        !String::from_utf8_lossy(&cluster.kvcli(["lease", "list"]).stdout).contains(lease)
    };
    assert!(!claim(&cluster, "unknown") || is_over(&cluster));
    cluster.kill_all();
    cluster.start_all();
    cluster.kvcli(["put", "k", "w"]).expect_code(0);
    assert!(!claim(&cluster, "another") || is_over(&cluster));
    assert!(cluster.kvcli(["lease", "revoke", lease]).code == 0 || is_over(&cluster));
    assert!(claim(&cluster, "a third"));
    assert!(!claim(&cluster, "known"));
    let listed = cluster.kvcli(["-o", "json", "lock", "--list", "unknown"]).expect_code(0).stdout;
    let listed: serde_json::Value = serde_json::from_slice(&listed).expect("JSON");
    assert_eq!(listed[0]["held"], true, "{listed}");
    assert!(listed[1].is_null(), "{listed}");
}

#[test]
fn recover_refuses_a_running_node_and_a_missing_or_damaged_directory() {
    let mut cluster = Cluster::start(1);
    for count in 0..20 {
        cluster.kvcli(["put", "k", &format!("value-{count}")]).expect_code(0);
    }
    let dir = cluster.nodes[0].data_dir.clone();
    let action = ["--new-cluster", "n1=127.0.0.1:7217"];
    recover(&[&dir], &action)
        .expect_code(75)
        .expect_output(&["in use by process", &cluster.pid(0).to_string()]);
    cluster.signal(0, Signal::SIGTERM);
    assert_eq!(cluster.wait_end(0).code(), Some(0));
    for args in [&action[..], &[]] {
        recover(&[&unique::directory().path().join("n9")], args)
            .expect_code(78)
            .expect_output(&["n9 was never initialised"]);
    }
    let segment = crate::storage::data_directory::destroy(&dir.join("log"), b"value-2", 2);
    let bytes = std::fs::read(&segment).expect("it exists");
    for args in [&action[..], &[]] {
        recover(&[&dir], args).expect_code(65).expect_output(&[".seg", "offset"]);
        assert_eq!(std::fs::read(&segment).expect("it exists"), bytes, "nothing was changed");
    }
}

#[test]
fn a_node_reports_lost_committed_entries_if_the_majority_restarts_from_old_disk_copies() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "k", "old"]).expect_code(0);
    cluster.wait_equal();
    let copy = |from: &Path, to: &Path| {
        let mut cp = programs::command("cp");
        cp.args(["-a", "-T"]).args([from, to]);
        CommandOutput::run(cp, b"").expect_code(0);
    };
    // As a snapshot of two running virtual machines.
    let copies = [0, 1].map(|number| cluster.path().join(format!("copy-{number}")));
    for (number, to) in copies.iter().enumerate() {
        cluster.pause(number);
        copy(&cluster.nodes[number].data_dir, to);
        cluster.resume(number);
    }
    cluster.wait_healthy();
    for value in 0..10 {
        cluster.kvcli(["put", "k", &value.to_string()]).expect_code(0);
    }
    cluster.wait_equal();
    cluster.kill_all();
    for (number, from) in copies.iter().enumerate() {
        std::fs::remove_dir_all(&cluster.nodes[number].data_dir).expect("its directory");
        copy(from, &cluster.nodes[number].data_dir);
        cluster.start_node(number);
    }
    cluster.kvcli_at([0, 1], ["put", "k", "new"]).expect_code(0);
    cluster.start_node(2);
    wait_until("n3 says it", WAIT_MAX, || {
        cluster.log(2).contains("the cluster has lost committed entries")
    });
}

#[test]
fn recover_refuses_a_clock_that_is_behind_the_last_change() {
    if host::lacks("faketime", "recover_refuses_a_clock_that_is_behind_the_last_change") {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.kill_all();
    let node = &cluster.nodes[0];
    let mut recover = programs::command("faketime");
    recover.args(["-f", "-1h"]).arg(programs::kvnode());
    recover.args(["recover", "--new-cluster", &format!("n1={}", node.peer_addr), "--data-dir"]);
    recover.arg(&node.data_dir);
    CommandOutput::run(recover, b"").expect_code(78).expect_output(&["Set the clock"]);
}
