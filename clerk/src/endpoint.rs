//! Parses the addresses of servers.

use wire::address::{Address, AddressError};

/// The default port for clients.
pub const DEFAULT_PORT: u16 = 7117;

/// Parses `HOST:PORT`, with the default port if there is none: `db1`, `db1:7118`, `10.0.0.1`,
/// `::1`, `[::1]:7117`, `[fe80::1%eth0]:7117`.
///
/// # Errors
/// Fails if the host or the port is malformed.
pub fn parse_endpoint(text: &str) -> Result<String, AddressError> {
    Address::with_default_port(text.trim(), DEFAULT_PORT).map(|address| address.to_string())
}

/// Parses a comma-separated list of endpoints, and drops duplicates.
///
/// # Errors
/// Fails if any endpoint is empty or malformed.
pub fn parse_endpoints(text: &str) -> Result<Vec<String>, AddressError> {
    let mut endpoints: Vec<String> = Vec::new();
    for part in text.split(',') {
        let endpoint = parse_endpoint(part)?;
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_endpoints_are_dropped_and_the_order_is_kept() {
        assert_eq!(parse_endpoints("a, b:1,a:7117").unwrap(), ["a:7117", "b:1"]);
        assert!(parse_endpoints("a,,b").is_err());
    }
}
