//! The history: the calls of the clients, with their times and results.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// A client, session or node, as its own system calls it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Name {
    Number(u64),
    Text(Arc<str>),
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Number(number) => write!(f, "{number}"),
            Name::Text(text) => f.write_str(text),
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

/// What a client asks for. Keys and values are any bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// The value of a key.
    Get { key: Vec<u8> },
    /// Writes a value.
    Put { key: Vec<u8>, value: Vec<u8> },
    /// Writes behind what is there; a missing key is made.
    Append {
        key: Vec<u8>,
        /// What is added.
        value: Vec<u8>,
    },
    /// Removes a key.
    Delete { key: Vec<u8> },
    /// Writes `value` if the key now has `expect`; `None` expects no such key.
    Cas {
        key: Vec<u8>,
        /// What must be there.
        expect: Option<Vec<u8>>,
        /// What is written if it is.
        value: Vec<u8>,
    },
    /// The values of several keys at one moment.
    GetMany { keys: Vec<Vec<u8>> },
    /// Does all writes at one moment if all checks hold, and otherwise none.
    Transaction {
        /// Keys, with what must be there; `None`: no such key.
        checks: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        /// Puts, appends and deletes, each of another key.
        writes: Vec<Call>,
    },
    /// All keys from `from` (included) to `to` (not included), in byte order, at most `limit` of
    /// them.
    Scan {
        /// The first key that counts; `None`: the first there is.
        from: Option<Vec<u8>>,
        /// The first that no longer counts; `None`: there is no end.
        to: Option<Vec<u8>>,
        /// No more than this.
        limit: Option<u64>,
    },
}

impl Call {
    /// Whether the call only reads.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Call::Get { .. } | Call::GetMany { .. } | Call::Scan { .. } => true,
            Call::Transaction { writes, .. } => writes.is_empty(),
            _ => false,
        }
    }

    /// Its key, if it is a call for one key.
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

    /// All keys that it names; a scan names none.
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
    /// Done, and nothing else: put, append, and a delete that does not tell whether the key
    /// existed.
    Done,
    /// Of a get: the value, or `None` if there is no such key.
    Value(Option<Vec<u8>>),
    /// Of a delete, whether the key existed; of a cas, whether it swapped.
    Flag(bool),
    /// Of a scan: keys and values, in byte order of the keys. Of a read of several keys: those that
    /// exist.
    List(Vec<(Vec<u8>, Vec<u8>)>),
    /// Of a transaction that had no effect: its first check that did not hold, counted from 0. One
    /// that had its effect is `Done`.
    CheckFailed(usize),
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect, between call and return.
    Ok(Answer),
    /// It had no effect, and never will.
    Fail,
    /// It may have happened at any time after its call, may still happen, or never.
    Unknown,
}

/// One operation of one client: its interval, its call and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    pub client: Name,
    pub call: Call,
    /// The time of the call. All times of a history are from one clock.
    pub call_ns: u64,
    /// The time of the reply. `None`: there was none.
    pub return_ns: Option<u64>,
    pub outcome: Outcome,
    /// The position in the log at which it took effect; for a read, the last position that it saw.
    /// An unknown write with a position did happen, and an unknown transaction was committed.
    pub position: Option<u64>,
    /// The version of the key after it: one more with every write, and above all earlier ones if
    /// the key is created again. 0: there is no such key.
    pub version: Option<u64>,
    /// The client's session, for information only.
    pub session: Option<Name>,
    /// The number of the call in its session.
    pub seq: Option<u64>,
    /// The node that answered, for information only.
    pub node: Option<Name>,
}

impl Op {
    /// A call whose outcome is not known yet.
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

    /// Sets the position at which the call took effect.
    #[must_use]
    pub fn at(mut self, position: u64) -> Op {
        self.position = Some(position);
        self
    }

    /// The writes on single keys that it would have made, if it had no effect.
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
                let is_asked = |place: usize| {
                    keys.contains(&items[place].0)
                        && items[..place].iter().all(|(key, _)| *key != items[place].0)
                };
                if (0..items.len()).all(is_asked) { Ok(()) } else { Err(OpError::WrongKeys) }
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

/// 292 years; larger values stand for "never".
const TIME_NS_MAX: u64 = 1 << 63;

/// Why an operation cannot be part of a history.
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

/// Operations, in any order. The store was empty before the first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    ops: Vec<Op>,
}

impl Recording {
    /// An empty history.
    #[must_use]
    pub fn new() -> Recording {
        Recording::default()
    }

    /// Adds an operation. Verdicts refer to it by its index.
    ///
    /// # Errors
    ///
    /// The operation contradicts itself.
    pub fn push(&mut self, op: Op) -> Result<(), OpError> {
        op.check()?;
        self.ops.push(op);
        Ok(())
    }

    #[must_use]
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Removes all positions and versions.
    #[must_use]
    pub fn without_positions(mut self) -> Recording {
        for op in &mut self.ops {
            op.position = None;
            op.version = None;
        }
        self
    }
}
