//! The targets of a fault: by name, by role, by number.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use fastrand::Rng;

use super::aim::Link;

/// The nodes or client hosts at which a fault is aimed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// The leader that a majority follows.
    Leader,
    /// One voter that is not the leader.
    Follower,
    /// Any one node.
    One,
    /// As many random voters as the cluster can lose while it keeps a majority.
    Minority,
    /// Just over half of the voters, chosen at random.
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

/// The names of a cluster's hosts, and which of them are nodes and voters. Other code refers to a
/// host by its index in `names`: the voters come first, then the learners, then the client hosts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub(crate) names: Vec<String>,
    /// The number of voters and learners.
    pub(crate) nodes: usize,
    pub(crate) voters: usize,
}

impl Layout {
    /// Returns the layout of a cluster that chaos starts: the voters `n1`, `n2` and so on, and the
    /// client hosts `c1`, `c2` and so on.
    pub(crate) fn numbered(nodes: usize, clients: usize) -> Layout {
        let names = |prefix, count| (1..=count).map(move |number| format!("{prefix}{number}"));
        Layout {
            names: names("n", nodes).chain(names("c", clients)).collect(),
            nodes,
            voters: nodes,
        }
    }

    pub(crate) fn node_names(&self) -> &[String] {
        &self.names[..self.nodes]
    }

    pub(crate) fn clients(&self) -> Range<usize> {
        self.nodes..self.names.len()
    }

    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|known| known == name)
    }

    pub(crate) fn names_of(&self, hosts: &[usize]) -> Vec<String> {
        hosts.iter().map(|host| self.names[*host].clone()).collect()
    }

    /// Returns all directed links between two hosts, except those between two clients, which carry
    /// no traffic.
    pub(crate) fn links(&self) -> impl Iterator<Item = Link> {
        let count = self.names.len();
        let pairs = (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to && *from.min(to) < self.nodes)
    }
}

impl Target {
    /// Returns whether the leader must be known to resolve this target.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Target::Leader | Target::Follower)
    }

    /// Returns the hosts that this target stands for, in the cluster's order.
    ///
    /// # Errors
    ///
    /// A name is unknown, the leader is needed but unknown, or no host matches.
    pub(crate) fn resolve(
        &self,
        layout: &Layout,
        leader: Option<usize>,
        random: &mut Rng,
    ) -> Result<Vec<usize>, String> {
        let mut drawn = |count: usize, among: usize| {
            let mut hosts = Vec::from_iter(0..among);
            random.shuffle(&mut hosts);
            hosts.truncate(count);
            hosts.sort_unstable();
            hosts
        };
        let leader = leader.ok_or("there is no leader");
        let voters = layout.voters;
        let found = match self {
            Target::Leader => vec![leader?],
            Target::Follower => {
                let leader = leader?;
                let others = Vec::from_iter((0..voters).filter(|node| *node != leader));
                random.choice(others).into_iter().collect()
            }
            Target::One => drawn(1, layout.nodes),
            Target::Minority => drawn(voters.saturating_sub(1) / 2, voters),
            Target::Majority => drawn(voters / 2 + 1, voters),
            Target::All => (0..layout.nodes).collect(),
            Target::Clients => layout.clients().collect(),
            Target::Named(names) => {
                if let Some(unknown) = names.iter().find(|name| layout.find(name).is_none()) {
                    let is_name = |name: &&String| matches!(name.parse(), Ok(Target::Named(_)));
                    let known =
                        Vec::from_iter(layout.names.iter().filter(is_name).cloned()).join(", ");
                    return Err(format!("unknown host {unknown}: choose from {known}; or {WORDS}"));
                }
                // Each host only once, even if it is named twice.
                (0..layout.names.len())
                    .filter(|host| names.contains(&layout.names[*host]))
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
        let layout = Layout::numbered(5, 1);
        let hosts = target.parse::<Target>()?.resolve(&layout, leader, &mut Rng::with_seed(3))?;
        Ok(layout.names_of(&hosts))
    }

    #[test]
    fn the_fault_targets_follower_minority_and_majority_never_choose_a_learner() {
        let layout = Layout { voters: 3, ..Layout::numbered(5, 1) };
        for (target, count) in [(Target::Follower, 1), (Target::Minority, 1), (Target::Majority, 2)]
        {
            for seed in 0..20 {
                let hosts = target.resolve(&layout, Some(0), &mut Rng::with_seed(seed)).unwrap();
                assert!(hosts.len() == count && hosts.iter().all(|host| *host < 3), "{target}");
            }
        }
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
