//! The records with which a snapshot stores the idempotency keys that a cluster remembers.

use super::{encode_record, record_type};
use crate::codec::{DecodeError, Field, Name, Reader};

encoded! {
    /// A snapshot record that counts the keyed writes of one user in one minute.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedKeyUsage<'a> {
        /// When these writes are forgotten, in seconds of cluster time.
        pub until_s: u32,
        /// The user's name.
        pub user: &'a str as Name,
        /// The number of writes whose fingerprints are kept.
        pub kept: u64,
        /// The number of writes that ran without memory for their fingerprints.
        pub skipped: u64,
    }

    /// What the cluster remembers of a write with an idempotency key.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Fingerprint {
        /// A hash of the user and the key.
        pub key: u64,
        /// A hash of the user, the key and the operation.
        pub request: u32,
        /// When the write is forgotten, in seconds of cluster time.
        pub until_s: u32,
    }
}

impl SavedKeyUsage<'_> {
    /// Appends these numbers to `out` as a snapshot record.
    ///
    /// # Panics
    /// If the name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::KEY_USAGE, |out| SavedKeyUsage::write(self, out));
    }
}

impl Fingerprint {
    /// Appends `fingerprints` to `out` as one snapshot record.
    pub fn encode_all(fingerprints: &[Fingerprint], out: &mut Vec<u8>) {
        encode_record(out, record_type::FINGERPRINTS, |out| {
            for fingerprint in fingerprints {
                Fingerprint::write(fingerprint, out);
            }
        });
    }

    /// Decodes the body of a record of fingerprints.
    pub(super) fn decode_all(body: &[u8]) -> Result<Vec<Fingerprint>, DecodeError> {
        let mut reader = Reader::new(body);
        let mut fingerprints = Vec::with_capacity(body.len() / size_of::<Fingerprint>());
        while !reader.is_empty() {
            fingerprints.push(Fingerprint::read(&mut reader, "fingerprint")?);
        }
        Ok(fingerprints)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hex::hex;
    use crate::snapshot::{Record, decode_record};

    #[test]
    fn the_encoding_of_remembered_idempotency_keys_never_changes() {
        let usage = SavedKeyUsage { until_s: 1, user: "u", kept: 2, skipped: 3 };
        let mut out = Vec::new();
        usage.encode(&mut out);
        assert_eq!(out, hex("10 17000000 01000000 0100 75 0200000000000000 0300000000000000"));
        assert_eq!(decode_record(&out), Ok(Some((Record::KeyUsage(usage), out.len()))));

        let fingerprints = vec![Fingerprint { key: 4, request: 5, until_s: 6 }];
        let mut out = Vec::new();
        Fingerprint::encode_all(&fingerprints, &mut out);
        assert_eq!(out, hex("11 10000000 0400000000000000 05000000 06000000"));
        assert_eq!(decode_record(&out), Ok(Some((Record::Fingerprints(fingerprints), out.len()))));
    }
}
