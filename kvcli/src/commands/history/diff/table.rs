//! Prints the difference of a key for people: short values in one line each, and otherwise the
//! lines that differ.

use std::io::{self, Write};
use std::time::Duration;

use clap::builder::styling::AnsiColor;
use clerk::KeyRecord;
use documents::Authors;

use super::{Difference, planned_ttl_ms};
use crate::output;
use crate::output::lines::{self, Line, Run, SHORT_LEN_MAX, visible};
use crate::output::terminal::Terminal;

/// The number of bytes of one differing line that a terminal shows outside a preview.
const TERMINAL_LEN_MAX: usize = 4096;
/// The time that comparing two values may take, however short they are.
const BASE_TIME: Duration = Duration::from_millis(30);

/// The layout of differences, with the limits of what is shown for one key.
pub(super) struct Table {
    terminal: Terminal,
    /// The maximum number of bytes of a line that differs.
    line_len_max: usize,
    /// The maximum number of consecutive lines that were removed, or added.
    run_lines_max: usize,
    /// The number of lines after which no further difference is begun.
    key_lines_max: usize,
    base_time: Duration,
}

impl Table {
    /// Creates the layout that shows every line that differs.
    pub(super) fn full() -> Table {
        let width = output::line_width();
        Table {
            terminal: Terminal { width, ..Terminal::now() },
            line_len_max: if width == usize::MAX { width } else { TERMINAL_LEN_MAX },
            run_lines_max: usize::MAX,
            key_lines_max: usize::MAX,
            base_time: BASE_TIME,
        }
    }

    /// Creates the layout of a preview, which is short even without a terminal.
    pub(super) fn preview() -> Table {
        Table {
            terminal: Terminal::now(),
            // Enough to see where a long line differs from the short one that it replaces.
            line_len_max: 2 * SHORT_LEN_MAX,
            run_lines_max: 8,
            key_lines_max: 30,
            base_time: BASE_TIME,
        }
    }

    /// Prints a difference. Its `authors` are named in its first row.
    pub(super) fn write(
        &self,
        out: &mut impl Write,
        difference: &Difference,
        authors: Option<&Authors>,
    ) -> io::Result<()> {
        let key = visible(difference.key());
        let mut note = authors.map(|it| format!(" ({})", visible(it.to_string().as_bytes())));
        let mut heading = |sign, record| {
            format!("{sign} {key}{}{}", lease_note(record), note.take().unwrap_or_default())
        };
        let is_short = |it: &KeyRecord| is_one_line(&it.value) && it.value.len() <= SHORT_LEN_MAX;
        match (&difference.before, &difference.after) {
            (Some(before), Some(after)) if is_short(before) && is_short(after) => {
                self.row(out, &format!("{}  {}", heading('-', before), visible(&before.value)))?;
                self.row(out, &format!("{}  {}", heading('+', after), visible(&after.value)))
            }
            (Some(before), Some(after)) => {
                if lease_note(before) == lease_note(after) {
                    self.row(out, &heading('~', after))?;
                } else {
                    self.row(out, &heading('-', before))?;
                    self.row(out, &heading('+', after))?;
                }
                self.lines(out, &before.value, &after.value)
            }
            (Some(only), None) | (None, Some(only)) => {
                let heading = heading(if difference.after.is_some() { '+' } else { '-' }, only);
                if is_one_line(&only.value) || str::from_utf8(&only.value).is_err() {
                    let room = self.terminal.width.saturating_sub(heading.chars().count() + 2);
                    return self
                        .row(out, &format!("{heading}  {}", output::cut(&only.value, room)));
                }
                self.row(out, &heading)?;
                let values = difference.values();
                self.lines(out, values.before.unwrap_or_default(), values.after.unwrap_or_default())
            }
            (None, None) => Ok(()),
        }
    }

