//! Keeps `promised` up to date. Part of [`Store`].

use std::io;

use raft::{EntryId, Start};

use crate::directory::identity::{IDENTITY, IDENTITY_COPY, begin_copy, rename_temporary};
use crate::directory::promised::{PROMISED, Promised, Roster};
use crate::directory::starts::STARTS;
use crate::disk::{create_anew, never_retried, remove_existing};
use crate::error::StoreError;
use crate::limits::{BLOCK_LEN, PROTECTED_SEGMENT_LEN_MIN};
use crate::log::free_segments::FreeSegments;
use crate::log::segment::SegmentName;
use crate::snapshot::files::{is_no_space, store_error};
use crate::store::Store;

const BLOCK: u64 = BLOCK_LEN as u64;

/// How far the files of `promised` have followed the record in memory. All numbers are values of
/// its `sequence`.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    files: [u64; 2],
    /// The change that named the current segment.
    pub(super) segment: u64,
    /// The last change of the roster.
    roster: u64,
}

impl Recorded {
    /// The last change that both files have.
    pub(super) fn in_both(&self) -> u64 {
        self.files[0].min(self.files[1])
    }
}

/// The next step of protecting a directory. Saves may come between any two of them.
#[derive(Debug)]
pub(super) enum Protecting {
    WriteIdentity,
    CreateFiles,
    WritePromised,
    CopyPromised(Promised),
    /// The new identity decides: before it, the other files do not count.
    RenameIdentity(Promised),
    WriteIdentityCopy,
    RenameIdentityCopy,
}

impl Store {
    /// Whether `protect_step` has steps left.
    pub fn needs_protection(&self) -> bool {
        self.protecting.is_some()
    }

    /// Makes one sync towards protecting the directory against damage. Older programs cannot open
    /// it afterwards. `starts` are those that `record_start` has returned. Returns false if it can
    /// do nothing now, because a sync is pending or the disk is full.
    pub fn protect_step(&mut self, roster: Roster, starts: Vec<Start>) -> Result<bool, StoreError> {
        if self.pending.is_some() {
            return Ok(false);
        }
        match self.promised {
            None if matches!(self.protecting, Some(Protecting::WriteIdentity)) => {}
            None if !self.spare.is_ready_for(BLOCK) => return self.next_segment_step(BLOCK),
            Some(_) if !self.has_room(BLOCK) => return self.next_segment_step(BLOCK),
            _ => {}
        }
        let present = Promised {
            sequence: 1,
            hard_state: self.hard_state,
            first: SegmentName::FIRST,
            segment: self.current.header(self.identity.cluster_id),
            offset: self.used,
            last: self.written_last_id(),
            is_closed: false,
            floor: None,
            starts,
            roster,
        };
        self.poison_on_error(|store| match store.advance_protection(present) {
            Err(error) if is_no_space(&error) => {
                // If only the copy of the identity is missing, the scrub tries again.
                store.protecting = store.promised.is_none().then_some(Protecting::WriteIdentity);
                Ok(false)
            }
            done => done.map(|()| true).map_err(store_error(PROMISED[0], "write")),
        })
    }

    fn advance_protection(&mut self, present: Promised) -> io::Result<()> {
        let (disk, identity) = (&mut *self.disk, &self.identity);
        let Some(step) = self.protecting.take() else { return Ok(()) };
        self.protecting = Some(match step {
            Protecting::WriteIdentity => {
                begin_copy(disk, identity)?;
                // Already now: tiny segments could change faster than the next steps record them.
                self.segment_len = self.segment_len.max(PROTECTED_SEGMENT_LEN_MIN);
                self.free = FreeSegments::open(disk, self.segment_len).map_err(never_retried)?;
                Protecting::CreateFiles
            }
            Protecting::CreateFiles => {
                PROMISED.into_iter().try_for_each(|path| create_anew(disk, path).map(drop))?;
                disk.sync_dir("").map_err(never_retried)?;
                Protecting::WritePromised
            }
            Protecting::CopyPromised(written) => {
                written.write_copy(disk, identity, PROMISED[1])?;
                Protecting::RenameIdentity(written)
            }
            // A new vote or segment must be recorded first.
            Protecting::RenameIdentity(written)
                if (written.hard_state, written.segment)
                    == (present.hard_state, present.segment) =>
            {
                rename_temporary(disk, IDENTITY)?;
                self.recorded.files = [written.sequence; 2];
                self.promised = Some(Promised { roster: present.roster, ..written });
                // The next batch needs a new segment, whose record also saves the roster.
                self.current.size = self.used;
                Protecting::WriteIdentityCopy
            }
            Protecting::WritePromised | Protecting::RenameIdentity(_) => {
                present.write_copy(disk, identity, PROMISED[0])?;
                Protecting::CopyPromised(present)
            }
            Protecting::WriteIdentityCopy => {
                remove_existing(disk, STARTS)?;
                begin_copy(disk, identity)?;
                Protecting::RenameIdentityCopy
            }
            Protecting::RenameIdentityCopy => return rename_temporary(disk, IDENTITY_COPY),
        });
        Ok(())
    }

