//! The identity of a node, in the file `identity`. `identity.copy` has the same bytes, and either
//! file is enough.
//!
//! | offset | size | field          | meaning; all integers are little-endian                          |
//! |-------:|-----:|----------------|--------------------------------------------------------------------|
//! |      0 |    8 | magic          | `kvraftid`                                                       |
//! |      8 |    4 | format version | 3; it stands for the format of the whole directory               |
//! |     12 |   16 | cluster_id     |                                                                    |
//! |     28 |    8 | node           | this node's id                                                   |
//! |     36 |   16 | disk_id        | drawn by `init`                                                  |
//! |     52 |    2 | name_len       | then the name                                                    |
//! |      - |    2 | member_count   | then for each: id (8), name_len (2), name, addr_len (2), address |
//! |      - | 0, 8 | origin         | only in a member that has joined a formed cluster                |
//! |  end-4 |    4 | crc            | CRC-32C of everything before it                                  |
//!
//! `init` describes how the files are created. A damaged one is written again as `identity.tmp`,
//! synced and renamed.

use std::io::{self, Write};

use byteorder::{ByteOrder, LE, ReadBytesExt, WriteBytesExt};
use crc32c::crc32c;
use raft::{ClusterId, DiskId, NodeId};
use sha2::{Digest, Sha256};

use crate::directory::promised::PROMISED;
use crate::disk::{Disk, create_anew, exists, never_retried, salvage};
use crate::error::IdentityError;
use crate::limits::IDENTITY_LEN_MAX;

pub(crate) const IDENTITY: &str = "identity";
pub(crate) const IDENTITY_COPY: &str = "identity.copy";
/// The name of the identity file during `init`. While it exists, the directory counts as empty.
pub(crate) const INIT_IDENTITY: &str = "identity.init";
const IDENTITY_TMP: &str = "identity.tmp";
pub(crate) const NEW_IDENTITY: &str = "identity.new";
const MAGIC: &[u8; 8] = b"kvraftid";
const FORMAT_VERSION: u32 = 3;

/// The node and cluster that a data directory belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub cluster_id: ClusterId,
    pub node: NodeId,
    pub name: String,
    /// The random id of this data directory, by which peers notice a wiped disk.
    pub disk_id: DiskId,
    /// The initial members of the cluster, including this one.
    pub members: Vec<InitialMember>,
    /// A hash that tells apart clusters with the same id. A member that joins later gets it in its
    /// invitation. Initial members learn it from the log instead.
    pub origin: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialMember {
    pub id: NodeId,
    pub name: String,
    /// The address at which other nodes reach this member.
    pub peer_addr: String,
}

/// Returns the id of the cluster with these members and this token, whatever the order of the
/// members. It is the first 16 bytes of a SHA-256 over the token and, in order of name, each
/// member's name and address; every field follows its length (4 bytes, little-endian). It is shown
/// as 32 hexadecimal digits, the first ones of the hash.
///
/// # Panics
///
/// If the token, a name or an address has 4 GiB or more.
pub fn cluster_id(token: &str, members: &[(&str, &str)]) -> ClusterId {
    let mut members = members.to_vec();
    members.sort_unstable();
    let mut hash = Sha256::new();
    let fields = std::iter::once(token)
        .chain(members.iter().flat_map(|(name, peer_addr)| [*name, *peer_addr]));
    for field in fields {
        hash.update(
            u32::try_from(field.len()).expect("names and addresses are short").to_le_bytes(),
        );
        hash.update(field);
    }
    let hash = hash.finalize();
    ClusterId(u128::from_be_bytes(std::array::from_fn(|i| hash[i])))
}

/// Reads the identity of a data directory. Returns `None` if the directory was never initialised,
/// or if `init` did not finish.
///
/// # Errors
///
/// Fails if neither copy is intact, if the format is of another version, or if the disk fails.
/// [`IdentityError::Unfinished`] means that `finish_replacement` must run first.
pub fn read_identity(disk: &mut dyn Disk) -> Result<Option<Identity>, IdentityError> {
    if read(disk, &[NEW_IDENTITY])?.is_some() {
        return Err(IdentityError::Unfinished);
    }
    let found = match read(disk, &[IDENTITY, IDENTITY_COPY]) {
        Ok(None) if exists(disk, PROMISED[0])? => Err(IdentityError::Missing),
        found => found,
    };
    // This check comes last, because another process may have begun an `init` meanwhile.
    if exists(disk, INIT_IDENTITY)? { Ok(None) } else { found }
}

