//! Lets SIGINT, SIGTERM and SIGHUP end every wait of the demo.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("interrupted by {0}")]
pub(super) struct Interrupted(pub(super) Signal);

/// Blocks and collects the signals that end the demo.
pub(super) struct Interrupts {
    signals: SignalFd,
}

impl Interrupts {
    /// Blocks the signals in this thread and in those that it starts later, so call it before
    /// starting any. It also blocks SIGPIPE, so that a closed stdout causes an error, and the demo
    /// can clean up.
    pub(super) fn catch() -> io::Result<Interrupts> {
        let mut caught = SigSet::empty();
        caught.extend([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
        let mut blocked = caught;
        blocked.add(Signal::SIGPIPE);
        blocked.thread_block()?;
        let signals =
            SignalFd::with_flags(&caught, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Interrupts { signals })
    }

    /// Sleeps, unless interrupted.
    pub(super) fn sleep(&self, duration: Duration) -> Result<(), Interrupted> {
        let until = Instant::now() + duration;
        loop {
            self.check()?;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            // Round up, since a wait of 0 ms would spin.
            let left_ms = u16::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
            let _ = poll(
                &mut [PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)],
                PollTimeout::from(left_ms),
            );
        }
    }

    /// Waits until `fd` is readable or closed, unless interrupted.
    pub(super) fn readable(&self, fd: BorrowedFd<'_>) -> Result<(), Interrupted> {
        loop {
            self.check()?;
            let mut fds = [
                PollFd::new(fd, PollFlags::POLLIN),
                PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            ];
            match poll(&mut fds, PollTimeout::NONE) {
                Ok(_) if fds[0].any() == Some(true) => return Ok(()),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return Ok(()), // the next read returns the error
            }
        }
    }

    /// Fails once for each signal that has arrived.
    pub(super) fn check(&self) -> Result<(), Interrupted> {
        match self.signals.read_signal() {
            Ok(Some(info)) => {
                let signal = i32::try_from(info.ssi_signo)
                    .ok()
                    .and_then(|number| Signal::try_from(number).ok());
                Err(Interrupted(signal.unwrap_or(Signal::SIGTERM)))
            }
            Ok(None) | Err(_) => Ok(()),
        }
    }
}
