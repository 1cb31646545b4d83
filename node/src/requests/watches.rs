//! Waiting watches: requests for changes that have not happened yet, of keys or of a claim of a
//! lock. A change finds the watches that it concerns. Then, or when its time is over, a watch
//! becomes a ready read, and its reply is made from the state.
//!
//! The node keeps nothing for a client between two requests.
//!
//! Answering many watches after every write would leave the writers little of the node's time. So
//! replies are delayed, and each then reports several changes. But that helps only while writes
//! follow each other closely: replies that fit into a pause of the writers are sent at once.

mod pauses; // the time that writers leave for watches

use std::collections::{BTreeMap, BTreeSet};

use pauses::Pauses;
use raft::Index;
use wire::Query;

use crate::limits::{WATCH_COUNTED_US, WATCH_PACE_PER_REPLY_US, WATCH_PACE_US, WATCH_WAIT_US_MAX};
use crate::requests::ranges::Ranges;
use crate::requests::reads::WaitingRead;
use crate::requests::request_id::{ClientId, RequestId};
use crate::state::history::History;
use crate::state::locks::ClaimId;
use crate::state::map::key::KeyRange;

/// The most entries whose changes are matched against the watches at once. Only a snapshot brings
/// more. Matching those would stall the node, so each watch then looks for its own changes.
const UNMATCHED_ENTRIES_MAX: u64 = 16_384;

/// The waiting watches, with indexes by key range, claim, deadline and client.
#[derive(Default)]
pub(crate) struct Watches {
    waiting: BTreeMap<u64, Watch>,
    last_id: u64,
    /// The ranges of the watches that wait for a change of keys.
    unchanged: Ranges,
    /// The watches that wait for a change of a claim (a place in a lock's queue, or a prefix
    /// reserved for a cache).
    claims: BTreeSet<(ClaimId, u64)>,
    /// The time at which each watch is answered, with its id.
    timers: BTreeSet<(u64, u64)>,
    /// The ids of the watches whose keys have changed, but whose replies are still held back.
    delayed: BTreeSet<u64>,
    pub(crate) pauses: Pauses,
    by_client: BTreeSet<(ClientId, u64)>,
    /// The log position up to which changes have been matched against the watches.
    seen: Index,
    /// The counts of recent replies to watches, which decide how long the next are delayed. They
    /// are kept for each user's `Account`, so that the busy watchers of one user do not slow those
    /// of another.
    replies: BTreeMap<u64, ReplyCount>,
}

/// Counts the replies with changes that one user's watches got, in the interval since `since_us`
/// and in earlier ones. The more there are, the longer the next replies are delayed.
#[derive(Default)]
struct ReplyCount {
    since_us: u64,
    count: u64,
    before: u64,
}

impl ReplyCount {
    /// How long a watch waits for further changes.
    fn pace_us(&mut self, now_us: u64) -> u64 {
        let passed_us = now_us.saturating_sub(self.since_us);
        if passed_us >= WATCH_COUNTED_US {
            let before =
                if passed_us < 2 * WATCH_COUNTED_US { (self.before + self.count) / 2 } else { 0 };
            *self = ReplyCount { since_us: now_us, count: 0, before };
        }
        (self.before * WATCH_PACE_PER_REPLY_US).clamp(WATCH_PACE_US, WATCH_COUNTED_US)
    }
}

struct Watch {
    request: RequestId,
    /// The query that the watch waits to answer, which is `Events` or `WaitLock`. The log position
    /// from which `Events` reads advances while its keys do not change.
    wanted: Query,
    is_changed: bool,
    /// The earliest time at which this watch reports a change while writers keep the node busy.
    paced_us: u64,
    due_us: u64,
}

