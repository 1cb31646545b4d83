//! Tests of the count of a prefix, and of watches that begin with the present keys.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;

use node::limits::PAGE_BYTES_MAX;
use serde_json::{Value, json};
use wire::{HistoryOp, Op};

use super::Host;

#[test]
fn a_count_covers_all_pages_of_a_prefix_now_or_in_the_past() {
    let mut host = Host::start();
    // A page examines a key of this length in 33 of its 65,536 steps, so these need two.
    let padding = "k".repeat(8 << 10);
    let count: usize = 2100;
    for start in (0..count).step_by(128) {
        let put = |number| json!({"op": "put", "key": format!("a/{number}{padding}"), "value": ""});
        let writes = Vec::from_iter((start..count.min(start + 128)).map(put));
        host.ask_with("POST /txn", "", &json!({ "writes": writes }).to_string()).expect(200);
    }
    host.ask("PUT /kv/b/1").expect(204);
    let before = host.applied().0;
    host.ask("PUT /kv/b/2").expect(204);

    let answer = host.ask("GET /kv/?prefix=a/&count").expect(200);
    let position = answer.json()["position"].as_u64().unwrap();
    assert!(before < position && position <= host.applied().0, "{answer:?}");
    assert_eq!(answer.json(), json!({"position": position, "keys": count}));
    assert!(answer.head.contains(&format!("Kvraft-Position: {position}\r\n")), "{answer:?}");
    for (query, keys) in [
        ("count=true", count + 2),
        ("prefix=c&count", 0),
        ("prefix=b/&count&after=b/1", 1),
        (&format!("prefix=b/&count&at={before}"), 1),
    ] {
        assert_eq!(host.ask(&format!("GET /kv/?{query}")).expect(200).json()["keys"], keys);
    }
    assert!(host.ask("GET /kv/?count&stale").expect(200).head.contains("Kvraft-Age-Ms"));
    for query in ["count&limit=1", "count&cut=1", "count=many"] {
        assert!(host.ask(&format!("GET /kv/?{query}")).expect(400).body.contains("count"));
    }
}

/// A client of a watch over HTTP/1.0, which has no chunks.
struct Watcher {
    stream: TcpStream,
    unread: String,
}

impl Watcher {
    fn start(host: &mut Host, query: &str, fields: &str) -> Watcher {
        let mut stream = host.connect();
        host.send(&mut stream, format!("GET /watch?{query} HTTP/1.0\r\n{fields}\r\n").as_bytes());
        let mut watcher = Watcher { stream, unread: String::new() };
        let head = watcher.read_until(host, "\r\n\r\n");
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        watcher
    }

    fn read_until(&mut self, host: &mut Host, end: &str) -> String {
        let mut buffer = vec![0; PAGE_BYTES_MAX];
        loop {
            if let Some((text, rest)) = self.unread.split_once(end) {
                let text = text.to_owned();
                self.unread = rest.to_owned();
                return text;
            }
            match self.stream.read(&mut buffer) {
                Ok(0) => panic!("the watch has ended: {}", self.unread),
                Ok(len) => self.unread += str::from_utf8(&buffer[..len]).unwrap(),
                Err(error) if error.kind() == ErrorKind::WouldBlock => host.turn(),
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Returns the next event with data: its name, its key, and `#` if it has an id, which must be
    /// its position. The number is left out, because the node also logs entries of its own.
    fn next(&mut self, host: &mut Host) -> String {
        loop {
            let text = self.read_until(host, "\n\n");
            let Some(text) = text.strip_prefix("data: ") else { continue };
            let (data, id) = text.split_once('\n').unwrap_or((text, ""));
            let data: Value = serde_json::from_str(data).unwrap();
            let id = id.strip_prefix("id: ").map(|id| match id {
                "" => "without id",
                id if id.parse().ok() == data["position"].as_u64() => "#",
                id => panic!("{data} has the id {id}"),
            });
            let words = [data["event"].as_str(), data["key"].as_str(), id];
            return Vec::from_iter(words.into_iter().flatten()).join(" ");
        }
    }

    fn take<const N: usize>(&mut self, host: &mut Host) -> [String; N] {
        std::array::from_fn(|_| self.next(host))
    }
}

fn compact(host: &mut Host) {
    let position = host.applied().0;
    host.write_natively(Op::History(HistoryOp::Compact { position, keep_changes: false }), 1);
}

/// Writes so many long values that a list of them outlasts the buffers of a connection. Returns
/// their keys.
fn fill(host: &mut Host) -> Vec<String> {
    let keys = Vec::from_iter((10..74).map(|number| format!("a/{number}")));
    for key in &keys {
        host.write_natively(Op::put(key.as_bytes(), &vec![b'v'; PAGE_BYTES_MAX]), 1);
    }
    keys
}

#[test]
fn writes_during_the_initial_list_of_a_watch_are_reported_once_and_after_it() {
    let mut host = Host::start();
    let keys = fill(&mut host);
    let mut watcher = Watcher::start(&mut host, "prefix=a/&initial", "");
    let mut expected = vec!["state".to_owned()];
    expected.extend(keys.iter().map(|key| format!("exists {key}")));
    expected.push("complete #".to_owned());
    let mut changes = Vec::new();
    for (method, key) in [("DELETE", "a/73"), ("PUT", "a/99"), ("PUT", "a/10")] {
        host.ask("PUT /kv/b").expect(204);
        host.ask(&format!("{method} /kv/{key}")).expect(204);
        changes.push(format!("{} {key} #", method.to_lowercase()));
    }
    assert_eq!(Vec::from_iter(expected.iter().map(|_| watcher.next(&mut host))), expected);
    // If the watch has lost those changes, it reports these instead of waiting for ever.
    host.write_natively(Op::put(b"a/later", b""), 3);
    assert_eq!(watcher.take::<3>(&mut host)[..], changes);
}

#[test]
fn a_watch_with_initial_resumes_without_a_list_unless_its_changes_are_gone() {
    let mut host = Host::start();
    let events = Watcher::start(&mut host, "key=a&initial", "").take(&mut host);
    assert_eq!(events, ["state", "complete #"]);
    host.ask("PUT /kv/a").expect(204);
    let since = host.applied().0;
    let resumed = format!("Last-Event-ID: {since}\r\n");
    host.ask("PUT /kv/b").expect(204);
    assert_eq!(Watcher::start(&mut host, "initial", &resumed).next(&mut host), "put b #");

    host.ask("DELETE /kv/a").expect(204);
    compact(&mut host);
    host.ask(&format!("GET /watch?since={since}")).expect(410);
    let events = Watcher::start(&mut host, "initial", &resumed).take(&mut host);
    assert_eq!(events, ["state without id", "exists b", "complete #"]);
}

#[test]
fn an_initial_list_that_falls_behind_the_history_begins_again() {
    let mut host = Host::start();
    let keys = fill(&mut host);
    let mut watcher = Watcher::start(&mut host, "prefix=a/&initial", "");
    assert_eq!(watcher.next(&mut host), "state");
    host.ask("DELETE /kv/?prefix=a/").expect(200);
    host.ask("PUT /kv/a/new").expect(204);
    compact(&mut host);
    let sent = keys.iter().take_while(|key| watcher.next(&mut host) == format!("exists {key}"));
    assert!(sent.count() < keys.len(), "the node has not buffered the whole list");
    assert_eq!(watcher.take(&mut host), ["exists a/new", "complete #"]);
}
