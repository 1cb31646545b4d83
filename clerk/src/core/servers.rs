//! The known servers, the connection to each, and the believed leader.

use std::collections::BTreeMap;

use raft::NodeId;
use wire::hello::MemberAddress;
use wire::limits::MEMBERS_MAX;
use wire::{AccessToken, FrameBuffer, Welcome};

use super::latency::{ATTEMPT_US_MAX, Latency};
use super::lists::Lists;
use super::timeouts::{DOUBLINGS_MAX, Timeouts};
use crate::core::ConnectionId;
use crate::reason::Reason;

/// The number of consecutive member lists without an address after which that address is no longer
/// tried. A single list may come from a node that lags.
const UNLISTED_MAX: u32 = 30;
/// The number of reply timeouts after which a silent connection to a node is closed. A new one
/// would reach the same node, which would have to read all requests again.
const SILENT_TIMEOUTS_MAX: u64 = 8;
/// How long a request waits for one new connection alone. Then it also dials the next server, and
/// takes the first that greets it.
pub(super) const CONNECT_ALONE_US: u64 = 25_000;

/// The index of a server in the client's list, which has the endpoints first and then the other
/// members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ServerId(usize);

#[derive(Default, Debug)]
pub(super) struct Server {
    pub(super) address: String,
    /// The node that last greeted the client at this address.
    pub(super) node: Option<NodeId>,
    /// Whether the address is one of the configured endpoints, which are never forgotten.
    pub(super) is_given: bool,
    /// Whether no member announces this address, which may therefore be a load balancer.
    pub(super) is_alias: bool,
    /// The number of consecutive member lists that lacked this address.
    unlisted: u32,
    pub(super) dialled_us: u64,
    /// The time at which the server was last asked for the members.
    pub(super) asked_us: Option<u64>,
    pub(super) link: Link,
    /// An earlier connection that was not ready in time. If the server is only slow, it is ready
    /// before `link`. If the address stands for several machines, `link` may reach a better one.
    overdue: Link,
    pub(super) latency: Latency,
    /// The time at which the server last completed a write of this client.
    pub(super) wrote_us: Option<u64>,
    /// The access token that the client sent in its last greeting to this server.
    pub(super) token: Option<AccessToken>,
    /// The reason why the server's last greeting showed that it is not yet part of a cluster that
    /// serves. Such a connection serves only status requests.
    pub(super) unformed: Option<Reason>,
    /// The server's last greeting, if it came from a formed cluster, one whose first members have
    /// all started.
    pub(super) welcome: Option<Welcome>,
    /// The time and reason of the last failure of a connection to this server.
    pub(super) failed: Option<Failure>,
    /// The number of consecutive connections that timed out before the greeting. A prompt greeting
    /// resets it.
    pub(super) failed_connections: u32,
    /// The number of consecutive connections that were closed for lack of a reply. A prompt reply
    /// resets it.
    pub(super) failed_requests: u32,
    /// The time until which a server that has timed out is used only if no other is left.
    /// Afterwards it comes last, until it sends something again.
    pub(super) avoided_until_us: Option<u64>,
}

/// A failure of the connection to a server.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) at_us: u64,
    pub(super) reason: Reason,
}

/// The times at which requests stop waiting for a pending connection, and at which another one may
/// be dialled.
#[derive(Debug)]
pub(super) struct ConnectDeadlines {
    /// The time at which requests stop waiting for the connection.
    pub(super) skip_us: u64,
    /// The time after which another connection to the server may be dialled, although this one is
    /// still pending.
    pub(super) overdue_us: u64,
}

impl Server {
    pub(super) fn is_silent(&self) -> bool {
        self.avoided_until_us.is_some()
    }

    /// Returns the time from which the pending connection counts as slow, if there is one.
    pub(super) fn slow_at_us(&self) -> Option<u64> {
        self.link.awaited().map(|_| self.dialled_us + CONNECT_ALONE_US)
    }

    /// Returns whether a connection is pending, and requests no longer wait for it alone.
    pub(super) fn is_slow(&self, now_us: u64) -> bool {
        self.slow_at_us().is_some_and(|at_us| at_us <= now_us)
    }
}

