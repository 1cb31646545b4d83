//! Reads all files of a data directory for display, including damaged ones. It changes nothing.

use std::io;

use raft::{ClusterId, EntryHeader, Index};

use crate::directory::identity::{Identity, bad_copies, read_identity};
use crate::directory::promised::{PROMISED, Promised};
use crate::disk::{Disk, list_existing, nonzero_len, salvage};
use crate::error::{BatchDamage, Damage, IdentityError, Inconsistency, OpenError};
use crate::header::VERSION_OFFSET;
use crate::limits::SEGMENT_LEN_MAX;
use crate::log::batch::{self, BATCH_HEADER_LEN, BatchHeader, SegmentBatches, read_batches};
use crate::log::segment::{
    HeaderError, SEGMENT_HEADER_LEN, SegmentHeader, SegmentName, list_segments,
};
use crate::snapshot::files::DAMAGED;
use crate::snapshot::survey::load;
use crate::snapshot::{SNAPSHOT_DIR, SnapshotMeta, parse_snapshot_name};

/// An item that [`inspect`] has found in a data directory. Items are reported file by file, in the
/// order of their offsets.
#[derive(Debug)]
pub enum Record<'a> {
    Identity(&'a Identity),
    Promised(&'a Promised),
    /// The named copy of `identity` or `promised` is damaged or missing.
    BadCopy(&'static str),
    /// The identity is missing (`None`) or unreadable.
    NoIdentity(Option<IdentityError>),
    Snapshot {
        file: &'a str,
        file_len: u64,
        state: SnapshotState,
    },
    /// Verified content of the newest snapshot; may continue in the next record.
    SnapshotContent(&'a [u8]),
    /// The newest snapshot is incomplete or unreadable.
    BadSnapshot(&'a OpenError),
    Segment {
        name: SegmentName,
        file_len: u64,
        /// The segment's header, or `None` if the segment is still being prepared or is damaged.
        header: Option<SegmentHeader>,
    },
    /// A batch, whose body may be bad.
    Batch {
        /// The byte offset of the batch in its segment.
        offset: u64,
        header: BatchHeader,
        /// Whether the body's checksum is right. If not, no entries follow.
        intact: bool,
    },
    /// A log entry of the batch that was reported last.
    Entry {
        index: Index,
        header: EntryHeader,
        payload: &'a [u8],
    },
    /// Invalid bytes. At the end of the log they may be a torn write, elsewhere they are damage.
    Bad {
        segment: SegmentName,
        offset: u64,
        what: Bad,
    },
}

/// The role of a snapshot file when the node starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotState {
    /// The snapshot from which the node starts. Its content follows in further records.
    Newest(SnapshotMeta),
    /// A snapshot that is unfinished or replaced by a newer one, which the node deletes.
    Leftover,
    /// A damaged snapshot, which is kept until the node has its entries again.
    SetAside,
}

/// A kind of damage that [`inspect`] can find in a segment.
#[derive(Debug, thiserror::Error)]
pub enum Bad {
    /// The file or its header is bad.
    #[error("{0}")]
    Segment(Damage),
    /// The file has the format of another version.
    #[error("format version {0} is unknown to this program")]
    Version(u32),
    #[error("{0}")]
    Batch(BatchDamage),
    /// The entries of a batch are invalid.
    #[error("a batch that makes no sense ({0})")]
    Entries(Inconsistency),
    #[error("{0}")]
    Io(io::Error),
}

/// Passes everything in a data directory to `visit`.
///
/// # Errors
///
/// Fails if a directory cannot be listed, or if the copies of `identity` and `promised` cannot be
/// accessed. Damage is no error, but is passed to `visit`.
pub fn inspect(disk: &mut dyn Disk, visit: &mut impl FnMut(Record<'_>)) -> io::Result<()> {
    let identity = read_identity(disk);
    let mut cluster_id = None;
    let mut promised = None;
    match &identity {
        Ok(Some(identity)) => {
            cluster_id = Some(identity.cluster_id);
            visit(Record::Identity(identity));
            promised = copies(disk, identity, visit)?;
        }
        Ok(None) => visit(Record::NoIdentity(None)),
        Err(IdentityError::Unfinished) => {
            // The other files are those of two contents, and may be incomplete.
            visit(Record::NoIdentity(identity.err()));
            return Ok(());
        }
        Err(_) => visit(Record::NoIdentity(identity.err())),
    }
    let names = list_segments(disk)?;
    let has_snapshot = snapshots(disk, cluster_id, visit)?;
    let mut expected = SegmentName::FIRST;
    for name in names {
        let mut bytes = Vec::new();
        let read = salvage(disk, &name.path(), 0, SEGMENT_LEN_MAX + 1, &mut bytes);
        if let Some(Promised { segment: last, .. }) =
            promised.as_ref().filter(|promised| promised.segment.name < name)
        {
            let header = SegmentHeader::decode(&bytes, last.cluster_id, name).ok();
            visit(Record::Segment { name, file_len: bytes.len() as u64, header });
            continue; // unused
        }
        // The first segments are deleted once a snapshot covers their entries, or if they never had
        // any.
        let is_first = expected == SegmentName::FIRST;
        let may_be_first = is_first && (has_snapshot || begins_with_first_entry(&bytes));
        // Those that a start skips are deleted in any order.
        let is_skipped = has_snapshot && promised.as_ref().is_some_and(|it| name <= it.first);
        if expected < name && !may_be_first && !is_skipped {
            visit(Record::Bad {
                segment: expected,
                offset: 0,
                what: Bad::Segment(Damage::Missing),
            });
        }
        expected = name.next();
        if let Err(error) = read {
            visit(Record::Bad { segment: name, offset: 0, what: Bad::Io(error) });
            continue;
        }
        // Without an identity, use the cluster id of the log.
        cluster_id =
            cluster_id.or(SegmentHeader::decode_any(&bytes).ok().map(|header| header.cluster_id));
        segment(name, &bytes, cluster_id, visit);
    }
    Ok(())
}

/// Passes damaged copies of the metadata files `identity` and `promised` to `visit`. The newest
/// intact copy of `promised` is passed to `visit` too, and returned.
fn copies(
    disk: &mut dyn Disk,
    identity: &Identity,
    visit: &mut impl FnMut(Record<'_>),
) -> io::Result<Option<Promised>> {
    let copies = Promised::read_copies(disk, identity)?;
    let bad =
        PROMISED.into_iter().zip(&copies).filter(|(_, copy)| copy.is_none()).map(|(path, _)| path);
    for path in bad_copies(disk, identity)?.into_iter().chain(bad) {
        visit(Record::BadCopy(path));
    }
    let newest = copies.into_iter().flatten().max_by_key(|copy| copy.sequence);
    if let Some(promised) = &newest {
        visit(Record::Promised(promised));
    }
    Ok(newest)
}

fn begins_with_first_entry(bytes: &[u8]) -> bool {
    let Ok(segment) = SegmentHeader::decode_any(bytes) else { return false };
    let SegmentBatches { batches, .. } = read_batches(bytes, SEGMENT_HEADER_LEN, &segment);
    batches.first().is_some_and(|(_, header)| header.first_index == Index(1))
}

/// Reports all snapshot files, and returns whether a complete one exists.
fn snapshots(
    disk: &mut dyn Disk,
    cluster_id: Option<ClusterId>,
    visit: &mut impl FnMut(Record<'_>),
) -> io::Result<bool> {
    let mut names = list_existing(disk, SNAPSHOT_DIR)?;
    names.sort_unstable();
    let newest = names.iter().filter_map(|name| parse_snapshot_name(name)).max();
    for name in names {
        let file = format!("{SNAPSHOT_DIR}/{name}");
        let file_len = disk.open(&file).and_then(|open| open.size()).unwrap_or(0);
        match (parse_snapshot_name(&name).filter(|last| newest == Some(*last)), cluster_id) {
            (Some(last), Some(cluster_id)) => {
                let mut header_seen = false;
                let result = load(disk, cluster_id, last, None, |meta, content| {
                    if !std::mem::replace(&mut header_seen, true) {
                        visit(Record::Snapshot {
                            file: &file,
                            file_len,
                            state: SnapshotState::Newest(meta),
                        });
                    }
                    visit(Record::SnapshotContent(content));
                });
                if let Err(error) = result {
                    visit(Record::BadSnapshot(&error));
                }
            }
            _ if name.contains(DAMAGED) => {
                visit(Record::Snapshot { file: &file, file_len, state: SnapshotState::SetAside })
            }
            _ => visit(Record::Snapshot { file: &file, file_len, state: SnapshotState::Leftover }),
        }
    }
    Ok(newest.is_some())
}

fn segment(
    name: SegmentName,
    bytes: &[u8],
    cluster_id: Option<ClusterId>,
    visit: &mut impl FnMut(Record<'_>),
) {
    let file_len = bytes.len() as u64;
    let Some(cluster_id) = cluster_id else {
        visit(Record::Segment { name, file_len, header: None });
        return;
    };
    let header = SegmentHeader::decode(bytes, cluster_id, name);
    visit(Record::Segment { name, file_len, header: header.ok() });
    let unused = nonzero_len(bytes) <= SEGMENT_HEADER_LEN;
    match header {
        Err(HeaderError::Version(version)) => visit(Record::Bad {
            segment: name,
            offset: VERSION_OFFSET,
            what: Bad::Version(version),
        }),
        // A segment that is being prepared has no header yet.
        Err(HeaderError::Damaged(damage)) if !unused => {
            visit(Record::Bad { segment: name, offset: 0, what: Bad::Segment(damage) })
        }
        _ => {}
    }
    // Batches cannot be checked without the salt in the header.
    let Ok(segment) = SegmentHeader::decode_head(bytes, cluster_id, name) else { return };
    let mut from = SEGMENT_HEADER_LEN;
    loop {
        let SegmentBatches { batches, end, bad } = read_batches(bytes, from, &segment);
        for (offset, header) in batches {
            visit(Record::Batch { offset, header, intact: true });
            let body = usize::try_from(offset).map_or(0, |offset| offset + BATCH_HEADER_LEN);
            match batch::entries(&header, &bytes[body..body + header.body_len as usize]) {
                Ok(entries) => {
                    for (index, entry) in (header.first_index.0..).zip(entries) {
                        visit(Record::Entry {
                            index: Index(index),
                            header: entry.header,
                            payload: entry.payload(),
                        });
                    }
                }
                Err(inconsistency) => {
                    visit(Record::Bad { segment: name, offset, what: Bad::Entries(inconsistency) })
                }
            }
        }
        let Some(bad) = bad else { return };
        if let Some(header) = bad.header {
            visit(Record::Batch { offset: end, header, intact: false });
        }
        visit(Record::Bad { segment: name, offset: end, what: Bad::Batch(bad.damage) });
        match bad.next_offset.and_then(|next| usize::try_from(next).ok()) {
            Some(next) => from = next,
            None => return,
        }
    }
}
