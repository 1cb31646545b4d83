//! All connections and their output. Messages and replies are encoded into each connection's
//! buffer, which is written to the socket once per turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mio::{Interest, Registry, Token};
use node::limits::{LINK_OUTPUT_BYTES_MAX, QUEUE_CAPACITY_KEPT, quota};
use node::link::PeerLinks;
use node::shares::{Account, Resource};
use node::{Applied, AuditRecord, ClientId, Outbox, State};
use raft::{Index, Message, NodeId};
use slotmap::{Key, KeyData, SlotMap};
use wire::{FrameBuffer, PeerFrame, Purpose, Reply, WriteOutcome, Written};

use super::buffers::allowance;
use super::connection::{
    Client, CloseReason, Connection, ConnectionKey, ConnectionState, ListenerKind, TokenCheck,
};
use super::http::exchange::Exchange;
use super::limits::{
    CLIENT_OUTPUT_BYTES_MAX, SMALL_MESSAGE_LEN, UNAUTHENTICATED_BYTES_MAX, unauthenticated_bytes,
};
use super::send_queues::SendQueues;
use super::stream::{Output, Stream};
use super::work_queues::{WorkQueues, work_for};
use crate::logs::apply_trace::ApplyTrace;
use crate::logs::audit_log::AuditLog;

pub(crate) struct Network {
    registry: Registry,
    connections: SlotMap<ConnectionKey, Connection>,
    client_count: usize,
    incoming_count: usize,
    /// Clients with replies that wait for output capacity, oldest first.
    awaiting_capacity: VecDeque<ConnectionKey>,
    /// The clients whose replies may still be in the kernel, or `None` if that memory is not
    /// charged to this process.
    pub(crate) send_queues: Option<SendQueues>,
    /// The clients that are not read because their user has used up its share of the work in this
    /// event-loop turn, by the id of the user's quota record (`Account`).
    deferred: BTreeMap<u64, Deferred>,
    /// HTTP requests that are made again at the next tick.
    pub(crate) retries: Vec<ConnectionKey>,
    /// The time added to timeouts while the cluster is slow, from `Node::extra_timeout_us`.
    pub(crate) extra_timeout: Duration,
    /// The highest position in a response to an HTTP write. A follower forwards such replies before
    /// it has applied their entries, and clients name them as the `since` of their next write.
    pub(crate) written_position: Index,
    /// Memory of connections that are not authenticated.
    pub(crate) unauthenticated_bytes: usize,
    pub(crate) unauthenticated_bytes_max: usize,
    peer_queues: WorkQueues,
    client_queues: WorkQueues,
    /// The time limit for each phase of an event-loop turn that serves clients, such as reading or
    /// flushing their connections.
    pub(crate) slice: Duration,
    /// The read buffer shared by all connections that have no incomplete frame.
    read_buffer: Vec<u8>,
    /// The outgoing connection for each peer and kind of traffic, once its greeting is answered.
    routes: BTreeMap<(NodeId, Purpose), ConnectionKey>,
    /// Where peers serve HTTP.
    pub(crate) http_addrs: BTreeMap<NodeId, String>,
    /// The incoming connection for each peer and kind of traffic.
    pub(crate) accepted: BTreeMap<(NodeId, Purpose), ConnectionKey>,
    /// The connections, by peer and kind of traffic, whose output buffer was too full for a
    /// message.
    pub(crate) overflowed: BTreeSet<(NodeId, Purpose)>,
    /// Bytes to and from peers since the node last counted them.
    pub(crate) peer_bytes: u64,
    /// Bytes received from clients, and sent to them.
    pub(crate) client_traffic: Traffic,
    trace: Option<ApplyTrace>,
    pub(crate) audit: Option<AuditLog>,
    now: Instant,
}

/// Counts of the bytes transferred since the start, for the metrics.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

/// The connections of one user that are not read for now, because the user has used up its fair
/// share of the node's work.
struct Deferred {
    account: Rc<Account>,
    keys: Vec<ConnectionKey>,
}

/// Returns the mio token of a connection. Keys are at least 2^32 as numbers, so small tokens are
/// free for listeners and the like.
pub(crate) fn token(key: ConnectionKey) -> Token {
    Token(
        usize::try_from(key.data().as_ffi())
            .expect("64-bit tokens: this program is for 64-bit machines"),
    )
}

pub(crate) fn key(token: Token) -> ConnectionKey {
    KeyData::from_ffi(token.0 as u64).into()
}

pub(crate) fn client_id(key: ConnectionKey) -> ClientId {
    ClientId(key.data().as_ffi())
}

