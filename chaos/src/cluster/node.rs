//! A node of the cluster: a process on its own host.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use launcher::{ProcessState, describe_exit};
use nix::sys::signal::Signal;

use crate::cluster::Options;
use crate::exit::{Exit, Failure};
use crate::external::is_stopped;
use crate::host::processes::Processes;
use crate::host::world::Host;
use crate::journal::MARK;

const CLIENT_PORT: u16 = 7117;
const PEER_PORT: u16 = 7217;
/// How long a node asked to end gets before it is killed.
const END_WAIT: Duration = Duration::from_secs(5);
/// How long the kernel may take to stop or to resume a process.
const SIGNAL_WAIT: Duration = Duration::from_secs(5);
/// The number of log lines in an error message.
const QUOTED_LINES: usize = 6;
/// Keeps disk usage low by default: segments are a quarter of this, and are filled with zeros in
/// advance.
const RUN_ARGS: [&str; 2] = ["--max-log-bytes", "16MiB"];
/// Filled by some seconds of calls.
const SHORT_LOG: [&str; 2] = ["--max-log-bytes", "256KiB"];

/// A member of the cluster: a [`launcher::Node`] with a pid file, which is kept up to date by all
/// that starts or ends the process.
#[derive(Debug)]
pub(crate) struct Node {
    node: launcher::Node,
    /// The program for its next start, if there are two versions.
    other_kvnode: Option<PathBuf>,
    /// The file for its trace of applied entries, if wanted. It is outside the data directory,
    /// where no fault changes it.
    pub(crate) apply_trace: Option<PathBuf>,
    /// Holds the process id while the process runs, for other programs.
    pid_file: PathBuf,
    mark: String,
    down_since: Option<Instant>,
    /// More arguments of `kvnode run`, after a move to another address.
    peer_args: Vec<String>,
}

impl Deref for Node {
    type Target = launcher::Node;

    fn deref(&self) -> &launcher::Node {
        &self.node
    }
}

impl Node {
    /// The addresses for clients and peers of a node on this host.
    pub(super) fn addresses(host: &Host) -> [String; 2] {
        [CLIENT_PORT, PEER_PORT].map(|port| format!("{}:{port}", host.address))
    }

    pub(super) fn new(mut node: launcher::Node, options: &Options, mark: &str) -> Node {
        let has_short_log = options.short_logs && node.name.ends_with(['1', '3', '5', '7', '9']);
        node.run_args = match options.run_args.as_slice() {
            [] if has_short_log => SHORT_LOG.map(String::from).into(),
            [] => RUN_ARGS.map(String::from).into(),
            given => given.to_vec(),
        };
        Node {
            peer_args: Vec::new(),
            other_kvnode: options.other_kvnode.clone(),
            apply_trace: options
                .apply_traces
                .then(|| options.dir.join(format!("{}.applied.jsonl", node.name))),
            pid_file: options.dir.join(format!("{}.pid", node.name)),
            mark: mark.to_owned(),
            down_since: None,
            node,
        }
    }

    pub(super) fn down_since(&self) -> Option<Instant> {
        self.down_since
    }

    /// How the process ended, and the end of its log.
    pub(crate) fn last_words(&self) -> String {
        let ended = self.failed().map_or_else(
            || "runs".to_owned(),
            |status| format!("ended with {}", describe_exit(status)),
        );
        format!("{} {ended}{}", self.name, self.log_end(QUOTED_LINES))
    }

    /// Changes its address for peers from the next start on. `known`: where another node is, for
    /// the option `--peer`.
    pub(super) fn change_address(&mut self, known: Option<String>) {
        let old: SocketAddr = self.peer_addr.parse().expect("IP:PORT");
        let address =
            SocketAddr::new(old.ip(), old.port().checked_add(1).expect("not the last port"))
                .to_string();
        self.peer_args = vec!["--listen-peer".to_owned(), address.clone()];
        self.peer_args.extend(known.into_iter().flat_map(|known| ["--peer".to_owned(), known]));
        self.node.peer_addr = address;
    }

    /// `kvnode init`.
    pub(super) fn init(
        &self,
        processes: &Processes,
        host: &Host,
        members: &str,
    ) -> Result<(), Failure> {
        self.run_to_end(processes, host, self.init_command(members))
    }

    /// `kvnode init --join`, with the address of any member.
    pub(super) fn join(
        &self,
        processes: &Processes,
        host: &Host,
        member: &str,
    ) -> Result<(), Failure> {
        self.run_to_end(processes, host, self.join_command(member))
    }

