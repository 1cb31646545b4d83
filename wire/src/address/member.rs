//! `NAME=HOST:PORT`: a member of a cluster, as people write it.

use super::Address;
use crate::limits::NAME_LEN_MAX;

/// Parses `NAME=HOST:PORT`. The error says what is wrong and how to write it.
pub fn parse_member(text: &str) -> Result<(String, Address), String> {
    if text.contains(',') {
        return Err("name only one member, and then add each other one: kvcli member add".into());
    }
    let (name, address) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?}: a member is written NAME=HOST:PORT"))?;
    let (name, address) = (
        parse_name(name)?,
        address.parse::<Address>().map_err(|error| format!("member {name}: {error}"))?,
    );
    if address.port == 0 || address.is_wildcard() {
        return Err(format!("member {name}: other nodes cannot connect to {address}"));
    }
    Ok((name, address))
}

/// Checks the name of a member or a user.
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
