//! Refuses clients while a node loads its data, so that they can tell it from a stopped one, and
//! asks the service manager to wait. The event loop needs the state, so until it starts this runs
//! between reads of the disk. It never blocks.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

use data::RealDisk;
use tls::Socket;
use wire::{Refused, RefusedReason};

use crate::server::{Certificates, Delivery, Response, Target, notify};

/// How long a loading node leaves its clients waiting before it refuses them. After a faster start,
/// a refusal would have delayed them for longer.
const QUIET: Duration = Duration::from_millis(200);
/// The interval at which a loading node polls its sockets.
const ANSWER_EVERY: Duration = Duration::from_millis(10);
/// The limit of connections in each phase: accepted in one poll, waiting for their request, and
/// kept open after their answer.
const CONNECTIONS_MAX: usize = 64;
/// How long an HTTP client may take to send its request before it is refused.
const REQUEST_MAX: Duration = Duration::from_secs(1);
/// How often the service manager is told that the node still loads. It waits for twice as long.
const TELL_EVERY_US: u32 = 60_000_000;

/// Answers clients and health probes until the event loop starts.
pub(crate) struct Loading {
    clients: Option<TcpListener>,
    http: Option<TcpListener>,
    certificates: Option<Certificates>,
    /// Why the node does not serve.
    pub(crate) message: String,
    probes: Vec<Probe>,
    /// Connections that were answered and are kept open for a while. Closing a connection with
    /// unread input would send a reset, and its answer could be lost.
    answered: VecDeque<Socket<TcpStream>>,
    answer_at: Instant,
    tell_at: Instant,
}

/// An HTTP connection whose request is being read.
struct Probe {
    socket: Socket<TcpStream>,
    request: Vec<u8>,
    accepted_at: Instant,
}

impl Loading {
    /// Prepares to answer on the listening sockets for clients and for HTTP, which must be
    /// non-blocking. With TLS, only HTTP clients are told a reason, and other connections are just
    /// closed.
    pub(crate) fn begin(
        clients: Option<&impl AsFd>,
        http: Option<&impl AsFd>,
        name: &str,
        certificates: Option<Certificates>,
    ) -> io::Result<Loading> {
        let copy = |socket: BorrowedFd<'_>| socket.try_clone_to_owned().map(TcpListener::from);
        Ok(Loading {
            clients: clients.map(|clients| copy(clients.as_fd())).transpose()?,
            http: http.map(|http| copy(http.as_fd())).transpose()?,
            certificates,
            message: format!("{name} is loading its data"),
            probes: Vec::new(),
            answered: VecDeque::new(),
            answer_at: Instant::now() + QUIET,
            tell_at: Instant::now(),
        })
    }

    /// Registers a callback that answers waiting clients and health probes whenever the disk is
    /// read, until the returned handle is dropped.
    pub(crate) fn between_reads_of(self, disk: &RealDisk) -> Rc<dyn Fn()> {
        let loading = RefCell::new(self);
        let answer: Rc<dyn Fn()> = Rc::new(move || loading.borrow_mut().answer());
        disk.on_read(&answer);
        answer
    }

    /// Refuses waiting clients and answers HTTP probes, at most once per `ANSWER_EVERY`.
    pub(crate) fn answer(&mut self) {
        let now = Instant::now();
        if now < self.answer_at {
            return;
        }
        if self.tell_at <= now {
            notify::loading(&self.message, 2 * TELL_EVERY_US);
            self.tell_at = now + Duration::from_micros(TELL_EVERY_US.into());
        }
        self.refuse_clients();
        self.answer_probes(now);
        self.answer_at = Instant::now() + ANSWER_EVERY;
    }

    fn refuse_clients(&mut self) {
        let Some(clients) = &self.clients else { return };
        let mut refusal = Vec::new();
        if self.certificates.is_none() {
            wire::encode_refused(
                &Refused { reason: RefusedReason::Loading, message: self.message.clone() },
                &mut refusal,
            );
        }
        for client in accept(clients, CONNECTIONS_MAX) {
            self.send(Socket::Plain(client), &refusal);
        }
    }

    fn answer_probes(&mut self, now: Instant) {
        let Some(http) = &self.http else { return };
        for client in accept(http, CONNECTIONS_MAX - self.probes.len()) {
            let socket = match &self.certificates {
                Some(certificates) => certificates.accept(client, tls::Node::accept_http),
                None => Ok(Socket::Plain(client)),
            };
            self.probes.extend(socket.map(|socket| Probe {
                socket,
                request: Vec::new(),
                accepted_at: now,
            }));
        }
        for Probe { socket, request, .. } in
            self.probes.extract_if(.., |probe| probe.read(now)).collect::<Vec<_>>()
        {
            // A node that loads its data must not be restarted: then it would begin again.
            let line = String::from_utf8_lossy(&request);
            let response = match Target::parse(line.split(' ').nth(1).unwrap_or_default()).path {
                "/livez" => Response::text("200 OK", &self.message),
                _ => Response::not_done("503 Service Unavailable", &self.message),
            };
            let mut out = Vec::new();
            let delivery = Delivery { has_body: !request.starts_with(b"HEAD "), closes: true };
            response.write(delivery, &mut out);
            self.send(socket, &out);
        }
    }

