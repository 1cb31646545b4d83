//! The session table, which makes a retried write run only once (dissertation 6.3). It is part of
//! the replicated state: all nodes decide the same, from the log alone.
//!
//! A session opens with its first write. Its kept replies answer retried writes. An evicted session
//! can never return: the *horizon* is the highest index at which an evicted session was active, and
//! an unknown session born at or below it is refused. An unknown session born above the horizon has
//! never written: its write would have been active after its birth, so its eviction would have
//! raised the horizon above its birth.
//!
//! A session belongs to the user that has opened it. A full table evicts a session of the user with
//! the most, and raises only that user's horizon. So a user who opens many sessions evicts none of
//! another who has few.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use byteorder::{ByteOrder, LE};
use raft::{CoverageMarks, Index};
use smallvec::SmallVec;
use wire::client::Written;
use wire::command::{SessionId, WriteId};
use wire::limits::SESSION_WINDOW;
use wire::snapshot::{SavedHorizon, SavedSession};

use crate::limits::Bounds;
use crate::state::hash::{mix, mix_name};
use crate::state::snapshot::{Table, encoded};

#[derive(Default)]
pub(crate) struct Sessions {
    /// The sessions by id. They are boxed, because a third of the places in the tree are empty.
    table: Table<SessionId, Box<Session>>,
    /// The sessions in the order of eviction, each under the log index of one of its writes. A
    /// write changes nothing here: only an eviction needs the exact order, and `evict` restores it.
    /// Cluster time never falls, so all nodes evict the same sessions. At most one session is
    /// active at each index.
    by_activity: BTreeMap<Index, Activity>,
    /// The highest log index at which an evicted session was active. An unknown session that began
    /// at or below this index is refused.
    horizon: Index,
    /// For each user, the highest log index at which one of its evicted sessions was active, if
    /// that is above the common `horizon`.
    horizons: BTreeMap<Rc<str>, Index>,
    /// The keys of `by_activity`, grouped by user. Sessions that were opened without a user are
    /// under the empty name.
    by_user: BTreeMap<Rc<str>, BTreeSet<Index>>,
    digest: u64,
    /// The total number of replies that all sessions keep for retries.
    reply_count: usize,
    bounds: Bounds,
    coverage: CoverageMarks,
}

/// A session and the cluster time of one of its writes.
struct Activity {
    time_ms: u64,
    id: SessionId,
}

#[derive(Clone)]
struct Session {
    user: Rc<str>,
    last_active_index: Index,
    last_active_ms: u64,
    first_unanswered: u64,
    /// The results of recent writes with their sequence numbers, kept for retries. They are small
    /// and never contain values. Most sessions have one, which needs no allocation.
    replies: SmallVec<(u64, Written), 1>,
    /// The highest sequence number that has run. A write with a higher one is new, and needs no
    /// search.
    seq_max: u64,
}

impl Session {
    fn is_foreign(&self, user: &str) -> bool {
        !self.user.is_empty() && *self.user != *user
    }

    fn check(&self, write_id: &WriteId) -> Admission {
        let candidates = if write_id.seq <= self.seq_max { &self.replies[..] } else { &[] };
        match candidates.iter().find(|(seq, _)| *seq == write_id.seq) {
            Some((_, written)) => Admission::Repeated(*written),
            None => in_window(write_id, self.first_unanswered.max(write_id.first_unanswered)),
        }
    }

    /// Keeps the result of a finished write for retries. Returns the number of added replies, 0 or
    /// 1.
    fn keep(&mut self, write_id: &WriteId, written: Option<Written>) -> usize {
        let Some(written) = written else { return 0 };
        self.replies.push((write_id.seq, written));
        self.seq_max = self.seq_max.max(write_id.seq);
        1
    }
}

fn in_window(write_id: &WriteId, first_unanswered: u64) -> Admission {
    let in_window =
        write_id.seq >= first_unanswered.max(1) && write_id.seq - first_unanswered < SESSION_WINDOW;
    if in_window { Admission::Run } else { Admission::OutOfWindow }
}

