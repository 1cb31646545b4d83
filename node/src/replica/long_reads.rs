//! Postpones saves of the log briefly, so that a read of many pages, such as a long list, is not
//! slowed to one page per sync.
//!
//! A node answers nobody while it waits for a sync, and beside steady writers one sync follows the
//! other. A client that asks for each page of a list when it has the previous one would then get
//! one page per sync. So while the next page is expected, the next save is postponed for as long as
//! the last one took. The list gets up to half of the time, and the writers keep the rest.

use crate::limits::{NEXT_PAGE_WAIT_US, SAVE_POSTPONED_US_MAX};
use crate::replica::Replica;
use crate::requests::request_id::ClientId;

#[derive(Default)]
pub(crate) struct LongReads {
    /// The last client that got a page of an unfinished list.
    reader: Option<ClientId>,
    /// The time until which a request for a further page is expected.
    expected_until_us: u64,
    /// The time at which the last save was finished.
    synced_us: u64,
    /// The latest time until which the next save may be postponed, even if more pages are
    /// requested.
    allowed_until_us: u64,
}

impl LongReads {
    /// Notes that `client` was sent a page of a list that this node serves without asking its
    /// peers. `has_next` says whether the list has more pages, so that saves should wait for the
    /// next request.
    pub(crate) fn page_sent(&mut self, client: ClientId, has_next: bool, now_us: u64) {
        if has_next {
            // The clock stands still during a turn, also while that turn syncs.
            self.expected_until_us = now_us.max(self.synced_us) + NEXT_PAGE_WAIT_US;
            self.reader = Some(client);
        } else if self.reader == Some(client) {
            self.stop_waiting();
        }
    }

    /// Stops expecting a request for a further page, so that saves are not postponed for it.
    pub(crate) fn stop_waiting(&mut self) {
        self.expected_until_us = 0;
    }

    /// Notes a save that began at `now_us` and took `sync_us`. The wait for the next page request
    /// is extended by that time, because the node could not read requests meanwhile.
    pub(super) fn saved(&mut self, sync_us: u64, now_us: u64) {
        if now_us < self.expected_until_us {
            self.expected_until_us += sync_us;
        }
        self.synced_us = now_us + sync_us;
        self.allowed_until_us = self.synced_us + sync_us.min(SAVE_POSTPONED_US_MAX);
    }
}

impl Replica {
    /// Returns the time until which saves wait for the pages of a long read, or `None` if they need
    /// not wait.
    pub(crate) fn saves_postponed_until_us(&self) -> Option<u64> {
        let until_us = self.long_reads.expected_until_us.min(self.long_reads.allowed_until_us);
        (self.clock.now_us < until_us).then_some(until_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Member;

    #[test]
    fn a_save_is_postponed_for_as_long_as_the_last_sync_took_however_many_pages_follow() {
        const SYNC_US: u64 = 20_000;
        let mut member = Member::leader();
        let replica = &mut member.node.replica;
        let began_us = replica.clock.now_us;
        replica.long_reads.saved(SYNC_US, began_us);
        for since_sync_us in (0..3 * SYNC_US).step_by(1_000) {
            let now_us = began_us + SYNC_US + since_sync_us;
            replica.clock.read(now_us);
            replica.long_reads.page_sent(ClientId(1), true, now_us);
            let is_postponed = replica.saves_postponed_until_us().is_some();
            assert_eq!(is_postponed, since_sync_us < SYNC_US, "{since_sync_us} us after the sync");
        }
    }
}
