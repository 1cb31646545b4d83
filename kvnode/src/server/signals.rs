//! Signals as a file descriptor in the event loop's poll, without signal handlers.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use nix::poll::{PollFd, PollFlags, PollTimeout};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};

/// The signals that are not blocked and keep their usual effect: reports of a fault in this
/// process, the request for a core dump, job control, and those that are ignored by default. (Rust
/// ignores SIGPIPE: a broken connection is a write error.) All others would end the process without
/// a log line.
const NOT_BLOCKED: [Signal; 15] = {
    use Signal::*;
    [
        SIGILL, SIGTRAP, SIGABRT, SIGBUS, SIGFPE, SIGSEGV, SIGSYS, SIGQUIT, SIGTSTP, SIGTTIN,
        SIGTTOU, SIGCHLD, SIGURG, SIGWINCH, SIGPIPE,
    ]
};

/// The effect of SIGHUP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnHangup {
    /// Reopen the log files and reload the certificates, as log rotation expects of a service.
    Reload,
    /// Stop the node, because its terminal was closed.
    Stop,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    Stop(Signal),
    Reload,
    /// An unexpected signal: its name and sender.
    Unknown(String),
}

pub(crate) struct Signals {
    fd: SignalFd,
    on_hangup: OnHangup,
}

impl Signals {
    /// Blocks the signals for this thread and all threads that it starts, and opens the descriptor
    /// that receives them. Call it before any other thread exists.
    pub(crate) fn block(on_hangup: OnHangup) -> io::Result<Signals> {
        let mut mask = SigSet::all();
        for signal in NOT_BLOCKED {
            mask.remove(signal);
        }
        mask.thread_block()?;
        Ok(Signals {
            fd: SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            on_hangup,
        })
    }

    /// Returns the next signal, if one has come.
    pub(crate) fn take(&self) -> Option<Request> {
        let info = self.fd.read_signal().ok().flatten()?;
        Some(request(&info, self.on_hangup))
    }

    /// Returns whether a signal has asked to stop. Used before the event loop runs; other signals
    /// are dropped.
    pub(crate) fn ask_to_stop(&self) -> bool {
        std::iter::from_fn(|| self.take()).any(|request| matches!(request, Request::Stop(_)))
    }

    /// Waits for this time or until a signal comes.
    pub(crate) fn wait(&self, timeout_ms: u16) {
        use std::os::fd::AsFd;
        // After an error the wait is only shorter.
        let _ = nix::poll::poll(
            &mut [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)],
            PollTimeout::from(timeout_ms),
        );
    }

    pub(crate) fn raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

fn request(info: &siginfo, on_hangup: OnHangup) -> Request {
    let number = info.ssi_signo;
    match i32::try_from(number).ok().and_then(|number| Signal::try_from(number).ok()) {
        Some(signal @ (Signal::SIGTERM | Signal::SIGINT)) => Request::Stop(signal),
        Some(Signal::SIGHUP) if on_hangup == OnHangup::Reload => Request::Reload,
        Some(Signal::SIGHUP) => Request::Stop(Signal::SIGHUP),
        signal => {
            let name =
                signal.map_or_else(|| format!("signal {number}"), |signal| signal.to_string());
            let sender = if info.ssi_pid == 0 {
                String::new()
            } else {
                format!(" from process {}", info.ssi_pid)
            };
            Request::Unknown(name + &sender)
        }
    }
}
