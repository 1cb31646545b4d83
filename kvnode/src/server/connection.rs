//! One connection: its stream, and the state of its protocol.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::{Duration, Instant};

use node::link::Disconnect;
use node::shares::{Account, Hold, Resource};
use raft::NodeId;
use slotmap::new_key_type;
use tls::Refusal;
use wire::{
    DecodeError, Frame, FrameBuffer, FrameError, Purpose, Refused, RefusedReason, Refuser,
    RequestError,
};

use super::http::exchange::Exchange;
use super::limits::{CLIENT_IN_FLIGHT_MAX, CLIENT_OUTPUT_BYTES_MAX, TURN_CONNECTION_BYTES_MAX};
use super::send_queues::SendQueue;
use super::stream::{Output, Stream, StreamEnd};
use crate::server::admission::greeting_slots::GreetingSlot;

new_key_type! {
    /// The id of a connection. Keys are never reused, so that a late event or reply cannot reach
    /// another connection.
    pub(crate) struct ConnectionKey;
}

/// Which listener accepted a connection; an index into `Server::listeners`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListenerKind {
    /// The listener of `--listen-client`, or of `--listen-http`.
    Client,
    /// The listener of `--listen-peer`.
    Peer,
}

#[derive(Debug)]
pub(crate) enum ConnectionState {
    /// The connection was accepted, and its greeting is not complete yet.
    Handshaking {
        since: Instant,
    },
    /// We have sent a refusal. Input is read and dropped: closing with unread input would send a
    /// reset, and the refusal could be lost.
    Closing {
        since: Instant,
    },
    Client(Client),
    /// A peer that dialled us and has been greeted.
    Peer {
        node: NodeId,
        purpose: Purpose,
        heard: Instant,
        progress_sent: Instant,
    },
    /// A peer that we dialled.
    Dialled {
        peer: NodeId,
        purpose: Purpose,
        connected: bool,
    },
}

/// The progress of checking a token that this node does not know yet. A follower catches up with
/// the leader before it refuses a token. Meanwhile the connection is not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenCheck {
    None,
    CatchingUp,
    CaughtUp,
}

/// Flow control of one client.
#[derive(Debug)]
pub(crate) struct Client {
    /// When the client last sent or received anything.
    pub(crate) used: Instant,
    /// The number of requests that were passed to the node and are not answered yet.
    pub(crate) in_flight: u32,
    /// Whether reading is paused because the client is at its limit of requests or output.
    pub(crate) paused: bool,
    /// Whether a reply waits until this client has read earlier ones.
    pub(crate) awaits_capacity: bool,
    /// When the first byte of an incomplete request came.
    pub(crate) unfinished_since: Option<Instant>,
    /// This connection's charge against its user's quota of connections.
    pub(crate) slot: Hold,
    /// The memory for replies, charged against the user's quota.
    pub(crate) output: Hold,
    /// The memory for requests, charged against the user's quota.
    pub(crate) input: Hold,
    /// The memory that is reserved for the request that is arriving, in bytes.
    pub(crate) reserved_len: usize,
    /// When the client was last answered a write that may have concerned a lease or a lock.
    pub(crate) lease_used: Option<Instant>,
    /// Whether reading is deferred because the client's user has used up its share of the work in
    /// this event-loop turn.
    pub(crate) is_deferred: bool,
    /// The state of the current HTTP request, or `None` for a client of the native protocol.
    pub(crate) http: Option<Box<Exchange>>,
}

impl Client {
    pub(crate) fn new(account: &Rc<Account>, now: Instant) -> Client {
        let slot = account.hold(Resource::Connections, 0);
        let output = account.hold(Resource::Output, 0);
        let input = account.hold(Resource::Input, 0);
        Client {
            used: now,
            in_flight: 0,
            paused: false,
            awaits_capacity: false,
            unfinished_since: None,
            slot,
            output,
            input,
            reserved_len: 0,
            lease_used: None,
            is_deferred: false,
            http: None,
        }
    }

    pub(crate) fn with_http(account: &Rc<Account>, now: Instant) -> Client {
        Client { http: Some(Box::new(Exchange::new(now))), ..Client::new(account, now) }
    }

    pub(crate) fn account(&self) -> &Rc<Account> {
        &self.slot.account
    }

