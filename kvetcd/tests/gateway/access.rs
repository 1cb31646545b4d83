//! Tests of authentication, TLS and the quotas of users.

use std::io::Read as _;

use serde_json::json;
use test_support::host;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, programs};
use tonic::Code;

use crate::client::{Client, Streams, revision};
use crate::server::{Server, start};

pub(crate) const DENIED: &str = "7 etcdserver: permission denied";
const NO_USER: &str = "3 etcdserver: user name is empty";
const INVALID: &str = "16 etcdserver: invalid auth token";
const FAILED: &str = "3 etcdserver: authentication failed, invalid user ID or password";

/// A script that creates two users. `app` may write under `app/`, and `admin` may do everything.
pub(crate) const USERS: &str = "for user in app admin; do
        kvcli user add $user; kvcli user token $user $user.token
    done
    kvcli user grant app write app/; kvcli user grant admin admin --all";

/// Runs commands in the directory of the cluster.
pub(crate) fn run(cluster: &Cluster, script: &str) {
    let programs = programs::kvcli().with_file_name("");
    let mut shell = programs::command("sh");
    shell
        .args(["-ec", &format!("PATH=$0:$PATH; {script}")])
        .arg(programs)
        .current_dir(cluster.path());
    shell
        .env("KVCLI_ENDPOINTS", cluster.endpoints())
        .env("KVCLI_TIMEOUT", tests::cli::LONG_TIMEOUT);
    CommandOutput::run(shell, b"").expect_code(0);
}

pub(crate) fn log_in(client: &Client, name: &str, password: &str) -> Result<Client, String> {
    let response = client.call("auth/authenticate", json!({"name": name, "password": password}))?;
    Ok(client.with(&format!("Authorization: {}", response["token"].as_str().unwrap())))
}

pub(crate) fn token(cluster: &Cluster, user: &str) -> String {
    clerk::read_token(&cluster.path().join(format!("{user}.token"))).unwrap().0
}

#[test]
fn the_history_names_the_user_who_has_logged_in_at_the_gateway() {
    let (cluster, gateway) = start("");
    run(&cluster, USERS);
    let app = log_in(&gateway, "app", &token(&cluster, "app")).unwrap();
    app.call("kv/put", json!({"key": "app/k"})).unwrap();
    run(&cluster, "kvcli --token-file admin.token history app/k --user app");
}

#[test]
fn roles_apply_at_every_gateway_and_a_removed_user_loses_access() {
    let (cluster, gateway) = start("");
    run(&cluster, USERS);
    let [admin, app] =
        ["admin", "app"].map(|user| log_in(&gateway, user, &token(&cluster, user)).unwrap());
    assert_eq!(gateway.get("app/k").unwrap_err(), NO_USER);
    assert_eq!(log_in(&gateway, "app", "guessed").err().unwrap(), FAILED);
    assert_eq!(log_in(&gateway, "admin", &token(&cluster, "app")).err().unwrap(), FAILED);
    assert_eq!(gateway.with("Token: guessed").get("k").unwrap_err(), INVALID);

    let _of_all_keys = admin.watch(json!({"key": "secret"}));
    let lease = admin.call("lease/grant", json!({"TTL": 1000})).unwrap();
    for (path, request) in [
        ("kv/range", json!({"key": "app/", "range_end": "\0"})),
        ("kv/put", json!({"key": "secret"})),
        ("kv/txn", json!({"compare": [{"key": "secret"}]})),
        ("kv/compaction", json!({"revision": 1})),
        ("lease/revoke", lease),
        ("maintenance/snapshot", json!({})),
        ("lock/lock", json!({"name": "ZQ=="})),
    ] {
        assert_eq!(app.call(path, request).unwrap_err(), DENIED, "{path}");
    }
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let refusal = app.call("watch", json!({"create_request": {"key": "secret"}})).unwrap();
    assert_eq!(refusal["cancel_reason"], reason);

    let other = Server::gateway(&cluster, "");
    let mut stream = app.watch(json!({"key": "app/k"}));
    other.with(app.fields.trim()).put("app/k", "v").unwrap();
    assert_eq!(stream.events().len(), 1);
    let mut empty = app.watch(json!({"key": "app/other"}));
    empty.send(json!({"cancel_request": {}})).next().unwrap();
    run(&cluster, "kvcli --token-file admin.token user remove app");
    admin.put("app/k", "later").unwrap();
    match stream.next() {
        Ok(response) => assert_eq!(response["canceled"], true),
        Err(error) => assert_eq!(error, INVALID),
    }
    assert_eq!(empty.next().unwrap_err(), INVALID);
    assert_eq!(app.get("app/k").unwrap_err(), INVALID);
    assert_eq!(log_in(&gateway, "app", &token(&cluster, "app")).err().unwrap(), FAILED);
}

