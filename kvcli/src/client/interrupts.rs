//! Receives Ctrl-C and other signals through a descriptor, so that a command can report its outcome
//! before it ends.

use std::cell::Cell;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::failure::Failure;

/// The error of a wait that was interrupted by this signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("interrupted by {0}")]
pub(crate) struct Interrupted(pub(crate) Signal);

/// A guard that blocks some signals and receives them through a signalfd, until it is dropped.
/// Guards can be nested.
pub(crate) struct Interrupts {
    signals: SigSet,
    /// Those of the signals that no outer guard has blocked.
    own: SigSet,
    descriptor: SignalFd,
    last: Cell<Option<Signal>>,
    is_typed: Cell<bool>,
}

impl Interrupts {
    /// Catches all signals that would end the process, so that it can report the outcome of its
    /// writes.
    pub(crate) fn catch() -> Result<Interrupts, Failure> {
        Interrupts::of(&terminating_signals())
    }

    /// Catches the given signals.
    ///
    /// # Errors
    ///
    /// `Failure::Local` if the signals cannot be blocked or the signalfd cannot be created.
    pub(crate) fn of(caught: &[Signal]) -> Result<Interrupts, Failure> {
        let signals: SigSet = caught.iter().copied().collect();
        let outer = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK);
        let outer = outer.context("cannot block a signal").map_err(Failure::Local)?;
        let own: SigSet = signals.iter().filter(|signal| !outer.contains(*signal)).collect();
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        match SignalFd::with_flags(&signals, flags).context("cannot read signals") {
            Ok(descriptor) => Ok(Interrupts {
                signals,
                own,
                descriptor,
                last: Cell::new(None),
                is_typed: Cell::new(false),
            }),
            Err(error) => {
                let _ = own.thread_unblock();
                Err(Failure::Local(error))
            }
        }
    }

    /// Runs `work` with the signals unblocked, so that Ctrl-C kills the process as usual. This is
    /// for blocking work that cannot be interrupted otherwise.
    pub(crate) fn with_signals_unblocked<T>(&self, work: impl FnOnce() -> T) -> T {
        let _ = self.signals.thread_unblock(); // cannot fail, since it was blocked
        let done = work();
        let _ = self.signals.thread_block(); // cannot fail either
        done
    }

    /// Takes the next pending signal, and returns whether there was one.
    pub(crate) fn take_pending(&self) -> bool {
        self.signal().is_some()
    }

    /// Returns the latest signal that this guard has received, whether it was taken or not.
    pub(crate) fn received(&self) -> Option<Signal> {
        self.signal().or(self.last.get())
    }

    /// Returns the signal that was received last, or SIGINT if there was none.
    pub(crate) fn last(&self) -> Signal {
        self.last.get().unwrap_or(Signal::SIGINT)
    }

    /// Returns whether the last signal was typed on the terminal, like Ctrl-C. The whole process
    /// group has then received it.
    pub(crate) fn was_typed(&self) -> bool {
        self.is_typed.get()
    }

    /// Takes the next pending signal, without waiting.
    pub(crate) fn signal(&self) -> Option<Signal> {
        let received = self.descriptor.read_signal().ok().flatten()?;
        let signal =
            i32::try_from(received.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok());
        self.last.set(signal);
        self.is_typed.set(
            received.ssi_code == nix::libc::SI_KERNEL
                && matches!(signal, Some(Signal::SIGINT | Signal::SIGQUIT)),
        );
        signal
    }

    /// Takes the next pending signal, if there is one, and returns it as an error.
    pub(crate) fn check(&self) -> Result<(), Interrupted> {
        self.signal().map_or(Ok(()), |signal| Err(Interrupted(signal)))
    }

    /// Sleeps, and fails as soon as a signal arrives.
    pub(crate) fn sleep(&self, time: Duration) -> Result<(), Interrupted> {
        let timeout = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
        // With one valid descriptor, `poll` fails only if it is interrupted.
        let _ = poll(&mut [PollFd::new(self.as_fd(), PollFlags::POLLIN)], timeout);
        self.check()
    }

    /// Waits until `input` is readable or closed, and fails as soon as a signal arrives.
    pub(crate) fn wait_readable(&self, input: BorrowedFd<'_>) -> Result<(), Interrupted> {
        let mut descriptors = [input, self.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        while poll(&mut descriptors, PollTimeout::NONE) == Err(Errno::EINTR) {}
        self.check()
    }
}

/// Exposes the signalfd, which is readable while a signal is pending.
impl AsFd for Interrupts {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        let _ = self.own.thread_unblock(); // cannot fail, since it was blocked
    }
}

/// Returns the signals that ask this process to terminate. Under `nohup` SIGHUP is ignored, and
/// must stay so.
pub(crate) fn terminating_signals() -> Vec<Signal> {
    let hangup = Some(Signal::SIGHUP).filter(|signal| !is_ignored(*signal));
    [Signal::SIGINT, Signal::SIGTERM].into_iter().chain(hangup).collect()
}

/// Returns whether this process ignores the signal, as inherited from its parent.
fn is_ignored(signal: Signal) -> bool {
    let ours = procfs::process::Process::myself().and_then(|process| process.stat());
    // Bit 0 of the mask stands for signal 1.
    ours.is_ok_and(|stat| stat.sigignore >> (signal as u64 - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_stays_blocked_until_the_outermost_guard_is_dropped() {
        let is_blocked = || SigSet::thread_get_mask().unwrap().contains(Signal::SIGTERM);
        let outer = Interrupts::catch().unwrap();
        drop(Interrupts::catch().unwrap());
        assert!(is_blocked());
        drop(outer);
        assert!(!is_blocked());
    }
}
