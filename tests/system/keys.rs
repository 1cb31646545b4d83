//! Tests of keys, and the features that build on them.

mod authors; // who has changed a key
pub(crate) mod history; // reads of the past, and `kvcli revert`
mod leases;
mod locks;
mod many_keys; // load, dump, scan and cas while nodes are killed
mod transactions; // several keys at once
mod ttl; // the time after which one key is deleted
mod values; // keys and values of any bytes, up to their limits
mod watches; // clients are told every change once, in order
