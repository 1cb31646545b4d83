//! A request and its response. The response may need several replies of the node: the pages of a
//! list, or the changes of a watch.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use raft::Index;
use wire::{BusyReason, KeyRecord, Query, RejectedReason, Reply, Request};

use super::body::Framing;
use super::count::Count;
use super::head::Head;
use super::lines;
use super::lists::List;
use super::outcomes::{self, Subject};
use super::parameters::bad;
use super::preconditions::{Preconditions, Unmet};
use super::refusal::{
    forgotten, needs_chunks, no_such_key, precondition_failed, refusal, unavailable, unknown,
};
use super::response::{self, Delivery, POSITION, Response};
use super::sessions::BusySession;
use super::watch::{Next, Watch};
use super::writes::Write;
use crate::server::limits::{
    HTTP_1_0_LIST_LEN_MAX, HTTP_ANSWER_MAX, HTTP_RETRY_BYTES_PER_MS, HTTP_RETRY_MAX,
    HTTP_WATCH_RETRY_MAX,
};
use crate::server::stream::Output;

/// The HTTP part of a client's connection: the request that is being answered, or was answered
/// last.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// When the request was passed to the node or, before that, when the exchange began.
    pub(crate) since: Instant,
    pub(crate) ask: HttpRequestKind,
    /// A log position from the client's request (`since` or a lock's token) that is not verified
    /// yet. While it is set, `ask` waits for a linearizable read to show that the log has reached
    /// it.
    pub(super) unconfirmed: Option<Index>,
    /// Whether the connection has yet to send the complete head of its first request.
    pub(crate) is_new: bool,
    /// A write whose body is arriving, and the value so far.
    pub(crate) upload: Option<Upload>,
    /// When the current series of failed attempts began, if the request is being retried.
    failing_since: Option<Instant>,
    /// The earliest time for the next retry of the request.
    pub(crate) retry_at: Instant,
    /// Whether an earlier attempt had an unknown outcome, so that the write may have taken effect.
    may_be_done: bool,
    /// Whether the client supports chunked transfer encoding.
    is_chunked: bool,
    /// Whether the method is `HEAD`, so that the response has no body.
    pub(crate) is_head: bool,
    /// The preconditions of a read. Those of a write are a part of its operation.
    preconditions: Preconditions,
    /// The pages of a list so far, while they are kept for a client without chunks.
    collected: Option<Box<Page>>,
    /// Whether the connection is closed after this response.
    pub(crate) closes: bool,
    /// Whether the head of a streamed response has been written.
    is_begun: bool,
    /// Whether to ask the node for the next part of the response once the output is sent.
    pub(crate) has_next_part: bool,
    /// The length of the request's head until its response is complete, as a bound for the keys and
    /// tags in `ask`.
    head_len: usize,
}

/// The form of what an exchange has appended to its connection's output.
#[derive(PartialEq, Eq)]
enum Form {
    Plain,
    CompactJson,
}

/// Lines of a list, with the header fields for a response that begins with them.
#[derive(Debug)]
struct Page {
    fields: String,
    lines: Vec<u8>,
}

/// An HTTP write whose body is still arriving.
#[derive(Debug)]
pub(crate) struct Upload {
    /// The write, or `None` if the node has no memory for it, and drops its body.
    pub(crate) write: Option<Box<Write>>,
    pub(crate) framing: Framing,
    pub(crate) value: Vec<u8>,
}

/// What an HTTP request asks of the node.
#[derive(Debug)]
pub(crate) enum HttpRequestKind {
    /// A readiness probe, which checks that the node can answer a linearizable read.
    IsReady,
    /// A request for the present log position.
    Position,
    /// A read of one key, now or in the past.
    Get(Query),
    Write {
        command: Vec<u8>,
        subject: Subject,
        /// Whether the request has the parameter `since`, a log position from before the client's
        /// first attempt at this write.
        has_since: bool,
        /// The session borrowed from the pool for this write, or `None` if the write has an
        /// idempotency key or has been answered.
        pooled: Option<BusySession>,
    },
    /// Asks whether the client with `token` holds a lock, and waits up to `wait_ms` until it does.
    Lock {
        name: Vec<u8>,
        token: Index,
        wait_ms: u32,
    },
    /// A `/whoami` request, which asks for the client's user and that user's roles.
    Caller,
    Lines(List),
    Count(Count),
    Watch(Watch),
}

