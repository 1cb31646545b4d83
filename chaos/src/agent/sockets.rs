//! The TCP sockets of a process, as /proc shows them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use procfs::net::TcpState;
use procfs::process::{FDInfo, FDTarget, Process};

/// A TCP socket in our network namespace.
pub(crate) struct Socket {
    pub(crate) local: SocketAddr,
    /// The other end of the connection, or `None` if the socket listens.
    pub(crate) remote: Option<SocketAddr>,
}

/// Returns the TCP sockets that a process has open in our network namespace.
pub(crate) fn of_process(pid: i32) -> Vec<Socket> {
    let inode = |file: FDInfo| match file.target {
        FDTarget::Socket(inode) => Some(inode),
        _ => None,
    };
    let Ok(files) = Process::new(pid).and_then(|process| process.fd()) else { return Vec::new() };
    let inodes: BTreeSet<u64> = files.flatten().filter_map(inode).collect();
    let all = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    all.filter(|socket| inodes.contains(&socket.inode))
        .map(|socket| Socket {
            local: socket.local_address,
            remote: (socket.state != TcpState::Listen).then_some(socket.remote_address),
        })
        .collect()
}

/// Returns the addresses on which a process listens.
pub(super) fn listeners(pid: i32) -> Vec<SocketAddr> {
    of_process(pid).iter().filter(|socket| socket.remote.is_none()).map(|it| it.local).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_listeners_of_a_process_are_found_in_both_address_families() {
        // A machine may have no IPv6.
        let sockets = ["127.0.0.1:0", "[::1]:0"].map(TcpListener::bind);
        let found = listeners(std::process::id().cast_signed());
        for socket in sockets.iter().flatten() {
            assert!(found.contains(&socket.local_addr().unwrap()), "{socket:?} in {found:?}");
        }
    }
}
