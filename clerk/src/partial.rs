//! A reply to a watch may end within a position. Watches and caches show only whole positions.

use raft::Index;
use wire::{EventsPage, EventsRead, KeyEvent, Query, RangeRead};

use crate::request::Request;

/// The first changes of a position, while the others have not arrived.
#[derive(Clone, Default, Debug)]
pub(crate) struct PartialPosition {
    events: Vec<KeyEvent>,
    cursor: Option<u64>,
}

impl PartialPosition {
    /// The request for the next changes. `since` is the last whole position.
    pub(crate) fn watch(&self, keys: RangeRead, since: Index, wait_ms: u32) -> Request {
        let mut read = EventsRead::watch(keys, since, wait_ms);
        read.cursor = self.cursor;
        Request::Read(Query::Events(read))
    }

    /// About its memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.events.iter().map(KeyEvent::encoded_len).sum()
    }

    /// Returns all changes up to the position of the page, and keeps the later ones.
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
