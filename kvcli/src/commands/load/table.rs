//! Parses CSV and other tables with quoted fields, as spreadsheets and databases save them.

use std::collections::VecDeque;
use std::io::{self, Read};

use cli::escape;
use csv::{ByteRecord, ReaderBuilder};

use super::args::CsvColumns;
use super::record::{MARK, NOT_UTF_8, invalid};
use crate::input::lines::Pair;

/// The separators with which a header is looked for.
const SEPARATORS: [u8; 4] = *b",;\t|";
/// The maximum length of a row with all its columns, in bytes.
const ROW_LEN_MAX: u64 = 16 << 20;
/// The maximum number of column names in a message.
const NAMES_SHOWN_MAX: usize = 20;

/// The shape of a table, which its header tells.
#[derive(Clone)]
pub(super) struct Layout {
    separator: u8,
    /// The number of bytes before the header, such as those of a title.
    title_len: u64,
    /// The number of lines in those bytes.
    pub(super) title_lines: u64,
    /// The names of the columns, as the input spells them. Empty if it has no header.
    header: ByteRecord,
    key: usize,
    value: usize,
}

impl Layout {
    /// Returns the layout of two columns with a tab between them, and no header.
    pub(super) fn tabbed() -> Layout {
        let header = ByteRecord::new();
        Layout { separator: b'\t', title_len: 0, title_lines: 0, header, key: 0, value: 1 }
    }

    /// Finds the first row of `sample` that names both columns, with any separator. Fails with a
    /// message if there is none, or if it has one of the names twice.
    pub(super) fn find(sample: &[u8], columns: &CsvColumns) -> Result<Layout, String> {
        let names = [&columns.key, &columns.value];
        let rows = |separator| {
            let rows = parser(separator).from_reader(sample).into_byte_records();
            rows.map_while(Result::ok).map(move |row| (separator, row))
        };
        let count = |row: &ByteRecord| names.iter().filter(|n| !places(row, n).is_empty()).count();
        let offset = |row: &ByteRecord| row.position().map_or(0, csv::Position::byte);
        let all = || SEPARATORS.into_iter().flat_map(rows);
        let headers = all().filter(|(_, row)| count(row) == names.len());
        let Some((separator, header)) = headers.min_by_key(|(_, row)| offset(row)) else {
            let likeliest = all()
                .min_by_key(|(_, row)| (usize::MAX - count(row), filled_len(row) < 2, offset(row)));
            return Err(missing(&likeliest.map(|(_, row)| row).unwrap_or_default(), names));
        };
        let [key, value] = names.map(|name| match places(&header, name)[..] {
            [place] => Ok(place),
            _ => Err(format!("the header has the column {} twice", escape(name.as_bytes()))),
        });
        let title_len = offset(&header);
        let title_lines = header.position().map_or(0, |position| position.line() - 1);
        Ok(Layout { separator, title_len, title_lines, key: key?, value: value?, header })
    }

    /// Returns the pair of a row. Fails with a message if the row does not fit the header.
    fn pair(&self, row: &ByteRecord) -> Result<Pair, String> {
        let expected = filled_len(&self.header).max(self.key.max(self.value) + 1);
        if row.len() < expected || filled_len(row) > expected.max(self.header.len()) {
            return Err(format!(
                "it has {} fields instead of {expected}. A field with a separator needs quotes",
                row.len()
            ));
        }
        if row[0].starts_with(MARK.as_bytes()) {
            return Err(
                "it begins with a byte order mark, as if files were joined. Load each".into()
            );
        }
        if row.iter().map(<[u8]>::trim_ascii).eq(self.header.iter().map(<[u8]>::trim_ascii)) {
            return Err("it repeats the header. Remove it".into());
        }
        let [key, value] = [self.key, self.value].map(|place| {
            let is_padded = self.header.get(place).is_some_and(|name| name.ends_with(b" "));
            let field = if is_padded { row[place].trim_ascii_end() } else { &row[place] };
            str::from_utf8(field).map(Vec::from).map_err(|_| NOT_UTF_8)
        });
        Pair::new(key?, value?)
    }
}

