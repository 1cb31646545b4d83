//! A node of the cluster: a process on its own host.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use launcher::{ProcessState, describe_exit};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::Options;
use super::disks::Disk;
use crate::cluster::health::Job;
use crate::exit::{Exit, Failure};
use crate::host::clock::{self, Clock};
use crate::host::namespaces::Host;
use crate::host::processes::{HostProcesses, Processes};
use crate::journal::MARK;
use crate::process::Process;
use crate::system::Deployment;

const CLIENT_PORT: u16 = 7117;
const PEER_PORT: u16 = 7217;
const HTTP_PORT: u16 = 7317;
/// The time limit of the shell commands that initialise a node (`prepare`) or a cluster (`setup`)
/// of a system other than kvraft.
pub(super) const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to exit after SIGTERM.
const END_WAIT: Duration = Duration::from_secs(5);
/// How long the kernel may take to stop or to resume a process.
const SIGNAL_WAIT: Duration = Duration::from_secs(5);
/// The number of log lines in an error message.
const QUOTED_LINES: usize = 6;
/// The default arguments of `kvnode run`, which keep disk usage low. Segments are a quarter of this
/// size, and are filled with zeros in advance.
const RUN_ARGS: [&str; 2] = ["--max-log-bytes", "16MiB"];
/// The arguments of `kvnode run` for a log so short that a few seconds of writes fill it.
const SHORT_LOG: [&str; 2] = ["--max-log-bytes", "256KiB"];

/// A member of the cluster: a [`launcher::Node`] with a pid file, which is updated whenever the
/// process starts or exits.
#[derive(Debug)]
pub(crate) struct Node {
    node: launcher::Node,
    /// The version of `kvnode` that the node switches to at its next start, if the run alternates
    /// between two versions.
    other_kvnode: Option<PathBuf>,
    /// The file for the node's trace of applied entries, if wanted. It is outside the data
    /// directory, where no fault changes it.
    pub(crate) apply_trace: Option<PathBuf>,
    /// The file in which other programs find the node's process id while it runs.
    pid_file: PathBuf,
    mark: String,
    down_since: Option<Instant>,
    /// The extra arguments of `kvnode run` that set the node's new peer address after the fault
    /// `move`.
    peer_args: Vec<String>,
    /// The node's HTTP address as `HOST:PORT`, or `None` if it is not a kvnode.
    pub(crate) http_addr: Option<String>,
    /// The third-party system, such as etcd, that this node runs, and the node's index in it. It is
    /// `None` for a kvnode.
    deployment: Option<(Arc<Deployment>, usize)>,
    /// All processes on the node's host, which are killed and paused together.
    pub(super) processes: HostProcesses,
    /// The real or skewed clock that the node's process gets at its next start.
    pub(super) clock: Clock,
}

impl Deref for Node {
    type Target = launcher::Node;

    fn deref(&self) -> &launcher::Node {
        &self.node
    }
}

impl Node {
    /// Returns the addresses for clients and peers of a node on this host.
    pub(super) fn addresses(host: &Host) -> [String; 2] {
        [CLIENT_PORT, PEER_PORT].map(|port| format!("{}:{port}", host.address))
    }

