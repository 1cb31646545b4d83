//! The file `promised`, which holds what a node must never forget, whatever happens to its log: its
//! term, its vote, and how far the log reached.
//!
//! The record is in two files, `promised` and `promised.copy`. They are written in place, so that a
//! full disk does not prevent it, and one is synced before the other is written. The valid one with
//! the higher sequence number counts. It describes only batches that are synced. Both files are
//! written before a new term or vote is reported as saved, and before a new segment gets entries.
//! The reach may lag behind the log, and the files take turns in recording it.
//!
//! | offset | size | field      | meaning; all integers are little-endian                              |
//! |-------:|-----:|------------|----------------------------------------------------------------------|
//! |      0 |    4 | crc        | CRC-32C of cluster id (16), node id (8) and the `len` bytes from 8   |
//! |      4 |    4 | len        | zeros fill the last block after them                                 |
//! |      8 |    8 | sequence   | counts the changes                                                   |
//! |     16 |   16 | hard_state | term, and vote or 0                                                  |
//! |     32 |    8 | first      | earlier segments are set aside                                       |
//! |     40 |   24 | segment    | sequence, size and salt of the last one; later ones are unused       |
//! |     64 |    8 | offset     | its batches reach at least this far                                  |
//! |     72 |   16 | last       | index and term of the last entry at that offset                      |
//! |     88 |   16 | floor      | index and term, or zeros                                             |
//! |    104 |    8 | flags      | 1: the log ends with `last`; 2: sole voter; 4: `segment` is recycled |
//! |    112 |    8 | count      | then as many starts: number (8), incarnation (8)                     |
//! |      - |    - | roster     | the rest                                                             |
//!
//! With flag 8 an *extension* follows the `len` bytes, where a reader that does not know the flag
//! ignores it. It has a CRC-32C (4) that continues `crc`, then `commit_index`, and then the fields
//! of [`Integrity`] (8 each). Their indexes are stored plus one, and as 0 if there is none.

use std::io;

use byteorder::{LE, ReadBytesExt};
use crc32c::crc32c_append;
use raft::{EntryId, HardState, Incarnation, Index, NodeId, Start, Term};

use crate::checksum::location_crc;
use crate::directory::identity::Identity;
use crate::disk::{Disk, Request, finish_request, salvage};
use crate::error::OpenError;
use crate::limits::{BLOCK_LEN, PROMISED_LEN_MAX};
use crate::log::salt::Salt;
use crate::log::segment::{SegmentHeader, SegmentName};

pub(crate) const PROMISED: [&str; 2] = ["promised", "promised.copy"];

// The bits of the field `flags`.
const FLAG_CLOSED: u64 = 1;
const FLAG_SOLE_VOTER: u64 = 2;
const FLAG_RECYCLED: u64 = 4;
const FLAG_EXTENDED: u64 = 8;

/// The content of the file `promised`: the facts that must survive any damage to the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promised {
    /// A counter that rises with each change of this record. The record is stored in two files, and
    /// the higher number marks the newer copy.
    pub(crate) sequence: u64,
    pub hard_state: HardState,
    /// The lowest segment that can belong to the log. Earlier ones are from a damaged log or were
    /// retained, and a start sets them aside.
    pub(crate) first: SegmentName,
    /// The last segment of the log.
    pub segment: SegmentHeader,
    /// The byte offset in `segment` up to which batches are known to be synced.
    pub offset: u64,
    /// The last entry of the log as of `offset`.
    pub last: EntryId,
    /// Whether the node has stopped cleanly, so that the log has no entry after `last`.
    pub is_closed: bool,
    /// The last entry that the log had before damage destroyed entries, or `None` once the log has
    /// caught up with it again. See `raft::Raft::set_floor`.
    pub floor: Option<EntryId>,
    /// An entry up to `last` that is known to be committed. A batch can tell that only of earlier
    /// ones.
    pub commit_index: Index,
    pub integrity: Integrity,
    pub(crate) starts: Vec<Start>,
    pub roster: Roster,
}

/// The reasons to doubt that a log and its cluster have the same entries. Usually there are none.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Integrity {
    /// The end of the log that recovery has cut off, until a leader has caught the node up.
    pub cut: Option<Cut>,
    /// The last entry before a cut, if the node then had to take part in an election without
    /// knowing whether it had acknowledged later ones.
    pub unverified_after: Option<Index>,
    /// An entry of this node for which a leader has another one, although it was committed.
    pub contradicted_at: Option<Index>,
}

/// The place at which recovery has cut off bytes that it could not rebuild. They were probably a
/// torn write, but may have been acknowledged entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The last entry that was left.
    pub after: Index,
    /// The node's term, and so the highest that the lost entries can have.
    pub term: Term,
}

