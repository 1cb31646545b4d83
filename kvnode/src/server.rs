//! The event loop around the node: one thread, one poll. `node::turn` has the order of a turn,
//! `environment` its steps on sockets. The loop waits only in the poll, which the disk ends like a
//! socket. Name lookups run on another thread.

pub(crate) mod admission; // from a new connection to a known peer or client
mod buffers; // the memory of clients' buffers
mod clients; // reading requests, closing slow clients
mod compact_json; // JSON that is escaped while it is sent
mod connection; // the state of one connection
mod environment; // the steps of a turn
mod gathering; // waiting for more writes before a sync
mod http; // `--listen-http`
mod idle; // which connection to close when a listener is full
pub(crate) mod limits; // bounds, with their reasons
mod links; // all outgoing connections, by peer
mod network; // all connections and their output
pub(crate) mod notify; // messages to the service manager
mod rate_limited_log; // log lines about closed connections
mod reporting; // what the node has noticed, in the log
mod self_check; // whether the node would start again
mod send_queues; // the replies that wait in the kernel
pub(crate) mod signals; // signals as events
mod slow_turns; // where the slowest turns spent their time
mod stopping; // a planned stop
mod stream; // a socket with its buffers
#[cfg(test)]
mod tests; // tests of the loop
mod work_queues; // connections to read, to send on and to close

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

pub(crate) use admission::certificates::{Certificates, TlsMode};
use admission::error_limits::ErrorLimits;
use admission::greeting_slots::GreetingSlots;
pub(crate) use admission::listener::Listener;
use connection::{
    CloseReason, Connection, ConnectionKey, ConnectionState, ListenerKind, ReadStatus,
};
use data::StoreError;
pub(crate) use http::response::{Delivery, Response};
pub(crate) use http::target::Target;
use idle::IdleConnections;
use limits::{DESCRIPTORS_MIN, POLL_EVENTS_MAX, TURN_POLLS_MAX, clients_max, incoming_max};
use links::bootstrap::Bootstrap;
use links::resolver::Resolver;
use links::{ConnectionAction, Links};
use mio::event::Event as Readiness;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use network::{Network, client_id, key};
use nix::sys::signal::Signal;
use node::clock::Clock;
use node::link::{Disconnect, LinkTimeouts, PeerEvent};
use node::{Event, Node, NodeError};
use notify::Watchdog;
use raft::{ClusterId, NodeId};
use rate_limited_log::RateLimitedLog;
pub(crate) use self_check::SelfCheck;
use signals::{Request, Signals};
use slow_turns::SlowTurns;
use stream::{Stream, StreamEnd};
use wire::address::Address;
use wire::limits::WELCOME_BODY_LEN_MAX;
use wire::{Hello, Kind, PeerFrame, Purpose, Refused, RefusedReason, SessionId};
use work_queues::work_for;

use crate::config::memory::Releaser;
use crate::exit::{Exit, Failure, OrExit};
use crate::logs::apply_trace::ApplyTrace;
use crate::logs::audit_log::AuditLog;
use crate::logs::logging::Log;

const CLIENT_LISTENER: Token = Token(0);
const PEER_LISTENER: Token = Token(1);
const HTTP_LISTENER: Token = Token(2);
const SIGNALS: Token = Token(3);
const WAKER: Token = Token(4);
const DISK: Token = Token(5);

