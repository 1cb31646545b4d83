//! The replicated state: equal on all nodes that have applied the same entries. It knows nothing of
//! roles, clients, disks or sockets.
//!
//! Applying never fails: a compare-and-swap that does not find what it expects is a result, the
//! same on every node.
//!
//! A large entry is applied over several turns, and nobody may see the state in between. Every
//! read whose result can leave the node therefore begins with `Keyspace::assert_between_entries`.

mod archives; // how far the archives reach
mod caches; // finds the claims of caches that a write concerns
pub(crate) mod hash; // the hash function of the digest
pub(crate) mod history; // the latest changes of keys
pub(crate) mod idempotency; // the idempotency keys of the last hour
pub(crate) mod keyspace; // keys, and what writes do to them
pub(crate) mod lease_access; // who may use a lease
pub(crate) mod leases; // leases, and which keys belong to them
pub(crate) mod locks; // named locks and their queues
pub(crate) mod map; // the ordered map of keys
mod member_change; // the members after a change
pub(crate) mod members; // members, and what they have announced
pub(crate) mod past_access; // how much of the past a user may read
mod semaphores; // which claims of a semaphore have a slot
pub(crate) mod sessions; // makes a repeated write run only once
pub(crate) mod snapshot; // conversion to and from the content of a snapshot
pub(crate) mod users; // users and their roles
pub(crate) mod views; // a map as of one position, read in slices

use archives::Archives;
use data::SnapshotMeta;
use history::change::Moment;
use idempotency::{IdempotencyKeys, KeyRefusal, Verdict};
use keyspace::Keyspace;
use members::Members;
use raft::{EntryHeader, EntryId, EntryKind, Index, NodeId};
use sessions::{Admission, Sessions};
use users::Users;
use wire::client::{WriteError, WriteOutcome, Written};
use wire::command::{ClusterLevel, Command, Op, WriteId};
use wire::{Author, DecodedOp, Holder, IdempotencyKey, KeyRecord, LeaseStatus, LockClaim};

use crate::error::NodeError;
use crate::limits::{Bounds, FREED_KEYS_PER_TICK};
use crate::work::{CHANGE_WORK, STEP_WORK};

/// The state machine that the log builds: keys, sessions, members, users and cluster level (the
/// version of operations and formats).
#[derive(Default)]
pub struct State {
    pub(crate) keyspace: Keyspace,
    pub(crate) sessions: Sessions,
    pub(crate) idempotency_keys: IdempotencyKeys,
    pub members: Members,
    pub users: Users,
    pub(crate) archives: Archives,
    pub(crate) level: ClusterLevel,
    /// The last applied entry, and its cluster time (the clock by which leases expire).
    pub(crate) position: SnapshotMeta,
    /// Keys of a replaced state, to be freed.
    retired: Option<Keyspace>,
}

/// The progress of an entry that needs more than one turn.
#[derive(Clone, Copy, Debug)]
enum Partial {
    /// The keys of expired leases are being deleted. The entry's command has not run yet.
    Begun,
    /// The history is being trimmed.
    Trimming,
    /// The entry's write has been executed, but some of its steps or deletions remain. This is its
    /// result so far.
    Written(Written),
}

/// An applied entry and its effect. Replies, the audit log and the apply trace use these, in log
/// order. Watches read the keyspace's `history` instead, and waiting claims use
/// `Locks::take_changed`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    pub entry: EntryId,
    pub change: Change,
}

/// The effect of an entry, the same on every node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// No key was written. Leases may have expired, and key prefixes that clients had reserved for
    /// caching may have been released.
    Nothing,
    /// The membership has changed.
    Members,
    /// A member has announced another disk or address.
    Member(NodeId),
    /// The cluster level (the version of operations and formats) was raised or pinned.
    Level,
    /// A client's write. It may not have run: see the result.
    Write(WriteId, WriteResult),
}

/// The result of applying the entry of a client's write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteResult {
    /// The write has run now.
    Executed(Written),
    /// The write is a retry. It has run before, with this result.
    Repeated(Written),
    /// The write did not run, because a client caches one of its keys. A retry may run later.
    Cached,
    /// The write did not run, because its session was evicted.
    SessionExpired,
    /// The write did not run, because its sequence number is too old or too far ahead, or its
    /// session belongs to another user.
    OutOfWindow,
    /// The write did not run, because of its idempotency key.
    Refused(KeyRefusal),
}