    /// Charges this connection and its buffers to the quotas of the user behind `account` from now
    /// on. Fails if that user already has its share of `clients_max` connections.
    pub(crate) fn move_to(
        &mut self,
        account: &Rc<Account>,
        clients_max: usize,
    ) -> Result<(), Refused> {
        if self.slot.amount() > 0 && Rc::ptr_eq(account, self.account()) {
            return Ok(());
        }
        // Only the connections of limited users are counted: the idle connections of others are
        // closed when there are too many.
        if account.is_limited() && !account.has_quota_of(Resource::Connections, clients_max) {
            let message = format!(
                "this user has {} connections to this node, which is its share: close some",
                account.held(Resource::Connections)
            );
            return Err(Refused { reason: RefusedReason::TooManyConnections, message });
        }
        self.slot = account.hold(Resource::Connections, account.is_limited().into());
        self.output = account.hold(Resource::Output, self.output.amount());
        self.input = account.hold(Resource::Input, self.input.amount());
        Ok(())
    }

    /// Returns when an HTTP client connected, if it has not yet sent the head of its first request.
    /// Until then it is treated like a connection without a greeting.
    pub(crate) fn is_new_since(&self) -> Option<Instant> {
        self.http.as_ref().filter(|exchange| exchange.is_new).map(|exchange| exchange.since)
    }

    /// Returns whether another request may be read, given this many unsent reply bytes.
    pub(crate) fn may_send_request(&self, unsent: usize) -> bool {
        if self.http.is_some() {
            return self.in_flight == 0 && unsent == 0;
        }
        self.in_flight < CLIENT_IN_FLIGHT_MAX
            && (unsent == 0 || unsent < CLIENT_OUTPUT_BYTES_MAX && !self.is_output_exhausted())
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) remote: SocketAddr,
    /// The listener that accepted the connection, or `None` if this node dialled it.
    pub(crate) accepted_by: Option<ListenerKind>,
    pub(crate) state: ConnectionState,
    /// The connection's place in the per-address limit on unidentified connections, which it holds
    /// until the other side has identified itself.
    pub(crate) greeting_slot: Option<GreetingSlot>,
    /// The memory that this connection counts towards the limit for all unauthenticated
    /// connections, in bytes.
    pub(crate) unauthenticated_bytes: usize,
    /// The replies that may still be in the kernel, if the node counts them.
    pub(crate) send_queue: Option<SendQueue>,
    pub(crate) token_check: TokenCheck,
    /// A client's greeting that is kept while the node catches up with the leader to check the
    /// client's access token.
    pub(crate) hello: Option<Box<wire::Hello>>,
    /// Whether the connection is in the queue of connections to read.
    pub(crate) queued: bool,
    /// Whether the connection is in the queue of connections to flush.
    pub(crate) unsent: bool,
}

#[derive(Debug)]
pub(crate) enum CloseReason {
    Stream(StreamEnd),
    /// The other side broke the protocol or a limit.
    Violation(String),
    /// We refuse the connection; the refusal is sent first.
    Refuse(Refused),
    /// The peer refused us.
    RefusedByPeer(Refused, Option<Refuser>),
    /// A connection that this node dialled to a peer has timed out.
    Link(Disconnect),
    Idle,
}

impl ConnectionState {
    /// Returns the node at the other end, whichever side has dialled.
    pub(crate) fn peer(&self) -> Option<NodeId> {
        match *self {
            ConnectionState::Peer { node, .. } | ConnectionState::Dialled { peer: node, .. } => {
                Some(node)
            }
            _ => None,
        }
    }
}

impl CloseReason {
    /// Decodes the body of a peer's `Refused` frame into a reason for closing.
    pub(crate) fn refused_by_peer(body: &[u8]) -> CloseReason {
        match Refused::decode(body) {
            Ok(refused) => CloseReason::RefusedByPeer(refused, Refuser::decode(body)),
            Err(error) => error.into(),
        }
    }

    /// Converts the reason to the `Disconnect` by which a `Link` decides when to dial again.
    pub(crate) fn disconnect(&self) -> Disconnect {
        match self {
            CloseReason::Stream(StreamEnd::Error(error))
                if error.kind() == std::io::ErrorKind::ConnectionRefused =>
            {
                Disconnect::ConnectionRefused
            }
            CloseReason::Stream(end) if end.by_peer() => Disconnect::ByPeer,
            CloseReason::Stream(_) => Disconnect::Failed,
            CloseReason::Violation(_) | CloseReason::Refuse(_) | CloseReason::RefusedByPeer(..) => {
                Disconnect::Refused
            }
            CloseReason::Link(end) => *end,
            CloseReason::Idle => Disconnect::Failed,
        }
    }
}

