//! The level of the cluster: what all members may use. The leader raises it when every member
//! supports the next one, unless an operator has pinned it to keep the way back open. See
//! `wire::LEVEL_MAX`.

use raft::{EntryId, ProposeError};
use wire::command::{ClusterLevel, Command};

use crate::replica::Replica;
use crate::state::State;

impl Replica {
    /// Returns whether the cluster level (the version of operations and formats) can rise by one:
    /// all members support the next level, and no admin has pinned a lower one.
    pub(crate) fn may_raise_level(&self, state: &State) -> bool {
        let next = state.level.level + 1;
        let is_allowed =
            next <= self.config.level_max && state.level.pinned.is_none_or(|pinned| next <= pinned);
        is_allowed && state.members.support(next)
    }

    /// Returns whether this leader has proposed the next level, or is about to.
    pub(crate) fn is_raising_level(&self, state: &State) -> bool {
        self.is_pending(self.level_raised, state) || self.may_raise_level(state)
    }

    /// As leader, appends an entry that raises the cluster level (the version of operations and
    /// formats) by one, if that is allowed and no such entry is pending.
    pub(crate) fn raise_level(&mut self, state: &State) {
        if self.is_pending(self.level_raised, state)
            || !self.has_applied_own_term(state)
            || !self.may_raise_level(state)
        {
            return;
        }
        let next = state.level.level + 1;
        let raised = ClusterLevel {
            level: next,
            version: self.config.version.clone(),
            pinned: state.level.pinned,
        };
        if let Ok(entry) = self.append_level(&raised) {
            self.level_raised = entry;
        }
    }

    pub(crate) fn append_level(&mut self, level: &ClusterLevel) -> Result<EntryId, ProposeError> {
        let mut payload = Vec::new();
        Command::SetLevel(level.clone()).encode(&mut payload);
        self.append(&payload)
    }
}
