//! A scan: pages of one point in time. The next page is requested before the last one is read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use raft::Index;
use wire::{KeyRecord, RangePage};

use crate::answer::Page;
use crate::error::ClerkError;
use crate::handle::blocking::block_on;
use crate::handle::worker::Pending;
use crate::handle::{AsyncClerk, Clerk};
use crate::request::{Range, TypedRequest};

/// Iterates over keys and values in byte order, all as of one point in time.
///
/// The server keeps that point in time. It drops the scan if nothing is requested for 30 seconds,
/// or if too much changes meanwhile. Then, or if the server is lost, the scan ends with
/// [`ClerkError::ScanLost`], and the rest needs a new scan of a later point in time.
///
/// At most two pages are in memory, some 256 KiB each.
#[derive(Debug)]
pub struct Scan(AsyncScan);

/// The async version of [`Scan`]: a stream of keys, all as of one point in time.
#[derive(Debug)]
pub struct AsyncScan {
    clerk: AsyncClerk,
    position: Index,
    age_ms: Option<u64>,
    items: VecDeque<KeyRecord>,
    next: Option<Pending>,
}

impl Clerk {
    /// Scans a range, with the effects of all requests that finished before this one began, unless
    /// the range is stale. The timeout applies to each page.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// for item in clerk.scan(clerk::Range::prefix("web/"))? {
    ///     println!("{}", item?.key.escape_ascii());
    /// }
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    ///
    /// # Errors
    /// For the first page, [the common errors](crate::Clerk#errors). Later errors are items of
    /// the [`Scan`].
    pub fn scan(&self, range: Range) -> Result<Scan, ClerkError> {
        block_on(self.0.scan(range)).map(Scan)
    }
}

impl AsyncClerk {
    /// Scans a range of keys at one point in time.
    ///
    /// # Errors
    /// As for [`Clerk::scan`].
    pub async fn scan(&self, range: Range) -> Result<AsyncScan, ClerkError> {
        let Page { page, next } = self.send(range.into()).await?;
        let RangePage { position, age_ms, records, .. } = page;
        Ok(AsyncScan {
            clerk: self.clone(),
            position,
            age_ms,
            items: records.into(),
            next: self.prefetch(next),
        })
    }

    fn prefetch(&self, next: Option<TypedRequest<Page>>) -> Option<Pending> {
        next.map(|request| self.start(request.into(), None, self.timeout))
    }
}

impl Scan {
    /// Returns the log index at which the scan shows the keys.
    pub fn position(&self) -> Index {
        self.0.position()
    }

    /// Returns how old a stale scan may be: the milliseconds since its node was up to date with the
    /// leader, when the scan began. It is `None` if the node has not been since it started.
    pub fn age_ms(&self) -> Option<u64> {
        self.0.age_ms()
    }
}

impl Iterator for Scan {
    type Item = Result<KeyRecord, ClerkError>;

    /// Returns the next key. An error is the last item.
    fn next(&mut self) -> Option<Self::Item> {
        self.0.items.pop_front().map(Ok).or_else(|| block_on(self.0.next()))
    }
}

impl AsyncScan {
    /// Returns the log index at which the scan shows the keys.
    pub fn position(&self) -> Index {
        self.position
    }

    /// Returns how old a stale scan may be. See [`Scan::age_ms`].
    pub fn age_ms(&self) -> Option<u64> {
        self.age_ms
    }

    /// Returns the next key. An error is the last item.
    pub async fn next(&mut self) -> Option<Result<KeyRecord, ClerkError>> {
        poll_fn(|context| self.poll_item(context)).await
    }

    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<KeyRecord, ClerkError>>> {
        while let Some(next) = self.next.as_mut().filter(|_| self.items.is_empty()) {
            let answer = ready!(Pin::new(next).poll(context));
            self.next = None;
            let Page { page, next } = answer?.decode()?;
            self.items = page.records.into();
            self.next = self.clerk.prefetch(next);
        }
        Poll::Ready(self.items.pop_front().map(Ok))
    }
}

#[cfg(feature = "async")]
impl futures_core::Stream for AsyncScan {
    type Item = Result<KeyRecord, ClerkError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_item(context)
    }
}
