//! Lists for which the node keeps no scan: keys in the past, a key's history, leases and locks.
//! Each reply of the node becomes JSON lines, and tells what to ask next.

use raft::Index;
use wire::{EventsRead, LeaseId, RangeRead, Reply, Request};

use super::lines;

/// What is left of a list.
#[derive(Debug)]
pub(crate) enum List {
    Records {
        read: RangeRead,
        stale: bool,
    },
    /// It ends at the last change that the first reply knew.
    History {
        read: EventsRead,
        end: Option<Index>,
    },
    Leases {
        after: u64,
    },
    LeaseKeys {
        lease: LeaseId,
        from: Vec<u8>,
    },
    Locks {
        from: Vec<u8>,
        after: Index,
    },
}

impl List {
    pub(crate) fn request(&self) -> Request<'_> {
        match self {
            List::Records { read, stale } => Request::Range { stale: *stale, read: read.clone() },
            List::History { read, .. } => Request::Events(read.clone()),
            List::Leases { after } => Request::Leases { after: *after },
            List::LeaseKeys { lease, from } => {
                Request::LeaseKeys { lease: *lease, from: Some(from) }
            }
            List::Locks { from, after } => Request::Locks { from, after: *after },
        }
    }

    /// Writes the lines of a reply, with at most `cut` bytes of each value. Returns its position,
    /// and the rest of the list. `None`: the reply is a refusal.
    pub(crate) fn write(
        &self,
        reply: &Reply,
        cut: usize,
        out: &mut Vec<u8>,
    ) -> Option<(Index, Option<List>)> {
        Some(match (self, reply) {
            (List::Records { read, stale }, Reply::Range(page)) => {
                page.records.iter().for_each(|record| lines::record(record, cut, out));
                (page.position, read.after(page).map(|read| List::Records { read, stale: *stale }))
            }
            (List::History { read, end }, Reply::Events(page)) => {
                let (mut read, end) = (read.clone().after(page), end.unwrap_or(page.revision));
                for event in &page.events {
                    // Only the first change has replaced a value that no other line shows.
                    if std::mem::take(&mut read.previous_values)
                        && let Some(previous) = &event.previous
                    {
                        lines::exists(previous, page.oldest, cut, out);
                    }
                    lines::event(event, cut, out);
                }
                (end, (page.position < end).then_some(List::History { read, end: Some(end) }))
            }
            (_, Reply::Leases { position, last, leases, holders, time_ms }) => {
                for (lease, holder) in leases.iter().zip(holders) {
                    lines::lease(lease, holder, *time_ms, out);
                }
                let end = leases.last().filter(|_| !last);
                (*position, end.map(|end| List::Leases { after: end.lease.0.get() }))
            }
            (&List::LeaseKeys { lease, .. }, Reply::LeaseKeys(page)) if page.status.is_some() => {
                page.keys.iter().for_each(|key| lines::key(key, out));
                (page.revision, page.rest.clone().map(|from| List::LeaseKeys { lease, from }))
            }
            (_, Reply::Locks { position, last, claims, holders, time_ms }) => {
                for (claim, holder) in claims.iter().zip(holders) {
                    lines::claim(claim, holder, *time_ms, out);
                }
                let end = claims.last().filter(|_| !last);
                (*position, end.map(|end| List::Locks { from: end.name.clone(), after: end.token }))
            }
            _ => return None,
        })
    }
}
