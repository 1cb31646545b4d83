//! Simulated versions of the server. They differ only in the highest level that they support. An
//! operator installs newer and older ones, node by node.

use node::TooOld;

use crate::faults::effects::Effect;
use crate::faults::lost_majority::ledger_of;
use crate::machine::process;
use crate::report::failure::must;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The downtime for the installation of a version that the cluster needs.
const INSTALL_US: u64 = 50_000;

/// Stops a node, and starts it with a program that supports this feature level.
pub(crate) fn install(world: &mut World, node: usize, level: u16, down_us: u64) {
    let host = &world.hosts[node];
    let is_needed = host.program < ledger_of(world, node).levels.level;
    if host.program == level || world.calm && !is_needed {
        return;
    }
    record!(world, "n{} gets a version for level {level}", node + 1);
    world.hosts[node].program = level;
    world.report.effects[Effect::ProgramChanged] += 1;
    process::kill(world, node, Death::Process, Some(down_us));
}

/// Checks that a node was right to stop because its version is too old, and installs the version
/// that the error names.
pub(crate) fn is_too_old(world: &mut World, node: usize, error: &TooOld) {
    let program = world.hosts[node].program;
    let pinned = ledger_of(world, node).levels.pinned;
    let may_be = pinned.is_none_or(|pinned| program < pinned);
    must!(
        may_be,
        "a version that supports the pinned level must start",
        "n{}, pinned at {pinned:?}: {error}",
        node + 1
    );
    world.report.effects[Effect::ProgramTooOld] += 1;
    world.hosts[node].program = error.level.level;
}

/// Checks that a node was rightly refused because its version is too old, and schedules its
/// upgrade.
pub(crate) fn refused_as_too_old(world: &mut World, node: usize, message: &str) {
    let program = world.hosts[node].program;
    let level = ledger_of(world, node).levels.level;
    must!(
        program < level,
        "a version that supports the cluster's level must be accepted",
        "n{}, the cluster is at level {level}: {message}",
        node + 1
    );
    world.report.effects[Effect::ProgramTooOld] += 1;
    world.after(0, Event::Install { node, level, down_us: INSTALL_US });
}
