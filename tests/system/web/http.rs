//! Tests the HTTP API, the metrics and the status page, mostly with the real `curl`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use tests::cluster::CALM_TICKS;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, process, programs, unique, wait_for};

/// Starts a cluster of `size` nodes that serves HTTP.
pub(crate) fn start(size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    cluster
}

/// Starts three nodes that serve HTTP, of which one leads until it is killed.
fn start_calm() -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.serve_http();
    cluster.start_all_calm(CALM_TICKS);
    cluster
}

/// The status code and the body of an HTTP response.
#[derive(Debug, PartialEq)]
pub(crate) struct Response {
    pub(crate) status: String,
    pub(crate) body: String,
}

/// Runs `curl` with these arguments; returns the status and the body of the response.
pub(crate) fn curl(cluster: &Cluster, number: usize, path: &str, args: &[&str]) -> Response {
    let mut command = programs::command("curl");
    command
        .args(["--silent", "--show-error", "--max-time", "60", "--write-out", "\n%{http_code}"])
        .args(args);
    command.arg(format!("http://{}{path}", cluster.http_addr(number)));
    let text =
        String::from_utf8(CommandOutput::run(command, b"").expect_code(0).stdout).expect("text");
    let (body, status) = text.rsplit_once('\n').expect("the status is last");
    Response { status: status.to_owned(), body: body.to_owned() }
}

pub(crate) fn get(cluster: &Cluster, number: usize, path: &str) -> Response {
    curl(cluster, number, path, &[])
}