#[test]
fn a_new_role_is_enforced_without_an_admin_and_works_from_the_current_revision() {
    let (cluster, gateway) = start("");
    let hidden = gateway.put("app/k", "secret").unwrap();
    run(
        &cluster,
        "kvcli delete app/k; kvcli user add app; kvcli user token app app.token
        kvcli user grant app read app/",
    );
    let app = log_in(&gateway, "app", &token(&cluster, "app")).unwrap();
    assert_eq!(app.put("app/k", "").unwrap_err(), DENIED);
    let list = |revision| app.call("kv/range", json!({"key": "app/k", "revision": revision}));
    assert!(list(hidden).unwrap_err().contains("compacted"));
    let current = revision(&list(0).unwrap());
    assert!(list(current).is_ok());
    let mut stream = app.watch(json!({"key": "app/k", "start_revision": current, "prev_kv": true}));
    let events = stream.events();
    assert!(events[0]["type"] == "DELETE" && events[0]["prev_kv"].is_null(), "{events:?}");
}

#[test]
fn a_watch_whose_token_was_ignored_ends_when_the_first_role_is_granted() {
    let (cluster, gateway) = start("");
    run(&cluster, "kvcli user add app; kvcli user token app app.token");
    let app = log_in(&gateway, "app", &token(&cluster, "app")).unwrap();
    let mut stream = app.watch(json!({"key": "secret"}));
    run(&cluster, "kvcli user grant app read app/");
    assert_eq!(stream.next().unwrap_err(), INVALID);
    assert_eq!(app.get("secret").unwrap_err(), DENIED);
}

#[test]
fn the_credentials_of_a_proxy_are_ignored_and_give_no_rights() {
    let (cluster, gateway) = start("");
    let [basic, bearer] =
        ["Basic YTpi", "Bearer x"].map(|how| gateway.with(&format!("Authorization: {how}")));
    assert!(basic.put("k", "").is_ok() && bearer.put("k", "").is_ok());
    run(&cluster, USERS);
    assert_eq!([basic, bearer].map(|client| client.get("k").unwrap_err()), [NO_USER, INVALID]);
    assert_eq!(gateway.metric("tokens"), 0);
}

#[test]
fn a_revoked_certificate_ends_its_connections_and_opens_no_new_one() {
    if host::lacks("openssl", "a_revoked_certificate_ends_its_connections_and_opens_no_new_one") {
        return;
    }
    let cluster = Cluster::start(1);
    run(
        &cluster,
        "kvnode certs init; kvnode certs server gw localhost
        kvnode certs client stolen; kvnode certs client kept",
    );
    let gateway = Server::gateway(&cluster, "--tls certs/server-gw.pem");
    let [stolen, kept] = ["stolen", "kept"].map(|name| {
        let own = &*cluster.path().join(format!("certs/client-{name}.pem"));
        Client { tls: Some(tls::Client::load(own, Some((own, own))).unwrap()), ..gateway.clone() }
    });
    let mut streams = [&stolen, &kept].map(|client| client.watch(json!({"key": "k"})));
    run(
        &cluster,
        "cd certs; touch index; echo 01 > number
        printf '%s\n' [ca] default_ca=own [own] database=index crlnumber=number \
            default_md=sha256 certificate=ca.crt private_key=ca.key > ca.conf
        openssl ca -config ca.conf -revoke client-stolen.crt
        openssl ca -config ca.conf -gencrl -crldays 9 >> server-gw.pem",
    );
    kept.wait_for_metric("watchers", 1);
    kept.put("k", "").unwrap();
    assert_eq!(streams.each_mut().map(|stream| stream.next().is_ok()), [false, true]);
    assert_eq!(stolen.get("k").unwrap_err(), "ended");
}

