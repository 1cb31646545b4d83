//! The kinds of faults.

use std::fmt;

/// A seed draws which kinds it has; a reduced plan leaves some out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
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
    /// Writes fail.
    WriteErrors,
    /// Disks are full for a while.
    FullDisks,
    /// Data directories of a minority are deleted.
    Wipes,
    /// The whole run: messages are lost, or arrive late where connections retransmit them.
    Loss,
    /// The whole run: messages are duplicated and reordered.
    Reordering,
    /// The whole run: links have long delays.
    Delays,
    /// The whole run: clocks run at different rates.
    Clocks,
    /// The whole run: output queues are short, and links have little bandwidth.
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
    /// Nodes get newer and older programs, one by one.
    Upgrades,
    /// A majority is lost for good, and a new cluster is made of the best disk that is left.
    Recoveries,
    /// Disks of a minority damage synced data, and power cuts garble the sector that is being
    /// written.
    Damage,
}

impl FaultKind {
    pub const ALL: [FaultKind; 28] = [
        FaultKind::Kills,
        FaultKind::PowerCuts,
        FaultKind::CrashLoops,
        FaultKind::Pauses,
        FaultKind::LateTicks,
        FaultKind::Cuts,
        FaultKind::Resets,
        FaultKind::RefusedDials,
        FaultKind::DegradedLinks,
        FaultKind::Replays,
        FaultKind::SlowSyncs,
        FaultKind::SyncErrors,
        FaultKind::WriteErrors,
        FaultKind::FullDisks,
        FaultKind::Wipes,
        FaultKind::Loss,
        FaultKind::Reordering,
        FaultKind::Delays,
        FaultKind::Clocks,
        FaultKind::Queues,
        FaultKind::LateStarts,
        FaultKind::Transfers,
        FaultKind::Replacements,
        FaultKind::Removals,
        FaultKind::Moves,
        FaultKind::Upgrades,
        FaultKind::Recoveries,
        FaultKind::Damage,
    ];

    /// The name in reports and options: `kills`, `power-cuts`.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kills => "kills",
            FaultKind::PowerCuts => "power-cuts",
            FaultKind::CrashLoops => "crash-loops",
            FaultKind::Pauses => "pauses",
            FaultKind::LateTicks => "late-ticks",
            FaultKind::Cuts => "cuts",
            FaultKind::Resets => "resets",
            FaultKind::RefusedDials => "refused-dials",
            FaultKind::DegradedLinks => "degraded-links",
            FaultKind::Replays => "replays",
            FaultKind::SlowSyncs => "slow-syncs",
            FaultKind::SyncErrors => "sync-errors",
            FaultKind::WriteErrors => "write-errors",
            FaultKind::FullDisks => "full-disks",
            FaultKind::Wipes => "wipes",
            FaultKind::Loss => "loss",
            FaultKind::Reordering => "reordering",
            FaultKind::Delays => "delays",
            FaultKind::Clocks => "clocks",
            FaultKind::Queues => "queues",
            FaultKind::LateStarts => "late-starts",
            FaultKind::Transfers => "transfers",
            FaultKind::Replacements => "replacements",
            FaultKind::Removals => "removals",
            FaultKind::Moves => "moves",
            FaultKind::Upgrades => "upgrades",
            FaultKind::Recoveries => "recoveries",
            FaultKind::Damage => "damage",
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
