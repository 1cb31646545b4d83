//! Leases, and which keys belong to them. They are part of the replicated state: a lease expires
//! with an entry whose cluster time is past its deadline, the same entry on every node. So
//! an election delays the expiry of a lease, but never advances it, and never restarts its TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raft::Index;
use wire::limits::{ENDED_PER_ENTRY_MAX, LEASED_KEY_BYTES};
use wire::snapshot::SavedLease;
use wire::{Holder, KeyLease, LeaseId, LeaseStatus, NewLease};

use crate::state::hash::{mix, mix_name};
use crate::state::history::change::Moment;
use crate::state::snapshot::{Table, encoded};

/// The memory that is counted for each lease.
pub(super) const LEASE_BYTES: u64 = 256;

#[derive(Default)]
pub(crate) struct Leases {
    table: Table<LeaseId, Lease>,
    /// The leases, ordered by their deadlines in cluster time.
    by_deadline: BTreeSet<(u64, LeaseId)>,
    /// The leases of each user.
    by_user: BTreeMap<String, BTreeSet<LeaseId>>,
    /// The keys of each lease.
    keys: BTreeSet<(LeaseId, Box<[u8]>)>,
    /// Memory of `keys`, in bytes.
    keys_bytes: u64,
    digest: u64,
    /// The last revocation. It matters only while its entry deletes the lease's keys, so it is no
    /// part of the replicated state.
    revoked: Option<Revoked>,
}

/// A lease that was revoked at the log index `at`, with the time that it had left.
struct Revoked {
    lease: LeaseId,
    at: Index,
    left_ms: u64,
}

#[derive(Clone)]
struct Lease {
    ttl_ms: u64,
    /// The last millisecond of cluster time in which the lease is alive. It may have been granted
    /// late in its first millisecond, so that one does not count towards the TTL.
    end_ms: u64,
    /// The log index at which the lease was granted or last renewed.
    renewed: Index,
    /// Whether the lease was granted implicitly, by the TTL of a write or lock request. It is then
    /// removed with its last key or lock.
    is_own: bool,
    /// Whether a user has used the lease while it had no owner and no keys.
    stays_open: bool,
    /// The number of keys and lock claims that belong to the lease.
    key_count: u64,
    holder: Rc<Holder>,
}

/// How a lease was granted, which decides whether it can exist without keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseKind {
    /// A client asked for the lease itself. It exists until it expires or is revoked.
    Explicit,
    /// The lease came with the TTL of a write or lock request, and is removed with its last key or
    /// lock.
    Implicit,
}

/// The next thing to delete for an expired lease.
pub(crate) enum Expired {
    Key(LeaseId, Box<[u8]>),
    Lease(LeaseId),
}

/// Returns whether the deadline `end_ms` has passed at `time_ms`. A revoked lease has the deadline
/// 0, which counts as past even while cluster time is still 0.
fn is_past(end_ms: u64, time_ms: u64) -> bool {
    end_ms < time_ms.max(1)
}

impl Leases {
    /// Returns the lease for a key that is written at `index`, and grants it first if `new` is a
    /// TTL. Returns `None` if `new` names a lease that does not exist or has expired.
    pub(crate) fn open(&mut self, index: Index, time_ms: u64, new: NewLease) -> Option<LeaseId> {
        match new {
            NewLease::Existing { lease } => self.is_alive(lease, time_ms).then_some(lease),
            NewLease::Ttl { ttl_ms } => {
                let id = LeaseId::granted_at(index);
                if !self.table.contains_key(&id) {
                    self.grant(index, time_ms, ttl_ms, LeaseKind::Implicit);
                }
                Some(id)
            }
        }
    }

    /// Grants a lease whose id is the log index.
    pub(crate) fn grant(&mut self, index: Index, time_ms: u64, ttl_ms: u64, kind: LeaseKind) {
        self.grant_as(LeaseId::granted_at(index), index, time_ms, ttl_ms, kind);
    }

