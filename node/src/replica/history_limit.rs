//! Fits the history to the machines. All nodes must drop the same changes, so each works out how
//! much history it can afford, and tells its peers in its pongs. The leader logs the result.
//!
//! Memory and the size of a disk do not change by themselves, so the smallest member decides.
//! Free space comes and goes with other programs, and what is dropped never comes back. So it
//! counts only if a majority lacks it, because then the cluster would refuse writes.

use raft::{EntryId, NodeId};
use wire::{Command, HistoryBudget};

use super::Replica;
use crate::event::Event;
use crate::limits::{FILES_MEASURED_EVERY_US, HISTORY_BYTES_ON_FULL_DISK, history_bytes};
use crate::state::State;

/// The measurements and progress with which a node adapts the size limit of the key history to the
/// memory and disks of the members.
#[derive(Default)]
pub(crate) struct HistoryFit {
    /// The size of history that this node can afford, or `None` before its first measurement.
    pub(crate) own: Option<HistoryBudget>,
    measure_at_us: u64,
    /// Whether this node has measured how much key history it can afford since the members' limits
    /// were last compared with the limit in the log.
    is_new: bool,
    /// The last entry with which this node has trimmed the history.
    trimmed: EntryId,
    /// The limit of the history that the last event has reported.
    reported_bytes: Option<u64>,
}

impl Replica {
    /// Adapts the size limit of the key history to the members' memory and disks, and reports each
    /// new limit as an event. A leader logs an entry if the limit must change, or is exceeded.
    pub(crate) fn fit_history(&mut self, state: &State) {
        let history = &state.keyspace.history;
        if self.history.measure_at_us <= self.clock.now_us && self.stalled_us().is_none() {
            self.history.measure_at_us = self.clock.now_us + FILES_MEASURED_EVERY_US;
            self.history.own = Some(self.own_budget(state));
            self.history.is_new = true;
        }
        let (bytes, reason) = history.limit();
        let default = self.config.bounds.history_bytes_max as u64;
        if self.history.reported_bytes.replace(bytes).unwrap_or(default) != bytes {
            self.events.push(Event::HistoryLimit { bytes, reason });
        }
        if !self.has_applied_own_term(state) || self.is_pending(self.history.trimmed, state) {
            return;
        }
        let is_outdated = std::mem::take(&mut self.history.is_new) && history.is_replicated();
        let budget = if is_outdated { self.common_budget(state) } else { history.members_budget() };
        let is_due = budget != history.members_budget() || history.needs_trim(self.clock.now_ms());
        if is_due && self.has_space_for_deletes() {
            let mut payload = Vec::new();
            Command::TrimHistory { budget }.encode(&mut payload);
            self.history.trimmed = self.append(&payload).unwrap_or_default();
        }
    }

    /// Measures how much history this node's memory and disk allow.
    fn own_budget(&mut self, state: &State) -> HistoryBudget {
        let any = HistoryBudget::default();
        let before = self.history.own.unwrap_or_default();
        let mut usable = self.store.disk_free_bytes().unwrap_or(u64::MAX);
        if self.store.no_space() || self.snapshot_policy().lacks_space_for_snapshot(state) {
            usable = 0;
        } else if self.budget_on_disk(state, usable, 0) < any.free_space_bytes {
            usable += self.store.files_len();
        }
        let disk = self.config.disk_bytes.unwrap_or(u64::MAX);
        HistoryBudget {
            memory_bytes: self.own_memory_budget(),
            disk_bytes: self.budget_on_disk(state, disk, before.disk_bytes),
            free_space_bytes: self.budget_on_disk(state, usable, before.free_space_bytes),
        }
    }

    fn own_memory_budget(&self) -> u32 {
        HistoryBudget::clamp(history_bytes(self.config.memory_bytes.unwrap_or(u64::MAX)))
    }

    /// Returns the size of key history that the memory of the smallest member allows. A member that
    /// is down counts with the cluster's last logged size.
    pub(super) fn common_memory_budget(&self, state: &State) -> u32 {
        let logged = state.keyspace.history.members_budget();
        let budget_of = |id: NodeId| match id == self.id() {
            true => self.own_memory_budget(),
            false => self.timing.history_budget(id).unwrap_or(logged).memory_bytes,
        };
        let all = state.members.iter().map(|member| budget_of(member.id));
        all.min().unwrap_or(logged.memory_bytes)
    }

    /// Returns how many bytes of key history a disk with `usable` bytes allows: half of the
    /// difference between the longest snapshot that fits and the current data. So that it changes
    /// rarely, it is a power of two, and rises above `before` only with a margin.
    fn budget_on_disk(&self, state: &State, usable: u64, before: u32) -> u32 {
        let data = state.snapshot_len_max() - state.history_bytes();
        let available = self.snapshot_len_max(usable).saturating_sub(data) / 2;
        let least = HISTORY_BYTES_ON_FULL_DISK.min(self.config.bounds.old_history_bytes / 2).max(1);
        let rounded = |bytes: u64| HistoryBudget::clamp(1 << bytes.max(least).ilog2());
        before.clamp(rounded(available - available / 4), rounded(available))
    }

    /// Returns the size of key history that the cluster can afford, from the sizes that its members
    /// report. A member that is down counts with the cluster's last logged size, which took its
    /// report into account.
    fn common_budget(&self, state: &State) -> HistoryBudget {
        let logged = state.keyspace.history.members_budget();
        let budget_of = |id: NodeId| {
            let told =
                if id == self.id() { self.history.own } else { self.timing.history_budget(id) };
            told.unwrap_or(logged)
        };
        let all = || state.members.iter().map(|member| budget_of(member.id));
        let of_majority = all().map(|budget| budget.free_space_bytes).filter(|bytes| {
            self.raft.membership().is_quorum(|id| *bytes <= budget_of(id).free_space_bytes)
        });
        HistoryBudget {
            memory_bytes: self.common_memory_budget(state),
            disk_bytes: all().map(|budget| budget.disk_bytes).min().unwrap_or(logged.disk_bytes),
            free_space_bytes: of_majority.max().unwrap_or(logged.free_space_bytes),
        }
    }
}
