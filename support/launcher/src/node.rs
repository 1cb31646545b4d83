//! One node: its addresses, its files, and its process while it runs.

use std::fs::OpenOptions;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, io};

use nix::sys::signal::Signal;

use crate::program;
use crate::spawn::signal;

/// A member of a cluster. Dropping it kills its process; its files stay.
#[derive(Debug)]
pub struct Node {
    /// The node's member name, such as `n1`.
    pub name: String,
    /// `HOST:PORT` for clients.
    pub client_addr: String,
    /// `HOST:PORT` for the other members.
    pub peer_addr: String,
    /// `HOST:PORT` for HTTP, if the node serves that.
    pub http_addr: Option<String>,
    pub data_dir: PathBuf,
    /// The file to which each run of the node appends its log.
    pub log_file: PathBuf,
    /// More arguments for `kvnode run`.
    pub run_args: Vec<String>,
    /// A command that runs `kvnode`, such as `["strace", "-f"]`. Empty: none.
    pub wrapper: Vec<String>,
    /// The path of the `kvnode` program. Changing it makes the node's next start use another
    /// version.
    pub kvnode: PathBuf,
    child: Option<Child>,
    paused: bool,
    failed: Option<ExitStatus>,
}

/// The last known state of a node's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessState {
    /// The process runs.
    Running,
    /// SIGSTOP has stopped the process.
    Paused,
    /// There is no process.
    Down,
}

impl fmt::Display for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProcessState::Running => "running",
            ProcessState::Paused => "paused",
            ProcessState::Down => "down",
        })
    }
}

impl Node {
    /// Describes a node that keeps its data in `DIR/NAME` and its log in `DIR/NAME.log`. Nothing is
    /// created yet.
    pub fn new(
        kvnode: &Path,
        dir: &Path,
        name: &str,
        client_addr: String,
        peer_addr: String,
    ) -> Node {
        Node {
            name: name.to_owned(),
            client_addr,
            peer_addr,
            http_addr: None,
            data_dir: dir.join(name),
            log_file: dir.join(format!("{name}.log")),
            run_args: Vec::new(),
            wrapper: Vec::new(),
            kvnode: kvnode.to_owned(),
            child: None,
            paused: false,
            failed: None,
        }
    }

    /// Returns the command `kvnode init`, with `members` as `--cluster` takes them.
    pub fn init_command(&self, members: &str) -> Command {
        self.init_with(["--cluster", members])
    }

    /// Returns the command `kvnode init --join`, which prepares this node to join a running
    /// cluster. `members` has the peer addresses of one or more members, separated by commas.
    pub fn join_command(&self, members: &str) -> Command {
        self.init_with(["--join", members])
    }

    /// Returns the command `kvnode recover`, which makes this node the first member of a new
    /// cluster.
    pub fn recover_command(&self) -> Command {
        let mut command = program::command(&self.kvnode);
        let member = format!("{}={}", self.name, self.peer_addr);
        command
            .arg("recover")
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--new-cluster", &member])
            .stdin(Stdio::null());
        command
    }

    fn init_with(&self, args: [&str; 2]) -> Command {
        let mut command = program::command(&self.kvnode);
        command
            .args(["init", "--name", &self.name])
            .args(args)
            .arg("--data-dir")
            .arg(&self.data_dir)
            .stdin(Stdio::null());
        command
    }

    /// Returns the command `kvnode run` for this node, with its wrapper and arguments.
    pub fn run_command(&self) -> Command {
        let mut command = match self.wrapper.split_first() {
            None => program::command(&self.kvnode),
            Some((wrapper, args)) => {
                let mut command = program::command(wrapper);
                command.args(args).arg(&self.kvnode);
                command
            }
        };
        command
            .args(["run", "--data-dir"])
            .arg(&self.data_dir)
            .args(["--listen-client", &self.client_addr])
            .args(self.http_addr.iter().flat_map(|address| ["--listen-http", address]))
            .args(&self.run_args);
        command
    }

