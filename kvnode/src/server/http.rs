//! HTTP: translates requests and responses to and from the native protocol. An HTTP connection is a client like any other, with the same limits, but it has one
//! request at a time, because responses have no request ids.

pub(crate) mod exchange; // one request and its response
mod head; // request line and header fields
mod keys; // requests for keys
mod lines; // keys and changes as JSON
mod page; // the status page
mod refusal; // error responses
pub(crate) mod response; // writing responses
mod scrape; // `/metrics`
#[cfg(test)]
mod tests;

use std::time::Instant;

use wire::{CallId, SessionId};

use super::Server;
use super::connection::{Client, CloseReason, Connection, ConnectionKey, ConnectionState, ListenerKind, ReadStatus};
use super::limits::TURN_CONNECTION_BYTES_MAX;
use super::network::client_id;
use super::stream::{Stream, StreamEnd};
use exchange::{Exchange, HttpRequestKind};
use head::Head;
use response::Response;

/// What a request needs.
enum Task {
    Respond(Response<'static>),
    Members,
    /// For a script of the page at this address, if there is one.
    Scrape(Option<String>),
    HttpRequestKind(HttpRequestKind),
}

/// `call`: for a write. Its birth index is the present position.
fn task(head: &Head<'_>, body: &[u8], call: CallId) -> Task {
    match (head.path, head.method) {
        ("/livez", "GET" | "HEAD") => Task::Respond(Response::text("200 OK", "alive")),
        ("/readyz", "GET" | "HEAD") => Task::HttpRequestKind(HttpRequestKind::IsReady),
        ("/metrics", "GET" | "HEAD") => Task::Scrape(head.origin.map(str::to_owned)),
        ("/", "GET" | "HEAD") => Task::Respond(page::page()),
        ("/members", "GET" | "HEAD") => Task::Members,
        ("/" | "/livez" | "/readyz" | "/members" | "/metrics", _) => Task::Respond(Response::not_allowed("GET, HEAD")),
        _ => keys::ask(head, body, call).map_or_else(Task::Respond, Task::HttpRequestKind),
    }
}

impl Server {
    /// Handles the next request of an HTTP client, or goes on with the last one. After the last response it ends the connection.
    pub(super) fn serve_http(&mut self, key: ConnectionKey, now: Instant) -> Result<ReadStatus, CloseReason> {
        let Server { node, network, request_bytes, next_session, error_limits, .. } = self;
        let Some(connection) = network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        let Connection { stream, remote, state: ConnectionState::Client(Client { http: Some(exchange), paused, .. }), .. } = connection
        else {
            return Ok(ReadStatus::Drained);
        };
        if exchange.goes_on {
            *paused = true;
            self.ask_node(key, now);
            return Ok(ReadStatus::Drained);
        }
        if exchange.closes {
            node.client_gone(client_id(key));
            network.linger(key);
            return Ok(ReadStatus::More);
        }
        let call = CallId { session: *next_session, birth_index: node.state().last_applied().index, seq: 1, first_unanswered: 1 };
        let bytes_before = *request_bytes;
        let mut task = next_task(stream, exchange, request_bytes, call)?;
        let (from, token) = ((&stream.socket, *remote), exchange.token.take());
        let takes_tokens = node.takes_tokens();
        let is_for_all = matches!(task, Some(Task::Respond(_) | Task::HttpRequestKind(HttpRequestKind::IsReady)));
        let mut refusal = None;
        if task.is_some() && !is_for_all {
            let identify = |credentials| node.identify(client_id(key), credentials);
            match error_limits.check(from, token.as_ref(), takes_tokens, now, identify) {
                Ok(()) => connection.greeting_slot = None,
                Err(wire::Refused { reason: wire::RefusedReason::Loading, message }) => {
                    task = Some(Task::Respond(Response::text("503 Service Unavailable", message).with("Retry-After: 1")));
                }
                Err(refused) => {
                    task =
                        Some(Task::Respond(Response::text("401 Unauthorized", refused.message.clone()).with("WWW-Authenticate: Bearer")));
                    refusal = Some((*remote, CloseReason::Refuse(refused)));
                }
            }
        }
        // An unauthenticated client gets one response, and its handshake counts as a failed greeting.
        if task.is_some() && connection.greeting_slot.is_some() && stream.socket.is_encrypted() && stream.socket.common_name().is_none() {
            exchange.closes = true;
            error_limits.greetings[ListenerKind::Client as usize].add(remote.ip(), now);
        }
        let (is_whole, received) = (task.is_some(), stream.received);
        *paused = is_whole; // the next request waits until the response is sent
        let status = if stream.readable && !is_whole { ReadStatus::More } else { ReadStatus::Drained };
        connection.note_request(is_whole, is_whole, now);
        network.client_bytes[0] += (*request_bytes - bytes_before) as u64;
        if let Some(task) = task {
            *next_session = SessionId(next_session.0.wrapping_add(1));
            self.carry_out(key, task, received);
        }
        if let Some((remote, reason)) = refusal {
            self.log_closed(remote, &reason, now);
        }
        self.network.update_usage(key);
        self.network.mark_unsent(key);
        Ok(status)
    }

