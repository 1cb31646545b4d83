//! The snapshot files of a node: one being taken, one being received, the newest complete one, and
//! older ones to be deleted.
//!
//! A snapshot is written in slices, under a name that ends in `.tmp`. A slice never waits for the
//! disk: the system only starts to write it, so that little is left to sync at the end. Then the
//! file is synced and renamed, and the directory is synced. A full disk is no failure here, since
//! the log is not affected: the unfinished file is deleted, and the caller may try again.
//!
//! A virtual disk may keep a whole snapshot in its cache until some file is synced. Usually the
//! syncs of the log empty that cache. While the log is idle, the caller should sync the snapshot
//! in parts. Otherwise its last sync could take longer than an election timeout.

use std::io;

use raft::{ClusterId, EntryId, TERM_AND_INDEX_LIMIT};

use crate::disk::garbage::{Garbage, TEMPORARY};
use crate::disk::{Disk, File, create_anew};
use crate::error::{OpenError, StoreError};
use crate::limits::SNAPSHOT_SYNC_LEN;
use crate::parity::Parity;
use crate::snapshot::parity::{PARITY, SnapshotParity};
use crate::snapshot::survey::SnapshotFiles;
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
    /// The complete snapshots that a newer one has replaced, oldest first.
    older: Vec<EntryId>,
    /// The snapshots that must be kept even if they are replaced, because peers are receiving them.
    pinned: Vec<EntryId>,
    taking: Option<SnapshotWriter>,
    incoming: Option<IncomingFile>,
    /// The snapshot that was read last, with its file kept open for the next read.
    reader: Option<(SnapshotInfo, Box<dyn File>)>,
    no_space: bool,
    /// Whether the newest snapshot was found to be damaged.
    pub(crate) is_damaged: bool,
    /// Files that were aborted or overwritten, and are not freed yet.
    pub(crate) garbage: Vec<Garbage>,
}

#[derive(Debug)]
struct SnapshotWriter {
    meta: SnapshotMeta,
    /// The encoder of the content, or `None` once the file is complete and synced.
    encoder: Option<SnapshotEncoder>,
    file: Box<dyn File>,
    len: u64,
    synced_len: u64,
    parity: Parity,
}