/// The session table's decision whether a write may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The write is new, and may run.
    Run,
    /// The write has run before, with this result.
    Repeated(Written),
    /// The write must not run, because its session was evicted, or is unknown and too old to open.
    Expired,
    /// The write must not run, because its sequence number was answered long ago, or is too far
    /// ahead.
    OutOfWindow,
    /// The write must not run, because its session belongs to another user.
    Foreign,
}

impl Sessions {
    /// Decides whether the write at `index` may run, and opens its session if it is new. If the
    /// write may run, calls `run` and keeps its reply.
    ///
    /// `run` returns `None` if it has done only a part. Then call this again with the same
    /// arguments.
    pub(crate) fn admit(
        &mut self,
        user: &str,
        write_id: &WriteId,
        index: Index,
        time_ms: u64,
        run: impl FnOnce() -> Option<Written>,
    ) -> Admission {
        self.evict_idle(time_ms);
        let Some(session) = self.table.get_mut(&write_id.session) else {
            let admission = self.check(user, write_id);
            match admission {
                Admission::Run => {
                    self.reply_count +=
                        self.open(user, write_id, index, time_ms).keep(write_id, run())
                }
                // A first write may come from a client that knew only an old index. A later one
                // belongs to a session that existed and was evicted.
                _ if write_id.seq > 1 => {
                    self.coverage.mark("a session was evicted while its calls were in flight")
                }
                _ => self.coverage.mark("a call below the eviction horizon is refused"),
            }
            return admission;
        };
        if session.is_foreign(user) {
            return Admission::Foreign;
        }
        self.digest = self.digest.wrapping_sub(session_digest(write_id.session, session));
        session.last_active_index = index;
        session.last_active_ms = time_ms;
        if session.first_unanswered < write_id.first_unanswered {
            session.first_unanswered = write_id.first_unanswered;
            let kept = session.replies.len();
            session.replies.retain(|(seq, _)| *seq >= write_id.first_unanswered);
            if session.replies.len() < kept {
                self.reply_count -= kept - session.replies.len();
                self.coverage.mark("the lowest unanswered number drops kept replies");
            }
        }
        self.digest = self.digest.wrapping_add(session_digest(write_id.session, session));
        let admission = session.check(write_id);
        match admission {
            Admission::Run => self.reply_count += session.keep(write_id, run()),
            Admission::Repeated(_) => {
                self.coverage.mark("a call that is in the log twice runs once")
            }
            Admission::Expired | Admission::OutOfWindow | Admission::Foreign => {}
        }
        admission
    }

    /// Moves the coverage marks hit since the last call to `out`.
    pub(crate) fn take_coverage(&mut self, out: &mut Vec<&'static str>) {
        self.coverage.take(out);
    }

    /// Returns what `admit` would return now, without changes. With it a leader answers a retried
    /// write without logging it again.
    pub(crate) fn check(&self, user: &str, write_id: &WriteId) -> Admission {
        match self.table.get(&write_id.session) {
            Some(session) if session.is_foreign(user) => Admission::Foreign,
            Some(session) => session.check(write_id),
            None if write_id.birth_index <= *self.horizons.get(user).unwrap_or(&self.horizon) => {
                Admission::Expired
            }
            None => in_window(write_id, write_id.first_unanswered),
        }
    }

    /// Returns the lowest unanswered sequence number of a session, if it is open to `user`.
    pub(crate) fn first_unanswered(&self, user: &str, id: SessionId) -> Option<u64> {
        let session = self.table.get(&id).filter(|session| !session.is_foreign(user))?;
        Some(session.first_unanswered)
    }

    /// Returns the sessions whose clients may still retry their first write.
    pub(crate) fn with_first_write(&self) -> impl Iterator<Item = SessionId> {
        self.table.iter().filter(|(_, session)| session.first_unanswered == 1).map(|(id, _)| *id)
    }

    /// Returns this table with the limits of `bounds`.
    pub(crate) fn bounded(self, bounds: Bounds) -> Sessions {
        Sessions { bounds, ..self }
    }

    /// Creates an empty table that refuses sessions which began at or below the log index
    /// `horizon`.
    pub(crate) fn with_horizon(horizon: Index) -> Sessions {
        Sessions { horizon, ..Sessions::default() }
    }

