//! All applied entries, each once, in the order of the log, and their effects on the keys. The
//! effects are computed here by separate code. Which commands ran is read from the nodes' states,
//! not from their session tables.

use std::collections::BTreeMap;
use std::ops::Bound;

use node::State;
use raft::{ENTRY_HEADER_LEN, EntryHeader, EntryId, EntryKind, Index, NodeId};
use wire::command::transaction::Check;
use wire::command::{ClusterLevel, Command, Op, SessionId, decode_membership};
use wire::image::Life;
use wire::limits::VALUE_LEN_MAX;
use wire::{
    Condition, KeyLease, KeyRecord, KeyWrite, LeaseId, LeaseOp, LockClaim, LockOp, NewLease, Value,
};

use crate::checks::leases::Leases;
use crate::checks::levels::Levels;
use crate::checks::past;
use crate::report::failure::must;
use crate::report::words::{Named, ShowOp, held, shown};

/// See the [module](self).
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    /// From index 1 on: the bytes of the entry, and the digest of the state after it.
    entries: Vec<(Vec<u8>, u64)>,
    /// All values that a key has had, each with the index from which on it had it.
    keys: BTreeMap<Vec<u8>, Vec<(Index, Option<Value>)>>,
    /// The highest version of any deleted key: the next new key starts above it.
    deleted_version: u64,
    /// Cluster time of the last entry.
    time_ms: u64,
    /// After each entry that has changed them.
    leases: Vec<(Index, Leases)>,
    /// Leases that have ended by themselves since `World` last looked.
    pub(crate) timed_out: Vec<LeaseId>,
    /// Writes that had an effect, and where.
    effects: BTreeMap<Identity, Index>,
    /// Renewals of a lease in the same millisecond as another one. The state does not show whether
    /// they had an effect or were refused.
    unseen: BTreeMap<Identity, Index>,
    /// The entry that has raised the level to 5.
    pub(crate) history_from: Option<Index>,
    /// The positions at which recovered clusters have begun.
    pub(crate) renumbered_at: Vec<Index>,
    /// Whether any entry has compacted or trimmed the history.
    pub(crate) is_history_cut: bool,
    /// What each full transaction in the log would do, or has done.
    pub(crate) txns: BTreeMap<Index, Result<past::TxnEffect, wire::client::WriteError>>,
    pub(crate) levels: Levels,
    /// The number of entries that had no effect because the write was repeated or refused.
    pub(crate) refused_count: u64,
}

impl Ledger {
    /// A node has just applied `entry`.
    pub(crate) fn applied(&mut self, id: NodeId, state: &State, entry: &[u8]) {
        let known = self.entries.len();
        self.add(id, state, entry);
        if known < self.entries.len() {
            self.update_level(state, entry);
        }
    }

    fn add(&mut self, id: NodeId, state: &State, entry: &[u8]) {
        let (EntryId { index, .. }, digest) = state.digest();
        let place = place(index);
        if let Some((known, known_digest)) = self.entries.get(place) {
            must!(
                known == entry,
                "state machine safety (Raft 5.4.3)",
                "{id} applied another entry at {index} than others"
            );
            must!(
                *known_digest == digest,
                "the same entries lead to the same state",
                "{id} has another state at {index} than others"
            );
            return;
        }
        must!(
            place == self.entries.len(),
            "entries are applied in order",
            "{index} is applied before an earlier entry"
        );
        self.entries.push((entry.to_vec(), digest));
        let before = self.leases().cloned().unwrap_or_default();
        let (mut leases, time_ms) = (before.clone(), state.time_ms());
        let earlier_ms = std::mem::replace(&mut self.time_ms, time_ms);
        must!(
            earlier_ms <= time_ms,
            "cluster time never goes back",
            "{id} at {index}: {time_ms} after {earlier_ms} ms"
        );
        leases.end_whole = self.history_from.is_some();
        let mut ended = leases.pass(time_ms);
        self.timed_out.extend(before.timed_out(&leases, time_ms));
        ended.iter().for_each(|key| self.set(key, index, None));
        if let Some((identity, op)) = write_in(entry) {
            self.write(identity, &op, index, state, &mut leases, &mut ended);
        }
        ended_caches(entry).into_iter().for_each(|token| leases.end_cache(token));
        if wire::HISTORY_LEVEL <= state.level().level {
            self.history_from.get_or_insert(index);
        }
        self.is_history_cut |= matches!(write_in(entry), Some((_, Op::History(_))))
            || matches!(
                Command::decode(&entry[ENTRY_HEADER_LEN..]),
                Ok(Command::TrimHistory { .. })
            );
        let lost = ended
            .iter()
            .chain(leases.keys.keys())
            .find(|key| found(state, key).as_ref() != self.value(key));
        must!(
            lost.is_none() && shows(state, &leases),
            "keys and leases end at the first entry whose time has come",
            "{id} at {index}, at {time_ms} ms: {:?} instead of {:?}, or {:?}",
            state.leases(),
            leases.list(time_ms),
            lost.map(|key| shown(key))
        );
        if leases != before {
            self.leases.push((index, leases));
        }
    }