/// Returns the identity from the first intact one of these files, or `None` if none of them exists.
fn read(disk: &mut dyn Disk, paths: &[&str]) -> Result<Option<Identity>, IdentityError> {
    let mut bytes = Vec::new();
    let mut damage = None;
    for path in paths {
        salvage(disk, path, 0, IDENTITY_LEN_MAX as u64 + 1, &mut bytes)?;
        match Identity::decode(&bytes) {
            Err(_) if bytes.is_empty() && matches!(exists(disk, path), Ok(false)) => {}
            Err(error @ IdentityError::Corrupt { .. }) => damage = damage.or(Some(error)),
            decoded => return decoded.map(Some),
        }
    }
    damage.map_or(Ok(None), Err)
}

/// Returns the names of the identity files that are missing or differ from `identity`.
pub(crate) fn bad_copies(
    disk: &mut dyn Disk,
    identity: &Identity,
) -> io::Result<Vec<&'static str>> {
    let mut bad = Vec::new();
    for path in [IDENTITY, IDENTITY_COPY] {
        if is_bad_copy(disk, path, identity)? {
            bad.push(path);
        }
    }
    Ok(bad)
}

/// Returns whether the identity file at `path` is missing or differs from `identity`.
pub(crate) fn is_bad_copy(
    disk: &mut dyn Disk,
    path: &str,
    identity: &Identity,
) -> io::Result<bool> {
    let mut bytes = Vec::new();
    salvage(disk, path, 0, IDENTITY_LEN_MAX as u64 + 1, &mut bytes)?;
    Ok(bytes != identity.encode())
}

/// Replaces one of the two identity files atomically. If the disk is full, the file is unchanged.
pub(crate) fn write_copy(disk: &mut dyn Disk, path: &str, identity: &Identity) -> io::Result<()> {
    let file = create_anew(disk, IDENTITY_TMP)?;
    file.write_at(0, &identity.encode())?;
    file.sync()?;
    disk.rename(IDENTITY_TMP, path)?;
    disk.sync_dir("").map_err(never_retried)
}

impl Identity {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes).expect("writing to a Vec cannot fail");
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        assert!(bytes.len() <= IDENTITY_LEN_MAX, "an identity of {} bytes", bytes.len());
        bytes
    }

    fn write(&self, out: &mut Vec<u8>) -> io::Result<()> {
        out.write_all(MAGIC)?;
        out.write_u32::<LE>(FORMAT_VERSION)?;
        out.write_u128::<LE>(self.cluster_id.0)?;
        out.write_u64::<LE>(self.node.0)?;
        out.write_u128::<LE>(self.disk_id.0)?;
        write_text(out, &self.name)?;
        out.write_u16::<LE>(u16::try_from(self.members.len()).expect("members are few"))?;
        for member in &self.members {
            out.write_u64::<LE>(member.id.0)?;
            write_text(out, &member.name)?;
            write_text(out, &member.peer_addr)?;
        }
        if let Some(origin) = self.origin {
            out.write_u64::<LE>(origin)?;
        }
        Ok(())
    }

    fn decode(bytes: &[u8]) -> Result<Identity, IdentityError> {
        let corrupt =
            |offset: usize, damage| IdentityError::Corrupt { offset: offset as u64, damage };
        if bytes.len() > IDENTITY_LEN_MAX {
            return Err(corrupt(IDENTITY_LEN_MAX, "more bytes than an identity has"));
        }
        let (covered, crc) =
            bytes.split_last_chunk::<4>().ok_or(corrupt(bytes.len(), "the file ends"))?;
        let mut fields = covered.strip_prefix(MAGIC).ok_or(corrupt(0, "bad magic"))?;
        if LE::read_u32(crc) != crc32c(covered) {
            return Err(corrupt(covered.len(), "bad checksum"));
        }
        let version = fields.read_u32::<LE>().map_err(|_| corrupt(MAGIC.len(), "the file ends"))?;
        if version != FORMAT_VERSION {
            return Err(IdentityError::Version { version });
        }
        match Identity::read(&mut fields) {
            Ok(identity) if fields.is_empty() => Ok(identity),
            _ => Err(corrupt(covered.len() - fields.len(), "fields that do not fit")),
        }
    }

    fn read(fields: &mut &[u8]) -> io::Result<Identity> {
        Ok(Identity {
            cluster_id: ClusterId(fields.read_u128::<LE>()?),
            node: NodeId(fields.read_u64::<LE>()?),
            disk_id: DiskId(fields.read_u128::<LE>()?),
            name: read_text(fields)?,
            members: (0..fields.read_u16::<LE>()?)
                .map(|_| {
                    let id = NodeId(fields.read_u64::<LE>()?);
                    Ok(InitialMember {
                        id,
                        name: read_text(fields)?,
                        peer_addr: read_text(fields)?,
                    })
                })
                .collect::<io::Result<_>>()?,
            origin: (!fields.is_empty()).then(|| fields.read_u64::<LE>()).transpose()?,
        })
    }
}

