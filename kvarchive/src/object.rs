//! The format of the archive's objects (its files): one line of text and then the payload,
//! compressed with gzip, and then usually encrypted with age.
//!
//! ```text
//! kvarchive 1 STEM DIGEST
//! ```
//!
//! 1 is the version of the format. STEM is the object's path without its check, so an object is
//! recognised under another's name. DIGEST is that of the cluster's state after the last entry, in
//! hexadecimal, or `-` if the archiver has not learnt it.
//!
//! The payload of a log object is its entries with their headers (`raft::EntryHeader`). The
//! payloads of a base's parts form a backup (`data/backup`) that includes the key history.

use std::io::{Read, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use raft::{ENTRY_HEADER_LEN, EntryHeader};

use crate::keys::{DecryptError, Encryption, PrivateKeys};
use crate::limits::OBJECT_LEN_MAX;
use crate::name::{Cluster, KeyTag, Name, Object};

const FORMAT_VERSION: &str = "1";

/// The content of an archive's object, neither compressed nor encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Content {
    /// The digest of the cluster's state after the last entry, if it is known.
    pub(crate) digest: Option<u64>,
    pub(crate) payload: Vec<u8>,
}

/// An object that is ready to be uploaded: compressed, and encrypted unless that was declined.
pub(crate) struct Sealed {
    pub(crate) object: Object,
    pub(crate) bytes: Vec<u8>,
}

/// Why an object of the archive cannot be used. Each message is worded to follow the object's path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("has disappeared")]
    Missing,
    #[error("is in an offline storage class, such as Glacier: restore it in the bucket first")]
    Cold,
    #[error("is encrypted: name the file of the private key with --key-file")]
    NoKey,
    #[error("is encrypted for another key than that of --key-file, which you can repeat")]
    WrongKey,
    #[error("is damaged")]
    Damaged,
    #[error("holds the content of another object")]
    Swapped,
    #[error("has a format that only a later kvarchive can read")]
    TooNew,
}

/// Compresses and encrypts the content of an object.
pub(crate) fn seal(
    cluster: Cluster,
    name: Name,
    content: &Content,
    encryption: &Encryption,
) -> Sealed {
    let digest = content.digest.map_or("-".to_owned(), |digest| format!("{digest:016x}"));
    let encode = || {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        writeln!(gzip, "kvarchive {FORMAT_VERSION} {} {digest}", name.stem(cluster))?;
        gzip.write_all(&content.payload)?;
        encryption.encrypt(gzip.finish()?)
    };
    let mut bytes = encode().expect("the keys were tried, and memory can be written");
    // It may wait long for the target, and only its length counts towards the limit.
    bytes.shrink_to_fit();
    Sealed { object: Object { name, len: bytes.len() as u64 }, bytes }
}

/// Decrypts and decompresses the stored `bytes` of an object, and checks that they belong to `name`
/// and `cluster`. It is the reverse of [`seal`].
pub(crate) fn open(
    cluster: Cluster,
    name: Name,
    bytes: &[u8],
    keys: &PrivateKeys,
) -> Result<Content, Fault> {
    let compressed: Box<dyn Read> = match name.key() {
        KeyTag::UNENCRYPTED => Box::new(bytes),
        _ => Box::new(keys.decrypt(bytes).map_err(|error| match error {
            DecryptError::NoKey => Fault::NoKey,
            DecryptError::WrongKey => Fault::WrongKey,
            DecryptError::Damaged => Fault::Damaged,
        })?),
    };
    let mut plain = Vec::new();
    let read = GzDecoder::new(compressed).take(OBJECT_LEN_MAX).read_to_end(&mut plain);
    // At the limit, gzip's checksum has not been compared.
    if read.is_err() || plain.len() as u64 == OBJECT_LEN_MAX {
        return Err(Fault::Damaged);
    }
    let line_len = plain.iter().position(|byte| *byte == b'\n').ok_or(Fault::Damaged)?;
    let line = str::from_utf8(&plain[..line_len]).map_err(|_| Fault::Damaged)?;
    let digest = match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["kvarchive", version, ..] if version != FORMAT_VERSION => return Err(Fault::TooNew),
        ["kvarchive", _, stem, _] if stem != name.stem(cluster) => return Err(Fault::Swapped),
        ["kvarchive", _, _, "-"] => None,
        ["kvarchive", _, _, hex] => Some(u64::from_str_radix(hex, 16).map_err(|_| Fault::Damaged)?),
        _ => return Err(Fault::Damaged),
    };
    plain.drain(..=line_len);
    if let Name::Log(log) = name
        && entries(&plain).map(|entries| entries.len() as u64) != Some(log.last.0 - log.after.0)
    {
        return Err(Fault::Damaged);
    }
    Ok(Content { digest, payload: plain })
}

