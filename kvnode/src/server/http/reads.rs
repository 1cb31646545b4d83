//! Translates HTTP read requests into queries for the node. An `Err` holds the error response to
//! send.

use raft::Index;
use wire::{At, EventsRead, Query, RangeRead};

use super::Task;
use super::count::Count;
use super::exchange::HttpRequestKind;
use super::head::Head;
use super::lists::List;
use super::parameters::{bad, duration, fencing_token, flag, lease_id, number, parameters};
use super::response::Response;
use super::watch::Watch;
use crate::server::limits::HTTP_LOCK_WAIT_MAX;

/// Handles `GET /kv/?prefix=P`, which lists or counts keys.
pub(super) fn list(query: &str) -> Result<Task, Response<'static>> {
    let [prefix, after, limit, stale, from, at, cut, count] =
        parameters(query, ["prefix", "after", "limit", "stale", "from", "at", "cut", "count"])?;
    let limit = limit
        .map(|limit| number(&limit).ok_or_else(|| bad("limit is a number of keys")))
        .transpose()?;
    // Appending a zero byte gives the smallest key after `key`.
    let from = from.max(after.map(|key| [&key[..], &[0]].concat()));
    let keys = RangeRead::prefix(prefix.unwrap_or_default());
    let stale = flag("stale", stale)?;
    let view = at.is_none();
    let at = at.map_or(Ok(At::Now), |at| moment(&at))?;
    let read = RangeRead { from: from.unwrap_or_default().max(keys.from), limit, at, ..keys };
    match flag("count", count)? {
        false => lines(Query::Range { stale, view, read }, cut),
        true if limit.is_some() || cut.is_some() => Err(bad("count takes neither limit nor cut")),
        true => Ok(Task::Request(HttpRequestKind::Count(Count::new(read, stale)))),
    }
}

/// Handles `GET /history?key=KEY` and `GET /history?prefix=P`, which list the changes of a key or a
/// prefix.
pub(super) fn history(query: &str) -> Result<Task, Response<'static>> {
    let [key, prefix, user, cut] = parameters(query, ["key", "prefix", "user", "cut"])?;
    let shows_start = key.is_some() && user.is_none();
    let RangeRead { from, to, .. } = match (key, prefix) {
        (Some(key), None) if !key.is_empty() => RangeRead::key(key),
        (None, Some(prefix)) => RangeRead::prefix(prefix),
        _ => return Err(bad("name a key or a prefix: /history?key=KEY, or /history?prefix=P")),
    };
    let user = user.map(|user| user_name(&user)).transpose()?;
    let brief = !shows_start;
    let read =
        EventsRead { from, to, previous_values: shows_start, brief, ..EventsRead::default() };
    lines(Query::events(read, user), cut)
}

fn user_name(name: &[u8]) -> Result<String, Response<'static>> {
    let name = str::from_utf8(name).map_err(|_| bad("user: a name is UTF-8"))?;
    wire::parse_user_name(name).map_err(|why| bad(&format!("user: {why}")))
}

/// Handles `GET /leases`, which lists all leases, and `GET /leases?id=ID`, which lists the keys of
/// one lease.
pub(super) fn leases(query: &str) -> Result<Task, Response<'static>> {
    let [Some(id)] = parameters(query, ["id"])? else {
        return lines(Query::Leases { after: 0 }, None);
    };
    let lease = lease_id(&id)?;
    lines(Query::LeaseKeys { lease, from: Some(Vec::new()) }, None)
}

/// Handles `GET /locks`, which lists the claims of all locks, or with `?name=NAME` those of one.
pub(super) fn locks(query: &str) -> Result<Task, Response<'static>> {
    let [name] = parameters(query, ["name"])?;
    let list = match name {
        None => return lines(Query::Locks { from: Vec::new(), after: Index(0) }, None),
        // An empty name may come from an unset variable.
        Some(name) if name.is_empty() => return Err(bad("name a lock: /locks?name=NAME")),
        Some(name) => List::of_lock(name),
    };
    Ok(Task::Request(HttpRequestKind::Lines(list)))
}

fn lines(query: Query, cut: Option<Vec<u8>>) -> Result<Task, Response<'static>> {
    Ok(Task::Request(HttpRequestKind::Lines(List::new(query, value_len_max(cut)?))))
}

fn value_len_max(cut: Option<Vec<u8>>) -> Result<usize, Response<'static>> {
    cut.map_or(Some(usize::MAX), |cut| number(&cut)).ok_or_else(|| bad("cut is a number of bytes"))
}

fn moment(at: &[u8]) -> Result<At, Response<'static>> {
    let mut text = String::from_utf8_lossy(at).into_owned();
    // In a URL, the `+` of an offset such as `+02:00` stands for a space.
    if let Some((time, offset)) = text.rsplit_once(' ')
        && time.contains(':')
        && offset.starts_with(|c: char| c.is_ascii_digit())
    {
        text = format!("{time}+{offset}");
    }
    At::parse(&text, |text| cli::parse_age_or_time(text, None))
        .map_err(|error| bad(&format!("at: {error}")))
}

/// Handles `GET /watch?prefix=P&since=N`, or `?key=K` to watch one key. Without `since` or a
/// `Last-Event-ID` header, the watch starts at the log position `now`, or with the present keys if
/// it has the parameter `initial`.
pub(super) fn watch(head: &Head<'_>, now: Index) -> Result<HttpRequestKind, Response<'static>> {
    let [prefix, key, since, initial] =
        parameters(head.query, ["prefix", "key", "since", "initial"])?;
    let initial = flag("initial", initial)?;
    let keys = match (prefix, key) {
        (prefix, None) => RangeRead::prefix(prefix.unwrap_or_default()),
        (None, Some(key)) if !key.is_empty() => RangeRead::key(key),
        _ => return Err(bad("give either a prefix, or a key that is not empty")),
    };
    // A client that has lost its connection repeats the URL, and adds the last id that it has seen.
    let since = head.last_event_id.map_or(since.unwrap_or_default(), |id| id.as_bytes().to_vec());
    let since = match &since[..] {
        [] => (!initial).then_some(now),
        digits => {
            let why = "since is a position, which is a number";
            Some(Index(number(digits).ok_or_else(|| bad(why))?))
        }
    };
    Ok(HttpRequestKind::Watch(Watch::new(keys, since, initial)))
}

/// Handles `GET /kv/KEY`.
pub(super) fn get(head: &Head<'_>, key: Vec<u8>) -> Result<Task, Response<'static>> {
    let [stale, at] = parameters(head.query, ["stale", "at"])?;
    let stale = flag("stale", stale)?;
    let query = match at {
        None => Query::get_many([key], stale),
        Some(at) => Query::range(RangeRead::key(key).at(moment(&at)?), stale),
    };
    Ok(Task::Request(HttpRequestKind::Get(query)))
}

/// Handles `GET /locks/NAME?token=N`, which tells whether the claim with that fencing token holds
/// the lock. With the parameter `wait`, it waits up to that long for the claim to get the lock.
pub(super) fn lock(query: &str, name: Vec<u8>) -> Result<Task, Response<'static>> {
    let [token, wait] = parameters(query, ["token", "wait"])?;
    let token = fencing_token(token)?;
    let wait = wait.map(|wait| duration("wait", &wait)).transpose()?.unwrap_or_default();
    let wait_ms = u32::try_from(wait.min(HTTP_LOCK_WAIT_MAX).as_millis()).expect("it is short");
    // A node answers this query from its own state, in which a lost lock may still be held.
    Ok(Task::CatchUp { position: token, then: HttpRequestKind::Lock { name, token, wait_ms } })
}
