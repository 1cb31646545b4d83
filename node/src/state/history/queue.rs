//! A queue of key changes in the order of the log. They are kept in chunks that clones share, so a
//! snapshot can freeze millions of them at once.

use std::collections::VecDeque;
use std::rc::Rc;

use super::change::Change;

/// The maximum number of changes in a chunk. Tests use few, to cross many chunk boundaries.
const CHUNK_COUNT_MAX: usize = if cfg!(test) { 4 } else { 1024 };

#[derive(Clone, Default, Debug)]
pub(super) struct Queue {
    /// The changes in chunks, the oldest first. No chunk is empty.
    chunks: VecDeque<Rc<VecDeque<Rc<Change>>>>,
    bytes: u64,
}

impl Queue {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn first(&self) -> Option<&Change> {
        Some(&self.chunks.front()?[0])
    }

    pub(super) fn push(&mut self, change: Rc<Change>) {
        self.bytes += change.bytes();
        match self.chunks.back_mut().filter(|last| last.len() < CHUNK_COUNT_MAX) {
            Some(last) => Rc::make_mut(last).push_back(change),
            None => self.chunks.push_back(Rc::new([change].into())),
        }
    }

    pub(super) fn pop(&mut self) -> Option<Rc<Change>> {
        let first = Rc::make_mut(self.chunks.front_mut()?);
        let change = pop_and_shrink(first)?;
        if first.is_empty() {
            pop_and_shrink(&mut self.chunks);
        }
        self.bytes -= change.bytes();
        Some(change)
    }

    /// Returns the last change that satisfies `is_early`. Such changes must precede all others.
    pub(super) fn last_early(&self, is_early: &dyn Fn(&Change) -> bool) -> Option<&Change> {
        let begun = self.chunks.partition_point(|chunk| is_early(&chunk[0]));
        let chunk = &self.chunks[begun.checked_sub(1)?];
        Some(&chunk[chunk.partition_point(|change| is_early(change)).saturating_sub(1)])
    }

    /// Iterates over the changes that follow those that satisfy `is_early`, which must come first.
    pub(super) fn skip_early<'a>(
        &'a self,
        is_early: &dyn Fn(&Change) -> bool,
    ) -> impl Iterator<Item = &'a Rc<Change>> + use<'a> {
        let begun = self.chunks.partition_point(|chunk| is_early(&chunk[0]));
        // Only the last chunk that begins with an early change can have both kinds.
        let mixed = begun.checked_sub(1).map(|last| &self.chunks[last]);
        let rest =
            mixed.map(|chunk| chunk.range(chunk.partition_point(|change| is_early(change))..));
        let later = self.chunks.range(begun..).flat_map(|chunk| chunk.iter());
        rest.into_iter().flatten().chain(later)
    }
}

/// Removes the first item, and shrinks the queue if most of its capacity is unused.
pub(super) fn pop_and_shrink<T>(items: &mut VecDeque<T>) -> Option<T> {
    if items.capacity() > 4 * items.len() {
        items.shrink_to(2 * items.len());
    }
    items.pop_front()
}
