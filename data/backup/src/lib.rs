//! The file of `kvcli backup`: the state of a cluster at one log position.
//!
//! It has the format of a snapshot file (`data/src/snapshot.rs`): a header with cluster and
//! position, then chunks with checksums, the last one marked. So a file that is truncated, changed
//! or extended is detected. Its time is that of the machine that made it, in milliseconds since
//! 1970, and its term is 0. The content of the chunks:
//!
//! | offset | size | field   | meaning                                                           |
//! |-------:|-----:|---------|-------------------------------------------------------------------|
//! |      0 |    1 | mark    | 0, which begins no record                                         |
//! |      1 |    8 | time_ms | cluster time, little-endian: lease deadlines are relative to it   |
//! |      9 |      | records | the content of a snapshot (`wire/src/snapshot.rs`)                   |
//!
//! A backup from the gateway ends with [`padding`] after its last chunk.

use std::io::{self, Read};

use data::{SnapshotDamage, SnapshotDecoder, SnapshotEncoder, SnapshotFault, SnapshotMeta};
use raft::{ClusterId, EntryId, Index, Term};
use wire::LEVEL_MAX;
use wire::snapshot::{Record, decode_backup_record, decode_record};

/// The bytes with which every backup begins: the magic and the format version.
const BEGINNING: &[u8] = b"kvraftsn\x01\0\0\0";
const HEADER_LEN: u64 = 64;
/// The first byte of a backup's content, which tells it from a snapshot.
const MARK: u8 = 0;
/// The length of what precedes the records in a backup's content: the byte `MARK` and a timestamp.
const PREAMBLE_LEN: usize = 1 + size_of::<u64>();
const READ_LEN: u64 = 256 << 10;

/// The offset and the bytes of the magic number by which a snapshot of etcd (a bbolt database file)
/// is recognised.
pub const ETCD_MAGIC: (usize, &[u8]) = (16, b"\xed\xda\x0c\xed");
/// The error text for a user who passes a snapshot of etcd where a kvraft backup is expected.
pub const ETCD_ADVICE: &str = "it is a snapshot of etcd. Restore it with etcd's own tools, start \
                               that etcd, and copy its keys and leases with: kvetcd import URL";

/// Whether a file that begins with these bytes is a backup, perhaps a damaged one.
pub fn is_backup(beginning: &[u8]) -> bool {
    // Two bytes may differ, so that a damaged header is reported as damage.
    BEGINNING.iter().zip(beginning).filter(|(expected, found)| expected == found).count()
        >= BEGINNING.len() - 2
}

/// Returns the zeros that may follow a backup of `len` bytes. `etcdctl snapshot save` keeps a file
/// only if its length is 32 more than a multiple of 512.
pub fn padding(len: u64) -> Vec<u8> {
    vec![0; (32_u64.wrapping_sub(len) % 512) as usize]
}

/// The properties of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub cluster_id: ClusterId,
    /// The log index of the last entry that the backup includes.
    pub position: Index,
    /// The wall time at which the backup was made, in milliseconds since 1970.
    pub time_ms: u64,
    /// The cluster time (the clock by which leases expire) at the last log entry that the backup
    /// includes, in milliseconds.
    pub cluster_time_ms: u64,
    pub keys: u64,
    pub users: u64,
    pub leases: u64,
    /// The length of the backup file.
    pub bytes: u64,
}

/// Why a file is not a complete backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is of another kind. No checksum is wrong, but the content at or soon after this
    /// offset is unexpected.
    #[error("it is not a backup: unexpected content at offset {offset}")]
    NotABackup { offset: u64 },
    #[error("{ETCD_ADVICE}")]
    OfEtcd,
    #[error("its format has version {0}, which this program does not know: use a later one")]
    Version(u32),
    #[error(
        "its cluster was at level {level}, which this program does not support: install version \
         {version} or later"
    )]
    Level { level: u16, version: String },
    #[error("it is truncated at offset {offset}")]
    CutOff { offset: u64 },
    /// The header or chunk at this offset is corrupt, or unexpected bytes follow the last chunk.
    #[error("it is damaged at offset {offset}")]
    Damaged { offset: u64 },
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
}

impl From<SnapshotDamage> for Error {
    fn from(SnapshotDamage { offset, what }: SnapshotDamage) -> Error {
        match what {
            SnapshotFault::Truncated => Error::CutOff { offset },
            SnapshotFault::Version(version) => Error::Version(version),
            _ => Error::Damaged { offset },
        }
    }
}

