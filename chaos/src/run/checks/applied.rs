//! The nodes' traces of applied writes: they give positions to writes of unknown outcome.
//!
//! A write that took effect was applied by every node, except those that got it with a snapshot
//! from a peer; and the node that took the snapshot had applied it. So a write that is in no trace
//! has not taken effect by the end of the run, if the traces are complete. They need not be: a
//! position is only a hint to the checker, which replays the order and compares it with the clock.
//! No trace can make the checker accept an impossible recording, and a write that is in no trace
//! may still have happened at any time.
//!
//! The traces are also checked themselves. It is a violation if two nodes applied different writes
//! at one index, or if a write ran at two indexes, whether a client noticed it or not.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use checker::{Name, Op, Outcome};
use serde::Deserialize;

/// Session and sequence number of a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct WriteId {
    session: u128,
    seq: u64,
}

/// The writes that the nodes have applied, according to their traces.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// The log index at which each write took effect.
    ran: HashMap<WriteId, u64>,
    /// The violations that the traces show.
    pub(crate) wrong: Vec<String>,
}

/// A line of `kvnode run --apply-trace`.
#[derive(Deserialize)]
struct Line<'l> {
    index: u64,
    term: u64,
    #[serde(borrow)]
    session: &'l str,
    seq: u64,
    outcome: TracedOutcome,
}

/// The outcome of a write, as an apply trace names it.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TracedOutcome {
    Done,
    Deleted,
    NotFound,
    Swapped,
    NotSwapped,
    Incremented,
    ValueTooLong,
    NotANumber,
    Overflow,
    Repeated,
    Expired,
    OutOfWindow,
    Committed,
    CheckFailed,
    WriteFailed,
    LeaseNotFound,
    Waiting,
    ClaimNotFound,
    SlotsDiffer,
    Cached,
    Else,
}

/// The parts of an applied log entry that must be equal on all nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    term: u64,
    write_id: WriteId,
    outcome: TracedOutcome,
}

/// The maximum number of violations that are reported.
const VIOLATIONS_MAX: usize = 10;

/// Returns the name of a session in a recording.
pub(crate) fn session_name(session: u128) -> Name {
    Name::Text(format!("{session:032x}").into())
}

impl Applied {
    /// Reads the traces of all nodes.
    ///
    /// # Errors
    ///
    /// A trace is missing or has a malformed line.
    pub(crate) fn read(traces: &[impl AsRef<Path>]) -> io::Result<Applied> {
        let mut applied = Applied::default();
        let mut log: HashMap<u64, Entry> = HashMap::new();
        for trace in traces {
            let name =
                trace.as_ref().file_name().unwrap_or_default().to_string_lossy().into_owned();
            let mut lines = BufReader::new(File::open(trace)?);
            let mut line = String::new();
            while lines.read_line(&mut line)? > 0 {
                // The last line of a killed node may be incomplete.
                if line.ends_with('\n') {
                    let (index, entry) = parse(&line)
                        .map_err(|error| io::Error::other(format!("{name}: {error}: {line}")))?;
                    if *log.entry(index).or_insert(entry) != entry {
                        applied.wrong(format!(
                            "{name}: {} at index {index}, where another node applied another entry",
                            describe(entry.write_id)
                        ));
                    }
                    applied.note_applied(index, entry, &name);
                }
                line.clear();
            }
        }
        Ok(applied)
    }

    /// Notes the index at which a write took effect, and reports a violation if it already did at
    /// another.
    fn note_applied(&mut self, index: u64, entry: Entry, name: &str) {
        match entry.outcome {
            TracedOutcome::Done
            | TracedOutcome::Deleted
            | TracedOutcome::NotFound
            | TracedOutcome::Swapped
            | TracedOutcome::NotSwapped
            | TracedOutcome::Incremented
            | TracedOutcome::Committed
            | TracedOutcome::Waiting
            | TracedOutcome::Else => {}
            // The first eight ran and had no effect on any node; the others did not run.
            TracedOutcome::ValueTooLong
            | TracedOutcome::NotANumber
            | TracedOutcome::Overflow
            | TracedOutcome::CheckFailed
            | TracedOutcome::WriteFailed
            | TracedOutcome::LeaseNotFound
            | TracedOutcome::ClaimNotFound
            | TracedOutcome::SlotsDiffer
            | TracedOutcome::Cached
            | TracedOutcome::Repeated
            | TracedOutcome::Expired
            | TracedOutcome::OutOfWindow => return,
        }
        let first = *self.ran.entry(entry.write_id).or_insert(index);
        if first != index {
            self.wrong(format!(
                "{name}: {} ran twice, at index {first} and at {index}",
                describe(entry.write_id)
            ));
        }
    }

    fn wrong(&mut self, why: String) {
        if self.wrong.len() < VIOLATIONS_MAX {
            self.wrong.push(why);
        }
    }

