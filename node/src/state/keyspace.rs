//! The map of keys with their leases, and what each operation does to it. Applying never fails: a
//! lost cas is a reply, the same on every node. It knows nothing of raft, sessions or sockets.

mod effect; // what each write does to its key
pub(crate) mod growth; // what a write adds to the memory
mod import; // keys from another store, with their revisions
pub(crate) mod past; // reads at any position
mod removal; // removing many keys in slices
#[cfg(test)]
mod tests;
mod txn; // transactions
mod writer; // the user that the history names for a change

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use crc32c::{crc32c, crc32c_append};
use effect::{Effect, effect};
use raft::Index;
use wire::client::{WriteError, WriteOutcome, Written};
use wire::limits::{KEY_BYTES, VALUE_LEN_MAX};
use wire::snapshot::{Generation, SavedKey};
use wire::{
    ChangeKind, ClaimState, Condition, DecodedOp, Holder, KeyRecord, LeaseId, LeaseOp, LockClaim,
    LockOp, NewClaim, NewLease, Op, Role, User, Write,
};
use writer::Writer;

use crate::limits::Bounds;
use crate::state::hash::mix;
use crate::state::history::History;
use crate::state::history::change::Moment;
use crate::state::leases::{LeaseKind, Leases};
use crate::state::locks::{ClaimId, Listed, Locks};
use crate::state::map::Map;
use crate::state::map::key::Key;
use crate::state::map::slot::{KeySums, NewValue, Slot};
use crate::state::views::{Slice, ViewId, Views};
use crate::work::{CHANGE_WORK, DELETE_WORK, STEP_WORK, WorkMeter};

#[derive(Default)]
pub(crate) struct Keyspace {
    map: Map,
    views: Views,
    pub(crate) history: History,
    /// The log index and the cluster time (the clock by which leases expire) of the entry that is
    /// being applied.
    now: Moment,
    /// Whether the expiry rules of level 6 apply: keys never expire in an entry that may write
    /// keys, and an entry exceeds `ENDED_PER_ENTRY_MAX` only if all its expired keys belong to one
    /// lease. It is set at the start of each entry.
    pub(super) separates_expiries: bool,
    /// Whether the history keeps the time that the lease of a replaced record had left, as it does
    /// from level 7 on. It is set at the start of each entry.
    pub(super) keeps_time_left: bool,
    /// Whether a compaction stops at the last change of a key, as it does from level 7 on. It is
    /// set at the start of each entry.
    pub(super) compacts_to_last_change: bool,
    /// The client whose write is being executed.
    pub(super) writer: Writer,
    /// The number of keys that the entry's command has deleted so far.
    deleted: u64,
    /// The deletions of keys, leases or old changes that the log entry being applied has yet to
    /// finish.
    removals: VecDeque<removal::Removal>,
    /// The progress of the entry's transaction, if it was interrupted.
    unfinished: Option<txn::Progress>,
    /// The progress of the entry that is being applied. `None` between entries.
    pub(super) partial: Option<super::Partial>,
    /// The read results of recent transactions, for replies that the history cannot reconstruct. It
    /// holds the last transaction with reads, and a few earlier ones that overflowed the history.
    planned_reads: VecDeque<txn::PlannedReads>,
    /// Measures the work of reads and writes in this turn. An entry is interrupted when the
    /// allowance is spent.
    pub(crate) work: WorkMeter,
    data_bytes: u64,
    /// The sum of the hashes of all keys, each with its value and metadata.
    slots_digest: u64,
    /// The views (frozen states of the keys, for scans or snapshots) whose values are checked for
    /// memory corruption as they are read. A view of all keys also has the sum of the hashes of its
    /// unread keys, which must end at 0.
    checked_views: BTreeMap<ViewId, Option<u64>>,
    /// Whether a read has found a key or value corrupted in memory.
    pub(super) is_corrupt: Cell<bool>,
    /// The highest version that any deleted key had. New keys start above it. Otherwise a deleted
    /// and recreated key would repeat its versions, and a `cas` that expects version 1 would
    /// overwrite a value that its client has never seen.
    deleted_version_max: u64,
    pub(crate) leases: Leases,
    pub(crate) locks: Locks,
}