    /// Starts the node by passing `command` to `spawn`, with its standard error appended to the
    /// log.
    ///
    /// # Panics
    /// If the node runs already.
    ///
    /// # Errors
    /// If the log cannot be opened, or `spawn` fails.
    pub fn start(
        &mut self,
        mut command: Command,
        spawn: impl FnOnce(Command) -> io::Result<Child>,
    ) -> io::Result<()> {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log_file);
        let log = log.map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.log_file.display()))
        })?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        command.process_group(0); // Ctrl-C on the terminal is for us, not for the nodes
        self.child = Some(spawn(command)?);
        self.failed = None;
        Ok(())
    }

    /// Returns the process id while there is a process.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the last known state of the node's process. Call [`Node::try_wait`] first to notice
    /// that it has ended by itself.
    pub fn state(&self) -> ProcessState {
        match (&self.child, self.paused) {
            (None, _) => ProcessState::Down,
            (Some(_), true) => ProcessState::Paused,
            (Some(_), false) => ProcessState::Running,
        }
    }

    /// Returns how the last process ended, if it did so without being asked to.
    pub fn failed(&self) -> Option<ExitStatus> {
        self.failed
    }

    /// Sends a signal to the process, if there is one.
    ///
    /// # Errors
    /// If the system refuses to send the signal.
    pub fn signal(&self, sent: Signal) -> io::Result<()> {
        self.child.as_ref().map_or(Ok(()), |child| signal(child, sent))
    }

    /// Pauses the process with SIGSTOP. It keeps its connections open, but does nothing.
    ///
    /// # Errors
    /// If the system refuses to send the signal.
    pub fn pause(&mut self) -> io::Result<()> {
        self.signal(Signal::SIGSTOP)?;
        self.paused = self.child.is_some();
        Ok(())
    }

    /// Resumes a paused process with SIGCONT.
    ///
    /// # Errors
    /// If the system refuses to send the signal.
    pub fn resume(&mut self) -> io::Result<()> {
        self.signal(Signal::SIGCONT)?;
        self.paused = false;
        Ok(())
    }

    /// Kills the process with SIGKILL, and waits until it is gone. Returns false if there was no
    /// process, or if it had ended by itself.
    ///
    /// # Errors
    /// If the system refuses to signal or wait for a process.
    pub fn kill(&mut self) -> io::Result<bool> {
        let Some(child) = &mut self.child else { return Ok(false) };
        child.kill()?;
        let status = child.wait()?;
        let was_killed = status.signal() == Some(Signal::SIGKILL as i32);
        self.ended((!was_killed).then_some(status));
        Ok(was_killed)
    }

    /// Asks the process to stop, with SIGTERM. A paused process is resumed, because it could not
    /// handle the signal.
    ///
    /// # Errors
    /// If the system refuses to send the signal.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.signal(Signal::SIGTERM)?;
        self.resume()
    }

    /// Waits for a process that was told to stop, and kills it at the deadline. `None`: there was
    /// no process.
    ///
    /// # Errors
    /// If the system refuses to signal or wait for a process.
    pub fn wait_until(&mut self, deadline: Instant) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() >= deadline {
                child.kill()?;
                break child.wait()?;
            }
            // sleeps because the system has no wait for a child with a deadline
            std::thread::sleep(Duration::from_millis(2));
        };
        self.ended(None);
        Ok(Some(status))
    }

    /// Returns how the process ended if it did so by itself since the last call. The node is down
    /// from then on.
    ///
    /// # Errors
    /// If the system refuses to wait for the process.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.ended(status);
        }
        Ok(status)
    }

    fn ended(&mut self, failed: Option<ExitStatus>) {
        self.child = None;
        self.paused = false;
        self.failed = failed;
    }

    /// Returns the last lines of the node's log, each indented on a line of its own, for an error
    /// message.
    pub fn log_end(&self, lines_max: usize) -> String {
        let log = std::fs::read(&self.log_file).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(lines_max)..]
            .iter()
            .map(|line| format!("\n    {line}"))
            .collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.kill(); // if that fails, the kernel kills it when this process ends
    }
}
