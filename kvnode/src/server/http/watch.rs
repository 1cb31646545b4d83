//! Turns the node's replies to a watch into server-sent events. The id of an event is the log
//! position from which the client can resume.
//!
//! With `initial`, a watch first lists the keys at one position, and then reports the changes after
//! that position. Each page of the list is read from the history once the one before it is sent, so
//! the node keeps nothing for a slow client.

use raft::Index;
use wire::{At, EventsPage, EventsRead, Query, RangePage, RangeRead, Reply};

use super::lines;
use crate::server::limits::HTTP_WATCH_MS;

/// The state of a watch, with the query for its next events.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub(super) query: Query,
    /// The watched keys, if they are to be listed whenever the history lacks their changes.
    listed: Option<Box<RangeRead>>,
    /// Whether the client may know an id from before the list that is being sent.
    has_old_id: bool,
}

/// How a watch goes on after a reply of the node.
pub(super) struct Next {
    pub(super) watch: Watch,
    /// The log position that the reply shows, or `None` if it has no events for the client.
    pub(super) position: Option<Index>,
}

impl Watch {
    /// Creates a watch of the changes of `keys` after `since`. If that is `None`, `initial` must be
    /// set, and the watch begins with a list.
    pub(super) fn new(keys: RangeRead, since: Option<Index>, initial: bool) -> Watch {
        let listed = initial.then(|| Box::new(keys.clone()));
        let query = match since {
            // The first reply comes at once, and decides the status.
            Some(since) => Query::Events(EventsRead::watch(keys, since, 0)),
            None => Query::range(keys, false),
        };
        Watch { query, listed, has_old_id: false }
    }

    /// Returns how the watch goes on after `reply`, or `None` if that is a refusal which ends it.
    pub(super) fn after(&self, reply: &Reply) -> Option<Next> {
        let keys = || self.listed.as_deref().cloned();
        let (query, position) = match (&self.query, reply) {
            (Query::Events(read), Reply::Events(page)) => {
                let read = EventsRead { wait_ms: Some(HTTP_WATCH_MS), ..read.clone() };
                (Query::Events(read.after(page)), Some(page.position))
            }
            (Query::Range { read, .. }, Reply::Range(page)) => {
                let query = match read.after(page) {
                    Some(rest) => Query::later_page(rest),
                    None => Query::Events(EventsRead::watch(keys()?, page.position, HTTP_WATCH_MS)),
                };
                (query, Some(page.position))
            }
            (_, Reply::PositionGone { .. }) => (Query::range(keys()?, false), None),
            _ => return None,
        };
        let has_old_id = position.is_none();
        Some(Next { watch: Watch { query, listed: self.listed.clone(), has_old_id }, position })
    }

    /// Writes the events for `reply`.
    pub(super) fn write(&self, reply: &Reply, out: &mut Vec<u8>) {
        match (&self.query, reply) {
            (Query::Range { read, .. }, Reply::Range(page)) => self.write_keys(read, page, out),
            (_, Reply::Events(page)) => write_changes(page, out),
            _ => {}
        }
    }

    /// Writes a page of the list of keys. Only its end has an id, because a client that resumed
    /// from an earlier event would miss the other keys.
    fn write_keys(&self, read: &RangeRead, page: &RangePage, out: &mut Vec<u8>) {
        if read.at == At::Now {
            out.extend_from_slice(b"data: ");
            lines::marker("state", page.position, out);
            // An empty id makes the client forget its old one, which another node may still accept.
            out.extend_from_slice(if self.has_old_id { b"id: \n\n" } else { b"\n" });
        }
        for record in &page.records {
            out.extend_from_slice(b"data: ");
            lines::exists(record, record.modified, usize::MAX, out);
            out.push(b'\n');
        }
        if page.rest.is_none() {
            out.extend_from_slice(b"data: ");
            lines::marker("complete", page.position, out);
            out.extend_from_slice(format!("id: {}\n\n", page.position.0).as_bytes());
        }
    }
}

/// Writes a page of changes. Those of a transaction share one id.
fn write_changes(page: &EventsPage, out: &mut Vec<u8>) {
    let reached = page.position;
    let changes = &page.events;
    let mut told = None;
    for (place, change) in changes.iter().enumerate() {
        out.extend_from_slice(b"data: ");
        lines::change(&change.clone().into(), out);
        let next = changes.get(place + 1).map_or(reached.next(), |next| next.position);
        if change.position < next {
            told = Some(change.position);
            out.extend_from_slice(format!("id: {}\n", change.position.0).as_bytes());
        }
        out.push(b'\n');
    }
    // Nothing has changed after the last event. This also keeps the connection alive.
    if told != Some(reached) {
        out.extend_from_slice(format!("id: {}\n\n", reached.0).as_bytes());
    }
}
