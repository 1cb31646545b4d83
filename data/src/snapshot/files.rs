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

use raft::{ClusterId, CoverageMarks, EntryId, TERM_AND_INDEX_LIMIT};

use crate::directory::replacement::NEW;
use crate::disk::garbage::{Garbage, TEMPORARY};
use crate::disk::{Disk, File, create_anew, is_lost};
use crate::error::{OpenError, StoreError};
use crate::limits::{SNAPSHOT_READ_LEN, SNAPSHOT_SYNC_LEN};
use crate::snapshot::{
    SNAPSHOT_DIR, SNAPSHOT_HEADER_LEN, SnapshotDamage, SnapshotDecoder, SnapshotEncoder,
    SnapshotFault, SnapshotInfo, SnapshotMeta, decode_header, parse_snapshot_name, snapshot_path,
};

/// Suffix of a damaged snapshot that is set aside.
pub(crate) const DAMAGED: &str = ".damaged";
/// The file of a snapshot that is being received.
const INCOMING: &str = "snapshot/incoming.tmp";

#[derive(Debug)]
pub(crate) struct Snapshots {
    cluster_id: ClusterId,
    newest: Option<SnapshotInfo>,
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
}

#[derive(Debug)]
struct IncomingFile {
    last: EntryId,
    file: Box<dyn File>,
    len: u64,
    synced_len: u64,
    /// The bytes of the file's header that have been received so far.
    header: Vec<u8>,
}

/// Receives the content of a node's snapshot while recovery checks its file, so that a start reads
/// the file only once.
pub trait SnapshotLoader {
    /// Starts loading a snapshot. Content that was pushed before this call came from a damaged
    /// snapshot, and must be discarded.
    fn begin(&mut self);
    /// Adds the next piece of the snapshot's content, whose checksum has been verified.
    fn push(&mut self, content: &[u8]);
}

/// A loader that discards the snapshot's content.
impl SnapshotLoader for () {
    fn begin(&mut self) {}
    fn push(&mut self, _: &[u8]) {}
}

/// A loader that collects the snapshot's content in the vector.
impl SnapshotLoader for Vec<u8> {
    fn begin(&mut self) {
        self.clear();
    }

    fn push(&mut self, content: &[u8]) {
        self.extend_from_slice(content);
    }
}

/// The snapshot files that recovery has found, before it changes any.
#[derive(Debug)]
pub(crate) struct SnapshotFiles {
    pub(crate) newest: Option<SnapshotInfo>,
    /// Unfinished or replaced files, to be deleted.
    leftovers: Vec<String>,
    has_dir: bool,
}

impl SnapshotFiles {
    /// Notes for the simulator's coverage report that recovery will delete an unfinished or a
    /// replaced snapshot file.
    pub(crate) fn mark(&self, coverage: &mut CoverageMarks) {
        for leftover in &self.leftovers {
            coverage.mark(
                match parse_snapshot_name(leftover.rsplit('/').next().unwrap_or_default()) {
                    None => "an unfinished snapshot is removed at start",
                    Some(_) => "a replaced snapshot is removed at start",
                },
            );
        }
    }
}

/// Returns the length in bytes of the newest snapshot file, without reading it. Returns `None` if
/// there is none, or it cannot be opened.
pub fn newest_snapshot_len(disk: &mut dyn Disk) -> Option<u64> {
    let last = list(disk).ok()??.iter().filter_map(|name| parse_snapshot_name(name)).max()?;
    disk.open(&snapshot_path(last)).and_then(|file| file.size()).ok()
}

/// Finds the newest intact snapshot, and passes its content to `loader`. Also returns the last
/// entry and the error of each newer snapshot that is damaged, newest first.
pub(crate) fn survey(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    loader: &mut dyn SnapshotLoader,
) -> Result<(SnapshotFiles, Vec<(EntryId, OpenError)>), OpenError> {
    let mut names = list(disk)?;
    let mut damaged = Vec::new();
    while let Some(names) = &mut names
        && let Some(last) = names.iter().filter_map(|name| parse_snapshot_name(name)).max()
    {
        loader.begin();
        let Err(error) = load(disk, cluster_id, last, |_, content| loader.push(content)) else {
            break;
        };
        match &error {
            OpenError::Snapshot { damage, .. }
                if !matches!(damage.what, SnapshotFault::Version(_)) => {}
            OpenError::Io { source, .. } if is_lost(source) => {}
            _ => return Err(error),
        }
        names.retain(|name| parse_snapshot_name(name) != Some(last));
        damaged.push((last, error));
    }
    Ok((choose(disk, cluster_id, names)?, damaged))
}

/// Returns the names in the snapshot directory, or `None` if it does not exist yet.
fn list(disk: &mut dyn Disk) -> Result<Option<Vec<String>>, OpenError> {
    match disk.list(SNAPSHOT_DIR) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        names => names.map(Some).map_err(open_error(SNAPSHOT_DIR)),
    }
}