/// Encodes a backup.
pub struct Writer {
    encoder: SnapshotEncoder,
    content: Content,
    /// The bytes that precede the backup's records: `MARK` and a timestamp. Empty once they are
    /// written.
    preamble: Vec<u8>,
}

impl Writer {
    /// Starts a backup. The arguments mean the same as the fields of [`Summary`].
    pub fn new(
        cluster_id: ClusterId,
        position: Index,
        time_ms: u64,
        cluster_time_ms: u64,
    ) -> Writer {
        let meta = SnapshotMeta { last: EntryId { index: position, term: Term(0) }, time_ms };
        let preamble = [&[MARK][..], &cluster_time_ms.to_le_bytes()].concat();
        Writer {
            encoder: SnapshotEncoder::new(cluster_id, meta),
            content: Content::new(cluster_id, meta),
            preamble,
        }
    }

    /// Adds encoded records, and appends any completed chunks to `out`.
    ///
    /// # Errors
    ///
    /// [`Error::NotABackup`] if the records are malformed or out of order, and [`Error::Level`] if
    /// they need a newer program.
    pub fn push(&mut self, records: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        let before = out.len();
        for bytes in [&std::mem::take(&mut self.preamble), records] {
            self.content.push(bytes, |_| true)?;
            self.encoder.push(bytes, out);
        }
        self.content.summary.bytes += (out.len() - before) as u64;
        Ok(())
    }

    /// Appends the end of the file to `out`, and returns the backup's summary.
    ///
    /// # Errors
    ///
    /// [`Error::CutOff`] if records are missing or incomplete.
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<Summary, Error> {
        let before = out.len();
        self.encoder.finish(out);
        self.content.summary.bytes += (out.len() - before) as u64;
        self.content.end()
    }
}

/// Decodes a backup piece by piece.
pub struct Reader<R> {
    file: R,
    decoder: SnapshotDecoder,
    content: Content,
    bytes: Vec<u8>,
    /// The bytes read after the last chunk, which may only be padding.
    tail: Vec<u8>,
}

impl<R: Read> Reader<R> {
    /// Opens a backup by reading and checking its header.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or is no backup, or if its header is truncated, damaged or
    /// of an unknown version.
    pub fn new(mut file: R) -> Result<Reader<R>, Error> {
        let mut decoder = SnapshotDecoder::of_any_cluster();
        let mut bytes = Vec::new();
        file.by_ref().take(HEADER_LEN).read_to_end(&mut bytes)?;
        if !is_backup(&bytes) && !BEGINNING.starts_with(&bytes) {
            let (offset, magic) = ETCD_MAGIC;
            let is_of_etcd = bytes.get(offset..).is_some_and(|rest| rest.starts_with(magic));
            return Err(if is_of_etcd { Error::OfEtcd } else { Error::NotABackup { offset: 0 } });
        }
        decoder.push(&bytes)?;
        let (cluster_id, meta) = decoder
            .cluster_id()
            .zip(decoder.meta())
            .ok_or(Error::CutOff { offset: decoder.len() })?;
        let mut content = Content::new(cluster_id, meta);
        content.summary.bytes = HEADER_LEN;
        Ok(Reader { file, decoder, content, bytes, tail: Vec::new() })
    }

    /// Makes the reader decode the replies that are stored with each client session, which it
    /// otherwise skips. A state needs them to recognise retried writes in later log entries.
    pub fn with_replies(mut self) -> Reader<R> {
        self.content.keeps_replies = true;
        self
    }