impl Network {
    pub(crate) fn new(
        registry: Registry,
        trace: Option<ApplyTrace>,
        slice: Duration,
        memory: Option<u64>,
        now: Instant,
    ) -> Network {
        Network {
            registry,
            connections: SlotMap::with_key(),
            client_count: 0,
            incoming_count: 0,
            deferred: BTreeMap::new(),
            retries: Vec::new(),
            unauthenticated_bytes: 0,
            unauthenticated_bytes_max: quota(UNAUTHENTICATED_BYTES_MAX, memory),
            awaiting_capacity: VecDeque::new(),
            send_queues: None,
            peer_queues: WorkQueues::default(),
            client_queues: WorkQueues::default(),
            slice,
            read_buffer: Vec::new(),
            routes: BTreeMap::new(),
            http_addrs: BTreeMap::new(),
            accepted: BTreeMap::new(),
            overflowed: BTreeSet::new(),
            peer_bytes: 0,
            client_traffic: Traffic::default(),
            trace,
            audit: None,
            extra_timeout: Duration::ZERO,
            written_position: Index(0),
            now,
        }
    }

    pub(crate) fn set_now(&mut self, now: Instant) {
        self.now = now;
    }

    /// Returns the number of open connections that were accepted by listeners of this kind.
    pub(crate) fn count(&self, kind: ListenerKind) -> usize {
        match kind {
            ListenerKind::Client => self.client_count,
            ListenerKind::Peer => self.incoming_count,
        }
    }

    pub(crate) fn add(&mut self, connection: Connection) -> io::Result<ConnectionKey> {
        self.client_count += usize::from(connection.accepted_by == Some(ListenerKind::Client));
        self.incoming_count += usize::from(connection.accepted_by == Some(ListenerKind::Peer));
        let key = self.connections.insert(connection);
        let socket = self.connections[key].stream.socket.tcp_mut();
        // Register both interests once. The poll is edge-triggered, so an idle writable socket
        // costs one event in its life.
        if let Err(error) =
            self.registry.register(socket, token(key), Interest::READABLE | Interest::WRITABLE)
        {
            self.remove(key);
            return Err(error);
        }
        self.count_unauthenticated(key);
        Ok(key)
    }

    pub(crate) fn get(&self, key: ConnectionKey) -> Option<&Connection> {
        self.connections.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        self.connections.get_mut(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionKey, &Connection)> {
        self.connections.iter()
    }

    pub(crate) fn remove(&mut self, key: ConnectionKey) -> Option<Connection> {
        let mut connection = self.connections.remove(key)?;
        self.client_count -= usize::from(connection.accepted_by == Some(ListenerKind::Client));
        self.incoming_count -= usize::from(connection.accepted_by == Some(ListenerKind::Peer));
        self.unauthenticated_bytes -= connection.unauthenticated_bytes;
        // Dropping the socket would do the same, so an error does not matter.
        let _ = self.registry.deregister(connection.stream.socket.tcp_mut());
        match connection.state {
            ConnectionState::Dialled { peer, purpose, .. }
                if self.routes.get(&(peer, purpose)) == Some(&key) =>
            {
                self.routes.remove(&(peer, purpose));
            }
            ConnectionState::Peer { node, purpose, .. }
                if self.accepted.get(&(node, purpose)) == Some(&key) =>
            {
                self.accepted.remove(&(node, purpose));
            }
            _ => {}
        }
        Some(connection)
    }

    /// Ends our side of a connection on which everything is sent, and waits for the other side:
    /// closing with unread input would send a reset, and the last response could be lost.
    pub(crate) fn linger(&mut self, key: ConnectionKey) {
        let since = self.now;
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.stream.socket.finish();
        // The other side may have closed the connection already.
        let _ = connection.stream.socket.tcp().shutdown(Shutdown::Write);
        connection.state = ConnectionState::Closing { since };
        connection.stream.input = FrameBuffer::new(0);
        connection.stream.output.release();
    }

    /// Returns whether messages can be sent to this peer.
    pub(crate) fn is_connected(&self, peer: NodeId, purpose: Purpose) -> bool {
        self.routes.contains_key(&(peer, purpose))
    }

    /// Returns the state of an HTTP connection, and where its response goes.
    pub(crate) fn exchange(&mut self, key: ConnectionKey) -> Option<(&mut Exchange, &mut Vec<u8>)> {
        let Connection { stream, state: ConnectionState::Client(client), .. } =
            self.connections.get_mut(key)?
        else {
            return None;
        };
        Some((client.http.as_mut()?, stream.output.buffer()))
    }

    /// Responds to an HTTP request that has waited for too long.
    pub(crate) fn time_out_request(&mut self, key: ConnectionKey) {
        let Some(Connection { stream, state: ConnectionState::Client(client), .. }) =
            self.connections.get_mut(key)
        else {
            return;
        };
        if let Some(exchange) = &mut client.http {
            client.in_flight = 0;
            exchange.time_out(stream.output.buffer());
            self.mark_unsent(key);
        }
    }

    /// Routes messages for a peer over this connection, after the peer has answered our greeting.
    pub(crate) fn open_route(&mut self, peer: NodeId, purpose: Purpose, key: ConnectionKey) {
        self.routes.insert((peer, purpose), key);
    }

    /// Queues the connection to be read.
    pub(crate) fn queue(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key)
            && !connection.queued
        {
            connection.queued = true;
            let kind = connection.kind();
            self.queues(kind).ready.push_back(key);
        }
    }

