//! A listening socket that keeps working when the process runs out of file descriptors.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd as _};

use mio::Registry;
use mio::net::{TcpListener, TcpStream};
use nix::sys::socket::{Shutdown, setsockopt, shutdown, sockopt};

use crate::server::limits::{KEEPALIVE_AFTER_S, KEEPALIVE_EVERY_S, UNACKNOWLEDGED_MS_MAX};

/// A non-blocking listening socket. The poll is edge-triggered: `pending` is set while connections
/// may be waiting.
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    pub(crate) address: SocketAddr,
    pub(crate) pending: bool,
    /// A spare file descriptor. When none is left it is closed for a moment, to accept and close a
    /// connection. Otherwise that would stay in the queue, and the loop would spin.
    reserve: Option<File>,
}

pub(crate) enum Accepted {
    Stream(TcpStream, SocketAddr),
    /// A connection was closed at once: no file descriptor is left.
    NoDescriptor(SocketAddr),
    /// Nothing is waiting, or accepting fails for now (`pending` stays set).
    Nobody,
}

/// Enables TCP keepalive, so that the kernel detects a dead machine or network.
pub(crate) fn enable_keepalive(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_AFTER_S)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEPALIVE_EVERY_S)?;
    Ok(setsockopt(socket, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_MS_MAX)?)
}

impl Listener {
    /// Opens a listening socket on `address`. Accepted connections inherit the options set here.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Listener> {
        let socket = TcpListener::bind(address)?;
        // Output is written once per turn, so Nagle's algorithm would only add delay.
        setsockopt(&socket, sockopt::TcpNoDelay, &true)?;
        enable_keepalive(&socket)?;
        Ok(Listener {
            address: socket.local_addr()?,
            socket,
            pending: false,
            reserve: Some(File::open("/dev/null")?),
        })
    }

    /// Stops listening, so that the kernel refuses new connections. It does nothing the second
    /// time.
    pub(crate) fn close(&mut self, registry: &Registry) {
        if registry.deregister(&mut self.socket).is_ok() {
            // After an error, new clients wait until the process has exited.
            let _ = shutdown(self.socket.as_raw_fd(), Shutdown::Both);
        }
    }

    pub(crate) fn accept(&mut self) -> Accepted {
        loop {
            match self.socket.accept() {
                Ok((stream, remote)) => return Accepted::Stream(stream, remote),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.pending = false;
                    return Accepted::Nobody;
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) if no_descriptor(&error) && self.reserve.is_some() => {
                    self.reserve = None;
                    let remote = self.socket.accept().map(|(_closed, remote)| remote);
                    self.reserve = File::open("/dev/null").ok();
                    return remote.map_or(Accepted::Nobody, Accepted::NoDescriptor);
                }
                // `pending` stays set: the next turn tries again.
                Err(_) => {
                    self.reserve = self.reserve.take().or_else(|| File::open("/dev/null").ok());
                    return Accepted::Nobody;
                }
            }
        }
    }
}

fn no_descriptor(error: &io::Error) -> bool {
    use nix::errno::Errno;
    error
        .raw_os_error()
        .is_some_and(|code| matches!(Errno::from_raw(code), Errno::EMFILE | Errno::ENFILE))
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::getsockopt;

    use super::*;

    #[test]
    fn accepted_connections_inherit_the_options_of_the_listener() {
        let mut listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let _client = std::net::TcpStream::connect(listener.address).unwrap();
        let accepted = loop {
            if let Accepted::Stream(accepted, _) = listener.accept() {
                break accepted;
            }
        };
        assert!(getsockopt(&accepted, sockopt::TcpNoDelay).unwrap());
        assert!(getsockopt(&accepted, sockopt::KeepAlive).unwrap());
        let times = [
            getsockopt(&accepted, sockopt::TcpKeepIdle).unwrap(),
            getsockopt(&accepted, sockopt::TcpKeepInterval).unwrap(),
            getsockopt(&accepted, sockopt::TcpUserTimeout).unwrap(),
        ];
        assert_eq!(times, [KEEPALIVE_AFTER_S, KEEPALIVE_EVERY_S, UNACKNOWLEDGED_MS_MAX]);
    }
}
