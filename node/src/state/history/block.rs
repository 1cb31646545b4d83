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

use integer_encoding::VarInt as _;
use raft::Index;
use wire::snapshot::{Dated, Generation, UserNumber};
use wire::{ChangeKind, LeaseId};

use super::change::{Change, Mark};
use crate::state::map::slot::{Slot, Value};

/// The maximum length of a block's records, unless it has only one. A freed block is long enough
/// that most of its pages go back to the system. Tests use less, to cross many boundaries.
const BLOCK_LEN_MAX: usize = if cfg!(test) { 2 << 10 } else { 64 << 10 };
const _: () = assert!(BLOCK_LEN_MAX <= 1 << 16, "the start of a record has 16 bits");

/// A full block keeps spare memory up to its length divided by this number.
const SPARE_PARTS: usize = 16;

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

/// Consecutive changes. The default block has none, and no room for any.
#[derive(Clone, Default, Debug)]
pub(super) struct Block {
    /// The place of the first change that the block ever had. Records count from it.
    pub(super) base: Mark,
    base_time_ms: u64,
    starts: Vec<u16>,
    records: Vec<u8>,
    /// The replaced value of the last change, if it is too long to be packed. It ends the block.
    long_value: Option<Rc<Vec<u8>>>,
}

impl Block {
    /// Creates a block with one change, and with room for about `len` bytes of records in all. A
    /// block never grows, and the few sizes that it may have let the allocator reuse freed ones.
    pub(super) fn new(change: &Change<'_>, len: usize) -> Block {
        let base = Mark { offset: change.offset, at: change.at };
        let mut block = Block { base, base_time_ms: change.time_ms, ..Block::default() };
        let record = block.encode(change);
        let wanted = if record.long_value.is_some() { 1 } else { len.clamp(1, BLOCK_LEN_MAX) };
        let capacity = record.len().max(1 << wanted.ilog2());
        block.records.reserve_exact(capacity);
        block.starts.reserve_exact(capacity / record.len());
        block.push(&record);
        block
    }

    pub(super) fn count(&self) -> usize {
        self.starts.len()
    }

    /// Adds a change. Returns false if the block is full, and then frees most of its spare memory.
    #[inline]
    pub(super) fn try_push(&mut self, change: &Change<'_>) -> bool {
        let record = self.encode(change);
        let fits = record.len() <= self.spare_len() && self.long_value.is_none();
        if fits {
            self.push(&record);
        } else if self.spare_len() > self.records.len() / SPARE_PARTS {
            self.shrink_to_fit();
        }
        fits
    }

    #[inline(always)]
    fn push(&mut self, record: &NewRecord<'_>) {
        self.starts.push(u16::try_from(self.records.len()).expect("at most BLOCK_LEN_MAX"));
        for part in [&record.head.bytes[..record.head.len], record.key, record.packed] {
            self.records.extend_from_slice(part);
        }
        self.long_value = record.long_value.map(Value::to_shared);
    }

    /// Returns the record of a change. Its numbers may wrap, since a compaction can set times back.
    #[inline(always)]
    fn encode<'a>(&self, change: &Change<'a>) -> NewRecord<'a> {
        let mut head = Head { bytes: [0; HEAD_LEN_MAX], len: 0 };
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
        if flags != 0 {
            extras.into_iter().filter_map(|(_, extra)| extra).for_each(|extra| head.put(extra));
        }
        if let Some(Slot { checksum, version, modified, generation, .. }) = old {
            head.put(checksum.into());
            head.put(version);
            head.put(at.position.0.wrapping_sub(modified.0));
            head.put(modified.0.wrapping_sub(generation.created.0));
            head.put(generation.writes);
        }
        let value = old.map_or(Value::Plain(&[]), |old| old.value);
        let long_value = value.is_long().then_some(value);
        NewRecord { head, key, packed: long_value.map_or(value.bytes(), |_| &[]), long_value }
    }

    /// Returns the change with this number in the block.
    #[inline]
    pub(super) fn change(&self, number: usize) -> Change<'_> {
        let Block { starts, records, long_value, .. } = self;
        let end = starts.get(number + 1).map(|next| usize::from(*next));
        let mut fields = Fields(&records[starts[number].into()..end.unwrap_or(records.len())]);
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
        self.mark_at(self.starts[number])
    }

    #[inline]
    fn mark_at(&self, start: u16) -> Mark {
        self.decode_mark(&mut Fields(&self.records[start.into()..]))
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
        from + self.starts[from..].partition_point(|start| is_early(self.mark_at(*start)))
    }

    /// Returns the length of the first `count` records, which must not be all.
    pub(super) fn len_of_first(&self, count: usize) -> usize {
        self.starts[count].into()
    }

    /// Returns the bytes that are reserved for later changes.
    pub(super) fn spare_len(&self) -> usize {
        self.records.capacity() - self.records.len()
    }

    /// Removes the first `count` changes, which must not be all.
    pub(super) fn remove_first(&mut self, count: usize) {
        let len = self.starts[count];
        self.records.drain(..usize::from(len));
        self.starts.drain(..count);
        for start in &mut self.starts {
            *start -= len;
        }
        self.shrink_to_fit();
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.records.shrink_to_fit();
        self.starts.shrink_to_fit();
    }
}

/// The parts of a record that is not in a block yet.
struct NewRecord<'a> {
    head: Head,
    key: &'a [u8],
    /// The replaced value, unless it is the `long_value`.
    packed: &'a [u8],
    long_value: Option<Value<'a>>,
}

impl NewRecord<'_> {
    fn len(&self) -> usize {
        self.head.len + self.key.len() + self.packed.len()
    }
}

/// The numbers at the start of a record.
struct Head {
    bytes: [u8; HEAD_LEN_MAX],
    len: usize,
}

impl Head {
    #[inline(always)]
    fn put(&mut self, number: u64) {
        self.len += number.encode_var(&mut self.bytes[self.len..]);
    }
}

/// The part of a record that has not been read yet.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    #[inline(always)]
    fn take<T: TryFrom<u64>>(&mut self) -> T {
        let (number, len) = u64::decode_var(self.0).expect("`encode` has written a number");
        self.0 = &self.0[len..];
        T::try_from(number).ok().expect("`encode` has written that type")
    }

    #[inline(always)]
    fn take_if<T: TryFrom<u64>>(&mut self, flag: u64) -> Option<T> {
        (flag != 0).then(|| self.take())
    }
}