    /// Adds a session from a snapshot. Returns false if it exists already, or another one was
    /// active at the same index.
    pub(crate) fn restore(&mut self, user: &str, saved: SavedSession) -> bool {
        let SavedSession { id, last_active_index, last_active_ms, first_unanswered, .. } = saved;
        let replies: SmallVec<_, _> =
            saved.replies.iter().map(|(ahead, written)| (saved.seq(*ahead), *written)).collect();
        let is_new =
            self.table.get(&id).is_none() && !self.by_activity.contains_key(&last_active_index);
        if is_new {
            let seq_max = replies.iter().map(|(seq, _)| *seq).max().unwrap_or(0);
            self.insert(
                id,
                Session {
                    user: self.shared_name(user),
                    last_active_index,
                    last_active_ms,
                    first_unanswered,
                    replies,
                    seq_max,
                },
            );
        }
        is_new
    }

    /// Returns the encoded records of the sessions as they are now. Later changes do not affect
    /// them.
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.table.clone().into_iter().map(|(id, session)| {
            let Session { last_active_index, last_active_ms, first_unanswered, .. } = *session;
            let relative = |&(seq, written): &(u64, Written)| {
                (u8::try_from(seq - first_unanswered).expect("it is within the window"), written)
            };
            let replies = session.replies.iter().map(relative).collect();
            let saved =
                SavedSession { id, last_active_index, last_active_ms, first_unanswered, replies };
            encoded(|out| saved.encode(&session.user, out))
        })
    }

    /// Returns the highest log index at which an evicted session was active. An unknown session
    /// that began at or below it counts as evicted.
    pub(crate) fn horizon(&self) -> Index {
        self.horizon
    }

    /// Returns for each user the highest log index at which one of its evicted sessions was active,
    /// if that is above the common `horizon`.
    pub(crate) fn horizons(&self) -> impl Iterator<Item = SavedHorizon> {
        self.horizons
            .iter()
            .map(|(user, horizon)| SavedHorizon { user: user.to_string(), horizon: *horizon })
    }

    pub(crate) fn restore_horizon(&mut self, saved: SavedHorizon) {
        self.horizons.insert(saved.user.into(), saved.horizon);
    }

    pub(crate) fn count(&self) -> u64 {
        self.table.len() as u64
    }

    /// Returns an upper bound for the length of all sessions in a snapshot.
    pub(crate) fn snapshot_len_max(&self) -> u64 {
        let names_len: usize =
            self.by_user.iter().map(|(user, sessions)| user.len() * sessions.len()).sum();
        (names_len
            + self.table.len() * size_of::<SavedSession>()
            + self.reply_count * size_of::<(u64, Written)>()) as u64
    }

    /// Returns a hash of everything that decides whether a write runs: the sessions with their last
    /// activity, and the log indexes up to which unknown sessions count as evicted.
    pub(crate) fn digest(&self) -> u64 {
        self.horizons
            .iter()
            .fold(self.digest.wrapping_add(self.horizon.0), |digest, (user, horizon)| {
                mix_name(digest ^ horizon.0, user)
            })
    }

    fn shared_name(&self, user: &str) -> Rc<str> {
        self.by_user.get_key_value(user).map_or_else(|| user.into(), |(name, _)| Rc::clone(name))
    }

    fn open(&mut self, user: &str, write_id: &WriteId, index: Index, time_ms: u64) -> &mut Session {
        if self.table.len() >= self.bounds.sessions_max {
            self.coverage.mark("a session is evicted for a new one");
            self.evict_of_largest_user();
        }
        let session = Session {
            user: self.shared_name(user),
            last_active_index: index,
            last_active_ms: time_ms,
            first_unanswered: write_id.first_unanswered,
            replies: SmallVec::new(),
            seq_max: 0,
        };
        self.insert(write_id.session, session)
    }

    fn insert(&mut self, id: SessionId, session: Session) -> &mut Session {
        self.digest = self.digest.wrapping_add(session_digest(id, &session));
        self.by_activity
            .insert(session.last_active_index, Activity { time_ms: session.last_active_ms, id });
        self.by_user.entry(Rc::clone(&session.user)).or_default().insert(session.last_active_index);
        self.reply_count += session.replies.len();
        self.table.entry(id).or_insert(Box::new(session))
    }

    fn evict_idle(&mut self, time_ms: u64) {
        while let Some((&place, activity)) = self.by_activity.first_key_value() {
            if time_ms.saturating_sub(activity.time_ms) <= self.bounds.session_idle_ms_max {
                return;
            }
            if self.evict(place) {
                self.raise_horizon(place);
            }
        }
    }

    /// Evicts the longest idle session of the user who has the most sessions.
    fn evict_of_largest_user(&mut self) {
        let (user, _) = self
            .by_user
            .iter()
            .max_by_key(|(_, sessions)| sessions.len())
            .expect("there are sessions");
        let user = Rc::clone(user);
        loop {
            let place = *self.by_user[&user].first().expect("it has sessions");
            if !self.evict(place) {
                continue;
            }
            if user.is_empty() {
                self.raise_horizon(place); // any user may have used it
            } else if self.horizon < place {
                self.horizons.insert(user, place);
            }
            return;
        }
    }

    fn raise_horizon(&mut self, index: Index) {
        self.horizon = self.horizon.max(index);
        self.horizons.retain(|_, horizon| index < *horizon);
    }

    /// Evicts the session at this place of `by_activity`. If it has been active since, moves it to
    /// its true place instead, and returns false.
    fn evict(&mut self, place: Index) -> bool {
        const SAME: &str = "all maps hold the same sessions";
        let id = self.by_activity.remove(&place).expect(SAME).id;
        let session = self.table.get(&id).expect(SAME);
        let of_user = self.by_user.get_mut(&session.user).expect(SAME);
        of_user.remove(&place);
        if place < session.last_active_index {
            self.by_activity.insert(
                session.last_active_index,
                Activity { time_ms: session.last_active_ms, id },
            );
            of_user.insert(session.last_active_index);
            return false;
        }
        if of_user.is_empty() {
            self.by_user.remove(&session.user);
        }
        let session = self.table.remove(&id).expect(SAME);
        self.reply_count -= session.replies.len();
        self.digest = self.digest.wrapping_sub(session_digest(id, &session));
        true
    }
}

