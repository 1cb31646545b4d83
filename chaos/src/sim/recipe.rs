//! The options that determine a run together with its seed.

use std::fmt;

use sim::{Omissions, Plan, Profile};

#[derive(Clone)]
pub(crate) struct Recipe {
    pub(crate) node_count: usize,
    pub(crate) profile: Profile,
    /// The faults and clients that options such as `--without` remove from each simulated run.
    pub(crate) omissions: Omissions,
    pub(crate) sabotage: bool,
}

impl Recipe {
    /// Returns the settings and the fault schedule that `seed` generates, before options such as
    /// `--without` remove any of it.
    pub(crate) fn drawn(&self, seed: u64) -> Plan {
        Plan { sabotage: self.sabotage, ..Plan::draw(seed, self.node_count, self.profile) }
    }

    pub(crate) fn plan(&self, seed: u64) -> Plan {
        self.omissions.of(&self.drawn(seed))
    }

    /// Returns the command that repeats a run.
    pub(crate) fn command(&self, seed: u64) -> String {
        format!("chaos sim --seed {seed} {self}{}", self.omissions)
    }
}

/// Formats the recipe as command-line options, such as `--nodes 5 --profile storm`.
impl fmt::Display for Recipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--nodes {}", self.node_count)?;
        if self.profile != Profile::default() {
            write!(f, " --profile {}", self.profile)?;
        }
        f.write_str(if self.sabotage { " --sabotage" } else { "" })
    }
}
