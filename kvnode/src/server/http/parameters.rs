//! Parses the query parameters of HTTP requests. An `Err` holds the error response to send.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use raft::{Index, TERM_AND_INDEX_LIMIT};
use wire::{LeaseId, NewLease};

use super::response::Response;

/// The decoded value of a parameter, if the URL has it.
pub(super) type Parameter = Option<Vec<u8>>;

/// Returns the decoded values of the query parameters `names`. Any other parameter is an error.
pub(super) fn parameters<const N: usize>(
    query: &str,
    names: [&str; N],
) -> Result<[Parameter; N], Response<'static>> {
    let mut values = [const { None }; N];
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let place = names
            .iter()
            .position(|known| *known == name)
            .ok_or_else(|| bad(&format!("the parameters here are: {}", names.join(", "))))?;
        values[place] = Some(percent_decode_str(&value.replace('+', " ")).collect());
    }
    Ok(values)
}

pub(super) fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

pub(super) fn bad(why: &str) -> Response<'static> {
    Response::text("400 Bad Request", cli::one_line(why))
}

/// Parses the boolean parameter `name`. It is true if given without a value, and false if absent.
pub(super) fn flag(name: &str, value: Parameter) -> Result<bool, Response<'static>> {
    match value.map(|value| value.to_ascii_lowercase()).as_deref() {
        Some(b"" | b"1" | b"true") => Ok(true),
        None | Some(b"0" | b"false") => Ok(false),
        Some(_) => Err(bad(&format!("{name} is true or false"))),
    }
}

pub(super) fn duration(name: &str, value: &[u8]) -> Result<Duration, Response<'static>> {
    let parsed = cli::parse_duration(&String::from_utf8_lossy(value));
    parsed.map_err(|error| bad(&format!("{name}: {error}")))
}

/// Parses a log position. Returns `None` if it is not a number, or is too high to be encoded in a
/// request to the leader.
pub(super) fn position(digits: &[u8]) -> Option<Index> {
    number(digits).filter(|index| *index < TERM_AND_INDEX_LIMIT - 1).map(Index)
}

/// Parses the parameter `token`, the fencing token of a lock's claim. Fails if it is missing.
pub(super) fn fencing_token(token: Parameter) -> Result<Index, Response<'static>> {
    let token = token.and_then(|token| position(&token));
    token.ok_or_else(|| bad("token is the number that POST /locks/NAME has returned"))
}

pub(super) fn lease_id(id: &[u8]) -> Result<LeaseId, Response<'static>> {
    number(id).map(LeaseId).ok_or_else(|| bad("the id of a lease is a positive number"))
}

/// Parses the parameters `ttl`, which asks for a new lease, and `lease`, which names an existing
/// one. Returns `None` if neither is given, and fails if both are.
pub(super) fn new_lease(
    ttl: Parameter,
    lease: Parameter,
) -> Result<Option<NewLease>, Response<'static>> {
    match (ttl, lease) {
        (None, None) => Ok(None),
        (Some(ttl), None) => Ok(Some(duration("ttl", &ttl)?.into())),
        (None, Some(id)) => Ok(Some(lease_id(&id)?.into())),
        (Some(_), Some(_)) => Err(bad("give either ttl or lease")),
    }
}
