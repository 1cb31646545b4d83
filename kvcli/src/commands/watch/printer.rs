//! Prints the events of a watch as soon as they arrive.

use std::io::{self, Write as _};

use cli::escape;
use nix::errno::Errno;
use nix::unistd::write;

use super::event::{Event, Key};
use super::signals::Signals;
use crate::command_line::Mode;
use crate::failure::Failure;
use crate::output;
use crate::output::json;

/// The number of bytes that a writable pipe accepts atomically and without blocking (`PIPE_BUF`).
const CHUNK_LEN: usize = 4096;
/// The maximum width of the key column in a table. Longer keys overflow it.
const KEY_WIDTH_MAX: usize = 48;

pub(super) struct Printer {
    mode: Mode,
    key_width: usize,
}

impl Printer {
    pub(super) fn new(mode: Mode) -> Printer {
        Printer { mode, key_width: 0 }
    }

    /// Prints a line for each event, and waits for a slow reader unless a signal arrives. `printed`
    /// counts the events whose lines are written.
    pub(super) fn print(
        &mut self,
        events: &[Event<'_>],
        printed: &mut usize,
        signals: &Signals,
    ) -> Result<(), Failure> {
        let mut lines = Vec::new();
        for (count, event) in events.iter().enumerate() {
            let line = self.line(event)?;
            if lines.len() + line.len() > CHUNK_LEN {
                write_all(&lines, signals)?;
                lines.clear();
                *printed = count;
            }
            lines.extend(line);
        }
        write_all(&lines, signals)?;
        *printed = events.len();
        Ok(())
    }

    fn line(&mut self, event: &Event<'_>) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        match (self.mode, &event.key) {
            (Mode::Json | Mode::Jsonl, key) => {
                let document = json::Event::new(event.name, event.position);
                output::document(
                    &mut out,
                    &match key {
                        Some(key) => {
                            let pair = json::Pair::new(key.name, key.value);
                            document.of_key(pair, key.version).by(key.user)
                        }
                        None => document,
                    },
                )?;
            }
            (_, None) => writeln!(out, "{}", event.name)?,
            (Mode::Table, Some(Key { name, version, value, .. })) => {
                let key = escape(name);
                let value = value.map(escape).unwrap_or_default();
                self.key_width = self.key_width.max(cli::width(&key)).min(KEY_WIDTH_MAX);
                let key = cli::pad(&key, self.key_width);
                let line = format!("{:8}  {key}  {version:>7}  {value}", event.name);
                writeln!(out, "{}", line.trim_end())?;
            }
            (Mode::Plain | Mode::Raw, Some(Key { name, value: None, .. })) => {
                writeln!(out, "{}\t{}", event.name, self.mode.escape(name))?
            }
            (Mode::Plain | Mode::Raw, Some(Key { name, value: Some(value), .. })) => {
                let [name, value] = [name, value].map(|field| self.mode.escape(field));
                writeln!(out, "{}\t{name}\t{value}", event.name)?;
            }
        }
        Ok(out)
    }
}

/// Writes bytes to standard output, and checks for signals between chunks. Up to `CHUNK_LEN` bytes
/// reach a pipe completely or not at all.
fn write_all(mut left: &[u8], signals: &Signals) -> Result<(), Failure> {
    while !left.is_empty() {
        signals.wait_writable()?;
        match write(io::stdout(), &left[..left.len().min(CHUNK_LEN)]) {
            Ok(written) => left = &left[written..],
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(error) => return Err(Failure::Output(error.into())),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft::Index;

    use super::*;

    fn lines(mode: Mode) -> String {
        let mut printer = Printer::new(mode);
        let position = Index(7);
        let key = |name, value| Some(Key { name, version: 3, value, user: None });
        let events = [
            Event::state(position),
            Event { name: "exists", position, key: key(b"a\tb", Some(b"1\n")) },
            Event::complete(position),
            Event { name: "put", position, key: key(b"k", Some(b"\xff")) },
            Event { name: "delete", position, key: key(b"k", None) },
        ];
        events
            .iter()
            .map(|event| String::from_utf8(printer.line(event).unwrap()).unwrap())
            .collect()
    }

    #[test]
    fn a_watch_event_is_printed_as_one_line_in_every_output_mode() {
        assert_eq!(
            lines(Mode::Plain),
            "state\nexists\ta\\tb\t1\\n\ncomplete\nput\tk\t\\xff\ndelete\tk\n"
        );
        let table = "state\nexists    a\\tb        3  1\\n\ncomplete\nput       k           3  \
                     \\xff\ndelete    k           3\n";
        assert_eq!(lines(Mode::Table), table);
        let json = [
            r#"{"event":"state","position":7}"#,
            r#"{"event":"exists","key":"a\tb","value":"1\n","version":3,"position":7}"#,
            r#"{"event":"complete","position":7}"#,
            r#"{"event":"put","key":"k","value_b64":"/w==","version":3,"position":7}"#,
            r#"{"event":"delete","key":"k","version":3,"position":7}"#,
            "",
        ];
        assert_eq!(lines(Mode::Jsonl), json.join("\n"));
    }
}
