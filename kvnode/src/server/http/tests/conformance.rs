//! Tests of the forms that RFC 9110 and RFC 9112 require of a server, and of the framing of lists.

use node::shares::Resource;

use super::Host;
use crate::server::limits::HTTP_1_0_LIST_LEN_MAX;
use crate::server::tests::use_up;

#[test]
fn the_target_and_host_of_a_request_are_accepted_or_refused_as_the_rfcs_require() {
    let mut host = Host::start();
    host.ask("PUT /kv/a://b").expect(204);
    for (request, status) in [
        ("GET http://localhost:1/kv/a://b HTTP/1.1\r\nHost: example.org", 200),
        ("GET HTTP://[::1]?x HTTP/1.1\r\nHost: [::1]", 200),
        ("GET http://example.org/kv/a://b HTTP/1.1\r\nHost: localhost", 403),
        ("GET https://localhost/livez HTTP/1.1\r\nHost: localhost", 421),
        ("GET http:///livez HTTP/1.1\r\nHost: localhost", 400),
        ("GET http://ann@localhost/livez HTTP/1.1\r\nHost: localhost", 400),
        ("GET /livez HTTP/1.1", 400),
        ("GET /livez HTTP/1.0", 200),
        ("GET /livez HTTP/1.0\r\nHost: localhost\r\nHost: localhost", 400),
        ("GET /livez HTTP/1.1\r\nHost: a b", 400),
        ("GET /livez HTTP/1.1\r\nHost: localhost:x", 400),
        ("GET /livez HTTP/1.1\r\nHost: [example.org]", 400),
        ("GET /livez HTTP/1.1\r\nHost : localhost", 400),
        ("GET /livez HTTP/1.1\r\nHost: localhost\r\nFolded: a\r\n b", 400),
        ("\r\nGET /livez HTTP/1.1\r\nHost: localhost", 200),
        ("PUT /kv/k HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0", 400),
        ("PUT /kv/k HTTP/1.0\r\nExpect: 100-continue", 204),
    ] {
        let answer = host.say_exactly(format!("{request}\r\n\r\n").as_bytes());
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {answer}");
        let date = answer.lines().find_map(|line| line.strip_prefix("Date: "));
        assert!(date.is_some_and(|date| httpdate::parse_http_date(date).is_ok()), "{answer}");
    }
}

#[test]
fn preconditions_decide_reads_and_writes_of_a_key_alike() {
    let mut host = Host::start();
    // V stands for the present version.
    for (fields, read, write) in [
        ("If-Match: *", 200, 204),
        ("If-Match: V", 200, 204),
        ("If-Match: \"999\", , \"x\",\"V\"", 200, 204),
        ("If-Match: \"999\"\r\nIf-Match: \"V\"", 200, 204),
        ("If-Match: \"998\", \"999\"", 412, 412),
        ("If-Match: W/\"V\"", 412, 412),
        ("If-Match: \"0V\", \"a,V,b\"", 412, 412),
        ("If-None-Match: *", 304, 412),
        ("If-None-Match: \"999\", W/\"V\"", 304, 412),
        ("If-None-Match: \"999\"\r\nIf-None-Match: \"V\"", 304, 412),
        ("If-None-Match: \"999\"", 200, 204),
        ("If-Match: *\r\nIf-None-Match: \"999\"", 200, 204),
        ("If-Match: \"V\"\r\nIf-None-Match: *", 304, 412),
        ("If-Match: \"V\", \"999\"\r\nIf-None-Match: \"V\"", 304, 412),
        ("If-Match: \"999\"\r\nIf-None-Match: \"V\"", 412, 412),
    ] {
        for (line, status) in [("GET /kv/k", read), ("PUT /kv/k", write)] {
            let head = host.ask("PUT /kv/k").head;
            let version = head.split('"').nth(1).unwrap();
            let answer = host.ask_with(line, &(fields.replace('V', version) + "\r\n"), "");
            assert_eq!(answer.status, status, "{line} with {fields}");
            assert!(answer.head.contains("ETag"), "{answer:?}");
        }
    }
}

#[test]
fn preconditions_apply_to_missing_keys_counters_and_lists() {
    let mut host = Host::start();
    for (line, fields, status) in [
        ("GET /kv/k", "If-Match: *", 404),
        ("PUT /kv/k", "If-Match: \"0\", \"1\", \"2\"", 412),
        ("PUT /kv/k", "If-Match: *\r\nIf-None-Match: \"9\"", 412),
        ("POST /kv/k?incr", "If-Match: *", 412),
        ("POST /kv/k?incr", "If-None-Match: \"9\"", 200),
        ("DELETE /kv/k", "If-Match: \"1\", \"2\"", 204),
        ("GET /kv/", "If-Match: \"1\"", 412),
        ("GET /kv/", "If-Match: *", 200),
        ("GET /position", "If-None-Match: *", 304),
    ] {
        assert_eq!(host.ask_with(line, &format!("{fields}\r\n"), "").status, status, "{fields}");
    }
}

/// Returns a node with `count` keys, whose list takes a page for each.
fn host_with_pages(count: usize) -> Host {
    let mut host = Host::start();
    for key in 0..count {
        host.ask_with(&format!("PUT /kv/{key}"), "", &"v".repeat(PAGE_LEN)).expect(204);
    }
    host
}

const PAGE_LEN: usize = node::limits::PAGE_BYTES_MAX;

#[test]
fn head_gets_no_body_wherever_get_is_allowed() {
    let mut host = host_with_pages(2);
    for path in ["/kv/", "/kv/?limit=1", "/watch", "/position", "/leases", "/history?key=0"] {
        let answer = host.say(format!("HEAD {path} HTTP/1.1\r\n\r\n").as_bytes());
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 ") && body.is_empty(), "{path}: {head}");
    }
    assert!(host.say_exactly(b"HEAD / HTTP/1.1\r\n\r\n").ends_with("\r\n\r\n"));
}

#[test]
fn a_list_over_http_1_0_comes_with_its_length_or_is_refused() {
    let count = HTTP_1_0_LIST_LEN_MAX / PAGE_LEN + 2;
    let mut host = host_with_pages(count);
    let answer = host.ask("GET /kv/?limit=3").expect(200);
    let length = format!("Content-Length: {}\r\n", answer.body.len() + 1);
    assert!(answer.head.contains(&length) && answer.body.lines().count() == 3, "{}", answer.head);
    let refused = host.ask("GET /kv/");
    assert!(refused.status == 400 && refused.body.contains("HTTP/1.1"), "{}", refused.head);
    let chunked = host.say(b"GET /kv/ HTTP/1.1\r\n\r\n");
    assert!(chunked.matches("\"key\"").count() == count && chunked.ends_with("\r\n0\r\n\r\n"));
}

#[test]
fn a_list_over_http_1_0_is_busy_while_its_user_has_no_memory_for_it() {
    let mut host = host_with_pages(3);
    let _others = use_up(&host.server, Resource::Input, 1);
    assert_eq!(host.ask("GET /kv/").status, 429);
}
