//! Frozen views: the keys as they were at one log position, read in slices between writes.
//!
//! A view is a cursor over the *live* map. Before a write changes a key ahead of the cursor, the
//! old value is saved; keys behind the cursor have been read already. So a view costs no memory
//! until keys ahead of it change, and then as much as their old values. Views share these.
//!
//! A view never keeps more than the map held when it was opened. The view of a snapshot is never
//! dropped. All others together may keep as much as the largest of them can need, and a fixed
//! amount more. So a single reader always finishes. Above that limit the largest view of the user
//! who keeps most is dropped, and its reader gets an error.
//!
//! Each value has the position of its last write. A value written after the view was opened, with
//! no old value saved, is a new key, which the view skips. So even a million new keys cost no
//! memory. Only an imported key, whose position is older than its write, needs a saved marker.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_set};
use std::ops::Bound;
use std::rc::Rc;

use raft::Index;

use crate::limits::{CLIENT_SCANS_MAX, EXTRA_SAVES_MAX, VIEW_BYTES_MAX, VIEW_STEPS_MAX};
use crate::state::map::Map;
use crate::state::map::key::Key;
use crate::state::map::slot::Slot;

/// Identifies a view (a frozen state of the keys, for a scan or snapshot) for the life of the
/// process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ViewId(pub(crate) u64);

/// The open views of a map. A view shows the keys as of one log position while writes continue, for
/// a scan or a snapshot.
pub(crate) struct Views {
    open: BTreeMap<ViewId, View>,
    last_id: u64,
    /// The memory of the overwritten values that are kept for all scans and snapshots, in bytes. A
    /// shared value counts once.
    saved_bytes: usize,
    /// The bytes by which the overwritten values that are kept for scans may exceed the size of the
    /// data; see `enforce_memory_limit`.
    saved_bytes_max: usize,
    /// The overwritten values that were kept for scans or snapshots which are now closed. They are
    /// freed a few at a time.
    retired: Vec<btree_set::IntoIter<SavedValue>>,
}

/// An old value, shared by all views that need it. Ordered by key.
struct SavedValue(Rc<OldValue>);

struct OldValue {
    key: Key,
    value: Slot<Vec<u8>>,
}

struct View {
    /// The account of the user whose quota this view counts towards, or 0 if no quota applies.
    owner: u64,
    /// The number of overwritten values that were saved for this scan since its last page, counting
    /// only those that `CLIENT_SCANS_MAX` older scans of the same user needed too. Above
    /// `EXTRA_SAVES_MAX` the view is dropped.
    extra_saves: usize,
    position: Index,
    /// The memory of the map when the view was opened. `None` for a snapshot.
    map_bytes: Option<usize>,
    /// The cursor: all keys before this bound have been read.
    from: Bound<Key>,
    /// The end of the range, excluded.
    to: Option<Key>,
    /// The old values of unread keys that were changed or deleted after the view was opened.
    saved: BTreeSet<SavedValue>,
    /// The memory of the values in `saved`, including those that other views share.
    saved_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Slice {
    /// The log position whose state the view shows.
    pub(crate) position: Index,
    /// Whether the view has been read to its end.
    pub(crate) is_last: bool,
}

impl Default for Views {
    fn default() -> Views {
        Views {
            open: BTreeMap::new(),
            last_id: 0,
            saved_bytes: 0,
            saved_bytes_max: VIEW_BYTES_MAX,
            retired: Vec::new(),
        }
    }
}

impl Views {
    /// Numbers new views after those of a replaced map, whose readers may still use their ids. Call
    /// it before any view is opened.
    pub(crate) fn continue_ids_after(&mut self, others: &Views) {
        self.last_id = others.last_id;
    }

