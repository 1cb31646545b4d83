//! Resolves a fault to the hosts and links that it will affect: roles such as `leader` become
//! hosts, and the shape of a partition becomes links. This works alike for every kind of cluster,
//! and injects nothing.

use fastrand::Rng;

use super::shape::{self, Shape};
use super::target::{Layout, Target};
use super::{Fault, LinkFault, ProcessFault};
use crate::host::link::Policy;

/// A directed link, as the indexes of its sending and its receiving host.
pub(crate) type Link = (usize, usize);

/// A fault resolved to the concrete hosts and links that it will affect.
#[derive(Clone, Debug)]
pub(crate) struct Aim {
    /// The fault with its targets resolved to host names, such as `pause n2` for `pause leader`.
    pub(crate) exact: Fault,
    /// The indexes of the hosts that the fault names.
    pub(crate) hosts: Vec<usize>,
    pub(crate) change: Change,
}

/// What a fault does to the hosts of a cluster.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Change {
    /// Apply this fault to the nodes, or their files, on the hosts with these indexes.
    Processes(ProcessFault, Vec<usize>),
    /// Apply this policy, such as a cut or a delay, to these links, which are sorted and distinct.
    Links(Policy, Vec<Link>),
    /// Transfer leadership to the node with this index or, with `None`, to one that the leader
    /// chooses.
    Transfer(Option<usize>),
}

impl Fault {
    /// Returns whether the fault targets `leader` or `follower`, so that choosing its hosts
    /// requires knowing the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.without_roles() != *self
    }

    /// Chooses the hosts and links of this fault. `leader` is the index of the leader, if known.
    ///
    /// # Errors
    ///
    /// A target matches no host, or the fault would affect no link.
    pub(crate) fn aim(
        &self,
        layout: &Layout,
        leader: Option<usize>,
        random: &mut Rng,
    ) -> Result<Aim, String> {
        let exact = self.pin(layout, leader, random)?;
        let mut resolve = |target: &Target| target.resolve(layout, leader, random);
        let cut = Policy { cut: true, ..Policy::default() };
        let (hosts, change) = match &exact {
            Fault::Process(fault, target) => {
                let hosts = resolve(target)?;
                (hosts.clone(), Change::Processes(*fault, hosts))
            }
            Fault::Partition(shape) => {
                let (hosts, pairs) = separated(shape, layout, random)?;
                let links = pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
                (hosts, on_links(cut, links)?)
            }
            Fault::OneWay(from, to) => between(cut, resolve(from)?, resolve(to)?)?,
            Fault::Link(fault, from, to) => between(fault.policy(), resolve(from)?, resolve(to)?)?,
            Fault::Links(fault, target) => {
                let hosts = resolve(target)?;
                let is_hit = |(from, to): &Link| hosts.contains(from) || hosts.contains(to);
                let change = on_links(fault.policy(), layout.links().filter(is_hit))?;
                (hosts, change)
            }
            Fault::Transfer(None) => (Vec::new(), Change::Transfer(None)),
            Fault::Transfer(Some(target)) => match resolve(target)?[..] {
                [node] if node < layout.nodes => (vec![node], Change::Transfer(Some(node))),
                _ => return Err("name exactly one node as the new leader".into()),
            },
        };
        Ok(Aim { exact, hosts, change })
    }

    /// Returns the fault with host names in place of its roles and random targets.
    fn pin(
        &self,
        layout: &Layout,
        leader: Option<usize>,
        random: &mut Rng,
    ) -> Result<Fault, String> {
        let mut order: Vec<usize> = (0..layout.nodes).collect();
        if matches!(self, Fault::Partition(_)) {
            random.shuffle(&mut order);
        }
        let shape = match self {
            Fault::Partition(Shape::Halves) if order.len() > 1 => {
                Shape::Isolate(Target::Named(layout.names_of(&order[..order.len() / 2])))
            }
            Fault::Partition(Shape::Ring(given)) if given.is_empty() => {
                Shape::Ring(layout.names_of(&order))
            }
            Fault::Partition(Shape::Bridge(given)) if given.is_empty() => {
                shape::move_leader_aside(&mut order, leader);
                Shape::Bridge(layout.names_of(&order))
            }
            _ => {
                let mut failure = None;
                let pinned = self.map_targets(|who| {
                    let hosts = who.resolve(layout, leader, random);
                    let hosts = hosts.map_err(|why| failure = Some(why)).unwrap_or_default();
                    Target::Named(layout.names_of(&hosts))
                });
                return failure.map_or(Ok(pinned), Err);
            }
        };
        Ok(Fault::Partition(shape))
    }
}

