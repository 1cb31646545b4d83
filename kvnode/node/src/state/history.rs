//! The latest changes of keys, for clients that watch them. Each node keeps its own: they are in no
//! snapshot and in no digest. The oldest are dropped when they exceed a limit.
//!
//! The keys are divided into parts by the prefixes that users may write, and the largest part gives
//! way. So a user who changes many keys pushes out only the changes under its own prefix.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};

use itertools::Itertools;
use raft::Index;
use wire::limits::CHANGES_LEN_MAX;
use wire::{ChangeKind, Grant, Role, prefix_end, prefixes_of};

use crate::limits::{
    CHUNK_CHANGES_MAX, CHUNK_DATA_BYTES, FORMER_HISTORY_PARTS_MAX, HISTORY_BYTES_MAX,
    HISTORY_STEPS_MAX,
};

pub(crate) struct History {
    /// By prefix. A key belongs to the longest one that is granted. The empty prefix is always
    /// there.
    parts: BTreeMap<Box<[u8]>, Part>,
    /// The other prefixes that are granted now, and since which position. A part outlives its
    /// grant.
    granted: BTreeMap<Box<[u8]>, Index>,
    /// All memory that was ever added. It measures the age of chunks.
    added_bytes: usize,
    /// Memory of all parts.
    bytes: usize,
    bytes_max: usize,
}

/// Changes in large chunks: adding one copies its bytes, and rarely allocates.
#[derive(Default)]
struct Part {
    /// All changes after this position are here.
    complete_after: Index,
    chunks: VecDeque<Chunk>,
    /// Memory of the chunks.
    bytes: usize,
    /// The last position, and the encoded length of its deletes.
    last: (Index, usize),
}

struct Chunk {
    /// `History::added_bytes` at its last change.
    written_at: usize,
    /// In the order of the log.
    changes: Vec<Change>,
    /// Keys and values, one after the other.
    data: Vec<u8>,
}

struct Change {
    position: Index,
    version: u64,
    /// In `data`.
    key_start: u32,
    value_start: u32,
    value_end: u32,
    /// `None`: no reply could hold the changes of this position. Their keys begin with this one.
    kind: Option<ChangeKind>,
    leased: bool,
}

/// A change in a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChangeRef<'a> {
    pub(crate) position: Index,
    /// `None`: keys that begin with `key` have changed, too many to list.
    pub(crate) kind: Option<ChangeKind>,
    pub(crate) key: &'a [u8],
    version: u64,
    value: &'a [u8],
    leased: bool,
}

/// Some changes are missing; those after this position are here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Gone(pub(crate) Index);

impl Default for History {
    fn default() -> History {
        History::new(Index(0), HISTORY_BYTES_MAX)
    }
}

impl History {
    /// Begins after this position.
    pub(crate) fn new(oldest: Index, bytes_max: usize) -> History {
        let all = Part { complete_after: oldest, ..Part::default() };
        History {
            parts: BTreeMap::from([(Box::default(), all)]),
            granted: BTreeMap::new(),
            added_bytes: 0,
            bytes: 0,
            bytes_max,
        }
    }

