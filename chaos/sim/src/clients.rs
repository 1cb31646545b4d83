//! The simulated senders of requests: clerks, a hostile user and an operator.

pub(crate) mod archiver; // clients that take bases and follow the log
pub(crate) mod bank; // accounts, and transfers between them
pub(crate) mod caches; // clients that cache keys
pub(crate) mod clerks; // the actions and faults of clients
pub(crate) mod connections; // connections between clients and nodes
pub(crate) mod contents; // the contents of keys and values
pub(crate) mod hostile; // a user who tries to harm the others
pub(crate) mod operator; // requests of an operator
pub(crate) mod past; // old reads and compactions
pub(crate) mod watcher; // clients that watch a range of keys
pub(crate) mod workload; // the random requests of clients
mod writes; // every kind of write and condition, alone and in transactions
