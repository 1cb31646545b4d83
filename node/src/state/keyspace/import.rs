//! Keys from another store, which keep the revisions that they had there.
//!
//! The history and the views tell from a record's position when it was written, and an imported
//! record claims to be older than it is. So each imported key compacts the history, and is hidden
//! from the open views. Readers of the other store go on at a position after the last such key.

use raft::Index;
use wire::snapshot::Generation;
use wire::{ImportOp, ImportedRevisions, RangeRead, WriteError, WriteOutcome};

use super::Keyspace;
use super::past::Allowance;
use crate::state::history::Gone;
use crate::state::map::key::KeyRange;
use crate::state::map::slot::{KeySums, NewValue, Slot};

/// How much a read may examine to learn that its range has only imported keys. The outcome of a
/// transaction can depend on it.
const CHECK_ALLOWANCE: Allowance = Allowance::of_transaction(32_768, 1 << 20);

impl Keyspace {
    pub(super) fn import(&mut self, op: ImportOp<'_>) -> Result<WriteOutcome, WriteError> {
        let now = self.now.position;
        let outcome = match op {
            ImportOp::Key { modified: position, .. }
            | ImportOp::Finish(ImportedRevisions { position, .. })
                if now <= position =>
            {
                return Err(WriteError::NoSuchPosition);
            }
            ImportOp::Key { created, modified, writes, .. } => {
                let (key, put) = op.put().expect("it has a key");
                let stored = self.write_key(key, &put)?;
                self.backdate(key, modified, Generation { created, writes });
                // The change itself stays, so that the replay of an archive can report it.
                self.history.compact_to_last_change(now, now.prev());
                stored
            }
            ImportOp::Finish(revisions) => {
                self.history.compact_to_last_change(revisions.position, revisions.position);
                self.history.imported = Some(revisions);
                WriteOutcome::Done
            }
        };
        self.planned_reads.clear();
        self.trim_history();
        Ok(outcome)
    }

    /// Replaces the positions in the record that the current entry has just written.
    fn backdate(&mut self, key: &[u8], modified: Index, generation: Generation) {
        self.views.hide(key, self.map.get(key).expect("the key was just written"));
        let sums = KeySums::of(key);
        let new = self.map.write(key, |old| {
            let old = old.expect("the key was just written");
            self.slots_digest = self.slots_digest.wrapping_sub(old.digest(sums, old.value.len()));
            let value = NewValue { kept_len: old.value.len(), added: &[] };
            Slot { modified, generation, ..old.with(value) }
        });
        self.slots_digest = self.slots_digest.wrapping_add(new.digest(sums, new.value.len()));
    }

    /// Returns the log position that a reader means by `position`. That is another one only for the
    /// last revisions of an imported store.
    pub(crate) fn meant_by(&self, position: Index) -> Index {
        self.imported_at(position).map_or(position, |imported| imported.position)
    }

    /// Returns when a key that bears the revision `modified` was last written, for a client that
    /// has read it at `read_at`. If the client has read this cluster before an import, the import
    /// has changed the key, however old its revision is.
    pub(super) fn modified_for(&self, modified: Index, read_at: Index) -> Index {
        let Some(imported) = self.history.imported else { return modified };
        // A later reader is told the revision, which can be below the import's position.
        let end = imported.position.min(self.history.revision());
        let has_missed_it = imported.last < read_at && read_at < end;
        if has_missed_it && modified <= imported.first { end } else { modified }
    }

    fn imported_at(&self, position: Index) -> Option<ImportedRevisions> {
        self.history
            .imported
            .filter(|imported| (imported.first..=imported.last).contains(&position))
    }

    /// Like `meant_by`, but fails for a revision of an imported store if `range` may have had keys
    /// that the other store lacked. The reader would never hear of them.
    pub(super) fn resolve(
        &self,
        range: KeyRange<'_>,
        position: Index,
        allowance: &mut Allowance,
    ) -> Result<Index, Gone> {
        let Some(imported) = self.imported_at(position) else { return Ok(position) };
        if imported.has_other_keys {
            let from = range.from.to_vec();
            let to = range.to.map(<[u8]>::to_vec);
            let keys = RangeRead { from, to, keys_only: true, ..RangeRead::default() };
            let mut left = CHECK_ALLOWANCE;
            let page = self.read_at(&keys, imported.position, &mut left)?;
            allowance.spend(CHECK_ALLOWANCE.steps - left.steps, 0);
            if page.rest.is_some() || page.records.iter().any(|one| imported.first < one.modified) {
                return Err(Gone(self.oldest(range)));
            }
        }
        Ok(imported.position)
    }
}
