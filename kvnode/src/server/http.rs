//! HTTP: translates requests and responses to and from the native protocol. An HTTP connection is a
//! client like any other, with the same limits, but it has one request at a time, because responses
//! have no request ids.

mod body; // bodies of requests
mod browsers; // keeps foreign web pages out
mod count; // the number of keys
pub(crate) mod exchange; // one request and its response
mod head; // request line and header fields
mod lines; // keys and changes as JSON
mod lists; // the past, leases and locks
mod outcomes; // responses to writes
mod page; // the status page
mod parameters; // the parameters in a URL
mod preconditions; // `If-Match` and `If-None-Match`
mod reads; // requests that read
mod refusal; // error responses
pub(crate) mod response; // writing responses
mod routes; // paths and methods
mod scrape; // `/metrics`
pub(crate) mod sessions; // how retries are recognised
pub(crate) mod target; // the URL and the host of a request
#[cfg(test)]
mod tests;
mod watch; // server-sent events
mod writes; // requests that write

use std::time::Instant;

use body::Framing;
use exchange::{Exchange, HttpRequestKind, Upload};
use head::Head;
use node::shares::Resource;
use node::work::REQUEST_WORK;
use raft::Index;
use refusal::unavailable;
use response::Response;
use wire::{AccessToken, Op, Refused, RefusedReason, encode_write};

use super::Server;
use super::buffers::allowance;
use super::connection::{
    Client, CloseReason, Connection, ConnectionKey, ConnectionState, ReadStatus, TokenCheck,
};
use super::limits::{SMALL_MESSAGE_LEN, TURN_CONNECTION_BYTES_MAX};
use super::network::client_id;

/// The cost of one request of `/metrics`, in the units by which the node shares its work fairly
/// among users.
const SCRAPE_WORK: usize = 256 * REQUEST_WORK;

/// The work that a user is charged for each byte of a request body that must be parsed or hashed,
/// as a multiple of the work of reading it.
const EXAMINED_BYTE_WORK: usize = 4;

/// The action with which the server handles an HTTP request.
enum Task {
    Respond(Response<'static>),
    Members,
    /// Responds with the metrics. Holds the request's `Origin` header, if it has one.
    Scrape(Option<String>),
    Request(HttpRequestKind),
    /// Confirms with a linearizable read that the node is up to date and that the log has reached
    /// `position`, and only then makes the request `then`.
    CatchUp {
        position: Index,
        then: HttpRequestKind,
    },
    /// Makes a write. This is the only task that needs the body of the request.
    Write(Box<writes::Write>),
}

impl Server {
    /// Handles the next request of an HTTP client, or goes on with the last one. After the last
    /// response it ends the connection.
    pub(crate) fn serve_http(
        &mut self,
        key: ConnectionKey,
        now: Instant,
    ) -> Result<ReadStatus, CloseReason> {
        let Some(Client { http: Some(exchange), paused, .. }) = self.network.client(key) else {
            return Ok(ReadStatus::Drained);
        };
        if exchange.has_next_part {
            *paused = true;
            self.ask_node(key, now);
            return Ok(ReadStatus::Drained);
        }
        if exchange.closes && exchange.upload.is_none() {
            self.node.client_gone(client_id(key));
            self.network.linger(key);
            return Ok(ReadStatus::More);
        }
        // Reads until there is a whole request, nothing is left, or the connection has had its
        // share of the turn.
        let mut taken = 0;
        let (task, connection) = loop {
            let task = self.read_head(key, now).or_else(|| self.read_body(key));
            let Some(connection) = self.network.get_mut(key) else {
                return Ok(ReadStatus::Drained);
            };
            if connection.token_check == TokenCheck::CatchingUp {
                return Ok(ReadStatus::Drained);
            }
            if task.is_some() || !connection.stream.readable || taken >= TURN_CONNECTION_BYTES_MAX {
                let task = task.or_else(|| reserve_or_refuse(connection));
                break (task, connection);
            }
            taken += connection.stream.fill()?;
        };
        let is_whole = task.is_some();
        let received = connection.stream.received;
        let status = if connection.stream.readable && !is_whole {
            ReadStatus::More
        } else {
            ReadStatus::Drained
        };
        connection.note_request(is_whole, is_whole, now);
        let is_last = is_whole && self.is_draining && !connection.has_unread_input();
        if let Some(client) = self.network.client(key) {
            client.paused = is_whole; // the next request waits until the response is sent
            if is_whole {
                client.reserved_len = 0;
            }
            if let Some(exchange) = client.http.as_mut().filter(|_| is_last) {
                exchange.make_last();
            }
            let work =
                if matches!(task, Some(Task::Scrape(_))) { SCRAPE_WORK } else { REQUEST_WORK };
            self.node.requests.shares.charge(client.account(), work + taken);
        }
        self.request_bytes += taken;
        self.network.client_traffic.received_bytes += taken as u64;
        if let Some(task) = task {
            self.carry_out(key, task, received);
        }
        self.network.mark_unsent(key);
        Ok(status)
    }