/// The fields of a [`Promised`] that are stored after its other ones.
#[derive(Default, PartialEq)]
struct Extension {
    commit_index: Index,
    integrity: Integrity,
}

impl Extension {
    const NUMBER_COUNT: usize = 5;

    fn encode(&self) -> Vec<u8> {
        let Integrity { cut, unverified_after, contradicted_at } = self.integrity;
        let number = |index: Option<Index>| index.map_or(0, |index| index.0 + 1);
        let numbers: [u64; Extension::NUMBER_COUNT] = [
            self.commit_index.0,
            number(cut.map(|cut| cut.after)),
            cut.map_or(0, |cut| cut.term.0),
            number(unverified_after),
            number(contradicted_at),
        ];
        numbers.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the checksum and the fields that follow a record whose checksum is `record_crc`.
    fn decode(mut bytes: &[u8], record_crc: u32) -> Option<Extension> {
        let crc = bytes.read_u32::<LE>().ok()?;
        let mut numbers = [0; Extension::NUMBER_COUNT];
        let fields = bytes.get(..size_of_val(&numbers));
        let mut fields = fields.filter(|fields| crc32c_append(record_crc, fields) == crc)?;
        fields.read_u64_into::<LE>(&mut numbers).ok()?;
        let [commit_index, after, term, unverified_after, contradicted_at] = numbers;
        let index = |number: u64| number.checked_sub(1).map(Index);
        let integrity = Integrity {
            cut: index(after).map(|after| Cut { after, term: Term(term) }),
            unverified_after: index(unverified_after),
            contradicted_at: index(contradicted_at),
        };
        Some(Extension { commit_index: Index(commit_index), integrity })
    }
}

/// The facts about its cluster's members that a node must know even if its log is lost.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Roster {
    /// Whether this node is the only voter, so that no other node can restore lost entries.
    pub is_sole_voter: bool,
    /// The members as the caller has encoded them, opaque to this crate. Empty in a new directory.
    pub bytes: Vec<u8>,
}

impl Promised {
    /// Reads the record from the newer of the files `promised` and `promised.copy`, ignoring a
    /// damaged one.
    ///
    /// # Errors
    ///
    /// [`OpenError::Promised`] if both files are damaged or missing, and [`OpenError::Io`] if they
    /// cannot be accessed.
    pub fn read(disk: &mut dyn Disk, identity: &Identity) -> Result<Promised, OpenError> {
        let copies = Promised::read_copies(disk, identity)
            .map_err(|source| OpenError::Io { file: PROMISED[0].to_owned(), source })?;
        copies.into_iter().flatten().max_by_key(|copy| copy.sequence).ok_or(OpenError::Promised)
    }

    /// Reads the record from each of the files `promised` and `promised.copy`. A damaged or missing
    /// one gives `None`.
    pub(crate) fn read_copies(
        disk: &mut dyn Disk,
        identity: &Identity,
    ) -> io::Result<[Option<Promised>; 2]> {
        let mut read = |path| Promised::read_copy(disk, identity, path);
        Ok([read(PROMISED[0])?, read(PROMISED[1])?])
    }

    fn read_copy(
        disk: &mut dyn Disk,
        identity: &Identity,
        path: &str,
    ) -> io::Result<Option<Promised>> {
        let mut bytes = Vec::new();
        salvage(disk, path, 0, PROMISED_LEN_MAX, &mut bytes)?;
        Ok(Promised::decode(&bytes, identity))
    }

    /// Raises the sequence number, and writes and syncs the files `promised` and `promised.copy`,
    /// one after the other.
    pub(crate) fn write(&mut self, disk: &mut dyn Disk, identity: &Identity) -> io::Result<()> {
        self.sequence += 1;
        PROMISED.into_iter().try_for_each(|path| self.write_copy(disk, identity, path))
    }

    /// Rewrites the file at `path`, one of the two copies of this record, if its `bytes` are
    /// invalid or their sequence number is below `sequence_min`. Returns whether they were invalid.
    pub(crate) fn repair(
        &self,
        disk: &mut dyn Disk,
        identity: &Identity,
        path: &str,
        bytes: &[u8],
        sequence_min: u64,
    ) -> io::Result<bool> {
        let copy = Promised::decode(bytes, identity);
        let may_lag = |copy: &Promised| (sequence_min..self.sequence).contains(&copy.sequence);
        if !copy.as_ref().is_some_and(|copy| copy == self || may_lag(copy)) {
            self.write_copy(disk, identity, path)?;
        }
        Ok(copy.is_none())
    }

    fn write_copy(&self, disk: &mut dyn Disk, identity: &Identity, path: &str) -> io::Result<()> {
        self.start_copy(disk, identity, path)?;
        finish_request(disk)
    }

