//! Tests the commands that users run on client hosts with `chaos exec`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use tests::host;
use tests::wait::{WAIT_MAX, wait_until};

use crate::up::{Up, counter, lacks};

#[test]
fn a_command_on_a_client_host_is_paused_killed_and_cut_off() {
    let name = "a_command_on_a_client_host_is_paused_killed_and_cut_off";
    if lacks(name) {
        return;
    }
    let up = Up::start_with(1, &["--clients=2"]);
    let mut command =
        up.command(&["exec", "--restart", "--", "sh", "-c", "echo started; exec cat"]);
    let mut app = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut output =
        BufReader::new(app.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert_eq!(output.next().as_deref(), Some("started"));

    up.inject("pause c1");
    wait_until("it has stopped", WAIT_MAX, || counter(&up.effect(), "stopped_ms") > 0);
    up.heal();
    writeln!(app.stdin.as_ref().expect("a pipe"), "resumed").expect("it reads");
    assert_eq!(output.next().as_deref(), Some("resumed"));

    up.inject("kill c1");
    assert_eq!(up.heal()["killed"], 1);
    assert_eq!(output.next().as_deref(), Some("started"));

    assert_eq!(up.inject("partition c1")["cut"], "n1 cut off from c1");
    up.kvcli(&["--timeout=200ms", "get", "a"]).expect_code(3);
    up.kvcli_as("c2", &["put", "a", "1"]).expect_code(0);

    let _input = app.stdin.take();
    up.chaos(&["down"]).expect_code(0);
    assert_eq!(app.wait().expect("it ends with the cluster").code(), Some(128 + 9));
}

#[test]
fn nodes_serve_http_to_client_hosts() {
    let name = "nodes_serve_http_to_client_hosts";
    if lacks(name) || host::lacks("curl", name) {
        return;
    }
    let up = Up::start_with(1, &["--", "--listen-http", "0.0.0.0:8000"]);
    up.chaos(&["exec", "--", "sh", "-c", "curl -fsS --noproxy '*' $CHAOS_HTTP/livez"])
        .expect_code(0);
}
