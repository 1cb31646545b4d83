//! The metadata files of a data directory, and how the directory is created, locked and replaced.

pub(crate) mod identity; // the identity of a node
pub(crate) mod init; // initialising a data directory
pub(crate) mod lock; // one process per directory
pub(crate) mod promised; // what must outlive the log
pub(crate) mod replacement; // replacing everything in it
pub(crate) mod starts; // the last starts of the node
