//! Checks the workload `locks`: one client at a time holds a lock, or several that share it, or as
//! many as a semaphore has slots, and no client loses a lock early.
//!
//! A claim held its lock at the position of its token, if the lock was free, and at the position of
//! every write that checked the token. In the order of the log the tokens must not fall; only
//! shared claims may alternate, and those of a semaphore. So a claim has ended once a later one
//! holds the lock, unless the two can hold it together.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::findings::Findings;
use crate::exit::Exit;
use crate::run::clients::events::{
    Event, EventKind, Known, LockMode, LockStep, VIOLATIONS_MAX, real_time_violation,
};

/// The numbers of acquisitions, renewals and refused writes that a run has checked.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Tested {
    /// The number of lock requests that were granted.
    held: usize,
    /// The number of granted requests that were for a slot of a semaphore.
    slots: usize,
    renewals: usize,
    /// The number of writes that were refused because the client had lost or released its lock.
    refused: usize,
}

impl fmt::Display for Tested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tested { held, slots, renewals, refused } = self;
        write!(
            f,
            "whether locks exclude other clients (acquired: {held}, slots of a semaphore among \
             them: {slots}, renewals: {renewals}, refused writes of former holders: {refused})"
        )
    }
}

/// Checks the events of the workload `locks`, and adds any problems to `found`.
pub(crate) fn judge(events: &[Event], found: &mut Findings) -> Tested {
    let judge = Judge::new(events);
    let mut wrong: Vec<String> = real_time_violation(events).into_iter().collect();
    wrong.extend(judge.order());
    wrong.extend(judge.excess_holders());
    wrong.extend(judge.uses_after_the_end());
    wrong.extend(judge.early_ends());
    wrong.truncate(VIOLATIONS_MAX);
    found.wrong(wrong);
    found.extend(Exit::Late, judge.starved_waiters());
    let count = |is: fn(&LockStep) -> bool| steps(events).filter(|(_, step, _)| is(step)).count();
    let held = judge.claims.values().filter(|claim| claim.held.is_some());
    let tested = Tested {
        held: held.clone().count(),
        slots: held.filter(|claim| matches!(claim.mode, LockMode::Slots(_))).count(),
        renewals: count(|step| matches!(step, LockStep::Renew { .. })),
        refused: count(|step| matches!(step, LockStep::Write { is_refused: true })),
    };
    if tested.held == 0 || tested.renewals == 0 || tested.refused == 0 {
        found.push(
            Exit::Inconclusive,
            "no lock was held, or none was renewed, or no write was refused".into(),
        );
    }
    tested
}

/// The identity of a client's place in a lock's queue: the lock's name and the fencing token.
type ClaimId<'e> = (&'e str, u64);

fn steps(events: &[Event]) -> impl Iterator<Item = (ClaimId<'_>, &LockStep, &Event)> {
    events.iter().filter_map(|event| match &event.what {
        EventKind::Lock { lock, token, step } => Some(((lock.as_str(), *token), step, event)),
        _ => None,
    })
}

struct Judge<'e> {
    events: &'e [Event],
    claims: BTreeMap<ClaimId<'e>, Claim<'e>>,
    /// The known holders of the locks, by lock name and log position.
    holders: BTreeMap<(&'e str, u64), Holder<'e>>,
}

/// The fencing token of a lock's holder, and a client event that proves that it held the lock.
struct Holder<'e> {
    token: u64,
    event: &'e Event,
}

struct Claim<'e> {
    mode: LockMode,
    /// The time before which the client's place in the lock's queue must not expire.
    until_ns: u64,
    /// The lock request or renewal whose TTL determines the earliest allowed expiry, `until_ns`.
    renewal: &'e Event,
    /// When the client sent its request to release the lock or to leave its queue.
    released_ns: Option<u64>,
    /// The first event that shows that this lock request was granted.
    held: Option<&'e Event>,
    /// The first event that shows that the client's place in the lock's queue has expired or was
    /// released.
    ended: Option<&'e Event>,
}

/// Keeps the earlier of two events.
fn note<'e>(first: &mut Option<&'e Event>, event: Option<&'e Event>) {
    *first = first.iter().copied().chain(event).min_by_key(|event| event.return_ns);
}

