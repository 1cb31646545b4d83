//! Tests of `kvetcd import`, from a real etcd.

use serde_json::{Value, json};
use test_support::host;
use tests::{Cluster, CommandOutput, unique};

use crate::access::{DENIED, USERS, log_in, run, token};
use crate::client::revision;
use crate::server::{Server, all_keys, kvetcd};

/// Starts a one-node cluster that was restored from an empty backup. A restore raises its revision
/// above etcd's, which the import requires.
fn restored() -> Cluster {
    let mut cluster = Cluster::start(1);
    run(&cluster, "kvcli backup empty");
    cluster.kill(0);
    let address = &cluster.nodes[0].peer_addr;
    let restore = format!("kvnode restore --backup empty --data-dir n1 --new-cluster n1={address}");
    run(&cluster, &format!("rm -r n1; {restore}"));
    cluster.start_node(0);
    cluster
}

fn import(cluster: &Cluster, url: &str, args: &str) -> CommandOutput {
    let endpoints = cluster.endpoints();
    let mut command = kvetcd(&format!("import {url} --endpoints {endpoints} --timeout 2m {args}"));
    command.current_dir(cluster.path());
    CommandOutput::run(command, b"")
}

/// Returns the records of all keys, in the order of their creation.
fn listed(client: &crate::client::Client) -> Vec<Value> {
    let all =
        json!({"key": " ", "range_end": "~", "sort_target": "CREATE", "sort_order": "ASCEND"});
    let records = client.call("kv/range", all).unwrap()["kvs"].take();
    records.as_array().cloned().unwrap_or_default()
}

/// Puts the keys of three clients that queue for the lock `app/lock`. They have the leases 3, 2 and
/// 1, so the order of creation is the reverse of the order of the keys.
fn queue_for_lock(etcd: &Server) {
    for lease in [3, 2, 1] {
        etcd.call("lease/grant", json!({"ID": lease, "TTL": 3600})).unwrap();
        etcd.call("kv/put", json!({"key": format!("app/lock/{lease}"), "lease": lease})).unwrap();
    }
}

#[test]
fn an_import_keeps_all_revisions_and_users_can_use_only_the_leases_of_keys_they_may_access() {
    if host::lacks("etcd", "an_import_keeps_all_revisions") {
        return;
    }
    let cluster = restored();
    let etcd = Server::etcd(&cluster);
    queue_for_lock(&etcd);
    etcd.call("lease/grant", json!({"ID": 4, "TTL": 3600})).unwrap();
    etcd.call("kv/put", json!({"key": "secret", "value": "v", "lease": 4})).unwrap();
    // More than a page.
    for number in (0..1010).rev() {
        etcd.put(&format!("k{number}"), "v").unwrap();
    }
    run(&cluster, USERS);
    let url = format!("http://{}", etcd.address);
    import(&cluster, &url, "--token-file app.token").expect_code(1).expect_output(&["may not"]);
    import(&cluster, &url, "--token-file admin.token")
        .expect_code(0)
        .expect_stdout(&["1014 keys and 4 leases"]);

    let gateway = Server::gateway(&cluster, "");
    let [admin, app] =
        ["admin", "app"].map(|user| log_in(&gateway, user, &token(&cluster, user)).unwrap());
    assert_eq!(listed(&admin), listed(&etcd));
    let next = revision(&etcd.call("kv/range", json!({"key": "k"})).unwrap()) + 1;
    let mut resumed = app.watch(json!({"key": "app/new", "start_revision": next}));
    app.put("app/new", "v").unwrap();
    assert_eq!(resumed.events().len(), 1);
    assert_eq!(app.call("lease/keepalive", json!({"ID": 3})).unwrap()["TTL"], 3600);
    for path in ["lease/revoke", "lease/timetolive"] {
        assert_eq!(app.call(path, json!({"ID": 4})).unwrap_err(), DENIED);
    }
}

