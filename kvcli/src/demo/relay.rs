//! Carries the traffic between the demo's nodes, so that `\partition` needs no firewall.
//!
//! A node listens for its peers on a port that they do not know. Its address in the list of members
//! belongs to a relay, which copies the bytes of each connection in both directions. While the node
//! at either end is cut off, the relay drops them, and the nodes notice nothing but silence.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::sys::socket;
use wire::Hello;
use wire::frame::FrameBuffer;
use wire::limits::FRAME_BODY_LEN_MAX;

use super::faults::{Fault, Faults};

/// How often a relay checks whether its node has started.
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long an attempt to connect to a node may take. On loopback it ends at once, unless the node
/// is paused and its listen backlog is full. The kernel would then retry ever more rarely, so that
/// the attempt could outlast the pause by a minute.
const CONNECT_WAIT_MAX: Duration = Duration::from_millis(100);
const BUFFER_LEN: usize = 64 << 10;

/// A TCP proxy for the connections from peers to one node. It drops their traffic while the node at
/// either end is cut off.
pub(super) struct Relay {
    name: String,
    /// The address on which the relay listens, and which the other nodes know as this node's.
    public: SocketAddr,
    /// The address on which the node itself listens for peers, and to which the relay forwards.
    private: SocketAddr,
    faults: Faults,
    /// Whether the relay's last attempt to listen on `public` has failed.
    is_port_taken: AtomicBool,
}

/// The error for a relay whose port another process has taken since it was chosen.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {0}: another process uses that port")]
pub(super) struct PortTaken(SocketAddr);

impl Relay {
    /// Starts a relay from `public` to the node `name` at `private`, on background threads. The
    /// threads end once the returned relay has been dropped and the node has stopped.
    pub(super) fn start(
        name: &str,
        public: SocketAddr,
        private: SocketAddr,
        faults: Faults,
    ) -> Arc<Relay> {
        let is_port_taken = AtomicBool::new(false);
        let relay =
            Arc::new(Relay { name: name.to_owned(), public, private, faults, is_port_taken });
        let weak = Arc::downgrade(&relay);
        std::thread::spawn(move || listen_while_node_runs(&weak));
        relay
    }

    pub(super) fn check_port(&self) -> Result<(), PortTaken> {
        if self.is_port_taken.load(Ordering::Relaxed) {
            Err(PortTaken(self.public))
        } else {
            Ok(())
        }
    }

    /// Accepts connections from peers and relays each on its own thread, until the node has
    /// stopped.
    fn accept(self: &Arc<Relay>, listener: TcpListener) {
        let listener = Arc::new(listener);
        while let Ok((peer, _)) = listener.accept() {
            let relay = Arc::clone(self);
            let listener = Arc::clone(&listener);
            // An error ends only this connection.
            std::thread::spawn(move || relay.carry(&peer, &listener));
        }
        stop_listening(&listener);
    }

    /// Connects to the node, and copies bytes between it and `peer` until either closes the
    /// connection.
    fn carry(&self, peer: &TcpStream, listener: &TcpListener) -> io::Result<()> {
        let node = &TcpStream::connect_timeout(&self.private, CONNECT_WAIT_MAX)
            .inspect_err(|_| self.stop_if_node_has_ended(listener))?;
        peer.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (sender, greeting) = read_greeting(peer)?;
        let is_cut = || [&sender, &self.name].iter().any(|it| self.faults.has(it, Fault::CutOff));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _ = copy(greeting.chain(peer), node, is_cut);
                node.shutdown(Shutdown::Both)
            });
            let _ = copy(node, peer, is_cut);
            // The peer dials again at once, and must already be refused if the node was killed.
            self.stop_if_node_has_ended(listener);
            peer.shutdown(Shutdown::Both)
        })
    }

    fn stop_if_node_has_ended(&self, listener: &TcpListener) {
        if !is_listening(self.private) {
            stop_listening(listener);
        }
    }
}

/// Returns whether a process listens on this address, even if it is paused. Only an attempt to
/// connect can tell, because the user may kill a node from another terminal.
pub(super) fn is_listening(address: SocketAddr) -> bool {
    match TcpStream::connect_timeout(&address, CONNECT_WAIT_MAX) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::TimedOut,
    }
}

