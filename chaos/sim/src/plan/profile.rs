//! Profiles: named kinds of runs, which determine the faults that a seed may draw.

use std::fmt;
use std::str::FromStr;

use strum::{EnumIter, IntoEnumIterator, IntoStaticStr};

use crate::faults::kind::FaultKind;

/// A named family of simulation runs, which stresses certain faults and workloads. Each seed still
/// draws its own mix within the family.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Profile {
    /// Each seed draws a mix from all kinds of faults.
    #[default]
    Default,
    /// No faults are injected.
    Calm,
    /// Mostly network faults, and no disk faults or crashes.
    Network,
    /// Mostly disk faults, and no network faults.
    Disk,
    /// Frequent kills and power cuts.
    Crash,
    /// Logs are so short, and nodes down for so long, that they need snapshots to catch up.
    Snapshots,
    /// Many clients, which crash and resume their writes, with few other faults.
    Clients,
    /// Keys and values of every length up to the limits; few other faults.
    Sizes,
    /// Mostly transfers between accounts, and reads of all accounts, with faults of all kinds.
    Bank,
    /// A service registry: mostly keys whose leases are renewed or expire, and clients that watch
    /// them, with faults of all kinds. In half of the runs, the lock is a semaphore.
    Registry,
    /// Clients that cache the same few keys while others write them, with faults of all kinds.
    Caches,
    /// All kinds of faults, at a high rate.
    Storm,
    /// Damaged files and power cuts, with faults of all kinds.
    Damage,
    /// Steady overwrites of a large state. At most one node lacks space or is stopped, and every
    /// write must be done in time.
    Large,
    /// A user with access to one prefix attacks the other users, before and after its removal.
    /// Without other faults, no request of the others may be refused.
    Hostile,
    /// Syncs take up to a second on all nodes. Writes must go on.
    SlowDisks,
    /// Round trips between all nodes take up to a second. Writes must go on.
    FarNodes,
    /// Bursts of large writes arrive at followers, and nodes stall for moments. Writes must go on.
    Bursts,
    /// All disks are cloud volumes. One member has a slow disk or a thin link, and then the leader
    /// may be lost. Writes must go on.
    Cloud,
    /// All disks are cloud volumes. One member is away for hundreds or tens of thousands of writes,
    /// and then catches up. No client may notice.
    Outages,
}

impl Profile {
    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns whether any seed may have faults of this kind.
    pub fn has(self, kind: FaultKind) -> bool {
        self.chance(kind) > 0
    }

    /// Returns the percentage of seeds that have faults of this kind.
    pub(crate) fn chance(self, kind: FaultKind) -> u32 {
        use FaultKind::*;
        let usual = match kind {
            Kills | Cuts | Delays | Clocks => 75,
            Pauses | Loss | SlowSyncs | PowerCuts | FullDisks | Resets | Damage => 50,
            Reordering | DegradedLinks | Replays | SyncErrors | CrashLoops | LateTicks
            | RefusedDials | LateStarts | Transfers => 35,
            WriteErrors | Queues | Replacements | Removals | Moves | Upgrades => 25,
            Wipes | Recoveries => 20,
        };
        let is_networks = matches!(
            kind,
            Cuts | Resets
                | RefusedDials
                | DegradedLinks
                | Replays
                | Loss
                | Reordering
                | Delays
                | Queues
        );
        let is_disks = matches!(
            kind,
            PowerCuts
                | CrashLoops
                | SlowSyncs
                | SyncErrors
                | WriteErrors
                | FullDisks
                | Damage
                | Wipes
                | Replacements
                | Recoveries
        );
        let rarely = usual / 4;
        match self {
            Profile::Default | Profile::Bank | Profile::Registry | Profile::Caches => usual,
            Profile::Calm
            | Profile::Large
            | Profile::SlowDisks
            | Profile::FarNodes
            | Profile::Bursts
            | Profile::Cloud
            | Profile::Outages => 0,
            Profile::Damage => match kind {
                Damage | PowerCuts => 100,
                Wipes | Replacements | Removals | Recoveries => rarely,
                _ => usual,
            },
            Profile::Hostile if matches!(kind, Kills | Cuts | Pauses) => rarely,
            Profile::Hostile => 0,
            Profile::Storm => 100,
            Profile::Network if is_networks => 80,
            Profile::Network => {
                if matches!(
                    kind,
                    Clocks
                        | Pauses
                        | LateTicks
                        | LateStarts
                        | Transfers
                        | Removals
                        | Moves
                        | Upgrades
                ) {
                    usual
                } else {
                    0
                }
            }
            Profile::Disk if is_disks => 80,
            Profile::Disk => {
                if matches!(kind, Kills | Clocks | LateStarts | Transfers) {
                    usual
                } else {
                    0
                }
            }
            Profile::Crash => match kind {
                Kills | PowerCuts | CrashLoops => 100,
                SyncErrors | WriteErrors | LateStarts | Cuts | Wipes | Transfers | Replacements
                | Removals | Moves | Upgrades | Recoveries => usual,
                _ => rarely,
            },
            Profile::Snapshots => match kind {
                Cuts | Kills => 100,
                PowerCuts | CrashLoops | FullDisks | Resets | SyncErrors => 60,
                Queues | Loss | Delays | Transfers | Replacements | Removals => usual,
                _ => rarely,
            },
            Profile::Clients | Profile::Sizes => match kind {
                Kills | Pauses | Delays | Transfers => usual,
                Replacements | Removals | Recoveries => 0,
                _ => rarely,
            },
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for a name that no profile has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnknownProfile(pub String);

impl fmt::Display for UnknownProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = Profile::iter().map(Profile::name).collect();
        write!(f, "unknown profile {}: choose from {}", self.0, names.join(", "))
    }
}

impl std::error::Error for UnknownProfile {}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(text: &str) -> Result<Profile, UnknownProfile> {
        Profile::iter()
            .find(|profile| profile.name() == text)
            .ok_or_else(|| UnknownProfile(text.to_owned()))
    }
}
