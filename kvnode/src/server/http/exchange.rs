//! A request and its response. The response may need several replies of the node: the pages of a
//! list, or the changes of a watch.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use raft::Index;
use wire::{
    BusyReason, Change, EventsPage, EventsRead, Page, RangeRead, Reply, Request, Scan, Value,
    Watch, WriteOutcome, Written, prefix_end,
};

use super::body::Framing;
use super::head::Head;
use super::keys::Write;
use super::lines;
use super::lists::List;
use super::refusal::{refusal, too_long, unavailable, unknown};
use super::response::{self, Response};
use crate::server::limits::{HTTP_ANSWER_MAX, HTTP_RETRY_MAX, HTTP_WATCH_MS, HTTP_WATCH_RETRY_MAX};

/// The HTTP part of a client's connection: the request that is being answered, or was answered
/// last.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// When the node was asked.
    pub(crate) since: Instant,
    pub(crate) ask: HttpRequestKind,
    /// The head of the first request is not whole yet.
    pub(crate) is_new: bool,
    /// A write whose body is arriving, and the value so far.
    pub(crate) upload: Option<(Write, Framing, Vec<u8>)>,
    /// Since when the request fails, and is repeated.
    failing_since: Option<Instant>,
    /// The outcome of an attempt is unknown.
    may_be_done: bool,
    /// The client understands chunks.
    is_chunked: bool,
    /// The response has no body.
    pub(crate) is_head: bool,
    /// The response is the last one.
    pub(crate) closes: bool,
    /// The first part of the response was written.
    is_begun: bool,
    /// The node is to be asked again when everything is sent.
    pub(crate) goes_on: bool,
}

/// The request to the node.
#[derive(Debug)]
pub(crate) enum HttpRequestKind {
    /// Whether it could answer a linearizable read.
    IsReady,
    Get {
        key: Vec<u8>,
        /// Versions that the client has: its `If-None-Match`.
        known: String,
        stale: bool,
    },
    Write {
        command: Vec<u8>,
        key: Vec<u8>,
        /// The version after a transaction, whose reply does not say it. 0: there is none.
        next_version: u64,
    },
    /// The current version of a key, after the condition of a write did not hold.
    Version {
        key: Vec<u8>,
    },
    /// The user of this client, and its roles.
    Caller,
    /// Like `Get`, at any position.
    GetAt {
        read: RangeRead,
        known: String,
        stale: bool,
    },
    /// Here and below, values are cut after `cut` bytes.
    Lines {
        list: List,
        cut: usize,
    },
    List {
        keys: Keys,
        cut: usize,
        limit: Option<u64>,
        stale: bool,
    },
    /// The next page of a list.
    Page {
        scan: u64,
        cut: usize,
    },
    Watch {
        keys: Keys,
        since: Index,
        wait_ms: u32,
    },
    /// A watch within a position whose changes take several replies.
    WatchInParts(EventsRead),
}

/// All keys with a prefix, and where they end.
#[derive(Debug)]
pub(crate) struct Keys(Vec<u8>, Option<Vec<u8>>);

impl Keys {
    pub(crate) fn with_prefix(prefix: Vec<u8>) -> Keys {
        let end = prefix_end(&prefix);
        Keys(prefix, end)
    }

    /// Only those from this key on.
    pub(crate) fn starting_at(self, key: Option<Vec<u8>>) -> Keys {
        Keys(key.unwrap_or_default().max(self.0), self.1)
    }

    pub(crate) fn into_read(self) -> RangeRead {
        RangeRead { from: self.0, to: self.1, ..RangeRead::default() }
    }
}

impl HttpRequestKind {
    pub(crate) fn request(&self) -> Request<'_> {
        match self {
            HttpRequestKind::IsReady | HttpRequestKind::Caller => Request::WhoAmI,
            HttpRequestKind::GetAt { read, stale, .. } => {
                Request::Range { stale: *stale, read: read.clone() }
            }
            HttpRequestKind::Lines { list, .. } => list.request(),
            HttpRequestKind::WatchInParts(read) => Request::Events(read.clone()),
            HttpRequestKind::Get { key, stale: true, .. } => Request::GetStale { key },
            HttpRequestKind::Get { key, .. } | HttpRequestKind::Version { key } => {
                Request::Get { key }
            }
            HttpRequestKind::Write { command, .. } => Request::Write { command },
            HttpRequestKind::List { keys: Keys(from, to), limit, stale, .. } => {
                Request::Scan(Scan {
                    stale: *stale,
                    keys_only: false,
                    from,
                    to: to.as_deref(),
                    limit: *limit,
                })
            }
            HttpRequestKind::Page { scan, .. } => Request::ScanNext { scan: *scan },
            HttpRequestKind::Watch { keys: Keys(from, to), since, wait_ms } => {
                Request::Watch(Watch {
                    from,
                    to: to.as_deref(),
                    since: *since,
                    keys_only: false,
                    wait_ms: *wait_ms,
                })
            }
        }
    }
}

