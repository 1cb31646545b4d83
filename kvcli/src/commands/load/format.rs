//! Recognises the format of an input by its beginning, before the first write. Formats with an end
//! marker are verified to their end.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Cursor, Read, Seek as _, SeekFrom};

use cli::escape;

use super::converted::{Converted, invalid};
use super::{LoadArgs, exports};
use crate::commands::backups::shown;
use crate::input::{byte_order_mark, lines};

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
    (0, b"PK\x03\x04", "it is a zip archive: unpack it"),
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Backup,
    Etcd,
    Consul,
    /// Lines of keys and values, or the format that `--csv` or `--redis` selects.
    Text,
}

/// Recognises the format of `file`, and returns its content as lines, with warnings about data that
/// is not loaded. An error of the kind `InvalidData` means that the input is refused.
pub(super) fn open(mut file: File, args: &LoadArgs) -> io::Result<(Box<dyn Read>, Vec<String>)> {
    let refuse = |why: String| invalid(format!("{} cannot be loaded: {why}", shown(args.path())));
    let start = file.stream_position().ok();
    let mut rest = BufReader::new(file.try_clone()?).take(SAMPLE_LEN);
    let mut sample = Vec::new();
    let mut warnings = Vec::new();
    // A person may type the lines one by one, so only a suspicious line is a reason to wait for
    // more.
    rest.read_until(b'\n', &mut sample)?;
    if is_binary(&sample) || matches!(unmarked(&sample).trim_ascii(), b"" | b"{" | b"[") {
        rest.read_to_end(&mut sample)?;
    }
    let format = match (recognise(&sample, args).map_err(refuse)?, args) {
        (Format::Text | Format::Etcd, LoadArgs { etcd: true, .. }) => Format::Etcd,
        (Format::Text | Format::Consul, LoadArgs { consul: true, .. }) => Format::Consul,
        (found @ Format::Text, _)
        | (found, LoadArgs { csv: None, redis: false, etcd: false, consul: false, .. }) => found,
        (Format::Backup, _) => {
            return Err(refuse("it is a backup: leave out the option for the format".into()));
        }
        (Format::Etcd, _) => {
            return Err(refuse("it looks like an export of etcd: use --etcd".into()));
        }
        (Format::Consul, _) => {
            return Err(refuse("it looks like an export of Consul: use --consul".into()));
        }
    };
    if matches!(format, Format::Etcd | Format::Consul) {
        byte_order_mark::skip(&mut sample).map_err(refuse)?;
    } else if args.lease_ttl.is_some() && (format == Format::Backup || args.csv.is_some()) {
        return Err(refuse("--lease-ttl has no effect on a backup or on CSV".into()));
    }
    if sample.is_empty() {
        warnings.push("the input is empty".to_owned());
    }
    let mut input = Cursor::new(sample).chain(rest.into_inner());
    let converted = match (format, &args.csv) {
        (Format::Text, Some(columns)) => Converted::csv(input, &columns.key, &columns.value)?,
        (Format::Text, None) if args.redis => Converted::redis(input, args.clone()),
        (Format::Text, None) => return Ok((Box::new(input), warnings)),
        (Format::Etcd, _) => {
            Converted::new(exports::etcd(input, args, &mut warnings)?.into_iter().map(Ok))
        }
        (Format::Consul, _) => {
            Converted::new(exports::consul(input, args, &mut warnings)?.into_iter().map(Ok))
        }
        (Format::Backup, _) => {
            // A backup is read twice, to verify and to load it, which a pipe does not allow.
            if start.is_none() {
                let copy = tempfile::tempfile()
                    .and_then(|mut copy| io::copy(&mut input, &mut copy).map(|_| copy));
                file = copy.map_err(|error| {
                    io::Error::other(format!(
                        "cannot copy the backup to TMPDIR: {error}. Set TMPDIR, or name a file"
                    ))
                })?;
            }
            verified_backup(file, SeekFrom::Start(start.unwrap_or(0)), args, &mut warnings)
                .map_err(|error| match error {
                    backup::Error::Io(error) => error,
                    error => refuse(error.to_string()),
                })?
        }
    };
    Ok((Box::new(converted), warnings))
}