#[test]
fn a_node_without_a_majority_fails_readyz_but_passes_livez() {
    if host::lacks("curl", "a_node_without_a_majority_fails_readyz_but_passes_livez") {
        return;
    }
    let mut cluster = start(3);
    for number in 0..3 {
        wait_for("it is ready", WAIT_MAX, || match get(&cluster, number, "/readyz") {
            Response { status, body } if status == "200" && body == "ready\n" => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
    }
    cluster.kill(1);
    cluster.kill(2);
    wait_for("the last node is not ready", WAIT_MAX, || match get(&cluster, 0, "/readyz") {
        Response { status, body: why } if status == "503" && why.contains("no leader") => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert_eq!(
        get(&cluster, 0, "/livez"),
        Response { status: "200".to_owned(), body: "alive\n".to_owned() }
    );
    cluster.start_node(1);
    wait_for("it is ready again", WAIT_MAX, || match get(&cluster, 0, "/readyz") {
        Response { status, .. } if status == "200" => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
}

#[test]
fn an_http_lock_check_needs_a_majority_and_a_retry_after_a_restart_gets_the_same_lock() {
    if host::lacks("curl", "an_http_lock_check_needs_a_majority") {
        return;
    }
    let mut cluster = start(3);
    let lock = |cluster: &Cluster, number| {
        wait_for("a definite answer", WAIT_MAX, || {
            let args = ["-XPOST", "-HIdempotency-Key: k"];
            let response = curl(cluster, number, "/locks/job?ttl=1h", &args);
            if response.status.starts_with('2') { Ok(response) } else { Err(response.body) }
        })
    };
    let first = lock(&cluster, 0);
    let token = first.body.parse::<serde_json::Value>().expect("JSON")["token"].take();
    cluster.wait_equal();
    cluster.kill(1);
    cluster.kill(2);
    assert_eq!(get(&cluster, 0, &format!("/locks/job?token={token}")).status, "503");
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    for number in 0..3 {
        assert_eq!(lock(&cluster, number), first);
    }
}

#[test]
fn an_http_read_of_compacted_history_gets_410_and_the_oldest_position() {
    if host::lacks("curl", "an_http_read_of_compacted_history_gets_410_and_the_oldest_position") {
        return;
    }
    let cluster = start(1);
    crate::keys::history::after(&cluster, &["put k v", "compact now"]);
    for path in ["/kv/k?at=1d", "/kv/?at=1"] {
        let Response { status, body: response } = curl(&cluster, 0, path, &["--include"]);
        assert!(status == "410" && response.contains("Kvraft-Oldest: "), "{response}");
    }
}

#[test]
fn metrics_report_roles_writes_syncs_elections_and_follower_lag() {
    if host::lacks("curl", "metrics_report_roles_writes_syncs_elections_and_follower_lag") {
        return;
    }
    let mut cluster = start_calm();
    let (leader, follower) = cluster.leader_and_follower();
    for number in 0..10 {
        cluster.kvcli_at([leader], ["append", "k", &number.to_string()]).expect_code(0);
    }
    let metrics = |number| get(&cluster, number, "/metrics").body;
    let value = |text: &str, sample: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(sample))
            .unwrap_or_else(|| panic!("no {sample} in\n{text}"));
        line.trim().parse::<f64>().expect("a number")
    };
    let text = metrics(leader);
    assert_eq!(value(&text, "kvnode_role{role=\"leader\"}"), 1.0);
    assert!(
        value(&text, "kvnode_requests_total{kind=\"write\",outcome=\"done\"}") >= 10.0,
        "{text}"
    );
    assert!(value(&text, "kvnode_request_seconds_sum{kind=\"write\"}") > 0.0, "{text}");
    assert!(value(&text, "kvnode_sync_seconds_count") >= 10.0, "{text}");
    assert!(value(&text, "kvnode_disk_calls_total{kind=\"sync\"}") >= 10.0, "{text}");
    assert!(value(&text, "kvnode_disk_bytes_total{kind=\"write\"}") >= 40_960.0, "{text}");
    assert!(value(&text, "kvnode_disk_seconds_total{kind=\"write\"}") > 0.0, "{text}");
    assert!(
        value(&text, "kvnode_slow_turn_seconds{rank=\"1\",step=\"send\"}") > 0.0,
        "every turn has this step: {text}"
    );
    let reason = text
        .lines()
        .find_map(|line| {
            line.strip_prefix("kvnode_last_won_election_age_seconds{")?.split('"').nth(3)
        })
        .expect("it has won");
    assert!(
        value(&text, &format!("kvnode_elections_total{{reason=\"{reason}\"}}")) >= 1.0,
        "{text}"
    );
    let name = cluster.nodes[follower].name.clone();
    assert_eq!(value(&text, &format!("kvnode_peer_connected{{peer=\"{name}\"}}")), 1.0);
    assert_eq!(value(&metrics(follower), "kvnode_role{role=\"leader\"}"), 0.0);

    cluster.kill(follower);
    cluster.kvcli(["append", "k", "more"]).expect_code(0);
    let text = get(&cluster, leader, "/metrics").body;
    assert!(
        value(&text, &format!("kvnode_follower_lag_entries{{follower=\"{name}\"}}")) >= 1.0,
        "{text}"
    );
}

/// Cuts the log positions from the ends of the lines of `text`, because they differ between runs.
fn without_positions(text: &str) -> String {
    let line = |line: &str| {
        let line = line.trim_end_matches('\r');
        let end = ["\"modified\":", "\"position\":", "id: "]
            .iter()
            .find_map(|name| Some(line.find(name)? + name.len()));
        line[..end.unwrap_or(line.len())].to_owned()
    };
    text.trim_end().lines().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_examples_of_the_http_guide_print_the_documented_output() {
    if host::lacks("jq", "the_examples_of_the_http_guide_print_the_documented_output") {
        return;
    }
    let address = unique::loopback().to_string();
    let dir = unique::directory();
    let page = include_str!("../../../docs/guide/http.md")
        .replace("127.0.0.1", &address)
        .replace("--max-time 1 ", "--max-time 10 ");
    // Commands, and what they print: the next block, if it follows at once and is not commands,
    // too.
    let blocks = tests::page::blocks(&page);
    let output = |place: usize| {
        let next = blocks.get(place + 1);
        next.filter(|next| next.is_adjacent && next.info.is_empty()).map_or("", |next| next.text)
    };
    let examples: Vec<(&str, &str)> = (0..blocks.len())
        .filter(|&place| blocks[place].info == "sh")
        .map(|place| (blocks[place].text, output(place)))
        .collect();
    assert!(examples.len() >= 5, "{examples:?}");

    let commands: Vec<&str> = examples.iter().map(|(commands, _)| *commands).collect();
    let script =
        format!("set -eu\ntrap 'kill $(jobs -p)' EXIT\n{}", commands.join("\nprintf '\\f'\n"))
            .replace("kvnode dev", "kvnode dev --listen-client $ADDRESS:7117");
    let mut command = programs::bash(&script);
    command.current_dir(dir.path()).env("TMPDIR", dir.path()).env("ADDRESS", &address);
    let ran = CommandOutput::run(command, b"").expect_code(0);
    let printed = String::from_utf8_lossy(&ran.stdout);
    for ((commands, expected), printed) in examples.iter().zip(printed.split('\x0c')) {
        assert_eq!(without_positions(printed), without_positions(expected), "{commands}");
    }
}

#[test]
fn http_scans_and_watches_return_the_same_json_lines_as_kvcli() {
    if host::lacks("curl", "http_scans_and_watches_return_the_same_json_lines_as_kvcli") {
        return;
    }
    let cluster = start(1);
    let text = |ran: CommandOutput| String::from_utf8(ran.expect_code(0).stdout).expect("text");
    let dump = "a\ttext\n{\"key_b64\":\"/w==\",\"value\":\"line\\nfeed\"}\n{\"key\":\"b\",\"\
                value_b64\":\"/wA=\"}\n";
    cluster.kvcli_reading(dump.as_bytes(), ["load"]).expect_code(0);
    cluster.kvcli(["append", "a", "more"]).expect_code(0);
    cluster.kvcli(["delete", "b"]).expect_code(0);
    assert_eq!(get(&cluster, 0, "/kv/").body, text(cluster.kvcli(["-o", "jsonl", "scan"])));
    assert_eq!(
        get(&cluster, 0, "/kv/?at=now").body,
        text(cluster.kvcli(["-ojsonl", "scan", "--at=now"]))
    );
    let events = text(cluster.kvcli(["-o", "jsonl", "watch", "--since", "1", "--limit", "5"]));
    let mut command = programs::command("curl");
    command
        .args(["--silent", "--no-buffer"])
        .arg(format!("http://{}/watch?since=1", cluster.http_addr(0)));
    command.stdout(Stdio::piped());
    let mut watch = process::spawn(command).expect("curl starts");
    let lines = BufReader::new(watch.stdout.take().expect("a pipe"))
        .lines()
        .map(|line| line.expect("text"));
    let data = lines
        .filter_map(|line| Some(line.strip_prefix("data: ")?.to_owned() + "\n"))
        .take(events.lines().count());
    assert_eq!(data.collect::<String>(), events);
    watch.kill().and_then(|()| watch.wait()).expect("it would go on for ever");
}

#[test]
fn a_follower_forwards_http_writes_and_an_unknown_outcome_gets_504() {
    if host::lacks("curl", "a_follower_forwards_http_writes_and_an_unknown_outcome_gets_504") {
        return;
    }
    let mut cluster = start_calm();
    let put = |cluster: &Cluster, number, more: &[&str]| {
        curl(cluster, number, "/kv/a%20b", &[&["-X", "PUT", "--data-binary", "v"], more].concat())
    };
    let follower = cluster.follower();
    assert_eq!(put(&cluster, follower, &[]).status, "204");
    assert_eq!(
        get(&cluster, follower, "/kv/a%20b"),
        Response { status: "200".to_owned(), body: "v".to_owned() }
    );

    // The leader logs a write, and nobody acknowledges it. If it has noticed that before, it has
    // refused the write.
    wait_for("a write has an unknown outcome", WAIT_MAX, || {
        cluster.wait_healthy();
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
        for number in &others {
            cluster.pause(*number);
        }
        let response = put(&cluster, leader, &[]);
        for number in &others {
            cluster.resume(*number);
        }
        match response {
            Response { status, body }
                if status == "504" && body == "unknown: it may have happened\n" =>
            {
                Ok(())
            }
            Response { status, body } => {
                assert_eq!(status, "503", "{body}");
                Err(body)
            }
        }
    });
}

#[test]
fn status_doctor_and_metrics_all_report_a_node_that_refuses_writes() {
    let mut cluster = Cluster::prepare(1);
    cluster.run_args = vec!["--max-data-bytes=10000".into()];
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    let is_in_metrics = || {
        get(&cluster, 0, "/metrics")
            .body
            .contains("kvnode_finding{severity=\"refusing\",summary=\"its memory is full\"} 1")
    };
    assert!(!is_in_metrics());
    cluster.kvcli(["put", "a", &"v".repeat(9_000)]).expect_code(0);
    cluster.kvcli(["put", "b", &"v".repeat(1_000)]).expect_code(3);
    assert!(is_in_metrics());
    for command in ["status", "doctor"] {
        let ran = cluster.kvcli(["-o", "json", command]);
        assert!(
            ran.code != 0
                && String::from_utf8_lossy(&ran.stdout)
                    .contains("it refuses writes that do not fit"),
            "{ran}"
        );
    }
    cluster.kvcli(["wait", "--all"]).expect_code(0);
}

#[test]
fn the_status_page_follows_the_cluster_while_its_leader_is_killed() {
    if host::lacks("browser", "the_status_page_follows_the_cluster_while_its_leader_is_killed") {
        return;
    }
    let mut cluster = start(3);
    // Any two members differ.
    cluster.nodes[0].run_args.push("--election-ticks=41".to_owned());
    cluster.nodes[1].run_args.push("--election-ticks=42".to_owned());
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_healthy();
    let (leader, follower) = cluster.leader_and_follower();
    let term = cluster.status().term();
    let profile = tempfile::tempdir().expect("a directory");
    let args =
        format!("--dump-dom --virtual-time-budget=300000 http://{}/", cluster.http_addr(leader));
    let browser = tests::browser::chromium(profile.path(), &args);
    let page = std::thread::spawn(move || CommandOutput::run(browser, b""));
    wait_for("the page asks for metrics", WAIT_MAX, || {
        let metrics = get(&cluster, follower, "/metrics").body;
        // One connection is that of this question.
        if metrics.contains("kvnode_connections{kind=\"http\"} 1\n") {
            Err("no other connection".to_owned())
        } else {
            Ok(())
        }
    });
    let name = cluster.nodes[leader].name.clone();
    cluster.kill(leader);
    let page =
        String::from_utf8(page.join().expect("it runs").expect_code(0).stdout).expect("text");
    for text in [
        ">Serving, with problems<",
        &format!("{name} is down."),
        ">down</td>",
        "<td title=\"Term\">",
        "<td title=\"Commit index\">",
        &format!("member replace {name} "),
        "different election timeouts",
    ] {
        assert!(page.contains(text), "no {text:?} in {page}");
    }
    assert!(!page.contains("leader, no answer"), "two leaders in {page}");
    let terms = page
        .split("leads, term ")
        .skip(1)
        .filter_map(|text| text.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u64>().ok());
    assert!(terms.max() > Some(term), "no new leader in {page}");
    // once in the script
    assert!(
        !page.contains("Error in this page: ") || page.matches("Error in this page: ").count() == 1,
        "{page}"
    );
}

#[test]
fn http_increments_apply_once_across_failover_and_a_watch_closes_without_a_leader() {
    if host::lacks(
        "curl",
        "http_increments_apply_once_across_failover_and_a_watch_closes_without_a_leader",
    ) {
        return;
    }
    let mut cluster = start(3);
    let (leader, follower) = cluster.leader_and_follower();
    let address = cluster.http_addr(follower);
    let spawn = |args: &[&str], path: &str| {
        let mut command = programs::command("curl");
        command
            .args(["-sN", "--max-time", "100"])
            .args(args)
            .arg(format!("http://{address}{path}"))
            .stdout(Stdio::piped());
        process::spawn(command).expect("curl runs")
    };
    let watcher = spawn(&[], "/watch?prefix=w");
    let mut writer = spawn(&["-X", "POST"], "/kv/n?incr=[1-1000]");
    let mut lines = BufReader::new(writer.stdout.take().expect("a pipe")).lines();
    for amount in 1..=1000 {
        assert_eq!(
            lines.next().expect("a response").expect("text"),
            (amount * (amount + 1) / 2).to_string()
        );
        if amount == 20 {
            cluster.kill(leader);
        }
    }
    assert!(writer.wait().expect("it ends").success());
    cluster.kill(3 - leader - follower);
    assert!(
        String::from_utf8_lossy(&watcher.wait_with_output().expect("it ends").stdout)
            .contains("no leader")
    );
}
