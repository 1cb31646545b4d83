//! A simulated network of machines, with a cluster that `chaos` has not started. The machines are
//! Linux namespaces that end with the test, and `ip netns exec` stands in for SSH.

use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tests::wait::{WAIT_MAX, wait_for, wait_until};
use tests::{CommandOutput, host, process, programs};

/// The script that sets up the network and the machine on which the tests run `chaos`, and then
/// keeps their namespaces alive.
const BOOT: &str = "
    mount -t tmpfs run /run
    mkdir /run/work
    ip link set lo up
    ip link add lan up type bridge
    ip address add 10.0.0.9/24 dev lan
    touch /run/ready
    while :; do sleep 1000; done";

/// A simulated network of machines. Tests run their scripts on one of them, from which `chaos`
/// reaches the others.
pub(crate) struct Lan {
    unshare: Child,
}

impl Lan {
    /// Returns whether the test `name` must be skipped because network namespaces, mounts or
    /// `iptables` are not available.
    pub(crate) fn is_unavailable(name: &str) -> bool {
        ["netns", "mount", "iptables"].into_iter().any(|facility| host::lacks(facility, name))
    }

    /// Creates the network, and runs the shell script `setup`, which can add machines and nodes
    /// with the functions of `lan.sh`.
    pub(crate) fn start(setup: &str) -> Lan {
        let mut command = Command::new("unshare");
        command.args("--net --pid --fork --kill-child --mount-proc bash -ec".split(' ')).arg(BOOT);
        command.stdin(Stdio::null());
        let lan = Lan { unshare: process::spawn(command).expect("unshare starts") };
        let ready = format!("/proc/{}/root/run/ready", lan.unshare.id());
        wait_until("the network exists", WAIT_MAX, || std::fs::exists(&ready).unwrap_or(false));
        lan.run(setup);
        lan
    }

    /// Starts a cluster of n1 to n3 on the machines m1 to m3, at 10.0.0.1 to 10.0.0.3.
    pub(crate) fn with_cluster() -> Lan {
        Lan::start("for n in 1 2 3; do machine $n 10.0.0.$n; done; cluster 10.0.0.{1,2,3} 1")
    }

    /// Runs a shell script in `/run/work` on the machine from which `chaos` is run, and returns its
    /// output whatever the exit code. The script can use the functions of `lan.sh`.
    pub(crate) fn try_run(&self, script: &str) -> CommandOutput {
        let namespace = |kind| format!("/proc/{}/ns/{kind}", self.unshare.id());
        let mut command = programs::command("nsenter");
        command.arg(format!("--net={}", namespace("net")));
        command.arg(format!("--mount={}", namespace("mnt")));
        command.arg(format!("--pid={}", namespace("pid_for_children")));
        let functions = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/lan.sh");
        let script = format!(". \"$0\"\n{script}");
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs::all().display());
        command
            .args(["bash", "-euc", &script, functions])
            .env("PATH", path)
            .env("KVCLI_TIMEOUT", "60s");
        CommandOutput::run(command, b"")
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let stdout = self.try_run(script).expect_code(0).stdout;
        String::from_utf8(stdout).expect("text").trim_end().to_owned()
    }

    /// Runs `chaos` with the arguments `words` and `--cluster cluster.toml`.
    pub(crate) fn chaos(&self, words: &str) -> CommandOutput {
        self.try_run(&format!("chaos {words} --cluster cluster.toml"))
    }

    /// Runs `chaos` as [`Lan::chaos`] does, and returns the last line of its JSON output.
    #[track_caller]
    pub(crate) fn json(&self, words: &str) -> Value {
        let output = self.run(&format!("chaos {words} --json --cluster cluster.toml"));
        serde_json::from_str(output.lines().last().expect("a line")).expect("JSON")
    }

    /// Waits until a script succeeds.
    #[track_caller]
    pub(crate) fn wait_until(&self, what: &str, script: &str) {
        wait_for(what, WAIT_MAX, || {
            let ran = self.try_run(script);
            if ran.code == 0 { Ok(()) } else { Err(ran.to_string()) }
        });
    }

    /// Waits until `chaos status` shows `counter`, such as `packets_cut`, for an active fault,
    /// which proves that the fault has had an effect.
    #[track_caller]
    pub(crate) fn wait_for_effect(&self, counter: &str) {
        let script = format!("chaos status --cluster cluster.toml | grep '^fault .*{counter}'");
        self.wait_until("the fault has had an effect", &script);
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
    }
}
