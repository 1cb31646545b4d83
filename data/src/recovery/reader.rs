//! Reads the segments of a starting node, rebuilds single bad blocks in memory, and notes all other
//! damage. No file is changed.

use raft::{EntryId, Index};

use crate::directory::promised::Promised;
use crate::disk::{Disk, salvage};
use crate::error::{BatchDamage, Damage, OpenError};
use crate::limits::{BLOCK_LEN, SEGMENT_LEN_MAX};
use crate::log::batch::{self, BatchHeader, SegmentBatches, read_batches};
use crate::log::replay_cache::ReplayCache;
use crate::log::segment::{
    HeaderError, LOG_DIR, SEGMENT_HEADER_LEN, SegmentHeader, SegmentName, list_segments,
};
use crate::log::trailer::{self, Rebuilt, SEGMENT_HEADER_COPY_OFFSET};
use crate::recovery::io_error;
use crate::recovery::replay::{LogStart, Replay};
use crate::snapshot::files::open_error;

/// A run of consecutive intact entries in a log that may have gaps.
pub(super) struct LogPart {
    /// The index before the first entry of the run.
    pub(super) base: Index,
    pub(super) last: Index,
}

/// Reads all intact batches. After a gap, the log begins with the next one.
pub(super) struct LogReader {
    pub(super) replay: Replay,
    pub(super) replay_cache: ReplayCache,
    pub(super) oldest: SegmentName,
    /// The first damage after the last intact batch.
    pub(super) gap: Option<String>,
    /// Whether the damage in `gap` cannot be a torn write, because a valid header follows it.
    is_gap_synced: bool,
    /// A description of the last damage in which entries may have been lost.
    pub(super) broken_by: Option<String>,
    /// The runs of intact entries that precede each damaged stretch of the log.
    pub(super) parts: Vec<LogPart>,
    /// All damage before the last intact batch, with the last segment that it concerns.
    pub(super) skipped: Vec<(SegmentName, String)>,
    /// The blocks that were rebuilt in memory.
    pub(super) rebuilt: Vec<(SegmentName, Rebuilt)>,
    /// The last segment that has a batch without a trailer.
    pub(super) without_parity: Option<SegmentName>,
    // The next six fields describe the last segment.
    is_last_missing: bool,
    pub(super) file_len: u64,
    /// The offset at which the last intact batch of the last segment ends.
    pub(super) end: u64,
    /// The offset at which the last batch with a valid header ends, even if its body is bad.
    headers_end: u64,
    /// Whether an end mark follows the last valid header, and no sign of a later write.
    has_end_mark: bool,
    /// The offsets of the trailers and end marks from `headers_end` on, apart from an end mark that
    /// belongs there. They are all that is left of a write whose first block is missing.
    pub(super) remains: Vec<u64>,
    /// The most up-to-date entry that the log is known to have had, according to the metadata file
    /// `promised` or a later batch header.
    reached: EntryId,
}

impl LogReader {
    pub(super) fn read(
        disk: &mut dyn Disk,
        promised: &Promised,
        replay_cache: ReplayCache,
    ) -> Result<LogReader, OpenError> {
        let last = promised.segment.name;
        let mut names = list_segments(disk).map_err(open_error(LOG_DIR))?;
        let is_last_missing = !names.contains(&last);
        names.retain(|name| (promised.first..last).contains(name));
        names.push(last);
        let begin = match names[0] {
            SegmentName::FIRST => LogStart::After(EntryId::default()),
            _ => LogStart::Unknown,
        };
        let mut log = LogReader {
            replay: Replay::new(begin),
            replay_cache,
            oldest: names[0],
            gap: None,
            is_gap_synced: false,
            broken_by: None,
            parts: Vec::new(),
            skipped: Vec::new(),
            rebuilt: Vec::new(),
            without_parity: None,
            is_last_missing,
            file_len: 0,
            end: 0,
            headers_end: 0,
            has_end_mark: false,
            remains: Vec::new(),
            reached: promised.last,
        };
        let mut bytes = Vec::new();
        let mut expected = log.oldest;
        for name in names {
            if expected < name {
                log.damaged(expected, 0, Damage::Missing);
            }
            expected = name.next();
            salvage(disk, &name.path(), 0, SEGMENT_LEN_MAX, &mut bytes).map_err(io_error(name))?;
            log.segment(name, &mut bytes, promised)?;
            // Later batches will overwrite the rest of the last segment.
            bytes.truncate(to_usize(log.end));
            log.replay_cache.offer(name, log.replay.log_end().last_index, &mut bytes);
        }
        Ok(log)
    }