    fn send(&mut self, mut socket: Socket<TcpStream>, answer: &[u8]) {
        // A short answer always fits into the kernel's empty buffer, unless the connection is
        // broken.
        let _ = socket.write_all(answer).and_then(|()| socket.tcp().shutdown(Shutdown::Write));
        self.answered.push_back(socket);
        if self.answered.len() > CONNECTIONS_MAX {
            self.answered.pop_front();
        }
    }
}

impl Probe {
    /// Reads the start of the request line without blocking. Returns whether to respond now: enough
    /// has arrived, or the connection has closed or timed out.
    fn read(&mut self, now: Instant) -> bool {
        let missing = "HEAD /livez ".len() - self.request.len();
        let read = (&mut self.socket).take(missing as u64).read_to_end(&mut self.request);
        self.accepted_at + REQUEST_MAX <= now
            || !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// Accepts up to `count_max` pending connections, and makes them non-blocking.
fn accept(listener: &TcpListener, count_max: usize) -> Vec<TcpStream> {
    listener
        .incoming()
        .take(count_max)
        .map_while(Result::ok)
        .filter(|client| client.set_nonblocking(true).is_ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use wire::FrameBuffer;
    use wire::limits::HELLO_BODY_LEN_MAX;

    use super::*;
    use crate::config::flags::{CertsArgs, CertsCommand, Cluster};
    use crate::server::TlsMode;

    /// Simulates a loading node by reading from a disk until `client` has finished.
    fn load_during(loading: Loading, client: impl FnOnce() + Send) {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(dir.path()).unwrap();
        let _loading = loading.between_reads_of(&disk);
        let file = data::Disk::create(&mut disk, "file").unwrap();
        std::thread::scope(|scope| {
            let client = scope.spawn(client);
            while !client.is_finished() {
                file.read_at(0, &mut [0]).unwrap();
            }
        });
    }

    #[test]
    fn clients_are_refused_while_a_node_loads_its_data_and_accepted_afterwards() {
        let [listener, http] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        for listener in [&listener, &http] {
            listener.set_nonblocking(true).unwrap();
        }
        let address = listener.local_addr().unwrap();
        let loading = Loading::begin(Some(&listener), Some(&http), "n1", None).unwrap();
        load_during(loading, || {
            let mut bytes = Vec::new();
            TcpStream::connect(address).unwrap().read_to_end(&mut bytes).unwrap();
            let mut frames = FrameBuffer::new(HELLO_BODY_LEN_MAX);
            frames.push(&bytes);
            let refused =
                wire::decode_welcome(frames.next().unwrap().unwrap()).unwrap().unwrap_err();
            assert_eq!(
                (refused.reason, refused.message.as_str()),
                (RefusedReason::Loading, "n1 is loading its data")
            );
            for (request, status) in [
                ("GET /livez HTTP/1.1\r\n\r\n", "200 "),
                ("GET /readyz HTTP/1.1\r\n\r\n", "503 "),
                ("", "503 "),
            ] {
                let mut stream = TcpStream::connect(http.local_addr().unwrap()).unwrap();
                let mut answer = String::new();
                stream.write_all(request.as_bytes()).unwrap();
                stream.read_to_string(&mut answer).unwrap();
                assert!(
                    answer.starts_with(&format!("HTTP/1.1 {status}"))
                        && answer.ends_with("n1 is loading its data\n"),
                    "{answer}"
                );
            }
        });
        let _client = TcpStream::connect(address).unwrap();
        assert!(listener.accept().is_ok());
    }

    #[test]
    fn a_node_with_tls_answers_liveness_probes_while_it_loads_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Some(Cluster(vec![("n1".to_owned(), "127.0.0.1:1".parse().unwrap())]));
        crate::commands::certs::certs(&CertsCommand::Init {
            cluster,
            args: CertsArgs { certs_dir: dir.path().into() },
        })
        .unwrap();
        let [cert, key, ca] = [(); 3].map(|()| dir.path().join("node-n1.pem"));
        let certificates =
            Certificates::load(tls::Files { cert, key, ca }, "n1", TlsMode::Required).unwrap();
        let [listener, http] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        for listener in [&listener, &http] {
            listener.set_nonblocking(true).unwrap();
        }
        let loading =
            Loading::begin(Some(&listener), Some(&http), "n1", Some(certificates.clone())).unwrap();
        load_during(loading, || {
            let mut probe = certificates
                .client()
                .connect(TcpStream::connect(http.local_addr().unwrap()).unwrap(), "n1")
                .unwrap();
            probe.write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
            let answer = io::read_to_string(probe).unwrap();
            assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        });
    }
}
