//! Opens the input of a load, and checks as much of it as possible before the first write.
//!
//! A regular file is checked in full, and so is a backup or a document from a pipe. Lines and rows
//! from a pipe are passed on as they arrive.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Seek as _, SeekFrom};

use clerk::Namespace;

use super::format::{self, Format, IF_SETTINGS};
use super::record::{NOT_UTF_8, Record, Records, invalid, numbered};
use super::tabbed::{IF_OLD_DUMP, Lines};
use super::{LoadArgs, backup_keys, env, exports, json, redis, table, tree, yaml};
use crate::commands::backups::shown;
use crate::input::lines::{self, Pair};

/// The size of the buffer for the input, in bytes.
const READ_LEN: usize = 256 << 10;

/// The input of a load, with what decides which of its records are written.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) args: LoadArgs,
    pub(super) namespace: Namespace,
}

impl Source {
    /// Returns the records of `file` from `--from-line` on, and adds to `warnings` what is not
    /// loaded. `pipe` reads the same file, and is used if that cannot be read twice.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the input is refused.
    pub(super) fn open(
        &self,
        mut file: File,
        pipe: impl Read + 'static,
        warnings: &mut Vec<String>,
    ) -> io::Result<Records> {
        let args = &self.args;
        let start = file.metadata()?.is_file().then(|| file.stream_position()).transpose()?;
        let mut rest = self.decode(pipe)?;
        let sample = format::sample(&mut rest, args)?;
        let format = format::recognise(&sample, args).map_err(|why| self.refuse(&why))?;
        warnings.extend(self.warning(&format, &sample));
        if args.lease_ttl.is_some()
            && !matches!(format, Format::Lines | Format::Redis | Format::Etcd | Format::Consul)
        {
            return Err(self.refuse("--lease-ttl has no effect on this format"));
        }
        if matches!(format, Format::Etcd | Format::Consul) {
            exports::check_len(file.metadata()?.len())?;
        }
        let mut input: Box<dyn BufRead> = Box::new(Cursor::new(sample).chain(rest));
        let pairs = match format {
            Format::Lines | Format::Table(_) | Format::Redis => {
                if let Some(start) = start {
                    self.stream(input, &format, false)?.try_for_each(|record| record.map(drop))?;
                    file.seek(SeekFrom::Start(start))?;
                    input = self.decode(file)?;
                }
                return self.stream(input, &format, start.is_none());
            }
            Format::Backup => {
                // A backup is read twice, to verify and to load it, which a pipe does not allow.
                let file = if start.is_some() { file } else { copy(input)? };
                let start = SeekFrom::Start(start.unwrap_or(0));
                return match backup_keys::pairs(file, start, args.prefix().into(), warnings) {
                    Ok(pairs) => Ok(self.select(numbered(pairs))),
                    Err(backup::Error::Io(error)) => Err(error),
                    Err(error) => Err(self.refuse(&error.to_string())),
                };
            }
            Format::Etcd => exports::etcd(input, args, warnings).map_err(|error| {
                let is_other = !args.etcd && error.to_string().starts_with("not what");
                if is_other { invalid(format!("{error}. {IF_SETTINGS}")) } else { error }
            })?,
            Format::Consul => exports::consul(input, args, warnings)?,
            Format::Env => self.document(input, env::ENV_LEN_MAX, |t| env::pairs(t, warnings))?,
            Format::Json => self
                .document(input, tree::DOCUMENT_LEN_MAX, |text| tree::pairs(&json::parse(text)?))?,
            Format::Yaml => self
                .document(input, tree::DOCUMENT_LEN_MAX, |text| tree::pairs(&yaml::parse(text)?))?,
        };
        let records = self.select(numbered(pairs.into_iter().map(Ok)));
        Ok(Box::new(records.collect::<io::Result<Vec<_>>>()?.into_iter().map(Ok)))
    }

    fn decode(&self, input: impl Read + 'static) -> io::Result<Box<dyn BufRead>> {
        let input = text::stream_as(input, self.args.encoding)?;
        Ok(Box::new(BufReader::with_capacity(READ_LEN, input)))
    }