    fn segment(
        &mut self,
        name: SegmentName,
        bytes: &mut Vec<u8>,
        promised: &Promised,
    ) -> Result<(), OpenError> {
        self.file_len = bytes.len() as u64;
        self.end = 0;
        self.headers_end = 0;
        let is_last = name == promised.segment.name;
        self.rebuild_first_block(name, bytes, promised);
        let header = match SegmentHeader::decode_head(bytes, promised.segment.cluster_id, name) {
            Err(HeaderError::Version(version)) => {
                return Err(OpenError::Version { segment: name, version });
            }
            found if is_last => {
                if found != Ok(promised.segment) {
                    self.damaged(
                        name,
                        0,
                        if self.is_last_missing { Damage::Missing } else { Damage::SegmentHeader },
                    );
                }
                promised.segment
            }
            Err(HeaderError::Damaged(damage)) => {
                self.damaged(name, 0, damage);
                return Ok(());
            }
            Ok(header) => header,
        };
        if self.file_len < header.size {
            self.skipped.push((
                name,
                corrupt(name, self.file_len, Damage::Length { expected: header.size }).to_string(),
            ));
        }
        // Pad a truncated file and restore a damaged header, so that the intact batches can be
        // read.
        bytes.resize(to_usize(header.size), 0);
        bytes[..SEGMENT_HEADER_LEN].copy_from_slice(&header.encode());

        let mut next = Some(SEGMENT_HEADER_LEN as u64);
        while let Some(from) = next {
            let SegmentBatches { batches, end, bad } = read_batches(bytes, to_usize(from), &header);
            for (offset, batch) in &batches {
                self.batch(name, *offset, batch, batch_bytes(bytes, *offset, batch));
                if !batch.has_trailer() {
                    self.without_parity = Some(name);
                } else if offset + batch.batch_len() <= self.file_len {
                    let rebuilt =
                        trailer::rebuild_trailer(bytes, to_usize(*offset), batch, &header);
                    self.rebuilt.extend(rebuilt.map(|rebuilt| (name, rebuilt)));
                }
            }
            for (offset, batch) in
                batches.into_iter().chain(bad.and_then(|bad| Some((end, bad.header?))))
            {
                self.headers_end = offset + batch.batch_len();
                if is_last && promised.offset <= offset && self.reached.rank() < batch.last().rank()
                {
                    self.reached = batch.last();
                }
            }
            // Even an end mark may stand in the place of a batch: a misdirected write leaves it.
            if let Some(rebuilt) = trailer::rebuild_batch(bytes, to_usize(end), &header) {
                self.rebuilt.push((name, rebuilt));
                next = Some(end);
                continue;
            }
            let Some(bad) = bad else { break };
            self.damaged(name, end, Damage::Batch(bad.damage));
            self.is_gap_synced |= bad.next_offset.is_some();
            next = bad.next_offset;
        }
        let rest = bytes.get(to_usize(self.headers_end)..).unwrap_or_default();
        let end_mark = header.salt.end_mark(rest.len() as u64);
        let blocks = (self.headers_end..).step_by(BLOCK_LEN).zip(rest.chunks(BLOCK_LEN));
        let is_misplaced = header.is_misplaced_end_mark(rest, self.headers_end);
        self.remains = blocks
            .skip(usize::from(!is_misplaced))
            .filter(|(_, block)| block.starts_with(end_mark) || trailer::has_tag(block, &header))
            .map(|(offset, _)| offset)
            .collect();
        self.has_end_mark = rest.starts_with(end_mark) && self.remains.is_empty();
        Ok(())
    }