/// The length of the stored values from which an operation makes new ones.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ChangedLen {
    /// The values that it appends to. They are copied only now and then, to make room.
    pub(crate) appended: usize,
    /// The values that it must read.
    pub(crate) read: usize,
}

impl Keyspace {
    /// Enforces the rule that no reply, snapshot or digest shows half of an entry.
    ///
    /// `Node::drive` postpones all of these until the entry is finished. Admitting a new request
    /// does not wait, and may look at sizes, owners and sessions meanwhile.
    ///
    /// # Panics
    ///
    /// Panics if an entry is applied only in part. Stopping is safer than showing such a state.
    #[inline]
    pub(crate) fn assert_between_entries(&self) {
        assert!(self.partial.is_none(), "the state was read in the middle of an entry");
    }

    /// Executes `op` at log position `index` and cluster time `time_ms`. Keys and values were
    /// checked before they entered the log. Only the state can decide whether an append makes a
    /// value too long: that is a reply.
    ///
    /// Then call `resume_transaction` and `remove_some` until each is done, and `finished`.
    pub(crate) fn execute(&mut self, index: Index, time_ms: u64, op: &DecodedOp<'_>) -> Written {
        self.now = Moment { position: index, time_ms };
        let outcome = match *op.op() {
            Op::Key { key, only_if, write } => self.write_if(key, only_if, &write),
            Op::Txn { .. } => self.transaction(op.txn().unwrap_or(&wire::Txn::default())),
            Op::Lease(op) => self.change_lease(index, time_ms, op),
            Op::Lock(op) => self.change_lock(index, time_ms, op),
            Op::History(op) => self.change_history(op),
            Op::Import(op) => self.import(op).unwrap_or_else(Into::into),
            Op::User(_) | Op::Archive(_) => unreachable!("users and archives are not keys"),
        };
        Written { outcome, position: index }
    }

    /// Decodes and executes an operation.
    #[cfg(test)]
    pub(crate) fn apply(&mut self, index: Index, time_ms: u64, op: &Op<'_>) -> Written {
        self.execute(index, time_ms, &op.decoded())
    }

    /// Records `holder` as the owner of the lease and the lock claim that `op` has just created at
    /// `index`, if it created any.
    pub(crate) fn set_holder(&mut self, index: Index, op: &Op<'_>, holder: Holder) {
        let holder = Rc::new(holder);
        let lease = if let Op::Lease(LeaseOp::GrantAs { lease, .. }) = *op {
            lease
        } else {
            LeaseId::granted_at(index)
        };
        self.leases.set_holder(index, lease, &holder);
        if let Op::Lock(lock) = op {
            self.locks.set_holder(ClaimId::new(lock.name(), index), &holder);
        }
    }

    /// Returns the length of the stored values from which `op` makes new ones.
    pub(crate) fn changed_len(&self, op: &DecodedOp<'_>) -> ChangedLen {
        let mut len = ChangedLen::default();
        op.for_each_write(|key, write| match write {
            Write::Append { .. } => len.appended += self.value_len(key),
            _ if write.traits().reads_old => len.read += self.value_len(key),
            _ => {}
        });
        len
    }

    /// Returns the record of a key. The remaining time of its lease is counted from the cluster
    /// time `now_ms`.
    pub(crate) fn get(&self, key: &[u8], now_ms: u64) -> Option<KeyRecord> {
        self.assert_between_entries();
        let mut record = KeyRecord::default();
        self.get_into(&mut record, key, now_ms).then_some(record)
    }

    /// Like `get`, but overwrites a record and reuses its memory. Returns whether the key exists.
    #[inline]
    pub(crate) fn get_into(&self, record: &mut KeyRecord, key: &[u8], now_ms: u64) -> bool {
        let Some(slot) = self.checked(key) else { return false };
        key.clone_into(&mut record.key);
        slot.value.clone_into(&mut record.value);
        record.version = slot.version;
        record.modified = slot.modified;
        record.lease = slot.lease;
        record.created = slot.generation.created;
        record.writes = slot.generation.writes;
        record.remaining_ms =
            slot.lease.map(|lease| self.leases.of_key(lease, now_ms).remaining_ms);
        true
    }

