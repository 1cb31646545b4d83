//! The lease, lock and watch events that clients report to the checkers of the workloads `registry`
//! and `locks`.

use std::fmt;

use serde::Serialize;

/// The maximum number of violations that a checker reports.
pub(crate) const VIOLATIONS_MAX: usize = 10;

/// A request or an observation of a client that concerns leases, locks or watches. A line of
/// `registry.jsonl` or `locks.jsonl`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    pub(crate) client: usize,
    /// When the request was sent, or `None` if its result is allowed to be stale, as that of a
    /// watch is.
    pub(crate) call_ns: Option<u64>,
    pub(crate) return_ns: u64,
    /// The log position in the reply. It is `None` if the reply has none, or if no reply came, in
    /// which case a write may still have taken effect.
    pub(crate) position: Option<u64>,
    #[serde(flatten)]
    pub(crate) what: EventKind,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub(crate) enum EventKind {
    /// A lease was granted. The event's log position is the id of the lease.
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
    /// A write was refused because this lease had expired or been revoked.
    Refused {
        lease: u64,
    },
    Put {
        key: String,
        value: String,
        lease: u64,
    },
    /// A key was put with a lease of its own. The event's log position is the id of that lease.
    PutWithTtl {
        key: String,
        value: String,
        ttl_ms: u64,
    },
    /// A read of one key or of all keys, or a report of all keys that a watcher knows.
    Read {
        key: Option<String>,
        found: Vec<KeyState>,
    },
    /// All changes after `since`, as a watcher received them.
    Changes {
        since: u64,
        changes: Vec<KeyState>,
    },
    /// A client requested, got, renewed, used or released a lock. The fencing token identifies its
    /// place in the lock's queue.
    Lock {
        lock: String,
        token: u64,
        step: LockStep,
    },
}

/// A step in a client's use of a lock, from joining the lock's queue to releasing it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LockStep {
    /// The client has joined the lock's queue, and `held` says whether it got the lock at once. Its
    /// place must not expire before `until_ns`.
    Claim {
        mode: LockMode,
        held: bool,
        until_ns: u64,
    },
    Renew {
        until_ns: u64,
    },
    /// The client has waited, and holds the lock now.
    Hold,
    /// A write that is guarded by the client's fencing token, and is refused unless that token
    /// holds the lock.
    Write {
        is_refused: bool,
    },
    /// The client has tried to release the lock or to leave its queue. `existed` says whether it
    /// still had a place there, and is `None` without a definite reply.
    Release {
        existed: Option<bool>,
    },
    /// After the last fault the client has waited for a long time, and did not get the lock.
    GiveUp,
}

/// The way in which a client asks to hold a lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LockMode {
    Exclusive,
    Shared,
    /// One of this many slots of a semaphore.
    Slots(u32),
}

/// A key after its last write, or a change of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct KeyState {
    pub(crate) key: String,
    /// The log position at which the key was written or deleted.
    pub(crate) position: u64,
    pub(crate) version: u64,
    /// The key's value, or `None` if it was deleted.
    pub(crate) value: Option<String>,
}

impl Event {
    /// Returns the keys and changes that the client received.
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
        if let Some(position) = self.position {
            write!(f, ", position {position}")?;
        }
        f.write_str(")")
    }
}

/// A log position, with the client event that is the evidence for the store's state at that
/// position.
#[derive(Clone, Copy)]
pub(crate) struct Observation<'e> {
    pub(crate) position: u64,
    pub(crate) event: &'e Event,
}

/// A lookup table from a log position to the first reply in which any client saw that position or a
/// higher one. The entry must have been applied by the time of that reply.
pub(crate) struct Known<'e> {
    /// The log positions that clients have seen, in ascending order, each with the earliest event
    /// that has this or a higher position.
    events: Vec<Observation<'e>>,
}

impl<'e> Known<'e> {
    pub(crate) fn new(events: &'e [Event]) -> Known<'e> {
        let mut events: Vec<Observation<'_>> = events
            .iter()
            .filter_map(|event| Some(Observation { position: event.position?, event }))
            .collect();
        events.sort_by_key(|seen| seen.position);
        for at in (1..events.len()).rev() {
            if events[at].event.return_ns < events[at - 1].event.return_ns {
                events[at - 1].event = events[at].event;
            }
        }
        Known { events }
    }

    /// Returns the earliest client event that proves that the log entry at `position` was applied.
    pub(crate) fn first(&self, position: u64) -> &'e Event {
        self.events[self.events.partition_point(|seen| seen.position < position)].event
    }
}

/// Describes the first stale reply, if there is one. A reply is stale if its log position is lower
/// than one that some client had seen before the request was sent.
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

/// Builds an event for a test, with times in milliseconds.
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
