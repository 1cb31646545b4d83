//! Counts the effects of faults. A planned fault without an effect has tested nothing, so effects
//! are counted, not faults.

use std::fmt;
use std::ops::{AddAssign, Index, IndexMut};

macro_rules! effects {
    ($($(#[$doc:meta])* $effect:ident = $name:literal,)*) => {
        /// An effect of a fault.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Effect {
            $($(#[$doc])* $effect,)*
        }

        impl Effect {
            pub const ALL: [Effect; [$($name),*].len()] = [$(Effect::$effect),*];

            /// Returns the effect's name in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Effect::$effect => $name,)*
                }
            }
        }
    };
}

effects! {
    /// A process was killed; its operating system ran on.
    Killed = "killed",
    /// A process has ended after SIGTERM.
    Stopped = "stopped",
    /// A machine lost power.
    PowerLost = "power-lost",
    /// All machines lost power at once.
    AllPowerLost = "all-power-lost",
    /// A power cut lost a sector that was written but not synced.
    LostSector = "lost-sector",
    RecoveryInterrupted = "recovery-interrupted",
    /// Recovery failed because the disk was full, and was repeated.
    RecoveryDiskFull = "recovery-disk-full",
    /// A process was paused.
    Paused = "paused",
    /// The time between two turns was longer than a heartbeat interval.
    LongGap = "long-gap",
    /// A turn ended in the middle of a deletion of many keys.
    HalfApplied = "half-applied",
    /// A leader has waited for more writes before a save.
    Gathered = "gathered",
    /// A tick was handled late.
    LateTick = "late-tick",
    /// Links were cut.
    LinkCut = "link-cut",
    /// A message reached a cut link.
    BlockedMessage = "blocked-message",
    /// A message was lost, or had to be retransmitted.
    LostMessage = "lost-message",
    DuplicatedMessage = "duplicated-message",
    /// A message was dropped because the queue was full.
    QueueFull = "queue-full",
    /// A message arrived after its connection had been closed.
    LateMessage = "late-message",
    /// An old message was delivered again.
    ReplayedMessage = "replayed-message",
    ConnectionReset = "connection-reset",
    /// A connection was closed because the peer was silent.
    SilentPeer = "silent-peer",
    /// A connection attempt failed: no process was listening.
    NotListening = "not-listening",
    /// A node refused a new connection.
    RefusedConnection = "refused-connection",
    /// A link had different delays, losses and bandwidth for a while.
    DegradedLink = "degraded-link",
    /// A sync took longer than an election timeout.
    SlowSync = "slow-sync",
    /// A sync failed, and the node stopped.
    SyncError = "sync-error",
    /// A write failed, and the node stopped.
    WriteError = "write-error",
    /// A disk was full while its node ran.
    FullDisk = "full-disk",
    /// Synced data was damaged.
    Damaged = "damaged",
    /// A power cut has garbled the sector that was being written.
    GarbledSector = "garbled-sector",
    /// A node has repaired its files.
    Repaired = "repaired",
    /// A data directory was deleted.
    Wiped = "wiped",
    /// An operator's transfer of leadership succeeded.
    LeaderTransferred = "leader-transferred",
    /// A new machine has taken the place of a lost one, and votes.
    MemberReplaced = "member-replaced",
    MemberRemoved = "member-removed",
    /// A new member has taken the place of a removed one, and votes.
    MemberAdded = "member-added",
    /// An impossible change of the members was refused.
    ChangeRefused = "change-refused",
    /// A surviving disk became the first member of a new cluster.
    ClusterRecovered = "cluster-recovered",
    /// A new machine has joined a recovered cluster, and votes.
    JoinedNewCluster = "joined-new-cluster",
    /// An acknowledged write was lost, because only lost machines had it.
    WriteLost = "write-lost",
    /// A node of the old cluster was refused by one of the new cluster, or the other way round.
    OldMemberRefused = "old-member-refused",
    /// Another version of the server was installed on a node.
    ProgramChanged = "program-changed",
    /// A server version was too old for the level of the cluster, and did not run.
    ProgramTooOld = "program-too-old",
    /// The level of the cluster has risen.
    LevelRaised = "level-raised",
    /// An operator has pinned the level of the cluster, or released it.
    LevelPinned = "level-pinned",
    /// A machine came back on another address.
    AddressChanged = "address-changed",
    /// A node has reached another machine than it expected at an address.
    WrongMachine = "wrong-machine",
    /// A node has found a peer at its bootstrap address (`--peer`).
    SeedAnswered = "seed-answered",
}

/// The number of times that each effect has happened.
#[derive(Clone, PartialEq, Eq)]
pub struct Effects([u64; Effect::ALL.len()]);

impl Default for Effects {
    fn default() -> Effects {
        Effects([0; Effect::ALL.len()])
    }
}

impl Effects {
    /// Returns the effects that have happened, each with its count.
    pub fn iter(&self) -> impl Iterator<Item = (Effect, u64)> {
        Effect::ALL.into_iter().map(|effect| (effect, self[effect])).filter(|(_, count)| *count > 0)
    }
}

impl Index<Effect> for Effects {
    type Output = u64;

    fn index(&self, effect: Effect) -> &u64 {
        &self.0[effect as usize]
    }
}

impl IndexMut<Effect> for Effects {
    fn index_mut(&mut self, effect: Effect) -> &mut u64 {
        &mut self.0[effect as usize]
    }
}

impl AddAssign<&Effects> for Effects {
    fn add_assign(&mut self, other: &Effects) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum += more;
        }
    }
}

impl fmt::Debug for Effects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(effect, count)| (effect.name(), count))).finish()
    }
}