    /// Rebuilds the block with a segment's header, if it is bad. That takes the segment's salt,
    /// which its first trailer has, too.
    fn rebuild_first_block(&mut self, name: SegmentName, bytes: &mut [u8], promised: &Promised) {
        let copy = bytes.get(SEGMENT_HEADER_COPY_OFFSET..).unwrap_or_default();
        let header = SegmentHeader::decode_head(copy, promised.segment.cluster_id, name).ok();
        let is_own = |header: &SegmentHeader| match name == promised.segment.name {
            true => *header == promised.segment,
            // A misdirected write may have put the trailer of another node's segment here.
            false => SegmentHeader::decode_head(bytes, header.cluster_id, name).is_err(),
        };
        if let Some(header) = header.filter(is_own)
            && let Some(rebuilt) = trailer::rebuild_batch(bytes, SEGMENT_HEADER_LEN, &header)
        {
            self.rebuilt.push((name, rebuilt));
        }
    }

    /// Returns whether anything was written after the last intact batch.
    pub(super) fn has_tail(&self) -> bool {
        self.gap.is_some() || !self.remains.is_empty()
    }

    /// Returns the run of entries that were read since the last gap.
    pub(super) fn part(&self) -> LogPart {
        LogPart { base: self.replay.begin.base_index(), last: self.replay.log_end().last_index }
    }

    fn damaged(&mut self, segment: SegmentName, offset: u64, damage: Damage) {
        self.gap.get_or_insert_with(|| corrupt(segment, offset, damage).to_string());
    }

    fn batch(&mut self, segment: SegmentName, offset: u64, header: &BatchHeader, bytes: &[u8]) {
        // A gap without entries is harmless. An empty batch names the last entry, and a node
        // replaces no entries of its present term.
        let last_term =
            if header.entry_count == 0 { header.last_entry_term } else { header.hard_state.term };
        let continues = (header.first_index.prev(), last_term)
            == (self.replay.log_end().last_index, self.replay.last_entry_term());
        let mut is_broken = self.gap.is_some() && !continues;
        if !is_broken && let Err(inconsistency) = self.replay.batch(segment, offset, header, bytes)
        {
            self.damaged(segment, offset, Damage::Inconsistency(inconsistency));
            is_broken = true;
        }
        if is_broken {
            self.parts.push(self.part());
            self.replay = Replay::new(LogStart::Unknown);
            self.broken_by = self.gap.clone();
            self.is_gap_synced = true;
            if self.replay.batch(segment, offset, header, bytes).is_err() {
                self.replay = Replay::new(LogStart::Unknown);
                return;
            }
        }
        if let Some(damage) = self.gap.take() {
            self.skipped.push((segment, damage));
        }
        self.end = offset + header.batch_len();
        self.is_gap_synced = false;
    }

    /// Returns a description of the damage at the end of the log, unless a torn write explains it.
    pub(super) fn damage_at_end(&self, promised: &Promised) -> Option<String> {
        // A batch that fills its segment needs no end mark, so none is missing if the cut is within
        // that batch.
        let lacks_end =
            !self.has_end_mark || self.gap.is_some() && self.file_len < self.headers_end;
        let is_cut_off = self.file_len < promised.segment.size && lacks_end && !promised.is_closed;
        let ends_early = || {
            corrupt(promised.segment.name, self.end, Damage::Batch(BatchDamage::Garbage))
                .to_string()
        };
        (self.end < promised.offset || self.is_gap_synced || is_cut_off)
            .then(|| self.gap.clone().unwrap_or_else(ends_early))
    }

    /// Returns the most up-to-date entry that this node may have acknowledged.
    pub(super) fn floor(&self, promised: &Promised) -> EntryId {
        let knows_end =
            promised.is_closed || promised.offset <= self.headers_end && self.has_end_mark;
        // Term 0 has no leader, so nothing was acknowledged in it.
        let knows_end = knows_end || promised.hard_state.term.0 == 0;
        let last = if knows_end { self.reached } else { EntryId::end_of(promised.hard_state.term) };
        promised.floor.filter(|earlier| last.rank() < earlier.rank()).unwrap_or(last)
    }
}

pub(super) fn corrupt(segment: SegmentName, offset: u64, damage: Damage) -> OpenError {
    OpenError::Corrupt { segment, offset, damage }
}

fn batch_bytes<'a>(segment: &'a [u8], offset: u64, header: &BatchHeader) -> &'a [u8] {
    &segment[to_usize(offset)..][..batch::BATCH_HEADER_LEN + header.body_len as usize]
}

/// Converts an offset or length within data that is in memory, and so always fits.
pub(super) fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("it is within what is in memory")
}
