//! `dump`: prints keys as lines that `load` reads. Only a complete dump is valid input.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;

use clap::Args;
use clerk::internal::requests;
use clerk::{At, KeyRecord, RangeRead};
use nix::libc::PIPE_BUF;

use crate::command_line::settings::Settings;
use crate::command_line::{Mode, parse_at};
use crate::commands::prefixes;
use crate::commands::scans::{self, Streamed};
use crate::failure::Failure;
use crate::input::lines::{self, BROKEN_OFF, Expiry};
use crate::output::{self, Items, document, json};

#[derive(Args, Debug)]
pub(crate) struct DumpArgs {
    /// Only keys with this prefix. They are printed in full.
    prefix: Option<OsString>,
    /// Read from any node without waiting for a majority. The data may be stale; its age is printed
    /// on standard error.
    #[arg(long)]
    stale: bool,
    /// Read the past: a position, an age such as 10m, or a time such as 14:30.
    /// Exits 7 if it is no longer kept.
    #[arg(long, value_name = "WHEN", value_parser = parse_at)]
    at: Option<At>,
}

/// Runs `kvcli dump`. A final line on standard error shows that the dump is complete.
pub(crate) fn dump(args: DumpArgs, settings: &Settings) -> Result<(), Failure> {
    let DumpArgs { prefix, stale, at } = args;
    let prefix = prefix.unwrap_or_default().into_vec();
    let read = RangeRead::prefix(settings.namespace.key(&prefix)).at(at.unwrap_or_default());
    let request =
        if at.is_none() { requests::scan(read, stale) } else { requests::range(read, stale) };
    let Streamed { position, count } = if settings.mode == Mode::Table {
        let mut items = Items::new(settings.mode);
        scans::stream(request, settings, |out, page| items.write(out, page))?
    } else {
        // `Stdout` would cut each write at its last line feed.
        let mut out = DumpWriter::new(File::from(io::stdout().as_fd().try_clone_to_owned()?));
        let dumped = scans::for_each_page(request, settings, |page| {
            page.iter().try_for_each(|record| write_line(&mut out.unwritten, record, settings))?;
            Ok(out.write_all_but_the_end()?)
        });
        match &dumped {
            Ok(_) => out.finish(b"")?,
            // The output ends within a line already, and its reader may have stopped reading.
            Err(Failure::Stopped(_)) if !out.unwritten.is_empty() => {}
            Err(Failure::Output(_)) => {} // a part of the failed write may have arrived
            Err(_) => _ = out.finish(BROKEN_OFF), // the first error is the one to report
        }
        dumped?
    };
    if count == 0 {
        prefixes::warn_of_wildcard(&prefix, prefixes::AllKeys::NoPrefix, settings);
    }
    Ok(output::dumped(&mut io::stderr(), settings.mode, position, count)?)
}

fn write_line(out: &mut Vec<u8>, record: &KeyRecord, settings: &Settings) -> io::Result<()> {
    match settings.mode {
        Mode::Json | Mode::Jsonl => {
            document(out, &json::Item::new(json::Pair::of(record, false), record, None))
        }
        _ => lines::write(out, &record.key, &record.value, Expiry::of(record)),
    }
}

/// The destination of a dump.
trait Output: Write {
    /// Removes the last `len` bytes that were written. Only a regular file can do that.
    fn take_back(&mut self, len: usize) -> io::Result<()>;
}

impl Output for File {
    fn take_back(&mut self, len: usize) -> io::Result<()> {
        let end = self.stream_position()?.saturating_sub(len as u64);
        self.set_len(end)?;
        self.seek(SeekFrom::Start(end)).map(drop)
    }
}

/// Writes the lines of a dump so that the output ends within a line until the dump is finished.
/// `load` therefore refuses it even if the process is killed, and cannot add a last line.
struct DumpWriter<W> {
    out: W,
    /// Whole lines, or the end of one and then whole lines, that are not written yet.
    unwritten: Vec<u8>,
}

