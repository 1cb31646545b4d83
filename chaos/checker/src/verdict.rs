//! The verdict of the checker, and its explanation.

use std::collections::BTreeMap;
use std::fmt;

use crate::recording::{Answer, Call, Op, Outcome, Recording};

/// The checker's decision on whether a recording is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order of the operations, each at a moment between its call and its return, that
    /// gives all the answers.
    Linearizable,
    /// No order of the operations explains all answers, so the recording is not linearizable.
    Violation(Box<Violation>),
    /// The checker could not decide, because a search exceeded its limits.
    Unknown(GaveUp),
}

/// The limit that a search exceeded before it could decide.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GaveUp {
    #[error("{ops} operations {on} need more than {steps_max} steps to search", on = on(key))]
    Steps {
        /// The key that was searched, or `None` for a group of keys that share operations.
        key: Option<Vec<u8>>,
        /// The number of operations in the search.
        ops: usize,
        /// The limit that was exceeded, [`crate::Limits::steps_max`].
        steps_max: u64,
    },
    #[error("{ops} operations {on} need more than {states_max} states to search", on = on(key))]
    States {
        /// The key that was searched, or `None` for a group of keys that share operations.
        key: Option<Vec<u8>>,
        /// The number of operations in the search.
        ops: usize,
        /// The limit that was exceeded, [`crate::Limits::states_max`].
        states_max: usize,
    },
}

fn on(key: &Option<Vec<u8>>) -> String {
    key.as_ref().map_or("on keys that occur in the same operations".into(), |key| {
        format!("on key {}", show(key))
    })
}

/// The kinds of violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A read misses a write that had completed before it.
    StaleRead,
    /// No read ever shows a completed write.
    LostWrite,
    /// One write took effect twice.
    Duplicate,
    /// Two reads of one key each show a write that the other misses.
    Fork,
    /// A read misses a write that an earlier read has shown.
    NonMonotonicRead,
    /// A read shows a value that was never written, or not yet.
    PhantomValue,
    /// Two writes that did not overlap in time took effect in the opposite order.
    ReorderedWrites,
    /// The answers are linearizable, but contradict the log positions that the store reported.
    WrongPosition,
    /// A cas swapped although the key had another value, or did not although the key had the
    /// expected one.
    WrongCas {
        /// Whether the compare-and-swap told its client that it had written the new value.
        swapped: bool,
    },
    /// A read of several keys shows a part of a transaction.
    TornRead,
    /// A transaction had an effect although a check did not hold, or had none although all held.
    WrongCheck {
        /// Whether the transaction reported that all its checks held.
        held: bool,
    },
    /// A delete reported a key that did not exist, or missed one that did.
    WrongDelete {
        /// Whether the delete reported that the key existed.
        existed: bool,
    },
}

impl Anomaly {
    /// Returns a description of the anomaly.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Anomaly::StaleRead => "a read missed a write that had already completed",
            Anomaly::LostWrite => "a write was acknowledged, but no later read shows it",
            Anomaly::Duplicate => "one write took effect twice",
            Anomaly::Fork => "two answers disagree on the order of writes",
            Anomaly::NonMonotonicRead => "a later read shows an older state than an earlier one",
            Anomaly::PhantomValue => "a read shows a value that had not been written by then",
            Anomaly::ReorderedWrites => "writes took effect in the wrong order",
            Anomaly::WrongPosition => {
                "the results contradict the order of the positions that the store reported"
            }
            Anomaly::WrongCas { swapped: true } => {
                "a cas succeeded although the key did not hold what it expected"
            }
            Anomaly::WrongCas { swapped: false } => {
                "a cas failed although the key held what it expected"
            }
            Anomaly::TornRead => "a read shows a combination of values that never existed",
            Anomaly::WrongCheck { held: true } => {
                "a transaction was committed although a check did not hold"
            }
            Anomaly::WrongCheck { held: false } => "a transaction failed a check that held",
            Anomaly::WrongDelete { existed: true } => {
                "a delete claimed to remove a key that did not exist"
            }
            Anomaly::WrongDelete { existed: false } => "a delete did not find a key that existed",
        }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Anomaly::StaleRead => "stale read",
            Anomaly::LostWrite => "lost write",
            Anomaly::Duplicate => "duplicate",
            Anomaly::Fork => "fork",
            Anomaly::NonMonotonicRead => "non-monotonic read",
            Anomaly::PhantomValue => "phantom value",
            Anomaly::ReorderedWrites => "reordered writes",
            Anomaly::WrongPosition => "wrong position",
            Anomaly::WrongCas { .. } => "wrong cas",
            Anomaly::TornRead => "torn read",
            Anomaly::WrongCheck { .. } => "wrong check",
            Anomaly::WrongDelete { .. } => "wrong delete",
        })
    }
}

