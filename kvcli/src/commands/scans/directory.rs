//! `scan --shallow`: lists one level of keys, as if their names were paths.
//!
//! The keys that are equal up to the first separator after the prefix form a *directory*. When a
//! page ends within a directory, the next one begins after it. So the work grows with the number of
//! entries, and not with the number of keys below them.

use std::io::{self, Write};

use clap::Args;
use clerk::internal::{Page, TypedRequest, requests};
use clerk::{At, Index, KeyRecord, RangePage, RangeRead};
use serde::Serialize;
use wire::prefix_end;

use super::{Streamed, cut_short};
use crate::command_line::Mode;
use crate::command_line::settings::Settings;
use crate::commands::history::{local_clock, reads};
use crate::failure::Failure;
use crate::output::{self, document, json, say};

/// How many keys a page asks for, for each entry that the page before it has brought. Reading that
/// many takes less time than a round trip, so small directories are read and large ones skipped.
const KEYS_PER_ENTRY: u64 = 32;

#[derive(Args, Debug)]
pub(crate) struct DirectoryArgs {
    /// List only the names on one level, as of a directory: keys with a separator after PREFIX are
    /// printed up to that separator, and only once.
    #[arg(long)]
    pub(super) shallow: bool,
    /// With --shallow: each of these characters ends the name of a directory.
    #[arg(
        long,
        value_name = "CHARACTERS",
        default_value = "/",
        value_parser = parse_separators,
        requires = "shallow"
    )]
    separators: String,
}

fn parse_separators(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.is_ascii();
    is_valid.then(|| text.to_owned()).ok_or("expected one or more ASCII characters, such as / or :")
}

/// A key on the listed level, or a directory of keys below it.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Entry {
    Key(KeyRecord),
    /// The beginning that the keys of the directory share, including its separator.
    Directory(Vec<u8>),
}

impl Entry {
    pub(crate) fn name(&self) -> &[u8] {
        match self {
            Entry::Key(KeyRecord { key: name, .. }) | Entry::Directory(name) => name,
        }
    }
}

/// A listing of one level at one log position. The caller sends its requests.
pub(crate) struct Listing<'a> {
    /// The read for the next page, or `None` at the end.
    unread: Option<RangeRead>,
    stale: bool,
    prefix_len: usize,
    separators: &'a [u8],
}

impl<'a> Listing<'a> {
    /// Creates a listing of `keys`, whose first `prefix_len` bytes are not searched for separators.
    pub(crate) fn new(
        keys: RangeRead,
        prefix_len: usize,
        separators: &'a [u8],
        stale: bool,
    ) -> Listing<'a> {
        let read = RangeRead { limit: Some(KEYS_PER_ENTRY), keys_only: true, count: false, ..keys };
        Listing { unread: Some(read), stale, prefix_len, separators }
    }

    /// Returns the request for the next page, or `None` at the end.
    pub(crate) fn request(&self) -> Option<TypedRequest<Page>> {
        Some(requests::range(self.unread.clone()?, self.stale))
    }

    /// Returns the entries in the answer to the last request. None of them was returned before.
    pub(crate) fn take(&mut self, page: RangePage) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        for record in page.records {
            match directory_of(&record.key, self.prefix_len, self.separators) {
                Some(name) if entries.last().is_some_and(|last| last.name() == name) => {}
                Some(name) => entries.push(Entry::Directory(name.to_vec())),
                None => entries.push(Entry::Key(record)),
            }
        }
        self.stale = true; // as in `Query::later_page`
        self.unread = self.unread.take().zip(page.rest).and_then(|(read, rest)| {
            let limit = Some(KEYS_PER_ENTRY * entries.len().max(1) as u64);
            let read = RangeRead { limit, ..read.at(page.position) };
            after(read, rest, entries.last())
        });
        entries
    }
}

/// Returns the part of `read` that is left after a page, which names `rest` and ends with `last`.
fn after(mut read: RangeRead, rest: Vec<u8>, last: Option<&Entry>) -> Option<RangeRead> {
    match (last, read.descending) {
        (Some(Entry::Directory(name)), false) => read.from = rest.max(prefix_end(name)?),
        (Some(Entry::Directory(name)), true) => read.to = Some(rest.min(name.clone())),
        (_, false) => read.from = rest,
        (_, true) => read.to = Some(rest),
    }
    read.to.as_ref().is_none_or(|to| read.from < *to).then_some(read)
}

/// Returns `key` up to and including the first separator after the prefix, if it has one there.
pub(crate) fn directory_of<'a>(
    key: &'a [u8],
    prefix_len: usize,
    separators: &[u8],
) -> Option<&'a [u8]> {
    let end = (prefix_len..key.len()).find(|at| separators.contains(&key[*at]))?;
    Some(&key[..=end])
}

