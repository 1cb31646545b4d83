//! Remembers which server sent the latest page of each unfinished range read. The next page is
//! requested from the same server, because another one might be far away, or have to catch up
//! first.

use std::collections::VecDeque;

use wire::{At, Query};

use super::servers::ServerId;
use crate::request::Request;

/// The number of recent pages whose servers are remembered. A list whose latest page has been
/// forgotten continues at the leader.
const PAGES_MAX: usize = 256;

/// Identifies the request for a page of a list by the log position that it reads and a checksum of
/// its key range. A collision is harmless: one of the requests merely goes to another server.
type PageId = (At, u32);

#[derive(Default, Debug)]
pub(super) struct Lists(VecDeque<(PageId, ServerId)>);

impl Lists {
    /// Records that `next`, the request for a list's next page, should go to `server`, which has
    /// sent the previous page.
    pub(super) fn expect(&mut self, next: &Request, server: ServerId) {
        if let Some(page) = page_id(next) {
            self.0.truncate(PAGES_MAX - 1);
            self.0.push_front((page, server));
        }
    }

    /// Returns the server that sent the previous page of the list that `request` continues, if
    /// known.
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
