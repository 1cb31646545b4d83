//! An HTTP write with an idempotency key runs once, also in a cluster that is made from the data of
//! its own.

use std::ffi::OsStr;
use std::io::Write as _;
use std::net::TcpStream;

use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, wait_for};

/// Sends a keyed increment until the node has a definite answer, and returns that response.
fn count(cluster: &Cluster, key: &str, amount: u32) -> String {
    wait_for("a definite answer", WAIT_MAX, || {
        let mut socket = TcpStream::connect(cluster.http_addr(0)).expect("it listens");
        write!(socket, "POST /kv/n?incr={amount} HTTP/1.0\r\nIdempotency-Key: {key}\r\n\r\n")
            .expect("it reads");
        let response = std::io::read_to_string(socket).expect("a response");
        let may_retry = response.contains("Retry-After") || response.contains("may have happened");
        if may_retry { Err(response) } else { Ok(response) }
    })
}

/// Makes a keyed write, has `replace` turn the stopped node into a new cluster, and retries there.
/// `replace` gets the path of a backup, the data directory, and the member as `NAME=ADDRESS`.
fn assert_runs_once(replace: impl FnOnce(&str, &str, &str) -> CommandOutput) {
    let mut cluster = crate::web::http::start(1);
    assert!(count(&cluster, "first", 1).ends_with("\r\n1\n"));
    let backup = cluster.path().join("backup");
    cluster.kvcli([OsStr::new("backup"), backup.as_os_str()]).expect_code(0);
    cluster.kill_all();
    let node = &cluster.nodes[0];
    let member = format!("{}={}", node.name, node.peer_addr);
    replace(&backup.to_string_lossy(), &node.data_dir.to_string_lossy(), &member).expect_code(0);
    cluster.start_node(0);
    cluster.wait_healthy();

    let retry = count(&cluster, "first", 1);
    assert!(retry.starts_with("HTTP/1.1 504") && retry.contains("Kvraft-Retry: never"), "{retry}");
    assert!(count(&cluster, "first", 5).starts_with("HTTP/1.1 422"));
    assert!(count(&cluster, "second", 1).ends_with("\r\n2\n"));
}

#[test]
fn a_keyed_write_does_not_run_again_after_a_recovery() {
    assert_runs_once(|_, dir, member| {
        CommandOutput::kvnode(["recover", "--data-dir", dir, "--new-cluster", member])
    });
}

#[test]
fn a_keyed_write_does_not_run_again_after_a_restore() {
    assert_runs_once(|backup, dir, member| {
        std::fs::remove_dir_all(dir).expect("its directory");
        let args = ["restore", "--backup", backup, "--data-dir", dir, "--new-cluster", member];
        CommandOutput::kvnode(args)
    });
}