    /// `kvnode recover`.
    pub(super) fn found_cluster(&self, processes: &Processes, host: &Host) -> Result<(), Failure> {
        let mut command = self.recover_command();
        // Older versions have no such option, and ignore the variable.
        command.envs(self.apply_trace.iter().map(|trace| ("KVNODE_APPLY_TRACE", trace)));
        self.run_to_end(processes, host, command)
    }

    fn run_to_end(
        &self,
        processes: &Processes,
        host: &Host,
        mut command: Command,
    ) -> Result<(), Failure> {
        command.env(MARK, &self.mark).stdout(Stdio::null()).stderr(Stdio::piped());
        let output = processes
            .spawn(&host.network, command)
            .and_then(Child::wait_with_output)
            .map_err(self.cannot("run kvnode"))?;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(Exit::Io.with_message(format!(
            "{}: kvnode ended with {}: {}",
            self.name,
            describe_exit(output.status),
            said.trim()
        )))
    }

    /// `kvnode run`. Appends to the existing log file.
    pub(super) fn start(&mut self, processes: &Processes, host: &Host) -> Result<(), Failure> {
        let mut command = self.run_command();
        // Nobody else is in this network. Older versions have no such option, and ignore the
        // variable.
        command.env(MARK, &self.mark).env("KVNODE_INSECURE", "true").args(&self.peer_args);
        if let Some(trace) = &self.apply_trace {
            command.arg("--apply-trace").arg(trace);
        }
        self.node
            .start(command, |command| processes.spawn(&host.network, command))
            .map_err(self.cannot("run kvnode"))?;
        if let Some(other) = &mut self.other_kvnode {
            std::mem::swap(other, &mut self.node.kvnode);
        }
        let down_since = self.down_since.take();
        let pid = self.pid().expect("it has just started");
        if let Err(error) = std::fs::write(&self.pid_file, format!("{pid}\n")) {
            // Other programs find the process only by this file: without it the node must not run.
            self.kill()?;
            self.down_since = down_since.or(self.down_since);
            return Err(self.cannot("write its pid file")(error));
        }
        Ok(())
    }

    /// SIGKILL without waiting for the end, so that several nodes end at one instant.
    pub(super) fn strike(&self) -> Result<(), Failure> {
        self.signal(Signal::SIGKILL).map_err(self.cannot("kill it"))
    }

    /// SIGKILL. Returns false if the process had already ended by itself.
    pub(super) fn kill(&mut self) -> Result<bool, Failure> {
        let was_killed = self.node.kill().map_err(self.cannot("kill it"))?;
        self.notice_down();
        Ok(was_killed)
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub(super) fn pause(&mut self) -> Result<(), Failure> {
        self.node.pause().map_err(self.cannot("signal it"))?;
        self.wait_for_stopped(true)
    }

    /// Sends SIGCONT and waits until the process runs. It is no error if the node runs already or
    /// has ended.
    pub(super) fn resume(&mut self) -> Result<(), Failure> {
        self.node.resume().map_err(self.cannot("signal it"))?;
        self.wait_for_stopped(false)
    }

    /// Whether it is stopped, according to /proc.
    pub(super) fn is_stopped(&self) -> bool {
        self.pid().is_some_and(|pid| is_stopped(pid.cast_signed()))
    }

    fn wait_for_stopped(&self, stopped: bool) -> Result<(), Failure> {
        let deadline = Instant::now() + SIGNAL_WAIT;
        while self.is_stopped() != stopped {
            if Instant::now() > deadline {
                return Err(Exit::Io.with_message(format!(
                    "{} does not {}",
                    self.name,
                    if stopped { "stop" } else { "continue" }
                )));
            }
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Sends SIGTERM, also to a stopped process.
    pub(super) fn ask_to_end(&mut self) {
        // it fails only if the process has ended, which is what we want
        let _ = self.node.terminate();
    }

    /// Waits for the end of a process that got SIGTERM.
    pub(super) fn wait_end(&mut self) {
        // what still runs is killed with the pid namespace
        let _ = self.node.wait_until(Instant::now() + END_WAIT);
        self.notice_down();
    }

    /// Notices an unexpected end of the process, for example by a SIGKILL from outside.
    pub(super) fn notice_end(&mut self) {
        let _ = self.node.try_wait(); // looked at again soon
        self.notice_down();
    }

    fn notice_down(&mut self) {
        if self.state() == ProcessState::Down && self.down_since.is_none() {
            self.down_since = Some(Instant::now());
            // it says where a process is, and there is none
            let _ = std::fs::remove_file(&self.pid_file);
        }
    }

    fn cannot(&self, what: &'static str) -> impl Fn(std::io::Error) -> Failure + use<> {
        let name = self.name.clone();
        move |error| Exit::Io.with_message(format!("{name}: cannot {what}: {error}"))
    }
}
