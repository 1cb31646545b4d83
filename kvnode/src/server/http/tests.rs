//! Tests of HTTP requests of every kind, valid or not, on real sockets.

mod applications; // retries, transactions, leases and locks
mod conformance; // what RFC 9110 and RFC 9112 require
mod prefixes; // counts, and watches that begin with the present keys

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use mio::Events;
use node::Outbox;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tempfile::TempDir;
use wire::Reply;

use crate::server::connection::{Connection, ConnectionState, ListenerKind};
use crate::server::limits::{
    CLIENT_REQUEST_MAX, GREETING_MAX, HTTP_ANSWER_MAX, HTTP_BODY_LEN_MAX, HTTP_HEAD_LEN_MAX,
    HTTP_HEADERS_MAX,
};
use crate::server::network::client_id;
use crate::server::{CLIENT_LISTENER, HTTP_LISTENER, Server, tests};

/// A node that leads its cluster of one.
struct Host {
    server: Server,
    events: Events,
    _dir: TempDir,
}

impl Host {
    fn start() -> Host {
        let dir = tempfile::tempdir().unwrap();
        let mut host = Host {
            server: *tests::server(dir.path()),
            events: Events::with_capacity(100),
            _dir: dir,
        };
        while !host.server.node.status().formed {
            host.turn();
        }
        host
    }

    fn turn(&mut self) {
        self.server.turn(&mut self.events).unwrap();
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.server.listeners[HTTP_LISTENER.0].address).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    }

    /// Like [`Host::say_exactly`], but adds `Host` to the requests of HTTP/1.1 if none has it, and
    /// leaves out the `Date` of the responses.
    fn say(&mut self, bytes: &[u8]) -> String {
        let mut text = str::from_utf8(bytes).unwrap().to_owned();
        if !text.contains("\r\nHost:") {
            text = text.replace(" HTTP/1.1\r\n", " HTTP/1.1\r\nHost: localhost\r\n");
        }
        without_date(&self.say_exactly(text.as_bytes()))
    }

    /// Sends `bytes` on a new connection, closes the sending side, and returns all responses.
    fn say_exactly(&mut self, bytes: &[u8]) -> String {
        let mut stream = self.connect();
        self.send(&mut stream, bytes);
        let _ = stream.shutdown(Shutdown::Write); // the node may have closed the connection
        self.read_to_end(stream)
    }

    fn send(&mut self, stream: &mut TcpStream, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match stream.write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
            self.turn();
        }
    }

    fn read_to_end(&mut self, mut stream: TcpStream) -> String {
        let mut answer = Vec::new();
        let mut buffer = [0; 4096];
        loop {
            match stream.read(&mut buffer) {
                Ok(0) => return String::from_utf8(answer).unwrap(),
                Ok(count) => answer.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.turn(),
                Err(error) => panic!("{error} after {:?}", String::from_utf8_lossy(&answer)),
            }
        }
    }
}

fn without_date(responses: &str) -> String {
    responses.split_inclusive('\n').filter(|line| !line.starts_with("Date: ")).collect()
}

const ALIVE: &str = "HTTP/1.1 200 OK\r\nCross-Origin-Resource-Policy: \
                     same-origin\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: \
                     DENY\r\nCache-Control: no-store\r\nContent-Type: text/plain; \
                     charset=utf-8\r\nContent-Length: 6\r\n\r\nalive\n";

#[test]
fn requests_on_one_connection_are_answered_in_their_order() {
    let mut host = Host::start();
    let asked = "GET /readyz HTTP/1.1\r\n\r\nGET /livez HTTP/1.1\r\n\r\nHEAD /livez?x \
                 HTTP/1.1\r\n\r\nGET /x HTTP/1.1\r\n\r\nGET /livez HTTP/1.1\r\n\r\n";
    let answer = host.say(asked.as_bytes());
    let statuses: Vec<&str> = answer
        .lines()
        .filter_map(|line| line.split_once("HTTP/1.1 "))
        .map(|(_, status)| status)
        .collect();
    assert_eq!(statuses, ["200 OK", "200 OK", "200 OK", "404 Not Found", "200 OK"], "{answer}");
    assert!(answer.contains("\r\n\r\nready\nHTTP/1.1 200") && answer.ends_with(ALIVE), "{answer}");
    assert_eq!(answer.matches("alive").count(), 2, "HEAD has no body: {answer}");
}

