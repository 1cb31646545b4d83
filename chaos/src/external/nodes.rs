//! The nodes file, which the user writes: all nodes, and how to control those on this host.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::exit::{Exit, Failure};
use crate::journal::Undo;

/// How long a process may take to end or to stop after a signal.
const END_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) all: Vec<Node>,
    /// The file with the client's TLS certificates and key, as `kvnode certs` writes it. It is
    /// `None` if the nodes do not use TLS.
    pub(super) tls: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    tls: Option<PathBuf>,
    node: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    /// The address for clients.
    client: SocketAddr,
    /// The file with the node's process id, if the node is on this host.
    pid_file: Option<PathBuf>,
    /// The node's systemd unit, if it is on this host and has one.
    unit: Option<String>,
    /// The command that starts the node, if there is no unit.
    start: Option<String>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) client: String,
    /// The address of the node's host, which its connections to peers use too.
    pub(super) address: IpAddr,
    pid_file: Option<PathBuf>,
    unit: Option<String>,
    start: Option<String>,
}

impl Nodes {
    pub(super) fn read(path: &Path) -> Result<Nodes, Failure> {
        let shown = path.display();
        let text = std::fs::read_to_string(path)
            .map_err(|error| Exit::Usage.with_message(format!("{shown}: {error}")))?;
        Nodes::parse(&text).map_err(|why| Exit::Usage.with_message(format!("{shown}: {why}")))
    }

    fn parse(text: &str) -> Result<Nodes, String> {
        let file: File = toml::from_str(text).map_err(|error| error.to_string())?;
        let node = |entry: Entry| Node {
            name: entry.name,
            client: entry.client.to_string(),
            address: entry.client.ip(),
            pid_file: entry.pid_file,
            unit: entry.unit,
            start: entry.start,
        };
        Ok(Nodes { all: file.node.into_iter().map(node).collect(), tls: file.tls })
    }
}

impl Node {
    /// Returns whether the node's address belongs to this host.
    pub(super) fn is_local(&self) -> bool {
        UdpSocket::bind((self.address, 0)).is_ok()
    }

    /// Returns the node's process id.
    ///
    /// # Errors
    ///
    /// The nodes file does not identify the process, the process is not running, or it is not a
    /// `kvnode`, as with a stale pid file.
    pub(super) fn pid(&self) -> Result<i32, Failure> {
        let name = &self.name;
        if self.pid_file.is_none() && self.unit.is_none() {
            return Err(Exit::Usage.with_message(format!(
                "{name}: it has neither pid_file nor unit, so its process is unknown"
            )));
        }
        let pid = pid_of(self.pid_file.as_deref(), self.unit.as_deref());
        let pid = pid.map_err(|why| Exit::Inconclusive.with_message(format!("{name}: {why}")))?;
        let line = || std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        // It has none for a moment, while its program is loaded.
        self.wait("start", || !line().is_empty() || start_time(pid).is_none())?;
        let line = line();
        let program = line
            .split(|byte| *byte == 0)
            .next()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .unwrap_or_default();
        if program.rsplit('/').next() != Some("kvnode") {
            return Err(Exit::Usage
                .with_message(format!("{name}: process {pid} is {program:?}, not kvnode")));
        }
        Ok(pid)
    }

    /// Returns the undo step that starts the node again after a kill.
    ///
    /// # Errors
    ///
    /// The nodes file gives neither a unit nor a command. The node must then not be killed.
    pub(super) fn how_to_start(&self) -> Result<Undo, Failure> {
        if self.unit.is_none() && self.start.is_none() {
            let why = "it has neither unit nor start, so it cannot be started again";
            return Err(Exit::Unsupported.with_message(format!("{}: {why}", self.name)));
        }
        let unit = self.unit.clone();
        let pid_file = self.pid_file.clone();
        let command = self.start.clone();
        Ok(Undo::Start { unit, pid_file, command, since_ms: None })
    }

    /// Waits until a killed process has ended.
    pub(super) fn wait_end(&self, pid: i32) -> Result<(), Failure> {
        self.wait("end", || start_time(pid).is_none())
    }

    /// Waits until a process has stopped after SIGSTOP, or has ended.
    pub(super) fn wait_stopped(&self, pid: i32) -> Result<(), Failure> {
        self.wait("stop", || is_stopped(pid) || start_time(pid).is_none())
    }

