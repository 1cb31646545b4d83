//! Finds the newest intact snapshot of a starting node, and loads it. No file is changed.

use std::io;

use raft::{ClusterId, CoverageMarks, EntryId};

use crate::directory::replacement::NEW;
use crate::disk::garbage::TEMPORARY;
use crate::disk::{Disk, is_lost, salvage_file};
use crate::error::OpenError;
use crate::limits::SNAPSHOT_READ_LEN;
use crate::parity::Parity;
use crate::snapshot::files::{INCOMING, open_error};
use crate::snapshot::parity::{self, PARITY, RebuiltBlock, SnapshotParity};
use crate::snapshot::{
    SNAPSHOT_DIR, SnapshotDamage, SnapshotDecoder, SnapshotFault, SnapshotInfo, SnapshotMeta,
    parse_snapshot_name, snapshot_path,
};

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
    /// The parity of the newest snapshot, as computed from its file.
    pub(super) parity: Option<SnapshotParity>,
    /// The block of the newest snapshot that was rebuilt in memory, and must be written.
    pub(super) rebuilt: Option<RebuiltBlock>,
    /// Unfinished or replaced files, to be deleted.
    pub(super) leftovers: Vec<String>,
    pub(super) has_dir: bool,
}

impl SnapshotFiles {
    /// Returns a description of the damage to the newest snapshot that its parity mends.
    pub(crate) fn mended_damage(&self) -> Option<String> {
        let path = snapshot_path(self.newest?.meta.last);
        Some(format!("{path}: bad block at offset {}", self.rebuilt.as_ref()?.offset))
    }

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
    let mut newest = None;
    while let Some(names) = &mut names
        && let Some(last) = names.iter().filter_map(|name| parse_snapshot_name(name)).max()
    {
        let error = match load_mended(disk, cluster_id, last, loader) {
            Ok(intact) => {
                newest = Some(intact);
                break;
            }
            Err(error) => error,
        };
        if !is_damage(&error) {
            return Err(error);
        }
        names.retain(|name| parse_snapshot_name(name) != Some(last));
        damaged.push((last, error));
    }
    Ok((choose(newest, names), damaged))
}

/// A snapshot that was read to its end.
pub(crate) struct LoadedSnapshot {
    info: SnapshotInfo,
    parity: Parity,
    /// The block that was used in place of the one in the file.
    rebuilt: Option<RebuiltBlock>,
}

/// Passes a snapshot to `loader`. If one of its blocks is damaged, it does so again with that block
/// rebuilt. The file stays as it is.
fn load_mended(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    last: EntryId,
    loader: &mut dyn SnapshotLoader,
) -> Result<LoadedSnapshot, OpenError> {
    loader.begin();
    let error = match load(disk, cluster_id, last, None, |_, content| loader.push(content)) {
        Err(error) if is_damage(&error) => error,
        loaded => return loaded,
    };
    let rebuilt = match parity::rebuild(disk, cluster_id, last) {
        Ok(Some(rebuilt)) => rebuilt,
        Err(source) if !is_lost(&source) => return Err(open_error(PARITY)(source)),
        _ => return Err(error),
    };
    loader.begin();
    load(disk, cluster_id, last, Some(rebuilt), |_, content| loader.push(content))
}

/// Returns whether a snapshot has failed to load because its file is damaged.
fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Snapshot { damage, .. } => !matches!(damage.what, SnapshotFault::Version(_)),
        OpenError::Io { source, .. } => is_lost(source),
        _ => false,
    }
}

/// Returns the names in the snapshot directory, or `None` if it does not exist yet.
fn list(disk: &mut dyn Disk) -> Result<Option<Vec<String>>, OpenError> {
    match disk.list(SNAPSHOT_DIR) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        names => names.map(Some).map_err(open_error(SNAPSHOT_DIR)),
    }
}

fn choose(loaded: Option<LoadedSnapshot>, names: Option<Vec<String>>) -> SnapshotFiles {
    let has_dir = names.is_some();
    let newest = loaded.as_ref().map(|loaded| loaded.info.meta.last);
    let is_leftover = |name: &str| match name.strip_suffix(TEMPORARY).or(name.strip_suffix(NEW)) {
        Some(whole) => {
            parse_snapshot_name(whole).is_some() || INCOMING.ends_with(&format!("/{name}"))
        }
        None => parse_snapshot_name(name).is_some_and(|last| Some(last) != newest),
    };
    let mut leftovers: Vec<String> = names
        .iter()
        .flatten()
        .filter(|name| is_leftover(name))
        .map(|name| format!("{SNAPSHOT_DIR}/{name}"))
        .collect();
    leftovers.sort_unstable();
    let mut found = SnapshotFiles { newest: None, parity: None, rebuilt: None, leftovers, has_dir };
    if let Some(LoadedSnapshot { info, parity, rebuilt }) = loaded {
        found.newest = Some(info);
        found.parity = Some(SnapshotParity { last: info.meta.last, parity });
        found.rebuilt = rebuilt;
    }
    found
}

/// Checks the header against the file name.
fn check_name(meta: SnapshotMeta, last: EntryId) -> Result<SnapshotMeta, SnapshotDamage> {
    if meta.last == last {
        Ok(meta)
    } else {
        Err(SnapshotDamage { offset: 0, what: SnapshotFault::OtherEntry(meta.last) })
    }
}

/// Passes the position and the verified content of a complete snapshot to `each`, in pieces.
/// `rebuilt` takes the place of a block of the file.
pub(crate) fn load(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    last: EntryId,
    rebuilt: Option<RebuiltBlock>,
    mut each: impl FnMut(SnapshotMeta, &[u8]),
) -> Result<LoadedSnapshot, OpenError> {
    let path = snapshot_path(last);
    let damaged = |damage| OpenError::Snapshot { file: path.clone(), damage };
    let file = disk.open(&path).map_err(open_error(&path))?;
    let mut decoder = SnapshotDecoder::new(cluster_id);
    let mut parity = Parity::default();
    // Most snapshots are much shorter than the buffer for long ones.
    let len = file.size().map_err(open_error(&path))?;
    let mut bytes =
        vec![0; usize::try_from(len).unwrap_or(SNAPSHOT_READ_LEN).clamp(1, SNAPSHOT_READ_LEN)];
    loop {
        let offset = decoder.len();
        let read = match &rebuilt {
            None => file.read_at(offset, &mut bytes),
            // The block that it replaces may be unreadable.
            Some(block) => {
                salvage_file(&*file, offset, SNAPSHOT_READ_LEN as u64, &mut bytes).map(|()| {
                    block.patch(offset, &mut bytes);
                    bytes.len()
                })
            }
        };
        let read = read.map_err(open_error(&path))?;
        if read == 0 {
            let meta = decoder.end().map_err(damaged)?;
            return Ok(LoadedSnapshot { info: SnapshotInfo { meta, len }, parity, rebuilt });
        }
        decoder.push(&bytes[..read]).map_err(damaged)?;
        parity.add(offset, &bytes[..read]);
        if let Some(meta) = decoder.meta() {
            each(check_name(meta, last).map_err(damaged)?, &decoder.take_content());
        }
    }
}
