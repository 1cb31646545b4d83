//! Counts the keys of a range at one position. The node examines a limited number of keys for each
//! page, so a large count does not hold up other clients.

use std::ops::ControlFlow;

use documents::Counted;
use wire::{Query, RangePage, RangeRead};

use super::exchange::AGE;
use super::response::Response;

/// The state of a count, with the query for its next page.
#[derive(Debug)]
pub(crate) struct Count {
    pub(super) query: Query,
    /// The number of keys that the earlier pages have covered.
    keys: u64,
    /// For a stale count: how old the state of its first page may have been, in milliseconds.
    age_ms: Option<u64>,
}

impl Count {
    pub(super) fn new(keys: RangeRead, stale: bool) -> Count {
        let read = RangeRead { limit: Some(0), count: true, ..keys };
        Count { query: Query::range(read, stale), keys: 0, age_ms: None }
    }

    /// Adds the keys that `page` covers. Returns the response after the last page, and otherwise
    /// the state for the next.
    pub(super) fn add(&self, page: &RangePage) -> ControlFlow<Response<'static>, Count> {
        let Query::Range { read, .. } = &self.query else { unreachable!("it reads a range") };
        let keys = self.keys + page.count;
        let age_ms = if read.at == wire::At::Now { page.age_ms } else { self.age_ms };
        if let Some(rest) = read.after(page) {
            return ControlFlow::Continue(Count { query: Query::later_page(rest), keys, age_ms });
        }
        let counted = Counted { position: page.position.0, keys };
        let response = Response::json("200 OK", &counted).with_position(page.position);
        ControlFlow::Break(match age_ms {
            Some(ms) => response.with(&format!("{AGE}: {ms}")),
            None => response,
        })
    }
}
