//! Reads log entries for archivers (`kvarchive`), which fetch them as clients.
//!
//! An archiver that keeps up is served from memory. For those that are behind, a turn reads the
//! disk once at most, and a pause follows. The pause is kept even if the node seems idle, because a
//! follower does not see the clients that wait for it. The log is never kept on disk for an
//! archiver, so a stalled one cannot fill the disk.

use data::StoreError;
use raft::Index;

use crate::limits::{
    LOG_READER_ACTIVE_US, LOG_READER_READ_LEN, LOG_READER_TIME_PARTS, PACING_SYNC_US_MAX,
};
use crate::replica::Replica;

/// What a node remembers of the archivers' requests. It does not tell the archivers apart.
#[derive(Default)]
pub(super) struct LogReaders {
    /// The lowest log index at which a reply to an archiver has ended in the current period of
    /// `LOG_READER_ACTIVE_US`, or `None` if no archiver has asked in it.
    lowest: Option<Index>,
    /// The value of `lowest` in the previous period, whose archivers may not have asked again yet.
    lowest_before: Option<Index>,
    period_end_us: u64,
    /// The time before which no further disk read is made for an archiver.
    pause_until_us: u64,
    /// Whether the disk was read for an archiver in this turn, which may happen only once.
    pub(super) has_read: bool,
}

impl LogReaders {
    /// Returns the log index after which entries should stay in memory, because an archiver will
    /// soon ask for them. Returns `None` if no archiver has asked recently.
    pub(super) fn kept_after(&mut self, now_us: u64) -> Option<Index> {
        self.advance_period(now_us);
        self.lowest.into_iter().chain(self.lowest_before).min()
    }

    fn has_read_until(&mut self, last: Index, now_us: u64) {
        self.advance_period(now_us);
        self.lowest = Some(self.lowest.map_or(last, |lowest| lowest.min(last)));
    }

    fn advance_period(&mut self, now_us: u64) {
        if self.period_end_us <= now_us {
            self.lowest_before = self.lowest.take();
            self.period_end_us = now_us + LOG_READER_ACTIVE_US;
        }
    }
}

impl Replica {
    /// Returns the encoded entries after `after` and up to `last`, as many as fit into one reply.
    /// The result is empty if they are only on disk and the next disk read is not due yet. Returns
    /// `None` if this node no longer has the first of them, or finds it damaged.
    pub(crate) fn read_log(
        &mut self,
        after: Index,
        last: Index,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        if after < last && !self.load_if_due(after.next())? {
            return Ok(None);
        }
        let in_memory = self.store.in_memory();
        let mut entries = Vec::new();
        let mut read_until = after;
        while read_until < last && in_memory.contains(read_until.next()) {
            let entry = self.store.entry(read_until.next())?;
            let page_len = entries.len() + entry.len();
            if !entries.is_empty() && self.config.bounds.page_bytes_max < page_len {
                break;
            }
            entries.extend_from_slice(entry);
            read_until = read_until.next();
        }
        self.log_readers.has_read_until(read_until, self.clock.now_us);
        Ok(Some(entries))
    }

    /// Reads entries from `first` on into memory, unless they are there already or disk reads for
    /// archivers must pause. Returns false only if entry `first` was compacted away or is damaged.
    fn load_if_due(&mut self, first: Index) -> Result<bool, StoreError> {
        if first < self.store.first_index() {
            return Ok(false);
        }
        let now_us = self.clock.now_us;
        let must_wait = self.log_readers.has_read || now_us < self.log_readers.pause_until_us;
        if must_wait || self.store.in_memory().contains(first) {
            return Ok(true);
        }
        let (is_intact, read) = self.measure_read(|replica| {
            match replica.store.read_ahead(first, LOG_READER_READ_LEN) {
                // The store has noted the damage for the repair, and other nodes have the entry.
                Err(StoreError::Corrupt { .. }) => Ok(false),
                read => read.map(|()| true),
            }
        })?;
        let pause_us = LOG_READER_TIME_PARTS * read.took_us.min(PACING_SYNC_US_MAX);
        self.log_readers.pause_until_us = now_us + pause_us;
        self.log_readers.has_read = true;
        Ok(is_intact)
    }
}
