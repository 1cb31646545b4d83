//! `kvcli history`: the changes of a key or a prefix, printed page by page.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use clerk::internal::requests;
use clerk::{ClerkError, EventsRead, Index, KeyEvent, KeyRecord, RangeRead};
use cli::escape;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use wire::Change;

use super::reads::{self, ask};
use crate::command_line::Mode;
use crate::command_line::settings::Settings;
use crate::commands::prefixes;
use crate::commands::stored_key;
use crate::failure::Failure;
use crate::output::{self, document, json};

/// The maximum number of rows that are buffered for a table. A longer table is printed in parts,
/// since all its rows must be known to align it.
const TABLE_ROWS_MAX: usize = 10_000;
/// The approximate width of all columns of the table other than the user, the key and the value.
const FIXED_COLUMNS_WIDTH: usize = 62;
/// The heading of the table's column of users, which is left out if no change has one.
const USER: &str = "USER";
/// The number of columns in front of that of the users.
const USER_COLUMN: usize = 3;

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// Any bytes, at most 64 KiB.
    #[arg(required_unless_present_any = ["prefix", "user"], conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Print the changes of all keys with this prefix. Exits 1 if there are none.
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Print only the changes that this user has made, even if it was removed since. Without KEY
    /// or --prefix, all keys are searched.
    #[arg(long, value_name = "NAME", value_parser = wire::parse_user_name)]
    user: Option<String>,
}

pub(crate) fn run(args: &HistoryArgs, settings: &Settings) -> Result<(), Failure> {
    let name = args.key.clone().or(args.prefix.clone()).unwrap_or_default();
    let is_prefix = args.key.is_none();
    let keys = match is_prefix {
        true => RangeRead::prefix(settings.namespace.key(name.as_bytes())),
        false => RangeRead::key(stored_key(settings, &name)?),
    };
    let out = &mut io::BufWriter::new(io::stdout().lock());
    let mut printer = Printer {
        out,
        mode: settings.mode,
        is_prefix,
        first: None,
        table: Vec::new(),
        user_width: 0,
    };
    let oldest = print(keys, args.user.as_deref(), &mut printer, settings);
    printer.flush()?;
    let Index(oldest) = oldest?;
    if (is_prefix || args.user.is_some()) && oldest > 0
        || printer.first.is_some_and(|first| first.0 < oldest)
    {
        let advice = if is_prefix {
            "; a longer prefix may reach further, but not before your role"
        } else {
            ""
        };
        output::warn(settings.mode, &format!("complete only after position {oldest}{advice}"));
    }
    if printer.first.is_some() {
        return Ok(());
    }
    if is_prefix {
        prefixes::warn_of_wildcard_without_keys(name.as_bytes(), settings);
    } else {
        prefixes::suggest_prefix(name.as_bytes(), settings);
    }
    let what = match &args.user {
        Some(user) => format!("no changes by {}", escape(user.as_bytes())),
        None if is_prefix => "no changes".to_owned(),
        None => "no such key".to_owned(),
    };
    let keys = if name.is_empty() { "all keys".to_owned() } else { escape(name.as_bytes()) };
    Err(Failure::No(format!("{what} since position {oldest}: {keys}")))
}

