//! Prints results in every output mode.

pub(crate) mod holder; // who holds a lease or a claim
pub(crate) mod json; // the JSON output for scripts
pub(crate) mod terminal; // size and colours of the terminal

use std::io::{self, Write};
use std::time::Duration;

use clap::builder::styling::AnsiColor;
use clerk::internal::{Overview, Row, Verdict};
use clerk::{KeyRecord, Reading};
use cli::escape;
use health::{Finding, OTHER_CLUSTER, Severity};
use raft::Index;
use serde::Serialize;
use terminal::Terminal;
use wire::{HistoryStatus, NodeStatus, WriteOutcome, Written};

use crate::command_line::Mode;
use crate::commands::bench::{BenchArgs, BenchOp, Report};
use crate::failure::Failure;

const COLUMNS: [&str; 13] = [
    "NODE", "ADDRESS", "ROLE", "TERM", "COMMIT", "APPLIED", "LOG", "KEYS", "DATA", "SYNC P99",
    "UP", "VERSION", "PROBLEM",
];
/// The columns of the status table that are dropped on a narrow terminal, the least important
/// first. Problems are also printed above the table.
const DISPENSABLE: [&str; 10] =
    ["PROBLEM", "VERSION", "COMMIT", "TERM", "SYNC P99", "LOG", "UP", "DATA", "KEYS", "APPLIED"];

/// Prints the result of a write. A failed write prints only JSON here, because its error says the
/// rest.
pub(crate) fn written(out: &mut impl Write, mode: Mode, written: &Written) -> io::Result<()> {
    match (mode, written.outcome) {
        (Mode::Json | Mode::Jsonl, _) => document(out, &json::Written::new(written)),
        (_, WriteOutcome::Incremented { sum, .. }) => writeln!(out, "{sum}"),
        (
            _,
            WriteOutcome::NotSwapped { .. }
            | WriteOutcome::CheckFailed { .. }
            | WriteOutcome::Decided { branches: 0, .. }
            | WriteOutcome::Failed { .. },
        ) => Ok(()),
        (Mode::Table, _) => writeln!(out, "OK"),
        _ => Ok(()),
    }
}

/// Prints the value that a get has found, if any.
pub(crate) fn reading(
    out: &mut impl Write,
    mode: Mode,
    key: &[u8],
    reading: &Reading,
) -> io::Result<()> {
    let Some(value) = &reading.record else { return Ok(()) };
    match mode {
        Mode::Raw => out.write_all(&value.value),
        Mode::Table | Mode::Plain => writeln!(out, "{}", escape(&value.value)),
        Mode::Json | Mode::Jsonl => {
            let pair = json::Pair::new(key, Some(&value.value));
            document(out, &json::Item::new(pair, value, Some(reading.position)))
        }
    }
}

/// Prints how old the data of a stale read may be.
pub(crate) fn age(
    out: &mut impl Write,
    mode: Mode,
    position: Index,
    age_ms: Option<u64>,
) -> io::Result<()> {
    match (mode, age_ms) {
        (Mode::Json | Mode::Jsonl, _) => document(out, &json::Age { position: position.0, age_ms }),
        (_, Some(ms)) => writeln!(
            out,
            "as of position {}; the node was up to date with its leader {ms}ms ago",
            position.0
        ),
        (_, None) => writeln!(
            out,
            "as of position {}; since its start the node was never up to date with a leader",
            position.0
        ),
    }
}

/// Prints the summary of a complete dump: its number of keys and its log position.
pub(crate) fn dumped(
    out: &mut impl Write,
    mode: Mode,
    position: Index,
    keys: u64,
) -> io::Result<()> {
    match mode {
        Mode::Json | Mode::Jsonl => document(out, &json::Dumped { position: position.0, keys }),
        _ => writeln!(out, "{keys} keys as of position {}", position.0),
    }
}

/// Prints to standard error the log position from which a watch can be resumed.
pub(crate) fn watched(mode: Mode, position: Index) {
    let Index(position) = position;
    let _ = at_once(|out| match mode {
        Mode::Json | Mode::Jsonl => document(out, &json::Watched { position }),
        _ => writeln!(out, "watched up to position {position}, resume with --since {position}"),
    }); // ignore errors of stderr
}

/// Prints a warning to standard error.
pub(crate) fn warn(mode: Mode, warning: &str) {
    let _ = at_once(|out| match mode {
        Mode::Json | Mode::Jsonl => document(out, &json::Warning { warning }),
        _ => writeln!(out, "kvcli: {warning}"),
    }); // ignore errors of stderr
}

/// Warns that measured times mean little, if this program was built without optimisation.
pub(crate) fn warn_if_unoptimised(mode: Mode) {
    if env!("KVRAFT_OPT_LEVEL") == "0" {
        warn(mode, "this build is not optimised; to measure speed, use `cargo build --release`");
    }
}

