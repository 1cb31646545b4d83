//! The older changes, in a tree of the prefixes of their keys. The tree decides which changes are
//! dropped first, and remembers which keys have lost some.
//!
//! **To free memory, follow the largest branch from the root to a leaf, and drop its oldest
//! changes.** So the prefixes at each fork share its space equally, and one that needs less than
//! its share loses nothing, however many keys the others have.
//!
//! Branches count towards the size, so the same rule bounds the tree: once even the largest branch
//! of a fork has no change left, the fork becomes a leaf, and its keys share what they have lost.

use std::rc::Rc;

use itertools::Itertools as _;
use raft::Index;
use wire::snapshot::Dated;

use super::change::Change;
use super::queue::Queue;
use crate::state::map::key::{Key, KeyRange};
use crate::state::map::sorted_keys::common_len;

/// The approximate memory of a node of the history's prefix tree, in bytes, apart from its prefix
/// and its changes.
pub(super) const BRANCH_BYTES: u64 = 384;

/// The maximum length of a branch's prefix, which bounds the depth of the tree. Keys that agree in
/// so many bytes share a leaf.
const PREFIX_LEN_MAX: usize = 256;

/// The maximum size of the changes that are dropped from a leaf at once. Dropping in batches saves
/// walks through the tree.
pub(super) const BATCH_BYTES_MAX: u64 = 16 << 10;

/// The extra bytes of changes that must be dropped from the history's prefix tree for each node
/// that is examined on the way down to them. So even keys that fork at every byte cost a bounded
/// time per byte.
const BYTES_PER_PASSED: u64 = 8;

/// A node of the prefix tree, which stands for the keys with one prefix. A fork has children, and
/// only a leaf has changes. Snapshots share branches with the live tree until it changes them.
#[derive(Clone, Debug)]
pub(super) struct Branch {
    pub(super) prefix: Key,
    /// Whether the branch stands only for the one key that equals its prefix.
    pub(super) is_key: bool,
    /// The log position and time up to which changes of this branch's keys may have been dropped
    /// from the history.
    pub(super) lost: Option<Dated>,
    pub(super) changes: Queue,
    /// The child branches, sorted by the byte that follows this branch's prefix in their keys.
    pub(super) children: Vec<(Option<u8>, Rc<Branch>)>,
    pub(super) total: Total,
}

/// The size, the oldest change and the newest dropped change of a subtree of the history's prefix
/// tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Total {
    pub(super) bytes: u64,
    pub(super) last_lost: Option<Dated>,
    /// The log position of the oldest kept or dropped change in the subtree, or `u64::MAX` if there
    /// is none.
    pub(super) first: Index,
}

impl Branch {
    pub(super) fn new(prefix: &[u8], is_key: bool, lost: Option<Dated>) -> Branch {
        let changes = Queue::default();
        let total = Total::of(prefix, lost, &changes);
        Branch { prefix: prefix.into(), is_key, lost, changes, children: Vec::new(), total }
    }

    /// Creates an empty leaf for all keys that begin with `prefix`.
    pub(super) fn of_prefix(prefix: &[u8], lost: Option<Dated>) -> Branch {
        let is_key = false;
        Branch::new(prefix, is_key, lost)
    }

    // Adding changes.

    /// Adds a change. A leaf may have several keys while it is not larger than `leaf_bytes`, which
    /// keeps the tree small enough for the processor's caches.
    pub(super) fn add(&mut self, change: &Change<'_>, leaf_bytes: u64) {
        let common = &change.key[..common_len(&self.prefix, change.key)];
        if common.len() < self.prefix.len() || self.is_key && common.len() < change.key.len() {
            self.widen(common, leaf_bytes);
        }
        self.total.first = self.total.first.min(change.at.position);
        if self.is_leaf() {
            self.total.bytes += change.bytes();
            self.changes.push(change);
            self.split_if_large(leaf_bytes);
        } else {
            self.add_to_child(change, leaf_bytes);
        }
    }

