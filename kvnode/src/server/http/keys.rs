//! Translates HTTP requests for keys to requests to the node.

use percent_encoding::percent_decode_str;
use raft::Index;
use wire::{
    At, Condition, EventsRead, LeaseId, NewLease, Op, Query, RangeRead, WriteId, encode_write,
};

use super::Task;
use super::exchange::HttpRequestKind;
use super::head::Head;
use super::lists::List;
use super::response::Response;

/// A write as the head of its HTTP request describes it. The value follows in the body.
#[derive(Debug)]
pub(crate) struct Write {
    key: Vec<u8>,
    verb: Verb,
    expected: Option<Condition<'static>>,
}

#[derive(Clone, Copy, Debug)]
enum Verb {
    Put(Option<NewLease>),
    Append,
    Incr(i64),
    Delete,
}

/// Translates a request for keys, leases or locks to a task, or fails with the error response.
/// `now` is the present log position.
pub(crate) fn task(head: &Head<'_>, now: Index) -> Result<Task, Response<'static>> {
    match head.path {
        "/kv" | "/kv/" | "/watch" | "/history" | "/leases" | "/locks" | "/whoami"
            if head.method != "GET" =>
        {
            Err(Response::not_allowed("GET"))
        }
        "/kv" | "/kv/" => list(head.query),
        "/watch" => watch(head, now).map(Task::Request),
        "/history" => history(head.query),
        "/leases" => leases(head.query),
        "/locks" | "/whoami" if !head.query.is_empty() => Err(bad("there are no parameters here")),
        "/locks" => lines(Query::Locks { from: Vec::new(), after: Index(0) }, None),
        "/whoami" => Ok(Task::Request(HttpRequestKind::Caller)),
        path if let Some(key) = path.strip_prefix("/kv/") => {
            of_key(head, percent_decode_str(key).collect())
        }
        _ => Err(Response::text(
            "404 Not Found",
            "try /kv/KEY, /kv/?prefix=P, /history?key=KEY or /watch?prefix=P",
        )),
    }
}

/// Handles `GET /kv/?prefix=P`, which lists keys.
fn list(query: &str) -> Result<Task, Response<'static>> {
    let [prefix, after, limit, stale, from, at, cut] =
        parameters(query, ["prefix", "after", "limit", "stale", "from", "at", "cut"])?;
    let limit = limit
        .map(|limit| number(&limit).ok_or_else(|| bad("limit is a number of keys")))
        .transpose()?;
    // Appending a zero byte gives the smallest key after `key`.
    let from = from.max(after.map(|key| [&key[..], &[0]].concat()));
    let keys = RangeRead::prefix(prefix.unwrap_or_default());
    let stale = is_stale(stale)?;
    let view = at.is_none();
    let at = at.map_or(Ok(At::Now), |at| moment(&at))?;
    let read = RangeRead { from: from.unwrap_or_default().max(keys.from), limit, at, ..keys };
    lines(Query::Range { stale, view, read }, cut)
}

/// Handles `GET /history?key=KEY`, which lists the changes of a key.
fn history(query: &str) -> Result<Task, Response<'static>> {
    let [key, cut] = parameters(query, ["key", "cut"])?;
    let key =
        key.filter(|key| !key.is_empty()).ok_or_else(|| bad("name a key: /history?key=KEY"))?;
    let RangeRead { from, to, .. } = RangeRead::key(key);
    let read = EventsRead { from, to, previous_values: true, ..EventsRead::default() };
    lines(Query::Events(read), cut)
}

/// Handles `GET /leases`, or `GET /leases?id=ID` for the keys of one.
fn leases(query: &str) -> Result<Task, Response<'static>> {
    let [Some(id)] = parameters(query, ["id"])? else {
        return lines(Query::Leases { after: 0 }, None);
    };
    let lease = number(&id).map(LeaseId).ok_or_else(|| bad("id is the number of a lease"))?;
    lines(Query::LeaseKeys { lease, from: Some(Vec::new()) }, None)
}

fn lines(query: Query, cut: Option<Vec<u8>>) -> Result<Task, Response<'static>> {
    Ok(Task::Request(HttpRequestKind::Lines(List::new(query, value_len_max(cut)?))))
}

