//! All tests of the public interface. One program, so that their common cluster is compiled once.

mod builders;
mod cluster;
mod contradiction;
mod cut;
mod disk;
mod hostile;
mod lab_elections;
mod lab_replication;
mod lab_snapshots;
mod lab_snapshots_rounds;
mod membership;
mod properties;
mod rules;
mod scripts;
mod snapshots;
mod transfer;
