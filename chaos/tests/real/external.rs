//! Tests faults of nodes that chaos did not start, but that run on its host. The host is a
//! namespace, so that only the test's firewall is changed.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, process, programs};

use crate::up::{Up, counter, json, lacks};

/// A cluster that a second `chaos` treats as external. That `chaos` runs on the host of n1, and
/// knows the nodes only from a file.
struct ExternalCluster {
    up: Up,
    /// Keeps the namespace of the host while its node is down.
    _held: File,
    network: String,
}

impl ExternalCluster {
    fn start() -> ExternalCluster {
        let up = Up::start(3);
        let held = File::open(format!("/proc/{}/ns/net", up.pid("n1"))).expect("a process");
        let network = format!("--net=/proc/{}/fd/{}", std::process::id(), held.as_raw_fd());
        let kvnode = programs::kvnode();
        let start =
            format!("{} run --insecure --data-dir {}", kvnode.display(), up.file("n1").display());
        // The node is no child of this program, so a shell ends it when the test program has ended.
        let pid_file = up.file("n1.pid");
        let us = std::process::id();
        let start = format!(
            "exec >/dev/null 2>&1; {start} --listen-client 10.117.0.1:7117 & pid=$!; echo $pid \
             >{}; (while kill -0 {us}; do sleep 0.2; done; kill -9 $pid) &",
            pid_file.display()
        );
        let mut text = format!(
            "[[node]]\nname = \"n1\"\nclient = \"10.117.0.1:7117\"\npid_file = {:?}\n",
            up.file("n1.pid")
        );
        text.push_str(&format!("start = {start:?}\n"));
        for number in [2, 3] {
            text.push_str(&format!(
                "[[node]]\nname = \"n{number}\"\nclient = \"10.117.0.{number}:7117\"\n"
            ));
        }
        std::fs::write(up.file("nodes.toml"), text).expect("a file");
        std::fs::create_dir(up.file("here")).expect("a directory");
        ExternalCluster { up, _held: held, network }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = programs::command("nsenter");
        command
            .arg(&self.network)
            .arg(programs::chaos())
            .args(&words[..1])
            .arg("--dir")
            .arg(self.up.file("here"));
        if words[0] == "inject" {
            command.arg("--nodes").arg(self.up.file("nodes.toml")).arg("--yes-on-this-host");
        }
        command.args(&words[1..]);
        command
    }

    fn chaos(&self, words: &[&str]) -> CommandOutput {
        CommandOutput::run(self.command(words), b"")
    }

    fn heal(&self) -> Value {
        json(&self.chaos(&["heal", "--json"]).expect_code(0))["effect"].clone()
    }

    fn rules(&self) -> String {
        let mut command = programs::command("nsenter");
        command.args([&self.network, "iptables", "-S"]);
        String::from_utf8(CommandOutput::run(command, b"").expect_code(0).stdout).expect("text")
    }
}

fn is_stopped(pid: u64) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("a process").split(' ').nth(2)
        == Some("T")
}

#[test]
fn network_faults_and_pauses_work_on_a_local_node_that_chaos_did_not_start() {
    let name = "network_faults_and_pauses_work_on_a_local_node_that_chaos_did_not_start";
    if lacks(name) || host::lacks("iptables", name) {
        return;
    }
    let foreign = ExternalCluster::start();
    let before = foreign.rules();
    for (words, counter_name) in [
        ("partition n1", "packets_cut"),
        ("one-way n2 n1", "packets_cut"),
        ("loss 50% n1", "packets_lost"),
        ("reset n1 n3", "packets_reset"),
    ] {
        let mut all = vec!["inject"];
        all.extend(words.split(' '));
        foreign.chaos(&all).expect_code(0);
        assert!(foreign.rules().contains("chaos:"), "{}", foreign.rules());
        // Heartbeats are enough traffic for any rule.
        wait_until("it has met some packets", WAIT_MAX, || counted(&foreign));
        if words == "partition n1" {
            wait_until("n1 leads nobody", WAIT_MAX, || foreign.up.leader() != "n1");
        }
        let effect = foreign.heal();
        assert!(counter(&effect, counter_name) > 0, "{words}: {effect}");
        assert_eq!(foreign.rules(), before);
    }
    let pid = foreign.up.pid("n1");
    let ran = foreign.chaos(&["inject", "pause", "n1", "--for", "300ms", "--json"]).expect_code(0);
    assert!(counter(&json(&ran)["effect"], "stopped_ms") >= 290, "{ran}");
    assert!(!is_stopped(pid));
    foreign.up.wait_healthy();
}

