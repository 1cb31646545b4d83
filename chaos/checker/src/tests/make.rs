//! Random executions of a single copy, and the recordings of their clients.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::recording::{Answer, Call, Op, Outcome, Recording};

/// The mix of operations in a generated execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// Appends of unique values, and gets.
    Append,
    /// Puts of unique values, and gets.
    Register,
    /// Gets, puts, appends, deletes and compare-and-swaps, with few distinct values.
    Mixed,
    /// All operations of `Mixed`, and scans.
    Scans,
    /// Transactions and reads of several keys, among other operations.
    Transactions,
    /// Puts and appends of unique values, and gets.
    Words,
}

pub(super) const WORKLOADS: [Workload; 5] = [
    Workload::Append,
    Workload::Register,
    Workload::Mixed,
    Workload::Scans,
    Workload::Transactions,
];

/// A generated sequence of operations, in the order in which an unreplicated store executed them.
pub(super) struct Execution {
    pub(super) ops: Vec<Op>,
    /// The index and log position of each write that took effect although its outcome is unknown.
    /// Only about half of them have that position in `ops`.
    pub(super) happened: Vec<(usize, u64)>,
}

impl Execution {
    pub(super) fn recording(&self) -> Recording {
        let mut recording = Recording::new();
        for op in &self.ops {
            recording.push(op.clone()).expect("one copy contradicts nobody");
        }
        recording
    }
}

#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) workload: Workload,
    pub(super) ops: usize,
    pub(super) keys: u64,
    /// The maximum time from a call to its effect, and from the effect to the return. Three
    /// operations take effect every 10 ns, so a larger value means more concurrency.
    pub(super) spread: u64,
    /// The rarity of faults: one operation in this many takes effect without an answer, and as many
    /// have no effect. 0 turns faults off.
    pub(super) unknown: u64,
}

/// An unreplicated key/value store that produces correct answers for generated recordings. It
/// shares no code with the checker's model.
#[derive(Default)]
struct SingleCopy {
    values: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// The highest version of any deleted key: new keys start above it.
    deleted: u64,
    position: u64,
}

/// The result of executing one operation on a [`SingleCopy`].
struct Executed {
    answer: Answer,
    position: u64,
    version: Option<u64>,
}

impl SingleCopy {
    /// Executes `call`, and returns its answer, its log position and the key's version.
    fn run(&mut self, call: &Call) -> Executed {
        if !call.is_read() {
            self.position += 1;
        }
        let deleted = self.deleted;
        let write = |old: Option<&(Vec<u8>, u64)>, value: Vec<u8>| {
            (value, old.map_or(deleted, |(_, version)| *version) + 1)
        };
        let answer = match call {
            Call::Get { key } => {
                Answer::Value(self.values.get(key).map(|(value, _)| value.clone()))
            }
            Call::Put { key, value } => {
                let new = write(self.values.get(key), value.clone());
                self.values.insert(key.clone(), new);
                Answer::Done
            }
            Call::Append { key, value } => {
                let old = self.values.get(key);
                let new = write(old, [old.map_or(&b""[..], |(value, _)| value), value].concat());
                self.values.insert(key.clone(), new);
                Answer::Done
            }
            Call::Delete { key } => {
                let old = self.values.remove(key);
                self.deleted = old
                    .iter()
                    .map(|(_, version)| *version)
                    .chain([self.deleted])
                    .max()
                    .unwrap_or_default();
                Answer::Flag(old.is_some())
            }
            Call::Cas { key, expect, value } => {
                let old = self.values.get(key);
                let swaps = old.map(|(value, _)| value) == expect.as_ref();
                if swaps {
                    let new = write(old, value.clone());
                    self.values.insert(key.clone(), new);
                }
                Answer::Flag(swaps)
            }
            Call::GetMany { keys } => {
                let held = |key: &Vec<u8>| Some((key.clone(), self.values.get(key)?.0.clone()));
                Answer::List(keys.iter().filter_map(held).collect())
            }
            Call::Transaction { checks, writes } => {
                let holds = |(key, expect): &(Vec<u8>, Option<Vec<u8>>)| {
                    self.values.get(key).map(|(value, _)| value) == expect.as_ref()
                };
                if let Some(failed) = checks.iter().position(|check| !holds(check)) {
                    Answer::CheckFailed(failed)
                } else {
                    let position = self.position;
                    for write in writes {
                        self.run(write);
                    }
                    self.position = position;
                    Answer::Done
                }
            }
            Call::Scan { from, to, limit } => {
                let all = self.values.iter().filter(|(key, _)| {
                    from.as_ref().is_none_or(|from| from <= key)
                        && to.as_ref().is_none_or(|to| *key < to)
                });
                let limit =
                    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
                Answer::List(
                    all.take(limit).map(|(key, (value, _))| (key.clone(), value.clone())).collect(),
                )
            }
        };
        let version = match call {
            Call::Delete { .. } | Call::Scan { .. } => None,
            call => call.key().and_then(|key| self.values.get(key)).map(|(_, version)| *version),
        };
        Executed { answer, position: self.position, version }
    }
}

