//! The sequential model: a single copy of the store. It applies operations and checks whether their
//! answers are possible.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use crate::recording::{Answer, Call, Outcome, Recording};
use crate::verdict::{Anomaly, common};

/// The index of a key among all keys of the recording, in byte order.
pub(crate) type Key = usize;

/// The effect of an operation, including its answer.
#[derive(Clone, Debug)]
pub(crate) enum Action<'r> {
    Read {
        key: Key,
        found: Option<&'r [u8]>,
    },
    /// A scan that found exactly `items` among the keys `from..to`.
    Scan {
        from: Key,
        to: Key,
        items: Vec<(Key, &'r [u8])>,
    },
    Put {
        key: Key,
        value: &'r [u8],
    },
    Append {
        key: Key,
        value: &'r [u8],
    },
    /// A delete. `existed` is `None` if the answer did not say whether the key existed.
    Delete {
        key: Key,
        existed: Option<bool>,
    },
    Cas {
        key: Key,
        expect: Option<&'r [u8]>,
        value: &'r [u8],
        swapped: Option<bool>,
    },
    /// Several single-key actions that happen atomically: first the reads, then the writes. A check
    /// that did not hold is a cas that did not swap.
    Many(Vec<Action<'r>>),
}

impl<'r> Action<'r> {
    /// Returns the parts of a `Many`, or else this action as the only part.
    pub(crate) fn parts(&self) -> &[Action<'r>] {
        if let Action::Many(parts) = self { parts } else { std::slice::from_ref(self) }
    }

    /// Returns the parts of this action that concern `key`. A scan has none.
    pub(crate) fn on(&self, key: Key) -> impl Iterator<Item = &Action<'r>> {
        self.parts().iter().filter(move |part| part.key() == Some(key))
    }

    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            Action::Scan { .. } | Action::Many(_) => None,
            Action::Read { key, .. }
            | Action::Put { key, .. }
            | Action::Append { key, .. }
            | Action::Delete { key, .. }
            | Action::Cas { key, .. } => Some(*key),
        }
    }

    /// Returns the value that the action found when it took effect, according to its answer.
    pub(crate) fn observed_value(&self) -> Option<Option<&'r [u8]>> {
        match self {
            Action::Read { found, .. } => Some(*found),
            Action::Cas { expect, swapped: Some(true), .. } => Some(*expect),
            _ => None,
        }
    }

    /// Returns the anomaly to report if this conditional write's answer is impossible, or `None` if
    /// the action has no answered condition.
    pub(crate) fn wrong_condition(&self) -> Option<Anomaly> {
        match *self {
            Action::Cas { swapped: Some(swapped), .. } => Some(Anomaly::WrongCas { swapped }),
            Action::Delete { existed: Some(existed), .. } => Some(Anomaly::WrongDelete { existed }),
            Action::Many(ref parts) if parts.iter().any(|part| !part.only_reads()) => {
                Some(Anomaly::WrongCheck { held: true })
            }
            Action::Many(ref parts) => parts
                .iter()
                .any(|part| matches!(part, Action::Cas { .. }))
                .then_some(Anomaly::WrongCheck { held: false }),
            _ => None,
        }
    }

    /// Returns whether the action leaves the store unchanged, as a read or a failed
    /// compare-and-swap does.
    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Action::Many(parts) => parts.iter().all(Action::only_reads),
            Action::Read { .. }
            | Action::Scan { .. }
            | Action::Delete { existed: Some(false), .. }
            | Action::Cas { swapped: Some(false), .. } => true,
            _ => false,
        }
    }
}

/// An operation that happened, or may have.
#[derive(Clone, Debug)]
pub(crate) struct Event<'r> {
    /// The index of the operation in the recording.
    pub(crate) id: usize,
    /// The time at which the operation was invoked, in nanoseconds.
    pub(crate) call: u64,
    /// The time at which the operation returned, or `u64::MAX` if its outcome is unknown, so that
    /// it may take effect at any time after its call.
    pub(crate) end: u64,
    /// Whether it is uncertain that the operation took effect at all.
    pub(crate) maybe: bool,
    pub(crate) position: Option<u64>,
    pub(crate) version: Option<u64>,
    pub(crate) action: Action<'r>,
}