#[test]
fn http_1_0_and_connection_close_get_one_response_before_the_connection_closes() {
    let mut host = Host::start();
    for request in [
        "GET /livez HTTP/1.0\r\n\r\n",
        "GET /livez HTTP/1.1\r\nHost:\r\nconnection: te, Close\r\n\r\n",
    ] {
        let mut stream = host.connect();
        host.send(&mut stream, [request, request].concat().as_bytes());
        assert_eq!(
            without_date(&host.read_to_end(stream)),
            ALIVE.replace("\r\n\r\n", "\r\nConnection: close\r\n\r\n"),
            "one answer"
        );
    }
}

/// A request with `Connection: close` gets its complete response, even if that takes several pages.
#[test]
fn a_request_with_connection_close_gets_its_complete_response() {
    let mut host = Host::start();
    let answer = host.say(b"DELETE /kv/k HTTP/1.1\r\nIf-Match: \"1\"\r\nConnection: close\r\n\r\n");
    assert!(
        answer.starts_with("HTTP/1.1 412") && answer.contains("there is no such key"),
        "{answer}"
    );
    for key in ["a", "b"] {
        let value = "x".repeat(HTTP_BODY_LEN_MAX);
        let answer = host.say(
            format!("PUT /kv/{key} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{value}", value.len())
                .as_bytes(),
        );
        assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");
    }
    let answer = host.say(b"GET /kv/ HTTP/1.1\r\nConnection: close\r\n\r\n");
    assert!(
        answer.matches("\"key\":").count() == 2 && answer.ends_with("\r\n0\r\n\r\n"),
        "{}",
        answer.len()
    );
}

