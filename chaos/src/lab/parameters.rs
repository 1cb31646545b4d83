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
pub(crate) const SHORT: MaxLog = Some(1000);

/// The hardest case of each family.
pub(crate) const ALL_FAULTS: Parameters = Parameters {
    servers: 7,
    random_keys: true,
    ..clients(15).unreliable().restarts().partitions()
};

/// Five servers without faults or snapshots.
pub(crate) const fn clients(clients: usize) -> Parameters {
    Parameters {
        clients,
        servers: 5,
        unreliable: false,
        restarts: false,
        partitions: false,
        random_keys: false,
        max_log: NEVER,
    }
}

impl Parameters {
    pub(crate) const fn unreliable(self) -> Parameters {
        Parameters { unreliable: true, ..self }
    }

    pub(crate) const fn restarts(self) -> Parameters {
        Parameters { restarts: true, ..self }
    }

    pub(crate) const fn partitions(self) -> Parameters {
        Parameters { partitions: true, ..self }
    }

    pub(crate) const fn snapshots(self) -> Parameters {
        Parameters { max_log: SHORT, ..self }
    }
}
