//! Wrong clocks for processes, with libfaketime. A process must load it when it starts.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use nix::mount::{MsFlags, mount};

const LIBRARY: &str = "libfaketimeMT.so.1";
const SHARED_MEMORY: &str = "/dev/shm";

/// The clock with which a process starts.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Clock {
    Real,
    /// The wall clock is off by the offset in this file: see [`set_offset`].
    Adjustable(PathBuf),
    /// All clocks run at this multiple of their speed.
    Rate(f64),
}

impl Clock {
    /// Gives this clock to a command. The caller must be in a mount namespace of its own.
    pub(crate) fn apply(&self, command: &mut Command) -> io::Result<()> {
        match self {
            Clock::Real => return Ok(()),
            Clock::Adjustable(file) => command
                .env("FAKETIME_TIMESTAMP_FILE", file)
                .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]),
            Clock::Rate(rate) => command
                .env("FAKETIME", format!("+0 x{rate}"))
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "0"),
        };
        command.env("LD_PRELOAD", library()?).env("NO_FAKE_STAT", "1");
        isolate_shared_memory()
    }
}

/// Sets the offset of the adjustable clock that reads `file`. Running processes see the jump at
/// once.
pub(crate) fn set_offset(file: &Path, ms: i64) -> io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, format!("{:+.3}\n", ms as f64 / 1e3))?;
    fs::rename(new, file)
}

/// Returns the path of libfaketime.
pub(crate) fn library() -> io::Result<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    [&debian, "/usr/lib64", "/usr/lib", "/usr/local/lib"]
        .into_iter()
        .map(|dir| Path::new(dir).join("faketime").join(LIBRARY))
        .find(|path| path.is_file())
        .ok_or_else(|| io::Error::other("libfaketime is missing: install the package libfaketime"))
}

/// Fails if libfaketime is known not to work for this process.
pub(crate) fn check_process(pid: i32) -> io::Result<()> {
    let program = PathBuf::from(format!("/proc/{pid}/exe"));
    if fs::read_link(&program).ok() == std::env::current_exe().ok() {
        return Ok(()); // it delays the node's system calls, and keeps the real clock
    }
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    if maps.contains("/libjemalloc") {
        // The two call each other at the start, and the program hangs.
        return refuse(&program, "linked with jemalloc");
    }
    check_program(&program)
}

/// Fails if the file of a program shows that libfaketime does not work for it.
pub(crate) fn check_program(program: &Path) -> io::Result<()> {
    /// The bytes by which a Go program is recognised: the type and owner fields of the ELF note
    /// with its build id.
    const GO_NOTE: &[u8] = b"\x04\0\0\0Go\0\0";
    /// The number of bytes that are read from an executable to tell whether libfaketime works for
    /// it. ELF notes and the loader's path are near the start of a file.
    const HEAD_LEN: u64 = 8192;
    let Ok(file) = File::open(program) else { return Ok(()) }; // its process may have ended
    let mut head = Vec::new();
    file.take(HEAD_LEN).read_to_end(&mut head)?;
    let has = |bytes: &[u8]| head.windows(bytes.len()).any(|window| window == bytes);
    if has(GO_NOTE) {
        refuse(program, "written in Go")
    } else if head.starts_with(b"\x7fELF") && !has(b"/ld") {
        refuse(program, "linked statically")
    } else {
        Ok(())
    }
}

fn refuse(program: &Path, why: &str) -> io::Result<()> {
    let name = fs::read_link(program).unwrap_or(program.into());
    Err(io::Error::other(format!("{} is {why}, so libfaketime cannot work", name.display())))
}

/// Mounts a private /dev/shm, which shows the directories of the real one. Otherwise killed
/// processes would leave the files of libfaketime behind.
fn isolate_shared_memory() -> io::Result<()> {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    if IS_DONE.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    let real = File::open(SHARED_MEMORY)?;
    mount(Some("chaos"), SHARED_MEMORY, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
    for entry in fs::read_dir(format!("/proc/self/fd/{}", real.as_raw_fd()))?.flatten() {
        if entry.path().is_dir() {
            let place = Path::new(SHARED_MEMORY).join(entry.file_name());
            fs::create_dir(&place)?;
            // That of another program may be gone by now.
            let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
            let _ = mount(Some(&entry.path()), &place, None::<&str>, flags, None::<&str>);
        }
    }
    Ok(())
}

/// A `date` process that runs under a skewed clock, so that the skew can be measured.
#[derive(Debug)]
pub(crate) struct Gauge(Child);

impl Gauge {
    pub(crate) fn start(clock: &Clock) -> io::Result<Gauge> {
        let mut command = Command::new("stdbuf");
        command.args(["-oL", "date", "-f", "-", "+%s%6N"]);
        clock.apply(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        launcher::spawn(command).map(Gauge)
    }

    /// Returns a lower bound on the clock's error in milliseconds, or `None` if `date` does not
    /// answer.
    pub(crate) fn error_ms(&mut self) -> Option<u64> {
        let now_us = || UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let before = now_us();
        let mut line = String::new();
        writeln!(self.0.stdin.as_mut()?, "now").ok()?;
        BufReader::new(self.0.stdout.as_mut()?).read_line(&mut line).ok()?;
        let shown: u128 = line.trim().parse().ok()?;
        u64::try_from(before.saturating_sub(shown).max(shown.saturating_sub(now_us())) / 1000).ok()
    }
}

impl Drop for Gauge {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
