//! The lines of a load that were read but not sent yet.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use super::record::Line;

/// The number of pending lines at which reading pauses. That many fill all batches in flight.
const LINES_MAX: usize = 8192;
/// The size of their keys and values at which reading pauses, in bytes.
const LEN_MAX: usize = 4 << 20;

/// A queue in which a line waits until the line before it with the same key is written. Lines with
/// other keys pass it.
#[derive(Default)]
pub(super) struct Pending {
    /// The lines that can be sent.
    ready: VecDeque<Line>,
    /// The later lines of each key that has a line ready or in flight.
    later: HashMap<Vec<u8>, VecDeque<Line>>,
    count: usize,
    len: usize,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.count >= LINES_MAX || self.len >= LEN_MAX
    }

    pub(super) fn push(&mut self, line: Line) {
        self.count += 1;
        self.len += line.len();
        match self.later.entry(line.pair.key.clone()) {
            Entry::Occupied(later) => later.into_mut().push_back(line),
            Entry::Vacant(later) => {
                later.insert(VecDeque::new());
                self.ready.push_back(line);
            }
        }
    }

    /// Takes the next line that can be sent, if it `is_wanted`.
    pub(super) fn pop_if(&mut self, is_wanted: impl FnOnce(&Line) -> bool) -> Option<Line> {
        let line = self.ready.pop_front_if(|line| is_wanted(line))?;
        self.count -= 1;
        self.len -= line.len();
        Some(line)
    }

    /// Returns a line that was taken, and must be sent again.
    pub(super) fn put_back(&mut self, line: Line) {
        self.count += 1;
        self.len += line.len();
        self.ready.push_front(line);
    }

    /// Lets the next line of `key` be sent, now that the one before it is written.
    pub(super) fn release(&mut self, key: &[u8]) {
        match self.later.get_mut(key).and_then(VecDeque::pop_front) {
            Some(line) => self.ready.push_back(line),
            None => drop(self.later.remove(key)),
        }
    }

    /// Returns all pending lines, in no order.
    pub(super) fn lines(&self) -> impl Iterator<Item = &Line> {
        self.ready.iter().chain(self.later.values().flatten())
    }
}
