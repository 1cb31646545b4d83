//! The names of faults, for `chaos sim`, `chaos run` and `chaos inject` alike.

macro_rules! names {
    ($($constant:ident = $name:literal $(or $alias:literal)?,)*) => {
        $(pub const $constant: &str = $name;)*

        /// The name for which `word` is an alias; any other word is returned as it is.
        pub fn canonical(word: &str) -> &str {
            match word {
                $($($alias => $name,)?)*
                _ => word,
            }
        }

        /// The alias of a name, or the name if it has none. Seeds depend on this spelling.
        pub(crate) fn alias(name: &str) -> &str {
            match name {
                $($($name => $alias,)?)*
                _ => name,
            }
        }
    };
}

names! {
    // For real and for simulated nodes.
    KILL = "kill" or "kills",
    CRASH_LOOP = "crash-loop" or "crash-loops",
    PAUSE = "pause" or "pauses",
    PARTITION = "partition" or "cuts",
    LOSS = "loss",
    RESET = "reset" or "resets",
    DELAY = "delay" or "delays",
    REORDER = "reorder" or "reordering",
    RATE = "rate" or "queues",
    DISK_FULL = "disk-full" or "full-disks",
    WIPE = "wipe" or "wipes",
    MOVE = "move" or "moves",
    REPLACE = "replace" or "replacements",
    REMOVE = "remove" or "removals",
    RECOVER = "recover" or "recoveries",
    TRANSFER = "transfer" or "transfers",
    SLOW_DISK = "slow-disk" or "slow-syncs",
    CLOCK_SKEW = "clock-skew" or "clocks",
    // Kinds of their own only for real nodes.
    RESTART = "restart",
    ONE_WAY = "one-way",
    JITTER = "jitter",
    DUPLICATE = "duplicate",
    TRUNCATE = "truncate",
    FLIP = "flip",
    // Only for simulated nodes.
    POWER_CUT = "power-cut" or "power-cuts",
    LATE_TICK = "late-tick" or "late-ticks",
    REFUSE = "refuse" or "refused-dials",
    DEGRADED_LINK = "degraded-link" or "degraded-links",
    REPLAY = "replay" or "replays",
    SYNC_ERROR = "sync-error" or "sync-errors",
    WRITE_ERROR = "write-error" or "write-errors",
    LATE_START = "late-start" or "late-starts",
    UPGRADE = "upgrade" or "upgrades",
    DAMAGE = "damage",
}