#[test]
fn the_gateway_warns_before_its_certificates_expire() {
    if host::lacks("openssl", "the_gateway_warns_before_its_certificates_expire") {
        return;
    }
    let cluster = Cluster::prepare(1);
    run(
        &cluster,
        "kvnode certs init; kvnode certs server gw localhost; kvnode certs client gw; cd certs
        for file in server-gw client-gw; do
            openssl req -new -key $file.key -subj /CN=gw -addext subjectAltName=DNS:localhost |
                openssl x509 -req -copy_extensions copy -CA ca.crt -CAkey ca.key -days 9 |
                cat - $file.key ca.crt > $file.pem
        done",
    );
    let args = "--tls certs/server-gw.pem --cluster-tls certs/client-gw.pem";
    let gateway = Server::gateway(&cluster, args);
    let host = gateway.address.split(':').next().unwrap();
    tests::wait::wait_until("both are logged", tests::wait::WAIT_MAX, || {
        let log = std::fs::read_to_string(cluster.path().join(format!("{host}.log"))).unwrap();
        ["server", "client"]
            .iter()
            .all(|kind| log.contains(&format!("{kind}-gw.pem: the certificate expires in")))
    });
}

#[test]
fn the_gateway_logs_a_notice_if_the_host_name_that_it_listens_on_resolves_to_loopback() {
    if host::lacks("userns", "the_gateway_logs_a_notice_if_the_host_name") {
        return;
    }
    let script = "ip link set lo up; echo 127.0.1.1 db1 > hosts; mount --bind hosts /etc/hosts
        $0 --listen db1 2> log &
        timeout 60 sh -c 'until grep -q serving log; do sleep 0.02; done'; cat log";
    let dir = tests::unique::directory();
    let mut command = launcher::command("unshare");
    command.args(["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child"]);
    command.args(["sh", "-ec", script, env!("CARGO_BIN_EXE_kvetcd")]).current_dir(dir.path());
    tests::CommandOutput::run(command, b"").expect_stdout(&["db1 is 127.0.1.1 on this machine"]);
}

