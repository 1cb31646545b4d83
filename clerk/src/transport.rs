//! The sockets of any number of cores, in one poll. It makes no decisions.

#[cfg(not(feature = "tls"))]
mod no_tls; // stands in for the crate `tls`
pub(crate) mod reply_memory; // a limit on the long replies of many clients
pub(crate) mod resolve; // name lookups without blocking

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
#[cfg(not(feature = "tls"))]
use no_tls as tls;
use reply_memory::{ReplyMemory, Reservation, SHORT_LEN};
use resolve::{Lookup, Resolver, without_code};
use tls::Refusal;
use wire::address::Address;
use wire::hello::RefusedReason;

use crate::answer::Answer;
use crate::core::{Action, ConnectionId, Core, RequestNumber};
use crate::error::ClerkError;
use crate::options::Options;
use crate::reason::Reason;

const RESOLVED: Token = Token(0); // sockets count from 1
const WATCHED: Token = Token(usize::MAX);
/// The size of the read buffer, which is about that of one page of a scan.
const READ_LEN: usize = 256 << 10;
/// The error message for an access token that would cross the network unencrypted.
const EXPOSED_TOKEN: &str = "a token is sent to another machine only with TLS: set --tls-ca";
/// The most reads from one connection before the others get their turn.
const READS_MAX: usize = 8;
/// How often a connection checks whether it has got the memory for a long reply.
const MEMORY_CHECK: Duration = Duration::from_millis(1);
/// The most events that one poll returns. The rest follow in the next turn.
const EVENTS_MAX: usize = 1024;

/// A finished request and its result.
pub type Finished = (RequestNumber, Result<Answer, ClerkError>);

/// A callback for each finished request, which gets the client's number, its core, the time and the
/// result. It may submit the next request to that core.
pub type OnFinished<'a> = dyn FnMut(usize, &mut Core, u64, Finished) + 'a;

/// An event loop that connects any number of client state machines (`Core`) to real sockets.
pub struct Transport {
    /// The addresses that are never dialled.
    excluded: Vec<String>,
    clients: Vec<Client>,
    /// When to tick each client's state machine, with the number of its client. It may be too
    /// early: an unnecessary tick costs less than moving the timer with every reply.
    timers: BTreeSet<(u64, usize)>,
    /// The numbers of the clients whose state machines may have queued new actions.
    changed: BTreeSet<usize>,
    poll: Poll,
    events: Events,
    /// The open sockets, by their poll token. Tokens are never reused, so late events of a closed
    /// socket are ignored.
    sockets: BTreeMap<usize, Socket>,
    next_socket: usize,
    /// Sockets with new output.
    unsent: Vec<usize>,
    /// Sockets that may have more to read, without a new event.
    unread: BTreeSet<usize>,
    /// The limit on arriving replies, if there is one.
    pub(crate) reply_memory: Option<ReplyMemory>,
    /// Sockets that wait for `reply_memory`.
    waiting: BTreeSet<usize>,
    resolver: Resolver,
    /// The TLS settings, or `None` for plain connections.
    tls: Option<tls::Client>,
    pub(crate) started: Instant,
    read_buffer: Vec<u8>,
}

struct Client {
    core: Core,
    /// The client's connections, each with its poll token.
    sockets: Vec<(ConnectionId, usize)>,
    timer_us: Option<u64>,
}

struct Socket {
    client: usize,
    connection: ConnectionId,
    address: String,
    /// The TCP connection, or `None` while the name is being resolved.
    stream: Option<tls::Socket<TcpStream>>,
    connected: bool,
    /// The host's remaining addresses, to try if the current one fails.
    others: Vec<SocketAddr>,
    unsent: Vec<u8>,
    sent_len: usize,
    /// The memory for the long frame that is arriving, or that has arrived in this turn.
    reservation: Option<Reservation>,
}

