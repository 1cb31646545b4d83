//! A leaf of the map: adjacent keys with their values, in one piece of memory. A key costs 44 bytes
//! here besides its own bytes and its value.
//!
//! The records are sorted by key, without gaps. They are never saved or sent, so their format may
//! change at any time.
//!
//! | size   | field                                           |
//! |-------:|-------------------------------------------------|
//! |      4 | twice the length of the key, plus 1 for a lease |
//! |      4 | checksum                                        |
//! |      8 | version                                         |
//! |      8 | modified                                        |
//! |      8 | created                                         |
//! |      8 | writes                                          |
//! | 0 or 8 | lease                                           |
//! |        | key, then value                                 |
//!
//! A value above `PACKED_LEN_MAX` is not in its record, and its key has a leaf to itself.

use std::hash::BuildHasher;
use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;

use byteorder::{ByteOrder, LE};
use foldhash::fast::FixedState;
use raft::Index;
use wire::LeaseId;
use wire::snapshot::Generation;

use crate::state::map::slot::{NewValue, PACKED_LEN_MAX, Slot, Value};

/// The maximum total length of a leaf's records, unless it has only one. An insert moves half of
/// these bytes on average.
pub(crate) const LEAF_LEN_MAX: usize = PACKED_LEN_MAX;
const _: () = assert!(LEAF_LEN_MAX < 1 << 16, "offsets have 16 bits");

const CHECKSUM_OFFSET: usize = size_of::<u32>();
const VERSION_OFFSET: usize = CHECKSUM_OFFSET + size_of::<u32>();
const MODIFIED_OFFSET: usize = VERSION_OFFSET + size_of::<u64>();
const CREATED_OFFSET: usize = MODIFIED_OFFSET + size_of::<u64>();
const WRITES_OFFSET: usize = CREATED_OFFSET + size_of::<u64>();
const LEASE_OFFSET: usize = WRITES_OFFSET + size_of::<u64>();
const LEASED_KEY_OFFSET: usize = LEASE_OFFSET + size_of::<u64>();

#[derive(Default)]
pub(crate) struct Leaf {
    places: Vec<Place>,
    records: Vec<u8>,
    /// The value of the leaf's only record, if it is too long to be packed.
    long_value: Option<Rc<Vec<u8>>>,
}

/// The byte offset of a record within its leaf, with a hash of its key.
#[derive(Clone, Copy)]
struct Place {
    /// A hash of the record's key. It lets a search find a key without reading other records, each
    /// of which would be a miss of the processor's cache.
    key_hash: u16,
    offset: u16,
}

/// The result of searching a leaf: `Ok` with the index of the key's record, or `Err` with the index
/// at which it would be inserted.
pub(crate) type Search = Result<usize, usize>;

