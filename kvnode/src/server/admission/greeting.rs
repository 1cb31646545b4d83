//! The first frame in both directions: identifies the other side, and accepts or refuses it. A
//! refusal is sent with its reason.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::Instant;

use raft::NodeId;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{Hello, PeerHello, Purpose, Refused, RefusedReason};

use super::listener::enable_keepalive;
use crate::server::connection::{
    Client, CloseReason, ConnectionKey, ConnectionState, ListenerKind, ReadStatus,
};
use crate::server::http::response::{Delivery, Response};
use crate::server::limits::{REFUSAL_REPEATED, REFUSALS_MAX};
use crate::server::network::client_id;
use crate::server::stream::StreamEnd;
use crate::server::{CLIENT_LISTENER, HTTP_LISTENER, Inviter, PEER_LISTENER, Server};

fn refuse(reason: RefusedReason, message: String) -> CloseReason {
    CloseReason::Refuse(Refused { reason, message })
}

fn is_http(first: &[u8]) -> bool {
    ["GET ", "PUT ", "POST ", "HEAD ", "DELETE "]
        .iter()
        .any(|method| first.starts_with(method.as_bytes()))
}

impl Server {
    /// Logs a notice if the cluster has no admin, and so is open to every client. Call it when the
    /// state is loaded.
    pub(crate) fn log_access(&self) {
        // A new member does not know the users yet.
        if !self.node.takes_tokens() && self.node.state().members.count() > 0 {
            tracing::info!(
                "there is no admin yet, so every client without a role may read and write \
                 everything. See `kvcli help user`"
            );
        }
    }

    /// Reads the greeting of an accepted connection if it has arrived, and admits or refuses the
    /// sender.
    pub(crate) fn read_hello(
        &mut self,
        key: ConnectionKey,
        now: Instant,
    ) -> Result<ReadStatus, CloseReason> {
        let Some(connection) = self.network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        let Some(kind) = connection.accepted_by else { return Ok(ReadStatus::Drained) };
        let mut hello = connection.hello.take().map(|hello| *hello);
        let status = if hello.is_some() {
            Ok(ReadStatus::More)
        } else {
            connection.read(&mut 0, |frame, _, _, _| {
                hello = Some(
                    wire::decode_hello(frame)
                        .map_err(|error| CloseReason::Refuse(Refused::unreadable(&error)))?,
                );
                Ok(ControlFlow::Break(()))
            })
        };
        if status.is_err() && is_http(connection.stream.input.pending()) {
            let elsewhere = self
                .listeners
                .get(HTTP_LISTENER.0)
                .map_or("start the node with --listen-http".to_owned(), |http| {
                    format!("use port {}", http.address.port())
                });
            let whom =
                if kind == ListenerKind::Client { "kvcli" } else { "the nodes of the cluster" };
            Response::text(
                "400 Bad Request",
                format!("this port is for {whom}, not for HTTP: {elsewhere}"),
            )
            .write(Delivery::LAST, connection.stream.output.buffer());
            let _ = connection.stream.send(now);
            let remote = connection.remote;
            self.network.linger(key);
            self.log_closed(
                remote,
                &CloseReason::Violation("it speaks HTTP at another port".to_owned()),
                now,
            );
            return Ok(ReadStatus::More);
        }
        let status = status?;
        let waits = matches!(
            &hello,
            Some(Hello::Client { token, .. }) if kind == ListenerKind::Client
                && self.catches_up_for(key, token.as_ref(), now)
        );
        let Some(connection) = self.network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        if waits {
            connection.hello = hello.map(Box::new);
            return Ok(ReadStatus::Drained);
        }
        let has_tls = connection.stream.socket.is_encrypted();
        match (hello, kind) {
            (None, _) => return Ok(status),
            (Some(Hello::Client { cluster_id, token }), ListenerKind::Client) => {
                let node = &mut self.node;
                let from = (&connection.stream.socket, connection.remote);
                let takes_tokens = node.takes_tokens();
                let identify =
                    |credentials| node.client_greeted(client_id(key), cluster_id, credentials);
                let welcome = self
                    .error_limits
                    .check(from, token.as_ref(), takes_tokens, identify)
                    .map_err(CloseReason::Refuse)?;
                let account = self.node.account(client_id(key));
                let mut client = Client::new(&account, now);
                client.move_to(&account, self.clients_max).map_err(CloseReason::Refuse)?;
                self.admit(key, ConnectionState::Client(client), |out| {
                    wire::encode_welcome(&welcome, out)
                });
            }
            (Some(Hello::Peer { cluster_id, purpose, peer }), ListenerKind::Peer) => {
                self.check_certificate(key, &peer.name, None)?;
                if cluster_id != self.cluster_id && self.node.is_expected_by(&peer) {
                    self.invited_by =
                        Some(Inviter { address: peer.peer_addr.clone(), name: peer.name.clone() });
                }
                self.node.check_peer(cluster_id, &peer).map_err(CloseReason::Refuse)?;
                self.check_certificate(key, &peer.name, Some(peer.node))?;
                self.node
                    .greeted(&peer)
                    .map_err(|refused| self.refuse_peer(peer.node, refused, now))?;
                self.network.http_addrs.insert(peer.node, peer.http_addr.clone());
                if !self.links.contains(peer.node) {
                    self.update_members(now); // it has just become one, and waits for the leader
                }
                self.links.dial_now(peer.node, has_tls, now);
                let answer = self.node.hello(None);
                self.admit(
                    key,
                    ConnectionState::Peer {
                        node: peer.node,
                        purpose,
                        heard: now,
                        progress_sent: now,
                    },
                    |out| wire::encode_peer_welcome(&answer, out),
                );
                self.node.link_accepted(peer.node, purpose);
                // A peer that dials again has dropped the older connection.
                if let Some(older) = self.network.accepted.insert((peer.node, purpose), key) {
                    self.network.remove(older);
                }
            }
            (Some(Hello::Join { name }), _) => {
                self.check_certificate(key, &name, None)?;
                let invitation = self.node.invite(&name).map_err(CloseReason::Refuse)?;
                self.admit(key, ConnectionState::Closing { since: now }, |out| {
                    wire::encode_invitation(&invitation, out)
                });
            }
            (Some(Hello::Client { .. }), ListenerKind::Peer) => {
                let clients = self.listeners[CLIENT_LISTENER.0].address;
                return Err(refuse(
                    RefusedReason::NotHello,
                    format!(
                        "this address is for the nodes of the cluster; clients connect to \
                         {clients}"
                    ),
                ));
            }
            (Some(Hello::Peer { .. }), ListenerKind::Client) => {
                let peers = self.listeners[PEER_LISTENER.0].address;
                return Err(refuse(
                    RefusedReason::NotHello,
                    format!("this address is for clients; nodes connect to {peers}"),
                ));
            }
        }
        Ok(ReadStatus::More)
    }

