//! Locks a data directory for one process: a write lock on `DIR/lock`, which also holds the owner's
//! pid for people to read.
//!
//! It is a POSIX record lock. The kernel releases it when the process ends, however that happens,
//! so there are no stale locks; and children do not inherit it, so a child that outlives its node
//! cannot block the directory. It has two properties to respect: a process does not conflict with
//! itself, and closing *any* descriptor of the file releases the lock. So nothing else here opens
//! that file.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

pub(crate) const LOCK: &str = "lock";

/// Holds the lock on a data directory, and releases it when dropped.
#[derive(Debug)]
pub struct LockGuard {
    _file: File,
}

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("the data directory is in use by process {pid}")]
    Held { pid: i32 },
    #[error("lock: {0}")]
    Io(#[from] io::Error),
}

/// Locks a data directory for this process, without waiting.
///
/// # Errors
///
/// [`LockError::Held`] with the owner's pid if another process has the lock, and [`LockError::Io`]
/// if the lock file cannot be opened or locked.
pub fn lock(dir: &Path) -> Result<LockGuard, LockError> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(dir.join(LOCK))?;
    loop {
        match fcntl(&file, FcntlArg::F_SETLK(&whole_file())) {
            Ok(_) => break,
            Err(Errno::EACCES | Errno::EAGAIN) => {}
            Err(errno) => return Err(LockError::Io(errno.into())),
        }
        let mut holder = whole_file();
        fcntl(&file, FcntlArg::F_GETLK(&mut holder)).map_err(io::Error::from)?;
        if i32::from(holder.l_type) != libc::F_UNLCK {
            return Err(LockError::Held { pid: holder.l_pid });
        }
        // The owner has ended between the two calls.
    }
    // Errors are ignored, because a node must start on a full disk, too.
    let pid = format!("{}\n", std::process::id());
    let _ = file.write_all_at(pid.as_bytes(), 0).and_then(|()| file.set_len(pid.len() as u64));
    Ok(LockGuard { _file: file })
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "the constants are small; libc declares them wider than the fields they are for"
)]
fn whole_file() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use nix::fcntl::FdFlag;

    use super::*;

    const DIR: &str = "KVRAFT_TEST_LOCK_DIR";

    /// Tries to lock `dir` from a child process, and returns its report: `free`, or `held by PID`.
    fn try_elsewhere(dir: &Path) -> String {
        let this = std::env::current_exe().expect("a running program has a file");
        let test = "directory::lock::tests::lock_in_another_process";
        let output = Command::new(this)
            .args([test, "--exact", "--nocapture"])
            .env(DIR, dir)
            .output()
            .expect("it starts");
        let text = String::from_utf8_lossy_owned(output.stdout);
        text.lines()
            .find_map(|line| line.strip_prefix("lock is "))
            .unwrap_or_else(|| panic!("no answer in {text}"))
            .to_owned()
    }

    /// Tries to take the lock, and prints the result. This is not a test, but the child process of
    /// `try_elsewhere`.
    #[test]
    fn lock_in_another_process() {
        let Some(dir) = std::env::var_os(DIR) else { return };
        match lock(Path::new(&dir)) {
            Ok(_) => println!("\nlock is free"),
            Err(LockError::Held { pid }) => println!("\nlock is held by {pid}"),
            Err(LockError::Io(error)) => panic!("{error}"),
        }
    }

    #[test]
    fn a_second_process_is_refused_with_the_pid_of_the_holder() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let guard = lock(dir.path()).expect("nobody has it");
        let pid = std::process::id();
        // Another process must read it: opening and closing the file here would release the lock.
        let text = Command::new("cat")
            .arg(dir.path().join("lock"))
            .output()
            .expect("cat is everywhere")
            .stdout;
        assert_eq!(String::from_utf8_lossy(&text), format!("{pid}\n"));
        assert_eq!(try_elsewhere(dir.path()), format!("held by {pid}"));
        drop(guard);
        assert_eq!(
            try_elsewhere(dir.path()),
            "free",
            "and a pid left in the file by a dead process means nothing"
        );
    }

    #[test]
    fn a_child_that_inherits_the_open_file_does_not_hold_the_lock() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let guard = lock(dir.path()).expect("nobody has it");
        // Let the child inherit the descriptor. A lock of the open file (flock) would now live as
        // long as the child.
        fcntl(&guard._file, FcntlArg::F_SETFD(FdFlag::empty())).expect("it is open");
        let mut child = Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("cat is everywhere");
        assert_eq!(try_elsewhere(dir.path()), format!("held by {}", std::process::id()));
        drop(guard);
        let found = try_elsewhere(dir.path());
        drop(child.stdin.take());
        child.wait().expect("it ends with its input");
        assert_eq!(found, "free");
    }
}