#[test]
fn an_oversized_or_malformed_http_request_gets_an_error_that_its_client_can_read() {
    let mut host = Host::start();
    let long = "x".repeat(HTTP_HEAD_LEN_MAX);
    let many = "a: b\r\n".repeat(HTTP_HEADERS_MAX + 1);
    let body = "x".repeat(HTTP_BODY_LEN_MAX + 1);
    for (request, status) in [
        (format!("GET /{long} HTTP/1.1\r\n\r\n"), "414 "),
        (format!("GET / HTTP/1.1\r\nField: {long}\r\n\r\n"), "431 "),
        (long, "431 "),
        (format!("GET / HTTP/1.1\r\n{many}\r\n"), "431 "),
        (format!("PUT /livez HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()), "413 "),
        (
            format!(
                "PUT /livez HTTP/1.1\r\nContent-Length: {}\r\n\r\n{}",
                body.len() - 1,
                &body[1..]
            ),
            "405 ",
        ),
        (format!("PUT / HTTP/1.1\r\nContent-Length: {}0\r\n\r\n", u64::MAX), "413 "),
        ("PUT / HTTP/1.1\r\nContent-Length: +1\r\n\r\n1".to_owned(), "400 "),
        ("PUT / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n12".to_owned(), "400 "),
        (
            "PUT /kv/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: \
             1\r\n\r\n1\r\na\r\n0\r\n\r\n"
                .to_owned(),
            "400 ",
        ),
        ("GET / HTTP/2.0\r\n\r\n".to_owned(), "400 "),
        ("\0\0\0\0 kvraft".to_owned(), "400 "),
    ] {
        let answer = host.say(request.as_bytes());
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{}: {answer}",
            &request[..request.len().min(50)]
        );
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    }
}

#[test]
fn expect_100_continue_is_answered_exactly_once() {
    let mut host = Host::start();
    let mut stream = host.connect();
    host.send(
        &mut stream,
        b"PUT /kv/k HTTP/1.1\r\nHost:\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n",
    );
    let mut buffer = [0; 100];
    let told = loop {
        match stream.read(&mut buffer) {
            Ok(count) => break &buffer[..count],
            Err(_) => host.turn(),
        }
    };
    assert_eq!(told, b"HTTP/1.1 100 Continue\r\n\r\n");
    for byte in [b"a", b"b", b"c"] {
        host.send(&mut stream, byte);
    }
    stream.shutdown(Shutdown::Write).unwrap();
    assert!(host.read_to_end(stream).starts_with("HTTP/1.1 204"));
}

#[test]
fn an_upload_without_memory_gets_status_429_and_its_connection_serves_the_next_request() {
    let mut host = Host::start();
    let _others = tests::use_up(&host.server, node::shares::Resource::Input, 1);
    let body = "v".repeat(100_000);
    let put = "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\n";
    let next = format!("{put}Content-Length: 1\r\nIf-None-Match: *\r\n\r\nv");
    let requests = [
        format!("{put}Content-Length: 100000\r\n\r\n{body}"),
        format!("{put}Transfer-Encoding: chunked\r\n\r\n186a0\r\n{body}\r\n0\r\n\r\n"),
        next,
        format!("{put}Content-Length: 100000\r\nExpect: 100-continue\r\n\r\n"),
    ];
    let answers = host.say(requests.concat().as_bytes());
    let statuses = Vec::from_iter(answers.split("HTTP/1.1 ").skip(1).map(|answer| &answer[..2]));
    assert_eq!(statuses, ["42", "42", "20", "42"], "{answers}");
}

#[test]
fn incomplete_and_unanswered_requests_time_out() {
    let mut host = Host::start();
    let silent = host.connect();
    while host.server.network.count(ListenerKind::Client) == 0 {
        host.turn();
    }
    host.server.close_timed_out(Instant::now() + GREETING_MAX);
    assert_eq!(host.read_to_end(silent), "");

    let mut half = host.connect();
    host.send(&mut half, b"PUT /kv/k HTTP/1.1\r\nHost:\r\nContent-Length: 2\r\n\r\na");
    let has_begun = |connection: &Connection| {
        matches!(
            &connection.state, ConnectionState::Client(client) if client.unfinished_since.is_some()
        )
    };
    while !host.server.network.iter().any(|(_, connection)| has_begun(connection)) {
        host.turn();
    }
    host.server.close_timed_out(Instant::now() + CLIENT_REQUEST_MAX - Duration::from_secs(5));
    host.turn();
    assert_eq!(half.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "it is still open");
    host.server.close_timed_out(Instant::now() + CLIENT_REQUEST_MAX);
    assert_eq!(host.read_to_end(half), "");

    let waiting = host.connect();
    while host.server.network.count(ListenerKind::Client) == 0 {
        host.turn();
    }
    // As if it had sent a request, which the node answers too late.
    let (key, _) = host.server.network.iter().next().unwrap();
    let ConnectionState::Client(client) = &mut host.server.network.get_mut(key).unwrap().state
    else {
        panic!("it is a client")
    };
    client.in_flight = 1;
    client.paused = true;
    host.server.time_out_requests(Instant::now() + HTTP_ANSWER_MAX);
    host.server.network.reply(client_id(key), 0, &Reply::ScanLost);
    let answer = host.read_to_end(waiting);
    assert!(
        answer.starts_with("HTTP/1.1 503") && answer.matches("HTTP/1.1").count() == 1,
        "{answer}"
    );
}

/// Each invalid request for a key gets the expected error status, and none creates the key.
#[test]
fn an_invalid_key_request_gets_an_error_status_and_writes_nothing() {
    let mut host = Host::start();
    for (request, status) in [
        ("PUT /kv/ HTTP/1.1\r\n", "405 "),
        ("POST /kv/k HTTP/1.1\r\n", "400 "),
        ("POST /kv/k?apend HTTP/1.1\r\n", "400 "),
        ("PUT /kv/k?append HTTP/1.1\r\n", "400 "),
        ("PATCH /kv/k HTTP/1.1\r\n", "405 "),
        ("GET /kv/?prefx=a HTTP/1.1\r\n", "400 "),
        ("GET /kv/?limit=x HTTP/1.1\r\n", "400 "),
        ("PUT /kv/k?ttl=5 HTTP/1.1\r\n", "400 "),
        ("PUT /kv/k?ttl=18446744073709551615s1000ms HTTP/1.1\r\n", "400 "),
        ("GET /kv/k?at=18446744073709551615s1000ms HTTP/1.1\r\n", "400 "),
        ("PUT /kv/k?ttl=1ms HTTP/1.1\r\n", "400 "),
        ("POST /kv/k?incr=1.5 HTTP/1.1\r\n", "400 "),
        ("GET /kvs HTTP/1.1\r\n", "404 "),
        ("PUT /kv/k HTTP/1.1\r\nIf-Match: *\r\n", "412 "),
        ("PUT /kv/k HTTP/1.1\r\nIf-Match:\r\n", "400 "),
        ("PUT /kv/k HTTP/1.1\r\nIf-None-Match:\r\n", "400 "),
        ("PUT /kv/k HTTP/1.1\r\nIf-None-Match: *, \"1\"\r\n", "400 "),
        ("PUT /kv/k HTTP/1.1\r\nIf-None-Match: \"1\r\n", "400 "),
        ("PUT /kv/k HTTP/1.1\r\nContent-Range: bytes 8-9/10\r\n", "400 "),
        ("POST /kv/k?append HTTP/1.1\r\nContent-Range: bytes 8-9/10\r\n", "400 "),
        ("PUT /kv/k HTTP/1.1\r\nOrigin: http://h\r\n", "403 "),
        ("GET /kv/k HTTP/1.1\r\nHost: example.org\r\n", "403 "),
        ("DELETE /kv/k HTTP/1.1\r\nIf-Match: \"1\"\r\n", "412 "),
        ("POST /kv/k?append HTTP/1.1\r\nIf-Match: \"1\"\r\n", "412 "),
        ("GET /kv/k HTTP/1.1\r\n", "404 "),
    ] {
        let answer = host.say(format!("{request}\r\n").as_bytes());
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {answer}");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{request}: {answer}");
    }
}

