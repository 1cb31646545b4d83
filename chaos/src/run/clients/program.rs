//! The client program of a system file: one JSON request per line in, one reply per line out.
//!
//! A program that breaks the protocol is killed. Its request has an unknown outcome, and the run
//! cannot pass.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use checker::{Answer, Call, Op, Outcome};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::perform::{Ended, now_ns};
use crate::cluster::health::{ProcessGroup, Runner};
use crate::exit::Exit;
use crate::host::namespaces::NetNs;
use crate::run::checks::findings::Findings;

/// How much longer than its timeout a program may take before it counts as hung.
const GRACE: Duration = Duration::from_secs(5);
/// How much longer than its timeout a client program may take for its first request. It is generous
/// because all programs start at once.
const FIRST_GRACE: Duration = Duration::from_secs(30);
/// The pause before a broken program is started again, or a final request is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(250);
const REPLY_LEN_MAX: usize = 1 << 20;
/// The maximum number of bytes of an invalid reply that an error message quotes.
const QUOTED_LEN_MAX: usize = 100;
/// The number of most recent writes whose keys the final check reads at every node.
const NEWEST_WRITES: usize = 10;

/// The settings and the error list that all client programs of a run share.
#[derive(Clone)]
pub(crate) struct Programs {
    pub(crate) runner: Runner,
    pub(crate) timeout: Duration,
    /// The instant from which the timestamps of recorded operations are counted.
    pub(crate) start: Instant,
    /// A message for each time that a program broke the protocol.
    pub(crate) errors: Arc<Mutex<Vec<String>>>,
}

/// One instance of a system's client program. Its process starts with its first request, on the
/// host of the calling thread.
pub(crate) struct Program {
    common: Programs,
    /// The index of the node that the program is told to use.
    node: usize,
    last_id: u64,
    process: Option<(ProcessGroup, BufReader<UnixStream>)>,
}

impl Programs {
    /// Creates client `number`, without starting its process. Clients are spread evenly over the
    /// nodes.
    pub(crate) fn client(&self, number: usize) -> Program {
        let node = number % self.runner.deployment.nodes.len();
        Program { common: self.clone(), node, last_id: 0, process: None }
    }

    /// Reads every key that `ops` has used successfully, to detect lost writes. The reads go round
    /// the nodes, and the most recently written keys are read at every node. Gives up on a key
    /// after `limit`.
    pub(crate) fn read_all(&self, ops: &[Op], limit: Duration, found: &mut Findings) -> Vec<Op> {
        let mut clients = self.client_per_node();
        let count = clients.len();
        let keys: BTreeSet<&[u8]> =
            ops.iter().filter(|op| is_ok(op)).flat_map(|op| op.call.keys()).collect();
        let mut reads = Vec::new();
        // The newest writes are the ones that a node is most likely to have lost.
        let writes = ops.iter().rev().filter(|op| is_ok(op) && !op.call.is_read());
        let newest: BTreeSet<&[u8]> =
            writes.take(NEWEST_WRITES).flat_map(|op| op.call.keys()).collect();
        let times = |key| std::iter::repeat_n(key, if newest.contains(key) { count } else { 1 });
        for (number, key) in keys.into_iter().flat_map(times).enumerate() {
            let client = &mut clients[number % count];
            let deadline = Instant::now() + limit;
            loop {
                reads.push(client.perform("final", Call::Get { key: key.into() }));
                if reads.last().is_some_and(is_ok) {
                    break;
                } else if client.process.is_none() {
                    return reads;
                } else if Instant::now() > deadline {
                    let key = key.escape_ascii();
                    let node = client.node + 1;
                    found.push(
                        Exit::Late,
                        format!("all faults are healed, but key {key} cannot be read at n{node}"),
                    );
                    return reads;
                }
                // sleeps because nothing tells when the node serves again
                std::thread::sleep(RETRY_AFTER);
            }
        }
        reads
    }

