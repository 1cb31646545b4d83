//! The format of a snapshot. Its file is `snapshot/`, the index and the term of its last entry, 16
//! hexadecimal digits each, joined by `-`, and `.snap`. It has a header, then chunks, whose bodies
//! together are the content. The same content always makes the same file, byte for byte.
//!
//! The header is described in `header`; the magic is `kvraftsn`, the format version 1. Its numbers:
//!
//! | offset | size | field      | meaning                            |
//! |-------:|-----:|------------|------------------------------------|
//! |     28 |    8 | last_index | the state is that after this entry |
//! |     36 |    8 | last_term  | its term                           |
//! |     44 |    8 | time_ms    | cluster time at that entry         |
//! |     52 |    8 | zero       | anything else is an error          |
//!
//! Chunks follow without a gap, the first at offset 64:
//!
//! | offset | size | field    | meaning                                                                                   |
//! |-------:|-----:|----------|----------------------------------------------------------------------------------------------|
//! |      0 |    4 | body_len | lower 31 bits: 1 to `SNAPSHOT_CHUNK_LEN_MAX`, 0 only in a last one; top bit: the last chunk |
//! |      4 |    4 | crc      | CRC-32C of body_len and body, salted                                                      |
//! |      8 |      | body     | every chunk but the last is written with `SNAPSHOT_CHUNK_LEN` bytes                       |
//!
//! "Salted" means that cluster id (16 bytes), last_index (8), last_term (8) and the chunk's offset
//! in the file (8) go into the checksum first. So a chunk of another snapshot, of another cluster,
//! or from another offset never passes. Nothing follows the last chunk.
//!
//! A file is written under a name that ends in `.tmp`, synced, and renamed. The next start deletes
//! unfinished files. An incomplete file with a final name is damage.

pub(crate) mod files; // the snapshot files of a node
pub(crate) mod parity; // rebuilds a damaged block of a snapshot
pub(crate) mod survey;
mod unfinished; // the file of a snapshot that grows // finds and loads the newest one at a start

use byteorder::{LE, ReadBytesExt};
use crc32c::crc32c_append;
use raft::{ClusterId, EntryId, Index, Term};

use crate::checksum::location_crc;
use crate::header::{FILE_HEADER_LEN, FileHeader};
use crate::limits::{SNAPSHOT_CHUNK_LEN, SNAPSHOT_CHUNK_LEN_MAX};

pub(crate) const SNAPSHOT_DIR: &str = "snapshot";
pub(crate) const SNAPSHOT_HEADER_LEN: usize = FILE_HEADER_LEN;
const MAGIC: &[u8; 8] = b"kvraftsn";
const FORMAT_VERSION: u32 = 1;
const CHUNK_HEADER_LEN: usize = 2 * size_of::<u32>();
const LAST_CHUNK: u32 = 1 << 31;

struct ChunkHeader {
    /// The length of the chunk's body, with the bit `LAST_CHUNK` set in the last chunk.
    len_field: u32,
    crc: u32,
}

impl ChunkHeader {
    /// Decodes the header at the start of `bytes`, or returns `None` if they are too short.
    fn decode(mut bytes: &[u8]) -> Option<ChunkHeader> {
        let len_field = bytes.read_u32::<LE>().ok()?;
        let crc = bytes.read_u32::<LE>().ok()?;
        Some(ChunkHeader { len_field, crc })
    }
}

fn body_len(len_field: u32) -> usize {
    (len_field & !LAST_CHUNK) as usize
}

/// The log position and cluster time of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotMeta {
    /// The last log entry that the snapshot covers.
    pub last: EntryId,
    /// The cluster time of the last covered entry, in milliseconds.
    pub time_ms: u64,
}

/// The position and file length of a complete snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotInfo {
    pub meta: SnapshotMeta,
    /// Length of the file in bytes.
    pub len: u64,
}

/// The path of a complete snapshot, relative to the data directory.
pub fn snapshot_path(last: EntryId) -> String {
    format!("{SNAPSHOT_DIR}/{:016x}-{:016x}.snap", last.index.0, last.term.0)
}

