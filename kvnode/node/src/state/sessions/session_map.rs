//! An ordered map by session id that finds recently used sessions without a search.
//!
//! Each write looks up its session on every node. A B-tree lookup misses the processor's cache at
//! several levels, since idle sessions lie between the active ones. A hash table has no order for
//! snapshots, and needs more memory. So a lookup tries a hint first, and only then the B-tree.

use std::collections::BTreeMap;
use std::ops::Bound;

use wire::command::SessionId;
use wire::limits::SESSIONS_MAX;

use crate::state::views::{LastWrite, LiveMap};

/// With 1,000 active sessions, nine of ten have a hint of their own.
const HINT_COUNT: usize = 8192;
const _: () = assert!(SESSIONS_MAX <= 1 << 16, "hints have 16 bits");

pub(crate) struct SessionMap<V> {
    /// In no order. Its memory is kept when sessions are removed.
    items: Vec<(SessionId, V)>,
    /// Where each session is in `items`.
    positions: BTreeMap<SessionId, usize>,
    /// Where `get_mut` last found a session. A hint may be out of date, or belong to another
    /// session.
    hints: Vec<u16>,
}

impl<V> Default for SessionMap<V> {
    fn default() -> SessionMap<V> {
        SessionMap { items: Vec::new(), positions: BTreeMap::new(), hints: vec![0; HINT_COUNT] }
    }
}

impl<V> SessionMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn get(&self, id: &SessionId) -> Option<&V> {
        Some(&self.items[self.position(id)?].1)
    }

    /// Also updates the hint.
    pub(crate) fn get_mut(&mut self, id: &SessionId) -> Option<&mut V> {
        let position = self.position(id)?;
        self.hints[hint_number(id)] = u16::try_from(position).unwrap_or_default();
        Some(&mut self.items[position].1)
    }

    /// Adds a session that is not in the map.
    pub(crate) fn insert(&mut self, id: SessionId, value: V) -> &mut V {
        let position = self.items.len();
        let old = self.positions.insert(id, position);
        assert!(old.is_none(), "{id:?} is in the map already");
        self.items.push((id, value));
        &mut self.items[position].1
    }

    pub(crate) fn remove(&mut self, id: &SessionId) -> Option<V> {
        let position = self.positions.remove(id)?;
        let (_, value) = self.items.swap_remove(position);
        if let Some((moved, _)) = self.items.get(position) {
            self.positions.insert(*moved, position);
        }
        Some(value)
    }

    fn position(&self, id: &SessionId) -> Option<usize> {
        let hint = usize::from(self.hints[hint_number(id)]);
        let is_hit = self.items.get(hint).is_some_and(|(found, _)| found == id);
        if is_hit { Some(hint) } else { self.positions.get(id).copied() }
    }
}

impl<V: LastWrite + 'static> LiveMap<V> for SessionMap<V> {
    type Key = SessionId;
    type Value<'a> = &'a V;

    fn iter_from(&self, from: Bound<&SessionId>) -> impl Iterator<Item = (&SessionId, &V)> {
        self.positions
            .range((from, Bound::Unbounded))
            .map(|(id, position)| (id, &self.items[*position].1))
    }

    fn borrow_value(saved: &V) -> &V {
        saved
    }
}

/// Ids are random or consecutive, so they need no hash. A client that chooses colliding ids causes
/// only searches of the B-tree.
fn hint_number(id: &SessionId) -> usize {
    (id.0 % HINT_COUNT as u128) as usize
}

#[cfg(test)]
mod tests {
    use raft::Index;

    use super::*;

    #[derive(PartialEq, Debug)]
    struct Value(u64);

    impl LastWrite for Value {
        fn written_at(&self) -> Index {
            Index(self.0)
        }
    }

    #[test]
    fn sessions_with_the_same_hint_behave_as_in_a_b_tree() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut map, mut model) = (SessionMap::default(), BTreeMap::new());
        for step in 0..5000 {
            let id = SessionId(random.u128(..3) + random.u128(..4) * HINT_COUNT as u128);
            assert_eq!(map.get(&id), model.get(&id));
            match random.u8(..3) {
                0 => assert_eq!(map.remove(&id), model.remove(&id)),
                1 if !model.contains_key(&id) => {
                    assert_eq!(map.insert(id, Value(step)), model.entry(id).or_insert(Value(step)))
                }
                _ => assert_eq!(map.get_mut(&id), model.get_mut(&id)),
            }
            assert_eq!(map.len(), model.len());
            assert!(map.iter_from(Bound::Included(&id)).eq(model.range(id..)));
        }
    }

    #[test]
    fn a_recently_used_session_is_found_without_the_b_tree() {
        let mut map = SessionMap::default();
        let ids = [1, 2, 3].map(SessionId);
        for id in ids {
            map.insert(id, id);
            map.get_mut(&id);
        }
        map.positions.clear();
        assert_eq!(ids.map(|id| map.get(&id).copied()), ids.map(Some));
    }
}
