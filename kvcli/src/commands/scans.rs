//! `scan`: prints any number of keys as of one point in time, with at most two pages in memory.

pub(crate) mod directory; // one level of keys
mod pages; // fetches the pages

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt;

use clerk::internal::{Page, TypedRequest, requests};
use clerk::{ClerkError, KeyRecord, Range, RangeRead};
use cli::escape;
use wire::Query;

use self::pages::Scan;
use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{Mode, RangeArgs, ScanArgs};
use crate::commands::history::{local_clock, reads};
use crate::commands::prefixes::{self, AllKeys};
use crate::failure::{Failure, request_failure};
use crate::output::{self, Items, document, json, say};

pub(crate) fn scan(args: ScanArgs, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode).keys_only(args.range.keys_only).fitted();
    let prefix = args.range.prefix.clone().unwrap_or_default().into_vec();
    let read = RangeRead {
        at: args.at.unwrap_or_default(),
        limit: if args.count { Some(0) } else { args.limit },
        descending: args.reverse,
        count: args.count,
        ..settings.namespace.range(range(args.range)).into()
    };
    let view = args.at.is_none() && read.can_use_view();
    let Streamed { position, count } = if args.directory.shallow {
        directory::print(read, &prefix, &args.directory, args.stale, settings)?
    } else {
        let request =
            if view { requests::scan(read, args.stale) } else { requests::range(read, args.stale) };
        stream(request, settings, |out, page| {
            if view { items.write(out, page) } else { items.write_records(out, page) }
        })?
    };
    if count == 0 {
        prefixes::warn_of_wildcard(&prefix, AllKeys::NoPrefix, settings);
    }
    say(|out| match settings.mode {
        _ if !args.count => Ok(()),
        Mode::Json | Mode::Jsonl => {
            document(out, &json::Counted { position: position.0, keys: count })
        }
        _ => writeln!(out, "{count}"),
    })
}

/// Returns the range of keys that satisfies PREFIX, `--from` and `--to` together.
pub(crate) fn range(args: RangeArgs) -> Range {
    let bytes = |given: Option<std::ffi::OsString>| given.map(OsStringExt::into_vec);
    let Range { from, to, .. } = Range::prefix(bytes(args.prefix).unwrap_or_default());
    let to = match (to, bytes(args.to)) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    };
    let from = from.max(bytes(args.from).unwrap_or_default());
    Range::new(from, to).with_keys_only(args.keys_only)
}

/// The result of a complete scan.
pub(crate) struct Streamed {
    pub(crate) position: raft::Index,
    pub(crate) count: u64,
}

/// Runs a range query, and prints each page with `write` while the next one is fetched.
///
/// # Errors
///
/// If the scan fails midway, the error says how many keys were printed.
pub(crate) fn stream(
    request: TypedRequest<Page>,
    settings: &Settings,
    mut write: impl FnMut(&mut Vec<u8>, &[KeyRecord]) -> io::Result<()>,
) -> Result<Streamed, Failure> {
    for_each_page(request, settings, |page| say(|out| write(out, page)))
}

/// Runs a range query like [`stream`], but leaves it to `write` how a page is printed.
pub(crate) fn for_each_page(
    request: TypedRequest<Page>,
    settings: &Settings,
    write: impl FnMut(&[KeyRecord]) -> Result<(), Failure>,
) -> Result<Streamed, Failure> {
    let tells_age =
        matches!(request.untyped().query(), Some(Query::Range { stale: true, view: true, .. }));
    local_clock::check(&request, settings)?;
    let mut clerk = clerk(settings)?;
    let first = client::run(&mut clerk, request, settings);
    let Page { page, next } = first.map_err(reads::explain)?;
    let position = page.position;
    if tells_age {
        output::age(&mut io::stderr(), settings.mode, position, page.age_ms)?;
    }
    let interrupts = Interrupts::catch()?;
    clerk.watch_descriptor(&interrupts).map_err(request_failure)?;
    let count = Scan::new(&mut clerk, page, next)
        .map_err(request_failure)
        .and_then(|scan| print(scan, settings, &interrupts, write));
    clerk.unwatch_descriptor(&interrupts).map_err(request_failure)?;
    Ok(Streamed { position, count: count? })
}

/// Prints all pages of a scan, and returns the number of keys that they cover.
fn print(
    mut scan: Scan<'_>,
    settings: &Settings,
    interrupts: &Interrupts,
    mut write: impl FnMut(&[KeyRecord]) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut count = 0;
    let mut last_key = Vec::new();
    loop {
        let items = scan
            .next_items_unless(|| interrupts.take_pending())
            .map_err(|error| cut_short(error, count, &last_key))?;
        let Some(mut items) = items else { return Err(Failure::Stopped(interrupts.last())) };
        settings.namespace.strip(&mut items);
        let Some(last) = items.last() else { return Ok(scan.count) };
        count += items.len();
        last_key.clone_from(&last.key);
        // The reader of the output may be slow, and the user may press Ctrl-C meanwhile.
        interrupts.with_signals_unblocked(|| write(&items))?;
    }
}

/// Returns the error for a scan that has failed after `count` keys. It says that the output is
/// incomplete.
fn cut_short(error: ClerkError, count: usize, last_key: &[u8]) -> Failure {
    if count == 0 {
        return reads::explain(request_failure(error));
    }
    let hint = format!("the output ends early: {count} keys, the last is {}", escape(last_key));
    Failure::Clerk { error, finish: None, hint: Some(hint) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scan_range_is_the_intersection_of_the_prefix_and_the_from_and_to_options() {
        let range = |prefix: Option<&str>, from: Option<&str>, to: Option<&str>| {
            let prefix = prefix.map(Into::into);
            let from = from.map(Into::into);
            let to = to.map(Into::into);
            let range = super::range(RangeArgs { prefix, from, to, keys_only: false });
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            (text(range.from), range.to.map(text))
        };
        assert_eq!(range(None, None, None), (String::new(), None));
        assert_eq!(range(Some("b"), None, None), ("b".into(), Some("c".into())));
        assert_eq!(range(Some("b"), Some("bx"), Some("by")), ("bx".into(), Some("by".into())));
        assert_eq!(range(Some("b"), Some("a"), Some("d")), ("b".into(), Some("c".into())));
        assert_eq!(range(None, Some("a"), Some("d")), ("a".into(), Some("d".into())));
    }
}