impl Event<'_> {
    /// Returns whether this event had returned before `other` was called. Intervals are closed:
    /// with equal times either may have come first.
    pub(crate) fn precedes(&self, other: &Event<'_>) -> bool {
        returned_before(self.end, other.call)
    }
}

/// Returns whether an event that returned at `end` comes before one that was called at `call`.
pub(crate) fn returned_before(end: u64, call: u64) -> bool {
    end < call
}

/// A recording in the form that the checks use, with numbered keys and sorted events.
pub(crate) struct Prepared<'r> {
    pub(crate) recording: &'r Recording,
    /// All keys, in byte order.
    pub(crate) keys: Vec<&'r [u8]>,
    /// All events that happened or may have happened, in order of their calls.
    pub(crate) events: Vec<Event<'r>>,
    /// The indexes in `events` of all scans.
    pub(crate) scans: Vec<usize>,
}

impl<'r> Prepared<'r> {
    pub(crate) fn new(recording: &'r Recording) -> Prepared<'r> {
        let mut places: HashMap<&[u8], Key> = HashMap::new();
        for op in recording.ops() {
            places.extend(op.call.keys().into_iter().map(|key| (key, 0)));
            if let Outcome::Ok(Answer::List(items)) = &op.outcome {
                places.extend(items.iter().map(|(key, _)| (&key[..], 0)));
            }
        }
        let mut keys: Vec<&[u8]> = places.keys().copied().collect();
        keys.sort_unstable();
        for (place, key) in keys.iter().enumerate() {
            places.insert(key, place);
        }
        let mut events: Vec<Event<'_>> = (0..recording.ops().len())
            .filter_map(|id| event(recording, &keys, &places, id))
            .collect();
        events.sort_by_key(|event| (event.call, event.id));
        let scans = (0..events.len())
            .filter(|index| matches!(events[*index].action, Action::Scan { .. }))
            .collect();
        Prepared { recording, keys, events, scans }
    }

    /// Returns the id of the write to `key` whose value has the longest common prefix with `found`:
    /// if `found` was never written, it may be that value, damaged.
    pub(crate) fn most_similar_write(&self, key: Key, found: &[u8]) -> Option<usize> {
        let same = |action: &Action<'_>| match action {
            Action::Put { value, .. }
            | Action::Append { value, .. }
            | Action::Cas { value, .. } => common(value, found),
            _ => 0,
        };
        let writes = self
            .events
            .iter()
            .flat_map(|event| event.action.on(key).map(|part| (same(part), event.id)));
        let (same, id) = writes.max()?;
        // A short common prefix is probably chance, and would mislead the reader of the proof.
        (same > found.len() / 4).then_some(id)
    }

    /// Returns, for each key, the indexes of its events. Scans are not included.
    pub(crate) fn by_key(&self) -> Vec<Vec<usize>> {
        let mut by_key = vec![Vec::new(); self.keys.len()];
        for (index, event) in self.events.iter().enumerate() {
            for key in event.action.parts().iter().filter_map(Action::key) {
                if by_key[key].last() != Some(&index) {
                    by_key[key].push(index);
                }
            }
        }
        by_key
    }

    /// Returns all events on a key, in order of the calls; a scan is a read of each key in its
    /// range. Computed for one key at a time, because all keys times all scans may not fit into
    /// memory. Two kinds of transaction conditions are left out: those that did not hold, and those
    /// of transactions without an answer.
    pub(crate) fn of_key(&self, key: Key, own: &[usize]) -> Vec<Event<'r>> {
        let scans = self.scans.iter().copied().filter(|index| match &self.events[*index].action {
            Action::Scan { from, to, .. } => (*from..*to).contains(&key),
            _ => false,
        });
        let mut indexes: Vec<usize> = own.iter().copied().chain(scans).collect();
        indexes.sort_unstable();
        let is_left_out = |event: &Event<'_>, part: &Event<'_>| {
            event.action.key().is_none()
                && (matches!(part.action, Action::Cas { .. })
                    || event.end == u64::MAX && part.action.only_reads())
        };
        let at_key = |index: usize| {
            self.events[index]
                .at_key(key)
                .filter(move |part| !is_left_out(&self.events[index], part))
        };
        indexes.into_iter().flat_map(at_key).collect()
    }
}