    /// Queues connections of one kind before all others, in this order.
    pub(crate) fn queue_first(&mut self, kind: ListenerKind, keys: &[ConnectionKey]) {
        let others = self.queues(kind).ready.len();
        for &key in keys {
            self.queue(key);
        }
        self.queues(kind).ready.rotate_left(others);
    }

    /// Returns the next connection to read. It borrows the shared buffer until `done_reading`.
    pub(crate) fn next_ready(&mut self, kind: ListenerKind) -> Option<ConnectionKey> {
        while let Some(key) = self.queues(kind).ready.pop_front() {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.queued = false;
                connection.stream.input.borrow_memory(&mut self.read_buffer);
                return Some(key);
            }
        }
        None
    }

    pub(crate) fn done_reading(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key) {
            connection.stream.input.return_memory(&mut self.read_buffer);
        }
        self.update_usage(key);
        self.count_unauthenticated(key);
    }

    fn count_unauthenticated(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let Stream { socket, input, .. } = &connection.stream;
        let bytes = match connection.greeting_slot {
            None => 0,
            Some(_) if socket.is_encrypted() => unauthenticated_bytes(socket.received_len()),
            Some(_) => input.allocated_len(),
        };
        self.unauthenticated_bytes += bytes;
        self.unauthenticated_bytes -=
            std::mem::replace(&mut connection.unauthenticated_bytes, bytes);
    }

    pub(crate) fn client(&mut self, key: ConnectionKey) -> Option<&mut Client> {
        if let ConnectionState::Client(client) = &mut self.connections.get_mut(key)?.state {
            Some(client)
        } else {
            None
        }
    }

    /// Stops reading from a client whose user has used up its fair share of the node's work, until
    /// that share is replenished.
    pub(crate) fn defer(&mut self, key: ConnectionKey) {
        if let Some(client) = self.client(key)
            && !std::mem::replace(&mut client.is_deferred, true)
        {
            let account = Rc::clone(client.account());
            self.deferred
                .entry(account.id)
                .or_insert(Deferred { account, keys: Vec::new() })
                .keys
                .push(key);
        }
    }

    /// Queues the clients for reading again whose users had used up their fair share of the node's
    /// work, and may now continue. Call it after each event-loop turn.
    pub(crate) fn resume_deferred(&mut self) {
        let due: Vec<_> = self
            .deferred
            .extract_if(.., |_, deferred| deferred.account.may_work())
            .flat_map(|(_, deferred)| deferred.keys)
            .collect();
        for key in &due {
            if let Some(client) = self.client(*key) {
                client.is_deferred = false;
            }
        }
        self.queue_first(ListenerKind::Client, &due);
    }

    pub(crate) fn queues(&mut self, kind: ListenerKind) -> &mut WorkQueues {
        match kind {
            ListenerKind::Client => &mut self.client_queues,
            ListenerKind::Peer => &mut self.peer_queues,
        }
    }

    /// Returns whether any connection is queued to be read, flushed or closed.
    pub(crate) fn has_work(&self) -> bool {
        !self.peer_queues.is_empty() || !self.client_queues.is_empty()
    }

    /// Queues the connection to be closed.
    pub(crate) fn close_later(&mut self, key: ConnectionKey, reason: CloseReason) {
        if let Some(kind) = self.connections.get(key).map(Connection::kind) {
            self.queues(kind).closing.push_back((key, reason));
        }
    }

    /// Lets `encode` append to the output of a connection. The output is sent with the next flush.
    pub(crate) fn write(&mut self, key: ConnectionKey, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Some(connection) = self.connections.get_mut(key) {
            encode(connection.stream.output.buffer());
            self.mark_unsent(key);
        }
    }

    /// Queues the connection to be flushed.
    pub(crate) fn mark_unsent(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key)
            && !connection.unsent
        {
            connection.unsent = true;
            let kind = connection.kind();
            self.queues(kind).unsent.push_back(key);
        }
    }

    /// Charges the current size of a client's buffers to the quotas of its user.
    fn update_usage(&mut self, key: ConnectionKey) {
        if let Some(Connection { stream, state: ConnectionState::Client(client), .. }) =
            self.connections.get_mut(key)
        {
            client.count_buffers(stream);
        }
    }

    /// Frees the quota of replies that have left the kernel. Between ticks, it only looks while
    /// other replies wait for that quota.
    pub(crate) fn measure_send_queues(&mut self, has_ticked: bool) {
        if let Some(queues) = &mut self.send_queues
            && (has_ticked || !self.awaiting_capacity.is_empty())
        {
            queues.measure(&mut self.connections, self.now);
        }
    }

    /// Calls `notify` for each client that can take more replies again, after too many unsent bytes
    /// had held them back.
    pub(crate) fn clients_with_capacity(&mut self, mut notify: impl FnMut(ConnectionKey)) {
        for _ in 0..self.awaiting_capacity.len() {
            let Some(key) = self.awaiting_capacity.pop_front() else { return };
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let ConnectionState::Client(client) = &mut connection.state else { continue };
            if connection.stream.output.len() < CLIENT_OUTPUT_BYTES_MAX
                && client.account().has_quota(Resource::Output)
            {
                client.awaits_capacity = false;
                notify(key);
            } else {
                self.awaiting_capacity.push_back(key);
            }
        }
    }

    /// Frees the empty buffers of connections and the spare capacity of queues.
    pub(crate) fn release_buffers(&mut self) {
        self.client_queues.release();
        self.awaiting_capacity.shrink_to(QUEUE_CAPACITY_KEPT);
        let keys: Vec<ConnectionKey> = self.connections.keys().collect();
        for key in keys {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.stream.release();
                self.update_usage(key);
            }
        }
    }

    /// Writes the output of each connection: all peers, then clients for a limited time.
    pub(crate) fn flush_all(&mut self) {
        for (kind, time) in
            [(ListenerKind::Peer, Duration::MAX), (ListenerKind::Client, self.slice)]
        {
            work_for(time, || {
                let Some(key) = self.queues(kind).unsent.pop_front() else { return false };
                self.flush(key);
                true
            });
        }
    }

    fn flush(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.unsent = false;
        let sent = connection.stream.send(self.now);
        if let (Some(queues), &Ok(len @ 1..)) = (&mut self.send_queues, &sent) {
            queues.add(key, connection, len, self.now);
        }
        self.update_usage(key);
        let Some(connection) = self.connections.get_mut(key) else { return };
        match sent {
            Ok(count) => match &mut connection.state {
                ConnectionState::Client(client) => {
                    self.client_traffic.sent_bytes += count as u64;
                    client.used = self.now;
                    if client.paused && client.may_send_request(connection.stream.output.len()) {
                        client.paused = false;
                        self.queue(key);
                    }
                }
                ConnectionState::Peer { .. } | ConnectionState::Dialled { .. } => {
                    self.peer_bytes += count as u64
                }
                ConnectionState::Handshaking { .. } | ConnectionState::Closing { .. } => {}
            },
            Err(end) => self.close_later(key, CloseReason::Stream(end)),
        }
    }

    fn link_output(
        &mut self,
        to: NodeId,
        purpose: Purpose,
    ) -> Option<(ConnectionKey, &mut Output)> {
        let key = *self.routes.get(&(to, purpose))?;
        Some((key, &mut self.connections.get_mut(key)?.stream.output))
    }

    pub(crate) fn has_trace(&self) -> bool {
        self.trace.is_some()
    }

    /// Reopens the file of `--apply-trace` after SIGHUP, since log rotation may have moved it.
    pub(crate) fn reopen_trace(&mut self) {
        match self.trace.take().map(ApplyTrace::reopen) {
            None => tracing::info!("SIGHUP: nothing to reload; settings change with a restart"),
            Some(Ok(trace)) => {
                tracing::info!(
                    "SIGHUP: opened {} again; settings change with a restart",
                    trace.path().display()
                );
                self.trace = Some(trace);
            }
            Some(Err(failure)) => tracing::error!(
                "SIGHUP: {failure}. Tracing is off until a restart; the node continues"
            ),
        }
    }

    fn trace(&mut self, act: impl FnOnce(&mut ApplyTrace) -> io::Result<()>) {
        let Some(trace) = &mut self.trace else { return };
        if let Err(error) = act(trace) {
            // A failed trace must not stop the node. It ends here, since a trace with a gap would
            // mislead.
            let path = trace.path().display();
            tracing::error!(
                "cannot write to --apply-trace {path}: {error}. Tracing is off until a restart; \
                 the node continues"
            );
            self.trace = None;
        }
    }
}