/// A connection to a server.
#[derive(Default, Debug)]
pub(super) enum Link {
    #[default]
    Down,
    Dialling {
        connection: ConnectionId,
        since_us: u64,
        is_skipped: bool,
    },
    /// The client has sent its `Hello`, and waits for the server's greeting.
    Greeting {
        connection: ConnectionId,
        since_us: u64,
        is_skipped: bool,
        buffer: FrameBuffer,
    },
    /// The connection can carry requests. `heard_us` is when bytes last arrived.
    Ready {
        connection: ConnectionId,
        heard_us: u64,
        buffer: FrameBuffer,
    },
}

/// A connection that is not ready yet.
#[derive(Debug)]
pub(super) struct PendingConnection {
    pub(super) since_us: u64,
    /// Whether requests have stopped waiting for this connection, which may still succeed.
    pub(super) is_skipped: bool,
    /// The failure to report if the connection times out in its current state.
    pub(super) reason: Reason,
}

impl Link {
    pub(super) fn connection(&self) -> Option<ConnectionId> {
        match self {
            Link::Down => None,
            Link::Dialling { connection, .. }
            | Link::Greeting { connection, .. }
            | Link::Ready { connection, .. } => Some(*connection),
        }
    }

    /// Returns the buffer for received bytes.
    pub(super) fn buffer(&mut self) -> Option<&mut FrameBuffer> {
        match self {
            Link::Down | Link::Dialling { .. } => None,
            Link::Greeting { buffer, .. } | Link::Ready { buffer, .. } => Some(buffer),
        }
    }

    pub(super) fn awaited(&self) -> Option<PendingConnection> {
        match *self {
            Link::Dialling { since_us, is_skipped, .. } => {
                Some(PendingConnection { since_us, is_skipped, reason: Reason::ConnectTimeout })
            }
            Link::Greeting { since_us, is_skipped, .. } => {
                Some(PendingConnection { since_us, is_skipped, reason: Reason::NoGreeting })
            }
            Link::Down | Link::Ready { .. } => None,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self, Link::Ready { .. })
    }
}

#[derive(Default, Debug)]
pub(super) struct Servers {
    list: Vec<Server>,
    connections: BTreeMap<ConnectionId, ServerId>,
    /// The capacity of the list, so that former members do not accumulate for ever.
    count_max: usize,
    next_connection: u64,
    pub(super) leader: Option<ServerId>,
    /// The ids of the members, according to the last node that knew a leader.
    members: Vec<NodeId>,
    /// The server that last replied to a watch. The next watch goes there, too.
    pub(super) watched: Option<ServerId>,
    pub(super) lists: Lists,
}

impl Servers {
    pub(super) fn new(endpoints: Vec<String>) -> Servers {
        let count_max = endpoints.len() + 2 * MEMBERS_MAX;
        let mut servers = Servers { count_max, next_connection: 1, ..Servers::default() };
        for address in endpoints {
            servers.add(&address);
        }
        for server in &mut servers.list {
            server.is_given = true;
        }
        servers
    }

    pub(super) fn inherit(&mut self, other: &Servers, first: ConnectionId) {
        self.next_connection = first.0;
        for known in other.candidates().map(|id| other.get(id)) {
            let Some(id) = self.add(&known.address) else { continue };
            let server = self.get_mut(id);
            server.node = known.node;
            server.failed = known.failed.clone();
            server.failed_connections = known.failed_connections;
            server.latency = known.latency;
            server.avoided_until_us = known.avoided_until_us;
        }
        self.leader = other.leader.and_then(|id| self.find(&other.get(id).address));
    }

    pub(super) fn get(&self, id: ServerId) -> &Server {
        &self.list[id.0]
    }

