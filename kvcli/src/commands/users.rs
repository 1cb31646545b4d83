//! `user`: manages users, their tokens and their roles.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, Subcommand, ValueEnum};
use clerk::internal::{Identity, requests};
use clerk::{AccessToken, ClerkError};
use cli::words::quote;
use cli::{UnnamedFile, escape};
use data_encoding::HEXLOWER;
use documents::ListedRole;
use serde::Serialize;
use tempfile::{NamedTempFile, TempPath};
use wire::limits::NAME_LEN_MAX;
use wire::{Grant, Op, Role, User, UserError, UserOp, WriteOutcome};

use crate::client;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::prefixes;
use crate::failure::{Failure, request_failure};
use crate::output::{self, document, say, warn};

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
    /// Remove a user. Its watches and scans end at once. Its leases and locks expire, since their
    /// holders may still act.
    Remove {
        /// The user.
        name: String,
        /// End its leases and locks now, and delete their keys. Also for a user that was removed
        /// before.
        #[arg(long)]
        revoke_leases: bool,
    },
    /// Make a new token for a user, and print it. Its older tokens stay valid until
    /// `user revoke-tokens`.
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
    /// `write` includes `read`. An admin may do all, and give roles for these keys; with --all also
    /// change users, members and the level. `backup` may only take backups and feed an archive.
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
    Backup,
}

/// Parses the prefix of a role. An empty prefix is refused, because it may come from an unset
/// variable.
fn parse_prefix(prefix: OsString) -> Result<OsString, String> {
    if prefix.is_empty() {
        Err("an empty prefix means all keys: say --all instead".to_owned())
    } else {
        Ok(prefix)
    }
}

/// Checks the length and characters of a user name. Certificates of other tools may name a user by
/// a DNS name, a mail address or a URI.
fn parse_name(name: &str) -> Result<String, String> {
    let is_valid = (1..=NAME_LEN_MAX).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:/".contains(c));
    if is_valid {
        Ok(name.to_owned())
    } else {
        Err(format!(
            "{name:?} is not a valid name, which has 1 to {NAME_LEN_MAX} letters, digits and \
             characters of -_.@:/"
        ))
    }
}

const COLUMNS: [&str; 3] = ["USER", "TOKEN", "ROLES"];

pub(crate) fn run(command: UserCommand, settings: &Settings) -> Result<(), Failure> {
    match command {
        UserCommand::List => show(&users(settings)?, settings),
        UserCommand::Add { name } => change(UserOp::Add { name: &name }, "add", settings),
        UserCommand::Whoami => whoami(settings),
        UserCommand::Remove { name, revoke_leases: false } => {
            change(UserOp::Remove { name: &name }, "remove", settings)
        }
        UserCommand::Remove { name, revoke_leases: true } => remove_with_leases(&name, settings),
        UserCommand::RevokeTokens { name } => {
            change(UserOp::RevokeTokens { name: &name }, "revoke-tokens", settings)
        }
        UserCommand::Grant(args) => grant(&args, settings),
        UserCommand::Revoke(args) => change(
            UserOp::Revoke { name: &args.name, role: role(&args), prefix: prefix(&args)? },
            "revoke",
            settings,
        ),
        UserCommand::Token { name, file, replace } => {
            new_token(&name, file.as_deref(), replace, settings)
        }
    }
}

fn grant(args: &RoleArgs, settings: &Settings) -> Result<(), Failure> {
    let role = role(args);
    let prefix = prefix(args)?;
    change(UserOp::Grant { name: &args.name, role, prefix }, "grant", settings)?;
    prefixes::warn_of_wildcard(prefix, prefixes::AllKeys::AllOption, settings);
    if !(role == Role::Admin && args.all)
        && let Ok(Identity { enforced: false, .. }) = clerk(settings)?.execute(requests::who_am_i())
    {
        warn(
            settings.mode,
            "there is no admin yet, so clients without a role may still do everything: kvcli user \
             grant NAME admin --all",
        );
    }
    Ok(())
}

