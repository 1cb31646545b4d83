//! The supervisor: owns the cluster, and handles requests on its socket.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{Mode, umask};
use serde_json::{Value, json};

use super::args::UpArgs;
use super::control::{Request, SOCKET};
use crate::cluster::Cluster;
use crate::cluster::active::Until;
use crate::cluster::local::Options;
use crate::cluster::local::disks::DiskBackend;
use crate::exit::{Exit, Failure, Reply};
use crate::fault::Fault;
use crate::process::Process;

/// The interval at which the supervisor looks for nodes that have exited and faults that are due to
/// be healed.
const TURN_MS: u8 = 10;
/// How long a command may take to send its request after it has connected: the machine may be busy.
const REQUEST_WAIT: Duration = Duration::from_secs(10);

struct Supervisor {
    cluster: Cluster,
    seed: u64,
    /// The process of `--with`, whose exit stops the cluster.
    with: Option<Process>,
}

pub(super) fn supervise(args: UpArgs) -> Result<Exit, Failure> {
    let _ = nix::unistd::setsid(); // a terminal that is closed must not end us
    umask(Mode::from_bits_truncate(0o077)); // only the owner may use the socket
    let dir = args.dir.clone();
    let started = start(args);
    let (mut supervisor, listener) = match started {
        Ok(started) => started,
        Err(failure) => {
            let code = failure.exit;
            tell(&Reply::of(Err(failure)));
            return Ok(code); // `chaos up` prints the message
        }
    };
    let status = supervisor.status();
    if !tell(&Reply::of(status)) {
        return Ok(Exit::Passed); // the process that asked for it has ended
    }
    close_stdout();
    supervisor.serve(&listener, &dir)
}

fn start(args: UpArgs) -> Result<(Supervisor, UnixListener), Failure> {
    let find = |pid: u32| {
        let missing =
            || Exit::Usage.with_message(format!("--with {pid}: there is no such process"));
        Process::find(pid.cast_signed()).ok_or_else(missing)
    };
    let with = args.with.map(find).transpose()?;
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    let disk_backend = match args.file_system {
        Some(file_system) => DiskBackend::devices(file_system, "--file-system")?,
        // On a block device, the files of another system would be hidden from the user's shell.
        None if args.system.system.is_some() => DiskBackend::without_devices(),
        None => DiskBackend::best(),
    };
    let options = Options {
        kvnode: args.kvnode,
        other_kvnode: None,
        dir: args.dir.clone(),
        nodes: args.nodes,
        clients: args.clients,
        disk: None,
        disk_backend,
        run_args: args.run_args,
        short_logs: false,
        apply_traces: false,
        adjustable_clocks: false,
        backend: args.net,
        seed,
        epoch: Instant::now(),
    };
    let mut cluster = Cluster::start(options, args.system.load()?)?;
    cluster.set_up(args.wait)?;
    let listener = listen(&args.dir)
        .map_err(|error| Exit::Io.with_message(format!("cannot listen to commands: {error}")))?;
    Ok((Supervisor { cluster, seed, with }, listener))
}

fn listen(dir: &Path) -> io::Result<UnixListener> {
    use std::os::fd::AsRawFd as _;
    let directory = File::open(dir)?;
    // We have the lock, so an old socket is stale.
    let _ = std::fs::remove_file(dir.join(SOCKET));
    // The path of a socket may not be longer than 107 bytes, that of a directory may.
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Sends the result of the start to `chaos up` on standard output. Returns whether it could be
/// written.
fn tell(reply: &Reply) -> bool {
    let line = serde_json::to_string(reply).unwrap_or_default();
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).is_ok()
}

/// Redirects standard output to /dev/null, because no process reads it any more.
fn close_stdout() {
    if let Ok(null) = OpenOptions::new().write(true).open("/dev/null") {
        let _ = nix::unistd::dup2_stdout(&null);
    }
}

impl Supervisor {
    fn serve(&mut self, listener: &UnixListener, dir: &Path) -> Result<Exit, Failure> {
        loop {
            let mut descriptors = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
            // interrupted or not, the next turn is due
            let _ = poll(&mut descriptors, PollTimeout::from(TURN_MS));
            if let Err(failure) = self.cluster.turn() {
                // Keep serving, so that the remaining faults can still be healed.
                let _ = writeln!(io::stderr(), "chaos: {failure}");
            }
            if self.with.is_some_and(Process::has_ended) {
                self.cluster.stop()?;
                remove_socket(dir);
                return Ok(Exit::Passed);
            }
            let Ok((stream, _)) = listener.accept() else { continue };
            if self.answer(stream, dir) {
                return Ok(Exit::Passed);
            }
        }
    }

