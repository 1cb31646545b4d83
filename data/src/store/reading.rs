//! Reads entries, from memory or disk, and the files of snapshots. Part of [`Store`].

use std::borrow::Cow;
use std::io;

use raft::{EntryId, InMemory, Index};

use crate::disk::{Request, is_lost, salvage};
use crate::error::StoreError;
use crate::limits::{READ_AHEAD_LEN_MAX, READ_LEN_MAX};
use crate::log::segment::Place;
use crate::snapshot::files::store_error;
use crate::snapshot::snapshot_path;
use crate::store::Store;
use crate::store::requests::Job;

/// A read of a file.
#[derive(Debug)]
pub(super) struct Read {
    path: String,
    offset: u64,
    len: u64,
    /// The length of the file, or 0 if it is lost.
    file_len: u64,
    purpose: Purpose,
}

#[derive(Debug)]
pub(super) enum Purpose {
    /// The entries from `first` on, which lie at these places of one segment. The first place has
    /// the entry `wanted`.
    Entries {
        wanted: Index,
        first: Index,
        places: Vec<Place>,
    },
    Snapshot(EntryId),
    Scrub,
    Reindex,
}

/// The result of [`Store::start_snapshot_read`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotPart {
    /// The length of the snapshot's file, or `None` if the snapshot does not exist (any more), or
    /// cannot be read.
    pub file_len: Option<u64>,
    pub bytes: Vec<u8>,
}

impl Store {
    /// Appends the encoded entries `first..=last` to `out`. It waits for the disk unless they are
    /// in memory.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] if an entry is damaged on disk, which leaves the store usable.
    /// Reading from disk can also fail with [`StoreError::Io`] or [`StoreError::Poisoned`].
    ///
    /// # Panics
    ///
    /// If the range is not within the log.
    pub fn read(&mut self, first: Index, last: Index, out: &mut Vec<u8>) -> Result<(), StoreError> {
        self.assert_present(first, last);
        for index in first.0..=last.0 {
            out.extend_from_slice(self.get_or_load(Index(index), last, READ_LEN_MAX)?);
        }
        Ok(())
    }

