//! Asks for the user's consent before chaos acts on a deployed cluster.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;

use crate::exit::{Exit, Failure};

/// The options by which a user allows chaos to act on a deployed cluster.
#[derive(Args, Clone, Copy, Default, Debug)]
pub(crate) struct Consent {
    /// On a deployed cluster: carry out the plan without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// On a deployed cluster: allow faults that leave its clients without a majority
    #[arg(long)]
    pub(crate) allow_outage: bool,
}

impl Consent {
    /// Shows `plan` on standard error, and asks whether to carry it out, unless `--yes` was given.
    ///
    /// # Errors
    ///
    /// `Exit::Usage` if the user declines, or if there is no terminal on which to ask.
    pub(crate) fn ask(self, plan: &str) -> Result<(), Failure> {
        let mut out = io::stderr();
        writeln!(out, "{plan}")?;
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(
                Exit::Usage.with_message("nothing was done: add --yes to carry out this plan")
            );
        }
        write!(out, "Type yes to go ahead: ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if ["y", "yes"].contains(&answer.trim()) {
            Ok(())
        } else {
            Err(Exit::Usage.with_message("nothing was done, because the answer was not yes"))
        }
    }
}
