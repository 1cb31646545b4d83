//! Errors of unauthenticated connections, counted by address. An address with too many is blocked
//! for a while.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::server::limits::{GREETINGS_FAILED_MAX, SOURCES_MAX};

pub(crate) struct ErrorLimits {
    /// The number of times that a client has shown a token that no user has. They block nobody: a
    /// token cannot be guessed, and other clients may have the same address.
    pub(crate) wrong_tokens: u64,
    /// Connections that failed before their greeting, by `ListenerKind`.
    pub(crate) greetings: [AddressErrors; 2],
}

impl Default for ErrorLimits {
    fn default() -> ErrorLimits {
        let errors = |max, period| AddressErrors { max, period, sources: BTreeMap::new() };
        ErrorLimits {
            wrong_tokens: 0,
            greetings: [(); 2].map(|()| errors(GREETINGS_FAILED_MAX, Duration::from_secs(1))),
        }
    }
}

/// Counts the recent errors of each IP address, in order to block addresses with too many.
pub(crate) struct AddressErrors {
    /// The number of errors that blocks an address until `period` has passed since the first of
    /// them.
    max: u32,
    period: Duration,
    sources: BTreeMap<IpAddr, Window>,
}

/// The errors of one address in its current period.
struct Window {
    since: Instant,
    count: u32,
}

impl AddressErrors {
    pub(crate) fn is_blocked(&self, source: IpAddr, now: Instant) -> bool {
        let is_recent = |since: Instant| now.duration_since(since) < self.period;
        self.sources
            .get(&source)
            .is_some_and(|window| window.count >= self.max && is_recent(window.since))
    }

    pub(crate) fn add(&mut self, source: IpAddr, now: Instant) {
        let AddressErrors { period, sources, .. } = self;
        if sources.len() >= SOURCES_MAX {
            sources.retain(|_, window| now.duration_since(window.since) < *period);
        }
        if sources.len() >= SOURCES_MAX {
            sources.clear(); // this many addresses are not a single attacker
        }
        let Window { since, count } =
            sources.entry(source).or_insert(Window { since: now, count: 0 });
        if now.duration_since(*since) >= *period {
            *since = now;
            *count = 0;
        }
        *count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ip_address_with_many_failed_greetings_is_blocked_for_a_while_and_others_are_not() {
        let [mut wrong, _] = ErrorLimits::default().greetings;
        let start = Instant::now();
        let [guesser, other] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        for _ in 0..GREETINGS_FAILED_MAX {
            assert!(!wrong.is_blocked(guesser, start));
            wrong.add(guesser, start);
        }
        assert!(wrong.is_blocked(guesser, start) && !wrong.is_blocked(other, start));
        let later = start + wrong.period;
        assert!(!wrong.is_blocked(guesser, later));
        wrong.add(guesser, later);
        assert!(!wrong.is_blocked(guesser, later), "counted anew");
    }

    #[test]
    fn the_number_of_tracked_addresses_is_bounded() {
        let [mut wrong, _] = ErrorLimits::default().greetings;
        let start = Instant::now();
        for number in 0..=SOURCES_MAX {
            wrong.add(IpAddr::from(u32::try_from(number).unwrap().to_be_bytes()), start);
        }
        assert_eq!(wrong.sources.len(), 1);
    }
}