    /// Prints the lines in which two values differ. They are indented, so that no line of a value
    /// passes for a key.
    fn lines(&self, out: &mut impl Write, before: &[u8], after: &[u8]) -> io::Result<()> {
        let has_line_feed = before.ends_with(b"\n") || after.ends_with(b"\n");
        let mut shown_count = 0;
        for run in lines::compare(before, after, self.base_time) {
            let (sign, lines, len_max) = match &run {
                Run::Removed(_) if shown_count >= self.key_lines_max => {
                    return writeln!(out, "    and more differences; --dry-run prints all");
                }
                Run::Equal(lines) => (' ', lines, SHORT_LEN_MAX),
                Run::Removed(lines) => ('-', lines, self.line_len_max),
                Run::Added(lines) => ('+', lines, self.line_len_max),
            };
            let text = |line: &Line<'_>| {
                let is_noted = has_line_feed && line.lacks_line_feed();
                let note = if is_noted { " (no line feed at the end)" } else { "" };
                format!("  {sign} {:>4}  {}{note}", line.place(), line.text(len_max))
            };
            for line in lines.iter().take(self.run_lines_max) {
                self.row(out, text(line).trim_end())?;
                shown_count += 1;
            }
            if lines.len() > self.run_lines_max {
                let more = lines.len() - self.run_lines_max;
                self.row(out, &format!("  {sign} and {more} more; --dry-run prints all"))?;
            }
        }
        Ok(())
    }

    /// Prints a row in the colour of the sign with which it begins.
    fn row(&self, out: &mut impl Write, row: &str) -> io::Result<()> {
        match row.trim_start().chars().next() {
            Some('-') => writeln!(out, "{}", self.terminal.paint(AnsiColor::Red, row)),
            Some('+') => writeln!(out, "{}", self.terminal.paint(AnsiColor::Green, row)),
            _ => writeln!(out, "{row}"),
        }
    }
}

fn is_one_line(value: &[u8]) -> bool {
    !value.strip_suffix(b"\n").unwrap_or(value).contains(&b'\n')
}