    /// Grants a lease with the given id, which must be unused.
    pub(crate) fn grant_as(
        &mut self,
        id: LeaseId,
        index: Index,
        time_ms: u64,
        ttl_ms: u64,
        kind: LeaseKind,
    ) {
        let end_ms = time_ms.saturating_add(ttl_ms);
        let is_own = kind == LeaseKind::Implicit;
        self.insert(
            id,
            Lease {
                ttl_ms,
                end_ms,
                renewed: index,
                is_own,
                stays_open: false,
                key_count: 0,
                holder: Rc::default(),
            },
        );
    }

    /// Records the holder of a lease, if the entry at `index` has granted that lease.
    pub(crate) fn set_holder(&mut self, index: Index, id: LeaseId, holder: &Rc<Holder>) {
        if let Some(lease) = self.table.get(&id).filter(|lease| lease.renewed == index).cloned() {
            self.remove(id);
            self.insert(id, Lease { holder: Rc::clone(holder), ..lease });
        }
    }

    pub(crate) fn holder(&self, id: LeaseId) -> Option<&Holder> {
        Some(&self.table.get(&id)?.holder)
    }

    /// Returns whether the lease is [open](super::lease_access), so that every writer may renew it.
    pub(crate) fn is_open(&self, id: LeaseId) -> bool {
        self.table.get(&id).is_some_and(|lease| {
            lease.stays_open || lease.holder.user.is_empty() && lease.key_count == 0
        })
    }

    /// Gives a lease to `owner` unless it has one. If the lease is open, it stays so.
    pub(crate) fn note_use(&mut self, id: LeaseId, owner: Option<&str>) {
        let stays_open = self.is_open(id);
        let Some(mut lease) = self.table.get(&id).cloned() else { return };
        if let Some(owner) = owner.filter(|_| lease.holder.user.is_empty()) {
            lease.holder =
                Rc::new(Holder { user: owner.to_owned(), ..Holder::clone(&lease.holder) });
        }
        self.remove(id);
        self.insert(id, Lease { stays_open, ..lease });
    }

    /// Renews a lease. Returns false if it does not exist, or has expired.
    pub(crate) fn keep(&mut self, index: Index, time_ms: u64, id: LeaseId) -> bool {
        self.is_alive(id, time_ms)
            && self.set_deadline(index, id, |lease| time_ms.saturating_add(lease.ttl_ms))
    }

    /// Lets a lease that is alive at `time_ms` last for its full TTL from then, and for `ms_min` at
    /// least. It never shortens a lease, and does not count as a renewal.
    pub(crate) fn restart(&mut self, id: LeaseId, time_ms: u64, ms_min: u64) {
        if self.is_alive(id, time_ms) {
            self.set_deadline(self.table[&id].renewed, id, |lease| {
                lease.end_ms.max(time_ms.saturating_add(lease.ttl_ms.max(ms_min)))
            });
        }
    }

    /// Restarts the leases that clients may have renewed in lost entries: all but those that came
    /// with the TTL of a write, and were never renewed.
    pub(crate) fn restart_renewable(&mut self, time_ms: u64) {
        for (id, lease) in self.table.clone() {
            if !lease.is_own || id.position() != Some(lease.renewed) {
                self.restart(id, time_ms, 0);
            }
        }
    }

    /// Revokes a lease by moving its deadline into the past; the caller deletes its keys. Returns
    /// false if the lease does not exist, or has expired.
    pub(crate) fn revoke(&mut self, index: Index, time_ms: u64, id: LeaseId) -> bool {
        let left_ms = self.of_key(id, time_ms).remaining_ms;
        self.revoked = Some(Revoked { lease: id, at: index, left_ms });
        self.is_alive(id, time_ms) && self.set_deadline(index, id, |_| 0)
    }

    /// Returns the time that a lease had left when the entry `now` began, even if that entry has
    /// revoked it.
    pub(crate) fn time_left(&self, id: LeaseId, now: Moment) -> u64 {
        let revoked = self.revoked.as_ref().filter(|it| (it.lease, it.at) == (id, now.position));
        revoked.map_or(self.of_key(id, now.time_ms).remaining_ms, |it| it.left_ms)
    }