impl Transport {
    /// Creates one client for each core, numbered from 0. All use TLS, or none.
    ///
    /// # Errors
    /// Fails if the poll or its waker cannot be created.
    pub fn new(cores: impl IntoIterator<Item = Core>, options: &Options) -> io::Result<Transport> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), RESOLVED)?);
        Ok(Transport {
            excluded: options.excluded.clone(),
            clients: cores
                .into_iter()
                .map(|core| Client { core, sockets: Vec::new(), timer_us: None })
                .collect(),
            timers: BTreeSet::new(),
            changed: BTreeSet::new(),
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            sockets: BTreeMap::new(),
            next_socket: 1,
            unsent: Vec::new(),
            unread: BTreeSet::new(),
            reply_memory: None,
            waiting: BTreeSet::new(),
            resolver: Resolver::new(waker),
            #[cfg(feature = "tls")]
            tls: options.tls.clone(),
            #[cfg(not(feature = "tls"))]
            tls: None,
            started: Instant::now(),
            read_buffer: vec![0; READ_LEN],
        })
    }

    /// Adds a client's state machine, which gets the next unused client number.
    pub(crate) fn add(&mut self, core: Core) {
        self.clients.push(Client { core, sockets: Vec::new(), timer_us: None });
    }

    /// Returns the state machine of a client.
    ///
    /// # Panics
    /// If there is no client with this number.
    pub fn core(&self, client: usize) -> &Core {
        &self.clients[client].core
    }

    /// Returns the state machine of a client, whose new actions the next turn carries out.
    ///
    /// # Panics
    /// If there is no client with this number.
    pub fn core_mut(&mut self, client: usize) -> &mut Core {
        self.changed.insert(client);
        &mut self.clients[client].core
    }

    /// Returns the clock of the cores: the microseconds since the transport was created.
    pub fn now_us(&self) -> u64 {
        micros(self.started.elapsed())
    }

    /// Makes turns return early when this descriptor becomes readable.
    ///
    /// # Errors
    /// Fails if the descriptor cannot be polled, or is already watched.
    pub fn watch(&self, fd: RawFd) -> io::Result<()> {
        self.poll.registry().register(&mut SourceFd(&fd), WATCHED, Interest::READABLE)
    }

    /// Stops watching a descriptor.
    ///
    /// # Errors
    /// Fails if the descriptor is not watched.
    pub fn unwatch(&self, fd: RawFd) -> io::Result<()> {
        self.poll.registry().deregister(&mut SourceFd(&fd))
    }

    /// Returns the poll's descriptor, which becomes readable when a turn has events to handle.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.poll.registry().as_fd()
    }

    /// Returns the time after which `turn` must be called even if no socket has an event.
    pub(crate) fn until_due(&self) -> Duration {
        let may_have_more_events = self.events.iter().count() == self.events.capacity();
        if may_have_more_events || !self.changed.is_empty() || !self.unread.is_empty() {
            return Duration::ZERO;
        }
        let due_us = self.timers.first().map_or(u64::MAX, |(due_us, _)| *due_us);
        let until_timer = Duration::from_micros(due_us.saturating_sub(self.now_us()));
        if self.waiting.is_empty() { until_timer } else { until_timer.min(MEMORY_CHECK) }
    }

    /// Carries out pending actions, then waits for events for at most `wait`. Returns whether a
    /// watched descriptor is readable.
    ///
    /// # Errors
    /// Fails only if polling does. The errors of sockets go to their cores.
    pub fn turn(&mut self, wait: Duration, finished: &mut OnFinished<'_>) -> io::Result<bool> {
        let mut is_any_over = false;
        for client in std::mem::take(&mut self.changed) {
            is_any_over |= self.act(client, self.now_us(), finished);
        }
        let wait = if is_any_over { Duration::ZERO } else { self.until_due().min(wait) };
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        self.unread.append(&mut self.waiting);
        for socket in std::mem::take(&mut self.unread) {
            // The event that left it unread may have announced the end of the stream, too.
            let may_have_ended = true;
            self.serve(socket, may_have_ended, finished);
        }
        // moved out, since the loop changes everything else
        let events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        let mut is_watched_readable = false;
        for event in &events {
            match event.token() {
                RESOLVED => self.take_resolved(finished),
                WATCHED => is_watched_readable = true,
                Token(socket) => {
                    self.serve(socket, event.is_read_closed() || event.is_error(), finished)
                }
            }
        }
        self.events = events;
        let now_us = self.now_us();
        let later = self.timers.split_off(&(now_us + 1, 0));
        for (_, client) in std::mem::replace(&mut self.timers, later) {
            self.clients[client].timer_us = None;
            self.clients[client].core.tick(now_us);
            self.act(client, now_us, finished);
        }
        Ok(is_watched_readable)
    }

    /// Carries out a core's actions until none is left, since a failed action or a new request
    /// causes others. Returns whether any request has finished.
    fn act(&mut self, at: usize, now_us: u64, finished: &mut OnFinished<'_>) -> bool {
        let mut is_any_over = false;
        loop {
            let actions = self.clients[at].core.take_actions();
            if actions.is_empty() && self.unsent.is_empty() {
                break;
            }
            for action in actions {
                match action {
                    Action::Dial { connection, address } => self.dial(at, connection, address),
                    Action::Send { connection, bytes, .. } => self.send(at, connection, bytes),
                    Action::Close { connection } => {
                        if let Some(token) = self.clients[at].token(connection) {
                            self.forget(token);
                        }
                    }
                    Action::Finished { number, outcome } => {
                        is_any_over = true;
                        finished(at, &mut self.clients[at].core, now_us, (number, outcome));
                    }
                }
            }
            // One write for all new output of a connection.
            while let Some(token) = self.unsent.pop() {
                self.flush(token);
            }
        }
        let client = &mut self.clients[at];
        if let Some(due_us) = client.core.next_tick_us()
            && client.timer_us.is_none_or(|timer_us| due_us < timer_us)
        {
            if let Some(timer_us) = client.timer_us {
                self.timers.remove(&(timer_us, at));
            }
            self.timers.insert((due_us, at));
            client.timer_us = Some(due_us);
        }
        is_any_over
    }

    fn send(&mut self, at: usize, connection: ConnectionId, bytes: Vec<u8>) {
        let Some(token) = self.clients[at].token(connection) else { return };
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        if socket.unsent.is_empty() {
            socket.unsent = bytes;
        } else {
            socket.unsent.extend_from_slice(&bytes);
        }
        if !self.unsent.contains(&token) {
            self.unsent.push(token);
        }
    }

    /// Removes a socket. Dropping the result closes it, which also removes it from the poll.
    fn forget(&mut self, token: usize) -> Option<Socket> {
        let socket = self.sockets.remove(&token)?;
        self.clients[socket.client].sockets.retain(|(_, known)| *known != token);
        Some(socket)
    }

    /// Closes a socket that has failed, and tells its core.
    fn lose(&mut self, token: usize, reason: Reason) {
        let now_us = self.now_us();
        if let Some(socket) = self.forget(token) {
            self.clients[socket.client].core.closed(now_us, socket.connection, reason);
        }
    }

    fn dial(&mut self, at: usize, connection: ConnectionId, address: String) {
        let token = self.next_socket;
        self.next_socket += 1;
        let found =
            (!self.excluded.contains(&address)).then(|| self.resolver.look_up(&address, token));
        let socket = Socket {
            client: at,
            connection,
            address,
            stream: None,
            connected: false,
            others: Vec::new(),
            unsent: Vec::new(),
            sent_len: 0,
            reservation: None,
        };
        self.sockets.insert(token, socket);
        self.clients[at].sockets.push((connection, token));
        match found {
            None => self.lose(token, Reason::Connect { message: "it is excluded".into() }),
            Some(Lookup::Found(addresses)) => self.connect(token, addresses, None),
            Some(_) => {}
        }
    }

    fn take_resolved(&mut self, finished: &mut OnFinished<'_>) {
        for resolved in self.resolver.finished() {
            for token in resolved.waiting {
                // The socket may have been closed during the lookup.
                let Some(at) = self.sockets.get(&token).map(|socket| socket.client) else {
                    continue;
                };
                match &resolved.addresses {
                    Ok(addresses) => self.connect(token, addresses.clone(), None),
                    Err(why) => self.lose(token, Reason::Unresolvable { message: why.clone() }),
                }
                self.act(at, self.now_us(), finished);
            }
        }
    }

    /// Connects to the first address that does not fail at once.
    fn connect(&mut self, token: usize, addresses: Vec<SocketAddr>, failure: Option<io::Error>) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let mut failure = failure;
        let mut left = addresses.into_iter();
        let is_secret = self.clients[socket.client].core.has_token() && self.tls.is_none();
        while let Some(address) = left.next() {
            if is_secret && !address.ip().to_canonical().is_loopback() {
                failure = Some(Refusal(EXPOSED_TOKEN.to_owned()).into());
                continue;
            }
            let opened = TcpStream::connect(address).and_then(|mut stream| {
                self.poll.registry().register(
                    &mut stream,
                    Token(token),
                    Interest::READABLE | Interest::WRITABLE,
                )?;
                Ok(stream)
            });
            match opened.and_then(|stream| secure(stream, self.tls.as_ref(), &socket.address)) {
                Ok(stream) => {
                    socket.stream = Some(stream);
                    socket.others = left.collect();
                    return;
                }
                Err(error) => failure = Some(error),
            }
        }
        let reason = match failure {
            None => Reason::Connect { message: "no address".into() },
            Some(error) => {
                refusal(&error).unwrap_or_else(|| Reason::Connect { message: without_code(&error) })
            }
        };
        self.lose(token, reason);
    }

    /// Handles a poll event of the socket with this token: connected, failed, readable or writable.
    fn serve(&mut self, token: usize, may_have_ended: bool, finished: &mut OnFinished<'_>) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let at = socket.client;
        let now_us = micros(self.started.elapsed());
        if !socket.connected {
            let Some(stream) = &mut socket.stream else { return };
            let failed = match stream.tcp().take_error() {
                Ok(None) => stream.tcp().peer_addr().err(),
                Ok(Some(error)) | Err(error) => Some(error),
            };
            match failed {
                None => {
                    socket.connected = true;
                    let _ = stream.tcp().set_nodelay(true); // works without it, only slower
                    self.clients[at].core.connected(now_us, socket.connection);
                }
                Some(error) if error.kind() == ErrorKind::NotConnected => return, // not yet
                Some(error) => {
                    let others = std::mem::take(&mut socket.others);
                    socket.stream = None;
                    self.connect(token, others, Some(error));
                    self.act(at, now_us, finished);
                    return;
                }
            }
        }
        self.read(token, now_us, may_have_ended);
        self.flush(token);
        self.act(at, now_us, finished);
    }

    fn read(&mut self, token: usize, now_us: u64, may_have_ended: bool) {
        for round in 0..READS_MAX {
            let Some(len) = self.next_read_len(token, round == 0) else { return };
            let Some(socket) = self.sockets.get_mut(&token) else { return };
            let Some(stream) = &mut socket.stream else { return };
            match stream.read(&mut self.read_buffer[..len]) {
                Ok(0) => {
                    return self
                        .lose(token, Reason::Closed { message: "ended by the node".into() });
                }
                Ok(count) => {
                    self.clients[socket.client].core.received(
                        now_us,
                        socket.connection,
                        &self.read_buffer[..count],
                    );
                    // A short read means that the socket is empty, except with TLS. But an end of
                    // file that came with the same event causes no other event.
                    if count < len && stream.is_drained() && !may_have_ended {
                        return;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.lose(token, lost(&error)),
            }
        }
        self.unread.insert(token);
    }

    /// Returns how much to read from a socket now, or `None` if it must wait for a later turn.
    ///
    /// With `reply_memory`, a turn reads either a few short frames or one long one, up to its last
    /// byte. The caller has taken that reply by the next turn, which frees its memory.
    fn next_read_len(&mut self, token: usize, is_first_of_turn: bool) -> Option<usize> {
        let Some(memory) = &self.reply_memory else { return Some(READ_LEN) };
        let socket = self.sockets.get_mut(&token)?;
        let input = self.clients[socket.client].core.input(socket.connection);
        let Some(input) = input else { return Some(SHORT_LEN) };
        if let Some((frame_len, _)) = input.incomplete().filter(|(len, _)| SHORT_LEN < *len) {
            if socket.reservation.get_or_insert_with(|| memory.reserve(frame_len)).is_granted() {
                return Some(READ_LEN.min(frame_len - input.pending_len()));
            }
            self.waiting.insert(token);
            return None;
        }
        if !is_first_of_turn {
            self.unread.insert(token);
            return None;
        }
        if socket.reservation.take().is_some() {
            input.release();
        }
        Some(SHORT_LEN)
    }

    fn flush(&mut self, token: usize) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let Some(stream) = socket.stream.as_mut().filter(|_| socket.connected) else { return };
        if stream.is_unflushed() {
            let _ = stream.flush(); // the next read or write returns the error
        }
        while socket.sent_len < socket.unsent.len() {
            match stream.write(&socket.unsent[socket.sent_len..]) {
                Ok(count) => socket.sent_len += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.lose(token, lost(&error)),
            }
        }
        socket.unsent.clear();
        socket.sent_len = 0;
    }
}