impl State {
    /// Moves a restored state to the log index `position`, which must be above all positions and
    /// versions so far. Sessions and archives are dropped.
    pub fn renumber(&mut self, position: Index) {
        self.keyspace.renumber(position);
        self.archives = Archives::default();
        // Sessions of the old cluster are refused. Those of new clients are born at `position` or
        // later.
        self.sessions = Sessions::with_horizon(position.prev());
        self.position.last.index = position;
        self.keyspace.history = self.keyspace.history.restarted(position);
    }

    /// Raises a state that is about to be renumbered to level 7, unless it is pinned below. Its new
    /// cluster would rise at its start anyway, but would have lost its keyed writes with its
    /// sessions by then.
    pub fn keep_keyed_writes(&mut self) {
        if self.level.level < wire::LEVEL_0_5 {
            let version = "0.5.0".to_owned();
            let level = ClusterLevel { level: wire::LEVEL_0_5, version, pinned: self.level.pinned };
            self.set_level(level, self.time_ms());
        }
    }

    /// Applies a `SetLevel` entry that has the cluster time `time_ms`.
    fn set_level(&mut self, level: ClusterLevel, time_ms: u64) {
        let before = self.level.level;
        self.level.apply(level);
        if before < wire::LEVEL_0_5 && wire::LEVEL_0_5 <= self.level.level {
            self.idempotency_keys.add_sessions(&self.sessions, time_ms);
            self.users.limit_present_users();
        }
    }

    /// Returns the log index and the cluster time (the clock by which leases expire) of the last
    /// applied entry.
    pub(crate) fn moment(&self) -> Moment {
        Moment { position: self.position.last.index, time_ms: self.position.time_ms }
    }

    /// Applies the configured limits to the keyspace and the session table.
    pub(crate) fn bounded(self, bounds: Bounds) -> State {
        let keyspace = self.keyspace.bounded(self.position.last.index, bounds);
        State { keyspace, sessions: self.sessions.bounded(bounds), ..self }
    }

    /// Replaces this state with that of a snapshot. The old keys are freed gradually by
    /// `free_some`. Views of the old state are closed.
    pub(crate) fn replace(&mut self, installed: State, bounds: Bounds) {
        let installed = installed.bounded(bounds);
        let old = std::mem::replace(
            self,
            State { keyspace: installed.keyspace.replacing(&self.keyspace), ..installed },
        );
        self.retired = Some(old.keyspace);
    }

    /// Frees a limited amount of unneeded memory: keys of a state that a snapshot has replaced, and
    /// overwritten values that were kept for scans or snapshots which are now closed.
    pub(crate) fn free_some(&mut self) {
        self.keyspace.free_old_values(FREED_KEYS_PER_TICK);
        self.idempotency_keys.free_some();
        self.retired.take_if(|retired| !retired.drop_some(FREED_KEYS_PER_TICK));
    }

    /// Fails if a read has found a key or value corrupted in memory. Call it before anything that
    /// was read leaves the node.
    pub(crate) fn check_memory(&self) -> Result<(), NodeError> {
        if self.keyspace.is_corrupt() { Err(NodeError::Memory) } else { Ok(()) }
    }

    /// Whether the next entry is applied in part. Then nothing may be read.
    pub fn is_partial(&self) -> bool {
        self.keyspace.partial.is_some()
    }

