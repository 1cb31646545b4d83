//! Prints results in every output mode.

pub(crate) mod bench; // the results of a benchmark
pub(crate) mod holder; // who holds a lease or a claim
pub(crate) mod json; // the JSON output for scripts
pub(crate) mod lines; // the lines in which two values differ
pub(crate) mod status; // the status of a cluster
pub(crate) mod terminal; // size and colours of the terminal

use std::io::{self, Write};
use std::time::Duration;

use clerk::{KeyRecord, Reading};
use cli::escape;
use raft::Index;
use serde::Serialize;
use terminal::Terminal;
use wire::{HistoryStatus, WriteOutcome, Written};

use crate::command_line::Mode;
use crate::failure::Failure;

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

impl Mode {
    /// Returns a key or a value as one field of a line, for people or for a script.
    pub(crate) fn escape(self, bytes: &[u8]) -> String {
        if self == Mode::Table { escape(bytes) } else { cli::escape_controls(bytes) }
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
        Mode::Table if str::from_utf8(&value.value).is_ok() => {
            let text = value.value.strip_suffix(b"\n").unwrap_or(&value.value);
            text.split(|byte| *byte == b'\n').try_for_each(|line| writeln!(out, "{}", escape(line)))
        }
        Mode::Table | Mode::Plain => writeln!(out, "{}", mode.escape(&value.value)),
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
        Mode::Json | Mode::Jsonl => document(out, &json::Counted { position: position.0, keys }),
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
        _ => writeln!(out, "kvcli: {}", cli::printable_message(warning)),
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
                items.iter().try_for_each(|item| writeln!(out, "{}", self.mode.escape(&item.key)))
            }
            Mode::Plain | Mode::Raw => items.iter().try_for_each(|item| {
                writeln!(out, "{}\t{}", self.mode.escape(&item.key), self.mode.escape(&item.value))
            }),
            Mode::Json | Mode::Jsonl => items.iter().try_for_each(|item| {
                let pair = json::Pair::of(item, self.keys_only);
                document(out, &json::Item::new(pair, item, None))
            }),
        }
    }

    fn rows(&mut self, out: &mut impl Write, items: &[KeyRecord]) -> io::Result<()> {
        let keys: Vec<String> = items.iter().map(|item| escape(&item.key)).collect();
        let widths = keys.iter().map(|key| cli::width(key)).filter(|width| *width <= KEY_WIDTH_MAX);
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
            let key = cli::pad(key, width);
            match self.keys_only {
                true => writeln!(out, "{key}  {:>7}", item.version)?,
                false => {
                    let start = format!("{key}  {:>7}  ", item.version);
                    writeln!(
                        out,
                        "{start}{}",
                        cut(&item.value, self.line_width.saturating_sub(cli::width(&start)))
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
mod tests {
    use super::*;

    const MODES: [Mode; 5] = [Mode::Table, Mode::Plain, Mode::Raw, Mode::Json, Mode::Jsonl];

    pub(super) fn shown(show: impl Fn(&mut Vec<u8>, Mode) -> io::Result<()>) -> [String; 5] {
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
    fn a_value_is_raw_in_a_pipe_and_escaped_except_for_its_line_breaks_on_a_terminal() {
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
            ["a\\tb\\\\\n", "a\\tb\\\\\\n\n", "a\tb\\\n", json, json]
        );
        let on_terminal = |value| shown(|out, mode| reading(out, mode, b"k", &found(value)));
        assert_eq!(on_terminal(b"a\r\n\n\x1b[2J")[0], "a\\r\n\n\\x1b[2J\n");
        assert_eq!(on_terminal(b"\xff\n")[0], "\\xff\\n\n", "binary data has no lines");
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
}
