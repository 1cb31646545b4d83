//! The options of `kvcli user`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand, ValueEnum};
use wire::limits::NAME_LEN_MAX;

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    pub(crate) command: UserCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// List the users with their roles.
    List,
    /// Show which user this client is, and its roles. Exits with 1 if it is none.
    Whoami,
    /// Add a user without roles.
    Add {
        /// The name of the user, as in its certificate if it has one.
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Remove a user. Its watches and scans end at once. Its leases and locks expire, since their holders may still act.
    Remove {
        /// The user.
        name: String,
        /// End its leases and locks now, and delete their keys. Also for a user that was removed before.
        #[arg(long)]
        revoke_leases: bool,
    },
    /// Make a new token for a user, and print it. Its older tokens stay valid until `user revoke-tokens`.
    Token {
        /// The user.
        name: String,
        /// Write the token to this file, which only you can read.
        file: Option<PathBuf>,
        /// End its older tokens at once, for example if one has leaked.
        #[arg(long)]
        replace: bool,
    },
    /// End all tokens of a user but the newest.
    RevokeTokens {
        /// The user.
        name: String,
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

/// Certificates of other tools may name a user by a DNS name, a mail address or a URI.
fn parse_name(name: &str) -> Result<String, String> {
    let is_valid = (1..=NAME_LEN_MAX).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:/".contains(c));
    if is_valid {
        Ok(name.to_owned())
    } else {
        Err(format!("{name:?} is not a valid name, which has 1 to {NAME_LEN_MAX} letters, digits and characters of -_.@:/"))
    }
}