#[derive(Debug)]
struct IncomingFile {
    last: EntryId,
    file: Box<dyn File>,
    len: u64,
    synced_len: u64,
    parity: Parity,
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
            older: Vec::new(),
            pinned: Vec::new(),
            taking: None,
            incoming: None,
            reader: None,
            no_space: false,
            is_damaged: false,
            garbage: Vec::new(),
        };
        if let Some(parity) = found.parity
            && !parity.is_saved(disk, cluster_id).map_err(open_error(PARITY))?
        {
            snapshots.unsaved_parity = Some(parity);
            while snapshots.save_parity(disk).map_err(open_error(PARITY))? {}
        }
        for leftover in &found.leftovers {
            disk.remove(leftover).map_err(open_error(leftover))?;
        }
        if !found.leftovers.is_empty() {
            disk.sync_dir(SNAPSHOT_DIR).map_err(open_error(SNAPSHOT_DIR))?;
        }
        Ok(snapshots)
    }

    /// Makes one sync towards saving the parity of the newest snapshot, and returns whether that
    /// was due. If the disk is full, it stays due until deleting other files has made space.
    pub(crate) fn save_parity(&mut self, disk: &mut dyn Disk) -> io::Result<bool> {
        let Some(parity) = &self.unsaved_parity else { return Ok(false) };
        match parity.save_step(disk, self.cluster_id) {
            Err(error) if is_no_space(&error) => return Ok(false),
            Err(error) => return Err(error),
            Ok(true) => self.unsaved_parity = None,
            Ok(false) => {}
        }
        Ok(true)
    }

    pub(crate) fn newest(&self) -> Option<SnapshotInfo> {
        self.newest
    }

    pub(crate) fn no_space(&self) -> bool {
        self.no_space
    }

    // Taking a snapshot.

    pub(crate) fn begin(
        &mut self,
        disk: &mut dyn Disk,
        meta: SnapshotMeta,
    ) -> Result<(), StoreError> {
        assert!(self.taking.is_none(), "a snapshot of {} while another is taken", meta.last);
        assert!(
            self.newest.is_none_or(|newest| newest.meta.last <= meta.last),
            "a snapshot of {} behind a newer one",
            meta.last
        );
        self.no_space = false;
        let path = taking_path(meta.last);
        let created = create_anew(disk, &path);
        if let Some(file) = self.abort_if_disk_full(disk, &path, "create", created)? {
            self.taking = Some(SnapshotWriter {
                meta,
                encoder: Some(SnapshotEncoder::new(self.cluster_id, meta)),
                file,
                len: 0,
                synced_len: 0,
                parity: Parity::default(),
            });
        }
        Ok(())
    }

    pub(crate) fn is_taking(&self) -> bool {
        self.taking.is_some()
    }

    pub(crate) fn write(&mut self, disk: &mut dyn Disk, content: &[u8]) -> Result<(), StoreError> {
        let Some(mut taking) = self.taking.take() else { return Ok(()) };
        let mut bytes = Vec::new();
        taking.encoder.as_mut().expect("the snapshot has not ended").push(content, &mut bytes);
        let path = taking_path(taking.meta.last);
        if bytes.is_empty() {
            self.taking = Some(taking);
            return Ok(());
        }
        let written = append(&*taking.file, taking.len, &bytes);
        taking.parity.add(taking.len, &bytes);
        taking.len += bytes.len() as u64;
        if self.abort_if_disk_full(disk, &path, "write", written)?.is_some() {
            self.taking = Some(taking);
        }
        Ok(())
    }

    pub(crate) fn sync_part(&mut self, disk: &mut dyn Disk) -> Result<bool, StoreError> {
        match self.taking.take_if(|taking| SNAPSHOT_SYNC_LEN <= taking.len - taking.synced_len) {
            Some(taking) => self.write_and_sync(disk, taking, &[]).map(|()| true),
            None => {
                Ok(SNAPSHOT_SYNC_LEN <= self.incoming_unsynced_len() && self.sync_incoming(disk)?)
            }
        }
    }

    pub(crate) fn end(&mut self, disk: &mut dyn Disk) -> Result<bool, StoreError> {
        let Some(mut taking) = self.taking.take_if(|taking| taking.encoder.is_some()) else {
            return Ok(false);
        };
        let mut bytes = Vec::new();
        taking.encoder.take().expect("it has not ended").finish(&mut bytes);
        self.write_and_sync(disk, taking, &bytes).map(|()| true)
    }

    fn write_and_sync(
        &mut self,
        disk: &mut dyn Disk,
        mut taking: SnapshotWriter,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        taking.parity.add(taking.len, bytes);
        let written = taking.file.write_at(taking.len, bytes).and_then(|()| taking.file.sync());
        let settled =
            self.abort_if_disk_full(disk, &taking_path(taking.meta.last), "write", written)?;
        let len = taking.len + bytes.len() as u64;
        self.taking = settled.map(|()| SnapshotWriter { len, synced_len: len, ..taking });
        Ok(())
    }

    pub(crate) fn finish(
        &mut self,
        disk: &mut dyn Disk,
    ) -> Result<Option<SnapshotInfo>, StoreError> {
        self.end(disk)?;
        let Some(SnapshotWriter { meta, len, parity, .. }) = self.taking.take() else {
            return Ok(None);
        };
        self.publish(disk, &taking_path(meta.last), SnapshotInfo { meta, len }, parity)
    }

    pub(crate) fn abort(&mut self, disk: &mut dyn Disk) -> Result<(), StoreError> {
        match self.taking.take() {
            Some(taking) => self.remove(disk, &taking_path(taking.meta.last)),
            None => Ok(()),
        }
    }

    // Receiving a snapshot.

    pub(crate) fn begin_incoming(
        &mut self,
        disk: &mut dyn Disk,
        last: EntryId,
    ) -> Result<(), StoreError> {
        self.abort_incoming(disk)?;
        self.no_space = false;
        let created = create_anew(disk, INCOMING);
        if let Some(file) = self.abort_if_disk_full(disk, INCOMING, "create", created)? {
            self.incoming = Some(IncomingFile {
                last,
                file,
                len: 0,
                synced_len: 0,
                parity: Parity::default(),
                header: Vec::new(),
            });
        }
        Ok(())
    }

    pub(crate) fn write_incoming(
        &mut self,
        disk: &mut dyn Disk,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let Some(mut incoming) = self.incoming.take() else { return Ok(()) };
        let written = append(&*incoming.file, incoming.len, bytes);
        if self.abort_if_disk_full(disk, INCOMING, "write", written)?.is_some() {
            let missing = SNAPSHOT_HEADER_LEN - incoming.header.len();
            incoming.header.extend_from_slice(&bytes[..bytes.len().min(missing)]);
            incoming.parity.add(incoming.len, bytes);
            incoming.len += bytes.len() as u64;
            self.incoming = Some(incoming);
        }
        Ok(())
    }

    pub(crate) fn incoming_len(&self) -> Option<(EntryId, u64)> {
        self.incoming.as_ref().map(|incoming| (incoming.last, incoming.len))
    }

    pub(crate) fn incoming_unsynced_len(&self) -> u64 {
        self.incoming.as_ref().map_or(0, |incoming| incoming.len - incoming.synced_len)
    }

    pub(crate) fn sync_incoming(&mut self, disk: &mut dyn Disk) -> Result<bool, StoreError> {
        let Some(incoming) = self.incoming.take_if(|file| file.synced_len < file.len) else {
            return Ok(false);
        };
        let settled = self.abort_if_disk_full(disk, INCOMING, "sync", incoming.file.sync())?;
        self.incoming = settled.map(|()| IncomingFile { synced_len: incoming.len, ..incoming });
        Ok(true)
    }

    pub(crate) fn abort_incoming(&mut self, disk: &mut dyn Disk) -> Result<(), StoreError> {
        match self.incoming.take() {
            Some(_) => self.remove(disk, INCOMING),
            None => Ok(()),
        }
    }

    /// Aborts the incoming snapshot because the disk has no space for the log that would follow it.
    pub(crate) fn abort_incoming_for_space(
        &mut self,
        disk: &mut dyn Disk,
    ) -> Result<(), StoreError> {
        self.no_space |= self.incoming.is_some();
        self.abort_incoming(disk)
    }

    pub(crate) fn finish_incoming(
        &mut self,
        disk: &mut dyn Disk,
    ) -> Result<Option<SnapshotInfo>, StoreError> {
        self.sync_incoming(disk)?;
        let Some(IncomingFile { last, len, parity, header, .. }) = self.incoming.take() else {
            return Ok(None);
        };
        let meta = header
            .first_chunk()
            .and_then(|header| decode_header(header, self.cluster_id).ok())
            .filter(|meta| meta.last == last);
        // The log must be able to continue after it.
        let is_possible =
            last.index.0 < TERM_AND_INDEX_LIMIT - 1 && last.term.0 < TERM_AND_INDEX_LIMIT;
        let is_newer = self.newest.is_none_or(|newest| newest.meta.last < last);
        let Some(meta) = meta.filter(|_| is_newer && is_possible) else {
            self.remove(disk, INCOMING)?;
            return Ok(None);
        };
        // An unfinished snapshot of our own that ends earlier is no longer useful.
        if self.taking.as_ref().is_some_and(|taking| taking.meta.last <= last) {
            self.abort(disk)?;
        }
        self.publish(disk, INCOMING, SnapshotInfo { meta, len }, parity)
    }

    // Complete snapshots.

    /// Appends up to `len_max` bytes of a snapshot file to `out`. Returns the file's length, or
    /// `None` if there is no such snapshot.
    pub(crate) fn read(
        &mut self,
        disk: &mut dyn Disk,
        last: EntryId,
        offset: u64,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, StoreError> {
        let path = snapshot_path(last);
        let (info, file) = match self.reader.take() {
            Some((info, file)) if info.meta.last == last => (info, file),
            _ => {
                let newest = self.newest.filter(|newest| newest.meta.last == last);
                if newest.is_none() && !self.older.contains(&last) {
                    return Ok(None);
                }
                let file = disk.open(&path).map_err(store_error(&path, "open"))?;
                let len = newest
                    .map_or_else(|| file.size(), |newest| Ok(newest.len))
                    .map_err(store_error(&path, "read"))?;
                (SnapshotInfo { meta: SnapshotMeta { last, time_ms: 0 }, len }, file)
            }
        };
        // A peer may request any offset, and files cannot be read beyond 2^63.
        if offset < info.len {
            let at = out.len();
            let wanted =
                usize::try_from(info.len - offset).map_or(len_max, |left| left.min(len_max));
            out.resize(at + wanted, 0);
            let read = file.read_at(offset, &mut out[at..]).map_err(store_error(&path, "read"))?;
            out.truncate(at + read);
            if read < wanted {
                return Err(store_error(&path, "read")(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        self.reader = Some((info, file));
        Ok(Some(info.len))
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
        self.reader.take_if(|(info, _)| info.meta.last == last);
        self.older.retain(|older| *older != last);
    }

    /// Makes a synced file the newest snapshot by renaming it durably. Returns `None` if the disk
    /// is full.
    fn publish(
        &mut self,
        disk: &mut dyn Disk,
        path: &str,
        info: SnapshotInfo,
        parity: Parity,
    ) -> Result<Option<SnapshotInfo>, StoreError> {
        let last = info.meta.last;
        let overwritten = Garbage::hold(disk, &snapshot_path(last));
        let renamed = disk.rename(path, &snapshot_path(last));
        if self.abort_if_disk_full(disk, path, "rename", renamed)?.is_none() {
            return Ok(None);
        }
        // If this fails, it is unknown whether the name is durable, so it is an error.
        disk.sync_dir(SNAPSHOT_DIR).map_err(store_error(SNAPSHOT_DIR, "sync"))?;
        self.reader.take_if(|(info, _)| info.meta.last == last);
        self.garbage.extend(overwritten);
        self.is_damaged = false;
        self.unsaved_parity = Some(SnapshotParity { last, parity });
        let replaced = self.newest.replace(info).map(|newest| newest.meta.last);
        self.older.extend(replaced.filter(|replaced| *replaced != last));
        Ok(Some(info))
    }

    /// Deletes an unfinished file, if it exists.
    fn remove(&mut self, disk: &mut dyn Disk, path: &str) -> Result<(), StoreError> {
        self.garbage.extend(Garbage::hold(disk, path));
        match disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(store_error(path, "remove")(error))
            }
            _ => Ok(()),
        }
    }

    /// Passes on the result of an operation on an unfinished snapshot file. If it failed because
    /// the disk is full, deletes the file and returns `None`.
    fn abort_if_disk_full<T>(
        &mut self,
        disk: &mut dyn Disk,
        path: &str,
        what: &'static str,
        result: io::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        match result {
            Err(error) if is_no_space(&error) => {
                self.no_space = true;
                self.remove(disk, path).map(|()| None)
            }
            other => other.map(Some).map_err(store_error(path, what)),
        }
    }
}

fn taking_path(last: EntryId) -> String {
    snapshot_path(last) + TEMPORARY
}

/// Adds bytes to a file of length `len`.
fn append(file: &dyn File, len: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_at(len, bytes)?;
    file.write_behind(len, bytes.len() as u64);
    Ok(())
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

    #[test]
    fn a_large_aborted_snapshot_is_freed_in_slices() {
        let mut disk = FakeDisk::new();
        let cluster_id = ClusterId(5);
        let (found, _) = survey(&mut disk, cluster_id, &mut ()).unwrap();
        let mut snapshots = Snapshots::open(&mut disk, cluster_id, found).unwrap();
        snapshots.begin_incoming(&mut disk, EntryId::default()).unwrap();
        snapshots.write_incoming(&mut disk, &vec![1; 3 << 20]).unwrap();
        snapshots.begin_incoming(&mut disk, EntryId::default()).unwrap();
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
            snapshots.begin_incoming(&mut disk, last).expect("it is healthy");
            snapshots.write_incoming(&mut disk, &bytes).expect("it is healthy");
            let finished = snapshots.finish_incoming(&mut disk).expect("it is no failure");
            assert_eq!(finished.is_some(), is_taken_in, "{last}");
        }
    }
}