    fn carry_out(&mut self, key: ConnectionKey, task: Task, received: Instant) {
        let response = match task {
            Task::Respond(response) => response,
            Task::Members => self.members(),
            Task::Scrape(origin) => self.metrics(origin.as_deref()),
            Task::HttpRequestKind(ask) if self.is_for_this_node(key, &ask) => {
                if let Some((exchange, _)) = self.network.exchange(key) {
                    exchange.ask = ask;
                }
                return self.ask_node(key, received);
            }
            Task::HttpRequestKind(_) => Response::text(
                "403 Forbidden",
                "no member has this name: use an address, or start the node with --advertise-http NAME:PORT",
            ),
        };
        if let Some((exchange, output)) = self.network.exchange(key) {
            exchange.respond(&response, output);
        }
    }

    /// Checks the `Host` header against DNS rebinding. TLS makes the check unnecessary.
    fn is_for_this_node(&mut self, key: ConnectionKey, ask: &HttpRequestKind) -> bool {
        let is_secured = self.network.get_mut(key).is_some_and(|connection| connection.stream.socket.is_encrypted());
        let host = self.network.exchange(key).map(|(exchange, _)| std::mem::take(&mut exchange.host)).unwrap_or_default();
        is_secured || matches!(ask, HttpRequestKind::IsReady) || keys::is_known(&host, self.network.http_addrs.values())
    }

    fn ask_node(&mut self, key: ConnectionKey, now: Instant) {
        let Server { node, network, clock, .. } = self;
        let Some(Connection { state: ConnectionState::Client(client), .. }) = network.get_mut(key) else { return };
        if let Some(exchange) = &mut client.http {
            client.in_flight = 1;
            node.request(client_id(key), 0, exchange.ask.request(), clock.micros(now));
            exchange.asked(now);
        }
    }

    /// Ends requests that have waited for too long. Runs once a second.
    pub(super) fn end_late_requests(&mut self, now: Instant) {
        let is_late = |connection: &Connection| match &connection.state {
            ConnectionState::Client(Client { http: Some(exchange), in_flight: 1.., .. }) => exchange.is_late(now),
            _ => false,
        };
        let late: Vec<ConnectionKey> = self.network.iter().filter(|(_, connection)| is_late(connection)).map(|(key, _)| key).collect();
        for key in late {
            self.network.end_late_request(key);
        }
    }
}

/// Reads until there is a whole request, nothing is left, or the connection has had its share of the turn.
fn next_task(stream: &mut Stream, exchange: &mut Exchange, request_bytes: &mut usize, call: CallId) -> Result<Option<Task>, StreamEnd> {
    let mut taken = 0;
    loop {
        let pending = stream.input.pending();
        match head::parse(pending) {
            Ok(Some(head)) => {
                let len = head.len + head.body_len;
                if let Some(body) = pending.get(head.len..len) {
                    *exchange = Exchange::of(&head, stream.received);
                    let task = task(&head, body, call);
                    stream.input.consume(len);
                    *request_bytes += len;
                    return Ok(Some(task));
                }
                if head.awaits_continue && !std::mem::replace(&mut exchange.continued, true) {
                    stream.output.buffer().extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
                }
            }
            Ok(None) => {}
            Err(response) => {
                *exchange = Exchange::new(stream.received);
                exchange.closes = true;
                return Ok(Some(Task::Respond(response)));
            }
        }
        if !stream.readable || taken >= TURN_CONNECTION_BYTES_MAX {
            return Ok(None);
        }
        taken += stream.fill()?;
    }
}
