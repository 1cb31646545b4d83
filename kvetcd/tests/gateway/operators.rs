//! Tests of snapshots, health checks and metrics.

use kvetcd::messages::{HealthCheckRequest, HealthCheckResponse, SnapshotResponse};
use serde_json::json;

use crate::server::{Server, fill, start};

#[test]
fn a_snapshot_is_a_backup_with_a_length_that_etcdctl_accepts() {
    let (cluster, gateway) = start("");
    fill(&cluster, 5, 200_000);
    let parts: Vec<SnapshotResponse> =
        gateway.messages::<(), _>("Maintenance/Snapshot", json!({})).unwrap();
    assert_eq!(parts.iter().position(|part| part.remaining_bytes == 0), Some(parts.len() - 1));
    let file = Vec::from_iter(parts.into_iter().map(|part| part.blob)).concat();
    let summary = backup::read(&file[..], |_| true, |_| {}).unwrap();
    assert_eq!((summary.keys, file.len() % 512), (5, 32));
}

#[test]
fn defragment_succeeds_and_the_grpc_health_check_reports_serving() {
    let (_cluster, gateway) = start("");
    gateway.call("maintenance/defragment", json!({})).unwrap();
    let check = |service| {
        let method = "grpc.health.v1.Health/Check";
        gateway.grpc::<HealthCheckRequest, HealthCheckResponse>(method, json!({"service": service}))
    };
    assert_eq!(check("").unwrap()["status"], "SERVING");
    assert_eq!(check("other").unwrap_err(), "5 unknown service");
}

#[test]
fn the_metrics_that_common_etcd_alerts_use_have_values() {
    let (_cluster, gateway) = start("");
    gateway.put("k", "v").unwrap();
    for name in [
        "process_cpu_seconds_total",
        "process_resident_memory_bytes",
        "process_open_fds",
        "process_max_fds",
        "process_start_time_seconds",
        "etcd_server_has_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_quota_backend_bytes",
        "etcd_mvcc_db_total_size_in_bytes",
        r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put""#,
        r#"grpc_server_handling_seconds_count{grpc_method="Put""#,
    ] {
        let is_positive = || gateway.series(name).parse::<f64>().unwrap() > 0.0;
        tests::wait_until(name, tests::wait::WAIT_MAX, is_positive);
    }
}

#[test]
fn an_abandoned_call_and_a_stream_that_fails_count_as_failed() {
    let (_cluster, gateway) = start("");
    let lock = || gateway.begin("lock/lock", json!({"name": "ZQ=="}));
    lock().next().unwrap();
    let waiter = lock();
    gateway.wait_for_metric("watchers", 1);
    drop(waiter);
    gateway.wait_for_metric("watchers", 0);
    gateway.open("watch").send_text("}").next().unwrap_err();
    for labels in [r#""Lock",code="Cancelled""#, r#""Watch",code="InvalidArgument""#] {
        assert_eq!(gateway.metric(&format!("failed_calls_total{{method={labels}}}")), 1);
    }
}

#[test]
fn the_duration_of_a_compaction_in_the_metrics_leaves_out_its_wait_for_watchers() {
    let (_cluster, gateway) = start("");
    let revision = gateway.put("k", "v").unwrap();
    let began = std::time::Instant::now();
    gateway.call("kv/compaction", json!({"revision": revision})).unwrap();
    let counted = gateway.series(r#"grpc_server_handling_seconds_sum{grpc_method="Compact""#);
    // The call lies within the measured time and always waits that long, however slow the machine.
    assert!(counted.parse::<f64>().unwrap() + 0.25 <= began.elapsed().as_secs_f64());
}

#[test]
fn without_a_leader_only_the_probes_that_need_one_fail_and_so_does_a_renewal_over_json() {
    let mut cluster = tests::Cluster::start(2);
    let gateway = Server::gateway(&cluster, "--timeout 1s");
    let status = |path: &str| gateway.open(path).send_text("").status();
    let wait_for = |path, expected| {
        tests::wait_until(path, tests::wait::WAIT_MAX, || status(path) == expected);
    };
    for check in ["", "/data_corruption", "/non_learner", "/serializable_read"] {
        tests::wait_until(check, tests::wait::WAIT_MAX, || {
            status(&format!("/readyz{check}")) == 200
        });
    }
    let verbose = gateway.open("/livez?verbose").send_text("").text();
    assert_eq!(verbose, "[+]serializable_read ok\nok\n");
    assert_eq!(status("/livez/linearizable_read"), 404);

    cluster.kill(1);
    for path in ["/readyz", "/readyz/linearizable_read", "/health"] {
        wait_for(path, 503);
    }
    for path in ["/livez", "/readyz?exclude=linearizable_read", "/health?serializable=true"] {
        wait_for(path, 200);
    }
    let mut renewal = gateway.begin("lease/keepalive", json!({"ID": 5}));
    assert_eq!(renewal.status(), 503);
    assert!(renewal.next().unwrap_err().starts_with("14 "));
}
