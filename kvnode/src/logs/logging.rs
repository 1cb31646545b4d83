//! Log lines on stderr that never block the node. They go to a bounded buffer, which the event loop
//! writes out as far as stderr accepts them. If nobody reads stderr, lines are lost, and a later
//! line says how many.
//!
//! | stderr is           | a line                                                                                                     |
//! |---------------------|------------------------------------------------------------------------------------------------------------|
//! | anything            | `2026-11-21T03:19:25.123456Z  INFO n2 follower t3: elected`                                                |
//! | systemd's journal   | `<6>n2 follower t3: elected`: the journal takes the number as the priority, and has the time. As long as it takes them, lines go there by another way: `journal` |
//! | `--log-format json` | `{"time":"2026-...","level":"INFO","node":"n2","role":"follower","term":3,"message":"elected"}`, in the journal after `<6>` |

use std::fmt::{self, Write as _};
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use cli::{one_line, printable_message};
use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::poll::{PollFd, PollFlags, PollTimeout};
use parking_lot::{Mutex, MutexGuard};
use raft::Term;
use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::config::flags::{LogArgs, LogFormat};
use crate::logs::journal::{Journal, LogFields};

/// The capacity of the buffer for log lines. A healthy node fills it in an hour, and a failing one
/// in a second.
const BUFFER_BYTES_MAX: usize = 256 << 10;

/// The number of bytes that a writable pipe or socket accepts without blocking (`PIPE_BUF`).
const WRITE_BYTES_MAX: usize = 4096;

/// How long an exiting process waits for stderr to accept its last lines.
const LAST_LINES_MAX: Duration = Duration::from_millis(200);

/// The log of this process, once it is started.
static LOG: OnceLock<Log> = OnceLock::new();

#[derive(Clone)]
pub(crate) struct Log(Arc<Mutex<Lines>>);

impl Log {
    /// Starts logging for this process. Further calls return the same log.
    pub(crate) fn start(node: &str, args: &LogArgs) -> Result<Log, String> {
        if let Some(log) = LOG.get() {
            return Ok(log.clone());
        }
        let log = Log::new(args.log_format);
        log.set_fields(node, "starting", Term(0));
        let subscriber = tracing_subscriber::registry().with(log.clone()).with(args.log.clone());
        tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())?;
        if let Err(error) = unblock_stderr() {
            // it may belong to another user
            tracing::debug!("stderr may block, if other processes write to it, too: {error}");
        }
        Ok(LOG.get_or_init(|| log).clone())
    }

    pub(crate) fn new(format: LogFormat) -> Log {
        Log(Arc::new(Mutex::new(Lines::new(format))))
    }

    /// Sets the node name, role and term with which later lines are labelled.
    pub(crate) fn set_fields(&self, node: &str, role: impl fmt::Display, term: Term) {
        self.lines().fields =
            LogFields { node: node.to_owned(), role: role.to_string(), term: term.0 };
    }

    /// Writes as many buffered lines as stderr accepts without blocking.
    pub(crate) fn flush(&self) {
        let mut lines = self.lines();
        lines.write(Duration::ZERO);
        if lines.bytes.is_empty() {
            lines.report_lost();
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock()
    }
}

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = Message(String::new());
        event.record(&mut message);
        self.lines().add(*event.metadata().level(), &message.0);
    }
}

/// Writes the last lines of this process. Waits a little for a slow reader.
pub(crate) fn finish() {
    if let Some(log) = LOG.get() {
        log.lines().write(LAST_LINES_MAX);
    }
}

/// Writes the last lines, and the error that ends this process. If nobody reads stderr, only the
/// exit code tells of it.
pub(crate) fn finish_with(error: &str) {
    finish();
    let log = LOG.get().cloned().unwrap_or_else(|| Log::new(LogFormat::Text));
    let mut lines = log.lines();
    if lines.format == LogFormat::Json {
        lines.add(Level::ERROR, error);
    } else {
        let priority = lines.priority(Level::ERROR);
        for line in printable_message(&format!("kvnode: {error}")).lines() {
            lines.bytes.extend_from_slice(format!("{priority}{line}\n").as_bytes());
        }
    }
    lines.write(LAST_LINES_MAX);
}

