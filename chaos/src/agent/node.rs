//! The process of a deployed node: how it is found, killed, paused, and made to run again.
//!
//! The node is the `kvnode` that listens on its port for clients. That needs no pid file, which
//! could be stale, and no name of a unit, which could be another node's.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::sockets;
use crate::exit::{Exit, Failure};
use crate::host::programs;
use crate::process::{self, Process};

/// The prefix of the process name by which a node is recognised.
const PROGRAM: &str = "kvnode";
/// How long a process may take to end, to stop or to continue after a signal.
const SIGNAL_WAIT: Duration = Duration::from_secs(10);
/// How long a started node may take to open its port for clients. A node opens it before loading
/// its data.
const START_WAIT: Duration = Duration::from_secs(30);
/// The number of bytes of a failed start's output that an error message quotes.
const QUOTED_LEN_MAX: u64 = 1000;
/// The shell command, suggested in a warning, that turns off systemd's watchdog for the packaged
/// `kvnode@` service until the next reboot. The name of the unit must be appended.
const WATCHDOG_OFF: &str = "install -D -m 0644 /usr/share/kvraft/chaos.conf \
                            /run/systemd/system/kvnode@.service.d/chaos.conf && systemctl \
                            daemon-reload && systemctl restart";

/// The port and addresses by which an agent finds a node's process on its host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Locator {
    /// The node's port for clients.
    pub(crate) port: u16,
    /// The addresses at which clients reach the node.
    pub(crate) own: Vec<IpAddr>,
    /// The addresses of the other nodes, which may run on this host with the same port.
    pub(crate) others: Vec<IpAddr>,
}

/// A running node's process, as an agent reports it to `chaos`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeProcess {
    pub(crate) process: Process,
    pub(crate) is_paused: bool,
    /// The systemd service whose main process the node is, if there is one.
    pub(crate) unit: Option<String>,
    /// All addresses on which the node listens, for clients, peers and HTTP.
    pub(crate) listeners: Vec<SocketAddr>,
}

/// A node that is about to be killed or paused, with all that is needed to make it run again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Victim {
    process: Process,
    /// The address on which the node listens for clients, by which its next process is found.
    listener: SocketAddr,
    unit: Option<String>,
    /// The user's command for starting the node, or empty if systemd starts it through `unit`.
    pub(super) start: Vec<String>,
    /// The working directory of the process, in which the `start` command runs.
    directory: PathBuf,
    /// The file to which the process's standard error goes, if any. The `start` command appends its
    /// output to the same file.
    log: Option<PathBuf>,
    /// The ids of the user and the group of the process.
    owner: [u32; 2],
}

/// How a killed or paused node came to run again when its fault was undone.
pub(super) enum Revived {
    /// The original process is still there. `was_paused` says whether chaos had to resume it.
    Same { was_paused: bool },
    /// chaos has started this new process.
    Started(Process),
    /// Something other than chaos, such as systemd, had already started this new process.
    Replaced(Process),
}

/// A `kvnode` with one of the addresses on which it listens.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Listening {
    process: Process,
    pub(super) listener: SocketAddr,
}

impl Locator {
    /// Returns the node's process, or `None` if it does not run.
    pub(super) fn find(&self) -> Option<Listening> {
        let mut found = Vec::new();
        for node in kvnodes().filter(|node| node.listener.port() == self.port) {
            let address = node.listener.ip();
            if address.is_unspecified() || self.own.contains(&address) {
                return Some(node);
            }
            // Clients may reach it through a translated address.
            if !self.others.contains(&address) {
                found.push(node);
            }
        }
        if let [only] = found[..] { Some(only) } else { None }
    }

    pub(super) fn describe(&self) -> Option<NodeProcess> {
        let process = self.find()?.process;
        let listeners = sockets::listeners(process.pid);
        Some(NodeProcess {
            process,
            is_paused: process.is_stopped(),
            unit: unit_of(process),
            listeners,
        })
    }

    /// Returns the addresses from which clients are connected to the node, or `None` if it does not
    /// run.
    pub(super) fn clients(&self) -> Option<Vec<SocketAddr>> {
        let sockets = sockets::of_process(self.find()?.process.pid);
        let of_clients = sockets.iter().filter(|socket| socket.local.port() == self.port);
        Some(of_clients.filter_map(|socket| socket.remote).collect())
    }
}

