//! Damage to a node's files, and how to undo it.

use std::path::PathBuf;

use crate::journal::Undo;

#[derive(Debug)]
pub(super) struct Damage {
    pub(super) node: usize,
    pub(crate) how: DamageKind,
}

#[derive(Debug)]
pub(crate) enum DamageKind {
    /// Damage to files that the `Undo` action reverts. The number is that action's id in the undo
    /// journal.
    Journalled(u64, Undo),
    /// The node's data was moved to this path, and a small disk may be mounted in its place. The
    /// node has not been started since.
    Aside(PathBuf),
    /// The node was removed, or its peers have found that it lacks acknowledged entries. Only a new
    /// member can take its place.
    Excluded,
    /// The node runs on a small disk in memory; its former data is at this path.
    SmallDisk(PathBuf),
}