    /// Returns the encoded entries `first..=last`. They are not copied unless some were evicted.
    ///
    /// # Errors
    ///
    /// Those of [`Store::read`].
    ///
    /// # Panics
    ///
    /// If the range is not within the log.
    pub fn entries(&mut self, first: Index, last: Index) -> Result<Cow<'_, [u8]>, StoreError> {
        self.assert_present(first, last);
        let mut copy = Vec::new();
        if self.cache.range(first, last).is_none() {
            self.read(first, last, &mut copy)?;
        }
        Ok(self.cache.range(first, last).map_or(Cow::Owned(copy), Cow::Borrowed))
    }

    /// Returns one encoded entry. It reads ahead, since entries are usually requested in order.
    ///
    /// # Errors
    ///
    /// Those of [`Store::read`].
    ///
    /// # Panics
    ///
    /// If `index` is not in the log.
    pub fn entry(&mut self, index: Index) -> Result<&[u8], StoreError> {
        self.assert_present(index, index);
        self.get_or_load(index, self.last_index(), READ_AHEAD_LEN_MAX)
    }

    /// Starts to bring the entries from `first` on into memory, with one read of about `len` bytes.
    /// If `first` turns out to be damaged, `is_unreadable_from` says so.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be accessed, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    ///
    /// # Panics
    ///
    /// If `first` is not in the log.
    pub fn read_ahead(&mut self, first: Index, len: u64) -> Result<(), StoreError> {
        self.assert_present(first, first);
        self.start_load(first, self.last_index(), usize::try_from(len).unwrap_or(usize::MAX))
    }

    /// Checks that no read has found damage in an entry after `applied`. A snapshot could not
    /// repair that.
    ///
    /// # Errors
    ///
    /// [`StoreError::Corrupt`] if one has.
    pub fn check_readable_after(&self, applied: Index) -> Result<(), StoreError> {
        let damaged = self.repairs.entry;
        let is_needed = applied.max(self.base.index) < damaged && damaged <= self.written_last();
        if is_needed { Err(self.corrupt(damaged)) } else { Ok(()) }
    }

    /// Returns which entries `entry` and `entries` can provide without reading the disk.
    pub fn in_memory(&self) -> InMemory {
        let newest = self.cache.indexes();
        let newest_from = if newest.is_empty() { self.last_index().next() } else { newest.start };
        InMemory { newest_from, loaded: self.loaded.metas() }
    }

    /// Starts to read at most `len_max` bytes of a complete snapshot's file, from `offset` on.
    /// `take_snapshot_part` then returns them.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the read fails for another reason than lost data, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn start_snapshot_read(
        &mut self,
        last: EntryId,
        offset: u64,
        len_max: u64,
    ) -> Result<(), StoreError> {
        self.step(|store| {
            store.snapshot_part = None;
            if !store.snapshots.has(last) {
                store.snapshot_part = Some(SnapshotPart { file_len: None, bytes: Vec::new() });
                return Ok(());
            }
            store.start_read(snapshot_path(last), offset, len_max, Purpose::Snapshot(last))
        })
    }

    /// Returns the result of the last `start_snapshot_read`, once it has completed.
    pub fn take_snapshot_part(&mut self) -> Option<SnapshotPart> {
        self.snapshot_part.take()
    }

    /// Starts to read up to `len_max` bytes of a file that may be damaged or lost.
    pub(super) fn start_read(
        &mut self,
        path: String,
        offset: u64,
        len_max: u64,
        purpose: Purpose,
    ) -> Result<(), StoreError> {
        let mut read = Read { path, offset, len: 0, file_len: 0, purpose };
        let is_current = matches!(read.purpose, Purpose::Entries { .. })
            && read.path == self.current.header.name.path();
        let opened;
        let file = if is_current {
            &self.current.file
        } else {
            opened = match self.disk.open(&read.path) {
                Err(error) if is_lost(&error) => return self.finish_read(read, Err(error)),
                file => file.map_err(store_error(&read.path, "open"))?,
            };
            &opened
        };
        read.file_len = file.size().map_err(store_error(&read.path, "read"))?;
        read.len = read.file_len.saturating_sub(offset).min(len_max);
        if read.len == 0 {
            return self.finish_read(read, Ok(Vec::new()));
        }
        file.start(Request::Read { offset, len: usize::try_from(read.len).unwrap_or(usize::MAX) });
        self.expect(Job::Read(read));
        Ok(())
    }

    pub(super) fn finish_read(
        &mut self,
        read: Read,
        result: io::Result<Vec<u8>>,
    ) -> Result<(), StoreError> {
        let Read { path, offset, len, file_len, purpose } = read;
        let failed = store_error(&path, "read");
        // After a failure, read block by block, so that only the bad blocks are lost.
        let salvaged = |store: &mut Store, result: io::Result<Vec<u8>>| {
            result.or_else(|_| {
                let mut bytes = Vec::new();
                salvage(&mut *store.disk, &path, offset, len, &mut bytes).map(|()| bytes)
            })
        };
        match purpose {
            Purpose::Entries { wanted, first, places } => {
                let mut bytes = salvaged(self, result).map_err(failed)?;
                // As in recovery, a truncation that has removed only zeros is harmless.
                bytes.resize(span_len(&places), 0);
                self.loaded.replace(first, &places, &bytes);
                self.check_loaded(wanted);
                Ok(())
            }
            Purpose::Scrub => {
                let bytes = salvaged(self, result).map_err(failed)?;
                self.check_scrubbed(&bytes, file_len).map_err(store_error(&path, "repair"))
            }
            Purpose::Reindex => {
                let bytes = salvaged(self, result).map_err(failed)?;
                self.continue_reindex(&bytes);
                Ok(())
            }
            Purpose::Snapshot(last) => {
                let newest = self.snapshot().filter(|newest| newest.meta.last == last);
                let is_cut = |bytes: &Vec<u8>| {
                    (bytes.len() as u64) < len || newest.is_some_and(|newest| file_len < newest.len)
                };
                self.snapshot_part = Some(match result {
                    Ok(bytes) if !is_cut(&bytes) => {
                        SnapshotPart { file_len: Some(file_len), bytes }
                    }
                    Err(error) if !is_lost(&error) => return Err(failed(error)),
                    lost => {
                        let error = lost.err().unwrap_or(io::ErrorKind::UnexpectedEof.into());
                        if newest.is_some() {
                            self.found_in_snapshot(format!("{path}: {error}"));
                        }
                        SnapshotPart { file_len: None, bytes: Vec::new() }
                    }
                });
                Ok(())
            }
        }
    }

    fn assert_present(&self, first: Index, last: Index) {
        let base = self.first_index().prev();
        let end = self.last_index();
        assert!(
            base < first && last <= end,
            "entries {first} to {last} were asked for, the log has those behind {base} up to {end}"
        );
    }

    /// Returns one encoded entry, if it is in memory.
    fn cached_entry(&self, index: Index) -> Option<&[u8]> {
        self.cache.get(index).or_else(|| self.loaded.get(index))
    }

    /// Returns an encoded entry. If it is not in memory, it waits until `start_load` is done.
    fn get_or_load(
        &mut self,
        index: Index,
        last: Index,
        len_max: usize,
    ) -> Result<&[u8], StoreError> {
        if self.cached_entry(index).is_none() {
            self.start_load(index, last, len_max)?;
            self.wait()?;
        }
        self.cached_entry(index).ok_or_else(|| self.corrupt(index))
    }

    /// Starts to load an entry together with its successors, up to `last` and up to `len_max` bytes
    /// of its segment. Headers of batches may lie between them.
    fn start_load(&mut self, index: Index, last: Index, len_max: usize) -> Result<(), StoreError> {
        self.step(|store| {
            if store.cached_entry(index).is_some() {
                return Ok(());
            }
            if index <= store.base.index {
                store.coverage.mark("retained entries are read");
            }
            let mut places = store.places_from(index, last);
            let (first_index, first) = places.next().expect("the entry is in the log");
            let near = places.map(|(_, place)| place).take_while(|later| {
                later.segment() == first.segment() && later.range_from(&first).end <= len_max
            });
            let places: Vec<Place> = std::iter::once(first).chain(near).collect();
            let len = span_len(&places);
            if let Some(bytes) = store.replay_cache.get(first.segment(), first.offset(), len) {
                store.loaded.replace(first_index, &places, bytes);
                store.check_loaded(index);
                return Ok(());
            }
            let purpose = Purpose::Entries { wanted: index, first: first_index, places };
            store.start_read(first.segment().path(), first.offset(), len as u64, purpose)
        })
    }

    /// Returns the places of the entries from `index` to `last` that are only on disk, each with
    /// its first entry. That of a retained entry may begin earlier.
    fn places_from(&self, index: Index, last: Index) -> impl Iterator<Item = (Index, Place)> {
        let retained = (index <= self.base.index).then(|| self.retained.runs_from(index));
        let others = (index.max(self.base.index.next()).0..=last.0)
            .map(Index)
            .take_while(move |later| *later == index || self.cache.get(*later).is_none())
            .map(|index| (index, self.places[self.position(index)]));
        retained.into_iter().flatten().chain(others)
    }

    fn place_of(&self, index: Index) -> Place {
        self.places_from(index, index).next().expect("the entry is in the log").1
    }

    /// Notes for the repair that an entry is damaged, if it has just been read in vain.
    fn check_loaded(&mut self, index: Index) {
        // It may have been compacted while it was read.
        if self.first_index() <= index && self.loaded.get(index).is_none() {
            let damage = self.corrupt(index).to_string();
            self.repairs.entry = self.repairs.entry.max(index);
            self.repairs.found_in_log(self.place_of(index).segment(), damage);
        }
    }

    fn corrupt(&self, index: Index) -> StoreError {
        let place = self.place_of(index);
        StoreError::Corrupt { segment: place.segment(), offset: place.offset(), index }
    }
}

/// Returns the number of bytes from the first of these places to the end of the last.
fn span_len(places: &[Place]) -> usize {
    places[places.len() - 1].range_from(&places[0]).end
}