impl Outbox for Network {
    fn send(&mut self, to: NodeId, message: &Message, entries: &[u8]) {
        let purpose = Purpose::of_message(message);
        // Without a link the message is lost, as on any network. Raft was told when the link broke.
        let Some((key, output)) = self.link_output(to, purpose) else { return };
        if !PeerLinks::has_capacity(purpose, output.len(), entries.len(), LINK_OUTPUT_BYTES_MAX) {
            self.overflowed.insert((to, purpose));
            return;
        }
        wire::encode_raft(message, entries, output.buffer());
        self.mark_unsent(key);
    }

    fn send_auxiliary(&mut self, to: NodeId, frame: &PeerFrame<'_>) {
        let purpose = frame.purpose();
        let Some((key, output)) = self.link_output(to, purpose) else { return };
        // The peer asks again for what is dropped here.
        if PeerLinks::has_capacity(purpose, output.len(), 0, LINK_OUTPUT_BYTES_MAX) {
            wire::peer::encode_peer(frame, output.buffer());
            self.mark_unsent(key);
        }
    }

    fn forward(&mut self, to: NodeId, frame: &[u8]) {
        match self.link_output(to, Purpose::Entries) {
            Some((key, output))
                if PeerLinks::has_capacity(
                    Purpose::Entries,
                    output.len(),
                    frame.len(),
                    LINK_OUTPUT_BYTES_MAX,
                ) =>
            {
                output.buffer().extend_from_slice(frame);
                self.mark_unsent(key);
            }
            _ => drop(self.overflowed.insert((to, Purpose::Entries))),
        }
    }