impl HttpRequestKind {
    fn request(&self) -> Request<'_> {
        match self {
            HttpRequestKind::IsReady | HttpRequestKind::Caller => Request::Read(Query::WhoAmI),
            HttpRequestKind::Position => Request::Read(Query::position(false)),
            HttpRequestKind::Get(query)
            | HttpRequestKind::Lines(List { query, .. })
            | HttpRequestKind::Count(Count { query, .. })
            | HttpRequestKind::Watch(Watch { query, .. }) => Request::Read(query.clone()),
            &HttpRequestKind::Lock { ref name, token, wait_ms } => {
                Request::Read(Query::WaitLock { name: name.clone(), token, wait_ms, unused: false })
            }
            HttpRequestKind::Write { command, .. } => Request::Write { command },
        }
    }
}

impl Exchange {
    pub(crate) fn new(now: Instant) -> Exchange {
        Exchange {
            since: now,
            retry_at: now,
            ask: HttpRequestKind::IsReady,
            unconfirmed: None,
            is_new: true,
            upload: None,
            failing_since: None,
            may_be_done: false,
            is_chunked: true,
            is_head: false,
            preconditions: Preconditions::default(),
            collected: None,
            closes: false,
            is_begun: false,
            has_next_part: false,
            head_len: 0,
        }
    }

    /// Creates the state for answering the request with this head, which was received at `now`.
    pub(crate) fn of(head: &Head<'_>, now: Instant) -> Exchange {
        let is_read = matches!(head.method, "GET" | "HEAD");
        Exchange {
            preconditions: if is_read { head.preconditions.clone() } else { Default::default() },
            is_new: false,
            is_chunked: !head.is_http_1_0,
            is_head: head.method == "HEAD",
            closes: head.closes,
            head_len: head.len,
            ..Exchange::new(now)
        }
    }

