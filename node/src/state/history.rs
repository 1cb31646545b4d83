//! The key history: the latest changes of keys. It serves watches, reads of the past, and the reads
//! of transactions. docs/design/history.md gives the reasons.
//!
//! **It is an undo log.** A change keeps only the record that it has replaced. The record after it
//! is in the next change of its key, or else in the map. An append keeps no value at all: the old
//! one is the beginning of the next.
//!
//! **It has two parts.** The *recent* changes are complete. A change leaves them when it is too
//! old, or when they take three quarters of the limit. Among the *older* changes, those of the
//! busiest keys are dropped first.
//!
//! **It is replicated**: in snapshots and in the digest, and cut at the same change on every node.
//! With a budget of 0, each node has its own in memory instead, since watches need one.

mod block; // consecutive changes in one piece of memory
mod branch; // the older changes, by prefix
pub(crate) mod change; // one change, and the order of changes
pub(crate) mod clock_record; // the jumps of the wall clock
mod index; // finds the changes of a key
pub(crate) mod labels; // finds wall times that are wrong
mod queue; // changes in the order of the log
pub(crate) mod snapshot; // the history in a snapshot
#[cfg(test)]
mod tests;
mod user_names; // the names of the users who have made the changes

use branch::{BATCH_BYTES_MAX, BRANCH_BYTES, Branch};
use change::{Change, Moment, Stamp};
use clock_record::ClockRecord;
use index::{Entry, KeyIndex};
use itertools::Itertools as _;
use queue::Queue;
use raft::Index;
use wire::snapshot::{Dated, SavedHistory, SavedRetention, UserNumber};
use wire::{ChangeKind, ClockNote, HistoryBudget, HistoryLimit, HistoryStatus, ImportedRevisions};

use crate::limits::Bounds;
use crate::state::hash::mix;
use crate::state::map::key::KeyRange;
use crate::state::map::slot::{Slot, Value};
use crate::work::CHANGE_WORK;

/// A leaf of the prefix tree that holds the history's older changes is split once it exceeds the
/// tree's size limit divided by this number. Until then its keys share the leaf, and lose their
/// history together.
const LEAF_PARTS: u64 = 512;

/// The number of changes that is still cheap to scan. For a reader that is further behind, changes
/// are looked up by key if possible.
pub(crate) const FEW_CHANGES: usize = 1024;

/// Changes may exceed the age limit by 1/`AGE_SLACK_PARTS` of it before an entry is logged to trim
/// them, so that one entry trims many.
const AGE_SLACK_PARTS: u64 = 16;

/// A placeholder for the wall time at which the history starts. The next entry replaces it.
const UNDATED: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct History {
    /// The settings and counters that all nodes agree on, even if the changes are not replicated.
    head: SavedHistory,
    /// The log position at which the history starts, the boundary between its complete recent
    /// changes and its thinned-out older ones, and the size limit that the leader has set.
    retention: SavedRetention,
    recent: Queue,
    older: Branch,
    index: KeyIndex,
    /// The jumps of the wall clock. They are replicated even if the changes are not.
    pub(crate) clocks: ClockRecord,
    /// The revisions of an imported store from which its readers can go on. They are replicated
    /// even if the changes are not.
    pub(super) imported: Option<ImportedRevisions>,
    /// The wall time of the entry that is being applied.
    entry_wall_ms: u64,
    pub(super) bounds: Bounds,
}

/// The error that some requested changes have been dropped from the key history. All changes after
/// the given log position are still kept.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Gone(pub(crate) Index);

impl Default for History {
    fn default() -> History {
        History {
            head: SavedHistory { revision: Index(1), ..SavedHistory::default() },
            retention: SavedRetention::default(),
            recent: Queue::default(),
            older: Branch::of_prefix(b"", None),
            index: KeyIndex::default(),
            clocks: ClockRecord::default(),
            imported: None,
            entry_wall_ms: 0,
            bounds: Bounds::default(),
        }
    }
}

