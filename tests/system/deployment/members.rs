//! Members are added, replaced and removed while clients write. The printed commands are run as
//! they are.

use std::process::Command;

use launcher::{Node, spawn};
use serde_json::Value;
use test_support::effort;
use tests::load::Load;
use tests::wait::{WAIT_MAX, wait_for, wait_until};
use tests::{Cluster, CommandOutput, programs, unique};

/// Adds the node `name` to the cluster: runs `kvcli member` with `args`, and then the `kvnode`
/// commands that it prints to initialise and start the node. Returns the number of the node.
pub(crate) fn join(cluster: &mut Cluster, args: &[&str], name: &str) -> usize {
    let address = unique::loopback();
    let [client_addr, peer_addr] =
        [unique::CLIENT_PORT, unique::PEER_PORT].map(|port| format!("{address}:{port}"));
    let member = format!("{name}={peer_addr}");
    let printed = cluster
        .kvcli(["member"].iter().chain(args).copied().chain([member.as_str()]))
        .expect_code(0);
    let printed = String::from_utf8(printed.stdout).expect("a text");
    let (init, run) = printed
        .lines()
        .last()
        .and_then(|line| line.trim().split_once(" && "))
        .expect("two commands");
    let shell = |line: &str| {
        let mut command = programs::command("sh");
        let programs = programs::kvnode().parent().expect("a directory").display().to_string();
        command
            .args(["-ec", line])
            .current_dir(cluster.path())
            .env("PATH", format!("{programs}:/usr/bin:/bin"));
        command
    };
    CommandOutput::run(shell(init), b"").expect_code(0);
    let command = shell(&format!("exec {run} {}", cluster.run_args.join(" ")));
    let mut node = Node::new(&programs::kvnode(), cluster.path(), name, client_addr, peer_addr);
    node.start(command, spawn).expect("a shell starts");
    cluster.nodes.push(node);
    cluster.nodes.len() - 1
}

pub(crate) fn wait_for_voters(cluster: &Cluster, names: &[&str]) {
    wait_until(&format!("{names:?} vote"), WAIT_MAX, || {
        let ran = cluster.kvcli(["-o", "json", "member", "list"]);
        let Ok(Value::Array(members)) = serde_json::from_slice(&ran.stdout) else { return false };
        let voters = members
            .iter()
            .filter(|member| member["role"] == "voter" && member["problem"].is_null());
        voters.map(|member| member["name"].as_str().unwrap_or_default()).eq(names.iter().copied())
    });
}

/// Starts clients that keep appending in the background, and waits until their first writes have
/// succeeded.
pub(crate) fn start_load(cluster: &Cluster, tls: Option<tls::Client>) -> Load {
    let load = Load::start_light(&cluster.endpoints(), effort::share(16).max(3), tls);
    load.wait_progress(20);
    load
}

#[test]
fn a_lost_machine_is_replaced_under_its_old_name() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.path().join("n3")).expect("its directory");
    cluster.nodes.truncate(2);
    join(&mut cluster, &["replace", "n3"], "n3");
    wait_for_voters(&cluster, &["n1", "n2", "n3"]);
    // Only the new member and one of the old ones are left: the new one has the data, and its vote
    // counts.
    cluster.kill(0);
    assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"v");
}

#[test]
fn a_member_with_a_wiped_disk_joins_after_member_replace() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.path().join("n3")).expect("its directory");
    cluster.init(2).expect_code(0);
    cluster.start_node(2);
    let advice = "kvcli member replace ";
    wait_until("it is told what to do", WAIT_MAX, || cluster.log(2).contains(advice));
    CommandOutput::until(3, &["may not vote", advice], &[3], || {
        cluster.kvcli_at([2], ["--timeout", "1s", "get", "k"])
    });
    let log = cluster.log(2);
    let words: Vec<&str> =
        log.split_once(advice).expect("it exists").1.split_whitespace().take(2).collect();
    cluster.kvcli(["member", "replace"].iter().chain(&words)).expect_code(0);
    wait_for_voters(&cluster, &["n1", "n2", "n3"]);
}

#[test]
fn a_member_restarted_from_an_old_disk_copy_is_refused_and_status_advises_replacement() {
    let mut cluster = Cluster::start(3);
    let copied = cluster.follower();
    let dir = cluster.nodes[copied].data_dir.clone();
    let copy = cluster.path().join("copy");
    cluster.pause(copied);
    assert!(Command::new("cp").arg("-a").args([&dir, &copy]).status().expect("cp").success());
    cluster.resume(copied);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    cluster.wait_equal();
    cluster.kill(copied);
    std::fs::remove_dir_all(&dir).expect("its directory");
    std::fs::rename(&copy, &dir).expect("the copy");
    cluster.start_node(copied);
    let advice = format!("kvcli member replace {}", cluster.nodes[copied].name);
    // A follower accepts the node until the refusal is in its log, so the advice may come and go.
    let status = wait_for("status says what to do", WAIT_MAX, || {
        let status = format!("{}", cluster.kvcli(["status"]));
        if status.contains(&advice) { Ok(status) } else { Err(status) }
    });
    assert!(status.contains("had acknowledged"), "{status}");
}

