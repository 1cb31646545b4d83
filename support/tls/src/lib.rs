//! A TCP connection, plain or with TLS 1.3, for one thread with many of them: [`Socket`] reads and
//! writes like the TCP socket that it wraps, and never waits for a handshake. Certificates come
//! from files. Both sides of a connection show one, unless a client has none.
//!
//! This crate verifies certificates, and turns every failure into a message for an operator. It
//! knows no frames, members or clusters. A session is never resumed: each connection checks the
//! certificates again.
//!
//! ```no_run
//! use std::io::Write;
//! use std::net::TcpStream;
//! use std::path::Path;
//!
//! let client = tls::Client::load(Path::new("ca.crt"), None)?;
//! let mut socket = client.connect(TcpStream::connect("db1:7117")?, "db1")?;
//! socket.write_all(b"hello")?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod certificate; // what a certificate says
mod files; // the configuration of new connections
mod key_kind; // names unsupported keys
mod localhost; // one more name for the loopback addresses
mod lookup; // from host names to socket addresses
mod pem; // reading certificates, keys and revocation lists
mod refusal; // error messages
mod self_signed; // servers whose own certificate is trusted
mod socket; // the connection
#[cfg(test)]
mod tests;

pub use certificate::{Certificate, NODE_UNIT};
pub use files::{
    Client, Files, Node, Versions, expiry_warning, exposed_key, foreign_config,
    signature_algorithms, web_config,
};
pub use lookup::{listenable, look_up, look_up_all};
pub use pem::{FileError, Revocations, certificates};
pub use refusal::Refusal;
pub use socket::{Socket, check_name};