    /// Reads the head of a request. Returns what to do, unless more must be read first. No body is
    /// read before its client is authenticated.
    fn read_head(&mut self, key: ConnectionKey, now: Instant) -> Option<Task> {
        self.network.exchange(key).filter(|(exchange, _)| exchange.upload.is_none())?;
        let stream = &self.network.get(key)?.stream;
        let head = match head::parse(stream.input.pending()) {
            Ok(head) => head?,
            Err(response) => {
                let is_head = stream.input.pending().starts_with(b"HEAD ");
                let (exchange, _) = self.network.exchange(key)?;
                exchange.is_new = false;
                exchange.is_head = is_head;
                exchange.closes = true;
                return Some(Task::Respond(response));
            }
        };
        let refusal = match stream.socket.is_encrypted() {
            false if head.is_for_https => {
                Some(Response::text("421 Misdirected Request", "this connection has no TLS"))
            }
            is_encrypted => self.refuse_web_page(&head, is_encrypted),
        };
        let applied = self.node.state().last_applied().index;
        let mut task = match refusal {
            Some(refusal) => Task::Respond(refusal),
            None => routes::task(&head, applied).unwrap_or_else(Task::Respond),
        };
        let mut exchange = Exchange::of(&head, stream.received);
        let token = head.token.map(|token| AccessToken(token.to_owned()));
        let Head { len, body, awaits_continue, .. } = head;
        if self.catches_up_for(key, token.as_ref(), now) {
            return None;
        }
        if !matches!(task, Task::Respond(_) | Task::Request(HttpRequestKind::IsReady))
            && let Err(response) = self.authenticate(key, token.as_ref(), now)
        {
            task = Task::Respond(response);
        }
        // The reply to a read waits in the node until there is memory for it, but these cannot.
        let client = self.network.client(key)?;
        let response_len = match &task {
            Task::Respond(response) => response.body.len(),
            Task::Members | Task::Scrape(_) => SMALL_MESSAGE_LEN,
            _ => 0,
        };
        let has_no_memory = allowance(client.account(), Resource::Output)
            < response_len.min(SMALL_MESSAGE_LEN)
            || allowance(client.account(), Resource::Input) < len
            || awaits_continue
                && matches!(task, Task::Write(_))
                && !client.reserve_input(len + body.len_max(0));
        if has_no_memory {
            task = Task::Respond(refusal::too_many());
        }
        let Connection { stream, greeting_slot, .. } = self.network.get_mut(key)?;
        stream.input.consume(len);
        greeting_slot.take_if(|_| stream.socket.certificate().is_some());
        // An unauthenticated client gets one response. That does not count against its address,
        // which may be that of a proxy.
        exchange.closes |= greeting_slot.is_some() && stream.socket.is_encrypted();
        let (current, output) = self.network.exchange(key)?;
        *current = exchange;
        let Task::Write(write) = task else {
            current.closes |= body != Framing::END; // the next request would begin after the body
            return Some(task);
        };
        current.upload = Some(Upload { write: Some(write), framing: body, value: Vec::new() });
        if awaits_continue {
            output.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        None
    }

    /// Authenticates the next request, and charges the connection to its user. Fails with the error
    /// response to send.
    fn authenticate(
        &mut self,
        key: ConnectionKey,
        token: Option<&AccessToken>,
        now: Instant,
    ) -> Result<(), Response<'static>> {
        let Server { node, network, error_limits, .. } = self;
        let Some(Connection {
            stream,
            remote,
            greeting_slot,
            state: ConnectionState::Client(client),
            ..
        }) = network.get_mut(key)
        else {
            return Ok(());
        };
        let takes_tokens = node.takes_tokens();
        let identify = |credentials| node.identify(client_id(key), credentials);
        let identified =
            error_limits.check((&stream.socket, *remote), token, takes_tokens, identify);
        match identified
            .and_then(|()| client.move_to(&node.account(client_id(key)), self.clients_max))
        {
            Ok(()) => {
                *greeting_slot = None;
                Ok(())
            }
            Err(refused @ Refused { reason: RefusedReason::NoUser, .. }) => {
                let response = Response::text("401 Unauthorized", refused.message.clone());
                let remote = *remote;
                self.log_closed(remote, &CloseReason::Refuse(refused), now);
                Err(response.with("WWW-Authenticate: Bearer"))
            }
            Err(refused) => Err(unavailable(&refused.message)),
        }
    }

