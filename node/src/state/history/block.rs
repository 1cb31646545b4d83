//! A block of the history: consecutive changes in one piece of memory. Creating a key costs some 10
//! bytes here besides the key, and replacing a value some 15 more besides that value.
//!
//! The records are never saved or sent, so their format may change at any time. Every field but
//! the last is a varint.
//!
//! | field                                       | present                   |
//! |---------------------------------------------|---------------------------|
//! | offset, position, wall time, cluster time   | always, less the base's   |
//! | flags with the kind, length of the key      | always                    |
//! | user, time left, kept length, lease         | each if its flag is set   |
//! | checksum, version, modified, created, writes| if a record was replaced  |
//! | key, then the replaced value                | a long value lies apart   |

use std::num::{NonZeroU16, NonZeroU64};
use std::rc::Rc;

use integer_encoding::VarInt;
use raft::Index;
use wire::snapshot::{Dated, Generation, UserNumber};
use wire::{ChangeKind, LeaseId};

use super::change::{Change, Mark};
use crate::state::map::slot::{Slot, Value};

/// The maximum length of a block's records, unless it has only one. A freed block is long enough
/// that most of its pages go back to the system. Tests use less, to cross many boundaries.
const BLOCK_LEN_MAX: usize = if cfg!(test) { 2 << 10 } else { 32 << 10 };
const _: () = assert!(BLOCK_LEN_MAX < 1 << 16, "the start of a record has 16 bits");

/// The maximum length of a record's numbers.
const HEAD_LEN_MAX: usize = 15 * 10;

/// The kinds of changes, by the lowest two bits of the flags.
const KINDS: [ChangeKind; 4] =
    [ChangeKind::Put, ChangeKind::Append, ChangeKind::Delete, ChangeKind::Expire];
const HAS_OLD: u64 = 1 << 2;
const HAS_USER: u64 = 1 << 3;
const HAS_TIME_LEFT: u64 = 1 << 4;
const HAS_KEPT_LEN: u64 = 1 << 5;
const HAS_LEASE: u64 = 1 << 6;

/// Consecutive changes. Clones share their memory until one of them is changed.
#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The place of the first change that the block ever had. Records count from it.
    pub(super) base: Mark,
    base_time_ms: u64,
    records: Rc<Records>,
}

#[derive(Clone, Default, Debug)]
struct Records {
    starts: Vec<u16>,
    bytes: Vec<u8>,
    /// The replaced value of the last change, if it is too long to be packed. It ends the block.
    long_value: Option<Rc<Vec<u8>>>,
}

impl Block {
    /// Creates a block with one change. `spare_len` is as in `try_push`.
    pub(super) fn new(change: &Change<'_>, spare_len: usize) -> Block {
        let base = Mark { offset: change.offset, at: change.at };
        let mut block = Block { base, base_time_ms: change.time_ms, records: Rc::default() };
        assert!(block.try_push(change, spare_len), "an empty block takes any change");
        block
    }

    pub(super) fn count(&self) -> usize {
        self.records.starts.len()
    }

    /// Adds a change, and may reserve up to `spare_len` bytes for later ones. Returns false if the
    /// block is full.
    pub(super) fn try_push(&mut self, change: &Change<'_>, spare_len: usize) -> bool {
        if self.records.long_value.is_some() {
            return false;
        }
        let mut head = Head { bytes: [0; HEAD_LEN_MAX], len: 0 };
        self.encode(change, &mut head);
        let value = change.old.map_or(Value::Plain(&[]), |old| old.value);
        let packed = if value.is_long() { &[] } else { value.bytes() };
        let start = self.records.bytes.len();
        let len = head.len + change.key.len() + packed.len();
        if start > 0 && start + len > BLOCK_LEN_MAX {
            self.shrink_to_fit();
            return false;
        }
        let records = Rc::make_mut(&mut self.records);
        if records.bytes.capacity() < start + len {
            let spare_len = if value.is_long() { 0 } else { spare_len };
            records.bytes.reserve_exact(len.max(spare_len.min(BLOCK_LEN_MAX - start)));
        }
        records.starts.push(u16::try_from(start).expect("at most BLOCK_LEN_MAX"));
        for part in [&head.bytes[..head.len], change.key, packed] {
            records.bytes.extend_from_slice(part);
        }
        if value.is_long() {
            records.long_value = Some(value.to_shared());
            self.shrink_to_fit();
        }
        true
    }

    /// Writes the numbers of a record. A wall time can fall after a compaction, so they may wrap.
    #[inline]
    fn encode(&self, change: &Change<'_>, head: &mut Head) {
        let Change { offset, at, time_ms, kind, key, kept_len, old, left_ms, user } = *change;
        head.put(offset.wrapping_sub(self.base.offset));
        head.put(at.position.0.wrapping_sub(self.base.at.position.0));
        head.put(at.wall_ms.wrapping_sub(self.base.at.wall_ms));
        head.put(time_ms.wrapping_sub(self.base_time_ms));
        let extras = [
            (HAS_USER, user.map(|user| user.0.get().into())),
            (HAS_TIME_LEFT, left_ms),
            (HAS_KEPT_LEN, (kept_len > 0).then_some(kept_len.into())),
            (HAS_LEASE, old.and_then(|old| old.lease).map(|lease| lease.0.get())),
        ];
        let flags: u64 = extras.iter().map(|(flag, extra)| extra.map_or(0, |_| *flag)).sum();
        head.put(kind as u64 | old.map_or(0, |_| HAS_OLD) | flags);
        head.put(key.len() as u64);
        for extra in extras.into_iter().filter_map(|(_, extra)| extra) {
            head.put(extra);
        }
        if let Some(Slot { checksum, version, modified, generation, .. }) = old {
            head.put(checksum.into());
            head.put(version);
            head.put(at.position.0.wrapping_sub(modified.0));
            head.put(modified.0.wrapping_sub(generation.created.0));
            head.put(generation.writes);
        }
    }