#[test]
fn a_repeated_import_keeps_etcds_revisions_and_needs_the_merge_flag_if_other_keys_exist() {
    if host::lacks("etcd", "a_repeated_import_keeps_etcds_revisions") {
        return;
    }
    let cluster = restored();
    let etcd = Server::etcd(&cluster);
    let gateway = Server::gateway(&cluster, "");
    queue_for_lock(&etcd);
    let import = |args| import(&cluster, &format!("http://{}", etcd.address), args);
    gateway.call("lease/grant", json!({"ID": 2, "TTL": 3600})).unwrap();
    import("--merge").expect_code(1).expect_output(&["etcdctl lease revoke 2"]);
    gateway.call("lease/revoke", json!({"ID": 2})).unwrap();
    import("").expect_code(0);
    assert!(!import("").expect_code(0).stderr.contains("keys written"));

    gateway.call("lease/revoke", json!({"ID": 3})).unwrap();
    import("").expect_code(0);
    assert_eq!(listed(&gateway), listed(&etcd));

    for key in ["other", "app/lock/3"] {
        gateway.put(key, "ours").unwrap();
        import("").expect_code(1).expect_output(&[key, "--merge"]);
        assert_eq!(gateway.get(key).unwrap(), "ours");
    }
    import("--merge").expect_code(0);
    assert_eq!(listed(&gateway)[..3], listed(&etcd));

    etcd.put("short", "").unwrap();
    etcd.put(&"long".repeat(20_000), "").unwrap();
    import("--merge").expect_code(1).expect_output(&["longlong", "Nothing was changed"]);
    assert_eq!(listed(&gateway).len(), 4);
}

#[test]
fn an_import_compacts_all_but_etcds_last_revision_and_a_repeat_writes_only_missing_keys() {
    if host::lacks("etcd", "an_import_compacts_all_but_etcds_last_revision") {
        return;
    }
    let cluster = Cluster::start(1);
    let etcd = Server::etcd(&cluster);
    let gateway = Server::gateway(&cluster, "");
    for key in ["a", "b"].repeat(5) {
        etcd.put(key, "v").unwrap();
        gateway.put("own", "1").unwrap();
        gateway.put("own", "2").unwrap();
    }
    let import = || import(&cluster, &format!("http://{}", etcd.address), "--merge").expect_code(0);
    let read = |key, revision| gateway.call("kv/range", json!({"key": key, "revision": revision}));
    read("own", 12).unwrap();
    import();
    assert_eq!(read("a", 11).unwrap()["count"], 1);
    for (key, revision) in [("a", 10), ("own", 11), ("a", 12)] {
        assert!(format!("{:?}", read(key, revision)).contains("compacted"), "{key} at {revision}");
    }
    run(&cluster, "kvcli delete a");
    import().expect_output(&["1 of 1 keys written"]);
}

#[test]
fn after_an_import_the_leader_of_an_election_can_proclaim_and_resign_as_before() {
    if host::lacks("etcd", "after_an_import_the_leader_of_an_election") {
        return;
    }
    let cluster = restored();
    let etcd = Server::etcd(&cluster);
    queue_for_lock(&etcd);
    let name = "YXBwL2xvY2s="; // app/lock
    let won = etcd.call("election/campaign", json!({"name": name, "lease": 3})).unwrap();
    import(&cluster, &format!("http://{}", etcd.address), "").expect_code(0);

    let gateway = Server::gateway(&cluster, "");
    assert_eq!(listed(&gateway), listed(&etcd));
    gateway.call("election/proclaim", json!({"leader": won["leader"], "value": "v"})).unwrap();
    gateway.call("election/resign", json!({"leader": won["leader"]})).unwrap();
    assert_eq!(listed(&gateway), listed(&etcd)[1..]);
}

#[test]
fn after_an_import_a_watch_from_after_etcds_last_revision_continues_and_an_earlier_one_does_not() {
    if host::lacks("etcd", "after_an_import_a_watch_from_after_etcds_last_revision") {
        return;
    }
    let cluster = restored();
    let etcd = Server::etcd(&cluster);
    for key in ["k1", "k2", "k1"] {
        etcd.put(key, "old").unwrap();
    }
    let last = 4;
    import(&cluster, &format!("http://{}", etcd.address), "").expect_code(0);

    let gateway = Server::gateway(&cluster, "");
    gateway.put("k1", "new").unwrap();
    let then = all_keys(json!({"revision": last}));
    let records = |client: &Server| client.call("kv/range", then.clone()).unwrap()["kvs"].take();
    assert_eq!(records(&gateway), records(&etcd));
    let first_response = |start: u64| {
        let mut watch = gateway.watch(all_keys(json!({"start_revision": start})));
        watch.next().unwrap()
    };
    for start in [last + 1, last + 100] {
        let events = first_response(start)["events"].take();
        assert_eq!(events, json!([{"kv": listed(&gateway)[0]}]));
    }
    assert!(first_response(last)["compact_revision"].is_number());
}

#[test]
fn an_import_renews_each_lease_after_its_other_writes() {
    if host::lacks("etcd", "an_import_renews_each_lease_after_its_other_writes") {
        return;
    }
    let mut cluster = restored();
    let etcd = Server::etcd(&cluster);
    queue_for_lock(&etcd);
    import(&cluster, &format!("http://{}", etcd.address), "").expect_code(0);
    cluster.kill(0);
    let renewals = "sed '1,/finish the import/d' | grep -c 'keep lease'";
    run(&cluster, &format!("test $(kvnode dump n1 | {renewals}) = 3"));
}