/// Runs a relay, keeping its public port open only while its node listens. A refused connection
/// tells the peers that the node's process has ended, so they elect a new leader without waiting
/// for a timeout.
fn listen_while_node_runs(relay: &Weak<Relay>) {
    while let Some(relay) = relay.upgrade() {
        if is_listening(relay.private) {
            let listener = TcpListener::bind(relay.public);
            relay.is_port_taken.store(listener.is_err(), Ordering::Relaxed);
            if let Ok(listener) = listener {
                relay.accept(listener);
            }
        }
        std::thread::sleep(START_POLL_INTERVAL);
    }
}

/// Makes the kernel refuse connections, and ends an `accept` that waits in another thread.
fn stop_listening(listener: &TcpListener) {
    // It fails if another thread was faster.
    let _ = socket::shutdown(listener.as_raw_fd(), socket::Shutdown::Both);
}

/// Reads the first frame of a connection. Returns the name of the sending node (empty if the frame
/// is not a peer's `Hello`), and all bytes that were read, which still have to be forwarded.
fn read_greeting(mut peer: &TcpStream) -> io::Result<(String, io::Cursor<Vec<u8>>)> {
    let mut frames = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    let mut bytes = Vec::new();
    let mut buffer = [0; 1024];
    let hello = loop {
        let len = peer.read(&mut buffer)?;
        bytes.extend_from_slice(&buffer[..len]);
        frames.push(&buffer[..len]);
        match frames.next() {
            Ok(Some(frame)) => break wire::hello::decode_hello(frame).ok(),
            Ok(None) if len > 0 => {}
            Ok(None) | Err(_) => break None,
        }
    };
    let sender = match hello {
        Some(Hello::Peer { peer, .. }) => peer.name,
        _ => String::new(),
    };
    Ok((sender, io::Cursor::new(bytes)))
}

/// Copies bytes from `from` to `to` until `from` ends, but discards them while `is_cut` returns
/// true. After discarding any, it returns at the first read after the cut, because a stream with a
/// gap is useless.
fn copy(mut from: impl io::Read, mut to: &TcpStream, is_cut: impl Fn() -> bool) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_LEN];
    let mut has_gap = false;
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            _ if is_cut() => has_gap = true,
            _ if has_gap => return Ok(()),
            len => to.write_all(&buffer[..len])?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use ::tests::wait::{WAIT_MAX, wait_for};

    use super::*;

    #[test]
    fn a_relay_reports_that_its_port_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let relay = Relay::start("n1", address, address, Faults::default());
        wait_for("it has tried to listen", WAIT_MAX, || relay.check_port().err().ok_or("not yet"));
    }

    #[test]
    fn a_relay_refuses_a_peer_that_reconnects_right_after_the_node_has_stopped() {
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        let public = launcher::free_addresses(Ipv4Addr::LOCALHOST.into(), 1).unwrap()[0];
        let _relay = Relay::start("n1", public, node.local_addr().unwrap(), Faults::default());
        let mut peer = wait_for("the relay listens", WAIT_MAX, || {
            TcpStream::connect(public).map_err(|error| error.to_string())
        });
        peer.write_all(&[b'?'; 64]).unwrap();
        // The relay's checks whether the node runs send nothing.
        let mut connections = node.incoming().map(Result::unwrap);
        let relayed = connections.find(|mut it| it.read_exact(&mut [0; 64]).is_ok()).unwrap();

        stop_listening(&node);
        relayed.shutdown(Shutdown::Both).unwrap();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
        let error = TcpStream::connect(public).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn a_relay_does_not_wait_for_a_paused_node_whose_backlog_is_full() {
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        // The relay's first check whether the node runs fills this backlog.
        socket::listen(&node, socket::Backlog::new(0).unwrap()).unwrap();
        let public = launcher::free_addresses(Ipv4Addr::LOCALHOST.into(), 1).unwrap()[0];
        let _relay = Relay::start("n1", public, node.local_addr().unwrap(), Faults::default());
        let mut peer = wait_for("the relay listens", WAIT_MAX, || {
            TcpStream::connect(public).map_err(|error| error.to_string())
        });
        peer.set_read_timeout(Some(WAIT_MAX)).unwrap();
        assert_eq!(peer.read(&mut [0]).expect("the relay gives up this connection"), 0);

        // The node resumes. The relay has not taken it for dead, and carries the next connection.
        socket::listen(&node, socket::Backlog::MAXCONN).unwrap();
        let mut peer = TcpStream::connect(public).unwrap();
        peer.write_all(&[b'?'; 64]).unwrap();
        let mut connections = node.incoming().map(Result::unwrap);
        assert!(connections.any(|mut it| it.read_exact(&mut [0; 64]).is_ok()));
    }
}