    /// Applies the next entry. `entry` is its header and payload. Returns `None` if the work limit
    /// of this turn of the event loop was reached in the middle of the entry; then call it again
    /// with the same entry.
    pub(crate) fn apply(
        &mut self,
        index: Index,
        entry: &[u8],
    ) -> Result<Option<Applied>, NodeError> {
        assert_eq!(
            index,
            self.position.last.index.next(),
            "entries are applied in the order of the log"
        );
        let header = EntryHeader::decode(entry).map_err(|_| NodeError::Entry { index })?;
        let unreadable = |error| NodeError::Command { index, error };
        if !self.is_partial() {
            self.keyspace.work.add(CHANGE_WORK + entry.len());
            self.keyspace.history.begin_entry(header.wall_ms);
            self.idempotency_keys.expire(header.time_ms);
            self.begin_expiry(index, &header, payload(entry));
        }
        if matches!(self.keyspace.partial.get_or_insert(Partial::Begun), Partial::Begun)
            && !self.keyspace.remove_some()
        {
            return Ok(None);
        }
        let change = match header.kind {
            EntryKind::NoOp => Change::Nothing,
            EntryKind::Membership => {
                self.members
                    .set(wire::command::decode_membership(payload(entry)).map_err(unreadable)?);
                Change::Members
            }
            EntryKind::Command => match Command::decode(payload(entry)).map_err(unreadable)? {
                Command::Announce(announce) => {
                    let node = announce.node;
                    self.members.announce(announce);
                    Change::Member(node)
                }
                Command::SetLevel(level) => {
                    // The leader has checked this before it had applied the entries in front of
                    // this one.
                    if level.level <= self.level.level || self.members.support(level.level) {
                        self.set_level(level, header.time_ms);
                    }
                    Change::Level
                }
                Command::TrimHistory { budget } => {
                    if let Some(Partial::Begun) = self.keyspace.partial.replace(Partial::Trimming) {
                        self.keyspace.history.set_members_budget(budget);
                        self.keyspace.trim_history();
                    }
                    if !self.keyspace.remove_some() {
                        return Ok(None);
                    }
                    Change::Nothing
                }
                Command::Expire => Change::Nothing,
                Command::Clock(note) => {
                    self.keyspace.history.note_clock(note, index);
                    Change::Nothing
                }
                Command::EndCaches { tokens } => {
                    for token in tokens {
                        self.keyspace.end_cache(token);
                    }
                    Change::Nothing
                }
                Command::AddAdmin { token } => {
                    self.users.add_admin(token);
                    Change::Nothing
                }
                command @ (Command::Write { .. }
                | Command::WriteBy { .. }
                | Command::OpenWrite { .. }
                | Command::KeyedWrite { .. }) => {
                    if wire::LEVEL_0_5 <= self.level.level {
                        self.keyspace.writer.begin(command.user());
                    }
                    let key = command.idempotency_key();
                    let (author, write_id, op) = command.into_write().expect("it is a write");
                    let time_ms = header.time_ms;
                    let op = &op.decoded();
                    let result = match key {
                        Some(key) => self.run_keyed(index, time_ms, author, &key, &write_id, op),
                        None => {
                            let owner = self.session_owner(author.user, op);
                            self.run_write(index, time_ms, author, owner, &write_id, op)
                        }
                    };
                    let Some(result) = result else { return Ok(None) };
                    Change::Write(write_id, result)
                }
            },
        };
        self.keyspace.partial = None;
        self.keyspace.writer.end();
        let entry = EntryId { index, term: header.term };
        self.position = SnapshotMeta { last: entry, time_ms: header.time_ms };
        Ok(Some(Applied { entry, change }))
    }

    /// Starts applying an entry by removing the leases that have expired. From level 6 on, an entry
    /// that may change keys leaves this to a later entry, so that no key both expires and is
    /// written at one position.
    fn begin_expiry(&mut self, index: Index, header: &EntryHeader, payload: &[u8]) {
        let may_change_keys = || {
            let write = Command::decode(payload).ok().and_then(Command::into_write);
            header.kind == EntryKind::Command && write.is_some_and(|(.., op)| op.may_change_keys())
        };
        self.keyspace.separates_expiries = wire::LEVEL_0_4 <= self.level.level;
        self.keyspace.keeps_time_left = wire::LEVEL_0_5 <= self.level.level;
        self.keyspace.compacts_to_last_change = wire::LEVEL_0_5 <= self.level.level;
        let is_due = self.keyspace.leases.has_expired(header.time_ms);
        if !is_due || self.keyspace.separates_expiries && may_change_keys() {
            self.keyspace.begin_without_expiry(index, header.time_ms);
        } else {
            self.keyspace.expire_leases(index, header.time_ms);
        }
    }

    /// Returns whether a write that would otherwise run is blocked by the cache of a client.
    fn is_cached(&self, user: &str, write_id: &WriteId, op: &DecodedOp<'_>) -> bool {
        let claims = self.keyspace.locks.caches.conflicting_claims(op);
        self.keyspace.work.add(STEP_WORK * claims.len());
        !claims.is_empty() && self.sessions.check(user, write_id) == Admission::Run
    }

