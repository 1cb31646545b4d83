//! Recognises the format of an input by its options, its name and its beginning.

use std::io::{self, BufRead, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use cli::escape;

use super::args::{LineForm, LoadArgs};
use super::record::NOT_UTF_8;
use super::tabbed::IF_OLD_DUMP;
use super::table::Layout;
use crate::input::lines;

/// The maximum number of bytes that are read to recognise the format. A line with the longest key
/// has its tab within them.
const SAMPLE_LEN: u64 = 128 << 10;
/// The number of bytes of JSON, without white space, that suffice to recognise its first field.
const JSON_START_LEN: usize = 16;
/// The maximum number of bytes that are quoted if the input is an error message.
const ERROR_SHOWN_MAX: usize = 300;
/// The minimum length of a signature that a dump is unlikely to have by accident.
const TELLING_LEN_MIN: usize = 3;

/// The signatures of file types that users may load by mistake. Each row has an offset, the bytes
/// at that offset, and the error message.
const FOREIGN: [(usize, &[u8], &str); 9] = [
    (0, b"\x1f\x8b\x08", "it is compressed: gzip -dc FILE | kvcli load"),
    (0, b"\x28\xb5\x2f\xfd", "it is compressed: zstd -dc FILE | kvcli load"),
    (0, b"\xfd7zXZ", "it is compressed: xz -dc FILE | kvcli load"),
    (0, b"PK\x03\x04", "it is a zip archive or a spreadsheet: unpack it, or save it as CSV"),
    (257, b"ustar", "it is a tar archive: unpack it"),
    (backup::ETCD_MAGIC.0, backup::ETCD_MAGIC.1, backup::ETCD_ADVICE),
    (
        0,
        b"REDIS0",
        "it is a snapshot of Redis. Export the keys with redis-cli --csv, and add --redis",
    ),
    (0, b"<", "it is HTML or XML, perhaps an error page"),
    (0, b"\"", "it begins with a quoted string: add --redis or --csv KEY,VALUE"),
];

/// The format of an input.
pub(super) enum Format {
    Backup,
    Lines,
    Table(Layout),
    Redis,
    Etcd,
    Consul,
    Env,
    Json,
    Yaml,
}

/// Reads as much of the beginning of `input` as `recognise` needs.
pub(super) fn sample(input: impl BufRead, args: &LoadArgs) -> io::Result<Vec<u8>> {
    let mut input = input.take(SAMPLE_LEN);
    let mut sample = Vec::new();
    // A person may type the lines one by one, so only a suspicious line is a reason to wait for
    // more.
    input.read_until(b'\n', &mut sample)?;
    if args.csv.is_some()
        || is_binary(&sample)
        || begins_with_header(&sample)
        || matches!(sample.trim_ascii(), b"" | b"{" | b"[")
    {
        input.read_to_end(&mut sample)?;
    }
    Ok(sample)
}

/// Returns the format of an input that begins with `sample`. Fails with a message if that is none
/// of ours, or another than the options name.
pub(super) fn recognise(sample: &[u8], args: &LoadArgs) -> Result<Format, String> {
    let named = by_option(sample, args).transpose();
    if backup::is_backup(sample) {
        return match (named, args.encoding) {
            (None, None) => Ok(Format::Backup),
            _ => Err("it is a backup: leave out the options for the format".into()),
        };
    }
    if args.lines.is_some() {
        return named.unwrap_or(Ok(Format::Lines));
    }
    let is_document = args.json || args.yaml || args.env;
    let found = match (by_name(args), &named) {
        (Some(format), None) if !is_binary(sample) && !is_record(sample) => return Ok(format),
        _ if is_document && !is_binary(sample) => Format::Lines,
        _ => by_content(sample, args)?,
    };
    match (found, named) {
        (Format::Lines, None) if begins_with_header(sample) && line_count(sample) > 1 => {
            Err("its first line may be a header. If so, add --csv key,value. If it is a key and a \
                 value, add --lines text, or --lines raw for a dump of 0.4.0 or earlier"
                .into())
        }
        (found, None) => Ok(found),
        (Format::Etcd, _) if !args.etcd => {
            Err("it looks like an export of etcd: use --etcd".into())
        }
        (Format::Consul, _) if !args.consul => {
            Err("it looks like an export of Consul: use --consul".into())
        }
        (_, Some(named)) => named,
    }
}

/// Returns the format that an option names, if any. Fails if the columns of `--csv` are missing.
fn by_option(sample: &[u8], args: &LoadArgs) -> Result<Option<Format>, String> {
    Ok(Some(match args {
        LoadArgs { csv: Some(columns), .. } => Format::Table(Layout::find(sample, columns)?),
        LoadArgs { lines: Some(LineForm::Quoted), .. } => Format::Table(Layout::tabbed()),
        LoadArgs { lines: Some(_), .. } => Format::Lines,
        LoadArgs { redis: true, .. } => Format::Redis,
        LoadArgs { etcd: true, .. } => Format::Etcd,
        LoadArgs { consul: true, .. } => Format::Consul,
        LoadArgs { env: true, .. } => Format::Env,
        LoadArgs { json: true, .. } => Format::Json,
        LoadArgs { yaml: true, .. } => Format::Yaml,
        _ => return Ok(None),
    }))
}

/// Returns the format that the name of the file tells, for those that have no signature.
fn by_name(args: &LoadArgs) -> Option<Format> {
    let name = args.path().file_name()?.as_bytes().to_ascii_lowercase();
    if name.ends_with(b".yaml") || name.ends_with(b".yml") {
        Some(Format::Yaml)
    } else if name.ends_with(b".env") || name.starts_with(b".env.") && !name.ends_with(b".json") {
        Some(Format::Env)
    } else {
        None
    }
}

/// Returns the format that `sample` looks like. `Lines` stands for any other text.
fn by_content(sample: &[u8], args: &LoadArgs) -> Result<Format, String> {
    let foreign = FOREIGN
        .iter()
        .find(|(at, magic, _)| sample.get(*at..).is_some_and(|there| there.starts_with(magic)));
    // Lines may have any bytes, so other data can pass for some lines by accident, but hardly for a
    // whole file. Of a large file only the start is known, so its signature counts for more.
    let is_cut = sample.len() as u64 == SAMPLE_LEN;
    if let Some((_, magic, why)) = foreign
        && is_cut
        && is_binary(sample)
        && TELLING_LEN_MIN <= magic.len()
    {
        return Err((*why).to_owned());
    }
    let json: Vec<u8> = sample
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .take(JSON_START_LEN)
        .collect();
    let is_pair = |line: &[u8]| match line.strip_suffix(b"\n") {
        Some(line) => lines::parse(line).is_ok(),
        None => is_cut && (line.len() < sample.len() || line.contains(&b'\t')),
    };
    if sample.split_inclusive(|byte| *byte == b'\n').all(is_pair) || is_record(sample) {
        return Ok(Format::Lines);
    }
    let begins_with = |fields: &[&str]| {
        fields.iter().any(|field| json.starts_with(format!("{{\"{field}\"").as_bytes()))
    };
    if begins_with(&["header", "kvs", "count", "more"]) {
        Ok(Format::Etcd)
    } else if json.starts_with(b"[{") || json == b"[]" {
        Ok(Format::Consul)
    } else if begins_with(&["error", "errors", "errorCode", "code", "message", "level"]) {
        Err(format!(
            "it is an error message: {}. {IF_SETTINGS}",
            escape(sample[..sample.len().min(ERROR_SHOWN_MAX)].trim_ascii())
        ))
    } else if json.starts_with(b"{") && !begins_with(&["key", "key_b64", "value", "value_b64"]) {
        Ok(Format::Json)
    } else if !is_binary(sample)
        && (args.csv.is_some() || args.redis || args.from_line > 1 || sample.contains(&b'\t'))
    {
        Ok(Format::Lines)
    } else if let Some((.., why)) = foreign {
        Err((*why).to_owned())
    } else if matches!(sample, [1..=255, 0, ..] | [0, 1..=255, ..]) {
        let order = if sample[0] == 0 { "be" } else { "le" };
        Err(format!(
            "it is binary, or UTF-16 without a byte order mark. If it is text, add --encoding \
             utf-16{order}"
        ))
    } else if is_binary(sample) && args.csv.is_none() && sample.contains(&0) {
        Err("it is binary from offset 0 on, and neither a backup nor complete lines of keys and \
             values"
            .to_owned())
    } else if is_binary(sample) && args.csv.is_none() {
        Err(format!("it is binary, or {NOT_UTF_8}; {IF_OLD_DUMP}"))
    } else if args.path().extension().is_some_and(|end| end == "json") && !json.starts_with(b"{") {
        Ok(Format::Json)
    } else {
        Ok(Format::Lines) // its reader names the line and the reason
    }
}

/// The advice for a JSON object that was taken for something else.
pub(super) const IF_SETTINGS: &str = "To load the fields of one JSON object as keys, add --json";

/// Returns whether the sample begins with a line of a dump in JSON.
fn is_record(sample: &[u8]) -> bool {
    let line = first_line(sample);
    line.starts_with(b"{") && lines::parse(line).is_ok()
}

fn begins_with_header(sample: &[u8]) -> bool {
    let line = first_line(sample);
    lines::split(line).is_some_and(|(key, value)| lines::is_header(key, value))
}

/// Returns the first line that is not blank, without white space before it.
fn first_line(sample: &[u8]) -> &[u8] {
    sample.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default()
}

fn line_count(sample: &[u8]) -> usize {
    sample.trim_ascii().split(|byte| *byte == b'\n').count()
}

/// Returns whether the sample has control characters or invalid UTF-8 before its first tab or line
/// break.
fn is_binary(sample: &[u8]) -> bool {
    let key = sample.split(|byte| matches!(byte, b'\t' | b'\r' | b'\n')).next().unwrap_or_default();
    key.iter().any(u8::is_ascii_control)
        || std::str::from_utf8(key).is_err_and(|error| error.error_len().is_some())
}
