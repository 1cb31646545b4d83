//! Tests of `kvcli bench`.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use wire::{BusyReason, Reply};

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command_at, run, run_at};

/// The arguments for the shortest possible benchmark.
const SHORT: [&str; 9] =
    ["bench", "--seconds", "1", "--warmup", "0", "--keys", "20", "--clients", "3"];

fn figures(ran: &CommandOutput) -> Value {
    serde_json::from_slice(&ran.stdout).unwrap_or_else(|error| panic!("{error}: {ran:?}"))
}

fn number(figures: &Value, name: &str) -> u64 {
    figures[name].as_u64().unwrap_or_else(|| panic!("{name}: {figures}"))
}

/// Returns the sessions that wrote to this node.
fn sessions(node: &Fake) -> std::collections::BTreeSet<String> {
    node.asked()
        .iter()
        .filter_map(|asked| Some(asked.strip_prefix("write ")?.split(' ').next()?.to_string()))
        .collect()
}

#[test]
fn bench_results_are_one_json_document_with_fixed_fields() {
    let node = Fake::new(Behaviour::Serves);
    let fields = [
        "errors",
        "longest_gap_ms",
        "max_us",
        "ops_per_s",
        "p50_us",
        "p90_us",
        "p999_us",
        "p99_us",
    ];
    for json in [["--json"].as_slice(), &["-o", "json"]] {
        let found = figures(&run_at(&[&node], [&SHORT, json].concat()).expect(0));
        let mut names: Vec<&str> = found.as_object().unwrap().keys().map(String::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, fields);
        let rising: Vec<u64> = ["p50_us", "p90_us", "p99_us", "p999_us", "max_us"]
            .map(|name| number(&found, name))
            .into();
        assert!(rising.is_sorted() && rising[0] > 0 && number(&found, "ops_per_s") > 0, "{found}");
        assert_eq!(number(&found, "errors"), 0);
    }
}

#[test]
fn bench_prints_one_line_per_statistic_to_a_pipe() {
    let node = Fake::new(Behaviour::Serves);
    let text = run_at(&[&node], SHORT).expect(0).text();
    let names: Vec<&str> = text.lines().map(|line| line.split_once('\t').unwrap().0).collect();
    assert_eq!(
        names,
        [
            "ops_per_s",
            "p50_us",
            "p90_us",
            "p99_us",
            "p999_us",
            "max_us",
            "longest_gap_ms",
            "errors"
        ]
    );
}

#[test]
fn every_client_has_its_own_session_and_uses_only_keys_of_the_bench() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], SHORT).expect(0);
    assert_eq!(sessions(&node).len(), 3);
    let keys: Vec<String> =
        node.keys().into_iter().map(|key| String::from_utf8(key).unwrap()).collect();
    assert!(keys.iter().all(|key| key.starts_with("bench/")) && keys.len() <= 20, "{keys:?}");
    assert_eq!(node.value(b"bench/0000000000").map(|value| value.len()), Some(256));
}

#[test]
fn bench_writes_all_keys_before_it_reads_any() {
    let node = Fake::new(Behaviour::Serves);
    for op in ["get", "mixed", "txn"] {
        let found = figures(
            &run_at(&[&node], [&SHORT[..], &["--op", op, "--in-flight", "4", "--json"]].concat())
                .expect(0),
        );
        assert_eq!(number(&found, "errors"), 0, "{op}");
    }
    let asked = node.asked();
    let first_read = asked.iter().position(|asked| asked == "get").unwrap();
    assert_eq!(asked[..first_read].iter().filter(|asked| asked.starts_with("write ")).count(), 20);
}

#[test]
fn every_bench_starts_its_appends_with_empty_values() {
    let node = Fake::new(Behaviour::Serves);
    let args = [&SHORT[..], &["--op", "append", "--value-size", "7", "--json"]].concat();
    for _ in 0..2 {
        run_at(&[&node], &args).expect(0);
        let lens: Vec<usize> =
            node.keys().iter().map(|key| node.value(key).unwrap().len()).collect();
        assert!(lens.iter().all(|len| len % 7 == 0) && lens.iter().any(|len| *len > 7), "{lens:?}");
    }
    let appended: usize = node.keys().iter().map(|key| node.value(key).unwrap().len() / 7).sum();
    let writes = node.asked().iter().filter(|asked| asked.starts_with("write ")).count();
    assert!(
        appended < writes - 40,
        "{appended} of the second run are left of {writes} writes in both"
    );
}

