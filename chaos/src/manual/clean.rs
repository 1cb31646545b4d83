//! `chaos clean`: removes what a killed `chaos` may have left.
//!
//! Namespaces, interfaces, rules and mounts end with the processes in them. So processes are killed
//! first, then files are restored.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use cli::words::quote;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::args::CleanArgs;
use super::control::{Connection, Request, SOCKET};
use crate::cluster::local::PID;
use crate::cluster::lock;
use crate::exit::{Exit, Failure};
use crate::host::namespaces;
use crate::journal::{self, Journal, MARK, Undo};

/// How long a killed `chaos` may take to end: the kernel has to remove its interfaces.
const LOCK_WAIT: Duration = Duration::from_secs(10);
/// How long killed processes may take to end: a slow disk can delay that.
const END_WAIT: Duration = Duration::from_secs(30);

pub(super) fn clean(args: &CleanArgs) -> Result<Exit, Failure> {
    let dir = &args.dir.dir;
    let shown = &quote(dir.as_os_str().as_encoded_bytes());
    let cannot = |what: &'static str| {
        move |error: io::Error| Exit::Io.with_message(format!("cannot {what}: {error}"))
    };
    if !dir.is_dir() {
        return Err(Exit::Usage.with_message(format!("{shown}: no such directory")));
    }
    // Every chaos writes its journal first: without one, no file in this directory is ours.
    if !dir.join(journal::FILE).is_file() {
        return Err(Exit::Usage.with_message(format!(
            "{shown} is not a directory of chaos: it has no {}",
            journal::FILE
        )));
    }
    let is_up = || {
        Exit::Usage.with_message(format!(
            "the cluster in {shown} is up: run `chaos down --dir {shown}`, or add --force"
        ))
    };
    if args.force {
        kill_supervisor(dir)?;
    } else if answers(dir) {
        return Err(is_up());
    }
    let deadline = Instant::now() + END_WAIT;
    let _lock = lock::take(dir, LOCK_WAIT).map_err(cannot("take the lock"))?.ok_or_else(is_up)?;
    let open = journal::pending_steps(dir).map_err(cannot("read the undo journal"))?;
    let had_cluster = journal::had_cluster(dir).map_err(cannot("read the undo journal"))?;
    let mut journal = Journal::open(dir).map_err(cannot("write the undo journal"))?;
    let mut out = io::stdout().lock();
    // Processes first: no process may use a file while it is restored.
    for (_, undo) in &open {
        if let Undo::EndMarked(mark) = undo {
            let count = end_marked(mark, deadline)?;
            if count > 0 {
                writeln!(out, "processes killed: {count}")?;
            }
        }
    }
    // Damaged files may be on the nodes' disks.
    let mut images = Vec::new();
    for (id, undo) in &open {
        if let Undo::Unpack(image) = undo {
            if images.is_empty() {
                namespaces::enter()?;
            }
            images.push((*id, image.open().map_err(cannot("mount a node's disk"))?));
        }
    }
    // Files are restored in order, because a name may have been used for another file since.
    for (id, undo) in &open {
        undo.files().map_err(cannot("restore files"))?;
        match undo {
            Undo::EndMarked(_) => {}
            Undo::Unpack(_) => continue,
            Undo::MoveBack { to, .. } => writeln!(out, "restored {}", to.display())?,
            Undo::PutBack { file, .. } => {
                writeln!(out, "restored the content of {}", file.display())?
            }
        }
        journal.end(*id).map_err(cannot("write the undo journal"))?;
    }
    for (id, image) in images {
        image.unpack().map_err(cannot("move a node's data out of its disk"))?;
        journal.end(id).map_err(cannot("write the undo journal"))?;
    }
    if had_cluster {
        for entry in std::fs::read_dir(dir).map_err(cannot("read the directory"))? {
            let entry = entry.map_err(cannot("read the directory"))?;
            if entry.file_name().to_str().is_some_and(is_runtime_file) {
                std::fs::remove_file(entry.path()).map_err(cannot("remove a stale file"))?;
            }
        }
    }
    writeln!(out, "{shown} is clean")?;
    Ok(Exit::Passed)
}