impl std::fmt::Display for CloseReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CloseReason::Stream(end) => end.fmt(f),
            CloseReason::Violation(what) => f.write_str(what),
            CloseReason::Refuse(refused) => write!(f, "refused: {}", refused.message),
            CloseReason::RefusedByPeer(refused, _) => {
                write!(f, "refused by it: {}", refused.message)
            }
            CloseReason::Link(Disconnect::ConnectTimeout) => {
                f.write_str("cannot connect: no answer within the election timeout")
            }
            CloseReason::Link(Disconnect::Silent) => f.write_str("silent"),
            CloseReason::Link(_) => f.write_str("failed"),
            CloseReason::Idle => f.write_str("idle"),
        }
    }
}

impl From<StreamEnd> for CloseReason {
    fn from(end: StreamEnd) -> CloseReason {
        match &end {
            StreamEnd::Error(error) => Refusal::of(error)
                .map(|refusal| refusal.clone().into())
                .unwrap_or(CloseReason::Stream(end)),
            StreamEnd::Eof => CloseReason::Stream(end),
        }
    }
}

/// Converts a TLS refusal to a protocol refusal. A TLS client has already received an alert, and a
/// client without TLS can read the frame.
impl From<Refusal> for CloseReason {
    fn from(Refusal(message): Refusal) -> CloseReason {
        CloseReason::Refuse(Refused { reason: RefusedReason::Other, message })
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> CloseReason {
        match error.is_tls() {
            true => {
                Refusal("it uses TLS, and this node was started without --tls".to_owned()).into()
            }
            false => CloseReason::Violation(error.to_string()),
        }
    }
}

impl From<DecodeError> for CloseReason {
    fn from(error: DecodeError) -> CloseReason {
        CloseReason::Violation(error.to_string())
    }
}

impl From<RequestError> for CloseReason {
    fn from(error: RequestError) -> CloseReason {
        CloseReason::Violation(error.to_string())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadStatus {
    /// Nothing is left to read until the next poll event.
    Drained,
    /// There may be more to read.
    More,
}

impl Connection {
    pub(crate) fn new(
        stream: Stream,
        remote: SocketAddr,
        accepted_by: Option<ListenerKind>,
        state: ConnectionState,
    ) -> Connection {
        Connection {
            stream,
            remote,
            accepted_by,
            state,
            greeting_slot: None,
            token_check: TokenCheck::None,
            hello: None,
            unauthenticated_bytes: 0,
            send_queue: None,
            queued: false,
            unsent: false,
        }
    }

    /// Returns whether the connection is served as a peer's or a client's. The connections that we
    /// dialled are served like those accepted from peers.
    pub(crate) fn kind(&self) -> ListenerKind {
        self.accepted_by.unwrap_or(ListenerKind::Peer)
    }

    /// Returns whether the other side has dialled, and not said yet who it is.
    pub(crate) fn has_not_greeted(&self) -> bool {
        match &self.state {
            ConnectionState::Handshaking { .. } => true,
            ConnectionState::Client(client) => client.is_new_since().is_some(),
            _ => false,
        }
    }

    /// Returns since when the connection has been idle, or `None` while a client waits for a reply
    /// or we have not read its data. A connection without a whole greeting counts as idle, whatever
    /// it sends.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        match &self.state {
            ConnectionState::Handshaking { since } | ConnectionState::Closing { since } => {
                Some(*since)
            }
            ConnectionState::Client(client) => {
                if let Some(since) = client.is_new_since() {
                    return Some(since);
                }
                let is_unread = self.queued || self.stream.readable || client.is_deferred;
                let is_served = client.in_flight > 0
                    || client.unfinished_since.is_some()
                    || !self.stream.output.is_empty();
                (!is_unread && !is_served).then_some(client.used)
            }
            ConnectionState::Peer { .. } | ConnectionState::Dialled { .. } => None,
        }
    }

    /// Returns whether bytes have arrived that the node has not handled yet, as of the last poll.
    pub(crate) fn has_unread_input(&self) -> bool {
        self.stream.readable || self.stream.input.pending_len() > 0
    }