    /// Returns the user who owns the session of a write by `author`. A change of users has an
    /// author even if its client needs no roles, but the sessions of such a client have no owner.
    fn session_owner<'a>(&self, author: &'a str, op: &DecodedOp<'_>) -> &'a str {
        let is_open = matches!(op.op(), Op::User(_))
            && wire::LEVEL_0_5 <= self.level.level
            && !self.users.are_enforced()
            && !self.users.limits_name(author);
        if is_open { "" } else { author }
    }

    /// Like `run_write`, for a write with an idempotency key.
    fn run_keyed(
        &mut self,
        index: Index,
        time_ms: u64,
        author: Author<'_>,
        key: &IdempotencyKey<'_>,
        write_id: &WriteId,
        op: &DecodedOp<'_>,
    ) -> Option<WriteResult> {
        let permit = match self.idempotency_keys.check(&self.sessions, key, write_id) {
            Verdict::Run(permit) => permit,
            Verdict::Repeated(written) => return Some(WriteResult::Repeated(written)),
            Verdict::Refused(refusal) => return Some(WriteResult::Refused(refusal)),
        };
        let result = self.run_write(index, time_ms, author, key.user, &permit.write_id, op)?;
        if matches!(result, WriteResult::Executed(_)) {
            self.idempotency_keys.add(key.user, permit, time_ms);
        }
        Some(result)
    }

    /// Returns the outcome of a write that the user `name` may not make in the present state,
    /// although its roles allow it. Otherwise notes which leases the user is using.
    fn check_access(&mut self, name: &str, op: &DecodedOp<'_>) -> Option<WriteOutcome> {
        if name.is_empty() {
            return None;
        }
        if self.uses_foreign_lease(name, op) {
            return Some(WriteError::LeaseNotFound.into());
        }
        self.note_use_of_leases(name, op);
        self.refuse_hidden_read(name, op)
    }

    /// Executes a write, unless its session, which belongs to `owner`, shows that it must not run.
    /// Returns `None` if the turn's allowance is spent; the next call then continues the write.
    fn run_write(
        &mut self,
        index: Index,
        time_ms: u64,
        author: Author<'_>,
        owner: &str,
        write_id: &WriteId,
        op: &DecodedOp<'_>,
    ) -> Option<WriteResult> {
        let begun = if let Some(Partial::Written(written)) = self.keyspace.partial {
            Some(written)
        } else {
            None
        };
        if begun.is_none() && self.is_cached(owner, write_id, op) {
            return Some(WriteResult::Cached);
        }
        let refusal = if begun.is_none() { self.check_access(author.user, op) } else { None };
        let is_level_7 = wire::LEVEL_0_5 <= self.level.level;
        let at_index = |outcome| Written { outcome, position: index };
        let mut written = None;
        let admission = self.sessions.admit(owner, write_id, index, time_ms, || {
            let so_far = begun.unwrap_or_else(|| match op.op() {
                _ if let Some(outcome) = refusal => at_index(outcome),
                Op::User(op) => {
                    let outcome = if is_level_7 {
                        self.users.apply_at(author.user, op, self.keyspace.history.now(index))
                    } else {
                        self.users.apply(author.user, op)
                    };
                    self.keyspace.work.add(STEP_WORK * self.users.encoded_len());
                    at_index(outcome)
                }
                Op::Archive(op) => {
                    let wall_ms = self.keyspace.history.now(index).wall_ms;
                    self.archives.apply(*op, Moment { position: index, time_ms }, wall_ms);
                    at_index(WriteOutcome::Done)
                }
                _ => self.keyspace.execute(index, time_ms, op),
            });
            self.keyspace.partial = Some(Partial::Written(so_far));
            written = (self.keyspace.resume_transaction(op) && self.keyspace.remove_some())
                .then(|| self.keyspace.finished(so_far));
            written
        });
        assert!(
            admission == Admission::Run || begun.is_none(),
            "a write that has begun is finished"
        );
        if author != Author::default() && op.has_holder() {
            self.keyspace.set_holder(
                index,
                op.op(),
                Holder {
                    user: author.user.to_owned(),
                    host: author.host.to_owned(),
                    since_ms: time_ms,
                },
            );
        }
        match admission {
            Admission::Run => written.map(WriteResult::Executed),
            Admission::Repeated(written) => Some(WriteResult::Repeated(written)),
            Admission::Expired => Some(WriteResult::SessionExpired),
            Admission::OutOfWindow | Admission::Foreign => Some(WriteResult::OutOfWindow),
        }
    }