    fn wait(&self, what: &str, is_so: impl Fn() -> bool) -> Result<(), Failure> {
        let deadline = Instant::now() + END_WAIT;
        while !is_so() {
            if Instant::now() > deadline {
                return Err(
                    Exit::Io.with_message(format!("{}: its process does not {what}", self.name))
                );
            }
            // sleeps because there is no notification about a process that is not our child
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }
}

/// Returns the process id of a running node, from its pid file, or else from its unit.
pub(super) fn pid_of(pid_file: Option<&Path>, unit: Option<&str>) -> Result<i32, String> {
    match (pid_file, unit) {
        (Some(file), _) => pid_in(file),
        (None, Some(unit)) => unit_pid(unit),
        (None, None) => {
            Err("it has neither a pid file nor a unit, so its process is unknown".to_owned())
        }
    }
}

/// Returns the process id in a pid file, or an error if that process is not running.
fn pid_in(file: &Path) -> Result<i32, String> {
    let shown = file.display();
    let text = std::fs::read_to_string(file).map_err(|error| format!("{shown}: {error}"))?;
    let pid = text.trim().parse().map_err(|_| format!("{shown} contains no process id"))?;
    if start_time(pid).is_some() {
        Ok(pid)
    } else {
        Err(format!("process {pid} of {shown} is not running"))
    }
}

fn unit_pid(unit: &str) -> Result<i32, String> {
    let output =
        Command::new("systemctl").args(["show", "--property=MainPID", "--value", unit]).output();
    let output = output.map_err(|error| format!("systemctl: {error}"))?;
    match String::from_utf8_lossy(&output.stdout).trim().parse() {
        Ok(0) | Err(_) => Err(format!("unit {unit} is not running")),
        Ok(pid) => Ok(pid),
    }
}

/// Returns the start time of a process, or `None` if it has ended, even if its parent has not
/// waited for it yet.
pub(super) fn start_time(pid: i32) -> Option<String> {
    /// The index of `starttime` among the fields after the name: see proc_pid_stat(5).
    const START_TIME: usize = 19;
    let fields = stat(pid)?;
    (fields.first()? != "Z").then(|| fields.get(START_TIME).cloned())?
}

/// Returns the start time of a running process, in milliseconds since this machine started.
pub(super) fn start_time_ms(pid: i32) -> Option<u64> {
    let ticks: u64 = start_time(pid)?.parse().ok()?;
    let ticks_per_s =
        u64::try_from(nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??).ok()?;
    Some(ticks * 1000 / ticks_per_s)
}

/// Returns whether a process is stopped.
pub(crate) fn is_stopped(pid: i32) -> bool {
    stat(pid).is_some_and(|fields| fields.first().is_some_and(|state| state == "T"))
}

/// Returns the fields after the name in /proc/PID/stat. The name is the text between the first and
/// the last parenthesis.
fn stat(pid: i32) -> Option<Vec<String>> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(more: &str) -> Node {
        let text = format!("[[node]]\nname = \"n1\"\nclient = \"127.0.0.1:7117\"\n{more}");
        Nodes::parse(&text).unwrap().all.remove(0)
    }

    #[test]
    fn a_pid_file_is_refused_unless_it_names_a_running_kvnode() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let with_file = || node(&format!("pid_file = {file:?}"));
        assert!(with_file().pid().unwrap_err().to_string().contains("No such file"));
        std::fs::write(&file, "4194304").unwrap(); // above the highest there can be
        assert_eq!(with_file().pid().unwrap_err().exit, Exit::Inconclusive);
        std::fs::write(&file, std::process::id().to_string()).unwrap();
        let failure = with_file().pid().unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("not kvnode"), "{failure}");
        assert_eq!(node("").pid().unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn a_node_that_could_not_be_restarted_is_not_killed() {
        assert_eq!(node("").how_to_start().unwrap_err().exit, Exit::Unsupported);
        assert!(node("start = \"kvnode run\"").how_to_start().is_ok());
        assert!(node("unit = \"kvnode@n1\"").how_to_start().is_ok());
    }

    #[test]
    fn an_unknown_field_in_the_nodes_file_is_an_error() {
        assert!(
            Nodes::parse("[[node]]\nname = \"n1\"\nclient = \"127.0.0.1:7117\"\npidfile = \"x\"")
                .is_err()
        );
    }
}