    /// Handles one request; returns whether the supervisor must end.
    fn answer(&mut self, stream: UnixStream, dir: &Path) -> bool {
        let Some(request) = read(&stream) else { return false };
        let is_last = matches!(request, Request::Down);
        let outcome = self.act(request);
        let is_over = is_last && outcome.is_ok();
        if is_over {
            remove_socket(dir);
        }
        let line = serde_json::to_string(&Reply::of(outcome)).unwrap_or_default();
        let _ = writeln!(&stream, "{line}"); // the client may have disconnected
        if is_over {
            // `chaos down` waits for this connection to close, so keep it open until we exit.
            std::mem::forget(stream);
        }
        is_over
    }

    fn act(&mut self, request: Request) -> Result<Value, Failure> {
        let internal = |error: serde_json::Error| Exit::Internal.with_message(error);
        match request {
            Request::Inject { words, lasts_ms } => {
                let fault = Fault::parse(&words).map_err(|why| Exit::Usage.with_message(why))?;
                let until =
                    lasts_ms.map(Duration::from_millis).map_or(Until::Healed, Until::Elapsed);
                let injected = self.cluster.inject(&fault, until)?;
                serde_json::to_value(injected).map_err(internal)
            }
            Request::Heal { id: Some(id) } => {
                serde_json::to_value([self.cluster.heal(id)?]).map_err(internal)
            }
            Request::Heal { id: None } => {
                serde_json::to_value(self.cluster.heal_all()?).map_err(internal)
            }
            Request::Status => self.status(),
            Request::Host { name } => self.namespaces_of(&name),
            Request::Down => self.cluster.stop().map(|()| Value::Null),
        }
    }

    fn status(&mut self) -> Result<Value, Failure> {
        self.cluster.turn()?;
        // Nodes may take seconds to answer, and `chaos status` must not prolong faults.
        let monitor = self.cluster.monitor().clone();
        let names = self.cluster.layout().node_names().to_vec();
        let (sender, answer) = mpsc::channel();
        std::thread::spawn(move || sender.send(monitor.health(&names)));
        let health = loop {
            match answer.recv_timeout(Duration::from_millis(TURN_MS.into())) {
                Ok(health) => break health?,
                Err(_) => self.cluster.turn()?,
            }
        };
        let mut status = super::status::describe(&mut self.cluster, &health)?;
        status["seed"] = json!(self.seed);
        status["pid"] = json!(std::process::id());
        Ok(status)
    }

    fn namespaces_of(&self, name: &str) -> Result<Value, Failure> {
        let local = self.cluster.local().expect("we have started it");
        let network = local.network();
        let found = network.find(name).ok_or_else(|| {
            let known: Vec<&str> = network.hosts().iter().map(|host| host.name.as_str()).collect();
            Exit::Usage.with_message(format!("unknown host {name}: try {}", known.join(", ")))
        })?;
        let http: Vec<_> =
            local.nodes().iter().filter_map(|node| node.http_addr.as_deref()).collect();
        let us = std::process::id();
        Ok(json!({
            "user": format!("/proc/{us}/ns/user"), "mount": format!("/proc/{us}/ns/mnt"),
                "network": network.hosts()[found].network.path(),
            "processes": format!("/proc/{}/ns/pid", local.holder()),
                "endpoints": self.cluster.monitor().contact.endpoints.join(","),
            "mark": local.mark(), "http": http.join(","),
            "is_held": self.cluster.is_held(found),
        }))
    }
}

fn remove_socket(dir: &Path) {
    let _ = std::fs::remove_file(dir.join(SOCKET)); // a stale socket is harmless
}

fn read(stream: &UnixStream) -> Option<Request> {
    stream.set_nonblocking(false).ok()?;
    stream.set_read_timeout(Some(REQUEST_WAIT)).ok()?;
    stream.set_write_timeout(Some(REQUEST_WAIT)).ok()?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}