/// Describes the lease that a key has or will get, with a space before it. Empty if there is none.
fn lease_note(record: &KeyRecord) -> String {
    let ttl = planned_ttl_ms(record).map(|ms| format!(" (for {})", output::rough_time(ms)));
    record.lease.map(|lease| format!(" (lease {lease})")).or(ttl).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire::limits::VALUE_LEN_MAX;

    use super::*;

    fn shown(table: Table, before: Option<&[u8]>, after: Option<&[u8]>) -> String {
        let record = |value: &[u8]| KeyRecord {
            key: b"k".into(),
            value: value.into(),
            ..Default::default()
        };
        let difference = Difference { before: before.map(record), after: after.map(record) };
        let terminal = Terminal { width: 80, height: None, has_colours: false };
        let mut out = Vec::new();
        Table { terminal, ..table }.write(&mut out, &difference, None).unwrap();
        String::from_utf8(out).unwrap()
    }

    /// Makes the result independent of the speed of this machine.
    fn patient(table: Table) -> Table {
        Table { base_time: Duration::from_secs(3600), ..table }
    }

    fn preview(before: impl AsRef<[u8]>, after: impl AsRef<[u8]>) -> String {
        shown(patient(Table::preview()), Some(before.as_ref()), Some(after.as_ref()))
    }

    #[test]
    fn a_changed_line_is_shown_with_its_number_and_its_neighbours() {
        assert_eq!(
            preview("a\nb\nc\nd\ne\n", "a\nb\nc\nD\ne\n"),
            "~ k\n       2  b\n       3  c\n  -    4  d\n  +    4  D\n       5  e\n"
        );
        assert_eq!(shown(Table::full(), None, Some(b"a\nb")), "+ k\n  +    1  a\n  +    2  b\n");
    }

    #[test]
    fn white_space_line_endings_and_invisible_characters_can_be_seen() {
        for (after, row) in [
            ("a\nb c \n", r"b c\x20"),
            ("a\nb\tc\n", r"b\tc"),
            ("a\nb c\r\n", r"b c\r"),
            ("a\nb c", "b c (no line feed at the end)"),
            ("a\nb\u{a0}c\n", r"b\xc2\xa0c"),
            ("a\n\u{feff}b c\n", r"\xef\xbb\xbfb c"),
            ("a\nb c\u{301} größe हिंदी\n", r"b c\xcc\x81 größe हिंदी"),
        ] {
            let expected = format!("~ k\n       1  a\n  -    2  b c\n  +    2  {row}\n");
            assert_eq!(preview("a\nb c\n", after), expected);
        }
        assert_eq!(preview("80", "80 "), "- k  80\n+ k  80\\x20\n");
        assert_eq!(preview("80", "80\n"), "- k  80\n+ k  80\\n\n");
    }

    #[test]
    fn every_difference_within_a_long_line_is_shown() {
        let filler = "\"größe\":1,".repeat(5000);
        let text =
            preview(format!("{{AA{filler}BB{filler}CC}}"), format!("{{X{filler}Y{filler}Z}}"));
        for part in ["{AA\"", ",BB\"", ",CC}\n", "{X\"", ",Y\"", ",Z}\n"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.len() < 600 && !text.contains(r"\x"), "{text}");
        let text = preview(format!("{filler}old\n"), format!("inserted\n{filler}new\n"));
        assert!(text.contains(",old\n") && text.contains(",new\n"), "{text}");
    }

    #[test]
    fn the_last_byte_of_the_largest_binary_value_is_shown() {
        let value = |last| [vec![0xfe; VALUE_LEN_MAX - 1], vec![last]].concat();
        let text = preview(value(1), value(2));
        assert!(text.contains("\\xfe\\x01\n") && text.ends_with("\\xfe\\x02\n"), "{text}");
    }

    #[test]
    fn a_preview_is_short_and_has_both_sides_while_the_full_table_has_every_line() {
        let lines = |end| String::from_iter((0..1000).map(|number| format!("{number}{end}")));
        let text = preview(lines("\n"), lines("\r\n"));
        assert!(text.contains("+    1  0\\r\n") && text.lines().count() < 20, "{text}");
        let scattered = lines("\n").replace("0\n", "0!\n");
        assert!(preview(lines("\n"), &scattered).lines().count() < 50);
        let all =
            shown(patient(Table::full()), Some(lines("\n").as_bytes()), Some(scattered.as_bytes()));
        assert_eq!(all.matches('!').count(), 100);
    }

    #[test]
    fn a_line_that_is_replaced_as_a_whole_is_shown_with_both_ends() {
        let text = preview("short", format!("first{}last", "é".repeat(5000)));
        assert!(text.contains("firsté") && text.ends_with("élast\n") && text.len() < 500, "{text}");
    }

    #[test]
    #[ignore = "full tier"]
    fn the_preview_of_two_unrelated_values_of_the_largest_size_is_short() {
        let mut random = fastrand::Rng::with_seed(1);
        for alphabet in [&b"ab"[..], b"ab\n", b"a\n", b"\n\n\n\n\n\n\n\na"] {
            let mut value =
                || Vec::from_iter((0..VALUE_LEN_MAX).map(|_| *random.choice(alphabet).unwrap()));
            assert!(shown(Table::preview(), Some(&value()), Some(&value())).len() < 20_000);
        }
    }

    proptest! {
        #[test]
        fn a_byte_that_is_inserted_anywhere_is_in_the_preview(
            before in "([a-cé ]{0,300}\r?\n?){0,4}",
            place: prop::sample::Index,
        ) {
            let mut after = before.clone().into_bytes();
            after.insert(place.index(before.len() + 1), b'#');
            let text = preview(&before, after);
            prop_assert!(text.contains('#'), "{text}");
        }
    }
}