/// Everything that a `Server` is built from.
pub(crate) struct Parts {
    pub(crate) node: Node,
    /// The descriptor that signals the end of each request to the disk, or `None` without AIO.
    pub(crate) completions: Option<OwnedFd>,
    pub(crate) cluster_id: ClusterId,
    /// The listeners for clients, for peers and optionally for HTTP, in this order.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) signals: Signals,
    pub(crate) log: Log,
    /// The TLS certificates, or `None` without TLS.
    pub(crate) certificates: Option<Certificates>,
    pub(crate) trace: Option<ApplyTrace>,
    pub(crate) audit: Option<AuditLog>,
    pub(crate) self_check: Option<SelfCheck>,
    /// The patterns of `--node-names`, which say what names the certificates of new members may
    /// have.
    pub(crate) node_names: Vec<String>,
    /// The patterns of `--http-hosts`: further host names under which HTTP is served.
    pub(crate) http_hosts: Vec<String>,
    /// The name of this node, for log lines.
    pub(crate) name: String,
    pub(crate) tick: Duration,
    pub(crate) heartbeat_ticks: u32,
    pub(crate) election_ticks: u32,
    /// The seed for the jitter of reconnections.
    pub(crate) seed: u64,
    /// The random session id from which the ids for HTTP writes count up. Each such write has a
    /// session of its own.
    pub(crate) first_session: SessionId,
    /// The addresses of `--peer`, which are greeted at the start to find members that have moved.
    pub(crate) bootstrap_addresses: Vec<Address>,
    /// The process's limit of open files.
    pub(crate) descriptors: u64,
    /// Memory that this process may use, in bytes, if known.
    pub(crate) memory: Option<u64>,
    pub(crate) start: Instant,
}

/// A member of an established cluster that has invited this node, whose data directory is still
/// unused, to join.
pub(crate) struct Inviter {
    pub(crate) address: String,
    pub(crate) name: String,
}

/// A node with its sockets and its disk.
pub(crate) struct Server {
    poll: Poll,
    _completions: Option<OwnedFd>,
    /// Whether the disk has completed a request since this turn began.
    has_completion: bool,
    network: Network,
    links: Links,
    /// The listening sockets, indexed by their mio tokens.
    listeners: Vec<Listener>,
    clients_max: usize,
    incoming_max: usize,
    /// The idle connections that may be closed when a listener reaches its connection limit,
    /// indexed by `ListenerKind`.
    idle: [IdleConnections; 2],
    /// Whether `accept` ran out of time with connections still waiting.
    has_more_to_accept: bool,
    closed_log: RateLimitedLog,
    /// The number of connections closed because of a refusal or an error of the other side.
    refused_count: u64,
    error_limits: ErrorLimits,
    /// The counts of connections that have not greeted yet, indexed by `ListenerKind`.
    greeting_slots: [GreetingSlots; 2],
    /// Refusals already logged, and when. A refused peer keeps reconnecting.
    refusals: BTreeMap<String, Instant>,
    resolver: Resolver,
    bootstrap: Bootstrap,
    signals: Signals,
    signalled: Option<Signal>,
    /// Whether a stop has reached the step in which clients get their last replies.
    is_draining: bool,
    log: Log,
    certificates: Option<Certificates>,
    node_names: Vec<String>,
    http_hosts: Vec<String>,
    name: String,
    cluster_id: ClusterId,
    clock: Clock,
    releaser: Releaser,
    /// Whether the role that was logged last is that of leader.
    leads: bool,
    http_sessions: http::sessions::SessionPool,
    /// Request bytes read in this event-loop turn.
    request_bytes: usize,
    slow_turns: SlowTurns,
    next_check: Instant,
    self_check: Option<SelfCheck>,
    watchdog: Watchdog,
    due: Vec<ConnectionAction>,
    /// The member that has invited this node, whose data directory is still unused, to replace a
    /// lost member. Setting it stops the server.
    invited_by: Option<Inviter>,
    /// It comes last, so that the sockets are closed before dropping it waits for the disk.
    node: Node,
}