    /// Writes a new key, at the nodes in turn, until that succeeds or `limit` has passed. It uses a
    /// kind of write (put, append or compare-and-swap) that has succeeded in `ops`, because a
    /// client program need not support all three.
    pub(crate) fn write_one(
        &self,
        name: &str,
        ops: &[Op],
        limit: Duration,
        found: &mut Findings,
    ) -> Vec<Op> {
        let Some(earlier) = ops.iter().find(|op| is_ok(op) && !op.call.is_read()) else {
            return Vec::new(); // the run is inconclusive
        };
        let mut clients = self.client_per_node();
        let deadline = Instant::now() + limit;
        let count = clients.len();
        let mut writes = Vec::new();
        loop {
            let key = format!("{name}-{}", writes.len()).into_bytes();
            let value = b"v".to_vec();
            let call = match earlier.call {
                Call::Append { .. } => Call::Append { key, value },
                Call::Cas { .. } => Call::Cas { key, expect: None, value },
                _ => Call::Put { key, value },
            };
            let client = &mut clients[writes.len() % count];
            writes.push(client.perform(name, call));
            if writes.last().is_some_and(is_ok) || client.process.is_none() {
                return writes;
            } else if Instant::now() > deadline {
                found.push(Exit::Late, "all faults are healed, but no write succeeds".into());
                return writes;
            }
            // sleeps because nothing tells when the nodes take writes again
            std::thread::sleep(RETRY_AFTER);
        }
    }

    fn client_per_node(&self) -> Vec<Program> {
        (0..self.runner.deployment.nodes.len()).map(|node| self.client(node)).collect()
    }

    /// Describes the first protocol error of a client program, if there was any.
    pub(crate) fn problem(&self) -> Option<String> {
        let errors = self.errors.lock();
        Some(format!(
            "the client program {}. Requests left unknown by such errors: {}. See {}",
            errors.first()?,
            errors.len(),
            self.log().display()
        ))
    }

    fn log(&self) -> PathBuf {
        self.runner.deployment.dir.join("clients.log")
    }
}

impl Program {
    /// Sends `call` to the program, and returns the finished operation for the recording.
    pub(crate) fn perform(&mut self, client: &str, call: Call) -> Op {
        self.last_id += 1;
        let mut op = Op::new(client, call, now_ns(self.common.start));
        op.node = Some(self.common.runner.deployment.nodes[self.node].name.as_str().into());
        let request = request(self.last_id, &op.call);
        let outcome = match self.exchange(&request) {
            Ok(reply) => outcome(self.last_id, &op.call, &reply).map_err(|why| {
                let quoted = String::from_utf8_lossy(&reply[..reply.len().min(QUOTED_LEN_MAX)]);
                format!(
                    "answered {request} with `{}`: {why}",
                    quoted.trim().replace(char::is_control, "?")
                )
            }),
            Err(error) => Err(match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                    format!("did not answer {request} within {:?}", self.limit())
                }
                ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                    format!("ended before it answered {request}")
                }
                _ => format!("failed at {request}: {error}"),
            }),
        };
        match outcome {
            Ok(outcome) => Ended::of(outcome).close(&mut op, now_ns(self.common.start)),
            Err(why) => {
                self.process = None;
                self.common.errors.lock().push(why);
                // sleeps because a program that ends at once must not be started in a tight loop
                std::thread::sleep(RETRY_AFTER);
            }
        }
        op
    }

    fn limit(&self) -> Duration {
        self.common.timeout + if self.last_id == 1 { FIRST_GRACE } else { GRACE }
    }

    fn spawn(&self) -> io::Result<(ProcessGroup, BufReader<UnixStream>)> {
        let Runner { deployment, processes } = &self.common.runner;
        // Unlike a pipe, a socket has timeouts.
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_write_timeout(Some(GRACE))?;
        let mut command = deployment.command(&deployment.system.client, self.node);
        command
            .env("CHAOS_TIMEOUT_MS", self.common.timeout.as_millis().to_string())
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(File::options().create(true).append(true).open(self.common.log())?);
        Ok((ProcessGroup(processes.spawn(&NetNs::current()?, command)?), BufReader::new(ours)))
    }

    /// Sends a request to the program, which is started if necessary, and returns its line of
    /// reply.
    fn exchange(&mut self, request: &Value) -> io::Result<Vec<u8>> {
        let limit = self.limit();
        let process = self.process.take().map_or_else(|| self.spawn(), Ok)?;
        let (_, stream) = self.process.insert(process);
        let deadline = Instant::now() + limit;
        let mut line = Vec::new();
        stream.get_mut().write_all(format!("{request}\n").as_bytes())?;
        while !line.ends_with(b"\n") && line.len() < REPLY_LEN_MAX {
            let left =
                deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
            stream.get_ref().set_read_timeout(Some(left))?;
            let len = match stream.fill_buf() {
                Ok([]) => return Err(ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                bytes => bytes?.read_until(b'\n', &mut line)?,
            };
            stream.consume(len);
        }
        Ok(line)
    }
}

