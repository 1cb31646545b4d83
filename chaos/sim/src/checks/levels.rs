//! Checks the level of the cluster along the log: it never falls, and never exceeds the pinned
//! level or the level that a member has announced.

use std::collections::BTreeMap;

use data::Identity;
use raft::{DiskId, Index, NodeId};
use wire::command::{Announce, ClusterLevel, Member};

use crate::report::failure::must;

/// The expected feature level of the cluster after the last applied entry. The level says which
/// operations and formats the cluster may use.
#[derive(Clone)]
pub(crate) struct Levels {
    pub(crate) level: u16,
    pub(crate) pinned: Option<u16>,
    /// How often the feature level has risen above `wire::LEVEL_MAX`, which every new cluster gets
    /// at once.
    pub(crate) raised_count: u64,
    /// For each member, its disk id and the highest feature level that it supports, or `None` if it
    /// has not announced them yet.
    announced: BTreeMap<NodeId, Option<(DiskId, u16)>>,
}

impl Default for Levels {
    fn default() -> Levels {
        Levels { level: wire::LEVEL_MIN, pinned: None, raised_count: 0, announced: BTreeMap::new() }
    }
}

impl Levels {
    /// Returns the model for a recovered cluster, which keeps the feature level of the lost one.
    /// `new` names the only member.
    pub(crate) fn of_new_cluster(
        new: &Identity,
        level: &ClusterLevel,
        program: u16,
        raised_count: u64,
    ) -> Levels {
        let announced = [(new.node, Some((new.disk_id, program)))].into();
        Levels { level: level.level, pinned: level.pinned, raised_count, announced }
    }

    pub(crate) fn members(&mut self, members: &[Member]) {
        let announced = std::mem::take(&mut self.announced);
        self.announced = members
            .iter()
            .map(|member| (member.id, announced.get(&member.id).copied().flatten()))
            .collect();
    }

    pub(crate) fn announce(&mut self, announce: &Announce) {
        let Some(known) = self.announced.get_mut(&announce.node) else { return };
        if known.is_none_or(|(disk_id, _)| disk_id == announce.disk_id) {
            *known = Some((announce.disk_id, announce.level));
        }
    }

    /// Checks and records the feature level that a node has after the entry at `index`.
    pub(crate) fn is_now(&mut self, index: Index, now: &ClusterLevel) {
        let level = self.level;
        let raised = now.level;
        must!(level <= raised, "the level must not fall", "from {level} to {raised} at {index}");
        if level < raised {
            self.raised_count += u64::from(raised > wire::LEVEL_MAX);
            let pinned = self.pinned;
            must!(
                pinned.is_none_or(|pinned| raised <= pinned),
                "a pinned level must not rise",
                "it rose to {raised} at {index}, although it is pinned at {pinned:?}"
            );
            let is_supported = self.is_supported(raised);
            let announced = &self.announced;
            must!(
                is_supported,
                "the level must not rise until all members support it",
                "it rose to {raised} at {index}, but the members announced {announced:?}"
            );
        }
        self.level = raised;
        self.pinned = now.pinned;
    }

    fn is_supported(&self, level: u16) -> bool {
        self.announced
            .values()
            .all(|announced| announced.is_some_and(|(_, supported)| level <= supported))
    }

    /// Returns whether the leader must raise the cluster's feature level, because all members
    /// support the next one and no operator's pin forbids it.
    pub(crate) fn is_too_low(&self) -> bool {
        let next = self.level + 1;
        self.pinned.is_none_or(|pinned| next <= pinned) && self.is_supported(next)
    }
}
