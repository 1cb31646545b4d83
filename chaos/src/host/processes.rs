//! The processes of a run. They run in a pid namespace. Its first process, the *holder*, ends with
//! this process, and then the kernel kills all others.
//!
//! This works in whatever way this process ends, and also for grandchildren and stopped processes,
//! which a parent-death signal would not reach. From outside they are ordinary processes with
//! ordinary pids.

use std::io::{
    Read as _, {self},
};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};

use super::world::NetNs;
use crate::exit::{Exit, Failure};
use crate::journal::MARK;

/// A command, its network namespace, and the channel for the child.
type Order = (NetNs, Command, Sender<io::Result<Child>>);

/// Starts processes. Dropping the last clone ends them all.
///
/// One thread starts all of them: only its children are created in the pid namespace, and such a
/// thread may not start threads.
#[derive(Clone, Debug)]
pub(crate) struct Processes {
    orders: Sender<Order>,
    holder: u32,
    mark: String,
}

impl Processes {
    /// Creates the pid namespace and its holder, which has this mark in its environment.
    pub(crate) fn begin(mark: &str) -> Result<Processes, Failure> {
        let (orders, inbox) = channel::<Order>();
        let (tell, told) = channel();
        let holders_mark = mark.to_owned();
        let work = move || {
            let mut holder = match hold(&holders_mark) {
                Ok(holder) => holder,
                Err(error) => return drop(tell.send(Err(error))),
            };
            let _ = tell.send(Ok(holder.id())); // `begin` waits for it
            for (network, mut command, reply) in inbox {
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
        Ok(Processes { orders, holder, mark: mark.to_owned() })
    }

    /// Starts a process on a host.
    pub(crate) fn spawn(&self, network: &NetNs, command: Command) -> io::Result<Child> {
        let (reply, child) = channel();
        let gone = |_| io::Error::other("the thread that starts processes has ended");
        self.orders.send((network.try_clone()?, command, reply)).map_err(|_| gone(()))?;
        child.recv().map_err(|_| gone(()))?
    }

    /// The mark in the environment of all processes of this run.
    pub(crate) fn mark(&self) -> &str {
        &self.mark
    }

    /// The first process of the pid namespace.
    pub(crate) fn holder(&self) -> u32 {
        self.holder
    }
}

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

/// The work of the holder: it reaps orphans until its parent has ended.
pub(crate) fn hold_until_alone() -> Result<Exit, Failure> {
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
