//! A slow disk for running processes: strace attaches to them and delays their syncs.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use tempfile::NamedTempFile;

use super::programs;

/// The system calls that are delayed.
const SYNCS: &str = "fsync,fdatasync,sync_file_range,msync";
/// How long strace may take to attach.
const ATTACH_WAIT: Duration = Duration::from_secs(10);

/// An strace process that delays the syncs of other processes until it is dropped.
#[derive(Debug)]
pub(crate) struct SlowDisk {
    strace: Child,
    log: NamedTempFile,
}

impl SlowDisk {
    /// Delays every sync of these processes and of their future children. The log is kept in `dir`.
    ///
    /// # Errors
    ///
    /// strace is not installed, or cannot attach.
    pub(crate) fn attach(
        pids: &[i32],
        delay: Duration,
        dir: &std::path::Path,
    ) -> io::Result<SlowDisk> {
        let missing = || io::Error::other("strace is not installed: install the package strace");
        let mut command = Command::new(programs::tool("strace").ok_or_else(missing)?);
        let log = NamedTempFile::with_prefix_in("strace-", dir)?;
        command
            .args(["-f", "-esignal=none", &format!("-etrace={SYNCS}")])
            .arg(format!("-einject={SYNCS}:delay_enter={}", delay.as_micros()))
            .args(pids.iter().map(|pid| format!("-p{pid}")))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.reopen()?);
        let mut disk = SlowDisk { strace: launcher::spawn(command)?, log };
        let deadline = Instant::now() + ATTACH_WAIT;
        while !disk.output().contains(" attached") {
            if disk.strace.try_wait()?.is_some() || Instant::now() > deadline {
                return Err(io::Error::other(format!(
                    "strace cannot attach: {}",
                    disk.output().trim()
                )));
            }
            // sleeps because a file gives no notification when it grows
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(disk)
    }

    /// Returns the number of syncs that were delayed so far.
    pub(crate) fn delayed(&self) -> u64 {
        let output = self.output();
        SYNCS.split(',').map(|call| output.matches(&format!("{call}(")).count() as u64).sum()
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // The kernel lets the processes continue when their tracer ends.
        let _ = self.strace.kill().and_then(|()| self.strace.wait());
    }
}