impl Watches {
    /// Creates an empty set of watches. Their ids are counted from `seed`, which clients must not
    /// know, because the ids balance the tree of ranges.
    pub(crate) fn new(seed: u64) -> Watches {
        Watches { last_id: seed >> 1, ..Watches::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a watch of keys or of a lock, which waits up to `wait_us` for a change. `is_changed`
    /// says that it has something to report already. Otherwise its keys must be unchanged up to the
    /// last applied entry.
    pub(crate) fn wait(
        &mut self,
        request: RequestId,
        wanted: Query,
        is_changed: bool,
        wait_us: u64,
        now_us: u64,
    ) {
        let pace_us = if matches!(wanted, Query::Events(_)) {
            self.replies.entry(request.account().id).or_default().pace_us(now_us)
        } else {
            0
        };
        self.wait_at_least(pace_us, request, wanted, is_changed, wait_us, now_us);
    }

    /// Like `wait`, but a change is reported `pace_us` from now at the earliest.
    pub(crate) fn wait_at_least(
        &mut self,
        pace_us: u64,
        request: RequestId,
        wanted: Query,
        is_changed: bool,
        wait_us: u64,
        now_us: u64,
    ) {
        self.last_id += 1;
        let id = self.last_id;
        let wait_us = wait_us.min(WATCH_WAIT_US_MAX);
        let paced_us = now_us + wait_us.min(pace_us);
        let due_us = if is_changed { paced_us } else { now_us + wait_us };
        match &wanted {
            Query::Events(_) if is_changed => {
                self.delayed.insert(id);
            }
            _ if is_changed => {}
            Query::WaitLock { name, token, .. } => {
                self.claims.insert((ClaimId::new(name, *token), id));
            }
            wanted => self.unchanged.insert(range(wanted).from, range(wanted).to, id),
        }
        self.timers.insert((due_us, id));
        self.by_client.insert((request.client, id));
        self.waiting.insert(id, Watch { request, wanted, is_changed, paced_us, due_us });
    }

    /// Finds the watches whose keys have changed, after the state has advanced to `applied`.
    pub(crate) fn applied(&mut self, history: &History, applied: Index) {
        let seen = std::mem::replace(&mut self.seen, applied);
        if seen == applied {
            return;
        }
        self.pauses.written();
        if self.waiting.is_empty() {
            return;
        }
        let is_lost = |range: KeyRange<'_>| seen < history.oldest(range).position;
        if seen.0 + UNMATCHED_ENTRIES_MAX < applied.0 {
            let all = self.unchanged_where(|_, wanted| matches!(wanted, Query::Events(_)));
            for id in all {
                self.changed(id, seen);
            }
            return;
        }
        if is_lost(KeyRange::ALL) {
            // The history does not go back to `seen` for these keys, so the replies will say that.
            let lost = self.unchanged_where(|_, wanted| {
                matches!(wanted, Query::Events(_)) && is_lost(range(wanted))
            });
            for id in lost {
                self.changed(id, seen);
            }
        }
        let mut changed = Vec::new();
        for change in history.after(KeyRange::ALL, seen, 0) {
            self.unchanged.find(change.key, &mut |id| changed.push(id));
            for id in changed.drain(..) {
                self.changed(id, change.at.position.prev());
            }
        }
    }

    /// The watches that still wait for a change, and meet a condition.
    pub(crate) fn unchanged_where(
        &self,
        condition: impl Fn(&RequestId, &Query) -> bool,
    ) -> Vec<u64> {
        self.waiting
            .iter()
            .filter(|(_, watch)| !watch.is_changed && condition(&watch.request, &watch.wanted))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Answers these watches without waiting for a change.
    pub(crate) fn wake(&mut self, ids: Vec<u64>) {
        for id in ids {
            self.changed(id, self.seen);
        }
    }

    /// Wakes the watches of a claim (a place in a lock's queue, or a prefix reserved for a cache)
    /// whose state has changed.
    pub(crate) fn claim_changed(&mut self, claim: &ClaimId) {
        while let Some(&(_, id)) =
            self.claims.range((claim.clone(), 0)..=(claim.clone(), u64::MAX)).next()
        {
            self.changed(id, Index(0));
        }
    }

    /// Wakes all requests that wait for a lock or watch a cache's reservation, after this node has
    /// lost its leadership. Clients with a cache must ask the next leader, and the others may ask
    /// here again.
    pub(crate) fn leadership_lost(&mut self) {
        for (_, id) in std::mem::take(&mut self.claims) {
            self.changed(id, Index(0));
        }
    }

    /// Schedules the reply to a watch, whose first change comes after the position `unchanged`.
    fn changed(&mut self, id: u64, unchanged: Index) {
        let Some(watch) = self.waiting.get_mut(&id) else { return };
        watch.is_changed = true;
        skip_to(&mut watch.wanted, unchanged);
        remove_unchanged(&mut self.unchanged, &mut self.claims, &watch.wanted, id);
        self.timers.remove(&(watch.due_us, id));
        watch.due_us = watch.paced_us;
        self.timers.insert((watch.due_us, id));
        if matches!(watch.wanted, Query::Events(_)) {
            self.delayed.insert(id);
        }
    }

    pub(crate) fn is_due(&self, now_us: u64) -> bool {
        self.first_due(now_us).is_some()
    }

    /// Returns the id of a watch to answer now: one whose timer has expired, or else a delayed one
    /// if the writers pause long enough for all delayed replies.
    fn first_due(&self, now_us: u64) -> Option<u64> {
        let timer = self.timers.first().filter(|(due_us, _)| *due_us <= now_us);
        let released = || self.delayed.first().filter(|_| self.pauses.fit(self.delayed.len()));
        timer.map(|(_, id)| id).or_else(released).copied()
    }

    /// Returns the time at which the delayed replies can be sent if no write arrives until then.
    /// Returns `None` if there are no such replies, or if a write is under way.
    pub(crate) fn release_us(&self) -> Option<u64> {
        self.pauses.fit_at_us(self.delayed.len()).filter(|_| !self.delayed.is_empty())
    }

    /// The next watch to answer now.
    pub(crate) fn pop_due(&mut self, now_us: u64) -> Option<WaitingRead> {
        let id = self.first_due(now_us)?;
        let Watch { request, mut wanted, is_changed, .. } = self.remove(id)?;
        if is_changed && matches!(wanted, Query::Events(_)) {
            self.replies.entry(request.account().id).or_default().count += 1;
            self.pauses.replied();
        }
        if !is_changed {
            skip_to(&mut wanted, self.seen);
        }
        Some(WaitingRead::new(request, wanted))
    }

    /// Removes the watches of a client that has disconnected.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        while let Some(&(_, id)) = self.by_client.range((client, 0)..=(client, u64::MAX)).next() {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: u64) -> Option<Watch> {
        let watch = self.waiting.remove(&id)?;
        if !watch.is_changed {
            remove_unchanged(&mut self.unchanged, &mut self.claims, &watch.wanted, id);
        }
        self.timers.remove(&(watch.due_us, id));
        self.delayed.remove(&id);
        self.by_client.remove(&(watch.request.client, id));
        Some(watch)
    }
}

fn remove_unchanged(
    unchanged: &mut Ranges,
    claims: &mut BTreeSet<(ClaimId, u64)>,
    wanted: &Query,
    id: u64,
) {
    match wanted {
        Query::WaitLock { name, token, .. } => {
            claims.remove(&(ClaimId::new(name, *token), id));
        }
        wanted => unchanged.remove(range(wanted).from, id),
    }
}

fn range(wanted: &Query) -> KeyRange<'_> {
    let Query::Events(read) = wanted else { unreachable!("only keys and claims are watched") };
    KeyRange::of_events(read)
}

/// Advances a watch to `position`, up to which its keys have not changed.
fn skip_to(wanted: &mut Query, position: Index) {
    if let Query::Events(read) = wanted {
        read.since = read.since.max(Some(position));
    }
}

#[cfg(test)]
mod tests {
    use wire::{ChangeKind, EventsRead, RangeRead};