/// Returns whether claims with these modes never hold a lock together.
fn conflict(one: LockMode, other: LockMode) -> bool {
    one != other || one == LockMode::Exclusive
}

impl<'e> Judge<'e> {
    fn new(events: &'e [Event]) -> Judge<'e> {
        let mut judge = Judge { events, claims: BTreeMap::new(), holders: BTreeMap::new() };
        for (id, step, event) in steps(events) {
            if let LockStep::Claim { mode, until_ns, .. } = step {
                judge.claims.insert(
                    id,
                    Claim {
                        mode: *mode,
                        until_ns: *until_ns,
                        renewal: event,
                        released_ns: None,
                        held: None,
                        ended: None,
                    },
                );
            }
        }
        for (id, step, event) in steps(events) {
            let Some(claim) = judge.claims.get_mut(&id) else { continue };
            match step {
                LockStep::Renew { until_ns } if claim.until_ns < *until_ns => {
                    claim.until_ns = *until_ns;
                    claim.renewal = event;
                }
                LockStep::Hold => note(&mut claim.held, Some(event)),
                LockStep::Write { is_refused: true } => note(&mut claim.ended, Some(event)),
                LockStep::Release { existed } => {
                    claim.released_ns = event.call_ns.filter(|_| *existed != Some(false));
                    note(&mut claim.ended, existed.map(|_| event));
                }
                LockStep::Claim { held: true, .. } | LockStep::Write { is_refused: false } => {
                    let (lock, token) = id;
                    if let Some(position) = event.position {
                        judge.holders.insert((lock, position), Holder { token, event });
                    }
                }
                LockStep::Claim { .. } | LockStep::Renew { .. } | LockStep::GiveUp => {}
            }
        }
        // The value is the token of the writer. So watchers also show the writes whose clients got
        // no answer.
        for event in events {
            for state in event.keys() {
                if let Some(token) = state.value.as_ref().and_then(|value| value.parse().ok()) {
                    judge
                        .holders
                        .entry((&state.key, state.position))
                        .or_insert(Holder { token, event });
                }
            }
        }
        judge.find_ends();
        judge
    }

    /// Finds for each claim (a client's place in a lock's queue) the first event that proves that
    /// it has expired or was released. A later claim holding the lock is such a proof, unless the
    /// two can hold it together.
    fn find_ends(&mut self) {
        let known = Known::new(self.events);
        for ((lock, position), Holder { token, .. }) in &self.holders {
            if let Some(claim) = self.claims.get_mut(&(*lock, *token)) {
                note(&mut claim.held, Some(known.first(*position)));
            }
        }
        // By lock and mode: the first event that shows that a later claim held the lock.
        let mut later: BTreeMap<&str, BTreeMap<LockMode, Option<&Event>>> = BTreeMap::new();
        for ((lock, _), claim) in self.claims.iter_mut().rev() {
            let later = later.entry(lock).or_default();
            for (mode, held) in &*later {
                note(&mut claim.ended, held.filter(|_| conflict(claim.mode, *mode)));
            }
            note(later.entry(claim.mode).or_default(), claim.held);
        }
    }

    /// Returns a violation for each fencing token that held a lock after a higher token did, unless
    /// the two can hold it together. Each token is reported once.
    fn order(&self) -> impl Iterator<Item = String> {
        let mut wrong = BTreeMap::new();
        let mut highest = BTreeMap::<&str, BTreeMap<LockMode, Holder<'_>>>::new();
        for ((lock, position), Holder { token, event }) in &self.holders {
            let Some(claim) = self.claims.get(&(*lock, *token)) else { continue };
            let highest = highest.entry(lock).or_default();
            if let Some((_, Holder { token: later, event: other })) = highest
                .iter()
                .find(|(mode, other)| conflict(claim.mode, **mode) && *token < other.token)
            {
                let why = || {
                    format!(
                        "{lock}: token {token} held it at position {position} ({event}), after \
                         token {later} ({other})"
                    )
                };
                wrong.entry((lock, token)).or_insert_with(why);
            }
            let last = highest.entry(claim.mode).or_insert(Holder { token: *token, event });
            if last.token < *token {
                *last = Holder { token: *token, event };
            }
        }
        wrong.into_values()
    }

    /// Returns a violation for each fencing token that held a semaphore while lower tokens had all
    /// its slots. Each token is reported once.
    ///
    /// A lower token that holds the semaphore at a later position was in the queue all the time.
    /// Since nobody is overtaken, it had a slot already.
    fn excess_holders(&self) -> impl Iterator<Item = String> {
        let mut wrong = BTreeMap::new();
        // By lock: the tokens that were made by this position, and hold a slot then or later.
        let mut lasting = BTreeMap::<&str, BTreeSet<u64>>::new();
        for ((lock, position), Holder { token, event }) in self.holders.iter().rev() {
            let claim = self.claims.get(&(*lock, *token));
            let Some(LockMode::Slots(slots)) = claim.map(|claim| claim.mode) else { continue };
            let lasting = lasting.entry(lock).or_default();
            lasting.retain(|other| other <= position);
            lasting.insert(*token);
            let others = Vec::from_iter(lasting.range(..token));
            if slots as usize <= others.len() {
                let why = format!(
                    "{lock}: token {token} held it at position {position} ({event}), although \
                     tokens {others:?} had all its {slots} slots"
                );
                wrong.insert((lock, token), why);
            }
        }
        wrong.into_values()
    }

    /// Returns a violation for each lock renewal or guarded write that succeeded although its
    /// fencing token was already known to have expired or been released.
    fn uses_after_the_end(&self) -> Vec<String> {
        let uses = steps(self.events).filter(|(_, step, _)| {
            matches!(step, LockStep::Renew { .. } | LockStep::Write { is_refused: false })
        });
        let wrong = uses.filter_map(|(id, _, event)| {
            let ended = self.claims.get(&id)?.ended?;
            (Some(ended.return_ns) < event.call_ns)
                .then(|| format!("{event}, but the claim had ended: {ended}"))
        });
        wrong.collect()
    }

    /// Returns a violation for each client that lost a lock, or its place in the queue, before its
    /// TTL was over and without releasing it.
    fn early_ends(&self) -> Vec<String> {
        let wrong = self.claims.iter().filter_map(|((lock, token), claim)| {
            let Claim { until_ns, renewal, .. } = *claim;
            let ended = claim.ended?;
            let is_released =
                claim.released_ns.is_some_and(|released_ns| released_ns <= ended.return_ns);
            let early_ms = until_ns.saturating_sub(ended.return_ns) as f64 / 1e6;
            (ended.return_ns < until_ns && !is_released).then(|| {
                format!(
                    "{lock}, token {token}: ended {early_ms:.3} ms too early: last renewed by \
                     {renewal}; known from {ended}"
                )
            })
        });
        wrong.collect()
    }

    /// Returns a message for each client that never got its lock although it kept renewing its
    /// place in the queue.
    fn starved_waiters(&self) -> impl Iterator<Item = String> {
        steps(self.events).filter(|(_, step, _)| matches!(step, LockStep::GiveUp)).filter_map(
            |(id, _, event)| {
                let Claim { until_ns, renewal, .. } = *self.claims.get(&id)?;
                (event.return_ns < until_ns)
                    .then(|| format!("{event}, although the claim was renewed: {renewal}"))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::clients::events::{KeyState, event};

    const LOCK: &str = "lock/0";
    const WRITE: LockStep = LockStep::Write { is_refused: false };
    const REFUSED: LockStep = LockStep::Write { is_refused: true };
    const RELEASE: LockStep = LockStep::Release { existed: Some(true) };

    fn claim(shared: bool, held: bool, until_ms: u64) -> LockStep {
        let mode = if shared { LockMode::Shared } else { LockMode::Exclusive };
        LockStep::Claim { mode, held, until_ns: until_ms * 1_000_000 }
    }

    fn renew(until_ms: u64) -> LockStep {
        LockStep::Renew { until_ns: until_ms * 1_000_000 }
    }

    /// Builds a lock event whose reply came after a millisecond. A `position` of 0 stands for none.
    fn step(client: usize, call_ms: u64, position: u64, token: u64, step: LockStep) -> Event {
        let event = event(
            client,
            Some(call_ms),
            call_ms + 1,
            position,
            EventKind::Lock { lock: LOCK.into(), token, step },
        );
        Event { position: event.position.filter(|position| *position > 0), ..event }
    }

    /// Returns the events of a correct run. Client 1 releases the lock, client 2 gets it and pauses
    /// until its TTL is over, and then clients 3 and 4 share the lock.
    fn good() -> Vec<Event> {
        vec![
            step(1, 0, 5, 5, claim(false, true, 1_000)),
            step(1, 10, 6, 5, WRITE),
            step(2, 20, 7, 7, claim(false, false, 1_020)),
            step(1, 300, 0, 5, renew(1_300)),
            step(1, 400, 0, 5, RELEASE),
            step(2, 401, 0, 7, LockStep::Hold),
            step(2, 410, 10, 7, WRITE),
            step(1, 420, 11, 5, REFUSED),
            step(3, 500, 12, 12, claim(true, false, 1_500)),
            step(4, 510, 13, 13, claim(true, false, 1_510)),
            step(3, 1_030, 20, 12, WRITE),
            step(4, 1_032, 21, 13, WRITE),
            step(3, 1_034, 22, 12, WRITE),
            step(2, 1_036, 23, 7, REFUSED),
        ]
    }

    fn wrong(events: &[Event]) -> Vec<String> {
        let mut found = Findings::default();
        judge(events, &mut found);
        found.all.into_iter().map(|finding| finding.why).collect()
    }

    #[test]
    fn released_expired_and_shared_locks_are_no_violation() {
        let mut found = Findings::default();
        let tested = judge(&good(), &mut found);
        assert_eq!(
            (tested, found.all),
            (Tested { held: 4, slots: 0, renewals: 1, refused: 2 }, vec![])
        );
    }

    /// Replaces or adds events in the correct run, and returns the checker's findings.
    fn with(events: impl IntoIterator<Item = (usize, Event)>) -> String {
        let mut all = good();
        for (place, event) in events {
            if place < all.len() { all[place] = event } else { all.push(event) }
        }
        wrong(&all).join("\n")
    }

    const NEW: usize = usize::MAX;

    #[test]
    fn a_write_with_a_superseded_fencing_token_is_a_violation() {
        let all = with([(7, step(1, 420, 11, 5, WRITE))]);
        assert!(all.contains("lock/0: token 5 held it at position 11"), "{all}");
    }

    #[test]
    fn two_exclusive_lock_holders_at_once_are_a_violation() {
        // Client 1 has not yet released the lock, and both write in turns.
        let all = with([(NEW, step(2, 200, 8, 7, WRITE)), (NEW, step(1, 210, 9, 5, WRITE))]);
        assert!(all.contains("lock/0: token 5 held it at position 9"), "{all}");
    }

    #[test]
    fn an_exclusive_holder_alongside_a_shared_holder_is_a_violation() {
        let all = with([(9, step(4, 510, 13, 13, claim(false, false, 1_510)))]);
        assert!(all.contains("lock/0: token 12 held it at position 22"), "{all}");
    }

    /// Returns the findings for a run that goes on after the shared holders have expired: tokens 30
    /// to 32 ask for one of two slots, and then these tokens write, in this order.
    fn with_writers_under_two_slots(tokens: &[u64]) -> String {
        let slot = LockStep::Claim { mode: LockMode::Slots(2), held: false, until_ns: 0 };
        let claims = (30..33).map(|token| step(5, 2_000 + 2 * token, token, token, slot.clone()));
        let write =
            |(position, token): (u64, &u64)| step(5, 2_000 + 2 * position, position, *token, WRITE);
        with(claims.chain((40..).zip(tokens).map(write)).map(|event| (NEW, event)))
    }

    #[test]
    fn holders_of_a_semaphore_may_alternate_but_not_outnumber_its_slots() {
        assert_eq!(with_writers_under_two_slots(&[31, 30, 31, 32, 30, 32]), "");
        let all = with_writers_under_two_slots(&[30, 31, 32, 30, 31]);
        assert!(all.starts_with("lock/0: token 32 held it at position 42"), "{all}");
        assert!(all.ends_with("tokens [30, 31] had all its 2 slots"), "{all}");
    }

    #[test]
    fn a_shared_holder_alongside_a_holder_of_a_slot_is_a_violation() {
        let all = with_writers_under_two_slots(&[30, 13]);
        assert!(all.contains("lock/0: token 13 held it at position 41"), "{all}");
    }

    #[test]
    fn a_write_by_a_former_holder_is_a_violation_even_if_only_a_watcher_saw_it() {
        let state =
            KeyState { key: LOCK.into(), position: 15, version: 4, value: Some("5".into()) };
        let all = with([(
            NEW,
            event(5, None, 600, 16, EventKind::Changes { since: 14, changes: vec![state] }),
        )]);
        assert!(all.contains("lock/0: token 5 held it at position 15 (watch of client 5"), "{all}");
    }

    #[test]
    fn using_a_released_fencing_token_is_a_violation_even_without_a_new_lock_holder() {
        let release = || (NEW, step(4, 1_040, 0, 13, RELEASE));
        let all = with([release(), (NEW, step(4, 1_050, 30, 13, WRITE))]);
        assert!(
            all.starts_with("lock/0, token 13: write of client 4")
                && all.contains("but the claim had ended: lock/0, token 13: release"),
            "{all}"
        );
        let all = with([release(), (NEW, step(4, 1_050, 0, 13, renew(2_050)))]);
        assert!(all.starts_with("lock/0, token 13: renewal of client 4"), "{all}");
    }

    #[test]
    fn granting_a_lock_to_another_client_before_it_expires_is_a_violation() {
        // Client 2 had renewed the lock, which clients 3 and 4 got nevertheless.
        let all = with([(NEW, step(2, 600, 0, 7, renew(1_600)))]);
        assert!(
            all.starts_with(
                "lock/0, token 7: ended 569.000 ms too early: last renewed by lock/0, token 7: \
                 renewal"
            ),
            "{all}"
        );
        // Client 1 had not released it yet.
        let all = with([(4, step(1, 403, 0, 5, RELEASE))]);
        assert!(all.starts_with("lock/0, token 5: ended 898.000 ms too early"), "{all}");
    }

    #[test]
    fn a_lock_that_expires_early_is_a_violation_even_without_a_new_holder() {
        let all = with([(12, step(3, 1_034, 22, 12, REFUSED))]);
        assert!(all.starts_with("lock/0, token 12: ended 465.000 ms too early"), "{all}");
        let all = with([(NEW, step(3, 1_040, 0, 12, LockStep::Release { existed: Some(false) }))]);
        assert!(all.starts_with("lock/0, token 12: ended 459.000 ms too early"), "{all}");
    }

    #[test]
    fn a_waiter_that_stays_in_the_queue_but_never_gets_the_lock_is_reported() {
        let mut events = good();
        events.push(step(5, 1_100, 31, 31, claim(false, false, 2_100)));
        events.push(step(5, 31_999, 0, 31, LockStep::GiveUp));
        assert_eq!(wrong(&events), [""; 0], "its claim had ended");
        events.push(step(5, 31_500, 0, 31, renew(32_500)));
        assert!(
            wrong(&events)[0].starts_with("lock/0, token 31: unsuccessful wait of client 5"),
            "{:?}",
            wrong(&events)
        );
    }

    #[test]
    fn a_reply_with_a_lower_log_position_than_an_earlier_reply_is_a_violation() {
        let all = with([(8, step(3, 500, 9, 9, claim(true, false, 1_500)))]);
        assert!(all.contains("is stale: it was sent after"), "{all}");
    }

    #[test]
    fn a_lock_run_without_a_refused_write_is_inconclusive() {
        let events: Vec<Event> = good()
            .into_iter()
            .filter(|event| {
                !matches!(
                    &event.what,
                    EventKind::Lock { step: LockStep::Write { is_refused: true }, .. }
                )
            })
            .collect();
        assert_eq!(
            wrong(&events),
            ["no lock was held, or none was renewed, or no write was refused"]
        );
    }
}
