//! The map of keys with their leases, and what each operation does to it. Applying never fails: a
//! lost cas is a reply, the same on every node. It knows nothing of raft, sessions or sockets.

pub(crate) mod past; // reads at any position
mod removal; // removing many keys in slices
mod txn; // transactions

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use crc32c::{crc32c, crc32c_append};
use raft::Index;
use wire::client::{Value, WriteError, WriteOutcome, Written};
use wire::command::transaction::{Condition, KeyWrite};
use wire::command::{Expect, Op};
use wire::image::{KeyImage, Life};
use wire::limits::{LEN_MAX_BELOW_LEVEL_5, VALUE_LEN_MAX};
use wire::{
    ChangeKind, ClaimState, Holder, LeaseId, LeaseOp, LockClaim, LockOp, NewLease, Role, Step, User,
};

use crate::limits::{Bounds, EARLIER_HISTORY_MS};
use crate::requests::shares::STEP_WORK;
use crate::state::hash::mix;
use crate::state::history::History;
use crate::state::history::change::Moment;
use crate::state::leases::Leases;
use crate::state::locks::{ClaimId, Listed, Locks};
use crate::state::map::Map;
use crate::state::map::key::{Key, KeyRange};
use crate::state::map::slot::{NewValue, Slot};
use crate::state::views::{LiveMap, Slice, ViewId, Views};
use crate::work::{CHANGE_WORK, WorkMeter};

/// Memory of a key besides its own bytes and its value, if it is alone in its leaf of the map. Most
/// keys need a sixth of this. The separator of a leaf is not counted: keys of many KiB that differ
/// only at their ends take twice their length.
pub(crate) const KEY_BYTES: u64 = 192;

#[derive(Default)]
pub(crate) struct Keyspace {
    map: Map,
    views: Views<Key, Slot<Vec<u8>>>,
    pub(crate) history: History,
    /// This node's own history up to the beginning of the replicated one, so that watches continue.
    earlier: Option<(Moment, History)>,
    /// The entry that is being applied, the keys that its command has deleted, and what it has
    /// still to remove.
    now: Moment,
    deleted: u64,
    removals: VecDeque<removal::Removal>,
    unfinished: Option<txn::Progress>,
    /// Counts reads and writes. An entry is interrupted when the allowance is spent.
    pub(crate) work: WorkMeter,
    data_bytes: u64,
    /// Sum of the digests of all slots.
    slots_digest: u64,
    /// The views whose values are checked. For one of all keys: the sum of the digests that are
    /// still to be read.
    checked_views: BTreeMap<ViewId, Option<u64>>,
    pub(super) is_rotten: Cell<bool>,
    /// The highest version that any deleted key had. New keys start above it. Otherwise a deleted
    /// and recreated key would repeat its versions, and a `cas` that expects version 1 would
    /// overwrite a value that its client has never seen.
    deleted_version_max: u64,
    pub(crate) leases: Leases,
    pub(crate) locks: Locks,
}

impl Keyspace {
    /// Executes `op` at log position `index` and cluster time `time_ms`. Keys and values were
    /// checked before they entered the log. Only the state can decide whether an append makes a
    /// value too long: that is a reply.
    ///
    /// Then call `resume_transaction` and `remove_some` until each is done, and `finished`.
    pub(crate) fn apply(&mut self, index: Index, time_ms: u64, op: &Op<'_>) -> Written {
        self.now = Moment { position: index, time_ms };
        let (outcome, version) = match *op {
            Op::Put { key, value } => (WriteOutcome::Done, self.put(index, key, value, None)),
            Op::PutLeased { key, expect, lease, value } => {
                self.put_leased(index, time_ms, key, expect, lease, value)
            }
            Op::Lease(op) => (self.change_lease(index, time_ms, op), 0),
            Op::Lock(op) => (self.change_lock(index, time_ms, op), 0),
            Op::User(_) => unreachable!("users are not keys"),
            Op::History(op) => self.change_history(op),
            Op::DeletePrefix { prefix } => {
                self.delete_later(KeyRange {
                    from: prefix,
                    to: wire::prefix_end(prefix).as_deref(),
                });
                (WriteOutcome::DeletedMany(0), 0)
            }
            Op::Append { key, value } => self.append(index, key, value),
            Op::Delete { key } => match self.remove(key, ChangeKind::Delete) {
                true => (WriteOutcome::Deleted, 0),
                false => (WriteOutcome::NotFound, 0),
            },
            Op::Cas { key, expect, value } => self.cas(index, key, expect, value),
            Op::Incr { key, amount } => self.incr(index, key, amount),
            Op::Transaction(_) | Op::Txn { .. } => self.transaction(op),
            #[cfg(feature = "next-level")]
            Op::Touch { key } => {
                let value = self.get(key, time_ms).map_or(Vec::new(), |value| value.value);
                (WriteOutcome::Done, self.put(index, key, &value, None))
            }
        };
        Written { outcome, version, position: index }
    }

