//! The protocol between commands and the supervisor: one JSON line each way, over a socket in the
//! cluster's directory.

use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use cli::words::quote;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::exit::{Exit, Failure, Reply};

/// The name of the supervisor's socket in the cluster's directory.
pub(super) const SOCKET: &str = "control";

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub(super) enum Request {
    /// Inject a fault.
    Inject {
        words: Vec<String>,
        lasts_ms: Option<u64>,
    },
    /// Heal the fault with this id, or all faults.
    Heal {
        id: Option<u64>,
    },
    Status,
    /// Ask for the namespaces and the environment of a host, in order to run a command there.
    Host {
        name: String,
    },
    Down,
}

/// A connection to a supervisor.
pub(super) struct Connection {
    stream: BufReader<UnixStream>,
}

impl Connection {
    /// Connects to the supervisor of this directory.
    ///
    /// # Errors
    ///
    /// `Exit::Usage` if no cluster is up there, and `Exit::Io` if connecting fails otherwise.
    pub(super) fn to(dir: &Path) -> Result<Connection, Failure> {
        let shown = quote(dir.as_os_str().as_encoded_bytes());
        let none = || {
            Exit::Usage.with_message(format!(
                "no cluster is up in {shown}: `chaos up --dir {shown}` starts one. For a deployed \
                 cluster, give inject, heal and status the option --cluster FILE"
            ))
        };
        let directory = File::open(dir).map_err(|_| none())?;
        // The path of a socket may not be longer than 107 bytes, that of a directory may.
        let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
        let stream = UnixStream::connect(path).map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => none(),
            _ => Exit::Io.with_message(format!("cannot talk to the cluster in {shown}: {error}")),
        })?;
        Ok(Connection { stream: BufReader::new(stream) })
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    ///
    /// The failure that the supervisor reports, or `Exit::Io` if it does not reply.
    pub(super) fn ask(&mut self, request: &Request) -> Result<Value, Failure> {
        let lost = |error: std::io::Error| {
            Exit::Io.with_message(format!("the supervisor does not answer: {error}"))
        };
        let mut line =
            serde_json::to_string(request).map_err(|error| Exit::Internal.with_message(error))?;
        line.push('\n');
        self.stream.get_mut().write_all(line.as_bytes()).map_err(lost)?;
        let mut answer = String::new();
        self.stream.read_line(&mut answer).map_err(lost)?;
        parse(&answer)
    }

    /// Waits until the supervisor has ended.
    pub(super) fn wait_for_end(mut self) {
        let _ = self.stream.read_to_end(&mut Vec::new());
    }
}

/// Parses a JSON line from the cluster's supervisor process into the result or the failure that it
/// reports.
pub(super) fn parse(line: &str) -> Result<Value, Failure> {
    let reply: Reply = serde_json::from_str(line)
        .map_err(|_| Exit::Io.with_message("the supervisor has ended; its log is chaos.log"))?;
    reply.outcome()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_command_quotes_a_directory_with_spaces() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("two words");
        std::fs::create_dir(&dir).unwrap();
        let said = Connection::to(&dir).err().unwrap().to_string();
        assert!(said.contains(&format!("`chaos up --dir '{}'`", dir.display())), "{said}");
    }
}