fn value_len_max(cut: Option<Vec<u8>>) -> Result<usize, Response<'static>> {
    cut.map_or(Some(usize::MAX), |cut| number(&cut)).ok_or_else(|| bad("cut is a number of bytes"))
}

fn moment(at: &[u8]) -> Result<At, Response<'static>> {
    let parse_time = |text: &str| {
        let age = humantime::parse_duration(text).map(At::from).ok();
        age.or_else(|| humantime::parse_rfc3339(text).map(At::from).ok())
    };
    At::parse(&String::from_utf8_lossy(at), parse_time).ok_or_else(|| {
        bad("at: expected a position such as 4711, an age such as 10m, a time such as \
             2027-01-31T14:30:00Z, or `now`")
    })
}

/// Handles `GET /watch?prefix=P&since=N`. Without N it begins at `now`.
fn watch(head: &Head<'_>, now: Index) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix, since] =
        parameters(head.query, ["prefix", "since"])?.map(Option::unwrap_or_default);
    // A client that has lost its connection repeats the URL, and adds the last id that it has seen.
    let since = head.last_event_id.map_or(since, |id| id.as_bytes().to_vec());
    let since = if since.is_empty() { Some(now) } else { number(&since).map(Index) };
    let since = since.ok_or_else(|| bad("since is a position, which is a number"))?;
    // The first reply comes at once, and decides the status.
    Ok(HttpRequestKind::Watch(EventsRead::watch(RangeRead::prefix(prefix), since, 0)))
}

fn of_key(head: &Head<'_>, key: Vec<u8>) -> Result<Task, Response<'static>> {
    let verb = match head.method {
        "GET" | "HEAD" => {
            let [stale, at] = parameters(head.query, ["stale", "at"])?;
            let stale = is_stale(stale)?;
            let known = head.if_none_match.unwrap_or_default().to_owned();
            let query = match at {
                None => Query::get_many([key], stale),
                Some(at) => Query::range(RangeRead::key(key).at(moment(&at)?), stale),
            };
            return Ok(Task::Request(HttpRequestKind::Get { query, known }));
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
    /// Completes the write with the request body, and encodes it as a request to the node.
    pub(super) fn with_value(self, value: &[u8], write_id: WriteId) -> Task {
        let write = match self.verb {
            Verb::Put(lease) => wire::Write::Put { lease, value },
            // It can only create the key, which watches see as a put.
            Verb::Append if self.expected == Some(Condition::Absent) => wire::Write::put(value),
            Verb::Append => wire::Write::Append { value },
            Verb::Incr(_) if !value.is_empty() => {
                return Task::Respond(bad("incr takes no body: write the amount as in ?incr=5"));
            }
            Verb::Incr(amount) => wire::Write::Incr { amount },
            Verb::Delete => wire::Write::Delete,
        };
        let mut command = Vec::new();
        encode_write(
            &write_id,
            &Op::Key { key: &self.key, only_if: self.expected, write },
            &mut command,
        );
        Task::Request(HttpRequestKind::Write { command, has_condition: self.expected.is_some() })
    }
}

fn is_stale(value: Option<Vec<u8>>) -> Result<bool, Response<'static>> {
    match value.map(|value| value.to_ascii_lowercase()).as_deref() {
        Some(b"" | b"1" | b"true") => Ok(true),
        None | Some(b"0" | b"false") => Ok(false),
        Some(_) => Err(bad("stale is true or false")),
    }
}

/// Parses `If-Match` and `If-None-Match` into the condition of a write.
fn expected(head: &Head<'_>) -> Result<Option<Condition<'static>>, Response<'static>> {
    match (head.if_match, head.if_none_match) {
        (None, None) => Ok(None),
        (None, Some("*")) => Ok(Some(Condition::Absent)),
        (Some(tag), None) => {
            let version = number(tag.trim_matches('"').as_bytes());
            version
                .map(|version| Some(Condition::Version(version)))
                .ok_or_else(|| bad("If-Match takes one version, as an ETag of this key"))
        }
        _ => Err(bad("a write takes If-Match with a version, or If-None-Match: *")),
    }
}

/// Returns the decoded values of the query parameters `names`. Any other parameter is an error.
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
