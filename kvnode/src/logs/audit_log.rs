//! `--audit-log`: a JSON line for each record of `requests/audit.rs`.
//!
//! A thread writes the file, because the node must not wait for a slow or a full disk. Lines wait
//! in memory until the disk takes them. None is dropped: while too many wait, the node takes no
//! more writes. A process that is killed may lose the lines of its last milliseconds: so the file
//! also says when the node starts and stops, and a start without a stop before it shows where lines
//! may be missing.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use documents::text_or_base64;
use node::audit::{AuditRecord, Operation};
use node::shares::Hold;
use parking_lot::{Condvar, Mutex};
use serde::Serialize;

use crate::exit::{Exit, Failure, OrExit};

/// How long a line may stay unwritten before the node reports its audit log as stalled.
const STALLED: Duration = Duration::from_secs(2);
/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);
/// How long a stopping node waits for the remaining lines to be written.
const STOP_MAX: Duration = Duration::from_secs(2);

pub(crate) struct AuditLog {
    shared: Arc<Shared>,
    writer: JoinHandle<()>,
    /// The number of bytes passed to the writer thread since the log was opened.
    added_len: usize,
    /// The records whose lines are not in the file yet, oldest first.
    unwritten: VecDeque<Unwritten>,
}

/// An audit record whose lines wait for the writer thread.
struct Unwritten {
    /// The total number of bytes that the writer thread will have written once this record is in
    /// the file.
    end: usize,
    since: Instant,
    _quota: Hold,
}

#[derive(Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
    /// The number of bytes that the writer thread has written since the log was opened.
    written_len: AtomicUsize,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<u8>,
    reopen: bool,
    is_stopping: bool,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    what: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
}

impl<'a> Line<'a> {
    /// Returns a line that records an event of the node itself, such as `started`.
    fn event(event: &'static str) -> Line<'a> {
        let time = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
        Line {
            time,
            event: Some(event),
            user: None,
            from: None,
            op: None,
            key: None,
            key_b64: None,
            what: None,
            position: None,
            outcome: None,
        }
    }

    fn of(record: &'a AuditRecord, operation: &'a Operation) -> Line<'a> {
        let (key, key_b64) = operation.key.as_deref().map_or((None, None), text_or_base64);
        Line {
            event: None,
            user: record.user.as_deref(),
            from: Some(record.from.clone()),
            op: Some(operation.name),
            key,
            key_b64,
            what: operation.what.as_deref(),
            position: record.position.map(|position| position.0),
            outcome: Some(record.outcome),
            ..Line::event("")
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("writing to a Vec cannot fail");
        out.push(b'\n');
    }
}

impl AuditLog {
    /// Opens the file to append to it, or creates it, for its owner only.
    pub(crate) fn open(path: &Path) -> Result<AuditLog, Failure> {
        let shown = path.display();
        let file =
            open(path).or_exit(Exit::Io, || format!("--audit-log {shown}: cannot open it"))?;
        let shared = Arc::new(Shared::default());
        let writer = Writer { path: path.to_owned(), file, shared: Arc::clone(&shared) };
        let thread = std::thread::Builder::new().name("audit".to_owned()).stack_size(256 << 10);
        let writer =
            thread.spawn(move || writer.run()).or_exit(Exit::Io, || "cannot start a thread")?;
        let mut log = AuditLog { shared, writer, added_len: 0, unwritten: VecDeque::new() };
        log.add_line(&Line::event("started"));
        Ok(log)
    }

    pub(crate) fn add(&mut self, record: AuditRecord) {
        for operation in &record.operations {
            self.add_line(&Line::of(&record, operation));
        }
        self.unwritten.push_back(Unwritten {
            end: self.added_len,
            since: Instant::now(),
            _quota: record.quota,
        });
    }

    /// Forgets the audit records that have reached the file, so that they no longer count against
    /// their users' quotas. Returns whether the oldest unwritten record has waited for `STALLED` or
    /// longer.
    pub(crate) fn release_written(&mut self, now: Instant) -> bool {
        let written_len = self.shared.written_len.load(Ordering::Relaxed);
        while self.unwritten.pop_front_if(|record| record.end <= written_len).is_some() {}
        self.unwritten.front().is_some_and(|record| now.duration_since(record.since) >= STALLED)
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.added_len - self.shared.written_len.load(Ordering::Relaxed)
    }

    fn add_line(&mut self, line: &Line<'_>) {
        let lines = &mut self.shared.waiting.lock().lines;
        let before = lines.len();
        line.write(lines);
        self.added_len += lines.len() - before;
        self.shared.changed.notify_one();
    }

    /// Reopens the file under the same path, after a rotation.
    pub(crate) fn reopen(&self) {
        self.shared.waiting.lock().reopen = true;
        self.shared.changed.notify_one();
    }

