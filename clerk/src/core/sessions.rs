//! The sessions of a clerk: the sequence numbers of writes, and which replies the cluster may
//! forget.

use std::collections::{BTreeMap, BTreeSet};

use raft::Index;
use wire::command::{SessionId, WriteId};
use wire::limits::SESSION_WINDOW;

/// The sessions with writes in flight, and the one for new writes.
#[derive(Debug)]
pub(super) struct Sessions {
    /// The id of the next session. The first is random, and later ones count up, so that the core
    /// needs no random source.
    next: SessionId,
    /// The highest log index known to be applied, which the next session records as its beginning.
    known_index: Index,
    current: Option<SessionId>,
    /// Whether the current session continues even after a write of unknown outcome.
    held: bool,
    sessions: BTreeMap<SessionId, Session>,
}

#[derive(Debug)]
struct Session {
    birth_index: Index,
    next_seq: u64,
    in_flight: BTreeSet<u64>,
    /// The sequence numbers of the writes whose outcome is unknown. Their replies must not be
    /// forgotten, or their resume tokens would be useless.
    abandoned: BTreeSet<u64>,
}

/// The session and sequence number that identify a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct WriteSlot {
    pub(super) session: SessionId,
    pub(super) birth_index: Index,
    pub(super) seq: u64,
}

impl Sessions {
    pub(super) fn new(first: SessionId) -> Sessions {
        Sessions {
            next: first,
            known_index: Index(0),
            current: None,
            held: false,
            sessions: BTreeMap::new(),
        }
    }

    /// Uses one session for all writes, unless the cluster forgets it.
    pub(super) fn hold(&mut self) {
        self.held = true;
    }

    /// Stops forcing all writes into one session. If any write is in flight or of unknown outcome,
    /// closes that session to new writes and returns its next sequence number, which no other write
    /// gets.
    pub(super) fn leave(&mut self) -> Option<WriteSlot> {
        self.held = false;
        let id = self.current?;
        let session = self.sessions.get(&id)?;
        if session.in_flight.is_empty() && session.abandoned.is_empty() {
            return None;
        }
        let slot =
            WriteSlot { session: id, birth_index: session.birth_index, seq: session.next_seq };
        self.retire(id);
        Some(slot)
    }

    /// Returns the highest index that any node is known to have applied.
    pub(super) fn known_index(&self) -> Index {
        self.known_index
    }

    /// Records that some node has applied this index.
    pub(super) fn learn(&mut self, applied: Index) {
        self.known_index = self.known_index.max(applied);
    }

    /// Assigns the next sequence number to a new write, starting a session if necessary. `None` if
    /// `SESSION_WINDOW` numbers lie between it and the oldest write in flight.
    pub(super) fn assign(&mut self) -> Option<WriteSlot> {
        let id = *self.current.get_or_insert_with(|| {
            let id = self.next;
            self.next = SessionId(id.0.wrapping_add(1));
            let session = Session {
                birth_index: self.known_index,
                next_seq: 1,
                in_flight: BTreeSet::new(),
                abandoned: BTreeSet::new(),
            };
            self.sessions.insert(id, session);
            id
        });
        let session = self.sessions.get_mut(&id)?;
        if session.capacity() == 0 {
            return None;
        }
        let seq = session.next_seq;
        session.next_seq += 1;
        session.in_flight.insert(seq);
        Some(WriteSlot { session: id, birth_index: session.birth_index, seq })
    }

    /// Returns how many new writes can get a sequence number now.
    pub(super) fn capacity(&self) -> u64 {
        self.current.and_then(|id| self.sessions.get(&id)).map_or(SESSION_WINDOW, Session::capacity)
    }

    /// Returns the id sent with every attempt of a write.
    pub(super) fn write_id(&self, slot: WriteSlot) -> WriteId {
        let first_unanswered = match self.sessions.get(&slot.session) {
            Some(session) => session.first_unanswered(),
            // Resumed from another process. There may be tokens for any write within the window, so
            // forget none of their replies.
            None => (slot.seq + 1).saturating_sub(SESSION_WINDOW).max(1),
        };
        WriteId {
            session: slot.session,
            birth_index: slot.birth_index,
            seq: slot.seq,
            first_unanswered,
        }
    }

    /// Returns the id for a write after which no older one of its session may take effect.
    pub(super) fn fence_id(slot: WriteSlot) -> WriteId {
        WriteId {
            session: slot.session,
            birth_index: slot.birth_index,
            seq: slot.seq,
            first_unanswered: slot.seq,
        }
    }

    /// Records that the outcome of a write is known, so that the cluster may forget its reply.
    pub(super) fn settled(&mut self, slot: WriteSlot) {
        if let Some(session) = self.sessions.get_mut(&slot.session) {
            session.in_flight.remove(&slot.seq);
        }
        self.drop_if_done(slot.session);
    }

    /// Records that a write was abandoned with an unknown outcome. Its session takes no new writes,
    /// so that its resume token stays valid for ever. After `hold`, the session continues instead,
    /// for up to `SESSION_WINDOW` sequence numbers.
    pub(super) fn abandoned(&mut self, slot: WriteSlot) {
        if let Some(session) = self.sessions.get_mut(&slot.session) {
            session.in_flight.remove(&slot.seq);
            session.abandoned.insert(slot.seq);
        }
        if !self.held || self.current != Some(slot.session) {
            self.retire(slot.session);
        }
    }