/// Parses the file name of a complete snapshot into its last entry. Returns `None` for any other
/// name.
pub(crate) fn parse_snapshot_name(file_name: &str) -> Option<EntryId> {
    let (index, term) = file_name.strip_suffix(".snap")?.split_once('-')?;
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let last = EntryId { index: Index(number(index)?), term: Term(number(term)?) };
    // Accept only the exact name: `1-1.snap` is not a snapshot.
    (snapshot_path(last).rsplit('/').next() == Some(file_name)).then_some(last)
}

/// Why bytes are not a snapshot of this cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} at offset {offset}")]
pub struct SnapshotDamage {
    /// The file offset of the bad header or chunk, or the length of a truncated file.
    pub offset: u64,
    pub what: SnapshotFault,
}

/// What is wrong with a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotFault {
    /// The header has a wrong checksum or magic.
    #[error("bad snapshot header")]
    Header,
    /// The snapshot has this format version, which the program does not know.
    #[error("snapshot format version {0}, unknown to this program,")]
    Version(u32),
    #[error("a snapshot of another cluster, {0},")]
    OtherCluster(ClusterId),
    /// The snapshot ends with this entry, and not with the one that its name or its sender states.
    #[error("a snapshot that ends with {0}")]
    OtherEntry(EntryId),
    #[error("bad snapshot chunk")]
    Chunk,
    /// The file ends before its last chunk.
    #[error("the snapshot is cut off")]
    Truncated,
    /// There are bytes after the last chunk.
    #[error("bytes after the end of the snapshot")]
    TrailingBytes,
}

/// The checksum of a chunk at `offset`.
fn chunk_crc(
    cluster_id: ClusterId,
    last: EntryId,
    offset: u64,
    len_field: u32,
    body: &[u8],
) -> u32 {
    let initial = location_crc(cluster_id, &[last.index.0, last.term.0, offset]);
    crc32c_append(crc32c_append(initial, &len_field.to_le_bytes()), body)
}

/// Returns whether `bytes` begin with an intact chunk for `offset` in the snapshot up to `last`.
fn is_chunk(cluster_id: ClusterId, last: EntryId, offset: u64, bytes: &[u8]) -> bool {
    ChunkHeader::decode(bytes).is_some_and(|ChunkHeader { len_field, crc }| {
        let body = bytes[CHUNK_HEADER_LEN..].get(..body_len(len_field));
        body.is_some_and(|body| chunk_crc(cluster_id, last, offset, len_field, body) == crc)
    })
}

fn encode_header(cluster_id: ClusterId, meta: &SnapshotMeta) -> [u8; SNAPSHOT_HEADER_LEN] {
    let numbers = [meta.last.index.0, meta.last.term.0, meta.time_ms, 0];
    FileHeader { version: FORMAT_VERSION, cluster_id, numbers }.encode(MAGIC)
}

/// Decodes the header of a snapshot of `cluster_id`.
pub(crate) fn decode_header(
    bytes: &[u8; SNAPSHOT_HEADER_LEN],
    cluster_id: ClusterId,
) -> Result<SnapshotMeta, SnapshotDamage> {
    let fault = |what| Err(SnapshotDamage { offset: 0, what });
    match FileHeader::decode(bytes, MAGIC) {
        Some(header) if header.version != FORMAT_VERSION => {
            fault(SnapshotFault::Version(header.version))
        }
        Some(header) if header.cluster_id != cluster_id => {
            fault(SnapshotFault::OtherCluster(header.cluster_id))
        }
        Some(FileHeader { numbers: [index, term, time_ms, 0], .. }) => {
            Ok(SnapshotMeta { last: EntryId { index: Index(index), term: Term(term) }, time_ms })
        }
        _ => fault(SnapshotFault::Header),
    }
}

