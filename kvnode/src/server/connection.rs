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
use super::stream::{Output, Stream, StreamEnd};
use crate::server::admission::greeting_slots::GreetingSlot;

new_key_type! {
    /// Keys are never reused, so that a late event or reply cannot reach another connection.
    pub(crate) struct ConnectionKey;
}

/// Which listener accepted a connection; an index into `Server::listeners`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListenerKind {
    /// `--listen-client`, or `--listen-http`.
    Client,
    /// `--listen-peer`.
    Peer,
}

#[derive(Debug)]
pub(crate) enum ConnectionState {
    /// Accepted; has not sent a whole greeting yet.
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

/// A follower catches up with the leader before it refuses a token. Meanwhile the connection is not
/// read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenCheck {
    None,
    CatchingUp,
    CaughtUp,
}

/// Flow control of one client.
#[derive(Debug)]
pub(crate) struct Client {
    /// When it last sent or received anything.
    pub(crate) used: Instant,
    /// Requests taken and not yet answered.
    pub(crate) in_flight: u32,
    /// Not read, since it is at its limit of requests or output.
    pub(crate) paused: bool,
    /// A reply waits until this client has read earlier ones.
    pub(crate) awaits_room: bool,
    /// When the first byte of an incomplete request came.
    pub(crate) unfinished_since: Option<Instant>,
    /// Its place among the connections, and its buffers, in the account of its user.
    pub(crate) place: Hold,
    pub(crate) output: Hold,
    pub(crate) input: Hold,
    /// Not read, since its user has had its share of the turn.
    pub(crate) is_deferred: bool,
    /// It speaks HTTP.
    pub(crate) http: Option<Box<Exchange>>,
}

impl Client {
    pub(crate) fn new(account: &Rc<Account>, now: Instant) -> Client {
        let place = account.hold(Resource::Connections, 0);
        let output = account.hold(Resource::Output, 0);
        let input = account.hold(Resource::Input, 0);
        Client {
            used: now,
            in_flight: 0,
            paused: false,
            awaits_room: false,
            unfinished_since: None,
            place,
            output,
            input,
            is_deferred: false,
            http: None,
        }
    }

    pub(crate) fn with_http(account: &Rc<Account>, now: Instant) -> Client {
        Client { http: Some(Box::new(Exchange::new(now))), ..Client::new(account, now) }
    }

    pub(crate) fn account(&self) -> &Rc<Account> {
        &self.place.account
    }

    /// From now on it counts for this user. `Err`: the user has its share of `clients_max`
    /// connections already.
    pub(crate) fn move_to(
        &mut self,
        account: &Rc<Account>,
        clients_max: usize,
    ) -> Result<(), Refused> {
        if self.place.amount() > 0 && Rc::ptr_eq(account, self.account()) {
            return Ok(());
        }
        // Only those of limited users are counted: the idle connections of others are closed when
        // there are too many.
        if account.is_limited() && !account.has_room_of(Resource::Connections, clients_max) {
            let message = format!(
                "this user has {} connections to this node, which is its share: close some",
                account.held(Resource::Connections)
            );
            return Err(Refused { reason: RefusedReason::TooManyConnections, message });
        }
        self.place = account.hold(Resource::Connections, account.is_limited().into());
        self.output = account.hold(Resource::Output, self.output.amount());
        self.input = account.hold(Resource::Input, self.input.amount());
        Ok(())
    }

    /// It speaks HTTP, and has not sent the head of a request yet: since when. Until then it is
    /// treated like a connection without a greeting.
    pub(crate) fn is_new_since(&self) -> Option<Instant> {
        self.http.as_ref().filter(|exchange| exchange.is_new).map(|exchange| exchange.since)
    }

    /// Whether another request may be read, given this many unsent reply bytes.
    pub(crate) fn may_send_request(&self, unsent: usize) -> bool {
        if self.http.is_some() {
            return self.in_flight == 0 && unsent == 0;
        }
        self.in_flight < CLIENT_IN_FLIGHT_MAX && unsent < CLIENT_OUTPUT_BYTES_MAX
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) remote: SocketAddr,
    /// `None`: we dialled.
    pub(crate) accepted_by: Option<ListenerKind>,
    pub(crate) state: ConnectionState,
    /// Accepted, and its other side has not said yet who it is.
    pub(crate) greeting_slot: Option<GreetingSlot>,
    /// Its memory until then, as counted in the total of `Network`.
    pub(crate) unauthenticated_bytes: usize,
    pub(crate) token_check: TokenCheck,
    /// A greeting that waits for that check.
    pub(crate) hello: Option<Box<wire::Hello>>,
    /// Is in the queue of connections to read.
    pub(crate) queued: bool,
    /// Has output that was not handed to the kernel yet.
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
    /// Our link timed out.
    Link(Disconnect),
    Idle,
}

impl ConnectionState {
    /// The node at the other end, whichever side has dialled.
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
    /// A peer has sent a frame `Refused` with this body.
    pub(crate) fn refused_by_peer(body: &[u8]) -> CloseReason {
        match Refused::decode(body) {
            Ok(refused) => CloseReason::RefusedByPeer(refused, Refuser::decode(body)),
            Err(error) => error.into(),
        }
    }

    /// The reason as `Link` sees it.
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

/// The other side has got an alert, or it reads the refusal: then it does not use TLS.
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
    /// Nothing is left until the next event.
    Drained,
    /// There may be more to read.
    More,
}

impl Connection {
    pub(crate) fn new(
        mut stream: Stream,
        remote: SocketAddr,
        accepted_by: Option<ListenerKind>,
        state: ConnectionState,
    ) -> Connection {
        if let ConnectionState::Dialled { purpose, .. } = state {
            stream.size_for(purpose);
        }
        Connection {
            stream,
            remote,
            accepted_by,
            state,
            greeting_slot: None,
            token_check: TokenCheck::None,
            hello: None,
            unauthenticated_bytes: 0,
            queued: false,
            unsent: false,
        }
    }

    /// Its priority: connections that we dialled are served like those accepted from peers.
    pub(crate) fn kind(&self) -> ListenerKind {
        self.accepted_by.unwrap_or(ListenerKind::Peer)
    }

    /// Whether the other side has dialled, and not said yet who it is.
    pub(crate) fn has_not_greeted(&self) -> bool {
        match &self.state {
            ConnectionState::Handshaking { .. } => true,
            ConnectionState::Client(client) => client.is_new_since().is_some(),
            _ => false,
        }
    }

    /// Since when it has been idle. `None` while a client waits for a reply or we have not read its
    /// data. A connection without a whole greeting counts as idle, whatever it sends.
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

    /// While a long frame arrives, tells its sender so once per `interval`. Returns whether it did.
    pub(crate) fn report_progress(&mut self, interval: Duration, now: Instant) -> bool {
        let ConnectionState::Peer { progress_sent, .. } = &mut self.state else { return false };
        if self.stream.input.pending_len() == 0 || now.duration_since(*progress_sent) < interval {
            return false;
        }
        *progress_sent = now;
        wire::encode_progress(self.stream.output.buffer());
        true
    }

    /// After a read: `whole` if a complete request came, `stopped` if we stopped reading, so that
    /// the rest is not late.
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

    /// Passes each frame to `each`, with a time at which it had been received, until nothing is
    /// left, `each` breaks, or the connection has had its share of the turn. Adds the bytes read to
    /// `count`.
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
