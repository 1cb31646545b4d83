//! Runs a call for a user: prints what it waits for, and lets Ctrl-C end it with a result.

use std::cell::Cell;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use anyhow::Context;
use clerk::{Answer, Ask, CallNumber, Clerk, ClerkError, Overview, Token, Tried, Written};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::escape::escape;
use crate::failure::Failure;
use crate::settings::{Settings, clerk, finish_line};

/// Time after which a waiting user gets a message.
const QUIET: Duration = Duration::from_secs(1);

/// Receives signals through a descriptor, instead of ending the process, until it is dropped.
pub(crate) struct Interrupts {
    signals: SigSet,
    descriptor: SignalFd,
    last: Cell<Option<Signal>>,
}

impl Interrupts {
    /// Catches all signals that would end the process, so that it can report the outcome of its writes.
    pub(crate) fn catch() -> Result<Interrupts, Failure> {
        Interrupts::of(&ending_signals())
    }

    /// Receives these signals in the same way.
    pub(crate) fn of(caught: &[Signal]) -> Result<Interrupts, Failure> {
        let signals: SigSet = caught.iter().copied().collect();
        signals.thread_block().context("cannot block a signal").map_err(Failure::Local)?;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        match SignalFd::with_flags(&signals, flags).context("cannot read signals") {
            Ok(descriptor) => Ok(Interrupts { signals, descriptor, last: Cell::new(None) }),
            Err(error) => {
                let _ = signals.thread_unblock();
                Err(Failure::Local(error))
            }
        }
    }

    /// Readable after Ctrl-C.
    pub(crate) fn descriptor(&self) -> &SignalFd {
        &self.descriptor
    }

    /// Runs `work` while Ctrl-C ends the process as usual, for work that cannot be interrupted otherwise.
    pub(crate) fn let_through<T>(&self, work: impl FnOnce() -> T) -> T {
        let _ = self.signals.thread_unblock(); // cannot fail, since it was blocked
        let done = work();
        let _ = self.signals.thread_block(); // cannot fail either
        done
    }

    pub(crate) fn came(&self) -> bool {
        self.signal().is_some()
    }

    /// The last signal that has arrived.
    pub(crate) fn last(&self) -> Signal {
        self.last.get().unwrap_or(Signal::SIGINT)
    }

    /// The next signal that has arrived.
    pub(crate) fn signal(&self) -> Option<Signal> {
        let received = self.descriptor.read_signal().ok().flatten()?;
        let signal = i32::try_from(received.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok());
        self.last.set(signal);
        signal
    }

    /// Sleeps. Returns whether Ctrl-C has ended that early.
    pub(crate) fn within(&self, time: Duration) -> Result<bool, Failure> {
        let timeout = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.descriptor.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(self.came()),
            Err(error) => Err(Failure::Local(anyhow::Error::new(error).context("cannot wait for signals"))),
        }
    }
}

impl AsFd for Interrupts {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        let _ = self.signals.thread_unblock(); // cannot fail, since it was blocked
    }
}

/// The signals that end a process. Under `nohup` SIGHUP is ignored, and must stay so.
pub(crate) fn ending_signals() -> Vec<Signal> {
    let hangup = Some(Signal::SIGHUP).filter(|signal| !is_ignored(*signal));
    [Signal::SIGINT, Signal::SIGTERM].into_iter().chain(hangup).collect()
}

/// Whether this process ignores the signal, as inherited from its parent.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.unwrap_or_default() >> (signal as u64 - 1) & 1 == 1
}

