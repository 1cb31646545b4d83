//! Fetches the pages of a scan, one page ahead of the caller. A signal can interrupt each wait.

use std::time::Duration;

use clerk::internal::{Driver, Page, RequestNumber, TypedRequest};
use clerk::{ClerkError, KeyRecord, RangePage};

#[derive(Debug)]
pub(crate) struct Scan<'a> {
    clerk: &'a mut Driver,
    /// The number of keys that the pages received so far cover.
    pub(crate) count: u64,
    items: Vec<KeyRecord>,
    next: Option<RequestNumber>,
}

impl<'a> Scan<'a> {
    /// Creates a scan from its first page, and sends `next`, the request for the second one.
    pub(crate) fn new(
        clerk: &'a mut Driver,
        first: RangePage,
        next: Option<TypedRequest<Page>>,
    ) -> Result<Scan<'a>, ClerkError> {
        let mut scan = Scan { clerk, count: first.count, items: first.records, next: None };
        scan.prefetch(next)?;
        Ok(scan)
    }

    /// Returns the records of the next page, which are empty at the end, or `None` if `stop`
    /// returns true. `stop` is called after every event, including those of descriptors that the
    /// clerk [watches](Driver::watch_descriptor).
    pub(crate) fn next_items_unless(
        &mut self,
        mut stop: impl FnMut() -> bool,
    ) -> Result<Option<Vec<KeyRecord>>, ClerkError> {
        while self.items.is_empty()
            && let Some(request_number) = self.next.take()
        {
            match self.clerk.wait_within_timeout(request_number, &mut stop)? {
                Some(answer) => {
                    let Page { page, next } = answer.decode()?;
                    self.count += page.count;
                    self.items = page.records;
                    self.prefetch(next)?;
                }
                None => return Ok(None),
            }
        }
        Ok(Some(std::mem::take(&mut self.items)))
    }

    /// Sends the request for the next page. Its timeout only starts when the caller waits for the
    /// page.
    fn prefetch(&mut self, next: Option<TypedRequest<Page>>) -> Result<(), ClerkError> {
        if let Some(request) = next {
            self.next = Some(self.clerk.submit(request.into(), Duration::MAX));
            self.clerk.step(Duration::ZERO)?;
        }
        Ok(())
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        if let Some(request_number) = self.next.take() {
            self.clerk.forget(request_number);
        }
    }
}
