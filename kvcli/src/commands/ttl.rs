//! `kvcli ttl` and `kvcli expire`: read and set the time after which one key is deleted.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;
use clerk::Reading;
use clerk::internal::requests;
use cli::escape;
use wire::{Op, Write, WriteError, Written};

use crate::client;
use crate::command_line::settings::Settings;
use crate::command_line::{Mode, compact_duration, parse_ttl};
use crate::commands::history::reads::ask;
use crate::commands::{leases, operand, stored_key};
use crate::failure::Failure;
use crate::output::{self, document, json, say};

/// The word for the TTL of a key that does not expire.
const NEVER: &str = "never";

#[derive(Args, Debug)]
pub(crate) struct ExpireArgs {
    /// Any bytes, at most 64 KiB.
    key: OsString,
    /// The time from now on: 500ms, 10s, 1h; or `never`.
    #[arg(value_name = "TIME", value_parser = parse_time)]
    ttl: Ttl,
}

/// The time until a key expires, or `None` if it never does.
#[derive(Clone, Copy, Debug)]
struct Ttl(Option<Duration>);

impl Ttl {
    fn text(self) -> String {
        self.0.map_or_else(|| NEVER.to_owned(), compact_duration)
    }
}

fn parse_time(text: &str) -> Result<Ttl, String> {
    match text {
        NEVER => Ok(Ttl(None)),
        _ => match parse_ttl(text) {
            Ok(ttl) => Ok(Ttl(Some(ttl))),
            Err(error) => Err(format!("{error}; or write `{NEVER}`")),
        },
    }
}

/// Runs `kvcli ttl`.
pub(crate) fn show(key: &OsStr, settings: &Settings) -> Result<(), Failure> {
    let Reading { record, position } = ask(requests::get(stored_key(settings, key)?), settings)?;
    let record = record.ok_or_else(|| no_such_key(key))?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => {
            let name = json::Pair::new(key.as_bytes(), None);
            document(out, &json::Item::new(name, &record, Some(position)))
        }
        _ => writeln!(out, "{}", Ttl(record.remaining_ms.map(Duration::from_millis)).text()),
    })
}

/// Runs `kvcli expire`. It is a single write, so it keeps whatever value the key has by then.
pub(crate) fn expire(args: &ExpireArgs, settings: &Settings) -> Result<(), Failure> {
    let key = &stored_key(settings, &args.key)?;
    let write = match args.ttl {
        Ttl(Some(ttl)) => Write::Expire { ttl_ms: leases::ms(ttl) },
        Ttl(None) => Write::Update { value: None, lease: Some(None) },
    };
    let arguments = format!("{} {}", operand(&args.key), args.ttl.text());
    let op = Op::Key { key, only_if: None, write };
    let written: Written = client::settle(settings, op, "expire", &arguments)?;
    if written.outcome == WriteError::KeyNotFound.into() {
        return Err(no_such_key(&args.key));
    }
    say(|out| output::written(out, settings.mode, &written))
}

fn no_such_key(key: &OsStr) -> Failure {
    Failure::No(format!("no such key: {}", escape(key.as_bytes())))
}
