//! Refuses clients while a node loads its data, so that they can tell it from a stopped one. The event loop needs the state, so a thread does this;
//! it ends before the loop starts, and shares only the listening sockets with it. It also asks the service manager to wait.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tls::Socket;
use wire::{Refused, RefusedReason};

use crate::notify;
use crate::server::{Certificates, Response};

/// If a node starts faster than this, its first clients just wait: a refusal would delay them longer.
const QUIET_MS: u16 = 200;
/// Refused connections that stay open. Closing one with unread input would send a reset, and the refusal could be lost.
const HELD_MAX: usize = 64;
/// The others wait while an HTTP request is read.
const REQUEST_MAX: Duration = Duration::from_secs(1);

/// How often the service manager is told that the node still loads. It waits for twice as long.
const TELL_EVERY_MS: u16 = 60_000;

/// Refuses clients until it is dropped.
pub(crate) struct Loading {
    /// Closed to end the thread.
    end: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

impl Loading {
    /// The listening sockets for clients and for HTTP, in non-blocking mode. With TLS only HTTP gets a reason: other connections just end.
    pub(crate) fn begin(
        clients: &impl AsFd,
        http: Option<&impl AsFd>,
        name: &str,
        certificates: Option<Certificates>,
    ) -> io::Result<Loading> {
        let copy = |socket: BorrowedFd<'_>| socket.try_clone_to_owned().map(TcpListener::from);
        let (clients, http) = (copy(clients.as_fd())?, http.map(|http| copy(http.as_fd())).transpose()?);
        let (end, ended) = UnixStream::pair()?;
        let message = format!("{name} is loading its data");
        let thread = thread::Builder::new()
            .name("loading".to_owned())
            .spawn(move || refuse(&clients, http.as_ref(), &ended, &message, certificates.as_ref()))?;
        Ok(Loading { end: Some(end), thread: Some(thread) })
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        self.end = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // a panic there has ended the process
        }
    }
}

fn refuse(clients: &TcpListener, http: Option<&TcpListener>, ended: &UnixStream, message: &str, certificates: Option<&Certificates>) {
    let mut refusal = Vec::new();
    if certificates.is_none() {
        wire::encode_refused(&Refused { reason: RefusedReason::Loading, message: message.to_owned() }, &mut refusal);
    }
    let mut held: VecDeque<TcpStream> = VecDeque::new();
    if !matches!(poll(&mut [PollFd::new(ended.as_fd(), PollFlags::POLLIN)], PollTimeout::from(QUIET_MS)), Ok(0)) {
        return;
    }
    let mut tell_at = Instant::now();
    loop {
        if tell_at <= Instant::now() {
            notify::loading(message, 2 * 1000 * u32::from(TELL_EVERY_MS));
            tell_at = Instant::now() + Duration::from_millis(TELL_EVERY_MS.into());
        }
        let sockets = [Some(ended.as_fd()), Some(clients.as_fd()), http.map(AsFd::as_fd)];
        let mut ready: Vec<PollFd<'_>> = sockets.into_iter().flatten().map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
        if poll(&mut ready, PollTimeout::from(TELL_EVERY_MS)).is_err() || ready[0].any().unwrap_or(true) {
            return;
        }
        let (listener, is_http) = match http {
            Some(http) if !ready[1].any().unwrap_or(true) => (http, true),
            _ => (clients, false),
        };
        match listener.accept() {
            Ok((mut client, _)) => {
                // A short answer always fits into the kernel's empty buffer, unless the connection is broken.
                let _ = client.set_nonblocking(true).and_then(|()| match is_http {
                    true => respond(&client, ended, certificates, message),
                    false => client.write_all(&refusal),
                });
                let _ = client.shutdown(Shutdown::Write);
                held.push_back(client);
                if held.len() > HELD_MAX {
                    held.pop_front();
                }
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted | ErrorKind::ConnectionAborted) => {}
            Err(_) => return, // out of file descriptors: the event loop will handle that
        }
    }
}

