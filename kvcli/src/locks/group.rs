//! The processes of a command: a group of its own, so that a signal reaches all of them.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::sys::signal::{Signal, killpg, raise};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

pub(super) struct Group {
    first: Pid,
    /// Like a shell, we lend it the terminal: else it could not read, and Ctrl-C would reach us instead. SIGTTOU must be blocked for that.
    has_terminal: bool,
}

impl Group {
    pub(super) fn start(words: &[OsString], token: u64) -> io::Result<Group> {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env("KV_LOCK_TOKEN", token.to_string()).process_group(0);
        let has_terminal = tcgetpgrp(io::stdin()) == Ok(getpgrp());
        let first = Pid::from_raw(nodes::spawn(command)?.id().cast_signed());
        let group = Group { first, has_terminal };
        group.lend_terminal();
        Ok(group)
    }

    fn lend_terminal(&self) {
        if self.has_terminal {
            let _ = tcsetpgrp(io::stdin(), self.first); // the group may have ended
            self.send(Signal::SIGCONT); // it may have tried to read before
        }
    }

    pub(super) fn send(&self, signal: Signal) {
        let _ = killpg(self.first, signal); // it may have ended
    }

    /// Once the first process has ended: its exit code, as a shell reports it. After Ctrl-Z it continues only if `may_continue` says so.
    pub(super) fn ended(&self, may_continue: impl FnOnce() -> bool) -> nix::Result<Option<u8>> {
        let code = match waitpid(self.first, Some(WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED))? {
            WaitStatus::Exited(_, code) => code,
            WaitStatus::Signaled(_, signal, _) => 128 + signal as i32,
            // Ctrl-Z: stop, too, until the shell continues us.
            WaitStatus::Stopped(..) if self.has_terminal => {
                tcsetpgrp(io::stdin(), getpgrp())?;
                raise(Signal::SIGSTOP)?;
                if !may_continue() {
                    self.send(Signal::SIGKILL);
                }
                self.lend_terminal();
                return Ok(None);
            }
            _ => return Ok(None),
        };
        Ok(Some(u8::try_from(code).unwrap_or(u8::MAX)))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // After an error of ours the command still runs, and its lock is released next.
        if waitpid(self.first, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
            self.send(Signal::SIGKILL);
        }
        if self.has_terminal {
            let _ = tcsetpgrp(io::stdin(), getpgrp()); // it may be gone
        }
    }
}