    /// The leases after the last entry.
    pub(crate) fn leases(&self) -> Option<&Leases> {
        self.leases.last().map(|(_, leases)| leases)
    }

    fn set(&mut self, key: &[u8], index: Index, after: Option<Value>) {
        let deleted =
            self.value(key).filter(|_| after.is_none()).map_or(0, |deleted| deleted.version);
        self.deleted_version = self.deleted_version.max(deleted);
        self.keys.entry(key.to_vec()).or_default().push((index, after));
    }

    /// A client's write was applied. It has had an effect if the state shows it.
    fn write(
        &mut self,
        identity: Identity,
        op: &Op<'_>,
        index: Index,
        state: &State,
        leases: &mut Leases,
        ended: &mut Vec<Vec<u8>>,
    ) {
        let time_ms = state.time_ms();
        let takes_effect = |ledger: &mut Ledger| {
            let earlier = ledger.effects.insert(identity, index);
            must!(
                earlier.is_none(),
                "a call takes effect once",
                "{} by {}, at {index} and before",
                ShowOp(op),
                Named(identity)
            );
        };
        if leases.forbid(op) {
            let is_same = |key: &Vec<u8>| found(state, key).as_ref() == self.value(key);
            must!(
                self.keys().all(is_same) && shows(state, leases),
                "nobody writes what a client has claimed for its cache",
                "{} by {}, at {index}",
                ShowOp(op),
                Named(identity)
            );
            return;
        }
        if let Op::Lease(change) = op {
            let mut changed = leases.clone();
            let gone = changed.change(*change, LeaseId::granted_at(index), time_ms);
            let is_kept =
                matches!(change, LeaseOp::Keep { lease } if leases.is_alive(*lease, time_ms));
            if changed == *leases && is_kept {
                self.unseen.entry(identity).or_insert(index);
            } else if changed != *leases && shows(state, &changed) {
                takes_effect(self);
                gone.iter().for_each(|key| self.set(key, index, None));
                ended.extend(gone);
                *leases = changed;
            }
            return;
        }
        if let Op::Lock(change) = op {
            let mut changed = leases.clone();
            changed.change_lock(*change, index, time_ms);
            if changed != *leases && shows(state, &changed) {
                takes_effect(self);
                *leases = changed;
            }
            return;
        }
        if let Op::DeletePrefix { prefix } = op {
            let keys: Vec<Vec<u8>> = self
                .keys()
                .filter(|key| key.starts_with(prefix) && self.value(key).is_some())
                .cloned()
                .collect();
            if !keys.is_empty() && keys.iter().all(|key| state.get(key).is_none()) {
                takes_effect(self);
                for key in keys {
                    leases.written(&key, None);
                    self.set(&key, index, None);
                }
                leases.end_unused();
            }
            return;
        }
        let effect = op.txn().filter(|_| matches!(op, Op::Txn { .. })).map(|txn| {
            past::run(
                &txn,
                index,
                self.deleted_version,
                |lease| leases.is_alive(lease, time_ms),
                self,
            )
        });
        self.txns.extend(effect.clone().map(|effect| (index, effect)));
        let changes = match &effect {
            Some(Ok(effect)) if !effect.changes.is_empty() => Some(
                effect
                    .changes
                    .iter()
                    .map(|(key, after)| (&key[..], after.clone().map(value_of)))
                    .collect(),
            ),
            _ => self.changes(op, index, leases, time_ms),
        };
        match changes {
            Some(changes) if changes.iter().all(|(key, after)| found(state, key) == *after) => {
                takes_effect(self);
                if let Some(ttl_ms) = own_ttl_ms(op) {
                    leases.grant(LeaseId::granted_at(index), ttl_ms, time_ms, true);
                }
                for (key, after) in changes {
                    leases.written(
                        key,
                        after.as_ref().and_then(|value| value.lease).map(|lease| lease.lease),
                    );
                    self.set(key, index, after);
                }
                leases.end_unused();
            }
            changes => {
                for key in op.keys() {
                    let (before, is_now) = (self.value(key), found(state, key));
                    must!(
                        is_now.as_ref() == before,
                        "a command has its specified effect",
                        "{} at {index} found {} under {}, and left {}",
                        ShowOp(op),
                        held(before),
                        shown(key),
                        held(is_now.as_ref())
                    );
                }
                self.refused_count += u64::from(changes.is_some());
            }
        }
    }

