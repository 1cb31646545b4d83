//! The TCP sockets of a process, as /proc shows them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A TCP socket in our network namespace.
pub(crate) struct Socket {
    inode: u64,
    pub(crate) local: SocketAddr,
    /// The other end of the connection, or `None` if the socket listens.
    pub(crate) remote: Option<SocketAddr>,
}

/// Returns the TCP sockets that a process has open in our network namespace.
pub(crate) fn of_process(pid: i32) -> Vec<Socket> {
    let inode = |entry: io::Result<std::fs::DirEntry>| {
        let target = std::fs::read_link(entry.ok()?.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    let inodes: BTreeSet<u64> = entries.filter_map(inode).collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(std::fs::read_to_string);
    let all = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(parse);
    all.filter(|socket| inodes.contains(&socket.inode)).collect()
}

/// Returns the addresses on which a process listens.
pub(super) fn listeners(pid: i32) -> Vec<SocketAddr> {
    of_process(pid).iter().filter(|socket| socket.remote.is_none()).map(|it| it.local).collect()
}

/// Parses a line of /proc/net/tcp or tcp6.
fn parse(line: &str) -> Option<Socket> {
    const LISTEN: &str = "0A";
    let fields = Vec::from_iter(line.split_whitespace());
    let [_, local, remote, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let remote = parse_address(remote).filter(|_| state != LISTEN);
    Some(Socket { inode: inode.parse().ok()?, local: parse_address(local)?, remote })
}

/// Parses an address and a port. The address is written as hexadecimal words of 32 bits, each in
/// the byte order of the machine.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address: IpAddr = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => Ipv4Addr::from(bytes).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into(),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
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