#[test]
fn a_handshake_that_never_begins_times_out() {
    let cluster = Cluster::prepare(1);
    run(&cluster, "kvnode certs init; kvnode certs server gw localhost");
    let gateway = Server::gateway(&cluster, "--tls certs/server-gw.pem");
    assert_eq!(gateway.connect().read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_gateway_lends_its_rights_to_anonymous_clients_only_if_configured_to() {
    let cluster = Cluster::start(1);
    run(&cluster, USERS);
    let gateway = Server::gateway(&cluster, "--token-file admin.token");
    assert_eq!(gateway.put("k", "").unwrap_err(), NO_USER);
    let lender = Server::gateway(&cluster, "--token-file admin.token --lend-to-loopback");
    lender.put("k", "").unwrap();
    assert_eq!(
        log_in(&lender, "app", &token(&cluster, "app")).unwrap().get("k").unwrap_err(),
        DENIED
    );
}

#[test]
fn with_tls_a_caller_needs_a_token_or_a_certificate_listed_in_lend_to() {
    let mut cluster = Cluster::prepare(1);
    let script = "kvnode certs init --cluster n1=$KVCLI_ENDPOINTS
        kvnode certs server gw localhost; kvnode certs client named; kvnode certs client other
        export KVNODE_CERTS_DIR=foreign
        kvnode certs init; kvnode certs client named; kvnode certs server gw localhost";
    run(&cluster, script);
    let dir = cluster.path().to_owned();
    cluster.run_args.push(format!("--tls={}/certs/node-n1.pem", dir.display()));
    cluster.start_all();
    let args = "--tls certs/server-gw.pem --cluster-tls certs/client-admin.pem --lend-to named";
    let gateway = Server::gateway(&cluster, args);
    let client = |ca: &str, own: Option<&str>| {
        let own = own.map(|own| dir.join(own));
        let tls =
            tls::Client::load(&dir.join(ca).join("ca.crt"), own.as_deref().zip(own.as_deref()));
        Client { tls: Some(tls.unwrap()), ..gateway.clone() }
    };
    let outsider = client("certs", None);
    client("certs", Some("certs/client-named.pem")).put("k", "").unwrap();
    assert_eq!(client("certs", Some("certs/client-other.pem")).get("k").unwrap_err(), NO_USER);
    assert_eq!(client("certs", Some("foreign/client-named.pem")).get("k").unwrap_err(), "ended");
    assert_eq!(outsider.get("k").unwrap_err(), NO_USER);
    // Without users the nodes would take any token, beside the gateway's certificate.
    assert_eq!(outsider.with("Token: any").get("k").unwrap_err(), NO_USER);
    assert_eq!(outsider.call("/health", json!({})).unwrap()["health"], "true");

    run(&cluster, &format!("export KVCLI_TLS=certs/client-admin.pem; {USERS}"));
    let app = log_in(&outsider, "app", &token(&cluster, "app")).unwrap();
    app.put("app/k", "").unwrap();
    assert_eq!(app.get("k").unwrap_err(), DENIED);

    run(&cluster, "mv foreign/server-gw.pem certs/");
    let renewed = client("foreign", Some("foreign/client-named.pem"));
    tests::wait_for("the new file is used", WAIT_MAX, || renewed.get("k"));
}

#[test]
fn a_user_that_exhausts_its_memory_quota_does_not_block_the_writes_of_another_user() {
    let (cluster, gateway) = start("--max-buffer-bytes 16MiB");
    run(&cluster, USERS);
    let log_in = |user| log_in(&gateway, user, &token(&cluster, user)).unwrap();
    let mut stream = log_in("app").watch(json!({"key": "app/"}));
    let create = |more: usize| json!({"create_request": {"key": "app/".repeat(15_000 + more)}});
    let mut responses = (0..80).map(|more| stream.send(create(more)).next());
    assert!(responses.any(|response| format!("{response:?}").contains("too many requests")));
    log_in("admin").put("k", &"v".repeat(500_000)).unwrap();
}

#[test]
fn the_client_timeout_closes_a_silent_connection_and_fails_an_incomplete_request() {
    let (_cluster, gateway) = start("--client-timeout 1s");
    let mut silent = gateway.connect();
    tests::wait::repeat("the head arrives in time", || {
        let error = gateway.open("kv/put").send_text("{").next().unwrap_err();
        if error.ends_with("request timed out") { Ok(()) } else { Err(error) }
    });
    assert_eq!(silent.read(&mut [0]).unwrap(), 0);
}

#[tokio::test]
async fn a_wrong_token_limits_the_concurrent_token_checks_of_its_connection() {
    let (mut cluster, gateway) = start("");
    run(&cluster, USERS);
    let streams = Streams::open(&gateway).await;
    assert_eq!(streams.first_of(1, "KV/Range", Some("wrong")).await, Code::Unauthenticated);
    cluster.pause(0);
    assert_eq!(streams.first_of(6, "KV/Range", Some("wrong")).await, Code::ResourceExhausted);
}
