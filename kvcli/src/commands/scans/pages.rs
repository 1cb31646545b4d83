//! The pages of a scan, with waits that a signal can end. The next page is requested before the
//! last one is used.

use std::time::Duration;

use clerk::{Answer, CallNumber, ClerkError, Cursor, Driver, Item, Page, Request};
use raft::Index;

#[derive(Debug)]
pub(crate) struct Scan<'a> {
    clerk: &'a mut Driver,
    position: Index,
    age_ms: Option<u64>,
    items: Vec<Item>,
    next: Option<CallNumber>,
}

impl<'a> Scan<'a> {
    /// Continues after a first page and its cursor, which [`Request::Scan`] has returned.
    pub(crate) fn new(
        clerk: &'a mut Driver,
        first: Page,
        next: Option<Cursor>,
    ) -> Result<Scan<'a>, ClerkError> {
        let Page { items, position, age_ms, .. } = first;
        let mut scan = Scan { clerk, position, age_ms, items, next: None };
        scan.prefetch(next)?;
        Ok(scan)
    }

    /// The log index of its point in time.
    pub(crate) fn position(&self) -> Index {
        self.position
    }

    /// For a stale scan: milliseconds since the node was up to date with its leader, when the scan
    /// began. `None`: not since it started.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        self.age_ms
    }

    /// The next page; empty at the end. Calls `stop` after every event, also of descriptors that
    /// the clerk [watches](Driver::watch_descriptor). `None`: `stop` has ended the scan.
    pub(crate) fn next_items_unless(
        &mut self,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Option<Vec<Item>>, ClerkError> {
        while self.items.is_empty()
            && let Some(call) = self.next.take()
        {
            match self.clerk.wait_within_timeout(call, &mut stop)? {
                Some(Answer::Page { page, next }) => {
                    self.items = page.items;
                    self.prefetch(next)?;
                }
                Some(_) => unreachable!("the core answers what was asked"),
                None => return Ok(None),
            }
        }
        Ok(Some(std::mem::take(&mut self.items)))
    }

    /// The call has no deadline. Its timeout starts when the caller waits for it.
    fn prefetch(&mut self, next: Option<Cursor>) -> Result<(), ClerkError> {
        if let Some(cursor) = next {
            self.next = Some(self.clerk.submit(Request::ScanNext { cursor }, Duration::MAX));
            self.clerk.step(Duration::ZERO)?;
        }
        Ok(())
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.next.take() {
            self.clerk.forget(call);
        }
    }
}