impl Server {
    pub(crate) fn new(parts: Parts) -> Result<Server, Halt> {
        let Parts {
            mut node,
            completions,
            cluster_id,
            mut listeners,
            signals,
            log,
            certificates,
            trace,
            audit,
            self_check,
            node_names,
            http_hosts,
            name,
            tick,
            heartbeat_ticks,
            election_ticks,
            seed,
            first_session,
            bootstrap_addresses,
            descriptors,
            memory,
            start,
        } = parts;
        if descriptors < DESCRIPTORS_MIN {
            tracing::warn!(
                "the limit of open files is {descriptors}; with fewer than {DESCRIPTORS_MIN} the \
                 log may be unable to open its files: raise LimitNOFILE"
            );
        }
        let poll = Poll::new().or_exit(Exit::Io, || "cannot create a poll")?;
        let registry = watch(&poll, &mut listeners, &signals, completions.as_ref())
            .or_exit(Exit::Io, || "cannot watch the sockets")?;
        // Several steps of a turn may take this long each; together they must stay well below the
        // heartbeat interval.
        let mut network = Network::new(registry, trace, tick / 2, memory, start);
        network.audit = audit;
        network.send_queues = cli::are_sockets_charged().then(Default::default);
        node.process.certificate_until_s = certificates.as_ref().map(Certificates::valid_until_s);
        let own = node.hello(None);
        network.http_addrs.insert(own.node, own.http_addr);
        let waker = mio::Waker::new(poll.registry(), WAKER)
            .or_exit(Exit::Io, || "cannot create a waker")?;
        let links = Links::new(
            LinkTimeouts { heartbeat: tick * heartbeat_ticks, election: tick * election_ticks },
            seed,
        );
        let mut server = Server {
            poll,
            _completions: completions,
            has_completion: false,
            node,
            network,
            links,
            listeners,
            clients_max: clients_max(descriptors, memory, certificates.is_some()),
            incoming_max: incoming_max(descriptors),
            idle: Default::default(),
            has_more_to_accept: false,
            closed_log: RateLimitedLog::default(),
            refused_count: 0,
            error_limits: ErrorLimits::default(),
            greeting_slots: Default::default(),
            refusals: BTreeMap::new(),
            resolver: Resolver::new(waker),
            bootstrap: Bootstrap::new(bootstrap_addresses),
            signals,
            signalled: None,
            is_draining: false,
            log,
            certificates,
            name,
            cluster_id,
            clock: Clock::new(tick, start),
            releaser: Releaser::default(),
            node_names,
            http_hosts,
            leads: false,
            http_sessions: http::sessions::SessionPool::new(first_session),
            request_bytes: 0,
            slow_turns: SlowTurns::default(),
            next_check: start,
            self_check,
            watchdog: Watchdog::new(start),
            due: Vec::new(),
            invited_by: None,
        };
        // Apply the committed part of the log before serving: it holds the members' disk ids.
        server.finish_work()?;
        Ok(server)
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Runs until a signal or an error stops the node, or until a member invites it to join with
    /// its new disk: returns that member.
    pub(crate) fn run(mut self) -> Result<Option<Inviter>, Halt> {
        let mut events = Events::with_capacity(POLL_EVENTS_MAX);
        self.update_members(Instant::now());
        self.log_access();
        // Only the first frame is exchanged. A connection for snapshots is the one that the peer
        // misses least if this replaces it.
        let hello = Hello::Peer {
            cluster_id: self.cluster_id,
            purpose: Purpose::Snapshot,
            peer: self.node.hello(None),
        };
        let certificates = self.certificates.as_ref();
        self.bootstrap.greet(
            &hello,
            certificates.map(Certificates::client),
            certificates.is_some_and(|certificates| certificates.or_plain),
        )?;
        loop {
            let signalled = self.turn(&mut events)?;
            if let Some(signal) = signalled {
                tracing::info!("stopping: {signal}");
                return self.stop(&mut events).map(|()| None);
            }
            if self.invited_by.is_some() {
                return Ok(self.invited_by);
            }
        }
    }

    fn until_next_turn(&self, now: Instant) -> Duration {
        if self.network.has_work() || self.has_more_to_accept || self.has_completion {
            return Duration::ZERO;
        }
        let until_due = self
            .node
            .next_turn_us()
            .map(|at_us| Duration::from_micros(at_us.saturating_sub(self.clock.micros(now))));
        self.clock.wait(now).min(until_due.unwrap_or(Duration::MAX))
    }

    /// Polls the sockets for up to `wait`, and queues the connections that are ready.
    fn take_events(&mut self, events: &mut Events, wait: Duration) -> Result<(), Failure> {
        let mut wait = Some(wait);
        for _ in 0..TURN_POLLS_MAX {
            match self.poll.poll(events, wait) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => events.clear(),
                Err(error) => {
                    return Err(Exit::Io
                        .with_error(anyhow::Error::new(error).context("cannot wait for events")));
                }
            }
            let now = Instant::now();
            let mut count = 0;
            for event in events.iter() {
                count += 1;
                self.take_event(event, now);
            }
            if count < POLL_EVENTS_MAX {
                break;
            }
            wait = Some(Duration::ZERO);
        }
        Ok(())
    }