    /// These are the roles of all users after this position.
    pub(crate) fn divide<'a>(&mut self, position: Index, grants: impl Iterator<Item = &'a Grant>) {
        self.granted = grants
            .filter(|grant| Role::Write <= grant.role && !grant.prefix.is_empty())
            .map(|grant| {
                (grant.prefix[..].into(), *self.granted.get(&grant.prefix[..]).unwrap_or(&position))
            })
            .collect();
        let former =
            self.parts.iter().skip(1).filter(|(prefix, _)| !self.granted.contains_key(*prefix));
        let newest_first =
            former.map(|(prefix, part)| (part.last.0, prefix.clone())).sorted().rev();
        for (last, prefix) in newest_first.skip(FORMER_HISTORY_PARTS_MAX) {
            self.bytes -= self.parts.remove(&prefix).map_or(0, |part| part.bytes);
            let wider = self.parts.entry(part_of(&self.granted, &prefix).into()).or_default();
            wider.complete_after = wider.complete_after.max(last);
            wider.last = wider.last.max((last, 0));
        }
    }

    pub(crate) fn push(
        &mut self,
        position: Index,
        kind: ChangeKind,
        key: &[u8],
        version: u64,
        value: &[u8],
        leased: bool,
    ) {
        let prefix = part_of(&self.granted, key);
        let part = match self.parts.get_mut(prefix) {
            Some(part) => part,
            None => self.parts.entry(prefix.into()).or_default(),
        };
        let before = part.bytes;
        // With a low limit, as in simulations, chunks are smaller.
        part.push(
            ChangeRef { position, kind: Some(kind), key, version, value, leased },
            CHUNK_DATA_BYTES.min(self.bytes_max / 8),
        );
        self.bytes = self.bytes + part.bytes - before;
        self.added_bytes += part.bytes.saturating_sub(before);
        part.chunks.back_mut().into_iter().for_each(|newest| newest.written_at = self.added_bytes);
        let newest_bytes = part.chunks.back().map_or(0, Chunk::bytes);
        while self.bytes.saturating_sub(newest_bytes) > self.bytes_max {
            // The newer half is spared, however many parts there are: watches may not have seen it
            // yet.
            let is_old = |chunk: &Chunk| self.added_bytes - chunk.written_at >= self.bytes_max / 2;
            let largest = self
                .parts
                .values_mut()
                .max_by_key(|part| (part.chunks.front().is_some_and(is_old), part.bytes))
                .expect("there are parts");
            self.bytes -= largest.drop_oldest();
        }
    }

    /// Parts with a shorter prefix than this have had no change of these keys after `since`.
    pub(crate) fn prefix_len_min(&self, from: &[u8], to: Option<&[u8]>, since: Index) -> usize {
        let covers = |prefix| prefix_end(prefix).is_none_or(|end| to.is_some_and(|to| *to <= *end));
        granted_for(&self.granted, from)
            .find(|(prefix, granted)| *granted <= since && covers(prefix))
            .map_or(0, |(prefix, _)| prefix.len())
    }

    /// For each part that lacks changes after `since`: a summary, at the last position that it
    /// lacks.
    pub(crate) fn lost(&self, since: Index) -> impl Iterator<Item = ChangeRef<'_>> {
        let parts = self.parts.iter().filter(move |(_, part)| since < part.complete_after);
        parts.map(|(prefix, part)| ChangeRef::summary(part.complete_after, prefix))
    }

    /// The kept changes after `since`, in the order of the log, in the parts whose summary
    /// `is_watched`.
    pub(crate) fn kept(
        &self,
        since: Index,
        is_watched: impl Fn(&ChangeRef<'_>) -> bool,
    ) -> impl Iterator<Item = ChangeRef<'_>> {
        let parts = self.parts.iter().filter(move |(prefix, part)| {
            since < part.last.0 && is_watched(&ChangeRef::summary(since, prefix))
        });
        parts
            .map(move |(_, part)| part.after(since))
            .kmerge_by(|one, other| one.position < other.position)
    }

    /// The same, unless some of them are missing.
    pub(crate) fn after(
        &self,
        since: Index,
        is_watched: impl Fn(&ChangeRef<'_>) -> bool,
    ) -> Result<impl Iterator<Item = ChangeRef<'_>>, Gone> {
        match self.lost(since).filter(&is_watched).map(|summary| summary.position).max() {
            Some(oldest) => Err(Gone(oldest)),
            None => Ok(self.kept(since, is_watched)),
        }
    }

    /// An upper bound of the length of all changes after `since`.
    pub(crate) fn len_after(&self, since: Index) -> usize {
        let mut changes = self.kept(since, |_| true);
        let len = changes.by_ref().take(CHUNK_CHANGES_MAX).map(ChangeRef::len).sum();
        if changes.next().is_none() { len } else { usize::MAX }
    }

    /// The changes after `since` for which `is_watched` returns true, and the position up to which
    /// there are no others. At most up to `applied`; it ends earlier, between two positions, after
    /// some `bytes_max` bytes, or if it has passed too many changes of other keys.
    pub(crate) fn read(
        &self,
        since: Index,
        applied: Index,
        bytes_max: usize,
        keys_only: bool,
        is_watched: impl Fn(&ChangeRef<'_>) -> bool,
    ) -> Result<(Index, Vec<wire::Change>), Gone> {
        let (mut found, mut bytes): (Vec<wire::Change>, usize) = (Vec::new(), 0);
        let mut position = since;
        for (passed, change) in self.after(since, &is_watched)?.enumerate() {
            if change.kind.is_none() && is_watched(&change) {
                return before(change.position, found);
            }
            if change.position != position && (bytes >= bytes_max || passed >= HISTORY_STEPS_MAX) {
                return Ok((position, found));
            }
            position = change.position;
            if !is_watched(&change) {
                continue;
            }
            bytes += if keys_only { CHANGE_OVERHEAD + change.key.len() } else { change.len() };
            found.extend(change.to_wire(keys_only));
            if bytes > CHANGES_LEN_MAX {
                return before(position, found);
            }
        }
        Ok((applied, found))
    }
}

