//! The recording: the calls of the clients, with their times and results.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The name or number of a client, session or node in the system under test.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Name {
    Number(u64),
    Text(Arc<str>),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Number(number) => write!(f, "{number}"),
            // A name comes from a file, and must not control the terminal.
            Name::Text(text) => text.chars().try_for_each(|it| match it {
                '"' | '\'' | '\\' => write!(f, "{it}"),
                _ => write!(f, "{}", it.escape_debug()),
            }),
        }
    }
}

impl From<u64> for Name {
    fn from(number: u64) -> Name {
        Name::Number(number)
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Name {
        Name::Text(text.into())
    }
}

/// The operation that a client invokes, with its arguments. Keys and values are any bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Reads the value of a key.
    Get { key: Vec<u8> },
    /// Sets the value of a key.
    Put { key: Vec<u8>, value: Vec<u8> },
    /// Appends to the value of a key, and creates the key if it is missing.
    Append {
        key: Vec<u8>,
        /// The bytes to append.
        value: Vec<u8>,
    },
    /// Removes a key.
    Delete { key: Vec<u8> },
    /// Writes `value` if the key now has `expect`; `None` expects no such key.
    Cas {
        key: Vec<u8>,
        /// The value that the key must have, or `None` if the key must not exist.
        expect: Option<Vec<u8>>,
        /// The new value, which is written if the comparison succeeds.
        value: Vec<u8>,
    },
    /// Reads several keys atomically.
    GetMany { keys: Vec<Vec<u8>> },
    /// Does all writes at one moment if all checks hold, and otherwise none.
    Transaction {
        /// The conditions: each is a key and its expected value, or `None` if the key must not
        /// exist.
        checks: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        /// The puts, appends and deletes to apply. Each must have a different key.
        writes: Vec<Call>,
    },
    /// Reads the keys from `from` (included) to `to` (not included), in byte order, at most `limit`
    /// of them.
    Scan {
        /// The inclusive lower bound, or `None` to begin at the first key.
        from: Option<Vec<u8>>,
        /// The exclusive upper bound, or `None` to continue to the last key.
        to: Option<Vec<u8>>,
        /// The maximum number of keys to return.
        limit: Option<u64>,
    },
}

impl Call {
    /// Returns whether the call only reads.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Call::Get { .. } | Call::GetMany { .. } | Call::Scan { .. } => true,
            Call::Transaction { writes, .. } => writes.is_empty(),
            _ => false,
        }
    }

    /// Returns the key of a single-key operation, and `None` for all others.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Call::Get { key }
            | Call::Put { key, .. }
            | Call::Append { key, .. }
            | Call::Delete { key }
            | Call::Cas { key, .. } => Some(key),
            Call::GetMany { .. } | Call::Transaction { .. } | Call::Scan { .. } => None,
        }
    }

    /// Returns all keys that the operation names. A scan names none.
    #[must_use]
    pub fn keys(&self) -> Vec<&[u8]> {
        match self {
            Call::GetMany { keys } => keys.iter().map(Vec::as_slice).collect(),
            Call::Transaction { checks, writes } => checks
                .iter()
                .map(|(key, _)| key.as_slice())
                .chain(writes.iter().filter_map(Call::key))
                .collect(),
            call => call.key().into_iter().collect(),
        }
    }
}

/// The result of a completed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Success without a result: the answer of a put, an append, a committed transaction, or a
    /// delete that does not tell whether the key existed.
    Done,
    /// The value that a get found, or `None` if there is no such key.
    Value(Option<Vec<u8>>),
    /// Whether a delete found its key, or whether a compare-and-swap swapped.
    Flag(bool),
    /// The keys and values that a scan or a multi-key get found. Those of a scan are in byte order.
    List(Vec<(Vec<u8>, Vec<u8>)>),
    /// The transaction wrote nothing because a condition was false. This is the index of the first
    /// such condition.
    CheckFailed(usize),
}

/// Whether an operation took effect, as far as its client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect between call and return.
    Ok(Answer),
    /// The operation had no effect, and never will.
    Fail,
    /// The operation may take effect at any time after its call, or never.
    Unknown,
}

/// One operation of one client: its interval, its call and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    pub client: Name,
    pub call: Call,
    /// The time of the call. All times of a recording are from one clock.
    pub call_ns: u64,
    /// The time of the reply. `None`: there was none.
    pub return_ns: Option<u64>,
    pub outcome: Outcome,
    /// The position in the log at which the operation took effect; for a read, the last position
    /// that it saw. An unknown write with a position did happen, and an unknown transaction was
    /// committed.
    pub position: Option<u64>,
    /// The version of the key after the operation. It grows by one with every write, and is above
    /// all earlier ones if the key is created again. 0: there is no such key.
    pub version: Option<u64>,
    /// The client's session, for information only.
    pub session: Option<Name>,
    /// The sequence number of the write in its session.
    pub seq: Option<u64>,
    /// The node that answered, for information only.
    pub node: Option<Name>,
}

impl Op {
    /// Creates an operation that was invoked at `call_ns`, and whose outcome is still unknown.
    #[must_use]
    pub fn new(client: impl Into<Name>, call: Call, call_ns: u64) -> Op {
        Op {
            client: client.into(),
            call,
            call_ns,
            return_ns: None,
            outcome: Outcome::Unknown,
            position: None,
            version: None,
            session: None,
            seq: None,
            node: None,
        }
    }

