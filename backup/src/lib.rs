//! The file of `kvcli backup`: all keys of a cluster at one log position.
//!
//! It has the format of a snapshot file (`data/src/snapshot.rs`): a header with cluster and position, then chunks with checksums, the last one marked. So a
//! file that is truncated, changed or extended is detected. Its time is that of the machine that made it, in milliseconds since 1970, and its term is 0.
//!
//! The content is a record of type 3 (`wire/src/image.rs`) for each key, in byte order, and nothing else. Backups have no sessions, leases or locks:
//! the clients that hold them do not come back with the data.

use std::io::{self, Read};

use data::{SnapshotDamage, SnapshotDecoder, SnapshotEncoder, SnapshotFault, SnapshotMeta};
use raft::{ClusterId, EntryId, Index, Term};
use wire::image::{KeyImage, Record, decode_record};

const READ_LEN: usize = 1 << 20;
/// Tokens of `clerk` have seven bytes for a position, and the restored cluster needs higher ones.
const POSITION_MAX: u64 = 1 << 55;

/// The properties of a complete backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub cluster_id: ClusterId,
    /// The keys are those after this entry.
    pub position: Index,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    pub keys: u64,
    /// Length of the file.
    pub bytes: u64,
}

/// Encodes a backup.
pub struct Writer {
    encoder: SnapshotEncoder,
    record: Vec<u8>,
    summary: Summary,
}

impl Writer {
    pub fn new(cluster_id: ClusterId, position: Index, time_ms: u64) -> Writer {
        let meta = SnapshotMeta { last: EntryId { index: position, term: Term(0) }, time_ms };
        let summary = Summary { cluster_id, position, time_ms, keys: 0, bytes: 0 };
        Writer { encoder: SnapshotEncoder::new(cluster_id, meta), record: Vec::new(), summary }
    }

    /// Adds the next key, and appends any completed chunks to `out`.
    pub fn push(&mut self, key: &KeyImage<'_>, out: &mut Vec<u8>) {
        let before = out.len();
        self.record.clear();
        key.encode(None, &mut self.record);
        self.encoder.push(&self.record, out);
        self.summary.keys += 1;
        self.summary.bytes += (out.len() - before) as u64;
    }

    /// Appends the end of the file.
    pub fn finish(self, out: &mut Vec<u8>) -> Summary {
        let before = out.len();
        self.encoder.finish(out);
        Summary { bytes: self.summary.bytes + (out.len() - before) as u64, ..self.summary }
    }
}

/// Why a file is not a complete backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is not a backup")]
    NotABackup,
    #[error("its format has version {0}, which this program does not know: use a later one")]
    Version(u32),
    #[error("it is truncated at offset {offset}")]
    CutOff { offset: u64 },
    /// The offset is that of the chunk.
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
            SnapshotFault::Header => Error::NotABackup,
            _ => Error::Damaged { offset },
        }
    }
}

/// Reads a whole backup. `each` gets its position and a key. The keys are in byte order, each once; they are valid only if this function succeeds.
pub fn read(mut file: impl Read, mut each: impl FnMut(Index, &KeyImage<'_>)) -> Result<Summary, Error> {
    let (mut decoder, mut bytes) = (SnapshotDecoder::of_any_cluster(), vec![0; READ_LEN]);
    let (mut content, mut keys, mut last_key) = (Vec::new(), 0, Vec::new());
    loop {
        let len = match file.read(&mut bytes) {
            Ok(0) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            len => len?,
        };
        decoder.push(&bytes[..len])?;
        content.append(&mut decoder.take_content());
        let position = decoder.meta().map_or(Index(0), |meta| meta.last.index);
        if POSITION_MAX < position.0 {
            return Err(Error::NotABackup);
        }
        let mut at = 0;
        // The checksums are right, so any content other than keys was written on purpose, for example in the snapshot of a node.
        while let Some((record, len)) = decode_record(&content[at..]).map_err(|_| Error::NotABackup)? {
            let Record::Key(None, key) = record else { return Err(Error::NotABackup) };
            if *key.key <= last_key[..] {
                return Err(Error::NotABackup);
            }
            each(position, &key);
            last_key.clear();
            last_key.extend_from_slice(key.key);
            keys += 1;
            at += len;
        }
        content.drain(..at);
    }
    let Some(cluster_id) = decoder.cluster_id() else { return Err(Error::NotABackup) }; // shorter than a header
    let SnapshotMeta { last, time_ms } = decoder.end()?;
    if !content.is_empty() {
        return Err(Error::NotABackup);
    }
    Ok(Summary { cluster_id, position: last.index, time_ms, keys, bytes: decoder.len() })
}

#[cfg(test)]
mod tests {
    use super::*;

    static VALUE: [u8; 40_000] = [7; 40_000];

    fn image(key: &[u8]) -> KeyImage<'_> {
        KeyImage { version: 3, modified: Index(8), key, value: &VALUE }
    }

    fn backup(keys: &[&[u8]]) -> (Summary, Vec<u8>) {
        let (mut writer, mut file) = (Writer::new(ClusterId(5), Index(9), 1000), Vec::new());
        keys.iter().for_each(|key| writer.push(&image(key), &mut file));
        (writer.finish(&mut file), file)
    }

    fn read_all(file: &[u8]) -> Result<Summary, Error> {
        read(file, |_, _| {})
    }

    #[test]
    fn all_keys_are_read_as_they_were_written() {
        let names: [&[u8]; 5] = [b"\0", b"a", b"ab", b"b", b"\xff"];
        let (written, file) = backup(&names);
        let mut found = Vec::new();
        let summary = read(&file[..], |_, key| {
            assert_eq!(*key, image(key.key));
            found.push(key.key.to_vec());
        });
        assert_eq!((summary.unwrap(), &found[..]), (written, &names.map(<[u8]>::to_vec)[..]));
        assert_eq!((written.keys, written.bytes, written.position), (5, file.len() as u64, Index(9)));
        let (empty, file) = backup(&[]);
        assert_eq!(read_all(&file).unwrap(), empty);
    }

    #[test]
    fn damage_is_found_with_its_offset() {
        let (_, file) = backup(&[b"a", b"b", b"c", b"d"]);
        for cut in (0..file.len()).step_by(997).chain([file.len() - 1]) {
            match read_all(&file[..cut]) {
                Err(Error::NotABackup) => assert!(cut < 64, "cut at {cut}"),
                Err(Error::CutOff { offset }) => assert_eq!(offset, cut as u64),
                other => panic!("cut at {cut}: {other:?}"),
            }
        }
        for at in (0..file.len()).step_by(997) {
            let mut changed = file.clone();
            changed[at] ^= 1;
            match read_all(&changed) {
                Err(Error::NotABackup) => assert!(at < 64, "changed at {at}"),
                Err(Error::Damaged { offset }) => assert!((64..=at as u64).contains(&offset), "changed at {at}: found at {offset}"),
                other => panic!("changed at {at}: {other:?}"),
            }
        }
        assert!(matches!(read_all(&[&file[..], b"x"].concat()), Err(Error::Damaged { .. })));
    }

    #[test]
    fn other_files_are_not_backups() {
        let (_, unordered) = backup(&[b"b", b"a"]);
        let (_, twice) = backup(&[b"a", b"a"]);
        for file in [b"".as_slice(), b"key\tvalue\n", &[0; 1000], &unordered, &twice] {
            assert!(matches!(read_all(file), Err(Error::NotABackup)), "{} bytes", file.len());
        }
    }
}