    fn take_event(&mut self, event: &Readiness, now: Instant) {
        match event.token() {
            listener @ (CLIENT_LISTENER | PEER_LISTENER | HTTP_LISTENER) => {
                self.listeners[listener.0].pending = true
            }
            SIGNALS => self.take_signals(now),
            DISK => self.has_completion = true,
            WAKER => {
                while let Some(resolved) = self.resolver.take() {
                    self.links.resolved(&resolved.address, resolved.outcome, Instant::now());
                }
            }
            token => {
                let key = key(token);
                let Some(connection) = self.network.get_mut(key) else { return };
                if let ConnectionState::Dialled { connected: false, .. } = connection.state {
                    return self.finish_dial(key, event.is_read_closed(), now);
                }
                if event.is_writable() {
                    connection.stream.output.unblock();
                    if connection.stream.is_unsent() {
                        self.network.mark_unsent(key);
                    }
                }
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    if let Some(connection) = self.network.get_mut(key) {
                        connection.stream.readable = true;
                        connection.stream.read_closed |= event.is_read_closed() || event.is_error();
                    }
                    self.network.queue(key);
                }
            }
        }
    }

    fn take_signals(&mut self, now: Instant) {
        let now_us = self.clock.micros(now);
        while let Some(request) = self.signals.take() {
            match request {
                Request::Stop(signal) if self.node.begin_stop(now_us) => {
                    self.signalled = Some(signal)
                }
                // A terminal and a parent process often both send one, so it is no sign of haste.
                Request::Stop(signal) => tracing::info!("{signal}: the node is already stopping"),
                Request::Reload => self.reload(),
                Request::Unknown(signal) => tracing::warn!("{signal}: ignored"),
            }
        }
    }

    /// Reads all ready connections of peers, or those of clients for a limited time.
    fn read_ready(&mut self, kind: ListenerKind, now: Instant) {
        let time = if kind == ListenerKind::Peer { Duration::MAX } else { self.network.slice };
        // A connection with more to read is queued again, for the next turn.
        let mut count = self.network.queues(kind).ready.len();
        // Connections that find this turn full are first in the next. Otherwise one client could
        // fill every turn.
        let mut postponed = Vec::new();
        // A peer's replies and its end arrive on different connections, and the replies come first.
        let mut ended = Vec::new();
        work_for(time, || {
            let Some(key) = self.network.next_ready(kind) else { return false };
            let was_full = self.is_turn_full();
            let status = self.serve(key, now);
            self.network.done_reading(key);
            match status {
                Ok(ReadStatus::Drained) => {}
                Ok(ReadStatus::More) if was_full => postponed.push(key),
                Ok(ReadStatus::More) => self.network.queue(key),
                Err(reason @ CloseReason::Stream(_)) if kind == ListenerKind::Peer => {
                    ended.push((key, reason))
                }
                Err(reason) => self.close(key, reason, now),
            }
            self.limit_unauthenticated(now);
            count = count.saturating_sub(1);
            count > 0
        });
        self.network.queue_first(kind, &postponed);
        for (key, reason) in ended {
            self.close(key, reason, now);
        }
    }

    fn is_turn_full(&self) -> bool {
        self.request_bytes >= limits::TURN_REQUEST_BYTES_MAX
    }

    /// Reads one connection and passes its messages to the node.
    fn serve(&mut self, key: ConnectionKey, now: Instant) -> Result<ReadStatus, CloseReason> {
        let Server { node, network, links, clock, .. } = self;
        let mut bytes = 0;
        let Some(connection) = network.get_mut(key) else { return Ok(ReadStatus::Drained) };
        match &mut connection.state {
            _ if connection.token_check == connection::TokenCheck::CatchingUp => {
                Ok(ReadStatus::Drained)
            }
            ConnectionState::Handshaking { .. } => self.read_hello(key, now),
            // Read as little as possible: the data is dropped.
            ConnectionState::Closing { .. } => connection.drop_input(),
            ConnectionState::Dialled { peer, purpose, .. } => {
                let peer = *peer;
                let purpose = *purpose;
                if !links.is_up(peer, purpose) {
                    return self.read_welcome(key, peer, purpose, now);
                }
                links.heard(peer, purpose, now);
                let status = connection.read(&mut bytes, |frame, _, _, _| {
                    if frame.kind == Kind::Refused {
                        // The peer has learnt from the log that our disk id is wrong, or it
                        // rejected a message.
                        return Err(CloseReason::refused_by_peer(frame.body));
                    }
                    match wire::decode_peer(frame)? {
                        PeerFrame::Pong { timings } => {
                            if let Some(took) = links.ponged(peer, purpose, now) {
                                node.ponged(peer, took, timings, clock.micros(now));
                            }
                        }
                        PeerFrame::Progress => {
                            links.progress(peer, now);
                            node.part_delivered(peer, purpose);
                        }
                        _ => {
                            return Err(CloseReason::Violation(
                                "a message in the wrong direction".to_owned(),
                            ));
                        }
                    }
                    Ok(ControlFlow::Continue(()))
                });
                network.peer_bytes += bytes;
                status
            }
            ConnectionState::Peer { node: from, purpose, heard, .. } => {
                let from = *from;
                let purpose = *purpose;
                *heard = now;
                let status = connection.read(&mut bytes, |frame, output, _, received| {
                    if frame.kind == Kind::Refused {
                        // The peer rejected our answer to its greeting.
                        return Err(CloseReason::refused_by_peer(frame.body));
                    }
                    match wire::decode_peer(frame)? {
                        PeerFrame::Ping => {
                            let timings = node.timings(from, clock.micros(received));
                            wire::encode_pong(timings, output.buffer())
                        }
                        PeerFrame::Pong { .. } | PeerFrame::Progress => {
                            return Err(CloseReason::Violation(
                                "a reply without a request".to_owned(),
                            ));
                        }
                        frame => node
                            .peer_frame(from, frame, clock.micros(received))
                            .map_err(CloseReason::Refuse)?,
                    }
                    Ok(ControlFlow::Continue(()))
                });
                if bytes > 0 && connection.report_progress(links.heartbeat(), now) {
                    node.part_arrived(from, purpose);
                }
                network.peer_bytes += bytes;
                network.mark_unsent(key);
                status
            }
            ConnectionState::Client(_) => self.serve_client(key, now),
        }
    }

    /// Runs the periodic work of the server, such as timeouts and retries. Call it after a tick.
    fn run_timers(&mut self, now: Instant) {
        self.watchdog.ping(now);
        self.retry_http(now);
        let others = self
            .node
            .raft()
            .membership()
            .voters
            .iter()
            .copied()
            .filter(|voter| *voter != self.node.raft().id());
        self.node.process.unreached =
            others.filter(|voter| !self.network.is_connected(*voter, Purpose::Control)).collect();
        self.node.count_peer_bytes(std::mem::take(&mut self.network.peer_bytes));
        if self.bootstrap.take_answers(|hello| self.node.greeted(hello)) {
            self.update_members(now);
        }
        if self.next_check <= now {
            self.next_check = now + Duration::from_secs(1);
            self.closed_log.summarise(now);
            // A slow cluster needs longer to greet, to read and to answer.
            let extra = Duration::from_micros(self.node.extra_timeout_us());
            self.network.extra_timeout = extra;
            let lenient_now = now.checked_sub(extra).unwrap_or(now);
            self.time_out_requests(lenient_now);
            self.reload_changed(now);
            if let Some(check) = &mut self.self_check {
                check.poll(&mut self.node, now);
            }
            self.recheck_unknown_peers();
            self.close_timed_out(lenient_now);
            self.releaser.end_second();
            self.update_members(now);
        }
    }

    /// Handles the events that `Node::drive` has produced: logs them, disconnects refused peers and
    /// updates the links.
    fn handle_node_events(&mut self, now: Instant) {
        while let Some((peer, purpose)) = self.network.overflowed.pop_first() {
            self.node.messages_lost(peer, purpose);
        }
        let events = self.node.take_events();
        for event in &events {
            if let Event::Refused { node, refused } = event {
                self.close_peer(*node, refused, now);
            }
        }
        if !events.is_empty() {
            self.log_events(&events);
            self.update_members(now);
        }
    }

    fn update_members(&mut self, now: Instant) {
        self.network.flush_all(); // a removed node may still have to say who is to lead
        for key in self.links.set_members(self.node.peers(), now) {
            if let Some(Connection {
                state: ConnectionState::Dialled { peer, purpose, .. }, ..
            }) = self.network.remove(key)
            {
                self.node.link_closed(peer, purpose);
            }
        }
    }

    /// Closes the connections in the closing queues: all those of peers, and those of clients for a
    /// limited time.
    fn close_queued(&mut self, now: Instant) {
        for (kind, time) in
            [(ListenerKind::Peer, Duration::MAX), (ListenerKind::Client, self.network.slice)]
        {
            work_for(time, || {
                let Some((key, reason)) = self.network.queues(kind).closing.pop_front() else {
                    return false;
                };
                self.close(key, reason, now);
                true
            });
        }
    }

    /// Dials peers, pings them, and closes timed-out connections to them, as their timers require.
    fn serve_links(&mut self, now: Instant) {
        let mut due = std::mem::take(&mut self.due);
        self.links.poll(|peer| self.node.peer_timeout(peer), now, &mut due);
        for due in due.drain(..) {
            match due {
                ConnectionAction::Dial { peer, purpose } => self.dial(peer, purpose, now),
                ConnectionAction::Ping { key } => self.network.write(key, wire::encode_ping),
                ConnectionAction::Close { peer, purpose, key, end } => {
                    let reason = CloseReason::Link(end);
                    self.links.timed_out(peer, purpose, &reason, now);
                    self.close(key, reason, now);
                }
            }
        }
        self.due = due;
        self.network.flush_all();
        self.close_queued(now);
    }

    fn dial(&mut self, peer: NodeId, purpose: Purpose, now: Instant) {
        let failed = |links: &mut Links, error: io::Error| {
            let reason = CloseReason::from(StreamEnd::Error(error));
            links.ended(peer, purpose, None, &reason, now)
        };
        let Some(socket) = self.links.destination(peer, |name| self.resolver.ask(name)) else {
            failed(&mut self.links, io::Error::other("its name is being looked up"));
            return;
        };
        let state = ConnectionState::Dialled { peer, purpose, connected: false };
        let own = self.listeners[PEER_LISTENER.0].address.ip();
        let dialled = links::dial::connect(own, socket)
            .and_then(|stream| self.dialled(stream, peer))
            .and_then(|stream| {
                self.network.add(Connection::new(
                    Stream::new(stream, WELCOME_BODY_LEN_MAX),
                    socket,
                    None,
                    state,
                ))
            });
        match dialled {
            Ok(key) => self.links.dialled(peer, purpose, key),
            Err(error) => {
                let event = failed(&mut self.links, error);
                self.handle_peer_event(peer, event);
            }
        }
    }

    fn handle_peer_event(&mut self, peer: NodeId, event: Option<PeerEvent>) {
        if let Some(event) = event {
            event.report(peer, &mut self.node);
        }
    }

    /// Closes a connection and tells the node or, if this side dialled it, the state that decides
    /// when to dial again.
    fn close(&mut self, key: ConnectionKey, reason: CloseReason, now: Instant) {
        if let Some(connection) = self.network.get(key) {
            // A client that was refused after a proper greeting, for example with an old token,
            // must not block its neighbours.
            let is_proper = matches!(
                &reason,
                CloseReason::Refuse(Refused {
                    reason: RefusedReason::NoUser
                        | RefusedReason::Loading
                        | RefusedReason::TooManyConnections,
                    ..
                })
            );
            if connection.has_not_greeted() && !is_proper {
                self.error_limits.greetings[connection.kind() as usize]
                    .add(connection.remote.ip(), now);
            }
            if connection.kind() == ListenerKind::Client {
                self.node.client_gone(client_id(key));
            }
        }
        let Some(mut reason) = self.send_refusal(key, reason, now) else { return };
        let Some(connection) = self.network.remove(key) else { return };
        if let CloseReason::RefusedByPeer(refused, by) = &mut reason
            && let Some(peer) = connection.state.peer()
        {
            *refused = self.node.refused(peer, refused.clone(), by.as_ref());
        }
        if let CloseReason::RefusedByPeer(refused, _) = &reason
            && refused.reason == RefusedReason::Invited
            && let ConnectionState::Dialled { peer, .. } = connection.state
            && self.node.is_new()
        {
            self.invited_by = Some(Inviter {
                address: connection.remote.to_string(),
                name: self.links.name(peer).unwrap_or_default().to_owned(),
            });
        }
        tracing::debug!("closed {} ({:?}): {reason}", connection.remote, connection.state);
        if matches!(
            reason,
            CloseReason::Violation(_) | CloseReason::Refuse(_) | CloseReason::RefusedByPeer(..)
        ) && !matches!(connection.state, ConnectionState::Closing { .. })
        {
            self.log_closed(connection.remote, &reason, now);
        }
        // Only dialled connections have a link to update.
        if let ConnectionState::Dialled { peer, purpose, .. } = connection.state {
            let event = self.links.ended(peer, purpose, Some(key), &reason, now);
            self.node.link_closed(peer, purpose);
            self.handle_peer_event(peer, event);
        }
    }

    /// Closes all connections with a refused peer, in both directions.
    fn close_peer(&mut self, node: NodeId, refused: &Refused, now: Instant) {
        let keys: Vec<ConnectionKey> = self
            .network
            .iter()
            .filter(|(_, connection)| connection.state.peer() == Some(node))
            .map(|(key, _)| key)
            .collect();
        for key in keys {
            let reason = match refused.reason {
                // most likely its process has ended, and the next one greets soon
                RefusedReason::OldCopy => CloseReason::Link(Disconnect::Failed),
                _ => CloseReason::Refuse(refused.clone()),
            };
            self.close(key, reason, now);
        }
    }
}

