//! Statistics of a recording: the number of requests, and whether there was enough concurrency for
//! a violation to show.

use std::collections::BTreeMap;

use checker::{Answer, Call, Op, Outcome, Recording};
use serde::Serialize;

use super::memory::is_from_memory;

/// The call time that stale reads get in a recording, because they may show the state of any moment
/// since the start.
pub(crate) const STALE_SINCE_NS: u64 = 0;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct RecordingStats {
    pub(crate) ok: usize,
    pub(crate) fail: usize,
    pub(crate) unknown: usize,
    /// The number of writes of unknown outcome that a node has applied, or `None` if the system
    /// reports no positions.
    pub(crate) unknown_applied: Option<usize>,
    /// Transactions that have taken effect.
    pub(crate) committed: usize,
    /// Reads that were concurrent with a write of the same key, and scans that were concurrent with
    /// any write.
    pub(crate) contended_reads: usize,
    /// The number of reads that were served from a client's cache.
    pub(crate) from_memory: usize,
}

impl RecordingStats {
    pub(crate) fn of(recording: &Recording) -> RecordingStats {
        let mut stats = RecordingStats {
            contended_reads: contended_reads(recording.ops()),
            unknown_applied: recording.ops().iter().any(|op| op.position.is_some()).then_some(0),
            ..RecordingStats::default()
        };
        for op in recording.ops() {
            match &op.outcome {
                Outcome::Ok(answer) => {
                    stats.ok += 1;
                    stats.committed += usize::from(matches!(
                        (&op.call, answer),
                        (Call::Transaction { .. }, Answer::Done)
                    ));
                    stats.from_memory += usize::from(is_from_memory(op));
                }
                Outcome::Fail => stats.fail += 1,
                Outcome::Unknown => {
                    stats.unknown += 1;
                    stats.unknown_applied = stats
                        .unknown_applied
                        .map(|count| count + usize::from(op.position.is_some()));
                }
            }
        }
        stats
    }
}

fn contended_reads(ops: &[Op]) -> usize {
    // A write of unknown outcome may happen at any time, but counts as concurrent only until the
    // end of its request.
    let mut writes: BTreeMap<&[u8], Vec<(u64, u64)>> = BTreeMap::new();
    for op in ops.iter().filter(|op| !op.call.is_read()) {
        if let Some(end) = op.return_ns {
            for key in op.call.keys() {
                writes.entry(key).or_default().push((op.call_ns, end));
            }
        }
    }
    // In the order of the requests, each with the latest end of all writes up to it.
    let mut latest: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
    for (key, writes) in &mut writes {
        writes.sort_unstable();
        let ends = writes.iter().scan(0, |latest, (_, end)| {
            *latest = (*latest).max(*end);
            Some(*latest)
        });
        latest.insert(key, ends.collect());
    }
    let overlaps = |key: &[u8], from: u64, to: u64| {
        let begun =
            writes.get(key).map_or(0, |writes| writes.partition_point(|(call, _)| *call <= to));
        begun > 0 && latest[key][begun - 1] >= from
    };
    let is_contended = |op: &&Op| {
        let Some(end) = op.return_ns.filter(|_| op.call_ns > STALE_SINCE_NS) else { return false };
        let read = if let Call::Scan { .. } = op.call {
            writes.keys().copied().collect()
        } else {
            op.call.keys()
        };
        read.into_iter().any(|key| overlaps(key, op.call_ns, end))
    };
    ops.iter()
        .filter(|op| op.call.is_read() && matches!(op.outcome, Outcome::Ok(_)))
        .filter(is_contended)
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(call: u64, end: u64) -> Op {
        Op::new(1, Call::Put { key: b"k".into(), value: b"v".into() }, call).ok(end, Answer::Done)
    }

    fn get(key: &[u8], call: u64, end: u64) -> Op {
        Op::new(2, Call::Get { key: key.into() }, call).ok(end, Answer::Value(None))
    }

    fn stats(ops: &[Op]) -> RecordingStats {
        let mut recording = Recording::new();
        for op in ops {
            recording.push(op.clone()).expect("a good operation");
        }
        RecordingStats::of(&recording)
    }

    #[test]
    fn a_read_is_contended_while_a_write_of_its_key_is_in_flight() {
        let writes = [put(10, 20), put(30, 100), put(40, 50)];
        for (read, is_contended) in [
            (get(b"k", 1, 9), false),
            (get(b"k", 1, 10), true),
            (get(b"k", STALE_SINCE_NS, 70), false), // a stale read may show any older state
            (get(b"k", 21, 29), false),
            (get(b"k", 60, 70), true),
            (get(b"other", 15, 16), false),
        ] {
            let ops: Vec<Op> = writes.iter().cloned().chain([read.clone()]).collect();
            assert_eq!(stats(&ops).contended_reads, usize::from(is_contended), "{read:?}");
        }
        let scan = Op::new(3, Call::Scan { from: None, to: None, limit: None }, 15)
            .ok(16, Answer::List(Vec::new()));
        assert_eq!(stats(&[put(10, 20), scan]).contended_reads, 1);
    }
}