    /// Marks the call as answered.
    #[must_use]
    pub fn ok(mut self, return_ns: u64, answer: Answer) -> Op {
        self.return_ns = Some(return_ns);
        self.outcome = Outcome::Ok(answer);
        self
    }

    /// Marks the call as refused.
    #[must_use]
    pub fn fail(mut self, return_ns: u64) -> Op {
        self.return_ns = Some(return_ns);
        self.outcome = Outcome::Fail;
        self
    }

    /// Sets the log position at which the call took effect.
    #[must_use]
    pub fn at(mut self, position: u64) -> Op {
        self.position = Some(position);
        self
    }

    /// Returns the single-key writes that this operation asked for but certainly did not make,
    /// because it was refused or failed a check.
    pub(crate) fn refused_writes(&self) -> &[Call] {
        match (&self.outcome, &self.call) {
            (
                Outcome::Fail | Outcome::Ok(Answer::CheckFailed(_)),
                Call::Transaction { writes, .. },
            ) => writes,
            (Outcome::Fail, call) => std::slice::from_ref(call),
            _ => &[],
        }
    }

    fn check(&self) -> Result<(), OpError> {
        if self.return_ns.is_some_and(|return_ns| return_ns < self.call_ns) {
            return Err(OpError::ReturnBeforeCall);
        }
        if self.return_ns.unwrap_or(self.call_ns) > TIME_NS_MAX {
            return Err(OpError::TooLate);
        }
        if let Call::Transaction { writes, .. } = &self.call {
            let is_write = |call: &Call| {
                matches!(call, Call::Put { .. } | Call::Append { .. } | Call::Delete { .. })
            };
            let keys: BTreeSet<_> = writes.iter().map(Call::key).collect();
            if keys.len() < writes.len() || !writes.iter().all(is_write) {
                return Err(OpError::WrongWrites);
            }
        }
        let Outcome::Ok(answer) = &self.outcome else { return Ok(()) };
        if self.return_ns.is_none() {
            return Err(OpError::NoReturn);
        }
        match (&self.call, answer) {
            (Call::Get { .. }, Answer::Value(_))
            | (Call::Put { .. } | Call::Append { .. } | Call::Delete { .. }, Answer::Done)
            | (Call::Delete { .. } | Call::Cas { .. }, Answer::Flag(_))
            | (Call::Transaction { .. }, Answer::Done) => Ok(()),
            (Call::Transaction { checks, .. }, Answer::CheckFailed(check))
                if *check < checks.len() =>
            {
                Ok(())
            }
            (Call::GetMany { keys }, Answer::List(items)) => {
                let mut asked: BTreeSet<_> = keys.iter().collect();
                let are_asked = items.iter().all(|(key, _)| asked.remove(key));
                if are_asked { Ok(()) } else { Err(OpError::WrongKeys) }
            }
            (Call::Scan { from, to, limit }, Answer::List(items)) => {
                let in_order = items.windows(2).all(|pair| pair[0].0 < pair[1].0);
                let within = items.iter().all(|(key, _)| {
                    from.as_ref().is_none_or(|from| from <= key)
                        && to.as_ref().is_none_or(|to| key < to)
                });
                let few = limit.is_none_or(|limit| items.len() as u64 <= limit);
                if in_order && within && few { Ok(()) } else { Err(OpError::WrongScan) }
            }
            _ => Err(OpError::WrongAnswer),
        }
    }
}

/// The latest valid time, about 292 years. Larger values are reserved to mean "never".
const TIME_NS_MAX: u64 = 1 << 63;

/// The reason why an operation cannot be part of a recording.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpError {
    #[error("return_ns is less than call_ns")]
    ReturnBeforeCall,
    #[error("its times are above 2^63 ns")]
    TooLate,
    #[error("an ok operation needs return_ns")]
    NoReturn,
    #[error("this op cannot have such a result")]
    WrongAnswer,
    #[error("its result is out of order, outside from and to, or longer than limit")]
    WrongScan,
    #[error("its result has a key that it did not ask for, or one twice")]
    WrongKeys,
    #[error("a transaction can put, append and delete, and write each key once")]
    WrongWrites,
}

/// The operations that the clients of one run invoked, with their results, in any order. The store
/// is assumed to be empty before the first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    ops: Vec<Op>,
}

impl Recording {
    /// Creates an empty recording.
    #[must_use]
    pub fn new() -> Recording {
        Recording::default()
    }

    /// Adds an operation. Verdicts refer to it by its index.
    ///
    /// # Errors
    ///
    /// Fails if the operation contradicts itself, for example if it returns before its call or has
    /// an answer of the wrong kind. [`OpError`] lists all cases.
    pub fn push(&mut self, op: Op) -> Result<(), OpError> {
        op.check()?;
        self.ops.push(op);
        Ok(())
    }

    #[must_use]
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Removes all log positions and versions.
    #[must_use]
    pub fn without_positions(mut self) -> Recording {
        for op in &mut self.ops {
            op.position = None;
            op.version = None;
        }
        self
    }
}
