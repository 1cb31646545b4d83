//! The options of `kvcli backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub(crate) struct BackupArgs {
    /// The new file. Only this user can read it. `-`: standard output.
    #[arg(required = true)]
    pub(crate) file: Option<PathBuf>,
    /// Replace FILE if it exists.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Check a backup, and print a summary. Exits 1 if it is damaged or incomplete. Needs no cluster.
    Verify {
        /// The backup. `-`: standard input.
        file: PathBuf,
    },
}
