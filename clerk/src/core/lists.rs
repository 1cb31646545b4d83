//! Remembers which server has sent the last page of each unfinished list. The next page comes from
//! there too, because another server might be far away, or have to catch up first.

use std::collections::VecDeque;

use wire::{At, Query};

use super::servers::ServerId;
use crate::request::Request;

/// The number of pages that are remembered. Older lists have ended, or go on at the leader.
const PAGES_MAX: usize = 256;

/// Identifies the request for a page by its position and a checksum of its range. If two requests
/// get the same id, one of them merely asks another server.
type PageId = (At, u32);

#[derive(Default, Debug)]
pub(super) struct Lists(VecDeque<(PageId, ServerId)>);

impl Lists {
    /// Notes that `server` has sent the page before `next`.
    pub(super) fn expect(&mut self, next: &Request, server: ServerId) {
        if let Some(page) = page_id(next) {
            self.0.truncate(PAGES_MAX - 1);
            self.0.push_front((page, server));
        }
    }

    /// Returns the server that has sent the page before that of `request`, if it is known.
    pub(super) fn server_of(&self, request: &Request) -> Option<ServerId> {
        let wanted = page_id(request)?;
        self.0.iter().find(|(page, _)| *page == wanted).map(|(_, server)| *server)
    }
}

fn page_id(request: &Request) -> Option<PageId> {
    let Query::Range { read, .. } = request.query()? else { return None };
    let to = read.to.as_deref().unwrap_or_default();
    Some((read.at, wire::checksum(&read.from) ^ wire::checksum(to)))
}