impl<'r> Event<'r> {
    /// Returns the parts of this event on `key`, each as an event. A scan becomes a read of the
    /// key.
    pub(crate) fn at_key(&self, key: Key) -> impl Iterator<Item = Event<'r>> {
        let read = match &self.action {
            Action::Scan { items, .. } => {
                let found = items
                    .binary_search_by_key(&key, |(key, _)| *key)
                    .ok()
                    .map(|place| items[place].1);
                Some(Action::Read { key, found })
            }
            _ => None,
        };
        read.into_iter().chain(self.action.on(key).cloned()).map(|action| self.part(action))
    }

    /// Returns a copy of this event that has only the given action.
    pub(crate) fn part(&self, action: Action<'r>) -> Event<'r> {
        Event { action, ..*self }
    }
}

/// Converts operation `id` to an event. Returns `None` for a refused operation or an unanswered
/// read, because neither restricts the order.
fn event<'r>(
    recording: &'r Recording,
    keys: &[&[u8]],
    places: &HashMap<&[u8], Key>,
    id: usize,
) -> Option<Event<'r>> {
    let op = &recording.ops()[id];
    let answer = match &op.outcome {
        Outcome::Fail => return None,
        Outcome::Unknown if op.call.is_read() => return None,
        Outcome::Unknown => None,
        Outcome::Ok(answer) => Some(answer),
    };
    let place = |key: &[u8]| places[key];
    let bound = |key: &[u8]| keys.partition_point(|other| *other < key);
    let flag = match answer {
        Some(Answer::Flag(flag)) => Some(*flag),
        _ => None,
    };
    let read = |(key, found): (&[u8], Option<&'r [u8]>)| Action::Read { key: place(key), found };
    let write = |write: &'r Call| match write {
        Call::Put { key, value } => Action::Put { key: place(key), value },
        Call::Append { key, value } => Action::Append { key: place(key), value },
        Call::Delete { key } => Action::Delete { key: place(key), existed: None },
        _ => unreachable!("`Recording::push` lets no such transaction in"),
    };
    let action = match (&op.call, answer) {
        (Call::Get { key }, Some(Answer::Value(found))) => {
            Action::Read { key: place(key), found: found.as_deref() }
        }
        (Call::Scan { from, to, limit }, Some(Answer::List(items))) => {
            let items: Vec<(Key, &[u8])> =
                items.iter().map(|(key, value)| (place(key), &value[..])).collect();
            let from = from.as_deref().map_or(0, bound);
            // A scan that stopped at its limit says nothing about later keys.
            let to = match limit {
                Some(limit) if *limit == items.len() as u64 => {
                    items.last().map_or(from, |(key, _)| key + 1)
                }
                _ => to.as_deref().map_or(keys.len(), bound),
            };
            Action::Scan { from, to: to.max(from), items }
        }
        (Call::GetMany { keys }, Some(Answer::List(items))) => {
            let items: BTreeMap<&[u8], &[u8]> =
                items.iter().map(|(key, value)| (&key[..], &value[..])).collect();
            let found = |key: &[u8]| items.get(key).copied();
            Action::Many(keys.iter().map(|key| read((key, found(key)))).collect())
        }
        (Call::Transaction { checks, .. }, Some(Answer::CheckFailed(failed))) => {
            let (key, expect) = &checks[*failed];
            let differs = Action::Cas {
                key: place(key),
                expect: expect.as_deref(),
                value: b"",
                swapped: Some(false),
            };
            Action::Many(
                checks[..*failed]
                    .iter()
                    .map(|(key, value)| read((key, value.as_deref())))
                    .chain([differs])
                    .collect(),
            )
        }
        (Call::Transaction { checks, writes }, _) => Action::Many(
            checks
                .iter()
                .map(|(key, value)| read((key, value.as_deref())))
                .chain(writes.iter().map(write))
                .collect(),
        ),
        (Call::Put { .. } | Call::Append { .. }, _) => write(&op.call),
        (Call::Delete { key }, _) => Action::Delete { key: place(key), existed: flag },
        (Call::Cas { key, expect, value }, _) => {
            Action::Cas { key: place(key), expect: expect.as_deref(), value, swapped: flag }
        }
        (Call::Get { .. } | Call::GetMany { .. } | Call::Scan { .. }, _) => {
            unreachable!("`Recording::push` lets no such answer in")
        }
    };
    let unknown = answer.is_none();
    Some(Event {
        id,
        call: op.call_ns,
        end: if unknown { u64::MAX } else { op.return_ns.expect("an answered call has returned") },
        maybe: unknown && op.position.is_none(),
        position: op.position,
        version: op.version.filter(|_| action.key().is_some()),
        action,
    })
}

