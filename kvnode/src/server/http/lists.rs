//! Lists that may take several replies: keys, their history, leases and locks.
//! Each reply of the node becomes JSON lines, and tells what to ask next.

use raft::Index;
use wire::{Query, Reply};

use super::lines;

/// The state of a paged listing, with the query for its next page.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) query: Query,
    /// The length in bytes to which values are truncated.
    cut: usize,
    /// The log position at which a listing of changes stops: that of the store's latest
    /// change when the first page was read.
    end: Option<Index>,
    /// Whether a list of locks ends with the claims of its first name.
    is_one_lock: bool,
}

impl List {
    pub(crate) fn new(query: Query, cut: usize) -> List {
        List { query, cut, end: None, is_one_lock: false }
    }

    /// Returns the listing of the holders and waiters of the lock `name`.
    pub(crate) fn of_lock(name: Vec<u8>) -> List {
        let query = Query::Locks { from: name, after: Index(0) };
        List { is_one_lock: true, ..List::new(query, usize::MAX) }
    }

    /// Writes one page of a listing as JSON lines. Returns its log position and, if more pages
    /// follow, the state for the next. Returns `None` if the reply is a refusal.
    pub(crate) fn write(&self, reply: &Reply, out: &mut Vec<u8>) -> Option<(Index, Option<List>)> {
        let List { cut, mut end, .. } = *self;
        let (position, next) = match (&self.query, reply) {
            (Query::Range { view: false, read, .. }, Reply::Range(page)) => {
                for record in &page.records {
                    lines::record(record, cut, out);
                }
                (page.position, read.after(page).map(Query::later_page))
            }
            (_, Reply::Range(page)) => {
                for record in &page.records {
                    lines::item(record, cut, out);
                }
                (page.position, page.scan.map(|scan| Query::ScanNext { scan }))
            }
            (query, Reply::Events(page)) if let Some((read, user)) = query.as_events() => {
                let mut read = read.clone().later_page(page);
                let end = *end.get_or_insert(page.revision);
                for event in &page.events {
                    // Only the first change has replaced a value that no other line shows.
                    if std::mem::take(&mut read.previous_values)
                        && let Some(previous) = &event.previous
                    {
                        lines::exists(previous, page.oldest, cut, out);
                    }
                    lines::event(event, cut, out);
                    read.brief = true;
                }
                (end, (page.position < end).then(|| Query::events(read, user.map(str::to_owned))))
            }
            (_, Reply::Leases { position, last, leases, holders, time_ms }) => {
                for (lease, holder) in leases.iter().zip(holders) {
                    lines::lease(lease, holder, *time_ms, out);
                }
                let end = leases.last().filter(|_| !last);
                (*position, end.map(|end| Query::Leases { after: end.lease.0.get() }))
            }
            (&Query::LeaseKeys { lease, .. }, Reply::LeaseKeys(page)) if page.status.is_some() => {
                for key in &page.keys {
                    lines::key(key, out);
                }
                (
                    page.revision,
                    page.rest.clone().map(|from| Query::LeaseKeys { lease, from: Some(from) }),
                )
            }
            (
                Query::Locks { from, .. },
                Reply::Locks { position, last, claims, holders, time_ms },
            ) => {
                for (claim, holder) in claims.iter().zip(holders) {
                    // A cache may have the lock's name as its prefix, but does not hold the lock.
                    if !self.is_one_lock || claim.name == *from && !claim.cache {
                        lines::claim(claim, holder, *time_ms, out);
                    }
                }
                let end =
                    claims.last().filter(|end| !last && (!self.is_one_lock || end.name == *from));
                (
                    *position,
                    end.map(|end| Query::Locks { from: end.name.clone(), after: end.token }),
                )
            }
            _ => return None,
        };
        Some((position, next.map(|query| List { query, end, ..*self })))
    }
}