    /// The new values of the keys if this write runs; `None`: no change.
    fn changes<'a>(
        &self,
        op: &Op<'a>,
        index: Index,
        leases: &Leases,
        time_ms: u64,
    ) -> Option<Vec<(&'a [u8], Option<Value>)>> {
        let has_lease = |op: &Op<'_>| match op {
            Op::PutLeased { lease: NewLease::Existing { lease }, .. } => {
                leases.is_alive(*lease, time_ms)
            }
            _ => true,
        };
        let Op::Transaction(transaction) = op else {
            let key = op.key().filter(|_| has_lease(op))?;
            return Some(vec![(
                key,
                outcome(op, self.value(key), self.deleted_version + 1, index)?,
            )]);
        };
        let is_true = |check: Check<'_>| match check.condition {
            Condition::Locked(token) => leases.holds(check.key, token) == Some(true),
            condition => holds(condition, self.value(check.key)),
        };
        if !transaction.checks().all(is_true) {
            return None;
        }
        if !transaction.writes().all(|write| has_lease(&Op::from(write))) {
            return None;
        }
        let (mut deleted_version, mut changes) = (self.deleted_version, Vec::new());
        for write in transaction.writes() {
            let before = self.value(write.key());
            match outcome(&Op::from(write), before, deleted_version + 1, index) {
                Some(after) => {
                    let deleted =
                        before.filter(|_| after.is_none()).map_or(0, |deleted| deleted.version);
                    deleted_version = deleted_version.max(deleted);
                    changes.push((write.key(), after));
                }
                None if matches!(write, KeyWrite::Delete { .. }) => {} // there is no such key
                None => return None,
            }
        }
        (!changes.is_empty()).then_some(changes)
    }

    // After the loss of a majority.

    /// A survivor of the lost cluster has this entry. If the cluster had committed another one in
    /// its place, that one and all later ones are lost.
    pub(crate) fn recovers(&mut self, id: NodeId, state: &State, entry: &[u8]) {
        let before = state.last_applied().index.prev();
        if self.entries.get(place(before.next())).is_some_and(|(known, _)| known != entry) {
            self.truncate(before);
        }
        self.add(id, state, entry);
    }

    /// The new cluster begins with the entries up to `last`, and has one member.
    pub(crate) fn ends_at(
        &mut self,
        last: Index,
        new: &data::Identity,
        level: &ClusterLevel,
        program: u16,
    ) {
        self.truncate(last);
        self.levels = Levels::of_new_cluster(new, level, program, self.levels.raised_count);
    }

    /// The new cluster continues at `position`, which is the version of all its keys. Claims end.
    pub(crate) fn renumber(&mut self, position: Index) {
        let (term, time_ms) = (raft::Term(0), self.time_ms);
        let skipped = EntryHeader { term, time_ms, payload_len: 0, kind: EntryKind::NoOp };
        self.entries.resize(place(position.next()), (skipped.encode().to_vec(), 0));
        for history in self.keys.values_mut() {
            if let Some((_, Some(last))) = history.last().cloned() {
                let value = Value { version: position.0, modified: position, ..last };
                history.push((position, Some(value)));
            }
        }
        let mut leases = self.leases().cloned().unwrap_or_default();
        leases.end_claims();
        self.leases.push((position, leases));
        self.deleted_version = position.0;
        self.renumbered_at.push(position);
    }

    /// The last entry up to which both are the same.
    pub(crate) fn common_with(&self, other: &Ledger) -> Index {
        let same = self
            .entries
            .iter()
            .zip(&other.entries)
            .take_while(|(own, theirs)| own == theirs)
            .count();
        Index(same as u64)
    }

    fn truncate(&mut self, last: Index) {
        self.entries.truncate(place(last.next()));
        self.effects.retain(|_, at| *at <= last);
        self.unseen.retain(|_, at| *at <= last);
        self.leases.retain(|(at, _)| *at <= last);
        self.history_from.take_if(|at| last < *at);
        self.time_ms = self.entries.last().map_or(0, |(entry, _)| {
            EntryHeader::decode(entry).expect("what was applied is an entry").time_ms
        });
        self.deleted_version = self.renumbered_at.last().map_or(0, |position| position.0);
        for history in self.keys.values_mut() {
            history.retain(|(since, _)| *since <= last);
            let deleted = history
                .windows(2)
                .filter(|pair| pair[1].1.is_none())
                .filter_map(|pair| pair[0].1.as_ref());
            self.deleted_version =
                deleted.map(|value| value.version).fold(self.deleted_version, u64::max);
        }
        self.keys.retain(|_, history| !history.is_empty());
    }

    fn update_level(&mut self, state: &State, entry: &[u8]) {
        let (header, payload) = (
            EntryHeader::decode(entry).expect("what was applied is an entry"),
            &entry[ENTRY_HEADER_LEN..],
        );
        match (header.kind, Command::decode(payload)) {
            (EntryKind::Membership, _) => self
                .levels
                .members(&decode_membership(payload).expect("what was applied is a membership")),
            (EntryKind::Command, Ok(Command::Announce(announce))) => {
                self.levels.announce(&announce)
            }
            _ => {}
        }
        self.levels.is_now(state.last_applied().index, state.level());
    }

    /// The latest value of a key.
    pub(crate) fn value(&self, key: &[u8]) -> Option<&Value> {
        self.keys.get(key).and_then(|history| history.last()).and_then(|(_, value)| value.as_ref())
    }

    /// The value of a key at `position`.
    pub(crate) fn value_at(&self, key: &[u8], position: Index) -> Option<&Value> {
        at(self.keys.get(key)?, position)
    }

    /// All keys at `position`.
    pub(crate) fn records_at(&self, position: Index) -> past::Records {
        let record = |key: &Vec<u8>| {
            let (_, life) = self.lives_of(key).take_while(|(at, _)| *at <= position).last()?;
            Some((key.clone(), record_of(key, life?)))
        };
        self.keys().filter_map(record).collect()
    }

    /// The record of a key after each of its changes.
    pub(crate) fn records_of(
        &self,
        key: &[u8],
    ) -> impl Iterator<Item = (Index, Option<KeyRecord>)> {
        self.lives_of(key).map(|(at, life)| (at, life.map(|life| record_of(key, life))))
    }

    /// Below level 5 every write counts as the first.
    fn lives_of(&self, key: &[u8]) -> impl Iterator<Item = (Index, Option<(&Value, Life)>)> {
        self.keys[key].iter().scan(None, |life: &mut Option<Life>, (at, value)| {
            let continued = life.filter(|_| self.history_from.is_some_and(|from| from < *at));
            let Life { created, writes } = continued.unwrap_or(Life { created: *at, writes: 0 });
            let is_write = continued.is_none() || !self.renumbered_at.contains(at);
            *life = value.as_ref().map(|_| Life { created, writes: writes + u64::from(is_write) });
            Some((*at, value.as_ref().zip(*life)))
        })
    }

    /// Where the lease with this id was last granted before `position`.
    pub(crate) fn granted_at(&self, lease: LeaseId, position: Index) -> Option<Index> {
        let grants = |at: &Index| {
            let op = write_in(&self.entries[place(*at)].0).map(|(_, op)| op);
            *at < position
                && matches!(op, Some(Op::Lease(LeaseOp::GrantAs { lease: id, .. })) if id == lease)
        };
        lease.position().or_else(|| self.effects.values().copied().filter(grants).max())
    }

    /// The value that made this version of a key.
    pub(crate) fn with_version(&self, key: &[u8], version: u64) -> Option<&[u8]> {
        let mut values = self.keys.get(key)?.iter().filter_map(|(_, value)| value.as_ref());
        Some(&values.find(|value| value.version == version)?.value)
    }

    /// The keys from `first` on that had a value at `position`, in byte order.
    pub(crate) fn values_from(
        &self,
        first: &[u8],
        position: Index,
    ) -> impl Iterator<Item = (&[u8], &Value)> {
        let keys = self.keys.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        keys.filter_map(move |(key, history)| Some((&key[..], at(history, position)?)))
    }

    /// All changes of the keys from `first` on, key by key: position, key, the value before and
    /// after.
    pub(crate) fn changes_from(
        &self,
        first: &[u8],
    ) -> impl Iterator<Item = (Index, &[u8], Option<&Value>, Option<&Value>)> {
        let keys = self.keys.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        keys.flat_map(|(key, history)| {
            let before = [None].into_iter().chain(history.iter().map(|(_, value)| value.as_ref()));
            history
                .iter()
                .zip(before)
                .map(|((at, after), before)| (*at, &key[..], before, after.as_ref()))
        })
    }

    /// The length of the longest value that a key has had, bytes.
    pub(crate) fn longest(&self, key: &[u8]) -> usize {
        let lens = self
            .keys
            .get(key)
            .into_iter()
            .flatten()
            .filter_map(|(_, value)| Some(value.as_ref()?.value.len()));
        lens.max().unwrap_or(0)
    }

    /// All keys that have ever existed, in byte order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.keys()
    }

    /// The position at which this write took effect.
    pub(crate) fn effect(&self, identity: &Identity) -> Option<Index> {
        self.effects.get(identity).copied()
    }

    /// The same, also if the state does not show it.
    pub(crate) fn possible_effect(&self, identity: &Identity) -> Option<Index> {
        self.effect(identity).or_else(|| self.unseen.get(identity).copied())
    }

    /// The earlier writes of the same session that took effect, and where.
    pub(crate) fn effects_before(
        &self,
        (session, seq): Identity,
    ) -> impl Iterator<Item = (&Identity, &Index)> {
        self.effects.range((session, 0)..(session, seq))
    }

    /// The last index that any node has applied.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    /// The user that has sent the write at `position`.
    pub(crate) fn author_at(&self, position: Index) -> Option<&str> {
        let (entry, _) = self.entries.get(place(position))?;
        Command::decode(&entry[ENTRY_HEADER_LEN..])
            .ok()?
            .into_write()
            .map(|(author, ..)| author.user)
    }

    /// The write that took effect at `position`.
    pub(crate) fn identity_at(&self, position: Index) -> Option<Identity> {
        let place = usize::try_from(position.0.checked_sub(1)?).expect("a short log");
        write_in(&self.entries.get(place)?.0).map(|(identity, _)| identity)
    }
}

