//! Accepts connections, and serves HTTP/1 and HTTP/2 on each. One thread runs all of them.

mod authority; // lets gRPC's C core name several addresses
mod certificates; // TLS, from files that may change
mod exchange; // the messages of one call, as gRPC or JSON
mod probes; // /health, /livez and /readyz
mod requests; // frames, gzip and JSON
mod routes; // which path does what
mod unread; // the memory of frames that no call has read yet

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context as _, Result};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use sd_notify::NotifyState;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Duration, sleep, timeout};

use self::certificates::Certificates;
use self::unread::{Limited, Unread};
use crate::gateway::{Gateway, RETRY_PAUSE, Replaced, WithoutLeader};
use crate::limits::{
    CONNECTION_WINDOW_LEN, HANDSHAKE_MAX, HEAD_LEN_MAX, IDLE_MAX, LISTEN_BACKLOG,
    NEW_CONNECTIONS_MAX, PROBE_AFTER_S, RELEASE_EVERY, SOCKET_UNSENT_LEN, STREAM_WINDOW_LEN,
    STREAMS_MAX,
};
use crate::log;
use crate::options::Options;
use crate::shares::{Account, Share};
use crate::users::{Peer, Users};

struct Server {
    gateway: Arc<Gateway>,
    users: Users,
    certificates: Option<Certificates>,
    http: auto::Builder<TokioExecutor>,
    connections: Arc<Account>,
    new_connections: Arc<Account>,
    /// The memory quota shared by all calls that need no credentials.
    open_memory: Arc<Account>,
}

struct Connection {
    server: Arc<Server>,
    peer: Arc<Peer>,
    /// This connection's part of the memory for calls that need no credentials.
    open_memory: Arc<Account>,
    unread: Arc<Unread>,
    gzip_lock: Arc<tokio::sync::Mutex<()>>,
    /// Whether the last token that was checked on this connection was wrong.
    is_suspect: AtomicBool,
    /// The slot that counts this connection against the limit of unauthenticated connections. It is
    /// released at the first authenticated call.
    new_connection_slot: Mutex<Option<Share>>,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(options: Options) -> Result<()> {
    let address = tls::look_up(&options.listen).map_err(anyhow::Error::msg).context("--listen")?;
    options.check_exposure(address.ip().is_loopback())?;
    if address.ip().is_loopback() && options.listen.literal().is_none() {
        log(format_args!(
            "--listen: {} is {} on this machine, a loopback address, so other machines cannot \
             connect. To let them, listen on the machine's real address, or on 0.0.0.0",
            options.listen.host(),
            address.ip()
        ));
    }
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    // The sandbox of the systemd unit forbids it.
    let files_max = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    let memory_bytes = cli::memory_limit().map_or(u64::MAX, |(bytes, _)| bytes);
    let gateway = Arc::new(Gateway::new(options, memory_bytes)?);
    let server = Arc::new(Server {
        gateway: gateway.clone(),
        users: Users::new(&gateway)?,
        certificates: gateway.options.served_files().map(Certificates::load).transpose()?,
        http: http(),
        connections: Account::root(gateway.quotas.connections.min((files_max / 4 * 3).try_into()?)),
        new_connections: Account::root(NEW_CONNECTIONS_MAX),
        open_memory: Account::root(gateway.quotas.open_bytes),
    });
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let listener = listen(tls::listenable(address))
        .with_context(|| format!("cannot listen on --listen {address}"))?;
    let scheme = if server.certificates.is_some() { "https" } else { "http" };
    log(format_args!(
        "serving {scheme}://{address} for {}",
        gateway.options.cluster.endpoints.join(",")
    ));
    log(gateway.quotas);
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    tokio::spawn(server.clone().run_background_tasks());
    tokio::spawn(server.clone().warn_before_expiry(gateway.options.clerk()?.tls));

    let mut connections = JoinSet::new();
    let mut last_id = 0;
    let end = loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) => {
                    last_id += 1;
                    connections.spawn(server.clone().admit(socket, last_id));
                }
                Err(_) => sleep(RETRY_PAUSE).await, // descriptors may become free
            },
            Some(ended) = connections.join_next() => if let Ok(None) = ended {
                gateway.metrics.refused.inc();
            },
            _ = terminate.recv() => break Ok(()),
            _ = interrupt.recv() => break Ok(()),
            () = gateway.replaced.notified() => break Err(anyhow::Error::msg(Replaced)),
        }
    };
    drop(listener);
    log("stopping");
    gateway.is_stopping.send_replace(true);
    while connections.join_next().await.is_some() {}
    end
}

/// Opens the listening socket. Accepted sockets inherit its options.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    setsockopt(&socket, sockopt::TcpKeepIdle, &PROBE_AFTER_S)?;
    setsockopt(&socket, sockopt::TcpUserTimeout, &(2 * 1000 * PROBE_AFTER_S))?;
    socket2::SockRef::from(&socket).set_tcp_notsent_lowat(SOCKET_UNSENT_LEN)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Gives freed memory back to the system, for ever. By itself, the allocator does that only while