/// The proof that a recording is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub anomaly: Anomaly,
    /// The key of the violation, or `None` if several keys are involved.
    pub key: Option<Vec<u8>>,
    /// The indexes of the operations that prove the violation, in order of their calls, at most
    /// [`OPS_MAX`].
    pub ops: Vec<usize>,
    /// The operation in `ops` whose answer contradicts the others.
    pub culprit: usize,
    /// The call and the answer of each of `ops`, as short text.
    pub summaries: Vec<String>,
    /// The proof as text: the operations, then the reasons why they contradict each other.
    pub sentences: Vec<String>,
    /// A text diagram of the operations' time intervals, with one line for each.
    pub drawing: String,
}

/// The maximum number of operations in a proof: more are hard to understand.
pub const OPS_MAX: usize = 6;

/// The maximum number of list items that a proof prints in full. Longer lists are summarised.
const LISTED_MAX: usize = 4;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => {
                writeln!(f, "{} on key {}: {}", self.anomaly, show(key), self.anomaly.meaning())?
            }
            None => writeln!(f, "{}: {}", self.anomaly, self.anomaly.meaning())?,
        }
        for sentence in &self.sentences {
            writeln!(f, "  {sentence}")?;
        }
        f.write_str(&self.drawing)
    }
}

/// One sentence in the proof of a violation.
pub(crate) enum Explanation {
    /// States that the first operation had returned before the second was called.
    Before(usize, usize),
    /// A statement about one operation, which is printed after its label: "A saw ...".
    Of(usize, String),
    /// A statement that is printed as it is, without the label of an operation.
    Text(String),
}

impl Violation {
    /// Builds a violation with its sentences and its drawing. `ops` has the operations that prove
    /// it, beginning with the one whose answer is wrong.
    pub(crate) fn new(
        recording: &Recording,
        anomaly: Anomaly,
        key: Option<&[u8]>,
        ops: &[usize],
        why: &[Explanation],
    ) -> Box<Violation> {
        let mut chosen: Vec<usize> = Vec::new();
        for op in ops {
            if !chosen.contains(op) && chosen.len() < OPS_MAX {
                chosen.push(*op);
            }
        }
        chosen.sort_by_key(|op| (recording.ops()[*op].call_ns, *op));
        let label = |op: &usize| {
            chosen
                .iter()
                .zip('A'..)
                .find(|(chosen, _)| *chosen == op)
                .map_or(format!("#{op}"), |(_, label)| label.into())
        };
        let values: Vec<&[u8]> =
            chosen.iter().flat_map(|op| values(&recording.ops()[*op], key)).collect();
        let about = Subject { key, values: &values };
        let mut sentences: Vec<String> = chosen
            .iter()
            .map(|op| {
                format!("{} (#{op}): {}.", label(op), describe(&recording.ops()[*op], &about))
            })
            .collect();
        sentences.extend(why.iter().map(|why| match why {
            Explanation::Before(first, second) => {
                format!("{} was answered before {} was sent.", label(first), label(second))
            }
            Explanation::Of(op, what) => format!("{} {what}.", label(op)),
            Explanation::Text(what) => format!("{what}."),
        }));
        let drawing = draw(recording, &chosen, &about);
        let summaries = chosen.iter().map(|op| summary(&recording.ops()[*op], &about)).collect();
        Box::new(Violation {
            anomaly,
            key: key.map(Into::into),
            culprit: ops[0],
            summaries,
            ops: chosen,
            sentences,
            drawing,
        })
    }
}

/// The number of bytes printed from each end of a long value, or on each side of the place where it
/// differs from another value.
const EXCERPT_LEN: usize = 24;

/// Formats bytes for a proof: escaped, in quotes, without the middle of long values.
pub(crate) fn show(bytes: &[u8]) -> String {
    if bytes.len() <= 2 * EXCERPT_LEN + 3 {
        return format!("\"{}\"", bytes.escape_ascii());
    }
    format!(
        "\"{}\" ... \"{}\" ({} bytes)",
        bytes[..EXCERPT_LEN].escape_ascii(),
        bytes[bytes.len() - EXCERPT_LEN..].escape_ascii(),
        bytes.len()
    )
}