    fn refuse(&self, why: &str) -> io::Error {
        invalid(format!("{} cannot be loaded: {why}", shown(self.args.path())))
    }

    /// Returns a warning if the beginning of the input has something that is not loaded.
    fn warning(&self, format: &Format, sample: &[u8]) -> Option<String> {
        let first = sample.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let has_return = first.ends_with(b"\r") && lines::split(first).is_some();
        match format {
            _ if sample.is_empty() => Some("the input is empty".into()),
            Format::Table(layout) if layout.title_lines > 0 => {
                Some(format!("skipped what is above the header in line {}", layout.title_lines + 1))
            }
            Format::Lines if has_return && self.args.lines.is_none() => {
                Some(format!("the carriage returns of CRLF are not stored; {IF_OLD_DUMP}"))
            }
            _ => None,
        }
    }

    /// Returns the records of a format that is parsed piece by piece.
    fn stream(
        &self,
        input: Box<dyn BufRead>,
        format: &Format,
        is_pipe: bool,
    ) -> io::Result<Records> {
        let args = &self.args;
        Ok(self.select(match format {
            Format::Table(layout) => numbered(table::pairs(input, layout.clone())?),
            Format::Redis => numbered(redis::pairs(input, args.clone())),
            _ => Box::new(Lines::new(input, args.lines, args.from_line, is_pipe)),
        }))
    }

    /// Reads a document of up to `len_max` bytes, and returns the pairs that `parse` finds in it.
    fn document(
        &self,
        input: impl Read,
        len_max: usize,
        parse: impl FnOnce(&str) -> Result<Vec<Pair>, String>,
    ) -> io::Result<Vec<Pair>> {
        let text = text::read(input, len_max).map_err(|error| match error.downcast() {
            Ok(text::NotText { line }) => self.refuse(&format!("line {line}: {NOT_UTF_8}")),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                self.refuse(&error.to_string())
            }
            Err(error) => error,
        })?;
        parse(&text).map_err(|why| self.refuse(&why))
    }

    /// Applies `--from-line`, `--prefix` and `--lease-ttl` to `records`.
    fn select(&self, mut records: Records) -> Records {
        let Source { args, namespace } = self.clone();
        let mut count = 0;
        Box::new(std::iter::from_fn(move || {
            let first = args.from_line;
            let found = records.find(|record| {
                count += 1;
                !record.as_ref().is_ok_and(|record| record.number < first)
            });
            let Some(record) = found else {
                let why = format!("--from-line {first}: there are only {count} lines");
                return (count + 1 < first).then(|| Err(invalid(why)));
            };
            Some(record.and_then(|Record { number, pair }| {
                let pair = pair.map_or(Ok(None), |pair| args.select(pair, &namespace));
                let pair = pair.map_err(|why| invalid(format!("line {number}: {why}")))?;
                Ok(Record { number, pair })
            }))
        }))
    }
}

