//! Formats text in aligned columns.

/// Formats `rows` as aligned text, with one line per row. Columns are as wide as their widest cell,
/// with two blanks between them and none at the end of a line.
pub fn table<C: AsRef<str>>(rows: &[impl AsRef<[C]>]) -> String {
    let columns = rows.iter().map(|row| row.as_ref().len()).max().unwrap_or(0);
    let width = |column| {
        rows.iter()
            .filter_map(|row| Some(row.as_ref().get::<usize>(column)?.as_ref().chars().count()))
            .max()
    };
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let line = |row: &[C]| {
        // `format!` panics at widths above 65,535. The last column needs no padding.
        let padded = |(column, cell): (usize, &C)| {
            let blanks = if column + 1 < row.len() {
                widths[column] - cell.as_ref().chars().count()
            } else {
                0
            };
            cell.as_ref().to_owned() + &" ".repeat(blanks)
        };
        let cells = row.iter().enumerate().map(padded);
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(|row| line(row.as_ref())).collect()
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
}
