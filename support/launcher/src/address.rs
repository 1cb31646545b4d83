//! Finds free TCP ports for nodes.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};

/// The lowest port to choose, above those of well-known services.
const PORT_MIN: u16 = 10_240;
/// The number of random ports to try before the system chooses.
const PORT_TRIES_MAX: usize = 100;

/// Returns `count` addresses of `host` whose ports are free and all different. Another process can
/// still take one before a node listens there.
///
/// Ports outside the range for outgoing connections are preferred. While a node is down, an
/// outgoing connection could be given its port from that range; even another node's attempt to
/// reach it, which would then connect to itself.
///
/// # Errors
/// If no port of `host` can be bound.
pub fn free_addresses(host: IpAddr, count: usize) -> io::Result<Vec<SocketAddr>> {
    let outgoing =
        std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let outgoing_min =
        outgoing.split_whitespace().next().and_then(|port| port.parse().ok()).unwrap_or(PORT_MIN);
    let random = (0..PORT_TRIES_MAX)
        .map(|_| if outgoing_min > PORT_MIN { fastrand::u16(PORT_MIN..outgoing_min) } else { 0 });
    // All listeners are open until the last one is found, so that the ports differ.
    let mut listeners = Vec::new();
    for port in random.chain(std::iter::repeat_n(0, count)) {
        if listeners.len() == count {
            break;
        }
        match TcpListener::bind((host, port)) {
            Ok(listener) => listeners.push(listener),
            Err(error) if port == 0 => return Err(error),
            Err(_) => {} // taken
        }
    }
    listeners.iter().map(TcpListener::local_addr).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn free_addresses_that_are_chosen_together_have_distinct_ports() {
        let found = free_addresses([127, 0, 0, 1].into(), 20).unwrap();
        assert_eq!(found.iter().collect::<BTreeSet<_>>().len(), 20, "{found:?}");
    }
}
