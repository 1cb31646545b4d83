//! Rebuilds a log by replaying its intact batches in order.

use std::collections::VecDeque;

use raft::{EntryId, EntryMeta, HardState, Index, Term};

use super::Recovered;
use super::reader::{corrupt, to_usize};
use crate::error::{Damage, Inconsistency, OpenError};
use crate::log::batch::{self, BatchFields, BatchHeader, BatchKind, LogEnd};
use crate::log::retained::Retained;
use crate::log::segment::{Place, SegmentName};
use crate::snapshot::{SnapshotInfo, SnapshotMeta};

/// Rebuilds the log from its batches.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(super) begin: LogStart,
    hard_state: HardState,
    pub(super) commit_index: Index,
    entries: Vec<EntryMeta>,
    places: VecDeque<Place>,
    last_time_ms: u64,
    pub(super) sealed: bool,
}

/// Where the log begins, as far as it is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogStart {
    /// The log begins after this entry, which is `i0/t0` or the one that a base batch names.
    After(EntryId),
    /// The start is unknown, because earlier segments were deleted and no batch was read yet.
    Unknown,
    /// Earlier segments were deleted. The first remaining batch begins after this index, whose term
    /// may be known.
    Truncated(Index, Option<Term>),
}

impl LogStart {
    pub(super) fn base_index(&self) -> Index {
        match self {
            LogStart::After(base) => base.index,
            LogStart::Unknown => Index(0),
            LogStart::Truncated(index, _) => *index,
        }
    }

    fn base_term(&self) -> Option<Term> {
        match self {
            LogStart::After(base) => Some(base.term),
            LogStart::Unknown => None,
            LogStart::Truncated(_, term) => *term,
        }
    }
}

impl Replay {
    pub(crate) fn new(begin: LogStart) -> Replay {
        let hard_state = HardState::default();
        let commit_index = Index(0);
        Replay {
            begin,
            hard_state,
            commit_index,
            entries: Vec::new(),
            places: VecDeque::new(),
            last_time_ms: 0,
            sealed: false,
        }
    }

    /// Returns the state for raft, and the location of each entry on disk. The log may be long, so
    /// it is moved, not copied.
    pub(super) fn into_recovered(
        self,
        snapshot: Option<SnapshotInfo>,
    ) -> (Recovered, VecDeque<Place>) {
        let last_index = self.log_end().last_index;
        let base = EntryId {
            index: self.begin.base_index(),
            term: self.begin.base_term().unwrap_or_default(),
        };
        let Replay { hard_state, commit_index, entries, places, last_time_ms, .. } = self;
        let meta = snapshot.map_or(SnapshotMeta::default(), |snapshot| snapshot.meta);
        // A snapshot covers only committed entries.
        let commit_index = commit_index.max(meta.last.index).min(last_index);
        let last_time_ms = if last_index == meta.last.index { meta.time_ms } else { last_time_ms };
        (Recovered { hard_state, commit_index, snapshot, base, entries, last_time_ms }, places)
    }

    /// Returns the index before the first entry.
    pub(crate) fn base_index(&self) -> Index {
        self.begin.base_index()
    }

    /// Returns the id of the entry at `index`, if the log has it or is known to begin after it.
    pub(crate) fn id_at(&self, index: Index) -> Option<EntryId> {
        let term = match index.0.checked_sub(self.base_index().0)? {
            0 => self.begin.base_term()?,
            count => self.entries.get(to_usize(count - 1))?.term,
        };
        Some(EntryId { index, term })
    }

    /// Returns the locations of the entries up to `last`.
    pub(crate) fn retained_until(&self, last: Index) -> Retained {
        let mut retained = Retained::default();
        let entries = self.entries.iter().take_while(|entry| entry.index <= last);
        for (entry, place) in entries.zip(&self.places) {
            retained.push(entry.index, *place);
        }
        retained
    }

    /// Determines where the log begins, once all of it is read. Returns whether the log contains
    /// the last entry of the newest snapshot, or begins right after it.
    pub(super) fn settle_base(
        &mut self,
        snapshot: Option<EntryId>,
        oldest: SegmentName,
    ) -> Result<bool, OpenError> {
        let base_index = self.begin.base_index();
        let covered = snapshot.map_or(Index(0), |last| last.index);
        if covered < base_index {
            return Err(corrupt(oldest, 0, Damage::Hole { first: base_index.next(), snapshot }));
        }
        let Some(last) = snapshot else { return Ok(true) };
        if self.begin.base_term().is_none() {
            if base_index == last.index {
                self.begin = LogStart::Truncated(base_index, Some(last.term));
            } else if let (Some(entry), Some(_)) =
                (self.entries.first().copied(), self.places.pop_front())
            {
                self.entries.remove(0);
                self.begin = LogStart::Truncated(entry.index, Some(entry.term));
            }
        }
        Ok(self.id_at(last.index) == Some(last) && last.term <= self.hard_state.term)
    }

    pub(super) fn log_end(&self) -> LogEnd {
        let last_index = Index(self.begin.base_index().0 + self.entries.len() as u64);
        // Deleted entries may have been replaced later, so only a certain beginning is a limit.
        let base_index = if let LogStart::After(base) = self.begin { base.index } else { Index(0) };
        LogEnd { base_index, last_index, hard_state: self.hard_state }
    }

    pub(super) fn last_entry_term(&self) -> Term {
        self.entries.last().map_or(self.begin.base_term().unwrap_or_default(), |entry| entry.term)
    }

    pub(crate) fn batch(
        &mut self,
        segment: SegmentName,
        offset: u64,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), Inconsistency> {
        let BatchHeader {
            kind,
            first_index,
            last_entry_term,
            hard_state,
            commit_index,
            entry_count,
            ..
        } = *header;
        if self.begin == LogStart::Unknown {
            self.begin = LogStart::Truncated(
                first_index.prev(),
                (entry_count == 0).then_some(last_entry_term),
            );
        }
        self.log_end().check_next(
            &BatchFields { kind, first_index, last_entry_term, hard_state, commit_index },
            entry_count,
        )?;
        let before = first_index.prev();
        let kept = match kind {
            BatchKind::Base => {
                self.begin = LogStart::After(EntryId { index: before, term: last_entry_term });
                0
            }
            BatchKind::Entries if before < self.begin.base_index() => {
                self.begin = LogStart::Truncated(before, None);
                0
            }
            BatchKind::Entries => to_usize(before.0 - self.begin.base_index().0),
        };
        self.entries.truncate(kept);
        self.places.truncate(kept);
        let body_offset = offset + batch::BATCH_HEADER_LEN as u64;
        for (index, entry) in
            (first_index.0..).zip(batch::entries(header, &bytes[batch::BATCH_HEADER_LEN..])?)
        {
            if entry.header.term < self.last_entry_term() {
                return Err(Inconsistency::EntryTermFell);
            }
            self.entries.push(entry.header.meta(Index(index)));
            self.places.push_back(Place::new(
                segment,
                body_offset + entry.offset as u64,
                entry.encoded,
            ));
            self.last_time_ms = entry.header.time_ms;
        }
        if self.last_entry_term() != last_entry_term {
            return Err(Inconsistency::Entries);
        }
        self.sealed =
            kind == BatchKind::Entries && entry_count == 0 && hard_state == self.hard_state;
        self.hard_state = hard_state;
        self.commit_index = commit_index;
        Ok(())
    }
}