/// The cluster's revision is too low, so even an import with valid credentials is refused. Its
/// advice to run `kvnode restore` shows that it has logged in and read etcd's revision.
#[test]
fn an_import_logs_in_with_tls_or_a_password_and_refuses_a_cluster_with_lower_revisions() {
    if host::lacks("etcd", "an_import_logs_in_with_tls_or_a_password") {
        return;
    }
    let cluster = Cluster::start(1);
    let ip = unique::loopback().to_string();
    let certs = "kvnode certs init; kvnode certs client root; kvnode certs node etcd";
    run(&cluster, &format!("{certs} {ip}"));
    let plain = format!("http://{ip}:7379");
    let secure = format!("https://{ip}:7381");
    let args = format!(
        "--listen-client-urls={plain},{secure} --client-cert-auth --trusted-ca-file=certs/ca.crt \
         --cert-file=certs/node-etcd.crt --key-file=certs/node-etcd.key"
    );
    let etcd = Server::etcd_with(&cluster, &ip, &args);
    etcd.put("k", "v").unwrap();
    etcd.call("auth/user/add", json!({"name": "root", "password": "pass:word"})).unwrap();
    etcd.call("auth/user/grant", json!({"user": "root", "role": "root"})).unwrap();
    etcd.call("auth/enable", json!({})).unwrap();
    let certificate = "--source-ca certs/ca.crt --source-cert certs/client-root.crt --source-key \
                       certs/client-root.key";
    for (url, args, advice) in [
        (&plain, "", "--source-user"),
        (&plain, "--source-user root:wrong", "authentication failed"),
        (&secure, "", "--source-ca"),
        (&secure, "--source-ca certs/ca.crt", "--source-cert"),
        (&plain, "--source-user root:pass:word", "kvnode restore"),
        (&secure, certificate, "kvnode restore"),
    ] {
        import(&cluster, url, args).expect_code(1).expect_output(&[advice]);
    }
    cluster.kvcli(["get", "k"]).expect_code(1);
}

#[test]
fn an_import_reaches_an_etcd_with_a_self_signed_certificate_and_names_a_key_that_it_cannot_use() {
    let name = "an_import_reaches_an_etcd_with_a_self_signed_certificate";
    if host::lacks("etcd", name) || host::lacks("openssl", name) {
        return;
    }
    let cluster = restored();
    let ip = unique::loopback().to_string();
    let kinds =
        [("rsa", "rsa:2048"), ("p521", "ec -pkeyopt ec_paramgen_curve:P-521"), ("ed448", "ed448")];
    for (name, kind) in kinds {
        let files = format!("-nodes -keyout {name}.key -out {name}.crt -config /dev/null");
        let fields = format!("-addext subjectAltName=IP:{ip} -addext basicConstraints=CA:TRUE");
        run(&cluster, &format!("openssl req -x509 -newkey {kind} -subj /CN=etcd {files} {fields}"));
    }
    let url = format!("https://{ip}:7381");
    for (own, other) in [("rsa", "p521"), ("p521", "rsa")] {
        let files = format!("--cert-file={own}.crt --key-file={own}.key");
        let args = format!("--listen-client-urls=http://{ip}:7379,{url} {files}");
        let _etcd = Server::etcd_with(&cluster, &ip, &args);
        let trusting = |name| import(&cluster, &url, &format!("--source-ca {name}.crt"));
        trusting(own).expect_code(0);
        trusting(other).expect_code(1).expect_output(&["TLS has failed"]);
    }
    for args in ["ed448.crt", "rsa.crt --source-cert ed448.crt --source-key ed448.key"] {
        import(&cluster, &url, &format!("--source-ca {args}")).expect_output(&["Ed448", "P-256"]);
    }
}

#[test]
fn commands_that_are_given_a_snapshot_of_etcd_explain_how_to_import_it() {
    if host::lacks("etcd", "commands_that_are_given_a_snapshot_of_etcd_explain_how_to_import_it") {
        return;
    }
    let cluster = Cluster::start(1);
    drop(Server::etcd(&cluster));
    let restore = "kvnode restore --data-dir new --new-cluster n1=127.0.0.1:7217 --backup";
    for command in ["kvcli load", "kvcli backup verify", restore] {
        let advice = "snapshot of etcd.*kvetcd import";
        run(&cluster, &format!("{command} default.etcd/member/snap/db 2>&1 | grep '{advice}'"));
    }
    let snapshot = "default.etcd/member/snap/db";
    import(&cluster, snapshot, "").expect_code(64).expect_output(&["etcdutl snapshot restore"]);
}
