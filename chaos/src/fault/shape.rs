//! The shapes of partitions: which links are cut.

use std::collections::BTreeMap;
use std::fmt;

use fastrand::Rng;

use super::target::Target;

/// The shape of a network partition. Jepsen uses the same shapes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    /// These nodes are separated from all others.
    Isolate(Target),
    /// A random majority is separated from the minority.
    Halves,
    /// Each node reaches only its nearest neighbours in a ring, so that every node sees a different
    /// majority. The list has the node names in ring order, or is empty for a random order.
    Ring(Vec<String>),
    /// Two groups are cut off from each other, but one bridge node reaches both. The list names all
    /// nodes with the bridge in the middle. If it is empty, a random follower is the bridge.
    Bridge(Vec<String>),
    /// Clients cannot reach these nodes; the nodes reach each other.
    Clients(Target),
}

impl Shape {
    /// Parses the words after `partition`.
    pub(super) fn parse(words: &[&str]) -> Result<Shape, String> {
        match words {
            [] => Err("the target is missing".to_owned()),
            ["halves"] => Ok(Shape::Halves),
            ["ring"] => Ok(Shape::Ring(Vec::new())),
            ["ring", order] => Ok(Shape::Ring(order.split(',').map(String::from).collect())),
            ["bridge"] => Ok(Shape::Bridge(Vec::new())),
            ["bridge", order] => Ok(Shape::Bridge(order.split(',').map(String::from).collect())),
            ["clients"] => Ok(Shape::Clients(Target::All)),
            ["clients", who] => Ok(Shape::Clients(who.parse()?)),
            [who] => Ok(Shape::Isolate(who.parse()?)),
            [_, extra, ..] => Err(format!("unexpected {extra}")),
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shape::Isolate(who) => write!(f, "{who}"),
            Shape::Halves => f.write_str("halves"),
            Shape::Ring(order) => f.write_str(format!("ring {}", order.join(",")).trim_end()),
            Shape::Bridge(order) => f.write_str(format!("bridge {}", order.join(",")).trim_end()),
            Shape::Clients(Target::All) => f.write_str("clients"),
            Shape::Clients(who) => write!(f, "clients {who}"),
        }
    }
}

/// Returns the indexes of `nodes`, ordered like the names in `given`, or shuffled if `given` is
/// empty.
pub(crate) fn order(
    given: &[String],
    nodes: &[String],
    random: &mut Rng,
) -> Result<Vec<usize>, String> {
    let mut order: Vec<usize> = (0..nodes.len()).collect();
    if given.is_empty() {
        random.shuffle(&mut order);
    } else if given.len() == nodes.len() && nodes.iter().all(|node| given.contains(node)) {
        order.sort_by_key(|at| given.iter().position(|name| *name == nodes[*at]));
    } else {
        return Err(format!("the order must name each node once, such as {}", nodes.join(",")));
    }
    Ok(order)
}

/// Describes which hosts are cut off from which, such as `n1 cut off from n2, n3`. `links` are
/// sorted and directed.
pub(crate) fn describe(links: &[(usize, usize)], names: impl Fn(&[usize]) -> String) -> String {
    let mut senders: BTreeMap<Vec<usize>, Vec<usize>> = BTreeMap::new();
    for links in links.chunk_by(|a, b| a.0 == b.0) {
        senders.entry(links.iter().map(|link| link.1).collect()).or_default().push(links[0].0);
    }
    let sentence = |(to, from): (&Vec<usize>, &Vec<usize>)| {
        if senders.get(from) != Some(to) {
            return Some(format!("{} cannot reach {}", names(from), names(to)));
        }
        ((from.len(), from) < (to.len(), to))
            .then(|| format!("{} cut off from {}", names(from), names(to)))
    };
    senders.iter().filter_map(sentence).collect::<Vec<_>>().join("; ")
}

/// Returns the pairs of nodes that are cut off from each other, smaller number first, if each node
/// reaches only its nearest neighbours in this ring, just enough for a majority.
pub(crate) fn ring(circle: &[usize]) -> Vec<(usize, usize)> {
    let count = circle.len();
    // The other members of a majority, half of them on either side.
    let reach = (count / 2).div_ceil(2);
    let distance = |a: usize, b: usize| (b - a).min(count - (b - a));
    pairs(count)
        .filter(|(a, b)| distance(*a, *b) > reach)
        .map(|(a, b)| ordered(circle[a], circle[b]))
        .collect()
}

