//! A scan: pages of one point in time. The next page is requested before the last one is read.

use std::collections::VecDeque;
use std::time::Duration;

use raft::Index;
use wire::{Item, Page};

use crate::ask::Ask;
use crate::clerk::Clerk;
use crate::core::{Answer, CallNumber, Cursor};
use crate::error::ClerkError;
use crate::range::Range;

/// Iterates over keys and values in byte order, all as of one point in time.
///
/// The server keeps that point in time. It drops the scan if nothing is requested for 30 seconds, or if too much changes meanwhile. Then, or if the
/// server is lost, the scan ends with [`ClerkError::ScanLost`], and the rest needs a new scan of a later point in time.
///
/// At most two pages are in memory, some 256 KiB each.
#[derive(Debug)]
pub struct Scan<'a> {
    clerk: &'a mut Clerk,
    position: Index,
    age_ms: Option<u64>,
    items: VecDeque<Item>,
    next: Option<CallNumber>,
}

impl Clerk {
    /// Scans a range, with the effects of all calls that finished before this one began, unless the range is stale. The timeout applies to each page.
    pub fn scan(&mut self, range: Range) -> Result<Scan<'_>, ClerkError> {
        let call = self.submit(Ask::Scan(range), self.options.timeout);
        match self.wait(call)? {
            Answer::Page { page, next } => Scan::new(self, page, next),
            _ => unreachable!("the core answers what was asked"),
        }
    }
}

impl<'a> Scan<'a> {
    /// Continues after a first page and its cursor, which [`Ask::Scan`] has returned.
    pub fn new(clerk: &'a mut Clerk, first: Page, next: Option<Cursor>) -> Result<Scan<'a>, ClerkError> {
        let Page { items, position, age_ms, .. } = first;
        let mut scan = Scan { clerk, position, age_ms, items: items.into(), next: None };
        scan.prefetch(next)?;
        Ok(scan)
    }

    /// The log index of its point in time.
    pub fn position(&self) -> Index {
        self.position
    }

    /// For a stale scan: milliseconds since the node was up to date with its leader, when the scan began. `None`: not since it started.
    pub fn age_ms(&self) -> Option<u64> {
        self.age_ms
    }

    /// The next items, at most a page. Empty: the end was reached.
    pub fn next_items(&mut self) -> Result<Vec<Item>, ClerkError> {
        self.next_items_unless(|| false).map(Option::unwrap_or_default)
    }

    /// Like `next_items`, but can be interrupted: calls `stop` after every event, also of descriptors that the clerk [watches](Clerk::watch_descriptor). `None`:
    /// `stop` has ended the scan.
    pub fn next_items_unless(&mut self, mut stop: impl FnMut() -> bool) -> Result<Option<Vec<Item>>, ClerkError> {
        while self.items.is_empty()
            && let Some(call) = self.next.take()
        {
            match self.clerk.wait_within_timeout(call, &mut stop)? {
                Some(Answer::Page { page, next }) => {
                    self.items = page.items.into();
                    self.prefetch(next)?;
                }
                Some(_) => unreachable!("the core answers what was asked"),
                None => return Ok(None),
            }
        }
        Ok(Some(std::mem::take(&mut self.items).into()))
    }

    /// The call has no deadline. Its timeout starts when the caller waits for it.
    fn prefetch(&mut self, next: Option<Cursor>) -> Result<(), ClerkError> {
        if let Some(cursor) = next {
            self.next = Some(self.clerk.submit(Ask::ScanNext { cursor }, Duration::MAX));
            self.clerk.step(Duration::ZERO)?;
        }
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Item, ClerkError>;

    /// An error is the last item.
    fn next(&mut self) -> Option<Result<Item, ClerkError>> {
        if self.items.is_empty() {
            match self.next_items() {
                Ok(items) => self.items = items.into(),
                Err(error) => return Some(Err(error)),
            }
        }
        self.items.pop_front().map(Ok)
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.next.take() {
            self.clerk.forget(call);
        }
    }
}
