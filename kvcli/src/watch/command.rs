//! The command of `--exec`, which runs in a shell.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use data_encoding::BASE64;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use nodes::describe_exit;

use super::event::Event;
use super::signals::Signals;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output;
use crate::settings::Settings;

/// The time that the command has to finish after a signal.
const END_MAX: Duration = Duration::from_secs(5);

/// Runs the command for an event, and waits for its end. Returns whether it has succeeded; if not, that is reported, and the watch goes on.
pub(super) fn run(command: &OsStr, event: &Event<'_>, settings: &Settings, signals: &Signals) -> Result<bool, Failure> {
    let status = run_to_end(command, event, signals)?;
    if !status.success() {
        let key = event.key.as_ref().map(|key| format!(" {}", escape(key.name))).unwrap_or_default();
        let (event, position, exit) = (event.name, event.position.0, describe_exit(status));
        output::warn(settings.mode, &format!("the command for {event}{key} at position {position} failed: {exit}"));
    }
    Ok(status.success())
}

/// A signal that ends the watch ends the command, too.
fn run_to_end(command: &OsStr, event: &Event<'_>, signals: &Signals) -> Result<ExitStatus, Failure> {
    let mut child = start(command, event).context("cannot run the command").map_err(Failure::Local)?;
    loop {
        if let Some(status) = child.try_wait().context("cannot wait for the command").map_err(Failure::Local)? {
            signals.check()?; // the command may have ended the watch, with `kill $PPID`
            return Ok(status);
        }
        if let Err(failure) = signals.wait_child(None) {
            let signal = if let Failure::Stopped(signal) = failure { signal } else { Signal::SIGTERM };
            end(&mut child, signal, signals).context("cannot end the command").map_err(Failure::Local)?;
            return Err(failure);
        }
    }
}

fn start(command: &OsStr, event: &Event<'_>) -> anyhow::Result<Child> {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command).process_group(0); // so that a signal reaches all of its processes
    for name in ["KV_KEY", "KV_KEY_B64", "KV_VERSION"] {
        shell.env_remove(name);
    }
    shell.env("KV_EVENT", event.name).env("KV_POSITION", event.position.0.to_string());
    if let Some(key) = &event.key {
        match key.name.contains(&0) {
            true => shell.env("KV_KEY_B64", BASE64.encode(key.name)), // a variable ends at a zero byte
            false => shell.env("KV_KEY", OsStr::from_bytes(key.name)),
        };
        shell.env("KV_VERSION", key.version.to_string());
    }
    // A file, not a pipe: the command may read it or not.
    let mut input = File::from(memfd_create("value", MFdFlags::MFD_CLOEXEC)?);
    input.write_all(event.key.as_ref().and_then(|key| key.value).unwrap_or_default())?;
    input.rewind()?;
    shell.stdin(input);
    Ok(nodes::spawn(shell)?)
}

/// Sends the signal, and SIGKILL if that does not help in time, or if another signal comes.
fn end(child: &mut Child, signal: Signal, signals: &Signals) -> anyhow::Result<()> {
    let group = Pid::from_raw(child.id().cast_signed());
    let until = Instant::now() + END_MAX;
    killpg(group, signal)?;
    while child.try_wait()?.is_none() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || signals.wait_child(Some(left)).is_err() {
            killpg(group, Signal::SIGKILL)?;
            child.wait()?;
        }
    }
    Ok(())
}
