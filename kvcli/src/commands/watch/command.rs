//! Runs the command of `watch --exec` in a shell.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;
use std::time::Duration;

use cli::escape;
use data_encoding::BASE64;
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::event::Event;
use super::signals::Signals;
use crate::command_line::settings::Settings;
use crate::failure::Failure;
use crate::output;
use crate::supervisor::{Order, Supervised};

/// The time that the `--exec` command has to finish after a signal.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Runs the `--exec` command for an event, and waits for its end. Returns whether it has succeeded;
/// if not, that is reported, and the watch goes on.
pub(super) fn run(
    command: &OsStr,
    event: &Event<'_>,
    settings: &Settings,
    signals: &Signals,
) -> Result<bool, Failure> {
    let words = ["sh".as_ref(), "-c".as_ref(), command];
    let report =
        signals.wait_for(Supervised::start(&words, &[Order::Grace(GRACE_PERIOD)], |shell| {
            settings.pass_config_to(shell)?;
            pass_event(event, shell)
        })?)?;
    if let Some(error) = report.error {
        return Err(Failure::Local(anyhow::anyhow!("cannot run sh: {error}")));
    }
    if report.code != 0 {
        let key =
            event.key.as_ref().map(|key| format!(" {}", escape(key.name))).unwrap_or_default();
        let position = event.position.0;
        let code = report.code;
        let event = event.name;
        output::warn(
            settings.mode,
            &format!(
                "the command for {event}{key} at position {position} failed: exit code {code}"
            ),
        );
    }
    Ok(report.code == 0)
}

/// Passes an event to the shell: its details in `KV_` environment variables, and its value on
/// standard input.
fn pass_event(event: &Event<'_>, shell: &mut Command) -> io::Result<()> {
    for name in ["KV_KEY", "KV_KEY_B64", "KV_VERSION"] {
        shell.env_remove(name);
    }
    shell.env("KV_EVENT", event.name).env("KV_POSITION", event.position.0.to_string());
    if let Some(key) = &event.key {
        match key.name.contains(&0) {
            // a variable ends at a zero byte
            true => shell.env("KV_KEY_B64", BASE64.encode(key.name)),
            false => shell.env("KV_KEY", OsStr::from_bytes(key.name)),
        };
        shell.env("KV_VERSION", key.version.to_string());
    }
    // A file, not a pipe: the command may read it or not.
    let mut input = File::from(memfd_create("value", MFdFlags::MFD_CLOEXEC)?);
    input.write_all(event.key.as_ref().and_then(|key| key.value).unwrap_or_default())?;
    input.rewind()?;
    shell.stdin(input);
    Ok(())
}