    pub(super) fn get_mut(&mut self, id: ServerId) -> &mut Server {
        &mut self.list[id.0]
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ServerId> + use<> {
        (0..self.list.len()).map(ServerId)
    }

    /// Returns the servers that requests may try: all but former members.
    pub(super) fn candidates(&self) -> impl Iterator<Item = ServerId> {
        self.ids().filter(|id| self.get(*id).unlisted < UNLISTED_MAX)
    }

    /// Returns whether the member list is known, and the predicate `holds` is true for at least one
    /// address of every member. Endpoints of no member are ignored, as their machines may be gone.
    pub(super) fn all_members(&self, holds: impl Fn(ServerId) -> bool) -> bool {
        !self.members.is_empty()
            && self
                .members
                .iter()
                .all(|member| self.ids().any(|id| self.get(id).node == Some(*member) && holds(id)))
    }

    /// Returns whether any server has completed a write of this client.
    pub(super) fn has_written(&self) -> bool {
        self.list.iter().any(|server| server.wrote_us.is_some())
    }

    /// Returns the number of members, or of addresses until the members are known.
    pub(super) fn member_count(&self) -> usize {
        if self.members.is_empty() { self.candidates().count() } else { self.members.len() }
    }

    /// Returns the server with this connection, or `None` if it was closed already, and late events
    /// are ignored.
    pub(super) fn by_connection(&self, connection: ConnectionId) -> Option<ServerId> {
        self.connections.get(&connection).copied()
    }

    pub(super) fn find(&self, address: &str) -> Option<ServerId> {
        self.list.iter().position(|server| server.address == address).map(ServerId)
    }

    /// Finds or adds the server at this address. Returns `None` if the address is empty or the list
    /// is full.
    pub(super) fn add(&mut self, address: &str) -> Option<ServerId> {
        if let Some(known) = self.find(address) {
            self.get_mut(known).unlisted = 0;
            return Some(known);
        }
        if address.is_empty() {
            return None;
        }
        let server = Server { address: address.into(), ..Server::default() };
        if self.list.len() < self.count_max {
            self.list.push(server);
            return Some(ServerId(self.list.len() - 1));
        }
        let former = self
            .ids()
            .filter(|id| self.get(*id).unlisted > 0 && matches!(self.get(*id).link, Link::Down));
        let id = former.max_by_key(|id| self.get(*id).unlisted)?;
        // The overdue connection still has to be closed.
        let overdue = std::mem::replace(&mut self.get_mut(id).overdue, Link::Down);
        if let Some(connection) = overdue.connection() {
            self.connections.remove(&connection);
        }
        *self.get_mut(id) = Server { overdue, ..server };
        Some(id)
    }

    /// Finds or adds the server for a member. An existing connection to the node takes precedence
    /// over its address: it may have another name here, and the address that it announces may not
    /// be reachable.
    pub(super) fn resolve(&mut self, node: Option<NodeId>, client_addr: &str) -> Option<ServerId> {
        let connected = self
            .list
            .iter()
            .position(|server| node.is_some() && server.node == node && server.link.is_ready());
        connected.map(ServerId).or_else(|| self.add(client_addr))
    }

    /// Updates the servers from the member list that `from` has sent. Returns the leader's server,
    /// if it is known.
    pub(super) fn learn(
        &mut self,
        from: ServerId,
        members: &[MemberAddress],
        leader: Option<NodeId>,
    ) -> Option<ServerId> {
        let server = self.get_mut(from);
        let node = server.node?;
        server.is_alias = !members.iter().any(|member| member.client_addr == server.address);
        for server in self.list.iter_mut().filter(|server| leader.is_some() && !server.is_given) {
            let is_listed = members.iter().any(|member| {
                member.client_addr == server.address
                    || server.link.is_ready() && server.node == Some(member.id)
            });
            server.unlisted = if is_listed { 0 } else { server.unlisted.saturating_add(1) };
        }
        if leader.is_some() {
            self.members = members.iter().map(|member| member.id).collect();
        }
        let mut leader_found = leader.is_some_and(|leader| leader == node).then_some(from);
        for member in members.iter().take(MEMBERS_MAX) {
            let found = self.resolve(Some(member.id), &member.client_addr);
            if leader == Some(member.id) {
                leader_found = leader_found.or(found);
            }
        }
        leader_found
    }

    /// Registers a new connection, which the caller dials.
    pub(super) fn dial(&mut self, id: ServerId, now_us: u64) -> ConnectionId {
        let connection = ConnectionId(self.next_connection);
        self.next_connection += 1;
        self.connections.insert(connection, id);
        self.get_mut(id).dialled_us = now_us;
        self.get_mut(id).link = Link::Dialling { connection, since_us: now_us, is_skipped: false };
        connection
    }

    /// Returns the deadlines of a connection that has been pending since `since_us`.
    pub(super) fn connect_deadlines_us(
        &self,
        id: ServerId,
        since_us: u64,
        timeouts: &Timeouts,
    ) -> ConnectDeadlines {
        let server = self.get(id);
        let measured_us = server.latency.timeout_us(since_us, timeouts.connect_us);
        let doubled_us = (timeouts.connect_us << server.failed_connections.min(DOUBLINGS_MAX))
            .min(timeouts.connect_max_us);
        ConnectDeadlines {
            skip_us: since_us + measured_us,
            overdue_us: since_us + measured_us.max(doubled_us),
        }
    }

    /// Returns how long a request waits for a reply before it tries the next server.
    pub(super) fn reply_timeout_us(&self, id: ServerId, now_us: u64, timeouts: &Timeouts) -> u64 {
        self.get(id).latency.timeout_us(now_us, timeouts.reply_us)
    }

    /// Returns how long a connection may be silent before it is closed.
    pub(super) fn silence_timeout_us(
        &self,
        id: ServerId,
        since_us: u64,
        timeouts: &Timeouts,
    ) -> u64 {
        let server = self.get(id);
        let failures = server.failed_connections.saturating_add(server.failed_requests);
        let count_min = if server.is_alias { 1 } else { SILENT_TIMEOUTS_MAX };
        let count = count_min.max(1 << failures.min(DOUBLINGS_MAX));
        (count * self.reply_timeout_us(id, since_us, timeouts)).min(timeouts.reply_max_us)
    }

    /// Sets a connection that has timed out aside, so that a new one can be dialled. If one was set
    /// aside before, the one that has come further is kept, or else the older one. Returns the
    /// other, for the caller to close.
    pub(super) fn set_aside(&mut self, id: ServerId, now_us: u64) -> Option<ConnectionId> {
        let server = self.get_mut(id);
        let rank = |link: &Link| {
            let pending = link.awaited().filter(|link| now_us < link.since_us + ATTEMPT_US_MAX);
            pending.map(|pending| pending.reason == Reason::NoGreeting)
        };
        if rank(&server.overdue) < rank(&server.link) {
            std::mem::swap(&mut server.link, &mut server.overdue);
        }
        server.failed_connections += 1;
        self.disconnect(id)
    }

    /// Returns the server of a connection that has made progress. If that connection had timed out
    /// and was only kept as a fallback, it becomes the server's current one again.
    pub(super) fn advanced(&mut self, connection: ConnectionId) -> Option<ServerId> {
        let id = self.by_connection(connection)?;
        let server = self.get_mut(id);
        if server.overdue.connection() == Some(connection) {
            std::mem::swap(&mut server.link, &mut server.overdue);
        }
        Some(id)
    }

    /// Drops the server's earlier connection that was kept as a fallback after it timed out, and
    /// returns it for the caller to close.
    pub(super) fn drop_overdue(&mut self, id: ServerId) -> Option<ConnectionId> {
        let connection =
            std::mem::replace(&mut self.get_mut(id).overdue, Link::Down).connection()?;
        self.connections.remove(&connection);
        Some(connection)
    }

    /// Resets a server's failure counts after a prompt reply.
    pub(super) fn replied_in_time(&mut self, id: ServerId) {
        let server = self.get_mut(id);
        server.failed_connections = 0;
        server.failed_requests = 0;
    }

    /// Marks a server's pending connection as one that requests no longer wait for.
    pub(super) fn skip(&mut self, id: ServerId) {
        if let Link::Dialling { is_skipped, .. } | Link::Greeting { is_skipped, .. } =
            &mut self.get_mut(id).link
        {
            *is_skipped = true;
        }
    }

    /// Drops the connection, and returns it for the caller to close.
    pub(super) fn disconnect(&mut self, id: ServerId) -> Option<ConnectionId> {
        let connection = std::mem::replace(&mut self.get_mut(id).link, Link::Down).connection()?;
        self.connections.remove(&connection);
        Some(connection)
    }

    /// Returns whether the server has sent anything after `since_us`, which shows that it is alive.
    pub(super) fn has_spoken_since(&self, id: ServerId, since_us: u64) -> bool {
        matches!(self.get(id).link, Link::Ready { heard_us, .. } if heard_us > since_us)
    }

    /// Marks a server that has timed out as one to avoid, and no longer as the leader.
    pub(super) fn silent(&mut self, id: ServerId, avoided_until_us: u64) {
        self.get_mut(id).avoided_until_us = Some(avoided_until_us);
        if self.leader == Some(id) {
            self.leader = None;
        }
    }

    /// Records that a server has sent something, so that it is no longer avoided.
    pub(super) fn heard(&mut self, id: ServerId, now_us: u64) {
        let server = self.get_mut(id);
        server.avoided_until_us = None;
        if let Link::Ready { heard_us, .. } = &mut server.link {
            *heard_us = now_us;
        }
    }
}
