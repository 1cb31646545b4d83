//! What a request is addressed to: its request target and its `Host` (RFC 9112, section 3.2).

use std::net::Ipv6Addr;

/// A request target, split into its parts. They are still percent-encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Target<'a> {
    /// The host and port of a target in absolute form, such as `http://host/path`.
    pub(crate) authority: Option<&'a str>,
    /// Whether the target is in absolute form, with the scheme `https`.
    pub(crate) is_https: bool,
    pub(crate) path: &'a str,
    /// The part after the first question mark.
    pub(crate) query: &'a str,
}

impl Target<'_> {
    pub(crate) fn parse(target: &str) -> Target<'_> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let as_given = Target { authority: None, is_https: false, path, query };
        if path.starts_with('/') {
            return as_given;
        }
        let Some((scheme, rest)) = path.split_once("://") else { return as_given };
        let is_https = scheme.eq_ignore_ascii_case("https");
        if !is_https && !scheme.eq_ignore_ascii_case("http") {
            return as_given;
        }
        let (authority, path) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
        Target { authority: Some(authority), is_https, path, query }
    }
}

/// Returns the host in `authority`, which is a host with an optional port, or `None` if it is not
/// valid (RFC 3986, section 3.2). The host may be empty.
pub(super) fn host_in(authority: &str) -> Option<&str> {
    let (host, port) = match authority.rsplit_once(':') {
        Some(parts) if !authority.ends_with(']') => parts,
        _ => (authority, ""),
    };
    let is_name = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_~%!$&'()*+,;=".contains(&byte))
    };
    let is_valid = match host.strip_circumfix('[', ']') {
        Some(literal) => {
            let (address, zone) = literal.split_once('%').unwrap_or((literal, ""));
            address.parse::<Ipv6Addr>().is_ok() && is_name(zone)
        }
        None => is_name(host),
    };
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(host)
}
