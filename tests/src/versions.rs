//! Conditional puts on one key, and a check whether their history is linearizable.
//!
//! Every successful put creates a new version, so the versions give the order of the calls: the put
//! that created version 7, then all calls that saw version 7, then the put that created version 8.
//! The history is linearizable exactly if no call that ended before another one began comes after
//! it in that order. There is no search, so "unknown" is not a possible verdict.

use std::collections::BTreeMap;
use std::time::Instant;

/// One call and its result.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    /// The time just before the call.
    pub began: Instant,
    /// The time just after the reply.
    pub ended: Instant,
    pub saw: CallResult,
}

/// The result of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallResult {
    /// The put took effect and created this version. The values of all puts are different.
    Put { version: u64, value: String },
    /// The put was refused.
    Refused {
        /// The expected version; 0: no such key.
        expected: u64,
        /// The actual version.
        found: u64,
    },
    /// A read; version 0 without a value: no such key.
    Read { version: u64, value: Option<String> },
}

impl Call {
    /// Its position in the order of all calls; calls that only saw the same version may be in any
    /// order.
    fn place(&self) -> u64 {
        match &self.saw {
            CallResult::Put { version, .. } => 2 * version,
            CallResult::Refused { found: version, .. } | CallResult::Read { version, .. } => {
                2 * version + 1
            }
        }
    }
}

/// Panics unless the history is linearizable. It must contain all calls for the key. Each must have
/// taken effect as its result says, once or not at all, at some moment between its beginning and
/// its end. Returns the version of the key.
#[track_caller]
pub fn check(calls: &[Call]) -> u64 {
    let mut puts = BTreeMap::new();
    for call in calls {
        if let CallResult::Put { version, value } = &call.saw
            && let Some(other) = puts.insert(*version, value)
        {
            panic!("version {version} was made twice: by {other:?} and by {value:?}");
        }
    }
    let last = puts.keys().last().copied().unwrap_or_default();
    if let Some(missing) = (1..=last).find(|version| !puts.contains_key(version)) {
        panic!(
            "{} puts were acknowledged, but nobody was told that theirs made version {missing} of \
             {last}",
            puts.len()
        );
    }
    for call in calls {
        match &call.saw {
            CallResult::Put { .. } => {}
            CallResult::Refused { expected, found } => {
                assert!(
                    found != expected && *found <= last,
                    "refused without a reason, the last version is {last}: {call:?}"
                );
            }
            CallResult::Read { version: 0, value } => assert_eq!(*value, None, "{call:?}"),
            CallResult::Read { version, value } => {
                assert_eq!(
                    puts.get(version).copied(),
                    value.as_ref(),
                    "not what was put as version {version}: {call:?}"
                );
            }
        }
    }
    let mut by_end: Vec<&Call> = calls.iter().collect();
    by_end.sort_by_key(|call| call.ended);
    let mut by_beginning: Vec<&Call> = calls.iter().collect();
    by_beginning.sort_by_key(|call| call.began);
    let (mut ended, mut newest): (_, Option<&Call>) = (by_end.into_iter().peekable(), None);
    for call in by_beginning {
        while let Some(over) = ended.next_if(|over| over.ended < call.began) {
            newest = newest.filter(|newest| newest.place() >= over.place()).or(Some(over));
        }
        if let Some(newest) = newest {
            assert!(
                newest.place() <= call.place(),
                "{newest:?} was over when {call:?} began, which saw an older state"
            );
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn put(version: u64, value: &str) -> CallResult {
        CallResult::Put { version, value: value.into() }
    }

    fn read(version: u64, value: Option<&str>) -> CallResult {
        CallResult::Read { version, value: value.map(Into::into) }
    }

    /// Checks calls, given with the milliseconds in which they began and ended.
    fn accepts(calls: &[(u64, u64, CallResult)]) -> bool {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let calls: Vec<Call> = calls
            .iter()
            .map(|(began, ended, saw)| Call {
                client: 0,
                began: at(*began),
                ended: at(*ended),
                saw: saw.clone(),
            })
            .collect();
        std::panic::catch_unwind(|| check(&calls)).is_ok()
    }

    #[test]
    fn the_version_check_detects_lost_duplicated_invented_stale_and_wrongly_refused_writes() {
        let refused = |expected, found| CallResult::Refused { expected, found };
        assert!(accepts(&[
            (0, 1, read(0, None)),
            (2, 3, put(1, "a")),
            (4, 5, read(1, Some("a"))),
            (6, 7, refused(0, 1))
        ]));
        assert!(
            accepts(&[(0, 9, put(1, "a")), (1, 2, read(1, Some("a"))), (3, 8, put(2, "b"))]),
            "seen before its client hears of it"
        );
        assert!(
            accepts(&[(0, 9, put(2, "b")), (0, 9, put(1, "a")), (0, 9, read(0, None))]),
            "calls at the same time have any order"
        );
        assert!(!accepts(&[(0, 1, put(1, "a")), (2, 3, put(1, "b"))]), "two winners");
        assert!(
            !accepts(&[(0, 1, put(1, "a")), (2, 3, put(3, "b"))]),
            "one took effect twice, or nobody was told of version 2"
        );
        assert!(
            !accepts(&[(0, 1, put(1, "a")), (2, 3, read(1, Some("b")))]),
            "a value that was never put"
        );
        assert!(
            !accepts(&[(0, 1, put(1, "a")), (2, 3, read(2, Some("a")))]),
            "a version that nobody made"
        );
        assert!(!accepts(&[(0, 1, put(1, "a")), (2, 3, read(0, None))]), "lost, or a stale read");
        assert!(
            !accepts(&[(0, 9, put(1, "a")), (1, 2, read(1, Some("a"))), (3, 4, read(0, None))]),
            "an older state after a newer one"
        );
        assert!(
            !accepts(&[(0, 1, put(2, "b")), (2, 3, put(1, "a"))]),
            "took effect before it began"
        );
        assert!(
            !accepts(&[(0, 1, put(1, "a")), (2, 3, refused(1, 1))]),
            "refused though it was as expected"
        );
        assert!(
            !accepts(&[(0, 1, put(1, "a")), (2, 3, refused(0, 2))]),
            "refused for a version that nobody made"
        );
    }
}