impl<W: Output> DumpWriter<W> {
    fn new(out: W) -> DumpWriter<W> {
        DumpWriter { out, unwritten: Vec::new() }
    }

    /// Writes `unwritten`, except for the end of its last line. A pipe takes each write of up to
    /// `PIPE_BUF` bytes whole or not at all, and a file that takes only a part is cut back.
    fn write_all_but_the_end(&mut self) -> io::Result<()> {
        let mut written_len = 0;
        let result = loop {
            let rest = &self.unwritten[written_len..];
            // JSON is complete without its line feed, so a cut before that is not enough.
            let is_within_line = |len: &usize| rest[len - 1] != b'\n' && rest[*len] != b'\n';
            let Some(len) = (1..rest.len().min(PIPE_BUF + 1)).rfind(is_within_line) else {
                break Ok(());
            };
            match self.out.write(&rest[..len]) {
                Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
                Ok(part) => {
                    let kept = (1..=part).rfind(is_within_line).unwrap_or(0);
                    if kept < part && self.out.take_back(part - kept).is_ok() {
                        break Err(io::Error::other("the disk is full, or the file is too large"));
                    }
                    written_len += part;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };
        self.unwritten.drain(..written_len);
        result
    }

    /// Completes the last line, and adds `last_line`.
    fn finish(mut self, last_line: &[u8]) -> io::Result<()> {
        self.unwritten.extend_from_slice(last_line);
        self.out.write_all(&self.unwritten)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that checks after each write that `load` would refuse the output so far.
    struct Killable(Vec<u8>);

    impl Write for Killable {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            assert!(bytes.len() <= PIPE_BUF);
            self.0.extend_from_slice(bytes);
            let last = self.0.rsplit(|byte| *byte == b'\n').next().unwrap();
            let is_whole_json = last.starts_with(b"{") && lines::parse(last).is_ok();
            assert!(!last.is_empty() && !is_whole_json, "after {} bytes", self.0.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Output for Killable {
        fn take_back(&mut self, _: usize) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// A file on a disk that has room for `len_max` bytes.
    struct Small {
        file: File,
        len_max: u64,
    }

    impl Write for Small {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let room = usize::try_from(self.len_max - self.file.stream_position()?).unwrap();
            self.file.write(&bytes[..bytes.len().min(room)])
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Output for Small {
        fn take_back(&mut self, len: usize) -> io::Result<()> {
            self.file.take_back(len)
        }
    }

    #[test]
    fn a_dump_that_fills_its_disk_ends_within_a_line() {
        let line = b"key\tvalue\n";
        for len_max in 1..30 {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut writer = DumpWriter::new(Small { file: file.reopen().unwrap(), len_max });
            writer.unwritten = line.repeat(5);
            writer.write_all_but_the_end().unwrap_err();
            let rest = std::fs::read(&file).unwrap().len() % line.len();
            assert!((1..line.len() - 1).contains(&rest), "with room for {len_max} bytes");
        }
    }

    #[test]
    fn the_output_of_an_unfinished_dump_always_ends_within_a_line() {
        for expiry in [Expiry::Never, Expiry::AfterMs(1000)] {
            for value_len in (0..50).chain([PIPE_BUF - 3, 3 * PIPE_BUF]) {
                let mut line = Vec::new();
                lines::write(&mut line, b"k", &vec![b'v'; value_len], expiry).unwrap();
                let page = line.repeat(1 + 2 * PIPE_BUF / line.len());
                let mut writer = DumpWriter::new(Killable(Vec::new()));
                for _ in 0..2 {
                    writer.unwritten.extend_from_slice(&page);
                    writer.write_all_but_the_end().unwrap();
                }
                assert_eq!(writer.unwritten.len(), 2);
                assert!([writer.out.0, writer.unwritten].concat() == page.repeat(2));
            }
        }
    }
}