    /// An upper bound for the length of a snapshot, apart from members and users. Leases and locks
    /// take less than in memory.
    pub(crate) fn snapshot_len_max(&self) -> u64 {
        const KEY_RECORD_BYTES: u64 = 48;
        self.keyspace.data_bytes()
            - (wire::limits::KEY_BYTES - KEY_RECORD_BYTES) * self.keyspace.key_count()
            + self.sessions.snapshot_len_max()
            + self.idempotency_keys.bytes()
            + self.history_bytes()
    }

    /// The size of the replicated history.
    pub(crate) fn history_bytes(&self) -> u64 {
        if self.keyspace.history.is_replicated() { self.keyspace.history.bytes() } else { 0 }
    }

    pub fn last_applied(&self) -> EntryId {
        self.position.last
    }

    /// Returns the cluster time (the clock by which leases expire) of the last applied entry, in
    /// milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.position.time_ms
    }

    /// Returns the last applied entry and a digest of the state, which is equal on every node.
    ///
    /// # Panics
    ///
    /// Panics while the state [is partial](State::is_partial).
    pub fn digest(&self) -> (EntryId, u64) {
        (self.last_applied(), self.content_digest())
    }

    /// Returns a digest of keys, leases, locks, sessions, idempotency keys, users, archives and the
    /// history.
    pub(crate) fn content_digest(&self) -> u64 {
        self.digest_with(self.keyspace.history.digest())
    }

    fn digest_with(&self, history_digest: u64) -> u64 {
        self.keyspace
            .digest()
            .wrapping_add(hash::mix(self.sessions.digest()))
            .wrapping_add(self.users.digest())
            .wrapping_add(self.archives.digest())
            .wrapping_add(self.idempotency_keys.digest())
            .wrapping_add(history_digest)
    }

    /// Returns the record of a key, if it exists.
    ///
    /// # Panics
    ///
    /// Panics while the state [is partial](State::is_partial).
    pub fn get(&self, key: &[u8]) -> Option<KeyRecord> {
        self.keyspace.get(key, self.time_ms())
    }

    /// Returns all leases, ordered by id.
    ///
    /// # Panics
    ///
    /// Panics while the state [is partial](State::is_partial).
    pub fn leases(&self) -> Vec<LeaseStatus> {
        self.keyspace.assert_between_entries();
        self.keyspace.leases.list(0, usize::MAX, self.time_ms()).0
    }

    /// Returns the holders and waiters of all locks, ordered by name and then by their place in the
    /// queue.
    ///
    /// # Panics
    ///
    /// Panics while the state [is partial](State::is_partial).
    pub fn claims(&self) -> Vec<LockClaim> {
        self.keyspace.claims(locks::ClaimId::default(), self.time_ms()).collect()
    }

    /// Returns the cluster level, the number that says which operations and formats the cluster may
    /// use.
    pub fn level(&self) -> &ClusterLevel {
        &self.level
    }

    pub fn session_count(&self) -> u64 {
        self.sessions.count()
    }
}

