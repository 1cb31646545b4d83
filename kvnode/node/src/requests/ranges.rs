//! Ranges of keys, and a fast way to find those that contain a key: a search tree by the start of
//! the range, in which every node also knows the furthest end below it. Priorities that look random
//! keep it balanced (a treap): they are derived from the ids, which clients must not be able to
//! predict. Ranges may overlap in any way; each needs one node.

use std::sync::Arc;

use crate::state::hash::mix;

#[derive(Default)]
pub(crate) struct Ranges {
    root: Tree,
}

type Tree = Option<Box<Node>>;

struct Node {
    from: Box<[u8]>,
    to: End,
    id: u64,
    /// The furthest end in this tree.
    furthest: End,
    left: Tree,
    right: Tree,
}

/// The end of a range, excluded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Key(Arc<[u8]>),
    Never,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Key(end) => key < &**end,
            End::Never => true,
        }
    }
}

impl Ranges {
    /// No other range has this id.
    pub(crate) fn insert(&mut self, from: &[u8], to: Option<&[u8]>, id: u64) {
        let to = to.map_or(End::Never, |to| End::Key(to.into()));
        let node =
            Node { from: from.into(), furthest: to.clone(), to, id, left: None, right: None };
        let (before, after) = split(self.root.take(), &node.place());
        self.root = merge(merge(before, Some(Box::new(node))), after);
    }

    pub(crate) fn remove(&mut self, from: &[u8], id: u64) {
        let (before, rest) = split(self.root.take(), &(from, id));
        let (_, after) = split(rest, &(from, id + 1));
        self.root = merge(before, after);
    }

    /// Calls `found` with the id of every range that contains `key`.
    pub(crate) fn find(&self, key: &[u8], found: &mut impl FnMut(u64)) {
        find(&self.root, key, found);
    }
}

fn find(tree: &Tree, key: &[u8], found: &mut impl FnMut(u64)) {
    let Some(node) = tree.as_ref().filter(|node| node.furthest.is_after(key)) else { return };
    find(&node.left, key, found);
    if *node.from <= *key {
        if node.to.is_after(key) {
            found(node.id);
        }
        find(&node.right, key, found);
    }
}

impl Node {
    /// Its place in the order of the tree.
    fn place(&self) -> (&[u8], u64) {
        (&self.from, self.id)
    }

    fn with_children(mut self: Box<Node>, left: Tree, right: Tree) -> Tree {
        let below = [&left, &right].into_iter().flatten().map(|child| &child.furthest);
        self.furthest = below.chain([&self.to]).max().expect("its own end").clone();
        (self.left, self.right) = (left, right);
        Some(self)
    }
}

/// Divides a tree into the nodes before this place, and the others.
fn split(tree: Tree, place: &(&[u8], u64)) -> (Tree, Tree) {
    let Some(mut node) = tree else { return (None, None) };
    let (left, right) = (node.left.take(), node.right.take());
    if node.place() < *place {
        let (before, after) = split(right, place);
        (node.with_children(left, before), after)
    } else {
        let (before, after) = split(left, place);
        (before, node.with_children(after, right))
    }
}

/// Joins two trees; all nodes of `left` are before those of `right`.
fn merge(left: Tree, right: Tree) -> Tree {
    match (left, right) {
        (Some(mut left), Some(mut right)) => {
            if mix(left.id) < mix(right.id) {
                let (first, last) = (left.left.take(), left.right.take());
                left.with_children(first, merge(last, Some(right)))
            } else {
                let (first, last) = (right.left.take(), right.right.take());
                right.with_children(merge(Some(left), first), last)
            }
        }
        (left, right) => left.or(right),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..3u8, 0..4)
    }

    proptest! {
        #[test]
        fn exactly_the_ranges_with_the_key_are_found(
            steps in vec(
                (key(), option::of(key()), option::of(any::<prop::sample::Index>())), 0..60
            ),
            keys in vec(key(), 1..20),
        ) {
            let (mut ranges, mut all) = (Ranges::default(), Vec::new());
            for (id, (from, to, removed)) in (0..).zip(steps) {
                ranges.insert(&from, to.as_deref(), id);
                all.push((from, to, id));
                if let Some(removed) = removed {
                    let (from, _, id) = all.swap_remove(removed.index(all.len()));
                    ranges.remove(&from, id);
                }
            }
            for key in keys {
                let mut found = Vec::new();
                ranges.find(&key, &mut |id| found.push(id));
                found.sort_unstable();
                let has_key = |(from, to, _): &&(Vec<u8>, Option<Vec<u8>>, u64)| *from <= key
                    && to.as_ref().is_none_or(|to| key < *to);
                let mut expected: Vec<u64> =
                    all.iter().filter(has_key).map(|(.., id)| *id).collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn few_of_many_ranges_are_looked_at() {
        let mut ranges = Ranges::default();
        for id in 0..10_000 {
            ranges.insert(
                format!("user/{id:05}/").as_bytes(),
                Some(format!("user/{id:05}0").as_bytes()),
                id,
            );
        }
        let mut found = Vec::new();
        ranges.find(b"user/07000/name", &mut |id| found.push(id));
        assert_eq!(found, [7000]);
        fn depth(tree: &Tree) -> usize {
            tree.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
        }
        assert!(depth(&ranges.root) < 60, "{}", depth(&ranges.root));
    }
}
