//! `--apply-trace FILE`: one JSON object per line for each client's write that this node applies,
//! to find out what became of it.
//!
//! | field     | meaning                                                                                                    |
//! |-----------|------------------------------------------------------------------------------------------------------------|
//! | `index`   | where in the log                                                                                           |
//! | `term`    | of the entry                                                                                               |
//! | `session` | of the client: 32 hexadecimal digits, as `kvnode dump` writes it                                           |
//! | `seq`     | which write of the session                                                                                 |
//! | `outcome` | it ran: `done`, `deleted`, `not_found`, `swapped`, `not_swapped`, `incremented`, `committed`, `else` |
//! |           | it changed nothing: `value_too_long`, `not_a_number`, `overflow`, `check_failed`, `write_failed`, `lease_not_found`, `lease_exists`, `slots_differ` |
//! |           | it did not: `repeated`, for it had run before; `cached`, for a client had claimed the key; `expired`, its session is gone; `out_of_window` of its session; `key_reused`, `already_ran` or `keys_full`, for its idempotency key |
//! | `first`   | of `repeated`: the index at which it had run                                                               |
//!
//! Indexes only grow, also across restarts: a node that applies entries again after a restart skips
//! those that the file has. Indexes have gaps: no-ops, announcements of members, and entries
//! covered by a snapshot from a peer. Lines are written before the client gets its reply and before
//! a snapshot covers the entry, but never synced: they survive a crash of the process, not of the
//! machine. A line that a killed process left incomplete is cut off at the next start.
//!
//! SIGHUP opens the file again, so that it can be rotated. After a restart, lines of the rotated
//! file may be repeated in the new one.
//!
//! The trace is a diagnostic. If the file cannot be written any more, the node logs an error, stops
//! tracing and continues. The lines in the file stay valid, and a restart continues after them.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use node::{Applied, Change, WriteResult};
use raft::Index;

use crate::exit::{Exit, Failure, OrExit};

/// The number of buffered bytes at which the trace is flushed, so that a start that applies a whole
/// log does not hold all its lines.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// An upper bound for the length of a line of the trace file, in bytes, which limits how much is
/// read to find its last line.
const LINE_LEN_MAX: usize = 256;
/// The start of every line, by which a torn line is told from foreign content.
const BEGINNING: &str = "{\"index\":";

#[derive(serde::Serialize, serde::Deserialize)]
struct Line<'a> {
    index: u64,
    term: u64,
    session: &'a str,
    seq: u64,
    outcome: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<u64>,
}

pub(crate) struct ApplyTrace {
    path: PathBuf,
    file: File,
    /// The log index in the last line of the trace.
    last: Index,
    buffer: Vec<u8>,
}

