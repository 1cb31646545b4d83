//! The main loop of the supervisor process, which runs a command and enforces its deadlines.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read as _};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clerk::internal::since_boot;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, close, getpgrp, setsid};

use super::{NAME, Order, Report, caught_signals, descendants};
use crate::client::interrupts::Interrupts;
use crate::exit::SIGNAL_BASE;
use crate::failure::Failure;

/// The shortest wait of the supervisor's loop. It separates rounds of SIGKILL, which are repeated
/// because a process may have forked meanwhile.
const WAIT_MIN: Duration = Duration::from_millis(5);
/// The longest wait of the supervisor's loop. It is short because a timeout does not advance while
/// the machine is suspended.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The exit code with which shells report a program that exists but cannot be run.
const CANNOT_EXECUTE: u8 = 126;
/// The exit code with which shells report a missing program.
const NOT_FOUND: u8 = 127;

/// Runs this process as a supervisor. The arguments are the descriptors for the orders and the
/// report, and the command.
pub(crate) fn main(arguments: &[OsString]) -> Result<u8, Failure> {
    let signals = Interrupts::of(&caught_signals())?;
    let ended = run(arguments, &signals).map(|()| 0).map_err(Failure::Local);
    std::mem::forget(signals); // a late signal must stay blocked
    ended
}

fn run(arguments: &[OsString], signals: &Interrupts) -> anyhow::Result<()> {
    let [orders, report, program, arguments @ ..] = arguments else {
        bail!("only kvcli starts {NAME}")
    };
    let orders = inherited(orders, File::options().read(true))?;
    let report_pipe = inherited(report, File::options().write(true))?;
    prctl::set_name(&CString::new(NAME)?)?;
    prctl::set_child_subreaper(true).context(
        "cannot supervise the command: this kernel or emulator refuses PR_SET_CHILD_SUBREAPER",
    )?;
    let mut command = Command::new(program);
    command.args(arguments);
    // On a terminal the command belongs to the shell's job, so prompts, pagers, Ctrl-C and Ctrl-Z
    // work as without kvcli.
    if File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open("/dev/tty").is_err() {
        command.process_group(0);
    }
    let job = getpgrp();
    let parent = Pid::parent();
    let report = match launcher::spawn(command) {
        Ok(child) => {
            let _ = setsid(); // signals for the job must neither stop nor kill the supervisor
            let main = Pid::from_raw(child.id().cast_signed());
            let grace = Duration::ZERO;
            let mut supervisor = Supervisor {
                orders: Some(orders),
                parent,
                job,
                main,
                code: None,
                grace,
                deadlines: None,
                stopping_since: None,
                has_sent_term: false,
            };
            supervisor.run(signals)
        }
        Err(error) => Report {
            code: if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_EXECUTE },
            missed_deadline: false,
            error: Some(error.to_string()),
        },
    };
    let _ = serde_json::to_writer(report_pipe, &report); // kvcli may be gone
    Ok(())
}

/// Reopens the inherited pipe with descriptor `number` as close-on-exec, and closes the original,
/// so that the supervised command does not inherit it.
fn inherited(number: &OsStr, options: &mut OpenOptions) -> anyhow::Result<File> {
    let number: RawFd = number.to_string_lossy().parse()?;
    let path = format!("/proc/self/fd/{number}");
    let file = options.custom_flags(OFlag::O_NONBLOCK.bits()).open(&path).context(path)?;
    close(number)?;
    Ok(file)
}

struct Supervisor {
    /// The pipe with the orders from kvcli, or `None` once kvcli has closed it.
    orders: Option<File>,
    parent: Pid,
    /// The process group of kvcli.
    job: Pid,
    /// The first process of the command.
    main: Pid,
    /// The exit code of the command's first process, once it has exited.
    code: Option<u8>,
    grace: Duration,
    /// The times at which to send SIGTERM and SIGKILL, if the command runs under a lock.
    deadlines: Option<Deadlines>,
    stopping_since: Option<Duration>,
    /// Whether SIGTERM has been sent. Many programs take a second SIGTERM as a request to abort.
    has_sent_term: bool,
}

/// The times since boot at which a command gets SIGTERM and SIGKILL.
#[derive(Clone, Copy)]
struct Deadlines {
    stop_at: Duration,
    kill_at: Duration,
}

