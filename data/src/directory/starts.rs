//! The last starts of this node, in the file `starts`. Its peers know the last one that was
//! committed: a directory that lacks it is an older copy, and has forgotten promises. A protected
//! directory keeps them in `promised` instead.
//!
//! The file has two slots of 512 bytes, which are written in turns, in place: a start must be
//! possible on a full disk, and a crash damages one slot at most. The slot with the higher number
//! of its last start counts.
//!
//! | offset | size | field       | meaning; all integers are little-endian       |
//! |-------:|-----:|-------------|-----------------------------------------------|
//! |      0 |    4 | crc         | CRC-32C of everything behind it               |
//! |      4 |    4 | count       | 1 to `STARTS_MAX`                             |
//! |      8 |    - | starts      | each: number (4), incarnation (8); ascending  |
//! |      - |    - | zero        | up to the end of the slot                     |

use std::io;

use byteorder::{ByteOrder, LE};
use crc32c::crc32c;
use raft::{Incarnation, Start};

use crate::disk::{Disk, read_all};
use crate::limits::STARTS_MAX;

pub(crate) const STARTS: &str = "starts";
const SLOT_LEN: usize = 512;
const HEAD_LEN: usize = 8;
const START_LEN: usize = 12;
const _: () = assert!(HEAD_LEN + STARTS_MAX * START_LEN <= SLOT_LEN, "all starts fit into a slot");

/// Creates the file with two empty slots, or clears it. Durable once the directory is synced.
pub(crate) fn create(disk: &mut dyn Disk) -> io::Result<()> {
    let file = match disk.open(STARTS) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(STARTS)?,
        file => file?,
    };
    file.write_at(0, &[0; 2 * SLOT_LEN])?;
    file.sync()
}

/// Adds a start to the file, synced, and returns what `add` has made of its starts.
pub(crate) fn record(
    disk: &mut dyn Disk,
    committed: Option<Start>,
    incarnation: Incarnation,
) -> io::Result<Vec<Start>> {
    let file = disk.open(STARTS)?;
    let mut bytes = Vec::new();
    read_all(&*file, 2 * SLOT_LEN as u64, &mut bytes)?;
    let mut starts = bytes
        .chunks(SLOT_LEN)
        .filter_map(decode)
        .max_by_key(|starts| starts.last().map(|start| start.number))
        .unwrap_or_default();
    if add(&mut starts, committed, incarnation) {
        let slot = starts.last().map_or(0, |start| u64::from(start.number % 2)) * SLOT_LEN as u64;
        file.write_at(slot, &encode(&starts))?;
        file.sync()?;
    }
    Ok(starts)
}

/// Drops the starts before `committed`, and adds one. If `STARTS_MAX` were never committed, it adds
/// none, and returns false.
pub(crate) fn add(
    starts: &mut Vec<Start>,
    committed: Option<Start>,
    incarnation: Incarnation,
) -> bool {
    if let Some(committed) = committed
        && let Some(at) = starts.iter().position(|start| *start == committed)
    {
        starts.drain(..at);
    }
    if starts.len() == STARTS_MAX {
        return false;
    }
    let last = starts.last().copied().max(committed);
    starts.push(Start { number: last.map_or(1, |last| last.number + 1), incarnation });
    true
}

fn encode(starts: &[Start]) -> [u8; SLOT_LEN] {
    let mut slot = [0; SLOT_LEN];
    LE::write_u32(&mut slot[4..], u32::try_from(starts.len()).expect("they are few"));
    for (start, bytes) in starts.iter().zip(slot[HEAD_LEN..].chunks_exact_mut(START_LEN)) {
        LE::write_u32(bytes, start.number);
        LE::write_u64(&mut bytes[4..], start.incarnation.0);
    }
    let crc = crc32c(&slot[4..]);
    LE::write_u32(&mut slot, crc);
    slot
}

/// `None`: never written, or damaged.
fn decode(slot: &[u8]) -> Option<Vec<Start>> {
    let count = LE::read_u32(slot.get(4..HEAD_LEN)?) as usize;
    if slot.len() != SLOT_LEN
        || !(1..=STARTS_MAX).contains(&count)
        || LE::read_u32(slot) != crc32c(&slot[4..])
    {
        return None;
    }
    let start = |bytes: &[u8]| Start {
        number: LE::read_u32(bytes),
        incarnation: Incarnation(LE::read_u64(&bytes[4..])),
    };
    Some(slot[HEAD_LEN..].chunks_exact(START_LEN).take(count).map(start).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeDisk;

    fn start(number: u32, incarnation: u64) -> Start {
        Start { number, incarnation: Incarnation(incarnation) }
    }

    fn new_disk() -> FakeDisk {
        let mut disk = FakeDisk::new();
        create(&mut disk).expect("the disk is healthy");
        disk
    }

    fn numbers(starts: &[Start]) -> Vec<u32> {
        starts.iter().map(|start| start.number).collect()
    }

    #[test]
    fn starts_are_kept_from_the_last_committed_one_on() {
        let mut disk = new_disk();
        for number in 1..=4 {
            let starts = record(&mut disk, None, Incarnation(10 * u64::from(number)))
                .expect("the disk is healthy");
            assert_eq!(
                starts,
                (1..=number)
                    .map(|number| start(number, 10 * u64::from(number)))
                    .collect::<Vec<_>>()
            );
        }
        let starts =
            record(&mut disk, Some(start(3, 30)), Incarnation(50)).expect("the disk is healthy");
        assert_eq!(starts, [start(3, 30), start(4, 40), start(5, 50)]);
    }

    #[test]
    fn a_node_that_never_meets_the_others_adds_no_starts_once_the_slot_is_full() {
        let mut disk = new_disk();
        record(&mut disk, None, Incarnation(1)).expect("the disk is healthy");
        let mut starts = Vec::new();
        for _ in 2..=100 {
            starts =
                record(&mut disk, Some(start(1, 1)), Incarnation(7)).expect("the disk is healthy");
        }
        assert_eq!(
            (starts.len(), starts[0], starts[STARTS_MAX - 1].number),
            (STARTS_MAX, start(1, 1), u32::try_from(STARTS_MAX).expect("they are few"))
        );
    }

    #[test]
    fn a_damaged_slot_costs_the_last_start_only() {
        let mut disk = new_disk();
        (1..=3).for_each(|n| {
            drop(record(&mut disk, None, Incarnation(n)).expect("the disk is healthy"))
        });
        disk.flip(STARTS, SLOT_LEN as u64 + 9, 1); // start 3 is in the second slot
        assert_eq!(
            numbers(&record(&mut disk, None, Incarnation(9)).expect("the disk is healthy")),
            [1, 2, 3]
        );
    }
}
