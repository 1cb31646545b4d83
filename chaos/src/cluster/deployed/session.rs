//! The connection to the chaos agent on a deployed node's host: the standard input and output of
//! the node's `run` command, such as `ssh db1 sudo`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

use crate::exit::{Failure, Reply};

/// How long a host may be silent before it counts as lost. Its agent sends a line every second.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long to wait for a reply from an agent that still sends heartbeats. Starting a node may take
/// the five minutes that systemd allows.
const REPLY_WAIT: Duration = Duration::from_secs(360);
/// The maximum length of a line that is read from an agent, in bytes.
const LINE_LEN_MAX: u64 = 16 << 20;
/// The maximum number of bytes that an error message quotes from the `run` command's stderr.
const QUOTED_LEN_MAX: u64 = 1000;

/// A connection to a running agent. Dropping it ends the agent, but leaves its faults active.
pub(super) struct Session {
    command: Child,
    shared: Arc<Shared>,
    replies: Receiver<Reply>,
    errors: File,
}

/// What a session shares with the thread that reads from its agent.
struct Shared {
    /// The agent's standard input, or `None` once the session has been dropped.
    input: Mutex<Option<ChildStdin>>,
    /// When the agent's last heartbeat arrived (at first, when the session began), or `None` if its
    /// output has ended.
    heard: Mutex<Option<Instant>>,
}

impl Session {
    /// Starts an agent by running the command line `words`, and connects to it.
    pub(super) fn start(words: &[String]) -> std::io::Result<Session> {
        let errors = tempfile::tempfile()?;
        // Without our terminal, Ctrl-C does not end the command, which is needed for healing, and
        // ssh fails at once instead of asking for a password.
        let mut command = Command::new("setsid");
        command.arg("--").args(words);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
        let mut command = command.spawn()?;
        let input = Mutex::new(command.stdin.take());
        let shared = Arc::new(Shared { input, heard: Mutex::new(Some(Instant::now())) });
        let output = command.stdout.take().expect("it is piped");
        let (sender, replies) = mpsc::channel();
        let theirs = Arc::clone(&shared);
        // A thread answers the heartbeats, also while we wait for another host or for the user.
        std::thread::Builder::new()
            .name("agent".into())
            .spawn(move || theirs.read(output, &sender))?;
        Ok(Session { command, shared, replies, errors })
    }

    /// Sends `message` to the agent as a line of JSON. If that fails, `receive` says why.
    pub(super) fn send(&self, message: &impl Serialize) {
        self.shared.write(&serde_json::json!(message).to_string());
    }

    /// Waits for the reply to the oldest unanswered request. The outer error means that the agent
    /// has exited or timed out. The inner error is one that the agent has sent as its reply.
    pub(super) fn receive(&mut self) -> Result<Result<Value, Failure>, String> {
        let began = Instant::now();
        loop {
            match self.replies.recv_timeout(Duration::from_millis(100)) {
                Ok(reply) => return Ok(reply.outcome()),
                Err(RecvTimeoutError::Disconnected) => return Err(self.last_words()),
                Err(RecvTimeoutError::Timeout) if began.elapsed() > REPLY_WAIT => {
                    return Err(format!("a request has taken more than {REPLY_WAIT:?}"));
                }
                Err(RecvTimeoutError::Timeout) if self.is_silent() => {
                    return Err(format!("no answer for {SILENCE_MAX:?}"));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Returns whether the agent's heartbeats still arrive.
    pub(super) fn is_alive(&self) -> bool {
        self.shared.heard.lock().is_some() && !self.is_silent()
    }

    fn is_silent(&self) -> bool {
        self.shared.heard.lock().is_some_and(|heard| heard.elapsed() > SILENCE_MAX)
    }

    /// Returns why the agent's command has ended, for an error message: the beginning of its
    /// stderr.
    fn last_words(&mut self) -> String {
        let mut bytes = Vec::new();
        let mut errors = &self.errors;
        let _ = errors.rewind().and_then(|()| errors.take(QUOTED_LEN_MAX).read_to_end(&mut bytes));
        let said = String::from_utf8_lossy(&bytes);
        let said = Vec::from_iter(said.split_whitespace()).join(" ").replace(char::is_control, "");
        if said.is_empty() { "the command has ended".into() } else { said }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Killed first, in case that a write to it is blocked. We may not kill sudo, but the agent
        // also ends with its input.
        let is_killed = self.command.kill().is_ok();
        self.shared.input.lock().take();
        if is_killed {
            let _ = self.command.wait();
        }
    }
}

impl Shared {
    fn write(&self, line: &str) {
        if let Some(input) = &mut *self.input.lock() {
            let _ = input.write_all(format!("{line}\n").as_bytes());
        }
    }

    /// Reads the agent's output until it ends. Answers heartbeats, passes replies on, and ignores
    /// other lines, such as those of a login script.
    fn read(&self, output: ChildStdout, replies: &Sender<Reply>) {
        let mut output = BufReader::new(output);
        let mut line = Vec::new();
        while (&mut output).take(LINE_LEN_MAX).read_until(b'\n', &mut line).is_ok_and(|len| len > 0)
        {
            if line.trim_ascii().is_empty() {
                *self.heard.lock() = Some(Instant::now());
                self.write("");
            } else if let Ok(reply) = serde_json::from_slice(&line) {
                let _ = replies.send(reply); // the session may have ended
            }
            line.clear();
        }
        *self.heard.lock() = None;
    }
}