pub(super) fn key(number: u64) -> Vec<u8> {
    format!("k{number}").into_bytes()
}

/// Draws a random transaction or multi-key get on the first `keys` keys.
pub(super) fn several(rng: &mut Rng, keys: u64) -> Call {
    let value = |rng: &mut Rng| vec![b'a' + rng.u8(..3)];
    let mut some =
        |of_three: u8| (0..keys).map(key).filter(|_| rng.u8(..3) < of_three).collect::<Vec<_>>();
    let checked = some(1);
    let written = some(2);
    if rng.u8(..3) == 0 {
        return Call::GetMany { keys: written };
    }
    let checks = checked.into_iter().map(|key| (key, rng.bool().then(|| vec![b'a']))).collect();
    let write = |key: Vec<u8>| match rng.u8(..4) {
        0 => Call::Delete { key },
        1 => Call::Append { key, value: value(rng) },
        _ => Call::Put { key, value: value(rng) },
    };
    Call::Transaction { checks, writes: written.into_iter().map(write).collect() }
}

fn call(rng: &mut Rng, shape: &Shape, number: usize) -> Call {
    let key = key(rng.u64(..shape.keys));
    let unique = format!(".{number}").into_bytes();
    let value = |rng: &mut Rng| vec![b'a' + rng.u8(..4)];
    match shape.workload {
        Workload::Append | Workload::Register | Workload::Words if rng.u8(..5) < 2 => {
            Call::Get { key }
        }
        Workload::Words if rng.u8(..4) == 0 => Call::Put { key, value: unique },
        Workload::Append | Workload::Words => Call::Append { key, value: unique },
        Workload::Register => Call::Put { key, value: unique },
        Workload::Scans if rng.u8(..5) == 0 => Call::Scan {
            from: rng.bool().then(|| self::key(rng.u64(..shape.keys))),
            to: rng.bool().then(|| self::key(rng.u64(..=shape.keys))),
            limit: rng.bool().then(|| rng.u64(..4)),
        },
        Workload::Transactions if rng.bool() => several(rng, shape.keys),
        Workload::Mixed | Workload::Scans | Workload::Transactions => match rng.u8(..9) {
            0..3 => Call::Get { key },
            3..5 => Call::Put { key, value: value(rng) },
            5 => Call::Append { key, value: value(rng) },
            6 => Call::Delete { key },
            _ => {
                Call::Cas { key, expect: (rng.u8(..4) > 0).then(|| value(rng)), value: value(rng) }
            }
        },
    }
}

pub(super) fn make(rng: &mut Rng, shape: Shape) -> Execution {
    let mut copy = SingleCopy::default();
    let mut ops = Vec::new();
    let mut happened = Vec::new();
    for number in 0..shape.ops {
        let call = call(rng, &shape, number);
        // Several take effect at one moment: if one ends when another begins, either may have been
        // first.
        let moment = 100_000 + number as u64 / 3 * 10;
        let mut op = Op::new(rng.u64(..8), call, moment - rng.u64(..=shape.spread));
        let fate = if shape.unknown == 0 { u64::MAX } else { rng.u64(..shape.unknown) };
        let end = moment + rng.u64(..=shape.spread);
        op = match fate {
            0 if rng.bool() => op.fail(end),
            0 => op, // unknown, and it never happens
            1 => {
                // Unknown, and it did happen, perhaps long after.
                op.call_ns -= rng.u64(..=20 * shape.spread);
                let Executed { answer, position, .. } = copy.run(&op.call);
                let has_position = !op.call.is_read() && !matches!(answer, Answer::CheckFailed(_));
                if has_position {
                    happened.push((number, position));
                }
                if rng.bool() && has_position {
                    op.position = Some(position);
                }
                op
            }
            _ => {
                let Executed { answer, position, version } = copy.run(&op.call);
                let mut op = op.ok(end, answer).at(position);
                op.version = version;
                op
            }
        };
        ops.push(op);
    }
    Execution { ops, happened }
}

/// Returns the bytes that a get found.
pub(super) fn found(op: &Op) -> Option<&[u8]> {
    match &op.outcome {
        Outcome::Ok(Answer::Value(Some(value))) => Some(value),
        _ => None,
    }
}