    use super::*;
    use crate::requests::reads::Wanted;
    use crate::state::history::change::Moment;

    fn at(position: u64) -> Moment {
        Moment { position: Index(position), time_ms: 0 }
    }

    const WAIT_US: u64 = 1_000_000;

    #[test]
    fn a_lock_waiter_with_a_minimum_delay_is_not_answered_before_that_delay() {
        let mut watches = Watches::default();
        let claim = ClaimId::new(b"app/", Index(7));
        watches.wait_at_least(100, request(1), wait_for(claim.clone()), false, WAIT_US, 0);
        assert!(!watches.is_due(100));
        watches.claim_changed(&claim);
        assert!(!watches.is_due(99) && watches.is_due(100));
    }

    fn wait_for(ClaimId { name, token }: ClaimId) -> Query {
        Query::WaitLock { name: name.to_vec(), token, wait_ms: 0, unused: false }
    }

    fn request(client: u64) -> RequestId {
        RequestId::of(client)
    }

    /// Makes a watch of the keys from `from` to `to`.
    fn keys(from: &[u8], to: &[u8], since: u64) -> Query {
        let keys = RangeRead { from: from.into(), to: Some(to.into()), ..RangeRead::default() };
        Query::Events(EventsRead::watch(keys, Index(since), 0))
    }

