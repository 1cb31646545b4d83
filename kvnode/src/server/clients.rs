//! Reads clients' requests and closes slow clients. Limits keep one client from starving the
//! others, and no connection stays open for ever.

use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::{Duration, Instant};

use node::shares::Resource;
use node::work::REQUEST_WORK;
use wire::limits::READ_BUFFER_LEN;
use wire::{BusyReason, RejectedReason, Reply, RequestError};

use super::Server;
use super::buffers::allowance;
use super::connection::{
    CloseReason, Connection, ConnectionKey, ConnectionState, ListenerKind, ReadStatus,
};
use super::limits::{
    CLIENT_IDLE_MAX, CLIENT_REQUEST_MAX, CLIENT_STALLED_MAX, CLIENT_STALLED_WHEN_FULL_MAX,
    GREETING_MAX, LONG_PIPELINE_BYTES_MIN, TINY_MESSAGE_LEN, TURN_CONNECTION_BYTES_MAX,
    TURN_REQUEST_BYTES_MAX, TURN_SMALL_BYTES_MAX,
};
use super::network::client_id;
use super::stream::StreamEnd;

impl Server {
    /// Reads requests of a client, up to its limits on requests in flight and on unsent replies.
    pub(crate) fn serve_client(
        &mut self,
        key: ConnectionKey,
        now: Instant,
    ) -> Result<ReadStatus, CloseReason> {
        let Some(client) = self.network.client(key) else { return Ok(ReadStatus::Drained) };
        if client.http.is_none() && self.node.is_restricted() {
            // Its user may have been added or removed since.
            client
                .move_to(&self.node.account(client_id(key)), self.clients_max)
                .map_err(CloseReason::Refuse)?;
        }
        let account = Rc::clone(client.account());
        if !account.may_work() {
            self.network.defer(key);
            return Ok(ReadStatus::Drained);
        }
        let is_full = self.is_turn_full();
        let Server { node, network, clock, request_bytes, .. } = self;
        let Some(connection) = network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        let unsent = connection.stream.output.len();
        let pending = connection.stream.input.pending_len();
        let ConnectionState::Client(client) = &mut connection.state else {
            return Ok(ReadStatus::Drained);
        };
        client.used = now;
        connection.stream.read_len_max =
            allowance(&account, Resource::Input).max(client.reserved_len.saturating_sub(pending));
        if connection.stream.read_closed
            && client.http.as_ref().is_some_and(|exchange| exchange.is_endless())
        {
            return Err(StreamEnd::Eof.into()); // nobody watches any more
        }
        if !client.may_send_request(unsent) {
            client.paused = true;
            return Ok(ReadStatus::Drained);
        }
        // In a full turn small requests are still read, so that they do not wait behind many large
        // ones.
        let is_one_request = client.unfinished_since.is_some() || client.http.is_some();
        let is_large =
            pending >= if is_one_request { READ_BUFFER_LEN } else { LONG_PIPELINE_BYTES_MIN };
        if *request_bytes >= TURN_SMALL_BYTES_MAX || (is_full && is_large) {
            return Ok(ReadStatus::More);
        }
        if client.http.is_some() {
            return self.serve_http(key, now);
        }
        let share = if is_full { 1 } else { TURN_CONNECTION_BYTES_MAX };
        let takes_one = client.is_output_exhausted();
        let mut paused = false;
        let mut stopped = false;
        let mut whole = false;
        let mut answered = false;
        let mut bytes = 0;
        let status = connection.read_share(share, &mut bytes, |frame, output, state, received| {
            let ConnectionState::Client(client) = state else { unreachable!("a client stays one") };
            whole = true;
            client.reserved_len = 0;
            *request_bytes += frame.body.len();
            match wire::decode_request(frame) {
                Ok((request_id, request)) => {
                    node.request(client_id(key), request_id, request, clock.micros(received));
                    client.in_flight += 1;
                }
                // The client is newer than this node. It gets an error, and may continue with
                // requests that both know.
                Err(RequestError::Unknown { request_id, .. }) => {
                    wire::encode_reply(
                        request_id,
                        &Reply::Rejected { reason: RejectedReason::Version },
                        output.buffer(),
                    );
                    answered = true;
                    node.requests.shares.charge(&account, REQUEST_WORK + frame.body.len());
                }
                Err(error @ RequestError::Malformed(_)) => return Err(error.into()),
            }
            paused = !client.may_send_request(output.len());
            client.paused = paused;
            stopped = paused
                || takes_one
                || !account.may_work()
                || *request_bytes >= TURN_REQUEST_BYTES_MAX;
            Ok(if stopped { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        answered |= status.is_ok() && refuse_unless_reserved(connection);
        connection.note_request(whole, stopped, now);
        network.client_traffic.received_bytes += bytes;
        if answered {
            network.mark_unsent(key);
        }
        if paused { status.map(|_| ReadStatus::Drained) } else { status }
    }

    /// Tells the node which clients can take more replies again, after too many unsent bytes had
    /// held theirs back.
    pub(crate) fn resume_replies(&mut self) {
        let Server { node, network, .. } = self;
        network.clients_with_capacity(|key| node.client_drained(client_id(key)));
    }

    /// Closes connections that have timed out. Runs once a second.
    pub(crate) fn close_timed_out(&mut self, now: Instant) {
        self.network.release_buffers();
        for slots in &mut self.greeting_slots {
            slots.forget_unused();
        }
        if !self.network.queues(ListenerKind::Client).closing.is_empty() {
            return; // The connections of the last run are not all closed yet.
        }
        let peer_silent_max = self.links.peer_silent_max();
        let closing: Vec<(ConnectionKey, CloseReason)> = self
            .network
            .iter()
            .filter_map(|(key, connection)| {
                Some((key, timeout_reason(connection, peer_silent_max, now)?))
            })
            .collect();
        for (key, reason) in closing {
            if let Some(connection) = self.network.get(key)
                && connection.has_stalled_send_queue(now)
            {
                connection.reset_on_close();
            }
            self.network.close_later(key, reason);
        }
    }

    /// Estimates the memory that clients make this node hold.
    pub(crate) fn clients_bytes(&self) -> u64 {
        let common = &self.node.requests.shares.common;
        let resources = [
            Resource::Input,
            Resource::Output,
            Resource::Requests,
            Resource::LongWrites,
            Resource::Watches,
        ];
        resources.into_iter().map(|resource| common.held_by_all(resource) as u64).sum()
    }
}

/// Reserves the memory for the request that is arriving from a client of the native protocol. If
/// there is none, drops the request, answers *busy*, and returns true.
fn refuse_unless_reserved(connection: &mut Connection) -> bool {
    let Connection { stream, state: ConnectionState::Client(client), .. } = connection else {
        return false;
    };
    let Some((len, body)) = stream.input.incomplete() else { return false };
    let Some(request_id) = body.first_chunk().copied().map(u64::from_le_bytes) else {
        return false;
    };
    // The buffer may double as it grows.
    if client.reserve_input(len.next_power_of_two()) {
        return false;
    }
    stream.input.skip_incomplete();
    let busy = Reply::Busy { reason: BusyReason::Waiting };
    wire::encode_reply(request_id, &busy, stream.output.buffer());
    true
}

/// Returns why a connection has timed out, if it has.
fn timeout_reason(
    connection: &Connection,
    peer_silent_max: Duration,
    now: Instant,
) -> Option<CloseReason> {
    let timed_out = |since: Instant, max: Duration| now.duration_since(since) >= max;
    let bad = |what: &str| Some(CloseReason::Violation(what.to_owned()));
    if connection.has_stalled_send_queue(now) {
        return bad("it does not read its replies");
    }
    let client = match &connection.state {
        ConnectionState::Handshaking { since } if timed_out(*since, GREETING_MAX) => {
            return bad("it sent no greeting in time");
        }
        ConnectionState::Closing { since } if timed_out(*since, GREETING_MAX) => {
            return Some(CloseReason::Idle);
        }
        ConnectionState::Peer { heard, .. } if timed_out(*heard, peer_silent_max) => {
            return bad("no message from this peer in time");
        }
        ConnectionState::Client(client) => client,
        _ => return None,
    };
    if client.is_new_since().is_some_and(|since| timed_out(since, GREETING_MAX)) {
        return Some(CloseReason::Idle);
    }
    let output = &connection.stream.output;
    // While the output of its user is at its limit, a client that does not read gets less time.
    let blocks_others =
        output.len() > TINY_MESSAGE_LEN && !client.account().has_quota(Resource::Output);
    let max = if blocks_others { CLIENT_STALLED_WHEN_FULL_MAX } else { CLIENT_STALLED_MAX };
    if output.waiting_since().is_some_and(|since| timed_out(since, max)) {
        return bad("it does not read its replies");
    }
    // Data that we have not read yet is not the client's delay.
    let is_ours = connection.queued || connection.stream.readable;
    let stalls_others = client.input.amount() > TINY_MESSAGE_LEN
        && !client.account().has_quota(Resource::Input)
        && timed_out(connection.stream.received, CLIENT_STALLED_WHEN_FULL_MAX);
    let is_late = |since| stalls_others || timed_out(since, CLIENT_REQUEST_MAX);
    if !is_ours && client.unfinished_since.is_some_and(is_late) {
        return bad("it does not finish its request");
    }
    connection
        .idle_since()
        .is_some_and(|since| timed_out(since, CLIENT_IDLE_MAX))
        .then_some(CloseReason::Idle)
}