/// The position of an entry in `Ledger::entries`.
fn place(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("a short log")
}

fn at(history: &[(Index, Option<Value>)], position: Index) -> Option<&Value> {
    let next = history.partition_point(|(since, _)| *since <= position);
    history[..next].last().and_then(|(_, value)| value.as_ref())
}

fn write_in(entry: &[u8]) -> Option<(Identity, Op<'_>)> {
    let header = EntryHeader::decode(entry).expect("what was applied is an entry");
    if header.kind != EntryKind::Command {
        return None;
    }
    match Command::decode(&entry[ENTRY_HEADER_LEN..]).expect("what was applied is a command") {
        Command::Write { call, op } | Command::WriteBy { call, op, .. } => {
            Some(((call.session, call.seq), op))
        }
        Command::Announce(_)
        | Command::SetLevel(_)
        | Command::Expire
        | Command::TrimHistory { .. }
        | Command::EndCaches { .. }
        | Command::AddAdmin { .. } => None,
    }
}

/// The claims of caches that this entry of a leader ends.
fn ended_caches(entry: &[u8]) -> Vec<Index> {
    match Command::decode(&entry[ENTRY_HEADER_LEN..]) {
        Ok(Command::EndCaches { tokens }) => tokens,
        _ => Vec::new(),
    }
}