    /// Reads and verifies the rest of the backup, like [`read`].
    ///
    /// # Errors
    ///
    /// Those of [`Reader::read_some`].
    pub fn read_all(
        mut self,
        mut accept: impl FnMut(Record<'_>) -> bool,
        mut progress: impl FnMut(u64),
    ) -> Result<Summary, Error> {
        loop {
            match self.read_some(&mut accept)? {
                Some(summary) => return Ok(summary),
                None => progress(self.decoder.len()),
            }
        }
    }

    /// Passes the next records to `accept`, which may return false to refuse the file. Returns the
    /// summary at the end: only then is the backup known to be intact.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, is truncated or damaged, or needs a newer program. Invalid
    /// or refused records give [`Error::NotABackup`].
    pub fn read_some(
        &mut self,
        accept: impl FnMut(Record<'_>) -> bool,
    ) -> Result<Option<Summary>, Error> {
        self.bytes.clear();
        let has_ended = self.file.by_ref().take(READ_LEN).read_to_end(&mut self.bytes)? == 0;
        self.tail.extend(self.decoder.push_until_complete(&self.bytes)?);
        let offset = self.decoder.len();
        let tail = &self.tail;
        let padding = padding(offset);
        if !padding.starts_with(tail) || has_ended && (1..padding.len()).contains(&tail.len()) {
            return Err(Error::Damaged { offset });
        }
        if has_ended {
            self.decoder.end()?;
            return self.content.end().map(Some);
        }
        self.content.push(&self.decoder.take_content(), accept)?;
        self.content.summary.bytes = offset + tail.len() as u64;
        Ok(None)
    }
}

/// Reads and verifies a whole backup, and passes each record to `accept`. `progress` gets the
/// number of bytes that were read so far.
///
/// # Errors
///
/// Those of [`Reader::new`] and [`Reader::read_some`].
pub fn read(
    file: impl Read,
    accept: impl FnMut(Record<'_>) -> bool,
    progress: impl FnMut(u64),
) -> Result<Summary, Error> {
    Reader::new(file)?.read_all(accept, progress)
}

/// Splits the content of a backup into records, and checks and counts them.
struct Content {
    summary: Summary,
    /// The beginning of an incomplete record.
    pending: Vec<u8>,
    /// The number of keys that the backup's first record announces, once it has been read.
    key_count: Option<u64>,
    last_key: Vec<u8>,
    /// Whether the records of sessions are decoded with their replies.
    keeps_replies: bool,
}

impl Content {
    fn new(cluster_id: ClusterId, SnapshotMeta { last, time_ms }: SnapshotMeta) -> Content {
        let summary = Summary {
            cluster_id,
            position: last.index,
            time_ms,
            cluster_time_ms: 0,
            keys: 0,
            users: 0,
            leases: 0,
            bytes: 0,
        };
        Content {
            summary,
            pending: Vec::new(),
            key_count: None,
            last_key: Vec::new(),
            keeps_replies: false,
        }
    }

    fn push(
        &mut self,
        bytes: &[u8],
        mut accept: impl FnMut(Record<'_>) -> bool,
    ) -> Result<(), Error> {
        let Content { summary, pending, key_count, last_key, keeps_replies } = self;
        let decode = if *keeps_replies { decode_record } else { decode_backup_record };
        pending.extend_from_slice(bytes);
        let offset = summary.bytes;
        let mut rest = &pending[..];
        if key_count.is_none() {
            // The preamble stays pending until the head is complete.
            let Some(([mark, time_ms @ ..], records)) = rest.split_first_chunk::<PREAMBLE_LEN>()
            else {
                return Ok(());
            };
            if *mark != MARK {
                return Err(Error::NotABackup { offset });
            }
            summary.cluster_time_ms = u64::from_le_bytes(*time_ms);
            rest = records;
        }
        while let Some((record, len)) = decode(rest).map_err(|_| Error::NotABackup { offset })? {
            let is_expected = match &record {
                Record::Head(head) if LEVEL_MAX < head.level.level => {
                    return Err(Error::Level {
                        level: head.level.level,
                        version: head.level.version.clone(),
                    });
                }
                Record::Head(head) => key_count.replace(head.key_count).is_none(),
                _ => key_count.is_some(),
            };
            match &record {
                Record::Key(_, key) if *key.key <= last_key[..] => {
                    return Err(Error::NotABackup { offset });
                }
                Record::Key(_, key) => {
                    key.key.clone_into(last_key);
                    summary.keys += 1;
                }
                Record::User(_) => summary.users += 1,
                Record::Lease(_) => summary.leases += 1,
                _ => {}
            }
            if !is_expected || !accept(record) {
                return Err(Error::NotABackup { offset });
            }
            rest = &rest[len..];
        }
        if key_count.is_some() {
            pending.drain(..pending.len() - rest.len());
        }
        Ok(())
    }

    fn end(&self) -> Result<Summary, Error> {
        if self.key_count == Some(self.summary.keys) && self.pending.is_empty() {
            Ok(self.summary)
        } else {
            Err(Error::CutOff { offset: self.summary.bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::snapshot::{SavedKey, SnapshotHead};

    use super::*;

    static VALUE: [u8; 40_000] = [7; 40_000];

    fn saved_key(key: &[u8]) -> SavedKey<'_> {
        SavedKey { generation: None, version: 3, modified: Index(8), key, value: &VALUE }
    }

    fn records(keys: &[&[u8]]) -> Vec<u8> {
        let mut records = Vec::new();
        SnapshotHead { key_count: keys.len() as u64, ..SnapshotHead::default() }
            .encode(&mut records);
        for key in keys {
            saved_key(key).encode(None, &mut records);
        }
        records
    }

    fn backup(keys: &[&[u8]]) -> (Summary, Vec<u8>) {
        let mut writer = Writer::new(ClusterId(5), Index(9), 1000, 7);
        let mut file = Vec::new();
        writer.push(&records(keys), &mut file).unwrap();
        (writer.finish(&mut file).unwrap(), file)
    }

    fn read_all(file: &[u8]) -> Result<Summary, Error> {
        read(file, |_| true, |_| {})
    }

    #[test]
    fn all_keys_are_read_as_they_were_written() {
        let names: [&[u8]; 5] = [b"\0", b"a", b"ab", b"b", b"\xff"];
        let (written, file) = backup(&names);
        let mut found = Vec::new();
        let accept = |record: Record<'_>| {
            let Record::Key(None, key) = record else { return found.is_empty() };
            found.push(key.key.to_vec());
            key == saved_key(key.key)
        };
        let summary = read(&file[..], accept, |_| {});
        assert_eq!((summary.unwrap(), &found[..]), (written, &names.map(<[u8]>::to_vec)[..]));
        assert_eq!(
            (written.keys, written.bytes, written.position),
            (5, file.len() as u64, Index(9))
        );
        let (empty, file) = backup(&[]);
        assert_eq!(read_all(&file).unwrap(), empty);
    }

    #[test]
    fn damage_is_found_with_its_offset() {
        let (_, file) = backup(&[b"a", b"b", b"c", b"d"]);
        for cut in (0..file.len()).step_by(997).chain([file.len() - 1]) {
            match read_all(&file[..cut]) {
                Err(Error::CutOff { offset }) => assert_eq!(offset, cut as u64),
                other => panic!("cut at {cut}: {other:?}"),
            }
        }
        for at in (0..file.len()).step_by(997) {
            let mut changed = file.clone();
            changed[at] ^= 1;
            match read_all(&changed) {
                Err(Error::Damaged { offset: 0 }) => assert!(at < 64, "changed at {at}"),
                Err(Error::Damaged { offset }) => assert!(
                    (64..=at as u64).contains(&offset),
                    "changed at {at}: found at {offset}"
                ),
                other => panic!("changed at {at}: {other:?}"),
            }
        }
        assert!(matches!(read_all(&[&file[..], b"x"].concat()), Err(Error::Damaged { .. })));
    }

    #[test]
    fn only_the_exact_padding_may_follow_the_last_chunk() {
        let (written, file) = backup(&[b"a"]);
        let padded = [file, padding(written.bytes)].concat();
        assert_eq!(read_all(&padded).unwrap().bytes % 512, 32);
        let short = &padded[..padded.len() - 1];
        for end in [&[][..], &[1], &[0, 0]] {
            assert!(matches!(read_all(&[short, end].concat()), Err(Error::Damaged { .. })));
        }
    }

    #[test]
    fn other_files_are_not_backups() {
        let with_content = |content: &[u8]| {
            let mut encoder = SnapshotEncoder::new(ClusterId(5), SnapshotMeta::default());
            let mut file = Vec::new();
            encoder.push(content, &mut file);
            encoder.finish(&mut file);
            file
        };
        let marked = |keys| [vec![MARK; 9], records(keys)].concat();
        let mut headless = vec![MARK; 9];
        saved_key(b"a").encode(None, &mut headless);
        let snapshot = records(&[b"a"]);
        for content in [marked(&[b"b", b"a"]), marked(&[b"a", b"a"]), headless, snapshot] {
            assert!(matches!(
                read_all(&with_content(&content)),
                Err(Error::NotABackup { offset: 64 })
            ));
        }
        for file in [b"kvraftsn\tvalue\n".as_slice(), &[0; 1000]] {
            assert!(
                matches!(read_all(file), Err(Error::NotABackup { offset: 0 })),
                "{} bytes",
                file.len()
            );
        }
    }
}
