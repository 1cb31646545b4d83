//! Tests of individual gRPC methods, of invalid requests and of the command line.

use std::io::Read as _;

use kvetcd::messages::{PutRequest, PutResponse};
use serde_json::json;
use tests::wait::WAIT_MAX;
use tests::{CommandOutput, wait_until};

use crate::client::{COMPRESSED, frame, revision};
use crate::server::{kvetcd, start};

#[test]
fn kvcli_and_clients_of_etcd_see_the_same_keys_and_leases() {
    let (cluster, gateway) = start("");
    let written = gateway.put("a", "from etcd").unwrap();
    assert_eq!(cluster.kvcli(["get", "a"]).expect_code(0).stdout, b"from etcd");
    let clerk = cluster.clerk();
    assert_eq!(clerk.history("a").unwrap()[0].position.0.cast_signed(), written);

    clerk.put_leased("b", "native", std::time::Duration::from_secs(1000)).unwrap();
    let id = &gateway.call("kv/range", json!({"key": "b"})).unwrap()["kvs"][0]["lease"];
    assert_eq!(gateway.call("lease/keepalive", json!({"ID": id})).unwrap()["TTL"], 1000);
    gateway.call("lease/revoke", json!({"ID": id})).unwrap();
    assert_eq!(clerk.get("b").unwrap().record, None);
}

#[test]
fn a_revision_between_changes_is_readable_and_one_after_the_last_change_is_rejected() {
    let (_cluster, gateway) = start("");
    let [_, last] = ["old", "new"].map(|value| {
        let written = gateway.put("k", value).unwrap();
        gateway.call("lease/grant", json!({"TTL": 1000})).unwrap();
        written
    });
    let at = |path, revision| gateway.call(path, json!({"key": "k", "revision": revision}));
    assert_eq!(at("kv/range", last - 1).unwrap()["kvs"][0]["value"], "old");
    for path in ["kv/range", "kv/compaction"] {
        assert!(at(path, last + 1).unwrap_err().ends_with("is a future revision"));
    }
}