/// Returns whether `name` is a file that only a running cluster needs: the control socket, the pid
/// file of chaos or of a node, or the file with the delay of a disk.
fn is_runtime_file(name: &str) -> bool {
    let node = name
        .strip_prefix('n')
        .and_then(|rest| rest.strip_suffix(".pid").or(rest.strip_suffix(".delay")));
    name == SOCKET
        || name == PID
        || node.is_some_and(|number| {
            !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
        })
}

/// Returns whether the supervisor, the background process of `chaos up`, answers on its socket in
/// `dir`. A killed one may still exist for a moment, but does not answer.
fn answers(dir: &Path) -> bool {
    Connection::to(dir)
        .and_then(|mut connection| connection.ask(&Request::Host { name: "chaos".into() }))
        .is_ok()
}

/// Kills the background process of `chaos up` that owns the cluster in `dir`, if there is one.
fn kill_supervisor(dir: &Path) -> Result<(), Failure> {
    if lock::take(dir, Duration::ZERO).is_ok_and(|lock| lock.is_some()) {
        return Ok(());
    }
    let pid = std::fs::read_to_string(dir.join(PID))
        .ok()
        .and_then(|text| text.trim().parse::<i32>().ok());
    let pid = pid.ok_or_else(|| {
        Exit::Io.with_message("the cluster is up, but its pid file has no process id")
    })?;
    // A pid file can be stale, and its process id can belong to another program by now.
    let cannot = |error: io::Error| {
        Exit::Io
            .with_message(format!("cannot determine which process uses {}: {error}", dir.display()))
    };
    if !lock::is_held_by(dir, pid).map_err(cannot)? {
        return Err(Exit::Io.with_message(format!(
            "{} is in use, but not by process {pid} of its pid file",
            dir.display()
        )));
    }
    match kill(Pid::from_raw(pid), Signal::SIGKILL) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(errno) => Err(Exit::Io.with_message(format!("cannot kill the supervisor: {errno}"))),
    }
}

/// Kills all processes whose environment variable `CHAOS_RUN` equals `mark`, until none is left;
/// returns how many there were.
fn end_marked(mark: &str, deadline: Instant) -> Result<usize, Failure> {
    let mut seen = std::collections::BTreeSet::new();
    loop {
        let marked = marked(mark)
            .map_err(|error| Exit::Io.with_message(format!("cannot read /proc: {error}")))?;
        if marked.is_empty() {
            return Ok(seen.len());
        }
        if Instant::now() > deadline {
            return Err(Exit::Io.with_message(format!("these processes did not exit: {marked:?}")));
        }
        for pid in marked {
            seen.insert(pid);
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL); // it may have ended meanwhile
        }
        // sleeps because nobody tells when a process that is not our child ends, or has started
        // another
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the ids of the other processes whose `CHAOS_RUN` equals `mark`. Processes of other users
/// are skipped: we may not read their environment, and none is ours.
fn marked(mark: &str) -> procfs::ProcResult<Vec<i32>> {
    let is_marked = |process: &procfs::process::Process| {
        process.environ().is_ok_and(|all| all.get(OsStr::new(MARK)).is_some_and(|it| it == mark))
    };
    let pids = procfs::process::all_processes()?.flatten().filter(is_marked).map(|it| it.pid);
    Ok(pids.filter(|pid| *pid != std::process::id().cast_signed()).collect())
}

#[cfg(test)]
mod tests {
    use super::is_runtime_file;

    #[test]
    fn only_the_control_socket_and_cluster_pid_files_count_as_runtime_files() {
        for ours in ["control", "pid", "n1.pid", "n12.pid", "n1.delay"] {
            assert!(is_runtime_file(ours), "{ours}");
        }
        for other in [
            "sshd.pid",
            "n.pid",
            "n1x.pid",
            "n1.pid.old",
            "n-1.pid",
            "control.pid",
            "pids",
            "undo.jsonl",
            "n1",
        ] {
            assert!(!is_runtime_file(other), "{other}");
        }
    }
}