    /// Stops assigning new writes to this session.
    pub(super) fn retire(&mut self, session: SessionId) {
        if self.current == Some(session) {
            self.current = None;
        }
        self.drop_if_done(session);
    }

    fn drop_if_done(&mut self, id: SessionId) {
        if self.current != Some(id)
            && self.sessions.get(&id).is_some_and(|session| session.in_flight.is_empty())
        {
            self.sessions.remove(&id);
        }
    }
}

impl Session {
    fn capacity(&self) -> u64 {
        (self.first_unanswered() + SESSION_WINDOW).saturating_sub(self.next_seq)
    }

    fn first_unanswered(&self) -> u64 {
        [self.in_flight.first(), self.abandoned.first()]
            .into_iter()
            .flatten()
            .min()
            .copied()
            .unwrap_or(self.next_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions() -> Sessions {
        Sessions::new(SessionId(100))
    }

    #[test]
    fn a_new_session_begins_at_the_highest_known_log_index_and_numbers_writes_from_one() {
        let mut sessions = sessions();
        sessions.learn(Index(9));
        sessions.learn(Index(4));
        let first = sessions.assign().unwrap();
        let second = sessions.assign().unwrap();
        assert_eq!(first, WriteSlot { session: SessionId(100), birth_index: Index(9), seq: 1 });
        assert_eq!(second.seq, 2);
        assert_eq!(sessions.write_id(second).first_unanswered, 1);
        sessions.settled(first);
        assert_eq!(sessions.write_id(second).first_unanswered, 2);
    }

    #[test]
    fn the_session_window_advances_only_when_its_oldest_write_is_settled() {
        let mut sessions = sessions();
        let slots: Vec<WriteSlot> =
            (0..SESSION_WINDOW).map(|_| sessions.assign().unwrap()).collect();
        assert_eq!(sessions.assign(), None);
        sessions.settled(slots[1]);
        assert_eq!(
            (sessions.capacity(), sessions.assign()),
            (0, None),
            "number 1 is still unanswered"
        );
        sessions.settled(slots[0]);
        assert_eq!(sessions.capacity(), 2);
        assert_eq!(sessions.assign().map(|slot| slot.seq), Some(65));
        assert_eq!(sessions.assign().map(|slot| slot.seq), Some(66));
        assert_eq!(sessions.assign(), None);
    }

    #[test]
    fn after_a_write_is_abandoned_its_reply_is_kept_and_new_writes_get_a_new_session() {
        let mut sessions = sessions();
        let first = sessions.assign().unwrap();
        let second = sessions.assign().unwrap();
        sessions.abandoned(first);
        assert_eq!(sessions.write_id(second).first_unanswered, 1);
        assert_eq!(
            sessions.assign().map(|slot| (slot.session, slot.seq)),
            Some((SessionId(101), 1))
        );
        sessions.settled(second);
        assert_eq!(sessions.sessions.len(), 1, "the old session is forgotten with its last write");
    }

    #[test]
    fn a_bulk_load_session_outlasts_an_abandoned_write_and_reserves_an_id_for_resuming() {
        let mut sessions = sessions();
        sessions.learn(Index(9));
        sessions.hold();
        let first = sessions.assign().unwrap();
        let second = sessions.assign().unwrap();
        sessions.abandoned(second);
        assert_eq!(
            sessions.assign().map(|slot| (slot.session, slot.seq)),
            Some((SessionId(100), 3)),
            "still the same"
        );
        sessions.settled(first);
        for seq in 4..66 {
            assert_eq!(sessions.assign().map(|slot| slot.seq), Some(seq));
        }
        assert_eq!(
            sessions.assign(),
            None,
            "the reply to number 2 is kept, and the window has an end"
        );
        let behind = sessions.leave().unwrap();
        assert_eq!(behind, WriteSlot { session: SessionId(100), birth_index: Index(9), seq: 66 });
        assert_eq!(Sessions::fence_id(behind).first_unanswered, 66);
        assert_eq!(
            sessions.assign().map(|slot| slot.session),
            Some(SessionId(101)),
            "nobody else gets that number"
        );
    }

    #[test]
    fn a_session_is_reused_after_a_bulk_load_if_all_its_writes_were_answered() {
        let mut sessions = sessions();
        sessions.hold();
        let first = sessions.assign().unwrap();
        sessions.settled(first);
        assert_eq!(sessions.leave(), None);
        let second = sessions.assign().unwrap();
        assert_eq!((second.session, second.seq), (SessionId(100), 2));
        sessions.abandoned(second);
        assert_eq!(
            sessions.assign().map(|slot| slot.session),
            Some(SessionId(101)),
            "and no longer held"
        );
    }

    #[test]
    fn a_resumed_write_lets_the_cluster_forget_no_reply_to_the_63_writes_before_it() {
        let sessions = sessions();
        let first_unanswered = |seq| {
            sessions
                .write_id(WriteSlot { session: SessionId(7), birth_index: Index(1), seq })
                .first_unanswered
        };
        assert_eq!([first_unanswered(1), first_unanswered(64), first_unanswered(65)], [1, 1, 2]);
    }
}
