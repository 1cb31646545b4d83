//! Parses and prints `HOST:PORT` addresses, as used on command lines, in configuration files and
//! between members.
//!
//! A host name stays a name. Its addresses can change, so it is looked up for each connection.
//!
//! ```
//! use wire::address::Address;
//!
//! let listen: Address = "[::1]:7217".parse()?;
//! let endpoint = Address::with_default_port("db1", 7117)?;
//! assert_eq!((listen.port, endpoint.to_string()), (7217, "db1:7117".to_owned()));
//! # Ok::<(), wire::address::AddressError>(())
//! ```

mod member;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

pub use member::{parse_member, parse_name};

use crate::limits::ADDRESS_LEN_MAX;

/// A host name or IP address with a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    host: Host,
    /// The TCP port. 0 is valid: a listener may ask for any free port.
    pub port: u16,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Host {
    Ip(IpAddr),
    /// A link-local address and the name or number of its interface. It is looked up like a host
    /// name, because an interface that is created again has another number.
    Zoned(Ipv6Addr, String),
    Name(String),
}

/// The error for an invalid address. Its message says what is wrong, and how to write an address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct AddressError(String);

impl Address {
    /// Parses the address of a server to connect to: `HOST:PORT`, or a host alone, as in `db1`,
    /// `10.0.0.1` or `::1`.
    ///
    /// # Errors
    /// If the host or the port is malformed, the port is 0, or the text is too long.
    pub fn with_default_port(text: &str, default: u16) -> Result<Address, AddressError> {
        parse(text, Some(default))
    }

    /// Returns this host with another port.
    pub fn with_port(&self, port: u16) -> Address {
        Address { host: self.host.clone(), port }
    }

    /// Returns the host as a certificate names it: without port, brackets and interface.
    pub fn host(&self) -> String {
        match &self.host {
            Host::Ip(ip) => ip.to_string(),
            Host::Zoned(ip, _) => ip.to_string(),
            Host::Name(name) => name.clone(),
        }
    }

    /// Returns the host as the system's resolver takes it: without port and brackets, but with its
    /// interface.
    pub fn host_with_zone(&self) -> String {
        match &self.host {
            Host::Zoned(ip, zone) => format!("{ip}%{zone}"),
            Host::Ip(_) | Host::Name(_) => self.host(),
        }
    }

    /// Returns the socket address, if no lookup is needed.
    pub fn literal(&self) -> Option<SocketAddr> {
        match &self.host {
            Host::Ip(ip) => Some(SocketAddr::new(*ip, self.port)),
            Host::Name(name) if name.eq_ignore_ascii_case("localhost") => {
                Some((Ipv4Addr::LOCALHOST, self.port).into())
            }
            Host::Zoned(..) | Host::Name(_) => None,
        }
    }

    /// Whether the address can be reached only from its own machine. A name other than `localhost`
    /// is not looked up.
    pub fn is_loopback(&self) -> bool {
        self.literal().is_some_and(|socket| socket.ip().is_loopback())
    }

    /// Whether the host is `0.0.0.0` or `::`, which stand for all addresses of this machine. Nobody
    /// can connect to such an address from elsewhere.
    pub fn is_wildcard(&self) -> bool {
        match &self.host {
            Host::Ip(ip) => ip.is_unspecified(),
            Host::Zoned(ip, _) => ip.is_unspecified(),
            Host::Name(_) => false,
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Address, AddressError> {
        parse(text, None)
    }
}

fn parse(text: &str, default_port: Option<u16>) -> Result<Address, AddressError> {
    let example = default_port.unwrap_or(7217);
    let bad = |why: &str| {
        Err(AddressError(format!(
            "{text:?} is not an address: {why}; write HOST:PORT, as in 10.0.0.1:{example} or \
             [::1]:{example}"
        )))
    };
    if text.len() > ADDRESS_LEN_MAX {
        return bad("it is too long");
    }
    if let Some((scheme, _)) = text.split_once("://") {
        return bad(&format!("it is a URL, so leave out {scheme}://"));
    }
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let Some((host, rest)) = rest.split_once(']') else {
            return bad("the closing bracket is missing");
        };
        let host = match parse_ipv6(host) {
            Ok(host) => host,
            Err(why) => return bad(why),
        };
        match rest.strip_prefix(':') {
            None if !rest.is_empty() => {
                return bad("something other than a port follows the bracket");
            }
            port => (host, port),
        }
    } else if let Some((host, port)) = ipv6_and_port(text) {
        // `::1:7117` is an IPv6 address too, but hardly ever the one that was meant.
        let whole = if default_port.is_some() {
            format!(" (or [{text}], if all of it is the address)")
        } else {
            String::new()
        };
        return Err(AddressError(format!(
            "{text:?}: an IPv6 address with a port needs brackets: write [{host}]:{port}{whole}"
        )));
    } else if text.matches(':').count() > 1 {
        match parse_ipv6(text) {
            Ok(host) => (host, None),
            Err(why) => return bad(why),
        }
    } else {
        let (host, port) =
            text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
        let host = if let Ok(ip) = host.parse() {
            Host::Ip(IpAddr::V4(ip))
        } else if host.is_empty() {
            return bad("the host is missing");
        } else if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
            return bad("the host is neither an IPv4 address nor a name");
        } else if !host.chars().all(|c| c.is_alphanumeric() || "-._".contains(c)) {
            return bad("the host has characters that no host name has");
        } else {
            Host::Name(host.to_owned())
        };
        (host, port)
    };
    match port.map_or(Ok(default_port), |port| parse_port(port).map(Some).ok_or(())) {
        Ok(Some(0)) if default_port.is_some() => bad("nothing listens on port 0"),
        Ok(Some(port)) => Ok(Address { host, port }),
        Ok(None) => bad("the port is missing"),
        Err(()) => bad("the port is not a number from 0 to 65535"),
    }
}

