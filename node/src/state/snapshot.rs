//! Converts the replicated state to the content of a snapshot, in slices while writes continue,
//! and back. It knows nothing of files or peers.
//!
//! Nodes that have applied the same entries produce the same content: users by name, sessions and
//! leases by id, locks by name, keys in byte order, and nothing specific to a node.

use data::SnapshotMeta;
use wire::LeaseId;
use wire::snapshot::{
    Record, SavedKey, SnapshotHead, decode_record, decode_unleased_key, missing_len,
};

use super::State;
use super::archives::Archives;
use super::history::History;
use super::history::snapshot::HistoryEncoder;
use super::idempotency::IdempotencyKeys;
use super::keyspace::Keyspace;
use super::members::Members;
use super::sessions::Sessions;
use super::users::Users;
use super::views::ViewId;
use crate::error::{SnapshotContentError, TooOld};

/// An ordered map whose clones share their memory, so that a snapshot can freeze it at no cost. The
/// keys need a denser map, which is frozen by [views](super::views) instead.
pub(super) type Table<K, V> = imbl::GenericOrdMap<K, V, imbl::shared_ptr::RcK>;

/// Encodes the state as of one log position, in slices while writes continue.
pub(crate) struct StateEncoder {
    /// The snapshot's first record, until it has been written.
    head: Option<SnapshotHead>,
    /// The records of users, sessions, leases and claims that are not written yet.
    tables: Box<dyn Iterator<Item = Vec<u8>>>,
    keys: Option<ViewId>,
    history: HistoryEncoder,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SliceStatus {
    More,
    End,
}

impl StateEncoder {
    /// Starts encoding a snapshot of the current state.
    pub(crate) fn begin(state: &mut State) -> StateEncoder {
        StateEncoder::with_history(state, None)
    }

    /// Starts a backup. It leaves out the history, whose positions mean nothing in a restored
    /// cluster, and which may hold deleted secrets.
    pub(crate) fn begin_backup(state: &mut State) -> StateEncoder {
        let empty = state.keyspace.history.restarted(state.position.last.index);
        StateEncoder::with_history(state, Some(&empty))
    }

    fn with_history(state: &mut State, other: Option<&History>) -> StateEncoder {
        let history = other.unwrap_or(&state.keyspace.history);
        let digest = state.digest_with(history.digest());
        let position = state.position.last.index;
        let history = HistoryEncoder::begin(history);
        let State { keyspace, sessions, idempotency_keys, members, users, archives, level, .. } =
            state;
        let head = SnapshotHead {
            digest,
            horizon: sessions.horizon(),
            deleted_version_max: keyspace.deleted_version_max(),
            session_count: sessions.count(),
            key_count: keyspace.key_count(),
            level: level.clone(),
            formed: members.formed(),
            members: members.saved_members(),
            removed: members.saved_removal(),
        };
        let of_users = encoded(|out| {
            for user in users.list().iter() {
                user.encode(out);
            }
            users.limited.encode(out);
            for horizon in sessions.horizons() {
                horizon.encode(out);
            }
            archives.encode(out);
        });
        let tables = std::iter::once(of_users)
            .chain(sessions.records())
            .chain(idempotency_keys.records())
            .chain(keyspace.leases.records())
            .chain(keyspace.locks.records());
        StateEncoder {
            head: Some(head),
            tables: Box::new(tables),
            keys: Some(keyspace.open_whole(position)),
            history,
        }
    }