    pub(super) fn new(
        mut node: launcher::Node,
        host: &Host,
        disk: &Disk,
        options: &Options,
        mark: &str,
    ) -> Node {
        let has_short_log = options.short_logs && node.name.ends_with(['1', '3', '5', '7', '9']);
        node.run_args = match options.run_args.as_slice() {
            [] if has_short_log => SHORT_LOG.map(String::from).into(),
            [] => RUN_ARGS.map(String::from).into(),
            given => given.to_vec(),
        };
        node.wrapper.clone_from(&disk.wrapper);
        node.data_dir.clone_from(&disk.data_dir);
        let mut words = options.run_args.iter().flat_map(|arg| arg.split('='));
        let listen_http = words.find(|word| *word == "--listen-http").and_then(|_| words.next());
        let http_port = listen_http.and_then(|listen| listen.rsplit(':').next()?.parse().ok());
        Node {
            http_addr: Some(format!("{}:{}", host.address, http_port.unwrap_or(HTTP_PORT))),
            deployment: None,
            processes: HostProcesses::of(&host.network),
            clock: Clock::Real,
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

    /// Turns this node into node `number` of a system other than kvraft.
    pub(super) fn deploy(&mut self, deployment: &Arc<Deployment>, number: usize) {
        self.node.client_addr =
            format!("{}:{}", deployment.nodes[number].address, deployment.system.port);
        self.node.peer_addr.clear();
        self.http_addr = None;
        self.apply_trace = None;
        self.deployment = Some((Arc::clone(deployment), number));
    }

    /// Sets the node's wall clock: at once if that is adjustable, otherwise from the next start on.
    pub(super) fn set_clock_offset(&mut self, ms: i64) -> Result<(), Failure> {
        clock::library().map_err(|error| Exit::Unsupported.with_message(error))?;
        let file = self.pid_file.with_extension("clock");
        clock::set_offset(&file, ms).map_err(self.cannot("set its clock"))?;
        self.clock = Clock::Adjustable(file);
        Ok(())
    }

    pub(crate) fn is_kvnode(&self) -> bool {
        self.deployment.is_none()
    }

    pub(super) fn down_since(&self) -> Option<Instant> {
        self.down_since
    }

    /// Describes whether the node runs or how it exited, followed by the last lines of its log.
    pub(crate) fn describe_state(&self) -> String {
        let ended = self.failed().map_or_else(
            || "runs".to_owned(),
            |status| format!("ended with {}", describe_exit(status)),
        );
        format!("{} {ended}{}", self.name, self.log_end(QUOTED_LINES))
    }

    /// Moves the node's peer address to the next port, from its next start on. `known` is a
    /// bootstrap address for `--peer`.
    pub(super) fn change_address(&mut self, known: Option<String>) {
        let old: SocketAddr = self.peer_addr.parse().expect("IP:PORT");
        let address =
            SocketAddr::new(old.ip(), old.port().checked_add(1).expect("not the last port"))
                .to_string();
        self.peer_args = vec!["--listen-peer".to_owned(), address.clone()];
        self.peer_args.extend(known.into_iter().flat_map(|known| ["--peer".to_owned(), known]));
        self.node.peer_addr = address;
    }

    /// Creates the node's data directory.
    pub(super) fn init(
        &self,
        processes: &Processes,
        host: &Host,
        members: &str,
    ) -> Result<(), Failure> {
        let Some((deployment, number)) = &self.deployment else {
            return self.run_to_end(processes, host, self.init_command(members));
        };
        std::fs::create_dir_all(&self.data_dir).map_err(self.cannot("create its directory"))?;
        let Some(prepare) = &deployment.system.prepare else { return Ok(()) };
        let job = Job::start(processes, &host.network, deployment.command(prepare, *number))
            .map_err(self.cannot("prepare it"))?;
        job.finish(Instant::now() + PREPARE_TIMEOUT).map(drop).map_err(|why| {
            // Otherwise the next start would take it for prepared.
            let _ = std::fs::remove_dir_all(&self.data_dir);
            Exit::Io.with_message(format!("{}: the command `prepare` {why}", self.name))
        })
    }

    /// Runs `kvnode init --join` for this node. `members` holds the peer addresses of existing
    /// members, separated by commas.
    pub(super) fn join(
        &self,
        processes: &Processes,
        host: &Host,
        members: &str,
    ) -> Result<(), Failure> {
        self.run_to_end(processes, host, self.join_command(members))
    }

    /// Runs `kvnode recover` on the node's data directory.
    pub(super) fn recover_cluster(
        &self,
        processes: &Processes,
        host: &Host,
    ) -> Result<(), Failure> {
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

    fn start_command(&self) -> Command {
        if let Some((deployment, number)) = &self.deployment {
            return deployment.start(*number, &self.wrapper);
        }
        let mut command = self.run_command();
        // The network is private, so TLS is not needed. Older versions have no such option, and
        // ignore the variable.
        command.env(MARK, &self.mark).env("KVNODE_INSECURE", "true").args(&self.peer_args);
        if let Some(trace) = &self.apply_trace {
            command.arg("--apply-trace").arg(trace);
        }
        if let Some(http) = &self.http_addr {
            command.env("KVNODE_LISTEN_HTTP", http).env("KVNODE_ADVERTISE_HTTP", http);
        }
        command
    }

    /// Starts the node's processes. They append to the existing log file.
    pub(super) fn start(&mut self, processes: &Processes, host: &Host) -> Result<(), Failure> {
        let mut command = self.start_command();
        self.clock.apply(&mut command).map_err(self.cannot("set its clock"))?;
        self.node.start(command, |command| processes.spawn(&host.network, command)).map_err(
            self.cannot(if self.deployment.is_some() { "start it" } else { "run kvnode" }),
        )?;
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

    /// Signals the node to die without waiting for it, so that several nodes can be killed at the
    /// same instant. Call `kill` afterwards.
    pub(super) fn begin_kill(&self) -> Result<(), Failure> {
        if let Some(pid) = self.pid() {
            let signal = if self.deployment.is_some() { Signal::SIGSTOP } else { Signal::SIGKILL };
            killpg(Pid::from_raw(pid.cast_signed()), signal)
                .map_err(|errno| self.cannot("kill it")(errno.into()))?;
        }
        Ok(())
    }

    /// Sends SIGKILL to every process of the node without waiting for them. Call `kill` afterwards.
    pub(super) fn send_kill(&self) {
        // Stopped first: a shell must not see its children end.
        self.processes.signal(Signal::SIGSTOP);
        self.processes.signal(Signal::SIGKILL);
    }

    /// Kills the node with SIGKILL, and waits for it. Returns false if the process had already
    /// ended by itself.
    pub(super) fn kill(&mut self) -> Result<bool, Failure> {
        if self.deployment.is_some() {
            // Stopped first: the shell must not see its children end.
            self.begin_kill()?;
            self.processes.kill();
        }
        let was_killed = self.node.kill().map_err(self.cannot("kill it"))?;
        self.notice_down();
        Ok(was_killed)
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub(super) fn pause(&mut self) -> Result<(), Failure> {
        self.node.pause().map_err(self.cannot("signal it"))?;
        self.processes.signal(Signal::SIGSTOP);
        self.wait_after_signal("stop", || self.is_stopped())
    }

    /// Sends SIGCONT and waits until the process runs. It is no error if the node runs already or
    /// has ended.
    pub(super) fn resume(&mut self) -> Result<(), Failure> {
        self.node.resume().map_err(self.cannot("signal it"))?;
        self.processes.signal(Signal::SIGCONT);
        self.wait_after_signal("continue", || !self.is_stopped())
    }

    /// Returns whether the node's process is stopped, according to /proc.
    pub(super) fn is_stopped(&self) -> bool {
        self.pid().and_then(|pid| Process::find(pid.cast_signed())).is_some_and(Process::is_stopped)
    }

    fn wait_after_signal(&self, action: &str, is_done: impl Fn() -> bool) -> Result<(), Failure> {
        let deadline = Instant::now() + SIGNAL_WAIT;
        while !is_done() {
            if Instant::now() > deadline {
                return Err(Exit::Io
                    .with_message(format!("{} did not {action} after the signal", self.name,)));
            }
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Sends SIGTERM, also to a stopped process.
    pub(super) fn terminate(&mut self) {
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
    pub(super) fn poll_exit(&mut self) {
        let _ = self.node.try_wait(); // after an error, the next turn tries again
        self.notice_down();
    }

    /// Cleans up once after the node has exited: kills what is left on its host, and removes its
    /// pid file.
    fn notice_down(&mut self) {
        if self.state() == ProcessState::Down && self.down_since.is_none() {
            self.down_since = Some(Instant::now());
            self.processes.kill();
            // Other programs must not find the id of a process that has exited.
            let _ = std::fs::remove_file(&self.pid_file);
        }
    }

    fn cannot(&self, what: &'static str) -> impl Fn(std::io::Error) -> Failure + use<> {
        let name = self.name.clone();
        move |error| Exit::Io.with_message(format!("{name}: cannot {what}: {error}"))
    }
}
