//! The latest changes of keys. They serve watches, reads of the past, and the reads of
//! transactions.
//!
//! **It is an undo log.** A change keeps only the record that it has replaced. The record after it
//! is in the next change of its key, or else in the map. An append keeps no value at all: the old
//! one is the beginning of the next.
//!
//! **It is replicated** from level 5 on: in snapshots and in the digest, and cut at the same change
//! on every node. Below that level, and with a budget of 0, each node has its own in memory, since
//! watches need one.
//!
//! **Users share one budget.** The keys are divided into parts by the prefixes that users may
//! write, and the largest part gives way. So a user who changes many keys pushes out only the
//! changes under its own prefix.

pub(crate) mod change; // one change, and the order of changes
pub(crate) mod image; // the history in a snapshot
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::rc::Rc;

use change::{Change, Moment, Stamp};
use itertools::Itertools as _;
use raft::Index;
use wire::image::HistoryImage;
use wire::{ChangeKind, Grant, Role, prefix_end, prefixes_of};

use crate::limits::{FORMER_HISTORY_PARTS_MAX, HISTORY_BYTES_DEFAULT};
use crate::state::hash::mix;
use crate::state::map::key::{Key, KeyRange};
use crate::state::map::slot::Slot;
use crate::state::map::sorted_keys::common_len;

#[derive(Debug)]
pub(crate) struct History {
    head: HistoryImage,
    /// Whether the head is replicated: from level 5 on.
    has_head: bool,
    pub(super) default_budget: u64,
    /// By prefix. The empty prefix is always there.
    parts: BTreeMap<Box<[u8]>, Part>,
    /// The changes that have replaced a record. With an index for each kind, a search for one kind
    /// skips no others.
    puts: ByKey,
    appends: ByKey,
    deletes: ByKey,
    bytes: u64,
    changes_digest: u64,
}

type ByKey = BTreeMap<(Key, Stamp), Rc<Change>>;

#[derive(Clone, Default, Debug)]
struct Part {
    /// For the keys that have no longer prefix: all their changes after this are kept.
    oldest: Moment,
    /// A part outlives its grant, but gets no more changes.
    is_granted: bool,
    /// In the order of the log.
    changes: VecDeque<Rc<Change>>,
    bytes: u64,
}

/// Some changes are missing; those after this position are kept.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Gone(pub(crate) Index);

impl Default for History {
    fn default() -> History {
        History::new(Moment::default(), HISTORY_BYTES_DEFAULT as u64)
    }
}

impl History {
    /// An empty one of this node alone.
    pub(crate) fn new(oldest: Moment, default_budget: u64) -> History {
        let all = Part { oldest, is_granted: true, ..Part::default() };
        History {
            head: HistoryImage::default(),
            has_head: false,
            default_budget,
            parts: BTreeMap::from([(Box::default(), all)]),
            puts: ByKey::new(),
            appends: ByKey::new(),
            deletes: ByKey::new(),
            bytes: 0,
            changes_digest: 0,
        }
    }

    /// An empty one of level 5, with the same budget and grants.
    pub(crate) fn restarted(&self, oldest: Moment) -> History {
        // Clients may watch from the revision on, including its own changes.
        let head = HistoryImage {
            revision: oldest.position.next(),
            ..if self.has_head { self.head } else { HistoryImage::default() }
        };
        let granted = self.parts.iter().filter(|(_, part)| part.is_granted);
        let parts = granted
            .map(|(prefix, _)| {
                (prefix.clone(), Part { oldest, is_granted: true, ..Part::default() })
            })
            .collect();
        History { head, has_head: true, parts, ..History::new(oldest, self.default_budget) }
    }

    /// Whether the cluster has level 5.
    pub(crate) fn has_level(&self) -> bool {
        self.has_head
    }

    /// Whether all nodes keep the same changes.
    pub(crate) fn is_replicated(&self) -> bool {
        self.has_head && self.head.budget != Some(0)
    }

    /// The position of the last change.
    pub(crate) fn revision(&self) -> Index {
        self.head.revision
    }

