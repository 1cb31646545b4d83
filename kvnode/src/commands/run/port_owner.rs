//! Finds the process that listens on a port, to name it in an error message. Best effort, from
//! /proc.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Returns the id and the name of the process that listens on `address`.
pub(crate) fn find(address: SocketAddr) -> Option<(u32, String)> {
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .find_map(|table| listener_inode(&fs::read_to_string(table).ok()?, address))?;
    let wanted = format!("socket:[{inode}]");
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let Ok(pid) = process.file_name().to_string_lossy().parse::<u32>() else { continue };
        let Ok(descriptors) = fs::read_dir(process.path().join("fd")) else { continue };
        for descriptor in descriptors.flatten() {
            if fs::read_link(descriptor.path()).is_ok_and(|link| link.to_string_lossy() == wanted) {
                let name = fs::read_to_string(process.path().join("comm")).ok()?;
                return Some((pid, name.trim().to_owned()));
            }
        }
    }
    None
}

/// Returns the inode of the socket that listens on `address`, or on its port of all addresses.
/// `table` has the format of /proc/net/tcp.
fn listener_inode(table: &str, address: SocketAddr) -> Option<u64> {
    const LISTEN: &str = "0A";
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
        let (local_ip, local_port) = local.rsplit_once(':')?;
        let is_same_ip = address.ip().is_unspecified()
            || local_ip == hex(address.ip())
            || local_ip.bytes().all(|digit| digit == b'0');
        let matches = state == LISTEN
            && u16::from_str_radix(local_port, 16) == Ok(address.port())
            && is_same_ip;
        if matches { inode.parse().ok() } else { None }
    })
}

/// Formats an address as /proc/net/tcp does: hexadecimal words of 4 bytes, in native byte order.
fn hex(ip: IpAddr) -> String {
    let octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    octets
        .chunks_exact(4)
        .map(|word| format!("{:08X}", u32::from_ne_bytes(word.try_into().expect("4 bytes"))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listener_is_distinguished_from_connections_on_the_same_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  \
             timeout inode\n   0: 0100007F:1BCD 0100007F:9C40 01 00000000:00000000 00:00000000 \
             00000000     0        0 11 1 0 20 4 30 10 -1\n   1: 0100007F:1BCD 00000000:0000 0A \
             00000000:00000000 00:00000000 00000000     0        0 22 1 0 100 0 0 10 0\n";
        assert_eq!(listener_inode(table, "127.0.0.1:7117".parse().unwrap()), Some(22));
        assert_eq!(listener_inode(table, "127.0.0.1:7118".parse().unwrap()), None);
        assert_eq!(
            listener_inode(table, "127.0.0.2:7117".parse().unwrap()),
            None,
            "another address"
        );
    }

    #[test]
    fn the_owner_of_a_port_that_this_process_listens_on_is_found_by_its_pid() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = find(socket.local_addr().unwrap()).unwrap();
        assert_eq!(holder.0, std::process::id());
    }
}