    /// Appends about `bytes_max` bytes of snapshot content to `out`, and returns whether more
    /// follows.
    pub(crate) fn slice(
        &mut self,
        state: &mut State,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> SliceStatus {
        let end = out.len() + bytes_max;
        if let Some(head) = self.head.take() {
            head.encode(out);
        }
        for record in &mut self.tables {
            out.extend(record);
            if end <= out.len() {
                return SliceStatus::More;
            }
        }
        if let Some(view) = self.keys {
            let slice = state.keyspace.read_view(view, out.len() < end, |key, slot, _| {
                SavedKey {
                    key,
                    value: slot.value,
                    version: slot.version,
                    modified: slot.modified,
                    generation: slot.generation_if_rewritten(),
                }
                .encode(slot.lease, out);
                out.len() < end
            });
            if !slice.expect("the view of a snapshot is never dropped").is_last {
                return SliceStatus::More;
            }
            self.keys = None;
        }
        let is_done = self.history.slice(end, out);
        *state.keyspace.is_corrupt.get_mut() |= self.history.is_corrupt;
        if is_done { SliceStatus::End } else { SliceStatus::More }
    }

    /// Returns the memory of the overwritten values that are kept until this snapshot has encoded
    /// them.
    pub(crate) fn kept_bytes(&self, state: &State) -> usize {
        self.keys.map_or(0, |view| state.keyspace.views().kept_bytes(view))
    }

    /// Returns the bytes of the key history that remain to be encoded.
    pub(crate) fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// Abandons the encoding, and closes its frozen view of the keys.
    pub(crate) fn close(self, state: &mut State) {
        if let Some(view) = self.keys {
            state.keyspace.close_view(view);
        }
    }
}

/// Returns the bytes that `encode` writes to an empty buffer.
pub(super) fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    encode(&mut out);
    out
}

/// Builds a state from the content of a snapshot.
#[derive(Default)]
pub(crate) struct Loading {
    /// The highest cluster level that the program supports.
    level_max: u16,
    /// The beginning of an incomplete record.
    partial: Vec<u8>,
    head: Option<SnapshotHead>,
    users: Users,
    archives: Archives,
    sessions: Sessions,
    idempotency_keys: IdempotencyKeys,
    keyspace: Keyspace,
}

impl Loading {
    pub(crate) fn new(level_max: u16) -> Loading {
        Loading { level_max, ..Loading::default() }
    }

    /// Adds the next piece of content. Only records that span pieces are copied.
    pub(crate) fn push(&mut self, mut content: &[u8]) -> Result<(), SnapshotContentError> {
        let mut partial = std::mem::take(&mut self.partial);
        while !partial.is_empty() && !content.is_empty() {
            let (now, later) = content.split_at(missing_len(&partial).min(content.len()));
            partial.extend_from_slice(now);
            partial.drain(..self.add_records(&partial)?);
            content = later;
        }
        partial.extend_from_slice(&content[self.add_records(content)?..]);
        self.partial = partial;
        Ok(())
    }

    /// Adds the complete records at the start of `bytes`, and returns their length.
    fn add_records(&mut self, bytes: &[u8]) -> Result<usize, SnapshotContentError> {
        let mut at = 0;
        loop {
            // This loop is much of the time of a start, so the functions that it calls are inlined.
            while let Some((saved, len)) = decode_unleased_key(&bytes[at..]) {
                self.add_key(&saved, None)?;
                at += len;
            }
            let Some((record, len)) = decode_record(&bytes[at..])? else { return Ok(at) };
            self.record(record)?;
            at += len;
        }
    }

