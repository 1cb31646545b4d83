//! The snapshot files of a node: one being taken, one being received, the newest complete one, and
//! older ones to be deleted.
//!
//! A snapshot is written in steps, under a name that ends in `.tmp`. Then the file is synced and
//! renamed, and the directory is synced. A full disk is no failure here, since the log is not
//! affected: the unfinished file is deleted, and the caller may try again.

use std::io;

use raft::{ClusterId, EntryId, TERM_AND_INDEX_LIMIT};

use crate::disk::garbage::{Garbage, TEMPORARY};
use crate::disk::usage::DiskCall;
use crate::disk::{Disk, finish_request, remove_existing};
use crate::error::{OpenError, StoreError};
use crate::snapshot::parity::{PARITY, SnapshotParity};
use crate::snapshot::survey::SnapshotFiles;
use crate::snapshot::unfinished::UnfinishedFile;
use crate::snapshot::{
    SNAPSHOT_DIR, SNAPSHOT_HEADER_LEN, SnapshotEncoder, SnapshotInfo, SnapshotMeta, decode_header,
    snapshot_path,
};

/// Suffix of a damaged snapshot that is set aside.
pub(crate) const DAMAGED: &str = ".damaged";
/// The file of a snapshot that is being received.
pub(super) const INCOMING: &str = "snapshot/incoming.tmp";

#[derive(Debug)]
pub(crate) struct Snapshots {
    cluster_id: ClusterId,
    newest: Option<SnapshotInfo>,
    /// The parity of the newest snapshot, until it is saved.
    unsaved_parity: Option<SnapshotParity>,
    /// Whether the parity has found the disk full, so that another file is deleted first.
    is_parity_postponed: bool,
    /// The complete snapshots that a newer one has replaced, oldest first.
    older: Vec<EntryId>,
    /// The snapshots that must be kept even if they are replaced, because peers are receiving them.
    pinned: Vec<EntryId>,
    taking: Option<SnapshotWriter>,
    incoming: Option<IncomingFile>,
    /// The paths of aborted files, which are deleted as soon as the disk has no request.
    aborted: Vec<String>,
    no_space: bool,
    /// Whether the newest snapshot was found to be damaged.
    pub(crate) is_damaged: bool,
    /// Files that were aborted or overwritten, and are not freed yet.
    pub(crate) garbage: Vec<Garbage>,
}

/// One of the two snapshots that may be unfinished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfinished {
    /// The snapshot that the node takes of its own state.
    Own,
    /// The snapshot that the node receives.
    Incoming,
}

#[derive(Debug)]
struct SnapshotWriter {
    meta: SnapshotMeta,
    /// The encoder of the content, or `None` once that has ended.
    encoder: Option<SnapshotEncoder>,
    file: UnfinishedFile,
}

#[derive(Debug)]
struct IncomingFile {
    last: EntryId,
    file: UnfinishedFile,
    /// The bytes of the file's header that have been received so far.
    header: Vec<u8>,
}

impl Snapshots {
    /// Takes over the snapshot files that recovery has found. Mends the newest, saves its parity,
    /// and deletes the unfinished and replaced ones.
    pub(crate) fn open(
        disk: &mut dyn Disk,
        cluster_id: ClusterId,
        found: SnapshotFiles,
    ) -> Result<Snapshots, OpenError> {
        if !found.has_dir {
            disk.make_dir(SNAPSHOT_DIR)
                .and_then(|()| disk.sync_dir(""))
                .map_err(open_error(SNAPSHOT_DIR))?;
        }
        // First make the name of the newest snapshot durable: it may be only in the page cache, and
        // until then the older one is needed.
        disk.sync_dir(SNAPSHOT_DIR).map_err(open_error(SNAPSHOT_DIR))?;
        if let (Some(newest), Some(block)) = (found.newest, &found.rebuilt) {
            let path = snapshot_path(newest.meta.last);
            let file = disk.open(&path).map_err(open_error(&path))?;
            let written = file.write_at(block.offset, &block.bytes).and_then(|()| file.sync());
            written.map_err(open_error(&path))?;
        }
        let mut snapshots = Snapshots {
            cluster_id,
            newest: found.newest,
            unsaved_parity: None,
            is_parity_postponed: false,
            older: Vec::new(),
            pinned: Vec::new(),
            taking: None,
            incoming: None,
            aborted: Vec::new(),
            no_space: false,
            is_damaged: false,
            garbage: Vec::new(),
        };
        if let Some(parity) = found.parity
            && !parity.is_saved(disk, cluster_id).map_err(open_error(PARITY))?
        {
            snapshots.unsaved_parity = Some(parity);
            while let Some(is_last) = snapshots.parity_step(disk).map_err(open_error(PARITY))? {
                let result = finish_request(disk);
                snapshots.finish_parity_step(is_last, result).map_err(open_error(PARITY))?;
            }
        }
        for leftover in &found.leftovers {
            disk.remove(leftover).map_err(open_error(leftover))?;
        }
        if !found.leftovers.is_empty() {
            disk.sync_dir(SNAPSHOT_DIR).map_err(open_error(SNAPSHOT_DIR))?;
        }
        Ok(snapshots)
    }

