//! A save that waits for the next segment.

use raft::{Index, Save};

use crate::log::cache::Cache;

/// A save of log entries that is postponed until the next segment file is ready. To the caller it
/// looks like a slow sync.
#[derive(Debug)]
pub(super) struct DeferredSave {
    pub(super) save: Save,
    pub(super) entries_len: u64,
    pub(super) found_disk_full: bool,
    /// A copy of the save's entries, once others have been staged in their place.
    pub(super) replaced: Option<Cache>,
    /// The first staged entry that is not part of this save, and so remains unsaved after it.
    pub(super) restaged: Option<Index>,
}

impl DeferredSave {
    /// Notes that an entry is about to be staged at `index` of `cache`, and copies the entries of
    /// this save if it replaces any.
    pub(super) fn make_way(&mut self, index: Index, cache: &Cache) {
        self.restaged = Some(self.restaged.map_or(index, |first| first.min(index)));
        let entries = &self.save.entries;
        if self.replaced.is_none() && entries.last().is_some_and(|last| index <= last.index) {
            let copy = self.replaced.insert(Cache::default());
            for entry in entries {
                copy.put(entry.index, cache.get(entry.index).as_slice());
            }
        }
    }

    /// Returns the cache that has the entries of the next batch: that of `staged` ones, unless the
    /// `waiting` save has its own.
    pub(super) fn source<'a>(waiting: Option<&'a DeferredSave>, staged: &'a Cache) -> &'a Cache {
        waiting.and_then(|waiting| waiting.replaced.as_ref()).unwrap_or(staged)
    }
}