    /// Opens a view of the keys from `from` (included) to `to` (excluded) as they are now, with
    /// everything up to `position` applied.
    pub(crate) fn open(
        &mut self,
        position: Index,
        from: Key,
        to: Option<Key>,
        map_bytes: usize,
    ) -> ViewId {
        self.insert(View {
            owner: 0,
            extra_saves: 0,
            position,
            map_bytes: Some(map_bytes),
            from: Bound::Included(from),
            to,
            saved: BTreeSet::new(),
            saved_bytes: 0,
        })
    }

    /// Opens a frozen view of all keys, from which a snapshot is written while writes continue.
    pub(crate) fn open_whole(&mut self, position: Index) -> ViewId {
        self.insert(View {
            owner: 0,
            extra_saves: 0,
            position,
            map_bytes: None,
            from: Bound::Unbounded,
            to: None,
            saved: BTreeSet::new(),
            saved_bytes: 0,
        })
    }

    fn insert(&mut self, view: View) -> ViewId {
        self.last_id += 1;
        let id = ViewId(self.last_id);
        self.open.insert(id, view);
        id
    }

    /// Makes a view (a frozen state of the keys, for a scan or snapshot) count towards the quota of
    /// the user whose `Account` has the id `owner`. Views with the same owner count together when
    /// one must be dropped.
    pub(crate) fn set_owner(&mut self, id: ViewId, owner: u64) {
        if let Some(view) = self.open.get_mut(&id) {
            view.owner = owner;
        }
    }

