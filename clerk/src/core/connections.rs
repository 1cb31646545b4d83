//! The life of a connection: dial, greeting, frames, and its end.

use wire::limits::{FRAME_BODY_LEN_MAX, TIMEOUT_FACTOR, WELCOME_BODY_LEN_MAX};
use wire::{FrameBuffer, Hello, Kind, Origin, Refused, RefusedReason, Welcome};

use super::pending::Phase;
use super::servers::{Failure, Link, PendingConnection, ServerId};
use super::{Action, AttemptId, ConnectionId, Core};
use crate::reason::Reason;

pub(super) const HTTP_PORT: &str =
    "this port speaks HTTP: name the node's port for clients (--listen-client, 7117 by default)";

impl Core {
    /// Handles a newly established connection by sending the greeting.
    pub fn connected(&mut self, now_us: u64, connection: ConnectionId) {
        let now_us = self.advance_clock(now_us);
        let Some(id) = self.servers.advanced(connection) else { return };
        self.measure_connection(id);
        let buffer = FrameBuffer::new(WELCOME_BODY_LEN_MAX);
        self.servers.get_mut(id).link =
            Link::Greeting { connection, since_us: now_us, is_skipped: false, buffer };
        let mut bytes = Vec::new();
        let token = self.credentials.current().clone();
        self.servers.get_mut(id).token.clone_from(&token);
        wire::encode_hello(&Hello::Client { cluster_id: self.cluster_id, token }, &mut bytes);
        self.actions.push(Action::Send { connection, bytes, number: None });
    }

    /// Handles bytes from a connection, which need not be whole frames.
    pub fn received(&mut self, now_us: u64, connection: ConnectionId, bytes: &[u8]) {
        let now_us = self.advance_clock(now_us);
        let Some(id) = self.servers.advanced(connection) else { return };
        self.servers.heard(id, now_us);
        if !self.servers.get(id).link.is_ready() && bytes.starts_with(b"HTTP/") {
            self.drop_server(
                id,
                Reason::Refused { reason: RefusedReason::NotHello, message: HTTP_PORT.into() },
            );
            return self.proceed();
        }
        let Some(buffer) = self.servers.get_mut(id).link.buffer() else { return };
        buffer.push(bytes);
        self.take_frames(connection, id);
        self.proceed();
    }

    /// Returns the buffer of the bytes that have arrived on a connection.
    pub(crate) fn input(&mut self, connection: ConnectionId) -> Option<&mut wire::FrameBuffer> {
        let id = self.servers.by_connection(connection)?;
        let link = &mut self.servers.get_mut(id).link;
        if link.connection() == Some(connection) { link.buffer() } else { None }
    }

    /// Handles a connection that was closed, or could not be established.
    pub fn closed(&mut self, now_us: u64, connection: ConnectionId, reason: Reason) {
        self.advance_clock(now_us);
        if let Some(id) = self.servers.by_connection(connection) {
            // A refusal in the handshake of TLS is an answer, however late.
            if reason.is_refusal() {
                self.servers.advanced(connection);
            }
            if self.servers.get(id).link.connection() == Some(connection) {
                self.servers.disconnect(id);
                self.server_failed(id, reason);
            } else {
                self.servers.drop_overdue(id);
            }
        }
        self.proceed();
    }

    /// Records how long a server took to accept a connection or to greet. The time counts only if a
    /// request still needs it: a node that continues after a pause is not slow.
    fn measure_connection(&mut self, id: ServerId) {
        let server = self.servers.get_mut(id);
        let Some(PendingConnection { since_us, .. }) = server.link.awaited() else { return };
        for pending in self.requests.values() {
            if pending.depends_on(id)
                || pending.joined.contains(&id)
                || pending.reasons.contains_key(&id)
            {
                self.latency.record(self.now_us, self.now_us - since_us);
                if !pending.request.is_bound() {
                    return server.latency.record(self.now_us, self.now_us - since_us);
                }
            }
        }
    }

    pub(super) fn dial(&mut self, id: ServerId) {
        let connection = self.servers.dial(id, self.now_us);
        self.actions
            .push(Action::Dial { connection, address: self.servers.get(id).address.clone() });
    }

    fn take_frames(&mut self, connection: ConnectionId, id: ServerId) {
        // Any frame may end the connection, and with it the buffer.
        while self.servers.by_connection(connection) == Some(id) {
            let link = &mut self.servers.get_mut(id).link;
            let is_ready = link.is_ready();
            let Some(buffer) = link.buffer() else { return };
            let frame = match buffer.next() {
                Ok(None) => return,
                Ok(Some(frame)) => frame,
                Err(error) => {
                    return self.drop_server(id, Reason::Garbled { message: error.to_string() });
                }
            };
            if is_ready && frame.kind != Kind::Refused {
                match wire::decode_reply(frame) {
                    Ok((attempt_id, reply)) => self.replied(id, AttemptId(attempt_id), reply),
                    Err(error) => {
                        self.drop_server(id, Reason::Garbled { message: error.to_string() })
                    }
                }
            } else {
                match wire::decode_welcome(frame) {
                    Ok(Ok(welcome)) => self.welcomed(connection, id, welcome),
                    Ok(Err(Refused { reason: RefusedReason::NoUser, .. }))
                        if self.has_new_token(id) =>
                    {
                        self.drop_server(id, Reason::OldToken)
                    }
                    Ok(Err(Refused { reason, message })) => {
                        self.drop_server(id, Reason::Refused { reason, message })
                    }
                    Err(error) => {
                        self.drop_server(id, Reason::Garbled { message: error.to_string() })
                    }
                }
            }
        }
    }