    /// Adds the next record of the snapshot. Fails if the record is out of order, or if the
    /// snapshot needs a newer program.
    pub(crate) fn record(&mut self, record: Record<'_>) -> Result<(), SnapshotContentError> {
        let has_keys = self.keyspace.key_count() > 0;
        let Keyspace { leases, locks, history, .. } = &mut self.keyspace;
        match (record, &self.head) {
            (Record::Head(head), None) => {
                TooOld::check(&head.level, self.level_max)?;
                self.sessions = Sessions::with_horizon(head.horizon);
                self.head = Some(head);
                Ok(())
            }
            (Record::User(user), Some(_))
                if self.sessions.count() == 0 && leases.count() == 0 && !has_keys =>
            {
                if self.users.restore(user) { Ok(()) } else { Err(SnapshotContentError::Order) }
            }
            (Record::LimitedName(name), Some(_)) => {
                self.users.limited.restore(name);
                Ok(())
            }
            (Record::RoleStart(start), Some(_)) => {
                self.users.limited.restore_start(start);
                Ok(())
            }
            (Record::Horizon(horizon), Some(_)) if self.sessions.count() == 0 => {
                self.sessions.restore_horizon(horizon);
                Ok(())
            }
            (Record::Session(user, session), Some(_)) if leases.count() == 0 && !has_keys => {
                match self.sessions.restore(&user, session) {
                    true => Ok(()),
                    false => Err(SnapshotContentError::Order),
                }
            }
            (Record::Archive(archive), Some(_)) => {
                self.archives.restore(archive);
                Ok(())
            }
            (Record::KeyUsage(usage), Some(_)) => {
                self.idempotency_keys.restore_usage(usage);
                Ok(())
            }
            (Record::Fingerprints(fingerprints), Some(_)) => {
                self.idempotency_keys.restore_fingerprints(fingerprints);
                Ok(())
            }
            (Record::Lease(lease), Some(_))
                if locks.is_empty() && !has_keys && leases.restore(&lease) =>
            {
                Ok(())
            }
            (Record::Claim(claim), Some(_))
                if !has_keys && leases.contains(claim.lease) && locks.restore(&claim) =>
            {
                leases.add_reference(claim.lease);
                Ok(())
            }
            (Record::History(head), Some(_)) => {
                history.restore(head);
                Ok(())
            }
            (Record::Kept(kept), Some(_)) if history.restore_retention(kept) => Ok(()),
            (Record::Branch(branch), Some(_)) if history.restore_branch(&branch) => Ok(()),
            (Record::UserName(name), Some(_)) if history.restore_user(name) => Ok(()),
            (Record::Change(extras, change), _) if history.restore_change(extras, &change) => {
                Ok(())
            }
            (Record::Clocks(clocks), Some(_)) => {
                history.restore_clocks(clocks);
                Ok(())
            }
            (Record::Imported(imported), Some(_)) => {
                history.imported = Some(imported);
                Ok(())
            }
            (Record::Key(lease, saved), _) => self.add_key(&saved, lease),
            _ => Err(SnapshotContentError::Order),
        }
    }

    #[inline(always)]
    fn add_key(
        &mut self,
        saved: &SavedKey<'_>,
        lease: Option<LeaseId>,
    ) -> Result<(), SnapshotContentError> {
        if self.head.is_some() && self.keyspace.restore(saved, lease) {
            Ok(())
        } else {
            Err(SnapshotContentError::Order)
        }
    }