    /// Returns the next request to send to the node: a read of the log position while `unconfirmed`
    /// is set, and otherwise the request for `ask`.
    pub(crate) fn request(&self) -> Request<'_> {
        match self.unconfirmed {
            Some(_) => Request::Read(Query::position(false)),
            None => self.ask.request(),
        }
    }

    /// Estimates the memory that the request takes, in bytes.
    pub(crate) fn request_len(&self) -> usize {
        self.head_len + self.body_len()
    }

    /// Frees the memory of a request whose response is complete.
    pub(crate) fn forget_request(&mut self) {
        if self.upload.is_none() && !self.has_next_part {
            self.ask = HttpRequestKind::IsReady;
            self.preconditions = Preconditions::default();
            self.head_len = 0;
        }
    }

    /// Returns the memory of the value of a write, or of a list that is being collected, in bytes.
    fn body_len(&self) -> usize {
        match (&self.upload, &self.ask) {
            (Some(Upload { value: bytes, .. }), _)
            | (_, HttpRequestKind::Write { command: bytes, .. }) => bytes.capacity(),
            _ => self.collected.as_ref().map_or(0, |page| page.lines.capacity()),
        }
    }

    /// Returns whether to ask the node again instead of responding with this reply. A write keeps
    /// its session, so it takes effect once. `extra` says by how much the election timeout is
    /// raised.
    pub(crate) fn retries(&mut self, reply: &Reply, extra: Duration, now: Instant) -> bool {
        self.may_be_done |= *reply == Reply::LeadershipLost;
        let is_transient = match reply {
            Reply::NotLeader { .. } | Reply::LeadershipLost | Reply::Replaced => true,
            Reply::Busy { reason } => matches!(
                reason,
                BusyReason::Uncommitted
                    | BusyReason::Unwanted
                    | BusyReason::Unconfirmed
                    | BusyReason::Applying
                    | BusyReason::RaisingLevel
                    | BusyReason::HandingOver
                    | BusyReason::CatchingUp
            ),
            _ => false,
        };
        self.retry_at =
            now + Duration::from_millis(self.body_len() as u64 / HTTP_RETRY_BYTES_PER_MS);
        let max = match self.ask {
            HttpRequestKind::IsReady => Duration::ZERO,
            // The wait may be over already, and would begin again.
            HttpRequestKind::Lock { .. } if self.unconfirmed.is_none() => Duration::ZERO,
            HttpRequestKind::Watch(_) => HTTP_WATCH_RETRY_MAX + extra,
            _ => HTTP_RETRY_MAX + extra,
        };
        self.failing_since = is_transient.then(|| self.failing_since.unwrap_or(now));
        self.failing_since.is_some_and(|since| now.duration_since(since) < max)
    }

    /// Sends a whole response, or what takes its place if a precondition of the request fails.
    pub(crate) fn respond(&mut self, response: &Response<'_>, out: &mut Vec<u8>) {
        self.collected = None;
        // A key has an entity tag, with which `found` has evaluated the preconditions.
        let is_untagged =
            response.status.starts_with('2') && !matches!(self.ask, HttpRequestKind::Get(_));
        let instead = if is_untagged { self.unmet_without_tag() } else { None };
        let delivery = Delivery { has_body: !self.is_head, closes: self.closes };
        instead.as_ref().unwrap_or(response).write(delivery, out);
    }

    /// Returns the response to a read of something without an entity tag, if a precondition fails.
    fn unmet_without_tag(&self) -> Option<Response<'static>> {
        Some(match self.preconditions.unmet(None)? {
            Unmet::IfMatch => Response::text("412 Precondition Failed", "only a key has an ETag"),
            Unmet::IfNoneMatch => Response::new("304 Not Modified", Vec::new()),
        })
    }

    /// Responds with the reply of the node.
    pub(crate) fn reply(&mut self, reply: &Reply, output: &mut Output) {
        let start = output.buffer().len();
        if self.write_reply(reply, output.buffer()) == Form::CompactJson {
            output.mark_compact_json(start);
        }
    }

    fn write_reply(&mut self, reply: &Reply, out: &mut Vec<u8>) -> Form {
        let unconfirmed = self.unconfirmed.take();
        if let Reply::Records { position, .. } = reply
            && unconfirmed.is_some_and(|named| named <= *position)
        {
            self.has_next_part = true;
            return Form::Plain;
        }
        if let HttpRequestKind::Write { command, pooled, .. } = &mut self.ask {
            *command = Vec::new();
            *pooled = None;
        }
        let mut body = Vec::new();
        let response = match (&self.ask, reply) {
            (_, Reply::Records { position, .. }) if let Some(named) = unconfirmed => bad(&format!(
                "{} is no position or token of this cluster, whose log has only reached {}",
                named.0, position.0
            )),
            (HttpRequestKind::IsReady, Reply::Caller { .. }) => Response::text("200 OK", "ready"),
            (HttpRequestKind::Position, Reply::Records { position, .. }) => {
                Response::text("200 OK", position.0.to_string()).with_position(*position)
            }
            (HttpRequestKind::Get(query), Reply::Records { position, age_ms, records }) => {
                let response = found(records.first(), *position, &self.preconditions);
                match age_ms {
                    Some(ms) => response.with(&format!("{AGE}: {ms}")),
                    None if query.is_stale() => response.with(&format!("{AGE}: unknown")),
                    None => response,
                }
            }
            (HttpRequestKind::Get(_), Reply::Range(page)) => {
                found(page.records.first(), page.position, &self.preconditions)
            }
            (HttpRequestKind::Write { subject, .. }, Reply::Written(written)) => {
                outcomes::written(subject, written, None)
            }
            (HttpRequestKind::Write { subject, .. }, Reply::Transacted { written, reads }) => {
                outcomes::written(subject, written, reads.as_deref())
            }
            (HttpRequestKind::Write { has_since: true, .. }, Reply::SessionExpired) => forgotten(),
            // These also settle an earlier attempt whose outcome was unknown.
            (
                _,
                Reply::Rejected { reason: RejectedReason::KeyReused | RejectedReason::AlreadyRan },
            ) => refusal(reply),
            (HttpRequestKind::Lock { token, .. }, Reply::Claim { position, state, details }) => {
                outcomes::claim(*token, *state, details).with_position(*position)
            }
            (HttpRequestKind::Caller, Reply::Caller { user, enforced }) => {
                lines::caller(user.as_ref(), *enforced, &mut body);
                Response::compact_json("200 OK", body).with(&format!("Content-Type: {JSON_LINES}"))
            }
            (HttpRequestKind::Lines(list), _)
                if let Some((position, rest)) = list.write(reply, &mut body) =>
            {
                let extra = match (&list.query, reply) {
                    (Query::Range { view: true, .. }, Reply::Range(page)) => {
                        page.age_ms.map_or(String::new(), |ms| format!("\r\n{AGE}: {ms}"))
                    }
                    (_, Reply::Events(page)) => format!("\r\nKvraft-Oldest: {}", page.oldest.0),
                    _ => String::new(),
                };
                let fields = fields(&format!("{JSON_LINES}{extra}"), position);
                self.list(Page { fields, lines: body }, rest, out);
                return Form::CompactJson;
            }
            (HttpRequestKind::Count(count), Reply::Range(page)) => match count.add(page) {
                ControlFlow::Break(response) => response,
                ControlFlow::Continue(rest) => {
                    self.continue_with(Some(HttpRequestKind::Count(rest)), out);
                    return Form::Plain;
                }
            },
            (HttpRequestKind::Watch(watch), _) if let Some(next) = watch.after(reply) => {
                self.events(&watch.clone(), reply, next, out);
                return Form::CompactJson;
            }
            _ if self.is_begun => {
                self.abort(&refusal(reply), out);
                return Form::Plain;
            }
            (HttpRequestKind::Write { .. }, _) if self.may_be_done => unknown(),
            (_, reply) => refusal(reply),
        };
        self.respond(&response, out);
        if response.is_compact_json { Form::CompactJson } else { Form::Plain }
    }

    /// Aborts a streamed response whose status is already sent. The terminating chunk is left out,
    /// but not every client or proxy notices that, so a last line states the error.
    fn abort(&mut self, why: &Response<'_>, out: &mut Vec<u8>) {
        let error = serde_json::json!({ "error": String::from_utf8_lossy(&why.body).trim_end() });
        let line = if self.is_endless() { format!(": {error}\n\n") } else { format!("{error}\n") };
        response::part(self.is_chunked, out, |out| out.extend_from_slice(line.as_bytes()));
        self.closes = true;
    }

    /// Sends a page of a list, and schedules the request for the `rest`. The client must be able to
    /// tell a list that breaks off, so it gets either chunks or the whole length in advance.
    fn list(&mut self, mut page: Page, rest: Option<List>, out: &mut Vec<u8>) {
        if let Some(mut earlier) = self.collected.take() {
            earlier.lines.append(&mut page.lines);
            page = *earlier;
        }
        let rest = rest.map(HttpRequestKind::Lines);
        if rest.is_none() && !self.is_begun {
            self.respond(&Response::compact_json("200 OK", page.lines).with(&page.fields), out);
        } else if self.is_chunked {
            if self.begin(&page.fields, out) {
                // Otherwise the few bytes after a long page would double the buffer.
                out.reserve(page.lines.len() + response::CHUNK_FRAMING_LEN);
                response::part(self.is_chunked, out, |out| out.append(&mut page.lines));
                self.continue_with(rest, out);
            }
        } else if page.lines.len() > HTTP_1_0_LIST_LEN_MAX {
            self.respond(&needs_chunks(), out);
        } else {
            self.collected = Some(Box::new(page));
            self.continue_with(rest, out);
        }
    }

    /// Returns whether pages of a list are kept until it is complete.
    pub(crate) fn is_collecting(&self) -> bool {
        self.collected.is_some()
    }

    /// Writes the head of a response of unknown length, unless that was done. Returns whether a
    /// body follows.
    fn begin(&mut self, fields: &str, out: &mut Vec<u8>) -> bool {
        if self.is_begun {
            return true;
        }
        let unmet = self.unmet_without_tag();
        self.is_begun = unmet.is_none() && !self.is_head;
        self.closes |= !self.is_begun; // that frees what the node keeps for the next pages
        match unmet {
            Some(response) => self.respond(&response, out),
            None => response::begin(fields, self.is_chunked, self.closes, out),
        }
        self.is_begun
    }

    /// Schedules `next` as the request for the next part of a streamed response, or ends the
    /// response.
    fn continue_with(&mut self, next: Option<HttpRequestKind>, out: &mut Vec<u8>) {
        match next {
            Some(next) => {
                self.ask = next;
                self.has_next_part = true;
            }
            None => response::end(out),
        }
    }

    /// Sends the events for a reply to `watch`, and schedules the request of `next`.
    fn events(&mut self, watch: &Watch, reply: &Reply, next: Next, out: &mut Vec<u8>) {
        if let Some(position) = next.position {
            // Otherwise nginx keeps the events until its buffer is full.
            if !self.begin(&fields("text/event-stream\r\nX-Accel-Buffering: no", position), out) {
                return;
            }
            response::part(self.is_chunked, out, |out| watch.write(reply, out));
        }
        self.continue_with(Some(HttpRequestKind::Watch(next.watch)), out);
    }

    /// Lets the response say that the connection closes, unless its head is already written.
    pub(crate) fn make_last(&mut self) {
        self.closes |= !self.is_begun;
    }

    /// Returns whether the response is a watch, which continues until the client disconnects.
    pub(crate) fn is_endless(&self) -> bool {
        matches!(self.ask, HttpRequestKind::Watch(_)) && !self.is_head
    }

    /// Returns whether the node should have replied by now.
    pub(crate) fn has_timed_out(&self, now: Instant) -> bool {
        let wait_ms = match &self.ask {
            HttpRequestKind::Watch(Watch { query: Query::Events(read), .. }) => {
                read.wait_ms.unwrap_or(0)
            }
            HttpRequestKind::Lock { wait_ms, .. } => *wait_ms,
            _ => 0,
        };
        now.duration_since(self.since) >= HTTP_ANSWER_MAX + Duration::from_millis(wait_ms.into())
    }

    /// Responds with a timeout error. A reply of the node that comes later is dropped.
    pub(crate) fn time_out(&mut self, out: &mut Vec<u8>) {
        self.closes = true;
        match &self.ask {
            _ if self.is_begun => self.abort(&unavailable("no answer in time"), out),
            HttpRequestKind::Write { .. } if self.unconfirmed.is_none() => {
                self.respond(&unknown(), out)
            }
            _ => {
                let why = "no answer in time: this node is far behind, or reaches no majority";
                self.respond(&unavailable(why), out);
            }
        }
    }
}