/// The changes of `position` do not fit into this reply. If they are its first ones, they fit into
/// none.
fn before(
    position: Index,
    mut found: Vec<wire::Change>,
) -> Result<(Index, Vec<wire::Change>), Gone> {
    found.retain(|change| change.position < position);
    found.last().map(|last| last.position).map(|last| (last, found)).ok_or(Gone(position))
}

fn granted_for<'a>(
    granted: &'a BTreeMap<Box<[u8]>, Index>,
    key: &[u8],
) -> impl Iterator<Item = (&'a [u8], Index)> {
    prefixes_of(key, |key| {
        granted
            .range::<[u8], _>((Unbounded, Included(key)))
            .next_back()
            .map(|(prefix, since)| (&**prefix, *since))
    })
}

fn part_of<'a>(granted: &'a BTreeMap<Box<[u8]>, Index>, key: &[u8]) -> &'a [u8] {
    granted_for(granted, key).next().map_or(b"", |(prefix, _)| prefix)
}

impl Part {
    fn push(&mut self, change: ChangeRef<'_>, chunk_bytes_max: usize) {
        let before = if self.last.0 == change.position { self.last.1 } else { 0 };
        self.last = (
            change.position,
            before + if change.kind == Some(ChangeKind::Delete) { change.len() } else { 0 },
        );
        if self.last.1 <= CHANGES_LEN_MAX {
            return self.add(change, chunk_bytes_max);
        }
        // The deletion of a prefix may have a million keys. So that these do not push out all
        // others, only their common prefix is kept.
        let mut common = change.key;
        while let Some(other) = self.pop_delete(change.position) {
            common = &common
                [..common.iter().zip(&other).take_while(|(one, other)| one == other).count()];
        }
        self.add(ChangeRef::summary(change.position, common), chunk_bytes_max);
    }

    /// Removes the last change if it is a delete or a summary of this position, and returns its
    /// key. Keys that expire there may be anywhere, so they stay.
    fn pop_delete(&mut self, position: Index) -> Option<Vec<u8>> {
        self.bytes -= self
            .chunks
            .pop_back_if(|chunk| chunk.changes.is_empty())
            .map_or(0, |chunk| chunk.bytes());
        let newest = self.chunks.back_mut()?;
        let change = newest.changes.pop_if(|change| {
            change.position == position && change.kind != Some(ChangeKind::Expire)
        })?;
        Some(newest.data.drain(change.key_start as usize..).collect())
    }

    fn add(&mut self, change: ChangeRef<'_>, chunk_bytes_max: usize) {
        let len = change.key.len() + change.value.len();
        if !self.chunks.back().is_some_and(|newest| newest.has_room(len)) {
            let data_bytes = chunk_bytes_max.min(self.bytes); // a part with few changes stays small
            let changes = Vec::with_capacity(CHUNK_CHANGES_MAX.min(1 + data_bytes / 64));
            let chunk =
                Chunk { written_at: 0, changes, data: Vec::with_capacity(len.max(data_bytes)) };
            self.bytes += chunk.bytes();
            self.chunks.push_back(chunk);
        }
        self.chunks.back_mut().expect("it has one").push(change);
    }

    /// Returns the freed bytes.
    fn drop_oldest(&mut self) -> usize {
        let dropped = self.chunks.pop_front().expect("the largest part has chunks");
        self.complete_after = self.complete_after.max(dropped.last().unwrap_or_default());
        self.bytes -= dropped.bytes();
        dropped.bytes()
    }

    fn after(&self, since: Index) -> impl Iterator<Item = ChangeRef<'_>> {
        let first = self.chunks.partition_point(|chunk| chunk.last() <= Some(since));
        self.chunks.range(first..).flat_map(move |chunk| chunk.after(since))
    }
}

/// Bytes of an encoded change besides its key and value.
const CHANGE_OVERHEAD: usize = 26;

impl Chunk {
    fn has_room(&self, len: usize) -> bool {
        self.changes.len() < self.changes.capacity()
            && self.data.len() + len <= self.data.capacity()
    }