/// A node that loads its data must not be restarted: then it would begin again.
fn respond(client: &TcpStream, ended: &UnixStream, certificates: Option<&Certificates>, message: &str) -> io::Result<()> {
    let mut socket = certificates.map_or(Ok(Socket::Plain(client)), |certificates| certificates.accept(client, true))?;
    let (mut request, mut len, began) = ([0; "HEAD /livez ".len()], 0, Instant::now());
    // Without a request it gets a refusal.
    while len < request.len()
        && let Some(left) = REQUEST_MAX.checked_sub(began.elapsed())
    {
        match socket.read(&mut request[len..]) {
            Ok(count @ 1..) => len += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let mut ready = [ended.as_fd(), client.as_fd()].map(|socket| PollFd::new(socket, PollFlags::POLLIN));
                poll(&mut ready, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO))?;
                if ready[0].any().unwrap_or(true) {
                    break; // the event loop must not wait for a silent client
                }
            }
            Ok(0) | Err(_) => break,
        }
    }
    let is_livez = request.split(|byte| *byte == b' ').nth(1) == Some(b"/livez");
    let response = Response::text(if is_livez { "200 OK" } else { "503 Service Unavailable" }, message);
    let mut out = Vec::new();
    response.with("Retry-After: 1").write(!request.starts_with(b"HEAD "), true, &mut out);
    socket.write_all(&out)
}

#[cfg(test)]
mod tests {
    use flags::{CertsArgs, CertsCommand, Cluster};
    use wire::FrameBuffer;
    use wire::limits::HELLO_BODY_LEN_MAX;

    use super::*;

    #[test]
    fn clients_are_refused_while_a_node_loads_its_data_and_accepted_afterwards() {
        let [listener, http] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        [&listener, &http].into_iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
        let address = listener.local_addr().unwrap();
        let loading = Loading::begin(&listener, Some(&http), "n1", None).unwrap();
        let mut bytes = Vec::new();
        TcpStream::connect(address).unwrap().read_to_end(&mut bytes).unwrap();
        let mut frames = FrameBuffer::new(HELLO_BODY_LEN_MAX);
        frames.push(&bytes);
        let refused = wire::decode_welcome(frames.next().unwrap().unwrap()).unwrap().unwrap_err();
        assert_eq!((refused.reason, refused.message.as_str()), (RefusedReason::Loading, "n1 is loading its data"));
        for (request, status) in [("GET /livez HTTP/1.1\r\n\r\n", "200 "), ("GET /readyz HTTP/1.1\r\n\r\n", "503 "), ("", "503 ")] {
            let (mut stream, mut answer) = (TcpStream::connect(http.local_addr().unwrap()).unwrap(), String::new());
            stream.write_all(request.as_bytes()).unwrap();
            stream.read_to_string(&mut answer).unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.ends_with("n1 is loading its data\n"), "{answer}");
        }
        drop(loading);
        let _client = TcpStream::connect(address).unwrap();
        assert!(listener.accept().is_ok());
    }

    #[test]
    fn a_node_with_tls_is_alive_while_it_loads_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Some(Cluster(vec![("n1".to_owned(), "127.0.0.1:1".parse().unwrap())]));
        crate::certs::certs(&CertsCommand::Init { cluster, args: CertsArgs { certs_dir: dir.path().into() } }).unwrap();
        let [cert, key, ca] = [(); 3].map(|()| dir.path().join("node-n1.pem"));
        let certificates = Certificates::load(tls::Files { cert, key, ca }, "n1", false).unwrap();
        let [listener, http] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        [&listener, &http].into_iter().for_each(|listener| listener.set_nonblocking(true).unwrap());
        let _loading = Loading::begin(&listener, Some(&http), "n1", Some(certificates.clone())).unwrap();
        let mut probe = certificates.client().connect(TcpStream::connect(http.local_addr().unwrap()).unwrap(), "n1").unwrap();
        probe.write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
        let answer = io::read_to_string(probe).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }
}