const JSON_LINES: &str = "application/x-ndjson";
/// The response header that says how old the state of a stale read may be, in milliseconds.
pub(super) const AGE: &str = "Kvraft-Age-Ms";

/// Returns the header fields of a list or a watch, without the last line end.
fn fields(content_type: &str, position: Index) -> String {
    format!("Content-Type: {content_type}\r\n{POSITION}: {}", position.0)
}

fn found<'a>(
    value: Option<&'a KeyRecord>,
    position: Index,
    preconditions: &Preconditions,
) -> Response<'a> {
    let Some(value) = value else { return no_such_key().with_position(position) };
    let (status, body) = match preconditions.unmet(Some(value.version)) {
        Some(Unmet::IfMatch) => {
            let failed = precondition_failed(value.version);
            return failed.with_version(value.version).with_position(position);
        }
        Some(Unmet::IfNoneMatch) => ("304 Not Modified", &[][..]),
        None => ("200 OK", &value.value[..]),
    };
    let mut response = Response::new(status, body);
    if let Some(lease) = value.lease {
        response = response.with(&format!("Kvraft-Lease: {lease}"));
    }
    if let Some(ms) = value.remaining_ms {
        response = response.with(&format!("Kvraft-Ttl-Ms: {ms}"));
    }
    response
        .with("Content-Type: application/octet-stream")
        .with_version(value.version)
        .with_position(position)
}

