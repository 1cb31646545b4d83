//! Addresses and directories that no other test uses, in this process or another.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;
use test_support::host;

/// The port at which a test node listens for clients. Ports are fixed, since every node has an
/// address of its own.
pub const CLIENT_PORT: u16 = 7117;
/// The port at which a test node listens for other nodes.
pub const PEER_PORT: u16 = 7217;
/// The port at which a test node serves HTTP.
pub const HTTP_PORT: u16 = 7317;

/// Returns a loopback address that no other test uses, with all ports free.
///
/// All of 127.0.0.0/8 is this machine. A free *port* of 127.0.0.1 would not be reliable: before the
/// node opens it, or during a restart of the node, any outgoing connection may get the same port.
///
/// # Panics
///
/// Panics if none of 10,000 candidates is free.
pub fn loopback() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in 0..10_000 {
        // Computed from the process id and a counter: test programs that run at the same time use
        // different parts of 2^23 addresses.
        let number = (std::process::id().wrapping_mul(509) + NEXT.fetch_add(1, Ordering::Relaxed))
            & 0x7f_ffff;
        let [_, high, middle, low] = number.to_be_bytes();
        let address = Ipv4Addr::new(127, high | 0x80, middle, low);
        let free = |port| TcpListener::bind((address, port)).is_ok();
        if low != 0 && low != 255 && free(CLIENT_PORT) && free(PEER_PORT) && free(HTTP_PORT) {
            return address;
        }
    }
    panic!("no free loopback address in 127.128.0.0/9")
}

/// Creates a temporary directory for one test, in memory if possible.
///
/// # Panics
///
/// Panics if the directory cannot be created.
pub fn directory() -> TempDir {
    TempDir::with_prefix_in("kvraft-", host::temp_dir()).expect("a temporary directory")
}
