//! The header of segments and snapshots:
//!
//! | offset | size | field          | meaning; all integers are little-endian                       |
//! |-------:|-----:|----------------|---------------------------------------------------------------|
//! |      0 |    8 | magic          | the kind of the file                                          |
//! |      8 |    4 | format version | of the whole file                                             |
//! |     12 |   16 | cluster_id     |                                                               |
//! |     28 |   32 | numbers        | four, 8 bytes each: `segment` and `snapshot` give the meaning |
//! |     60 |    4 | header_crc     | CRC-32C of bytes 0 to 60                                      |

use std::io::{self, Write};

use byteorder::{ByteOrder, LE, ReadBytesExt, WriteBytesExt};
use crc32c::crc32c;
use raft::ClusterId;

pub(crate) const FILE_HEADER_LEN: usize = 64;
pub(crate) const VERSION_OFFSET: u64 = 8;
const CRC_OFFSET: usize = FILE_HEADER_LEN - size_of::<u32>();

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileHeader {
    pub(crate) version: u32,
    pub(crate) cluster_id: ClusterId,
    pub(crate) numbers: [u64; 4],
}

impl FileHeader {
    pub(crate) fn encode(&self, magic: &[u8; 8]) -> [u8; FILE_HEADER_LEN] {
        let mut bytes = [0; FILE_HEADER_LEN];
        let (covered, crc) = bytes.split_at_mut(CRC_OFFSET);
        let write = |mut fields: &mut [u8]| -> io::Result<()> {
            fields.write_all(magic)?;
            fields.write_u32::<LE>(self.version)?;
            fields.write_u128::<LE>(self.cluster_id.0)?;
            self.numbers.into_iter().try_for_each(|number| fields.write_u64::<LE>(number))
        };
        write(covered).expect("the fields are as long as the header");
        LE::write_u32(crc, crc32c(covered));
        bytes
    }

    /// Decodes a file header. Returns `None` if the magic or the checksum is wrong.
    pub(crate) fn decode(bytes: &[u8; FILE_HEADER_LEN], magic: &[u8; 8]) -> Option<FileHeader> {
        let (covered, crc) = bytes.split_at(CRC_OFFSET);
        if LE::read_u32(crc) != crc32c(covered) {
            return None;
        }
        let mut fields = covered.strip_prefix(magic)?;
        let version = fields.read_u32::<LE>().ok()?;
        let cluster_id = ClusterId(fields.read_u128::<LE>().ok()?);
        let mut numbers = [0; 4];
        fields.read_u64_into::<LE>(&mut numbers).ok()?;
        Some(FileHeader { version, cluster_id, numbers })
    }
}
