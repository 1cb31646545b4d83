//! Tests `chaos` as an unprivileged user, inside a user namespace.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tests::{CommandOutput, host, programs};

use crate::up::{counter, json, with_us};

/// Runs the programs as an ordinary user, from a directory that every user can read.
struct UnprivilegedUser {
    dir: tempfile::TempDir,
}

impl UnprivilegedUser {
    fn new() -> UnprivilegedUser {
        let dir = tempfile::Builder::new()
            .prefix("kvraft-ordinary-")
            .tempdir_in("/tmp")
            .expect("a directory");
        let everybody = |path: &Path, mode| {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("our file")
        };
        everybody(dir.path(), 0o777);
        for program in [&programs::chaos(), &programs::kvnode(), &programs::kvcli()] {
            let copy = dir.path().join(program.file_name().expect("a name"));
            std::fs::copy(program, &copy).expect("a copy");
            everybody(&copy, 0o755);
        }
        UnprivilegedUser { dir }
    }

    fn run(&self, words: &[&str]) -> CommandOutput {
        CommandOutput::run(self.command(Command::new("setpriv"), words), b"")
    }

    /// Runs a command with TUN devices open to all users, as on most systems. For that it gets
    /// another device node, in a separate mount namespace.
    fn run_with_tun(&self, words: &[&str]) -> CommandOutput {
        let mut command = Command::new("unshare");
        let script = "mknod tun c 10 200 && chmod 666 tun && mount --bind tun /dev/net/tun && \
                      exec setpriv \"$@\"";
        command.args(["--mount", "sh", "-c", script, "sh"]);
        CommandOutput::run(self.command(command, words), b"")
    }

    fn command(&self, under: Command, words: &[&str]) -> Command {
        let mut command = under;
        command
            .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
            .arg(self.dir.path().join("chaos"));
        command.args(words).current_dir(self.dir.path()).env("TMPDIR", self.dir.path());
        command
    }

    /// Writes a value with `kvcli`.
    fn put(&self, value: &str) -> CommandOutput {
        let kvcli = self.dir.path().join("kvcli");
        self.run(&[
            "exec",
            "--",
            kvcli.to_str().expect("text"),
            "--timeout",
            "60s",
            "put",
            "city",
            value,
        ])
    }
}

impl Drop for UnprivilegedUser {
    fn drop(&mut self) {
        if !self.dir.path().join("chaos-run").exists() {
            return;
        }
        let cleaned = self.run(&["clean", "--force"]);
        if !std::thread::panicking() {
            cleaned.expect_code(0);
        }
    }
}

#[test]
fn an_unprivileged_user_can_start_a_cluster() {
    let name = "an_unprivileged_user_can_start_a_cluster";
    if host::lacks("userns", name) || host::lacks("iptables", name) {
        return;
    }
    let ordinary = UnprivilegedUser::new();
    let status = ordinary.run(&["doctor"]).expect_code(0);
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("inside a user namespace"),
        "{status}"
    );
    // The firewall works on every host where this test runs; TUN devices may be denied to ordinary
    // users.
    ordinary.run(&["up", "--net=iptables", &with_us()]).expect_code(0);
    ordinary.put("Turin").expect_code(0);
    for words in [
        ["inject", "partition", "leader"],
        ["inject", "pause", "one"],
        ["inject", "disk-full", "one"],
    ] {
        ordinary.run(&words).expect_code(0);
        ordinary.run(&["heal"]).expect_code(0);
        ordinary.put(words[1]).expect_code(0);
    }
    ordinary.run(&["inject", "slow-disk", "all", "10ms"]).expect_code(0);
    ordinary.put("slowly").expect_code(0);
    let healed = json(&ordinary.run(&["heal", "--json"]).expect_code(0));
    assert!(counter(&healed["effect"], "syncs_delayed") > 0, "{healed}");
    ordinary.run(&["inject", "power-cut", "one"]).expect_code(5).expect_output(&["need root"]);
    ordinary.run(&["inject", "delay", "5ms"]).expect_code(5).expect_output(&["TUN"]);
    let status = json(&ordinary.run(&["status", "--json"]).expect_code(0));
    assert_eq!(status["backend"], "iptables");
    ordinary.run(&["down"]).expect_code(0);
}

#[test]
fn an_unprivileged_user_with_tun_devices_can_delay_packets() {
    let name = "an_unprivileged_user_with_tun_devices_can_delay_packets";
    if ["userns", "mount", "tun"].into_iter().any(|facility| host::lacks(facility, name)) {
        return;
    }
    let ordinary = UnprivilegedUser::new();
    ordinary.run_with_tun(&["up", &with_us()]).expect_code(0);
    assert_eq!(json(&ordinary.run(&["status", "--json"]).expect_code(0))["backend"], "tun");
    ordinary.run(&["inject", "delay", "100ms", "c1"]).expect_code(0);
    let took = ordinary.put("Turin").expect_code(0).took;
    assert!(took >= Duration::from_millis(400), "there and back, twice: {took:?}");
    ordinary.run(&["heal"]).expect_code(0);
    ordinary.run(&["down"]).expect_code(0);
}

#[test]
fn an_unprivileged_user_is_told_that_faults_of_a_deployed_node_need_root() {
    if crate::up::lacks("an_unprivileged_user_is_told_that_faults_of_a_deployed_node_need_root") {
        return;
    }
    let ordinary = UnprivilegedUser::new();
    let entry = "[[node]]\nname = \"n1\"\nclient = \"127.0.0.1\"\n";
    std::fs::write(ordinary.dir.path().join("cluster.toml"), entry).expect("a file");
    for command in [&["inject", "--yes", "kill", "n1"][..], &["heal"]] {
        let ran = ordinary.run(&[command, &["--cluster", "cluster.toml"]].concat());
        ran.expect_code(5).expect_output(&["n1 (this machine): chaos needs root there"]);
    }
}