impl ApplyTrace {
    /// Opens the file to append to it, or creates it.
    pub(crate) fn open(path: &Path) -> Result<ApplyTrace, Failure> {
        let shown = path.display();
        let opened = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path);
        let file = opened.or_exit(Exit::Io, || format!("--apply-trace {shown}: cannot open it"))?;
        let cannot_read = || format!("--apply-trace {shown}: cannot read what it holds");
        let metadata = file.metadata().or_exit(Exit::Io, cannot_read)?;
        if !metadata.is_file() {
            return Err(Exit::Config.with_message(format!(
                "--apply-trace {shown}: it is not a regular file, and a node must not wait for a \
                 reader"
            )));
        }
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Exit::InUse.with_message(format!(
                    "--apply-trace {shown}: another process writes to it; every node needs its own"
                )));
            }
            Err(TryLockError::Error(error)) => {
                Err(error).or_exit(Exit::Io, || format!("--apply-trace {shown}: cannot lock it"))?
            }
        }
        let len = metadata.len();
        let tail_offset = len.saturating_sub(2 * LINE_LEN_MAX as u64);
        let mut tail = vec![0; usize::try_from(len - tail_offset).expect("two lines")];
        file.read_exact_at(&mut tail, tail_offset).or_exit(Exit::Io, cannot_read)?;
        let Some((last, torn)) = end_of(&tail, tail_offset == 0) else {
            return Err(Exit::Config.with_message(format!(
                "--apply-trace {shown}: it is not an apply trace; name a new file"
            )));
        };
        file.set_len(len - torn as u64).or_exit(Exit::Io, || {
            format!("--apply-trace {shown}: cannot remove an incomplete last line")
        })?;
        Ok(ApplyTrace { path: path.into(), file, last, buffer: Vec::new() })
    }

    /// Opens the file anew under the same path, after a rotation.
    pub(crate) fn reopen(mut self) -> Result<ApplyTrace, Failure> {
        let ApplyTrace { path, last, .. } = &self;
        let path = path.clone();
        let last = *last;
        self.flush().or_exit(Exit::Io, || {
            format!("--apply-trace {}: cannot write to it", path.display())
        })?;
        drop(self); // releases the lock on the file
        let trace = ApplyTrace::open(&path)?;
        Ok(ApplyTrace { last: trace.last.max(last), ..trace })
    }

    /// Adds a line for a client's write, unless the file has it already.
    pub(crate) fn add(&mut self, applied: &Applied) -> io::Result<()> {
        let Applied { entry, change: Change::Write(write_id, result) } = applied else {
            return Ok(());
        };
        if entry.index <= self.last {
            return Ok(());
        }
        self.last = entry.index;
        let outcome = match result {
            WriteResult::Executed(written) => written.outcome.name(),
            WriteResult::Repeated(_) => "repeated",
            WriteResult::Cached => "cached",
            WriteResult::SessionExpired => "expired",
            WriteResult::OutOfWindow => "out_of_window",
            WriteResult::Refused(refusal) => refusal.into(),
        };
        let first =
            if let WriteResult::Repeated(first) = result { Some(first.position.0) } else { None };
        let index = entry.index.0;
        let term = entry.term.0;
        let seq = write_id.seq;
        let session = &format!("{:032x}", write_id.session.0);
        serde_json::to_writer(
            &mut self.buffer,
            &Line { index, term, session, seq, outcome, first },
        )?;
        self.buffer.push(b'\n');
        if self.buffer.len() < BUFFER_BYTES_MAX { Ok(()) } else { self.flush() }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written = self.file.write_all(&self.buffer);
        self.buffer.clear();
        written
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the log index in the last complete line, and the length of an incomplete one after it.
/// Returns `None` if `tail`, the end of a file, shows that it is not a trace file.
fn end_of(tail: &[u8], is_all: bool) -> Option<(Index, usize)> {
    let whole = tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
    let torn = &tail[whole..];
    let begins = |line: &[u8]| {
        line.iter().zip(BEGINNING.as_bytes()).all(|(byte, expected)| byte == expected)
    };
    if torn.len() > LINE_LEN_MAX || !begins(torn) {
        return None;
    }
    if whole == 0 {
        return is_all.then_some((Index(0), torn.len()));
    }
    let before = &tail[..whole - 1];
    let start = match before.iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => newline + 1,
        None if is_all => 0,
        None => return None,
    };
    let line: Line<'_> = serde_json::from_slice(&before[start..]).ok()?;
    Some((Index(line.index), torn.len()))
}

#[cfg(test)]
mod tests {
    use raft::{EntryId, Term};
    use wire::command::{SessionId, WriteId};
    use wire::{WriteOutcome, Written};

    use super::*;

    fn write(index: u64, seq: u64, result: WriteResult) -> Applied {
        let write_id =
            WriteId { session: SessionId(0xab), birth_index: Index(1), seq, first_unanswered: 1 };
        Applied {
            entry: EntryId { index: Index(index), term: Term(3) },
            change: Change::Write(write_id, result),
        }
    }

    fn done(index: u64) -> Written {
        Written { outcome: WriteOutcome::Stored { version: 1 }, position: Index(index) }
    }

    fn open(path: &Path) -> ApplyTrace {
        ApplyTrace::open(path).unwrap_or_else(|failure| panic!("{failure}"))
    }

