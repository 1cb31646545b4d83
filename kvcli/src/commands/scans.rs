//! `scan` and `dump`: print any number of keys as of one point in time, with at most two pages in
//! memory.

mod pages; // fetches the pages

use std::io;
use std::os::unix::ffi::OsStringExt;

use clerk::{Answer, At, ClerkError, Item, Range, RangeRead, Request};

use self::pages::Scan;
use crate::calls;
use crate::calls::interrupts::Interrupts;
use crate::cli::settings::{Settings, clerk};
use crate::cli::{Mode, RangeArgs, ScanArgs};
use crate::commands::history::reads;
use crate::failure::{Failure, plainly};
use crate::input::lines;
use crate::output::escape::escape;
use crate::output::{self, Items, say};

pub(crate) fn scan(args: ScanArgs, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode, args.range.keys_only).fitted();
    let range = Range { limit: args.limit, stale: args.stale, ..range(args.range) };
    if args.at.is_some() || args.reverse || args.count {
        let Range { from, to, limit, keys_only, stale } = settings.namespace.range(range);
        let (at, descending, count) = (args.at.unwrap_or_default(), args.reverse, args.count);
        return reads::scan(
            RangeRead { from, to, at, limit, keys_only, descending, count },
            stale,
            settings,
        );
    }
    stream(range, settings, |out, page| items.write(out, page)).map(|_| ())
}

/// `kvcli dump`. The last line on standard error proves that it is complete.
pub(crate) fn dump(stale: bool, at: Option<At>, settings: &Settings) -> Result<(), Failure> {
    let mut items = Items::new(settings.mode, false);
    let is_plain = matches!(settings.mode, Mode::Plain | Mode::Raw);
    let mut write = |out: &mut Vec<u8>, page: &[Item]| match is_plain {
        true => page.iter().try_for_each(|item| lines::write(out, &item.key, &item.value, None)),
        false => items.write(out, page),
    };
    let mut leased = 0;
    let dumped = match at {
        None => stream(Range { stale, ..Range::default() }, settings, |out, page| {
            leased += page.iter().filter(|item| is_plain && item.lease.is_some()).count();
            write(out, page)
        })?,
        Some(at) => {
            let all = RangeRead::prefix(settings.namespace.prefix()).at(at);
            reads::stream(all, stale, settings, |out, page| {
                leased += page.iter().filter(|record| record.lease.is_some()).count();
                write(out, &Vec::from_iter(page.into_iter().map(output::item)))
            })?
        }
    };
    if leased > 0 {
        let advice = if at.is_none() { ". To load them with it: kvcli dump -o jsonl" } else { "" };
        output::warn(
            settings.mode,
            &format!("{leased} keys have a lease, which these lines omit{advice}"),
        );
    }
    Ok(output::dumped(&mut io::stderr(), settings.mode, dumped.position, dumped.count)?)
}

/// Combines all conditions of the arguments.
pub(crate) fn range(args: RangeArgs) -> Range {
    let bytes = |given: Option<std::ffi::OsString>| given.map(OsStringExt::into_vec);
    let Range { from, to, .. } = Range::prefix(bytes(args.prefix).unwrap_or_default());
    let to = match (to, bytes(args.to)) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    };
    let from = from.max(bytes(args.from).unwrap_or_default());
    Range { from, to, keys_only: args.keys_only, ..Range::default() }
}

/// The result of a complete scan.
pub(crate) struct Streamed {
    pub(crate) position: raft::Index,
    pub(crate) count: u64,
}

/// Prints every page as soon as it arrives. Meanwhile the next one is requested.
pub(crate) fn stream(
    range: Range,
    settings: &Settings,
    mut write: impl FnMut(&mut Vec<u8>, &[Item]) -> io::Result<()>,
) -> Result<Streamed, Failure> {
    let stale = range.stale;
    begin(range, settings, |scan, interrupts| {
        if stale {
            output::age(&mut io::stderr(), settings.mode, scan.position(), scan.age_ms())?;
        }
        let mut streamed = Streamed { position: scan.position(), count: 0 };
        print(scan, settings, interrupts, |out, page| {
            streamed.count += page.len() as u64;
            write(out, page)
        })?;
        Ok(streamed)
    })
}

/// Reads the first page, and passes the scan to `go_on`. Meanwhile signals are caught.
fn begin<T>(
    range: Range,
    settings: &Settings,
    go_on: impl FnOnce(Scan<'_>, &Interrupts) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut clerk = clerk(settings)?;
    let Answer::Page { page, next } =
        calls::run(&mut clerk, Request::Scan(settings.namespace.range(range)), settings, |_| {
            String::new()
        })?
    else {
        unreachable!("a scan is answered by a page")
    };
    let interrupts = Interrupts::catch()?;
    clerk.watch_descriptor(interrupts.descriptor()).map_err(plainly)?;
    let done = Scan::new(&mut clerk, page, next)
        .map_err(plainly)
        .and_then(|scan| go_on(scan, &interrupts));
    clerk.unwatch_descriptor(interrupts.descriptor()).map_err(plainly)?;
    done
}

fn print(
    mut scan: Scan<'_>,
    settings: &Settings,
    interrupts: &Interrupts,
    mut write: impl FnMut(&mut Vec<u8>, &[Item]) -> io::Result<()>,
) -> Result<(), Failure> {
    let (mut count, mut last_key) = (0, Vec::new());
    loop {
        let items = scan
            .next_items_unless(|| interrupts.came())
            .map_err(|error| cut_short(error, count, &last_key))?;
        let Some(mut items) = items else { return Err(Failure::Stopped(interrupts.last())) };
        settings.namespace.strip(&mut items);
        let Some(last) = items.last() else { return Ok(()) };
        count += items.len();
        last_key.clone_from(&last.key);
        // The reader of the output may be slow, and the user may press Ctrl-C meanwhile.
        interrupts.let_through(|| say(|out| write(out, &items)))?;
    }
}

/// The printed part is correct but incomplete, which the exit code must tell.
pub(crate) fn cut_short(error: ClerkError, count: usize, last_key: &[u8]) -> Failure {
    let hint = format!("the output ends early: {count} keys, the last is {}", escape(last_key));
    Failure::Clerk { error, finish: None, hint: Some(hint) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_from_and_to_are_combined_to_the_smallest_range() {
        let range = |prefix: Option<&str>, from: Option<&str>, to: Option<&str>| {
            let (prefix, from, to) =
                (prefix.map(Into::into), from.map(Into::into), to.map(Into::into));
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
