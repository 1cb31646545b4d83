//! Counts the effects of faults. A planned fault without an effect has tested nothing, so effects
//! are counted, not faults.

use std::fmt;
use std::ops::{AddAssign, Index, IndexMut};

use strum::{EnumCount, EnumIter, IntoEnumIterator, IntoStaticStr};

/// An observed effect of a fault.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, EnumCount, EnumIter, IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Effect {
    /// A process was killed; its operating system ran on.
    Killed,
    /// A process has ended after SIGTERM.
    Stopped,
    /// A machine lost power.
    PowerLost,
    /// All machines lost power at once.
    AllPowerLost,
    /// A power cut lost a sector that was written but not synced.
    LostSector,
    RecoveryInterrupted,
    /// Recovery failed because the disk was full, and was repeated.
    RecoveryDiskFull,
    /// A process was paused.
    Paused,
    /// The time between two iterations of a node's event loop was longer than a heartbeat interval.
    LongGap,
    /// An iteration of a node's event loop ended while an entry that deletes many keys was only
    /// partly applied.
    HalfApplied,
    /// A leader delayed writing its log, in order to batch more client writes into one sync.
    Gathered,
    /// A tick was handled late.
    LateTick,
    /// Links were cut.
    LinkCut,
    /// A message reached a cut link.
    BlockedMessage,
    /// A message was lost, or had to be retransmitted.
    LostMessage,
    DuplicatedMessage,
    /// A message was dropped because its connection's send queue was full.
    QueueFull,
    /// A message arrived after its connection had been closed.
    LateMessage,
    /// An old message was delivered again.
    ReplayedMessage,
    ConnectionReset,
    /// A connection was closed because the peer was silent.
    SilentPeer,
    /// A connection attempt failed: no process was listening.
    NotListening,
    /// A node refused a new connection.
    RefusedConnection,
    /// A link had different delays, losses and bandwidth for a while.
    DegradedLink,
    /// A sync took longer than an election timeout.
    SlowSync,
    /// A sync failed, and the node stopped.
    SyncError,
    /// A write failed, and the node stopped.
    WriteError,
    /// A disk was full while its node ran.
    FullDisk,
    /// Synced data was damaged.
    Damaged,
    /// One of the last batches of a log was damaged after a power cut.
    DamagedTail,
    /// A power cut has garbled the sector that was being written.
    GarbledSector,
    /// A node has repaired its files.
    Repaired,
    /// A data directory was deleted.
    Wiped,
    /// An operator's transfer of leadership succeeded.
    LeaderTransferred,
    /// A new machine has taken the place of a lost one, and votes.
    MemberReplaced,
    MemberRemoved,
    /// A new member has taken the place of a removed one, and votes.
    MemberAdded,
    /// An impossible change of the members was refused.
    ChangeRefused,
    /// A surviving disk became the first member of a new cluster.
    ClusterRecovered,
    /// A new machine has joined a recovered cluster, and votes.
    JoinedNewCluster,
    /// An acknowledged write was lost, because only lost machines had it.
    WriteLost,
    /// A node of the old cluster was refused by one of the new cluster, or the other way round.
    OldMemberRefused,
    /// Another version of the server was installed on a node.
    ProgramChanged,
    /// A server version was too old for the feature level of the cluster, and did not run.
    ProgramTooOld,
    /// The feature level of the cluster has risen.
    LevelRaised,
    /// An operator has pinned the feature level of the cluster, or released it.
    LevelPinned,
    /// A machine came back on another address.
    AddressChanged,
    /// A node has reached another machine than it expected at an address.
    WrongMachine,
    /// A node has found a peer at its bootstrap address (`--peer`).
    SeedAnswered,
}

impl Effect {
    /// Returns the effect's name in reports, such as `power-lost`.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The number of times that each effect has happened.
#[derive(Clone, PartialEq, Eq)]
pub struct Effects([u64; Effect::COUNT]);

impl Default for Effects {
    fn default() -> Effects {
        Effects([0; Effect::COUNT])
    }
}

impl Effects {
    /// Returns the effects that have happened, each with its count.
    pub fn iter(&self) -> impl Iterator<Item = (Effect, u64)> {
        Effect::iter().map(|effect| (effect, self[effect])).filter(|(_, count)| *count > 0)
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