impl Exchange {
    pub(crate) fn new(now: Instant) -> Exchange {
        let (upload, failing_since, may_be_done, is_head, closes, is_begun, goes_on) =
            Default::default();
        Exchange {
            since: now,
            ask: HttpRequestKind::IsReady,
            is_new: true,
            upload,
            failing_since,
            may_be_done,
            is_chunked: true,
            is_head,
            closes,
            is_begun,
            goes_on,
        }
    }

    /// The exchange of a request whose head was complete at this time.
    pub(crate) fn of(head: &Head<'_>, now: Instant) -> Exchange {
        Exchange {
            is_new: false,
            is_chunked: !head.is_http_1_0,
            is_head: head.method == "HEAD",
            closes: head.closes,
            ..Exchange::new(now)
        }
    }

    /// The memory of the value of a write, in bytes.
    pub(crate) fn body_len(&self) -> usize {
        match (&self.upload, &self.ask) {
            (Some((.., bytes)), _) | (_, HttpRequestKind::Write { command: bytes, .. }) => {
                bytes.capacity()
            }
            _ => 0,
        }
    }

    /// Whether to ask the node again instead of responding with this reply. A write keeps its
    /// session, so it takes effect once. `extra`: by how much the election timeout is raised.
    pub(crate) fn retries(&mut self, reply: &Reply, extra: Duration, now: Instant) -> bool {
        self.may_be_done |= *reply == Reply::LeadershipLost;
        let is_passing = matches!(
            reply,
            Reply::NotLeader { .. }
                | Reply::LeadershipLost
                | Reply::Replaced
                | Reply::Busy { reason: BusyReason::Uncommitted | BusyReason::Unwanted }
        );
        let max = match self.ask {
            HttpRequestKind::IsReady => Duration::ZERO,
            HttpRequestKind::Watch { .. } => HTTP_WATCH_RETRY_MAX + extra,
            _ => HTTP_RETRY_MAX + extra,
        };
        self.failing_since = is_passing.then(|| self.failing_since.unwrap_or(now));
        self.failing_since.is_some_and(|since| now.duration_since(since) < max)
    }

    pub(crate) fn respond(&self, response: &Response<'_>, out: &mut Vec<u8>) {
        response.write(!self.is_head, self.closes, out);
    }