    /// Returns whether the lease exists and is neither expired nor revoked. An expired lease may
    /// still have keys, which the next entries delete.
    pub(crate) fn is_alive(&self, id: LeaseId, time_ms: u64) -> bool {
        self.table.get(&id).is_some_and(|lease| !is_past(lease.end_ms, time_ms))
    }

    fn set_deadline(
        &mut self,
        index: Index,
        id: LeaseId,
        end_ms: impl FnOnce(&Lease) -> u64,
    ) -> bool {
        let Some(lease) = self.table.get_mut(&id) else { return false };
        self.digest = self.digest.wrapping_sub(lease_digest(id, lease));
        self.by_deadline.remove(&(lease.end_ms, id));
        lease.end_ms = end_ms(lease);
        lease.renewed = index;
        self.by_deadline.insert((lease.end_ms, id));
        self.digest = self.digest.wrapping_add(lease_digest(id, lease));
        true
    }

    /// Returns the next expired key or lease to delete at this cluster time. Keys are deleted
    /// before their lease.
    pub(crate) fn next_expired(&self, time_ms: u64) -> Option<Expired> {
        let (_, id) = self.by_deadline.first().filter(|(end_ms, _)| is_past(*end_ms, time_ms))?;
        let first_key = self.keys.range((*id, Box::default())..).next().filter(|(of, _)| of == id);
        Some(first_key.map_or(Expired::Lease(*id), |(_, key)| Expired::Key(*id, key.clone())))
    }

    /// Returns whether any lease has expired by this cluster time, and is still to be deleted.
    pub(crate) fn has_expired(&self, time_ms: u64) -> bool {
        self.by_deadline.first().is_some_and(|(end_ms, _)| is_past(*end_ms, time_ms))
    }

    /// Estimates how many entries it takes to remove the leases that have expired by `time_ms`. It
    /// stops counting at `max`.
    pub(crate) fn entries_to_expire(&self, time_ms: u64, max: usize) -> usize {
        let mut steps = 0;
        for &(end_ms, id) in &self.by_deadline {
            if !is_past(end_ms, time_ms) || max * ENDED_PER_ENTRY_MAX <= steps {
                break;
            }
            let lease_steps = usize::try_from(self.key_count(id) + 1).unwrap_or(usize::MAX);
            steps += lease_steps.min(ENDED_PER_ENTRY_MAX);
        }
        steps.div_ceil(ENDED_PER_ENTRY_MAX).min(max)
    }

