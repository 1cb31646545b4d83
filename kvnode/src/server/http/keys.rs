//! Translates HTTP requests for keys to requests to the node.

use std::net::Ipv4Addr;

use percent_encoding::percent_decode_str;
use raft::Index;
use wire::{CallId, Condition, Expect, KeyWrite, Op, OwnedTransaction, encode_write};

use super::exchange::{HttpRequestKind, Keys};
use super::head::Head;
use super::response::Response;

/// The request to the node, or an immediate response.
pub(super) fn ask(head: &Head<'_>, body: &[u8], call: CallId) -> Result<HttpRequestKind, Response<'static>> {
    let one_key = match head.path {
        "/kv" | "/kv/" | "/watch" => None,
        path => Some(
            path.strip_prefix("/kv/").ok_or_else(|| Response::text("404 Not Found", "try /kv/KEY, /kv/?prefix=P or /watch?prefix=P"))?,
        ),
    };
    match one_key {
        // Otherwise every page could use any browser that can connect to this node.
        _ if head.origin.is_some() => Err(Response::text("403 Forbidden", "scripts of web pages are refused")),
        Some(key) => of_key(head, percent_decode_str(key).collect(), body, call),
        None if head.method != "GET" => Err(Response::not_allowed("GET")),
        // Its responses have a known length.
        None if head.is_http_1_0 => Err(Response::text("505 HTTP Version Not Supported", "this needs HTTP/1.1")),
        None if head.path == "/watch" => watch(head, call.birth_index),
        None => list(head.query),
    }
}

/// Whether this node can have this name: an address, `localhost`, or one that a member advertises. Otherwise a web page could point its own name at this node
/// (DNS rebinding), and read all keys through any browser that can connect.
pub(super) fn is_known<'a>(host: &str, mut advertised: impl Iterator<Item = &'a String>) -> bool {
    let name = |address: &str| address.rsplit_once(':').map_or(address, |(name, _)| name).to_ascii_lowercase();
    let host = name(host);
    host.starts_with('[')
        || host.parse::<Ipv4Addr>().is_ok()
        || ["", "localhost"].contains(&host.as_str())
        || advertised.any(|known| name(known) == host)
}

/// `GET /kv/?prefix=P`.
fn list(query: &str) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix] = parameters(query, ["prefix"])?;
    Ok(HttpRequestKind::List(Keys::with_prefix(prefix)))
}

/// `GET /watch?prefix=P&since=N`. Without N it begins at `now`.
fn watch(head: &Head<'_>, now: Index) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix, since] = parameters(head.query, ["prefix", "since"])?;
    // A client that has lost its connection repeats the URL, and adds the last id that it has seen.
    let since = head.last_event_id.map_or(since, |id| id.as_bytes().to_vec());
    let since = if since.is_empty() { Some(now) } else { number(&since).map(Index) };
    let since = since.ok_or_else(|| bad("since is a position, which is a number"))?;
    // The first reply comes at once, and decides the status.
    Ok(HttpRequestKind::Watch { keys: Keys::with_prefix(prefix), since, wait_ms: 0 })
}

/// A request for one key. A write is the only call of its session.
fn of_key(head: &Head<'_>, key: Vec<u8>, body: &[u8], call: CallId) -> Result<HttpRequestKind, Response<'static>> {
    match (head.method, head.query) {
        ("GET" | "HEAD", "") => Ok(HttpRequestKind::Get { key, known: head.if_none_match.unwrap_or_default().to_owned() }),
        ("PUT" | "DELETE", "") | ("POST", "append") => Ok(write(head.method, key, expected(head)?, body, call)),
        ("GET" | "HEAD" | "PUT" | "DELETE" | "POST", _) => {
            Err(bad("a key takes GET, PUT, DELETE, and POST with ?append, without other parameters"))
        }
        _ => Err(Response::not_allowed("GET, HEAD, PUT, DELETE, POST")),
    }
}

fn write(method: &str, key: Vec<u8>, expected: Option<Expect<'_>>, value: &[u8], call: CallId) -> HttpRequestKind {
    let (mut transaction, mut next_version) = (OwnedTransaction::default(), 0);
    let op = match (method, expected) {
        ("PUT", None) => Op::Put { key: &key, value },
        ("POST", None) => Op::Append { key: &key, value },
        ("PUT", Some(expect)) | ("POST", Some(expect @ Expect::Absent)) => Op::Cas { key: &key, expect, value },
        (_, None) => Op::Delete { key: &key },
        // Only transactions can append or delete on a condition.
        (_, Some(expect)) => {
            let condition = if let Expect::Version(version) = expect { Condition::Version(version) } else { Condition::Absent };
            transaction.check(&key, condition);
            if let ("POST", Condition::Version(version)) = (method, condition) {
                transaction.write(KeyWrite::Append { key: &key, value });
                next_version = version.saturating_add(1);
            } else {
                transaction.write(KeyWrite::Delete { key: &key });
            }
            Op::Transaction(transaction.borrow())
        }
    };
    let mut command = Vec::new();
    encode_write(&call, &op, &mut command);
    HttpRequestKind::Write { command, key, next_version }
}

/// The condition of a write.
fn expected(head: &Head<'_>) -> Result<Option<Expect<'static>>, Response<'static>> {
    match (head.if_match, head.if_none_match) {
        (None, None) => Ok(None),
        (None, Some("*")) => Ok(Some(Expect::Absent)),
        (Some(tag), None) => {
            let version = number(tag.trim_matches('"').as_bytes());
            version.map(|version| Some(Expect::Version(version))).ok_or_else(|| bad("If-Match takes one version, as an ETag of this key"))
        }
        _ => Err(bad("a write takes If-Match with a version, or If-None-Match: *")),
    }
}

/// The values of these parameters, empty if they are missing.
fn parameters<const N: usize>(query: &str, names: [&str; N]) -> Result<[Vec<u8>; N], Response<'static>> {
    let mut values = [const { Vec::new() }; N];
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let place =
            names.iter().position(|known| *known == name).ok_or_else(|| bad(&format!("the parameters here are: {}", names.join(", "))))?;
        values[place] = percent_decode_str(&value.replace('+', " ")).collect();
    }
    Ok(values)
}

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn bad(why: &str) -> Response<'static> {
    Response::text("400 Bad Request", why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_can_be_those_of_a_node_are_known() {
        let advertised = ["kv1.example.org:7317".to_owned()];
        for (host, known) in [
            ("127.0.0.1:7317", true),
            ("[::1]:7317", true),
            ("LocalHost:7317", true),
            ("", true),
            ("kv1.example.org", true),
            ("example.org:7317", false),
            ("127.0.0.1.example.org", false),
        ] {
            assert_eq!(is_known(host, advertised.iter()), known, "{host}");
        }
    }
}