fn counted(foreign: &ExternalCluster) -> bool {
    let mut command = programs::command("nsenter");
    command.args([&foreign.network, "iptables-save", "-c", "-t", "filter"]);
    let listed =
        String::from_utf8(CommandOutput::run(command, b"").expect_code(0).stdout).expect("text");
    listed.lines().any(|line| line.contains("chaos:") && !line.starts_with("[0:"))
}

#[test]
fn a_node_on_this_host_is_killed_and_started_with_its_configured_command() {
    if lacks("a_node_on_this_host_is_killed_and_started_with_its_configured_command") {
        return;
    }
    let foreign = ExternalCluster::start();
    let pid = foreign.up.pid("n1");
    foreign.chaos(&["inject", "kill", "n1"]).expect_code(0);
    wait_until("it has ended", WAIT_MAX, || foreign.up.node("n1")["process"] == "ended");
    let effect = foreign.heal();
    assert!(counter(&effect, "killed") == 1 && counter(&effect, "down_ms") > 0, "{effect}");
    foreign.up.wait_healthy();
    let started =
        std::fs::read_to_string(foreign.up.file("n1.pid")).expect("a pid file").trim().to_owned();
    assert_ne!(started, pid.to_string());
    // The supervisor does not know this process, so the test must end it.
    let pid = nix::unistd::Pid::from_raw(started.parse().expect("a number"));
    nix::sys::signal::kill(pid, Signal::SIGKILL).expect("it runs");
}

#[test]
fn clean_heals_the_faults_left_by_a_killed_chaos_process() {
    let name = "clean_heals_the_faults_left_by_a_killed_chaos_process";
    if lacks(name) || host::lacks("iptables", name) {
        return;
    }
    let foreign = ExternalCluster::start();
    let before = foreign.rules();
    foreign.chaos(&["inject", "partition", "n1"]).expect_code(0);
    let mut command = foreign.command(&["inject", "pause", "n1", "--for", "1h"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut pausing = process::spawn(command).expect("it starts");
    let pid = foreign.up.pid("n1");
    wait_until("it is stopped", WAIT_MAX, || is_stopped(pid));
    pausing.kill().and_then(|()| pausing.wait()).expect("it ends");
    let ran = foreign.chaos(&["clean"]).expect_code(0);
    assert!(String::from_utf8_lossy(&ran.stdout).contains("resumed process"), "{ran}");
    let record =
        std::fs::read_to_string(foreign.up.file("here").join("faults.jsonl")).expect("a record");
    let last: Value = serde_json::from_str(record.lines().last().expect("a line")).expect("JSON");
    assert!(last["event"] == "end" && counter(&last["effect"], "stopped_ms") > 0, "{record}");
    assert!(!is_stopped(pid));
    assert_eq!(foreign.rules(), before);
    foreign.up.wait_healthy();
}

#[test]
fn faults_on_external_nodes_are_refused_without_the_consent_flag_or_on_remote_hosts() {
    let name = "faults_on_external_nodes_are_refused_without_the_consent_flag_or_on_remote_hosts";
    if lacks(name) || host::lacks("iptables", name) {
        return;
    }
    let foreign = ExternalCluster::start();
    let before = foreign.rules();
    let nodes = foreign.up.file("nodes.toml");
    let unasked = |nodes: &Path| {
        let mut command = foreign.up.command(&["inject", "pause", "n1", "--nodes"]);
        command.arg(nodes);
        CommandOutput::run(command, b"")
    };
    unasked(&nodes).expect_code(64).expect_output(&["--yes-on-this-host"]);
    foreign
        .chaos(&["inject", "one-way", "n2", "n3"])
        .expect_code(5)
        .expect_output(&["neither n2 nor n3"]);
    // n2 and n3 again, though n1 is here
    foreign.chaos(&["inject", "partition", "n2"]).expect_code(5);
    foreign
        .chaos(&["inject", "delay", "5ms", "n1"])
        .expect_code(5)
        .expect_output(&["needs a cluster that `chaos up`"]);
    foreign
        .chaos(&["inject", "pause", "n2"])
        .expect_code(64)
        .expect_output(&["neither pid_file nor unit"]);
    assert_eq!(foreign.rules(), before, "nothing was begun");
    foreign.up.wait_healthy();
}
