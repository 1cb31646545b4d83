//! The lock on a cluster's directory. The kernel releases it when its owner ends, in whatever way.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

const LOCK: &str = "lock";
/// The interval between two attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An exclusive file lock on a cluster's directory, which is released when this is dropped.
pub(crate) struct Lock(#[expect(dead_code, reason = "held, not used")] Flock<File>);

/// Locks a cluster's directory, or returns `None` if another process holds the lock for all of
/// `wait`. Waiting helps because a killed process keeps the lock until its interfaces are removed.
///
/// # Errors
///
/// The lock file cannot be opened or locked.
pub(crate) fn take(dir: &Path, wait: Duration) -> io::Result<Option<Lock>> {
    let deadline = Instant::now() + wait;
    let mut file = OpenOptions::new().create(true).append(true).open(dir.join(LOCK))?;
    loop {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(Some(Lock(lock))),
            Err((_, Errno::EWOULDBLOCK)) if Instant::now() >= deadline => return Ok(None),
            Err((file, Errno::EWOULDBLOCK)) => file,
            Err((_, errno)) => return Err(errno.into()),
        };
        // sleeps because a wait for a lock has no deadline
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether process `pid` holds the lock on `dir`, according to the kernel. /proc/locks does
/// not tell: the kernel returns it in pieces, and when other locks are released in between, lines
/// are missing.
pub(crate) fn is_held_by(dir: &Path, pid: i32) -> io::Result<bool> {
    let inode = std::fs::metadata(dir.join(LOCK))?.ino();
    // it has ended, or belongs to another user
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fdinfo")) else { return Ok(false) };
    let mut open_files =
        files.flatten().filter_map(|file| std::fs::read_to_string(file.path()).ok());
    Ok(open_files.any(|file| file.lines().any(|line| names(line, pid, inode))))
}

/// Returns whether a line of /proc/PID/fdinfo/FD is a lock of this process on this inode. The
/// device is ignored: some file systems show another one there than elsewhere, and a process hardly
/// ever holds a lock on another file with the same inode number.
fn names(line: &str, pid: i32, inode: u64) -> bool {
    // lock:	1: FLOCK  ADVISORY  WRITE 29731 fe:00:8751219 0 EOF
    let words: Vec<&str> = line.split_whitespace().collect();
    let of_file =
        |word: &str| word.rsplit(':').next().is_some_and(|number| number == inode.to_string());
    matches!(
        words[..],
        ["lock:", _, "FLOCK", _, "WRITE", who, file, ..] if who == pid.to_string() && of_file(file)
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn only_the_process_that_locked_a_directory_is_reported_as_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let us = std::process::id().cast_signed();
        let held = take(dir.path(), Duration::ZERO).unwrap().unwrap();
        assert!(is_held_by(dir.path(), us).unwrap());
        assert!(!is_held_by(dir.path(), 1).unwrap());
        drop(held);
        assert!(!is_held_by(dir.path(), us).unwrap());
        let line = "lock:\t2: FLOCK  ADVISORY  WRITE 42 fe:00:77 0 EOF";
        assert!(
            names(line, 42, 77)
                && !names(line, 4, 77)
                && !names(line, 42, 7)
                && !names(&line.replace("FLOCK", "POSIX"), 42, 77)
        );
    }
    #[test]
    fn the_lock_holder_is_found_while_other_locks_are_taken_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let _held = take(dir.path(), Duration::ZERO).unwrap().unwrap();
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for number in 0..3 {
                let others = dir.path().join(number.to_string());
                let is_over = &is_over;
                scope.spawn(move || {
                    std::fs::create_dir(&others).unwrap();
                    while !is_over.load(Ordering::Relaxed) {
                        drop(take(&others, Duration::ZERO).unwrap().unwrap());
                    }
                });
            }
            let misses = (0..1000)
                .filter(|_| !is_held_by(dir.path(), std::process::id().cast_signed()).unwrap())
                .count();
            is_over.store(true, Ordering::Relaxed);
            assert_eq!(misses, 0);
        });
    }
}