    /// Moves a greeted connection to `state`, allows it frames of full length, and queues the
    /// answer.
    fn admit(
        &mut self,
        key: ConnectionKey,
        state: ConnectionState,
        answer: impl FnOnce(&mut Vec<u8>),
    ) {
        if let Some(connection) = self.network.get_mut(key) {
            connection.state = state;
            connection.greeting_slot = None;
            connection.stream.input.set_body_len_max(FRAME_BODY_LEN_MAX);
        }
        self.network.write(key, answer);
    }

    /// Turns the refusal of a peer into a reason for closing. For a wrong disk, it logs the id that
    /// the member joined with, which helps an operator to find the right directory. The peer is not
    /// told.
    fn refuse_peer(&mut self, node: NodeId, refused: Refused, now: Instant) -> CloseReason {
        if refused.reason == RefusedReason::WrongDisk
            && let Some(disk_id) = self.node.disk_id_of(node)
        {
            let line = format!("{} joined with disk id {disk_id}", self.node.name_of(node));
            if self.should_log(&line, now) {
                tracing::warn!("{line}; a node with another disk id is refused");
            }
        }
        CloseReason::Refuse(refused)
    }

    /// Completes a non-blocking connect: sends our greeting, or closes the connection if it failed.
    pub(crate) fn finish_dial(&mut self, key: ConnectionKey, read_closed: bool, now: Instant) {
        let Some(connection) = self.network.get_mut(key) else { return };
        let ConnectionState::Dialled { peer, purpose, connected } = &mut connection.state else {
            return;
        };
        let socket = connection.stream.socket.tcp();
        match socket.take_error() {
            Ok(None) => {}
            Ok(Some(error)) | Err(error) => {
                return self.close(key, CloseReason::Stream(StreamEnd::Error(error)), now);
            }
        }
        match socket.peer_addr() {
            Ok(_) => {}
            // The connect is still in progress.
            Err(error) if error.kind() == std::io::ErrorKind::NotConnected => return,
            Err(error) => {
                return self.close(key, CloseReason::Stream(StreamEnd::Error(error)), now);
            }
        }
        *connected = true;
        let peer = *peer;
        let purpose = *purpose;
        // Output is written once per turn, so Nagle's algorithm would only add delay.
        let _ = socket.set_nodelay(true);
        // Entries that arrive keep the other links to that peer from timing out, so a dead
        // connection must be found by the kernel.
        let _ = enable_keepalive(socket);
        self.links.connected(peer, purpose, now);
        let hello =
            Hello::Peer { cluster_id: self.cluster_id, purpose, peer: self.node.hello(Some(peer)) };
        self.network.write(key, |out| wire::encode_hello(&hello, out));
        // Data that came with the same event causes no other event.
        if let Some(connection) = self.network.get_mut(key) {
            connection.stream.readable = true;
            connection.stream.read_closed = read_closed;
        }
        self.network.queue(key);
    }

