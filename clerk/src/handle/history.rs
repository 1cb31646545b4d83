//! Reads of the past, whole records, and transactions.

use std::time::Duration;

use raft::Index;
use wire::{
    At, EventsPage, EventsRead, HistoryOp, KeyEvent, KeyRecord, LeaseId, LeaseKeys, LeaseOp, Op,
    RangePage, RangeRead, Txn,
};

use super::blocking::blocking_methods;
use super::{AsyncClerk, Clerk};
use crate::answer::Page;
use crate::{ClerkError, Transacted, requests};

/// How often `history` starts again because its oldest changes were dropped during the read.
const HISTORY_RESTARTS_MAX: u32 = 10;

impl Clerk {
    blocking_methods! {
        /// Reads `key` as it was at a log position (an [`Index`]) or some time ago (a `Duration`).
        /// Returns `None` if the key did not exist then.
        ///
        /// # Errors
        /// [`ClerkError::PositionGone`] if the history does not go back that far, and
        /// [`ClerkError::Rejected`] for a position in the future.
        pub fn get_at(
            &self,
            key: impl AsRef<[u8]>,
            at: impl Into<At>,
        ) -> Result<Option<KeyRecord>, ClerkError>;

        /// Reads a whole range at one log position, into memory.
        ///
        /// # Errors
        /// As for [`get_at`](Self::get_at).
        pub fn range(&self, read: RangeRead) -> Result<RangePage, ClerkError>;

        /// Reads the first page of a range, which has up to about 256 KiB. It may be empty although
        /// more keys follow: continue with [`RangeRead::after`].
        ///
        /// # Errors
        /// As for [`get_at`](Self::get_at).
        pub fn range_page(&self, read: RangeRead) -> Result<RangePage, ClerkError>;

        /// Reads or awaits a page of changes of keys, with their values and metadata. Continue with
        /// [`EventsRead::after`].
        ///
        /// # Errors
        /// [`ClerkError::PositionGone`] if some of the changes are no longer kept.
        pub fn events(&self, read: EventsRead) -> Result<EventsPage, ClerkError>;

        /// Returns all changes of `key` that the cluster's key history still has, the oldest first.
        /// They are [brief](EventsRead::brief), so an append has only the added bytes.
        /// [`events`](Self::events) can return whole records.
        ///
        /// # Errors
        /// [`ClerkError::PositionGone`] if the cluster keeps dropping the oldest changes during the
        /// read.
        pub fn history(&self, key: impl AsRef<[u8]>) -> Result<Vec<KeyEvent>, ClerkError>;

        /// Runs an if/then/else transaction. A comparison that does not hold is no error: see
        /// [`Transacted::succeeded`].
        ///
        /// # Errors
        /// The error of a chosen step that is impossible, such as [`ClerkError::NotANumber`]. Then
        /// nothing is changed.
        pub fn txn(&self, txn: &Txn<'_>) -> Result<Transacted, ClerkError>;

        /// Drops the key history before `position`. Only an admin of all keys may do that.
        ///
        /// # Errors
        /// [`ClerkError::PositionGone`] unless the position is above that of the last compaction.
        pub fn compact(&self, position: Index) -> Result<(), ClerkError>;

        /// Grants a lease with a chosen id, which the caller must renew.
        ///
        /// # Errors
        /// [`ClerkError::LeaseExists`] if the id is in use. [`ClerkError::Rejected`] if it is below
        /// 2^56, or if the TTL is not valid for [`grant_lease`](Self::grant_lease).
        pub fn grant_lease_as(&self, lease: LeaseId, ttl: Duration) -> Result<(), ClerkError>;

        /// Reads the status of a lease and, if `from` is given, a page of its keys from there on.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn lease_keys(
            &self,
            lease: LeaseId,
            from: Option<Vec<u8>>,
        ) -> Result<LeaseKeys, ClerkError>;
    }
}

impl AsyncClerk {
    /// Reads `key` as it was at a log position (an [`Index`]) or some time ago (a `Duration`).
    ///
    /// # Errors
    /// As for [`Clerk::get_at`].
    pub async fn get_at(
        &self,
        key: impl AsRef<[u8]>,
        at: impl Into<At>,
    ) -> Result<Option<KeyRecord>, ClerkError> {
        Ok(self.range(RangeRead::key(key).at(at)).await?.records.pop())
    }

