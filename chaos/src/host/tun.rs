//! A network interface whose other end is a descriptor: packets that the host sends are read from
//! it, packets written to it reach the host.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt as _;

/// The device through which TUN interfaces are created.
pub(crate) const DEVICE: &str = "/dev/net/tun";

/// A TUN network interface. Dropping it removes the interface.
#[derive(Debug)]
pub(crate) struct Tun {
    file: File,
}

impl Tun {
    /// Creates an interface in the network namespace of the calling thread.
    pub(crate) fn create(name: &str) -> io::Result<Tun> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(DEVICE)?;
        // Whole IP packets, with nothing in front.
        let flags = libc::IFF_TUN | libc::IFF_NO_PI;
        attach(&file, name, libc::c_short::try_from(flags).map_err(io::Error::other)?)?;
        Ok(Tun { file })
    }

    /// Reads the next packet that the host has sent, or `None` if there is none yet.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        match (&self.file).read(buffer) {
            Ok(len) => Ok(Some(len)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a packet to the host. If its queue is full, the packet is lost, as on a real network.
    pub(crate) fn send(&self, packet: &[u8]) {
        let _ = (&self.file).write(packet);
    }
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

fn attach(file: &File, name: &str, flags: libc::c_short) -> io::Result<()> {
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (to, from) in ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]); // signed on x86-64, but not on arm64
    }
    let request =
        libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags: flags } };
    #[expect(
        unsafe_code,
        reason = "an interface can only be named by an ioctl, which the standard library does not \
                  have"
    )]
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, which `request` is and which outlives the
    // call; the descriptor is open.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw const request) };
    nix::errno::Errno::result(result).map(drop).map_err(io::Error::from)
}