/// Encodes snapshot content as a file with a header and checksummed chunks.
#[derive(Debug)]
pub struct SnapshotEncoder {
    cluster_id: ClusterId,
    meta: SnapshotMeta,
    /// The file offset of the next byte to be written.
    offset: u64,
    /// Content that is not encoded yet. A full chunk waits until more content follows, because the
    /// last chunk is marked.
    pending: Vec<u8>,
}

impl SnapshotEncoder {
    pub fn new(cluster_id: ClusterId, meta: SnapshotMeta) -> SnapshotEncoder {
        SnapshotEncoder { cluster_id, meta, offset: 0, pending: Vec::new() }
    }

    /// Adds content, and appends complete chunks to `out`.
    pub fn push(&mut self, mut content: &[u8], out: &mut Vec<u8>) {
        while SNAPSHOT_CHUNK_LEN < self.pending.len() + content.len() {
            let (now, later) = content.split_at(SNAPSHOT_CHUNK_LEN - self.pending.len());
            self.chunk(now, 0, out);
            content = later;
        }
        self.pending.extend_from_slice(content);
    }

    /// Appends the last chunk to `out`, which completes the file.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        self.chunk(&[], LAST_CHUNK, out);
    }

    /// Appends a chunk of the pending content and `more` to `out`.
    fn chunk(&mut self, more: &[u8], flag: u32, out: &mut Vec<u8>) {
        if self.offset == 0 {
            out.extend_from_slice(&encode_header(self.cluster_id, &self.meta));
            self.offset = SNAPSHOT_HEADER_LEN as u64;
        }
        let body_len = self.pending.len() + more.len();
        let len_field = u32::try_from(body_len).expect("at most SNAPSHOT_CHUNK_LEN") | flag;
        let crc = chunk_crc(self.cluster_id, self.meta.last, self.offset, len_field, &self.pending);
        out.extend([len_field, crc32c_append(crc, more)].into_iter().flat_map(u32::to_le_bytes));
        out.extend_from_slice(&self.pending);
        out.extend_from_slice(more);
        self.offset += (CHUNK_HEADER_LEN + body_len) as u64;
        self.pending.clear();
    }
}

/// Decodes and verifies a snapshot in pieces of any length, from disk or from a peer. It returns
/// only content with a correct checksum, and nothing more after damage.
#[derive(Debug)]
pub struct SnapshotDecoder {
    /// The cluster that the snapshot must belong to. If `None`, it is taken from the header.
    cluster_id: Option<ClusterId>,
    meta: Option<SnapshotMeta>,
    /// The file offset of the first byte in `pending`.
    offset: u64,
    /// An incomplete header or chunk.
    pending: Vec<u8>,
    content: Vec<u8>,
    complete: bool,
    damage: Option<SnapshotDamage>,
}

impl SnapshotDecoder {
    pub fn new(cluster_id: ClusterId) -> SnapshotDecoder {
        SnapshotDecoder { cluster_id: Some(cluster_id), ..SnapshotDecoder::of_any_cluster() }
    }

    /// Creates a decoder that accepts a snapshot of any cluster.
    pub fn of_any_cluster() -> SnapshotDecoder {
        SnapshotDecoder {
            cluster_id: None,
            meta: None,
            offset: 0,
            pending: Vec::new(),
            content: Vec::new(),
            complete: false,
            damage: None,
        }
    }