impl Leaf {
    pub(crate) fn count(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        let hash = key_hash(key);
        self.places.iter().position(|place| place.key_hash == hash && self.key_at(*place) == key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Slot<&[u8]>> {
        self.find(key).map(|number| self.slot(number))
    }

    pub(crate) fn search(&self, key: &[u8]) -> Search {
        self.find(key).ok_or_else(|| self.places.partition_point(|place| self.key_at(*place) < key))
    }

    #[inline(always)]
    pub(crate) fn key(&self, number: usize) -> &[u8] {
        self.key_at(self.places[number])
    }

    #[inline]
    pub(crate) fn slot(&self, number: usize) -> Slot<&[u8]> {
        self.shareable_slot(number).plain()
    }

    #[inline]
    pub(crate) fn shareable_slot(&self, number: usize) -> Slot<Value<'_>> {
        let record = &self.records[self.range(Ok(number))];
        let key = key_range(record);
        Slot {
            value: self.long_value.as_ref().map_or(Value::Plain(&record[key.end..]), Value::Shared),
            checksum: LE::read_u32(&record[CHECKSUM_OFFSET..]),
            version: LE::read_u64(&record[VERSION_OFFSET..]),
            modified: Index(LE::read_u64(&record[MODIFIED_OFFSET..])),
            generation: Generation {
                created: Index(LE::read_u64(&record[CREATED_OFFSET..])),
                writes: LE::read_u64(&record[WRITES_OFFSET..]),
            },
            lease: if key.start > LEASE_OFFSET {
                NonZeroU64::new(LE::read_u64(&record[LEASE_OFFSET..])).map(LeaseId)
            } else {
                None
            },
        }
    }

    /// Replaces or inserts a record. Returns false, and changes nothing, if the leaf would be too
    /// long.
    pub(crate) fn try_write(
        &mut self,
        search: Search,
        key: &[u8],
        slot: &Slot<NewValue<'_>>,
    ) -> bool {
        let old = self.range(search);
        let key_offset = key_offset(slot.lease.is_some());
        let head_len = key_offset + key.len();
        let others_len = self.records.len() - old.len();
        if !self.has_room(others_len, head_len + slot.value.len()) {
            return false;
        }
        let is_long = slot.value.len() > PACKED_LEN_MAX;
        self.long_value = is_long.then(|| self.take_long_value(search, slot.value));
        let packed = if is_long { NewValue { kept_len: 0, added: &[] } } else { slot.value };
        let len = head_len + packed.len();
        let (Ok(number) | Err(number)) = search;
        if search.is_err() {
            self.places
                .insert(number, Place { key_hash: key_hash(key), offset: to_u16(old.start) });
        }
        self.resize(number, len);
        let record = &mut self.records[old.start..][..len];
        assert!(
            packed.kept_len == 0 || key_range(record).start == key_offset,
            "an append keeps the lease"
        );
        record[..key_offset].copy_from_slice(&header(key, slot)[..key_offset]);
        record[key_offset..][..key.len()].copy_from_slice(key);
        record[len - packed.added.len()..].copy_from_slice(packed.added);
        true
    }

    /// Returns whether a record of `len` bytes fits beside others of `others_len` bytes.
    #[inline(always)]
    fn has_room(&self, others_len: usize, len: usize) -> bool {
        others_len == 0 || self.long_value.is_none() && others_len + len <= LEAF_LEN_MAX
    }

    /// Returns the long value that a write makes. An append to a long value reuses its memory.
    fn take_long_value(&mut self, search: Search, new: NewValue<'_>) -> Rc<Vec<u8>> {
        let Some(mut long) = self.long_value.take_if(|_| new.kept_len > 0) else {
            let old = search.map_or(&[][..], |number| self.slot(number).value);
            return Rc::new([&old[..new.kept_len], new.added].concat());
        };
        let bytes = Rc::make_mut(&mut long);
        reserve_total(bytes, new.len());
        bytes.extend_from_slice(new.added);
        long
    }

    /// Adds a record after all others. Returns false, and changes nothing, if the leaf would be too
    /// long.
    #[inline(always)]
    pub(crate) fn try_push(&mut self, key: &[u8], slot: &Slot<&[u8]>) -> bool {
        let offset = self.records.len();
        let key_offset = key_offset(slot.lease.is_some());
        let head_len = key_offset + key.len();
        if !self.has_room(offset, head_len + slot.value.len()) {
            return false;
        }
        let value = Value::Plain(slot.value);
        self.long_value = value.is_long().then(|| value.to_shared());
        let packed = if value.is_long() { &[] } else { slot.value };
        reserve_total(&mut self.records, offset + head_len + packed.len());
        self.places.push(Place { key_hash: key_hash(key), offset: to_u16(offset) });
        self.records.extend_from_slice(&header(key, slot)[..key_offset]);
        self.records.extend_from_slice(key);
        self.records.extend_from_slice(packed);
        true
    }

    /// Frees the spare memory of this full leaf. Returns an empty one with capacity for the same
    /// records, since the next are often alike.
    pub(crate) fn begin_next(&mut self) -> Leaf {
        self.shrink_to_fit();
        // a single record gets its exact length when it is added
        let len = if self.count() > 1 { self.records.len() } else { 0 };
        let places = Vec::with_capacity(self.count());
        Leaf { places, records: Vec::with_capacity(len), long_value: None }
    }

    pub(crate) fn remove(&mut self, number: usize) {
        self.long_value = None;
        self.resize(number, 0);
        self.places.remove(number);
        self.places.shrink_to(2 * self.count());
    }

    /// Moves the records from index `number` on to a new leaf, and returns it.
    pub(crate) fn split_off(&mut self, number: usize) -> Leaf {
        if number == 0 {
            return std::mem::take(self); // its only value may be long
        }
        let offset = self.offset(number);
        let places = self.places.split_off(number);
        let mut right = Leaf { places, records: self.records.split_off(offset), long_value: None };
        for place in &mut right.places {
            place.offset -= to_u16(offset);
        }
        self.shrink_to_fit();
        right
    }

    fn shrink_to_fit(&mut self) {
        self.places.shrink_to_fit();
        self.records.shrink_to_fit();
    }

    #[cfg(test)]
    pub(crate) fn allocated_len(&self) -> usize {
        let long_len = self.long_value.as_ref().map_or(0, |long| long.capacity());
        self.records.capacity() + self.places.capacity() * size_of::<Place>() + long_len
    }

    /// Changes the length of a record at its end, and moves the later ones.
    fn resize(&mut self, number: usize, len: usize) {
        let old = self.range(Ok(number));
        let old_total = self.records.len();
        if len == old.len() {
            return;
        }
        let total = old_total - old.len() + len;
        reserve_total(&mut self.records, total);
        self.records.resize(total.max(old_total), 0);
        self.records.copy_within(old.end..old_total, old.start + len);
        self.records.truncate(total);
        // Shrink only at twice the slack that `reserve_total` adds, so that the two do not
        // alternate.
        if total < old_total && self.records.capacity() > total + total / 4 {
            self.records.shrink_to_fit();
        }
        for place in &mut self.places[number + 1..] {
            place.offset = to_u16(usize::from(place.offset) + len - old.len());
        }
    }

    /// Returns the byte range of a record, or the empty range at which a missing record would be
    /// inserted.
    fn range(&self, search: Search) -> Range<usize> {
        let (Ok(number) | Err(number)) = search;
        self.offset(number)..self.offset(number + usize::from(search.is_ok()))
    }

    fn offset(&self, number: usize) -> usize {
        self.places.get(number).map_or(self.records.len(), |place| place.offset.into())
    }

    fn key_at(&self, place: Place) -> &[u8] {
        let record = &self.records[place.offset.into()..];
        &record[key_range(record)]
    }
}

/// Reserves capacity for `total` bytes, growing by at least an eighth. The usual doubling would
/// leave much of the memory unused.
#[inline(always)]
fn reserve_total(bytes: &mut Vec<u8>, total: usize) {
    if bytes.capacity() < total {
        bytes.reserve_exact((total - bytes.len()).max(bytes.len() / 8));
    }
}

/// Encodes the fields of a record that precede its key. Without a lease, the last field is not
/// stored.
fn header<V>(key: &[u8], slot: &Slot<V>) -> [u8; LEASED_KEY_OFFSET] {
    let mut header = [0; LEASED_KEY_OFFSET];
    LE::write_u32(
        &mut header,
        u32::try_from(2 * key.len()).expect("at most KEY_LEN_MAX")
            + u32::from(slot.lease.is_some()),
    );
    LE::write_u32(&mut header[CHECKSUM_OFFSET..], slot.checksum);
    LE::write_u64(&mut header[VERSION_OFFSET..], slot.version);
    LE::write_u64(&mut header[MODIFIED_OFFSET..], slot.modified.0);
    LE::write_u64(&mut header[CREATED_OFFSET..], slot.generation.created.0);
    LE::write_u64(&mut header[WRITES_OFFSET..], slot.generation.writes);
    LE::write_u64(&mut header[LEASE_OFFSET..], slot.lease.map_or(0, |lease| lease.0.get()));
    header
}

fn key_range(record: &[u8]) -> Range<usize> {
    let first_field = LE::read_u32(record) as usize;
    let start = key_offset(first_field % 2 == 1);
    start..start + first_field / 2
}

fn key_offset(has_lease: bool) -> usize {
    if has_lease { LEASED_KEY_OFFSET } else { LEASE_OFFSET }
}

fn key_hash(key: &[u8]) -> u16 {
    (FixedState::default().hash_one(key) >> 48) as u16
}

fn to_u16(number: usize) -> u16 {
    u16::try_from(number).expect("at most LEAF_LEN_MAX")
}
