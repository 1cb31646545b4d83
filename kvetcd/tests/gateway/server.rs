//! The process of a gateway, or of etcd.

use std::net::TcpStream;
use std::process::{Child, Command};

use serde_json::Value;
use tests::wait::WAIT_MAX;
use tests::{Cluster, unique, wait_until};

use crate::client::Client;

/// A running gateway or etcd, with a client for it. Dropping it kills the process.
pub(crate) struct Server {
    pub(crate) process: Child,
    client: Client,
}

/// Starts one node, and a gateway with these arguments.
pub(crate) fn start(args: &str) -> (Cluster, Server) {
    let cluster = Cluster::start(1);
    let gateway = Server::gateway(&cluster, args);
    (cluster, gateway)
}

/// Puts values of this length under `k00`, `k01` and so on.
pub(crate) fn fill(cluster: &Cluster, count: usize, value_len: usize) {
    let clerk = cluster.clerk();
    for number in 0..count {
        clerk.put(format!("k{number:02}"), vec![b'v'; value_len]).unwrap();
    }
}

/// Sets the range of `request` to all keys that begin with `k`.
pub(crate) fn all_keys(mut request: Value) -> Value {
    request["key"] = "k".into();
    request["range_end"] = "l".into();
    request
}

pub(crate) fn kvetcd(args: &str) -> Command {
    let mut command = launcher::command(env!("CARGO_BIN_EXE_kvetcd"));
    command.args(args.split_whitespace()).env("KVETCD_TIMEOUT", tests::cli::LONG_TIMEOUT);
    command
}

impl Server {
    pub(crate) fn gateway(cluster: &Cluster, args: &str) -> Server {
        let host = &unique::loopback().to_string();
        let args = format!("--listen {host}:7379 --endpoints {} {args}", cluster.endpoints());
        Server::start(kvetcd(&args), host, cluster)
    }

    /// Starts a real etcd. Its data is in the directory of the cluster.
    pub(crate) fn etcd(beside: &Cluster) -> Server {
        Server::etcd_with(beside, &unique::loopback().to_string(), "")
    }

    /// Starts a real etcd at `host`, in the directory of the cluster `beside`. `args` are further
    /// flags, which override the default ones.
    pub(crate) fn etcd_with(beside: &Cluster, host: &str, args: &str) -> Server {
        let mut command = Command::new("etcd");
        command.args(
            ["listen", "advertise"].map(|verb| format!("--{verb}-client-urls=http://{host}:7379")),
        );
        command.arg(format!("--listen-peer-urls=http://{host}:7380")).args(args.split_whitespace());
        command.env("NO_PROXY", "*"); // its JSON API is a client of its gRPC
        let etcd = Server::start(command, host, beside);
        wait_until("etcd serves", WAIT_MAX, || etcd.get("k").is_ok());
        etcd
    }

    pub(crate) fn start(mut command: Command, host: &str, cluster: &Cluster) -> Server {
        let log = cluster.path().join(format!("{host}.log"));
        command.current_dir(cluster.path()).stderr(std::fs::File::create(&log).unwrap());
        let client = Client { address: format!("{host}:7379"), ..Client::default() };
        let mut server = Server { process: launcher::spawn(command).unwrap(), client };
        wait_until("it listens", WAIT_MAX, || {
            assert_eq!(
                server.process.try_wait().unwrap(),
                None,
                "{:?}",
                std::fs::read_to_string(&log)
            );
            TcpStream::connect(&server.address).is_ok()
        });
        server
    }
}

impl std::ops::Deref for Server {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

#[test]
fn a_misspelt_environment_variable_causes_a_warning_with_a_suggestion() {
    let mut command = kvetcd("--version");
    command.env("KVETCD_LENDTO", "app");
    tests::CommandOutput::run(command, b"").expect_output(&["KVETCD_LENDTO", "KVETCD_LEND_TO?"]);
}