    /// Starts a request towards saving the parity of the newest snapshot, if that is due, and
    /// returns whether it is the last. If the disk is full, the parity stays due until deleting
    /// other files has made space.
    pub(crate) fn parity_step(&mut self, disk: &mut dyn Disk) -> io::Result<Option<bool>> {
        let is_postponed = std::mem::take(&mut self.is_parity_postponed);
        let Some(parity) = self.unsaved_parity.as_ref().filter(|_| !is_postponed) else {
            return Ok(None);
        };
        match parity.save_step(disk, self.cluster_id) {
            Err(error) if is_no_space(&error) => Ok(None),
            is_last => is_last.map(Some),
        }
    }

    /// Takes the result of the request that `parity_step` has started.
    pub(crate) fn finish_parity_step(
        &mut self,
        is_last: bool,
        result: io::Result<()>,
    ) -> io::Result<()> {
        match result {
            Err(error) if is_no_space(&error) => self.is_parity_postponed = true,
            Err(error) => return Err(error),
            Ok(()) if is_last => self.unsaved_parity = None,
            Ok(()) => {}
        }
        Ok(())
    }

    pub(crate) fn newest(&self) -> Option<SnapshotInfo> {
        self.newest
    }

    pub(crate) fn no_space(&self) -> bool {
        self.no_space
    }

    // Unfinished snapshots.

    pub(crate) fn begin(&mut self, meta: SnapshotMeta) {
        assert!(self.taking.is_none(), "a snapshot of {} while another is taken", meta.last);
        assert!(
            self.newest.is_none_or(|newest| newest.meta.last <= meta.last),
            "a snapshot of {} behind a newer one",
            meta.last
        );
        self.no_space = false;
        self.taking = Some(SnapshotWriter {
            meta,
            encoder: Some(SnapshotEncoder::new(self.cluster_id, meta)),
            file: UnfinishedFile::new(snapshot_path(meta.last) + TEMPORARY),
        });
    }

    /// Returns the last entry of the snapshot that is being taken.
    pub(crate) fn taking(&self) -> Option<EntryId> {
        self.taking.as_ref().map(|taking| taking.meta.last)
    }

    pub(crate) fn write(&mut self, content: &[u8]) {
        if let Some(SnapshotWriter { encoder, file, .. }) = &mut self.taking {
            let encoder = encoder.as_mut().expect("the snapshot has not ended");
            file.add(|bytes| encoder.push(content, bytes));
        }
    }

    pub(crate) fn begin_incoming(&mut self, last: EntryId) {
        self.abort(Unfinished::Incoming);
        self.no_space = false;
        let file = UnfinishedFile::new(INCOMING.to_owned());
        self.incoming = Some(IncomingFile { last, file, header: Vec::new() });
    }

    pub(crate) fn write_incoming(&mut self, bytes: &[u8]) {
        if let Some(IncomingFile { file, header, .. }) = &mut self.incoming {
            let missing = SNAPSHOT_HEADER_LEN - header.len();
            header.extend_from_slice(&bytes[..bytes.len().min(missing)]);
            file.add(|buffer| buffer.extend_from_slice(bytes));
        }
    }

    pub(crate) fn incoming_len(&self) -> Option<(EntryId, u64)> {
        self.incoming.as_ref().map(|incoming| (incoming.last, incoming.file.len()))
    }

    /// Notes that a snapshot gets no more bytes.
    pub(crate) fn end(&mut self, which: Unfinished) {
        if let (Unfinished::Own, Some(taking)) = (which, &mut self.taking)
            && let Some(encoder) = taking.encoder.take()
        {
            taking.file.add(|bytes| encoder.finish(bytes));
        }
        if let Some(file) = self.file_mut(which) {
            file.is_complete = true;
        }
    }

    pub(crate) fn unwritten_len(&self, which: Unfinished) -> u64 {
        self.file(which).map_or(0, UnfinishedFile::unwritten_len)
    }

    pub(crate) fn is_synced(&self, which: Unfinished) -> bool {
        self.file(which).is_some_and(UnfinishedFile::is_synced)
    }

