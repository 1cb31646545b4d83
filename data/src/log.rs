//! The files of the log, and their formats.

pub(crate) mod batch; // what one save writes
pub(crate) mod cache; // consecutive entries in memory
pub(crate) mod free_segments; // files that wait to be recycled
pub(crate) mod loaded; // entries that were read back
pub(crate) mod replay_cache; // segments that a start has read, and will apply
pub(crate) mod retained; // entries that stay for readers who are behind
pub(crate) mod salt; // tells new batches from old bytes
pub(crate) mod segment; // a file of batches
pub(crate) mod spare; // the next segment, prepared in advance
pub(crate) mod trailer; // rebuilds a damaged block of a batch