#[cfg(test)]
mod tests {
    use raft::NodeId;
    use wire::{EventsPage, EventsRead, KeyEvent, RangePage, RangeRead};

    use super::*;
    use crate::server::limits::HTTP_WATCH_MS;

    fn write(command: Vec<u8>) -> HttpRequestKind {
        HttpRequestKind::Write { command, subject: Subject::Other, has_since: false, pooled: None }
    }

    /// Returns the HTTP response to a write that gets `reply`, after an attempt that got `earlier`.
    fn response(reply: &Reply, earlier: Option<Reply>) -> String {
        let mut exchange = Exchange::new(Instant::now());
        exchange.ask = write(Vec::new());
        assert!(earlier.is_none_or(|earlier| exchange.retries(
            &earlier,
            Duration::ZERO,
            Instant::now()
        )));
        let mut out = Vec::new();
        exchange.write_reply(reply, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_write_whose_since_position_is_ahead_of_the_node_is_sent_once_the_node_has_caught_up() {
        let mut exchange = Exchange::new(Instant::now());
        exchange.ask = write(vec![1]);
        exchange.unconfirmed = Some(Index(9));
        assert_eq!(exchange.request(), Request::Read(Query::position(false)));
        let mut out = Vec::new();
        let caught_up = Reply::Records { position: Index(9), age_ms: None, records: Vec::new() };
        exchange.write_reply(&caught_up, &mut out);
        assert!(out.is_empty() && exchange.has_next_part);
        assert_eq!(exchange.request(), Request::Write { command: &[1] });
    }

    #[test]
    fn a_failed_http_write_is_retried_for_longer_in_a_slow_cluster() {
        let start = Instant::now();
        let extra = Duration::from_secs(3);
        let mut exchange = Exchange::new(start);
        exchange.ask = write(Vec::new());
        let times = [start, start + HTTP_RETRY_MAX, start + HTTP_RETRY_MAX + extra];
        let retries = times.map(|now| exchange.retries(&Reply::Replaced, extra, now));
        assert_eq!(retries, [true, true, false]);
    }

    #[test]
    fn a_large_write_is_retried_after_a_pause_and_only_on_transient_errors() {
        use BusyReason::{Applying, CatchingUp, Full, HandingOver, RaisingLevel, Unconfirmed};
        let now = Instant::now();
        let mut exchange = Exchange::new(now);
        exchange.ask = write(vec![0; 1 << 20]);
        for reason in [Unconfirmed, Applying, RaisingLevel, HandingOver, CatchingUp] {
            assert!(exchange.retries(&Reply::Busy { reason }, Duration::ZERO, now), "{reason:?}");
        }
        assert_eq!(exchange.retry_at - now, Duration::from_millis(128));
        assert!(!exchange.retries(&Reply::Busy { reason: Full }, Duration::ZERO, now));
    }

    #[test]
    fn an_http_write_gets_status_504_only_if_it_may_have_taken_effect() {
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
            for field in ["Retry-After: 1", "Kvraft-Outcome: not-done"] {
                assert_eq!(text.contains(field), ["503", "429"].contains(&status), "{text}");
            }
        }
    }

    #[test]
    fn a_streamed_response_that_fails_ends_with_an_error_line_and_no_final_chunk() {
        let mut exchange = Exchange::new(Instant::now());
        let mut out = Vec::new();
        let all = Query::scan(RangeRead::default(), false);
        exchange.ask = HttpRequestKind::Lines(List::new(all, usize::MAX));
        let page = RangePage { scan: Some(7), position: Index(9), ..RangePage::default() };
        exchange.write_reply(&Reply::Range(page), &mut out);
        assert!(exchange.has_next_part && !exchange.closes);
        exchange.write_reply(&Reply::ScanLost, &mut out);
        assert!(
            exchange.closes && out.ends_with(b"{\"error\":\"not done: try again\"}\n\r\n"),
            "{}",
            String::from_utf8_lossy(&out)
        );
    }

    #[test]
    fn a_list_that_fails_midway_gets_only_an_error_status_over_http_1_0() {
        let mut exchange = Exchange { is_chunked: false, ..Exchange::new(Instant::now()) };
        let mut out = Vec::new();
        let all = Query::scan(RangeRead::default(), false);
        exchange.ask = HttpRequestKind::Lines(List::new(all, usize::MAX));
        let records = vec![KeyRecord::default()];
        let page = RangePage { scan: Some(7), records, ..RangePage::default() };
        exchange.write_reply(&Reply::Range(page), &mut out);
        assert!(out.is_empty() && exchange.has_next_part && exchange.body_len() > 0);
        exchange.write_reply(&Reply::ScanLost, &mut out);
        assert!(out.starts_with(b"HTTP/1.1 503 ") && exchange.body_len() == 0);
    }

    #[test]
    fn the_watch_events_of_a_transaction_share_one_event_id() {
        let mut exchange = Exchange::new(Instant::now());
        let mut out = Vec::new();
        let watch = |since, wait_ms| EventsRead::watch(RangeRead::default(), Index(since), wait_ms);
        let initial = false;
        exchange.ask =
            HttpRequestKind::Watch(Watch::new(RangeRead::default(), Some(Index(1)), initial));
        let event = |position| KeyEvent {
            position: Index(position),
            wall_ms: 0,
            age_ms: 0,
            kind: wire::ChangeKind::Delete,
            kept_len: 0,
            previous: Some(KeyRecord::default()),
            record: None,
            user: None,
        };
        // More changes at position 9 are to come, so it has no id yet.
        let events = [5, 5, 6, 9].map(event).into();
        let cursor = Some(77);
        let page = EventsPage { position: Index(8), cursor, events, ..EventsPage::default() };
        exchange.write_reply(&Reply::Events(page), &mut out);
        let text = String::from_utf8(out).unwrap();
        let ids: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("id: ")).collect();
        assert_eq!((ids, text.matches("data: ").count()), (vec!["5", "6", "8"], 4), "{text}");
        let next = EventsRead { cursor, ..watch(8, HTTP_WATCH_MS) };
        assert_eq!(exchange.request(), Request::Read(Query::Events(next)));
        assert!(exchange.has_next_part);
    }
}