    /// Starts the next write or sync of a snapshot, and returns its kind. Returns `None` if there
    /// is nothing to do.
    pub(crate) fn step(
        &mut self,
        disk: &mut dyn Disk,
        which: Unfinished,
    ) -> Result<Option<DiskCall>, StoreError> {
        let Some(file) = self.file_mut(which) else { return Ok(None) };
        let kind = file.next_request();
        let started = file.step(disk);
        self.finish_step(which, started).map(|_| kind)
    }

    /// Takes the result of work on an unfinished snapshot, and returns whether it has succeeded. If
    /// it has failed because the disk is full, the snapshot is aborted.
    pub(crate) fn finish_step(
        &mut self,
        which: Unfinished,
        result: io::Result<()>,
    ) -> Result<bool, StoreError> {
        match result {
            Ok(()) => Ok(true),
            Err(error) if is_no_space(&error) => {
                self.abort_for_space(which);
                Ok(false)
            }
            Err(error) => {
                let path = self.file(which).map_or(SNAPSHOT_DIR, |file| &file.path);
                Err(store_error(path, "write or sync")(error))
            }
        }
    }

    /// Aborts a snapshot, if there is one. Call `remove_aborted` afterwards.
    pub(crate) fn abort(&mut self, which: Unfinished) {
        let file = self.take_file(which).filter(UnfinishedFile::exists);
        self.aborted.extend(file.map(|file| file.path));
    }

    /// Aborts a snapshot because the disk has no space for it, or for the log that would follow it.
    pub(crate) fn abort_for_space(&mut self, which: Unfinished) {
        self.no_space |= self.file(which).is_some();
        self.abort(which);
    }

    /// Deletes the files of aborted snapshots.
    pub(crate) fn remove_aborted(&mut self, disk: &mut dyn Disk) -> Result<(), StoreError> {
        for path in std::mem::take(&mut self.aborted) {
            self.garbage.extend(Garbage::hold(disk, &path));
            remove_existing(disk, &path).map_err(store_error(&path, "remove"))?;
        }
        Ok(())
    }

    /// Makes a synced snapshot the newest, by renaming it and starting the sync of its directory.
    /// Returns `None` if it is aborted instead, because it is unusable or the disk is full.
    pub(crate) fn publish(
        &mut self,
        disk: &mut dyn Disk,
        which: Unfinished,
    ) -> Result<Option<SnapshotInfo>, StoreError> {
        let meta = match which {
            Unfinished::Own => self.taking.as_ref().map(|taking| taking.meta),
            Unfinished::Incoming => self.incoming_meta(),
        };
        let Some((meta, file)) = meta.zip(self.file(which)) else {
            self.abort(which);
            return Ok(None);
        };
        assert!(file.is_synced(), "the snapshot {} is not synced", meta.last);
        let last = meta.last;
        let overwritten = Garbage::hold(disk, &snapshot_path(last));
        let renamed = disk.rename(&file.path, &snapshot_path(last));
        if !self.finish_step(which, renamed)? {
            return Ok(None);
        }
        let file = self.take_file(which).expect("it was just renamed");
        // An unfinished snapshot of our own that ends earlier is no longer useful.
        if self.taking().is_some_and(|taking| taking <= last) {
            self.abort(Unfinished::Own);
        }
        disk.start_sync_dir(SNAPSHOT_DIR);
        let info = SnapshotInfo { meta, len: file.len() };
        self.garbage.extend(overwritten);
        self.is_damaged = false;
        self.unsaved_parity = Some(SnapshotParity { last, parity: file.parity });
        let replaced = self.newest.replace(info).map(|newest| newest.meta.last);
        self.older.extend(replaced.filter(|replaced| *replaced != last));
        Ok(Some(info))
    }

    /// Returns what the header of the received snapshot says, if that is the announced snapshot and
    /// can become the newest.
    fn incoming_meta(&self) -> Option<SnapshotMeta> {
        let IncomingFile { last, header, .. } = self.incoming.as_ref()?;
        let meta = decode_header(header.first_chunk()?, self.cluster_id).ok()?;
        // The log must be able to continue after it.
        let is_possible =
            last.index.0 < TERM_AND_INDEX_LIMIT - 1 && last.term.0 < TERM_AND_INDEX_LIMIT;
        let is_newer = self.newest.is_none_or(|newest| newest.meta.last < *last);
        (meta.last == *last && is_newer && is_possible).then_some(meta)
    }

    fn file(&self, which: Unfinished) -> Option<&UnfinishedFile> {
        match which {
            Unfinished::Own => self.taking.as_ref().map(|taking| &taking.file),
            Unfinished::Incoming => self.incoming.as_ref().map(|incoming| &incoming.file),
        }
    }

