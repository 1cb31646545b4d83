//! Tests of the whole system: real processes, real disks, real signals. One program, so that it is
//! linked once; one folder per subject, and one module per promise. Tests begin in the order of
//! their names. `backpressure` and `debian_package` wait longest, so they must not come last.

mod access; // who may connect, and what they may do
mod clients; // the client library, and what nodes do with many or bad clients
mod commands; // the command lines, and the commands that the guides show
mod deployment; // how a cluster is installed, started, changed and monitored
mod keys; // keys, and the features that build on them
mod replication; // what holds while nodes fail
mod storage; // data directories, snapshots and backups
mod web; // the HTTP API and the status page

/// The allocator of the test program, chosen because it returns freed memory to the system. A
/// program that starts thousands of others must be small, because each `fork` copies its page
/// tables.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
