//! Opens a connection to a peer.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use mio::net::TcpStream;
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage};

/// Starts a non-blocking connection to `peer`. `own` is the IP address on which this node listens
/// for peers.
///
/// For a peer on another machine, the kernel chooses the source address. For a peer on this
/// machine, the connection comes from `own`. The kernel would choose the peer's address there, so
/// that no firewall or packet trace could tell the nodes apart.
pub(crate) fn connect(own: IpAddr, peer: SocketAddr) -> io::Result<TcpStream> {
    if !is_neighbour(own, peer) {
        return TcpStream::connect(peer);
    }
    let family = if peer.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let stream = socket::socket(family, SockType::Stream, flags, None)?;
    // If this fails, for example because the address has been removed, the kernel chooses one.
    let _ = socket::bind(stream.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(own, 0)));
    match socket::connect(stream.as_raw_fd(), &SockaddrStorage::from(peer)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(TcpStream::from_std(stream.into())),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns whether `peer` is on this machine at an address other than `own`, and `own` can be the
/// source of a connection to it: no wildcard, the same IP version, and both or neither on loopback.
fn is_neighbour(own: IpAddr, peer: SocketAddr) -> bool {
    let address = peer.ip();
    let is_alike = own.is_ipv4() == address.is_ipv4() && own.is_loopback() == address.is_loopback();
    // Connecting a datagram socket sends nothing, but makes the kernel choose a source address.
    let usual_source = || {
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(peer).and_then(|()| socket.local_addr()).ok()
    };
    let is_here = || address.is_loopback() || usual_source().is_some_and(|it| it.ip() == address);
    is_alike && !own.is_unspecified() && own != address && is_here()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_node_connects_to_a_peer_on_its_machine_from_its_own_address() {
        let peer = TcpListener::bind("127.0.0.2:0").unwrap();
        let own = IpAddr::from([127, 0, 0, 3]);
        let _stream = connect(own, peer.local_addr().unwrap()).unwrap();
        assert_eq!(peer.accept().unwrap().1.ip(), own);
    }

    #[test]
    fn a_node_leaves_the_source_address_to_the_kernel_for_a_peer_on_another_machine() {
        let far = "192.0.2.1:7217".parse().unwrap();
        for own in ["127.0.0.1", "192.0.2.2", "0.0.0.0", "::1"] {
            assert!(!is_neighbour(own.parse().unwrap(), far), "{own}");
        }
    }
}
