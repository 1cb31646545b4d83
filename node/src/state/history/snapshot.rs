//! Writes the key history to a snapshot, and restores it. A snapshot shares the blocks of changes
//! with the live history.

use std::collections::VecDeque;
use std::rc::Rc;

use wire::ImportedRevisions;
use wire::snapshot::{
    ChangeExtras, SavedBranch, SavedChange, SavedClocks, SavedHistory, SavedOldValue,
    SavedRetention, SavedUserName, UserNumber,
};

use super::History;
use super::branch::Branch;
use super::change::Change;
use super::clock_record::ClockRecord;
use super::queue::Queue;
use crate::state::map::slot::{Slot, Value};

/// Encodes a frozen copy of the history in slices. The fields hold the remaining parts in the order
/// in which they are written.
#[derive(Default, Debug)]
pub(crate) struct HistoryEncoder {
    head: Option<SavedHistory>,
    clocks: Option<SavedClocks>,
    imported: Option<ImportedRevisions>,
    retention: Option<SavedRetention>,
    users: VecDeque<(UserNumber, Rc<str>)>,
    current: Queue,
    /// A stack of the branches that remain to be encoded, each with its depth.
    branches: Vec<(u16, Rc<Branch>)>,
    recent: Queue,
    /// The sum of the hashes of the changes that are not encoded yet. If it is not 0 at the end, a
    /// change was corrupted in memory.
    changes_digest: u64,
    /// Whether a change was found corrupted in memory.
    pub(crate) is_corrupt: bool,
}

impl HistoryEncoder {
    pub(crate) fn begin(history: &History) -> HistoryEncoder {
        let clocks = history.clocks.saved().cloned();
        let head = HistoryEncoder {
            head: Some(history.head),
            clocks,
            imported: history.imported,
            ..HistoryEncoder::default()
        };
        if !history.is_replicated() {
            return head;
        }
        HistoryEncoder {
            retention: Some(history.retention),
            users: history.index.users.list().collect(),
            branches: vec![(0, Rc::new(history.older.clone()))],
            recent: history.recent.clone(),
            changes_digest: history.index.digest,
            ..head
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let older: u64 = self.branches.iter().map(|(_, branch)| branch.total.bytes).sum();
        self.current.bytes() + older + self.recent.bytes()
    }

    /// Appends records until `out` is `end` bytes long. Returns whether the whole history is
    /// encoded.
    pub(crate) fn slice(&mut self, end: usize, out: &mut Vec<u8>) -> bool {
        if let Some(head) = self.head.take() {
            head.encode(out);
        }
        if let Some(clocks) = self.clocks.take() {
            clocks.encode(out);
        }
        if let Some(imported) = self.imported.take() {
            imported.encode(out);
        }
        if let Some(retention) = self.retention.take() {
            retention.encode(out);
        }
        while self.current.bytes() + self.recent.bytes() > 0 || !self.branches.is_empty() {
            if end <= out.len() {
                return false;
            } else if let Some((number, name)) = self.users.pop_front() {
                SavedUserName { number, name: &name }.encode(out);
            } else if self.current.bytes() > 0 {
                self.current.pop(|change| {
                    self.is_corrupt |= !change.is_intact();
                    self.changes_digest = self.changes_digest.wrapping_sub(change.digest());
                    let extras = ChangeExtras { user: change.user, left_ms: change.left_ms };
                    to_saved(change).encode(extras, out);
                });
            } else if let Some((depth, branch)) = self.branches.pop() {
                let Branch { prefix, is_key, lost, changes, children, .. } =
                    Rc::unwrap_or_clone(branch);
                SavedBranch { depth, is_key, lost, prefix: &prefix }.encode(out);
                self.current = changes;
                self.branches
                    .extend(children.into_iter().rev().map(|(_, child)| (depth + 1, child)));
            } else {
                self.current = std::mem::take(&mut self.recent);
            }
        }
        self.is_corrupt |= self.changes_digest != 0;
        true
    }
}

fn to_saved<'a>(change: &Change<'a>) -> SavedChange<'a> {
    let Change { offset, at, time_ms, kind, key, kept_len, .. } = *change;
    let old = change.old().map(|Slot { value, checksum, version, modified, generation, lease }| {
        SavedOldValue { value, checksum, version, modified, generation, lease }
    });
    SavedChange { offset, at, time_ms, kind, kept_len, key, old }
}

/// Restoring from a snapshot. Each method adds one record, and returns false if the record is out
/// of order or invalid.
impl History {
    pub(crate) fn restore(&mut self, head: SavedHistory) {
        self.head = head;
    }

    pub(crate) fn restore_clocks(&mut self, clocks: SavedClocks) {
        self.clocks = ClockRecord(clocks);
    }

    pub(crate) fn restore_retention(&mut self, retention: SavedRetention) -> bool {
        self.retention = retention;
        self.is_replicated() && self.bytes() == 0
    }

    pub(crate) fn restore_user(&mut self, saved: SavedUserName<'_>) -> bool {
        self.is_replicated() && self.index.users.restore(saved)
    }

    pub(crate) fn restore_branch(&mut self, saved: &SavedBranch<'_>) -> bool {
        let branch = Branch::new(saved.prefix, saved.is_key, saved.lost);
        if let Some(depth) = saved.depth.checked_sub(1) {
            return self.older.restore(branch, depth);
        }
        let is_root = self.bytes() == 0 && saved.prefix.is_empty() && !saved.is_key;
        self.older = branch;
        is_root
    }

    pub(crate) fn restore_change(&mut self, extras: ChangeExtras, saved: &SavedChange<'_>) -> bool {
        let ChangeExtras { user, left_ms } = extras;
        if user.is_some_and(|user| self.index.users.name(user).is_none()) {
            return false;
        }
        let SavedChange { offset, at, time_ms, kind, kept_len, key, old } = *saved;
        let old =
            old.map(|SavedOldValue { value, checksum, version, modified, generation, lease }| {
                Slot { value: Value::Plain(value), checksum, version, modified, generation, lease }
            });
        let change = Change { offset, at, time_ms, kind, key, kept_len, old, left_ms, user };
        let is_valid = self.is_replicated() && change.is_intact();
        self.index.add(&change);
        if offset <= self.retention.older_offset {
            self.older.add(&change, u64::MAX);
        } else {
            self.recent.push(&change);
        }
        is_valid
    }
}