fn session_digest(id: SessionId, session: &Session) -> u64 {
    let bytes = id.0.to_le_bytes();
    let low = LE::read_u64(&bytes);
    let high = LE::read_u64(&bytes[size_of::<u64>()..]);
    [high, session.last_active_index.0, session.first_unanswered]
        .into_iter()
        .fold(mix_name(mix(low), &session.user), |digest, part| mix(digest ^ part))
}

#[cfg(test)]
mod tests {
    use wire::client::WriteOutcome;
    use wire::limits::SESSIONS_MAX;

    use super::*;
    use crate::limits::SESSION_IDLE_MS_MAX;

    fn write_id(session: u128, birth: u64, seq: u64, first_unanswered: u64) -> WriteId {
        WriteId { session: SessionId(session), birth_index: Index(birth), seq, first_unanswered }
    }

    fn written(index: u64) -> Written {
        Written { outcome: WriteOutcome::Stored { version: 1 }, position: Index(index) }
    }

    fn run(sessions: &mut Sessions, write_id: &WriteId, index: u64, time_ms: u64) {
        assert_eq!(
            sessions.admit("", write_id, Index(index), time_ms, || Some(written(index))),
            Admission::Run
        );
    }

    fn never() -> Option<Written> {
        panic!("the write has run")
    }

    #[test]
    fn a_retried_write_gets_the_first_reply_and_does_not_run_again() {
        let mut sessions = Sessions::default();
        run(&mut sessions, &write_id(7, 1, 1, 1), 10, 0);
        run(&mut sessions, &write_id(7, 1, 2, 1), 11, 0);
        assert_eq!(
            sessions.admit("", &write_id(7, 1, 1, 1), Index(12), 0, never),
            Admission::Repeated(written(10))
        );
        assert_eq!(
            sessions.admit("", &write_id(7, 1, 2, 1), Index(13), 0, never),
            Admission::Repeated(written(11))
        );
        assert_eq!(sessions.count(), 1);
    }