    /// Reads the body of a write. Returns what to do when it is complete.
    fn read_body(&mut self, key: ConnectionKey) -> Option<Task> {
        let Connection {
            stream,
            state: ConnectionState::Client(Client { http: Some(exchange), .. }),
            ..
        } = self.network.get_mut(key)?
        else {
            return None;
        };
        let Upload { write, framing, value } = exchange.upload.as_mut()?;
        match framing.read(stream.input.pending(), value) {
            Ok(len) => stream.input.consume(len),
            Err(response) => {
                exchange.upload = None;
                exchange.closes = true;
                return Some(Task::Respond(response));
            }
        }
        if write.is_none() {
            *value = Vec::new();
        }
        let Upload { write, value, .. } =
            exchange.upload.take_if(|upload| upload.framing == Framing::END)?;
        let Some(write) = write else { return Some(Task::Respond(refusal::too_many())) };
        if write.examines_body() {
            // Otherwise many clients could complete long bodies in the same turn with a byte each.
            self.request_bytes += value.len();
            let account = self.node.account(client_id(key));
            self.node.requests.shares.charge(&account, EXAMINED_BYTE_WORK * value.len());
        }
        // The command is kept for retries, even while the node does not count it.
        if !self.network.client(key)?.reserve_input(value.len()) {
            return Some(Task::Respond(refusal::too_many()));
        }
        let task = write.with_op(&value, |op| self.identify_write(key, &write, op));
        Some(task.unwrap_or_else(Task::Respond))
    }

    /// Returns the task that sends `op` to the node, for an HTTP write whose body has arrived. The
    /// write is identified by its idempotency key, or else by a pooled session.
    fn identify_write(
        &mut self,
        key: ConnectionKey,
        write: &writes::Write,
        op: &Op<'_>,
    ) -> Result<Task, Response<'static>> {
        let client = client_id(key);
        let applied = self.node.state().last_applied().index;
        let mut pooled = None;
        let mut command = Vec::new();
        match &write.idempotency {
            Some(idempotency) => idempotency.encode_write(op, applied, &mut command),
            None => {
                let unidentified = || unavailable("this node has not identified the client");
                let credentials = self.node.credentials(client).ok_or_else(unidentified)?;
                let session = pooled.insert(self.http_sessions.take(credentials));
                encode_write(&session.write_id(applied), op, &mut command);
            }
        }
        let since = write.idempotency.as_ref().and_then(|idempotency| idempotency.since);
        let has_since = since.is_some();
        let subject = write.subject(op);
        let request = HttpRequestKind::Write { command, subject, has_since, pooled };
        let reached = applied.max(self.network.written_position);
        Ok(match since {
            // A position in the future would not stop a late retry, but this node may be behind.
            Some(position) if reached < position => Task::CatchUp { position, then: request },
            _ => Task::Request(request),
        })
    }

