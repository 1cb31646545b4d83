//! Reassembles the changes of a position that arrive in several replies, because watches and caches
//! show only whole positions.

use raft::Index;
use wire::{EventsPage, EventsRead, KeyEvent, Query, RangeRead};

use crate::request::Request;

/// A buffer for the key changes of a log entry that spans several pages of a watch, until all of
/// them have arrived.
#[derive(Clone, Default, Debug)]
pub(crate) struct PartialPosition {
    events: Vec<KeyEvent>,
    cursor: Option<u64>,
}

impl PartialPosition {
    /// Returns the request for the next changes. `since` is the last log position whose changes
    /// have all arrived.
    pub(crate) fn watch(&self, keys: RangeRead, since: Index, wait_ms: u32) -> Request {
        let mut read = EventsRead::watch(keys, since, wait_ms);
        read.cursor = self.cursor;
        Request::Read(Query::Events(read))
    }

    /// Returns the approximate memory of the buffered changes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.events.iter().map(KeyEvent::encoded_len).sum()
    }

    /// Adds a page of changes, and returns those of all log entries that are now complete. Those of
    /// an incomplete entry stay in the buffer.
    pub(crate) fn complete(&mut self, page: EventsPage) -> Vec<KeyEvent> {
        self.cursor = page.cursor;
        self.events.extend(page.events);
        let whole = self.events.partition_point(|event| event.position <= page.position);
        if whole == 0 {
            return Vec::new();
        }
        let later = self.events.split_off(whole);
        std::mem::replace(&mut self.events, later)
    }
}
