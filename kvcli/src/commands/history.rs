//! The past of the keys: `history`, `compact` and `cluster history`, and what a delete says about
//! undoing it.

pub(crate) mod diff; // `kvcli diff`
pub(crate) mod reads; // reads at any position
pub(crate) mod revert; // `kvcli revert`

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;

use clerk::{Answer, At, ClerkError, EventsRead, Index, KeyEvent, KeyRecord, RangeRead, Request};
use wire::client::WriteError;
use wire::limits::HISTORY_BYTES_MIN;
use wire::{Change, HistoryOp, HistoryStatus, Op, RejectedReason, WriteOutcome, Written};

use self::reads::{Records, ask};
use crate::calls;
use crate::cli::Mode;
use crate::cli::settings::{Settings, clerk, command_line};
use crate::commands::stored_key;
use crate::failure::{Failure, plainly};
use crate::output::escape::escape;
use crate::output::{self, document, json, say};

/// A change of a key, or its state at the beginning of the history.
struct Row {
    position: Index,
    age_ms: Option<u64>,
    event: &'static str,
    version: u64,
    value: Option<Vec<u8>>,
}

impl Row {
    fn exists(position: Index, KeyRecord { version, value, .. }: KeyRecord) -> Row {
        Row { position, age_ms: None, event: "exists", version, value: Some(value) }
    }

    fn change(event: KeyEvent) -> Row {
        let (age_ms, exists) = (Some(event.age_ms), event.record.is_some());
        let Change { position, kind, version, mut value, .. } = event.into();
        value.shrink_to_fit(); // an append came with the whole value
        Row { position, age_ms, event: kind.name(), version, value: exists.then_some(value) }
    }

    fn cells(&self, value_width: usize) -> [String; 5] {
        [
            self.position.0.to_string(),
            self.age_ms.map_or("-".into(), output::rough_time),
            self.event.into(),
            self.version.to_string(),
            output::cut(self.value.as_deref().unwrap_or_default(), value_width),
        ]
    }
}

/// `kvcli history`.
pub(crate) fn of_key(key: &OsStr, settings: &Settings) -> Result<(), Failure> {
    let (oldest, rows) = rows(RangeRead::key(stored_key(settings, key)?), settings)?;
    let key = key.as_bytes();
    if rows.is_empty() {
        return Err(Failure::No(format!(
            "no such key since position {}: {}",
            oldest.0,
            escape(key)
        )));
    }
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => rows.iter().try_for_each(|row| {
            let event = json::Event::new(row.event, row.position).aged(row.age_ms);
            document(out, &event.of_key(key, row.version, row.value.as_deref()))
        }),
        Mode::Plain | Mode::Raw => {
            rows.iter().try_for_each(|row| writeln!(out, "{}", row.cells(usize::MAX).join("\t")))
        }
        Mode::Table => {
            let width = output::line_width().saturating_sub(36); // for the other columns
            let mut cells =
                vec![["POSITION", "AGE", "EVENT", "VERSION", "VALUE"].map(String::from)];
            cells.extend(rows.iter().map(|row| row.cells(width)));
            write!(out, "{}", text::table(&cells))
        }
    })
}

/// The oldest position of a key's history, and everything from there to the present.
fn rows(key: RangeRead, settings: &Settings) -> Result<(Index, Vec<Row>), Failure> {
    let (from, to) = (key.from.clone(), key.to.clone());
    let mut read = EventsRead { from, to, ..EventsRead::default() };
    let (mut rows, mut span) = (Vec::new(), None);
    loop {
        read.previous_values = rows.is_empty();
        let Answer::Events(page) = ask(Request::Events(read.clone()), settings)? else {
            unreachable!("the core answers what was asked")
        };
        let (oldest, end) = *span.get_or_insert((page.oldest, page.revision));
        read = read.after(&page);
        if let Some(first) = page.events.first().filter(|_| rows.is_empty()) {
            rows.extend(first.previous.clone().map(|record| Row::exists(oldest, record)));
        }
        rows.extend(page.events.into_iter().map(Row::change));
        if end <= page.position {
            if rows.is_empty() {
                let unchanged = reads::page(key.at(page.position), false, settings)?.records;
                rows.extend(unchanged.into_iter().map(|record| Row::exists(oldest, record)));
            }
            return Ok((oldest, rows));
        }
    }
}

