//! Keeps `promised` up to date. Part of [`Store`].

use raft::{EntryId, Start};

use crate::directory::identity::{IDENTITY, IDENTITY_COPY, write_copy};
use crate::directory::promised::{PROMISED, Promised, Roster};
use crate::directory::starts::STARTS;
use crate::disk::remove_existing;
use crate::error::StoreError;
use crate::limits::{BLOCK_LEN, PROTECTED_SEGMENT_LEN_MIN};
use crate::log::free_segments::FreeSegments;
use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::files::{is_no_space, store_error};
use crate::store::Store;

const BLOCK: u64 = BLOCK_LEN as u64;

impl Store {
    /// Protects the directory against damage. Older programs cannot open it afterwards. `starts`
    /// are those that `record_start` has returned. Does nothing during a save, or on a full disk:
    /// call it again until `promised` returns something.
    pub fn protect(&mut self, roster: Roster, starts: Vec<Start>) -> Result<(), StoreError> {
        if self.promised.is_some() || !self.is_idle() || !self.prepare_spare(BLOCK)? {
            return Ok(());
        }
        let mut promised = Promised {
            sequence: 0,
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
        self.poison_on_error(|store| {
            let (disk, identity) = (&mut *store.disk, &store.identity);
            // The new identity decides: before it, the other files do not count.
            match promised.write(disk, identity).and_then(|()| write_copy(disk, IDENTITY, identity))
            {
                Err(error) if is_no_space(&error) => return Ok(()),
                written => written.map_err(store_error(PROMISED[0], "write"))?,
            }
            match remove_existing(disk, STARTS)
                .and_then(|()| write_copy(disk, IDENTITY_COPY, identity))
            {
                Err(error) if is_no_space(&error) => {} // the scrub tries again
                written => written.map_err(store_error(IDENTITY_COPY, "write"))?,
            }
            store.promised = Some(promised);
            store.segment_len = store.segment_len.max(PROTECTED_SEGMENT_LEN_MIN);
            store.free = FreeSegments::open(disk, store.segment_len)
                .map_err(store_error(LOG_DIR, "listing"))?;
            store.roll(BLOCK)
        })
    }

    /// `None`: the directory is not protected.
    pub fn promised(&self) -> Option<&Promised> {
        self.promised.as_ref()
    }

    /// Replaces the roster, durably.
    pub fn set_roster(&mut self, roster: Roster) -> Result<(), StoreError> {
        self.record(|promised| promised.roster = roster)
    }

    /// Whether the log reaches further than `promised` says. Until `record_reach` is called, the
    /// loss of all later batches looks like a torn write.
    pub fn has_unrecorded_reach(&self) -> bool {
        self.pending.is_none()
            && self.promised.as_ref().is_some_and(|promised| promised.offset < self.reach())
    }

    pub fn record_reach(&mut self) -> Result<(), StoreError> {
        self.record(|_| {})
    }

    /// Before a clean stop: seals the log, and records that it ends here.
    pub fn close(&mut self) -> Result<(), StoreError> {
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

    /// Writes `promised` with a change, and with the synced end of the log.
    pub(super) fn record(&mut self, change: impl FnOnce(&mut Promised)) -> Result<(), StoreError> {
        self.poison_on_error(|store| {
            let (last, reach) = (store.written_last_id(), store.reach());
            let Some(promised) = &mut store.promised else { return Ok(()) };
            if store.pending.is_none() {
                (promised.hard_state, promised.last, promised.offset) =
                    (store.hard_state, last, promised.offset.max(reach));
                promised.floor.take_if(|floor| floor.rank() <= last.rank());
            }
            promised.is_closed = false;
            change(promised);
            promised
                .write(&mut *store.disk, &store.identity)
                .map_err(store_error(PROMISED[0], "write"))
        })
    }

    /// Where the batches end that anything relies on. Nothing relies on a seal.
    fn reach(&self) -> u64 {
        if self.sealed { self.used.saturating_sub(BLOCK) } else { self.used }
    }

    fn written_last_id(&self) -> EntryId {
        EntryId { index: self.written_last(), term: self.terms.last() }
    }
}