fn new_token(
    name: &str,
    file: Option<&Path>,
    replace: bool,
    settings: &Settings,
) -> Result<(), Failure> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| {
        Failure::Local(anyhow::anyhow!("the system has no random bytes: {error}"))
    })?;
    let token = HEXLOWER.encode(&random);
    let hash = AccessToken(token.clone()).hash();
    // Write the file first: once the cluster has the new token, it must not be lost.
    let write = |path: &Path| {
        write_beside(path, &token)
            .with_context(|| format!("cannot write {}; the token is unchanged", path.display()))
    };
    let mut written = file.map(write).transpose().map_err(Failure::Local)?;
    let op = match replace {
        true => UserOp::SetToken { name, token: hash },
        false => UserOp::AddToken { name, token: hash },
    };
    let made = apply(op, "token", settings);
    let is_unknown = matches!(
        &made,
        Err(Failure::Clerk { error: ClerkError::Unknown { .. }, .. }
            | Failure::Interrupted { error: ClerkError::Unknown { .. }, .. })
    );
    if let Some(written) = &mut written {
        written.disable_cleanup(made.is_ok() || is_unknown);
    }
    match &written {
        Some(written) if is_unknown => {
            let kept = quote(written.path().as_os_str().as_bytes());
            eprintln!(
                "kvcli: the new token is kept in {kept}. See whether it is valid: kvcli \
                 --token-file {kept} user whoami"
            );
        }
        None if is_unknown => say(|out| writeln!(out, "{token}"))?,
        _ => {}
    }
    let position = made?;
    if let Some((written, path)) = written.zip(file) {
        let kept = format!(
            "cannot replace {}; the new token is in {}",
            path.display(),
            written.path().display()
        );
        return written.persist(path).map(drop).context(kept).map_err(Failure::Local);
    }
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &NewToken { token, position }),
        _ => writeln!(out, "{token}"),
    })
}

fn remove_with_leases(name: &str, settings: &Settings) -> Result<(), Failure> {
    let exists = users(settings)?.iter().any(|user| user.name == name);
    if exists {
        change(UserOp::Remove { name }, "remove", settings)?;
    }
    let mut clerk = clerk(settings)?;
    let leases: Vec<_> = clerk
        .leases()
        .map_err(request_failure)?
        .into_iter()
        .filter(|lease| lease.user.as_deref() == Some(name))
        .collect();
    if leases.is_empty() && !exists {
        return Err(Failure::No(format!(
            "no such user, and no lease of it: {}. kvcli lease list shows all",
            escape(name.as_bytes())
        )));
    }
    let again = |_: &clerk::ResumeToken| {
        format!("kvcli user remove {} --revoke-leases", quote(name.as_bytes()))
    };
    leases.iter().try_for_each(|held| {
        client::run_write(
            &mut clerk,
            Op::Lease(wire::LeaseOp::Revoke { lease: held.lease }).into(),
            settings,
            again,
        )
        .map(drop)
    })
}

fn whoami(settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    match client::run(&mut clerk, requests::who_am_i(), settings)? {
        Identity { user: Some(user), .. } if settings.mode == Mode::Json => {
            say(|out| document(out, &Listed::new(&user)))
        }
        Identity { user: Some(user), .. } => show(&[user], settings),
        Identity { enforced: false, .. } => Err(Failure::No(
            "not a user. There is no admin yet, so this client may do everything".to_owned(),
        )),
        _ => Err(Failure::No(
            "not a user: set --token-file, or --tls with a certificate whose common name is that \
             of a user"
                .to_owned(),
        )),
    }
}

/// Writes `secret` to a temporary file in the directory of `path`, so that it can replace `path`
/// atomically.
fn write_beside(path: &Path, secret: &str) -> std::io::Result<NamedTempFile> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut unnamed = UnnamedFile::create_in(&std::fs::File::open(dir)?, 0o600)?;
    writeln!(unnamed, "{secret}")?;
    let (name, file) = unnamed.name_uniquely("token.new.", "")?;
    Ok(NamedTempFile::from_parts(file, TempPath::try_from_path(dir.join(name))?))
}

fn role(args: &RoleArgs) -> Role {
    match args.role {
        RoleName::Read => Role::Read,
        RoleName::Write => Role::Write,
        RoleName::Admin => Role::Admin,
        RoleName::Backup => Role::Backup,
    }
}