    fn push(&mut self, ChangeRef { position, kind, key, version, value, leased }: ChangeRef<'_>) {
        let [key_start, value_start, value_end] = [0, key.len(), key.len() + value.len()]
            .map(|len| u32::try_from(self.data.len() + len).expect("a chunk is short"));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.changes.push(Change {
            position,
            version,
            key_start,
            value_start,
            value_end,
            kind,
            leased,
        });
    }

    fn last(&self) -> Option<Index> {
        self.changes.last().map(|change| change.position)
    }

    fn bytes(&self) -> usize {
        self.changes.capacity() * size_of::<Change>() + self.data.capacity()
    }

    fn after(&self, since: Index) -> impl Iterator<Item = ChangeRef<'_>> {
        let first = self.changes.partition_point(|change| change.position <= since);
        self.changes[first..].iter().map(|change| {
            let Change { position, version, key_start, value_start, value_end, kind, leased } =
                *change;
            let part = |start: u32, end: u32| &self.data[start as usize..end as usize];
            ChangeRef {
                position,
                kind,
                version,
                leased,
                key: part(key_start, value_start),
                value: part(value_start, value_end),
            }
        })
    }
}

impl ChangeRef<'_> {
    /// Stands for changes of any keys with this prefix.
    fn summary(position: Index, prefix: &[u8]) -> ChangeRef<'_> {
        ChangeRef { position, kind: None, key: prefix, version: 0, value: &[], leased: false }
    }

    /// Its encoded length.
    fn len(self) -> usize {
        CHANGE_OVERHEAD + self.key.len() + self.value.len()
    }

    fn to_wire(self, keys_only: bool) -> Option<wire::Change> {
        let ChangeRef { position, kind, key, version, value, leased } = self;
        let value = if keys_only { Vec::new() } else { value.to_vec() };
        Some(wire::Change { position, kind: kind?, key: key.to_vec(), version, value, leased })
    }
}

#[cfg(test)]
mod tests {
    use wire::command::{Expect, Op};

    use super::*;
    use crate::requests::reads::Range;
    use crate::state::keyspace::Keyspace;

    const NO_LIMIT: usize = usize::MAX;

    /// One change of 100 bytes per position.
    fn history(positions: u64, bytes_max: usize) -> History {
        let mut history = History::new(Index(0), bytes_max);
        (1..=positions).for_each(|position| {
            history.push(Index(position), ChangeKind::Put, b"k", position, &[7; 99], false)
        });
        history
    }

    fn positions(changes: &[wire::Change]) -> Vec<u64> {
        changes.iter().map(|change| change.position.0).collect()
    }

    #[test]
    fn everything_that_changes_a_key_is_a_change_and_nothing_else() {
        let mut keyspace = Keyspace::default();
        let cas = |expect, value| Op::Cas { key: b"k", expect, value };
        for (index, op) in (1..).zip([
            Op::Append { key: b"k", value: b"a" },
            Op::Put { key: b"k", value: b"bc" },
            Op::Append { key: b"k", value: b"d" },
            cas(Expect::Absent, b"lost"),
            cas(Expect::Version(3), b"5"),
            Op::Incr { key: b"k", amount: 4 },
            Op::Delete { key: b"k" },
            Op::Delete { key: b"k" },
        ]) {
            keyspace.apply(Index(index), 0, &op);
        }
        let changes: Vec<_> = keyspace
            .history
            .after(Index(0), |_| true)
            .unwrap()
            .map(|c| (c.position.0, c.kind.unwrap(), c.version, c.value))
            .collect();
        assert_eq!(
            changes,
            [
                (1, ChangeKind::Append, 1, &b"a"[..]),
                (2, ChangeKind::Put, 2, b"bc"),
                (3, ChangeKind::Append, 3, b"d"),
                (5, ChangeKind::Put, 4, b"5"),
                (6, ChangeKind::Put, 5, b"9"),
                (7, ChangeKind::Delete, 5, b""),
            ]
        );
    }

    #[test]
    fn the_oldest_changes_are_dropped_and_said_to_be_gone() {
        let history = history(20_000, 1 << 20);
        let Err(Gone(oldest)) = history.after(Index(0), |_| true).map(drop) else {
            panic!("two megabytes are kept")
        };
        assert!((5_000..15_000).contains(&oldest.0), "{oldest}");
        assert_eq!(history.after(Index(oldest.0 - 1), |_| true).map(drop), Err(Gone(oldest)));
        for since in [oldest.0, oldest.0 + 1, oldest.0 + 1000, 19_999, 20_000, 20_001] {
            let found =
                history.after(Index(since), |_| true).unwrap().map(|change| change.position.0);
            assert!(found.eq(since + 1..=20_000), "after {since}");
        }
    }