impl History {
    /// Returns an empty history with the same settings, which begins after `position`.
    pub(crate) fn restarted(&self, position: Index) -> History {
        // Clients may watch from the revision on, including its own changes.
        let head = SavedHistory { revision: position.next(), ..self.head };
        let mut history = History { head, bounds: self.bounds, ..History::default() };
        history.begin_after(position);
        history
    }

    /// Lets the history start after the log index `position`, so that no change up to there can be
    /// read.
    pub(super) fn begin_after(&mut self, position: Index) {
        self.retention.start = Dated { position, wall_ms: UNDATED };
    }

    /// Whether all nodes keep the same changes.
    pub(crate) fn is_replicated(&self) -> bool {
        self.head.budget != Some(0)
    }

    /// Returns the log position of the last change of any key, or a later one if the history has
    /// begun anew since then.
    pub(crate) fn revision(&self) -> Index {
        self.head.revision
    }

    /// Returns the position of the last change of any key, and the wall time of the entry at
    /// `index` that is being applied.
    pub(super) fn now(&self, index: Index) -> Dated {
        Dated { position: self.revision().min(index), wall_ms: self.entry_wall_ms }
    }

    /// The wall time of the last change.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.retention.wall_ms
    }

    /// Returns the size that counts towards the history's limit. It is more than the length of the
    /// changes in a snapshot, and usually more than their memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.recent.bytes() + self.older_bytes()
    }

    fn older_bytes(&self) -> u64 {
        self.older.total.bytes - BRANCH_BYTES
    }

    /// The size of all changes that were ever made.
    pub(crate) fn added_bytes(&self) -> u64 {
        self.head.added_bytes
    }

    pub(crate) fn change_count(&self) -> u64 {
        self.index.count
    }

    /// Returns a hash of the replicated parts of the history.
    pub(crate) fn digest(&self) -> u64 {
        let SavedRetention { start, wall_ms, older_offset, budget, .. } = self.retention;
        let lost = self.oldest(KeyRange::ALL).position.0;
        let retention = [start.position.0, wall_ms, older_offset, lost, self.bytes()];
        let budget =
            [budget.memory_bytes, budget.disk_bytes, budget.free_space_bytes].map(u64::from);
        let numbers = retention.into_iter().chain(budget).filter(|_| self.is_replicated());
        let SavedHistory { budget, revision, compacted, added_bytes, age_ms } = self.head;
        let head = [budget.unwrap_or(0), revision.0, compacted.0, added_bytes].into_iter();
        let changes = std::iter::once(self.index.digest).chain(self.index.users.digest());
        let changes = changes.filter(|_| self.is_replicated());
        let all = head.chain(age_ms).chain(numbers).chain(changes).chain(self.clocks.digest());
        let imported = self.imported.into_iter().flat_map(|imported| {
            let ImportedRevisions { first, last, position, has_other_keys } = imported;
            [first.0, last.0, position.0, has_other_keys.into()]
        });
        all.chain(imported).fold(0, |sum, number| mix(sum ^ number))
    }

    pub(crate) fn status(&self, wall_ms: u64) -> HistoryStatus {
        let oldest = self.oldest(KeyRange::ALL);
        let (limit, limited_by) = self.limit();
        let age_ms = wall_ms.saturating_sub(oldest.wall_ms.max(self.retention.first_wall_ms));
        HistoryStatus {
            oldest: oldest.position.max(self.head.compacted),
            age_ms,
            bytes: self.bytes(),
            budget_bytes: if self.is_replicated() { limit } else { 0 },
            limited_by,
            wanted_age_ms: self.age_ms(),
            is_short: self.is_replicated()
                && oldest != self.retention.start
                && age_ms < self.age_ms(),
        }
    }

    // Limits. After a limit has changed, `trim` drops the changes that no longer fit.

    /// Returns the maximum size of the history in bytes, and the setting or resource that imposes
    /// it.
    pub(crate) fn limit(&self) -> (u64, HistoryLimit) {
        let Bounds { history_bytes_max, old_history_bytes, .. } = self.bounds;
        let budget = match self.head.budget {
            // The history is turned off, but watches still need a small one.
            Some(0) => (history_bytes_max as u64).min(old_history_bytes) / 2,
            set => set.unwrap_or(history_bytes_max as u64),
        };
        let HistoryBudget { memory_bytes, disk_bytes, free_space_bytes } = self.retention.budget;
        (budget, HistoryLimit::Setting)
            .min((memory_bytes.into(), HistoryLimit::Memory))
            .min((disk_bytes.into(), HistoryLimit::Disk))
            .min((free_space_bytes.into(), HistoryLimit::FreeSpace))
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        let (bytes, _) = self.limit();
        bytes
    }

    fn recent_limit(&self) -> u64 {
        HistoryStatus::spared_bytes(self.limit_bytes())
    }

    /// Returns the size limit, in bytes, of the history's older part, in which busy keys lose their
    /// changes first. It gets what the complete, recent part leaves of the total limit, but only a
    /// small amount once all its changes have exceeded the age limit.
    fn older_limit(&self, now_ms: u64) -> u64 {
        self.older_limit_beside(self.recent.bytes(), now_ms)
    }

    fn older_limit_beside(&self, recent_bytes: u64, now_ms: u64) -> u64 {
        let limit = self.limit_bytes();
        let left = limit - recent_bytes.min(HistoryStatus::spared_bytes(limit));
        let are_all_old = self.is_old(self.retention.older_time_ms, now_ms);
        if are_all_old { left.min(self.bounds.old_history_bytes) } else { left }
    }

    fn age_ms(&self) -> u64 {
        self.head.age_ms.unwrap_or(self.bounds.history_age_ms)
    }

    fn is_old(&self, time_ms: u64, now_ms: u64) -> bool {
        self.age_ms() < now_ms.saturating_sub(time_ms)
    }

    pub(crate) fn members_budget(&self) -> HistoryBudget {
        self.retention.budget
    }

    pub(super) fn set_members_budget(&mut self, budget: HistoryBudget) {
        self.retention.budget = budget;
    }

    pub(super) fn set_age(&mut self, age_ms: u64) {
        self.head.age_ms = Some(age_ms);
    }

    /// Sets the configured size of the history, where 0 turns its replication off. `position` is
    /// the index of the entry that is being applied.
    pub(super) fn set_budget(&mut self, bytes: u64, position: Index) {
        if bytes > 0 && !self.is_replicated() {
            // Nodes have kept different changes so far, but agree on when the last one was.
            let wall_ms = self.entry_wall_ms;
            let clocks = std::mem::take(&mut self.clocks);
            *self = History { clocks, ..self.restarted(self.revision().min(position)) };
            self.begin_entry(wall_ms);
        }
        if bytes == 0 {
            self.retention.budget = HistoryBudget::default(); // leaders no longer update it
        }
        self.head.budget = Some(bytes);
    }

    /// Like `compact`, but a client that reads the keys before or after it can watch on from the
    /// revision that it was told.
    pub(super) fn compact_to_last_change(&mut self, position: Index, last: Index) {
        // The positions after the last change all show the present keys, so they reveal nothing.
        let revision = self.revision();
        self.compact(position.min(revision), last.min(revision));
        if revision <= last {
            // A watch from the revision itself would need that revision's changes.
            self.head.revision = revision.max(self.head.compacted).next();
        }
    }

    /// Refuses future reads of the past before the log index `position`, and marks the changes up
    /// to the index `last` for `trim` to drop.
    pub(super) fn compact(&mut self, position: Index, last: Index) {
        self.head.compacted = self.head.compacted.max(position);
        let mut wall_ms = self.last_where(KeyRange::ALL, |at| at.position <= last).wall_ms;
        if self.revision() <= last {
            // No time needs to stay in order, so a clock that was ahead can be forgotten.
            wall_ms = wall_ms.min(self.entry_wall_ms);
            self.retention.wall_ms = wall_ms;
            self.clocks.forget_after(self.entry_wall_ms);
        }
        self.retention.start = Dated { position: last.max(self.retention.start.position), wall_ms };
    }

    // Adding and dropping changes.

    /// Sets the wall time for the changes of the entry that is about to be applied.
    pub(super) fn begin_entry(&mut self, wall_ms: u64) {
        self.entry_wall_ms = wall_ms;
        if self.retention.first_wall_ms == 0 {
            self.retention.first_wall_ms = wall_ms;
        }
        if self.retention.start.wall_ms == UNDATED {
            self.retention.start.wall_ms = wall_ms;
            self.retention.wall_ms = wall_ms;
        }
    }

    /// Applies a leader's note about the wall clock, from the entry at `position`.
    pub(super) fn note_clock(&mut self, note: ClockNote, position: Index) {
        let at = Dated { position, wall_ms: self.entry_wall_ms };
        self.clocks.apply(note, at, self.head.revision);
    }

    /// Records a change of a key, and drops only as many old changes as the new one displaces.
    /// `left_ms` is the time that the lease of the `old` record has left. `user` has made the
    /// change, or is empty.
    pub(crate) fn push(
        &mut self,
        now: Moment,
        kind: ChangeKind,
        key: &[u8],
        old: Option<Slot<Value<'_>>>,
        left_ms: Option<u64>,
        user: &str,
    ) {
        self.retention.wall_ms = self.retention.wall_ms.max(self.entry_wall_ms);
        let change =
            Change::new(self.head.added_bytes, now, self.retention.wall_ms, kind, key, old);
        self.head.revision = now.position;
        self.head.added_bytes = change.offset;
        let limit = self.limit_bytes();
        let recent_max = self.recent.bytes().max(HistoryStatus::spared_bytes(limit));
        let bytes_max = self.bytes().max(limit);
        let user = self.index.users.number_or_add(user);
        let change = Change { left_ms, user, ..change };
        self.index.add(&change);
        self.recent.push(&change);
        while self.recent.bytes() > recent_max {
            self.move_to_older(now.time_ms);
        }
        while self.bytes() > bytes_max && self.older_bytes() > self.older_limit(now.time_ms) {
            self.drop_busiest(now.time_ms);
        }
    }

    /// Returns whether `trim` has enough to do to justify a `TrimHistory` entry in the log.
    pub(crate) fn needs_trim(&self, now_ms: u64) -> bool {
        self.has_compacted()
            || self.older_bytes() > self.older_limit(now_ms)
            || self.must_move(now_ms.saturating_sub(self.age_ms() / AGE_SLACK_PARTS))
    }

    /// Drops a few changes, or moves them from the history's recent part to its older part, to
    /// bring it closer to its limits of size and age. Returns the work done, or `None` if the
    /// limits are already met.
    pub(super) fn trim(&mut self, now_ms: u64) -> Option<usize> {
        let count = self.index.count;
        let bytes = self.bytes();
        let start = self.retention.start.position;
        if self.older.total.first <= start {
            self.older.drop_up_to(BATCH_BYTES_MAX, start, &mut |change| self.index.remove(change));
        } else if self.has_compacted() {
            self.recent.pop(|change| self.index.remove(change))?;
        } else if self.older_bytes() > self.older_limit(now_ms) {
            self.drop_busiest(now_ms);
        } else if self.must_move(now_ms) {
            self.move_to_older(now_ms);
        } else {
            return None;
        }
        let steps = (count - self.index.count).max(1);
        usize::try_from(steps * CHANGE_WORK as u64 + bytes.saturating_sub(self.bytes())).ok()
    }

    /// Frees about `count` changes of a replaced state. Returns false once none are left.
    pub(super) fn drop_some(&mut self, count: usize) -> bool {
        self.begin_after(self.revision());
        let mut steps = std::iter::from_fn(|| self.trim(0));
        steps.try_fold(count * CHANGE_WORK, usize::checked_sub).is_none()
    }

    /// Returns whether changes from before the start of the history still wait to be dropped.
    fn has_compacted(&self) -> bool {
        let start = self.retention.start.position;
        self.older.total.first <= start
            || self.recent.first_at().is_some_and(|first| first.position <= start)
    }

    /// Returns whether a change must move from the history's recent part, which is complete, to its
    /// older part, from which changes may be dropped. That is due if the recent part is too large,
    /// or if its first change is too old and the history exceeds `old_history_bytes`.
    fn must_move(&self, now_ms: u64) -> bool {
        self.recent.bytes() > self.recent_limit()
            || self.bytes() > self.bounds.old_history_bytes
                && self.recent.first().is_some_and(|first| self.is_old(first.time_ms, now_ms))
    }

    fn move_to_older(&mut self, now_ms: u64) {
        let mut recent = std::mem::take(&mut self.recent);
        let recent_bytes = recent.bytes();
        let moved = recent.pop(|change| {
            (
                self.retention.older_offset,
                self.retention.older_position,
                self.retention.older_time_ms,
            ) = (change.offset, change.at.position, change.time_ms);
            let limit = self.older_limit_beside(recent_bytes - change.bytes(), now_ms);
            self.older.add(change, limit / LEAF_PARTS);
        });
        moved.expect("there are recent changes");
        self.recent = recent;
    }

    fn drop_busiest(&mut self, now_ms: u64) {
        let leaf_bytes = self.older_limit(now_ms) / LEAF_PARTS;
        self.older.drop_busiest(0, leaf_bytes, &mut |change| self.index.remove(change));
    }

    // Reading.

    /// Returns the name of the user who has made a change of this history.
    pub(crate) fn user_of(&self, change: &Change<'_>) -> Option<&str> {
        self.index.users.name(change.user?)
    }

    /// Returns the number that the changes of the user `name` have, or `None` if none is kept.
    pub(super) fn user_number(&self, name: &str) -> Option<UserNumber> {
        self.index.users.number(name)
    }

    /// Returns the newest change, unless it is no longer among the recent ones.
    pub(crate) fn last_change(&self) -> Option<Change<'_>> {
        self.recent.last_early(|_| true)
    }

    /// Returns the log position and time after which all changes of `range` are kept. The other
    /// methods must not be asked about an earlier time, unless the keys did not change in between.
    pub(crate) fn oldest(&self, range: KeyRange<'_>) -> Dated {
        let start = self.retention.start;
        self.older.last_lost(range).filter(|lost| start.position < lost.position).unwrap_or(start)
    }

    /// Returns the log position after which the history starts. No change up to there may be shown.
    pub(super) fn start(&self) -> Index {
        self.retention.start.position
    }

    /// Returns the log position up to which the key history was last compacted. No key may be read
    /// as of an earlier position.
    pub(super) fn compacted(&self) -> Index {
        self.head.compacted
    }

    /// Returns a log position at which the keys of `range` were as they were at `wall_ms`, or
    /// `None` if some of their later changes have been dropped.
    pub(super) fn position_at(&self, range: KeyRange<'_>, wall_ms: u64) -> Option<Index> {
        let is_early = |at: Dated| at.position <= self.start() || at.wall_ms <= wall_ms;
        (self.oldest(range).wall_ms <= wall_ms).then(|| self.last_where(range, is_early).position)
    }

    /// Returns the position and time of the last change that satisfies `is_early`, whether kept or
    /// dropped, or else the start of the history. Changes outside `range` may be ignored.
    fn last_where(&self, range: KeyRange<'_>, is_early: impl Fn(Dated) -> bool) -> Dated {
        let last_of = |queue: &Queue| Some(queue.last_early(|change| is_early(change.at))?.at);
        let last = last_of(&self.recent).or_else(|| {
            let of_branch =
                |of: &Branch| last_of(&of.changes).max(of.lost.filter(|at| is_early(*at)));
            self.older.within(range).filter_map(of_branch).max()
        });
        last.filter(|last| self.start() < last.position).unwrap_or(self.retention.start)
    }

    /// Returns whether the log position `since` is so old that more than `FEW_CHANGES` changes may
    /// follow it, too many to scan cheaply.
    pub(crate) fn is_far_back(&self, since: Index) -> bool {
        let mut later = self.recent.skip_early(|change| change.at.position <= since);
        since < self.retention.older_position || later.nth(FEW_CHANGES).is_some()
    }

    /// Returns the nodes of the prefix tree of older changes that may hold changes of `range` after
    /// the log position `since`.
    fn branches<'a>(
        &'a self,
        range: KeyRange<'a>,
        since: Index,
    ) -> impl Iterator<Item = &'a Branch> {
        (since < self.retention.older_position)
            .then(|| self.older.within(range))
            .into_iter()
            .flatten()
    }

    /// Returns the number of nodes of the history's prefix tree that a search for the changes of
    /// `range` after `since` visits.
    pub(super) fn search_steps(&self, range: KeyRange<'_>, since: Index) -> usize {
        self.branches(range, since).count()
    }

    /// Returns the changes of `range` after the log position `since` whose `Change::offset` is
    /// above `cursor`, in the order of the log. Some may be outside the range.
    pub(crate) fn after<'a>(
        &'a self,
        range: KeyRange<'a>,
        since: Index,
        cursor: u64,
    ) -> impl Iterator<Item = Change<'a>> {
        let later = move |queue: &'a Queue| {
            queue.skip_early(|change| change.at.position <= since || change.offset <= cursor)
        };
        let older = self.branches(range, since).map(move |branch| later(&branch.changes));
        let older = older.kmerge_by(|one, other| one.offset < other.offset);
        older.chain(later(&self.recent))
    }

    /// Returns the first two deletes of each key of `range` after the point `then` in the history.
    /// Later deletes cannot have removed a record that existed at that log position.
    pub(super) fn deletes<'a>(
        &'a self,
        range: KeyRange<'a>,
        then: Stamp,
        descending: bool,
    ) -> impl Iterator<Item = Change<'a>> {
        self.index.deletes(range, then, descending).map(|(key, entry)| self.find(key, entry))
    }

    /// Returns whether the key was deleted after `position`. Always false if the history is not
    /// replicated, because nodes might then disagree.
    pub(super) fn was_deleted_since(&self, key: &[u8], position: Index) -> bool {
        self.is_replicated() && self.index.next_delete(key, Stamp::after(position)).is_some()
    }

    /// Returns the first change after `then` that modified or deleted the key. Creations are
    /// skipped.
    pub(super) fn next_change(&self, key: &[u8], then: Stamp) -> Option<Change<'_>> {
        self.index.next(key, then).first.map(|entry| self.find(key, entry))
    }

    /// Returns the change of `key` for which the index has this entry.
    fn find(&self, key: &[u8], Entry { offset, .. }: Entry) -> Change<'_> {
        let is_older = offset <= self.retention.older_offset;
        let queue = if is_older { &self.older.leaf_of(key).changes } else { &self.recent };
        let found = queue.last_early(|change| change.offset <= offset);
        found.filter(|change| change.offset == offset).expect("the index has only kept changes")
    }

    /// Returns the record that a key had at `then`, by undoing the changes that led to `present`.
    pub(super) fn undo<'a>(
        &'a self,
        key: &[u8],
        present: Option<Slot<&'a [u8]>>,
        then: Stamp,
    ) -> Option<Slot<&'a [u8]>> {
        let is_older = |slot: &Slot<&[u8]>| Stamp::after(slot.modified) <= then;
        if present.as_ref().is_some_and(is_older) {
            return present;
        }
        let next = self.index.next(key, then);
        let first = self.find(key, next.first?);
        // If that record is newer, the key was created in between.
        let old = first.old().filter(is_older)?;
        if first.kind != ChangeKind::Append {
            return Some(old);
        }
        // An append keeps no value. The old one is a prefix of the next value that is stored whole.
        let longer = next.replacing.map_or(present, |entry| self.find(key, entry).old())?;
        Some(old.with(&longer.value[..first.kept_len as usize]))
    }
}
