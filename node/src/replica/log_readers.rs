//! Reads log entries for archivers (`kvarchive`), which fetch them as clients.
//!
//! An archiver that keeps up is served from memory. One that is behind gets no entries at first,
//! and finds them in memory when it asks again. `snapshots::compaction` decides how long they stay
//! on disk.

use data::StoreError;
use raft::Index;

use crate::limits::LOG_READER_ACTIVE_US;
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
    /// The entry that an archiver has last asked for in vain, because it is only on disk.
    pub(super) wanted: Option<Index>,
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
    /// The result is empty if they are only on disk so far, or may be. Returns `None` if this node
    /// no longer has the first of them, or has found it damaged.
    pub(crate) fn read_log(
        &mut self,
        after: Index,
        last: Index,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let in_memory = self.store.in_memory();
        let first = after.next();
        if first < self.store.first_index() && self.store.is_reindexing() {
            return Ok(Some(Vec::new()));
        }
        let must_read = first <= last && !in_memory.contains(first);
        if first <= last && first < self.store.first_index()
            || must_read && self.store.is_unreadable_from(first)
        {
            return Ok(None);
        }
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
        if read_until < last && !in_memory.contains(read_until.next()) {
            self.log_readers.wanted = Some(read_until.next());
        }
        self.log_readers.has_read_until(read_until, self.clock.now_us);
        Ok(Some(entries))
    }

    /// Returns the entry from which the disk should be read for an archiver, if any.
    pub(super) fn entry_for_archiver(&self) -> Option<Index> {
        let store = &self.store;
        self.log_readers.wanted.filter(|first| {
            (store.first_index()..=store.last_index()).contains(first)
                && !store.in_memory().contains(*first)
        })
    }
}
