//! What clients did and saw besides the calls of the history: the input of the checkers of
//! `registry` and `locks`.

use std::fmt;

use serde::Serialize;

/// The maximum number of violations that a checker reports.
pub(crate) const WRONG_MAX: usize = 10;

/// What a client did or saw. A line of `registry.jsonl` or `locks.jsonl`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    pub(crate) client: usize,
    /// When the call began. `None`: the answer may show an older state.
    pub(crate) call_ns: Option<u64>,
    pub(crate) return_ns: u64,
    /// The position of the answer. `None`: it had none, or there was no answer, and a write may
    /// have happened.
    pub(crate) position: Option<u64>,
    #[serde(flatten)]
    pub(crate) what: EventKind,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub(crate) enum EventKind {
    /// The position is the id of the lease.
    Grant {
        ttl_ms: u64,
    },
    Keep {
        lease: u64,
        ttl_ms: u64,
    },
    Revoke {
        lease: u64,
    },
    /// A write was refused because this lease had ended.
    Refused {
        lease: u64,
    },
    Put {
        key: String,
        value: String,
        lease: u64,
    },
    /// The position is the id of the key's own lease.
    PutWithTtl {
        key: String,
        value: String,
        ttl_ms: u64,
    },
    /// A read of one key, or of all. Also what a watcher knows.
    Read {
        key: Option<String>,
        found: Vec<KeyState>,
    },
    /// All changes after `since`, as a watcher received them.
    Changes {
        since: u64,
        changes: Vec<KeyState>,
    },
    /// The token is that of a claim of this lock.
    Lock {
        lock: String,
        token: u64,
        step: LockStep,
    },
}

/// What happened to a claim of a lock.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LockStep {
    /// `held`: the lock was free. No other client may get it before `until_ns`.
    Claim {
        shared: bool,
        held: bool,
        until_ns: u64,
    },
    Renew {
        until_ns: u64,
    },
    /// The client has waited, and holds the lock now.
    Hold,
    /// A write that checks the token, and is refused if the claim does not hold the lock.
    Write {
        is_refused: bool,
    },
    /// `None`: no definite answer. `Some(false)`: the claim had ended before.
    Release {
        existed: Option<bool>,
    },
    /// After the last fault the client has waited for a long time, and did not get the lock.
    GiveUp,
}

/// A key after its last write, or a change of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct KeyState {
    pub(crate) key: String,
    /// Of the write, or of the end of the key.
    pub(crate) position: u64,
    pub(crate) version: u64,
    /// `None`: the key has ended.
    pub(crate) value: Option<String>,
}

impl Event {
    /// The keys and changes that the client received.
    pub(crate) fn keys(&self) -> &[KeyState] {
        if let EventKind::Read { found: keys, .. } | EventKind::Changes { changes: keys, .. } =
            &self.what
        {
            keys
        } else {
            &[]
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match &self.what {
            EventKind::Grant { .. } => "grant",
            EventKind::Keep { .. } => "keep",
            EventKind::Revoke { .. } => "revoke",
            EventKind::Refused { .. } => "refused write",
            EventKind::Put { .. } | EventKind::PutWithTtl { .. } => "put",
            EventKind::Read { .. } => "read",
            EventKind::Changes { .. } => "watch",
            EventKind::Lock { lock, token, step } => {
                write!(f, "{lock}, token {token}: ")?;
                match step {
                    LockStep::Claim { .. } => "claim",
                    LockStep::Renew { .. } => "renewal",
                    LockStep::Hold => "wait",
                    LockStep::Write { is_refused: false } => "write",
                    LockStep::Write { is_refused: true } => "refused write",
                    LockStep::Release { .. } => "release",
                    LockStep::GiveUp => "unsuccessful wait",
                }
            }
        };
        let s = |ns: u64| ns as f64 / 1e9;
        write!(f, "{what} of client {} (", self.client)?;
        if let Some(call_ns) = self.call_ns {
            write!(f, "sent at {:.6} s, ", s(call_ns))?;
        }
        write!(f, "answered at {:.6} s", s(self.return_ns))?;
        self.position.map_or(Ok(()), |position| write!(f, ", position {position}"))?;
        f.write_str(")")
    }
}

/// Shows when an entry of the log was applied: at the latest when any client received its position
/// or a higher one.
pub(crate) struct Known<'e> {
    /// The events with a position, in its order, each with the earliest of them from there on.
    events: Vec<(u64, &'e Event)>,
}

impl<'e> Known<'e> {
    pub(crate) fn new(events: &'e [Event]) -> Known<'e> {
        let mut events: Vec<(u64, &Event)> =
            events.iter().filter_map(|event| Some((event.position?, event))).collect();
        events.sort_by_key(|(position, _)| *position);
        for at in (1..events.len()).rev() {
            if events[at].1.return_ns < events[at - 1].1.return_ns {
                events[at - 1].1 = events[at].1;
            }
        }
        Known { events }
    }

    /// The first event that shows that the entry at this position was applied.
    pub(crate) fn first(&self, position: u64) -> &'e Event {
        self.events[self.events.partition_point(|(at, _)| *at < position)].1
    }
}

/// A call must not be answered with an older position than one that any client knew when it began.
pub(crate) fn real_time_violation(events: &[Event]) -> Option<String> {
    let mut by_return: Vec<&Event> =
        events.iter().filter(|event| event.position.is_some()).collect();
    by_return.sort_by_key(|event| event.return_ns);
    let mut by_call: Vec<&Event> =
        by_return.iter().copied().filter(|event| event.call_ns.is_some()).collect();
    by_call.sort_by_key(|event| event.call_ns);
    let mut returned = by_return.into_iter().peekable();
    let mut newest = None::<&Event>;
    by_call.into_iter().find_map(|event| {
        while let Some(before) = returned.next_if(|before| Some(before.return_ns) < event.call_ns) {
            newest = newest.into_iter().chain([before]).max_by_key(|event| event.position);
        }
        let newest = newest.filter(|newest| newest.position > event.position)?;
        Some(format!("{event} is stale: it was sent after {newest}"))
    })
}

/// An event of a hand-written run.
#[cfg(test)]
pub(crate) fn event(
    client: usize,
    call_ms: Option<u64>,
    return_ms: u64,
    position: u64,
    what: EventKind,
) -> Event {
    let ns = |ms: u64| ms * 1_000_000;
    Event {
        client,
        call_ns: call_ms.map(ns),
        return_ns: ns(return_ms),
        position: Some(position),
        what,
    }
}
