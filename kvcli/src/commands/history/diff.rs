//! `kvcli diff`: compares the keys at two positions, with one page of each in memory.

mod table; // a difference as people read it

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use clerk::{At, Index, KeyRecord, RangeRead};
use documents::{Authors, text_or_base64};
use serde::Serialize;

use self::table::Table;
use super::reads::Records;
use crate::command_line::settings::Settings;
use crate::command_line::{Mode, parse_at};
use crate::commands::prefixes;
use crate::failure::Failure;
use crate::output::{self, document, json};

#[derive(Args, Debug)]
pub(crate) struct DiffArgs {
    /// Only keys with this prefix.
    prefix: Option<OsString>,
    /// The earlier state: a position, an age such as 10m, or a time such as 14:30.
    #[arg(long, value_name = "WHEN", value_parser = parse_at)]
    at: At,
    /// The later state.
    #[arg(long, value_name = "WHEN", value_parser = parse_at, default_value = "now")]
    until: At,
}

pub(crate) fn run(args: DiffArgs, settings: &Settings) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let keys = RangeRead::prefix(settings.namespace.key(prefix));
    let mut differences =
        Differences::open(keys, Sides { before: args.at, after: args.until }, settings)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let printer = Printer::new(settings.mode);
    let mut counts = Counts::default();
    while let Some(difference) = differences.next()? {
        counts.add(&difference);
        printer.write(&mut out, &difference)?;
    }
    out.flush()?;
    let Sides { before: Index(from), after: Index(to) } = differences.positions();
    let Counts { added, changed, removed } = counts;
    if added + changed + removed == 0 {
        prefixes::warn_of_wildcard_without_keys(prefix, settings);
    }
    let summary = format!(
        "from position {from} to {to}: {added} added, {changed} changed, {removed} removed"
    );
    Ok(output::summary(&mut io::stderr(), settings.mode, &summary)?)
}

/// A value for each of the two states of the store that `diff` or `revert` compares.
pub(crate) struct Sides<T> {
    pub(crate) before: T,
    pub(crate) after: T,
}

/// A key whose value or lease differs between two states. At least one record is present.
pub(crate) struct Difference {
    pub(crate) before: Option<KeyRecord>,
    pub(crate) after: Option<KeyRecord>,
}

impl Difference {
    pub(crate) fn key(&self) -> &[u8] {
        self.before.as_ref().or(self.after.as_ref()).map_or(&[], |record| &record.key)
    }

    pub(crate) fn values(&self) -> Sides<Option<&[u8]>> {
        Sides {
            before: self.before.as_ref().map(|record| &record.value[..]),
            after: self.after.as_ref().map(|record| &record.value[..]),
        }
    }

    fn leases(&self) -> Sides<Option<u64>> {
        let lease = |record: &Option<KeyRecord>| Some(record.as_ref()?.lease?.0.get());
        Sides { before: lease(&self.before), after: lease(&self.after) }
    }

    /// Returns the TTL of the new lease that a revert plans for the key, in milliseconds.
    fn new_ttl_ms(&self) -> Option<u64> {
        self.after.as_ref().and_then(planned_ttl_ms)
    }

    fn name(&self) -> &'static str {
        match self.values() {
            Sides { before: None, .. } => "added",
            Sides { after: None, .. } => "removed",
            _ => "changed",
        }
    }
}

/// Returns the TTL of a record whose lease is yet to be granted, in milliseconds.
fn planned_ttl_ms(record: &KeyRecord) -> Option<u64> {
    record.remaining_ms.filter(|_| record.lease.is_none())
}

/// A cursor over the keys that differ between two positions, in key order.
pub(super) struct Differences<'a> {
    before: Records<'a>,
    after: Records<'a>,
}

impl<'a> Differences<'a> {
    pub(super) fn open(
        keys: RangeRead,
        at: Sides<At>,
        settings: &'a Settings,
    ) -> Result<Differences<'a>, Failure> {
        let open = |at| Records::open(keys.clone().at(at), settings);
        Ok(Differences { before: open(at.before)?, after: open(at.after)? })
    }

    pub(super) fn positions(&self) -> Sides<Index> {
        Sides { before: self.before.position, after: self.after.position }
    }

    /// Reads all remaining differences.
    pub(super) fn into_vec(mut self) -> Result<Vec<Difference>, Failure> {
        std::iter::from_fn(|| self.next().transpose()).collect()
    }

    pub(super) fn next(&mut self) -> Result<Option<Difference>, Failure> {
        loop {
            // Merge the two sorted lists: take the smaller key, or both if they are equal.
            let order = match (self.before.fill()?.first(), self.after.fill()?.first()) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(before), Some(after)) => before.key.cmp(&after.key),
            };
            let pair = Difference {
                before: if order.is_le() { self.before.next()? } else { None },
                after: if order.is_ge() { self.after.next()? } else { None },
            };
            if !documents::have_same_content(pair.before.as_ref(), pair.after.as_ref()) {
                return Ok(Some(pair));
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) added: u64,
    pub(crate) changed: u64,
    pub(crate) removed: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, difference: &Difference) {
        match difference.values() {
            Sides { before: None, .. } => self.added += 1,
            Sides { after: None, .. } => self.removed += 1,
            _ => self.changed += 1,
        }
    }
}

#[derive(Serialize)]
struct Line<'a> {
    change: &'static str,
    #[serde(flatten)]
    pair: json::Pair<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_lease_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(flatten)]
    authors: Option<&'a Authors>,
}

/// Who has changed each of some keys.
pub(crate) type AuthorsByKey = BTreeMap<Vec<u8>, Authors>;

/// Prints differences in any output mode.
pub(crate) struct Printer {
    mode: Mode,
    table: Table,
    /// The authors to name with the keys.
    pub(crate) authors: AuthorsByKey,
}

impl Printer {
    pub(crate) fn new(mode: Mode) -> Printer {
        Printer { mode, table: Table::full(), authors: AuthorsByKey::new() }
    }

    /// Creates a printer for a preview, which shows only the first differences of each key.
    pub(crate) fn brief() -> Printer {
        Printer { mode: Mode::Table, table: Table::preview(), authors: AuthorsByKey::new() }
    }

    pub(crate) fn write(&self, out: &mut impl Write, difference: &Difference) -> io::Result<()> {
        let change = difference.name();
        let key = difference.key();
        let values = difference.values();
        let authors = self.authors.get(key).filter(|authors| authors.is_known());
        match self.mode {
            Mode::Json | Mode::Jsonl => {
                let (previous, previous_b64) = values.before.map_or((None, None), text_or_base64);
                let pair = json::Pair::new(key, values.after);
                let Sides { before: previous_lease, after: lease } = difference.leases();
                let line = Line {
                    change,
                    pair,
                    previous,
                    previous_b64,
                    lease,
                    previous_lease,
                    lease_id: lease.map(|id| id.to_string()),
                    previous_lease_id: previous_lease.map(|id| id.to_string()),
                    ttl_ms: difference.new_ttl_ms(),
                    authors,
                };
                document(out, &line)
            }
            Mode::Plain | Mode::Raw => {
                let before = self.mode.escape(values.before.unwrap_or_default());
                let after = self.mode.escape(values.after.unwrap_or_default());
                write!(out, "{change}\t{}\t{before}\t{after}", self.mode.escape(key))?;
                if let Some(authors) = authors {
                    write!(out, "\t{}", self.mode.escape(authors.to_string().as_bytes()))?;
                }
                writeln!(out)
            }
            Mode::Table => self.table.write(out, difference, authors),
        }
    }
}