    /// Responds with the reply of the node.
    pub(crate) fn reply(&mut self, reply: &Reply, out: &mut Vec<u8>) {
        if let HttpRequestKind::Write { command, .. } = &mut self.ask {
            *command = Vec::new();
        }
        let mut body = Vec::new();
        let response = match (&self.ask, reply) {
            (HttpRequestKind::IsReady, Reply::Caller { .. }) => Response::text("200 OK", "ready"),
            (HttpRequestKind::Get { known, .. }, Reply::Value { position, value }) => {
                found(value.as_ref(), *position, known)
            }
            (HttpRequestKind::Get { known, .. }, Reply::StaleValue { position, value, age_ms }) => {
                found(value.as_ref(), *position, known).with(&format!(
                    "{AGE}: {}",
                    age_ms.map_or("unknown".to_owned(), |ms| ms.to_string())
                ))
            }
            (
                HttpRequestKind::Write { key, .. },
                Reply::Written(Written { outcome: WriteOutcome::CheckFailed(_), .. }),
            ) => {
                (self.ask, self.goes_on) = (HttpRequestKind::Version { key: key.clone() }, true);
                return;
            }
            (HttpRequestKind::Write { next_version, .. }, Reply::Written(written)) => {
                done(written, *next_version)
            }
            (HttpRequestKind::Version { .. }, Reply::Value { value, .. }) => {
                precondition_failed(value.as_ref().map_or(0, |value| value.version))
            }
            (HttpRequestKind::GetAt { known, .. }, Reply::Range(page)) => {
                let value = page.records.first().map(|record| Value {
                    version: record.version,
                    modified: record.modified,
                    value: record.value.clone(),
                    lease: None,
                });
                return self.respond(&found(value.as_ref(), page.position, known), out);
            }
            (HttpRequestKind::Caller, Reply::Caller { user, enforced }) => {
                lines::caller(user.as_ref(), *enforced, &mut body);
                Response { status: "200 OK", fields: String::new(), body: body.into() }
                    .with(&format!("Content-Type: {JSON_LINES}"))
            }
            (&HttpRequestKind::Lines { ref list, cut }, _)
                if let Some((position, rest)) = list.write(reply, cut, &mut body) =>
            {
                self.begin(JSON_LINES, position, out);
                response::part(self.is_chunked, out, |out| out.append(&mut body));
                return self
                    .continue_with(rest.map(|list| HttpRequestKind::Lines { list, cut }), out);
            }
            (
                HttpRequestKind::List { cut, .. } | HttpRequestKind::Page { cut, .. },
                Reply::Page(page),
            ) => {
                return self.page(page, *cut, out);
            }
            // The changes of the next position may only be too many for one reply.
            (
                HttpRequestKind::Watch { keys: Keys(from, to), since, .. },
                Reply::PositionGone { everywhere: true, .. },
            ) => {
                let (from, to, since) = (from.clone(), to.clone(), Some(*since));
                let read = EventsRead { from, to, since, ..EventsRead::default() };
                return self.continue_with(Some(HttpRequestKind::WatchInParts(read)), out);
            }
            (HttpRequestKind::WatchInParts(read), Reply::Events(page)) => {
                return self.events(read.clone().after(page), page, out);
            }
            (HttpRequestKind::Watch { .. }, Reply::Changes { position, changes }) => {
                return self.changes(*position, changes, out);
            }
            _ if self.is_begun => return self.abort(&refusal(reply), out),
            (HttpRequestKind::Write { .. }, _) if self.may_be_done => unknown(),
            (_, reply) => refusal(reply),
        };
        self.respond(&response, out);
    }

    /// Ends a response whose status is sent. Its last chunk is missing, but not every client or
    /// proxy notices that. So its last line says it.
    fn abort(&mut self, why: &Response<'_>, out: &mut Vec<u8>) {
        let error = serde_json::json!({ "error": String::from_utf8_lossy(&why.body).trim_end() });
        let line = if self.is_endless() { format!(": {error}\n\n") } else { format!("{error}\n") };
        response::part(self.is_chunked, out, |out| out.extend_from_slice(line.as_bytes()));
        self.closes = true;
    }

    /// Writes the beginning of a response of unknown length, unless that was done.
    fn begin(&mut self, content_type: &str, position: Index, out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.is_begun, true) {
            let fields = format!("Content-Type: {content_type}\r\n{POSITION}: {}", position.0);
            response::begin(&fields, self.is_chunked, self.closes, out);
        }
    }

    fn page(&mut self, page: &Page, cut: usize, out: &mut Vec<u8>) {
        let age = page.age_ms.map_or(String::new(), |ms| format!("\r\n{AGE}: {ms}"));
        self.begin(&format!("{JSON_LINES}{age}"), page.position, out);
        response::part(self.is_chunked, out, |out| {
            page.items.iter().for_each(|item| lines::item(item, cut, out))
        });
        self.continue_with(
            (!page.last).then_some(HttpRequestKind::Page { scan: page.scan, cut }),
            out,
        );
    }

    /// Asks the node again when everything is sent, or ends the response.
    fn continue_with(&mut self, next: Option<HttpRequestKind>, out: &mut Vec<u8>) {
        match next {
            Some(next) => (self.ask, self.goes_on) = (next, true),
            None if self.is_chunked => response::end(out),
            None => {}
        }
    }

    /// When the position is complete, the watch continues as usual.
    fn events(&mut self, next: EventsRead, page: &EventsPage, out: &mut Vec<u8>) {
        let next = match page.cursor {
            Some(_) => HttpRequestKind::WatchInParts(next),
            None => HttpRequestKind::Watch {
                keys: Keys(next.from, next.to),
                since: page.position,
                wait_ms: 0,
            },
        };
        self.continue_with(Some(next), out);
        let changes: Vec<Change> = page.events.iter().cloned().map(Change::from).collect();
        self.changes(page.position, &changes, out);
    }

    /// Each change is an event. The id of an event is the position from which the client can
    /// resume, so the changes of a transaction share one id.
    fn changes(&mut self, reached: Index, changes: &[Change], out: &mut Vec<u8>) {
        // Otherwise nginx keeps the events until its buffer is full.
        self.begin("text/event-stream\r\nX-Accel-Buffering: no", reached, out);
        response::part(self.is_chunked, out, |out| {
            let mut told = None;
            for (place, change) in changes.iter().enumerate() {
                out.extend_from_slice(b"data: ");
                lines::change(change, out);
                let next = changes.get(place + 1).map_or(reached.next(), |next| next.position);
                if change.position < next {
                    told = Some(change.position);
                    out.extend_from_slice(format!("id: {}\n", change.position.0).as_bytes());
                }
                out.push(b'\n');
            }
            // Nothing has changed after the last event. This also keeps the connection alive.
            if told != Some(reached) {
                out.extend_from_slice(format!("id: {}\n\n", reached.0).as_bytes());
            }
        });
        if let HttpRequestKind::Watch { since, wait_ms, .. } = &mut self.ask {
            (*since, *wait_ms, self.goes_on) = (reached, HTTP_WATCH_MS, true);
        }
    }

    /// Whether only the client can end the response.
    pub(crate) fn is_endless(&self) -> bool {
        matches!(self.ask, HttpRequestKind::Watch { .. } | HttpRequestKind::WatchInParts(_))
    }

    /// Whether the node should have replied by now.
    pub(crate) fn is_late(&self, now: Instant) -> bool {
        let wait_ms =
            if let HttpRequestKind::Watch { wait_ms, .. } = self.ask { wait_ms } else { 0 };
        now.duration_since(self.since) >= HTTP_ANSWER_MAX + Duration::from_millis(wait_ms.into())
    }

    /// Responds without the reply of the node. If it comes later, it is dropped.
    pub(crate) fn time_out(&mut self, out: &mut Vec<u8>) {
        self.closes = true;
        match &self.ask {
            _ if self.is_begun => self.abort(&unavailable("no answer in time"), out),
            HttpRequestKind::Write { .. } => self.respond(&unknown(), out),
            _ => self.respond(&unavailable("no answer from a majority of the members"), out),
        }
    }
}