    /// Handles a server's greeting: marks the connection as ready, and wakes the requests that wait
    /// for one.
    fn welcomed(&mut self, connection: ConnectionId, id: ServerId, welcome: Welcome) {
        self.greeting_count += 1;
        self.measure_connection(id);
        // A node greets at once, however slow its syncs are.
        for latency in [&mut self.latency, &mut self.servers.get_mut(id).latency] {
            latency.record(self.now_us, welcome.extra_timeout_us / TIMEOUT_FACTOR);
        }
        let overdue = self.servers.drop_overdue(id);
        self.close(overdue);
        let server = self.servers.get_mut(id);
        server.unformed = match welcome.origin.clone() {
            Origin::Known(_) => None,
            Origin::Forming { missing } => Some(Reason::Forming { missing }),
            Origin::Unavailable { message } => Some(Reason::NotReady { message }),
        };
        server.failed = None;
        server.node = Some(welcome.node);
        if let Link::Greeting { buffer, since_us, .. } =
            std::mem::replace(&mut server.link, Link::Down)
        {
            // Otherwise the link is slow, and its replies will be slow, too.
            if self.now_us < since_us + self.timeouts.connect_us {
                server.failed_connections = 0;
            }
            let mut buffer = buffer;
            buffer.set_body_len_max(FRAME_BODY_LEN_MAX);
            server.link = Link::Ready { connection, heard_us: self.now_us, buffer };
        }
        if server.unformed.is_some() {
            server.welcome = None;
            self.learn_members(id, &welcome);
        } else {
            server.welcome = Some(welcome);
            self.take_welcome(id);
        }
        for (number, pending) in &mut self.requests {
            pending.joined.remove(&id);
            // A request may have dialled several servers, and any greeting may decide the cluster.
            if matches!(pending.phase, Phase::Joining(_)) {
                pending.phase = Phase::Choosing;
                self.choosing.insert(*number);
            }
        }
    }

    pub(super) fn learn_members(&mut self, id: ServerId, welcome: &Welcome) {
        self.informed(welcome.leader.is_some());
        let leader = self.servers.learn(id, &welcome.members, welcome.leader);
        self.servers.leader = self.servers.leader.or(leader);
    }

    /// Makes all requests that wait for this server try another one. Those that have gone on to
    /// another already only note the failure.
    pub(super) fn go_elsewhere(&mut self, id: ServerId, reason: &Reason) {
        for (number, pending) in &mut self.requests {
            if pending.joined.remove(&id) || pending.depends_on(id) {
                pending.failed_at(id, reason.clone());
            }
            if pending.depends_on(id) {
                pending.phase = Phase::Choosing;
                self.choosing.insert(*number);
            }
        }
    }

    /// Closes the connection from our side.
    pub(super) fn drop_server(&mut self, id: ServerId, reason: Reason) {
        let connection = self.servers.disconnect(id);
        self.close(connection);
        self.server_failed(id, reason);
    }

    pub(super) fn close(&mut self, connection: Option<ConnectionId>) {
        self.actions.extend(connection.map(|connection| Action::Close { connection }));
    }

    /// Records that the connection to a server is gone, so that the attempts on it will not be
    /// answered.
    pub(super) fn server_failed(&mut self, id: ServerId, reason: Reason) {
        if self.servers.leader == Some(id) {
            self.servers.leader = None;
        }
        if reason.is_silence() {
            self.servers.silent(id, self.now_us + self.timeouts.avoid_us);
        } else {
            // Something answers there, so requests wait for it again, and learn why it fails.
            self.servers.get_mut(id).failed_connections = 0;
        }
        for pending in self.requests.values_mut() {
            let out: Vec<AttemptId> = pending
                .attempts
                .iter()
                .filter(|(_, attempt)| attempt.server == id)
                .map(|(attempt_id, _)| *attempt_id)
                .collect();
            for attempt_id in out {
                pending.lose(attempt_id);
                self.attempts.remove(&attempt_id);
            }
        }
        self.go_elsewhere(id, &reason);
        self.servers.get_mut(id).failed = Some(Failure { at_us: self.now_us, reason });
    }

    /// Returns whether the access token has changed since this server was last greeted.
    fn has_new_token(&mut self, id: ServerId) -> bool {
        *self.credentials.current() != self.servers.get(id).token
    }

    /// Returns how long a server is not dialled again after it has failed. Nodes count wrong
    /// tokens, so a refused access token is not repeated with every pass over the servers.
    pub(super) fn redial_us(&mut self, id: ServerId) -> u64 {
        match self.servers.get(id).failed {
            Some(Failure {
                reason: Reason::Refused { reason: RefusedReason::NoUser, .. }, ..
            }) => {
                if self.has_new_token(id) {
                    0
                } else {
                    self.timeouts.avoid_us
                }
            }
            _ => self.timeouts.redial_us,
        }
    }
}