    /// Returns the change with this number in the block.
    #[inline]
    pub(super) fn change(&self, number: usize) -> Change<'_> {
        let Records { starts, bytes, long_value } = &*self.records;
        let end = starts.get(number + 1).map(|next| usize::from(*next));
        let mut fields = Fields(&bytes[starts[number].into()..end.unwrap_or(bytes.len())]);
        let Mark { offset, at } = self.decode_mark(&mut fields);
        let time_ms = self.base_time_ms.wrapping_add(fields.take());
        let flags: u64 = fields.take();
        let key_len: usize = fields.take();
        let user = fields.take_if(flags & HAS_USER).and_then(NonZeroU16::new).map(UserNumber);
        let left_ms = fields.take_if(flags & HAS_TIME_LEFT);
        let kept_len = fields.take_if(flags & HAS_KEPT_LEN).unwrap_or(0);
        let lease = fields.take_if(flags & HAS_LEASE).and_then(NonZeroU64::new).map(LeaseId);
        let old = fields.take_if(flags & HAS_OLD).map(|checksum| {
            let version = fields.take();
            let modified = Index(at.position.0.wrapping_sub(fields.take()));
            let created = Index(modified.0.wrapping_sub(fields.take()));
            let generation = Generation { created, writes: fields.take() };
            let value = match long_value {
                Some(long) if end.is_none() => Value::Shared(long),
                _ => Value::Plain(&fields.0[key_len..]),
            };
            Slot { value, checksum, version, modified, generation, lease }
        });
        let kind = KINDS[(flags % 4) as usize];
        let key = &fields.0[..key_len];
        Change { offset, at, time_ms, kind, key, kept_len, old, left_ms, user }
    }

    /// Returns the place of the change with this number, which is quicker than reading all of it.
    #[inline]
    pub(super) fn mark(&self, number: usize) -> Mark {
        self.mark_at(self.records.starts[number])
    }

    #[inline]
    fn mark_at(&self, start: u16) -> Mark {
        self.decode_mark(&mut Fields(&self.records.bytes[start.into()..]))
    }

    #[inline]
    fn decode_mark(&self, fields: &mut Fields<'_>) -> Mark {
        let offset = self.base.offset.wrapping_add(fields.take());
        let position = Index(self.base.at.position.0.wrapping_add(fields.take()));
        let wall_ms = self.base.at.wall_ms.wrapping_add(fields.take());
        Mark { offset, at: Dated { position, wall_ms } }
    }

    /// Returns the number of the first change from the number `from` on that does not satisfy
    /// `is_early`, or else the count. Those that satisfy it must come first.
    pub(super) fn first_late(&self, from: usize, is_early: &impl Fn(Mark) -> bool) -> usize {
        from + self.records.starts[from..].partition_point(|start| is_early(self.mark_at(*start)))
    }

    /// Returns the length of the first `count` records, which must not be all.
    pub(super) fn len_of_first(&self, count: usize) -> usize {
        self.records.starts[count].into()
    }

    /// Returns the bytes that are reserved for later changes.
    pub(super) fn spare_len(&self) -> usize {
        self.records.bytes.capacity() - self.records.bytes.len()
    }

    /// Removes the first `count` changes, which must not be all.
    pub(super) fn remove_first(&mut self, count: usize) {
        let records = Rc::make_mut(&mut self.records);
        let len = records.starts[count];
        records.bytes.drain(..usize::from(len));
        records.starts.drain(..count);
        for start in &mut records.starts {
            *start -= len;
        }
        self.shrink_to_fit();
    }

    pub(super) fn shrink_to_fit(&mut self) {
        let records = Rc::make_mut(&mut self.records);
        records.bytes.shrink_to_fit();
        records.starts.shrink_to_fit();
    }
}

/// The numbers of a record that is being written.
struct Head {
    bytes: [u8; HEAD_LEN_MAX],
    len: usize,
}

impl Head {
    #[inline]
    fn put(&mut self, number: u64) {
        self.len += number.encode_var(&mut self.bytes[self.len..]);
    }
}

/// The part of a record that has not been read yet.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    #[inline]
    fn take<T: VarInt>(&mut self) -> T {
        let (number, len) = T::decode_var(self.0).expect("the record was written by `encode`");
        self.0 = &self.0[len..];
        number
    }

    #[inline]
    fn take_if<T: VarInt>(&mut self, flag: u64) -> Option<T> {
        (flag != 0).then(|| self.take())
    }
}