    /// Names the holder of the lease and the claim that `op` has just made at `index`, if it has.
    pub(crate) fn set_holder(&mut self, index: Index, op: &Op<'_>, holder: Holder) {
        let holder = Rc::new(holder);
        let lease = if let Op::Lease(LeaseOp::GrantAs { lease, .. }) = *op {
            lease
        } else {
            LeaseId::granted_at(index)
        };
        self.leases.set_holder(index, lease, &holder);
        if let Op::Lock(lock) = op {
            self.locks.set_holder((lock.name().into(), index), &holder);
        }
    }

    /// The length of the stored values that `op` must read or may have to copy.
    pub(crate) fn changed_len(&self, op: &Op<'_>) -> usize {
        let of_step = |step: &Step<'_>| match step {
            Step::Write(KeyWrite::Append { key, .. } | KeyWrite::Incr { key, .. })
            | Step::Update { key, .. } => self.value_len(key),
            _ => 0,
        };
        match op {
            Op::Append { key, .. } | Op::Incr { key, .. } => self.value_len(key),
            _ => op.txn().map_or(0, |txn| txn.all_steps().map(of_step).sum()),
        }
    }

    /// `now_ms` is the cluster time, for the remaining time of its lease.
    pub(crate) fn get(&self, key: &[u8], now_ms: u64) -> Option<Value> {
        self.checked(key).map(|slot| self.value(slot, now_ms))
    }

    fn checked(&self, key: &[u8]) -> Option<Slot<&[u8]>> {
        self.map.get(key).map(|slot| self.check(slot))
    }

    fn check<'a>(&self, slot: Slot<&'a [u8]>) -> Slot<&'a [u8]> {
        self.work.add(slot.value.len());
        self.is_rotten.update(|before| before || crc32c(slot.value) != slot.checksum);
        slot
    }

    fn value_len_max(&self) -> usize {
        if self.history.has_level() { VALUE_LEN_MAX } else { LEN_MAX_BELOW_LEVEL_5 }
    }

    /// Whether a read has found that a key or a value differs from what was written.
    pub(crate) fn is_rotten(&self) -> bool {
        self.is_rotten.get()
    }

    /// Checks what is read from a view that was just opened: each value, and if it `is_whole` also
    /// keys and versions.
    pub(crate) fn check_view(&mut self, id: ViewId, is_whole: bool) {
        self.checked_views.insert(id, is_whole.then_some(self.slots_digest));
    }

    /// Changes a value or a version as bad memory would.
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

    fn value(
        &self,
        Slot { value, version, modified, lease, .. }: Slot<&[u8]>,
        now_ms: u64,
    ) -> Value {
        Value {
            value: value.to_vec(),
            version,
            modified,
            lease: lease.map(|lease| self.leases.of_key(lease, now_ms)),
        }
    }

    /// 0 if the key does not exist.
    pub(crate) fn value_len(&self, key: &[u8]) -> usize {
        self.map.get(key).map_or(0, |slot| slot.value.len())
    }

    /// Opens a view of a range of keys as they are now, at `position`.
    pub(crate) fn open_view(&mut self, position: Index, from: &[u8], to: Option<&[u8]>) -> ViewId {
        self.views.open(
            position,
            from.into(),
            to.map(Into::into),
            usize::try_from(self.data_bytes).expect("they are in memory"),
        )
    }

    /// Opens a view of all keys, for a snapshot.
    pub(crate) fn open_whole(&mut self, position: Index) -> ViewId {
        let id = self.views.open_whole(position);
        self.check_view(id, true);
        id
    }

    /// Continues to read a view until `take` has enough; see `Views::read`.
    pub(crate) fn read_view(
        &mut self,
        id: ViewId,
        any: bool,
        mut take: impl FnMut(&[u8], Slot<&[u8]>, &Leases) -> bool,
    ) -> Option<Slice> {
        let (mut check, is_rotten) = (self.checked_views.remove(&id), self.is_rotten.get_mut());
        let slice = self.views.read(id, &self.map, any, |key, slot| {
            if let Some(left) = &mut check {
                *is_rotten |= crc32c(slot.value) != slot.checksum;
                *left = left
                    .map(|left| left.wrapping_sub(slot.digest(key_sums(key), slot.value.len())));
            }
            self.work.add(STEP_WORK + key.len() + check.map_or(0, |_| slot.value.len()));
            take(key, slot, &self.leases)
        })?;
        match check {
            Some(left) if slice.is_last => *is_rotten |= left.is_some_and(|left| left != 0),
            _ => self.checked_views.extend(check.map(|left| (id, left))),
        }
        Some(slice)
    }

    /// See `Views::set_owner`.
    pub(crate) fn set_view_owner(&mut self, id: ViewId, owner: u64) {
        self.views.set_owner(id, owner);
    }

    pub(crate) fn close_view(&mut self, id: ViewId) {
        self.checked_views.remove(&id);
        self.views.retire(id);
    }

    /// Frees up to `count` old values of closed views.
    pub(crate) fn free_old_values(&mut self, count: usize) {
        self.views.free_some(count);
        self.earlier.take_if(|(end, earlier)| {
            end.time_ms + EARLIER_HISTORY_MS < self.now.time_ms && earlier.trim(0, count)
        });
    }

    /// The claims of locks after this one, by name, those of a lock in order.
    pub(crate) fn claims(&self, after: ClaimId, now_ms: u64) -> impl Iterator<Item = LockClaim> {
        self.locks.list(after).map(move |Listed { name, token, lease, shared, held, cache }| {
            LockClaim {
                name: name.to_vec(),
                token,
                shared,
                held,
                cache,
                lease: self.leases.of_key(lease, now_ms),
            }
        })
    }

    /// A key or lock of the lease that the user may not write. The keys of a prefix are skipped, so
    /// this takes a step for each prefix, however many keys there are.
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

    pub(crate) fn views(&self) -> &Views<Key, Slot<Vec<u8>>> {
        &self.views
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.map.count() as u64
    }

    /// Memory of keys, values, leases and locks. The same on all nodes with the same keys.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes + self.leases.data_bytes() + self.locks.data_bytes()
    }

    /// The highest version that any deleted key had.
    pub(crate) fn deleted_version_max(&self) -> u64 {
        self.deleted_version_max
    }

    /// Covers every key with its value, version, position and lease, every lease and lock, and
    /// `deleted_version_max`. Equal states have equal digests, in whatever order they were built.
    pub(crate) fn digest(&self) -> u64 {
        self.slots_digest
            .wrapping_add(mix(self.deleted_version_max))
            .wrapping_add(self.leases.digest())
            .wrapping_add(self.locks.digest())
    }

    /// With the highest version of a deleted key that a snapshot gives.
    pub(crate) fn with_deleted_version_max(self, deleted_version_max: u64) -> Keyspace {
        Keyspace { deleted_version_max, ..self }
    }

    /// Adds a key from a snapshot. Returns false if it is out of order, or if its lease does not
    /// exist.
    #[inline(always)]
    pub(crate) fn restore(&mut self, image: &KeyImage<'_>, lease: Option<LeaseId>) -> bool {
        let KeyImage { key, value, version, modified, life } = *image;
        let life = life.unwrap_or(Life { created: modified, writes: 1 });
        let slot = Slot { value, checksum: crc32c(value), version, modified, life, lease };
        let is_valid =
            lease.is_none_or(|lease| self.leases.contains(lease)) && self.map.try_push(key, &slot);
        if is_valid {
            self.leases.moved(key, None, lease);
            self.slots_digest =
                self.slots_digest.wrapping_add(slot.digest(key_sums(key), value.len()));
            self.data_bytes += weight(key, value.len());
        }
        is_valid
    }

    /// Ends all claims, and lets every key count as written at `position`, with that number as its
    /// version. An entry raises the highest version by one at most, so no version has ever been
    /// above its position. No view may be open.
    pub(crate) fn renumber(&mut self, position: Index) {
        const KEYS_AT_ONCE: usize = 1024;
        for claim in self
            .locks
            .list(ClaimId::default())
            .map(|claim| (claim.name.into(), claim.token))
            .collect::<Vec<ClaimId>>()
        {
            self.release(&claim);
        }
        (self.deleted_version_max, self.slots_digest) = (position.0, 0);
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
                    let life = if self.history.has_level() {
                        old.life
                    } else {
                        Life { created: position, writes: 1 }
                    };
                    Slot {
                        version: position.0,
                        modified: position,
                        life,
                        ..old.with(NewValue { kept_len: old.value.len(), added: &[] })
                    }
                });
                self.slots_digest =
                    self.slots_digest.wrapping_add(new.digest(key_sums(key), new.value.len()));
            }
        }
    }

    /// Prepares this keyspace to replace another: its views get new ids, so that a reader of an old
    /// view cannot continue in one of these.
    pub(crate) fn replacing(mut self, other: &Keyspace) -> Keyspace {
        self.views.continue_ids_after(&other.views);
        self
    }

    /// With these limits. A history that is not replicated begins `now`.
    pub(crate) fn bounded(mut self, now: Moment, bounds: Bounds) -> Keyspace {
        self.views.set_saved_bytes_max(bounds.view_bytes_max);
        if !self.history.is_replicated() {
            self.history.give_up(b"", now);
        }
        self.history.default_budget = bounds.history_bytes_max as u64;
        self
    }

    /// Whether no key was ever written.
    pub(crate) fn is_new(&self) -> bool {
        self.key_count() == 0 && self.deleted_version_max == 0
    }

    /// The present entry raises the level to 5, or the budget from 0.
    pub(crate) fn replicate_history(&mut self) {
        let oldest = match self.now.position {
            _ if self.is_new() => Moment { position: Index(0), ..self.now },
            position if position == self.history.revision() => self.now,
            position => Moment { position: position.prev(), ..self.now },
        };
        let replicated = self.history.restarted(oldest);
        self.earlier = Some((oldest, std::mem::replace(&mut self.history, replicated)));
    }

    /// Drops about `count` keys of a replaced state. Freeing all at once would stall the node.
    /// Returns false once few are left.
    pub(crate) fn drop_some(&mut self, count: usize) -> bool {
        self.map.drop_some(count) || !self.history.trim(0, count)
    }

    /// The key belongs to this lease from now on.
    fn put(&mut self, index: Index, key: &[u8], value: &[u8], lease: Option<LeaseId>) -> u64 {
        self.write(index, ChangeKind::Put, key, value, lease)
    }

    fn append(&mut self, index: Index, key: &[u8], value: &[u8]) -> (WriteOutcome, u64) {
        match self.map.get(key) {
            Some(old) if old.value.len() + value.len() > self.value_len_max() => {
                (WriteOutcome::ValueTooLong, old.version)
            }
            old => (
                WriteOutcome::Done,
                self.write(index, ChangeKind::Append, key, value, old.and_then(|old| old.lease)),
            ),
        }
    }

    fn cas(
        &mut self,
        index: Index,
        key: &[u8],
        expect: Expect<'_>,
        value: &[u8],
    ) -> (WriteOutcome, u64) {
        match self.holds(key, expect.into()) {
            true => (WriteOutcome::Swapped, self.put(index, key, value, None)),
            false => (WriteOutcome::NotSwapped, self.version(key)),
        }
    }

    fn put_leased(
        &mut self,
        index: Index,
        time_ms: u64,
        key: &[u8],
        expect: Option<Expect<'_>>,
        lease: NewLease,
        value: &[u8],
    ) -> (WriteOutcome, u64) {
        if expect.is_some_and(|expect| !self.holds(key, expect.into())) {
            return (WriteOutcome::NotSwapped, self.version(key));
        }
        let Some(lease) = self.leases.open(index, time_ms, lease) else {
            return (WriteOutcome::LeaseNotFound, self.version(key));
        };
        let outcome = if expect.is_some() { WriteOutcome::Swapped } else { WriteOutcome::Done };
        (outcome, self.put(index, key, value, Some(lease)))
    }

    fn change_lease(&mut self, index: Index, time_ms: u64, op: LeaseOp) -> WriteOutcome {
        let is_found = match op {
            LeaseOp::Grant { ttl_ms } => {
                self.leases.grant(index, time_ms, ttl_ms, false);
                true
            }
            LeaseOp::GrantAs { lease, .. } if self.leases.contains(lease) => {
                return WriteOutcome::LeaseExists;
            }
            LeaseOp::GrantAs { lease, ttl_ms } => {
                self.leases.grant_as(lease, index, time_ms, ttl_ms, false);
                true
            }
            LeaseOp::Keep { lease } => self.leases.keep(index, time_ms, lease),
            LeaseOp::Revoke { lease } if self.leases.revoke(index, time_ms, lease) => {
                self.end_leases(index, time_ms);
                self.finish_lease(lease);
                true
            }
            LeaseOp::Revoke { .. } => false,
        };
        if is_found { WriteOutcome::Done } else { WriteOutcome::LeaseNotFound }
    }

    fn change_lock(&mut self, index: Index, time_ms: u64, op: LockOp<'_>) -> WriteOutcome {
        match op {
            LockOp::Claim { name, shared, lease } => {
                let Some(lease) = self.leases.open(index, time_ms, lease) else {
                    return WriteOutcome::LeaseNotFound;
                };
                self.leases.joined(lease);
                if self.locks.claim(name, index, lease, shared) {
                    WriteOutcome::Done
                } else {
                    WriteOutcome::Waiting
                }
            }
            LockOp::Cache { prefix, shared, ttl_ms } => {
                self.leases.grant(index, time_ms, ttl_ms, true);
                self.leases.joined(LeaseId::granted_at(index));
                self.locks.claim_cache(prefix, index, shared);
                WriteOutcome::Done
            }
            LockOp::Release { name, token } if self.release(&(name.into(), token)) => {
                WriteOutcome::Done
            }
            LockOp::Release { .. } => WriteOutcome::ClaimNotFound,
        }
    }

    /// Ends the claim of a cache, if it still exists. Its lease has the same index.
    pub(crate) fn end_cache(&mut self, token: Index) {
        if let Some(claim) = self.locks.cache(token) {
            self.release(&claim);
        }
    }

    /// Ends a claim of a lock. Returns false if there is none.
    fn release(&mut self, claim: &ClaimId) -> bool {
        self.work.add(CHANGE_WORK + claim.0.len());
        let lease = self.locks.remove(claim);
        lease.map(|lease| self.leases.left(lease)).is_some()
    }

    fn incr(&mut self, index: Index, key: &[u8], amount: i64) -> (WriteOutcome, u64) {
        match self.sum(key, amount) {
            Ok(sum) => {
                let lease = self.map.get(key).and_then(|slot| slot.lease);
                (
                    WriteOutcome::Incremented(sum),
                    self.put(index, key, sum.to_string().as_bytes(), lease),
                )
            }
            Err(WriteError::Overflow) => (WriteOutcome::Overflow, self.version(key)),
            Err(_) => (WriteOutcome::NotANumber, self.version(key)),
        }
    }

    fn holds(&self, key: &[u8], condition: Condition<'_>) -> bool {
        if let Condition::Locked(token) = condition {
            return self.locks.state(&(key.into(), token)) == ClaimState::Held;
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
            Condition::UnchangedSince(position) => {
                slot.is_some_and(|slot| slot.modified <= position)
            }
            Condition::Locked(_) => unreachable!("it is about a lock"),
        }
    }

    /// 0 if the key does not exist.
    fn version(&self, key: &[u8]) -> u64 {
        self.map.get(key).map_or(0, |slot| slot.version)
    }

    /// The number under `key`, plus `amount`.
    fn sum(&self, key: &[u8], amount: i64) -> Result<i64, WriteError> {
        let number = self
            .checked(key)
            .map_or(Some(0), |slot| number_in(slot.value))
            .ok_or(WriteError::NotANumber)?;
        number.checked_add(amount).ok_or(WriteError::Overflow)
    }

    /// Puts or appends. Returns the new version.
    fn write(
        &mut self,
        index: Index,
        kind: ChangeKind,
        key: &[u8],
        added: &[u8],
        lease: Option<LeaseId>,
    ) -> u64 {
        let key_sums = key_sums(key);
        let new = self.map.write(key, |old| {
            self.work.add(CHANGE_WORK + old.map_or(0, |old| old.value.len()) + added.len());
            if let Some(old) = old {
                self.views.before_write_with(key, old.modified, || old.with(old.value.to_vec()));
                self.slots_digest =
                    self.slots_digest.wrapping_sub(old.digest(key_sums, old.value.len()));
                self.data_bytes -= weight(key, old.value.len());
            }
            self.leases.moved(key, old.and_then(|old| old.lease), lease);
            let (kept_len, checksum) = old
                .filter(|_| kind == ChangeKind::Append)
                .map_or((0, 0), |old| (old.value.len(), old.checksum));
            let version = old.map_or(self.deleted_version_max, |old| old.version) + 1;
            let life = match old.filter(|_| self.history.has_level()) {
                Some(Slot { life, .. }) => Life { writes: life.writes + 1, ..life },
                None => Life { created: index, writes: 1 },
            };
            self.history.push(self.now, kind, key, old);
            Slot {
                value: NewValue { kept_len, added },
                checksum: crc32c_append(checksum, added),
                version,
                modified: index,
                life,
                lease,
            }
        });
        self.slots_digest = self.slots_digest.wrapping_add(new.digest(key_sums, new.value.len()));
        self.data_bytes += weight(key, new.value.len());
        new.version
    }

    fn remove(&mut self, key: &[u8], kind: ChangeKind) -> bool {
        self.work.add(CHANGE_WORK + key.len());
        self.map.remove(key, |slot| {
            self.work.add(slot.value.len());
            self.views.before_write_with(key, slot.modified, || slot.with(slot.value.to_vec()));
            self.leases.moved(key, slot.lease, None);
            self.slots_digest =
                self.slots_digest.wrapping_sub(slot.digest(key_sums(key), slot.value.len()));
            self.deleted_version_max = self.deleted_version_max.max(slot.version);
            self.data_bytes -= weight(key, slot.value.len());
            self.deleted += u64::from(kind == ChangeKind::Delete);
            self.history.push(self.now, kind, key, Some(slot));
        })
    }
}