impl Client {
    fn token(&self, connection: ConnectionId) -> Option<usize> {
        self.sockets.iter().find(|(known, _)| *known == connection).map(|(_, token)| *token)
    }
}

/// Wraps a stream in TLS, if that is configured. The node's certificate must name the host of
/// `address`.
fn secure(
    stream: TcpStream,
    tls: Option<&tls::Client>,
    address: &str,
) -> io::Result<tls::Socket<TcpStream>> {
    let Some(tls) = tls else { return Ok(tls::Socket::Plain(stream)) };
    let host = address.parse::<Address>().map_err(io::Error::other)?.host();
    Ok(tls.connect(stream, &host)?)
}

fn lost(error: &io::Error) -> Reason {
    refusal(error).unwrap_or_else(|| Reason::Closed { message: without_code(error) })
}

/// Returns the reason if one side has refused the other in the TLS handshake. Trying again will not
/// help.
fn refusal(error: &io::Error) -> Option<Reason> {
    Refusal::of(error)
        .map(|Refusal(why)| Reason::Refused { reason: RefusedReason::Other, message: why.clone() })
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport")
            .field("cores", &self.clients.iter().map(|client| &client.core).collect::<Vec<_>>())
            .field("poll", &self.poll.as_raw_fd())
            .finish_non_exhaustive()
    }
}

/// Converts a duration to microseconds, saturating at `u64::MAX`.
#[inline]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