/// Runs one call. `finish` returns the command that settles it, if its outcome is unknown.
pub(crate) fn run(clerk: &mut Clerk, ask: Ask, settings: &Settings, finish: impl Fn(&Token) -> String) -> Result<Answer, Failure> {
    let interrupts = Interrupts::catch()?;
    let hint = |error: &ClerkError| hint(error, settings);
    let wrap = |error: ClerkError| Failure::Clerk { finish: error.resume().map(&finish), hint: hint(&error), error };
    clerk.watch_descriptor(&interrupts.descriptor).map_err(wrap)?;
    let began = Instant::now();
    let call = match settings.resume {
        Some(token) => clerk.submit_resumed(token, ask, settings.timeout),
        None => clerk.submit(ask, settings.timeout),
    };
    let mut told = !io::stderr().is_terminal();
    let mut interrupted = false;
    let outcome = loop {
        let wait = if told { Duration::from_secs(3600) } else { QUIET.saturating_sub(began.elapsed()) };
        match clerk.turn(wait) {
            Ok(finished) => {
                if let Some((_, outcome)) = finished.into_iter().find(|(number, _)| *number == call) {
                    break outcome;
                }
            }
            Err(error) => break Err(error),
        }
        if interrupts.came() {
            interrupted = true;
            clerk.give_up(call);
        }
        if !told && began.elapsed() >= QUIET {
            told = true;
            eprintln!("{}", waiting(clerk, call, settings));
        }
    };
    clerk.unwatch_descriptor(&interrupts.descriptor).map_err(wrap)?;
    outcome.map_err(|error| match interrupted {
        true => Failure::Interrupted { signal: interrupts.last(), finish: error.resume().map(&finish), error },
        false => wrap(error),
    })
}

/// Makes one write. If it is interrupted or its outcome is unknown, the error has the command that settles it.
pub(crate) fn settle(settings: &Settings, ask: Ask, name: &str, arguments: &str) -> Result<Written, Failure> {
    if let Some(token) = settings.resume
        && !token.is_of(&ask)
    {
        return Err(Failure::Usage("--resume: the token was made for another command, key or value".into()));
    }
    let finish = |token: &Token| finish_line(settings, token, &format!("{name} {arguments}"));
    let mut clerk = clerk(settings)?;
    match run(&mut clerk, ask, settings, finish)? {
        Answer::Written(written) => Ok(written),
        _ => unreachable!("a write is answered by what it did"),
    }
}

fn waiting(clerk: &Clerk, call: CallNumber, settings: &Settings) -> String {
    let mut text = format!("waiting up to {} (Ctrl-C ends it)", humantime::format_duration(settings.timeout));
    for tried in clerk.tried(call) {
        text += &format!("\n  {}", escape(tried.to_string().as_bytes())); // the text may come from a node
    }
    text
}

/// Advice when no server answers: the user may have named only one node of the cluster.
pub(crate) fn hint(error: &ClerkError, settings: &Settings) -> Option<String> {
    let [Tried { reason, .. }] = error.endpoints() else { return None };
    if !reason.is_before_greeting() || settings.endpoints.len() > 1 {
        return None;
    }
    let others = "other members may be alive; name them, too: --endpoints HOST:PORT,HOST:PORT,... or KVCLI_ENDPOINTS";
    Some(match settings.endpoints_are_default && matches!(error, ClerkError::NotDone { .. }) {
        true => format!("{others}\nto try it out, start a node: kvnode dev"),
        false => others.into(),
    })
}

/// No server answers.
pub(crate) fn unreachable(settings: &Settings, overview: &Overview) -> Failure {
    let error = ClerkError::NotDone { endpoints: overview.tried() };
    Failure::Clerk { hint: hint(&error, settings), error, finish: None }
}

#[cfg(test)]
mod tests {
    use clerk::Reason;

    use super::*;
    use crate::cli::Mode;

    #[test]
    fn if_the_only_endpoint_is_unreachable_a_hint_shows_how_to_list_more() {
        let settings = |count, endpoints_are_default| Settings {
            endpoints: vec!["127.0.0.1:7117".into(); count],
            endpoints_are_default,
            endpoints_flag: None,
            namespace: Default::default(),
            namespace_given: false,
            timeout: Duration::from_secs(1),
            tls: Default::default(),
            mode: Mode::Plain,
            resume: None,
            shared_clerk: Default::default(),
        };
        let not_done = |reason| ClerkError::NotDone { endpoints: vec![Tried { address: "127.0.0.1:7117".into(), reason }] };
        let nobody = not_done(Reason::Connect("connection refused".into()));
        let text = hint(&nobody, &settings(1, true)).unwrap();
        assert!(text.contains("kvnode dev") && text.contains("KVCLI_ENDPOINTS"), "{text}");
        let text = hint(&nobody, &settings(1, false)).unwrap();
        assert!(text.contains("other members may be alive") && text.contains("--endpoints") && !text.contains("kvnode dev"), "{text}");
        assert_eq!(hint(&nobody, &settings(3, false)), None, "they are named");
        assert_eq!(hint(&not_done(Reason::NotLeader(None)), &settings(1, true)), None, "somebody is there");
    }
}
