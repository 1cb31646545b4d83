//! Runs the tests in python/tests against real nodes, and the examples of docs/guide/python.md.

use std::process::Command;

use tests::{Cluster, CommandOutput, host, python};

use super::http::start;
use crate::access::tls::Secure;

/// Returns a command for a Python that finds the nodes of `cluster` in its environment.
fn python_for(cluster: &Cluster, scheme: &str) -> Command {
    let each = |text: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..cluster.nodes.len()).map(text)).join(",")
    };
    let urls = each(&|number| format!("{scheme}://{}", cluster.http_addr(number)));
    let mut command = python::command(&urls);
    command.env("NODE_PIDS", each(&|number| cluster.pid(number).to_string()));
    command.current_dir(format!("{}/tests", python::PACKAGE));
    command
}

fn run_module(mut command: Command, module: &str) {
    command.args(["-m", "unittest", module]);
    CommandOutput::run(command, b"").expect_code(0);
}

/// Runs a module of python/tests against a new cluster of `size` nodes.
fn check(module: &str, size: usize) {
    if !host::lacks("python", &format!("python/tests/{module}.py")) {
        let cluster = start(size);
        cluster.wait_level();
        run_module(python_for(&cluster, "http"), module);
    }
}

#[test]
fn the_python_client_reads_and_writes_any_key_and_names_bad_input() {
    check("test_keys", 1);
}

#[test]
fn the_python_client_writes_once_and_tells_not_done_from_unknown() {
    check("test_retries", 1);
}

#[test]
fn a_python_watch_yields_each_change_once() {
    check("test_watches", 1);
}

#[test]
fn a_python_lock_is_exclusive_and_raises_when_it_is_lost() {
    check("test_locks", 1);
}

#[test]
fn the_python_client_has_semaphores_and_elections_with_values() {
    check("test_semaphores", 1);
}

#[test]
fn the_python_client_leaves_a_node_that_is_down_or_hangs() {
    check("test_failover", 3);
}

#[test]
fn the_python_client_uses_tls_with_certificates_and_tokens() {
    if host::lacks("python", "the_python_client_uses_tls_with_certificates_and_tokens") {
        return;
    }
    let mut secure = Secure::prepare(1);
    secure.cluster.kvcli_args = secure.files("client-alice").into();
    let cluster = &mut secure.cluster;
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    cluster.wait_level();
    for line in ["add alice", "grant alice admin --all", "add ann", "grant ann write app/"] {
        cluster.kvcli(["user"].into_iter().chain(line.split(' '))).expect_code(0);
    }
    let token = cluster.kvcli(["user", "token", "ann"]).expect_code(0).stdout;
    let mut command = python_for(cluster, "https");
    command.env("CERTS", &secure.certs).env("TOKEN", String::from_utf8_lossy_owned(token));
    run_module(command, "test_tls");
}

#[test]
fn the_examples_of_the_python_guide_print_what_their_comments_say() {
    if host::lacks("python", "the_examples_of_the_python_guide_print_what_their_comments_say") {
        return;
    }
    let guide = include_str!("../../../docs/guide/python.md");
    let script = tests::page::blocks_marked(guide, "python").concat();
    let prints = script.lines().filter(|line| line.trim_start().starts_with("print("));
    let expected = Vec::from_iter(prints.filter_map(|line| Some(line.split_once("  # ")?.1)));
    let cluster = start(1);
    cluster.wait_level();
    let mut command = python_for(&cluster, "http");
    command.args(["-c", &script]);
    let printed = CommandOutput::run(command, b"").expect_code(0).stdout;
    assert_eq!(Vec::from_iter(String::from_utf8_lossy(&printed).lines()), expected);
}
