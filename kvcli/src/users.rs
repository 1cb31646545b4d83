//! `user`: manages users, their tokens and their roles.

mod args; // its options

use std::io::Write;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::Context as _;
use clerk::{AccessToken, Answer, Ask, ClerkError, WriteOutcome};
use data_encoding::HEXLOWER;
use serde::Serialize;
use tempfile::NamedTempFile;
use text::words::quote;
use text::{table, text_or_base64};
use wire::{Grant, Op, Role, User, UserError, UserOp};

pub(crate) use self::args::UserArgs;
use self::args::{RoleArgs, RoleName, UserCommand};
use crate::calls;
use crate::cli::Mode;
use crate::escape::escape;
use crate::failure::{Failure, plainly};
use crate::output::{document, say};
use crate::settings::{Settings, clerk};

const COLUMNS: [&str; 3] = ["USER", "TOKEN", "ROLES"];

pub(crate) fn run(command: UserCommand, settings: &Settings) -> Result<(), Failure> {
    match command {
        UserCommand::List => list(settings),
        UserCommand::Add { name } => change(UserOp::Add { name: &name }, "add", settings),
        UserCommand::Remove { name } => change(UserOp::Remove { name: &name }, "remove", settings),
        UserCommand::Grant(args) => {
            change(UserOp::Grant { name: &args.name, role: role(&args), prefix: prefix(&args)? }, "grant", settings)
        }
        UserCommand::Revoke(args) => {
            change(UserOp::Revoke { name: &args.name, role: role(&args), prefix: prefix(&args)? }, "revoke", settings)
        }
        UserCommand::Token { name, file } => {
            let mut random = [0; 32];
            getrandom::fill(&mut random).map_err(|error| Failure::Local(anyhow::anyhow!("the system has no random bytes: {error}")))?;
            let token = HEXLOWER.encode(&random);
            // First the file: once the old token is replaced, the new one must not be lost.
            let write = |path: &Path| {
                write_beside(path, &token).with_context(|| format!("cannot write {}; the token is unchanged", path.display()))
            };
            let written = file.as_deref().map(write).transpose().map_err(Failure::Local)?;
            let position = make(UserOp::SetToken { name: &name, token: AccessToken(token.clone()).hash() }, "token", settings)?;
            if let Some((mut written, path)) = written.zip(file) {
                written.disable_cleanup(true);
                let kept = format!("cannot replace {}; the new token is in {}", path.display(), written.path().display());
                return written.persist(path).map(drop).context(kept).map_err(Failure::Local);
            }
            say(|out| match settings.mode {
                Mode::Json | Mode::Jsonl => document(out, &Token { token, position }),
                _ => writeln!(out, "{token}"),
            })
        }
    }
}

/// A file that can replace `path` atomically: another program may read it.
fn write_beside(path: &Path, secret: &str) -> std::io::Result<NamedTempFile> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = NamedTempFile::new_in(dir)?; // only its owner can read it
    writeln!(file, "{secret}")?;
    Ok(file)
}

fn role(args: &RoleArgs) -> Role {
    match args.role {
        RoleName::Read => Role::Read,
        RoleName::Write => Role::Write,
        RoleName::Admin => Role::Admin,
    }
}

fn prefix(args: &RoleArgs) -> Result<&[u8], Failure> {
    match &args.prefix {
        None if !args.all => Err(Failure::Usage("for which keys? Add a PREFIX, or --all".to_owned())),
        prefix => Ok(prefix.as_deref().unwrap_or_default().as_bytes()),
    }
}

fn change(op: UserOp<'_>, command: &str, settings: &Settings) -> Result<(), Failure> {
    let position = make(op, command, settings)?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Changed { position }),
        _ => Ok(()),
    })
}

/// Changes a user, and returns the position. A change can be repeated, so one of unknown outcome needs no token to settle it.
fn make(op: UserOp<'_>, command: &str, settings: &Settings) -> Result<u64, Failure> {
    let name = op.name();
    let what = match op {
        UserOp::Grant { role, prefix, .. } | UserOp::Revoke { role, prefix, .. } => described(&Grant { role, prefix: prefix.to_vec() }),
        _ => String::new(),
    };
    let mut clerk = clerk(settings)?;
    let again = |_: &clerk::Token| format!("kvcli user {command} {} ... (the same again)", quote(name.as_bytes()));
    let Answer::Written(written) = calls::run(&mut clerk, Op::User(op).into(), settings, again)? else {
        unreachable!("a write is answered by what it did")
    };
    let shown = escape(name.as_bytes());
    let why = match written.outcome {
        WriteOutcome::UserUnchanged(error) => error,
        _ => return Ok(written.position.0),
    };
    Err(Failure::No(match why {
        UserError::NotFound => format!("no such user: {shown}. kvcli user list shows all"),
        UserError::Exists => format!("user {shown} already exists"),
        UserError::NotGranted => format!("{shown} does not have this role: {what}"),
        UserError::LastAdmin => format!("{shown} is the last admin of all keys. First make another one: kvcli user grant NAME admin --all"),
        UserError::TooMany => "too many users and roles: remove some first".to_owned(),
    }))
}

fn list(settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let Answer::Users(users) = calls::run(&mut clerk, Ask::Users, settings, |_| String::new())? else {
        return Err(plainly(ClerkError::NotDone { endpoints: Vec::new() }));
    };
    let shown: Vec<Listed<'_>> = users.iter().map(Listed::new).collect();
    say(|out| match settings.mode {
        Mode::Json => document(out, &shown),
        Mode::Jsonl => shown.iter().try_for_each(|user| document(out, user)),
        mode => {
            let row = |user: &User| {
                let roles: Vec<String> = user.grants.iter().map(described).collect();
                [escape(user.name.as_bytes()), if user.token.is_some() { "yes" } else { "no" }.to_owned(), roles.join(", ")]
            };
            if mode == Mode::Table {
                let rows: Vec<[String; 3]> = std::iter::once(COLUMNS.map(String::from)).chain(users.iter().map(row)).collect();
                return write!(out, "{}", table(&rows));
            }
            users.iter().map(row).try_for_each(|cells| writeln!(out, "{}", cells.join("\t")))
        }
    })
}

/// As on the command line: `write app/`, `admin --all`.
fn described(grant: &Grant) -> String {
    let prefix = if grant.prefix.is_empty() { "--all".to_owned() } else { escape(&grant.prefix) };
    format!("{} {prefix}", grant.role.name())
}

#[derive(Serialize)]
struct Changed {
    position: u64,
}

#[derive(Serialize)]
struct Token {
    token: String,
    position: u64,
}

#[derive(Serialize)]
struct Listed<'a> {
    name: &'a str,
    token: bool,
    roles: Vec<ListedRole<'a>>,
}

#[derive(Serialize)]
struct ListedRole<'a> {
    role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_b64: Option<String>,
}

impl<'a> Listed<'a> {
    fn new(user: &'a User) -> Listed<'a> {
        let role = |grant: &'a Grant| {
            let (prefix, prefix_b64) = text_or_base64(&grant.prefix);
            ListedRole { role: grant.role.name(), prefix, prefix_b64 }
        };
        Listed { name: &user.name, token: user.token.is_some(), roles: user.grants.iter().map(role).collect() }
    }
}