    /// Returns the keys of a lease in order, starting at `from`.
    pub(crate) fn keys_from(
        &self,
        id: LeaseId,
        from: &[u8],
    ) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.keys
            .range((id, from.into())..)
            .take_while(move |(of, _)| *of == id)
            .map(|(_, key)| &**key)
    }

    /// Moves a key from the lease `before` to the lease `now`. An implicit lease that loses its
    /// last key is removed.
    #[inline(always)]
    pub(crate) fn move_key(&mut self, key: &[u8], before: Option<LeaseId>, now: Option<LeaseId>) {
        if before == now {
            return;
        }
        let bytes = LEASED_KEY_BYTES + key.len() as u64;
        if let Some(id) = now {
            self.keys.insert((id, key.into()));
            self.keys_bytes += bytes;
            self.add_reference(id);
        }
        if let Some(id) = before {
            self.keys.remove(&(id, key.into()));
            self.keys_bytes -= bytes;
            self.drop_reference(id);
        }
    }

    /// Returns the number of keys and lock claims of a lease.
    pub(crate) fn key_count(&self, id: LeaseId) -> u64 {
        self.table.get(&id).map_or(0, |lease| lease.key_count)
    }

    /// Returns whether the lease has a single key or lock claim, and is removed together with it.
    pub(crate) fn ends_with_its_only_key(&self, id: LeaseId) -> bool {
        self.table.get(&id).is_some_and(|lease| lease.is_own && lease.key_count == 1)
    }

    /// Counts one more key or lock claim for the lease.
    pub(crate) fn add_reference(&mut self, id: LeaseId) {
        self.table.get_mut(&id).expect("a key gets a lease that exists").key_count += 1;
    }

    /// Counts one key or lock claim less for the lease. An implicit lease is removed with its last
    /// one.
    pub(crate) fn drop_reference(&mut self, id: LeaseId) {
        let lease = self.table.get_mut(&id).expect("a lease exists as long as it has keys");
        lease.key_count -= 1;
        if lease.is_own && lease.key_count == 0 {
            self.remove(id);
        }
    }

    fn insert(&mut self, id: LeaseId, lease: Lease) {
        self.digest = self.digest.wrapping_add(lease_digest(id, &lease));
        self.by_deadline.insert((lease.end_ms, id));
        if !lease.holder.user.is_empty() {
            self.by_user.entry(lease.holder.user.clone()).or_default().insert(id);
        }
        self.table.insert(id, lease);
    }

    /// Removes a lease without keys.
    pub(crate) fn remove(&mut self, id: LeaseId) {
        let Some(lease) = self.table.remove(&id) else { return };
        if let Some(of_user) = self.by_user.get_mut(&lease.holder.user)
            && of_user.remove(&id)
            && of_user.is_empty()
        {
            self.by_user.remove(&lease.holder.user);
        }
        self.digest = self.digest.wrapping_sub(lease_digest(id, &lease));
        self.by_deadline.remove(&(lease.end_ms, id));
    }

    /// Returns a lease's id and remaining time, as they are shown with one of its keys.
    pub(crate) fn of_key(&self, id: LeaseId, now_ms: u64) -> KeyLease {
        // A scan may show a key whose lease has gone since.
        KeyLease {
            lease: id,
            remaining_ms: self
                .table
                .get(&id)
                .map_or(0, |lease| lease.end_ms.saturating_sub(now_ms)),
        }
    }

    /// Returns up to `count` leases with a higher id than `after`, and whether these are the last.
    pub(crate) fn list(&self, after: u64, count: usize, now_ms: u64) -> (Vec<LeaseStatus>, bool) {
        self.page(
            next_id(after).into_iter().flat_map(|from| self.table.range(from..)).map(|(id, _)| *id),
            count,
            now_ms,
        )
    }

    /// Returns a page of a user's leases, like `list`. The lease right after `after` is included if
    /// it has no owner, so that its client can still look it up.
    pub(crate) fn list_of(
        &self,
        user: &str,
        after: u64,
        count: usize,
        now_ms: u64,
    ) -> (Vec<LeaseStatus>, bool) {
        let unowned = next_id(after)
            .filter(|id| self.holder(*id).is_some_and(|holder| holder.user.is_empty()));
        let own = next_id(after)
            .zip(self.by_user.get(user))
            .into_iter()
            .flat_map(|(from, own)| own.range(from..).copied());
        self.page(unowned.into_iter().chain(own), count, now_ms)
    }

    fn page(
        &self,
        mut ids: impl Iterator<Item = LeaseId>,
        count: usize,
        now_ms: u64,
    ) -> (Vec<LeaseStatus>, bool) {
        let status = |lease| {
            let Lease { ttl_ms, end_ms, key_count, .. } = self.table[&lease];
            LeaseStatus { lease, ttl_ms, remaining_ms: end_ms.saturating_sub(now_ms), key_count }
        };
        (ids.by_ref().take(count).map(status).collect(), ids.next().is_none())
    }

    // Snapshots.

    /// Adds a lease from a snapshot, before its keys. Returns false if it exists already.
    pub(crate) fn restore(&mut self, saved: &SavedLease) -> bool {
        let SavedLease { id, ttl_ms, end_ms, renewed, is_own, stays_open, ref holder } = *saved;
        let is_new = !self.table.contains_key(&id);
        if is_new {
            self.insert(
                id,
                Lease {
                    ttl_ms,
                    end_ms,
                    renewed,
                    is_own,
                    stays_open,
                    key_count: 0,
                    holder: Rc::new(holder.clone()),
                },
            );
        }
        is_new
    }

    pub(crate) fn contains(&self, id: LeaseId) -> bool {
        self.table.contains_key(&id)
    }

    /// Returns the encoded records of the leases as they are now. Later changes do not affect them.
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.table.clone().into_iter().map(|(id, lease)| {
            let Lease { ttl_ms, end_ms, renewed, is_own, stays_open, .. } = lease;
            let holder = Holder::clone(&lease.holder);
            encoded(|out| {
                SavedLease { id, ttl_ms, end_ms, renewed, is_own, stays_open, holder }.encode(out)
            })
        })
    }

    pub(crate) fn count(&self) -> u64 {
        self.table.len() as u64
    }

    /// Returns the memory that is counted for the leases, which is the same on all nodes.
    pub(crate) fn data_bytes(&self) -> u64 {
        LEASE_BYTES * self.count() + self.keys_bytes
    }

    /// Returns a hash of all leases, or 0 if there are none. Which lease a key has is part of the
    /// key's digest.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

