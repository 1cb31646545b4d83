//! Reads of the past, whole records, and transactions.

use std::time::Duration;

use raft::Index;
use wire::{
    At, EventsPage, EventsRead, HistoryOp, KeyEvent, KeyRecord, LeaseId, LeaseKeys, LeaseOp, Op,
    RangePage, RangeRead, Txn,
};

use super::blocking::block_on;
use super::{AsyncClerk, Clerk, operations};
use crate::{ClerkError, Transacted, requests};

operations! {
    /// Reads `key` as it was at a position (an [`Index`]) or some time ago (a `Duration`). `None`:
    /// it did not exist then.
    ///
    /// Fails with [`ClerkError::PositionGone`] if the history does not go back that far, and with
    /// [`ClerkError::Rejected`] for a position in the future.
    async fn get_at(&self, key: impl AsRef<[u8]>, at: impl Into<At>) -> Option<KeyRecord> {
        Ok(self.range(RangeRead::key(key).at(at)).await?.records.pop())
    }

    /// Reads a whole range at one position, into memory. It fails like [`get_at`](Self::get_at).
    async fn range(&self, read: RangeRead) -> RangePage {
        let mut all = self.range_page(read.clone()).await?;
        while let Some(next) = read.after(&all) {
            let page = self.range_page(next).await?;
            all.records.extend(page.records);
            (all.count, all.rest) = (all.count + page.count, page.rest);
        }
        Ok(all)
    }

    /// Reads the first page of a range, some 256 KiB. It may be empty although more keys follow:
    /// continue with [`RangeRead::after`].
    async fn range_page(&self, read: RangeRead) -> RangePage {
        Ok(self.call(requests::range(read, false)).await?.page)
    }

    /// Reads or awaits a page of changes with their records. Continue with [`EventsRead::after`].
    ///
    /// Fails with [`ClerkError::PositionGone`] if some of them are no longer kept.
    async fn events(&self, read: EventsRead) -> EventsPage {
        let wait = Duration::from_millis(read.wait_ms.unwrap_or(0).into());
        let timeout = self.timeout.plus_wait(wait);
        self.start(requests::events(read).into(), None, timeout).await?.decode()
    }

    /// All changes of `key` that are kept, the oldest first. They are [brief](EventsRead::brief),
    /// so an append has only the added bytes. [`events`](Self::events) can return whole records.
    async fn history(&self, key: impl AsRef<[u8]>) -> Vec<KeyEvent> {
        let RangeRead { from, to, .. } = RangeRead::key(key);
        let mut first = EventsRead::default();
        first.from = from;
        first.to = to;
        first.previous_values = true;
        first.brief = true;
        let mut read = first.clone();
        let mut events = Vec::new();
        let mut end = None;
        let mut restarts = 0..10;
        loop {
            match self.events(read.clone()).await {
                // The oldest changes were dropped meanwhile.
                Err(ClerkError::PositionGone { .. }) if restarts.next().is_some() => {
                    (read, events) = (first.clone(), Vec::new());
                }
                Err(error) => return Err(error),
                Ok(page) => {
                    read = read.after(&page);
                    events.extend(page.events);
                    if *end.get_or_insert(page.revision) <= page.position {
                        return Ok(events);
                    }
                }
            }
        }
    }

    /// Runs a transaction. A compare that does not hold is no error: see
    /// [`Transacted::succeeded`].
    ///
    /// If a chosen step is impossible, it fails with the error of that step, and changes nothing.
    async fn txn(&self, txn: &Txn<'_>) -> Transacted {
        self.call_write(|| requests::txn(txn)).await
    }

    /// Drops the history before `position`. Only an admin of all keys may do that.
    ///
    /// Fails with [`ClerkError::PositionGone`] unless it is above that of the last compaction.
    async fn compact(&self, position: Index) -> () {
        let compact = HistoryOp::Compact { position: position.0, keep_changes: false };
        self.write(Op::History(compact)).await.map(drop)
    }

    /// Like [`grant_lease`](Self::grant_lease), with a chosen id of 2^56 or more. Fails with
    /// [`ClerkError::LeaseExists`] if it is in use.
    async fn grant_lease_as(&self, lease: LeaseId, ttl: Duration) -> () {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.write(Op::Lease(LeaseOp::GrantAs { lease, ttl_ms })).await.map(drop)
    }

    /// A lease, and a page of its keys from `from` on. Without `from` there are no keys.
    async fn lease_keys(&self, lease: LeaseId, from: Option<Vec<u8>>) -> LeaseKeys {
        self.call(requests::lease_keys(lease, from)).await
    }
}