/// Writes to standard error in one piece: other processes may write there, too.
pub(crate) fn at_once(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
    let mut text = Vec::new();
    write(&mut text)?;
    io::stderr().write_all(&text)
}

/// Prints the result of a complete load, in the JSON modes only.
pub(crate) fn loaded(
    out: &mut impl Write,
    mode: Mode,
    lines: u64,
    position: Option<u64>,
) -> io::Result<()> {
    match mode {
        Mode::Table | Mode::Plain | Mode::Raw => Ok(()), // included in the summary
        Mode::Json | Mode::Jsonl => document(out, &json::Loaded { lines, position }),
    }
}

/// Prints a summary line for people, except in the JSON modes.
pub(crate) fn summary(out: &mut impl Write, mode: Mode, text: &str) -> io::Result<()> {
    match mode {
        Mode::Json | Mode::Jsonl => Ok(()),
        _ => writeln!(out, "{text}"),
    }
}

/// Formats the progress of a load, such as "1000 lines in 2.0s, 500 per second".
pub(crate) fn rate(lines: u64, time: Duration) -> String {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
    format!(
        "{lines} lines in {}.{}s, {} per second",
        ms / 1000,
        ms % 1000 / 100,
        u128::from(lines) * 1000 / u128::from(ms)
    )
}

/// Prints a list of members, users, leases or locks: `documents` in JSON, and `rows` otherwise.
pub(crate) fn list<const N: usize>(
    out: &mut impl Write,
    mode: Mode,
    documents: &[impl Serialize],
    columns: [&str; N],
    mut rows: impl Iterator<Item = [String; N]>,
) -> io::Result<()> {
    match mode {
        Mode::Json => document(out, &documents),
        Mode::Jsonl => documents.iter().try_for_each(|item| document(out, item)),
        Mode::Plain | Mode::Raw => rows.try_for_each(|cells| writeln!(out, "{}", cells.join("\t"))),
        Mode::Table => {
            let rows: Vec<_> = std::iter::once(columns.map(String::from)).chain(rows).collect();
            write!(out, "{}", cli::table(&rows))
        }
    }
}

/// Prints keys and values page by page.
pub(crate) struct Items {
    mode: Mode,
    keys_only: bool,
    key_width: usize,
    headed: bool,
    /// The line width to which a table truncates its values.
    line_width: usize,
}

/// The maximum width of the key column in a table. Longer keys overflow it.
const KEY_WIDTH_MAX: usize = 48;

impl Items {
    pub(crate) fn new(mode: Mode) -> Items {
        Items {
            mode,
            keys_only: false,
            key_width: "KEY".len(),
            headed: false,
            line_width: usize::MAX,
        }
    }

    /// Sets whether the values are left out.
    pub(crate) fn keys_only(self, keys_only: bool) -> Items {
        Items { keys_only, ..self }
    }

    /// Makes a table truncate long values to the width of the terminal, if there is one.
    pub(crate) fn fitted(self) -> Items {
        Items { line_width: line_width(), ..self }
    }

    /// Prints a page of keys like `write`, but in JSON also with each key's metadata fields
    /// `created` and `writes`.
    pub(crate) fn write_records(
        &mut self,
        out: &mut impl Write,
        records: &[KeyRecord],
    ) -> io::Result<()> {
        match self.mode {
            Mode::Json | Mode::Jsonl => records.iter().try_for_each(|record| {
                let pair = json::Pair::of(record, self.keys_only);
                document(out, &json::Record::new(pair, record, None))
            }),
            _ => self.write(out, records),
        }
    }

    pub(crate) fn write(&mut self, out: &mut impl Write, items: &[KeyRecord]) -> io::Result<()> {
        match self.mode {
            Mode::Table => self.rows(out, items),
            Mode::Plain | Mode::Raw if self.keys_only => {
                items.iter().try_for_each(|item| writeln!(out, "{}", escape(&item.key)))
            }
            Mode::Plain | Mode::Raw => items.iter().try_for_each(|item| {
                writeln!(out, "{}\t{}", escape(&item.key), escape(&item.value))
            }),
            Mode::Json | Mode::Jsonl => items.iter().try_for_each(|item| {
                let pair = json::Pair::of(item, self.keys_only);
                document(out, &json::Item::new(pair, item, None))
            }),
        }
    }

