//! What tests need from the machine, and what they report about it: skipped tests and repeated
//! runs.

mod facilities; // programs and privileges that some tests need

use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

pub use facilities::{missing_packages, python, python_environment, unmet_need};

/// The environment variable that names the file from which `cargo xtask test` makes its summary.
pub const NOTES: &str = "KVRAFT_NOTES";
/// The prefix of the line that reports a skipped test.
pub const SKIPPED: &str = "skipped: ";
/// A host whose lookup fails without a query to a name server, because no interface has that name.
pub const UNRESOLVABLE: &str = "[fe80::1%no-such]";
/// A host that is not loopback, and to which there is no route. It is bound to the loopback
/// interface, so no packet for it can leave this machine.
pub const UNROUTABLE: &str = "[fe80::1%lo]";

/// Returns whether the test `name` must be skipped because `facility` does not work here. If so, it
/// prints the test's name and what the machine lacks.
///
/// # Panics
///
/// Panics if `facility` is not a known name, or if the file that [`NOTES`] names cannot be written.
#[must_use]
pub fn lacks(facility: &str, name: &str) -> bool {
    let Some(need) = unmet_need(facility) else { return false };
    note(&format!("{SKIPPED}{name}: needs {need}"));
    true
}

/// Notes for the test summary that the current test has to retry its scenario, with the first line
/// of `reason`.
///
/// # Panics
///
/// Panics if the file that [`NOTES`] names cannot be written.
pub fn repeated(reason: impl Display) {
    let thread = std::thread::current();
    let reason = reason.to_string();
    println!("{reason}");
    note(&format!(
        "repeated: {}: {}",
        thread.name().unwrap_or("a test"),
        reason.lines().next().unwrap_or_default()
    ));
}

fn note(line: &str) {
    report(line);
    if let Some(path) = std::env::var_os(NOTES) {
        let file = std::fs::OpenOptions::new().append(true).open(path);
        // One write, because other tests append, too.
        file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()))
            .expect("the file of notes is writable");
    }
}

/// Prints a line even if the test passes, unlike `println!`.
pub fn report(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Returns the seed of all random choices in a test. It comes from `KVRAFT_SEED` or is random, and
/// is printed so that a failure can be repeated.
pub fn seed() -> u64 {
    let seed = std::env::var("KVRAFT_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(fresh_seed);
    println!("seed={seed} (KVRAFT_SEED={seed} draws the same again)");
    seed
}

pub fn fresh_seed() -> u64 {
    RandomState::new().hash_one(()) % 1_000_000_000
}

/// Returns the directory for the data of test nodes: `TMPDIR` if it is set, and otherwise one in
/// memory if possible.
pub fn temp_dir() -> PathBuf {
    memory_dir().filter(|_| std::env::var_os("TMPDIR").is_none()).unwrap_or_else(std::env::temp_dir)
}

/// Returns a file system in memory, if there is one that has 2 GiB free and can run programs.
///
/// On a busy disk a sync can take longer than an election timeout, and then a correct cluster is
/// unavailable. A disk would prove no more: a killed process leaves the page cache, so tests check
/// syncs with strace and with simulated disks.
pub fn memory_dir() -> Option<PathBuf> {
    const PROBE: &str = "test -w /dev/shm; test $(($(stat -f -c '%a * %S' /dev/shm) >> 30)) -ge 2
        ! grep ' /dev/shm ' /proc/mounts | tail -n 1 | grep -q noexec";
    static USABLE: LazyLock<bool> = LazyLock::new(|| succeeds(PROBE));
    USABLE.then(|| "/dev/shm".into())
}

fn succeeds(script: &str) -> bool {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    shell.status().expect("sh runs").success()
}
