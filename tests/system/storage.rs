//! Tests of data directories, snapshots and backups.

mod backups; // `kvcli backup`, and a new cluster from it
pub(crate) mod data_directory; // the lock and the identity of a data directory
mod disks; // a write is acknowledged only after it is on a majority of disks
mod recorded; // data of earlier versions is read
mod recover; // a surviving directory becomes a new cluster
mod simulated_disks; // `kvnode dump` reads the disks of simulated nodes
mod snapshot_disk_full; // a disk with space for the log but not for a snapshot
mod snapshots; // a short log, fast restarts, followers that catch up