#[test]
fn bench_counts_reads_of_missing_keys_as_errors_and_exits_1() {
    let node = Fake::new(Behaviour::Forgets);
    let ran = run_at(&[&node], [&SHORT[..], &["--op", "get", "--json"]].concat()).expect(1);
    let found = figures(&ran);
    assert!(number(&found, "errors") > 0 && number(&found, "ops_per_s") == 0, "{found}");
    let error = ran.error();
    assert!(error["message"].as_str().unwrap().contains("no value at bench/00000000"), "{error}");
}

#[test]
fn bench_counts_refused_requests_as_errors() {
    let node = Fake::new(Behaviour::Serves);
    let running = command_at(&[&node])
        .args(SHORT)
        .args(["--json"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    while sessions(&node).len() < 3 || node.asked().len() < 10 {
        std::thread::yield_now();
    }
    node.set_behaviour(Behaviour::Answers(Reply::Busy { reason: BusyReason::Full }));
    let ran = CommandOutput::from(running.wait_with_output().unwrap()).expect(1);
    assert!(number(&figures(&ran), "errors") > 0, "{ran:?}");
}

#[test]
fn bench_reports_a_failover_as_a_time_without_writes_and_not_as_an_error() {
    let node = Fake::new(Behaviour::Serves);
    let mut bench = command_at(&[&node]);
    bench.args(SHORT).args(["--failover", "--json"]).stdout(std::process::Stdio::piped());
    let running = bench.spawn().unwrap();
    while sessions(&node).len() < 3 || node.asked().len() < 10 {
        std::thread::yield_now();
    }
    node.set_behaviour(Behaviour::LosesAnswers(5));
    let found = figures(&CommandOutput::from(running.wait_with_output().unwrap()).expect(0));
    assert!(number(&found, "errors") == 0 && number(&found, "longest_gap_ms") > 0, "{found}");
}

#[test]
fn bench_exits_3_if_no_node_is_reachable() {
    let ran =
        run(["--endpoints", "127.0.0.1:1", "--timeout", "300ms", "bench", "--json"]).expect(3);
    assert_eq!(ran.error()["endpoints"][0]["reason"], "connection refused");
    run(["--endpoints", "127.0.0.1:1", "--timeout", "300ms", "bench", "--failover"]).expect(3);
}

#[test]
fn invalid_bench_options_are_refused_before_anything_is_sent() {
    let node = Fake::new(Behaviour::Serves);
    for wrong in [
        ["--clients", "0"],
        ["--in-flight", "0"],
        ["--in-flight", "65"],
        ["--keys", "0"],
        ["--seconds", "0"],
        ["--warmup", "-1"],
        ["--value-size", "2MiB"],
        ["--op", "delete"],
        ["-o", "raw"],
    ] {
        let ran = run_at(&[&node], ["bench", wrong[0], wrong[1]]).expect(2);
        assert!(ran.stdout.is_empty() && node.asked().is_empty(), "{wrong:?}: {ran:?}");
    }
}

#[test]
fn ctrl_c_ends_a_bench_with_130() {
    let node = Fake::new(Behaviour::Serves);
    let running = command_at(&[&node])
        .args(["bench", "--seconds", "3600"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    while node.asked().len() < 100 {
        std::thread::yield_now();
    }
    kill(Pid::from_raw(i32::try_from(running.id()).unwrap()), Signal::SIGINT).unwrap();
    let ran = CommandOutput::from(running.wait_with_output().unwrap()).expect(130);
    assert!(ran.stdout.is_empty(), "{ran:?}");
}

#[test]
fn bench_warns_about_its_results_only_in_an_unoptimised_build() {
    let node = Fake::new(Behaviour::Serves);
    let ran = run_at(&[&node], [&SHORT[..], &["--json"]].concat()).expect(0);
    let warns = ran.stderr.starts_with(r#"{"warning":"this build is not optimised"#);
    assert_eq!(warns, env!("KVRAFT_OPT_LEVEL") == "0", "{ran:?}");
}