fn holds(condition: Condition<'_>, is_now: Option<&Value>) -> bool {
    match condition {
        Condition::Absent => is_now.is_none(),
        Condition::AbsentSince(_) => unreachable!("no workload has it"),
        Condition::Present => is_now.is_some(),
        Condition::Value(value) => is_now.is_some_and(|is_now| is_now.value == value),
        Condition::Version(version) => is_now.is_some_and(|is_now| is_now.version == version),
        Condition::Locked(_) => unreachable!("it is about a lock"),
        Condition::UnchangedSince(position) => {
            is_now.is_some_and(|is_now| is_now.modified <= position)
        }
    }
}

/// A value as it stands here: without the remaining time of its lease.
pub(crate) fn timeless(value: Value) -> Value {
    Value { lease: value.lease.map(|lease| of(lease.lease)), ..value }
}

/// Whether the state has these leases and claims of locks.
fn shows(state: &State, leases: &Leases) -> bool {
    let claims =
        state.claims().into_iter().map(|claim| LockClaim { lease: of(claim.lease.lease), ..claim });
    leases.list(state.time_ms()) == state.leases() && claims.eq(leases.claims())
}

fn value_of(KeyRecord { value, version, modified, lease, .. }: KeyRecord) -> Value {
    Value { value, version, modified, lease: lease.map(of) }
}

