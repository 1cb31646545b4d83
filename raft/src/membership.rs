//! The members of a cluster, and the arithmetic of majorities.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::types::{Index, NodeId};

/// The members of a cluster. Voters elect and commit; learners only receive the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    /// The members that vote in elections, and count towards the majority that commits an entry.
    pub voters: BTreeSet<NodeId>,
    /// Members that only receive the log.
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// Returns a membership without learners.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Membership {
        Membership { voters: voters.into_iter().collect(), learners: BTreeSet::new() }
    }

    /// Whether `node` is a voter or a learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// Whether `node` is the only voter.
    pub fn is_sole_voter(&self, node: NodeId) -> bool {
        self.voters.len() == 1 && self.voters.contains(&node)
    }

    /// Returns all members, voters first.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + Clone + '_ {
        self.voters.iter().chain(self.learners.iter()).copied()
    }

    /// Returns the size of a majority.
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether the voters for which `holds` is true are a majority. Never true without voters.
    pub fn is_quorum(&self, mut holds: impl FnMut(NodeId) -> bool) -> bool {
        self.voters.iter().filter(|voter| holds(**voter)).count() >= self.quorum()
    }

    /// Returns the largest value, such as a log index, that a majority of voters has reached.
    /// `reached` gives the value of each voter. Without voters it returns the default.
    pub fn agreed<T: Ord + Copy + Default>(&self, reached: impl FnMut(NodeId) -> T) -> T {
        let mut values: Vec<T> = self.voters.iter().copied().map(reached).collect();
        values.sort_unstable();
        // Of n sorted values, `quorum` voters have reached the one at n - quorum.
        values.len().checked_sub(self.quorum()).map_or_else(T::default, |at| values[at])
    }
}

/// Earlier memberships that would take effect again if the uncommitted entries that replaced them
/// were truncated.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Replaced(Vec<ReplacedMembership>);

#[derive(Clone, Debug, Hash)]
pub(crate) struct ReplacedMembership {
    /// The index of the entry that replaced this membership.
    pub(crate) by: Index,
    pub(crate) membership: Membership,
    /// The index of the entry that holds this membership.
    pub(crate) index: Index,
}

impl Replaced {
    pub(crate) fn push(&mut self, replaced: ReplacedMembership) {
        self.0.push(replaced);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Undoes one membership change after the log was truncated from index `from` on: removes and
    /// returns the newest earlier membership, if the entry that replaced it is gone. Call it until
    /// it returns `None`.
    pub(crate) fn truncated(&mut self, from: Index) -> Option<ReplacedMembership> {
        self.0.pop_if(|replaced| from <= replaced.by)
    }

    /// Forgets the memberships whose replacement is committed, given the commit `index`.
    pub(crate) fn committed(&mut self, index: Index) {
        self.0.retain(|replaced| index < replaced.by);
    }

    /// Whether `node` is a voter in any of the replaced memberships.
    pub(crate) fn had_voter(&self, node: NodeId) -> bool {
        self.0.iter().any(|replaced| replaced.membership.voters.contains(&node))
    }

    /// Forgets all replaced memberships, because a snapshot has replaced the log.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn voters(count: u64) -> Membership {
        Membership::of_voters((1..=count).map(NodeId))
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let quorums: Vec<usize> = (1..=7).map(|count| voters(count).quorum()).collect();
        assert_eq!(quorums, [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn an_empty_membership_has_no_quorum() {
        let nobody = voters(0);
        assert!(!nobody.is_quorum(|_| true));
        assert_eq!(nobody.agreed(|_| 7u64), 0);
    }

    #[test]
    fn learners_do_not_count_towards_a_quorum() {
        let mut membership = voters(3);
        membership.learners.extend([NodeId(4), NodeId(5)]);
        assert!(!membership.is_quorum(|node| node.0 >= 3));
        assert_eq!(membership.agreed(|node| if node.0 >= 3 { 9u64 } else { 1 }), 1);
        assert!(membership.contains(NodeId(5)) && !membership.contains(NodeId(6)));
    }

    proptest! {
        #[test]
        fn the_agreed_value_is_the_largest_that_a_majority_of_voters_has_reached(
            values in proptest::collection::vec(0u64..20, 1..8)
        ) {
            let membership = voters(values.len() as u64);
            let value_of = |node: NodeId| values[usize::try_from(node.0).unwrap() - 1];
            // By brute force: try every value and count the voters that have reached it.
            let expected = (0..20).rev().find(
                |value| values.iter().filter(|have| *have >= value).count() * 2 > values.len()
            ).unwrap();
            prop_assert_eq!(membership.agreed(value_of), expected);
            prop_assert!(membership.is_quorum(|node| value_of(node) >= expected));
            prop_assert!(!membership.is_quorum(|node| value_of(node) > expected));
        }

        #[test]
        fn any_two_quorums_share_a_voter(
            count in 1u64..8, one in any::<u8>(), other in any::<u8>()
        ) {
            let membership = voters(count);
            let is_in = |set: u8, node: NodeId| set & (1 << (node.0 - 1)) != 0;
            if membership.is_quorum(|node| is_in(one, node))
                && membership.is_quorum(|node| is_in(other, node)) {
                prop_assert!(membership.voters.iter().any(|node| is_in(one & other, *node)));
            }
        }
    }
}
