//! The events that end a watch: SIGINT, SIGTERM, and a closed output pipe. Every wait of a watch ends then, so that it can say where to resume.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

use clerk::{Clerk, ClerkError};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::stat::{SFlag, fstat};

use crate::failure::Failure;
use crate::interrupts::Interrupts;

pub(super) struct Signals {
    interrupts: Interrupts,
    /// Standard output is a pipe, so its reader can end.
    has_reader: bool,
}

impl Signals {
    /// Call it before starting a thread: other threads must not receive these signals.
    pub(super) fn catch(prints: bool) -> Result<Signals, Failure> {
        // SIGCHLD ends a wait for a command.
        let interrupts = Interrupts::of(&[Signal::SIGINT, Signal::SIGTERM, Signal::SIGCHLD])?;
        let is_pipe = || fstat(io::stdout()).is_ok_and(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFIFO);
        Ok(Signals { interrupts, has_reader: prints && is_pipe() })
    }

    /// Lets waits of the clerk end, too.
    pub(super) fn attach(&self, clerk: &mut Clerk) -> Result<(), ClerkError> {
        clerk.watch_descriptor(self.interrupts.descriptor())?;
        if self.has_reader { clerk.watch_descriptor(&io::stdout()) } else { Ok(()) }
    }

    pub(super) fn detach(&self, clerk: &mut Clerk) -> Result<(), ClerkError> {
        clerk.unwatch_descriptor(self.interrupts.descriptor())?;
        if self.has_reader { clerk.unwatch_descriptor(&io::stdout()) } else { Ok(()) }
    }

    /// Fails if the watch must end.
    pub(super) fn check(&self) -> Result<(), Failure> {
        while let Some(signal) = self.interrupts.signal() {
            if signal != Signal::SIGCHLD {
                return Err(Failure::Stopped(signal));
            }
        }
        let stdout = io::stdout();
        // Without a request for events, only errors are reported.
        if self.has_reader && poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::empty())], PollTimeout::ZERO) == Ok(1) {
            return Err(Failure::Output(ErrorKind::BrokenPipe.into()));
        }
        Ok(())
    }

    /// Waits until the end of a child, or until the limit. Fails like `check`.
    pub(super) fn wait_child(&self, limit: Option<Duration>) -> Result<(), Failure> {
        let limit = limit.map_or(PollTimeout::NONE, |limit| PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX));
        self.poll(&mut [PollFd::new(self.interrupts.as_fd(), PollFlags::POLLIN)], limit)
    }

    /// Waits until standard output takes bytes. Fails like `check`.
    pub(super) fn wait_writable(&self) -> Result<(), Failure> {
        let stdout = io::stdout();
        let output = PollFd::new(stdout.as_fd(), PollFlags::POLLOUT);
        let mut both = [output, PollFd::new(self.interrupts.as_fd(), PollFlags::POLLIN)];
        while both[0].any() != Some(true) {
            self.poll(&mut both, PollTimeout::NONE)?;
        }
        Ok(())
    }

    fn poll(&self, descriptors: &mut [PollFd<'_>], limit: PollTimeout) -> Result<(), Failure> {
        match poll(descriptors, limit) {
            Ok(_) | Err(Errno::EINTR) => self.check(),
            Err(error) => Err(Failure::Local(anyhow::Error::new(error).context("cannot wait for signals"))),
        }
    }
}