    /// Reads a peer's answer to our greeting if it has arrived, and starts to use the connection
    /// for messages to that peer.
    pub(crate) fn read_welcome(
        &mut self,
        key: ConnectionKey,
        peer: NodeId,
        purpose: Purpose,
        now: Instant,
    ) -> Result<ReadStatus, CloseReason> {
        let Some(connection) = self.network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        let mut answer: Option<PeerHello> = None;
        let status = connection.read(&mut 0, |frame, _, _, _| {
            let refused = |_| CloseReason::refused_by_peer(frame.body);
            answer = Some(wire::decode_peer_welcome(frame)?.map_err(refused)?);
            Ok(ControlFlow::Break(()))
        })?;
        let Some(answer) = answer else { return Ok(status) };
        if answer.node != peer {
            let message = format!(
                "this connection was meant for node {}, and node {} answers",
                peer.0, answer.node.0
            );
            return Err(refuse(RefusedReason::WrongNode, message));
        }
        self.node.greeted(&answer).map_err(|refused| self.refuse_peer(peer, refused, now))?;
        self.network.http_addrs.insert(peer, answer.http_addr);
        let event = self.links.greeted(peer, purpose, answer.incarnation, now);
        self.handle_peer_event(peer, event);
        self.network.open_route(peer, purpose, key);
        self.node.link_opened(peer, purpose);
        Ok(ReadStatus::More)
    }

    /// Sends the refusal if `reason` is one. Returns `reason` if the connection is to be closed
    /// now, and `None` if it stays open so that the other side can read the refusal.
    pub(crate) fn send_refusal(
        &mut self,
        key: ConnectionKey,
        reason: CloseReason,
        now: Instant,
    ) -> Option<CloseReason> {
        let CloseReason::Refuse(refused) = &reason else { return Some(reason) };
        let Some(connection) = self.network.get_mut(key) else { return Some(reason) };
        if matches!(connection.state, ConnectionState::Client(_)) {
            if !connection.has_not_greeted() || refused.reason != RefusedReason::Other {
                // A greeted client has done nothing wrong: closing an idle connection needs no
                // refusal.
                return Some(reason);
            }
            // It speaks HTTP, and no TLS. If its certificate is refused, it has got an alert, and
            // nothing else is sent.
            let response = Response::text(
                "400 Bad Request",
                "this address needs TLS, and a certificate or a token: use https://",
            );
            response.write(Delivery::LAST, connection.stream.output.buffer());
            let remote = connection.remote;
            let _ = connection.stream.send(now);
            self.network.linger(key);
            self.log_closed(remote, &reason, now);
            return None;
        }
        let kind = connection.kind();
        let out = connection.stream.output.buffer();
        match kind {
            ListenerKind::Peer => wire::encode_peer_refused(refused, &self.node.refuser(), out),
            ListenerKind::Client => wire::encode_refused(refused, out),
        }
        // One small frame always fits into the kernel's empty buffer, unless the connection is
        // broken.
        let _ = connection.stream.send(now);
        connection.stream.finish();
        // A connection above the limit must free its descriptor at once, and a dialled one its
        // link.
        if refused.reason == RefusedReason::TooManyConnections
            || matches!(connection.state, ConnectionState::Dialled { .. })
        {
            return Some(reason);
        }
        connection.state = ConnectionState::Closing { since: now };
        let remote = connection.remote;
        self.network.queue(key);
        self.log_closed(remote, &reason, now);
        None
    }

    /// Logs and counts why a connection was closed: once per reason, address and
    /// `REFUSAL_REPEATED`, since most refused clients retry.
    pub(crate) fn log_closed(&mut self, remote: SocketAddr, reason: &CloseReason, now: Instant) {
        self.refused_count += 1;
        let line = format!("{}: {reason}", remote.ip());
        if self.should_log(&line, now) && !self.closed_log.add(remote, reason, now) {
            self.refusals.remove(&line); // the next one is logged
        }
    }

    /// Returns whether `what` was not logged within `REFUSAL_REPEATED`, and if so notes it as
    /// logged.
    pub(crate) fn should_log(&mut self, what: &str, now: Instant) -> bool {
        if self
            .refusals
            .get(what)
            .is_some_and(|logged_at| now.duration_since(*logged_at) < REFUSAL_REPEATED)
        {
            return false;
        }
        if self.refusals.len() >= REFUSALS_MAX {
            self.refusals.clear();
        }
        self.refusals.insert(what.to_owned(), now);
        true
    }
}