    /// Reads a whole range at one log position, into memory.
    ///
    /// # Errors
    /// As for [`Clerk::range`].
    pub async fn range(&self, read: RangeRead) -> Result<RangePage, ClerkError> {
        let Page { page: mut all, mut next } = self.send(requests::range(read, false)).await?;
        while let Some(request) = next {
            let page;
            Page { page, next } = self.send(request).await?;
            all.records.extend(page.records);
            all.count += page.count;
            all.rest = page.rest;
        }
        Ok(all)
    }

    /// Reads the first page of a range, which has up to about 256 KiB.
    ///
    /// # Errors
    /// As for [`Clerk::range_page`].
    pub async fn range_page(&self, read: RangeRead) -> Result<RangePage, ClerkError> {
        Ok(self.send(requests::range(read, false)).await?.page)
    }

    /// Reads or awaits a page of changes of keys, with their values and metadata.
    ///
    /// # Errors
    /// As for [`Clerk::events`].
    pub async fn events(&self, read: EventsRead) -> Result<EventsPage, ClerkError> {
        let wait = Duration::from_millis(read.wait_ms.unwrap_or(0).into());
        let timeout = self.timeout.plus_wait(wait);
        self.start(requests::events(read).into(), None, timeout).await?.decode()
    }

    /// Returns all changes of `key` that the cluster's key history still has, the oldest first.
    ///
    /// # Errors
    /// As for [`Clerk::history`].
    pub async fn history(&self, key: impl AsRef<[u8]>) -> Result<Vec<KeyEvent>, ClerkError> {
        let RangeRead { from, to, .. } = RangeRead::key(key);
        let mut first = EventsRead::default();
        first.from = from;
        first.to = to;
        first.previous_values = true;
        first.brief = true;
        let mut read = first.clone();
        let mut events = Vec::new();
        let mut end = None;
        let mut restarts = 0..HISTORY_RESTARTS_MAX;
        loop {
            match self.events(read.clone()).await {
                // The oldest changes were dropped meanwhile.
                Err(ClerkError::PositionGone { .. }) if restarts.next().is_some() => {
                    read = first.clone();
                    events = Vec::new();
                }
                Err(error) => return Err(error),
                Ok(page) => {
                    read = read.later_page(&page);
                    events.extend(page.events);
                    // Stop at the revision of the first page, or a busy key would never finish.
                    if *end.get_or_insert(page.revision) <= page.position {
                        return Ok(events);
                    }
                }
            }
        }
    }

    /// Runs an if/then/else transaction.
    ///
    /// # Errors
    /// As for [`Clerk::txn`].
    pub async fn txn(&self, txn: &Txn<'_>) -> Result<Transacted, ClerkError> {
        self.send_write(|| requests::txn(txn)).await
    }

    /// Drops the key history before `position`.
    ///
    /// # Errors
    /// As for [`Clerk::compact`].
    pub async fn compact(&self, position: Index) -> Result<(), ClerkError> {
        let compact = HistoryOp::Compact { position: position.0, keep_changes: false };
        self.write(Op::History(compact)).await.map(drop)
    }

    /// Grants a lease with a chosen id, which the caller must renew.
    ///
    /// # Errors
    /// As for [`Clerk::grant_lease_as`].
    pub async fn grant_lease_as(&self, lease: LeaseId, ttl: Duration) -> Result<(), ClerkError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.write(Op::Lease(LeaseOp::GrantAs { lease, ttl_ms })).await.map(drop)
    }

    /// Reads the status of a lease and, if `from` is given, a page of its keys from there on.
    ///
    /// # Errors
    /// As for [`Clerk::lease_keys`].
    pub async fn lease_keys(
        &self,
        lease: LeaseId,
        from: Option<Vec<u8>>,
    ) -> Result<LeaseKeys, ClerkError> {
        self.send(requests::lease_keys(lease, from)).await
    }
}