/// Formats bytes for a comparison with `other`. Of a long value it shows the part that differs from
/// `other`.
pub(crate) fn show_against(bytes: &[u8], other: &[u8]) -> String {
    let same = common(bytes, other);
    let from = same.saturating_sub(EXCERPT_LEN);
    let to = bytes.len().min(same + EXCERPT_LEN);
    if bytes.len() <= 2 * EXCERPT_LEN + 3 || same < EXCERPT_LEN {
        return show(bytes);
    }
    let behind = if to < bytes.len() { " ..." } else { "" };
    format!(
        "... \"{}\"{behind} (from byte {from} of {})",
        bytes[from..to].escape_ascii(),
        bytes.len()
    )
}

/// Returns the length of the common prefix.
pub(crate) fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The subject of a violation: its key, and all values that its operations wrote, expected or found
/// there.
struct Subject<'a> {
    key: Option<&'a [u8]>,
    values: &'a [&'a [u8]],
}

impl Subject<'_> {
    /// Shows a value; of a long one, the part that differs from the most similar other value.
    fn show(&self, bytes: &[u8]) -> String {
        let other = self
            .values
            .iter()
            .filter(|other| **other != bytes)
            .max_by_key(|other| common(bytes, other));
        other.map_or_else(|| show(bytes), |other| show_against(bytes, other))
    }

    fn show_value(&self, value: Option<&[u8]>) -> String {
        value.map_or("no such key".into(), |value| self.show(value))
    }
}

/// Returns the values that an operation wrote, expected or found under a key.
fn values<'r>(op: &'r Op, about: Option<&[u8]>) -> Vec<&'r [u8]> {
    let written = |call: &'r Call| match call {
        Call::Put { value, .. } | Call::Append { value, .. } => Some(&value[..]),
        _ => None,
    };
    let mut values: Vec<&[u8]> = match &op.call {
        Call::Cas { expect, value, .. } => {
            expect.iter().chain([value]).map(Vec::as_slice).collect()
        }
        Call::Transaction { checks, writes } => checks
            .iter()
            .filter_map(|(_, value)| value.as_deref())
            .chain(writes.iter().filter_map(written))
            .collect(),
        call => written(call).into_iter().collect(),
    };
    match &op.outcome {
        Outcome::Ok(Answer::Value(Some(value))) => values.push(value),
        Outcome::Ok(Answer::List(items)) => {
            values.extend(
                items
                    .iter()
                    .filter(|(key, _)| about.is_none_or(|about| about == key))
                    .map(|(_, value)| value.as_slice()),
            );
        }
        _ => {}
    }
    values
}

pub(crate) fn show_value(value: Option<&[u8]>) -> String {
    value.map_or("no such key".into(), show)
}

/// Formats each of `items` with `text`. Of a long list, it formats only the items on the
/// violation's key, and counts the others.
fn list<T>(
    items: &[T],
    key: impl Fn(&T) -> &[u8],
    about: &Subject<'_>,
    text: impl Fn(&T) -> String,
) -> Vec<String> {
    let is_shown = |item: &&T| items.len() <= LISTED_MAX || Some(key(item)) == about.key;
    let mut texts: Vec<String> = items.iter().filter(is_shown).map(text).collect();
    if texts.len() < items.len() {
        texts.push(format!("{} more", items.len() - texts.len()));
    }
    texts
}

/// Formats an operation with its arguments, such as `put "x" "1"`.
fn show_call(call: &Call, about: &Subject<'_>) -> String {
    match call {
        Call::Get { key } => format!("get {}", show(key)),
        Call::GetMany { keys } => {
            format!("get {}", list(keys, |key| key, about, |key| show(key)).join(", "))
        }
        Call::Transaction { checks, writes } => {
            let check = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| {
                format!("{} is {}", show(key), about.show_value(value.as_deref()))
            };
            let checks = list(checks, |(key, _)| key, about, check).join(" and ");
            let writes = list(
                writes,
                |write| write.key().unwrap_or_default(),
                about,
                |write| show_call(write, about),
            )
            .join(", ");
            if checks.is_empty() {
                format!("txn {writes}")
            } else {
                format!("txn if {checks}: {writes}")
            }
        }
        Call::Put { key, value } => format!("put {} {}", show(key), about.show(value)),
        Call::Append { key, value } => format!("append {} {}", show(key), about.show(value)),
        Call::Delete { key } => format!("delete {}", show(key)),
        Call::Cas { key, expect, value } => {
            format!(
                "cas {} from {} to {}",
                show(key),
                about.show_value(expect.as_deref()),
                about.show(value)
            )
        }
        Call::Scan { from, to, limit } => {
            let mut text = String::from("scan");
            if let Some(from) = from {
                text += &format!(" from {}", show(from));
            }
            if let Some(to) = to {
                text += &format!(" to {}", show(to));
            }
            if let Some(limit) = limit {
                text += &format!(" limit {limit}");
            }
            text
        }
    }
}

