//! Tests of the real gateway in front of real nodes. `cargo xtask compat` runs etcd's own clients.

mod access; // users, TLS and shares
mod calls; // single calls, and bad ones
mod client; // a client of etcd's API
mod differential; // the same replies as etcd
mod faults; // nodes and gateways that fail
mod import; // moving in from a real etcd
mod limits; // what one client can take from the others
mod operators; // snapshots, health and metrics
mod ranges; // long and paged reads
mod server; // the process of a gateway, or of etcd
mod watches; // streams