    /// Returns the loaded state at `position`, once all content has been added. Fails if the
    /// content is incomplete, or does not match its digest.
    pub(crate) fn finish(self, position: SnapshotMeta) -> Result<State, SnapshotContentError> {
        let Loading {
            level_max: _,
            partial,
            head,
            mut users,
            archives,
            sessions,
            idempotency_keys,
            keyspace,
        } = self;
        users.update();
        let counts = (sessions.count(), keyspace.key_count());
        let found =
            SnapshotContentError::Count { sessions: sessions.count(), keys: keyspace.key_count() };
        let Some(head) = head
            .filter(|head| partial.is_empty() && (head.session_count, head.key_count) == counts)
        else {
            return Err(found);
        };
        let members = Members::of_head(&head);
        let state = State {
            keyspace: keyspace.with_deleted_version_max(head.deleted_version_max),
            sessions,
            idempotency_keys,
            members,
            users,
            archives,
            level: head.level,
            position,
            ..State::default()
        };
        let found = state.content_digest();
        if found != head.digest {
            return Err(SnapshotContentError::Digest { found, expected: head.digest });
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use raft::{DiskId, EntryHeader, EntryKind, Index, NodeId, Term};
    use wire::command::{Announce, ClusterLevel, Member, Op, SessionId, WriteId};
    use wire::snapshot::SavedSession;

    use super::*;
    use crate::state::map::key::KeyRange;

    impl State {
        fn with_members() -> State {
            let mut state = State::default();
            let member = |id: u64| Member {
                id: NodeId(id),
                name: format!("n{id}"),
                peer_addr: format!("127.0.0.1:1721{id}"),
                role: wire::MemberRole::Voter,
            };
            state.members.set((1..=3).map(member).collect());
            for id in 1..=3 {
                state.members.announce(Announce {
                    node: NodeId(id),
                    disk_id: DiskId(u128::MAX - u128::from(id)),
                    client_addr: format!("127.0.0.1:1711{id}"),
                    peer_addr: format!("127.0.0.1:1721{id}"),
                    level: 1,
                    start: raft::Start { number: 1, incarnation: raft::Incarnation(id) },
                    refused_start: None,
                });
            }
            state.position.last.index = Index(10);
            state
        }

        fn write(&mut self, session: u128, seq: u64, op: &Op<'_>) {
            let index = self.position.last.index.next();
            let write_id = WriteId {
                session: SessionId(session),
                birth_index: Index(9),
                seq,
                first_unanswered: seq,
            };
            let mut command = Vec::new();
            wire::encode_write(&write_id, op, &mut command);
            let header = EntryHeader {
                term: Term(1),
                time_ms: index.0,
                wall_ms: 0,
                payload_len: u32::try_from(command.len()).unwrap(),
                kind: EntryKind::Command,
            };
            self.apply(index, &[&header.encode()[..], &command].concat()).unwrap();
        }

        /// Applies `op` as the first write of a new session.
        fn run(&mut self, op: &Op<'_>) {
            self.write(u128::MAX - u128::from(self.position.last.index.0), 1, op);
        }

        fn put(&mut self, session: u128, seq: u64, key: &str, value: &[u8]) {
            self.write(session, seq, &Op::put(key.as_bytes(), value));
        }

        fn take(&mut self, bytes_max: usize, mut between: impl FnMut(&mut State)) -> Vec<u8> {
            let mut taking = StateEncoder::begin(self);
            let mut content = Vec::new();
            loop {
                match taking.slice(self, bytes_max, &mut content) {
                    SliceStatus::More => between(self),
                    SliceStatus::End => return content,
                }
            }
        }
    }

    fn load(content: &[u8], piece_len: usize) -> Result<State, SnapshotContentError> {
        let mut loading = Loading::new(wire::LEVEL_MAX);
        content.chunks(piece_len).try_for_each(|piece| loading.push(piece))?;
        loading.finish(SnapshotMeta::default())
    }

    fn state() -> State {
        let mut state = State::with_members();
        for n in 0..300_u16 {
            let value = vec![b'v'; usize::from(n)];
            state.put(
                u128::from(n % 40),
                u64::from(n / 40 + 1),
                &format!("key {:03}", n * 7 % 300),
                &value,
            );
        }
        for name in ["ann", "bob"] {
            state.run(&Op::User(wire::UserOp::Add { name }));
        }
        state.run(&Op::User(wire::UserOp::Grant {
            name: "bob",
            role: wire::Role::Write,
            prefix: b"k",
        }));
        for n in 0..20_u128 {
            let lease = wire::NewLease::Ttl { ttl_ms: 1_000_000 };
            state.write(50 + n, 1, &Op::put_leased(format!("leased {n}").as_bytes(), b"v", lease));
            state.write(50 + n, 2, &Op::Lease(wire::LeaseOp::Grant { ttl_ms: 2_000_000 }));
            let name = format!("lock {}", n % 7);
            state.write(
                50 + n,
                3,
                &Op::Lock(wire::LockOp::Claim { name: name.as_bytes(), shared: n < 9, lease }),
            );
            let slots = (n < 15).then_some(3);
            let value = if n % 2 == 0 { name.as_bytes() } else { b"" };
            let claim = wire::NewClaim { name: b"slots", shared: false, lease, slots, value };
            state.write(50 + n, 4, &Op::Lock(claim.into()));
        }
        state
    }

    #[test]
    fn a_snapshot_shows_the_state_at_its_start_despite_later_writes() {
        let mut state = state();
        let digest = state.content_digest();
        let quiet = state.take(1 << 20, |_| {});
        let mut count = 0_u16;
        let busy = state.take(300, |state| {
            count += 1;
            state.put(u128::from(1000 + count), 1, &format!("key {:03}", count * 11 % 300), b"new");
            state.put(u128::from(count % 40), 100 + u64::from(count), "another", b"new");
            state.write(
                u128::from(2000 + count),
                1,
                &Op::delete(format!("key {:03}", 299 - count % 300).as_bytes()),
            );
            let leases: Vec<wire::LeaseId> =
                state.leases().iter().map(|lease| lease.lease).collect();
            let lease = leases[usize::from(count) % leases.len()];
            let op = if count.is_multiple_of(2) {
                wire::LeaseOp::Keep { lease }
            } else {
                wire::LeaseOp::Grant { ttl_ms: 1_000 }
            };
            state.write(u128::from(3000 + count), 1, &Op::Lease(op));
            if let Some(claim) = state.claims().get(usize::from(count) % 20) {
                state.write(
                    u128::from(4000 + count),
                    1,
                    &Op::Lock(wire::LockOp::Release { name: &claim.name, token: claim.token }),
                );
            }
            state.write(
                u128::from(5000 + count),
                1,
                &Op::Lock(wire::LockOp::Claim {
                    name: b"lock 3",
                    shared: true,
                    lease: lease.into(),
                }),
            );
        });
        assert!(count > 100, "{count} slices");
        assert!(busy == quiet, "other bytes than without writers");
        let loaded = load(&busy, 1 << 20).unwrap();
        assert_eq!(loaded.content_digest(), digest);
        assert_ne!(state.content_digest(), digest);
        assert_eq!(
            (loaded.members.formed(), loaded.members.saved_members()),
            (true, state.members.saved_members())
        );
    }

    #[test]
    fn a_loaded_state_gives_the_same_snapshot_byte_for_byte() {
        let mut state = state();
        let content = state.take(1 << 20, |_| {});
        for piece_len in [1, 7, 1000, content.len()] {
            let mut again =
                State { position: state.position, ..load(&content, piece_len).unwrap() };
            assert!(again.take(500, |_| {}) == content);
            assert_eq!((again.users.list().len(), again.users.list()), (2, state.users.list()));
            assert_eq!(
                (again.keyspace.data_bytes(), again.leases()),
                (state.keyspace.data_bytes(), state.leases())
            );
            assert_eq!((again.claims().len(), again.claims()), (40, state.claims()));
        }
    }

    #[test]
    fn a_snapshot_keeps_the_starts_of_roles_the_removed_users_and_the_open_leases() {
        use wire::UserOp::{Grant, Remove};
        let mut state = state();
        state.set_level(ClusterLevel { level: wire::LEVEL_0_5, ..ClusterLevel::default() }, 0);
        let start = state.keyspace.history.revision();
        state.run(&Op::User(Grant { name: "bob", role: wire::Role::Read, prefix: b"" }));
        state.run(&Op::User(Remove { name: "ann" }));
        let lease = wire::LeaseId(u64::MAX.try_into().unwrap());
        state.run(&Op::Lease(wire::LeaseOp::Import { lease, ttl_ms: 60_000 }));
        state.keyspace.leases.note_use(lease, Some("bob"));
        let loaded = load(&state.take(1 << 20, |_| {}), 100).unwrap();
        let bob = loaded.users.get("bob").unwrap();
        let start_of = |read| loaded.users.role_start(bob, KeyRange::of(&read));
        assert_eq!(start_of(wire::RangeRead::prefix("k")), Index(0), "it is from level 6");
        assert_eq!(start_of(wire::RangeRead::prefix("a")), start);
        assert!(loaded.users.limited.is_outdated(&"ann".into()));
        assert!(loaded.keyspace.leases.is_open(lease));
    }

    #[test]
    fn a_loaded_session_table_admits_the_same_writes_as_the_original() {
        let mut state = state();
        let content = state.take(1 << 20, |_| {});
        let loaded = load(&content, 100).unwrap();
        for session in 0..41 {
            for seq in 1..10 {
                let write_id = WriteId {
                    session: SessionId(session),
                    birth_index: Index(9),
                    seq,
                    first_unanswered: 1,
                };
                assert_eq!(
                    loaded.sessions.check("", &write_id),
                    state.sessions.check("", &write_id),
                    "session {session} write {seq}"
                );
            }
        }
    }

    #[test]
    fn a_recreated_key_repeats_no_version_after_a_snapshot_is_loaded() {
        let mut state = state();
        for seq in 1..=3 {
            state.put(7000, seq, "key 299", b"made again");
            state.write(7001, seq, &Op::delete(b"key 299"));
        }
        let content = state.take(1 << 20, |_| {});
        let mut loaded = load(&content, 100).unwrap();
        let again = Op::put(b"key 299", b"v");
        let written = loaded.keyspace.apply(Index(9999), 0, &again);
        assert_eq!(written, state.keyspace.apply(Index(9999), 0, &again));
        assert!(written.version() > Some(3), "{written:?}");
    }

    #[test]
    fn a_snapshot_with_a_key_before_its_header_record_or_out_of_order_is_refused() {
        let content = state().take(1 << 20, |_| {});
        let mut key = Vec::new();
        SavedKey { generation: None, key: b"a", value: b"v", version: 1, modified: Index(1) }
            .encode(None, &mut key);
        assert_eq!(load(&key, 64).err(), Some(SnapshotContentError::Order));
        assert_eq!(load(&[content, key].concat(), 64).err(), Some(SnapshotContentError::Order));
    }

    #[test]
    fn truncated_extended_or_changed_content_is_refused() {
        let mut state = state();
        let content = state.take(1 << 20, |_| {});
        for cut in [0, 1, 10, 200, content.len() / 2, content.len() - 1] {
            assert!(
                matches!(load(&content[..cut], 64), Err(SnapshotContentError::Count { .. })),
                "cut at {cut}"
            );
        }
        let twice = [&content[..], &content[..]].concat();
        assert_eq!(load(&twice, 64).err(), Some(SnapshotContentError::Order));
        let mut other = content.clone();
        other[content.windows(4).position(|value| value == b"vvvv").unwrap()] ^= 1;
        assert!(matches!(load(&other, 64), Err(SnapshotContentError::Digest { .. })));
        let mut unordered = Vec::new();
        let session = |id| SavedSession {
            id: SessionId(id),
            last_active_index: Index(5),
            last_active_ms: 0,
            first_unanswered: 1,
            replies: Vec::new(),
        };
        let head = SnapshotHead {
            digest: 0,
            horizon: Index(0),
            deleted_version_max: 0,
            session_count: 2,
            key_count: 0,
            level: ClusterLevel::default(),
            formed: true,
            members: Vec::new(),
            removed: Default::default(),
        };
        head.encode(&mut unordered);
        session(1).encode("", &mut unordered);
        session(2).encode("", &mut unordered);
        assert_eq!(
            load(&unordered, 64).err(),
            Some(SnapshotContentError::Order),
            "two sessions active at one index"
        );
    }

    #[test]
    fn a_backup_keeps_the_level_and_the_pin_of_its_cluster() {
        let mut state = state();
        let pinned = Some(wire::LEVEL_0_4);
        state.level = ClusterLevel { level: wire::LEVEL_0_4, version: "0.4.0".into(), pinned };
        let mut content = Vec::new();
        let mut encoder = StateEncoder::begin_backup(&mut state);
        assert_eq!(encoder.slice(&mut state, 1 << 20, &mut content), SliceStatus::End);
        assert_eq!(load(&content, 1000).unwrap().level, state.level);
    }

    #[test]
    fn a_snapshot_that_is_too_new_is_refused_with_the_version_that_can_read_it() {
        let mut state = State::with_members();
        state.level =
            ClusterLevel { level: wire::LEVEL_MAX + 1, version: "9.8.7".to_owned(), pinned: None };
        let mut content = state.take(1 << 20, |_| {});
        let len = u32::from_le_bytes(content[1..5].try_into().unwrap());
        content.truncate(5 + len as usize);
        content.extend_from_slice(b"\0\0\0y"); // no removed members, and a later field of the head
        let len = len + 4;
        content[1..5].copy_from_slice(&len.to_le_bytes());
        content.extend_from_slice(&[4, 0, 0, 0, 0]); // a record of an unknown type
        let error = load(&content, 1 << 20).err().expect("this program is too old");
        assert!(
            matches!(error, SnapshotContentError::TooOld(_)) && error.to_string().contains("9.8.7"),
            "{error}"
        );
    }

    /// The snapshot of a minimal state takes at most 500 bytes, including 72 for the file's
    /// framing.
    #[test]
    fn three_members_one_session_and_one_key_fit_into_500_bytes() {
        let mut state = State::with_members();
        state.keyspace.history.set_budget(0, Index(10)); // as in the labs
        state.put(1, 1, "x", b"0");
        let len = 72 + state.take(1 << 20, |_| {}).len();
        println!("a snapshot of three members, one session and one key: {len} bytes");
        assert!(len <= 500, "{len} bytes");
    }
}