#[test]
fn a_cluster_moves_to_other_machines_while_clients_write() {
    let mut cluster = Cluster::start(3);
    let load = start_load(&cluster, None);
    join(&mut cluster, &["add"], "n4");
    join(&mut cluster, &["add"], "n5");
    wait_for_voters(&cluster, &["n1", "n2", "n3", "n4", "n5"]);
    // A machine is lost and replaced while another one is down.
    cluster.terminate(1);
    cluster.kill(0);
    join(&mut cluster, &["replace", "n1"], "n6");
    wait_until("n6 votes", WAIT_MAX, || {
        let list = format!("{}", cluster.kvcli(["-o", "plain", "member", "list"]));
        list.lines().any(|line| line.starts_with("n6\tvoter"))
    });
    cluster.start_node(1);
    wait_for_voters(&cluster, &["n2", "n3", "n4", "n5", "n6"]);
    for name in ["n2", "n3"] {
        cluster.kvcli(["member", "remove", name]).expect_code(0);
    }
    cluster.terminate(2);
    for (old, new, all) in [("n4", "n7", ["n5", "n6", "n7"]), ("n5", "n8", ["n6", "n7", "n8"])] {
        join(&mut cluster, &["replace", "--force", old], new);
        wait_for_voters(&cluster, &all);
    }
    load.finish_without_errors(&cluster.endpoints());
    cluster.kvcli(["wait"]).expect_code(0);
    tests::host::report(format!(
        "all members are others now, and the term is {}",
        cluster.status().term()
    ));
}

#[test]
fn a_rolling_restart_causes_no_client_errors() {
    let mut cluster = Cluster::start(3);
    let load = start_load(&cluster, None);
    for number in 0..3 {
        assert!(cluster.terminate(number).success());
        cluster.start_node(number);
        cluster.wait_healthy();
    }
    load.finish_without_errors(&cluster.endpoints());
}

#[test]
fn transfer_leader_moves_the_leadership_to_the_named_node() {
    let cluster = Cluster::start(5);
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        cluster.kvcli_at([cluster.follower()], ["transfer-leader", name]).expect_code(0);
        assert_eq!(cluster.nodes[cluster.leader()].name, name);
    }
}

#[test]
fn the_last_member_cannot_be_removed() {
    let cluster = Cluster::start(1);
    cluster.kvcli(["member", "remove", "--force", "n1"]).expect_code(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
}

#[test]
fn an_invalid_change_or_one_that_loses_the_quorum_is_refused_with_a_reason() {
    let mut cluster = Cluster::start(3);
    let at = |number: usize| cluster.nodes[number].peer_addr.clone();
    let taken = at(0);
    let free = format!("{}:7217", unique::loopback());
    let refused = |cluster: &Cluster, args: &[&str], words: &str| {
        let ran = cluster.kvcli(["member"].iter().chain(args)).expect_code(1);
        assert!(ran.stderr.contains(words), "{args:?}\n{ran}");
    };
    refused(&cluster, &["add", &format!("n2={free}")], "n2 is a member already");
    refused(&cluster, &["add", &format!("n9={taken}")], "n1 has the address");
    refused(
        &cluster,
        &["add", &format!("n9={}", free.replace("7217", "7117"))],
        "port 7117 is for clients",
    );
    refused(&cluster, &["replace", "n2", &format!("n2={free}")], "n2 answers");
    refused(&cluster, &["remove", "n9"], "no member is called n9");
    let dir = cluster.path().join("n1");
    let join = |name: &str, dir: &std::path::Path| {
        CommandOutput::kvnode([
            "init",
            "--name",
            name,
            "--join",
            &taken,
            "--data-dir",
            &dir.display().to_string(),
        ])
    };
    for (ran, words) in [
        (join("n9", &cluster.path().join("n9")), "kvcli member add n9="),
        (join("n9", &cluster.path().join("n9")), "this member may be behind"),
        (join("n9", &dir), "holds the data of n1"),
    ] {
        assert!(ran.code == 78 && ran.stderr.contains(words), "{ran}");
    }
    cluster.kvcli(["member", "add", "--learner", &format!("n4={free}")]).expect_code(0);
    refused(&cluster, &["promote", "n4"], "n4 has never been up: it cannot vote yet");
    cluster.kvcli(["member", "remove", "n4"]).expect_code(0);
    let learner = self::join(&mut cluster, &["add", "--learner"], "n5");
    cluster.wait_healthy();
    cluster.pause(learner);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    // It does not answer for longer than an election timeout.
    cluster.kvcli_at([learner], ["--timeout", "500ms", "get", "--stale", "k"]).expect_code(3);
    refused(&cluster, &["promote", "n5"], "n5 has not caught up yet");
    cluster.resume(learner);
    let (leader, follower) = cluster.leader_and_follower();
    cluster.kill(follower);
    let other = 3 - leader - follower;
    let name = cluster.nodes[other].name.clone();
    wait_until("the leader misses the killed node", WAIT_MAX, || {
        let ran = cluster.kvcli(["member", "remove", &name]);
        assert_eq!(ran.code, 1, "{ran}");
        ran.stderr.contains("nothing could be written")
    });
    cluster.kill(other);
    // The leader says no until it has noticed that it is alone; then nobody leads.
    tests::wait::repeat("the answer is definite", || {
        let ran = cluster.kvcli(["--timeout", "1s", "member", "add", &format!("n9={free}")]);
        // If the second ends while a request is on its way, the client cannot know the outcome.
        if ran.code == 4 { Err(ran) } else { Ok(ran.expect_one_of(&[1, 3])) }
    });
    cluster.start_node(other);
    cluster.wait_equal();
    assert!(
        !format!("{}", cluster.kvcli(["member", "list"])).contains("n9"),
        "a minority cannot change the members"
    );
}
