//! Parses names, and members in the form `NAME=HOST:PORT`.

use super::Address;
use crate::limits::NAME_LEN_MAX;

/// Parses `NAME=HOST:PORT` into a member's name and peer address.
///
/// # Errors
/// Returns a message for the user if the name or the address is invalid, the text lists several
/// members, or the address is a wildcard or has port 0.
pub fn parse_member(text: &str) -> Result<(String, Address), String> {
    if text.contains(',') {
        return Err("name only one member, and then add each other one: kvcli member add".into());
    }
    let (name, address) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?}: a member is written NAME=HOST:PORT"))?;
    let name = parse_name(name)?;
    let address = address.parse::<Address>().map_err(|error| format!("member {name}: {error}"))?;
    if address.port == 0 || address.is_wildcard() {
        return Err(format!("member {name}: other nodes cannot connect to {address}"));
    }
    Ok((name, address))
}

/// Checks the name of a member or a user.
///
/// # Errors
/// Returns a message for the user unless the name has 1 to `NAME_LEN_MAX` ASCII letters, digits and
/// `-_.`, and begins with a letter or digit.
pub fn parse_name(name: &str) -> Result<String, String> {
    let bad = |why: &str| Err(format!("{name:?} is not a valid name: {why}"));
    if name.is_empty() {
        return bad("it is empty");
    }
    if name.len() > NAME_LEN_MAX {
        return bad("it is too long");
    }
    if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        || !name.as_bytes()[0].is_ascii_alphanumeric()
    {
        return bad("letters, digits, '-', '_' and '.', beginning with a letter or digit");
    }
    Ok(name.to_owned())
}