/// Returns whether stderr leads to systemd's journal.
pub(crate) fn is_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    stderr_metadata().is_ok_and(|stderr| stream == format!("{}:{}", stderr.dev(), stderr.ino()))
}

/// A visitor that formats the fields of a `tracing` event as the text of a log line.
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = if field.name() == "message" {
            write!(self.0, "{value:?}")
        } else {
            write!(self.0, " {field}={value:?}")
        };
        written.expect("writing to a String cannot fail");
    }
}

/// Lines that stderr has not accepted yet.
struct Lines {
    format: LogFormat,
    is_journal: bool,
    journal: Option<Journal>,
    has_colours: bool,
    fields: LogFields,
    bytes: Vec<u8>,
    lost: u64,
}

impl Lines {
    fn new(format: LogFormat) -> Lines {
        let has_colours = io::stderr().is_terminal()
            && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let is_journal = is_journal();
        let journal =
            if is_journal && format == LogFormat::Text { Journal::connect() } else { None };
        Lines {
            format,
            is_journal,
            journal,
            has_colours,
            fields: LogFields::default(),
            bytes: Vec::new(),
            lost: 0,
        }
    }

    /// Adds a line, or counts it as lost.
    fn add(&mut self, level: Level, message: &str) {
        // Sending directly to the journal must not overtake buffered lines.
        if let Some(journal) =
            self.journal.as_ref().filter(|_| self.bytes.is_empty() && self.lost == 0)
            && journal.send(priority(level), &self.fields, &one_line(message))
        {
            return;
        }
        let line = self.line(level, message);
        if self.bytes.len() + line.len() > BUFFER_BYTES_MAX {
            self.lost += 1;
        } else {
            self.report_lost();
            self.bytes.extend_from_slice(line.as_bytes());
        }
    }

    /// Buffers a warning that says how many lines were dropped, if any were.
    fn report_lost(&mut self) {
        if self.lost > 0 {
            let line = self.line(
                Level::WARN,
                &format!("{} log lines are missing here: stderr was full", self.lost),
            );
            self.bytes.extend_from_slice(line.as_bytes());
            self.lost = 0;
        }
    }

    fn line(&self, level: Level, message: &str) -> String {
        /// A log line in JSON format. Programs read these names: docs/reference/commands.md.
        #[derive(Serialize)]
        struct Document<'a> {
            time: String,
            level: &'a str,
            #[serde(flatten)]
            fields: &'a LogFields,
            message: &'a str,
        }
        let priority = self.priority(level);
        let LogFields { node, role, term } = &self.fields;
        let time = || humantime::format_rfc3339_micros(SystemTime::now()).to_string();
        if self.format == LogFormat::Json {
            let document =
                Document { time: time(), level: level.as_str(), fields: &self.fields, message };
            return format!(
                "{priority}{}\n",
                serde_json::to_string(&document).expect("text and numbers")
            );
        }
        let message = one_line(message);
        if self.is_journal {
            return format!("{priority}{node} {role} t{term}: {message}\n");
        }
        let (colour, end) = match level {
            Level::ERROR if self.has_colours => ("\x1b[31m", "\x1b[0m"),
            Level::WARN if self.has_colours => ("\x1b[33m", "\x1b[0m"),
            _ => ("", ""),
        };
        format!("{} {colour}{level:>5}{end} {node} {role} t{term}: {message}\n", time())
    }

    /// Returns the priority prefix of sd-daemon(3), such as `<6>`, if stderr is the journal, and
    /// otherwise an empty string.
    fn priority(&self, level: Level) -> String {
        if self.is_journal { format!("<{}>", priority(level)) } else { String::new() }
    }

    /// Writes buffered lines to stderr for up to `wait_max`. They are dropped if stderr is closed.
    fn write(&mut self, wait_max: Duration) {
        let start = Instant::now();
        while !self.bytes.is_empty() {
            let wait = PollTimeout::try_from(wait_max.saturating_sub(start.elapsed()))
                .unwrap_or(PollTimeout::ZERO);
            let mut stderr = io::stderr();
            // A socket, as of the journal, cannot be opened anew. But it accepts this many bytes
            // when it is writable.
            if !nix::poll::poll(&mut [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)], wait)
                .is_ok_and(|ready| ready > 0)
            {
                return;
            }
            let len = self.bytes.len().min(WRITE_BYTES_MAX);
            match stderr.write(&self.bytes[..len]) {
                Ok(count) => drop(self.bytes.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.bytes.clear(),
            }
        }
    }
}

