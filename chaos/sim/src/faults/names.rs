//! The names of faults, for `chaos sim`, `chaos run` and `chaos inject` alike.

// For real and for simulated nodes.
pub const KILL: &str = "kill";
pub const CRASH_LOOP: &str = "crash-loop";
pub const PAUSE: &str = "pause";
pub const PARTITION: &str = "partition";
pub const LOSS: &str = "loss";
pub const RESET: &str = "reset";
pub const DELAY: &str = "delay";
pub const REORDER: &str = "reorder";
pub const RATE: &str = "rate";
pub const DISK_FULL: &str = "disk-full";
pub const WIPE: &str = "wipe";
pub const MOVE: &str = "move";
pub const REPLACE: &str = "replace";
pub const REMOVE: &str = "remove";
pub const RECOVER: &str = "recover";
pub const TRANSFER: &str = "transfer";
pub const SLOW_DISK: &str = "slow-disk";
pub const POWER_CUT: &str = "power-cut";
pub const CLOCK_SKEW: &str = "clock-skew";

// Kinds of their own only for real nodes.
pub const RESTART: &str = "restart";
pub const ONE_WAY: &str = "one-way";
pub const JITTER: &str = "jitter";
pub const DUPLICATE: &str = "duplicate";
pub const TRUNCATE: &str = "truncate";
pub const FLIP: &str = "flip";

// Only for simulated nodes.
pub const LATE_TICK: &str = "late-tick";
pub const REFUSE: &str = "refuse";
pub const DEGRADED_LINK: &str = "degraded-link";
pub const REPLAY: &str = "replay";
pub const SYNC_ERROR: &str = "sync-error";
pub const WRITE_ERROR: &str = "write-error";
pub const LATE_START: &str = "late-start";
pub const UPGRADE: &str = "upgrade";
pub const DAMAGE: &str = "damage";