/// One entry of the log.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) header: EntryHeader,
    /// The whole entry, including its header.
    pub(crate) encoded: &'a [u8],
}

impl Entry<'_> {
    /// Returns the first log entry in `bytes`, or `None` if it is missing, truncated or malformed.
    pub(crate) fn first_of(bytes: &[u8]) -> Option<Entry<'_>> {
        let header = EntryHeader::decode(bytes).ok()?;
        let encoded = bytes.get(..ENTRY_HEADER_LEN + header.payload_len as usize)?;
        Some(Entry { header, encoded })
    }
}

/// Splits `bytes` into the log entries that they encode. Returns `None` if one is truncated or
/// malformed.
pub(crate) fn entries(mut bytes: &[u8]) -> Option<Vec<Entry<'_>>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let entry = Entry::first_of(bytes)?;
        bytes = &bytes[entry.encoded.len()..];
        entries.push(entry);
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use raft::{ClusterId, Index};

    use super::*;
    use crate::name::{BaseId, LogName, PartName};

    const CLUSTER: Cluster = Cluster { id: ClusterId(1), origin: 2 };

    fn part(number: u32) -> Name {
        let base = BaseId { position: Index(9), begun_ms: 0, key: KeyTag::UNENCRYPTED };
        Name::Part(PartName { base, number, is_last: false })
    }

    fn sealed(name: Name, content: &Content) -> Vec<u8> {
        seal(CLUSTER, name, content, &Encryption::new(&[]).unwrap()).bytes
    }

    fn opened(cluster: Cluster, name: Name, bytes: &[u8]) -> Result<Content, Fault> {
        open(cluster, name, bytes, &PrivateKeys::read(&[]).unwrap())
    }

    #[test]
    fn a_truncated_object_is_refused_and_one_with_a_flipped_bit_never_yields_wrong_content() {
        let content = Content { digest: Some(7), payload: b"some\nbytes".repeat(9) };
        let bytes = sealed(part(0), &content);
        assert_eq!(opened(CLUSTER, part(0), &bytes), Ok(content.clone()));
        for offset in 0..bytes.len() {
            assert_eq!(opened(CLUSTER, part(0), &bytes[..offset]), Err(Fault::Damaged));
            let mut altered = bytes.clone();
            altered[offset] ^= 4;
            let result = opened(CLUSTER, part(0), &altered);
            assert!(result == Err(Fault::Damaged) || result == Ok(content.clone()), "{offset}");
        }
    }

    #[test]
    fn an_object_is_refused_under_another_name_or_in_another_cluster() {
        let bytes = sealed(part(0), &Content { digest: None, payload: Vec::new() });
        assert_eq!(opened(CLUSTER, part(1), &bytes), Err(Fault::Swapped));
        assert_eq!(opened(Cluster { origin: 3, ..CLUSTER }, part(0), &bytes), Err(Fault::Swapped));
    }

    #[test]
    fn an_object_that_is_too_long_or_lacks_entries_is_refused() {
        let long = Content { digest: None, payload: vec![0; OBJECT_LEN_MAX.try_into().unwrap()] };
        assert_eq!(opened(CLUSTER, part(0), &sealed(part(0), &long)), Err(Fault::Damaged));
        let key = KeyTag::UNENCRYPTED;
        let log = LogName { after: Index(1), last: Index(2), time_ms: None, fingerprint: 0, key };
        let bytes = sealed(Name::Log(log), &Content { digest: None, payload: Vec::new() });
        assert_eq!(opened(CLUSTER, Name::Log(log), &bytes), Err(Fault::Damaged));
    }
}
