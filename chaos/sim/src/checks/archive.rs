//! Checks the log entries that nodes send to archivers, and that replaying these entries on a base
//! (a full copy of the state) reproduces the cluster's state.

use fastrand::Rng;
use node::{Bounds, NodeError, Replay, State, Survivor};
use raft::{ClusterId, EntryHeader, Index};
use wire::{At, Compare, Condition, EventsPage, EventsRead, LEVEL_MAX, Reply, Step};

use crate::checks::ledger::{Ledger, value_of, write_in};
use crate::checks::watches;
use crate::checks::writes::as_txn;
use crate::machine::disk::Process;
use crate::report::ArchiveCounts;
use crate::report::failure::must;
use crate::report::words::{instead, shown};

/// A full copy of the state at one position, including the key history, as an archiver has read it.
pub(crate) struct Base {
    pub(crate) position: Index,
    pub(crate) time_ms: u64,
    pub(crate) records: Vec<u8>,
}

/// Splits the concatenated entries of a `LogPage` into single encoded entries.
pub(crate) fn split(mut entries: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        if entries.is_empty() {
            return None;
        }
        let header = EntryHeader::decode(entries).expect("a page has whole entries");
        let (entry, rest) = entries.split_at(header.meta(Index(0)).encoded_len());
        entries = rest;
        Some(entry)
    })
}

/// Checks a node's reply to a request for the log entries after `after`. The entries and the digest
/// must match the ledger, and the node may answer `PositionGone` only if it cannot read the
/// entries.
pub(crate) fn check_page(node: &Process, after: Option<Index>, reply: &Reply, ledger: &Ledger) {
    let id = node.raft().id();
    match reply {
        Reply::Log(page) => {
            let position = page.position;
            must!(
                page.digest == ledger.digest_at(position),
                "a page of the log must have the digest of its position",
                "{id} sent a different one for {position}"
            );
            let mut index = after.unwrap_or(position);
            for entry in split(&page.entries) {
                index = index.next();
                must!(
                    index <= position && entry == ledger.entry_at(index),
                    "a page of the log must have only applied entries",
                    "{id} has applied {position}, and sent a wrong or later entry for {index}"
                );
            }
        }
        Reply::PositionGone { .. } => {
            let store = node.store();
            let is_lacking = |index| index < store.first_index() || store.is_unreadable_from(index);
            must!(
                after.map(Index::next).is_some_and(is_lacking),
                "a node must serve the entries that it has",
                "{id} refused those after {after:?}, but its log begins at {}",
                store.first_index()
            );
        }
        _ => {}
    }
}

/// A checker that replays log entries on an archiver's bases, and compares the results with the
/// states that the ledger has recorded.
pub(crate) struct Judge<'a> {
    pub(crate) ledger: &'a Ledger,
    pub(crate) bounds: Bounds,
    pub(crate) counts: &'a mut ArchiveCounts,
    pub(crate) rng: &'a mut Rng,
}

impl Judge<'_> {
    /// Applies `entries` to `base`, and checks that the state equals the cluster's at every
    /// position. If an entry raises the level above `LEVEL_MAX`, the replay must refuse it and
    /// stop.
    pub(crate) fn replay(&mut self, base: &Base, entries: &[Vec<u8>]) {
        let Some(mut replay) = self.load(base) else { return };
        for entry in entries {
            let position = replay.position().next();
            let level = self.ledger.level_at(position);
            let applied = replay.apply(entry);
            if LEVEL_MAX < level {
                must!(
                    matches!(applied, Err(NodeError::TooOld(_))),
                    "a replay must refuse a level that it does not know",
                    "it rose to {level} at {position}, and the result was {applied:?}"
                );
                self.counts.refusals += 1;
                return;
            }
            must!(applied.is_ok(), "a replay must apply every entry", "{position}: {applied:?}");
            self.check_digest(&replay, base);
            self.counts.level_changes += u64::from(self.ledger.level_at(position.prev()) < level);
            self.counts.writes_on_history += u64::from(looks_behind(entry, base.position));
            if self.rng.u32(..8) == 0 {
                self.check_changes(&replay);
            }
        }
        self.check_keys(replay.state(), "the replay");
        let mut file = Vec::new();
        let (_, end) = replay.write_backup(0, &mut file).expect("memory does not fail");
        file.extend(end);
        let (restored, _) = Survivor::restored(&file[..], |_| {}).expect("it is a backup");
        self.check_keys(&restored.state, "the backup of the replay");
        self.counts.replays += u64::from(!entries.is_empty());
    }

    /// Encodes `base` as a backup file, as an archiver would, and starts a replay from that file.
    /// Returns `None` if the base's level is above `LEVEL_MAX`, in which case loading must fail.
    fn load(&mut self, base: &Base) -> Option<Replay> {
        let mut writer = backup::Writer::new(ClusterId(1), base.position, 0, base.time_ms);
        let mut file = Vec::new();
        let loaded = writer
            .push(&base.records, &mut file)
            .and_then(|()| writer.finish(&mut file))
            .and_then(|_| Replay::from_base(&file[..], self.bounds));
        let is_right = match self.ledger.level_at(base.position) {
            ..=LEVEL_MAX => loaded.is_ok(),
            _ => matches!(loaded, Err(backup::Error::Level { .. })),
        };
        must!(
            is_right,
            "a base must be loaded if its level is known",
            "for that at {} the error was {:?}",
            base.position,
            loaded.as_ref().err()
        );
        loaded.ok()
    }

    fn check_digest(&self, replay: &Replay, base: &Base) {
        let position = replay.position();
        must!(
            replay.digest() == self.ledger.digest_at(position)
                && replay.state().level().level == self.ledger.level_at(position),
            "a replay must reach the cluster's state",
            "that of the base at {} has another digest or level at {position}",
            base.position
        );
    }

    fn check_changes(&mut self, replay: &Replay) {
        let position = replay.position();
        let read = EventsRead { since: Some(position.prev()), ..EventsRead::default() };
        // A history of a few hundred bytes may be too small for the changes of one entry.
        let Some(events) = replay.last_changes(&read) else { return };
        self.counts.changes += events.len() as u64;
        let page = EventsPage { position, events, ..EventsPage::default() };
        watches::check_page(
            &format_args!("a replay at {position}"),
            &read,
            None,
            &page,
            self.ledger,
        );
    }

    fn check_keys(&self, state: &State, name: &str) {
        let position = state.last_applied().index;
        for key in self.ledger.keys() {
            let found = state.get(key).map(value_of);
            let known = self.ledger.value_at(key, position);
            must!(
                found.as_ref() == known,
                "a replay must reach the cluster's state",
                "{name} has the wrong value for key {} at {position}: {}",
                shown(key),
                instead(found.as_ref(), known)
            );
        }
    }
}

/// Returns whether an entry is a write that asks the key history about a position before `base`,
/// as a revert does, or a transaction that reads an old revision.
fn looks_behind(entry: &[u8], base: Index) -> bool {
    let Some(txn) = write_in(entry).and_then(|(_, op)| as_txn(&op)) else { return false };
    let has_condition = txn.all_compares().any(|compare| match compare {
        Compare::Key { condition: Condition::AbsentSince(position), .. } => *position < base,
        _ => false,
    });
    let has_read = txn.all_steps().any(|step| match step {
        Step::Read(read) => matches!(read.at, At::Position(position) if position < base.0),
        _ => false,
    });
    has_condition || has_read
}