    fn carry_out(&mut self, key: ConnectionKey, task: Task, received: Instant) {
        let response = match task {
            Task::Respond(response) => response,
            Task::Members => self.members(),
            Task::Scrape(origin) => self.metrics(origin.as_deref()),
            Task::Request(ask) => {
                if let Some((exchange, _)) = self.network.exchange(key) {
                    exchange.ask = ask;
                }
                return self.ask_node(key, received);
            }
            Task::CatchUp { position, then } => {
                if let Some((exchange, _)) = self.network.exchange(key) {
                    exchange.unconfirmed = Some(position);
                }
                return self.carry_out(key, Task::Request(then), received);
            }
            Task::Write(_) => unreachable!("with its body it becomes a request to the node"),
        };
        if let Some((exchange, output)) = self.network.exchange(key) {
            exchange.respond(&response, output);
        }
    }

    fn ask_node(&mut self, key: ConnectionKey, now: Instant) {
        if let Some(Client { http: Some(exchange), in_flight, .. }) = self.network.client(key) {
            *in_flight = 1;
            exchange.since = now;
            exchange.has_next_part = false;
            self.node.request(client_id(key), 0, exchange.request(), self.clock.micros(now));
        }
    }

    /// Retries the HTTP requests that have failed since the last tick.
    pub(crate) fn retry_http(&mut self, now: Instant) {
        for key in std::mem::take(&mut self.network.retries) {
            if let Some(Client { http: Some(exchange), in_flight: 1.., .. }) =
                self.network.client(key)
            {
                if now < exchange.retry_at {
                    self.network.retries.push(key);
                    continue;
                }
                self.node.request(client_id(key), 0, exchange.request(), self.clock.micros(now));
            }
        }
    }

    /// Times out the HTTP requests that have waited for too long. Runs once a second.
    pub(crate) fn time_out_requests(&mut self, now: Instant) {
        let has_timed_out = |connection: &Connection| match &connection.state {
            ConnectionState::Client(Client { http: Some(exchange), in_flight: 1.., .. }) => {
                exchange.has_timed_out(now)
            }
            _ => false,
        };
        let timed_out: Vec<ConnectionKey> = self
            .network
            .iter()
            .filter(|(_, connection)| has_timed_out(connection))
            .map(|(key, _)| key)
            .collect();
        for key in timed_out {
            self.network.time_out_request(key);
        }
    }
}

impl Client {
    /// Refuses a list that is being collected for this client, if its user has used up the quota of
    /// memory for requests. Call it after each reply of the node.
    pub(crate) fn limit_collected_list(&mut self, out: &mut Vec<u8>) {
        if self.http.as_ref().is_some_and(|exchange| exchange.is_collecting())
            && !self.account().has_quota(Resource::Input)
            && let Some(exchange) = &mut self.http
        {
            exchange.has_next_part = false;
            exchange.respond(&refusal::too_many(), out);
        }
    }
}

/// Reserves the memory for the request that is arriving. If there is none, a body is dropped, and
/// refused at its end. The refusal of a head is returned at once.
fn reserve_or_refuse(connection: &mut Connection) -> Option<Task> {
    let Connection { stream, state: ConnectionState::Client(client), .. } = connection else {
        return None;
    };
    let len = match &client.http.as_ref()?.upload {
        Some(Upload { write: None, .. }) => return None,
        Some(Upload { framing, value, .. }) => framing.len_max(value.len()),
        None => stream.input.pending_len(),
    };
    let is_reserved = client.reserve_input(len);
    let exchange = client.http.as_mut()?;
    match &mut exchange.upload {
        Some(Upload { value, .. }) if is_reserved => value.reserve_exact(len - value.len()),
        Some(upload) => *upload = Upload { write: None, value: Vec::new(), ..*upload },
        None if is_reserved => {}
        None => {
            exchange.is_new = false;
            exchange.is_head = stream.input.pending().starts_with(b"HEAD ");
            exchange.closes = true;
            stream.input.consume(len);
            return Some(Task::Respond(refusal::too_many()));
        }
    }
    None
}
