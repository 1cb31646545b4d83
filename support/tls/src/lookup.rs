//! Finds the socket addresses of a host.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

use wire::address::Address;

/// Asks the system for all socket addresses of the host. For a name this can take seconds.
///
/// # Errors
/// The resolver's error, for example if the name is unknown.
pub fn look_up_all(address: &Address) -> io::Result<Vec<SocketAddr>> {
    Ok((address.host_with_zone(), address.port).to_socket_addrs()?.collect())
}

/// Returns the first socket address of the host. This can take seconds, unless the address is a
/// [literal](Address::literal).
///
/// # Errors
/// Returns a message for the user if the lookup fails or finds no address.
pub fn look_up(address: &Address) -> Result<SocketAddr, String> {
    if let Some(socket) = address.literal() {
        return Ok(socket);
    }
    let no_address = || io::Error::other("the name has no address");
    let found = look_up_all(address).and_then(|all| all.first().copied().ok_or_else(no_address));
    found.map_err(|error| format!("cannot resolve {address}: {error}"))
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
