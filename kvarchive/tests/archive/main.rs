//! Tests of the real `kvarchive`, with real nodes and a real S3 server.

mod access; // users, TLS and encryption
mod archive; // a target with its key, and the processes of archivers
mod bucket; // an S3 server
mod damage; // objects that are missing, cut, altered, swapped or foreign
mod disaster; // all machines are lost after a time of faults
mod facts; // what a backup holds
mod gaps; // archivers that are stopped or killed, and how one notices
mod mock_bucket; // a bucket in memory, with faults
mod moments; // finding and extracting a moment
mod pruning; // `kvarchive prune`
mod retention; // the log that the nodes keep for an archive
mod saving; // `kvarchive save`, and signals
mod services; // the rules and faults of S3, Azure and Google
mod successors; // clusters that are restored, founded again, or rolled back
mod targets; // targets that refuse, stall or are full, and pruning
mod typed_text; // key files as people save them, and mistakes in arguments
mod undo; // `kvcli revert --archive`
mod verdicts; // what `status` and the metrics call restorable
mod writer; // a client that knows the keys of each position
