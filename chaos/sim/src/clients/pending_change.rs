//! How far an operator has come with a change of the members.

use crate::faults::effects::Effect;

/// A change of the members that is under way.
#[derive(Clone, Copy)]
pub(crate) struct PendingChange {
    pub(crate) node: usize,
    /// What is counted when it is done.
    pub(crate) effect: Effect,
    pub(crate) step: Step,
}

/// What the operator does next.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// The removal of the member is requested; `None`: the request is due. Its node runs on for `away_us`.
    Remove { call: Option<usize>, away_us: u64 },
    /// The removed node still runs.
    Away,
    /// A majority of the machines is lost. `come_back`: they were only believed to be lost.
    Recover { come_back: bool },
    /// A place for a new machine is requested; `None`: the request is due.
    Request(Option<usize>),
    /// The cluster expects a new member, whose machine has an empty disk.
    Join,
    /// The new member runs, and does not vote yet.
    CatchUp,
}