    fn file_mut(&mut self, which: Unfinished) -> Option<&mut UnfinishedFile> {
        match which {
            Unfinished::Own => self.taking.as_mut().map(|taking| &mut taking.file),
            Unfinished::Incoming => self.incoming.as_mut().map(|incoming| &mut incoming.file),
        }
    }

    fn take_file(&mut self, which: Unfinished) -> Option<UnfinishedFile> {
        match which {
            Unfinished::Own => self.taking.take().map(|taking| taking.file),
            Unfinished::Incoming => self.incoming.take().map(|incoming| incoming.file),
        }
    }

    // Complete snapshots.

    /// Whether there is a complete snapshot that ends with `last`.
    pub(crate) fn has(&self, last: EntryId) -> bool {
        self.newest.is_some_and(|newest| newest.meta.last == last) || self.older.contains(&last)
    }

    pub(crate) fn pin(&mut self, pinned: Vec<EntryId>) {
        self.pinned = pinned;
    }

    /// Returns the oldest complete snapshot that is no longer needed.
    pub(crate) fn removable(&self) -> Option<EntryId> {
        self.older.iter().copied().find(|last| !self.pinned.contains(last))
    }

    /// Returns the number of complete snapshots that are no longer needed.
    pub(crate) fn removable_count(&self) -> usize {
        self.older.iter().filter(|last| !self.pinned.contains(last)).count()
    }

    /// Stops tracking a replaced snapshot, whose file the caller is about to delete.
    pub(crate) fn forget(&mut self, last: EntryId) {
        self.older.retain(|older| *older != last);
    }
}

/// Whether a file operation has failed because the disk is full.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub(crate) fn open_error(file: &str) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { file: file.to_owned(), source }
}

pub(crate) fn store_error(file: &str, what: &'static str) -> impl Fn(io::Error) -> StoreError {
    move |source| StoreError::Io { file: file.to_owned(), what, source }
}

#[cfg(test)]
mod tests {
    use raft::{Index, Term};

    use super::*;
    use crate::fake::FakeDisk;
    use crate::snapshot::survey::survey;

    /// Receives, writes and syncs these bytes as the snapshot that ends with `last`.
    fn receive(snapshots: &mut Snapshots, disk: &mut FakeDisk, last: EntryId, bytes: &[u8]) {
        snapshots.begin_incoming(last);
        snapshots.remove_aborted(disk).unwrap();
        snapshots.write_incoming(bytes);
        snapshots.end(Unfinished::Incoming);
        while snapshots.step(disk, Unfinished::Incoming).unwrap().is_some() {
            finish_request(disk).unwrap();
        }
    }

    #[test]
    fn a_large_aborted_snapshot_is_freed_in_slices() {
        let mut disk = FakeDisk::new();
        let cluster_id = ClusterId(5);
        let (found, _) = survey(&mut disk, cluster_id, &mut ()).unwrap();
        let mut snapshots = Snapshots::open(&mut disk, cluster_id, found).unwrap();
        for len in [3 << 20, 1] {
            receive(&mut snapshots, &mut disk, EntryId::default(), &vec![1; len]);
        }
        let mut garbage = snapshots.garbage.pop();
        for _ in 0..3 {
            garbage = garbage.expect("a part is left").shorten(&mut disk, 1 << 20).unwrap();
        }
        assert!(
            garbage.is_none() && disk.content(INCOMING).is_some(),
            "the next file of this name stays"
        );
    }

    #[test]
    fn a_received_snapshot_whose_index_or_term_is_at_the_limit_is_refused() {
        let mut disk = FakeDisk::new();
        let cluster_id = ClusterId(5);
        let (found, _) = survey(&mut disk, cluster_id, &mut ()).expect("it is healthy");
        let mut snapshots = Snapshots::open(&mut disk, cluster_id, found).expect("it is healthy");
        let limit = TERM_AND_INDEX_LIMIT;
        for (index, term, is_taken_in) in [
            (limit - 1, 1, false),
            (u64::MAX, 1, false),
            (1, limit, false),
            (limit - 2, limit - 1, true),
        ] {
            let last = EntryId { index: Index(index), term: Term(term) };
            let mut bytes = Vec::new();
            SnapshotEncoder::new(cluster_id, SnapshotMeta { last, time_ms: 0 }).finish(&mut bytes);
            receive(&mut snapshots, &mut disk, last, &bytes);
            let finished = snapshots.publish(&mut disk, Unfinished::Incoming).unwrap();
            assert_eq!(finished.is_some(), is_taken_in, "{last}");
        }
    }
}