impl Change {
    /// Describes which hosts are cut off from which, if this change cuts links.
    pub(crate) fn describe_cut(&self, layout: &Layout) -> Option<String> {
        let Change::Links(policy, links) = self else { return None };
        policy.cut.then(|| shape::describe(links, |hosts| layout.names_of(hosts).join(", ")))
    }
}

impl LinkFault {
    fn policy(self) -> Policy {
        let good = Policy::default();
        match self {
            LinkFault::Loss(loss) => Policy { loss, ..good },
            LinkFault::Reset => Policy { reset: true, ..good },
            LinkFault::Delay(delay) => Policy { delay, ..good },
            LinkFault::Jitter(jitter) => Policy { jitter, ..good },
            LinkFault::Reorder(reorder) => Policy { reorder, ..good },
            LinkFault::Duplicate(duplicate) => Policy { duplicate, ..good },
            LinkFault::Rate(rate) => Policy { rate: Some(rate), ..good },
        }
    }
}

fn on_links(policy: Policy, links: impl Iterator<Item = Link>) -> Result<Change, String> {
    let mut links = Vec::from_iter(links);
    links.sort_unstable();
    links.dedup(); // a link that is listed twice would be counted twice
    if links.is_empty() {
        return Err("that affects no link of this cluster".into());
    }
    Ok(Change::Links(policy, links))
}

/// Returns all hosts in `from` or `to`, and the change that applies `policy` to each link from a
/// host in `from` to one in `to`. Fails if there is no such link.
fn between(
    policy: Policy,
    from: Vec<usize>,
    to: Vec<usize>,
) -> Result<(Vec<usize>, Change), String> {
    let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
    let change = on_links(policy, pairs.filter(|(from, to)| from != to))?;
    let mut hosts = [from, to].concat();
    hosts.sort_unstable();
    hosts.dedup();
    Ok((hosts, change))
}

/// Returns the hosts that a partition names, and the pairs of hosts that it separates. The roles
/// and random targets in `shape` must have been replaced with host names by `Fault::pin`.
fn separated(
    shape: &Shape,
    layout: &Layout,
    random: &mut Rng,
) -> Result<(Vec<usize>, Vec<Link>), String> {
    Ok(match shape {
        Shape::Isolate(target) => {
            let group = target.resolve(layout, None, random)?;
            let pairs = shape::apart(&group, &Vec::from_iter(0..layout.nodes));
            (group, pairs)
        }
        // `pin` has replaced it, unless there is only one node.
        Shape::Halves => (Vec::new(), Vec::new()),
        Shape::Ring(given) => {
            let order = shape::order(given, layout.node_names(), random)?;
            let pairs = shape::ring(&order);
            (order, pairs)
        }
        Shape::Bridge(given) => {
            let order = shape::order(given, layout.node_names(), random)?;
            let pairs = shape::bridge(&order);
            (order, pairs)
        }
        Shape::Clients(target) => {
            let hosts = target.resolve(layout, None, random)?;
            let with_clients = |node: &usize| {
                let node = *node;
                layout.clients().map(move |client| (node, client))
            };
            let pairs = hosts.iter().flat_map(with_clients).collect();
            (hosts, pairs)
        }
    })
}