    fn rows(&mut self, out: &mut impl Write, items: &[KeyRecord]) -> io::Result<()> {
        let keys: Vec<String> = items.iter().map(|item| escape(&item.key)).collect();
        let widths =
            keys.iter().map(|key| key.chars().count()).filter(|width| *width <= KEY_WIDTH_MAX);
        self.key_width = widths.chain([self.key_width]).max().unwrap_or_default();
        let width = self.key_width;
        if !std::mem::replace(&mut self.headed, true) {
            writeln!(
                out,
                "{:width$}  VERSION{}",
                "KEY",
                if self.keys_only { "" } else { "  VALUE" }
            )?;
        }
        for (key, item) in keys.iter().zip(items) {
            match self.keys_only {
                true => writeln!(out, "{key:width$}  {:>7}", item.version)?,
                false => {
                    let start = format!("{key:width$}  {:>7}  ", item.version);
                    writeln!(
                        out,
                        "{start}{}",
                        cut(&item.value, self.line_width.saturating_sub(start.chars().count()))
                    )?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of characters that fit into a line of standard output. Only a terminal has a
/// limit.
pub(crate) fn line_width() -> usize {
    if io::IsTerminal::is_terminal(&io::stdout()) { Terminal::now().width } else { usize::MAX }
}

/// Formats a number of keys, such as "1 key" or "2 keys".
pub(crate) fn key_count(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// Returns a line that says how far back the key history reaches, and how much memory it uses.
pub(crate) fn history(status: HistoryStatus) -> String {
    let HistoryStatus { oldest, age_ms, bytes, budget_bytes, limited_by, .. } = status;
    let wanted = humantime::format_duration(std::time::Duration::from_millis(status.wanted_age_ms));
    let budget = match (budget_bytes, limited_by) {
        (0, _) => "memory only".to_owned(),
        (_, wire::HistoryLimit::Setting) => format!("{}, age {wanted}", size(budget_bytes)),
        _ => format!("{}, age {wanted}, limited by {limited_by}", size(budget_bytes)),
    };
    let age = rough_time(age_ms);
    let used = size(bytes);
    format!("history: back to position {} ({age} ago), {used} of {budget}", oldest.0)
}

/// Escapes a value. If it then has more than `width` characters, returns only its start and its
/// length.
pub(crate) fn cut(value: &[u8], width: usize) -> String {
    let text = escape(value);
    let end = format!("... ({} bytes)", value.len());
    if text.chars().count() <= width.max(end.len()) {
        text
    } else {
        text.chars().take(width.saturating_sub(end.len())).chain(end.chars()).collect()
    }
}

/// Prints the result of `kvcli wait`.
pub(crate) fn ready(out: &mut impl Write, mode: Mode, overview: &Overview) -> io::Result<()> {
    match mode {
        Mode::Table => writeln!(out, "{}", escape(overview.summary().as_bytes())),
        Mode::Plain | Mode::Raw => Ok(()),
        Mode::Json | Mode::Jsonl => {
            let leader = overview.leader.map(|leader| overview.name_of(leader));
            let nodes = overview
                .rows
                .iter()
                .filter(|row| row.status().is_some())
                .map(|row| row.name())
                .collect();
            document(out, &json::Ready { verdict: overview.verdict.name(), leader, nodes })
        }
    }
}

/// Prints the results of a benchmark.
pub(crate) fn bench(
    out: &mut impl Write,
    mode: Mode,
    args: &BenchArgs,
    report: &Report,
) -> io::Result<()> {
    let latencies = [
        ("p50", report.p50_us),
        ("p90", report.p90_us),
        ("p99", report.p99_us),
        ("p999", report.p999_us),
        ("max", report.max_us),
    ];
    match mode {
        Mode::Json | Mode::Jsonl => document(out, report),
        Mode::Plain | Mode::Raw => {
            writeln!(out, "ops_per_s\t{}", report.ops_per_s)?;
            for (name, us) in latencies {
                writeln!(out, "{name}_us\t{us}")?;
            }
            writeln!(out, "longest_gap_ms\t{}\nerrors\t{}", report.longest_gap_ms, report.errors)
        }
        Mode::Table => {
            let op = args.op;
            let clients = args.clients;
            let in_flight = args.in_flight;
            let size = args.value_size;
            let keys = args.keys;
            let seconds = args.seconds;
            writeln!(
                out,
                "{op}: {clients} clients x {in_flight} in flight, values of {size} bytes, {keys} \
                 keys, {seconds} s\n"
            )?;
            writeln!(out, "calls per second     {:>12}", report.ops_per_s)?;
            for (name, us) in latencies {
                writeln!(
                    out,
                    "latency {name:<4}         {:>12}",
                    format!("{}.{:03} ms", us / 1000, us % 1000)
                )?;
            }
            let without = if args.op == BenchOp::Get { "read" } else { "write" };
            writeln!(
                out,
                "longest without {without:<5}{:>12}",
                format!("{} ms", report.longest_gap_ms)
            )?;
            writeln!(out, "errors               {:>12}", report.errors)?;
            writeln!(out, "\nThis program used {} % of one core.", report.cpu_percent)
        }
    }
}

/// Prints the status of a cluster: a summary, its problems, and a row for each member.
pub(crate) fn overview(
    out: &mut impl Write,
    mode: Mode,
    terminal: Terminal,
    overview: &Overview,
) -> io::Result<()> {
    match mode {
        Mode::Json | Mode::Jsonl => document(out, &json::Status::new(overview)),
        Mode::Plain | Mode::Raw => {
            let mut setups = overview.rows.iter().filter_map(|row| Some(&row.status()?.setup));
            let is_slow = setups.any(|setup| setup.election_us < setup.measured.election_us);
            let headline = Some(escape(overview.headline().as_bytes()));
            let timeouts = election_timeouts(overview).filter(|_| is_slow);
            let parts = [headline, overview.history().map(history), timeouts];
            // The rows have no column for findings, so the important ones go into the first line.
            let is_cause = |Finding { rule, .. }: &&Finding| {
                is_slow || rule.severity < Severity::Warning || **rule == OTHER_CLUSTER
            };
            let causes = overview.rows.iter().flat_map(|row| {
                let found = row.findings.iter().filter(is_cause);
                found.map(|found| escape(format!("{}: {found}", row.name()).as_bytes()))
            });
            writeln!(
                out,
                "{}",
                parts.into_iter().flatten().chain(causes).collect::<Vec<_>>().join("; ")
            )?;
            cells(overview).iter().try_for_each(|cells| writeln!(out, "{}", cells.join("\t")))
        }
        // No table is needed, because the error message lists all nodes.
        Mode::Table if overview.verdict == Verdict::Unreachable => {
            writeln!(out, "{}", escape(overview.headline().as_bytes()))
        }
        Mode::Table => {
            let colour = match overview.verdict {
                Verdict::Healthy => AnsiColor::Green,
                Verdict::Degraded | Verdict::Partial | Verdict::Forming => AnsiColor::Yellow,
                Verdict::NoQuorum | Verdict::TwoClusters | Verdict::Unreachable => AnsiColor::Red,
            };
            let headline = escape(overview.headline().as_bytes());
            let (verdict, rest) = headline.split_at(overview.verdict.name().len());
            writeln!(out, "{}{rest}", terminal.paint(colour, verdict))?;
            let problems: Vec<String> = overview.problems().collect();
            for problem in &problems {
                writeln!(
                    out,
                    "{}",
                    terminal.paint(AnsiColor::Yellow, &escape(problem.as_bytes()))
                )?;
            }
            if overview.verdict != Verdict::Healthy || !problems.is_empty() {
                writeln!(out, "what to do: kvcli doctor")?;
            }
            writeln!(out)?;
            let mut rows = vec![COLUMNS.map(String::from)];
            rows.extend(cells(overview));
            table(out, terminal.width, &rows)?;
            let notes = election_timeouts(overview)
                .into_iter()
                .chain(members_that_avoid_leading(overview))
                .chain(overview.history().map(history));
            let notes = notes.collect::<Vec<_>>().join("\n");
            if notes.is_empty() { Ok(()) } else { writeln!(out, "\n{notes}") }
        }
    }
}

/// Returns a line with the present election timeout of each member, if any has told it.
pub(crate) fn election_timeouts(overview: &Overview) -> Option<String> {
    let timeout = |row: &Row| {
        Some(format!("{} {} ms", escape(row.name().as_bytes()), election_timeout_ms(row)?))
    };
    let timeouts: Vec<String> = overview.rows.iter().filter_map(timeout).collect();
    (!timeouts.is_empty()).then(|| format!("election timeout: {}", timeouts.join(", ")))
}

/// Returns a line with the members that have `--avoid-leading`, if there are any.
pub(crate) fn members_that_avoid_leading(overview: &Overview) -> Option<String> {
    let rows = overview.rows.iter().filter(|row| avoids_leading(row));
    let names = Vec::from_iter(rows.map(|row| escape(row.name().as_bytes())));
    (!names.is_empty()).then(|| format!("avoids leading: {}", names.join(", ")))
}

/// Returns whether a member has said that it runs with `--avoid-leading`.
pub(crate) fn avoids_leading(row: &Row) -> bool {
    row.status().is_some_and(|status| status.setup.details.avoids_leading)
}

fn election_timeout_ms(row: &Row) -> Option<u64> {
    Some(row.status()?.setup.measured.election_us / 1000)
}

/// Prints the status table, with as many columns as fit into `width_max`.
fn table(
    out: &mut impl Write,
    width_max: usize,
    rows: &[[String; COLUMNS.len()]],
) -> io::Result<()> {
    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    };
    let mut shown: Vec<(usize, usize)> =
        (0..COLUMNS.len()).map(|column| (column, width(column))).collect();
    for (dropped, name) in DISPENSABLE.iter().enumerate() {
        let line_width: usize = shown.iter().map(|(_, width)| width + 2).sum::<usize>() - 2;
        // PROBLEM is always dropped, because the problems are printed above the table.
        if dropped > 0 && line_width <= width_max {
            break;
        }
        shown.retain(|(column, _)| COLUMNS[*column] != *name);
    }
    let rows: Vec<Vec<&String>> =
        rows.iter().map(|row| shown.iter().map(|(column, _)| &row[*column]).collect()).collect();
    write!(out, "{}", cli::table(&rows))
}

fn cells(overview: &Overview) -> Vec<[String; COLUMNS.len()]> {
    let cells = overview.rows.iter().map(|row| {
        let number = |number: fn(&NodeStatus) -> u64| {
            row.status().map_or_else(|| "-".into(), |status| number(status).to_string())
        };
        let text = |text: fn(&NodeStatus) -> String| row.status().map_or_else(|| "-".into(), text);
        let address = row.status().map_or(&row.address, |status| &status.client_addr);
        [
            row.name().into(),
            if address.is_empty() { "-".into() } else { address.clone() },
            row.role().into(),
            number(|status| status.term.0),
            number(|status| status.commit_index.0),
            number(|status| status.applied_index.0),
            text(|status| size(status.log_bytes)),
            number(|status| status.keys),
            text(data),
            text(|status| milliseconds(status.fsync_us_p99)),
            text(|status| rough_time(status.uptime_ms)),
            text(|status| status.version.clone()),
            row.problem.as_ref().map(ToString::to_string).unwrap_or_default(),
        ]
        .map(|cell| escape(cell.as_bytes())) // names and reasons come from nodes
    });
    cells.collect()
}

/// Formats the memory that a node's keys and values use, with its limit if more than half is used.
fn data(status: &NodeStatus) -> String {
    match status.max_data_bytes {
        Some(max) if max / 2 < status.data_bytes => {
            format!("{}/{}", size(status.data_bytes), size(max))
        }
        _ => size(status.data_bytes),
    }
}

/// Prints a value as one line of JSON.
pub(crate) fn document(out: &mut impl Write, document: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, document)?;
    writeln!(out)
}

/// Formats a number of bytes, in a unit that keeps it to about four digits.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0..=9_999 => format!("{bytes}B"),
        10_000..=10_485_759 => format!("{}KiB", bytes >> 10),
        10_485_760..=10_737_418_239 => format!("{}MiB", bytes >> 20),
        _ => format!("{}GiB", bytes >> 30),
    }
}

fn milliseconds(us: u64) -> String {
    format!("{}.{}ms", us / 1000, us % 1000 / 100)
}

/// Formats a duration in a single unit, such as `90s`, `5m` or `3d`.
pub(crate) fn rough_time(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..=119 => format!("{seconds}s"),
        seconds @ 120..=7_199 => format!("{}m", seconds / 60),
        seconds @ 7_200..=172_799 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Collects what `write` produces, and prints it to standard output in one piece.
///
/// # Errors
///
/// `Failure::Output` if standard output cannot be written.
pub(crate) fn say(write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> Result<(), Failure> {
    let mut bytes = Vec::new();
    write(&mut bytes)?;
    let mut stdout = io::stdout().lock();
    stdout.write_all(&bytes)?;
    Ok(stdout.flush()?)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use clerk::Reason;
    use raft::{ClusterId, NodeId, Term};
    use wire::client::status::MemberStatus;
    use wire::{KeyRecord, RefusedReason, RoleName};

    use super::*;

    const MODES: [Mode; 5] = [Mode::Table, Mode::Plain, Mode::Raw, Mode::Json, Mode::Jsonl];

    fn shown(show: impl Fn(&mut Vec<u8>, Mode) -> io::Result<()>) -> [String; 5] {
        MODES.map(|mode| {
            let mut out = Vec::new();
            show(&mut out, mode).unwrap();
            String::from_utf8_lossy(&out).into_owned()
        })
    }

    #[test]
    fn a_table_cuts_long_values_to_the_width_of_the_terminal() {
        let item = |len| KeyRecord {
            key: b"k".into(),
            value: vec![b'v'; len],
            version: 1,
            modified: raft::Index(1),
            ..KeyRecord::default()
        };
        let mut out = Vec::new();
        Items { line_width: 32, ..Items::new(Mode::Table) }
            .write(&mut out, &[item(18), item(19)])
            .unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "KEY  VERSION  VALUE\nk          1  vvvvvvvvvvvvvvvvvv\nk          1  vvvv... (19 \
             bytes)\n"
        );
    }

    #[test]
    fn a_write_prints_ok_on_a_terminal_and_nothing_in_a_pipe() {
        let result = Written { outcome: WriteOutcome::Stored { version: 3 }, position: Index(12) };
        let json = "{\"version\":3,\"position\":12}\n";
        assert_eq!(shown(|out, mode| written(out, mode, &result)), ["OK\n", "", "", json, json]);
        let result = Written { outcome: WriteOutcome::Deleted, position: Index(13) };
        let json = "{\"existed\":true,\"position\":13}\n";
        assert_eq!(shown(|out, mode| written(out, mode, &result)), ["OK\n", "", "", json, json]);
        let result = Written { outcome: WriteOutcome::NotFound, ..result };
        assert_eq!(
            shown(|out, mode| written(out, mode, &result))[3],
            "{\"existed\":false,\"position\":13}\n"
        );
    }

    #[test]
    fn a_failed_cas_prints_a_result_only_in_json() {
        let result = Written { outcome: WriteOutcome::Swapped { version: 3 }, position: Index(12) };
        let json = "{\"swapped\":true,\"version\":3,\"position\":12}\n";
        assert_eq!(shown(|out, mode| written(out, mode, &result)), ["OK\n", "", "", json, json]);
        let result = Written { outcome: WriteOutcome::NotSwapped { version: 3 }, ..result };
        let json = "{\"swapped\":false,\"version\":3,\"position\":12}\n";
        assert_eq!(shown(|out, mode| written(out, mode, &result)), ["", "", "", json, json]);
    }

    #[test]
    fn a_value_is_raw_in_a_pipe_and_escaped_on_a_terminal() {
        let found = |value: &[u8]| Reading {
            record: Some(KeyRecord {
                value: value.to_vec(),
                version: 2,
                modified: Index(7),
                ..KeyRecord::default()
            }),
            position: Index(9),
        };
        let text = found(b"a\tb\\\n");
        let json = "{\"key\":\"k\",\"value\":\"a\\tb\\\\\\n\",\"version\":2,\"modified\":7,\"\
                    position\":9}\n";
        assert_eq!(
            shown(|out, mode| reading(out, mode, b"k", &text)),
            ["a\\tb\\\\\\n\n", "a\\tb\\\\\\n\n", "a\tb\\\n", json, json]
        );
        let bytes = found(&[0xff, 0x1b]);
        let mut raw = Vec::new();
        reading(&mut raw, Mode::Raw, &[0xfe], &bytes).unwrap();
        assert_eq!(raw, [0xff, 0x1b]);
        let json = "{\"key_b64\":\"/g==\",\"value_b64\":\"/xs=\",\"version\":2,\"modified\":7,\"\
                    position\":9}\n";
        let [table, plain, _, shown_json, jsonl] =
            shown(|out, mode| reading(out, mode, &[0xfe], &bytes));
        assert_eq!(
            [table.as_str(), &plain, &shown_json, &jsonl],
            ["\\xff\\x1b\n", "\\xff\\x1b\n", json, json]
        );
    }

    #[test]
    fn scanned_keys_are_printed_as_a_table_as_plain_lines_or_as_json() {
        let item = |key: &[u8], value: &[u8]| KeyRecord {
            key: key.to_vec(),
            value: value.to_vec(),
            version: 2,
            modified: Index(1),
            ..KeyRecord::default()
        };
        let pages =
            [vec![item(b"a\t", b"1\x1b")], vec![item(b"longer", b""), item(b"\xff", b"\xfe")]];
        let all = |keys_only| {
            shown(|out, mode| {
                let mut items = Items::new(mode).keys_only(keys_only);
                pages.iter().try_for_each(|page| items.write(out, page))
            })
        };
        let [table, plain, _, json, jsonl] = all(false);
        assert_eq!(
            table,
            "KEY  VERSION  VALUE\na\\t        2  1\\x1b\nlonger        2  \n\\xff          2  \
             \\xfe\n"
        );
        assert_eq!(plain, "a\\t\t1\\x1b\nlonger\t\n\\xff\t\\xfe\n");
        let documents = "{\"key\":\"a\\t\",\"value\":\"1\\u001b\",\"version\":2,\"modified\":1}\
                         \n{\"key\":\"longer\",\"value\":\"\",\"version\":2,\"modified\":1}\n{\"\
                         key_b64\":\"/w==\",\"value_b64\":\"/g==\",\"version\":2,\"modified\":1}\n";
        assert_eq!([json.as_str(), &jsonl], [documents; 2]);
        let [table, plain, _, json, _] = all(true);
        assert!(
            table.starts_with("KEY  VERSION\na\\t        2\n") && plain == "a\\t\nlonger\n\\xff\n",
            "{table}{plain}"
        );
        assert!(json.starts_with("{\"key\":\"a\\t\",\"version\":2,\"modified\":1}\n"), "{json}");
    }

    #[test]
    fn the_age_of_a_stale_read_is_printed_as_text_or_json() {
        let [table, plain, _, json, _] = shown(|out, mode| age(out, mode, Index(9), Some(12)));
        assert_eq!(
            [table.as_str(), &plain],
            ["as of position 9; the node was up to date with its leader 12ms ago\n"; 2]
        );
        assert_eq!(json, "{\"position\":9,\"age_ms\":12}\n");
        let [table, _, _, json, _] = shown(|out, mode| age(out, mode, Index(9), None));
        assert_eq!(
            [table.as_str(), &json],
            [
                "as of position 9; since its start the node was never up to date with a leader\n",
                "{\"position\":9,\"age_ms\":null}\n"
            ]
        );
    }

    pub(crate) fn status(id: u64, role: RoleName, leader: Option<u64>) -> Box<NodeStatus> {
        let member = |id: u64| MemberStatus {
            id: NodeId(id),
            name: format!("n{id}"),
            role: wire::MemberRole::Voter,
            client_addr: format!("h{id}:7117"),
            peer_addr: format!("h{id}:7217"),
            announced: true,
        };
        Box::new(NodeStatus {
            cluster_id: ClusterId(0xabc),
            id: NodeId(id),
            name: format!("n{id}"),
            client_addr: format!("h{id}:7117"),
            peer_addr: format!("h{id}:7217"),
            role,
            voter: true,
            leader: leader.map(NodeId),
            term: Term(7),
            first_log_index: Index(1),
            last_log_index: Index(20),
            commit_index: Index(19),
            applied_index: Index(18),
            snapshot_index: Index(0),
            log_bytes: 20_000,
            snapshot_bytes: 0,
            keys: 4,
            data_bytes: 99,
            sessions: 2,
            state_digest: 0xfeed,
            digest_index: Index(18),
            peer_messages_received: 5,
            peer_bytes: 6,
            fsync_us_p99: 1_870,
            uptime_ms: 61_000,
            version: "0.1.0".into(),
            formed: true,
            members: (1..=3).map(member).collect(),
            disk_full: false,
            max_data_bytes: Some(5 << 30),
            level: wire::ClusterLevel::default(),
            level_max: wire::LEVEL_MAX,
            refused: String::new(),
            setup: Default::default(),
        })
    }

    pub(crate) fn seen(third: Result<Box<NodeStatus>, Option<Reason>>) -> Overview {
        let answers = BTreeMap::from([
            ("h1:7117".to_string(), Ok(status(1, RoleName::Follower, Some(2)))),
            ("h2:7117".to_string(), Ok(status(2, RoleName::Leader, Some(2)))),
            ("h3:7117".to_string(), third),
        ]);
        Overview::new(answers, Some(Index(18)))
    }

    fn degraded() -> Overview {
        seen(Err(Some(Reason::Connect { message: "connection refused".into() })))
    }

    const SCREEN: Terminal = Terminal { width: 80, height: None, has_colours: false };

    #[test]
    fn an_unhealthy_voter_lowers_the_reported_fault_tolerance() {
        let third = |change: fn(&mut NodeStatus)| {
            let mut third = status(3, RoleName::Follower, Some(2));
            change(&mut third);
            seen(Ok(third))
        };
        assert_eq!(third(|_| {}).summary(), "healthy: 3/3 voters, leader n2, term 7, can lose 1");
        let refused =
            |reason| seen(Err(Some(Reason::Refused { reason, message: "n3 says so".into() })));
        for (overview, problem) in [
            // The other members refuse a wiped node, so it answers clients but has no leader.
            (third(|status| status.leader = None), "knows no leader"),
            (third(|status| status.leader = Some(NodeId(1))), "follows another leader"),
            (third(|status| status.setup.unreached = vec![NodeId(1)]), "it cannot reach n1"),
            (third(|status| status.disk_full = true), "its disk is full"),
            (third(|status| status.applied_index = Index(3)), "15 entries behind"),
            (refused(RefusedReason::Loading), "loading its data"),
        ] {
            assert_eq!(
                overview.summary(),
                format!("degraded: 2/3 voters, leader n2, term 7, can lose 0; n3: {problem}")
            );
            assert_eq!(
                overview.tried().iter().map(ToString::to_string).collect::<Vec<_>>(),
                [format!("h3:7117: {problem}")]
            );
        }
    }

    #[test]
    fn status_prints_a_summary_and_a_row_per_member() {
        let [table, plain, ..] = shown(|out, mode| overview(out, mode, SCREEN, &degraded()));
        assert_eq!(
            table,
            "degraded: 2/3 voters, leader n2, term 7, can lose 0\n\
             n3: connection refused\n\
             what to do: kvcli doctor\n\
             \n\
             NODE  ADDRESS  ROLE      TERM  COMMIT  APPLIED  LOG    KEYS  DATA  SYNC P99  UP\n\
             n1    h1:7117  follower  7     19      18       19KiB  4     99B   1.8ms     61s\n\
             n2    h2:7117  leader    7     19      18       19KiB  4     99B   1.8ms     61s\n\
             n3    h3:7117  -         -     -       -        -      -     -     -         -\n\
             \n\
             election timeout: n1 0 ms, n2 0 ms\n\
             history: back to position 0 (0s ago), 0B of memory only\n"
        );
        assert_eq!(
            plain.lines().nth(3),
            Some("n3\th3:7117\t-\t-\t-\t-\t-\t-\t-\t-\t-\t-\tconnection refused")
        );
    }

    #[test]
    fn status_shows_the_memory_limit_of_a_nearly_full_node() {
        let mut status = *status(1, RoleName::Leader, Some(1));
        assert_eq!(data(&status), "99B");
        status.max_data_bytes = Some(110);
        assert_eq!(data(&status), "99B/110B");
    }

    #[test]
    fn a_table_is_never_wider_than_the_terminal() {
        for width in [30, 40, 60, 80, 100, 200] {
            let mut table = Vec::new();
            overview(&mut table, Mode::Table, Terminal { width, ..SCREEN }, &degraded()).unwrap();
            let table = String::from_utf8(table).unwrap();
            assert!(
                table.lines().skip(4).take(4).all(|line| line.len() <= width
                    && line.contains("h1:7117") == line.starts_with("n1")),
                "{table}"
            );
            assert_eq!(table.contains("VERSION"), width > 80, "{table}");
        }
    }

    #[test]
    fn the_json_fields_of_status_have_a_fixed_order() {
        let [.., json] = shown(|out, mode| overview(out, mode, SCREEN, &degraded()));
        assert_eq!(json.lines().count(), 1);
        let first = "{\"cluster_id\":\"00000000000000000000000000000abc\",\"verdict\":\"degraded\"\
                     ,\"nodes\":[{\"name\":\"n1\",\"id\":1,\"client_addr\":\"h1:7117\",\"\
                     peer_addr\":\"h1:7217\",\"reachable\":true,\"reason\":null,\"role\":\"\
                     follower\",\"voter\":true,\"leader\":2,\"term\":7,\"first_log_index\":1,\"\
                     last_log_index\":20,\"commit_index\":19,\"applied_index\":18,\"\
                     snapshot_index\":0,\"log_bytes\":20000,\"snapshot_bytes\":0,\"keys\":4,\"\
                     data_bytes\":99,\"sessions\":2,\"state_digest\":\"000000000000feed\",\"\
                     digest_index\":18,\"peer_messages_received\":5,\"peer_bytes\":6,\"\
                     fsync_us_p99\":1870,\"uptime_ms\":61000,\"version\":\"0.1.0\",\"repairs\":0,\
                     \"disk_full\":false,\"max_data_bytes\":5368709120,\"level\":5,\
                     \"disk_free_bytes\":null,\"election_timeout_ms\":0},";
        assert!(json.starts_with(first), "{json}");
        let last = "{\"name\":\"n3\",\"id\":3,\"client_addr\":\"h3:7117\",\"peer_addr\":\"h3:7217\
                    \",\"reachable\":false,\"reason\":\"connection \
                    refused\",\"role\":null,\"voter\":true,\"leader\":null,";
        assert!(json.contains(last), "{json}");
    }

    #[test]
    fn control_characters_from_a_node_are_escaped() {
        let mut evil = status(1, RoleName::Leader, Some(1));
        for member in &mut evil.members {
            member.name = "\x1b[2J".into();
        }
        let overview_of = Overview::new(BTreeMap::from([("h1:7117".to_string(), Ok(evil))]), None);
        let [table, plain, _, json, _] =
            shown(|out, mode| overview(out, mode, SCREEN, &overview_of));
        for text in [table, plain, json] {
            assert!(!text.contains('\x1b'), "{text:?}");
        }
    }

    #[test]
    fn a_cluster_that_refuses_writes_for_lack_of_memory_is_not_healthy() {
        let mut third = status(3, RoleName::Follower, Some(2));
        third.data_bytes = (5 << 30) - 100;
        let summary = seen(Ok(third)).summary();
        assert!(
            summary.starts_with("degraded: 3/3 voters")
                && summary.ends_with("it refuses writes that do not fit"),
            "{summary}"
        );
    }

    #[test]
    fn status_warns_of_an_expired_certificate() {
        let mut third = status(3, RoleName::Follower, Some(2));
        third.setup =
            wire::client::status::NodeSetup { certificate_until_s: Some(1), ..Default::default() };
        let [table, ..] = shown(|out, mode| overview(out, mode, SCREEN, &seen(Ok(third.clone()))));
        assert!(
            table.contains(
                "n3: others refuse its certificate; its log says why\nwhat to do: kvcli doctor\n"
            ),
            "{table}"
        );
    }
}