    /// `None`: the directory is not protected.
    pub fn promised(&self) -> Option<&Promised> {
        self.promised.as_ref()
    }

    /// Replaces the roster. Call `record_step` until `has_unrecorded_roster` returns false.
    pub fn set_roster(&mut self, roster: Roster) {
        self.recorded.roster = self.change_record(|promised| promised.roster = roster);
    }

    pub fn has_unrecorded_roster(&self) -> bool {
        self.recorded.in_both() < self.recorded.roster
    }

    /// Whether the log reaches further than `promised` says. Until `record_step` is called, the
    /// loss of all later batches looks like a torn write.
    pub fn has_unrecorded_reach(&self) -> bool {
        self.promised.as_ref().is_some_and(|promised| promised.offset < self.reach())
    }

    /// Whether one file of `promised` is older than the record.
    pub fn has_lagging_copy(&self) -> bool {
        self.promised.as_ref().is_some_and(|promised| self.recorded.in_both() < promised.sequence)
    }

    /// Brings one file of `promised` up to date, with one sync. That is the older file, so that a
    /// torn write loses nothing.
    pub fn record_step(&mut self) -> Result<(), StoreError> {
        if self.pending.is_none() && self.has_unrecorded_reach() {
            self.change_record(|_| {});
        }
        self.poison_on_error(|store| {
            let (Some(promised), files) = (&store.promised, &mut store.recorded.files) else {
                return Ok(());
            };
            let older = usize::from(files[1] < files[0]);
            files[older] = promised.sequence;
            promised
                .write_copy(&mut *store.disk, &store.identity, PROMISED[older])
                .map_err(store_error(PROMISED[older], "write"))
        })
    }

    /// Brings both files of `promised` up to date.
    pub fn record_reach(&mut self) -> Result<(), StoreError> {
        self.record(|_| {})
    }

    /// Before a clean stop: seals the log, and records that it ends here.
    pub fn close(&mut self) -> Result<(), StoreError> {
        // The next start would take a missing copy of the identity for damage.
        while self.needs_protection()
            && let Some(Promised { roster, starts, .. }) = self.promised.clone()
            && self.protect_step(roster, starts)?
        {}
        if self.needs_seal() {
            self.seal()?;
        }
        let is_closed = self.pending.is_none();
        self.record(|promised| promised.is_closed = is_closed)
    }

    /// A batch is synced. Records its term and vote if they are new, before anything relies on
    /// them.
    pub(super) fn record_vote(&mut self) -> Result<(), StoreError> {
        let is_outdated =
            |promised: &Promised| promised.hard_state != self.hard_state || promised.is_closed;
        if self.promised.as_ref().is_some_and(is_outdated) { self.record_reach() } else { Ok(()) }
    }

    /// Changes the record, and writes both of its files.
    pub(super) fn record(&mut self, change: impl FnOnce(&mut Promised)) -> Result<(), StoreError> {
        self.change_record(change);
        PROMISED.iter().try_for_each(|_| self.record_step())
    }

    /// Changes the record in memory, and adds the synced end of the log. Returns its `sequence`.
    pub(super) fn change_record(&mut self, change: impl FnOnce(&mut Promised)) -> u64 {
        let (last, reach) = (self.written_last_id(), self.reach());
        let Some(promised) = &mut self.promised else { return 0 };
        if self.pending.is_none() {
            (promised.hard_state, promised.last, promised.offset) =
                (self.hard_state, last, promised.offset.max(reach));
            promised.floor.take_if(|floor| floor.rank() <= last.rank());
        }
        promised.is_closed = false;
        change(promised);
        promised.sequence += 1;
        promised.sequence
    }

    /// Where the batches end that anything relies on. Nothing relies on a seal.
    fn reach(&self) -> u64 {
        if self.sealed { self.used.saturating_sub(BLOCK) } else { self.used }
    }

    fn written_last_id(&self) -> EntryId {
        EntryId { index: self.written_last(), term: self.terms.last() }
    }
}
