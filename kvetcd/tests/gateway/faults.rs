//! Tests with nodes and gateways that fail.

use nix::sys::signal::Signal;
use serde_json::json;
use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_for};

use crate::server::{Server, start};

#[test]
fn no_call_fails_and_no_event_is_lost_when_the_leader_and_a_gateway_are_killed() {
    let mut cluster = Cluster::start(3);
    let [one, other] = [(); 2].map(|()| Server::gateway(&cluster, ""));
    let mut stream = one.watch(json!({"key": "k"}));
    let leader = cluster.leader();
    let mut events = Vec::new();
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| Vec::from_iter((0..40).map(|_| other.put("k", "").unwrap())));
        events.extend(stream.events());
        cluster.kill(leader);
        writer.join().unwrap()
    });
    while events.len() < written.len() {
        events.extend(stream.events());
    }
    assert!(events.iter().map(|event| &event["kv"]["mod_revision"]).eq(&written));

    drop(one);
    other.put("k", "").unwrap();
    let mut resumed = other.watch(json!({"key": "k", "start_revision": written[39] + 1}));
    assert_eq!(resumed.events()[0]["kv"]["version"], 41);
}

#[test]
fn without_a_leader_a_sent_write_times_out_and_only_watches_that_require_a_leader_fail() {
    let (mut cluster, gateway) = start("--timeout 1s");
    let put = |key| wait_for("a put succeeds", WAIT_MAX, || gateway.put(key, ""));
    put("first");
    let mut patient = gateway.watch(json!({"key": "last"}));
    let mut impatient = gateway.with("Grpc-Metadata-Hasleader: true").open("watch");
    tests::wait::repeat("a write reaches the paused node", || {
        cluster.pause(0);
        let error = gateway.put("k", "late").unwrap_err();
        gateway.wait_for_metric("has_leader", 0);
        assert_eq!(gateway.call("/health", json!({})).unwrap()["health"], "false");
        cluster.resume(0);
        put("first");
        if error == "14 etcdserver: request timed out" {
            return Ok(());
        }
        assert_eq!(cluster.clerk().get("k").unwrap().record, None, "{error}");
        Err(error)
    });
    assert_eq!(impatient.next().unwrap_err(), "14 etcdserver: no leader");
    put("last");
    assert_eq!(patient.events()[0]["kv"]["key"], "last");
}

#[test]
fn a_cluster_at_its_data_limit_raises_the_nospace_alarm_until_keys_are_deleted() {
    let mut cluster = Cluster::prepare(1);
    cluster.run_args.extend(["--max-data-bytes", "16MiB"].map(String::from));
    cluster.start_all();
    let gateway = Server::gateway(&cluster, "");
    let clerk = cluster.clerk();
    let value = "v".repeat(200_000);
    (0..1000).find(|number| clerk.put(format!("k{number}"), &value).is_err()).unwrap();
    assert_eq!(
        gateway.put("k", &value).unwrap_err(),
        "8 etcdserver: mvcc: database space exceeded"
    );
    let alarm = || gateway.call("maintenance/alarm", json!({})).unwrap()["alarms"].take();
    tests::wait_until("there is an alarm", WAIT_MAX, || alarm()[0]["alarm"] == "NOSPACE");
    assert_eq!(gateway.call("/health", json!({})).unwrap()["reason"], "ALARM NOSPACE");
    gateway.call("kv/deleterange", json!({"key": "k", "range_end": "l"})).unwrap();
    tests::wait_until("there is none", WAIT_MAX, || alarm().is_null());
}

#[test]
fn sigterm_ends_streams_with_an_error_after_which_clients_resume() {
    let (_cluster, mut gateway) = start("");
    let mut stream = gateway.watch(json!({"key": "k"}));
    tests::process::signal(&gateway.process, Signal::SIGTERM);
    assert_eq!(stream.next().unwrap_err(), "14 etcdserver: server stopped");
    drop(stream);
    assert!(gateway.process.wait().unwrap().success());
}

#[test]
fn cancelling_a_duplicate_lock_call_does_not_release_the_acquired_lock() {
    let (cluster, one) = start("");
    let other = Server::gateway(&cluster, "");
    let [holder, waiter] = [1, 2].map(|id| {
        one.call("lease/grant", json!({"ID": id, "TTL": 1000})).unwrap();
        json!({"name": "ZQ==", "lease": id})
    });
    one.call("lock/lock", holder).unwrap();
    let [mut first, repeated] = [&one, &other].map(|gateway| {
        let call = gateway.begin("lock/lock", waiter.clone());
        gateway.wait_for_metric("watchers", 1);
        call
    });
    tests::process::signal(&other.process, Signal::SIGSTOP);
    one.call("lock/unlock", json!({"key": "e/1"})).unwrap();
    assert_eq!(first.next().unwrap()["key"], "e/2");
    drop(repeated);
    tests::process::signal(&other.process, Signal::SIGCONT);
    other.wait_for_metric("watchers", 0);
    other.put("after the withdrawal", "").unwrap();
    assert_eq!(one.call("kv/range", json!({"key": "e/2"})).unwrap()["count"], 1);
}

#[test]
fn a_gateway_exits_for_a_restart_when_another_cluster_has_replaced_its_own() {
    let (mut cluster, mut gateway) = start("");
    gateway.put("k", "v").unwrap();
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    cluster.init(0).expect_code(0);
    cluster.start_node(0);
    let exit = || gateway.process.try_wait().unwrap().ok_or("it runs".to_owned());
    assert_eq!(wait_for("it exits", WAIT_MAX, exit).code(), Some(75));
}

#[test]
fn a_serializable_read_never_goes_back_in_time() {
    let mut cluster = Cluster::start(3);
    let gateway = Server::gateway(&cluster, "--timeout 2s");
    cluster.kill(0);
    wait_for("a put succeeds", WAIT_MAX, || gateway.put("k", "new"));
    for node in 1..3 {
        cluster.kill(node);
    }
    cluster.start_node(0);
    let health = || gateway.call("/health?serializable=true", json!({})).unwrap()["health"].take();
    tests::wait_until("the node that lags answers", WAIT_MAX, || health() == "true");
    let read = gateway.call("kv/range", json!({"key": "k", "serializable": true}));
    assert_eq!(read.unwrap_err(), "14 etcdserver: no leader");
}