fn next_id(after: u64) -> Option<LeaseId> {
    after.checked_add(1).and_then(std::num::NonZeroU64::new).map(LeaseId)
}

fn lease_digest(id: LeaseId, lease: &Lease) -> u64 {
    [lease.ttl_ms, lease.end_ms, lease.renewed.0, lease.is_own.into()]
        .into_iter()
        .chain(lease.stays_open.then_some(1))
        .fold(mix_name(mix(id.0.get()), &lease.holder.user), |digest, part| mix(digest ^ part))
}

#[cfg(test)]
mod tests {
    use wire::client::{WriteError, WriteOutcome};
    use wire::{Condition, LeaseOp, Op, TxnBuilder, Write};

    use super::*;
    use crate::state::keyspace::Keyspace;

    /// A keyspace to which a test applies operations at consecutive log indexes.
    #[derive(Default)]
    struct Log {
        keyspace: Keyspace,
        index: u64,
    }

    impl Log {
        fn apply(&mut self, time_ms: u64, op: &Op<'_>) -> WriteOutcome {
            self.index += 1;
            self.keyspace.expire_leases(Index(self.index), time_ms);
            self.keyspace.apply(Index(self.index), time_ms, op).outcome
        }

        fn grant(&mut self, time_ms: u64, ttl_ms: u64) -> LeaseId {
            assert_eq!(
                self.apply(time_ms, &Op::Lease(LeaseOp::Grant { ttl_ms })),
                WriteOutcome::Done
            );
            LeaseId::granted_at(Index(self.index))
        }

        fn put(&mut self, time_ms: u64, key: &str, lease: NewLease) -> WriteOutcome {
            self.apply(time_ms, &Op::put_leased(key.as_bytes(), b"1", lease))
        }

        /// Expires the leases that are due at `time_ms`, and returns the keys that are left.
        fn keys(&mut self, time_ms: u64) -> String {
            self.keyspace.expire_leases(Index(self.index), time_ms);
            let all = self.keyspace.open_view(Index(self.index), b"", None);
            let mut keys = Vec::new();
            self.keyspace.read_view(all, true, |key, _, _| {
                keys.push(String::from_utf8_lossy(key).into_owned());
                true
            });
            keys.join(" ")
        }
    }

    const OWN: NewLease = NewLease::Ttl { ttl_ms: 100 };