    /// Adds the next bytes of the file.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::push_until_complete`], and also if bytes follow the last chunk.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), SnapshotDamage> {
        if !self.push_until_complete(bytes)?.is_empty() {
            let what = SnapshotFault::TrailingBytes;
            self.damage = Some(SnapshotDamage { offset: self.offset, what });
        }
        self.damage.map_or(Ok(()), Err)
    }

    /// Adds the bytes up to the end of the last chunk, and returns the rest.
    ///
    /// # Errors
    ///
    /// Fails if the header or a chunk is damaged, or if the snapshot is of another cluster or
    /// format version. All later calls return the same error.
    pub fn push_until_complete<'a>(
        &mut self,
        mut bytes: &'a [u8],
    ) -> Result<&'a [u8], SnapshotDamage> {
        while self.damage.is_none() && !self.complete && !bytes.is_empty() {
            // `pending` never has more than one header or chunk.
            let (now, later) = bytes.split_at(bytes.len().min(self.wanted() - self.pending.len()));
            self.pending.extend_from_slice(now);
            bytes = later;
            self.damage = self.decode_pending().err();
        }
        self.damage.map_or(Ok(bytes), Err)
    }

    /// Checks at the end of the file that the snapshot is complete, and returns its position.
    ///
    /// # Errors
    ///
    /// Returns the damage that was found earlier, or [`SnapshotFault::Truncated`] if the last chunk
    /// is missing.
    pub fn end(&self) -> Result<SnapshotMeta, SnapshotDamage> {
        match (self.damage, self.meta) {
            (Some(damage), _) => Err(damage),
            (None, Some(meta)) if self.complete => Ok(meta),
            _ => Err(SnapshotDamage { offset: self.len(), what: SnapshotFault::Truncated }),
        }
    }

    /// Returns the content decoded since the last call.
    pub fn take_content(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.content)
    }

    /// The cluster of the snapshot, once the header is decoded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// The position of the snapshot, once the header is decoded.
    pub fn meta(&self) -> Option<SnapshotMeta> {
        self.meta
    }

    /// Whether the last chunk was decoded.
    pub fn is_complete(&self) -> bool {
        self.complete && self.damage.is_none()
    }

    /// Number of bytes added so far.
    pub fn len(&self) -> u64 {
        self.offset + self.pending.len() as u64
    }

    /// The number of bytes in the header and the chunks that were found intact.
    fn verified_len(&self) -> u64 {
        self.offset
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns how many bytes must be buffered to decode the next item: the file header, a chunk's
    /// header, or the whole chunk once its length is known.
    fn wanted(&self) -> usize {
        match (self.meta, self.chunk_header()) {
            (None, _) => SNAPSHOT_HEADER_LEN,
            (Some(_), None) => CHUNK_HEADER_LEN,
            (Some(_), Some(ChunkHeader { len_field, .. })) => {
                CHUNK_HEADER_LEN + body_len(len_field)
            }
        }
    }

    /// Returns the length field and the checksum of the pending chunk, once both have arrived.
    fn chunk_header(&self) -> Option<ChunkHeader> {
        ChunkHeader::decode(&self.pending)
    }

    /// Decodes the pending header or chunk, if it is complete.
    fn decode_pending(&mut self) -> Result<(), SnapshotDamage> {
        let damage = |what| Err(SnapshotDamage { offset: self.offset, what });
        if let (Some(cluster_id), Some(SnapshotMeta { last, .. })) = (self.cluster_id, self.meta) {
            let Some(ChunkHeader { len_field, crc }) = self.chunk_header() else { return Ok(()) };
            let body_len = body_len(len_field);
            let is_last = len_field & LAST_CHUNK != 0;
            if SNAPSHOT_CHUNK_LEN_MAX < body_len || (body_len == 0 && !is_last) {
                return damage(SnapshotFault::Chunk);
            }
            let body = &self.pending[CHUNK_HEADER_LEN..];
            if body.len() < body_len {
                return Ok(());
            }
            if crc != chunk_crc(cluster_id, last, self.offset, len_field, body) {
                return damage(SnapshotFault::Chunk);
            }
            self.content.extend_from_slice(body);
            self.complete = is_last;
        } else {
            let Some(header) = self.pending.first_chunk() else { return Ok(()) };
            let named = || FileHeader::decode(header, MAGIC).map(|header| header.cluster_id);
            let cluster_id = self
                .cluster_id
                .or_else(named)
                .ok_or(SnapshotDamage { offset: 0, what: SnapshotFault::Header })?;
            self.meta = Some(decode_header(header, cluster_id)?);
            self.cluster_id = Some(cluster_id);
        }
        self.offset += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::checksum::hex;

    const CLUSTER: ClusterId = ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    const META: SnapshotMeta =
        SnapshotMeta { last: EntryId { index: Index(0x2a), term: Term(7) }, time_ms: 1000 };

    /// Encodes a snapshot file, passing `content` to the encoder in slices of `slice_len`.
    fn file(meta: SnapshotMeta, content: &[u8], slice_len: usize) -> Vec<u8> {
        let mut encoder = SnapshotEncoder::new(CLUSTER, meta);
        let mut bytes = Vec::new();
        for slice in content.chunks(slice_len) {
            encoder.push(slice, &mut bytes);
        }
        encoder.finish(&mut bytes);
        bytes
    }

    /// Decodes a file in pieces of `piece_len`.
    fn decode(bytes: &[u8], piece_len: usize) -> Result<(SnapshotMeta, Vec<u8>), SnapshotDamage> {
        let mut decoder = SnapshotDecoder::new(CLUSTER);
        let mut content = Vec::new();
        let mut pushed = 0;
        for piece in bytes.chunks(piece_len) {
            let result = decoder.push(piece);
            content.extend_from_slice(&decoder.take_content());
            pushed += piece.len() as u64;
            if let Err(damage) = result {
                assert!(!decoder.is_complete());
                assert_eq!(
                    (decoder.push(b"more"), decoder.end()),
                    (Err(damage), Err(damage)),
                    "damage is not forgotten"
                );
                assert!(decoder.take_content().is_empty());
                return Err(damage);
            }
            assert_eq!(decoder.len(), pushed);
        }
        assert_eq!(decoder.is_complete(), decoder.end().is_ok());
        Ok((decoder.end()?, content))
    }

    fn content(len: usize) -> Vec<u8> {
        let mut rng = Rng::with_seed(len as u64);
        (0..len).map(|_| rng.u8(..)).collect()
    }

    #[test]
    fn the_snapshot_encoding_matches_its_pinned_bytes() {
        let bytes = hex("6b 76 72 61 66 74 73 6e 01 00 00 00 10 0f 0e 0d 0c 0b 0a 09 08 07 06 05 \
                         04 03 02 01 2a 00 00 00 00 00 00 00 07 00 00 00 00 00 00 00 e8 03 00 00 \
                         00 00 00 00 00 00 00 00 00 00 00 00 40 63 a6 f5 03 00 00 80 42 21 00 8f \
                         61 62 63");
        assert_eq!(file(META, b"abc", 1), bytes);
        assert_eq!(decode(&bytes, 1), Ok((META, b"abc".to_vec())));
    }

    #[test]
    fn an_empty_snapshot_is_a_header_and_an_empty_last_chunk() {
        let bytes = file(META, b"", 1);
        assert_eq!(bytes.len(), SNAPSHOT_HEADER_LEN + CHUNK_HEADER_LEN);
        assert_eq!(decode(&bytes, 7), Ok((META, Vec::new())));
    }

    #[test]
    fn the_file_does_not_depend_on_how_the_content_is_sliced() {
        const CHUNK: usize = SNAPSHOT_CHUNK_LEN;
        for len in [1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 3 * CHUNK + 77] {
            let content = content(len);
            let whole = file(META, &content, len);
            let chunks = len.div_ceil(CHUNK);
            assert_eq!(
                whole.len(),
                SNAPSHOT_HEADER_LEN + chunks * CHUNK_HEADER_LEN + len,
                "no empty chunk at the end"
            );
            for slice_len in [1, 1000, CHUNK - 1, CHUNK, CHUNK + 1, 5 * CHUNK] {
                assert!(
                    file(META, &content, slice_len) == whole,
                    "{len} bytes in slices of {slice_len}"
                );
            }
            for piece_len in [1, 64, 1000, CHUNK, whole.len()] {
                assert_eq!(
                    decode(&whole, piece_len),
                    Ok((META, content.clone())),
                    "{len} bytes in pieces of {piece_len}"
                );
            }
        }
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let whole = file(META, &content(300), 300);
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let damage = decode(&bytes, 50).expect_err("a flipped bit passed");
            let expected =
                if bit / 8 < SNAPSHOT_HEADER_LEN { 0 } else { SNAPSHOT_HEADER_LEN as u64 };
            // A chunk with a larger length looks truncated, and so does a last chunk without its
            // mark.
            let offset =
                if damage.what == SnapshotFault::Truncated { whole.len() as u64 } else { expected };
            assert_eq!(damage.offset, offset, "bit {bit}: {damage}");
        }
    }

    #[test]
    fn a_chunk_with_a_flipped_bit_is_detected_and_not_returned() {
        let content = content(3 * SNAPSHOT_CHUNK_LEN);
        let chunk = SNAPSHOT_CHUNK_LEN + CHUNK_HEADER_LEN;
        let whole = file(META, &content, content.len());
        for number in 0..3 {
            let start = SNAPSHOT_HEADER_LEN + number * chunk;
            for at in [0, 3, 4, 7, 8, 5000, chunk - 1] {
                let mut bytes = whole.clone();
                bytes[start + at] ^= 0x40;
                let mut decoder = SnapshotDecoder::new(CLUSTER);
                let pushed = decoder.push(&bytes);
                assert_eq!(
                    decoder.take_content(),
                    content[..number * SNAPSHOT_CHUNK_LEN],
                    "chunk {number} byte {at}"
                );
                let damage = pushed
                    .and_then(|()| decoder.end().map(|_| ()))
                    .expect_err("a flipped bit passed");
                assert!(
                    damage.offset == start as u64 || damage.what == SnapshotFault::Truncated,
                    "chunk {number} byte {at}: {damage}"
                );
            }
        }
    }

    #[test]
    fn a_truncated_file_is_detected_at_any_length() {
        let whole = file(META, &content(200), 200);
        for len in 0..whole.len() {
            let damage = SnapshotDamage { offset: len as u64, what: SnapshotFault::Truncated };
            assert_eq!(decode(&whole[..len], 9), Err(damage), "cut at {len}");
        }
        // Also at the end of a chunk.
        let whole = file(META, &content(2 * SNAPSHOT_CHUNK_LEN), SNAPSHOT_CHUNK_LEN);
        let len = SNAPSHOT_HEADER_LEN + CHUNK_HEADER_LEN + SNAPSHOT_CHUNK_LEN;
        assert_eq!(
            decode(&whole[..len], 4096),
            Err(SnapshotDamage { offset: len as u64, what: SnapshotFault::Truncated })
        );
    }

    #[test]
    fn trailing_bytes_are_detected() {
        let whole = file(META, b"abc", 3);
        let damage =
            SnapshotDamage { offset: whole.len() as u64, what: SnapshotFault::TrailingBytes };
        assert_eq!(decode(&[&whole[..], &[0]].concat(), 1000), Err(damage));
        assert_eq!(decode(&[&whole[..], &whole[64..]].concat(), 1), Err(damage));
    }

    #[test]
    fn another_cluster_and_a_newer_version_are_not_reported_as_damage() {
        let whole = file(META, b"abc", 3);
        let mut decoder = SnapshotDecoder::new(ClusterId(9));
        assert_eq!(
            decoder.push(&whole),
            Err(SnapshotDamage { offset: 0, what: SnapshotFault::OtherCluster(CLUSTER) })
        );
        assert_eq!(decoder.meta(), None);
        let mut later = whole;
        later[8] = 2;
        let crc = crc32c::crc32c(&later[..60]);
        later[60..64].copy_from_slice(&crc.to_le_bytes());
        let damage = decode(&later, 1000).expect_err("an unknown version");
        assert_eq!(damage, SnapshotDamage { offset: 0, what: SnapshotFault::Version(2) });
        assert_eq!(
            damage.to_string(),
            "snapshot format version 2, unknown to this program, at offset 0"
        );
    }

    #[test]
    fn a_chunk_is_valid_only_where_it_was_written() {
        let content = content(3 * SNAPSHOT_CHUNK_LEN);
        let chunk = SNAPSHOT_CHUNK_LEN + CHUNK_HEADER_LEN;
        let whole = file(META, &content, content.len());
        let at = |number: usize| SNAPSHOT_HEADER_LEN + number * chunk;
        let refused = |bytes: &[u8], number: usize| {
            let damage = SnapshotDamage { offset: at(number) as u64, what: SnapshotFault::Chunk };
            assert_eq!(decode(bytes, 100_000).map(|_| ()), Err(damage));
        };
        let swapped =
            [&whole[..at(0)], &whole[at(1)..at(2)], &whole[at(0)..at(1)], &whole[at(2)..]].concat();
        refused(&swapped, 0);
        let left_out = [&whole[..at(1)], &whole[at(2)..]].concat();
        refused(&left_out, 1);
        // The same offset in another snapshot with the same content.
        let others = [
            SnapshotMeta { last: EntryId { index: Index(0x2b), ..META.last }, ..META },
            SnapshotMeta { last: EntryId { term: Term(8), ..META.last }, ..META },
        ];
        for other in others {
            let other = file(other, &content, content.len());
            refused(&[&whole[..at(1)], &other[at(1)..]].concat(), 1);
        }
    }

    #[test]
    fn a_chunk_with_an_invalid_length_is_refused_before_it_is_buffered() {
        let header = &file(META, b"", 1)[..SNAPSHOT_HEADER_LEN];
        let too_long = u32::try_from(SNAPSHOT_CHUNK_LEN_MAX).expect("it fits") + 1;
        for len_field in [too_long, !LAST_CHUNK, u32::MAX, 0] {
            let mut decoder = SnapshotDecoder::new(CLUSTER);
            let chunk = [&len_field.to_le_bytes()[..], &[0; 4]].concat();
            let damage = SnapshotDamage { offset: 64, what: SnapshotFault::Chunk };
            assert_eq!(decoder.push(&[header, &chunk].concat()), Err(damage), "{len_field:#x}");
            assert!(decoder.pending.capacity() < 1000);
        }
    }

    #[test]
    fn a_chunk_of_the_maximum_length_is_accepted() {
        let body = content(SNAPSHOT_CHUNK_LEN_MAX);
        let len_field = u32::try_from(body.len()).expect("it fits") | LAST_CHUNK;
        let crc = chunk_crc(CLUSTER, META.last, 64, len_field, &body);
        let bytes = [
            &encode_header(CLUSTER, &META)[..],
            &len_field.to_le_bytes(),
            &crc.to_le_bytes(),
            &body,
        ]
        .concat();
        assert_eq!(decode(&bytes, 10_000), Ok((META, body)));
    }

    #[test]
    fn random_bytes_are_refused_without_a_panic() {
        let mut rng = Rng::with_seed(3);
        let whole = file(META, &content(5000), 5000);
        for round in 0..2000 {
            let mut bytes = whole.clone();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..bytes.len());
                let len = rng.usize(1..=(bytes.len() - at).min(300));
                match rng.u8(..3) {
                    0 => rng.fill(&mut bytes[at..at + len]),
                    1 => bytes[at..at + len].fill(0xff),
                    _ => drop(bytes.drain(at..at + len)),
                }
                if bytes.is_empty() {
                    break;
                }
            }
            let passed = decode(&bytes, rng.usize(1..6000)).is_ok();
            assert_eq!(passed, bytes == whole, "round {round}");
        }
    }

    #[test]
    fn only_the_canonical_file_name_of_a_snapshot_is_parsed() {
        assert_eq!(snapshot_path(META.last), "snapshot/000000000000002a-0000000000000007.snap");
        assert_eq!(parse_snapshot_name("000000000000002a-0000000000000007.snap"), Some(META.last));
        let others = [
            "2a-7.snap",
            "000000000000002A-0000000000000007.snap",
            "000000000000002a-0000000000000007.snap.tmp",
            "000000000000002a0000000000000007.snap",
            "incoming.tmp",
            "-.snap",
            "",
        ];
        for other in others {
            assert_eq!(parse_snapshot_name(other), None, "{other}");
        }
    }
}
