//! Finds the socket addresses of a host.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use wire::address::Address;

/// Returns the socket to listen on for `socket`. That is the same, except that `[::]` becomes
/// `0.0.0.0` on a machine without IPv6, so that one setting means all addresses everywhere.
pub fn listenable(socket: SocketAddr) -> SocketAddr {
    let lacks_ipv6 = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err();
    if socket.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6() {
        (Ipv4Addr::UNSPECIFIED, socket.port()).into()
    } else {
        socket
    }
}

/// Resolves `address` to all its socket addresses, of which there is at least one. This can block
/// for seconds, unless the address is a [literal](Address::literal).
///
/// # Errors
/// Returns a message for the user if the lookup fails or finds no address.
pub fn look_up_all(address: &Address) -> Result<Vec<SocketAddr>, String> {
    if let Some(socket) = address.literal() {
        return Ok(vec![socket]);
    }
    match (address.host_with_zone(), address.port).to_socket_addrs().map(Vec::from_iter) {
        Ok(all) if all.is_empty() => Err(format!("cannot resolve {address}: it has no address")),
        Ok(all) => Ok(all),
        Err(error) => Err(format!("cannot resolve {address}: {error}")),
    }
}

/// Resolves `address`, and returns the first of its socket addresses.
///
/// # Errors
/// As for [`look_up_all`].
pub fn look_up(address: &Address) -> Result<SocketAddr, String> {
    look_up_all(address).map(|all| all[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn an_ipv6_zone_is_the_name_of_an_interface() {
        let found = look_up(&address("[fe80::1%lo]:1")).unwrap();
        assert!(matches!(found, SocketAddr::V6(v6) if v6.scope_id() > 0), "{found:?}");
        let unknown = look_up(&address("[fe80::1%no-such]:1")).unwrap_err();
        assert!(unknown.contains("[fe80::1%no-such]:1"), "{unknown}");
    }
}