/// Prints the changes of these keys up to the present, or only those of `user`. Returns the log
/// position after which the printed changes are complete.
fn print(
    keys: RangeRead,
    user: Option<&str>,
    printer: &mut Printer<'_>,
    settings: &Settings,
) -> Result<Index, Failure> {
    let from = keys.from.clone();
    let to = keys.to.clone();
    let mut read = EventsRead { from, to, ..EventsRead::default() };
    let mut oldest = Index(0);
    let mut end = None;
    loop {
        // Only the first change of a key has replaced a value that no other row shows.
        let shows_start = !printer.is_prefix && user.is_none() && printer.first.is_none();
        read.previous_values = shows_start;
        read.brief = !shows_start;
        let page = match ask(requests::events_by(read.clone(), user.map(str::to_owned)), settings) {
            Ok(page) => page,
            // Frequently written keys can lose their oldest changes during the read. Continue with
            // the oldest change that is left.
            Err(Failure::Clerk { error: ClerkError::PositionGone { .. }, .. })
                if read.since.is_some() =>
            {
                read.since = None;
                read.cursor = None;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        if read.since.is_none() {
            oldest = page.oldest;
        }
        // Stop at the revision of the first page, or constant writes would keep this going.
        let end = *end.get_or_insert(page.revision);
        read = read.later_page(&page);
        for mut event in page.events {
            settings.namespace.strip(event.previous.as_mut_slice());
            settings.namespace.strip(event.record.as_mut_slice());
            if let Some(first) =
                event.previous.as_ref().filter(|_| shows_start && printer.first.is_none())
            {
                printer.add(&Row::exists(oldest, first.clone()))?;
            }
            printer.add(&Row::change(event))?;
        }
        if end <= page.position {
            if shows_start && printer.first.is_none() {
                for unchanged in reads::page(keys.at(page.position), false, settings)?.records {
                    printer.add(&Row::exists(oldest, unchanged))?;
                }
            }
            return Ok(oldest);
        }
    }
}

/// A change of a key, or its state at the beginning of the key history.
struct Row {
    position: Index,
    wall_ms: Option<u64>,
    age_ms: Option<u64>,
    event: &'static str,
    key: Vec<u8>,
    version: u64,
    value: Option<Vec<u8>>,
    user: Option<String>,
}

impl Row {
    fn exists(position: Index, KeyRecord { key, version, value, .. }: KeyRecord) -> Row {
        let wall_ms = None;
        let age_ms = None;
        let value = Some(value);
        Row { position, wall_ms, age_ms, event: "exists", key, version, value, user: None }
    }

    fn change(event: KeyEvent) -> Row {
        let wall_ms = Some(event.wall_ms);
        let age_ms = Some(event.age_ms);
        let exists = event.record.is_some();
        let Change { position, kind, key, version, value, user } = event.into();
        let value = exists.then_some(value);
        Row { position, wall_ms, age_ms, event: kind.name(), key, version, value, user }
    }

    /// Formats the time of the change so that `--at` accepts it: local in a table, and otherwise in
    /// UTC.
    fn time(&self, mode: Mode) -> Option<String> {
        let time = Timestamp::from_millisecond(self.wall_ms?.try_into().ok()?).ok()?;
        Some(match mode {
            Mode::Table => cli::format_time(time, &TimeZone::system()),
            _ => format!("{time:.3}"),
        })
    }
}

struct Printer<'a> {
    out: &'a mut dyn Write,
    mode: Mode,
    is_prefix: bool,
    /// The log position of the first change that is printed.
    first: Option<Index>,
    table: Vec<Vec<String>>,
    /// The width of the table's column of users, or 0 as long as no change has had one.
    user_width: usize,
}

impl Printer<'_> {
    fn add(&mut self, row: &Row) -> io::Result<()> {
        self.first.get_or_insert(row.position);
        if matches!(self.mode, Mode::Json | Mode::Jsonl) {
            let event = json::Event::new(row.event, row.position).dated(row.age_ms, row.wall_ms);
            let pair = json::Pair::new(&row.key, row.value.as_deref());
            return document(
                &mut self.out,
                &event.of_key(pair, row.version).by(row.user.as_deref()),
            );
        }
        let position = row.position.0.to_string();
        let version = row.version.to_string();
        let time = row.time(self.mode).unwrap_or("-".into());
        let age = row.age_ms.map_or("-".into(), output::rough_time);
        let event = row.event.to_owned();
        let key = self.is_prefix.then(|| self.mode.escape(&row.key));
        let user = row.user.as_ref().map(|user| self.mode.escape(user.as_bytes()));
        let value = row.value.as_deref().unwrap_or_default();
        if self.mode != Mode::Table {
            let mut cells = vec![position, age, event, version, self.mode.escape(value), time];
            cells.extend(key.into_iter().chain(user));
            return writeln!(self.out, "{}", cells.join("\t"));
        }
        if let Some(user) = &user {
            self.user_width = self.user_width.max(user.len().max(USER.len()) + 2);
        }
        let other_columns =
            FIXED_COLUMNS_WIDTH + self.user_width + key.as_ref().map_or(0, String::len);
        let user = user.unwrap_or("-".into());
        let value = output::cut(value, output::line_width().saturating_sub(other_columns));
        self.table.push(
            [position, time, age, user, event]
                .into_iter()
                .chain(key)
                .chain([version, value])
                .collect(),
        );
        if self.table.len() < TABLE_ROWS_MAX { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.table.is_empty() {
            let names = ["POSITION", "TIME", "AGE", USER, "EVENT", "KEY", "VERSION", "VALUE"];
            let names = names.into_iter().filter(|name| self.is_prefix || *name != "KEY");
            self.table.insert(0, names.map(String::from).collect());
            if self.user_width == 0 {
                for row in &mut self.table {
                    row.remove(USER_COLUMN);
                }
            }
            write!(self.out, "{}", cli::table(&std::mem::take(&mut self.table)))?;
        }
        self.out.flush()
    }
}
