//! Translates HTTP requests for keys to requests to the node.

use percent_encoding::percent_decode_str;
use raft::Index;
use wire::{CallId, Condition, Expect, KeyWrite, NewLease, Op, OwnedTransaction, encode_write};

use super::Task;
use super::exchange::{HttpRequestKind, Keys};
use super::head::Head;
use super::response::Response;

/// A write without its value.
#[derive(Debug)]
pub(crate) struct Write {
    key: Vec<u8>,
    verb: Verb,
    expected: Option<Expect<'static>>,
}

#[derive(Clone, Copy, Debug)]
enum Verb {
    Put(Option<NewLease>),
    Append,
    Incr(i64),
    Delete,
}

/// `now` is the present position. `Err`: the response.
pub(crate) fn task(head: &Head<'_>, now: Index) -> Result<Task, Response<'static>> {
    match head.path {
        "/kv" | "/kv/" | "/watch" if head.method != "GET" => Err(Response::not_allowed("GET")),
        "/kv" | "/kv/" => list(head.query).map(Task::Request),
        "/watch" => watch(head, now).map(Task::Request),
        path if let Some(key) = path.strip_prefix("/kv/") => {
            of_key(head, percent_decode_str(key).collect())
        }
        _ => Err(Response::text("404 Not Found", "try /kv/KEY, /kv/?prefix=P or /watch?prefix=P")),
    }
}

/// `GET /kv/?prefix=P&after=KEY&limit=N&stale`.
fn list(query: &str) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix, after, limit, stale] = parameters(query, ["prefix", "after", "limit", "stale"])?;
    let limit = limit
        .map(|limit| number(&limit).ok_or_else(|| bad("limit is a number of keys")))
        .transpose()?;
    Ok(HttpRequestKind::List {
        keys: Keys::with_prefix(prefix.unwrap_or_default()).after(after),
        limit,
        stale: is_stale(stale)?,
    })
}

/// `GET /watch?prefix=P&since=N`. Without N it begins at `now`.
fn watch(head: &Head<'_>, now: Index) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix, since] =
        parameters(head.query, ["prefix", "since"])?.map(Option::unwrap_or_default);
    // A client that has lost its connection repeats the URL, and adds the last id that it has seen.
    let since = head.last_event_id.map_or(since, |id| id.as_bytes().to_vec());
    let since = if since.is_empty() { Some(now) } else { number(&since).map(Index) };
    let since = since.ok_or_else(|| bad("since is a position, which is a number"))?;
    // The first reply comes at once, and decides the status.
    Ok(HttpRequestKind::Watch { keys: Keys::with_prefix(prefix), since, wait_ms: 0 })
}

fn of_key(head: &Head<'_>, key: Vec<u8>) -> Result<Task, Response<'static>> {
    let verb = match head.method {
        "GET" | "HEAD" => {
            let ([stale], known) = (
                parameters(head.query, ["stale"])?,
                head.if_none_match.unwrap_or_default().to_owned(),
            );
            return Ok(Task::Request(HttpRequestKind::Get { key, known, stale: is_stale(stale)? }));
        }
        "PUT" => {
            let [ttl] = parameters(head.query, ["ttl"])?;
            let ttl = ttl.map(|ttl| {
                number::<humantime::Duration>(&ttl)
                    .ok_or_else(|| bad("ttl is a time with a unit, such as 30s"))
            });
            Verb::Put(ttl.transpose()?.map(|ttl| NewLease::from(*ttl)))
        }
        "POST" => match parameters(head.query, ["append", "incr"])? {
            [Some(_), None] => Verb::Append,
            [None, Some(_)] if head.if_match.or(head.if_none_match).is_some() => {
                return Err(bad("incr takes no condition: use PUT with If-Match"));
            }
            [None, Some(amount)] if amount.is_empty() => Verb::Incr(1),
            [None, Some(amount)] => Verb::Incr(
                number(&amount).ok_or_else(|| bad("incr is a whole number, such as 5 or -1"))?,
            ),
            _ => return Err(bad("POST takes either ?append or ?incr")),
        },
        "DELETE" if head.query.is_empty() => Verb::Delete,
        "DELETE" => return Err(bad("DELETE takes no parameters")),
        _ => return Err(Response::not_allowed("GET, HEAD, PUT, DELETE, POST")),
    };
    Ok(Task::Write(Write { key, verb, expected: expected(head)? }))
}

impl Write {
    /// The request to the node. A write is the only call of its session.
    pub(super) fn with_value(self, value: &[u8], call: CallId) -> Task {
        let (key, mut transaction, mut next_version) =
            (&self.key[..], OwnedTransaction::default(), 0);
        let op = match (self.verb, self.expected) {
            (Verb::Put(Some(lease)), expect) => Op::PutLeased { key, expect, lease, value },
            (Verb::Put(None), None) => Op::Put { key, value },
            (Verb::Append, None) => Op::Append { key, value },
            (Verb::Put(None), Some(expect)) | (Verb::Append, Some(expect @ Expect::Absent)) => {
                Op::Cas { key, expect, value }
            }
            (Verb::Incr(_), _) if !value.is_empty() => {
                return Task::Respond(bad("incr takes no body: write the amount as in ?incr=5"));
            }
            (Verb::Incr(amount), _) => Op::Incr { key, amount },
            (Verb::Delete, None) => Op::Delete { key },
            // Only transactions can append or delete on a condition.
            (Verb::Append | Verb::Delete, Some(expect)) => {
                transaction.check(key, Condition::from(expect));
                if let (Verb::Append, Expect::Version(version)) = (self.verb, expect) {
                    transaction.write(KeyWrite::Append { key, value });
                    next_version = version.saturating_add(1);
                } else {
                    transaction.write(KeyWrite::Delete { key });
                }
                Op::Transaction(transaction.borrow())
            }
        };
        let mut command = Vec::new();
        encode_write(&call, &op, &mut command);
        Task::Request(HttpRequestKind::Write { command, key: self.key, next_version })
    }
}

fn is_stale(value: Option<Vec<u8>>) -> Result<bool, Response<'static>> {
    match value.map(|value| value.to_ascii_lowercase()).as_deref() {
        Some(b"" | b"1" | b"true") => Ok(true),
        None | Some(b"0" | b"false") => Ok(false),
        Some(_) => Err(bad("stale is true or false")),
    }
}

/// The condition of a write.
fn expected(head: &Head<'_>) -> Result<Option<Expect<'static>>, Response<'static>> {
    match (head.if_match, head.if_none_match) {
        (None, None) => Ok(None),
        (None, Some("*")) => Ok(Some(Expect::Absent)),
        (Some(tag), None) => {
            let version = number(tag.trim_matches('"').as_bytes());
            version
                .map(|version| Some(Expect::Version(version)))
                .ok_or_else(|| bad("If-Match takes one version, as an ETag of this key"))
        }
        _ => Err(bad("a write takes If-Match with a version, or If-None-Match: *")),
    }
}

/// The values of these parameters.
fn parameters<const N: usize>(
    query: &str,
    names: [&str; N],
) -> Result<[Option<Vec<u8>>; N], Response<'static>> {
    let mut values = [const { None }; N];
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let place = names
            .iter()
            .position(|known| *known == name)
            .ok_or_else(|| bad(&format!("the parameters here are: {}", names.join(", "))))?;
        values[place] = Some(percent_decode_str(&value.replace('+', " ")).collect());
    }
    Ok(values)
}

fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn bad(why: &str) -> Response<'static> {
    Response::text("400 Bad Request", why)
}
