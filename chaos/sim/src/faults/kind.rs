//! The kinds of faults.

use std::fmt;

use strum::EnumIter;

use super::names;

/// A kind of fault that the simulator can inject. Each run draws a random subset of the kinds, and
/// shrinking a failed run leaves some of them out.
///
/// Seeds draw the kinds in the order of the variants, so a new kind goes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, EnumIter)]
pub enum FaultKind {
    /// Processes are killed.
    Kills,
    /// Machines lose power, one or all.
    PowerCuts,
    /// Recovery is interrupted by power cuts.
    CrashLoops,
    /// Processes are paused.
    Pauses,
    /// Event loops wake up late.
    LateTicks,
    /// Links are cut.
    Cuts,
    /// Connections are reset.
    Resets,
    /// Nodes refuse new connections.
    RefusedDials,
    /// Links have other delays, losses and bandwidth for a while.
    DegradedLinks,
    /// Old messages are delivered again.
    Replays,
    SlowSyncs,
    /// Syncs fail.
    SyncErrors,
    /// Disk writes fail.
    WriteErrors,
    /// Disks are full for a while.
    FullDisks,
    /// Data directories of a minority are deleted.
    Wipes,
    /// Throughout the run, messages are lost, or delayed where connections retransmit them.
    Loss,
    /// Throughout the run, messages are duplicated and reordered.
    Reordering,
    /// Throughout the run, links have long delays.
    Delays,
    /// Throughout the run, clocks run at different rates.
    Clocks,
    /// Throughout the run, output queues are short, and links have little bandwidth.
    Queues,
    /// Nodes start for the first time at different moments.
    LateStarts,
    /// An operator transfers leadership.
    Transfers,
    /// Machines are lost with their disks, and replaced.
    Replacements,
    /// Members are removed, and added again.
    Removals,
    /// Machines come back on other addresses.
    Moves,
    /// Nodes are upgraded and downgraded, one by one.
    Upgrades,
    /// A majority is lost for good, and a new cluster is made of the best disk that is left.
    Recoveries,
    /// Disks of a minority damage synced data, and power cuts garble the sector that is being
    /// written.
    Damage,
}

impl FaultKind {
    /// Returns the kind's name in reports and options, such as `kill` or `power-cut`.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kills => names::KILL,
            FaultKind::PowerCuts => names::POWER_CUT,
            FaultKind::CrashLoops => names::CRASH_LOOP,
            FaultKind::Pauses => names::PAUSE,
            FaultKind::LateTicks => names::LATE_TICK,
            FaultKind::Cuts => names::PARTITION,
            FaultKind::Resets => names::RESET,
            FaultKind::RefusedDials => names::REFUSE,
            FaultKind::DegradedLinks => names::DEGRADED_LINK,
            FaultKind::Replays => names::REPLAY,
            FaultKind::SlowSyncs => names::SLOW_DISK,
            FaultKind::SyncErrors => names::SYNC_ERROR,
            FaultKind::WriteErrors => names::WRITE_ERROR,
            FaultKind::FullDisks => names::DISK_FULL,
            FaultKind::Wipes => names::WIPE,
            FaultKind::Loss => names::LOSS,
            FaultKind::Reordering => names::REORDER,
            FaultKind::Delays => names::DELAY,
            FaultKind::Clocks => names::CLOCK_SKEW,
            FaultKind::Queues => names::RATE,
            FaultKind::LateStarts => names::LATE_START,
            FaultKind::Transfers => names::TRANSFER,
            FaultKind::Replacements => names::REPLACE,
            FaultKind::Removals => names::REMOVE,
            FaultKind::Moves => names::MOVE,
            FaultKind::Upgrades => names::UPGRADE,
            FaultKind::Recoveries => names::RECOVER,
            FaultKind::Damage => names::DAMAGE,
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
