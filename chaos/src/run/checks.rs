//! The checks of a run besides that of its recording, and the verdict that follows from them.

pub(super) mod applied; // the nodes' traces of applied writes
pub(super) mod findings; // problems outside the recording
pub(super) mod finish; // the checks after the last fault
pub(super) mod gap; // times without a successful write
pub(super) mod leases; // whether keys ended with their leases, and watchers saw it
pub(super) mod locks; // whether a lock had one holder at a time
pub(super) mod memory; // reads from the memory of clients
pub(super) mod recording_stats; // statistics of a recording
pub(super) mod service; // whether requests succeeded during faults
pub(super) mod verdict; // the result of a run
#[cfg(feature = "kubernetes")]
pub(super) mod watches; // whether watches kept etcd's guarantees
