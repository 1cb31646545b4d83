//! Chooses and runs the user's editor.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use clerk::ClerkError;
use cli::escape;
use nix::sys::signal::Signal;

use crate::client::interrupts::{Interrupted, Interrupts, terminating_signals};
use crate::failure::Failure;
use crate::input::question;

/// The interval at which the end of the editor is checked. In a shell, another thread may receive
/// SIGCHLD.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A command for `sh`, to which the path of a file is added.
pub(super) struct Editor(OsString);

impl Editor {
    /// Returns the editor in `VISUAL` or `EDITOR`, or else `vi`. Like git, it uses only `EDITOR` on
    /// a dumb terminal.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if none is set, and there is no terminal for `vi`.
    pub(super) fn choose() -> Result<Editor, Failure> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let is_dumb = variable("TERM").is_some_and(|name| name == "dumb");
        let visual = variable("VISUAL").filter(|_| !is_dumb);
        let default = (!is_dumb && question::can_ask()).then(|| "vi".into());
        visual.or_else(|| variable("EDITOR")).or(default).map(Editor).ok_or_else(|| {
            Failure::Usage("there is no terminal for vi: name another editor in EDITOR".into())
        })
    }

    /// Runs the editor on a file, and waits for its end. Ctrl-C on the terminal is left to the
    /// editor. Other signals end the wait, but not the editor, which may have unsaved changes.
    ///
    /// # Errors
    ///
    /// `Failure::No` if the editor fails, and `Failure::Interrupted` after a signal.
    pub(super) fn run(&self, file: &Path, interrupts: &Interrupts) -> Result<(), Failure> {
        // With a trap, the shell survives Ctrl-C, and does not replace itself by the editor.
        let mut script = OsString::from("trap : INT QUIT; ");
        script.extend([&*self.0, " \"$@\"".as_ref()]);
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).arg("sh").arg(file);
        let mut child = launcher::spawn(shell).context("cannot run sh").map_err(Failure::Local)?;
        let status = loop {
            let ended = child.try_wait().context("cannot wait for the editor");
            let ended = ended.map_err(Failure::Local)?;
            let pause = if ended.is_some() { Duration::ZERO } else { POLL_INTERVAL };
            match (interrupts.sleep(pause), ended) {
                (Ok(()), Some(status)) => break status,
                (Err(Interrupted(signal)), _) if !interrupts.was_typed() => {
                    let _ = child.kill().and_then(|()| child.wait()); // it may have ended
                    let error = ClerkError::NotDone { endpoints: Vec::new() };
                    return Err(Failure::Interrupted { signal, error, finish: None });
                }
                _ => {}
            }
        };
        if !status.success() {
            let editor = escape(self.0.as_bytes());
            let how = launcher::describe_exit(status);
            return Err(Failure::No(format!("not saved: the editor {editor} has failed ({how})")));
        }
        Ok(())
    }
}

/// Returns the signals that must not end the process while it has an unsaved edit.
pub(super) fn caught_signals() -> Vec<Signal> {
    [terminating_signals(), vec![Signal::SIGQUIT]].concat()
}
