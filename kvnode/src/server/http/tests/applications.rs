//! Tests of what applications need over HTTP: safe retries, transactions, leases and locks.

use node::ClientId;
use raft::Index;
use serde_json::{Value, json};
use wire::limits::SESSIONS_MAX;
use wire::{HistoryOp, Op, Request, SessionId, UserOp, WriteId};

use super::Host;
use crate::server::http::routes::OPENAPI;
use crate::server::network::client_id;

const KEYED: &str = "Idempotency-Key: one\r\n";

#[derive(PartialEq, Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: String,
}

impl Answer {
    #[track_caller]
    pub(super) fn expect(self, status: u16) -> Answer {
        assert_eq!(self.status, status, "{self:?}");
        self
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

impl Host {
    /// Sends an HTTP request with an empty body, and returns the response. `line` is the method and
    /// the path, such as `GET /kv/k`.
    pub(super) fn ask(&mut self, line: &str) -> Answer {
        self.ask_with(line, "", "")
    }

    pub(super) fn ask_with(&mut self, line: &str, fields: &str, body: &str) -> Answer {
        let len = body.len();
        let request = format!("{line} HTTP/1.0\r\n{fields}Content-Length: {len}\r\n\r\n{body}");
        let text = self.say(request.as_bytes());
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let status = head[9..12].parse().unwrap();
        Answer { status, head: head.to_owned(), body: body.trim_end().to_owned() }
    }

    fn txn(&mut self, document: Value) -> Answer {
        self.ask_with("POST /txn", "", &document.to_string())
    }

    pub(super) fn applied(&self) -> Index {
        self.server.node.state().last_applied().index
    }

    /// Executes `op` `count` times, bypassing HTTP, each time in a new session. Returns once all
    /// are applied.
    pub(super) fn write_natively(&mut self, op: Op<'_>, count: u64) {
        let birth_index = self.applied();
        for number in birth_index.0..birth_index.0 + count {
            let session = SessionId(number.into());
            let write_id = WriteId { session, birth_index, seq: 1, first_unanswered: 1 };
            let mut command = Vec::new();
            wire::encode_write(&write_id, &op, &mut command);
            self.server.node.request(ClientId(0), 0, Request::Write { command: &command }, 0);
        }
        while self.applied().0 < birth_index.0 + count {
            self.turn();
        }
    }
}

#[test]
fn a_retry_of_any_write_with_its_idempotency_key_gets_the_first_response_and_changes_nothing() {
    let mut host = Host::start();
    let token = host.ask("POST /locks/held?ttl=1h").json()["token"].take();
    let lease = host.ask("POST /leases?ttl=1h").json()["lease"].take();
    let requests = [
        ("DELETE /kv/k", "", 404),
        ("PUT /kv/k", "1", 204),
        ("POST /kv/k?append", "0", 204),
        ("POST /kv/k?incr", "", 200),
        ("POST /txn", r#"{"writes":[{"op":"incr","key":"k"},{"op":"get","key":"k"}]}"#, 200),
        ("DELETE /kv/?prefix=k", "", 200),
        ("POST /leases?ttl=1h", "", 200),
        (&format!("POST /leases/{lease}"), "", 204),
        (&format!("DELETE /leases/{lease}"), "", 204),
        ("POST /locks/held?ttl=1h", "", 202),
        ("POST /locks/pool?ttl=1h&slots=1", "mine", 200),
        ("POST /locks/pool?ttl=1h&slots=2", "", 409),
        (&format!("DELETE /locks/held?token={token}"), "", 204),
    ];
    let keyed = |number: usize| format!("Idempotency-Key: {number}\r\n");
    let mut run = || {
        let numbered = requests.iter().enumerate();
        Vec::from_iter(numbered.map(|(number, (line, body, status))| {
            host.ask_with(line, &keyed(number), body).expect(*status)
        }))
    };
    assert_eq!(run(), run());
    assert_eq!(host.ask_with("POST /kv/k?incr", "Idempotency-Key: \"3\"\r\n", "").body, "11");

    let before = host.applied();
    for (number, (line, body, _)) in requests.iter().enumerate() {
        host.ask_with(line, &keyed((number + 1) % requests.len()), body).expect(422);
    }
    assert_eq!(host.applied(), before);
    assert_eq!(host.ask_with("POST /kv/k?incr", KEYED, "").body, "1");
}

#[test]
fn an_idempotency_key_with_another_value_path_parameter_or_condition_gets_422() {
    let mut host = Host::start();
    let first = host.ask_with("PUT /kv/k", KEYED, "v").expect(204);
    let conditional = format!("{KEYED}If-Match: \"1\"\r\n");
    for (line, fields, body) in [
        ("PUT /kv/k", KEYED, "w"),
        ("PUT /kv/k?since=1", KEYED, "w"),
        ("PUT /kv/l", KEYED, "v"),
        ("PUT /kv/k?ttl=1h", KEYED, "v"),
        ("PUT /kv/k", &conditional, "v"),
    ] {
        let answer = host.ask_with(line, fields, body).expect(422);
        assert!(answer.body.contains("another request"), "{answer:?}");
    }
    assert_eq!(host.ask_with("PUT /kv/k?since=1", KEYED, "v"), first);
}

#[test]
#[ignore = "full tier"]
fn a_retry_with_since_or_without_gets_status_504_and_does_not_run_once_its_session_is_evicted() {
    let mut host = Host::start();
    host.ask("PUT /kv/pooled").expect(204);
    let line = format!("POST /kv/k?incr&since={}", host.ask("GET /position").body);
    host.ask_with(&line, KEYED, "").expect(200);
    for _ in 0..SESSIONS_MAX / 1024 {
        host.write_natively(Op::delete(b"other"), 1024);
    }
    // The cluster cannot know whether it has forgotten the last of these keys.
    for (line, key) in
        [(&*line, KEYED), ("POST /kv/k?incr", KEYED), (&line, "Idempotency-Key: 2\r\n")]
    {
        assert!(host.ask_with(line, key, "").expect(504).head.contains("Kvraft-Retry: never"));
    }
    // The session of the pool was evicted too, and opens again.
    assert_eq!(host.ask("POST /kv/k?incr").body, "2");
}

#[test]
fn a_transaction_retried_after_a_compaction_reports_its_read_results_as_gone() {
    let mut host = Host::start();
    let body = r#"{"writes":[{"op":"get","key":"k"},{"op":"incr","key":"k"}]}"#;
    let first = host.ask_with("POST /txn", KEYED, body).json();
    assert_eq!(first["reads"], json!([[]]));
    host.ask("POST /kv/k?incr");
    let compact = HistoryOp::Compact { position: host.applied().0, keep_changes: false };
    host.write_natively(Op::History(compact), 1);
    let expected = json!({"committed": true, "position": first["position"], "reads_gone": true});
    assert_eq!(host.ask_with("POST /txn", KEYED, body).expect(200).json(), expected);
}

#[test]
fn writes_without_an_idempotency_key_share_a_session_and_all_take_effect() {
    let mut host = Host::start();
    for sum in 1..=10 {
        assert_eq!(host.ask("POST /kv/k?incr").body, sum.to_string());
    }
    assert_eq!(host.server.node.state().session_count(), 1);
}

#[test]
fn a_transaction_has_an_error_status_only_if_it_has_changed_nothing() {
    let mut host = Host::start();
    let checks = json!([{"key": "k", "absent": true}]);
    let writes = json!([{"op": "put", "key": "k", "value": "text"}]);
    let create = json!({"checks": checks, "writes": writes});
    assert_eq!(host.txn(create.clone()).expect(200).json()["committed"], true);
    assert_eq!(host.txn(create).expect(412).json()["failed_check"], 0);

    let count = json!({"op": "incr", "key": "n"});
    let impossible = json!({"writes": [count, {"op": "incr", "key": "k"}]});
    assert_eq!(host.txn(impossible).expect(409).json()["failed_write"], 1);

    let otherwise = json!([count, {"op": "scan", "prefix": ""}]);
    let result = host.txn(json!({"checks": checks, "else": otherwise})).expect(200).json();
    assert_eq!(result["committed"], false);
    assert_eq!([0, 1].map(|number| &result["reads"][0][number]["value"]), ["text", "1"]);
}

#[test]
fn revoking_a_lease_over_http_deletes_its_keys_and_releases_its_locks() {
    let mut host = Host::start();
    let granted = host.ask("POST /leases?ttl=1h").expect(200).json();
    let id = granted["lease_id"].as_str().unwrap();
    let put = format!("PUT /kv/k?lease={id}");
    let lock = format!("POST /locks/job?lease={id}");
    let renew = format!("POST /leases/{id}");
    let revoke = format!("DELETE /leases/{id}");
    host.ask(&put).expect(204);
    assert!(host.ask("GET /kv/k").head.contains(&format!("Kvraft-Lease: {id}\r")));
    assert_eq!(host.ask(&lock).expect(200).json()["lease_id"], id);
    for list in ["GET /kv/", "GET /kv/?at=now", "GET /leases", "GET /locks"] {
        assert_eq!(host.ask(list).json()["lease_id"], id, "{list}");
    }
    host.ask(&renew).expect(204);
    host.ask(&revoke).expect(204);
    for line in [&put, &lock, &renew, &revoke, "GET /kv/k"] {
        host.ask(line).expect(404);
    }
    assert_eq!(host.ask("GET /locks").body, "");
}

#[test]
fn a_waiting_http_client_gets_the_lock_when_it_is_released_and_the_old_token_is_fenced() {
    let mut host = Host::start();
    let first = host.ask("POST /locks/job?ttl=1h").expect(200).json()["token"].take();
    let second = host.ask("POST /locks/job?ttl=1h&shared").expect(202).json()["token"].take();
    let fenced = |token: &Value| json!({"checks": [{"key": "job", "locked_by": token}]});
    host.txn(fenced(&first)).expect(200);
    host.txn(fenced(&second)).expect(412);

    let mut waiting = host.connect();
    let request = format!("GET /locks/job?token={second}&wait=1h HTTP/1.0\r\n\r\n");
    host.send(&mut waiting, request.as_bytes());
    host.ask(&format!("GET /locks/job?token={second}")).expect(202);
    host.ask(&format!("DELETE /locks/job?token={first}")).expect(204);
    assert!(host.read_to_end(waiting).contains(r#"{"held":true,"#));

    host.txn(fenced(&first)).expect(412);
    host.ask(&format!("GET /locks/job?token={first}")).expect(404);
    host.ask("POST /locks/job?ttl=1h&shared").expect(200);
}

#[test]
fn a_semaphore_over_http_admits_as_many_holders_as_slots_and_refuses_another_number() {
    let mut host = Host::start();
    let [first, _, third] = [200, 200, 202].map(|status| {
        let mut claim = host.ask("POST /locks/pool?ttl=1h&slots=2").expect(status).json();
        assert_eq!(claim["slots"], 2);
        claim["token"].take()
    });
    let refused = host.ask("POST /locks/pool?ttl=1h&slots=3").expect(409).json();
    assert_eq!([&refused["error"], &refused["slots"]], [&json!("slots_differ"), &json!(2)]);
    for list in ["GET /locks", "GET /leases"] {
        assert_eq!(host.ask(list).body.lines().count(), 3, "{list}");
    }

    let fenced = |token: &Value| json!({"checks": [{"key": "pool", "locked_by": token}]});
    host.txn(fenced(&third)).expect(412);
    let mut waiting = host.connect();
    let request = format!("GET /locks/pool?token={third}&wait=1h HTTP/1.0\r\n\r\n");
    host.send(&mut waiting, request.as_bytes());
    host.ask(&format!("GET /locks/pool?token={third}")).expect(202);
    host.ask(&format!("DELETE /locks/pool?token={first}")).expect(204);
    assert!(host.read_to_end(waiting).contains(r#"{"held":true,"#));
    host.txn(fenced(&third)).expect(200);
    host.txn(fenced(&first)).expect(412);
    host.ask("POST /locks/pool?ttl=1h").expect(202);
}

#[test]
fn the_value_of_a_lock_is_in_every_document_of_its_claim_and_in_the_list_of_its_name() {
    let mut host = Host::start();
    for other in ["lead", "leader2"] {
        let claim = host.ask(&format!("POST /locks/{other}?ttl=1h")).expect(200).json();
        assert_eq!([claim.get("value"), claim.get("slots")], [None; 2]);
    }
    let claim = host.ask_with("POST /locks/leader?ttl=1h", "", "a:80").expect(200).json();
    let state = host.ask(&format!("GET /locks/leader?token={}", claim["token"])).json();
    let listed = host.ask("GET /locks?name=leader").json();
    assert_eq!([&claim["value"], &state["value"], &listed["value"]], ["a:80"; 3]);
    assert_eq!(host.ask("GET /locks?name=leade").expect(200).body, "");
}

#[test]
fn the_list_of_one_lock_has_all_its_claims_even_if_they_fill_several_pages() {
    let mut host = Host::start();
    let value = &[b'v'; wire::limits::LOCK_VALUE_LEN_MAX];
    let count = node::limits::PAGE_BYTES_MAX / value.len() + 1;
    let lease = wire::NewLease::Ttl { ttl_ms: 3_600_000 };
    // Unlike `write_natively`, HTTP waits until the new cluster has reached level 7.
    host.ask("POST /locks/c?ttl=1h&slots=1").expect(200);
    for name in [b"a", b"b"] {
        let claim = wire::NewClaim { name, shared: false, lease, slots: Some(7), value };
        host.write_natively(Op::Lock(claim.into()), count as u64);
    }
    let body = host.ask("GET /locks?name=a").expect(200).body;
    assert_eq!((body.lines().count(), body.matches(r#""held":true"#).count()), (count, 7));
}

#[test]
fn a_watch_of_one_key_reports_only_that_key_when_a_prefix_delete_removes_several() {
    let mut host = Host::start();
    for key in ["a", "ab", "b"] {
        host.ask(&format!("PUT /kv/{key}")).expect(204);
    }
    let since = host.applied().0;
    assert_eq!(host.ask("DELETE /kv/?prefix=a").json()["deleted"], 2);
    assert_eq!(host.ask("DELETE /kv/?all=true").json()["deleted"], 1);
    let mut watch = host.connect();
    host.send(&mut watch, format!("GET /watch?key=a&since={since} HTTP/1.0\r\n\r\n").as_bytes());
    while watch.peek(&mut [0]).is_err() {
        host.turn();
    }
    watch.shutdown(std::net::Shutdown::Write).unwrap();
    let events = host.read_to_end(watch);
    assert!(events.matches("data: ").count() == 1 && events.contains(r#""key":"a""#), "{events}");
}

#[test]
fn an_invalid_write_gets_an_error_that_says_what_is_wrong_and_is_not_executed() {
    let mut host = Host::start();
    let long_key = format!("Idempotency-Key: {}\r\n", "x".repeat(256));
    let many_checks = format!(r#"{{"checks":[{}{{}}]}}"#, "{},".repeat(5000));
    for (line, fields, body, status, words) in [
        ("PUT /kv/k?since=1", "", "", 400, "needs the header"),
        ("PUT /kv/k?since=", KEYED, "", 400, "GET /position"),
        ("PUT /kv/k?since=1800000000", KEYED, "", 400, "has only reached"),
        ("PUT /kv/k?since=18446744073709551615", KEYED, "", 400, "GET /position"),
        ("PUT /kv/k", "Idempotency-Key:\r\n", "", 400, "1 to 255"),
        ("PUT /kv/k", &long_key, "", 400, "1 to 255"),
        ("PUT /kv/k?ttl=1s&lease=1", "", "", 400, "either"),
        ("DELETE /kv/", "", "", 400, "?all"),
        ("DELETE /kv/?prefix=", "", "", 400, "?all"),
        ("DELETE /kv/?all=", "", "", 400, "?all"),
        ("DELETE /kv/?prefix=a&all=true", "", "", 400, "?all"),
        ("DELETE /kv/?prefix=a", "If-Match: \"1\"\r\n", "", 400, "POST /txn"),
        ("POST /leases", "", "", 400, "ttl: expected a number with a unit"),
        ("POST /leases?ttl=1ms", "", "", 400, "100ms"),
        ("POST /leases/0", "", "", 400, "positive"),
        ("POST /locks/a", "", "", 400, "?ttl="),
        ("POST /leases?ttl=1s", "", "shared", 400, "no body"),
        ("POST /locks/a?ttl=1s&slots=0", "", "", 400, "from 1"),
        ("POST /locks/a?ttl=1s&slots=4294967296", "", "", 400, "from 1"),
        ("POST /locks/a?ttl=1s&slots=2&shared", "", "", 400, "combined with shared"),
        ("POST /locks/a?ttl=1s", "", &"v".repeat(1025), 413, "at most 1024 bytes"),
        ("GET /locks?name=", "", "", 400, "name a lock"),
        ("DELETE /locks/a", "", "", 400, "token"),
        ("POST /txn", "", "{\n\"writes\": [1]}", 400, "line 2 column 12"),
        ("POST /txn", "", "{}", 400, "empty"),
        ("POST /txn", "", &many_checks, 413, "checks[1024]"),
    ] {
        let answer = host.ask_with(line, fields, body).expect(status);
        assert!(answer.body.contains(words), "{line}: {answer:?}");
    }
    assert_eq!(host.server.node.state().session_count(), 0);
}

/// The test puts the last byte of the body directly into the input buffer. So only the charge for
/// parsing or hashing, and none for reading, can use up the limits.
#[test]
fn parsing_or_hashing_a_long_body_counts_against_the_work_limits_of_the_turn_and_of_its_user() {
    let mut host = Host::start();
    let token = wire::AccessToken("secret".to_owned()).hash();
    for op in [
        UserOp::Add { name: "ann" },
        UserOp::SetToken { name: "ann", token },
        UserOp::Add { name: "root" },
        UserOp::SetToken { name: "root", token: wire::TokenHash([1; 32]) },
        UserOp::Grant { name: "root", role: wire::Role::Admin, prefix: b"" },
    ] {
        host.write_natively(Op::User(op), 1);
    }
    const LEN: usize = 1 << 20;
    for start in ["POST /txn HTTP/1.0\r\n", &format!("PUT /kv/k HTTP/1.0\r\n{KEYED}")] {
        let mut stream = host.connect();
        let head = format!("{start}Authorization: Bearer secret\r\nContent-Length: {LEN}\r\n\r\n");
        host.send(&mut stream, (head + &" ".repeat(LEN - 1)).as_bytes());
        let key = loop {
            host.turn();
            let network = &mut host.server.network;
            let keys = Vec::from_iter(network.iter().map(|(key, _)| key));
            let mut received = |key| Some(network.exchange(key)?.0.upload.as_ref()?.value.len());
            if let Some(key) = keys.into_iter().find(|key| received(*key) == Some(LEN - 1))
                && host.server.node.account(client_id(key)).may_work()
            {
                break key;
            }
        };
        let input = &mut host.server.network.get_mut(key).unwrap().stream.input;
        input.space()[0] = b' ';
        input.filled(1);
        host.server.request_bytes = 0;
        assert!(host.server.read_body(key).is_some());
        assert_eq!(host.server.request_bytes, LEN);
        assert!(!host.server.node.account(client_id(key)).may_work());
    }
}

#[test]
fn the_served_openapi_file_lists_exactly_the_methods_that_each_path_allows() {
    let mut host = Host::start();
    assert_eq!(host.ask("GET /openapi.yaml").body, OPENAPI.trim_end());
    let (paths, _) = OPENAPI.split_once("\ncomponents:").unwrap();
    let paths = Vec::from_iter(paths.split("\n  /").skip(1));
    assert!(paths.len() > 10);
    for section in paths {
        let (path, operations) = section.split_once(':').unwrap();
        let allowed = host.ask(&format!("PATCH /{path}")).expect(405).body.to_lowercase();
        for method in ["get", "put", "post", "delete"] {
            let is_described = operations.contains(&format!("\n    {method}:"));
            assert_eq!(is_described, allowed.contains(method), "{method} /{path}");
        }
    }
}

#[test]
fn a_transaction_over_http_may_be_in_any_saved_form() {
    let mut host = Host::start();
    let text = "{\"writes\": [\n{\"op\": \"put\", \"key\": \"k\", \"value\": \"v\"}]}\n";
    for (form, body) in test_support::saved::forms(text) {
        let head = format!("POST /txn HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
        let answer = host.say_exactly(&[head.as_bytes(), &body].concat());
        assert_eq!(&answer[9..12], "200", "{form}: {answer}");
    }
    let refused = host.txn(json!({"a\nb\x1b": 1})).expect(400);
    assert!(refused.body.contains(r"a\nb\x1b"), "{refused:?}");
}

#[test]
fn a_time_in_a_url_means_what_it_says_or_is_refused() {
    let mut host = Host::start();
    host.ask("PUT /kv/k?ttl=1H").expect(204);
    for at in ["2020-01-31t14:30:00z", "2020-01-31T14:30+02:00", "2020-01-31+14:30%2B0200", "1D"] {
        host.ask(&format!("GET /kv/k?at={at}")).expect(404);
    }
    for (line, why) in [
        ("PUT /kv/k?ttl=5M", "ttl: M could be minutes or months"),
        ("GET /kv/k?at=2020-01-31+14:30", "write 2020-01-31T14:30:00Z"),
    ] {
        let refused = host.ask(line).expect(400);
        assert!(refused.body.contains(why), "{refused:?}");
    }
}

#[test]
fn a_since_that_the_node_has_reported_for_a_write_is_not_checked_with_a_read() {
    let mut host = Host::start();
    let answer = host.ask("PUT /kv/k");
    let position = host.server.network.written_position.0;
    assert!(answer.head.contains(&format!("Kvraft-Position: {position}\r\n")), "{answer:?}");
    // As at a follower, which forwards a reply before it has applied the entry.
    host.server.network.written_position = Index(1_000);
    let statuses = [1_001, 1_000]
        .map(|since| host.ask_with(&format!("PUT /kv/k?since={since}"), KEYED, "v").status);
    assert_eq!(statuses, [400, 204]);
}