/// it frees more, so an idle gateway would keep the memory of its last burst.
async fn release_memory() {
    loop {
        sleep(RELEASE_EVERY).await;
        let force = true;
        mimalloc::collect(force);
    }
}

fn http() -> auto::Builder<TokioExecutor> {
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX);
    http.http1().max_buf_size(HEAD_LEN_MAX as usize);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Duration::from_secs(PROBE_AFTER_S.into()))
        .max_header_list_size(HEAD_LEN_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_LEN)
        .initial_connection_window_size(CONNECTION_WINDOW_LEN)
        // A call gets to send its next chunk only when the last one is written. By default, each
        // call of a client that does not read could leave thousands of short responses there.
        .max_send_buf_size(1)
        // A client may cancel many calls at once. By default 20 end its connection.
        .max_pending_accept_reset_streams(1024);
    http
}

impl Server {
    /// Runs the background tasks of the gateway.
    async fn run_background_tasks(self: Arc<Server>) {
        let reload = async {
            if let Some(certificates) = &self.certificates {
                certificates.reload().await;
            }
        };
        tokio::join!(
            self.gateway.poll_nodes(),
            self.gateway.poll_leader(),
            self.users.poll_tokens(),
            self.gateway.replies.close_unread(),
            self.gateway.events.close_unread(),
            release_memory(),
            reload
        );
    }

    /// Logs a warning at once, and then daily, for each of the gateway's certificates that expires
    /// soon. `own` holds the client certificate with which the gateway connects to the nodes.
    async fn warn_before_expiry(self: Arc<Server>, own: Option<tls::Client>) {
        loop {
            let served = self.certificates.as_ref().and_then(Certificates::expiry_warning);
            for warning in own.iter().filter_map(tls::Client::expiry_warning).chain(served) {
                log(warning);
            }
            sleep(Duration::from_hours(24)).await;
        }
    }

    /// Serves a connection until it ends. Returns `None` if it was refused, or its certificate is
    /// revoked.
    async fn admit(self: Arc<Server>, socket: TcpStream, id: u64) -> Option<()> {
        let ip = socket.peer_addr().ok()?.ip().to_canonical();
        let local = socket.local_addr().ok()?;
        let _slot = self.connections.child(ip).take(1).ok()?;
        let new_connection_slot = Mutex::new(Some(self.new_connections.child(ip).take(1).ok()?));
        let reached = SocketAddr::new(local.ip().to_canonical(), local.port());
        let connection = |name| {
            let close = Default::default();
            let is_encrypted = self.certificates.is_some();
            let peer = Arc::new(Peer { id, close, ip, reached, is_encrypted, name });
            let open_memory = self.open_memory.child(ip).child(id);
            Arc::new(Connection {
                server: self.clone(),
                peer,
                open_memory,
                unread: Unread::new(self.open_memory.child(("unread", ip)).child(id)),
                gzip_lock: Arc::default(),
                is_suspect: AtomicBool::new(false),
                new_connection_slot,
            })
        };
        let Some(certificates) = &self.certificates else {
            connection(None).serve(Box::new(socket)).await;
            return Some(());
        };
        let handshake = Box::pin(certificates.acceptor().accept(socket));
        let socket = Box::new(timeout(HANDSHAKE_MAX, handshake).await.ok()?.ok()?);
        let chain = socket.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let name = match chain.first() {
            Some(own) => tls::Certificate::parse(own)?.user().ok()?.map(str::to_owned),
            None => None,
        };
        tokio::select! {
            () = connection(name).serve(socket) => Some(()),
            () = certificates.revocation(&chain) => None,
        }
    }
}

/// A client's byte stream, with or without TLS.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl Connection {
    async fn serve(self: Arc<Connection>, socket: Box<dyn Socket>) {
        let unread = self.unread.clone();
        unread.run(pin!(self.serve_http(unread.limit(socket)))).await;
    }

    async fn serve_http(self: Arc<Connection>, socket: Limited<Box<dyn Socket>>) {
        let Server { gateway, http, .. } = &*self.server;
        let connection = self.clone();
        let service = service_fn(move |request| {
            let connection = connection.clone();
            async move { Ok::<_, !>(routes::respond(&connection, request).await) }
        });
        let mut serving = pin!(http.serve_connection(TokioIo::new(socket), service));
        let stays_new = async {
            sleep(gateway.options.client_timeout).await;
            self.new_connection_slot.lock().is_some()
        };
        tokio::select! {
            _ = &mut serving => return,
            () = self.peer.close.notified() => {
                gateway.metrics.stalled.inc();
                return;
            }
            _ = gateway.interruption(WithoutLeader::Wait) => {}
            true = stays_new => {}
        }
        // Calls in progress may finish, and the client makes new ones on another connection.
        serving.as_mut().graceful_shutdown();
        let _ = timeout(gateway.options.timeout, serving).await;
    }
}
