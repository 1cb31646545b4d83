//! Asks the user to confirm a command on the terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;

use anyhow::Context as _;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::client::interrupts::Interrupts;
use crate::failure::Failure;

/// Returns whether there is a terminal on which a user can see a question and answer it.
pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks `question`, and fails unless the answer is yes. Ctrl-C ends only this command, not a shell
/// that runs it.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    let interrupts = Interrupts::catch()?;
    let stdin = io::stdin();
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut inputs =
        [interrupts.as_fd(), stdin.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    while poll(&mut inputs, PollTimeout::NONE) == Err(Errno::EINTR) {}
    if interrupts.take_pending() {
        return Err(Failure::Stopped(interrupts.last()));
    }
    let mut answer = String::new();
    stdin.read_line(&mut answer).context("cannot read the answer").map_err(Failure::Local)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::No("not confirmed: nothing was changed".into())),
    }
}
