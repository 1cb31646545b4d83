//! `delete --prefix` and `--all`: deletes many keys at one position.

use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use clerk::{Op, Range, WriteOutcome};
use serde::Serialize;
use text::words::quote;

use crate::calls;
use crate::cli::settings::Settings;
use crate::cli::{DeleteArgs, Mode};
use crate::commands::scans::{
    Streamed, {self},
};
use crate::failure::Failure;
use crate::output::escape::escape;
use crate::output::{document, say};

#[derive(Serialize)]
struct Deleted {
    deleted: u64,
    /// With `--dry-run`: how many would be deleted.
    keys: u64,
    position: u64,
}

pub(crate) fn delete(args: &DeleteArgs, settings: &Settings) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if prefix.is_empty() && !args.all {
        return Err(Failure::Usage(
            "the prefix is empty: that would delete every key. If you want that: kvcli delete \
             --all"
                .to_owned(),
        ));
    }
    let ((keys, position), done) = if args.dry_run {
        let range = Range { keys_only: true, ..Range::prefix(prefix.as_bytes()) };
        let Streamed { count, position } = scans::stream(range, settings, |_, _| Ok(()))?;
        ((count, position), "would be deleted")
    } else {
        let mut arguments = if args.all {
            "--all".to_owned()
        } else {
            format!("--prefix={}", quote(prefix.as_bytes()))
        };
        if args.must_exist {
            arguments += " --must-exist";
        }
        let stored = settings.namespace.key(prefix.as_bytes());
        let written =
            calls::settle(settings, Op::DeletePrefix { prefix: &stored }, "delete", &arguments)?;
        let WriteOutcome::DeletedMany(count) = written.outcome else {
            unreachable!("the core answers what was asked")
        };
        ((count, written.position), "deleted")
    };
    if args.must_exist && keys == 0 {
        return Err(Failure::No(format!("no such keys: {}", escape(prefix.as_bytes()))));
    }
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(
            out,
            &Deleted { deleted: if args.dry_run { 0 } else { keys }, keys, position: position.0 },
        ),
        Mode::Table => writeln!(out, "{keys} {} {done}", if keys == 1 { "key" } else { "keys" }),
        Mode::Plain | Mode::Raw => writeln!(out, "{keys}"),
    })
}