fn number_in(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

fn weight(key: &[u8], value_len: usize) -> u64 {
    KEY_BYTES + (key.len() + value_len) as u64
}

/// The parts of its slot's digest that depend only on the key.
fn key_sums(key: &[u8]) -> [u64; 2] {
    [u64::from(crc32c(key)) << 32, (key.len() as u64) << 32]
}

#[cfg(test)]
mod tests {
    use wire::OwnedTransaction;

    use super::*;

    fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        Op::Put { key, value }
    }

    fn append<'a>(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        Op::Append { key, value }
    }

    fn run(ops: &[Op<'_>]) -> (Keyspace, Vec<(WriteOutcome, u64)>) {
        let mut keyspace = Keyspace::default();
        let answers = (1..)
            .zip(ops)
            .map(|(index, op)| keyspace.apply(Index(index), 0, op))
            .map(|w| (w.outcome, w.version))
            .collect();
        (keyspace, answers)
    }

    #[test]
    fn versions_count_writes_and_a_recreated_key_repeats_none() {
        use WriteOutcome::*;
        let delete = Op::Delete { key: b"k" };
        let (keyspace, answers) =
            run(&[put(b"k", b"a"), append(b"k", b"b"), delete, delete, append(b"k", b"c")]);
        assert_eq!(answers, [(Done, 1), (Done, 2), (Deleted, 0), (NotFound, 0), (Done, 3)]);
        assert_eq!(
            keyspace.get(b"k", 0),
            Some(Value { value: b"c".to_vec(), version: 3, modified: Index(5), lease: None })
        );
        assert_eq!((keyspace.key_count(), keyspace.data_bytes()), (1, KEY_BYTES + 2));
    }

    #[test]
    fn a_cas_never_mistakes_a_recreated_key_for_the_deleted_one() {
        use WriteOutcome::*;
        let cas =
            |version| Op::Cas { key: b"k", expect: Expect::Version(version), value: b"clobbered" };
        let (_, answers) = run(&[
            put(b"k", b"mine"),
            Op::Delete { key: b"k" },
            put(b"k", b"yours"),
            cas(1),
            cas(2),
        ]);
        assert_eq!(answers, [(Done, 1), (Deleted, 0), (Done, 2), (NotSwapped, 2), (Swapped, 3)]);
        // The deletion of any key raises the first version of all new ones.
        let (_, answers) =
            run(&[put(b"a", b""), put(b"a", b""), Op::Delete { key: b"a" }, put(b"b", b"")]);
        assert_eq!(answers.last(), Some(&(Done, 3)));
    }

    #[test]
    fn cas_swaps_only_the_expected_value_and_reports_the_current_one() {
        use WriteOutcome::*;
        let cas = |expect, value| Op::Cas { key: b"k", expect, value };
        let (keyspace, answers) = run(&[
            cas(Expect::Value(b""), b"x"),
            cas(Expect::Version(0), b"x"),
            cas(Expect::Absent, b"a"),
            cas(Expect::Absent, b"b"),
            cas(Expect::Value(b"a"), b"b"),
            cas(Expect::Version(1), b"c"),
            cas(Expect::Version(2), b"c"),
        ]);
        let expected = [
            (NotSwapped, 0),
            (NotSwapped, 0),
            (Swapped, 1),
            (NotSwapped, 1),
            (Swapped, 2),
            (NotSwapped, 2),
            (Swapped, 3),
        ];
        assert_eq!(answers, expected);
        assert_eq!(keyspace.get(b"k", 0).unwrap().value, b"c");
    }

    #[test]
    fn an_increment_adds_to_a_number_and_refuses_anything_else() {
        use WriteOutcome::*;
        let incr = |amount| Op::Incr { key: b"k", amount };
        let (keyspace, answers) = run(&[
            incr(2),
            incr(-5),
            put(b"k", b"9223372036854775807"),
            incr(1),
            incr(0),
            put(b"k", b"1 "),
            incr(1),
        ]);
        let max = Incremented(i64::MAX);
        assert_eq!(
            answers,
            [
                (Incremented(2), 1),
                (Incremented(-3), 2),
                (Done, 3),
                (Overflow, 3),
                (max, 4),
                (Done, 5),
                (NotANumber, 5)
            ]
        );
        assert_eq!(keyspace.get(b"k", 0).unwrap().value, b"1 ");
    }

    #[test]
    fn a_transaction_writes_all_or_nothing_and_names_what_stopped_it() {
        let mut keyspace = Keyspace::default();
        let mut run = |index, checks: &[(&[u8], Condition<'_>)], writes: &[KeyWrite<'_>]| {
            let mut transaction = OwnedTransaction::default();
            checks.iter().for_each(|(key, condition)| transaction.check(key, *condition));
            writes.iter().for_each(|write| transaction.write(*write));
            let before = keyspace.digest();
            let written = keyspace.apply(Index(index), 0, &Op::Transaction(transaction.borrow()));
            assert_eq!(
                keyspace.digest() == before,
                written.outcome != WriteOutcome::Committed,
                "{written:?}"
            );
            written.outcome
        };
        let (a, b, c) = (b"a".as_slice(), b"b".as_slice(), b"c".as_slice());
        let move_one = [
            KeyWrite::Incr { key: a, amount: -1 },
            KeyWrite::Incr { key: b, amount: 1 },
            KeyWrite::Append { key: c, value: b"x" },
        ];
        assert_eq!(run(1, &[(a, Condition::Absent)], &move_one), WriteOutcome::Committed);
        assert_eq!(
            run(2, &[(a, Condition::Present), (c, Condition::Absent)], &move_one),
            WriteOutcome::CheckFailed(1)
        );
        assert_eq!(
            run(
                3,
                &[(a, Condition::UnchangedSince(Index(1))), (c, Condition::Value(b"x"))],
                &move_one
            ),
            WriteOutcome::Committed
        );
        assert_eq!(
            run(4, &[(a, Condition::UnchangedSince(Index(2)))], &move_one),
            WriteOutcome::CheckFailed(0)
        );
        assert_eq!(run(5, &[(a, Condition::Version(1))], &move_one), WriteOutcome::CheckFailed(0));
        let not_a_number = [KeyWrite::Delete { key: a }, KeyWrite::Incr { key: c, amount: 1 }];
        assert_eq!(
            run(6, &[], &not_a_number),
            WriteOutcome::WriteFailed { write: 1, error: WriteError::NotANumber }
        );
        let too_long = [KeyWrite::Append { key: c, value: &vec![0; VALUE_LEN_MAX] }];
        assert_eq!(
            run(7, &[], &too_long),
            WriteOutcome::WriteFailed { write: 0, error: WriteError::ValueTooLong }
        );
        let overflow = [KeyWrite::Incr { key: b, amount: i64::MAX }];
        assert_eq!(
            run(8, &[], &overflow),
            WriteOutcome::WriteFailed { write: 0, error: WriteError::Overflow }
        );
        let values = [a, b, c].map(|key| keyspace.get(key, 0).map(|found| found.value));
        assert_eq!(values, [Some(b"-2".to_vec()), Some(b"2".to_vec()), Some(b"xx".to_vec())]);
    }

    #[test]
    fn counted_memory_matches_the_memory_of_values_that_grew() {
        let mut keyspace = Keyspace::default();
        for index in 1..=40_000 {
            keyspace.apply(Index(index), 0, &append(b"grown", b"12345678"));
            if index % 1000 == 0 {
                let len = usize::try_from(index % 7_000).unwrap();
                keyspace.apply(Index(index), 0, &put(b"replaced", &vec![0; len]));
            }
            let taken = keyspace.map.allocated_len();
            assert!(
                taken as u64 <= keyspace.data_bytes() * 5 / 4,
                "{taken} bytes are taken and {} counted",
                keyspace.data_bytes()
            );
        }
    }

    #[test]
    fn an_append_past_the_limit_is_refused_and_changes_nothing() {
        let full = vec![b'v'; LEN_MAX_BELOW_LEVEL_5];
        let (mut keyspace, _) = run(&[put(b"k", &full[1..])]);
        assert_eq!(keyspace.apply(Index(2), 0, &append(b"k", b"x")).outcome, WriteOutcome::Done);
        let digest = keyspace.digest();
        let refused =
            Written { outcome: WriteOutcome::ValueTooLong, version: 2, position: Index(3) };
        assert_eq!(keyspace.apply(Index(3), 0, &append(b"k", b"x")), refused);
        assert_eq!(
            (keyspace.digest(), keyspace.get(b"k", 0).unwrap().value.len()),
            (digest, LEN_MAX_BELOW_LEVEL_5)
        );
    }

    #[test]
    fn the_digest_depends_on_the_state_and_not_on_its_history() {
        let mut one = Keyspace::default();
        let mut other = Keyspace::default();
        one.apply(Index(1), 0, &put(b"a", b"1"));
        one.apply(Index(2), 0, &put(b"b", b"2"));
        other.apply(Index(2), 0, &put(b"b", b"2"));
        other.apply(Index(1), 0, &put(b"a", b"1"));
        assert_eq!(one.digest(), other.digest());
        for change in [put(b"a", b"2"), append(b"a", b""), Op::Delete { key: b"a" }, put(b"c", b"")]
        {
            let before = one.digest();
            one.apply(Index(3), 0, &change);
            assert_ne!(one.digest(), before, "{change:?}");
        }
        one.apply(Index(4), 0, &Op::Delete { key: b"b" });
        one.apply(Index(5), 0, &Op::Delete { key: b"c" });
        assert_eq!((one.slots_digest, one.data_bytes()), (0, 0), "no key is left");
        assert_ne!(
            one.digest(),
            Keyspace::default().digest(),
            "a new key gets another version here than there"
        );
    }
}