    /// Logs the stop, and waits up to `STOP_MAX` for all lines to be written.
    pub(crate) fn finish(mut self) {
        self.add_line(&Line::event("stopped"));
        self.shared.waiting.lock().is_stopping = true;
        self.shared.changed.notify_one();
        let until = Instant::now() + STOP_MAX;
        while !self.writer.is_finished() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
        let left = self.waiting_bytes();
        if !self.writer.is_finished() {
            tracing::error!(
                "--audit-log: the file cannot be written, and at least {left} bytes of them are \
                 lost"
            );
        }
    }
}

struct Writer {
    path: PathBuf,
    file: File,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(mut self) {
        loop {
            let mut waiting = self.shared.waiting.lock();
            while waiting.lines.is_empty() && !waiting.reopen && !waiting.is_stopping {
                self.shared.changed.wait(&mut waiting);
            }
            let lines = std::mem::take(&mut waiting.lines);
            let is_stopping = waiting.is_stopping;
            drop(waiting);
            self.write(&lines);
            self.shared.written_len.fetch_add(lines.len(), Ordering::Relaxed);
            self.reopen_if_asked();
            if is_stopping && lines.is_empty() {
                return;
            }
        }
    }

    fn reopen_if_asked(&mut self) {
        if std::mem::take(&mut self.shared.waiting.lock().reopen) {
            match open(&self.path) {
                Ok(file) => self.file = file,
                Err(error) => {
                    tracing::error!(
                        "--audit-log {}: cannot open it again: {error}. The old file stays in use",
                        self.path.display()
                    )
                }
            }
        }
    }

    /// Appends `lines` to the file, and retries after errors until all of them are written.
    fn write(&mut self, lines: &[u8]) {
        let mut written = 0;
        let mut is_logged = false;
        while written < lines.len() {
            match self.file.write(&lines[written..]) {
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::error!(
                            "--audit-log {}: {error}. Its lines wait in memory",
                            self.path.display()
                        );
                    }
                    std::thread::sleep(RETRY);
                    self.reopen_if_asked(); // the operator may have moved the file off a full disk
                }
            }
        }
        if is_logged {
            tracing::info!("--audit-log {}: the file can be written again", self.path.display());
        }
    }
}

/// Opens or creates the audit file for appending. Terminates a last line that a killed process has
/// left incomplete.
fn open(path: &Path) -> io::Result<File> {
    let mut file =
        OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut last = *b"\n";
    if file.seek(SeekFrom::End(0))? > 0 {
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use node::shares::{Account, Resource};

    use super::*;

    fn record(key: &[u8]) -> AuditRecord {
        let operation = Operation { name: "put", key: Some(key.to_vec()), what: None };
        AuditRecord {
            user: None,
            from: "10.0.0.7:5000".to_owned(),
            operations: vec![operation],
            quota: std::rc::Rc::<Account>::default().hold(Resource::Requests, 0),
            position: Some(raft::Index(7)),
            outcome: "done",
        }
    }

    /// Reads the lines of an audit file, without their timestamps.
    fn lines(path: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines()
            .map(|line| line.split_once("\",").map_or(line, |(_, rest)| rest).to_owned())
            .collect()
    }

    #[test]
    fn the_audit_log_has_all_records_between_a_start_line_and_a_stop_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        std::fs::write(&path, "{\"time").unwrap();
        let mut log = AuditLog::open(&path).unwrap_or_else(|failure| panic!("{failure}"));
        log.add(record(b"k"));
        log.add(record(b"\xff"));
        log.finish();
        let of = |key: &str| {
            format!(
                "\"from\":\"10.0.0.7:5000\",\"op\":\"put\",{key},\"position\":7,\"outcome\":\"\
                 done\"}}"
            )
        };
        let expected = [
            "{\"time",
            "\"event\":\"started\"}",
            &of("\"key\":\"k\""),
            &of("\"key_b64\":\"/w==\""),
            "\"event\":\"stopped\"}",
        ];
        assert_eq!(lines(&path), expected);
        assert!(
            AuditLog::open(Path::new("/dev/null")).is_err_and(|failure| failure.exit == Exit::Io)
        );
    }

    #[test]
    fn a_stalled_audit_writer_is_reported_and_loses_no_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        let shared = Arc::new(Shared::default());
        let writer =
            Writer { path: path.clone(), file: open(&path).unwrap(), shared: Arc::clone(&shared) };
        let (disk_works, wait_for_disk) = std::sync::mpsc::channel();
        let writer = std::thread::spawn(move || {
            wait_for_disk.recv().unwrap();
            writer.run();
        });
        let mut log = AuditLog {
            shared: Arc::clone(&shared),
            writer,
            added_len: 0,
            unwritten: VecDeque::new(),
        };
        for _ in 0..100 {
            log.add(record(&vec![b'k'; 64 << 10]));
        }
        assert!(log.release_written(Instant::now() + STALLED));
        assert_eq!(log.unwritten.len(), 100);
        disk_works.send(()).unwrap();
        while log.release_written(Instant::now() + STALLED) {
            std::thread::yield_now();
        }
        assert_eq!(lines(&path).len(), 100);
        log.finish();
    }
}
