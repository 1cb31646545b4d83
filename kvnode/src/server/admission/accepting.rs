//! Accepts connections, and limits their number.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::Token;
use wire::limits::HELLO_BODY_LEN_MAX;
use wire::{Refused, RefusedReason};

use super::greeting_slots::GreetingSlot;
use super::listener::Accepted;
use crate::server::connection::{
    Client, CloseReason, Connection, ConnectionKey, ConnectionState, ListenerKind,
};
use crate::server::limits::{
    GREETING_MAX, HTTP_HEAD_LEN_MAX, LEASE_HOLDER_KEPT, greetings_open_max,
};
use crate::server::stream::Stream;
use crate::server::work_queues::work_for;
use crate::server::{CLIENT_LISTENER, HTTP_LISTENER, PEER_LISTENER, Server};

impl Server {
    /// Accepts connections for a limited time per listener.
    pub(crate) fn accept(&mut self, now: Instant) {
        let slice = self.network.slice;
        let mut accept_from = |listener| work_for(slice, || self.accept_one(listener, now));
        self.has_more_to_accept =
            accept_from(PEER_LISTENER) | accept_from(CLIENT_LISTENER) | accept_from(HTTP_LISTENER);
    }

    /// Accepts one connection from the listener with this token. Returns whether more may be
    /// waiting.
    fn accept_one(&mut self, token: Token, now: Instant) -> bool {
        let Some(listener) = self.listeners.get_mut(token.0).filter(|listener| listener.pending)
        else {
            return false;
        };
        match listener.accept() {
            Accepted::Stream(socket, remote) => {
                let kind = listener_kind(token);
                let slot = match self.take_greeting_slot(kind, remote, now) {
                    Ok(slot) => slot,
                    Err(reason) => {
                        self.log_closed(remote, &reason, now);
                        return true;
                    }
                };
                let (len_max, state) = match token {
                    HTTP_LISTENER => (
                        HTTP_HEAD_LEN_MAX,
                        ConnectionState::Client(Client::with_http(
                            &self.node.requests.shares.common,
                            now,
                        )),
                    ),
                    _ => (HELLO_BODY_LEN_MAX, ConnectionState::Handshaking { since: now }),
                };
                let stream =
                    self.accepted(socket, token).map(|socket| Stream::new(socket, len_max));
                let connection = |stream| Connection {
                    greeting_slot: Some(slot),
                    ..Connection::new(stream, remote, Some(kind), state)
                };
                match stream.and_then(|stream| self.network.add(connection(stream))) {
                    Ok(key) => self.enforce_connection_limit(kind, key, now),
                    Err(error) => drop(self.closed_log.add(remote, error, now)),
                }
            }
            Accepted::NoDescriptor(remote) => self.out_of_descriptors(remote, now),
            Accepted::Nobody => return false,
        }
        self.limit_unauthenticated(now);
        true
    }

    /// Reserves a slot for a connection that has yet to send its greeting. Fails if its address has
    /// too many of those or, because TLS handshakes are expensive, too many recent failures.
    fn take_greeting_slot(
        &mut self,
        kind: ListenerKind,
        remote: SocketAddr,
        now: Instant,
    ) -> Result<GreetingSlot, CloseReason> {
        if self.certificates.is_some()
            && self.error_limits.greetings[kind as usize].is_blocked(remote.ip(), now)
        {
            return Err(CloseReason::Violation(
                "too many connections from there fail before their greeting".to_owned(),
            ));
        }
        let max = greetings_open_max(self.connections_max(kind));
        let slot = self.greeting_slots[kind as usize].take(remote.ip(), max);
        slot.ok_or_else(|| {
            CloseReason::Violation(format!("{max} connections from there have not greeted yet"))
        })
    }

    /// Closes unauthenticated connections if they hold too much memory. It frees a quarter of the
    /// limit, so that the next connections cause no further search.
    pub(crate) fn limit_unauthenticated(&mut self, now: Instant) {
        let max = self.network.unauthenticated_bytes_max;
        if self.network.unauthenticated_bytes <= max {
            return;
        }
        // The oldest connections of the address with the most are closed first.
        let rank = |(key, connection): (ConnectionKey, &Connection)| {
            Some((
                Reverse(Arc::strong_count(connection.greeting_slot.as_ref()?)),
                connection.idle_since()?,
                key,
            ))
        };
        let mut ranked: Vec<_> = self.network.iter().filter_map(rank).collect();
        ranked.sort_unstable();
        for (.., key) in ranked {
            if self.network.unauthenticated_bytes <= max / 4 * 3 {
                return;
            }
            self.close(
                key,
                CloseReason::Violation(
                    "too many connections from there are not authenticated".to_owned(),
                ),
                now,
            );
        }
    }

    fn connections_max(&self, kind: ListenerKind) -> usize {
        match kind {
            ListenerKind::Client => self.clients_max,
            ListenerKind::Peer => self.incoming_max,
        }
    }

    /// Closes the longest idle connection if accepting `newest` has exceeded the limit. It may be
    /// dead, and a live client reconnects when it needs to. Greeted clients count as used
    /// `GREETING_MAX` later than they were, so that many silent connections cannot push out active
    /// clients. A client that keeps a lease alive does not count as idle. The newest is refused
    /// only if none is idle.
    fn enforce_connection_limit(
        &mut self,
        kind: ListenerKind,
        newest: ConnectionKey,
        now: Instant,
    ) {
        let max = self.connections_max(kind);
        let message = match kind {
            ListenerKind::Client => format!("this node has {max} clients already"),
            ListenerKind::Peer => format!("the address for nodes has {max} connections already"),
        };
        if self.network.count(kind) <= max {
            return;
        }
        let Server { network, idle, .. } = self;
        let all = || {
            network
                .iter()
                .filter(|(_, connection)| connection.accepted_by == Some(kind))
                .map(|(key, _)| key)
        };
        let idle_since = |key| {
            let connection = network.get(key).filter(|_| key != newest)?;
            let favour = match &connection.state {
                ConnectionState::Client(Client { lease_used: Some(used), .. })
                    if now.duration_since(*used) < LEASE_HOLDER_KEPT =>
                {
                    return None;
                }
                ConnectionState::Client(client) if client.is_new_since().is_none() => GREETING_MAX,
                _ => Duration::ZERO,
            };
            Some(connection.idle_since()? + favour)
        };
        let longest = idle[kind as usize].take_longest_idle(now, all, idle_since);
        let reason =
            CloseReason::Refuse(Refused { reason: RefusedReason::TooManyConnections, message });
        self.close(longest.unwrap_or(newest), reason, now);
    }

    /// Logs that a connection was closed at once, because no file descriptor was left.
    fn out_of_descriptors(&mut self, remote: SocketAddr, now: Instant) {
        const WHAT: &str = "no file descriptor is left: raise LimitNOFILE";
        if self.should_log(WHAT, now) {
            self.closed_log.add(remote, WHAT, now);
        }
    }
}

fn listener_kind(token: Token) -> ListenerKind {
    if token == PEER_LISTENER { ListenerKind::Peer } else { ListenerKind::Client }
}