    /// Gives this branch a shorter prefix, so that it covers more keys. If it is large or has
    /// dropped changes, it becomes a child of the wider branch, so that the other keys do not count
    /// as having an incomplete history.
    fn widen(&mut self, prefix: &[u8], leaf_bytes: u64) {
        let narrow = std::mem::replace(self, Branch::of_prefix(prefix, None));
        if narrow.is_leaf() && narrow.lost.is_none() && narrow.changes.bytes() <= leaf_bytes {
            self.changes = narrow.changes;
        } else {
            self.children.push((self.byte_of(&narrow.prefix), Rc::new(narrow)));
        }
        self.update_total();
    }

    fn add_to_child(&mut self, change: &Change<'_>, leaf_bytes: u64) {
        let key = change.key;
        let byte = self.byte_of(key);
        let place = self.children.partition_point(|(other, _)| *other < byte);
        match self.children.get(place).filter(|(other, _)| *other == byte) {
            Some((_, child)) => self.total.bytes -= child.total.bytes,
            None => {
                let prefix = &key[..key.len().min(PREFIX_LEN_MAX)];
                let leaf = Branch::new(prefix, key.len() < PREFIX_LEN_MAX, None);
                self.children.insert(place, (byte, Rc::new(leaf)));
            }
        }
        let (_, child) = &mut self.children[place];
        let child = Rc::make_mut(child);
        child.add(change, leaf_bytes);
        self.total.bytes += child.total.bytes;
    }

    fn split_if_large(&mut self, leaf_bytes: u64) {
        if leaf_bytes < self.changes.bytes() && !self.is_key && self.prefix.len() < PREFIX_LEN_MAX {
            // Popping frees each block at once, which matters if the children split as well.
            let mut changes = std::mem::take(&mut self.changes);
            while changes.pop(|change| self.add_to_child(change, leaf_bytes)).is_some() {}
            self.update_total();
        }
    }

    /// Adds a branch from a snapshot, after descending `depth` times into the last child. Returns
    /// whether the branch is valid in that place.
    pub(super) fn restore(&mut self, branch: Branch, depth: u16) -> bool {
        let byte = self.byte_of(&branch.prefix);
        self.total.add(branch.total);
        if let Some(depth) = depth.checked_sub(1) {
            let last = self.children.last_mut();
            last.is_some_and(|(_, last)| Rc::make_mut(last).restore(branch, depth))
        } else {
            let fits = branch.prefix.starts_with(&self.prefix)
                && branch.prefix.len() <= PREFIX_LEN_MAX
                && (byte.is_some() || branch.is_key)
                && !self.is_key
                && self.children.last().is_none_or(|(last, _)| *last < byte);
            self.children.push((byte, Rc::new(branch)));
            fits
        }
    }

    // Dropping changes.

