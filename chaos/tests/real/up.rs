//! A cluster for a test. It ends with the test, in whatever way that ends.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use tests::wait::{WAIT_MAX, wait_for};
use tests::{CommandOutput, host, programs, unique};

/// A cluster that `chaos up` has started in its own directory.
pub(crate) struct Up {
    dir: TempDir,
}

/// Returns whether the test `name` must be skipped because network namespaces, mounts or TUN
/// devices are unavailable.
pub(crate) fn lacks(name: &str) -> bool {
    ["netns", "mount", "tun"].into_iter().any(|facility| host::lacks(facility, name))
}

/// Returns the named counter of a fault's effect, or 0 if it is missing.
pub(crate) fn counter(effect: &Value, name: &str) -> u64 {
    effect[name].as_u64().unwrap_or(0)
}

/// Returns the name of the first affected node in the JSON output of `chaos inject`. Asking for the
/// leader beforehand would not do, because it may change.
pub(crate) fn target(injected: &Value) -> String {
    injected["targets"][0].as_str().expect("a name").to_owned()
}

/// Returns a command for the program under test. A `kvcli` that it starts has a long timeout,
/// because the speed of the machine does not matter here.
pub(crate) fn chaos(words: &[&str]) -> Command {
    let mut command = programs::command(programs::chaos());
    command
        .env_remove("CHAOS_DIR")
        .env_remove("CHAOS_WITH")
        .env("KVCLI_TIMEOUT", "60s")
        .env("TMPDIR", host::temp_dir())
        .args(words);
    command
}

/// Returns the option that ends the cluster if this test is killed.
pub(crate) fn with_us() -> String {
    format!("--with={}", std::process::id())
}

impl Up {
    /// Starts a cluster and waits until it is healthy.
    pub(crate) fn start(nodes: usize) -> Up {
        Up::start_with(nodes, &[])
    }

    /// Starts a cluster with more arguments of `chaos up`, and waits until it is healthy.
    pub(crate) fn start_with(nodes: usize, more: &[&str]) -> Up {
        let up = Up::not_started();
        up.up(nodes, more).expect_code(0);
        up
    }

    /// Creates a cluster's directory without starting the cluster.
    pub(crate) fn not_started() -> Up {
        Up { dir: unique::directory() }
    }

    /// Runs `chaos up` with this many nodes and further arguments.
    pub(crate) fn up(&self, nodes: usize, more: &[&str]) -> CommandOutput {
        let nodes = format!("--nodes={nodes}");
        let kvnode = format!("--kvnode={}", programs::kvnode().display());
        let mut words = vec!["up", &nodes, &kvnode];
        let with = with_us();
        words.push(&with);
        words.extend(more);
        self.chaos(&words)
    }

    /// Runs any command on this cluster; words after `--` stay at the end.
    pub(crate) fn chaos(&self, words: &[&str]) -> CommandOutput {
        CommandOutput::run(self.command(words), b"")
    }

    /// Builds a `chaos` command for this cluster, without starting it.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let (name, rest) = words.split_first().expect("a command");
        let mut command = chaos(&[name, "--dir"]);
        command.arg(self.dir.path()).args(rest);
        command
    }

    /// Injects a fault, given as words separated by blanks. If the target is the leader, waits
    /// longer for one than `chaos` does.
    pub(crate) fn inject(&self, words: &str) -> Value {
        if words.contains("leader") {
            self.leader();
        }
        let mut all = vec!["inject", "--json"];
        all.extend(words.split(' '));
        json(&self.chaos(&all).expect_code(0))
    }

    /// Returns the effect of the only active fault so far.
    pub(crate) fn effect(&self) -> Value {
        self.status()["faults"][0]["effect"].clone()
    }

    /// Heals the only active fault; returns its effect.
    pub(crate) fn heal(&self) -> Value {
        json(&self.chaos(&["heal", "--json"]).expect_code(0))["effect"].clone()
    }

    /// Runs `kvcli` on the host c1.
    pub(crate) fn kvcli(&self, words: &[&str]) -> CommandOutput {
        self.kvcli_as("c1", words)
    }

    /// Runs `kvcli` on the named host.
    pub(crate) fn kvcli_as(&self, host: &str, words: &[&str]) -> CommandOutput {
        let kvcli = programs::kvcli();
        let mut all = vec!["exec", "--as", host, "--", kvcli.to_str().expect("text")];
        all.extend(words);
        self.chaos(&all)
    }

    /// Returns the output of `chaos status --json`.
    pub(crate) fn status(&self) -> Value {
        json(&self.chaos(&["status", "--json"]).expect_code(0))
    }

    /// Returns the status of a node.
    pub(crate) fn node(&self, name: &str) -> Value {
        let status = self.status();
        let nodes = status["nodes"].as_array().expect("nodes");
        nodes
            .iter()
            .find(|node| node["name"] == name)
            .unwrap_or_else(|| panic!("no {name} in {status:#}"))
            .clone()
    }

    /// Returns the process id of a node.
    pub(crate) fn pid(&self, name: &str) -> u64 {
        let node = self.node(name);
        node["pid"].as_u64().unwrap_or_else(|| panic!("no process: {node:#}"))
    }

    /// Waits for a leader that a majority follows; returns its name.
    pub(crate) fn leader(&self) -> String {
        wait_for("a majority follows one leader", WAIT_MAX, || {
            let status = self.status();
            status["leader"].as_str().map(str::to_owned).ok_or(status["headline"].to_string())
        })
    }

    /// Waits until all nodes follow one leader.
    pub(crate) fn wait_healthy(&self) {
        wait_for("the cluster is healthy", WAIT_MAX, || {
            let status = self.status();
            if status["verdict"] == "healthy" { Ok(()) } else { Err(format!("{status:#}")) }
        });
    }

    /// Returns the directory of the cluster.
    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of a file in the cluster's directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the lines of `faults.jsonl`.
    pub(crate) fn record(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.file("faults.jsonl")).expect("faults.jsonl");
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        let cleaned = self.chaos(&["clean", "--force"]);
        if std::thread::panicking() {
            let said = std::fs::read_to_string(self.file("chaos.log")).unwrap_or_default();
            eprintln!("the supervisor said: {said}");
        } else {
            cleaned.expect_code(0);
        }
    }
}

/// Parses a command's standard output as JSON.
pub(crate) fn json(ran: &CommandOutput) -> Value {
    serde_json::from_slice(&ran.stdout).unwrap_or_else(|error| panic!("{error}\n{ran}"))
}
