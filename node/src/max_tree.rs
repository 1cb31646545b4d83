//! An ordered map that quickly finds the keys of a range whose values are above a threshold,
//! because every node knows the greatest value below it. Priorities that look random keep it
//! balanced (a treap), so clients must not be able to predict them.

use std::cmp::Ordering;

use smallvec::SmallVec;

#[derive(Debug)]
pub(crate) struct MaxTree<K, V>(Option<Box<Node<K, V>>>);

#[derive(Debug)]
struct Node<K, V> {
    key: K,
    value: V,
    priority: u64,
    /// The greatest value in this node and its subtrees.
    greatest: V,
    /// The subtrees with the smaller and with the greater keys.
    children: [MaxTree<K, V>; 2],
}

impl<K, V> Default for MaxTree<K, V> {
    fn default() -> Self {
        MaxTree(None)
    }
}

impl<K: Ord, V: Ord + Clone> MaxTree<K, V> {
    /// Adds a key that the tree does not have.
    pub(crate) fn insert(&mut self, key: K, value: V, priority: u64) {
        if let Some(node) = self.0.as_mut().filter(|node| node.priority < priority) {
            if node.greatest < value {
                node.greatest = value.clone();
            }
            return node.children[usize::from(node.key < key)].insert(key, value, priority);
        }
        let children = self.take().split(&key);
        *self = Box::new(Node { key, greatest: value.clone(), value, priority, children }).tree();
    }

    /// Removes the key for which `order` gives `Equal`. Smaller keys must give `Less`.
    pub(crate) fn remove(&mut self, order: &impl Fn(&K) -> Ordering) -> Option<V> {
        let node = self.0.as_mut()?;
        let place = order(&node.key);
        if place.is_eq() {
            let Node { value, children: [left, right], .. } = *self.0.take()?;
            *self = left.join(right);
            return Some(value);
        }
        let value = node.children[usize::from(place.is_lt())].remove(order)?;
        if value == node.greatest {
            *self = self.0.take()?.tree();
        }
        Some(value)
    }

    /// Iterates over the keys within a range whose values satisfy `is_high`. `order` defines the
    /// range, by returning `Equal` for the keys in it.
    pub(crate) fn select(
        &self,
        order: impl Fn(&K) -> Ordering,
        is_high: impl Fn(&V) -> bool,
        descending: bool,
    ) -> impl Iterator<Item = &K> {
        let mut next = self;
        let mut above = SmallVec::<&Node<K, V>, 16>::new();
        std::iter::from_fn(move || {
            loop {
                while let Some(node) = next.0.as_ref().filter(|node| is_high(&node.greatest)) {
                    let goes_right = match order(&node.key) {
                        Ordering::Equal => {
                            above.push(node);
                            descending
                        }
                        outside => outside.is_lt(),
                    };
                    next = &node.children[usize::from(goes_right)];
                }
                let node = above.pop()?;
                next = &node.children[usize::from(!descending)];
                if is_high(&node.value) {
                    return Some(&node.key);
                }
            }
        })
    }

    fn take(&mut self) -> Self {
        MaxTree(self.0.take())
    }

    /// Divides the tree into the keys below this one, and the others.
    fn split(self, key: &K) -> [Self; 2] {
        let Some(mut node) = self.0 else { return Default::default() };
        let side = usize::from(node.key < *key);
        let mut halves = node.children[side].take().split(key);
        node.children[side] = halves[1 - side].take();
        halves[1 - side] = node.tree();
        halves
    }

    /// Adds a tree whose keys are all greater.
    fn join(self, greater: Self) -> Self {
        match (self.0, greater.0) {
            (Some(mut left), Some(right)) if left.priority < right.priority => {
                left.children[1] = left.children[1].take().join(MaxTree(Some(right)));
                left.tree()
            }
            (left @ Some(_), Some(mut right)) => {
                right.children[0] = MaxTree(left).join(right.children[0].take());
                right.tree()
            }
            (left, right) => MaxTree(left.or(right)),
        }
    }
}

impl<K, V: Ord + Clone> Node<K, V> {
    /// Makes this node the root of a tree, and recomputes `greatest` from its children.
    fn tree(mut self: Box<Self>) -> MaxTree<K, V> {
        let below = self.children.iter().filter_map(|child| Some(&child.0.as_ref()?.greatest));
        self.greatest = below.fold(&self.value, Ord::max).clone();
        MaxTree(Some(self))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::state::hash::mix;

    #[test]
    fn select_skips_subtrees_without_a_matching_value() {
        let mut tree = MaxTree::default();
        for key in 0..10_000 {
            tree.insert(key, key % 2, mix(key));
        }
        for key in (1..10_000).step_by(2).filter(|key| key % 2_000 != 1) {
            assert_eq!(tree.remove(&|other| other.cmp(&key)), Some(1));
        }
        let steps = Cell::new(0);
        let order = |key: &u64| {
            steps.update(|steps| steps + 1);
            key.cmp(key.clamp(&1_000, &7_000))
        };
        assert!(tree.select(order, |value| *value == 1, true).eq(&[6_001, 4_001, 2_001]));
        assert!(steps.get() < 150, "{steps:?}");
    }
}