fn is_ok(op: &Op) -> bool {
    matches!(op.outcome, Outcome::Ok(_))
}

fn request(id: u64, call: &Call) -> Value {
    let text = String::from_utf8_lossy;
    let mut request = match call {
        Call::Get { .. } => json!({"op": "get"}),
        Call::Put { value, .. } => json!({"op": "put", "value": text(value)}),
        Call::Append { value, .. } => json!({"op": "append", "value": text(value)}),
        Call::Cas { expect, value, .. } => {
            json!({"op": "cas", "expect": expect.as_deref().map(text), "value": text(value)})
        }
        _ => unreachable!("workloads with other calls are refused for a system file"),
    };
    request["id"] = json!(id);
    request["key"] = json!(call.key().map(text));
    request
}

/// Parses the program's reply to request `id`, or says how it breaks the protocol.
fn outcome(id: u64, call: &Call, reply: &[u8]) -> Result<Outcome, &'static str> {
    let reply: Value = serde_json::from_slice(reply).map_err(|_| "that is not JSON")?;
    if reply["id"] != id {
        return Err("`id` must be that of the request");
    }
    match reply["outcome"].as_str() {
        Some("ok") => {}
        Some("fail") => return Ok(Outcome::Fail),
        Some("unknown") => return Ok(Outcome::Unknown),
        _ => return Err("`outcome` must be ok, fail or unknown"),
    }
    Ok(Outcome::Ok(match (call, reply.get("result")) {
        (Call::Get { .. }, Some(Value::Null)) => Answer::Value(None),
        (Call::Get { .. }, Some(Value::String(value))) => Answer::Value(Some(value.clone().into())),
        (Call::Get { .. }, _) => return Err("`result` must be a string or null"),
        (Call::Cas { .. }, Some(Value::Bool(swapped))) => Answer::Flag(*swapped),
        (Call::Cas { .. }, _) => return Err("`result` must be true or false"),
        _ => Answer::Done,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_program_reply_must_be_well_formed_and_match_the_request_id() {
        let get = |reply: &str| outcome(7, &Call::Get { key: b"k".into() }, reply.as_bytes());
        assert_eq!(
            get(r#"{"id":7,"outcome":"ok","result":null}"#),
            Ok(Outcome::Ok(Answer::Value(None)))
        );
        assert_eq!(get(r#"{"id":7,"outcome":"fail"}"#), Ok(Outcome::Fail));
        assert_eq!(get(r#"{"id":7,"outcome":"unknown"}"#), Ok(Outcome::Unknown));
        for wrong in [
            "",
            "ok",
            "[7]",
            r#"{"id":6,"outcome":"ok","result":null}"#,
            r#"{"id":7,"outcome":"ok"}"#,
            r#"{"id":7,"outcome":"ok","result":1}"#,
            r#"{"id":7,"outcome":"OK","result":null}"#,
        ] {
            assert!(get(wrong).is_err(), "{wrong}");
        }
    }
}