/// The information that [`Model::undo`] needs to revert one action.
pub(crate) struct Undo {
    key: Key,
    hash: u128,
    what: Previous,
}

enum Previous {
    Same,
    Value(Option<Vec<u8>>),
    Shorter(usize),
    /// The undo records of the parts of a multi-key action, in the order in which they were
    /// applied.
    Each(Vec<Undo>),
}

impl Undo {
    pub(crate) fn changed(&self) -> bool {
        !matches!(self.what, Previous::Same)
    }
}

/// The current state of the store.
pub(crate) struct Model {
    /// The lowest key of the model, which has index 0 in `values` and `hashes`.
    base: Key,
    values: Vec<Option<Vec<u8>>>,
    /// The keys that have a value, for scans.
    existing: BTreeSet<Key>,
    hashes: Vec<u128>,
    hash: u128,
}

const FNV_OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

fn hash_bytes(hash: u128, bytes: &[u8]) -> u128 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(FNV_PRIME))
}

/// Returns a deterministic hash of `number`, built from the mixing function of SplitMix64.
pub(crate) fn hash_number(number: u128) -> u128 {
    let lane = |bits: u128, salt: u64| {
        let mut z = u64::try_from(bits & u128::from(u64::MAX)).expect("masked").wrapping_add(salt);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    let low = lane(number, 0x9e37_79b9_7f4a_7c15);
    let high = lane(number >> 64, 0xd1b5_4a32_d192_ed03);
    u128::from(lane(u128::from(low ^ high.rotate_left(17)), 1)) << 64
        | u128::from(lane(u128::from(high ^ low.rotate_left(29)), 2))
}

impl Model {
    /// Creates an empty store that can hold the keys in `keys`.
    pub(crate) fn new(keys: Range<Key>) -> Model {
        let base = keys.start;
        let count = keys.len();
        Model {
            base,
            values: vec![None; count],
            existing: BTreeSet::new(),
            hashes: vec![0; count],
            hash: 0,
        }
    }

    pub(crate) fn value(&self, key: Key) -> Option<&[u8]> {
        self.values[key - self.base].as_deref()
    }

    /// Returns the hash of the state. Different states have the same hash with a probability of
    /// 2^-128.
    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Applies an operation, if its answer is possible in this state.
    pub(crate) fn apply(&mut self, action: &Action<'_>) -> Option<Undo> {
        match *action {
            Action::Read { key, found } => (self.value(key) == found).then(|| self.same(key)),
            Action::Scan { from, to, ref items } => {
                self.scan_differs(from, to, items, |_| false).is_none().then(|| self.same(from))
            }
            Action::Put { key, value } => Some(self.put(key, Some(value))),
            Action::Append { key, value } => Some(self.append(key, value)),
            Action::Delete { key, existed } => {
                let exists = self.values[key - self.base].is_some();
                if existed.is_some_and(|existed| existed != exists) {
                    return None;
                }
                Some(if exists { self.put(key, None) } else { self.same(key) })
            }
            Action::Cas { key, expect, value, swapped } => {
                let swaps = self.value(key) == expect;
                if swapped.is_some_and(|swapped| swapped != swaps) {
                    return None;
                }
                Some(if swaps { self.put(key, Some(value)) } else { self.same(key) })
            }
            Action::Many(ref parts) => {
                let mut done = Vec::new();
                for part in parts {
                    let Some(undo) = self.apply(part) else {
                        for undo in done.into_iter().rev() {
                            self.undo(undo);
                        }
                        return None;
                    };
                    if undo.changed() {
                        done.push(undo);
                    }
                }
                Some(if done.is_empty() {
                    self.same(0)
                } else {
                    Undo { key: 0, hash: 0, what: Previous::Each(done) }
                })
            }
        }
    }

    /// Returns the first key whose value differs from the result of a scan.
    pub(crate) fn scan_differs(
        &self,
        from: Key,
        to: Key,
        items: &[(Key, &[u8])],
        skip: impl Fn(Key) -> bool,
    ) -> Option<Key> {
        let mut existing = self.existing.range(from..to).copied().filter(|key| !skip(*key));
        for (key, value) in items.iter().filter(|(key, _)| !skip(*key)) {
            match existing.next() {
                Some(held) if held == *key && self.value(held) == Some(value) => {}
                held => return Some(held.map_or(*key, |held| held.min(*key))),
            }
        }
        existing.next()
    }

    pub(crate) fn undo(&mut self, undo: Undo) {
        let Undo { key, hash, what } = undo;
        match what {
            Previous::Same => return,
            Previous::Each(undos) => {
                for undo in undos.into_iter().rev() {
                    self.undo(undo);
                }
                return;
            }
            Previous::Value(value) => drop(self.replace(key, value)),
            Previous::Shorter(len) => {
                self.values[key - self.base].as_mut().expect("it was appended to").truncate(len)
            }
        }
        self.set_hash(key, hash);
    }

    fn same(&self, key: Key) -> Undo {
        Undo { key, hash: 0, what: Previous::Same }
    }

    fn put(&mut self, key: Key, value: Option<&[u8]>) -> Undo {
        let hash = self.hashes[key - self.base];
        let old = self.replace(key, value.map(Into::into));
        self.set_hash(key, value.map_or(0, |value| hash_bytes(FNV_OFFSET, value)));
        Undo { key, hash, what: Previous::Value(old) }
    }

    fn replace(&mut self, key: Key, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let exists = value.is_some();
        let old = std::mem::replace(&mut self.values[key - self.base], value);
        match (old.is_some(), exists) {
            (false, true) => drop(self.existing.insert(key)),
            (true, false) => drop(self.existing.remove(&key)),
            _ => {}
        }
        old
    }

    fn append(&mut self, key: Key, value: &[u8]) -> Undo {
        let hash = self.hashes[key - self.base];
        let Some(held) = &mut self.values[key - self.base] else {
            return self.put(key, Some(value));
        };
        let len = held.len();
        held.extend_from_slice(value);
        self.set_hash(key, hash_bytes(hash, value));
        Undo { key, hash, what: Previous::Shorter(len) }
    }

    fn set_hash(&mut self, key: Key, hash: u128) {
        let mixed = |hash: u128| {
            if hash == 0 { 0 } else { hash_number(hash ^ hash_number(key as u128 + 1)) }
        };
        // The hash of the state is the XOR over all keys, so one key's share can be swapped out.
        self.hash ^= mixed(self.hashes[key - self.base]) ^ mixed(hash);
        self.hashes[key - self.base] = hash;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_scan_visits_only_existing_keys() {
        let mut model = Model::new(0..1000);
        for key in 0..1000 {
            model.apply(&Action::Put { key, value: b"v" }).unwrap();
        }
        let undo: Vec<Undo> = (1..999)
            .map(|key| model.apply(&Action::Delete { key, existed: Some(true) }).unwrap())
            .collect();
        let looked_at = Cell::new(0);
        let count = |_| {
            looked_at.set(looked_at.get() + 1);
            false
        };
        assert_eq!(model.scan_differs(1, 999, &[], count), None);
        assert_eq!(model.scan_differs(0, 1000, &[(0, b"v"), (999, b"v")], count), None);
        assert!(looked_at.get() < 10, "looked at {}", looked_at.get());
        assert_eq!(
            model.scan_differs(0, 1000, &[(0, b"v"), (7, b"v"), (999, b"v")], count),
            Some(7)
        );
        assert_eq!(model.scan_differs(0, 1000, &[(999, b"v")], count), Some(0));
        assert_eq!(model.scan_differs(0, 1000, &[(0, b"v"), (999, b"other")], count), Some(999));
        for undo in undo.into_iter().rev() {
            model.undo(undo);
        }
        assert_eq!(model.scan_differs(0, 1000, &[], count), Some(0));
        assert_eq!(model.existing.len(), 1000);
    }
}