#[test]
fn cross_site_requests_and_unknown_hosts_are_forbidden() {
    let mut host = Host::start();
    host.server.http_hosts = vec!["*.example.org".to_owned()];
    let mut status = |path, field| {
        host.say(format!("GET {path} HTTP/1.1\r\n{field}\r\n\r\n").as_bytes())[9..12].to_owned()
    };
    for path in ["/kv/", "/metrics", "/members", "/history?key=k", "/leases", "/locks", "/whoami"] {
        for field in [
            "Origin: http://h",
            "Sec-Fetch-Site: cross-site",
            "Sec-Fetch-Site: same-site",
            "Host: example.org",
            "Host: 127.0.0.1.example.com",
        ] {
            assert_eq!(status(path, field), "403", "{path} {field}");
        }
        for field in [
            "Sec-Fetch-Site: none",
            "Sec-Fetch-Mode: cors",
            "Host: KV.example.org:80",
            "Host: [::1]:7317",
            "Host: LocalHost:7317",
        ] {
            assert_eq!(status(path, field), "200", "{path} {field}");
        }
    }
    assert_eq!(
        [status("/kv/k", "Referer: http://h/"), status("/kv/k", "Upgrade-Insecure-Requests: 1")],
        ["403"; 2]
    );
}

#[test]
fn the_query_parameters_ttl_incr_stale_and_limit_take_effect() {
    let mut host = Host::start();
    let mut ask = |line: &str| host.say(format!("{line} HTTP/1.0\r\n\r\n").as_bytes());
    assert!(
        ask("POST /kv/a?incr").ends_with("\r\n1\n")
            && ask("POST /kv/a?incr=-3").ends_with("\r\n-2\n")
    );
    assert!(
        ask("PUT /kv/b?ttl=1h").contains(" 204 ") && ask("GET /kv/b").contains("Kvraft-Ttl-Ms: 3")
    );
    assert!(ask("POST /kv/b?incr").contains(" 409 "));
    assert!(
        ask("GET /kv/a?stale").contains("Kvraft-Age-Ms: ")
            && !ask("GET /kv/a?stale=false").contains("Kvraft-Age-Ms: ")
    );
    for (query, key) in [("limit=1", "a"), ("after=a&stale", "b")] {
        let answer = ask(&format!("GET /kv/?{query}"));
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(body).unwrap()["key"],
            key,
            "one line, and no chunks for HTTP/1.0"
        );
    }
}

#[test]
fn an_http_request_to_the_client_port_gets_an_error_that_names_the_http_port() {
    let mut host = Host::start();
    let mut stream = TcpStream::connect(host.server.listeners[CLIENT_LISTENER.0].address).unwrap();
    stream.set_nonblocking(true).unwrap();
    host.send(&mut stream, b"GET /kv/k HTTP/1.1\r\n\r\n");
    let expected = format!(
        "not for HTTP: use port {}\n",
        host.server.listeners[HTTP_LISTENER.0].address.port()
    );
    assert!(host.read_to_end(stream).ends_with(&expected));
}

#[test]
fn every_metric_of_the_dashboard_and_the_alerts_exists() {
    let text = Host::start().say(b"GET /metrics HTTP/1.1\r\n\r\n");
    let names = |text: &'static str| {
        text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|word| word.starts_with("kvnode_"))
    };
    let used: BTreeSet<&str> = [
        include_str!("../../../../packaging/monitoring/dashboard.json"),
        include_str!("../../../../packaging/monitoring/alerts.yml"),
    ]
    .into_iter()
    .flat_map(names)
    .collect();
    assert!(used.len() > 20, "{used:?}");
    for name in used {
        // A metric without samples, such as the lag of followers that there are not, still has a
        // type.
        let is_known = [format!("\n{name} "), format!("\n{name}{{"), format!("\n# TYPE {name} ")]
            .iter()
            .any(|line| text.contains(line));
        assert!(is_known, "{name} is not in\n{text}");
    }
}

