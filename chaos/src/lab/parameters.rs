//! The parameters of a case for the common drivers.

use std::time::Duration;

/// The duration of a round's load, and the number of rounds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Length {
    pub(crate) rounds: u64,
    pub(crate) load: Duration,
}

/// The parameters of a case.
#[derive(Clone, Copy)]
pub(crate) struct Parameters {
    pub(crate) clients: usize,
    pub(crate) servers: usize,
    pub(crate) unreliable: bool,
    pub(crate) restarts: bool,
    pub(crate) partitions: bool,
    pub(crate) random_keys: bool,
    pub(crate) max_log: MaxLog,
}

/// The labs' limit on the log, in bytes; `None`: there is none.
pub(crate) type MaxLog = Option<u64>;
pub(crate) const NEVER: MaxLog = None;