fn record_of(key: &[u8], (value, Life { created, writes }): (&Value, Life)) -> KeyRecord {
    let Value { value, version, modified, lease } = value.clone();
    KeyRecord {
        key: key.to_vec(),
        value,
        version,
        modified,
        created,
        writes,
        lease: lease.map(|lease| lease.lease),
    }
}

fn found(state: &State, key: &[u8]) -> Option<Value> {
    state.get(key).map(timeless)
}

fn of(lease: LeaseId) -> KeyLease {
    KeyLease { lease, remaining_ms: 0 }
}

/// The time of the lease that this write grants for its own keys.
pub(crate) fn own_ttl_ms(op: &Op<'_>) -> Option<u64> {
    match op {
        Op::PutLeased { lease: NewLease::Ttl { ttl_ms }, .. } => Some(*ttl_ms),
        Op::Lock(
            LockOp::Claim { lease: NewLease::Ttl { ttl_ms }, .. } | LockOp::Cache { ttl_ms, .. },
        ) => Some(*ttl_ms),
        Op::Transaction(transaction) => transaction.writes().find_map(|write| match write {
            KeyWrite::PutLeased { .. } => own_ttl_ms(&Op::from(write)),
            _ => None,
        }),
        _ => None,
    }
}

/// The new value of the key if this write runs; `None`: no change.
fn outcome(
    op: &Op<'_>,
    before: Option<&Value>,
    new_version: u64,
    index: Index,
) -> Option<Option<Value>> {
    let lease = match op {
        Op::Append { .. } | Op::Incr { .. } => before.and_then(|before| before.lease),
        Op::PutLeased { lease: NewLease::Existing { lease }, .. } => Some(of(*lease)),
        Op::PutLeased { lease: NewLease::Ttl { .. }, .. } => Some(of(LeaseId::granted_at(index))),
        _ => None,
    };
    let set = |value: &[u8]| {
        let version = before.map_or(new_version, |before| before.version + 1);
        Some(Some(Value { value: value.to_vec(), version, modified: index, lease }))
    };
    match op {
        Op::Put { value, .. } => set(value),
        Op::PutLeased { expect, value, .. }
            if expect.is_none_or(|expect| holds(expect.into(), before)) =>
        {
            set(value)
        }
        Op::PutLeased { .. } => None,
        Op::Lease(_) | Op::Lock(_) | Op::DeletePrefix { .. } | Op::User(_) | Op::History(_) => {
            unreachable!("it has no key")
        }
        Op::Append { value, .. } => {
            let whole = [before.map_or(&[][..], |before| &before.value), value].concat();
            if whole.len() > VALUE_LEN_MAX { None } else { set(&whole) }
        }
        Op::Delete { .. } => before.map(|_| None),
        Op::Cas { expect, value, .. } if holds((*expect).into(), before) => set(value),
        Op::Cas { .. } => None,
        Op::Transaction(_) | Op::Txn { .. } => unreachable!("its writes are judged one by one"),
        Op::Incr { amount, .. } => {
            let number = before.map_or(Some(0), |before| {
                std::str::from_utf8(&before.value).ok()?.parse::<i64>().ok()
            })?;
            set(number.checked_add(*amount)?.to_string().as_bytes())
        }
    }
}

/// Session and sequence number.
pub(crate) type Identity = (SessionId, u64);
