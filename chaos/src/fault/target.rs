//! The targets of a fault: by name, by role, by number.

use std::fmt;
use std::str::FromStr;

use fastrand::Rng;

/// The nodes or client hosts at which a fault is aimed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// The leader that a majority follows.
    Leader,
    /// One node that is not the leader.
    Follower,
    /// Any one node.
    One,
    /// As many random nodes as the cluster can lose while it keeps a majority.
    Minority,
    /// Just over half of the nodes, chosen at random.
    Majority,
    /// Every node.
    All,
    /// Every client.
    Clients,
    /// The hosts with these names.
    Named(Vec<String>),
}

/// The target keywords, as error messages list them.
const WORDS: &str = "leader, follower, one, minority, majority, all, clients";

/// The hosts among which a target is resolved.
pub(crate) struct Topology<'a> {
    pub(crate) nodes: &'a [String],
    pub(crate) clients: &'a [String],
    /// The index of the leader in `nodes`, if there is a leader.
    pub(crate) leader: Option<usize>,
}

impl Target {
    /// Returns whether the leader must be known to resolve this target.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Target::Leader | Target::Follower)
    }

    /// Returns the names of the hosts that this target stands for, in the cluster's order.
    ///
    /// # Errors
    ///
    /// A name is unknown, the leader is needed but unknown, or no host matches.
    pub(crate) fn resolve(
        &self,
        topology: &Topology<'_>,
        random: &mut Rng,
    ) -> Result<Vec<String>, String> {
        let nodes = topology.nodes;
        let mut drawn = |count: usize| {
            let mut numbers: Vec<usize> = (0..nodes.len()).collect();
            random.shuffle(&mut numbers);
            numbers.truncate(count);
            numbers.sort_unstable();
            numbers.into_iter().map(|number| nodes[number].clone()).collect::<Vec<_>>()
        };
        let leader = || topology.leader.ok_or_else(|| "there is no leader".to_owned());
        let found = match self {
            Target::Leader => vec![nodes[leader()?].clone()],
            Target::Follower => {
                let leader = leader()?;
                let others: Vec<&String> = nodes
                    .iter()
                    .enumerate()
                    .filter(|(number, _)| *number != leader)
                    .map(|(_, name)| name)
                    .collect();
                random.choice(others).cloned().into_iter().collect()
            }
            Target::One => drawn(1),
            Target::Minority => drawn((nodes.len() - 1) / 2),
            Target::Majority => drawn(nodes.len() / 2 + 1),
            Target::All => nodes.to_vec(),
            Target::Clients => topology.clients.to_vec(),
            Target::Named(names) => {
                let is_unknown =
                    |name: &&String| !nodes.contains(name) && !topology.clients.contains(name);
                if let Some(unknown) = names.iter().find(is_unknown) {
                    let known: Vec<&str> =
                        nodes.iter().chain(topology.clients).map(String::as_str).collect();
                    return Err(format!(
                        "unknown host {unknown}: choose from {}; or {WORDS}",
                        known.join(", ")
                    ));
                }
                // In the order of the cluster, and each host only once, even if it is named twice.
                nodes
                    .iter()
                    .chain(topology.clients)
                    .filter(|name| names.contains(name))
                    .cloned()
                    .collect()
            }
        };
        if found.is_empty() { Err(format!("{self}: there is no such host")) } else { Ok(found) }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        Ok(match text {
            "leader" => Target::Leader,
            "follower" => Target::Follower,
            "one" => Target::One,
            "minority" => Target::Minority,
            "majority" => Target::Majority,
            "all" => Target::All,
            "clients" => Target::Clients,
            names => {
                let names: Vec<String> = names.split(',').map(str::to_owned).collect();
                // Names are checked when they are resolved: nodes that chaos did not start may have
                // any names.
                if names.iter().any(String::is_empty) {
                    return Err(format!("{:?} contains an empty name", names.join(",")));
                }
                Target::Named(names)
            }
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Target::Leader => "leader",
            Target::Follower => "follower",
            Target::One => "one",
            Target::Minority => "minority",
            Target::Majority => "majority",
            Target::All => "all",
            Target::Clients => "clients",
            Target::Named(names) => return f.write_str(&names.join(",")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(target: &str, leader: Option<usize>) -> Result<Vec<String>, String> {
        let nodes: Vec<String> = (1..=5).map(|number| format!("n{number}")).collect();
        let clients = ["c1".to_owned()];
        target
            .parse::<Target>()?
            .resolve(&Topology { nodes: &nodes, clients: &clients, leader }, &mut Rng::with_seed(3))
    }

    #[test]
    fn targets_such_as_leader_and_majority_resolve_to_host_names() {
        assert_eq!(resolve("leader", Some(3)).unwrap(), ["n4"]);
        for leader in 0..5 {
            assert_ne!(resolve("follower", Some(leader)).unwrap(), [format!("n{}", leader + 1)]);
        }
        assert_eq!(resolve("minority", None).unwrap().len(), 2);
        assert_eq!(resolve("majority", None).unwrap().len(), 3);
        assert_eq!(resolve("all", None).unwrap().len(), 5);
        assert_eq!(resolve("n2,c1", None).unwrap(), ["n2", "c1"]);
        assert_eq!(resolve("c1,n2,n1,n2,c1", None).unwrap(), ["n1", "n2", "c1"]);
    }

    #[test]
    fn a_target_that_does_not_exist_is_an_error() {
        assert_eq!(resolve("leader", None).unwrap_err(), "there is no leader");
        assert!(resolve("n9", None).unwrap_err().contains("unknown host n9: choose from n1, "));
        assert!(resolve("leadr", None).unwrap_err().contains(
            "unknown host leadr: choose from n1, n2, n3, n4, n5, c1; or leader, follower, "
        ));
        assert!(
            resolve("n0", None).is_err()
                && resolve("n", None).is_err()
                && resolve("n1,", None).is_err()
        );
    }
}