fn write_text(out: &mut Vec<u8>, text: &str) -> io::Result<()> {
    out.write_u16::<LE>(u16::try_from(text.len()).expect("names and addresses are short"))?;
    out.write_all(text.as_bytes())
}

fn read_text(fields: &mut &[u8]) -> io::Result<String> {
    let len = fields.read_u16::<LE>()?;
    let text = fields.split_off(..usize::from(len)).ok_or(io::ErrorKind::UnexpectedEof)?;
    str::from_utf8(text).map(str::to_owned).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::hex;
    use crate::fake::FakeDisk;

    fn identity() -> Identity {
        let member = |id, name: &str, peer_addr: &str| InitialMember {
            id: NodeId(id),
            name: name.into(),
            peer_addr: peer_addr.into(),
        };
        Identity {
            cluster_id: ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
            node: NodeId(2),
            name: "n2".into(),
            disk_id: DiskId(0xa1a2_a3a4_a5a6_a7a8_a9aa_abac_adae_afb0),
            members: vec![member(1, "n1", "h1:7217"), member(2, "n2", "h2:7217")],
            origin: None,
        }
    }

    #[test]
    fn the_identity_encoding_matches_its_pinned_bytes() {
        let bytes = hex("6b 76 72 61 66 74 69 64 03 00 00 00 10 0f 0e 0d 0c 0b 0a 09 08 07 06 05 \
                         04 03 02 01 02 00 00 00 00 00 00 00 b0 af ae ad ac ab aa a9 a8 a7 a6 a5 \
                         a4 a3 a2 a1 02 00 6e 32 02 00 01 00 00 00 00 00 00 00 02 00 6e 31 07 00 \
                         68 31 3a 37 32 31 37 02 00 00 00 00 00 00 00 02 00 6e 32 07 00 68 32 3a \
                         37 32 31 37 98 e1 10 79");
        assert_eq!(identity().encode(), bytes);
        assert_eq!(Identity::decode(&bytes).expect("a valid literal"), identity());
    }

    #[test]
    fn cluster_ids_match_their_pinned_values_in_any_member_order() {
        let members = [("n3", "h3:7217"), ("n1", "h1:7217"), ("n2", "h2:7217")];
        assert_eq!(cluster_id("", &members).to_string(), "67c938bd9ce86849a7de3e91a0bab20f");
        assert_eq!(cluster_id("secret", &members).to_string(), "1a25fd4c5347bf5567f4e134401894e4");
        let sorted = [("n1", "h1:7217"), ("n2", "h2:7217"), ("n3", "h3:7217")];
        assert_eq!(cluster_id("", &sorted), cluster_id("", &members));
        assert_ne!(
            cluster_id("", &[("n", "1h:7217")]),
            cluster_id("", &[("n1", "h:7217")]),
            "the fields run together"
        );
    }

    #[test]
    fn a_written_identity_is_read_back_and_survives_a_crash() {
        let mut disk = FakeDisk::new();
        assert!(read_identity(&mut disk).expect("no file is no error").is_none());
        write_copy(&mut disk, IDENTITY, &identity()).expect("the disk is healthy");
        disk.crash_losing_all();
        assert_eq!(read_identity(&mut disk).expect("undamaged data"), Some(identity()));
        assert_eq!(disk.files(), [IDENTITY]);
    }

    #[test]
    fn an_identity_with_a_cluster_origin_survives_encoding_and_decoding() {
        let joined = Identity { origin: Some(7), ..identity() };
        assert_eq!(Identity::decode(&joined.encode()).expect("intact"), joined);
    }

    #[test]
    fn changed_missing_and_extra_bytes_are_detected() {
        let whole = identity().encode();
        for offset in 0..whole.len() {
            for pattern in [0x01, 0x80, 0xff] {
                let mut bytes = whole.clone();
                bytes[offset] ^= pattern;
                assert!(
                    matches!(Identity::decode(&bytes), Err(IdentityError::Corrupt { .. })),
                    "byte {offset} flipped by {pattern:#x}"
                );
            }
            assert!(
                matches!(Identity::decode(&whole[..offset]), Err(IdentityError::Corrupt { .. })),
                "cut at {offset}"
            );
        }
        let longer = [&whole[..], &[0]].concat();
        assert!(matches!(Identity::decode(&longer), Err(IdentityError::Corrupt { .. })));
        assert!(matches!(
            Identity::decode(&vec![0; IDENTITY_LEN_MAX + 1]),
            Err(IdentityError::Corrupt { .. })
        ));
    }

    #[test]
    fn a_newer_format_is_not_reported_as_damage() {
        let mut bytes = identity().encode();
        bytes.truncate(bytes.len() - 4);
        bytes[8] = 4;
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        assert!(matches!(Identity::decode(&bytes), Err(IdentityError::Version { version: 4 })));
    }
}
