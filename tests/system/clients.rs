//! Tests of the client library, and what nodes do with many or bad clients.

mod backpressure; // clients that send requests and do not read replies
mod caches; // reads from the memory of clients
mod crowds; // as many clients as a small node admits
mod endpoints; // a client finds the cluster through any node
mod invalid_bytes; // connections with invalid bytes
mod limits; // writes above a limit are refused, and accepted again when there is space
mod long_running; // clients outlive members, addresses and credentials
mod many_clients; // many sessions, many connections
pub(crate) mod resumed; // a write of unknown outcome is settled, and takes effect at most once
mod rust_client; // the library and its examples