impl Victim {
    /// Collects what is needed to restart `node` later. `start` is the user's command for that, or
    /// empty. Fails if the node is not running (`None`) or is already paused.
    pub(super) fn new(node: Option<Listening>, start: &[String]) -> Result<Victim, Failure> {
        let Listening { process, listener } = node.ok_or_else(not_running)?;
        if process.is_stopped() {
            return Err(Exit::Inconclusive.with_message("something else has paused the node"));
        }
        let log = std::fs::read_link(format!("/proc/{}/fd/2", process.pid));
        let directory = std::fs::read_link(format!("/proc/{}/cwd", process.pid));
        let owner =
            std::fs::metadata(format!("/proc/{}", process.pid)).map_err(|_| not_running())?;
        Ok(Victim {
            owner: [owner.uid(), owner.gid()],
            process,
            listener,
            log: log.ok().filter(|log| log.is_file()),
            unit: unit_of(process),
            start: start.to_vec(),
            directory: directory.ok().filter(|it| it.is_dir()).unwrap_or_else(|| "/".into()),
        })
    }

    /// Fails if there is no way to restart the node: neither a systemd service nor a start command.
    pub(super) fn check_start(&self) -> Result<(), Failure> {
        if self.unit.is_none() && self.start.is_empty() {
            return Err(Exit::Unsupported.with_message(NO_START));
        }
        Ok(())
    }

    /// Kills the node with SIGKILL, and keeps systemd from restarting it.
    pub(super) fn kill(&self) -> Result<(), Failure> {
        if !self.signal(Signal::SIGKILL)? {
            return Err(not_running());
        }
        if let Some(unit) = &self.unit {
            // Services that require the node must go on, as they do after a crash.
            systemctl(&["stop", "--job-mode=ignore-dependencies", "--", unit])?;
        }
        wait_after_signal("end", || self.process.has_ended())
    }

    /// Pauses the node with SIGSTOP.
    pub(super) fn pause(&self) -> Result<(), Failure> {
        if !self.signal(Signal::SIGSTOP)? {
            return Err(not_running());
        }
        wait_after_signal("stop", || self.process.is_stopped())
    }

    /// Returns a warning if systemd's watchdog may restart the node during a pause of length
    /// `lasts`. Up to half of the watchdog's timeout may have passed before the pause begins.
    pub(super) fn watchdog_warning(&self, lasts: Duration) -> Option<String> {
        let unit = self.unit.as_ref()?;
        let limit = property(unit, "WatchdogUSec")?;
        let is_shorter = |limit: Duration| !limit.is_zero() && limit / 2 <= lasts;
        cli::parse_duration(&limit).is_ok_and(is_shorter).then(|| {
            format!(
                "systemd restarts a node that hangs for {limit}, which can end this pause. To turn that \
                 off, run this on its host: {WATCHDOG_OFF} {}",
                cli::words::quote(unit.as_bytes())
            )
        })
    }

    pub(super) fn is_paused(&self) -> bool {
        self.process.is_stopped()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.process.has_ended()
    }

    /// Returns the `kvnode` process that currently listens on the node's address for clients, which
    /// may be the original or a restarted one, or `None` if the node is down.
    pub(super) fn successor(&self) -> Option<Process> {
        kvnodes().find(|node| node.listener == self.listener).map(|node| node.process)
    }

    /// Makes the node run again: resumes its process if that still exists, and otherwise starts a
    /// new one and waits until it listens, unless something else has already started one.
    pub(super) fn revive(&self) -> Result<Revived, Failure> {
        let was_paused = self.is_paused();
        if self.signal(Signal::SIGCONT)? {
            wait_after_signal("continue", || !self.is_paused())?;
            return Ok(Revived::Same { was_paused });
        }
        if let Some(process) = self.successor() {
            return Ok(Revived::Replaced(process));
        }
        self.check_start()?;
        self.start().map(Revived::Started)
    }