/// Returns the pairs in the rows of a table below its header. Empty rows are skipped.
pub(super) fn pairs(
    mut input: impl Read,
    layout: Layout,
) -> io::Result<impl Iterator<Item = io::Result<Pair>>> {
    io::copy(&mut input.by_ref().take(layout.title_len), &mut io::sink())?;
    let strict = Strict {
        input,
        separator: layout.separator,
        skips_spaces: layout.header.iter().skip(1).any(|name| name.starts_with(b" ")),
        field: Field::Start,
        line: layout.title_lines + 1,
        field_line: 0,
        row_len: 0,
        row_lines: VecDeque::new(),
        error: None,
    };
    let mut rows = parser(layout.separator).from_reader(strict);
    let mut is_header = !layout.header.is_empty();
    let mut row = ByteRecord::new();
    Ok(std::iter::from_fn(move || {
        loop {
            let read = rows.read_byte_record(&mut row);
            let line = rows.get_mut().row_lines.pop_front().unwrap_or_default();
            return match read {
                Ok(false) => None,
                Ok(true) if std::mem::take(&mut is_header) || filled_len(&row) == 0 => continue,
                Ok(true) => {
                    Some(layout.pair(&row).map_err(|why| invalid(format!("line {line}: {why}"))))
                }
                Err(error) => Some(Err(match error.into_kind() {
                    csv::ErrorKind::Io(error) => error,
                    other => invalid(format!("{other:?}")), // rows of bytes have no other errors
                })),
            };
        }
    }))
}

fn parser(separator: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(separator).has_headers(false).flexible(true);
    builder
}

/// Returns the number of fields of a row, without the empty ones at its end.
fn filled_len(row: &ByteRecord) -> usize {
    row.len() - row.iter().rev().take_while(|field| field.trim_ascii().is_empty()).count()
}

/// Returns the places of the fields that are `name`, or else of those that differ from it only in
/// letter case, or in spaces and quotes around it.
fn places(row: &ByteRecord, name: &str) -> Vec<usize> {
    let plain = |name: &str| name.trim().trim_matches('"').trim().to_lowercase();
    let matching = |is_match: &dyn Fn(&str) -> bool| -> Vec<usize> {
        (0..row.len()).filter(|place| str::from_utf8(&row[*place]).is_ok_and(is_match)).collect()
    };
    match matching(&|field| field == name) {
        exact if exact.is_empty() => matching(&|field| plain(field) == plain(name)),
        exact => exact,
    }
}

/// Returns the message for a `header` that lacks one of the `names`.
fn missing(header: &ByteRecord, names: [&String; 2]) -> String {
    if header.is_empty() {
        return "it is empty, and has no header".into();
    } else if str::from_utf8(header.as_slice()).is_err() {
        return format!("its header: {NOT_UTF_8}");
    }
    let name = names.into_iter().find(|name| places(header, name).is_empty()).unwrap_or(names[0]);
    let shown = header.iter().take(NAMES_SHOWN_MAX).map(|name| crate::output::cut(name, 40));
    format!(
        "no column {}; there are: {}",
        escape(name.as_bytes()),
        Vec::from_iter(shown).join(", ")
    )
}

/// A reader that fails at an open quote, at text after a closing quote, and at a row that is too
/// long. The CSV parser accepts all three, and would silently lose data or fill the memory.
struct Strict<R> {
    input: R,
    separator: u8,
    /// Whether spaces before a field are dropped, because the header has them, too.
    skips_spaces: bool,
    field: Field,
    line: u64,
    /// The line on which the current field begins.
    field_line: u64,
    row_len: u64,
    /// The lines on which the rows begin that the parser has yet to return. Its own line numbers
    /// are wrong after an empty line or a carriage return.
    row_lines: VecDeque<u64>,
    /// The error to return once the bytes before it have been read.
    error: Option<String>,
}

/// The place of a byte within its field.
#[derive(Clone, Copy, PartialEq)]
enum Field {
    Start,
    Plain,
    Quoted,
    Closed,
}

impl<R> Strict<R> {
    /// Takes the next byte of the input, and returns whether the parser is to get it.
    fn step(&mut self, byte: u8) -> Result<bool, String> {
        if self.field == Field::Start {
            self.field_line = self.line;
        }
        self.field = match (self.field, byte) {
            (Field::Start, b' ') if self.skips_spaces => return Ok(false),
            (Field::Quoted, b'"') => Field::Closed,
            (Field::Quoted, _) | (Field::Start | Field::Closed, b'"') => Field::Quoted,
            (_, b'\r' | b'\n') => {
                self.line += u64::from(byte == b'\n');
                self.field = Field::Start;
                self.row_len = 0;
                return Ok(true);
            }
            _ if byte == self.separator => Field::Start,
            (Field::Start | Field::Plain, _) => Field::Plain,
            (Field::Closed, _) => {
                return Err(
                    "text follows a closing quote. Close each quoted field, and double the \
                            quotes in it"
                        .into(),
                );
            }
        };
        if self.row_len == 0 {
            self.row_lines.push_back(self.line);
        }
        self.line += u64::from(byte == b'\n');
        self.row_len += 1;
        if self.row_len > ROW_LEN_MAX {
            return Err(format!("the row is longer than {ROW_LEN_MAX} bytes, or lacks a quote"));
        }
        Ok(true)
    }
}