/// Returns the syslog(3) priority of a log level.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

/// Reopens stderr in non-blocking mode if it is a pipe or a terminal.
///
/// Setting that mode on the inherited descriptor would affect all processes that share it, such as
/// a shell. Polling alone is not enough, because another process may fill the pipe before our
/// write.
fn unblock_stderr() -> io::Result<()> {
    if io::stderr().is_terminal() || stderr_metadata()?.file_type().is_fifo() {
        let own = OpenOptions::new()
            .write(true)
            .custom_flags(O_NONBLOCK | O_NOCTTY)
            .open("/proc/self/fd/2")?;
        nix::unistd::dup2_stderr(own)?;
    }
    Ok(())
}

fn stderr_metadata() -> io::Result<Metadata> {
    File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(format: LogFormat, is_journal: bool) -> Lines {
        let fields = LogFields { node: "n2".to_owned(), role: "follower".to_owned(), term: 3 };
        Lines {
            format,
            is_journal,
            journal: None,
            has_colours: false,
            fields,
            bytes: Vec::new(),
            lost: 0,
        }
    }

    #[test]
    fn a_full_log_buffer_drops_whole_lines_and_reports_their_count() {
        let mut log = lines(LogFormat::Text, false);
        let message = "x".repeat(1000);
        let mut added = 0;
        while log.lost < 7 {
            log.add(Level::INFO, &message);
            added += 1;
        }
        assert!(log.bytes.len() <= BUFFER_BYTES_MAX);
        assert_eq!(log.bytes.iter().filter(|byte| **byte == b'\n').count(), added - 7);
        log.bytes.clear();
        log.add(Level::INFO, "next");
        let text = String::from_utf8(std::mem::take(&mut log.bytes)).unwrap();
        let [missing, next] = text.lines().collect::<Vec<_>>().try_into().unwrap();
        assert!(
            missing.contains(" WARN ")
                && missing.ends_with(": 7 log lines are missing here: stderr was full"),
            "{missing}"
        );
        assert!(next.ends_with("INFO n2 follower t3: next"), "{next}");
    }

    #[test]
    fn text_lines_for_the_journal_have_a_priority_and_no_timestamp() {
        let log = lines(LogFormat::Text, true);
        assert_eq!(log.line(Level::ERROR, "a\n<7>b"), "<3>n2 follower t3: a\\n<7>b\n");
        assert_eq!(log.line(Level::WARN, "a"), "<4>n2 follower t3: a\n");
        assert_eq!(log.line(Level::INFO, "a"), "<6>n2 follower t3: a\n");
        assert!(
            lines(LogFormat::Json, true).line(Level::DEBUG, "a").starts_with("<7>{\"time\":\"")
        );
    }

    #[test]
    fn a_json_log_line_escapes_quotes_and_newlines() {
        let line = lines(LogFormat::Json, false).line(Level::WARN, "a \"b\"\nc");
        let rest = line.split_once("Z\",").unwrap().1;
        assert_eq!(
            rest,
            "\"level\":\"WARN\",\"node\":\"n2\",\"role\":\"follower\",\"term\":3,\"message\":\"a \
             \\\"b\\\"\\nc\"}\n"
        );
    }
}
