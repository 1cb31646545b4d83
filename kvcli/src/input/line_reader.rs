//! Reads and parses lines on a thread of its own, so that waiting for input never delays the
//! handling of replies.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::input::byte_order_mark::{self, MARK_LEN_MAX};
use crate::input::lines::{self, LINE_LEN_MAX, Pair};

const READ_LEN: usize = 256 << 10;
/// The maximum number of batches of lines that the reader thread queues.
const BATCHES_MAX: usize = 2;

/// The error message for a last record that lacks its line feed.
pub(crate) const UNTERMINATED: &str =
    "it ends without a line feed, so the input may be cut off. If it is complete, append one";

/// A parsed input line: its number, counted from 1, and its key/value pair or the parse error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Line {
    pub(crate) number: u64,
    pub(crate) pair: Result<Pair, String>,
}

/// A message from the reader thread to the event loop.
#[derive(Debug)]
pub(crate) enum ReaderMessage {
    Lines(Vec<Line>),
    /// A warning about the input, for example about data that will not be loaded.
    Warning(String),
    /// A byte order mark at the beginning was skipped.
    SkippedMark,
    /// The input cannot be read any further. The last message.
    Failed(io::Error),
    /// The end of the input, with the number of lines. The last message.
    End(u64),
}

/// A handle to the thread that reads and parses the input of `load`.
pub(crate) struct LineReader {
    messages: Receiver<ReaderMessage>,
    /// An eventfd that wakes the event loop when the reader thread has queued input.
    pub(crate) lines_ready: Arc<EventFd>,
}

impl LineReader {
    /// Starts the reader thread. Lines before `from_line` are counted but skipped. `open` returns
    /// the lines, and warnings about them; it may wait for input.
    pub(crate) fn new<R: Read>(
        open: impl FnOnce() -> io::Result<(R, Vec<String>)> + Send + 'static,
        from_line: u64,
    ) -> io::Result<LineReader> {
        let lines_ready =
            Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?);
        let (sender, messages) = sync_channel(BATCHES_MAX);
        let wake_up = Arc::clone(&lines_ready);
        std::thread::Builder::new().name("lines".into()).spawn(move || {
            let deliver = |batch| {
                let wanted = sender.send(batch).is_ok();
                let _ = wake_up.write(1); // if its counter is full, it is readable anyway
                wanted
            };
            match open() {
                Ok((input, warnings)) => {
                    for warning in warnings {
                        deliver(ReaderMessage::Warning(warning));
                    }
                    read(input, from_line, deliver);
                }
                Err(error) => _ = deliver(ReaderMessage::Failed(error)),
            }
        })?;
        Ok(LineReader { messages, lines_ready })
    }

    /// Waits for the next message.
    pub(crate) fn wait(&self) -> ReaderMessage {
        self.messages.recv().unwrap_or_else(|_| ReaderMessage::Failed(ErrorKind::BrokenPipe.into()))
    }

    /// Returns the next message without waiting. This resets the eventfd, so wait for that only
    /// after `None`.
    pub(crate) fn next(&self) -> Option<ReaderMessage> {
        let _ = self.lines_ready.read(); // resets the eventfd, and fails if it was not set
        match self.messages.try_recv() {
            Ok(message) => Some(message),
            Err(TryRecvError::Empty) => None,
            // the thread has ended without a last message
            Err(TryRecvError::Disconnected) => {
                Some(ReaderMessage::Failed(ErrorKind::BrokenPipe.into()))
            }
        }
    }
}