#[test]
fn the_documentation_explains_every_alert() {
    let alerts = include_str!("../../../../packaging/monitoring/alerts.yml")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let rows = include_str!("../../../../docs/operate/monitoring.md")
        .lines()
        .filter_map(|line| line.strip_prefix("| `Kv"));
    let explained: Vec<String> =
        rows.map(|row| format!("Kv{}", row.split('`').next().unwrap())).collect();
    assert_eq!(explained, alerts.collect::<Vec<_>>());
}

/// The node still responds after random fragments of requests, sent in pieces of any length.
#[test]
fn the_node_keeps_serving_after_random_http_input() {
    let host = RefCell::new(Host::start());
    let config = ProptestConfig { cases: 200, ..ProptestConfig::default() };
    let run =
        TestRunner::new(config).run(&(vec(part(), 0..20), 1..200_usize), |(parts, piece_len)| {
            let mut host = host.borrow_mut();
            let mut stream = host.connect();
            for piece in parts.concat().chunks(piece_len) {
                host.send(&mut stream, piece);
            }
            let _ = stream.shutdown(Shutdown::Write);
            host.read_to_end(stream);
            prop_assert_eq!(host.say(b"GET /livez HTTP/1.1\r\n\r\n"), ALIVE);
            Ok(())
        });
    run.unwrap();
}

fn part() -> impl Strategy<Value = Vec<u8>> {
    let words = [
        "/kv/",
        "/kv/%",
        "/kv/k?append",
        "/watch?since=1",
        "/txn",
        "/locks/a?ttl=1s",
        "/leases/1?since=9",
        "Idempotency-Key: k\r\n",
        "prefix=%fe+",
        "POST ",
        "DELETE ",
        "If-Match: \"1\"\r\n",
        "If-None-Match: *\r\n",
        "Last-Event-ID: 2\r\n",
        "GET ",
        "PUT ",
        "/livez",
        "/readyz",
        "/",
        "?",
        " HTTP/1.1",
        " HTTP/1.0",
        "\r\n",
        "\r\n\r\n",
        "\n",
        ":",
        "Host: [::1]:1\r\n",
        "http://h",
        "HEAD ",
        "Content-Length: 5\r\n",
        "Transfer-Encoding: chunked\r\n",
        "0\r\n",
        "Expect: 100-continue\r\n",
    ];
    prop_oneof![
        5 => proptest::sample::select(words.to_vec()).prop_map(|word| word.as_bytes().to_vec()),
        1 => vec(any::<u8>(), 0..30),
    ]
}

#[test]
fn reads_of_past_positions_and_of_key_history_span_several_pages() {
    let mut host = Host::start();
    let mut put = |key: &str, letter: &str| {
        let value = letter.repeat(300_000);
        let text = host.say(
            format!("PUT /kv/{key} HTTP/1.0\r\nContent-Length: 300000\r\n\r\n{value}").as_bytes(),
        );
        text.lines().find_map(|line| line.strip_prefix("Kvraft-Position: ")).unwrap().to_owned()
    };
    put("a", "w");
    put("b", "x");
    let then = put("c", "y");
    put("b", "z");
    let mut get = |target: &str| host.say(format!("GET {target} HTTP/1.0\r\n\r\n").as_bytes());
    assert!(get(&format!("/kv/b?at={then}")).ends_with("xxx"));
    for (target, expected) in [
        (format!("/kv/?at={then}"), "wxy"),
        (format!("/kv/?at={then}&limit=2"), "wx"),
        ("/kv/?from=b".into(), "zy"),
        ("/history?key=b".into(), "xz"),
        ("/history?prefix=".into(), "wxyz"),
        ("/history?prefix=c".into(), "y"),
        ("/history?prefix=&user=nobody".into(), ""),
    ] {
        let text = get(&format!("{target}&cut=1"));
        let values: String = text
            .split("\"value\":\"")
            .filter_map(|rest| Some(rest.split_once("\",\"length\":300000")?.0))
            .collect();
        assert_eq!(values, expected, "{text}");
    }
    for (target, expected) in [
        ("/kv/b?at=1d", " 404 "),
        ("/kv/?at=2020-01-31T14:30:00Z", " 200 "),
        ("/kv/b?at=999999", "has not reached"),
        ("/kv/b?at=soon", " 400 "),
        ("/kv/d?at=now", " 404 "),
        ("/history", " 400 "),
        ("/history?key=b&prefix=b", " 400 "),
        ("/history?prefix=b", "Kvraft-Oldest: 0"),
        ("/history?prefix=b&user=nobody", " 200 "),
        ("/history?prefix=b&user=", "a name has 1 to 64 bytes"),
        ("/history?prefix=b&user=%ff", "a name is UTF-8"),
        ("/leases?id=1", " 404 "),
    ] {
        assert!(get(target).contains(expected), "{target}");
    }
}