    /// The clients of all watches that are due, with the position from which each reply begins.
    fn due(watches: &mut Watches, now_us: u64) -> Vec<(u64, u64)> {
        let read = |WaitingRead { request, wanted }| match wanted {
            Wanted::Query(Query::Events(read)) => (request.client.0, read.since.unwrap().0),
            _ => panic!("only keys are watched here"),
        };
        std::iter::from_fn(|| watches.pop_due(now_us)).map(read).collect()
    }

    fn is_empty(watches: &Watches) -> bool {
        let Watches { waiting, claims, timers, delayed, by_client, .. } = watches;
        waiting.is_empty()
            && delayed.is_empty()
            && claims.is_empty()
            && timers.is_empty()
            && by_client.is_empty()
    }

    #[test]
    fn a_change_wakes_only_the_watches_whose_range_contains_its_key() {
        let mut watches = Watches::default();
        let mut history = History::default();
        watches.applied(&history, Index(4));
        for (client, (from, to)) in
            (1..).zip([(b"a", b"c"), (b"b", b"c"), (b"c", b"d"), (b"c", b"a")])
        {
            watches.wait(request(client), keys(from, to, 3), false, WAIT_US, 0);
        }
        for (position, key) in [(6, b"a"), (7, b"b"), (8, b"b")] {
            history.push(at(position), ChangeKind::Put, key, None, None, "");
        }
        watches.applied(&history, Index(9));
        assert_eq!(due(&mut watches, WATCH_PACE_US), [(1, 5), (2, 6)]);
        // The others learn that there was no change up to here.
        assert_eq!(due(&mut watches, WAIT_US - 1), []);
        assert_eq!(due(&mut watches, WAIT_US), [(3, 9), (4, 9)]);
        assert!(is_empty(&watches));
    }

    #[test]
    fn a_watch_delays_an_early_change_to_batch_it_with_later_ones() {
        let mut watches = Watches::default();
        let mut history = History::default();
        let all = || keys(b"", b"z", 0);
        watches.wait(request(1), all(), false, WAIT_US, 100);
        history.push(at(1), ChangeKind::Put, b"k", None, None, "");
        watches.applied(&history, Index(1));
        watches.wait(request(2), all(), true, WAIT_US, 200);
        watches.wait(request(3), all(), true, 0, 200);
        assert_eq!(due(&mut watches, 200), [(3, 0)], "it does not want to wait");
        assert_eq!(due(&mut watches, 99 + WATCH_PACE_US), []);
        assert_eq!(due(&mut watches, 100 + WATCH_PACE_US), [(1, 0)]);
        assert_eq!(due(&mut watches, 200 + WATCH_PACE_US), [(2, 0)]);
    }

    /// Returns 100 watches of the same key range, in which a key has changed after the writers had
    /// paused for `pause_us`.
    fn changed_after_a_pause(pause_us: u64) -> Watches {
        let mut watches = Watches::default();
        let mut history = History::default();
        for client in 0..100 {
            watches.wait(request(client), keys(b"", b"z", 0), false, WAIT_US, 0);
        }
        watches.pauses.sleep(true, 0);
        watches.pauses.wake(pause_us);
        history.push(at(1), ChangeKind::Put, b"k", None, None, "");
        watches.applied(&history, Index(1));
        watches
    }