    /// About its memory, and more than its length in a snapshot.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn budget(&self) -> u64 {
        match self.head.budget {
            Some(0) => self.default_budget / 2,
            set => set.unwrap_or(self.default_budget),
        }
    }

    /// The latest changes up to this size are always kept, for all users.
    pub(crate) fn spared_bytes(&self) -> u64 {
        wire::HistoryStatus::spared_bytes(self.budget())
    }

    /// Covers what is replicated.
    pub(crate) fn digest(&self) -> u64 {
        let HistoryImage { budget, revision, compacted, added_bytes } = self.head;
        let head = [budget.unwrap_or(0), revision.0, compacted.0, added_bytes]
            .into_iter()
            .filter(|_| self.has_head);
        let changes =
            self.parts.values().map(|part| part.oldest.position.0).chain([self.changes_digest]);
        head.chain(changes.filter(|_| self.is_replicated()))
            .fold(0, |digest, number| mix(digest ^ number))
    }

    // Adding changes.

    /// Records a change, and drops old ones that no longer fit.
    pub(crate) fn push(
        &mut self,
        at: Moment,
        kind: ChangeKind,
        key: &[u8],
        old: Option<Slot<&[u8]>>,
    ) {
        self.head.revision = at.position;
        let change = Rc::new(Change::new(self.head.added_bytes, at, kind, key, old));
        self.head.added_bytes = change.offset;
        if at.position <= self.part_mut(key, false).oldest.position {
            return; // others of this position are missing already
        }

        self.index(&change);
        self.part_mut(key, true).push(change);
        self.trim(self.budget(), usize::MAX);
    }

    fn index(&mut self, change: &Rc<Change>) {
        self.bytes += change.bytes();
        self.changes_digest = self.changes_digest.wrapping_add(change.digest());
        if change.old.is_some() {
            self.index_of(change.kind)
                .insert((change.key.clone(), change.stamp()), Rc::clone(change));
        }
    }

    fn index_of(&mut self, kind: ChangeKind) -> &mut ByKey {
        match kind {
            ChangeKind::Put => &mut self.puts,
            ChangeKind::Append => &mut self.appends,
            ChangeKind::Delete | ChangeKind::Expire => &mut self.deletes,
        }
    }

    // Dropping changes.

    /// Call `trim` afterwards.
    pub(crate) fn set_budget(&mut self, bytes: u64) {
        self.head.budget = Some(bytes);
    }

    /// Drops changes until at most `bytes_max` are left. Returns false if it has stopped after
    /// about `count_max` of them.
    pub(crate) fn trim(&mut self, bytes_max: u64, mut count_max: usize) -> bool {
        while self.bytes > bytes_max && count_max > 0 {
            let spared = self.head.added_bytes.saturating_sub(self.spared_bytes());
            let rank = |part: &&mut Part| {
                (part.changes.front().is_some_and(|first| first.offset <= spared), part.bytes)
            };
            let largest = self.parts.values_mut().max_by_key(rank).expect("there are parts");
            // Several at once, since the choice takes a step for each part.
            let end = largest.changes[0].offset + (bytes_max / 256).min(16 << 10);
            let dropped = largest.take(usize::MAX, |change| change.offset <= end);
            count_max = count_max.saturating_sub(dropped.len());
            dropped.iter().for_each(|change| self.forget(change));
        }
        self.bytes <= bytes_max
    }

    /// Refuses reads before `position`, and gives up the changes up to `last`. Call `drop_up_to`
    /// afterwards.
    pub(crate) fn compact(&mut self, position: Index, last: Index) -> Result<(), Gone> {
        if position <= self.head.compacted {
            return Err(Gone(self.head.compacted));
        }
        self.head.compacted = position;
        let before = self.last_where(KeyRange::ALL, |at| at.position <= last);
        self.give_up(b"", Moment { position: last, ..before });
        Ok(())
    }

    /// Drops up to `count_max` changes at or before `last`. Returns whether none are left.
    pub(crate) fn drop_up_to(&mut self, last: Index, count_max: usize) -> bool {
        let mut dropped = Vec::new();
        for part in self.parts.values_mut() {
            dropped
                .extend(part.take(count_max - dropped.len(), |change| change.at.position <= last));
        }
        dropped.iter().for_each(|change| self.forget(change));
        dropped.len() < count_max
    }

    /// The keys with this prefix have no history up to `at`.
    pub(crate) fn give_up(&mut self, prefix: &[u8], at: Moment) {
        self.add_part(prefix);
        let later = self.parts.range_mut::<[u8], _>((Included(prefix), Unbounded));
        later
            .take_while(|(longer, _)| longer.starts_with(prefix))
            .for_each(|(_, part)| part.lose(at));
        self.merge_former_parts();
    }

    /// The change was taken from its part.
    fn forget(&mut self, change: &Change) {
        self.bytes -= change.bytes();
        self.changes_digest = self.changes_digest.wrapping_sub(change.digest());
        if change.old.is_some() {
            self.index_of(change.kind).remove(&(change.key.clone(), change.stamp()));
        }
        self.part_mut(&change.key, false).lose(change.at);
    }

    // Parts.

    /// These are the roles of all users from now on.
    pub(crate) fn divide<'a>(&mut self, grants: impl Iterator<Item = &'a Grant>) {
        self.parts.values_mut().skip(1).for_each(|part| part.is_granted = false);
        for grant in grants.filter(|grant| Role::Write <= grant.role) {
            self.add_part(&grant.prefix).is_granted = true;
        }
        self.merge_former_parts();
    }

    fn add_part(&mut self, prefix: &[u8]) -> &mut Part {
        let oldest = self.part_mut(prefix, false).oldest;
        self.parts.entry(prefix.into()).or_insert(Part { oldest, ..Part::default() })
    }

    /// Limits the number of parts without a grant. A wider part gets their changes, and lacks what
    /// they lacked. So those that lack least go first.
    fn merge_former_parts(&mut self) {
        let former = self.parts.iter().filter(|(_, part)| !part.is_granted);
        let ranked =
            former.map(|(prefix, part)| (part.oldest, part.bytes, prefix.clone())).sorted().rev();
        for (.., prefix) in ranked.skip(FORMER_HISTORY_PARTS_MAX) {
            let part = self.parts.remove(&prefix).expect("it was just listed");
            self.part_mut(&prefix, false).lose(part.oldest);
            let Some(first) = part.changes.front() else { continue };
            let wider = self.part_mut(&prefix, true);
            let later = wider
                .changes
                .split_off(wider.changes.partition_point(|change| change.offset < first.offset));
            wider.changes.extend(
                later.into_iter().merge_by(part.changes, |one, other| one.offset < other.offset),
            );
            wider.bytes += part.bytes;
        }
    }

    /// The keys from `first` to `last` are about to be deleted, and would not fit. Their common
    /// prefix gives up its past, unless that is wider than a grant for them.
    pub(crate) fn skip(&mut self, first: &[u8], last: &[u8], at: Moment) {
        let common = &first[..common_len(first, last)];
        let is_narrower =
            |(prefix, part): (&[u8], &Part)| part.is_granted && common.len() < prefix.len();
        if !self.parts_of(first).chain(self.parts_of(last)).any(is_narrower) {
            self.give_up(common, at);
        }
    }

    /// The parts whose prefix the key has, the longest first.
    fn parts_of<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Part)> {
        prefixes_of(key, |key| {
            let before = self.parts.range::<[u8], _>((Unbounded, Included(key))).next_back();
            before.map(|(prefix, part)| (&**prefix, part))
        })
    }

    fn part_mut(&mut self, key: &[u8], must_be_granted: bool) -> &mut Part {
        if self.parts.len() == 1 {
            return self.parts.values_mut().next().expect("there is one");
        }
        let found = self.parts_of(key).find(|(_, part)| part.is_granted || !must_be_granted);
        let len = found.map_or(0, |(prefix, _)| prefix.len());
        self.parts.get_mut(&key[..len]).expect("it was just found")
    }

    /// The parts that may have changes of these keys: first those that begin within the range, then
    /// ever wider ones.
    fn parts_for<'a>(&'a self, range: KeyRange<'a>) -> impl Iterator<Item = (&'a [u8], &'a Part)> {
        let later = self
            .parts
            .range::<[u8], _>((Excluded(range.from), Unbounded))
            .map(|(prefix, part)| (&**prefix, part));
        later.take_while(move |(prefix, _)| range.contains(prefix)).chain(self.parts_of(range.from))
    }

    // Reading.

    /// All changes of these keys after this are kept. The other methods must not be asked about an
    /// earlier time.
    pub(crate) fn oldest(&self, range: KeyRange<'_>) -> Moment {
        let covers = |prefix: &[u8]| {
            prefix <= range.from
                && prefix_end(prefix).is_none_or(|end| range.to.is_some_and(|to| *to <= *end))
        };
        let parts = self.parts_for(range).take_while_inclusive(|(prefix, _)| !covers(prefix));
        parts.map(|(_, part)| part.oldest).max().unwrap_or_default()
    }

    /// The oldest position at which a client may read these keys.
    pub(crate) fn oldest_readable(&self, range: KeyRange<'_>) -> Index {
        self.oldest(range).position.max(self.head.compacted)
    }

    /// A position at which these keys were as at this cluster time. `None` is before the cluster
    /// existed.
    pub(crate) fn position_at(
        &self,
        range: KeyRange<'_>,
        time_ms: Option<u64>,
    ) -> Result<Index, Gone> {
        let oldest = self.oldest(range);
        let time_ms = time_ms
            .filter(|time_ms| oldest.time_ms <= *time_ms)
            .ok_or(Gone(self.oldest_readable(range)))?;
        Ok(self.last_where(range, |at| at.time_ms <= time_ms).position.max(oldest.position))
    }

    fn last_where(&self, range: KeyRange<'_>, is_early: impl Fn(Moment) -> bool) -> Moment {
        let last = |(_, part): (_, &Part)| {
            let count = part.changes.partition_point(|change| is_early(change.at));
            Some(part.changes[count.checked_sub(1)?].at)
        };
        self.parts_for(range).filter_map(last).max().unwrap_or_default()
    }

    /// The changes after `since` and after the offset `cursor`, in the order of the log. Some may
    /// be outside the range.
    pub(crate) fn after<'a>(
        &'a self,
        range: KeyRange<'a>,
        since: Index,
        cursor: u64,
    ) -> impl Iterator<Item = &'a Change> {
        let is_known =
            move |change: &Rc<Change>| change.at.position <= since || change.offset <= cursor;
        let changed = self
            .parts_for(range)
            .filter(move |(_, part)| !part.changes.back().is_none_or(is_known));
        let parts = changed.map(move |(_, part)| {
            part.changes.range(part.changes.partition_point(is_known)..).map(Rc::as_ref)
        });
        parts.kmerge_by(|one, other| one.offset < other.offset)
    }

    /// The deletes of these keys, by key and then by time.
    pub(crate) fn deletes(
        &self,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = &Change> + use<'_> {
        let first = |key: &[u8]| (Key::from(key), Stamp::before(Index(0)));
        let end = range.to.map_or(Unbounded, |to| Excluded(first(to.max(range.from))));
        self.deletes.range((Included(first(range.from)), end)).map(|(_, change)| &**change)
    }

    /// Whether every node knows that the key was deleted after `position`.
    pub(crate) fn was_deleted_since(&self, key: &[u8], position: Index) -> bool {
        let next = self
            .deletes
            .range((Excluded((Key::from(key), Stamp::after(position))), Unbounded))
            .next();
        self.is_replicated() && next.is_some_and(|((of, _), _)| **of == *key)
    }

    /// The record of a key at `then`, given the `present` one.
    pub(crate) fn undo<'a>(
        &'a self,
        key: &[u8],
        present: Option<Slot<&'a [u8]>>,
        then: Stamp,
    ) -> Option<Slot<&'a [u8]>> {
        let is_older = |slot: &Slot<&[u8]>| Stamp::after(slot.modified) <= then;
        if present.as_ref().is_some_and(is_older) {
            return present;
        }
        let from = (Key::from(key), then);
        let next = |index: &'a ByKey| {
            let first = index.range((Excluded(&from), Unbounded)).next();
            first.filter(|((of, _), _)| *of == from.0).map(|(_, change)| change)
        };
        let replacing = next(&self.puts)
            .into_iter()
            .chain(next(&self.deletes))
            .min_by_key(|change| change.stamp());
        let first =
            replacing.into_iter().chain(next(&self.appends)).min_by_key(|change| change.stamp())?;
        // If that record is newer, the key was created in between.
        let old = first.old().filter(is_older)?;
        if first.kind != ChangeKind::Append {
            return Some(old);
        }
        let longer = replacing.map_or(present, |change| change.old())?;
        Some(old.with(&longer.value[..first.kept_len as usize]))
    }
}

impl Part {
    fn push(&mut self, change: Rc<Change>) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
    }

    /// Removes up to `count_max` of the first changes.
    fn take(&mut self, count_max: usize, is_old: impl Fn(&Change) -> bool) -> Vec<Rc<Change>> {
        let taken: Vec<_> = std::iter::from_fn(|| self.changes.pop_front_if(|first| is_old(first)))
            .take(count_max)
            .collect();
        self.bytes -= taken.iter().map(|change| change.bytes()).sum::<u64>();
        if self.changes.capacity() > 4 * self.changes.len() {
            self.changes.shrink_to_fit();
        }
        taken
    }

    fn lose(&mut self, at: Moment) {
        self.oldest.position = self.oldest.position.max(at.position);
        self.oldest.time_ms = self.oldest.time_ms.max(at.time_ms);
    }
}
