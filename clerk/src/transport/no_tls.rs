//! A stand-in for the crate `tls` when that feature is off, so that the transport has one code
//! path. Its sockets are always plain.

use std::io::{self, Read, Write};

/// The TLS settings of a client. This build cannot have any, so the type has no values.
pub(super) enum Client {}

impl Client {
    pub(super) fn connect<S>(&self, _socket: S, _host: &str) -> Result<Socket<S>, Refusal> {
        match *self {}
    }
}

/// A TCP socket without encryption, and so without buffers of its own.
pub(super) enum Socket<S> {
    Plain(S),
}

impl<S> Socket<S> {
    pub(super) fn tcp(&self) -> &S {
        let Socket::Plain(socket) = self;
        socket
    }

    pub(super) fn is_drained(&self) -> bool {
        true
    }

    pub(super) fn is_unflushed(&self) -> bool {
        false
    }
}

impl<S: Read> Read for Socket<S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let Socket::Plain(socket) = self;
        socket.read(bytes)
    }
}

impl<S: Write> Write for Socket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Socket::Plain(socket) = self;
        socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The error for a connection that the client refuses to make, because it would expose a token.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(pub(super) String);

impl Refusal {
    pub(super) fn of(error: &io::Error) -> Option<&Refusal> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> io::Error {
        io::Error::other(refusal)
    }
}