    /// Sets the log position of each write in `ops` whose client got no definite reply but which a
    /// node has applied. Returns the number of such writes.
    pub(crate) fn place(&self, ops: &mut [Op]) -> usize {
        let mut placed = 0;
        for op in ops.iter_mut().filter(|op| op.outcome == Outcome::Unknown) {
            let position = write_id_of(op).and_then(|write_id| self.ran.get(&write_id));
            op.position = position.copied();
            placed += usize::from(position.is_some());
        }
        placed
    }
}

fn describe(WriteId { session, seq }: WriteId) -> String {
    format!("call {seq} of session {session:032x}")
}

fn write_id_of(op: &Op) -> Option<WriteId> {
    let (Some(Name::Text(session)), Some(seq)) = (&op.session, op.seq) else { return None };
    Some(WriteId { session: u128::from_str_radix(session, 16).ok()?, seq })
}

fn parse(line: &str) -> Result<(u64, Entry), String> {
    let Line { index, term, session, seq, outcome } =
        serde_json::from_str(line).map_err(|error| error.to_string())?;
    let session = u128::from_str_radix(session, 16).map_err(|error| error.to_string())?;
    Ok((index, Entry { term, write_id: WriteId { session, seq }, outcome }))
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call};

    use super::*;

    fn line(index: u64, session: u128, seq: u64, outcome: &str) -> String {
        format!(
            "{{\"index\":{index},\"term\":2,\"session\":\"{session:032x}\",\"seq\":{seq},\"\
             outcome\":\"{outcome}\"}}\n"
        )
    }

    fn put(session: u128, seq: u64) -> Op {
        let op = Op::new(1, Call::Put { key: b"k".into(), value: b"v".into() }, 10);
        Op { session: Some(session_name(session)), seq: Some(seq), ..op }
    }

    fn read(traces: &[&str]) -> Applied {
        let dir = tempfile::tempdir().expect("a directory");
        let files: Vec<_> = (1..)
            .zip(traces)
            .map(|(node, text)| (dir.path().join(format!("n{node}")), text))
            .collect();
        for (path, text) in &files {
            std::fs::write(path, text).expect("a file");
        }
        Applied::read(&files.iter().map(|(path, _)| path).collect::<Vec<_>>()).expect("good traces")
    }

    #[test]
    fn a_write_of_unknown_outcome_gets_a_log_position_only_if_a_node_applied_it() {
        let answered = put(7, 4).ok(20, Answer::Done).at(3);
        let mut ops = [put(7, 1), put(7, 2), put(7, 3), put(8, 1), answered.clone(), put(9, 1)];
        let n1 = line(3, 7, 4, "done") + &line(5, 7, 1, "done") + &line(6, 7, 2, "expired");
        let n2 = line(5, 7, 1, "done")
            + &line(8, 7, 1, "repeated")
            + &line(9, 8, 1, "not_swapped")
            + &line(10, 9, 1, "done")[..40];
        let applied = read(&[&n1, &n2, ""]);
        assert_eq!(applied.wrong, Vec::<String>::new());
        assert_eq!(applied.place(&mut ops), 2);
        assert_eq!(
            ops.clone().map(|op| op.position),
            [Some(5), None, None, Some(9), Some(3), None]
        );
        assert_eq!(ops[4], answered);
    }

    #[test]
    fn the_writes_of_a_transaction_get_its_log_position_only_if_it_committed() {
        let mut ops = [put(7, 1), put(7, 1), put(7, 2), put(7, 2), put(7, 3)];
        let applied = read(&[&(line(5, 7, 1, "committed")
            + &line(6, 7, 2, "check_failed")
            + &line(7, 7, 3, "write_failed"))]);
        assert_eq!(
            (applied.place(&mut ops), ops.map(|op| op.position)),
            (2, [Some(5), Some(5), None, None, None])
        );
    }

    #[test]
    fn diverging_traces_and_writes_applied_twice_are_violations() {
        let n1 = line(5, 7, 1, "done") + &line(6, 7, 2, "done");
        let wrong = |n2: &str| read(&[&n1, n2]).wrong;
        assert_eq!(wrong(&line(6, 7, 2, "done")), Vec::<String>::new());
        assert_eq!(wrong(&line(6, 7, 3, "done")).len(), 1, "another write");
        assert_eq!(wrong(&line(6, 7, 2, "repeated")).len(), 1, "it did not run there");
        assert_eq!(wrong(&line(6, 7, 2, "deleted")).len(), 1, "another state");
        assert_eq!(
            wrong(&line(6, 7, 2, "done").replace("\"term\":2", "\"term\":3")).len(),
            1,
            "another term"
        );
        assert_eq!(wrong(&line(7, 7, 2, "done")).len(), 1, "it ran twice");
        assert_eq!(wrong(&line(7, 7, 2, "repeated")), Vec::<String>::new());
    }

    #[test]
    fn a_malformed_or_missing_apply_trace_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("n1");
        for text in ["milk\n", "{\"index\":1}\n", &line(1, 1, 1, "eaten")] {
            std::fs::write(&path, text).expect("a file");
            assert!(Applied::read(&[&path]).is_err(), "{text}");
        }
        assert!(Applied::read(&[dir.path().join("none")]).is_err());
    }
}