    #[test]
    fn a_trace_continues_in_a_new_file_after_the_old_one_was_moved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trace");
        let mut trace = open(&path);
        trace.add(&write(7, 1, WriteResult::SessionExpired)).unwrap();
        trace = trace.reopen().unwrap();
        assert_eq!(text(&path).lines().count(), 1, "the same file, if nobody has moved it");
        std::fs::rename(&path, dir.path().join("old")).unwrap();
        trace = trace.reopen().unwrap();
        for index in [7, 8] {
            trace.add(&write(index, index, WriteResult::SessionExpired)).unwrap();
        }
        trace.flush().unwrap();
        assert!(text(&path).starts_with("{\"index\":8,"), "{}", text(&path));
        assert_eq!(text(&dir.path().join("old")).lines().count(), 1);
    }

    fn text(path: &Path) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    const FIRST: &str = "{\"index\":5,\"term\":3,\"session\":\"000000000000000000000000000000ab\",\
                         \"seq\":1,\"outcome\":\"done\"}\n";
    const SECOND: &str = "{\"index\":7,\"term\":3,\"session\":\"000000000000000000000000000000ab\"\
                          ,\"seq\":1,\"outcome\":\"repeated\",\"first\":5}\n";

    #[test]
    fn a_reopened_apply_trace_drops_a_torn_line_and_continues_after_the_last_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trace");
        let first = write(5, 1, WriteResult::Executed(done(5)));
        let mut trace = open(&path);
        trace.add(&first).unwrap();
        assert_eq!(text(&path), "", "not before the flush");
        trace.flush().unwrap();
        drop(trace);
        assert_eq!(text(&path), FIRST);

        for torn in ["", "{", "{\"index\":", &SECOND[..SECOND.len() - 1]] {
            std::fs::write(&path, format!("{FIRST}{torn}")).unwrap();
            let mut trace = open(&path);
            trace.add(&first).unwrap();
            trace.add(&write(7, 1, WriteResult::Repeated(done(5)))).unwrap();
            trace.flush().unwrap();
            assert_eq!(text(&path), format!("{FIRST}{SECOND}"), "after {torn:?}");
        }
        std::fs::write(&path, &FIRST[..20]).unwrap();
        drop(open(&path));
        assert_eq!(text(&path), "", "the first line was begun");
    }

    #[test]
    fn reopening_an_apply_trace_finds_its_last_line_even_at_the_maximum_line_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trace");
        let mut trace = open(&path);
        for index in [u64::MAX - 2, u64::MAX - 1] {
            let write_id = WriteId {
                session: SessionId(u128::MAX),
                birth_index: Index(1),
                seq: u64::MAX,
                first_unanswered: 1,
            };
            let change = Change::Write(write_id, WriteResult::Repeated(done(u64::MAX)));
            trace
                .add(&Applied {
                    entry: EntryId { index: Index(index), term: Term(u64::MAX) },
                    change,
                })
                .unwrap();
        }
        trace.flush().unwrap();
        drop(trace);
        let whole = text(&path);
        assert!(whole.lines().all(|line| line.len() < LINE_LEN_MAX), "{whole}");
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(open(&path).last, Index(u64::MAX - 2));
        assert_eq!(text(&path), whole[..whole.len() / 2]);
    }

    #[test]
    fn a_file_that_is_not_a_trace_is_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes");
        for notes in [
            "milk\n",
            "milk",
            "{\"index\":\n",
            "{\"index\":5,\"term\":1}\nmilk",
            &"milk ".repeat(1000),
        ] {
            std::fs::write(&path, notes).unwrap();
            let refused = ApplyTrace::open(&path)
                .err()
                .unwrap_or_else(|| panic!("{notes:?} is taken for a trace"));
            assert_eq!((refused.exit, text(&path).as_str()), (Exit::Config, notes));
        }
        assert_eq!(
            ApplyTrace::open(Path::new("/dev/null")).err().map(|failure| failure.exit),
            Some(Exit::Config)
        );
        let trace = dir.path().join("trace");
        let _held = open(&trace);
        assert_eq!(
            ApplyTrace::open(&trace).err().map(|failure| failure.exit),
            Some(Exit::InUse),
            "a file has one writer"
        );
    }
}