    fn flush(&mut self) {
        self.flush_all();
    }

    fn applied(&mut self, _state: &State, _entry: &[u8], applied: &Applied) {
        self.trace(|trace| trace.add(applied));
    }

    fn all_applied(&mut self) {
        self.trace(ApplyTrace::flush);
    }

    fn audited(&mut self, record: AuditRecord) {
        if let Some(audit) = &mut self.audit {
            audit.add(record);
        }
    }

    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply) {
        let key = KeyData::from_ffi(client.0).into();
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.token_check == TokenCheck::CatchingUp {
            connection.token_check = TokenCheck::CaughtUp;
            return self.queue(key);
        }
        let ConnectionState::Client(client) = &mut connection.state else { return };
        if let Reply::Written(Written {
            outcome: WriteOutcome::Done | WriteOutcome::Waiting, ..
        }) = reply
        {
            client.lease_used = Some(self.now);
        }
        let output = &mut connection.stream.output;
        match &mut client.http {
            None => wire::encode_reply(request_id, reply, output.buffer()),
            Some(_) if client.in_flight == 0 => return, // the request has timed out
            Some(exchange) => {
                if exchange.retries(reply, self.extra_timeout, self.now) {
                    return self.retries.push(key);
                }
                if let Reply::Written(written) | Reply::Transacted { written, .. } = reply {
                    self.written_position = self.written_position.max(written.position);
                }
                exchange.reply(reply, output);
                client.limit_collected_list(output.buffer());
            }
        }
        client.in_flight = client.in_flight.saturating_sub(1);
        self.update_usage(key);
        self.mark_unsent(key);
    }

    fn free_capacity(&mut self, client: ClientId) -> usize {
        let key = KeyData::from_ffi(client.0).into();
        let Some(connection) = self.connections.get_mut(key) else { return usize::MAX };
        let ConnectionState::Client(client) = &mut connection.state else { return usize::MAX };
        let unsent = connection.stream.output.len();
        let allowed = allowance(client.account(), Resource::Output);
        if unsent < CLIENT_OUTPUT_BYTES_MAX && allowed == usize::MAX {
            return usize::MAX;
        }
        if !std::mem::replace(&mut client.awaits_capacity, true) {
            self.awaiting_capacity.push_back(key);
        }
        // A client that reads gets small replies, however much others leave unread.
        let small = allowed.min(SMALL_MESSAGE_LEN);
        if unsent < small { small } else { 0 }
    }
}