    #[test]
    fn a_write_applied_in_slices_leaves_the_same_session_table_as_one_applied_at_once() {
        let mut in_parts = Sessions::default();
        let mut at_once = Sessions::default();
        for (write_id, index) in [(write_id(7, 1, 1, 1), 10), (write_id(7, 1, 2, 2), 11)] {
            assert_eq!(in_parts.admit("", &write_id, Index(index), 5, || None), Admission::Run);
            run(&mut in_parts, &write_id, index, 5);
            run(&mut at_once, &write_id, index, 5);
            assert_eq!(
                (in_parts.digest(), in_parts.check("", &write_id)),
                (at_once.digest(), Admission::Repeated(written(index)))
            );
        }
    }

    #[test]
    fn writes_within_the_session_window_may_be_applied_in_any_order() {
        let mut sessions = Sessions::default();
        for seq in [64, 2, 63, 1] {
            run(&mut sessions, &write_id(7, 1, seq, 1), 100 + seq, 0);
        }
        assert_eq!(
            sessions.admit("", &write_id(7, 1, 65, 1), Index(200), 0, never),
            Admission::OutOfWindow
        );
        run(&mut sessions, &write_id(7, 1, 65, 2), 201, 0);
    }

    #[test]
    fn an_acknowledged_write_is_forgotten_and_never_runs_again() {
        let mut sessions = Sessions::default();
        run(&mut sessions, &write_id(7, 1, 1, 1), 10, 0);
        run(&mut sessions, &write_id(7, 1, 2, 2), 11, 0);
        // A duplicate delayed by the network. The client has its reply, so the reply is no longer
        // kept. The write must not run.
        assert_eq!(
            sessions.admit("", &write_id(7, 1, 1, 1), Index(12), 0, never),
            Admission::OutOfWindow
        );
        assert_eq!(
            sessions.check("", &write_id(7, 1, 0, 0)),
            Admission::OutOfWindow,
            "numbers begin at 1"
        );
    }

    #[test]
    fn an_evicted_session_can_never_be_used_again() {
        let mut sessions = Sessions::default();
        let old = write_id(7, 5, 1, 1);
        run(&mut sessions, &old, 10, 0);
        run(&mut sessions, &write_id(8, 12, 1, 1), 20, SESSION_IDLE_MS_MAX + 1);
        assert_eq!((sessions.count(), sessions.horizon), (1, Index(10)));
        assert_eq!(
            sessions.admit("", &old, Index(21), SESSION_IDLE_MS_MAX + 1, never),
            Admission::Expired
        );
        assert_eq!(
            sessions.admit("", &write_id(9, 10, 1, 1), Index(22), SESSION_IDLE_MS_MAX + 1, never),
            Admission::Expired,
            "born at the horizon"
        );
        run(&mut sessions, &write_id(9, 11, 1, 1), 23, SESSION_IDLE_MS_MAX + 1);
    }

    #[test]
    fn the_idle_time_of_a_session_starts_at_its_last_write() {
        let mut sessions = Sessions::default();
        run(&mut sessions, &write_id(7, 1, 1, 1), 10, 0);
        run(&mut sessions, &write_id(7, 1, 2, 2), 11, SESSION_IDLE_MS_MAX);
        run(&mut sessions, &write_id(7, 1, 3, 3), 12, 2 * SESSION_IDLE_MS_MAX);
        assert_eq!(sessions.count(), 1);
    }

    #[test]
    fn at_the_limit_the_longest_idle_session_is_evicted() {
        let mut sessions = Sessions::default();
        for n in 0..SESSIONS_MAX as u64 {
            run(&mut sessions, &write_id(u128::from(n), 1, 1, 1), 10 + n, 0);
        }
        // session 0 is no longer the longest idle
        run(&mut sessions, &write_id(0, 1, 2, 2), 1_000_000, 0);
        run(&mut sessions, &write_id(u128::MAX, 900_000, 1, 1), 1_000_001, 0);
        assert_eq!((sessions.count(), sessions.horizon), (SESSIONS_MAX as u64, Index(11)));
        assert_eq!(sessions.check("", &write_id(1, 1, 1, 1)), Admission::Expired);
        assert_eq!(
            sessions.check("", &write_id(0, 1, 2, 2)),
            Admission::Repeated(written(1_000_000))
        );
    }