    /// Frees at least `bytes` by dropping the oldest changes of the largest branches, or by merging
    /// empty branches. Passes each dropped change to `dropped`.
    pub(super) fn drop_busiest(
        &mut self,
        bytes: u64,
        leaf_bytes: u64,
        dropped: &mut dyn FnMut(&Change<'_>),
    ) {
        self.split_if_large(leaf_bytes); // the limit may have fallen
        let left = self.total.bytes.saturating_sub(bytes.max(1));
        while left < self.total.bytes && !self.is_empty() {
            let bytes = self.total.bytes - left + BYTES_PER_PASSED * self.children.len() as u64;
            match self.children.iter_mut().max_by_key(|(_, child)| child.total.bytes) {
                Some((_, largest)) if largest.is_empty() => self.merge_children(),
                Some((_, largest)) => {
                    Rc::make_mut(largest).drop_busiest(bytes, leaf_bytes, dropped)
                }
                None => {
                    let last =
                        self.drop_batch(leaf_bytes.min(BATCH_BYTES_MAX), Index(u64::MAX), dropped);
                    self.lost = self.lost.max(last);
                }
            }
            self.update_total();
        }
    }

    /// Turns this fork into a leaf with the changes of all its descendants.
    fn merge_children(&mut self) {
        let all = self.within(KeyRange::ALL).map(|branch| branch.changes.skip_early(|_| false));
        let mut changes = Queue::default();
        for change in all.kmerge_by(|one, other| one.offset < other.offset) {
            changes.push(&change);
        }
        *self = Branch::of_prefix(&self.prefix, self.total.last_lost);
        self.changes = changes;
    }

    /// Drops about `bytes` of the changes up to the log position `last`, to which the history was
    /// compacted. Also clears the notes of dropped changes (`lost`) up to that position.
    pub(super) fn drop_up_to(
        &mut self,
        bytes: u64,
        last: Index,
        dropped: &mut dyn FnMut(&Change<'_>),
    ) {
        self.lost.take_if(|lost| lost.position <= last);
        self.drop_batch(bytes, last, dropped);
        let mut bytes = bytes + BYTES_PER_PASSED * self.children.len() as u64;
        self.children.retain_mut(|(_, child)| {
            if bytes > 0 && child.total.first <= last {
                let before = child.total.bytes;
                Rc::make_mut(child).drop_up_to(bytes, last, dropped);
                bytes = bytes.saturating_sub(BRANCH_BYTES + before - child.total.bytes);
            }
            !child.is_empty() || child.lost.is_some()
        });
        self.update_total();
    }

    /// Drops about `bytes` of this leaf's oldest changes, up to the log position `last`. Returns
    /// when the last of them was made.
    fn drop_batch(
        &mut self,
        bytes: u64,
        last: Index,
        dropped: &mut dyn FnMut(&Change<'_>),
    ) -> Option<Dated> {
        let left = self.changes.bytes().saturating_sub(bytes.max(1));
        let mut at = None;
        while left < self.changes.bytes() && self.changes.first_at()?.position <= last {
            self.changes.pop(|change| {
                at = Some(change.at);
                dropped(change);
            });
        }
        at
    }

    /// Recomputes `total` from this branch and the totals of its children.
    fn update_total(&mut self) {
        self.total = Total::of(&self.prefix, self.lost, &self.changes);
        for (_, child) in &self.children {
            self.total.add(child.total);
        }
    }

    // Reading.

    /// Returns the leaf that has the changes of `key`, if the tree has any.
    pub(super) fn leaf_of(&self, key: &[u8]) -> &Branch {
        let mut branch = self;
        while let Ok(place) =
            branch.children.binary_search_by_key(&branch.byte_of(key), |(byte, _)| *byte)
        {
            branch = &branch.children[place].1;
        }
        branch
    }

    /// Returns the position and time of the newest dropped change that may have been in `range`.
    pub(super) fn last_lost(&self, range: KeyRange<'_>) -> Option<Dated> {
        if range.from <= &*self.prefix && range.to.is_none_or(|to| self.is_before(to)) {
            return self.total.last_lost;
        }
        self.children_within(range).map(|child| child.last_lost(range)).fold(self.lost, Ord::max)
    }

    /// Returns this branch and all its descendants that may hold keys of `range`.
    pub(super) fn within<'a>(&'a self, range: KeyRange<'a>) -> impl Iterator<Item = &'a Branch> {
        let mut next = vec![self];
        std::iter::from_fn(move || {
            let branch = next.pop()?;
            next.extend(branch.children_within(range));
            Some(branch)
        })
    }

    fn children_within<'a>(&'a self, range: KeyRange<'a>) -> impl Iterator<Item = &'a Branch> {
        let first = self.children.partition_point(|(_, child)| child.is_before(range.from));
        let later = self.children[first..].iter().map(|(_, child)| &**child);
        later.take_while(move |child| range.to.is_none_or(|to| *child.prefix < *to))
    }

    /// Returns whether all keys of this branch sort before `key`.
    fn is_before(&self, key: &[u8]) -> bool {
        *self.prefix < *key && (self.is_key || !key.starts_with(&self.prefix))
    }

    fn byte_of(&self, key: &[u8]) -> Option<u8> {
        key.get(self.prefix.len()).copied()
    }

    fn is_leaf(&self) -> bool {
        self.children.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.is_leaf() && self.changes.bytes() == 0
    }
}

impl Total {
    fn add(&mut self, other: Total) {
        self.bytes += other.bytes;
        self.last_lost = self.last_lost.max(other.last_lost);
        self.first = self.first.min(other.first);
    }

    /// Returns the summary of a branch without children.
    fn of(prefix: &[u8], lost: Option<Dated>, changes: &Queue) -> Total {
        let first = changes.first_at().into_iter().chain(lost).min();
        Total {
            bytes: BRANCH_BYTES + prefix.len() as u64 + changes.bytes(),
            last_lost: lost,
            first: first.map_or(Index(u64::MAX), |first| first.position),
        }
    }
}
