//! Tests the shipped alert rules and dashboard against a real Prometheus.

use std::fs;
use std::process::Stdio;

use serde_json::Value;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, process, programs, unique, wait_for};

#[test]
fn prometheus_scrapes_all_nodes_and_evaluates_every_alert() {
    if host::lacks("prometheus", "prometheus_scrapes_all_nodes_and_evaluates_every_alert") {
        return;
    }
    let mut cluster = Cluster::prepare(3);
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    let dir = unique::directory();
    let address = format!("{}:9090", unique::loopback());
    let targets: Vec<String> = (0..3).map(|number| cluster.http_addr(number)).collect();
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: \
         [{}/../packaging/monitoring/alerts.yml]\nscrape_configs: [{{job_name: kvnode, \
         static_configs: [{{targets: {targets:?}}}]}}]\n",
        env!("CARGO_MANIFEST_DIR")
    );
    fs::write(dir.path().join("prometheus.yml"), config).expect("a file");
    let mut command = programs::command("prometheus");
    command
        .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
        .arg(format!("--web.listen-address={address}"));
    command
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut prometheus = process::spawn(command).expect("it starts");
    let ask = |path: &str| -> Result<Value, String> {
        let mut command = programs::command("curl");
        command
            .args(["--silent", "--max-time", "60"])
            .arg(format!("http://{address}/api/v1/{path}"));
        serde_json::from_slice::<Value>(&CommandOutput::run(command, b"").stdout)
            .map(|answer| answer["data"].clone())
            .map_err(|error| error.to_string())
    };

    wait_for("all nodes are scraped", WAIT_MAX, || {
        let answer = ask("query?query=sum(up)")?;
        if answer["result"][0]["value"][1] == "3" { Ok(()) } else { Err(answer.to_string()) }
    });
    wait_for("all rules are evaluated", WAIT_MAX, || {
        let answer = ask("rules")?;
        let rules = answer["groups"][0]["rules"].as_array().cloned().unwrap_or_default();
        let is_evaluated = |rule: &Value| rule["health"] == "ok" && rule["state"] == "inactive";
        if rules.len() > 10 && rules.iter().all(is_evaluated) {
            Ok(())
        } else {
            Err(answer.to_string())
        }
    });
    for query in queries(
        &serde_json::from_str(include_str!("../../../packaging/monitoring/dashboard.json"))
            .expect("json"),
    ) {
        let mut command = programs::command("curl");
        command.args([
            "--silent",
            "--max-time",
            "60",
            "--get",
            "--data-urlencode",
            &format!("query={query}"),
        ]);
        command.arg(format!("http://{address}/api/v1/query"));
        let ran = CommandOutput::run(command, b"");
        assert!(
            String::from_utf8_lossy(&ran.stdout).contains("\"status\":\"success\""),
            "{query}: {ran}"
        );
    }
    cluster.kill(2);
    wait_for("an alert is about to fire", WAIT_MAX, || {
        let answer = ask("alerts")?.to_string();
        if answer.contains("KvnodeDown")
            && answer.contains("KvnodeUnhealthy")
            && answer.contains(&targets[2])
        {
            Ok(())
        } else {
            Err(answer)
        }
    });
    prometheus.kill().and_then(|()| prometheus.wait()).expect("it runs");
}

#[test]
fn the_right_alerts_fire_in_each_incident() {
    let rules = include_str!("../../../packaging/monitoring/alerts.yml");
    for summary in rules.split("summary=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(
            include_str!("../../../support/health/src/lib.rs")
                .contains(&format!("summary: \"{summary}\"")),
            "no finding: {summary}"
        );
    }
    if host::lacks("promtool", "the_right_alerts_fire_in_each_incident") {
        return;
    }
    let mut promtool = programs::command("promtool");
    promtool.args([
        "test",
        "rules",
        concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/monitoring/alerts.test.yml"),
    ]);
    CommandOutput::run(promtool, b"").expect_code(0);
}

/// Returns all queries of a dashboard, as Grafana sends them.
fn queries(part: &Value) -> Vec<String> {
    let of_parts = |parts: &mut dyn Iterator<Item = &Value>| parts.flat_map(queries).collect();
    match part {
        Value::Array(parts) => of_parts(&mut parts.iter()),
        Value::Object(parts) => match parts.get("expr") {
            Some(Value::String(query)) => {
                vec![query.replace("$job", "kvnode").replace("$__rate_interval", "1m")]
            }
            _ => of_parts(&mut parts.values()),
        },
        _ => Vec::new(),
    }
}