    #[test]
    fn keys_expire_one_ttl_after_the_last_renewal_of_their_lease() {
        let mut log = Log::default();
        let lease = log.grant(1_000, 100);
        assert_eq!(log.put(1_050, "a", lease.into()), WriteOutcome::Stored { version: 1 });
        assert_eq!(log.put(1_060, "b", OWN), WriteOutcome::Stored { version: 1 });
        assert_eq!(log.keys(1_099), "a b");
        assert_eq!(log.apply(1_099, &Op::Lease(LeaseOp::Keep { lease })), WriteOutcome::Done);
        assert_eq!(
            log.keyspace.get(b"a", 1_100).map(|record| (record.lease, record.remaining_ms)),
            Some((Some(lease), Some(99)))
        );
        // It may have been granted at the end of its first millisecond.
        assert_eq!(
            (log.keys(1_160), log.keys(1_161), log.keys(1_199), log.keys(1_200)),
            ("a b".into(), "a".into(), "a".into(), "".into())
        );
        for op in [LeaseOp::Keep { lease }, LeaseOp::Revoke { lease }] {
            assert_eq!(log.apply(1_200, &Op::Lease(op)), WriteError::LeaseNotFound.into());
        }
        assert_eq!(log.put(1_200, "a", lease.into()), WriteError::LeaseNotFound.into());
        assert_eq!(
            (log.keys(1_200), log.keyspace.leases.count(), log.keyspace.data_bytes()),
            (String::new(), 0, 0)
        );
    }

    #[test]
    fn the_expiry_of_one_lease_does_not_expire_the_next_a_millisecond_early() {
        let mut log = Log::default();
        log.put(0, "a", OWN);
        log.put(1, "b", OWN);
        assert_eq!(log.keys(101), "b");
    }

    #[test]
    fn put_and_cas_detach_a_key_from_its_lease_but_append_and_incr_do_not() {
        let mut log = Log::default();
        for key in ["append", "cas", "incr", "put"] {
            log.put(0, key, OWN);
        }
        log.apply(1, &Op::append(b"append", b"2"));
        log.apply(1, &Op::incr(b"incr", 2));
        log.apply(1, &Op::put(b"put", b"2"));
        log.apply(1, &Op::cas(b"cas", Condition::Value(b"1"), b"2"));
        assert_eq!(log.keyspace.leases.count(), 2, "a lease of its own is removed with its key");
        assert_eq!(log.keys(101), "cas put");
    }

    #[test]
    fn a_failed_condition_grants_no_lease() {
        let mut log = Log::default();
        let op = Op::Key {
            key: b"k",
            only_if: Some(Condition::Absent),
            write: Write::Put { lease: Some(OWN), value: b"1" },
        };
        assert_eq!(
            (log.apply(0, &op), log.apply(1, &op)),
            (WriteOutcome::Swapped { version: 1 }, WriteOutcome::NotSwapped { version: 1 })
        );
        assert_eq!(log.keyspace.leases.count(), 1);
    }

    #[test]
    fn revoking_a_lease_deletes_it_and_its_keys_at_once() {
        for time_ms in [0, 1] {
            let mut log = Log::default();
            let lease = log.grant(0, 100);
            let other = log.grant(0, 100);
            for (key, lease) in [("a", lease), ("b", other), ("c", lease)] {
                log.put(0, key, lease.into());
            }
            let revoke = Op::Lease(LeaseOp::Revoke { lease });
            assert_eq!(log.apply(time_ms, &revoke), WriteOutcome::Done);
            assert_eq!((log.keys(time_ms), log.keyspace.leases.count()), ("b".into(), 1));
        }
    }

    #[test]
    fn many_leases_expire_at_once_but_are_deleted_over_several_entries() {
        let mut log = Log::default();
        for n in 1..2 * ENDED_PER_ENTRY_MAX {
            log.put(0, &format!("{n:04}"), OWN);
        }
        let lease = log.grant(0, 100);
        log.put(0, "last", lease.into());
        assert_eq!(
            log.apply(101, &Op::Lease(LeaseOp::Keep { lease })),
            WriteError::LeaseNotFound.into()
        );
        assert_eq!(log.keyspace.key_count(), ENDED_PER_ENTRY_MAX as u64);
        assert!(log.keyspace.leases.has_expired(101), "the next entry is due");
        assert_eq!(log.keys(101), "");
        assert_eq!(log.keyspace.leases.count(), 1);
        log.keys(101);
        assert!(!log.keyspace.leases.has_expired(u64::MAX));
    }

