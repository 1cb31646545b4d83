//! Formats text in aligned columns.

use std::io::Write as _;

use tabwriter::TabWriter;
use unicode_width::UnicodeWidthStr as _;

/// Returns the number of columns that `text` takes on a terminal.
pub fn width(text: &str) -> usize {
    text.width()
}

/// Appends spaces to `text` until it takes `width` columns on a terminal.
pub fn pad(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()))
}

/// Formats `rows` as aligned text, with one line per row. Columns are as wide as their widest cell,
/// with two blanks between them and none at the end of a line.
pub fn table<C: AsRef<str>>(rows: &[impl AsRef<[C]>]) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0);
    for row in rows {
        let cells = Vec::from_iter(row.as_ref().iter().map(AsRef::as_ref));
        writeln!(writer, "{}", cells.join("\t")).expect("memory takes every write");
    }
    let aligned = writer.into_inner().expect("memory takes every write");
    String::from_utf8_lossy(&aligned).lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_with_very_wide_cells_is_padded_in_full() {
        let long = "x".repeat(70_000);
        assert_eq!(table(&[[&*long, &*long], ["a", "b"]]).len(), 3 * 70_000 + 7);
    }

    #[test]
    fn columns_are_aligned_and_lines_have_no_trailing_blanks() {
        assert_eq!(
            table(&[["node", "pid", "role"], ["n1", "12345", "leader"], ["é", "1", ""]]),
            "node  pid    role\nn1    12345  leader\né     1\n"
        );
    }

    #[test]
    fn columns_are_aligned_by_their_width_on_a_terminal() {
        assert_eq!(table(&[["設定", "1"], ["e\u{301}", "2"]]), "設定  1\ne\u{301}     2\n");
        assert_eq!([pad("設定", 5), pad("e\u{301}", 2)], ["設定 ", "e\u{301} "]);
    }
}
