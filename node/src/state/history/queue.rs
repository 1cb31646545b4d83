//! A queue of key changes in the order of the log. They are packed into blocks that clones share,
//! so a snapshot can freeze millions of them at once.

use std::collections::VecDeque;
use std::rc::Rc;

use wire::snapshot::Dated;

use super::block::Block;
use super::change::{Change, Mark};

#[derive(Clone, Default, Debug)]
pub(super) struct Queue {
    /// The full blocks, the oldest first. Each has a copy of its base here, so that a search need
    /// not visit it.
    full: VecDeque<(Mark, Rc<Block>)>,
    /// The last block, which is empty only if the queue is. Following pointers to it would cost
    /// each push two misses of the processor's cache.
    last: Block,
    /// The number of changes that are popped, but still in the first block.
    popped: usize,
    bytes: u64,
}

/// A place in a queue: the index of a block, and the number of a change in it, or its count.
type Place = (usize, usize);

impl Queue {
    /// Returns the size that the changes count towards the history's budget.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn block(&self, index: usize) -> Option<&Block> {
        match self.full.get(index) {
            Some((_, block)) => Some(block),
            None => (index == self.full.len() && self.last.count() > 0).then_some(&self.last),
        }
    }

    pub(super) fn first(&self) -> Option<Change<'_>> {
        Some(self.block(0)?.change(self.popped))
    }

    /// Returns when the first change was made.
    pub(super) fn first_at(&self) -> Option<Dated> {
        Some(self.block(0)?.mark(self.popped).at)
    }

    pub(super) fn push(&mut self, change: &Change<'_>) {
        if !self.last.try_push(change) {
            let next = Block::new(change, self.unused_len_max() / 3);
            let full = std::mem::replace(&mut self.last, next);
            self.full.extend((full.count() > 0).then(|| (full.base, Rc::new(full))));
        }
        self.bytes += change.bytes();
    }

    /// Removes the first change, and returns what `take` makes of it.
    pub(super) fn pop<T>(&mut self, take: impl FnOnce(&Change<'_>) -> T) -> Option<T> {
        let first = self.block(0)?;
        let change = first.change(self.popped);
        let count = first.count();
        let taken = take(&change);
        self.bytes -= change.bytes();
        self.popped += 1;
        if self.popped == count {
            self.popped = 0;
            if pop_and_shrink(&mut self.full).is_none() {
                self.last = Block::default();
            }
        }
        self.free_unused();
        Some(taken)
    }

    /// Frees the memory of popped changes and the spare memory, if the queue has become too short
    /// for them.
    fn free_unused(&mut self) {
        let Some(first) = self.block(0) else { return };
        if first.len_of_first(self.popped) + self.last.spare_len() > self.unused_len_max() {
            let first = self.full.front_mut().map(|(_, first)| Rc::make_mut(first));
            first.unwrap_or(&mut self.last).remove_first(std::mem::take(&mut self.popped));
            self.last.shrink_to_fit();
        }
    }

    /// Returns the memory that may lie unused. It is in proportion to the queue, because a history
    /// can have very many short queues.
    fn unused_len_max(&self) -> usize {
        usize::try_from(self.bytes / 2).unwrap_or(usize::MAX)
    }

    /// Returns the last change that satisfies `is_early`. Such changes must precede all others.
    pub(super) fn last_early(&self, is_early: impl Fn(Mark) -> bool) -> Option<Change<'_>> {
        let (index, number) = self.first_late(is_early);
        let block = self.block(index).filter(|_| (index, number) != (0, self.popped))?;
        Some(block.change(number - 1))
    }

    /// Iterates over the changes that follow those that satisfy `is_early`, which must come first.
    pub(super) fn skip_early(&self, is_early: impl Fn(Mark) -> bool) -> Changes<'_> {
        Changes { queue: self, next: self.first_late(is_early) }
    }

    /// Returns the place that follows the last change that satisfies `is_early`, in that change's
    /// block.
    fn first_late(&self, is_early: impl Fn(Mark) -> bool) -> Place {
        // Only the last block that begins with an early change can have both kinds. The base of the
        // first block may be a popped change, and says nothing.
        let index = match self.full.front() {
            Some(first) if !is_early(self.last.base) => {
                self.full.partition_point(|full| std::ptr::eq(full, first) || is_early(full.0)) - 1
            }
            _ => self.full.len(),
        };
        let from = if index == 0 { self.popped } else { 0 };
        (index, self.block(index).map_or(0, |block| block.first_late(from, &is_early)))
    }
}

/// An iterator over the rest of a queue. It skips changes without decoding them.
pub(super) struct Changes<'a> {
    queue: &'a Queue,
    next: Place,
}

impl<'a> Iterator for Changes<'a> {
    type Item = Change<'a>;

    fn next(&mut self) -> Option<Change<'a>> {
        self.nth(0)
    }

    fn nth(&mut self, skipped: usize) -> Option<Change<'a>> {
        let (index, number) = &mut self.next;
        *number += skipped;
        loop {
            let block = self.queue.block(*index)?;
            if *number < block.count() {
                *number += 1;
                return Some(block.change(*number - 1));
            }
            *number -= block.count();
            *index += 1;
        }
    }
}

/// Removes the first item, and shrinks the queue if most of its capacity is unused.
pub(super) fn pop_and_shrink<T>(items: &mut VecDeque<T>) -> Option<T> {
    if items.capacity() > 4 * items.len() {
        items.shrink_to(2 * items.len());
    }
    items.pop_front()
}