/// Prints the entries of `keys` on the level of `prefix`, or only counts them. The limit and the
/// count of `keys` refer to entries.
pub(super) fn print(
    keys: RangeRead,
    prefix: &[u8],
    args: &DirectoryArgs,
    stale: bool,
    settings: &Settings,
) -> Result<Streamed, Failure> {
    let only_counts = keys.count;
    let limit = keys.limit.filter(|_| !only_counts);
    let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let mut tells_age = stale && keys.at == At::Now;
    let namespace_len = settings.namespace.prefix().len();
    let prefix_len = namespace_len + prefix.len();
    let mut listing = Listing::new(keys, prefix_len, args.separators.as_bytes(), stale);
    let mut position = Index(0);
    let mut count = 0;
    let mut last_name = Vec::new();
    while let Some(request) = listing.request() {
        local_clock::check(&request, settings)?;
        let Page { page, .. } = reads::ask(request, settings).map_err(|failure| match failure {
            Failure::Clerk { error, .. } if count > 0 && !only_counts => {
                cut_short(error, count, &last_name)
            }
            other => other,
        })?;
        position = page.position;
        if std::mem::take(&mut tells_age) {
            output::age(&mut io::stderr(), settings.mode, position, page.age_ms)?;
        }
        let mut entries = listing.take(page);
        entries.truncate(limit - count);
        count += entries.len();
        if let Some(last) = entries.last().filter(|_| !only_counts) {
            last_name = last.name()[namespace_len..].to_vec();
            say(|out| entries.iter().try_for_each(|entry| write(out, entry, position, settings)))?;
        }
        if count == limit {
            break;
        }
    }
    Ok(Streamed { position, count: count as u64 })
}

/// The JSON form of a directory.
#[derive(Serialize)]
struct Directory<'a> {
    #[serde(flatten)]
    name: json::Pair<'a>,
    directory: bool,
    position: u64,
}

fn write(
    out: &mut impl Write,
    entry: &Entry,
    position: Index,
    settings: &Settings,
) -> io::Result<()> {
    let name = &entry.name()[settings.namespace.prefix().len()..];
    if !matches!(settings.mode, Mode::Json | Mode::Jsonl) {
        return writeln!(out, "{}", settings.mode.escape(name));
    }
    let name = json::Pair::new(name, None);
    match entry {
        Entry::Key(record) => document(out, &json::Item::new(name, record, Some(position))),
        Entry::Directory(_) => {
            document(out, &Directory { name, directory: true, position: position.0 })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const POSITION: Index = Index(7);

    /// Lists `keys` below `prefix` from pages of at most `page_len` keys. Returns the names, and
    /// the number of keys that were read.
    fn list(
        keys: &BTreeSet<Vec<u8>>,
        prefix: &[u8],
        descending: bool,
        page_len: usize,
    ) -> (Vec<Vec<u8>>, usize) {
        let all = RangeRead { descending, ..RangeRead::prefix(prefix) };
        let mut listing = Listing::new(all, prefix.len(), b"/", false);
        let mut names = Vec::new();
        let mut read_count = 0;
        while let Some(read) = listing.unread.clone() {
            assert_eq!(read.at, if read_count == 0 { At::Now } else { POSITION.into() });
            let is_before_end = |key: &&Vec<u8>| read.to.as_ref().is_none_or(|to| *key < to);
            let mut found: Vec<_> = keys.range(read.from.clone()..).filter(is_before_end).collect();
            if descending {
                found.reverse();
            }
            let len = page_len.min(usize::try_from(read.limit.unwrap()).unwrap());
            let end: &[u8] = if descending { &[0] } else { &[] };
            let rest = found.get(len).map(|key| [&key[..], end].concat());
            let record = |key: &Vec<u8>| KeyRecord { key: key.clone(), ..KeyRecord::default() };
            let records: Vec<_> = found.into_iter().take(len).map(record).collect();
            read_count += records.len();
            let page = RangePage { position: POSITION, rest, records, ..RangePage::default() };
            names.extend(listing.take(page).iter().map(|entry| entry.name().to_vec()));
        }
        (names, read_count)
    }

    proptest! {
        #[test]
        fn each_name_of_a_level_is_listed_once_in_order_and_at_one_position(
            keys in btree_set(vec(select(&b"\0./0\xff"[..]), 1..5), 0..40),
            prefix in vec(select(&b"./\xff"[..]), 0..2),
            descending: bool,
            page_len in 1..6_usize,
        ) {
            let rests = keys.iter().filter_map(|key| key.strip_prefix(&prefix[..]));
            let names = rests.map(|rest| {
                let first = rest.split_inclusive(|byte| *byte == b'/').next();
                [&prefix[..], first.unwrap_or_default()].concat()
            });
            let mut expected = Vec::from_iter(BTreeSet::from_iter(names));
            if descending {
                expected.reverse();
            }
            prop_assert_eq!(list(&keys, &prefix, descending, page_len).0, expected);
        }
    }

    #[test]
    fn the_keys_of_large_directories_are_skipped() {
        let keys = (0..10_000).map(|number| format!("{}/{number}", number % 5).into_bytes());
        let keys = keys.collect();
        for descending in [false, true] {
            let (names, read_count) = list(&keys, b"", descending, usize::MAX);
            assert_eq!((names.len(), read_count as u64), (5, 5 * KEYS_PER_ENTRY));
        }
    }
}