/// Parses the input into lines, and passes them to `deliver` until that returns false. Lines are
/// passed on as soon as they are read, because a person may type them one by one.
fn read(mut input: impl Read, from_line: u64, mut deliver: impl FnMut(ReaderMessage) -> bool) {
    // No pair with its line feed is shorter than the mark, so this waits for nothing that a person
    // has yet to type.
    let mut beginning = Vec::new();
    if let Err(error) = input.by_ref().take(MARK_LEN_MAX as u64).read_to_end(&mut beginning) {
        deliver(ReaderMessage::Failed(error));
        return;
    }
    match byte_order_mark::skip(&mut beginning) {
        Ok(false) => {}
        Ok(true) => {
            deliver(ReaderMessage::SkippedMark);
        }
        Err(why) => {
            deliver(ReaderMessage::Lines(vec![Line { number: 1, pair: Err(why) }]));
            return;
        }
    }
    let mut input = beginning.as_slice().chain(input);
    let mut chunk = vec![0; READ_LEN];
    let mut line = Vec::new();
    let mut number = 1;
    loop {
        let count = match input.read(&mut chunk) {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => {
                deliver(ReaderMessage::Failed(error));
                return;
            }
        };
        let mut lines = Vec::new();
        let mut rest = &chunk[..count];
        while let Some(at) = rest.iter().position(|byte| *byte == b'\n') {
            line.extend_from_slice(&rest[..at]);
            rest = &rest[at + 1..];
            if number >= from_line {
                lines.push(Line { number, pair: lines::parse(&line) });
            }
            line.clear();
            number += 1;
        }
        line.extend_from_slice(rest);
        if number < from_line {
            line.truncate(1); // one byte is enough to know that the line is not empty
        } else if line.len() > LINE_LEN_MAX {
            lines.push(Line { number, pair: Err("too long to be a pair".into()) });
            deliver(ReaderMessage::Lines(lines));
            return;
        }
        if count == 0 {
            if !line.is_empty() {
                if number >= from_line {
                    let pair = match lines::parse(&line) {
                        Ok(pair) if line.starts_with(b"{") => Ok(pair), // its brace ends it
                        Ok(_) => Err(UNTERMINATED.to_owned()),
                        Err(why) => Err(format!("{why}, and {UNTERMINATED}")),
                    };
                    lines.push(Line { number, pair });
                }
                number += 1;
            }
            if deliver(ReaderMessage::Lines(lines)) {
                deliver(ReaderMessage::End(number - 1));
            }
            return;
        }
        if !lines.is_empty() && !deliver(ReaderMessage::Lines(lines)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns at most three bytes per read.
    struct SlowReader<'a>(&'a [u8]);

    impl Read for SlowReader<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let count = self.0.len().min(3);
            out[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    /// Reads the whole input, and returns a short text for each line and each other message.
    fn all(input: impl Read, from_line: u64) -> Vec<String> {
        let mut all = Vec::new();
        read(input, from_line, |message| {
            match message {
                ReaderMessage::Lines(lines) => {
                    all.extend(lines.into_iter().map(|Line { number, pair }| match pair {
                        Ok(Pair { key, value, .. }) => {
                            format!(
                                "{number} {}={}",
                                String::from_utf8_lossy(&key),
                                String::from_utf8_lossy(&value)
                            )
                        }
                        Err(why) => format!("{number} {why}"),
                    }))
                }
                ReaderMessage::Warning(warning) => all.push(warning),
                ReaderMessage::SkippedMark => all.push("mark".into()),
                ReaderMessage::End(count) => all.push(format!("end {count}")),
                ReaderMessage::Failed(error) => panic!("{error}"),
            }
            true
        });
        all
    }

    #[test]
    fn lines_are_counted_from_one_and_the_last_needs_its_line_feed() {
        for (input, last) in [
            (&b"a\t1\nlonger\tvalue\r\nc\t\n"[..], "c="),
            (b"a\t1\nlonger\tvalue\r\nc\t", UNTERMINATED),
        ] {
            let expected = ["1 a=1", "2 longer=value\r", &format!("3 {last}"), "end 3"];
            assert_eq!(all(SlowReader(input), 1), expected);
            assert_eq!(all(input, 1), expected);
        }
        assert_eq!(all(&b""[..], 1), ["end 0"]);
        assert_eq!(all(&b"\n"[..], 1), ["1 no tab between key and value", "end 1"]);
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_first_key() {
        assert_eq!(
            all(SlowReader(b"\xef\xbb\xbfa\t1\nb\t2\n"), 1),
            ["mark", "1 a=1", "2 b=2", "end 2"]
        );
        assert_eq!(
            all(&b"\xef\xbb\xbf{\"key\":\"a\",\"value\":\"1\"}\n"[..], 1),
            ["mark", "1 a=1", "end 1"]
        );
        assert_eq!(
            all(&b"a\t1\n\xef\xbb\xbfb\t2\n"[..], 1),
            ["1 a=1", "2 \u{feff}b=2", "end 2"],
            "elsewhere it is a part"
        );
        for utf_16 in [&b"\xff\xfea\0\t\x001\0"[..], b"\xfe\xff\0a\0\t\x001"] {
            let said = all(SlowReader(utf_16), 3);
            assert!(
                said.len() == 1
                    && said[0].starts_with("1 this text is UTF-16")
                    && said[0].contains("iconv"),
                "{said:?}"
            );
        }
    }

    #[test]
    fn skipped_lines_are_counted_and_not_parsed() {
        let input = b"not a pair\na\t1\nb\t2\n";
        assert_eq!(all(SlowReader(input), 3), ["3 b=2", "end 3"]);
        assert_eq!(all(SlowReader(input), 4), ["end 3"]);
        assert_eq!(all(SlowReader(b"not a pair"), 9), ["end 1"]);
    }

    #[test]
    fn an_endless_input_line_is_rejected_as_too_long() {
        assert_eq!(all(io::repeat(b'x'), 1), ["1 too long to be a pair"]);
    }

    #[test]
    fn the_reader_thread_wakes_the_poller_for_each_batch_and_for_the_end_of_input() {
        let reader = LineReader::new(|| Ok((&b"a\t1\n"[..], Vec::new())), 1).unwrap();
        let mut received = Vec::new();
        while received.len() < 3 {
            match reader.next() {
                Some(ReaderMessage::Lines(lines)) => {
                    received.push(format!("{} lines", lines.len()))
                }
                Some(ReaderMessage::End(count)) => received.push(format!("end after {count}")),
                Some(other) => panic!("{other:?}"),
                None => {
                    let mut wait = [nix::poll::PollFd::new(
                        std::os::fd::AsFd::as_fd(&*reader.lines_ready),
                        nix::poll::PollFlags::POLLIN,
                    )];
                    nix::poll::poll(&mut wait, nix::poll::PollTimeout::NONE).unwrap();
                }
            }
        }
        assert_eq!(received, ["1 lines", "0 lines", "end after 1"]);
    }
}
