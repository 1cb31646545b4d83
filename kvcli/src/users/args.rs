//! The options of `kvcli user`.

use std::ffi::OsString;
use std::path::PathBuf;

use address::parse_name;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand, ValueEnum};

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    pub(crate) command: UserCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// List the users with their roles.
    List,
    /// Add a user without roles.
    Add {
        /// The name of the user, as in its certificate if it has one.
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Remove a user. Its requests in progress are refused, too.
    Remove {
        /// The user.
        name: String,
    },
    /// Make a new token for a user, and print it. The previous token becomes invalid.
    Token {
        /// The user.
        name: String,
        /// Write the token to this file, which only you can read.
        file: Option<PathBuf>,
    },
    /// Give a user a role for all keys that begin with PREFIX.
    Grant(RoleArgs),
    /// Revoke a role from a user. Role and prefix must be the same as in the grant.
    Revoke(RoleArgs),
}

#[derive(Args, Debug)]
pub(crate) struct RoleArgs {
    /// The user.
    pub(crate) name: String,
    /// Each role includes the ones before it. An admin can give roles for these keys; with --all also change users, members and the level.
    pub(crate) role: RoleName,
    /// The prefix of the keys.
    #[arg(value_parser = OsStringValueParser::new().try_map(parse_prefix))]
    pub(crate) prefix: Option<OsString>,
    /// For all keys.
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) all: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RoleName {
    Read,
    Write,
    Admin,
}

/// An empty one may be a variable that was never set.
fn parse_prefix(prefix: OsString) -> Result<OsString, String> {
    if prefix.is_empty() { Err("an empty prefix means all keys: say --all instead".to_owned()) } else { Ok(prefix) }
}