    fn checked(&self, key: &[u8]) -> Option<Slot<&[u8]>> {
        self.map.get(key).map(|slot| self.check(slot))
    }

    /// Verifies the checksum of a slot's value. A mismatch sets `is_corrupt`, which stops the node.
    fn check<'a>(&self, slot: Slot<&'a [u8]>) -> Slot<&'a [u8]> {
        self.work.add(slot.value.len());
        self.is_corrupt.update(|before| before || crc32c(slot.value) != slot.checksum);
        slot
    }

    /// Whether a read has found that a key or a value differs from what was written.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.is_corrupt.get()
    }

    /// Turns on checks for memory corruption for a view (a frozen state of the keys, for a scan or
    /// snapshot) that was just opened. Each value is checked against its checksum, and if the view
    /// `is_whole`, keys and versions are checked against the digest.
    pub(crate) fn check_view(&mut self, id: ViewId, is_whole: bool) {
        self.checked_views.insert(id, is_whole.then_some(self.slots_digest));
    }

    /// Corrupts a key's value or version as faulty memory would, without updating any checksum.
    #[cfg(test)]
    pub(crate) fn rot(&mut self, key: &[u8], added: &[u8], version_change: u64) {
        self.map.write(key, |old| {
            old.map(|old| Slot {
                version: old.version ^ version_change,
                ..old.with(NewValue { kept_len: 0, added })
            })
            .unwrap()
        });
    }

    /// Returns where a key's value lies in memory.
    #[cfg(test)]
    pub(crate) fn value_address(&self, key: &[u8]) -> Option<std::ops::Range<*const u8>> {
        self.map.get(key).map(|slot| slot.value.as_ptr_range())
    }

    /// Returns the length of a key's value, or 0 if the key does not exist.
    pub(crate) fn value_len(&self, key: &[u8]) -> usize {
        self.map.get(key).map_or(0, |slot| slot.value.len())
    }

    /// Opens a frozen view of a range of keys, which keeps showing them as of the current log index
    /// `position` while writes continue.
    pub(crate) fn open_view(&mut self, position: Index, from: &[u8], to: Option<&[u8]>) -> ViewId {
        self.assert_between_entries();
        self.views.open(
            position,
            from.into(),
            to.map(Into::into),
            usize::try_from(self.data_bytes).expect("they are in memory"),
        )
    }

    /// Opens a frozen view of all keys, from which a snapshot is written while writes continue.
    pub(crate) fn open_whole(&mut self, position: Index) -> ViewId {
        self.assert_between_entries();
        let id = self.views.open_whole(position);
        self.check_view(id, true);
        id
    }

    /// Passes the next keys of a view (a frozen state of the keys, for a scan or snapshot) to
    /// `take` until it returns false; see `Views::read`.
    pub(crate) fn read_view(
        &mut self,
        id: ViewId,
        any: bool,
        mut take: impl FnMut(&[u8], Slot<&[u8]>, &Leases) -> bool,
    ) -> Option<Slice> {
        self.assert_between_entries();
        let mut check = self.checked_views.remove(&id);
        let is_corrupt = self.is_corrupt.get_mut();
        let slice = self.views.read(id, &self.map, any, |key, slot| {
            if let Some(left) = &mut check {
                *is_corrupt |= crc32c(slot.value) != slot.checksum;
                *left = left
                    .map(|left| left.wrapping_sub(slot.digest(KeySums::of(key), slot.value.len())));
            }
            self.work.add(STEP_WORK + key.len() + check.map_or(0, |_| slot.value.len()));
            take(key, slot, &self.leases)
        })?;
        match check {
            Some(left) if slice.is_last => *is_corrupt |= left.is_some_and(|left| left != 0),
            _ => self.checked_views.extend(check.map(|left| (id, left))),
        }
        Some(slice)
    }

    /// Makes a view (a frozen state of the keys, for a scan or snapshot) count towards the quota of
    /// the user whose `Account` has the id `owner`.
    pub(crate) fn set_view_owner(&mut self, id: ViewId, owner: u64) {
        self.views.set_owner(id, owner);
    }

    pub(crate) fn close_view(&mut self, id: ViewId) {
        self.checked_views.remove(&id);
        self.views.retire(id);
    }

    /// Frees up to `count` overwritten values that were kept for scans or snapshots which are now
    /// closed.
    pub(crate) fn free_old_values(&mut self, count: usize) {
        self.views.free_some(count);
    }

    /// Returns the lock claims that follow `after`, sorted by lock name and then by token.
    pub(crate) fn claims(&self, after: ClaimId, now_ms: u64) -> impl Iterator<Item = LockClaim> {
        self.assert_between_entries();
        self.locks.list(after).map(
            move |Listed { name, token, lease, shared, held, cache, details }| LockClaim {
                name: name.to_vec(),
                token,
                shared,
                held,
                cache,
                lease: self.leases.of_key(lease, now_ms),
                slots: details.slots,
                value: details.value.clone(),
            },
        )
    }

    /// Returns a key or lock name of the lease that the user may not write, if there is one. Each
    /// permitted prefix is skipped in one step, however many keys it has.
    pub(crate) fn outside_of(&self, lease: LeaseId, user: &User) -> Option<Vec<u8>> {
        let first = |next: &dyn Fn(&[u8]) -> Option<Vec<u8>>| {
            let mut from = Vec::new();
            loop {
                let key = next(&from)?;
                let Some(prefix) = user.granted(Role::Write, &key).min() else { return Some(key) };
                from = wire::prefix_end(prefix)?;
            }
        };
        first(&|from| self.leases.keys_from(lease, from).next().map(<[u8]>::to_vec))
            .or_else(|| first(&|from| self.locks.next_lock(lease, from).map(<[u8]>::to_vec)))
    }

    pub(crate) fn views(&self) -> &Views {
        &self.views
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.map.count() as u64
    }

    /// Returns the memory that is counted for keys, values, leases and locks. It is the same on all
    /// nodes with the same state.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes + self.leases.data_bytes() + self.locks.data_bytes()
    }

    /// The highest version that any deleted key had.
    pub(crate) fn deleted_version_max(&self) -> u64 {
        self.deleted_version_max
    }

    /// Returns a hash of every key with its value, version, position and lease, every lease and
    /// lock, and `deleted_version_max`. Equal states have equal digests, in whatever order they
    /// were built.
    pub(crate) fn digest(&self) -> u64 {
        self.assert_between_entries();
        self.slots_digest
            .wrapping_add(mix(self.deleted_version_max))
            .wrapping_add(self.leases.digest())
            .wrapping_add(self.locks.digest())
    }

    /// Returns this keyspace with the highest version of a deleted key set, as read from a
    /// snapshot.
    pub(crate) fn with_deleted_version_max(self, deleted_version_max: u64) -> Keyspace {
        Keyspace { deleted_version_max, ..self }
    }

    /// Adds a key from a snapshot. Returns false if it is out of order, or if its lease does not
    /// exist.
    #[inline(always)]
    pub(crate) fn restore(&mut self, saved: &SavedKey<'_>, lease: Option<LeaseId>) -> bool {
        let SavedKey { key, value, version, modified, generation } = *saved;
        let generation = generation.unwrap_or(Generation { created: modified, writes: 1 });
        let slot = Slot { value, checksum: crc32c(value), version, modified, generation, lease };
        let is_valid =
            lease.is_none_or(|lease| self.leases.contains(lease)) && self.map.try_push(key, &slot);
        if is_valid {
            self.leases.move_key(key, None, lease);
            self.slots_digest =
                self.slots_digest.wrapping_add(slot.digest(KeySums::of(key), value.len()));
            self.data_bytes += counted_bytes(key, value.len());
        }
        is_valid
    }

    /// Prepares restored keys for a new cluster: sets the version and the last write of every key
    /// to the log index `position`. An entry raises the highest version by one at most, so no
    /// version has ever been above its position. No view may be open.
    pub(crate) fn renumber(&mut self, position: Index) {
        const KEYS_AT_ONCE: usize = 1024;
        self.deleted_version_max = position.0;
        self.slots_digest = 0;
        let mut keys: Vec<Key> = Vec::new();
        loop {
            let from = keys.last().map_or(Bound::Unbounded, |last| Bound::Excluded(&last[..]));
            keys = self
                .map
                .iter_from(from)
                .take(KEYS_AT_ONCE)
                .map(|(key, _)| Key::from(key))
                .collect();
            if keys.is_empty() {
                return;
            }
            for key in &keys {
                let new = self.map.write(key, |old| {
                    let old = old.expect("the key was just listed");
                    Slot {
                        version: position.0,
                        modified: position,
                        ..old.with(NewValue { kept_len: old.value.len(), added: &[] })
                    }
                });
                self.slots_digest =
                    self.slots_digest.wrapping_add(new.digest(KeySums::of(key), new.value.len()));
            }
        }
    }

    /// Prepares this keyspace to replace another: its views (frozen states of the keys, for scans
    /// or snapshots) get new ids, so that a reader of an old view cannot continue in one of these.
    pub(crate) fn replacing(mut self, other: &Keyspace) -> Keyspace {
        self.views.continue_ids_after(&other.views);
        self
    }

    /// Returns this keyspace with the limits of `bounds`. A history that is not replicated begins
    /// after `position`.
    pub(crate) fn bounded(mut self, position: Index, bounds: Bounds) -> Keyspace {
        self.views.set_saved_bytes_max(bounds.view_bytes_max);
        if !self.history.is_replicated() {
            // No key has changed since the revision, so a watch can go on from there.
            self.history.begin_after(position.min(self.history.revision()));
        }
        self.history.bounds = bounds;
        self
    }

    /// Drops about `count` keys of a replaced state. Freeing all at once would stall the node.
    /// Returns false once few are left.
    pub(crate) fn drop_some(&mut self, count: usize) -> bool {
        self.map.drop_some(count) || self.history.drop_some(count)
    }

    fn write_if(
        &mut self,
        key: &[u8],
        only_if: Option<Condition<'_>>,
        write: &Write<'_>,
    ) -> WriteOutcome {
        if only_if.is_some_and(|condition| !self.holds(key, condition)) {
            return WriteOutcome::NotSwapped { version: self.version(key) };
        }
        match self.write_key(key, write) {
            Ok(WriteOutcome::Stored { version }) if only_if.is_some() => {
                WriteOutcome::Swapped { version }
            }
            Ok(outcome) => outcome,
            Err(error) => error.into(),
        }
    }

    /// Applies a write to one key, alone or as a step of a transaction. After an error nothing has
    /// changed.
    fn write_key(&mut self, key: &[u8], write: &Write<'_>) -> Result<WriteOutcome, WriteError> {
        let Moment { position: index, time_ms } = self.now;
        let effect = self.effect_on(key, write, time_ms)?;
        let open_named = || self.leases.open(index, time_ms, write.traits().lease?);
        let lease = effect.kept_lease().or_else(open_named);
        let mut store = |kind, bytes: &[u8]| self.write(index, kind, key, bytes, lease);
        Ok(match effect {
            Effect::Put { value, .. } => {
                WriteOutcome::Stored { version: store(ChangeKind::Put, &value) }
            }
            Effect::PutNumber { number, .. } => {
                let version = store(ChangeKind::Put, number.to_string().as_bytes());
                WriteOutcome::Incremented { sum: number, version }
            }
            Effect::Append { added, .. } => {
                WriteOutcome::Stored { version: store(ChangeKind::Append, added) }
            }
            Effect::Rewrite { .. } => {
                let value = self.checked(key).map_or(Vec::new(), |old| old.value.to_vec());
                let version = self.write(index, ChangeKind::Put, key, &value, lease);
                WriteOutcome::Stored { version }
            }
            Effect::Delete => match self.remove(key, ChangeKind::Delete) {
                true => WriteOutcome::Deleted,
                false => WriteOutcome::NotFound,
            },
        })
    }

    /// Returns the effect that a write would have on the key at this cluster time, or its error.
    #[inline]
    fn effect_on<'a>(
        &self,
        key: &[u8],
        write: &Write<'a>,
        time_ms: u64,
    ) -> Result<Effect<'a>, WriteError> {
        let old = match write {
            _ if !write.traits().reads_old => None,
            // Their effects do not depend on the old bytes, which would take long to check.
            Write::Append { .. } | Write::Update { .. } | Write::Expire { .. } => self.map.get(key),
            _ => self.checked(key),
        };
        let effect = effect(write, old)?;
        let lease = write.traits().lease.and_then(NewLease::existing);
        if effect.value_len() > VALUE_LEN_MAX {
            Err(WriteError::ValueTooLong)
        } else if lease.is_some_and(|lease| !self.leases.is_alive(lease, time_ms)) {
            Err(WriteError::LeaseNotFound)
        } else {
            Ok(effect)
        }
    }

    fn change_lease(&mut self, index: Index, time_ms: u64, op: LeaseOp) -> WriteOutcome {
        let is_found = match op {
            LeaseOp::Grant { ttl_ms } => {
                self.leases.grant(index, time_ms, ttl_ms, LeaseKind::Explicit);
                true
            }
            LeaseOp::GrantAs { lease, .. } | LeaseOp::Import { lease, .. }
                if self.leases.contains(lease) =>
            {
                return WriteOutcome::LeaseExists;
            }
            LeaseOp::GrantAs { lease, ttl_ms } | LeaseOp::Import { lease, ttl_ms } => {
                self.leases.grant_as(lease, index, time_ms, ttl_ms, LeaseKind::Explicit);
                true
            }
            LeaseOp::Keep { lease } => self.leases.keep(index, time_ms, lease),
            LeaseOp::Revoke { lease } if self.leases.revoke(index, time_ms, lease) => {
                self.writer.revokes(lease);
                self.expire_leases(index, time_ms);
                self.finish_lease(lease);
                true
            }
            LeaseOp::Revoke { .. } => false,
        };
        if is_found { WriteOutcome::Done } else { WriteError::LeaseNotFound.into() }
    }

    fn change_lock(&mut self, index: Index, time_ms: u64, op: LockOp<'_>) -> WriteOutcome {
        match op {
            LockOp::Claim { .. } | LockOp::ClaimWith(_) => {
                self.claim(index, time_ms, &op.as_claim().expect("it is a claim"))
            }
            LockOp::Cache { prefix, shared, ttl_ms } => {
                self.leases.grant(index, time_ms, ttl_ms, LeaseKind::Implicit);
                self.leases.add_reference(LeaseId::granted_at(index));
                self.locks.claim_cache(prefix, index, shared);
                WriteOutcome::Done
            }
            LockOp::Release { name, token } if self.release(&ClaimId::new(name, token)) => {
                WriteOutcome::Done
            }
            LockOp::Release { .. } => WriteOutcome::ClaimNotFound,
        }
    }

    /// Queues a client for a lock. A claim that is refused grants no lease.
    fn claim(&mut self, index: Index, time_ms: u64, claim: &NewClaim<'_>) -> WriteOutcome {
        if let Some(slots) = self.locks.other_slots(claim.name, claim.slots) {
            return WriteOutcome::SlotsDiffer { slots };
        }
        let Some(lease) = self.leases.open(index, time_ms, claim.lease) else {
            return WriteError::LeaseNotFound.into();
        };
        self.leases.add_reference(lease);
        if self.locks.claim(claim.name, index, lease, claim.shared, claim.details()) {
            WriteOutcome::Done
        } else {
            WriteOutcome::Waiting
        }
    }

    /// Releases the key prefix that a client's cache has reserved under `token`, if it is still
    /// reserved, and with it the cache's lease.
    pub(crate) fn end_cache(&mut self, token: Index) {
        if let Some(claim) = self.locks.cache(token) {
            self.release(&claim);
        }
    }

    /// Releases a lock claim. Returns false if the claim does not exist.
    fn release(&mut self, claim: &ClaimId) -> bool {
        let ClaimId { name, .. } = claim;
        self.work.add(CHANGE_WORK + name.len());
        let Some(lease) = self.locks.remove(claim) else { return false };
        self.leases.drop_reference(lease);
        true
    }

    fn holds(&self, key: &[u8], condition: Condition<'_>) -> bool {
        if let Condition::Locked(token) = condition {
            return self.locks.state(&ClaimId::new(key, token)) == ClaimState::Held;
        }
        let slot = self.map.get(key);
        match condition {
            Condition::Absent => slot.is_none(),
            Condition::AbsentSince(position) => {
                slot.is_none() && !self.history.was_deleted_since(key, position)
            }
            Condition::Present => slot.is_some(),
            Condition::Value(value) => {
                self.value_len(key) == value.len()
                    && self.checked(key).is_some_and(|slot| slot.value == value)
            }
            Condition::Version(version) => slot.is_some_and(|slot| slot.version == version),
            Condition::Versions { list, excluded } => {
                let version = slot.map_or(0, |slot| slot.version);
                list.as_chunks().0.contains(&version.to_le_bytes()) != excluded
            }
            Condition::UnchangedSince(position) => {
                slot.is_some_and(|slot| self.modified_for(slot.modified, position) <= position)
            }
            Condition::Locked(_) => unreachable!("it is about a lock"),
        }
    }

    /// Returns the version of a key, or 0 if the key does not exist.
    fn version(&self, key: &[u8]) -> u64 {
        self.map.get(key).map_or(0, |slot| slot.version)
    }

    /// Puts or appends a value, and updates views, leases, history and digest. Returns the new
    /// version.
    fn write(
        &mut self,
        index: Index,
        kind: ChangeKind,
        key: &[u8],
        added: &[u8],
        lease: Option<LeaseId>,
    ) -> u64 {
        let key_sums = KeySums::of(key);
        let new = self.map.write(key, |old| {
            // A replaced value displaces as many bytes in the history. An append replaces nothing,
            // and only now and then moves its value.
            let moved = old
                .filter(|old| kind != ChangeKind::Append || old.value.must_move_for(added.len()));
            self.work.add(CHANGE_WORK + moved.map_or(0, |old| old.value.len()) + added.len());
            if let Some(old) = old {
                self.work.add(self.views.before_write(key, old.plain()));
                self.slots_digest =
                    self.slots_digest.wrapping_sub(old.digest(key_sums, old.value.len()));
                self.data_bytes -= counted_bytes(key, old.value.len());
            }
            let old_lease = old.and_then(|old| old.lease);
            let left =
                time_left(&self.leases, old_lease.filter(|_| self.keeps_time_left), self.now);
            self.leases.move_key(key, old_lease, lease);
            let (kept_len, checksum) = old
                .filter(|_| kind == ChangeKind::Append)
                .map_or((0, 0), |old| (old.value.len(), old.checksum));
            let version = old.map_or(self.deleted_version_max, |old| old.version) + 1;
            let generation = match old {
                Some(Slot { generation, .. }) => {
                    Generation { writes: generation.writes + 1, ..generation }
                }
                None => Generation { created: index, writes: 1 },
            };
            self.history.push(self.now, kind, key, old, left, self.writer.user());
            Slot {
                value: NewValue { kept_len, added },
                checksum: crc32c_append(checksum, added),
                version,
                modified: index,
                generation,
                lease,
            }
        });
        self.slots_digest = self.slots_digest.wrapping_add(new.digest(key_sums, new.value.len()));
        self.data_bytes += counted_bytes(key, new.value.len());
        new.version
    }

    fn remove(&mut self, key: &[u8], kind: ChangeKind) -> bool {
        self.work.add(DELETE_WORK + key.len());
        self.map.remove(key, |slot| {
            self.work.add(slot.value.len());
            self.work.add(self.views.before_write(key, slot.plain()));
            let left =
                time_left(&self.leases, slot.lease.filter(|_| self.keeps_time_left), self.now);
            self.leases.move_key(key, slot.lease, None);
            self.slots_digest =
                self.slots_digest.wrapping_sub(slot.digest(KeySums::of(key), slot.value.len()));
            self.deleted_version_max = self.deleted_version_max.max(slot.version);
            self.data_bytes -= counted_bytes(key, slot.value.len());
            self.deleted += u64::from(kind == ChangeKind::Delete);
            let user = self.writer.of_removal(kind, slot.lease);
            self.history.push(self.now, kind, key, Some(slot), left, user);
        })
    }
}

/// Returns the time that a key's lease has left. Call it before the key leaves the lease, which may
/// end with its last key.
#[inline]
fn time_left(leases: &Leases, lease: Option<LeaseId>, now: Moment) -> Option<u64> {
    lease.map(|lease| leases.time_left(lease, now))
}

fn counted_bytes(key: &[u8], value_len: usize) -> u64 {
    KEY_BYTES + (key.len() + value_len) as u64
}
