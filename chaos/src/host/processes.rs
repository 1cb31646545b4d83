//! The processes of a run. They run in a pid namespace. Its first process, the *holder*, ends with
//! this process, and then the kernel kills all others.
//!
//! This works in whatever way this process ends, and also for grandchildren and stopped processes,
//! which a parent-death signal would not reach. From outside they are ordinary processes with
//! ordinary pids.

use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;

use super::namespaces::NetNs;
use crate::exit::{Exit, Failure};
use crate::journal::MARK;
use crate::process;

/// How long killed processes may take to end.
const KILL_WAIT: Duration = Duration::from_secs(10);

/// A request to start a command in a network namespace, with the channel on which the child is
/// returned.
struct SpawnRequest {
    network: NetNs,
    command: Command,
    reply: Sender<io::Result<Child>>,
}

/// A handle that starts processes in the run's pid namespace. Dropping the last clone ends them
/// all.
///
/// One thread starts all of them: only its children are created in the pid namespace, and such a
/// thread may not start threads.
#[derive(Clone, Debug)]
pub(crate) struct Processes {
    requests: Sender<SpawnRequest>,
    holder: u32,
    mark: String,
}

impl Processes {
    /// Creates a pid namespace and starts its first process, which keeps the namespace alive.
    /// `mark` is put into that process's environment to identify the run.
    pub(crate) fn begin(mark: &str) -> Result<Processes, Failure> {
        let (requests, inbox) = channel::<SpawnRequest>();
        let (tell, told) = channel();
        let holders_mark = mark.to_owned();
        let work = move || {
            let mut holder = match hold(&holders_mark) {
                Ok(holder) => holder,
                Err(error) => return drop(tell.send(Err(error))),
            };
            let _ = tell.send(Ok(holder.id())); // `begin` waits for it
            for SpawnRequest { network, mut command, reply } in inbox {
                let _ = reply.send(network.enter().and_then(|()| command.spawn()));
            }
            // No further process can be requested. Closing its stdin ends the holder.
            drop(holder.stdin.take());
            let _ = holder.wait();
        };
        thread::Builder::new()
            .name("processes".into())
            .spawn(work)
            .map_err(|error| no_processes(&error))?;
        let holder = told
            .recv()
            .map_err(|error| no_processes(&error))?
            .map_err(|error| no_processes(&error))?;
        Ok(Processes { requests, holder, mark: mark.to_owned() })
    }

    /// Starts a process on a host.
    pub(crate) fn spawn(&self, network: &NetNs, command: Command) -> io::Result<Child> {
        let (reply, child) = channel();
        let gone = |_| io::Error::other("the thread that starts processes has ended");
        self.requests
            .send(SpawnRequest { network: network.try_clone()?, command, reply })
            .map_err(|_| gone(()))?;
        child.recv().map_err(|_| gone(()))?
    }

    /// Returns the value of the environment variable that identifies the processes of this run.
    pub(crate) fn mark(&self) -> &str {
        &self.mark
    }

    /// Returns the id of the first process in the pid namespace.
    pub(crate) fn holder(&self) -> u32 {
        self.holder
    }
}

/// All processes on one host, in whatever way they were started: also children and daemons.
#[derive(Clone, Debug)]
pub(crate) struct HostProcesses {
    /// The identity of the host's network namespace.
    network: PathBuf,
}

impl HostProcesses {
    pub(crate) fn of(network: &NetNs) -> HostProcesses {
        HostProcesses { network: std::fs::read_link(network.path()).unwrap_or_default() }
    }

    /// Returns the ids of the host's processes. `chaos exec` itself is not among them: it stays
    /// outside the pid namespace.
    pub(crate) fn pids(&self) -> Vec<i32> {
        let ours = std::fs::read_link("/proc/self/ns/pid").ok();
        let namespace = |pid: i32, kind| std::fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
        process::all()
            .map(|process| process.pid)
            .filter(|pid| namespace(*pid, "net").as_ref() == Some(&self.network))
            .filter(|pid| namespace(*pid, "pid") != ours)
            .collect()
    }

    /// Sends the signal to all of the host's processes, also to those that are forked meanwhile.
    /// Returns their ids.
    pub(crate) fn signal(&self, signal: Signal) -> Vec<i32> {
        let mut sent = Vec::new();
        loop {
            let new: Vec<i32> = self.pids().into_iter().filter(|pid| !sent.contains(pid)).collect();
            for pid in &new {
                let _ = kill(Pid::from_raw(*pid), signal); // it may have ended
            }
            sent.extend(&new);
            // After other signals they may go on forking for ever.
            if new.is_empty() || !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP) {
                return sent;
            }
        }
    }

    /// Kills all of the host's processes, and waits until they have released their ports and files.
    /// Returns their number.
    pub(crate) fn kill(&self) -> u64 {
        let pids = self.signal(Signal::SIGKILL);
        let deadline = Instant::now() + KILL_WAIT;
        let lives = |pid: &i32| {
            process::stat(*pid).is_some_and(|stat| stat.state != 'Z' || stat.num_threads > 1)
        };
        while pids.iter().any(lives) && Instant::now() < deadline {
            // sleeps because only a parent can wait for a process
            thread::sleep(Duration::from_millis(1));
        }
        pids.len() as u64
    }
}

/// Creates a pid namespace for the children of this thread, and starts its first process.
fn hold(mark: &str) -> io::Result<Child> {
    unshare(CloneFlags::CLONE_NEWPID)?;
    // The link itself, not its target: the file may have been replaced since this process started.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("chaos")
        .args(["internal", "hold"])
        .env(MARK, mark)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .process_group(0);
    command.spawn()
}

fn no_processes(error: &dyn std::fmt::Display) -> Failure {
    Exit::Unsupported.with_message(format!("cannot create a pid namespace: {error}"))
}

/// Runs as the first process of the pid namespace, and reaps orphans until the parent has exited.
pub(crate) fn reap_orphans() -> Result<Exit, Failure> {
    // the end of stdin has the same effect, unless another process has inherited the other end
    let _ = set_pdeathsig(Signal::SIGKILL);
    thread::spawn(|| {
        loop {
            match waitpid(None, None) {
                Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => {
                    // sleeps because there is no child to wait for, and no notification when there
                    // is one
                    thread::sleep(std::time::Duration::from_secs(1));
                }
                _ => {}
            }
        }
    });
    let _ = io::stdin().read_to_end(&mut Vec::new());
    Ok(Exit::Passed)
}