    #[test]
    fn watches_are_answered_at_once_if_the_pause_before_the_write_was_long_enough_for_all() {
        let needed_us = 100 * crate::limits::WATCH_REPLY_US;
        assert!(needed_us < WATCH_PACE_US);
        assert_eq!(due(&mut changed_after_a_pause(needed_us), needed_us).len(), 100);
        assert_eq!(due(&mut changed_after_a_pause(needed_us - 1), needed_us), []);
    }

    #[test]
    fn delayed_replies_are_sent_as_soon_as_the_writers_have_paused_long_enough() {
        let needed_us = 100 * crate::limits::WATCH_REPLY_US;
        let mut watches = changed_after_a_pause(0);
        watches.pauses.sleep(false, 0);
        assert_eq!(watches.release_us(), None, "the node waits for its followers");
        watches.pauses.wake(500);
        watches.pauses.sleep(true, 500);
        assert_eq!(watches.release_us(), Some(500 + needed_us));
        watches.pauses.wake(500 + needed_us);
        assert_eq!(due(&mut watches, 500 + needed_us).len(), 100);
        assert!(is_empty(&watches));

        watches.wait(request(1), keys(b"", b"z", 0), true, WAIT_US, 500 + needed_us);
        assert!(!watches.is_due(500 + needed_us), "those replies have used up the pause");
    }

    #[test]
    fn the_batching_delay_of_watches_grows_under_load_and_resets_when_idle() {
        let mut replies = ReplyCount::default();
        assert_eq!(replies.pace_us(0), WATCH_PACE_US);
        replies.count = 200;
        assert_eq!(replies.pace_us(WATCH_COUNTED_US), 100 * WATCH_PACE_PER_REPLY_US);
        replies.count = 9_000;
        assert_eq!(replies.pace_us(2 * WATCH_COUNTED_US), WATCH_COUNTED_US);
        assert_eq!(replies.pace_us(4 * WATCH_COUNTED_US), WATCH_PACE_US);
    }

    #[test]
    fn a_lock_waiter_is_answered_at_once_when_the_state_of_its_lock_request_changes() {
        let mut watches = Watches::default();
        let claim = |token| ClaimId::new(b"lock", Index(token));
        for (client, token) in [(1, 5), (2, 6), (3, 5)] {
            watches.wait(request(client), wait_for(claim(token)), false, WAIT_US, 0);
        }
        watches.wait(request(4), wait_for(claim(7)), true, WAIT_US, 0);
        let mut answered = |changed: Option<u64>, now_us| {
            if let Some(token) = changed {
                watches.claim_changed(&claim(token));
            }
            std::iter::from_fn(|| watches.pop_due(now_us))
                .map(|read| read.request.client.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(answered(None, 0), [4]);
        assert_eq!(answered(Some(5), 1), [1, 3]);
        assert_eq!(answered(Some(8), WAIT_US - 1), [0; 0]);
        assert_eq!(answered(None, WAIT_US), [2]);
        assert!(is_empty(&watches));
    }

    #[test]
    fn installing_a_snapshot_without_history_wakes_waiting_watches() {
        let mut watches = Watches::default();
        watches.applied(&History::default(), Index(5));
        watches.wait(request(1), keys(b"a", b"b", 2), false, WAIT_US, 0);
        let installed = History::default().restarted(Index(9));
        watches.applied(&installed, Index(9));
        let answered = due(&mut watches, WATCH_PACE_US);
        assert_eq!(answered, [(1, 5)]);
    }

    #[test]
    fn watches_of_a_disconnected_client_are_removed() {
        let mut watches = Watches::default();
        for client in [1, 2, 1] {
            watches.wait(request(client), keys(b"a", b"b", 0), client == 2, WAIT_US, 0);
        }
        watches.client_gone(ClientId(1));
        assert_eq!(due(&mut watches, WAIT_US), [(2, 0)]);
        assert!(is_empty(&watches));
    }
}