    /// Tells a peer once per `interval` that a long frame from it is still arriving, so that the
    /// peer does not time out. Returns whether it did.
    pub(crate) fn report_progress(&mut self, interval: Duration, now: Instant) -> bool {
        let ConnectionState::Peer { progress_sent, .. } = &mut self.state else { return false };
        if self.stream.input.pending_len() == 0 || now.duration_since(*progress_sent) < interval {
            return false;
        }
        *progress_sent = now;
        wire::encode_progress(self.stream.output.buffer());
        true
    }

    /// Updates the timer for an incomplete request after a read.
    ///
    /// `whole` says that a complete request arrived, which restarts the timer. `stopped` says that
    /// the node stopped reading, in which case the client must not time out.
    pub(crate) fn note_request(&mut self, whole: bool, stopped: bool, now: Instant) {
        if let ConnectionState::Client(client) = &mut self.state {
            let is_part = !stopped
                && (self.stream.input.pending_len() > 0
                    || client.http.as_ref().is_some_and(|exchange| exchange.upload.is_some()));
            let since = client.unfinished_since.filter(|_| !whole);
            client.unfinished_since = is_part.then(|| since.unwrap_or(now));
        }
    }

    /// Reads once and drops the bytes, whatever they are.
    pub(crate) fn drop_input(&mut self) -> Result<ReadStatus, CloseReason> {
        if self.stream.readable {
            self.stream.fill()?;
            self.stream.input = FrameBuffer::new(0);
        }
        Ok(if self.stream.readable { ReadStatus::More } else { ReadStatus::Drained })
    }

    /// Reads the socket and passes each frame to `each`, with a time by which it had arrived. Stops
    /// when nothing is left, `each` breaks, or the connection reaches its byte limit for one
    /// event-loop turn. Adds the bytes read to `count`.
    pub(crate) fn read(
        &mut self,
        count: &mut u64,
        each: impl FnMut(
            Frame<'_>,
            &mut Output,
            &mut ConnectionState,
            Instant,
        ) -> Result<ControlFlow<()>, CloseReason>,
    ) -> Result<ReadStatus, CloseReason> {
        self.read_share(TURN_CONNECTION_BYTES_MAX, count, each)
    }

    /// Passes frames to `each` as `read` does, up to the given limit of bytes.
    pub(crate) fn read_share(
        &mut self,
        share: usize,
        count: &mut u64,
        mut each: impl FnMut(
            Frame<'_>,
            &mut Output,
            &mut ConnectionState,
            Instant,
        ) -> Result<ControlFlow<()>, CloseReason>,
    ) -> Result<ReadStatus, CloseReason> {
        let mut taken = 0;
        loop {
            while let Some(frame) = self.stream.input.next()? {
                if each(frame, &mut self.stream.output, &mut self.state, self.stream.received)?
                    .is_break()
                {
                    return Ok(ReadStatus::More);
                }
            }
            if !self.stream.readable {
                return Ok(ReadStatus::Drained);
            }
            if taken >= share {
                return Ok(ReadStatus::More);
            }
            let filled = self.stream.fill()?;
            taken += filled;
            *count += filled as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tls::Socket;

    use super::*;

    #[test]
    fn a_client_without_pending_requests_is_idle() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let socket = mio::net::TcpStream::connect(remote).unwrap();
        let start = Instant::now();
        let mut connection = Connection::new(
            Stream::new(Socket::Plain(socket), 100),
            remote,
            Some(ListenerKind::Client),
            ConnectionState::Client(Client::new(&Rc::default(), start)),
        );
        assert_eq!(connection.idle_since(), Some(start));

        let client = |connection: &mut Connection, change: fn(&mut Client)| {
            let ConnectionState::Client(client) = &mut connection.state else {
                panic!("a client stays one")
            };
            change(client);
        };
        client(&mut connection, |client| client.in_flight = 1);
        assert_eq!(connection.idle_since(), None, "it waits for an answer");
        client(&mut connection, |client| client.in_flight = 0);
        connection.stream.output.buffer().push(1);
        assert_eq!(connection.idle_since(), None, "its answer is on the way");
        connection.stream.output.buffer().clear();
        client(&mut connection, |client| client.unfinished_since = Some(client.used));
        assert_eq!(connection.idle_since(), None, "it is in the middle of a request");
        client(&mut connection, |client| client.unfinished_since = None);
        connection.queued = true;
        assert_eq!(connection.idle_since(), None, "we have not read what it sent");
        connection.queued = false;
        client(&mut connection, |client| client.used += Duration::from_secs(1));
        assert_eq!(connection.idle_since(), Some(start + Duration::from_secs(1)));
    }
}