/// Parses an IPv6 address, perhaps with its interface: `fe80::1%eth0`.
fn parse_ipv6(text: &str) -> Result<Host, &'static str> {
    let (ip, zone) = text.split_once('%').map_or((text, None), |(ip, zone)| (ip, Some(zone)));
    match (ip.parse(), zone) {
        (Ok(ip), None) => Ok(Host::Ip(IpAddr::V6(ip))),
        (Ok(_), Some("")) => Err("the zone after its % is missing"),
        (Ok(ip), Some(zone))
            if zone.bytes().all(|byte| byte.is_ascii_graphic() && !b",=[]%/".contains(&byte)) =>
        {
            Ok(Host::Zoned(ip, zone.to_owned()))
        }
        (Ok(_), Some(_)) => Err("the zone has characters that no interface name has"),
        (Err(_), _) => Err("the host is not an IPv6 address"),
    }
}

fn ipv6_and_port(text: &str) -> Option<(Ipv6Addr, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host.parse().ok()?, parse_port(port)?))
}

fn parse_port(text: &str) -> Option<u16> {
    // `str::parse` alone would also accept `+1`.
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => fmt::Display::fmt(&SocketAddr::new(*ip, self.port), f),
            Host::Zoned(ip, zone) => write!(f, "[{ip}%{zone}]:{}", self.port),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn addresses_print_as_they_were_written() {
        for text in [
            "127.0.0.1:7117",
            "[::1]:7217",
            "[fe80::1%eth0.7]:7217",
            "db-1.example.org:7217",
            "localhost:0",
            "kv_1:65535",
        ] {
            assert_eq!(address(text).to_string(), text);
        }
    }

    #[test]
    fn a_missing_port_means_the_default_port() {
        let cases = [
            ("db1", "db1:7117"),
            ("db1:7118", "db1:7118"),
            ("10.0.0.1", "10.0.0.1:7117"),
            ("::1", "[::1]:7117"),
            ("[::1]", "[::1]:7117"),
            ("fe80::a:b", "[fe80::a:b]:7117"),
            ("1:2:3:4:5:6:7:8", "[1:2:3:4:5:6:7:8]:7117"),
            ("[::1:7117]", "[::1:7117]:7117"),
            ("[fe80::1]:9", "[fe80::1]:9"),
            ("fe80::1%eth0", "[fe80::1%eth0]:7117"),
            ("[fe80::1%eth0]:9", "[fe80::1%eth0]:9"),
            ("a.example:65535", "a.example:65535"),
        ];
        for (text, expected) in cases {
            assert_eq!(
                Address::with_default_port(text, 7117).unwrap().to_string(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn an_invalid_address_is_rejected_with_a_reason() {
        let cases = [
            ("10.0.0.1", "port is missing"),
            ("[::1]", "port is missing"),
            ("fe80::1%eth0", "port is missing"),
            ("10.0.0.1:", "not a number"),
            ("10.0.0.1:65536", "not a number"),
            ("10.0.0.1:-1", "not a number"),
            ("a:+1", "not a number"),
            ("", "host is missing"),
            (":7217", "host is missing"),
            ("::1:7217", "write [::1]:7217"),
            ("1:2:3:4:5:6:7:8:7118", "write [1:2:3:4:5:6:7:8]:7118"),
            ("[10.0.0.1]:7217", "not an IPv6 address"),
            ("1::2::3:4", "not an IPv6 address"),
            ("http://h:7217", "leave out http://"),
            ("a:1:2", "not an IPv6 address"),
            ("[::1:7217", "closing bracket is missing"),
            ("[::1]7217", "other than a port"),
            ("[fe80::1%]:7217", "zone after its % is missing"),
            ("[fe80::1%a b]:7217", "the zone has characters"),
            ("10.0.0:7217", "neither an IPv4 address nor a name"),
            ("a b:7217", "characters"),
            ("a/b:7217", "characters"),
        ];
        for (text, why) in cases {
            let message = text.parse::<Address>().unwrap_err().to_string();
            assert!(
                message.contains(why) && message.contains(&format!("{text:?}")),
                "{text}: {message}"
            );
        }
        assert!(
            Address::with_default_port("a:0", 7117).unwrap_err().to_string().contains("port 0")
        );
        assert!(
            format!("{}:1", "a".repeat(ADDRESS_LEN_MAX))
                .parse::<Address>()
                .unwrap_err()
                .to_string()
                .contains("too long")
        );
    }

    #[test]
    fn only_host_names_other_than_localhost_need_a_dns_lookup() {
        assert_eq!(address("localhost:1").literal(), Some("127.0.0.1:1".parse().unwrap()));
        assert_eq!(address("[::1]:1").literal(), Some("[::1]:1".parse().unwrap()));
        assert_eq!(address("example.org:1").literal(), None);
    }

    #[test]
    fn wildcard_addresses_are_recognized() {
        assert!(address("0.0.0.0:1").is_wildcard());
        assert!(address("[::]:1").is_wildcard());
        assert!(!address("127.0.0.1:1").is_wildcard());
    }
}
