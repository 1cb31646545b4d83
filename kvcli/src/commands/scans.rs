//! `scan` and `dump`: print any number of keys as of one point in time, with at most two pages in
//! memory.

mod pages; // fetches the pages

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt;

use clerk::internal::{Page, TypedRequest, requests};
use clerk::{At, ClerkError, KeyRecord, Range, RangeRead};
use cli::escape;
use wire::Query;

use self::pages::Scan;
use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{Mode, RangeArgs, ScanArgs};
use crate::commands::history::{local_clock, reads};
use crate::failure::{Failure, request_failure};
use crate::input::lines;
use crate::output::{self, Items, document, json, say};

pub(crate) fn scan(args: ScanArgs, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode).keys_only(args.range.keys_only).fitted();
    let read = RangeRead {
        at: args.at.unwrap_or_default(),
        limit: if args.count { Some(0) } else { args.limit },
        descending: args.reverse,
        count: args.count,
        ..settings.namespace.range(range(args.range)).into()
    };
    let view = args.at.is_none() && read.can_use_view();
    let request =
        if view { requests::scan(read, args.stale) } else { requests::range(read, args.stale) };
    let Streamed { position, count } = stream(request, settings, |out, page| {
        if view { items.write(out, page) } else { items.write_records(out, page) }
    })?;
    say(|out| match settings.mode {
        _ if !args.count => Ok(()),
        Mode::Json | Mode::Jsonl => {
            document(out, &json::Dumped { position: position.0, keys: count })
        }
        _ => writeln!(out, "{count}"),
    })
}

/// Runs `kvcli dump`, which prints all keys. A final line on standard error shows that the dump is
/// complete.
pub(crate) fn dump(stale: bool, at: Option<At>, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode);
    let is_plain = matches!(settings.mode, Mode::Plain | Mode::Raw);
    let read = RangeRead::prefix(settings.namespace.prefix()).at(at.unwrap_or_default());
    let request =
        if at.is_none() { requests::scan(read, stale) } else { requests::range(read, stale) };
    let omits_lease =
        |item: &&KeyRecord| item.lease.is_some() && (is_plain || item.remaining_ms.is_none());
    let mut leased = 0;
    let dumped = stream(request, settings, |out, page| {
        leased += page.iter().filter(omits_lease).count();
        match settings.mode {
            Mode::Plain | Mode::Raw => {
                page.iter().try_for_each(|item| lines::write(out, &item.key, &item.value, None))
            }
            Mode::Json | Mode::Jsonl => {
                page.iter().try_for_each(|item| document(out, &json::Item::new(item, false)))
            }
            Mode::Table => items.write(out, page),
        }
    })?;
    if leased > 0 {
        let advice = if is_plain { ". To load them with it: kvcli dump -o jsonl" } else { "" };
        output::warn(
            settings.mode,
            &format!(
                "{} had a lease, which these lines omit{advice}",
                output::key_count(leased as u64)
            ),
        );
    }
    Ok(output::dumped(&mut io::stderr(), settings.mode, dumped.position, dumped.count)?)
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
    write: impl FnMut(&mut Vec<u8>, &[KeyRecord]) -> io::Result<()>,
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
    mut write: impl FnMut(&mut Vec<u8>, &[KeyRecord]) -> io::Result<()>,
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
        interrupts.with_signals_unblocked(|| say(|out| write(out, &items)))?;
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