    /// Starts the synced write of this record to `path`, which is one of its two files.
    pub(crate) fn start_copy(
        &self,
        disk: &mut dyn Disk,
        identity: &Identity,
        path: &str,
    ) -> io::Result<()> {
        let file = match disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.create(path).and_then(|file| disk.sync_dir("").map(|()| file))?
            }
            file => file?,
        };
        file.start(Request::Write { offset: 0, parts: &[&self.encode(identity)], is_synced: true });
        Ok(())
    }

    fn encode(&self, identity: &Identity) -> Vec<u8> {
        let Promised {
            sequence,
            hard_state,
            first,
            segment,
            offset,
            last,
            is_closed,
            floor,
            commit_index,
            integrity,
            starts,
            roster,
        } = self;
        let floor = floor.unwrap_or_default();
        let flag_if = |is_set, flag| if is_set { flag } else { 0 };
        let extension = Extension { commit_index: *commit_index, integrity: *integrity };
        let is_extended = extension != Extension::default();
        let flags = flag_if(*is_closed, FLAG_CLOSED)
            | flag_if(roster.is_sole_voter, FLAG_SOLE_VOTER)
            | flag_if(segment.is_recycled, FLAG_RECYCLED)
            | flag_if(is_extended, FLAG_EXTENDED);
        let mut numbers = vec![
            *sequence,
            hard_state.term.0,
            hard_state.voted_for.map_or(0, |node| node.0),
            first.0,
        ];
        numbers.extend([segment.name.0, segment.size, segment.salt.number(), *offset]);
        numbers.extend([
            last.index.0,
            last.term.0,
            floor.index.0,
            floor.term.0,
            flags,
            starts.len() as u64,
        ]);
        numbers.extend(starts.iter().flat_map(|start| [start.number.into(), start.incarnation.0]));
        let body: Vec<u8> = numbers
            .into_iter()
            .flat_map(u64::to_le_bytes)
            .chain(roster.bytes.iter().copied())
            .collect();
        let len = u32::try_from(body.len()).expect("a roster is short");
        let crc = checksum(identity, &body);
        let mut bytes = [&crc.to_le_bytes(), &len.to_le_bytes(), &body[..]].concat();
        if is_extended {
            let fields = extension.encode();
            bytes.extend(crc32c_append(crc, &fields).to_le_bytes());
            bytes.extend(fields);
        }
        bytes.extend_from_slice(
            &[0; BLOCK_LEN][..bytes.len().next_multiple_of(BLOCK_LEN) - bytes.len()],
        );
        assert!(bytes.len() as u64 <= PROMISED_LEN_MAX, "a record of {len} bytes");
        bytes
    }

    fn decode(mut bytes: &[u8], identity: &Identity) -> Option<Promised> {
        let crc = bytes.read_u32::<LE>().ok()?;
        let len = bytes.read_u32::<LE>().ok()?;
        let mut body = bytes.get(..len as usize).filter(|body| checksum(identity, body) == crc)?;
        let mut next = || body.read_u64::<LE>().ok();
        let sequence = next()?;
        let hard_state = HardState {
            term: Term(next()?),
            voted_for: Some(NodeId(next()?)).filter(|node| node.0 != 0),
        };
        let first = SegmentName(next()?);
        let name = SegmentName(next()?);
        let size = next()?;
        let salt = Salt::new(next()?);
        let offset = next()?;
        let last = EntryId { index: Index(next()?), term: Term(next()?) };
        let floor = Some(EntryId { index: Index(next()?), term: Term(next()?) })
            .filter(|floor| *floor != EntryId::default());
        let flags = next()?;
        let count = next()?;
        let cluster_id = identity.cluster_id;
        let is_recycled = flags & FLAG_RECYCLED != 0;
        let segment = SegmentHeader { cluster_id, name, size, salt, is_recycled };
        let start =
            |_| Some(Start { number: next()?.try_into().ok()?, incarnation: Incarnation(next()?) });
        let starts = (0..count).map(start).collect::<Option<_>>()?;
        let Extension { commit_index, integrity } = match flags & FLAG_EXTENDED {
            0 => Extension::default(),
            _ => Extension::decode(&bytes[len as usize..], crc)?,
        };
        let roster = Roster { is_sole_voter: flags & FLAG_SOLE_VOTER != 0, bytes: body.to_vec() };
        Some(Promised {
            sequence,
            hard_state,
            first,
            segment,
            offset,
            last,
            is_closed: flags & FLAG_CLOSED != 0,
            floor,
            commit_index,
            integrity,
            starts,
            roster,
        })
    }
}

fn checksum(identity: &Identity, body: &[u8]) -> u32 {
    crc32c_append(location_crc(identity.cluster_id, &[identity.node.0]), body)
}
