//! Helpers that run other programs, read `/proc`, and retry until a server is ready.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::{Pid, SysconfVar, sysconf};
use tokio::time::{Instant, sleep, timeout};

/// The timeout of every wait. It is long enough for a node under valgrind, or for a restart with
/// much data, on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(120);

/// Runs `command` and returns its standard output. The exit code is ignored, because `du` fails
/// when a node deletes a file meanwhile.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Returns the first number with dots in the output of `program --version`.
pub(crate) fn version(program: &Path) -> Result<String> {
    let text = output(Command::new(program).arg("--version"))?;
    let word = text.split([' ', '=', '\n']).find(|word| word.contains('.'));
    Ok(word.context("no version")?.to_owned())
}

/// Returns the value in a line `name: value` of a file in `/proc`.
pub(crate) fn proc_field(file: &str, name: &str) -> Result<String> {
    let text = std::fs::read_to_string(format!("/proc/{file}"))?;
    let field = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
    Ok(field.with_context(|| format!("/proc/{file} has no {name}"))?.1.trim().to_owned())
}

pub(crate) fn proc_mib(file: &str, name: &str) -> Result<f64> {
    Ok(proc_field(file, name)?.trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}

/// Returns the processor time of a process and of its finished children, in seconds.
pub(crate) fn processor_seconds(pid: Pid) -> Result<f64> {
    // proc_pid_stat(5): utime, stime, cutime and cstime are the fields 14 to 17. The name of the
    // program is the second, and may contain spaces.
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, from_third) = text.rsplit_once(") ").context("no name of a program")?;
    let times = from_third.split(' ').skip(11).take(4).map(str::parse::<f64>);
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.context("no length of a tick")?;
    Ok(times.sum::<Result<f64, _>>()? / ticks_per_second as f64)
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