fn prefix(args: &RoleArgs) -> Result<&[u8], Failure> {
    match &args.prefix {
        Some(_) if role(args) == Role::Backup => {
            Err(Failure::Usage("a backup has all keys: say --all instead of a prefix".to_owned()))
        }
        None if !args.all && role(args) != Role::Backup => {
            Err(Failure::Usage("for which keys? Add a PREFIX, or --all".to_owned()))
        }
        prefix => Ok(prefix.as_deref().unwrap_or_default().as_bytes()),
    }
}

fn change(op: UserOp<'_>, command: &str, settings: &Settings) -> Result<(), Failure> {
    let position = apply(op, command, settings)?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Changed { position }),
        _ => Ok(()),
    })
}

/// Applies a change to a user, and returns the log position of the write. Such a change can safely
/// be repeated, so an unknown outcome needs no resume token.
fn apply(op: UserOp<'_>, command: &str, settings: &Settings) -> Result<u64, Failure> {
    let name = op.name();
    let what = match op {
        UserOp::Grant { role, prefix, .. } | UserOp::Revoke { role, prefix, .. } => {
            format_grant(&Grant { role, prefix: prefix.to_vec() })
        }
        _ => String::new(),
    };
    let mut clerk = clerk(settings)?;
    let again = |_: &clerk::ResumeToken| {
        format!("kvcli user {command} {} ... (the same again)", quote(name.as_bytes()))
    };
    let written = client::run_write(&mut clerk, Op::User(op).into(), settings, again)?;
    let shown = escape(name.as_bytes());
    let why = match written.outcome {
        WriteOutcome::UserUnchanged(error) => error,
        _ => return Ok(written.position.0),
    };
    Err(Failure::No(match why {
        UserError::NotFound => format!("no such user: {shown}. kvcli user list shows all"),
        UserError::Exists => format!("user {shown} already exists"),
        UserError::NotGranted => format!("{shown} does not have this role: {what}"),
        UserError::LastAdmin => format!(
            "{shown} is the last admin of all keys. First make another one: kvcli user grant NAME \
             admin --all"
        ),
        UserError::TooManyTokens => format!(
            "{shown} has too many tokens. First end the older ones: kvcli user revoke-tokens \
             {shown}"
        ),
        UserError::TooMany => "too many users and roles: remove some first".to_owned(),
    }))
}

fn users(settings: &Settings) -> Result<Vec<User>, Failure> {
    let mut clerk = clerk(settings)?;
    client::run(&mut clerk, requests::users(), settings)
}

fn show(users: &[User], settings: &Settings) -> Result<(), Failure> {
    let shown: Vec<Listed<'_>> = users.iter().map(Listed::new).collect();
    let row = |user: &User| {
        let roles: Vec<String> = user.grants.iter().map(format_grant).collect();
        let tokens = match user.tokens.len() {
            0 => "no".to_owned(),
            1 => "yes".to_owned(),
            count => count.to_string(),
        };
        [escape(user.name.as_bytes()), tokens, roles.join(", ")]
    };
    say(|out| output::list(out, settings.mode, &shown, COLUMNS, users.iter().map(row)))
}

/// Formats a grant as it is typed, such as `write app/` or `admin --all`.
fn format_grant(grant: &Grant) -> String {
    let prefix = if grant.prefix.is_empty() { "--all".to_owned() } else { escape(&grant.prefix) };
    format!("{} {prefix}", grant.role.name())
}

#[derive(Serialize)]
struct Changed {
    position: u64,
}

#[derive(Serialize)]
struct NewToken {
    token: String,
    position: u64,
}

#[derive(Serialize)]
struct Listed<'a> {
    name: &'a str,
    token: bool,
    tokens: usize,
    roles: Vec<ListedRole<'a>>,
}

impl<'a> Listed<'a> {
    fn new(user: &'a User) -> Listed<'a> {
        Listed {
            name: &user.name,
            token: !user.tokens.is_empty(),
            tokens: user.tokens.len(),
            roles: user.grants.iter().map(ListedRole::new).collect(),
        }
    }
}