const JSON_LINES: &str = "application/x-ndjson";
/// The log index at which a write took effect, or whose state a response shows.
const POSITION: &str = "Kvraft-Position";
/// How old the state of a stale read may be, in milliseconds.
const AGE: &str = "Kvraft-Age-Ms";

fn found<'a>(value: Option<&'a Value>, position: Index, known: &str) -> Response<'a> {
    let position = format!("{POSITION}: {}", position.0);
    let Some(value) = value else { return no_such_key().with(&position) };
    let tag = format!("\"{}\"", value.version);
    let is_known = known
        .split(',')
        .any(|known| known.trim().trim_start_matches("W/") == tag || known.trim() == "*");
    let (status, body) =
        if is_known { ("304 Not Modified", &[][..]) } else { ("200 OK", &value.value[..]) };
    let response = Response { status, fields: String::new(), body: Cow::Borrowed(body) };
    let response = value.lease.iter().fold(response, |response, lease| {
        response.with(&format!("Kvraft-Ttl-Ms: {}", lease.remaining_ms))
    });
    response
        .with("Content-Type: application/octet-stream")
        .with(&format!("ETag: {tag}"))
        .with(&position)
}

fn done(written: &Written, next_version: u64) -> Response<'static> {
    let version = match written.outcome {
        WriteOutcome::NotFound => return no_such_key(),
        WriteOutcome::NotSwapped => return precondition_failed(written.version),
        WriteOutcome::ValueTooLong | WriteOutcome::WriteFailed { .. } => return too_long(),
        WriteOutcome::NotANumber => {
            return Response::text("409 Conflict", "the value is not a number");
        }
        WriteOutcome::Overflow => {
            return Response::text("409 Conflict", "the sum does not fit into 64 bits");
        }
        WriteOutcome::Committed => next_version,
        _ => written.version,
    };
    let response = match written.outcome {
        WriteOutcome::Incremented(sum) => Response::text("200 OK", sum.to_string()),
        _ => Response { status: "204 No Content", fields: String::new(), body: Cow::Borrowed(&[]) },
    };
    response.with_version(version).with(&format!("{POSITION}: {}", written.position.0))
}

fn precondition_failed(version: u64) -> Response<'static> {
    let line = if version > 0 {
        format!("the version is {version}")
    } else {
        "there is no such key".to_owned()
    };
    Response::text("412 Precondition Failed", line).with_version(version)
}

fn no_such_key() -> Response<'static> {
    Response::text("404 Not Found", "no such key")
}

#[cfg(test)]
mod tests {
    use raft::NodeId;
    use wire::{BusyReason, RejectedReason};

    use super::*;