    /// After an eviction, a write that has run and a write that was lost both get `Expired`. The
    /// client learns that the write will never run, but not whether it has run.
    #[test]
    fn a_write_of_an_evicted_session_is_refused_whether_it_had_run_or_not() {
        let bounds = Bounds { sessions_max: 2, ..Bounds::default() };
        let mut sessions = Sessions::default().bounded(bounds);
        let ran = write_id(1, 5, 1, 1);
        let lost = write_id(2, 5, 1, 1);
        run(&mut sessions, &ran, 10, 0);
        for newer in 3..=5 {
            run(&mut sessions, &write_id(newer, 12, 1, 1), 10 + u64::try_from(newer).unwrap(), 0);
        }
        assert_eq!(
            [ran, lost].map(|write_id| sessions.admit("", &write_id, Index(20), 0, never)),
            [Admission::Expired; 2]
        );
    }

    #[test]
    fn smaller_limits_evict_sessions_sooner() {
        let bounds = Bounds { sessions_max: 2, session_idle_ms_max: 100, ..Bounds::default() };
        let mut sessions = Sessions::default().bounded(bounds);
        for n in 1..=3 {
            run(&mut sessions, &write_id(n, 1, 1, 1), 10 + u64::try_from(n).unwrap(), 0);
        }
        assert_eq!((sessions.count(), sessions.horizon), (2, Index(11)));
        run(&mut sessions, &write_id(4, 20, 1, 1), 30, 101);
        assert_eq!((sessions.count(), sessions.horizon), (1, Index(13)));
    }

    #[test]
    fn the_digest_changes_when_a_session_is_added_or_evicted() {
        let mut sessions = Sessions::default();
        run(&mut sessions, &write_id(7, 1, 1, 1), 10, 0);
        let one = sessions.digest();
        run(&mut sessions, &write_id(8, 1, 1, 1), 11, 0);
        assert_ne!(sessions.digest(), one);
        let mut again = Sessions::default();
        run(&mut again, &write_id(7, 1, 1, 1), 10, 0);
        assert_eq!(again.digest(), one);
    }

    #[test]
    fn a_full_table_of_sessions_that_wrote_once_takes_at_most_18_mib() {
        let mut sessions = Sessions::default();
        let mut random = 1_u128;
        let bytes = counting::kept_by(|| {
            for n in 0..100_000 {
                // Random ids, as clients draw them: ids in order would leave the tree's nodes half
                // full.
                random = random
                    .wrapping_mul(0x2d99_787f_d3a1_3c9d_ab54_9f1b_7a2e_c1c5)
                    .wrapping_add(0x5851_f42d_4c95_7f2d);
                run(&mut sessions, &write_id(random, 1 + n, 1, 1), 10 + n, 0);
            }
        });
        assert_eq!(sessions.count(), SESSIONS_MAX as u64);
        assert!(bytes <= 18 << 20, "{bytes} bytes, {} each", bytes / SESSIONS_MAX);
        assert!(
            bytes > SESSIONS_MAX * size_of::<Session>(),
            "{bytes} bytes: they were not counted"
        );
    }
}

/// Counts the memory that a thread has allocated and not freed.
#[cfg(test)]
pub(crate) mod counting {
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::cell::Cell;

    thread_local! {
        static KEPT: Cell<usize> = const { Cell::new(0) };
    }

    struct Counting;

    #[global_allocator]
    static COUNTING: Counting = Counting;

    /// Returns the memory that the system's allocator uses for `size` bytes: 8 bytes for itself, in
    /// steps of 16, at least 32.
    fn taken(size: usize) -> usize {
        (size + 8).next_multiple_of(16).max(32)
    }

    #[expect(
        unsafe_code,
        reason = "the only way to see every allocation; all work is handed to the system's \
                  allocator unchanged"
    )]
    // SAFETY: the system's allocator keeps the contract, and counting does not touch the allocated
    // memory.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            KEPT.set(KEPT.get().wrapping_add(taken(layout.size())));
            // SAFETY: as the caller promises.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
            KEPT.set(KEPT.get().wrapping_sub(taken(layout.size())));
            // SAFETY: as the caller promises.
            unsafe { System.dealloc(pointer, layout) }
        }
    }

    /// Bytes that `work` has allocated on this thread and not freed.
    pub(crate) fn kept_by(work: impl FnOnce()) -> usize {
        let before = KEPT.get();
        work();
        KEPT.get().wrapping_sub(before)
    }
}