/// The payload of an encoded entry, without its header.
pub(crate) fn payload(entry: &[u8]) -> &[u8] {
    entry.get(raft::ENTRY_HEADER_LEN..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use wire::command::Announce;
    use wire::{LeaseId, LeaseOp, OwnedOp, Role, SessionId, UserOp};

    use super::*;
    use crate::state::members::tests::{announce, three};

    /// Encodes a command as an entry of the log.
    fn entry(command: &Command<'_>) -> Vec<u8> {
        let mut payload = Vec::new();
        command.encode(&mut payload);
        let header = EntryHeader {
            term: raft::Term(1),
            time_ms: 1,
            wall_ms: 0,
            payload_len: u32::try_from(payload.len()).unwrap(),
            kind: EntryKind::Command,
        };
        [&header.encode()[..], &payload].concat()
    }

    /// Asserts that an entry is half applied, and that each way to read the state refuses that.
    fn assert_reads_panic(state: &mut State) {
        assert!(state.is_partial());
        let reads: [fn(&mut State); 6] = [
            |state| _ = state.get(b"many0"),
            |state| _ = state.leases(),
            |state| _ = state.claims(),
            |state| _ = state.digest(),
            |state| _ = state.keyspace.open_view(Index(1), b"", None),
            |state| _ = state.keyspace.open_whole(Index(1)),
        ];
        for (number, read) in reads.into_iter().enumerate() {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| read(state)));
            assert!(result.is_err(), "read {number} has seen half of an entry");
        }
    }

    #[test]
    fn a_large_delete_is_applied_in_slices_between_which_reads_panic() {
        const COUNT: usize = 250;
        let mut state = State::default();
        let mut apply = |seq: u64, op: Op<'_>| {
            let write_id = WriteId {
                session: SessionId(1),
                birth_index: Index(1),
                seq,
                first_unanswered: seq,
            };
            let entry = entry(&Command::Write { write_id, op });
            let index = state.last_applied().index.next();
            let mut slices = 1;
            loop {
                assert_eq!(state.last_applied().index.next(), index);
                state.keyspace.work.allow(100 * crate::work::DELETE_WORK);
                match state.apply(index, &entry).unwrap() {
                    Some(applied) => return (slices, applied.change, state.keyspace.key_count()),
                    None => assert_reads_panic(&mut state),
                }
                slices += 1;
            }
        };
        for n in 1..=COUNT as u64 {
            apply(n, Op::put(format!("many/{n}").as_bytes(), b"v"));
        }
        let seq = COUNT as u64 + 1;
        apply(seq, Op::put(b"many0", b"stays"));
        let (slices, change, left) =
            apply(seq + 1, OwnedOp::delete_prefix(b"many/").borrow().unwrap());
        let Change::Write(_, WriteResult::Executed(written)) = change else { panic!("{change:?}") };
        let wire::WriteOutcome::Decided { deleted, .. } = written.outcome else {
            panic!("{written:?}")
        };
        assert_eq!((slices, deleted as usize, left), (3, COUNT, 1));
    }

    /// The leader has authorized alice to revoke the lease before bob's put was applied. The lease
    /// has no owner, or is her own. At level 5 the revocation must still delete bob's key, because
    /// stored logs of that level are replayed.
    #[test]
    fn from_level_6_a_lease_is_not_revoked_with_a_key_outside_the_users_roles() {
        for (level, owner) in
            [(wire::LEVEL_MIN, ""), (wire::LEVEL_0_4, ""), (wire::LEVEL_0_4, "alice")]
        {
            let mut state = State::default();
            state.level.level = level;
            state.apply(Index(1), &entry(&Command::Expire)).unwrap();
            let lease = LeaseId::granted_at(Index(2));
            let grant = UserOp::Grant { name: "alice", role: Role::Write, prefix: b"a" };
            for (user, op) in [
                (owner, Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 })),
                ("", Op::User(UserOp::Add { name: "alice" })),
                ("", Op::User(grant)),
                ("", Op::put_leased(b"b", b"of bob", lease.into())),
                ("alice", Op::Lease(LeaseOp::Revoke { lease })),
            ] {
                let index = state.last_applied().index.next();
                let session = SessionId(index.0.into());
                let write_id =
                    WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
                let command = Command::WriteBy { author: Author { user, host: "" }, write_id, op };
                state.keyspace.work.allow(100 * CHANGE_WORK);
                state.apply(index, &entry(&command)).unwrap().expect("a short entry");
            }
            state.apply(state.last_applied().index.next(), &entry(&Command::Expire)).unwrap();
            assert_eq!(state.get(b"b").is_some(), level == wire::LEVEL_0_4, "{level} {owner}");
        }
    }

    #[test]
    fn the_cluster_feature_level_rises_only_if_all_members_support_it_when_it_is_applied() {
        let mut state = State { members: three(), ..State::default() };
        let mut apply = |command: &Command<'_>| {
            state.apply(state.last_applied().index.next(), &entry(command)).unwrap();
            state.level().level
        };
        let announced =
            |id, level| Command::Announce(Announce { level, ..announce(id, id.into()) });
        let old = wire::LEVEL_MIN;
        let new = wire::LEVEL_MIN + 1;
        let raised = Command::SetLevel(ClusterLevel { level: new, ..ClusterLevel::default() });
        for id in 1..=3 {
            assert_eq!(apply(&announced(id, new)), old);
        }
        apply(&announced(3, old)); // an older program was installed since the leader has looked
        assert_eq!(apply(&raised), old);
        apply(&announced(3, new));
        assert_eq!(apply(&raised), new);
    }
}
