//! Finds the process that listens on a port, to name it in an error message. Best effort, from
//! /proc.

use std::net::SocketAddr;

use procfs::net::{TcpNetEntry, TcpState};
use procfs::process::{FDTarget, Process};

/// Returns the id and the name of the process that listens on `address`.
pub(crate) fn find(address: SocketAddr) -> Option<(u32, String)> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let socket = FDTarget::Socket(listener_inode(sockets, address)?);
    let has_socket = |process: &Process| {
        process.fd().is_ok_and(|files| files.flatten().any(|file| file.target == socket))
    };
    let owner = procfs::process::all_processes().ok()?.flatten().find(has_socket)?.stat().ok()?;
    Some((owner.pid.cast_unsigned(), owner.comm))
}

/// Returns the inode of the socket that listens on `address`, or on its port of all addresses.
fn listener_inode(
    sockets: impl IntoIterator<Item = TcpNetEntry>,
    address: SocketAddr,
) -> Option<u64> {
    let overlaps = |local: SocketAddr| {
        local.port() == address.port()
            && (local.ip() == address.ip()
                || local.ip().is_unspecified()
                || address.ip().is_unspecified())
    };
    let mut listeners = sockets.into_iter().filter(|socket| socket.state == TcpState::Listen);
    listeners.find(|socket| overlaps(socket.local_address)).map(|socket| socket.inode)
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI as _;
    use procfs::net::TcpNetEntries;

    use super::*;

    #[test]
    fn the_listener_is_distinguished_from_connections_on_the_same_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n   0: 0100007F:1BCD 0100007F:9C40 01 00000000:00000000 00:00000000 \
             00000000     0        0 11 1 0 20 4 30 10 -1\n   1: 0100007F:1BCD 00000000:0000 0A \
             00000000:00000000 00:00000000 00000000     0        0 22 1 0 100 0 0 10 0\n";
        let sockets = TcpNetEntries::from_read(table.as_bytes(), procfs::current_system_info());
        let sockets = sockets.unwrap().0;
        let inode = |address: &str| listener_inode(sockets.clone(), address.parse().unwrap());
        assert_eq!(inode("127.0.0.1:7117"), Some(22));
        assert_eq!(inode("127.0.0.1:7118"), None);
        assert_eq!(inode("127.0.0.2:7117"), None, "another address");
    }

    #[test]
    fn the_owner_of_a_port_that_this_process_listens_on_is_found_by_its_pid() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = find(socket.local_addr().unwrap()).unwrap();
        assert_eq!(holder.0, std::process::id());
    }
}
