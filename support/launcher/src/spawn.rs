//! Starts child processes that die with this process, however it ends.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, OnceLock};

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, getpid, getppid};

/// A command for the spawner thread, with the channel on which it returns the child.
type SpawnRequest = (Command, Sender<io::Result<Child>>);

/// Starts a child that gets SIGKILL when this process ends. No signal is blocked in it.
///
/// The kernel sends that signal when the *thread* that forked ends. One thread, which lives as long
/// as the process, therefore starts all children.
///
/// # Errors
/// If the program cannot be executed, or the child cannot set up its signals.
pub fn spawn(mut command: Command) -> io::Result<Child> {
    static SPAWNER: OnceLock<Mutex<Sender<SpawnRequest>>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (requests, inbox) = channel::<SpawnRequest>();
        std::thread::spawn(move || {
            for (mut command, reply) in inbox {
                let _ = reply.send(command.spawn());
            }
        });
        Mutex::new(requests)
    });
    let parent = getpid();
    let in_child = move || -> io::Result<()> {
        set_pdeathsig(Signal::SIGKILL)?;
        // If the parent died before the line above, no signal will come.
        if getppid() != parent {
            return Err(Errno::ESRCH.into());
        }
        Ok(SigSet::empty().thread_set_mask()?)
    };
    #[expect(
        unsafe_code,
        reason = "a child can only ask for its death signal between fork and exec"
    )]
    // SAFETY: the closure only makes async-signal-safe system calls; it neither allocates nor takes
    // a lock.
    unsafe {
        command.pre_exec(in_child);
    }
    let (reply, child) = channel();
    spawner.lock().expect("no holder panics").send((command, reply)).expect("the spawner lives");
    child.recv().expect("the spawner answers")
}

/// Sends a signal to a child. A child that nobody has waited for keeps its process id, so no other
/// process can get the signal.
///
/// # Errors
/// If the system refuses to send the signal.
pub fn signal(child: &Child, signal: Signal) -> io::Result<()> {
    Ok(kill(Pid::from_raw(child.id().cast_signed()), signal)?)
}

/// Describes how a process ended, as in `exit code 74` or `SIGKILL`.
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal().and_then(|number| Signal::try_from(number).ok())) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => signal.to_string(),
        (None, None) => status.to_string(),
    }
}