/// Copies a backup from a pipe into a temporary file.
fn copy(mut input: impl Read) -> io::Result<File> {
    let copy =
        tempfile::tempfile().and_then(|mut copy| io::copy(&mut input, &mut copy).map(|_| copy));
    copy.map_err(|error| {
        io::Error::other(format!(
            "cannot copy the backup to TMPDIR: {error}. Set TMPDIR, or name a file"
        ))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write as _;
    use std::os::fd::OwnedFd;

    use super::*;
    use crate::input::lines::Expiry;

    /// Returns the lines that `dump` writes for these pairs.
    pub(crate) fn dump<B: AsRef<[u8]>>(pairs: impl IntoIterator<Item = (B, B)>) -> String {
        let mut out = Vec::new();
        for (key, value) in pairs {
            lines::write(&mut out, key.as_ref(), value.as_ref(), Expiry::Never).unwrap();
        }
        String::from_utf8(out).unwrap()
    }

    /// Returns what a load of a regular file would write, as lines of a dump, or its refusal. That
    /// must come before the first record.
    pub(crate) fn load(content: impl AsRef<[u8]>, options: &[&str]) -> Result<String, String> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content.as_ref()).unwrap();
        file.rewind().unwrap();
        Ok(dump_records(open(file, options)?).expect("a regular file is checked in advance"))
    }

    /// Returns what a load from a pipe would write, or its first error.
    pub(crate) fn load_piped(
        content: impl AsRef<[u8]>,
        options: &[&str],
    ) -> Result<String, String> {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(content.as_ref()).unwrap();
        drop(writer);
        dump_records(open(OwnedFd::from(reader).into(), options)?)
    }

    fn open(file: File, options: &[&str]) -> Result<Records, String> {
        let command = <LoadArgs as clap::Args>::augment_args(clap::Command::new("load"));
        let matches = command.get_matches_from([&["load"], options].concat());
        let args = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
        let source = Source { args, namespace: Namespace::default() };
        source.open(file.try_clone().unwrap(), file, &mut Vec::new()).map_err(refusal)
    }

    fn dump_records(records: Records) -> Result<String, String> {
        let mut out = Vec::new();
        for record in records {
            if let Some(Pair { key, value, expiry }) = record.map_err(refusal)?.pair {
                lines::write(&mut out, &key, &value, expiry).unwrap();
            }
        }
        Ok(String::from_utf8(out).unwrap())
    }

    fn refusal(error: io::Error) -> String {
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
        error.to_string()
    }

    #[test]
    fn the_name_of_a_file_selects_the_formats_that_have_no_signature() {
        for (name, content) in [
            (".env", "a=1"),
            ("dir/Prod.ENV", "a=1"),
            (".env.local", "a=1"),
            ("app.yml", "a: 1"),
            ("app.yaml", "{\"key\":\"a\",\"value\":\"1\"}\n"),
            ("dump.json", "a\t1\n"),
        ] {
            assert_eq!(load(content, &[name]).as_deref(), Ok("a\t1\n"), "{name}");
        }
    }

    #[test]
    fn a_file_with_a_malformed_character_is_refused_in_every_format() {
        let long = "k\tv\n".repeat(100_000);
        for (text, options) in [
            ("k\tv\n", &[][..]),
            (&long, &[]),
            ("key,value\nk,v\n", &["--csv", "key,value"]),
            ("k=v\n", &["--env"]),
            ("k: v\n", &["--yaml"]),
        ] {
            let units = [0xfeff].into_iter().chain(text.encode_utf16()).chain([0xd800, 0x0a]);
            let said = load(Vec::from_iter(units.flat_map(u16::to_le_bytes)), options).unwrap_err();
            assert!(said.contains("not valid UTF-16LE"), "{said}");
        }
    }

    #[test]
    fn an_export_above_the_limit_is_refused_before_it_is_read() {
        for (start, option) in [("{\"header\":", "--etcd"), ("[{\"key\":", "--consul")] {
            let mut file = tempfile::tempfile().unwrap();
            write!(file, "{start}{}", " ".repeat(1 << 20)).unwrap();
            file.set_len(3 << 30).unwrap();
            file.rewind().unwrap();
            let said = open(file, &[option]).err().unwrap();
            assert!(said.contains("larger than the limit of 2 GiB"), "{said}");
        }
    }

    #[test]
    fn an_input_in_another_format_is_refused_with_the_option_that_reads_it() {
        for (content, option) in [
            (&b"a=1\n"[..], "--env"),
            (b"a: 1\n", "--yaml"),
            (b"key;value\na;1\n", "--csv"),
            (b"Key\tValue\r\na\t1\r\n", "--csv key,value"),
            (br#"{"level":"debug"}"#, "--json"),
            (br#"{"count":3,"size":1}"#, "--json"),
            (br#"{"key":"secret","host":"db"}"#, "--json"),
            (b"a\0\t\x001\0\n\0", "--encoding utf-16le"),
            (b"stra\xdfe\t1\n", "--encoding windows-1252"),
        ] {
            let said = load(content, &[]).unwrap_err();
            assert!(said.contains(option), "{said}");
        }
    }
}
