//! Detects signals and a closed output pipe. They interrupt every wait of a watch, so that it can
//! print where to resume.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

use clerk::ClerkError;
use clerk::internal::Driver;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::stat::{SFlag, fstat};

use crate::client::interrupts::Interrupts;
use crate::failure::Failure;
use crate::supervisor::{AfterSignal, Order, Report, Supervised, caught_signals};

pub(super) struct Signals {
    interrupts: Interrupts,
    /// Whether events are printed to a pipe, whose reader may close it.
    has_reader: bool,
}

impl Signals {
    /// Starts to catch signals and, if the watch `prints` its events, to look for a closed pipe.
    /// Call it before starting a thread: other threads must not receive these signals.
    pub(super) fn catch(prints: bool) -> Result<Signals, Failure> {
        let interrupts = Interrupts::of(&caught_signals())?;
        let is_pipe = || {
            fstat(io::stdout()).is_ok_and(|stat| {
                SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFIFO
            })
        };
        Ok(Signals { interrupts, has_reader: prints && is_pipe() })
    }

    /// Makes the clerk's waits return when a signal arrives or the pipe is closed.
    pub(super) fn attach(&self, clerk: &mut Driver) -> Result<(), ClerkError> {
        clerk.watch_descriptor(&self.interrupts)?;
        if self.has_reader { clerk.watch_descriptor(&io::stdout()) } else { Ok(()) }
    }

    pub(super) fn detach(&self, clerk: &mut Driver) -> Result<(), ClerkError> {
        clerk.unwatch_descriptor(&self.interrupts)?;
        if self.has_reader { clerk.unwatch_descriptor(&io::stdout()) } else { Ok(()) }
    }

    /// Fails if a terminating signal has arrived, or if the output pipe is closed.
    pub(super) fn check(&self) -> Result<(), Failure> {
        while let Some(signal) = self.interrupts.signal() {
            if ends_watch(signal) {
                return Err(Failure::Stopped(signal));
            }
        }
        let stdout = io::stdout();
        // Without a request for events, only errors are reported.
        if self.has_reader
            && poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::empty())], PollTimeout::ZERO)
                == Ok(1)
        {
            return Err(Failure::Output(ErrorKind::BrokenPipe.into()));
        }
        Ok(())
    }

    /// Waits for the end of a command, and passes signals on to it. Fails like `check`, after the
    /// command has ended.
    pub(super) fn wait_for(&self, mut command: Supervised) -> Result<Report, Failure> {
        let mut stopped = None;
        loop {
            if let Some(report) = command.ended()? {
                self.check()?; // the command may have ended the watch, with `kill $PPID`
                return stopped.map_or(Ok(report), |signal| Err(Failure::Stopped(signal)));
            }
            match self.interrupts.sleep(Duration::MAX).err().map(|interrupted| interrupted.0) {
                None | Some(Signal::SIGCHLD) => {}
                // A second Ctrl-C kills the command at once.
                Some(Signal::SIGINT) if stopped.is_some() => {
                    command.order(Order::Grace(Duration::ZERO))
                }
                Some(signal) if ends_watch(signal) => {
                    command.forward_signal(&self.interrupts, AfterSignal::Stop);
                    stopped.get_or_insert(signal);
                }
                Some(_) => command.forward_signal(&self.interrupts, AfterSignal::LetRun),
            }
        }
    }

    /// Waits until standard output is writable. Fails like `check`.
    pub(super) fn wait_writable(&self) -> Result<(), Failure> {
        let stdout = io::stdout();
        let output = PollFd::new(stdout.as_fd(), PollFlags::POLLOUT);
        let mut both = [output, PollFd::new(self.interrupts.as_fd(), PollFlags::POLLIN)];
        while both[0].any() != Some(true) {
            self.poll(&mut both)?;
        }
        Ok(())
    }

    fn poll(&self, descriptors: &mut [PollFd<'_>]) -> Result<(), Failure> {
        match poll(descriptors, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => self.check(),
            Err(error) => {
                Err(Failure::Local(anyhow::Error::new(error).context("cannot wait for signals")))
            }
        }
    }
}

fn ends_watch(signal: Signal) -> bool {
    !matches!(signal, Signal::SIGCHLD | Signal::SIGUSR1 | Signal::SIGUSR2)
}
