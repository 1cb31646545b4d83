//! `kvcli du`: shows which groups of keys use the most memory.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use clerk::internal::requests;
use clerk::{KeyRecord, RangeRead};
use cli::Progress;
use serde::Serialize;
use wire::limits::{KEY_BYTES, LEASED_KEY_BYTES};

use crate::command_line::Mode;
use crate::command_line::settings::Settings;
use crate::commands::prefixes::{self, AllKeys};
use crate::commands::scans::{self, directory::directory_of};
use crate::failure::Failure;
use crate::output::{self, json, key_count, say, size};

#[derive(Args, Debug)]
pub(crate) struct UsageArgs {
    /// Count only the keys that begin with this.
    prefix: Option<OsString>,
    /// Print at most this many groups.
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Each of these characters ends the name of a group.
    #[arg(long, value_name = "CHARACTERS", default_value = "/:")]
    separators: OsString,
}

/// One row of `kvcli du`: the keys that are equal up to the first separator after the prefix, or a
/// single key without such a separator. The group that uses the most memory sorts first.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Group {
    bytes: Reverse<u64>,
    name: Vec<u8>,
    keys: u64,
}

/// The running totals of `kvcli du`. Keys must be added in byte order, and only the `--limit`
/// largest groups are kept.
struct Tally<'a> {
    args: &'a UsageArgs,
    /// The group of the most recently added key, to which further keys may still belong.
    current: Group,
    largest: BTreeSet<Group>,
}

#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    name: json::Pair<'a>,
    bytes: u64,
    keys: u64,
}

pub(crate) fn run(args: &UsageArgs, settings: &Settings) -> Result<(), Failure> {
    let request = requests::scan(RangeRead::prefix(settings.namespace.key(args.prefix())), false);
    let mut tally = Tally::new(args);
    let mut total_bytes = 0;
    let mut progress = Progress::begin();
    let scanned = scans::stream(request, settings, |_, page| {
        for record in page {
            let bytes = memory_of(record, settings.namespace.prefix().len());
            tally.add(&record.key, bytes);
            total_bytes += bytes;
        }
        progress.show(|_| format!("{} counted", size(total_bytes)));
        Ok(())
    });
    progress.clear();
    let total_keys = scanned?.count;
    if total_keys == 0 {
        prefixes::warn_of_wildcard(args.prefix(), AllKeys::NoPrefix, settings);
    }
    let groups = tally.finish();
    print(&groups, settings.mode)?;

    let mut summary = format!("{} in {}", size(total_bytes), key_count(total_keys));
    let hidden_bytes = total_bytes - groups.iter().map(|group| group.bytes.0).sum::<u64>();
    if hidden_bytes > 0 {
        summary += &format!("; {} are in smaller groups, which --limit shows", size(hidden_bytes));
    }
    Ok(output::summary(&mut io::stderr(), settings.mode, &summary)?)
}

/// Returns the bytes of memory that a node counts for `record`. `namespace_len` is the length of
/// the namespace prefix that has been stripped from its key.
fn memory_of(record: &KeyRecord, namespace_len: usize) -> u64 {
    let key_len = (namespace_len + record.key.len()) as u64;
    let lease_bytes = if record.lease.is_some() { LEASED_KEY_BYTES + key_len } else { 0 };
    KEY_BYTES + key_len + record.value.len() as u64 + lease_bytes
}

fn print(groups: &BTreeSet<Group>, mode: Mode) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut rows = Vec::new();
    for &Group { bytes: Reverse(bytes), ref name, keys } in groups {
        lines.push(Line { name: json::Pair::new(name, None), bytes, keys });
        let memory = if mode == Mode::Table { size(bytes) } else { bytes.to_string() };
        rows.push([memory, keys.to_string(), mode.escape(name)]);
    }
    say(|out| output::list(out, mode, &lines, ["MEMORY", "KEYS", "NAME"], rows.into_iter()))
}

impl UsageArgs {
    fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Returns `key` up to and including the first separator after the prefix.
    fn group_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        directory_of(key, self.prefix().len(), self.separators.as_bytes()).unwrap_or(key)
    }
}

impl Tally<'_> {
    fn new(args: &UsageArgs) -> Tally<'_> {
        Tally { args, current: Group::default(), largest: BTreeSet::new() }
    }

    fn add(&mut self, key: &[u8], bytes: u64) {
        let name = self.args.group_of(key);
        if name != self.current.name {
            self.close_group();
            self.current.name = name.to_vec();
        }
        self.current.bytes.0 += bytes;
        self.current.keys += 1;
    }

    fn close_group(&mut self) {
        if self.current.keys > 0 {
            self.largest.insert(std::mem::take(&mut self.current));
        }
        if self.largest.len() > self.args.limit {
            self.largest.pop_last();
        }
    }

    fn finish(mut self) -> BTreeSet<Group> {
        self.close_group();
        self.largest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn du_groups_keys_by_their_next_separator_and_keeps_the_largest_groups() {
        let args = UsageArgs { prefix: Some("a/".into()), limit: 3, separators: "/:".into() };
        let mut tally = Tally::new(&args);
        for (key, bytes) in [("a/", 1), ("a/b", 5), ("a/b/c/d", 3), ("a/b/e", 4), ("a/f:g", 6)] {
            tally.add(key.as_bytes(), bytes);
        }
        let group =
            |name: &str, bytes, keys| Group { bytes: Reverse(bytes), name: name.into(), keys };
        let expected = [group("a/b/", 7, 2), group("a/f:", 6, 1), group("a/b", 5, 1)];
        assert_eq!(Vec::from_iter(tally.finish()), expected);
    }
}