    #[test]
    fn a_transaction_shares_one_new_lease_among_its_keys_and_fails_on_an_expired_lease() {
        let mut log = Log::default();
        let lease = log.grant(0, 50);
        let mut transaction = TxnBuilder::default();
        for (key, lease) in [(&b"a"[..], OWN), (b"b", OWN), (b"c", lease.into())] {
            transaction.write(key, Write::Put { lease: Some(lease), value: b"1" });
        }
        assert!(matches!(
            log.apply(0, &transaction.build().borrow().unwrap()),
            WriteOutcome::Decided { .. }
        ));
        assert_eq!(
            (log.keyspace.leases.count(), log.keys(51), log.keys(101)),
            (2, "a b".into(), String::new())
        );
        let failed = WriteOutcome::Failed { step: Some(2), error: WriteError::LeaseNotFound };
        assert_eq!(log.apply(101, &transaction.build().borrow().unwrap()), failed);
        assert_eq!((log.keys(101), log.keyspace.leases.count()), (String::new(), 0));
    }

    #[test]
    fn a_transaction_moves_a_lease_from_its_only_key_to_another() {
        let mut log = Log::default();
        log.put(0, "a", OWN);
        let lease = LeaseId::granted_at(Index(log.index));
        let mut transaction = TxnBuilder::default();
        transaction.write(b"a", Write::Delete);
        transaction.write(b"b", Write::Put { lease: Some(lease.into()), value: b"1" });
        assert!(matches!(
            log.apply(0, &transaction.build().borrow().unwrap()),
            WriteOutcome::Decided { .. }
        ));
        assert_eq!((log.keys(100), log.keyspace.leases.count()), ("b".into(), 1));
        assert_eq!((log.keys(101), log.keyspace.leases.count()), (String::new(), 0));
    }

    #[test]
    fn every_replicated_field_of_a_lease_changes_its_digest() {
        let id = LeaseId::granted_at(Index(5));
        let lease = Lease {
            stays_open: false,
            ttl_ms: 100,
            end_ms: 200,
            renewed: Index(5),
            is_own: false,
            key_count: 0,
            holder: Rc::default(),
        };
        let holder = Rc::new(Holder { user: "ann".to_owned(), ..Holder::default() });
        let digests = [
            lease_digest(id, &lease),
            lease_digest(LeaseId::granted_at(Index(6)), &lease),
            lease_digest(id, &Lease { ttl_ms: 101, ..lease.clone() }),
            lease_digest(id, &Lease { end_ms: 201, ..lease.clone() }),
            lease_digest(id, &Lease { renewed: Index(6), ..lease.clone() }),
            lease_digest(id, &Lease { is_own: true, ..lease.clone() }),
            lease_digest(id, &Lease { holder, ..lease.clone() }),
        ];
        assert_eq!(BTreeSet::from(digests).len(), digests.len());
    }

    #[test]
    fn leases_are_listed_in_pages() {
        let mut log = Log::default();
        let all: Vec<LeaseId> = (0..5).map(|_| log.grant(0, 100)).collect();
        log.put(0, "k", all[1].into());
        let page = |after, count| {
            let (leases, last) = log.keyspace.leases.list(after, count, 40);
            (
                leases
                    .iter()
                    .map(|status| (status.lease, status.remaining_ms, status.key_count))
                    .collect::<Vec<_>>(),
                last,
            )
        };
        assert_eq!(page(0, 2), (vec![(all[0], 60, 0), (all[1], 60, 1)], false));
        assert_eq!(page(2, 3), (vec![(all[2], 60, 0), (all[3], 60, 0), (all[4], 60, 0)], true));
        assert_eq!(page(u64::MAX, 3), (Vec::new(), true));
    }
}
