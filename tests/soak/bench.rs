//! A `kvcli bench` that runs beside a test.

use std::process::{Child, Stdio};

use tests::Cluster;

/// A running `kvcli bench`.
pub(crate) struct Bench {
    process: Child,
    args: String,
    /// The term of the cluster at the start.
    term: u64,
}

impl Bench {
    /// Starts `kvcli bench` with these arguments, which are separated by spaces.
    pub(crate) fn start(cluster: &Cluster, args: &str) -> Bench {
        let term = cluster.status().term();
        let mut command = cluster.kvcli_command(&cluster.endpoints(), ["bench", "--json"]);
        command.args(args.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped());
        let process = launcher::spawn(command).expect("kvcli starts");
        Bench { process, args: args.to_owned(), term }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process.try_wait().expect("a child").is_none()
    }

    /// Waits for the benchmark to exit, and returns whether every request succeeded without an
    /// election.
    pub(crate) fn finish(self, cluster: &Cluster) -> bool {
        let output = self.process.wait_with_output().expect("it ends");
        let figures: serde_json::Value =
            serde_json::from_slice(&output.stdout).expect("a document");
        println!("  kvcli bench {}: {figures}", self.args);
        cluster.wait_equal();
        crate::same_term(cluster, self.term) && output.status.success() && figures["errors"] == 0
    }
}