/// Returns the pairs of nodes that are cut off from each other if the node in the middle of this
/// order reaches all, and those before it do not reach those after it.
pub(crate) fn bridge(order: &[usize]) -> Vec<(usize, usize)> {
    let middle = order.len() / 2;
    pairs(order.len())
        .filter(|(a, b)| *a < middle && middle < *b)
        .map(|(a, b)| ordered(order[a], order[b]))
        .collect()
}

/// Moves the leader out of the middle of `order`, which is the node that reaches both sides of a
/// bridge partition. Followers send little to each other, so with the leader there the partition
/// would have no effect.
pub(crate) fn move_leader_aside(order: &mut [usize], leader: Option<usize>) {
    let middle = order.len() / 2;
    if leader.is_some() && order.get(middle).copied() == leader {
        order.swap(0, middle);
    }
}

/// Returns the pairs with one node in the group and one outside.
pub(crate) fn apart(group: &[usize], all: &[usize]) -> Vec<(usize, usize)> {
    let others = || all.iter().filter(|one| !group.contains(one));
    group.iter().flat_map(|one| others().map(|other| ordered(*one, *other))).collect()
}

fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |a| (a + 1..count).map(move |b| (a, b)))
}

fn ordered(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each node the nodes that it can reach, itself included.
    fn seen(count: usize, cut: &[(usize, usize)]) -> Vec<Vec<usize>> {
        let sees = |a: usize, b: usize| !cut.contains(&ordered(a, b));
        (0..count).map(|a| (0..count).filter(|b| sees(a, *b)).collect()).collect()
    }

    #[test]
    fn in_a_ring_partition_every_node_reaches_a_different_majority() {
        for count in [5, 7, 9] {
            let circle: Vec<usize> = (0..count).rev().collect();
            let mut seen = seen(count, &ring(&circle));
            assert!(
                seen.iter().all(|seen| seen.len() > count / 2 && seen.len() < count),
                "{seen:?}"
            );
            seen.sort();
            seen.dedup();
            assert_eq!(seen.len(), count, "no two see the same");
        }
    }

    #[test]
    fn a_bridge_node_sees_all_and_the_two_sides_do_not_see_each_other() {
        let seen = seen(5, &bridge(&[4, 2, 0, 1, 3]));
        assert_eq!(
            seen,
            [vec![0, 1, 2, 3, 4], vec![0, 1, 3], vec![0, 2, 4], vec![0, 1, 3], vec![0, 2, 4]]
        );
    }

    #[test]
    fn a_random_bridge_partition_never_makes_the_leader_the_bridge() {
        for leader in [None, Some(0), Some(3), Some(4)] {
            let mut order = [4, 2, 3, 1, 0];
            move_leader_aside(&mut order, leader);
            assert_eq!(order, if leader == Some(3) { [3, 2, 4, 1, 0] } else { [4, 2, 3, 1, 0] });
            let cut = bridge(&order);
            assert!(
                leader.is_none_or(|leader| cut.iter().any(|(a, b)| [*a, *b].contains(&leader))),
                "it is cut off from somebody"
            );
        }
    }

    #[test]
    fn a_partition_description_names_the_hosts_on_each_side() {
        let said = |links| describe(links, |hosts| format!("{hosts:?}"));
        assert_eq!(said(&[(0, 1), (1, 0), (1, 2), (2, 1)]), "[1] cut off from [0, 2]");
        assert_eq!(said(&[(2, 0)]), "[2] cannot reach [0]");
    }

    #[test]
    fn nodes_of_an_isolated_group_reach_each_other_but_no_other_node() {
        let seen = seen(5, &apart(&[1, 3], &[0, 1, 2, 3, 4]));
        assert_eq!(seen, [vec![0, 2, 4], vec![1, 3], vec![0, 2, 4], vec![1, 3], vec![0, 2, 4]]);
    }
}