impl Deadlines {
    const NEVER: Deadlines = Deadlines { stop_at: Duration::MAX, kill_at: Duration::MAX };
}

impl Supervisor {
    fn run(&mut self, signals: &Interrupts) -> Report {
        let mut missed_deadline = false;
        loop {
            self.relay(signals);
            self.take_orders();
            let now = since_boot();
            let Deadlines { stop_at, kill_at } = self.deadlines.unwrap_or(Deadlines::NEVER);
            missed_deadline |= stop_at <= now && self.code.is_none();
            // Without a lock, a command that ends by itself may leave a daemon.
            if !self.reap()
                || self.deadlines.is_none()
                    && self.stopping_since.is_none()
                    && self.code.is_some_and(|code| code < SIGNAL_BASE)
            {
                break;
            }
            if stop_at <= now || self.code.is_some() || self.orders.is_none() {
                self.stopping_since.get_or_insert(now);
                if !self.has_sent_term {
                    self.signal_all(Signal::SIGTERM, None);
                }
            }
            let due = self
                .stopping_since
                .map_or(stop_at, |since| since.saturating_add(self.grace).min(kill_at));
            if due <= now && !descendants::signal(Signal::SIGKILL, None) && self.code.is_some() {
                break; // the rest belongs to other users
            }
            let descriptors = self.orders.iter().map(File::as_fd).chain([signals.as_fd()]);
            let mut descriptors: Vec<PollFd<'_>> =
                descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)).collect();
            let wait = due.abs_diff(now).clamp(WAIT_MIN, WAIT_MAX);
            // the loop checks everything again
            let _ =
                poll(&mut descriptors, PollTimeout::try_from(wait).unwrap_or(PollTimeout::ZERO));
        }
        self.relay(signals);
        Report { code: self.code.unwrap_or(u8::MAX), missed_deadline, error: None }
    }

    /// Forwards the signals that the supervisor receives to kvcli, so that `kill $PPID` in the
    /// command reaches kvcli.
    fn relay(&self, signals: &Interrupts) {
        while let Some(signal) = signals.signal() {
            if signal != Signal::SIGCHLD && self.orders.is_some() && Pid::parent() == self.parent {
                let _ = kill(self.parent, signal);
            }
        }
    }

    fn take_orders(&mut self) {
        let mut lines = Vec::new();
        // Only `WouldBlock` means that the pipe is still open.
        self.orders.take_if(|pipe| {
            !pipe.read_to_end(&mut lines).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        });
        for order in serde_json::Deserializer::from_slice(&lines).into_iter().map_while(Result::ok)
        {
            match order {
                Order::Grace(grace) => self.grace = grace,
                Order::Deadlines { stop, kill } => {
                    self.deadlines = Some(Deadlines { stop_at: stop, kill_at: kill })
                }
                Order::Signal { number, is_typed, stops } => {
                    let Ok(signal) = Signal::try_from(number) else { continue };
                    if stops {
                        self.stopping_since.get_or_insert_with(since_boot);
                    }
                    if stops || matches!(signal, Signal::SIGINT | Signal::SIGTERM) {
                        // The terminal has already sent a typed signal to kvcli's process group.
                        self.signal_all(signal, is_typed.then_some(self.job));
                    } else if !is_typed && self.code.is_none() {
                        // Signal only the first process: SIGHUP may make a service reload, but
                        // would kill its workers.
                        let _ = kill(self.main, signal);
                    }
                }
            }
        }
    }

    fn signal_all(&mut self, signal: Signal, except: Option<Pid>) {
        self.has_sent_term |= signal == Signal::SIGTERM;
        descendants::signal(signal, except);
        descendants::signal(Signal::SIGCONT, except); // a stopped process handles no signal
    }

    /// Collects the children that have ended. Returns whether any is left.
    fn reap(&mut self) -> bool {
        loop {
            let code = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => return true,
                Ok(WaitStatus::Exited(id, code)) if id == self.main => code,
                Ok(WaitStatus::Signaled(id, signal, _)) if id == self.main => {
                    i32::from(SIGNAL_BASE) + signal as i32
                }
                Err(Errno::ECHILD) => return false,
                // a real-time signal, which nix cannot name
                Err(_) if kill(self.main, None) == Err(Errno::ESRCH) => u8::MAX.into(),
                _ => continue,
            };
            self.code.get_or_insert(u8::try_from(code).unwrap_or(u8::MAX));
        }
    }
}