/// Returns a short text for a call and its answer; for a scan only the items that concern `about`.
fn summary(op: &Op, about: &Subject<'_>) -> String {
    let answer = match &op.outcome {
        Outcome::Fail => " -> refused".into(),
        Outcome::Unknown => " -> unknown".into(),
        Outcome::Ok(Answer::Done) => " -> done".into(),
        Outcome::Ok(Answer::Value(value)) => format!(" -> {}", about.show_value(value.as_deref())),
        Outcome::Ok(Answer::Flag(flag)) => match (&op.call, flag) {
            (Call::Cas { .. }, true) => " -> swapped".into(),
            (Call::Cas { .. }, false) => " -> not swapped".into(),
            (_, true) => " -> deleted".into(),
            (_, false) => " -> no such key".into(),
        },
        Outcome::Ok(Answer::List(items)) => match about.key {
            Some(key) => {
                let value =
                    items.iter().find(|(found, _)| found == key).map(|(_, value)| &value[..]);
                format!(" -> a list of {}, {}: {}", items.len(), show(key), about.show_value(value))
            }
            None if items.len() <= LISTED_MAX => {
                let items: Vec<String> = items
                    .iter()
                    .map(|(key, value)| format!("{}: {}", show(key), about.show(value)))
                    .collect();
                format!(" -> {{{}}}", items.join(", "))
            }
            None => format!(" -> a list of {}", items.len()),
        },
        Outcome::Ok(Answer::CheckFailed(check)) => format!(" -> check {} did not hold", check + 1),
    };
    show_call(&op.call, about) + &answer
}

/// Formats the call and its answer: `get "x" -> "old"`. Long values are shortened.
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&summary(self, &Subject { key: None, values: &[] }))
    }
}

fn describe(op: &Op, about: &Subject<'_>) -> String {
    let mut text = format!("client {}, {}", op.client, ms(op.call_ns));
    text += &op.return_ns.map_or(" ms onwards".into(), |end| format!(" to {} ms", ms(end)));
    if let Some(node) = &op.node {
        text += &format!(", node {node}");
    }
    if let Some(position) = op.position {
        text += &format!(", position {position}");
    }
    text + ": " + &summary(op, about)
}

fn ms(ns: u64) -> String {
    format!("{}.{:06}", ns / 1_000_000, ns % 1_000_000)
}

/// Draws a line per operation. Columns are moments in order, not to scale, because only the order
/// matters.
fn draw(recording: &Recording, ops: &[usize], about: &Subject<'_>) -> String {
    const STEP: usize = 4;
    let op = |id: &usize| &recording.ops()[*id];
    let end = |op: &Op| if op.outcome == Outcome::Unknown { None } else { op.return_ns };
    let mut columns: BTreeMap<u64, usize> = ops
        .iter()
        .map(op)
        .flat_map(|op| [Some(op.call_ns), end(op)])
        .flatten()
        .map(|at| (at, 0))
        .collect();
    for (column, place) in columns.values_mut().enumerate() {
        *place = column * STEP;
    }
    let width = columns.len() * STEP + 1;
    let first = ops.iter().map(op).map(|op| op.call_ns).min().unwrap_or(0);
    let mut drawing =
        format!("  {:10} from {} ms, in order of time but not to scale\n", "", ms(first));
    for (id, label) in ops.iter().zip('A'..) {
        let op = op(id);
        let from = columns[&op.call_ns];
        let (to, close) = end(op).map_or((width - 1, '?'), |end| (columns[&end], '|'));
        let mut bar = " ".repeat(from) + "|";
        if to > from {
            bar += &"-".repeat(to - from - 1);
            bar.push(close);
        }
        drawing += &format!(
            "  {label} {:8} {bar:width$}  {}\n",
            format!("{}", op.client),
            summary(op, about)
        );
    }
    drawing
}
