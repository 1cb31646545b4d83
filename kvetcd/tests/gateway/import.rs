//! Tests of `kvetcd import`, from a real etcd.

use serde_json::{Value, json};
use test_support::host;
use tests::{Cluster, CommandOutput, unique};

use crate::access::{DENIED, USERS, log_in, run, token};
use crate::server::{Server, kvetcd};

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

/// Returns the key, value and lease of all keys, in the order of their creation.
fn listed(client: &crate::client::Client) -> Vec<[Value; 3]> {
    let all =
        json!({"key": " ", "range_end": "~", "sort_target": "CREATE", "sort_order": "ASCEND"});
    let records = client.call("kv/range", all).unwrap()["kvs"].take();
    let fields = |record: &Value| ["key", "value", "lease"].map(|name| record[name].clone());
    records.as_array().into_iter().flatten().map(fields).collect()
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
fn an_import_keeps_the_key_order_and_users_can_use_only_the_leases_of_keys_they_may_access() {
    if host::lacks("etcd", "an_import_keeps_the_key_order") {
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
    assert_eq!(app.call("lease/keepalive", json!({"ID": 3})).unwrap()["TTL"], 3600);
    for path in ["lease/revoke", "lease/timetolive"] {
        assert_eq!(app.call(path, json!({"ID": 4})).unwrap_err(), DENIED);
    }
}

#[test]
fn a_repeated_import_keeps_etcds_creation_order_and_needs_the_merge_flag_if_other_keys_exist() {
    if host::lacks("etcd", "a_repeated_import_keeps_etcds_creation_order") {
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
    assert_eq!(listed(&gateway)[1..], listed(&etcd));

    etcd.put("short", "").unwrap();
    etcd.put(&"long".repeat(20_000), "").unwrap();
    import("--merge").expect_code(1).expect_output(&["longlong", "Nothing was changed"]);
    assert_eq!(listed(&gateway).len(), 4);
}

#[test]
fn an_import_compacts_the_history_past_etcds_revision_and_a_repeat_writes_only_missing_keys() {
    if host::lacks("etcd", "an_import_compacts_the_history_past_etcds_revision") {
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
    let read_after_etcd = || gateway.call("kv/range", json!({"key": "own", "revision": 12}));
    read_after_etcd().unwrap();
    import();
    assert!(format!("{:?}", read_after_etcd()).contains("compacted"));
    run(&cluster, "kvcli delete a");
    import().expect_output(&["1 of 1 keys written"]);
}

#[test]
fn after_an_import_the_leader_of_an_election_can_campaign_again_and_resign() {
    if host::lacks("etcd", "after_an_import_the_leader_of_an_election") {
        return;
    }
    let cluster = restored();
    let etcd = Server::etcd(&cluster);
    queue_for_lock(&etcd);
    import(&cluster, &format!("http://{}", etcd.address), "").expect_code(0);

    let gateway = Server::gateway(&cluster, "");
    let name = "YXBwL2xvY2s="; // app/lock
    let won = gateway.call("election/campaign", json!({"name": name, "lease": 3})).unwrap();
    assert_eq!(listed(&gateway), listed(&etcd));
    gateway.call("election/resign", json!({"leader": won["leader"]})).unwrap();
    assert_eq!(listed(&gateway), listed(&etcd)[1..]);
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
