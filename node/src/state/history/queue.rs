//! A queue of key changes in the order of the log. They are packed into blocks that clones share,
//! so a snapshot can freeze millions of them at once.

use std::collections::VecDeque;

use wire::snapshot::Dated;

use super::block::Block;
use super::change::{Change, Mark};

#[derive(Clone, Default, Debug)]
pub(super) struct Queue {
    /// The blocks, the oldest first. Each has a change that is not popped.
    blocks: VecDeque<Block>,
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

    pub(super) fn first(&self) -> Option<Change<'_>> {
        Some(self.blocks.front()?.change(self.popped))
    }

    /// Returns when the first change was made.
    pub(super) fn first_at(&self) -> Option<Dated> {
        Some(self.blocks.front()?.mark(self.popped).at)
    }

    pub(super) fn push(&mut self, change: &Change<'_>) {
        let spare_len = self.unused_len_max() / 2;
        self.bytes += change.bytes();
        if !self.blocks.back_mut().is_some_and(|last| last.try_push(change, spare_len)) {
            self.blocks.push_back(Block::new(change, spare_len));
        }
    }

    /// Removes the first change, and returns what `take` makes of it.
    pub(super) fn pop<T>(&mut self, take: impl FnOnce(&Change<'_>) -> T) -> Option<T> {
        let first = self.blocks.front()?;
        let change = first.change(self.popped);
        self.bytes -= change.bytes();
        let taken = take(&change);
        self.popped += 1;
        if self.popped == first.count() {
            self.popped = 0;
            pop_and_shrink(&mut self.blocks);
        }
        self.free_unused();
        Some(taken)
    }

    /// Frees the memory of popped changes and the spare memory, if the queue has become too short
    /// for them.
    fn free_unused(&mut self) {
        let (Some(first), Some(last)) = (self.blocks.front(), self.blocks.back()) else {
            return self.blocks.shrink_to_fit();
        };
        if first.len_of_first(self.popped) + last.spare_len() > self.unused_len_max() {
            let last = self.blocks.len() - 1;
            self.blocks[0].remove_first(std::mem::take(&mut self.popped));
            self.blocks[last].shrink_to_fit();
        }
    }

    /// Returns the memory that may lie unused. It is in proportion to the queue, because a history
    /// can have very many short queues.
    fn unused_len_max(&self) -> usize {
        usize::try_from(self.bytes / 2).unwrap_or(usize::MAX)
    }

    /// Returns the last change that satisfies `is_early`. Such changes must precede all others.
    pub(super) fn last_early(&self, is_early: impl Fn(Mark) -> bool) -> Option<Change<'_>> {
        let (block, number) = self.first_late(is_early);
        ((block, number) != (0, self.popped)).then(|| self.blocks[block].change(number - 1))
    }

    /// Iterates over the changes that follow those that satisfy `is_early`, which must come first.
    pub(super) fn skip_early(&self, is_early: impl Fn(Mark) -> bool) -> Changes<'_> {
        Changes { blocks: &self.blocks, next: self.first_late(is_early) }
    }

    /// Returns the place that follows the last change that satisfies `is_early`, in that change's
    /// block.
    fn first_late(&self, is_early: impl Fn(Mark) -> bool) -> Place {
        let Some(first) = self.blocks.front() else { return (0, 0) };
        // Only the last block that begins with an early change can have both kinds. The base of the
        // first block may be a popped change, and says nothing.
        let is_begun = |block: &Block| std::ptr::eq(block, first) || is_early(block.base);
        let index = self.blocks.partition_point(is_begun) - 1;
        let from = if index == 0 { self.popped } else { 0 };
        (index, self.blocks[index].first_late(from, &is_early))
    }
}

/// An iterator over the rest of a queue. It skips changes without decoding them.
pub(super) struct Changes<'a> {
    blocks: &'a VecDeque<Block>,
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
            let block = self.blocks.get(*index)?;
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
