//! Versions of the program. They differ only in the highest level that they support. An operator installs newer and older ones, node by node.

use node::TooOld;

use crate::faults::effects::Effect;
use crate::report::failure::must;
use crate::report::trace::tell;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The downtime for the installation of a version that the cluster needs.
const INSTALL_US: u64 = 50_000;

impl World {
    /// Stops a node, and starts it with a program that supports this level.
    pub(crate) fn install(&mut self, node: usize, level: u16, down_us: u64) {
        let host = &self.hosts[node];
        let is_needed = host.program < self.clerks.ledger.levels.level;
        if host.program == level || self.calm && !is_needed {
            return;
        }
        tell!(self, "n{} gets a program for level {level}", node + 1);
        self.hosts[node].program = level;
        self.report.effects[Effect::ProgramChanged] += 1;
        self.kill(node, Death::Process, Some(down_us));
    }

    /// A node has stopped because of its program. The operator installs the version that the message names.
    pub(crate) fn is_too_old(&mut self, node: usize, error: &TooOld) {
        let (program, pinned) = (self.hosts[node].program, self.clerks.ledger.levels.pinned);
        let may_be = pinned.is_none_or(|pinned| program < pinned);
        must!(may_be, "a program that supports the pinned level runs", "n{}, pinned at {pinned:?}: {error}", node + 1);
        self.report.effects[Effect::ProgramTooOld] += 1;
        self.hosts[node].program = error.level.level;
    }

    /// A node was refused because of its program.
    pub(crate) fn refused_as_too_old(&mut self, node: usize, message: &str) {
        let (program, level) = (self.hosts[node].program, self.clerks.ledger.levels.level);
        must!(
            program < level,
            "a program that supports the level is accepted",
            "n{}, the cluster is at level {level}: {message}",
            node + 1
        );
        self.report.effects[Effect::ProgramTooOld] += 1;
        self.after(0, Event::Install { node, level, down_us: INSTALL_US });
    }
}
