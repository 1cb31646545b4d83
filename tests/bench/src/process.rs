//! A server of another store, and what the starts of all servers need.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

/// Long enough for a node under valgrind on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Dropping it kills the process.
pub(crate) struct Process(Child);

impl Process {
    /// Runs it in `dir`, which is created and gets its log. `args` are separated by white space.
    pub(crate) fn start(program: &str, args: &str, dir: &Path) -> Result<Process> {
        std::fs::create_dir(dir)?;
        let log = File::create(dir.join("log"))?;
        let mut command = Command::new(program);
        command.args(args.split_whitespace()).current_dir(dir).stdout(log.try_clone()?).stderr(log);
        Ok(Process(launcher::spawn(command)?))
    }

    pub(crate) fn resident_mib_max(&self) -> Result<u64> {
        resident_mib_max(self.0.id())
    }
}

/// The most resident memory that a process has had.
pub(crate) fn resident_mib_max(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(kib.context("a server has ended")?.parse::<u64>()? >> 10)
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The first number with dots in the output of `program --version`.
pub(crate) fn version(program: &Path) -> Result<String> {
    let output = Command::new(program)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {}", program.display()))?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text
        .split([' ', '=', '\n'])
        .find(|word| word.contains('.'))
        .context("no version")?
        .to_owned())
}

pub(crate) fn free_addresses(count: usize) -> Result<Vec<String>> {
    Ok(launcher::free_addresses([127, 0, 0, 1].into(), count)?
        .iter()
        .map(ToString::to_string)
        .collect())
}

/// Repeats `attempt` until it succeeds.
pub(crate) async fn wait_for<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    wait_in_steps(Duration::from_millis(100), attempt).await
}

/// Repeats `attempt` until it succeeds, with this pause between the attempts.
pub(crate) async fn wait_in_steps<T>(
    pause: Duration,
    attempt: impl AsyncFn() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match timeout(WAIT_MAX, attempt()).await? {
            Err(_) if Instant::now() < deadline => sleep(pause).await,
            result => return result,
        }
    }
}