    #[test]
    fn a_dropped_part_of_a_transaction_takes_the_rest_with_it() {
        let mut history = History::new(Index(0), 0);
        for position in [1, 2] {
            (0..1500)
                .for_each(|_| history.push(Index(position), ChangeKind::Put, b"k", 1, b"", false));
        }
        assert_eq!(history.after(Index(1), |_| true).map(drop), Err(Gone(Index(2))));
        assert_eq!(history.after(Index(2), |_| true).unwrap().count(), 0);
    }

    #[test]
    fn the_latest_changes_are_kept_however_many_parts_there_are() {
        let mut history = History::new(Index(0), 1 << 20);
        let grants: Vec<_> =
            (0..=200).map(|byte| Grant { role: Role::Write, prefix: vec![byte] }).collect();
        history.divide(Index(0), grants.iter());
        (1..=200).for_each(|byte| {
            history.push(Index(1), ChangeKind::Put, &[byte], 1, &[0; 6_000], false)
        });
        (0..20).for_each(|byte| {
            history.push(Index(2), ChangeKind::Put, &[0, byte], 1, &[0; 6_000], false)
        });
        assert_eq!(history.after(Index(1), |_| true).map(Iterator::count), Ok(20));
    }

    #[test]
    fn a_reply_ends_between_positions() {
        let mut history = History::new(Index(4), NO_LIMIT);
        for position in [5, 5, 5, 7, 7, 9] {
            history.push(Index(position), ChangeKind::Put, b"k", 1, b"value", false);
        }
        let read = |since, bytes_max| {
            let (position, changes) =
                history.read(Index(since), Index(12), bytes_max, false, |_| true).unwrap();
            (position.0, positions(&changes))
        };
        assert_eq!(read(4, 1), (5, vec![5, 5, 5]));
        assert_eq!(read(5, 1), (7, vec![7, 7]));
        assert_eq!(read(7, 1), (12, vec![9]));
        assert_eq!(read(4, 100), (7, vec![5, 5, 5, 7, 7]));
        assert_eq!(read(9, 100), (12, vec![]));
        let (position, changes) =
            history.read(Index(4), Index(12), 1, true, |change| change.key == b"other").unwrap();
        assert_eq!((position, changes), (Index(12), vec![]));
    }

    #[test]
    fn changes_that_fit_into_no_reply_are_gone_and_push_out_no_others() {
        let mut history = History::new(Index(0), 4 * CHANGES_LEN_MAX);
        history.push(Index(1), ChangeKind::Put, b"k", 1, b"", false);
        for n in 0..1_000_000 {
            history.push(
                Index(2),
                ChangeKind::Delete,
                format!("web/{n:07}").as_bytes(),
                1,
                b"",
                false,
            );
        }
        history.push(Index(3), ChangeKind::Put, b"k", 1, b"", false);
        let read = |since, from: &str, to: &str| {
            let range = Range {
                from: from.as_bytes().into(),
                to: Some(to.as_bytes().into()),
                keys_only: false,
                limit: None,
            };
            let read = history
                .read(Index(since), Index(3), NO_LIMIT, false, |change| range.concerns(change));
            read.map(|(position, changes)| (position.0, positions(&changes)))
        };
        assert_eq!(read(0, "a", "z"), Ok((1, vec![1])));
        for (from, to) in [("a", "z"), ("web/", "x"), ("web/0000001", "web/0000002")] {
            assert_eq!(read(1, from, to), Err(Gone(Index(2))), "{from}");
        }
        assert_eq!(read(2, "a", "z"), Ok((3, vec![3])));
        assert_eq!(
            [read(0, "a", "web/"), read(0, "wec", "z")],
            [Ok((3, vec![1, 3])), Ok((3, vec![]))]
        );
    }

    #[test]
    fn a_reply_looks_at_a_limited_number_of_changes() {
        let history = history(HISTORY_STEPS_MAX as u64 + 9, NO_LIMIT);
        let read =
            history.read(Index(0), Index(1 << 20), NO_LIMIT, false, |change| change.kind.is_none());
        assert_eq!(read, Ok((Index(HISTORY_STEPS_MAX as u64), vec![])));
    }
}