fn choose(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    names: Option<Vec<String>>,
) -> Result<SnapshotFiles, OpenError> {
    let Some(names) = names else {
        return Ok(SnapshotFiles { newest: None, leftovers: Vec::new(), has_dir: false });
    };
    let newest = names.iter().filter_map(|name| parse_snapshot_name(name)).max();
    let is_leftover = |name: &str| match name.strip_suffix(TEMPORARY).or(name.strip_suffix(NEW)) {
        Some(whole) => {
            parse_snapshot_name(whole).is_some() || INCOMING.ends_with(&format!("/{name}"))
        }
        None => parse_snapshot_name(name).is_some_and(|last| Some(last) != newest),
    };
    let mut leftovers: Vec<String> = names
        .iter()
        .filter(|name| is_leftover(name))
        .map(|name| format!("{SNAPSHOT_DIR}/{name}"))
        .collect();
    leftovers.sort_unstable();
    let newest = newest.map(|last| read_info(disk, cluster_id, last)).transpose()?;
    Ok(SnapshotFiles { newest, leftovers, has_dir: true })
}

/// Reads the header of a complete snapshot.
fn read_info(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    last: EntryId,
) -> Result<SnapshotInfo, OpenError> {
    let path = snapshot_path(last);
    let file = disk.open(&path).map_err(open_error(&path))?;
    let mut header = [0; SNAPSHOT_HEADER_LEN];
    let read = file.read_at(0, &mut header).map_err(open_error(&path))?;
    let meta = if read < header.len() {
        Err(SnapshotDamage { offset: read as u64, what: SnapshotFault::Truncated })
    } else {
        decode_header(&header, cluster_id)
    };
    let meta = meta
        .and_then(|meta| check_name(meta, last))
        .map_err(|damage| OpenError::Snapshot { file: path.clone(), damage })?;
    let len = file.size().map_err(open_error(&path))?;
    Ok(SnapshotInfo { meta, len })
}

/// Checks the header against the file name.
fn check_name(meta: SnapshotMeta, last: EntryId) -> Result<SnapshotMeta, SnapshotDamage> {
    if meta.last == last {
        Ok(meta)
    } else {
        Err(SnapshotDamage { offset: 0, what: SnapshotFault::OtherEntry(meta.last) })
    }
}

impl Snapshots {
    /// Takes over the snapshot files that recovery has found, and deletes the unfinished and
    /// replaced ones.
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
        for leftover in &found.leftovers {
            disk.remove(leftover).map_err(open_error(leftover))?;
        }
        if !found.leftovers.is_empty() {
            disk.sync_dir(SNAPSHOT_DIR).map_err(open_error(SNAPSHOT_DIR))?;
        }
        Ok(Snapshots {
            cluster_id,
            newest: found.newest,
            older: Vec::new(),
            pinned: Vec::new(),
            taking: None,
            incoming: None,
            reader: None,
            no_space: false,
            is_damaged: false,
            garbage: Vec::new(),
        })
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
        taking: SnapshotWriter,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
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
        let Some(SnapshotWriter { meta, len, .. }) = self.taking.take() else { return Ok(None) };
        self.publish(disk, &taking_path(meta.last), SnapshotInfo { meta, len })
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
            self.incoming =
                Some(IncomingFile { last, file, len: 0, synced_len: 0, header: Vec::new() });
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
        let Some(IncomingFile { last, len, header, .. }) = self.incoming.take() else {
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
        self.publish(disk, INCOMING, SnapshotInfo { meta, len })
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

/// Passes the position and the verified content of a complete snapshot to `each`, in pieces.
pub(crate) fn load(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    last: EntryId,
    mut each: impl FnMut(SnapshotMeta, &[u8]),
) -> Result<(), OpenError> {
    let path = snapshot_path(last);
    let damaged = |damage| OpenError::Snapshot { file: path.clone(), damage };
    let file = disk.open(&path).map_err(open_error(&path))?;
    let mut decoder = SnapshotDecoder::new(cluster_id);
    // Most snapshots are much shorter than the buffer for long ones.
    let file_len = file.size().map_err(open_error(&path))?;
    let mut bytes =
        vec![0; usize::try_from(file_len).unwrap_or(SNAPSHOT_READ_LEN).clamp(1, SNAPSHOT_READ_LEN)];
    loop {
        let read = file.read_at(decoder.len(), &mut bytes).map_err(open_error(&path))?;
        if read == 0 {
            return decoder.end().map(|_| ()).map_err(damaged);
        }
        decoder.push(&bytes[..read]).map_err(damaged)?;
        if let Some(meta) = decoder.meta() {
            each(check_name(meta, last).map_err(damaged)?, &decoder.take_content());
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
