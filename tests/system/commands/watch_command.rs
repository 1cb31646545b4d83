//! `kvcli watch`: every change is reported once and in order, whatever its reader or its command
//! do.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, ChildStdout, Stdio};

use nix::sys::signal::Signal;
use tests::cli::CommandOutput;
use tests::wait::WAIT_MAX;
use tests::{Cluster, process, wait_until};

/// A running `kvcli watch`, with a pipe from its standard output.
struct WatchProcess {
    child: Child,
    output: BufReader<ChildStdout>,
}

/// The result of a `kvcli watch` that has exited.
struct Exit {
    code: Option<i32>,
    /// The standard output that the test had not read yet.
    rest: String,
    errors: String,
}

impl WatchProcess {
    fn start(cluster: &Cluster, args: &[&str]) -> WatchProcess {
        let mut command = cluster.kvcli_command(&cluster.endpoints(), [&["watch"], args].concat());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = process::spawn(command).expect("it starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        WatchProcess { child, output }
    }

    fn lines(&mut self, count: usize) -> Vec<String> {
        self.output.by_ref().lines().take(count).map(|line| line.expect("text")).collect()
    }

    /// Sends a signal, and returns the exit code, the rest of the output, and the errors.
    fn end(self, signal: Signal) -> Exit {
        process::signal(&self.child, signal);
        self.wait()
    }

    fn wait(mut self) -> Exit {
        let mut rest = String::new();
        let mut errors = String::new();
        self.output.read_to_string(&mut rest).expect("text");
        self.child.stderr.take().expect("a pipe").read_to_string(&mut errors).expect("text");
        Exit { code: self.child.wait().expect("it ends").code(), rest, errors }
    }
}

fn text(ran: CommandOutput) -> String {
    String::from_utf8(ran.stdout).expect("text")
}

/// Extracts the log position from the hint "resume with --since N", which `kvcli watch` prints on
/// stderr when it exits.
fn resume(errors: &str) -> String {
    let (_, position) = errors
        .trim_end()
        .rsplit_once("resume with --since ")
        .unwrap_or_else(|| panic!("no position in {errors}"));
    position.to_owned()
}

#[test]
fn watch_prints_changes_at_once_and_resumes_from_its_last_position() {
    let cluster = Cluster::start(1);
    cluster.kvcli(["put", "k/a", "old"]).expect_code(0);
    let mut watching = WatchProcess::start(&cluster, &["k/", "--with-state"]);
    assert_eq!(watching.lines(3), ["state", "exists\tk/a\told", "complete"]);
    for (args, line) in [
        (&["put", "k/a", "1\n"][..], "put\tk/a\t1\\n"),
        (&["append", "k/a", "2"], "append\tk/a\t2"),
        (&["incr", "k/n", "5"], "put\tk/n\t5"),
        (&["delete", "k/a"], "delete\tk/a"),
    ] {
        cluster.kvcli(["put", "other", "x"]).expect_code(0);
        cluster.kvcli(args).expect_code(0);
        assert_eq!(watching.lines(1), [line]);
    }
    let Exit { code, rest, errors } = watching.end(Signal::SIGINT);
    assert_eq!((code, rest.as_str()), (Some(130), ""));
    cluster.kvcli_reading(b"put k/x 1\nput k/y 2\n", ["txn"]).expect_code(0);
    cluster.kvcli(["put", "k/z", "3"]).expect_code(0);
    let since = resume(&errors);
    let ran =
        cluster.kvcli(["--namespace=k", "watch", "--since", &since, "--limit", "1"]).expect_code(0);
    let since = resume(&ran.stderr);
    assert_eq!(text(ran), "put\tx\t1\nput\ty\t2\n", "a transaction is not divided");
    let ran = cluster
        .kvcli([
            "watch",
            "--since",
            &since,
            "--limit",
            "1",
            "-o",
            "json",
            "--keys-only",
            "--from=k/y",
            "--to=l",
        ])
        .expect_code(0);
    let event: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("a document");
    assert_eq!(
        (event["event"].as_str(), event["key"].as_str(), event.get("value")),
        (Some("put"), Some("k/z"), None)
    );
    assert_eq!(ran.stderr, format!("{{\"position\":{}}}\n", event["position"]));
}

#[test]
fn a_watch_with_blocked_output_stops_on_sigterm_and_resumes_without_gaps() {
    let cluster = Cluster::start(1);
    for (prefix, count, value_len) in [("long", 100, 10_000), ("short", 10_000, 100)] {
        let mut watching = WatchProcess::start(&cluster, &[prefix, "--with-state"]);
        assert_eq!(watching.lines(2), ["state", "complete"]);
        let keys = (0..count).map(|number| format!("{prefix}{number:05}"));
        let value = "v".repeat(value_len);
        // With a lease, each key is a transaction. A resumed watch repeats one that it has begun.
        let line = |key| format!(r#"{{"key":"{key}","value":"{value}","remaining_ms":3600000}}"#);
        let lines: String = keys.clone().map(|key| line(key) + "\n").collect();
        cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
        // More than the pipe takes, so it waits, and the signal must end that.
        process::signal(&watching.child, Signal::SIGTERM);
        let status = watching.child.wait().expect("it ends");
        assert_eq!(status.code(), Some(143));
        let Exit { rest: first, errors, .. } = watching.wait();
        let first: Vec<&str> =
            first.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
        assert!(first.len() < count, "the output has waited");
        let rest = (count - first.len()).to_string();
        let rest = text(
            cluster
                .kvcli(["watch", prefix, "--since", &resume(&errors), "--limit", &rest])
                .expect_code(0),
        );
        let mut seen: Vec<&str> = first
            .iter()
            .copied()
            .chain(rest.lines())
            .filter_map(|line| line.split('\t').nth(1))
            .collect();
        seen.sort_unstable();
        assert!(keys.eq(seen), "each once");
    }
}

#[test]
fn a_watch_exits_141_when_its_output_pipe_is_closed() {
    let cluster = Cluster::start(1);
    let mut watching = WatchProcess::start(&cluster, &["--with-state"]);
    assert_eq!(watching.lines(2), ["state", "complete"]);
    let WatchProcess { child, output } = watching;
    drop(output);
    let ended = child.wait_with_output().expect("it ends");
    assert_eq!((ended.status.code(), ended.stderr.as_slice()), (Some(141), &b""[..]));
}

#[test]
fn a_watch_exits_6_for_a_future_position_and_7_for_a_compacted_one() {
    let mut cluster = Cluster::start_with_log(1, 1000);
    cluster
        .kvcli(["watch", "--since", "1000000"])
        .expect_code(6)
        .expect_output(&["has not reached the position"]);
    cluster.kvcli(["put", "k", &"x".repeat(2000)]).expect_code(0);
    cluster.kvcli(["put", "k", "1"]).expect_code(0);
    wait_until("there is a snapshot", WAIT_MAX, || {
        cluster.status().number("n1", "snapshot_index") > Some(0)
    });
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_healthy();
    cluster.kvcli(["watch", "--since", "1", "--limit", "2"]).expect_code(0);
    cluster.kvcli(["compact", "now"]).expect_code(0);
    cluster.kvcli(["watch", "--since", "1"]).expect_code(7).expect_output(&["no longer kept"]);
    let mut watching = WatchProcess::start(&cluster, &["--since=1", "--with-state"]);
    assert_eq!(watching.lines(3), ["state", "exists\tk\t1", "complete"]);
}

#[test]
fn watch_exec_runs_its_command_for_each_change_and_continues_if_it_fails() {
    let cluster = Cluster::start(1);
    let document = br#"{"key": "a b\u0000", "value": "2"}"#;
    cluster.kvcli(["put", "a b", "1\n"]).expect_code(0);
    cluster.kvcli_reading(document, ["load"]).expect_code(0);
    cluster.kvcli(["delete", "a b"]).expect_code(0);
    let command = r#"echo "$KV_EVENT $KV_KEY $KV_KEY_B64 $KV_VERSION $((KV_POSITION > 0)) $(cat)"; [ "$KV_EVENT" = put ] || exit 3"#;
    let ran = cluster.kvcli(["watch", "--since=1", "--limit=3", "--exec", command]).expect_code(0);
    let words = ["the command for delete a b at position", "failed: exit code 3"];
    assert_eq!(
        text(ran.expect_output(&words)),
        "put a b  1 1 1\nput  YSBiAA== 1 1 2\ndelete a b  1 1 \n"
    );
}

#[test]
fn a_signal_stops_watch_exec_and_its_running_command_and_prints_where_to_resume() {
    let cluster = Cluster::start(1);
    let position = cluster.kvcli(["put", "a", "1", "-o", "json"]).expect_code(0);
    let position: serde_json::Value = serde_json::from_slice(&position.stdout).expect("a document");
    let position = position["position"].as_u64().expect("a number");
    cluster.kvcli(["put", "b", "1"]).expect_code(0);
    let command = "echo $KV_KEY; [ $KV_KEY = a ] || kill $PPID";
    let ran = cluster.kvcli(["watch", "--since=1", "--exec", command]).expect_code(143);
    assert_eq!(resume(&ran.stderr), position.to_string());
    assert_eq!(text(ran), "a\nb\n");
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let mut watching = WatchProcess::start(
            &cluster,
            &["--since=1", "--exec", "sh -c 'echo $$; exec sleep 1000'; true"],
        );
        let process = format!("/proc/{}", watching.lines(1)[0]);
        let Exit { code, errors, .. } = watching.end(signal);
        assert_eq!(
            (code, resume(&errors).as_str()),
            (Some(128 + signal as i32), (position - 1).to_string().as_str())
        );
        wait_until("the command has ended", WAIT_MAX, || !std::path::Path::new(&process).exists());
    }
}