fn watch(
    poll: &Poll,
    listeners: &mut [Listener],
    signals: &Signals,
    completions: Option<&OwnedFd>,
) -> io::Result<Registry> {
    for (listener, token) in
        listeners.iter_mut().zip([CLIENT_LISTENER, PEER_LISTENER, HTTP_LISTENER])
    {
        poll.registry().register(&mut listener.socket, token, Interest::READABLE)?;
    }
    poll.registry().register(&mut SourceFd(&signals.raw_fd()), SIGNALS, Interest::READABLE)?;
    if let Some(fd) = completions {
        poll.registry().register(&mut SourceFd(&fd.as_raw_fd()), DISK, Interest::READABLE)?;
    }
    poll.registry().try_clone()
}

/// The error that ends the event loop.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The node has found damage that it repairs when it starts again.
    Damaged(Failure),
    Failed(Failure),
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Halt {
        Halt::Failed(failure)
    }
}

impl From<NodeError> for Halt {
    fn from(error: NodeError) -> Halt {
        let failure = fatal(&error);
        match error.needs_restart() {
            true => Halt::Damaged(failure.exit.with_error(error)),
            false => Halt::Failed(failure),
        }
    }
}

/// Returns the exit code and message for an error that stops the node.
pub(crate) fn fatal(error: &NodeError) -> Failure {
    match error {
        NodeError::Store(StoreError::Corrupt { .. }) => Exit::Corrupt.with_message(error),
        NodeError::Memory => Exit::Io.with_message(error),
        NodeError::Store(_) => Exit::Io.with_message(format!(
            "the log failed: {error}. Nothing is retried: what the disk holds is only known after \
             a restart"
        )),
        NodeError::Command { .. } | NodeError::TooOld(_) => Exit::Config.with_message(error),
        NodeError::Entry { .. }
        | NodeError::SnapshotContent { .. }
        | NodeError::Snapshot(_)
        | NodeError::Diverged { .. } => Exit::Corrupt.with_message(error),
    }
}