fn recognise(sample: &[u8], args: &LoadArgs) -> Result<Format, String> {
    if backup::is_backup(sample) {
        return Ok(Format::Backup);
    }
    let text = unmarked(sample);
    let foreign = FOREIGN
        .iter()
        .find(|(at, magic, _)| text.get(*at..).is_some_and(|there| there.starts_with(magic)));
    // Lines may have any bytes, so other data can pass for some lines by accident, but hardly for a
    // whole file. Of a large file only the start is known, so its signature counts for more.
    let is_cut = sample.len() as u64 == SAMPLE_LEN;
    if let Some((_, magic, why)) = foreign
        && is_cut
        && is_binary(text)
        && TELLING_LEN_MIN <= magic.len()
    {
        return Err((*why).to_owned());
    }
    let is_pair = |line: &[u8]| match line.strip_suffix(b"\n") {
        Some(line) => lines::parse(line).is_ok(),
        None => is_cut && (line.len() < text.len() || line.contains(&b'\t')),
    };
    if text.split_inclusive(|byte| *byte == b'\n').all(is_pair)
        || byte_order_mark::is_at_beginning(text)
    {
        return Ok(Format::Text);
    }
    let json: Vec<u8> = text
        .iter()
        .copied()
        .filter(|byte| !byte.is_ascii_whitespace())
        .take(JSON_START_LEN)
        .collect();
    let begins_with = |fields: &[&str]| {
        fields.iter().any(|field| json.starts_with(format!("{{\"{field}\"").as_bytes()))
    };
    if begins_with(&["header", "kvs", "count", "more"]) {
        Ok(Format::Etcd)
    } else if json.starts_with(b"[{") || json == b"[]" {
        Ok(Format::Consul)
    } else if begins_with(&["error", "errors", "errorCode", "code", "message", "level"]) {
        Err(format!(
            "it is an error message: {}",
            escape(text[..text.len().min(ERROR_SHOWN_MAX)].trim_ascii())
        ))
    } else if !is_binary(text)
        && (args.csv.is_some() || args.redis || args.from_line > 1 || text.contains(&b'\t'))
    {
        Ok(Format::Text)
    } else if let Some((.., why)) = foreign {
        Err((*why).to_owned())
    } else if is_binary(text) && args.csv.is_none() {
        Err("it is binary from offset 0 on, and neither a backup nor complete lines of keys and \
             values"
            .to_owned())
    } else {
        Ok(Format::Text) // its reader names the line and the reason
    }
}

fn unmarked(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Returns whether the sample has control characters or invalid UTF-8 before its first tab or line
/// break.
fn is_binary(sample: &[u8]) -> bool {
    let key = sample.split(|byte| matches!(byte, b'\t' | b'\r' | b'\n')).next().unwrap_or_default();
    key.iter().any(u8::is_ascii_control)
        || std::str::from_utf8(key).is_err_and(|error| error.error_len().is_some())
}

fn verified_backup(
    mut file: File,
    start: SeekFrom,
    args: &LoadArgs,
    warnings: &mut Vec<String>,
) -> Result<Converted, backup::Error> {
    file.seek(start)?;
    let summary = backup::read(&file, |_| true, |_| {})?;
    if summary.users + summary.leases > 0 {
        let backup::Summary { users, leases, .. } = summary;
        warnings.push(format!(
            "only keys are loaded; `kvnode restore` also brings back the {users} users and \
             {leases} leases of this backup"
        ));
    }
    file.seek(start)?;
    Ok(Converted::backup(
        backup::Reader::new(file)?,
        args.prefix().to_vec(),
        summary.cluster_time_ms,
    ))
}