    fn start(&self) -> Result<Process, Failure> {
        let (mut command, shown) = match &self.unit {
            Some(unit) if self.start.is_empty() => {
                systemctl(&["start", "--", unit]).map_err(|failure| {
                    Exit::Late.with_message(format!("the node does not start: {failure}"))
                })?;
                (None, format!("systemctl start {unit}"))
            }
            _ => (Some(detached(&self.start_words())), self.start.join(" ")),
        };
        let cannot = |error| Exit::Io.with_message(format!("cannot run `{shown}`: {error}"));
        let open = |log| File::options().read(true).append(true).open(log);
        let output = self.log.as_ref().and_then(|log| open(log).ok());
        let output = output.map_or_else(tempfile::tempfile, Ok).map_err(cannot)?;
        let offset = output.metadata().map_err(cannot)?.len();
        let spawn = |command: &mut Command| {
            command.stdout(output.try_clone()?).stderr(output.try_clone()?);
            command.current_dir(&self.directory).spawn()
        };
        let mut child = command.as_mut().map(spawn).transpose().map_err(cannot)?;
        let deadline = Instant::now() + START_WAIT;
        let how = loop {
            if let Some(process) = self.successor() {
                child.into_iter().for_each(reap_later);
                return Ok(process);
            }
            // The command may be the node itself, or end as soon as it has started the node.
            match child.as_mut().and_then(|child| child.try_wait().ok()?) {
                Some(status) if !status.success() => {
                    break format!("ended with {}", launcher::describe_exit(status));
                }
                _ if Instant::now() > deadline => {
                    break format!("has not made it listen on {}", self.listener);
                }
                // sleeps because nothing tells when a process listens
                _ => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        let why =
            format!("the node does not start: `{shown}` {how}: {}", text_after(&output, offset));
        Err(Exit::Late.with_message(why.trim_end_matches(": ")))
    }

    /// Returns the command that starts the node. If that is `kvnode` itself, it runs as the node's
    /// former user, because files that root had created would lock that user out.
    fn start_words(&self) -> Vec<String> {
        let [user, group] = self.owner;
        let program = self.start[0].rsplit('/').next().unwrap_or_default();
        if user == 0 || !program.starts_with(PROGRAM) {
            return self.start.clone();
        }
        let switch = format!("setpriv --reuid={user} --regid={group} --clear-groups --");
        switch.split(' ').map(String::from).chain(self.start.clone()).collect()
    }

    fn signal(&self, signal: Signal) -> Result<bool, Failure> {
        self.process.signal(signal).map_err(|error| {
            let pid = self.process.pid;
            Exit::Io.with_message(format!("cannot send {signal} to process {pid}: {error}"))
        })
    }
}

/// The error message for a node that chaos refuses to kill, because it knows no way to restart it.
pub(crate) const NO_START: &str =
    "it is no service of systemd, so chaos could not start it again: add `start` to its entry";

fn not_running() -> Failure {
    Exit::Inconclusive.with_message("the node is not running")
}

fn wait_after_signal(action: &str, is_done: impl Fn() -> bool) -> Result<(), Failure> {
    let deadline = Instant::now() + SIGNAL_WAIT;
    while !is_done() {
        if Instant::now() > deadline {
            return Err(Exit::Io.with_message(format!("the node does not {action}")));
        }
        // sleeps because there is no notification about a process that is not our child
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

fn text_after(mut file: &File, offset: u64) -> String {
    let mut bytes = Vec::new();
    let _ = file
        .seek(SeekFrom::Start(offset))
        .and_then(|_| file.take(QUOTED_LEN_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

/// Builds a command that runs `words` detached, so that it outlives the agent's login session.
/// systemd may kill all processes of a session, so under systemd the command also gets a scope unit
/// of its own. Unlike a service, a scope stays in our namespaces.
pub(super) fn detached(words: &[String]) -> Command {
    let mut command = Command::new("setsid");
    if runs_systemd() {
        command.args(["systemd-run", "--scope", "--quiet", "--collect"]);
    }
    command.arg("--").args(words).stdin(Stdio::null());
    command
}

/// Waits for a child in the background, so that it does not stay as a zombie.
pub(super) fn reap_later(mut child: std::process::Child) {
    std::thread::spawn(move || child.wait());
}

fn runs_systemd() -> bool {
    let is_first = process::stat(1).is_some_and(|first| first.comm == "systemd");
    is_first && Path::new("/run/systemd/system").is_dir()
}

fn systemctl(args: &[&str]) -> Result<String, Failure> {
    programs::run("systemctl", args, "").map_err(|error| Exit::Io.with_message(error))
}

fn property(unit: &str, name: &str) -> Option<String> {
    let value = systemctl(&["show", "--value", "--property", name, "--", unit]).ok()?;
    Some(value.trim().to_owned())
}

/// Returns the service of systemd whose main process this is. A node that merely runs inside a
/// service, such as cron, has none.
fn unit_of(process: Process) -> Option<String> {
    // 0::/system.slice/system-kvnode.slice/kvnode@n1.service
    let groups = procfs::process::Process::new(process.pid).ok()?.cgroups().ok()?.0;
    let mut names = groups.iter().filter_map(|group| group.pathname.rsplit('/').next());
    let unit = names.find(|name| name.ends_with(".service")).filter(|_| runs_systemd())?;
    (property(unit, "MainPID")? == process.pid.to_string()).then(|| unit.to_owned())
}

/// Returns every address on which a `kvnode` process of this host listens, each with its process.
fn kvnodes() -> impl Iterator<Item = Listening> {
    let all = process::all().filter_map(|process| process.stat().ok());
    let kvnodes = all.filter(|stat| stat.comm.starts_with(PROGRAM));
    kvnodes.filter_map(|stat| Process::find(stat.pid)).flat_map(|process| {
        sockets::listeners(process.pid)
            .into_iter()
            .map(move |listener| Listening { process, listener })
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn another_program_on_the_port_of_a_node_is_not_taken_for_the_node() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let locator = Locator { port: address.port(), own: vec![address.ip()], others: Vec::new() };
        assert_eq!(locator.find(), None);
    }
}