#[test]
fn bad_requests_get_an_error_that_says_why_and_change_nothing() {
    let (_cluster, gateway) = start("");
    let before = gateway.put("k", "v").unwrap();
    let many = format!(r#"{{"success": [{}{{}}]}}"#, "{},".repeat(128));
    let wide = format!(r#"{{"other": [{}0]}}"#, "0,".repeat(33_000));
    let deep = r#"{"success": [{"request_txn": "#.repeat(1000);
    for (path, body, error) in [
        ("kv/put", "{", "3 kvetcd: bad JSON"),
        ("kv/put", "[]", "3 kvetcd: expected an object"),
        ("kv/put", r#"{"key": "?"}"#, "3 kvetcd: key: expected base64"),
        ("kv/put", r#"{"key": "aw==", "lease": 1e30}"#, "3 kvetcd: lease: expected a whole"),
        ("kv/put", r#"{"other": "\"}"}"#, "3 etcdserver: key is not provided"),
        ("kv/range", r#"{"key": "aw", "sortOrder": 7}"#, "3 etcdserver: invalid sort option"),
        ("kv/txn", r#"{"compare": [{"target": "X"}]}"#, "3 kvetcd: compare: target: expected one"),
        ("kv/txn", &many, "3 etcdserver: too many operations in txn request"),
        ("kv/put", &wide, "3 etcdserver: request is too large"),
        ("kv/txn", &deep, "3 kvetcd: bad JSON"),
        ("lease/grant", r#"{"TTL": "9000000001"}"#, "11 etcdserver: too large lease TTL"),
        ("lease/grant", r#"{"ID": -9223372036854775807}"#, "3 kvetcd: this lease ID is reserved"),
        ("watch", "}", "3 kvetcd: bad JSON"),
        ("auth/authenticate", "{}", "9 etcdserver: authentication is not enabled"),
        ("auth/authenticate", &" ".repeat(5000), "3 etcdserver: request is too large"),
        ("/v2/keys", "{}", "5 kvetcd: no such path"),
    ] {
        let found = gateway.open(path).send_text(body).send_text("").next().unwrap_err();
        assert!(found.starts_with(error), "{path}: {found}");
    }
    let too_large = "3 etcdserver: request is too large";
    assert_eq!(gateway.put(&"k".repeat(70_000), "").unwrap_err(), too_large);
    let put = json!({"key": "k", "value": "v".repeat(3 << 19)});
    assert_eq!(gateway.grpc::<PutRequest, PutResponse>("KV/Put", put).unwrap_err(), too_large);
    assert_eq!(gateway.raw_grpc("KV/Put", vec![0, 255, 0, 0, 0]).unwrap_err(), too_large);
    assert!(gateway.raw_grpc("KV/Put", vec![0, 0, 0, 0, 1, 255]).unwrap_err().starts_with("13 "));
    assert!(gateway.raw_grpc("KV/Put", vec![0, 0, 0, 0, 9, 1]).unwrap_err().ends_with("cut off"));
    for field in ["Origin: http://page", "Sec-Fetch-Site: cross-site"] {
        assert!(gateway.with(field).put("k", "w").unwrap_err().starts_with("7 "));
    }
    assert_eq!(revision(&gateway.call("kv/range", json!({"key": "k"})).unwrap()), before);
    gateway.wait_for_metric("buffer_bytes", 0);
}

#[test]
fn unimplemented_calls_name_what_replaces_them() {
    let (_cluster, gateway) = start("");
    for (method, advice) in [
        ("Auth/UserAdd", "kvcli user"),
        ("Cluster/MemberAdd", "kvcli member"),
        ("Maintenance/HashKV", "kvcli doctor"),
        ("Maintenance/MoveLeader", "kvcli transfer-leader"),
        ("KV/Other", "unknown method"),
    ] {
        let error = gateway.raw_grpc(method, Vec::new()).unwrap_err();
        assert!(error.starts_with("12 ") && error.contains(advice), "{error}");
    }
}

#[test]
fn unusable_settings_name_the_option_and_a_fix() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (args, code, words) in [
        ("--listen 0.0.0.0", 78, ["--tls", "--insecure"]),
        ("--listen 0.0.0.0 --insecure --lend-to-loopback", 78, ["--listen", "--lend-to NAME"]),
        ("--tls /missing.pem", 78, ["/missing.pem", "no such file"]),
        ("--lend-to app", 64, ["required", "--tls"]),
        ("--max-txn-ops 2049", 64, ["--max-txn-ops", "1 to 2048"]),
        ("--max-request-bytes 2MiB", 64, ["--max-request-bytes", "to 1638400"]),
        ("--etcd-version 3.6", 64, ["--etcd-version", "such as"]),
        ("--advertise db1:2379", 64, ["--advertise", "https://"]),
        (&format!("--listen {}", taken.local_addr().unwrap()), 75, ["--listen", "in use"]),
    ] {
        CommandOutput::run(kvetcd(args), b"").expect_code(code).expect_output(&words);
    }
}

#[test]
fn election_candidates_win_in_order_except_those_that_disconnect_or_lose_their_lease() {
    let (_cluster, gateway) = start("");
    let name = "ZQ==";
    let mut observer = gateway.begin("election/observe", json!({"name": name}));
    let mut observed = || observer.next().unwrap()["kv"]["value"].take();
    let [mut first, hangs_up, mut expires, mut last] = [1, 2, 3, 4].map(|id| {
        gateway.call("lease/grant", json!({"ID": id, "TTL": 1000})).unwrap();
        let campaign = json!({"name": name, "lease": id, "value": format!("v{id}")});
        let call = gateway.begin("election/campaign", campaign);
        let stands = || !gateway.get(&format!("e/{id}")).unwrap().is_null();
        wait_until("it stands", WAIT_MAX, stands);
        call
    });
    assert_eq!(observed(), "v1");
    drop(hangs_up);
    wait_until("it has withdrawn", WAIT_MAX, || gateway.get("e/2").unwrap().is_null());
    gateway.call("lease/revoke", json!({"ID": 3})).unwrap();
    let as_first = json!({"leader": first.next().unwrap()["leader"], "value": "again"});
    gateway.call("election/proclaim", as_first.clone()).unwrap();
    assert_eq!(observed(), "again");

    let resigned = revision(&gateway.call("election/resign", as_first.clone()).unwrap());
    assert_eq!(expires.next().unwrap_err(), "2 mutex: session is expired");
    assert!(resigned <= revision(&last.next().unwrap()));
    assert_eq!(gateway.call("election/proclaim", as_first).unwrap_err(), "2 election: not leader");
    assert_eq!(observed(), "v4");
}

#[test]
fn a_compressed_request_is_limited_by_its_plain_size() {
    let (_cluster, gateway) = start("");
    let send = |encoding: &str, plain: &[u8]| {
        let mut gzip = Vec::new();
        flate2::read::GzEncoder::new(plain, Default::default()).read_to_end(&mut gzip).unwrap();
        gateway
            .with(&format!("grpc-encoding: {encoding}"))
            .raw_grpc("KV/Put", frame(COMPRESSED, &gzip))
    };
    let put = b"\x0a\x01k\x12\x01v";
    assert!(send("zstd", put).unwrap_err().starts_with("12 "));
    // Repeated fields replace each other, so this one would be short once it is decoded.
    assert_eq!(
        send("gzip", &put.repeat(1 << 20)).unwrap_err(),
        "3 etcdserver: request is too large"
    );
    send("gzip", put).unwrap();
    assert_eq!(gateway.get("k").unwrap(), "v");
}

#[test]
fn options_set_the_transaction_limit_request_size_and_reported_version() {
    let (_cluster, gateway) =
        start("--max-txn-ops 200 --max-request-bytes 4096 --etcd-version 3.5.9");
    let put = |number| json!({"request_put": {"key": format!("k{number}")}});
    let txn =
        |count| gateway.call("kv/txn", json!({"success": Vec::from_iter((0..count).map(put))}));
    assert!(txn(200).is_ok() && txn(201).unwrap_err().contains("too many operations"));
    assert!(gateway.put("k", &"v".repeat(4096)).unwrap_err().ends_with("too large"));
    assert_eq!(gateway.call("maintenance/status", json!({})).unwrap()["version"], "3.5.9");
    let versions = json!({"etcdserver": "3.5.9", "etcdcluster": "3.5.0"});
    assert_eq!(gateway.call("/version", json!({})).unwrap(), versions);
}

/// Sends the frames of gRPC's C core, whose `:authority` is its list of addresses.
#[test]
fn a_call_is_served_although_its_authority_lists_several_addresses() {
    use std::io::{Read as _, Write as _};

    let (cluster, gateway) = start("");
    let mut fields = Vec::new();
    for text in [
        [":path", "/etcdserverpb.KV/Put"],
        [":authority", "127.0.0.1:2379%2C127.0.0.1:2479"],
        [":method", "POST"],
        [":scheme", "http"],
        ["content-type", "application/grpc"],
    ] {
        fields.push(0x40);
        for text in text {
            fields.push(text.len().try_into().unwrap());
            fields.extend(text.bytes());
        }
    }
    let put = b"\0\0\0\0\x06\x0a\x01k\x12\x01v";
    let mut socket = gateway.connect();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    // HEADERS with END_HEADERS, and DATA with END_STREAM.
    for (kind, flags, payload) in [(1, 4, &fields[..]), (0, 1, put)] {
        let head = [0, 0, payload.len().try_into().unwrap(), kind, flags, 0, 0, 0, 1];
        socket.write_all(&[&head, payload].concat()).unwrap();
    }
    // The first frame of the stream is the head of its response, or else its reset.
    let mut head = [0; 9];
    while head[8] != 1 {
        socket.read_exact(&mut head).unwrap();
        socket.read_exact(&mut vec![0; head[2].into()]).unwrap();
    }
    assert_eq!(head[3], 1);
    cluster.kvcli(["get", "k"]).expect_code(0);
}
