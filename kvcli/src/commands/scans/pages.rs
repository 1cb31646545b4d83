//! The pages of a scan, with waits that a signal can end. The next page is requested before the
//! last one is used.

use std::time::Duration;

use clerk::{Answer, CallNumber, ClerkError, Driver, KeyRecord, RangePage, Request};

#[derive(Debug)]
pub(crate) struct Scan<'a> {
    clerk: &'a mut Driver,
    /// The keys that the pages so far have counted.
    pub(crate) count: u64,
    items: Vec<KeyRecord>,
    next: Option<CallNumber>,
}

impl<'a> Scan<'a> {
    /// Continues after a first page with the request for the next.
    pub(crate) fn new(
        clerk: &'a mut Driver,
        first: RangePage,
        next: Option<Request>,
    ) -> Result<Scan<'a>, ClerkError> {
        let mut scan = Scan { clerk, count: first.count, items: first.records, next: None };
        scan.prefetch(next)?;
        Ok(scan)
    }

    /// The next page; empty at the end. Calls `stop` after every event, also of descriptors that
    /// the clerk [watches](Driver::watch_descriptor). `None`: `stop` has ended the scan.
    pub(crate) fn next_items_unless(
        &mut self,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Option<Vec<KeyRecord>>, ClerkError> {
        while self.items.is_empty()
            && let Some(call) = self.next.take()
        {
            match self.clerk.wait_within_timeout(call, &mut stop)? {
                Some(Answer::Range { page, next }) => {
                    self.count += page.count;
                    self.items = page.records;
                    self.prefetch(next)?;
                }
                Some(_) => unreachable!("the core answers what was asked"),
                None => return Ok(None),
            }
        }
        Ok(Some(std::mem::take(&mut self.items)))
    }

    /// The call has no deadline. Its timeout starts when the caller waits for it.
    fn prefetch(&mut self, next: Option<Request>) -> Result<(), ClerkError> {
        if let Some(request) = next {
            self.next = Some(self.clerk.submit(request, Duration::MAX));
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