    /// The response to a write.
    fn response(reply: &Reply, earlier: Option<Reply>) -> String {
        let mut exchange = Exchange::new(Instant::now());
        exchange.ask =
            HttpRequestKind::Write { command: Vec::new(), key: b"k".to_vec(), next_version: 0 };
        assert!(earlier.is_none_or(|earlier| exchange.retries(
            &earlier,
            Duration::ZERO,
            Instant::now()
        )));
        let mut out = Vec::new();
        exchange.reply(reply, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_request_is_repeated_for_longer_in_a_slow_cluster() {
        let (start, extra) = (Instant::now(), Duration::from_secs(3));
        let mut exchange = Exchange::new(start);
        exchange.ask =
            HttpRequestKind::Write { command: Vec::new(), key: b"k".to_vec(), next_version: 0 };
        let times = [start, start + HTTP_RETRY_MAX, start + HTTP_RETRY_MAX + extra];
        let retries = times.map(|now| exchange.retries(&Reply::Replaced, extra, now));
        assert_eq!(retries, [true, true, false]);
    }

    #[test]
    fn only_a_write_that_may_have_happened_is_called_unknown() {
        let not_leader = |leader: Option<u64>| Reply::NotLeader {
            leader: leader.map(NodeId),
            client_addr: "h:7117".to_owned(),
        };
        let busy = |reason| Reply::Busy { reason };
        for (reply, status) in [
            (Reply::LeadershipLost, "504"),
            (not_leader(None), "503"),
            (not_leader(Some(2)), "503"),
            (Reply::Replaced, "503"),
            (Reply::SessionExpired, "503"),
            (Reply::Forming { missing: vec!["n2".to_owned()] }, "503"),
            (busy(BusyReason::Full), "503"),
            (busy(BusyReason::NoSpace), "503"),
            (busy(BusyReason::Waiting), "429"),
            (busy(BusyReason::Uncommitted), "429"),
            (Reply::Rejected { reason: RejectedReason::ValueTooLong }, "413"),
            (Reply::Rejected { reason: RejectedReason::KeyTooLong }, "400"),
        ] {
            assert!(
                response(&reply, Some(Reply::LeadershipLost)).starts_with("HTTP/1.1 504"),
                "a refused retry settles nothing"
            );
            let text = response(&reply, None);
            assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{reply:?}: {text}");
            assert_eq!(text.contains("unknown: it may have happened"), status == "504", "{text}");
            assert_eq!(text.contains("Retry-After: 1"), ["503", "429"].contains(&status), "{text}");
        }
    }

    #[test]
    fn a_response_that_has_begun_ends_without_its_end_if_the_node_cannot_go_on() {
        let (mut exchange, mut out) = (Exchange::new(Instant::now()), Vec::new());
        exchange.ask = HttpRequestKind::List {
            keys: Keys::with_prefix(Vec::new()),
            limit: None,
            cut: usize::MAX,
            stale: false,
        };
        let page =
            Page { scan: 7, position: Index(9), age_ms: None, last: false, items: Vec::new() };
        exchange.reply(&Reply::Page(page), &mut out);
        assert!(exchange.goes_on && !exchange.closes);
        exchange.reply(&Reply::ScanLost, &mut out);
        assert!(
            exchange.closes && out.ends_with(b"{\"error\":\"not done: try again\"}\n\r\n"),
            "{}",
            String::from_utf8_lossy(&out)
        );
    }

    #[test]
    fn the_changes_of_a_transaction_have_one_id_together() {
        let (mut exchange, mut out) = (Exchange::new(Instant::now()), Vec::new());
        exchange.ask = HttpRequestKind::Watch {
            keys: Keys::with_prefix(Vec::new()),
            since: Index(1),
            wait_ms: 0,
        };
        let change = |position, key: &str| Change {
            position: Index(position),
            kind: wire::ChangeKind::Delete,
            key: key.into(),
            version: 1,
            value: Vec::new(),
            leased: false,
        };
        let changes = vec![change(5, "a"), change(5, "b"), change(6, "c")];
        exchange.reply(&Reply::Changes { position: Index(8), changes }, &mut out);
        let text = String::from_utf8(out).unwrap();
        let ids: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("id: ")).collect();
        assert_eq!((ids, text.matches("data: ").count()), (vec!["5", "6", "8"], 3), "{text}");
        assert!(
            matches!(
                exchange.ask,
                HttpRequestKind::Watch { since: Index(8), wait_ms: HTTP_WATCH_MS, .. }
            ) && exchange.goes_on
        );
    }
}