impl<R: Read> Read for Strict<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut kept = 0;
        while kept == 0 {
            if let Some(why) = &self.error {
                return Err(invalid(format!("line {}: {why}", self.field_line)));
            }
            let count = self.input.read(buffer)?;
            if count == 0 && self.field != Field::Quoted {
                break;
            } else if count == 0 {
                self.error = Some("a quote is never closed, or the input is cut off".into());
            }
            for place in 0..count {
                buffer[kept] = buffer[place];
                match self.step(buffer[place]) {
                    Ok(is_kept) => kept += usize::from(is_kept),
                    Err(why) => {
                        self.error = Some(why);
                        break;
                    }
                }
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::load::source::tests::{dump, load};

    fn csv(input: impl AsRef<[u8]>) -> Result<String, String> {
        load(input, &["--csv=id,mail"])
    }

    #[test]
    fn columns_are_found_by_name_and_quoted_fields_keep_their_bytes() {
        assert_eq!(
            csv("mail,age,id\r\na@b,7,1\r\n\" x,\"\"y\"\"\r\n\",,2\r\n 5\" ,,3"),
            Ok(dump([("1", "a@b"), ("2", " x,\"y\"\r\n"), ("3", " 5\" ")]))
        );
        assert_eq!(csv("id,mail\n"), Ok(String::new()));
        assert_eq!(csv("ID,id,mail\n1,2,3\n"), Ok(dump([("2", "3")])), "an exact name wins");
    }

    #[test]
    fn tables_as_people_save_them_load_like_a_clean_one() {
        let utf_16: Vec<u8> =
            "\u{feff}id\tmail\r\n1\ta\r\n2\tb".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for input in [
            &b"id,mail\n1,a\n2,b"[..],
            b"\xef\xbb\xbf\"id\",\"mail\"\r\n\"1\",\"a\"\r\n\"2\",\"b\"",
            b"id,mail\r1,a\r2,b\r",
            b"\nid,mail\n\n1,a\n,\n  \n2,b\n,,\n",
            b"ID,Mail\n1,a\n2,b\n",
            b"id, mail\n1, a\n2, \"b\"\n",
            b"\"id\", \"mail\"\n\"1\", \"a\"\n2,b\n",
            b"id | mail \n1  | a    \n2  | b    \n",
            b"sep=;\r\nid;mail\r\n1;a\r\n2;b\r\n",
            b"Users, as of today\n\"Our\" team\n,\nid\tmail\n1\ta\n2\tb\n",
            b"id,mail,,\n1,a\n2,b,,,\n",
            &utf_16,
        ] {
            assert_eq!(csv(input).as_deref(), Ok("1\ta\n2\tb\n"), "{}", escape(input));
        }
        assert_eq!(csv("id;mail\n1;2,5\n").as_deref(), Ok("1\t2,5\n"));
    }

    #[test]
    fn a_malformed_table_is_refused_with_its_line_and_the_cause() {
        for (input, why) in [
            (&b"Title\nid;name\n1;x\n"[..], "no column mail; there are: id, name"),
            (b"Title,\nkey,value\n", "no column id; there are: key, value"),
            (b"id,mail\n1,a\n\xef\xbb\xbfid,mail\n", "line 3: it begins with a byte order mark"),
            (b"Id,ID,mail\n", "has the column id twice"),
            (b"id,mail\n1,2\n3\n", "line 3: it has 1 fields instead of 2"),
            (b"Title\r\nid,mail\r\n\r\n1,2,5\r\n", "line 4: it has 3 fields instead of 2"),
            (b"id,mail\n\n\n,\"a\nb\"", "line 4: the key is empty"),
            (b"id,mail\n1,\"two\n2,b\n", "line 2: a quote is never closed"),
            (b"id,mail\n1,\"x\n2,\"y\"\n", "line 2: text follows a closing quote"),
            (b"id,mail\n1,a\nid,mail\n", "line 3: it repeats the header"),
            (b"id,mail\n1,M\xfcller\n", "line 2: this is not UTF-8"),
        ] {
            let said = csv(input).unwrap_err();
            assert!(said.contains(why), "{}: {said}", escape(input));
        }
    }

    #[test]
    fn an_endless_row_is_refused_as_too_long() {
        let input = b"a\t\"".chain(io::repeat(b'\n'));
        let error = pairs(input, Layout::tabbed()).unwrap().next().unwrap().unwrap_err();
        assert!(error.to_string().starts_with("line 1: the row is longer than"), "{error}");
    }
}