/// `kvcli compact`.
pub(crate) fn compact(at: At, settings: &Settings) -> Result<(), Failure> {
    let oldest = match at {
        At::Position(position) => position,
        at => reads::position_of(RangeRead::default().at(at), false, settings)?.0,
    };
    let op = HistoryOp::Compact { position: oldest, keep_changes: false };
    let written = change(op, &format!("compact {oldest}"), settings)?;
    match written.outcome {
        WriteOutcome::WriteFailed { error: WriteError::NoSuchPosition, .. } => {
            Err(plainly(ClerkError::Rejected { reason: RejectedReason::NoSuchPosition }))
        }
        // The same position again is no error.
        WriteOutcome::WriteFailed { .. } if oldest < written.version => {
            Err(plainly(ClerkError::PositionGone { oldest: Index(written.version) }))
        }
        _ => say(|out| match settings.mode {
            Mode::Json | Mode::Jsonl => {
                document(out, &json::Compacted { compacted: oldest, position: written.position.0 })
            }
            Mode::Table => writeln!(out, "the history before position {oldest} is dropped"),
            Mode::Plain | Mode::Raw => Ok(()),
        }),
    }
}

/// `kvcli cluster history`.
pub(crate) fn budget(bytes: Option<u64>, settings: &Settings) -> Result<(), Failure> {
    if let Some(bytes) = bytes {
        change(HistoryOp::SetBudget { bytes }, &format!("cluster history {bytes}"), settings)?;
    }
    let history = status(settings)?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &json::History::from(history)),
        _ => writeln!(out, "{}", output::history(history)),
    })
}

/// Doing such a change twice does no harm, so the same `command` settles an unknown outcome.
fn change(op: HistoryOp, command: &str, settings: &Settings) -> Result<Written, Failure> {
    let again = |_: &_| command_line(settings, command);
    match calls::run(&mut *clerk(settings)?, Op::History(op).into(), settings, again)? {
        Answer::Written(written) => Ok(written),
        _ => unreachable!("the core answers what was asked"),
    }
}

fn status(settings: &Settings) -> Result<HistoryStatus, Failure> {
    let overview = clerk(settings)?.overview().map_err(plainly)?;
    overview.history().ok_or_else(|| match overview.rows.iter().any(|row| row.status().is_some()) {
        true => plainly(ClerkError::Rejected { reason: RejectedReason::Level }),
        false => calls::unreachable(settings, &overview),
    })
}

/// Warns if a delete of this prefix would be too large for the history. Says nothing if the cluster
/// does not tell.
pub(crate) fn before_delete(prefix: &[u8], settings: &Settings) -> Result<(), Failure> {
    match fits(RangeRead::prefix(settings.namespace.key(prefix)), settings) {
        Ok(false) => output::warn(
            settings.mode,
            "this delete would be too large to be undone. First run `kvcli backup FILE`, or \
             enlarge the history: kvcli cluster history BYTES",
        ),
        Ok(true) | Err(Failure::Clerk { .. }) => {}
        Err(failure) => return Err(failure),
    }
    Ok(())
}

/// Reads no more values than the history could hold.
fn fits(keys: RangeRead, settings: &Settings) -> Result<bool, Failure> {
    let (mut records, mut bytes) = (Records::open(keys, false, settings)?, 0);
    let mut fits_into = |budget| -> Result<bool, Failure> {
        while bytes <= HistoryStatus::spared_bytes(budget) {
            let Some(record) = records.next()? else { return Ok(true) };
            bytes += HistoryStatus::change_bytes(&record.key, &record.value);
        }
        Ok(false)
    };
    Ok(fits_into(HISTORY_BYTES_MIN)? || fits_into(status(settings)?.budget_bytes)?)
}

/// Whether the changes of this prefix from `position` on can be undone. `None`: the cluster does
/// not tell.
pub(crate) fn can_undo(prefix: &[u8], position: Index, settings: &Settings) -> Option<bool> {
    let keys = RangeRead::prefix(settings.namespace.key(prefix)).at(position.prev());
    let read = RangeRead { limit: Some(0), ..keys };
    match clerk(settings).ok()?.call(Request::Range { read, stale: false }) {
        Ok(_) => Some(true),
        Err(ClerkError::PositionGone { .. }) => Some(false),
        Err(_) => None,
    }
}

/// Tells a person the command that takes these keys back to `position`. `keys` is a part of a
/// command line.
pub(crate) fn offer_undo(keys: &str, position: Index, settings: &Settings) {
    if settings.mode == Mode::Table {
        let command = command_line(settings, &format!("revert --to {} {keys}", position.0));
        let _ = writeln!(io::stderr(), "to undo it: {command}"); // ignore errors of stderr
    }
}