    /// Sets by how many bytes the overwritten values that are kept for scans may exceed the size of
    /// the data.
    pub(crate) fn set_saved_bytes_max(&mut self, saved_bytes_max: usize) {
        self.saved_bytes_max = saved_bytes_max;
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    fn close(&mut self, id: ViewId) {
        if let Some(view) = self.open.remove(&id) {
            for saved in view.saved {
                self.release(saved);
            }
        }
    }

    /// Closes a view, but leaves its old values to `free_some`: freeing millions at once would
    /// stall the node.
    pub(crate) fn retire(&mut self, id: ViewId) {
        if let Some(view) = self.open.remove(&id)
            && !view.saved.is_empty()
        {
            self.retired.push(view.saved.into_iter());
        }
    }

    /// Frees up to `count` overwritten values that were kept for scans or snapshots which are now
    /// closed.
    pub(crate) fn free_some(&mut self, count: usize) {
        for _ in 0..count {
            match self.retired.last_mut().map(Iterator::next) {
                Some(Some(saved)) => self.release(saved),
                Some(None) => drop(self.retired.pop()),
                None => return,
            }
        }
    }

    /// Returns the bytes of overwritten values that are kept so that this view can still show the
    /// keys as they were when it was opened.
    pub(crate) fn kept_bytes(&self, id: ViewId) -> usize {
        self.open.get(&id).map_or(0, |view| view.saved_bytes)
    }

    /// Returns the bytes of overwritten values that are kept for all views together.
    pub(crate) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// Saves a key's current value for the views that have yet to read it. Call it before the key
    /// is changed or removed. Returns the number of bytes that it has copied.
    pub(crate) fn before_write(&mut self, key: &[u8], value: Slot<&[u8]>) -> usize {
        // A key written after the view was opened is saved already, or did not exist then.
        self.save(key, value, |view| value.modified <= view.position)
    }

    /// Makes the open views skip a key that was just written, even if its record gets an older
    /// position. Views that have saved an earlier value of the key still show that.
    pub(crate) fn hide(&mut self, key: &[u8], written: Slot<&[u8]>) {
        self.save(key, written.with(&[]), |_| true);
    }

    /// Saves a value for the views that it `concerns`, unless they have read its key, or have saved
    /// a value for it. Returns the number of bytes that it has copied.
    #[inline]
    fn save(&mut self, key: &[u8], value: Slot<&[u8]>, concerns: impl Fn(&View) -> bool) -> usize {
        let is_needed = |view: &View| {
            concerns(view) && view.is_ahead(key) && !view.saved.contains(&Key::from(key))
        };
        if !self.open.values().any(is_needed) {
            return 0;
        }
        let saved = SavedValue(Rc::new(OldValue {
            key: Key::from(key),
            value: value.with(value.value.to_vec()),
        }));
        self.saved_bytes += saved.content();
        let mut counts = BTreeMap::new();
        let mut dropped = Vec::new();
        for (id, view) in self.open.iter_mut().filter(|(_, view)| is_needed(view)) {
            // One user must not multiply the work of every write by opening many scans.
            if view.owner != 0
                && *counts.entry(view.owner).and_modify(|count| *count += 1).or_insert(1)
                    > CLIENT_SCANS_MAX
            {
                view.extra_saves += 1;
                if view.extra_saves > EXTRA_SAVES_MAX {
                    dropped.push(*id);
                }
            }
            view.saved.insert(SavedValue(Rc::clone(&saved.0)));
            view.saved_bytes += SAVED_OVERHEAD + saved.content();
            self.saved_bytes += SAVED_OVERHEAD;
        }
        drop(saved);
        for id in dropped {
            self.retire(id);
        }
        self.enforce_memory_limit();
        value.value.len()
    }

    /// Brings the memory of old values within its limit. It first frees the values of closed views,
    /// and then closes the largest scan of the user who keeps most.
    fn enforce_memory_limit(&mut self) {
        let of_snapshots: usize = self
            .open
            .values()
            .filter(|view| view.map_bytes.is_none())
            .map(|view| view.saved_bytes)
            .sum();
        let Some(of_one_scan) = self.open.values().filter_map(|view| view.map_bytes).max() else {
            return;
        };
        while self.saved_bytes > self.saved_bytes_max + of_snapshots + of_one_scan {
            if self.retired.is_empty() {
                let scans = self.open.iter().filter(|(_, view)| view.map_bytes.is_some());
                let kept_by = |owner| {
                    scans
                        .clone()
                        .filter(|(_, view)| view.owner == owner)
                        .map(|(_, view)| view.saved_bytes)
                        .sum::<usize>()
                };
                let (greediest, _) = scans
                    .clone()
                    .max_by_key(|(_, view)| (kept_by(view.owner), view.saved_bytes))
                    .expect("only scans can exceed the limit");
                self.retire(*greediest);
            }
            self.free_some(1);
        }
    }

    /// Releases one view's reference to an old value, which is freed with its last reference.
    fn release(&mut self, saved: SavedValue) {
        self.saved_bytes -=
            SAVED_OVERHEAD + if Rc::strong_count(&saved.0) == 1 { saved.content() } else { 0 };
    }

    /// Passes the next keys and values of a view to `take`, until it returns false or many newer
    /// keys were skipped. Reads nothing if `any` is false. Returns `None` if the view was dropped
    /// or closed.
    pub(crate) fn read(
        &mut self,
        id: ViewId,
        map: &Map,
        any: bool,
        mut take: impl FnMut(&[u8], Slot<&[u8]>) -> bool,
    ) -> Option<Slice> {
        let view = self.open.get_mut(&id)?;
        view.extra_saves = 0;
        if !any {
            return Some(Slice { position: view.position, is_last: false });
        }
        let stopped_after = {
            let from = view.from.as_ref().map(|from| &**from);
            let to = view.to.as_deref();
            let mut live =
                map.iter_from(from).take_while(|(key, _)| to.is_none_or(|to| *key < to)).peekable();
            let mut saved = view
                .saved
                .iter()
                .map(|SavedValue(old)| (&*old.key, old.value.borrowed()))
                .peekable();
            let mut stepped_over = 0;
            loop {
                let next_saved = saved
                    .next_if(|(key, _)| live.peek().is_none_or(|(live_key, _)| key <= live_key));
                // A saved value hides the live one, which is newer than the view.
                let next_live = live.next_if(|(live_key, _)| {
                    next_saved.as_ref().is_none_or(|(key, _)| key == live_key)
                });
                let Some((key, value)) = next_saved.or(next_live) else { break None };
                let is_enough = if view.position < value.modified {
                    stepped_over += 1;
                    stepped_over == VIEW_STEPS_MAX
                } else {
                    !take(key, value)
                };
                if is_enough {
                    break Some(Key::from(key));
                }
            }
        };
        let slice = Slice { position: view.position, is_last: stopped_after.is_none() };
        match stopped_after {
            None => self.close(id),
            Some(key) => {
                let ahead = view.saved.split_off(&key);
                let mut read = std::mem::replace(&mut view.saved, ahead);
                // The key at which it stopped was read, too.
                read.extend(view.saved.take(&key));
                view.saved_bytes -=
                    read.iter().map(|saved| SAVED_OVERHEAD + saved.content()).sum::<usize>();
                view.from = Bound::Excluded(key);
                for saved in read {
                    self.release(saved);
                }
            }
        }
        Some(slice)
    }
}

/// The memory that a scan or snapshot is charged for each overwritten value that is kept for it,
/// besides the key and the value.
const SAVED_OVERHEAD: usize = 128;

impl SavedValue {
    fn content(&self) -> usize {
        self.0.key.heap_len() + self.0.value.value.len()
    }
}

impl Borrow<Key> for SavedValue {
    fn borrow(&self) -> &Key {
        &self.0.key
    }
}

impl Ord for SavedValue {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl PartialOrd for SavedValue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SavedValue {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SavedValue {}

impl View {
    fn is_ahead(&self, key: &[u8]) -> bool {
        let begun = match &self.from {
            Bound::Included(from) => &from[..] <= key,
            Bound::Excluded(from) => &from[..] < key,
            Bound::Unbounded => true,
        };
        begun && self.to.as_ref().is_none_or(|to| key < &to[..])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::command::Op;

    use super::*;
    use crate::Bounds;
    use crate::state::keyspace::Keyspace;

    type Items = Vec<(Vec<u8>, Vec<u8>)>;

    fn put(keyspace: &mut Keyspace, index: u64, key: &[u8], value: &[u8]) {
        keyspace.apply(Index(index), 0, &Op::put(key, value));
    }

    /// Reads up to `most` keys. Returns them, and whether the end was reached. `None`: the view was
    /// dropped.
    fn read(keyspace: &mut Keyspace, view: ViewId, most: usize) -> Option<(Items, bool)> {
        let mut items = Vec::new();
        let slice = keyspace.read_view(view, true, |key, slot, _| {
            items.push((key.to_vec(), slot.value.to_vec()));
            items.len() < most
        })?;
        Some((items, slice.is_last))
    }

    #[test]
    fn a_view_does_not_show_later_writes() {
        let mut keyspace = Keyspace::default();
        for key in [b"a", b"b", b"c", b"d"] {
            put(&mut keyspace, 1, key, b"old");
        }
        let view = keyspace.open_view(Index(4), b"", None);
        assert_eq!(
            read(&mut keyspace, view, 1),
            Some((vec![(b"a".to_vec(), b"old".to_vec())], false))
        );
        put(&mut keyspace, 5, b"a", b"new"); // behind the cursor
        put(&mut keyspace, 6, b"b", b"new"); // ahead of it
        put(&mut keyspace, 7, b"b", b"newer");
        put(&mut keyspace, 8, b"bb", b"new"); // did not exist
        keyspace.apply(Index(9), 0, &Op::delete(b"c"));
        let old = |key: &[u8]| (key.to_vec(), b"old".to_vec());
        assert_eq!(
            read(&mut keyspace, view, 9),
            Some((vec![old(b"b"), old(b"c"), old(b"d")], true))
        );
        assert_eq!(read(&mut keyspace, view, 9), None, "it is closed at its end");
    }

    #[test]
    fn one_read_of_a_frozen_view_skips_only_a_bounded_number_of_keys_written_later() {
        let mut keyspace = Keyspace::default();
        put(&mut keyspace, 1, b"a", b"old");
        put(&mut keyspace, 2, b"z", b"old");
        let view = keyspace.open_view(Index(2), b"", None);
        let count = 2 * VIEW_STEPS_MAX + 5;
        for n in 0..count {
            put(&mut keyspace, 3 + n as u64, format!("k{n:06}").as_bytes(), b"new");
        }
        put(&mut keyspace, 3 + count as u64, b"k000000", b"newer");
        keyspace.apply(Index(4 + count as u64), 0, &Op::delete(b"k000001"));
        assert_eq!(keyspace.views().saved_bytes, 0);
        let old = |key: &[u8]| (key.to_vec(), b"old".to_vec());
        assert_eq!(read(&mut keyspace, view, 9), Some((vec![old(b"a")], false)));
        assert_eq!(read(&mut keyspace, view, 9), Some((vec![], false)));
        assert_eq!(read(&mut keyspace, view, 9), Some((vec![old(b"z")], true)));
    }

    #[test]
    fn a_view_shows_only_the_requested_range() {
        let mut keyspace = Keyspace::default();
        for key in [b"a", b"b", b"c"] {
            put(&mut keyspace, 1, key, b"");
        }
        let view = keyspace.open_view(Index(3), b"b", Some(b"c"));
        assert_eq!(read(&mut keyspace, view, 9), Some((vec![(b"b".to_vec(), vec![])], true)));
        for (from, to) in [(b"c", b"b"), (b"b", b"b")] {
            let view = keyspace.open_view(Index(3), from, Some(to));
            assert_eq!(
                read(&mut keyspace, view, 9),
                Some((vec![], true)),
                "an empty range is no error"
            );
        }
    }

    /// Overwrites 100 keys of 1,000 bytes.
    fn write_all(keyspace: &mut Keyspace, index: u8) {
        for key in 0..100 {
            put(keyspace, index.into(), &[key], &[index; 1000]);
        }
    }

    /// Returns a keyspace whose values take a hundred times `view_bytes_max`, the limit on
    /// overwritten values kept for scans.
    fn large() -> Keyspace {
        let mut keyspace = Keyspace::default()
            .bounded(Default::default(), Bounds { view_bytes_max: 1000, ..Bounds::default() });
        write_all(&mut keyspace, 1);
        keyspace
    }

    #[test]
    fn a_snapshot_and_a_scan_finish_although_all_keys_are_overwritten() {
        let mut keyspace = large();
        let snapshot = keyspace.open_whole(Index(1));
        write_all(&mut keyspace, 2);
        let scan = keyspace.open_view(Index(2), b"", None);
        write_all(&mut keyspace, 3);
        for (view, index) in [(snapshot, 1), (scan, 2)] {
            assert!(
                read(&mut keyspace, view, 999)
                    == Some(((0..100).map(|key| (vec![key], vec![index; 1000])).collect(), true))
            );
        }
    }

    #[test]
    fn the_largest_scan_is_closed_when_saved_values_exceed_the_memory_limit() {
        let mut keyspace = large();
        let modest = keyspace.open_view(Index(1), &[99], None);
        let greedy = keyspace.open_view(Index(1), b"", None);
        for index in 2..9 {
            write_all(&mut keyspace, index);
            keyspace.open_view(Index(index.into()), b"", None);
            assert!(keyspace.views().saved_bytes as u64 <= 1000 + keyspace.data_bytes());
        }
        assert_eq!(read(&mut keyspace, greedy, 1), None);
        assert_eq!(read(&mut keyspace, modest, 1).unwrap().0[0].1, [1; 1000]);
        keyspace.free_old_values(usize::MAX);
        assert_eq!(keyspace.views().saved_bytes, held(&keyspace));
    }

    /// Recomputes the memory of all saved values, counting shared ones once.
    fn held(keyspace: &Keyspace) -> usize {
        let saved = || keyspace.views().open.values().flat_map(|view| &view.saved);
        let distinct: BTreeMap<_, usize> =
            saved().map(|saved| (Rc::as_ptr(&saved.0), saved.content())).collect();
        saved().count() * SAVED_OVERHEAD + distinct.values().sum::<usize>()
    }

    #[test]
    fn views_share_one_copy_of_a_large_value() {
        let mut keyspace = Keyspace::default();
        let key = vec![b'k'; 64 << 10];
        let big = vec![b'v'; 1 << 20];
        put(&mut keyspace, 1, &key, &big);
        let views: Vec<ViewId> =
            (0..256).map(|_| keyspace.open_view(Index(1), b"", None)).collect();
        put(&mut keyspace, 2, &key, b"new");
        assert_eq!(
            keyspace.views().saved_bytes,
            key.len() + big.len() + views.len() * SAVED_OVERHEAD
        );
        assert_eq!(keyspace.views().saved_bytes, held(&keyspace));
        for view in views {
            assert!(
                read(&mut keyspace, view, 9) == Some((vec![(key.clone(), big.clone())], true)),
                "none was cut off"
            );
        }
        assert_eq!(keyspace.views().saved_bytes, 0);
    }

    #[test]
    fn the_old_values_of_a_closed_view_are_freed_in_steps() {
        let mut keyspace = large();
        let view = keyspace.open_view(Index(1), b"", None);
        write_all(&mut keyspace, 2);
        let all = keyspace.views().saved_bytes;
        keyspace.close_view(view);
        for left in [all / 2, 0] {
            keyspace.free_old_values(50);
            assert_eq!(keyspace.views().saved_bytes, left);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn slices_of_a_view_show_the_state_at_its_start_despite_writes_between_them(
            before in proptest::collection::vec((0u8..20, any::<u8>()), 0..40),
            during in proptest::collection::vec(
                (0u8..20, proptest::option::of(any::<u8>()), 0usize..3), 0..40
            ),
        ) {
            let mut keyspace = Keyspace::default();
            let mut index = 0;
            for (key, value) in &before {
                index += 1;
                put(&mut keyspace, index, &[*key], &[*value]);
            }
            let mut expected: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
            expected.extend(before.iter().map(|(key, value)| (vec![*key], vec![*value])));
            let view = keyspace.open_view(Index(index), b"", None);
            let mut seen = Vec::new();
            let mut done = false;
            let mut later: Vec<(ViewId, Items)> = Vec::new();
            for (key, value, most) in &during {
                index += 1;
                match value {
                    Some(value) => put(&mut keyspace, index, &[*key], &[*value]),
                    None => drop(keyspace.apply(Index(index), 0, &Op::delete(&[*key]))),
                }
                prop_assert_eq!(keyspace.views().saved_bytes, held(&keyspace));
                if *most > 0 && !done {
                    let (items, is_last) =
                        read(&mut keyspace, view, *most).expect("within its memory");
                    seen.extend(items);
                    done = is_last;
                }
                if *most == 2 {
                    let probe = keyspace.open_view(Index(index), b"", None);
                    let now = read(&mut keyspace, probe, usize::MAX)
                        .expect("nothing was written since").0;
                    later.push((keyspace.open_view(Index(index), b"", None), now));
                }
                prop_assert_eq!(keyspace.views().saved_bytes, held(&keyspace));
            }
            if !done {
                seen.extend(read(&mut keyspace, view, usize::MAX).expect("within its memory").0);
            }
            prop_assert_eq!(seen, expected.into_iter().collect::<Vec<_>>());
            for (view, then) in later {
                prop_assert_eq!(
                    read(&mut keyspace, view, usize::MAX).expect("within its memory").0, then
                );
                prop_assert_eq!(keyspace.views().saved_bytes, held(&keyspace));
            }
            prop_assert_eq!(keyspace.views().saved_bytes, 0);
        }
    }
}
