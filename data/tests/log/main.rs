//! Tests of the whole store, mostly on a fake disk: what it recovers after a crash, and what it
//! refuses after damage.

mod common; // a log, and the model that it is compared with

mod crashes; // any crash at any step
mod damage; // damage is found and named
mod fake; // the disk itself
mod init; // new directories
mod lab_cases; // rows T-60 to T-63, T-65 and T-69
mod rebuilding; // single blocks from parity, and cuts
mod recycling; // segments in the files of older ones
mod repairs; // damage that a log survives
mod retained; // entries that stay for readers who are behind
mod running; // reading, sealing, rolling, failing
mod snapshot_crashes; // any crash at any step of those
mod snapshot_model; // a disk with snapshots, and the model that it is compared with
mod snapshots; // taken, received, sent, and what goes from the log for them
mod torn; // the last batch, cut or torn at every byte
