//! Tests of who may connect, and what they may do.

mod attacks; // what an outsider can do, with and without TLS
mod certificates;
mod renewal; // `kvnode certs renew`, and warnings before a certificate expires
pub(crate) mod tls; // certificates
mod users; // users, roles and tokens
