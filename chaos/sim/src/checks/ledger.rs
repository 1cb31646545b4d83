//! The ledger: all applied entries, each once, in the order of the log, and their effects on the
//! keys. The effects are computed here by separate code. Which commands ran is read from the nodes'
//! states, not from their session tables.

use std::collections::BTreeMap;
use std::ops::Bound;

use node::State;
use raft::{ENTRY_HEADER_LEN, EntryHeader, EntryId, EntryKind, Index, NodeId};
use wire::command::{ClusterLevel, Command, Op, SessionId, decode_membership};
use wire::snapshot::Generation;
use wire::{HistoryOp, KeyLease, KeyRecord, LeaseId, LeaseOp, LockClaim, LockOp, NewLease};

use crate::checks::leases::{Grant, Leases};
use crate::checks::levels::Levels;
use crate::checks::past;
use crate::checks::writes::{Changes, Expected, Model, as_txn};
use crate::clients::past::QUIET_HISTORY_BYTES;
use crate::report::failure::must;
use crate::report::words::{ShowOp, ShowWriteId, held, shown};

/// An independent model of the keys and leases at every log position, against which each applied
/// entry is checked.
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    /// The applied entries from index 1 on, each with the digest of the state after it.
    entries: Vec<AppliedEntry>,
    /// The history of each key: its value after each change, with the index of that change.
    keys: BTreeMap<Vec<u8>, Vec<(Index, Option<Value>)>>,
    /// The highest version of any deleted key: the next new key starts above it.
    pub(super) deleted_version: u64,
    /// The timestamp of the last applied entry, on the cluster's clock by which leases expire.
    time_ms: u64,
    /// The state of leases, locks and cache reservations after each log entry that changed it.
    leases: Vec<(Index, Leases)>,
    /// The leases that have expired and have yet to be checked for early expiry.
    pub(crate) expired: Vec<LeaseId>,
    /// The log position of each write that took effect.
    effects: BTreeMap<SessionSeq, Index>,
    /// The log positions of lease renewals that fell into the same millisecond as another renewal,
    /// by write id. The state does not show whether they had an effect or were refused.
    unseen: BTreeMap<SessionSeq, Index>,
    /// The log positions at which new clusters began after recoveries from a lost majority.
    pub(crate) renumbered_at: Vec<Index>,
    /// Whether any entry has compacted or trimmed the history.
    pub(crate) is_history_cut: bool,
    /// The log position up to which a compaction or a very small size limit may have dropped even
    /// the history of rarely written keys.
    pub(crate) quiet_lost_until: Index,
    /// The highest log position up to which a client has tried to compact the key history.
    pub(crate) compacted: Index,
    /// For each write of keys in the log, the replies that would agree with its observed effect.
    pub(crate) expected: BTreeMap<Index, Vec<Expected>>,
    pub(crate) levels: Levels,
    /// The number of entries that had no effect because the write was repeated or refused.
    pub(crate) refused_count: u64,
}

/// An encoded entry, and the digest and level of the state after it.
#[derive(Clone, PartialEq)]
struct AppliedEntry {
    bytes: Vec<u8>,
    digest: u64,
    level: u16,
}

impl Ledger {
    /// Checks an entry that a node has just applied, and adds it to the ledger if it is new.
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
        if let Some(known) = self.entries.get(place) {
            must!(
                known.bytes == entry,
                "nodes must apply the same entries (state machine safety, Raft 5.4.3)",
                "{id} applied a different entry at {index} than other nodes"
            );
            must!(
                known.digest == digest,
                "the same entries must lead to the same state",
                "{id} has a different state at {index} than other nodes"
            );
            return;
        }
        must!(
            place == self.entries.len(),
            "entries must be applied in order",
            "{index} was applied before an earlier entry"
        );
        self.entries.push(AppliedEntry {
            bytes: entry.to_vec(),
            digest,
            level: state.level().level,
        });
        super::leases::check_slots(&state.claims());
        let before = self.leases().cloned().unwrap_or_default();
        let mut leases = before.clone();
        let time_ms = state.time_ms();
        let earlier_ms = std::mem::replace(&mut self.time_ms, time_ms);
        must!(
            earlier_ms <= time_ms,
            "cluster time must not go back",
            "on {id}, it fell from {earlier_ms} to {time_ms} ms at {index}"
        );
        let level = self.levels.level;
        let changes_keys = matches!(
            write_in(entry),
            Some((_, Op::Key { .. } | Op::Txn { .. } | Op::Lease(LeaseOp::Revoke { .. })))
        );
        let mut ended =
            if 6 <= level && changes_keys { Vec::new() } else { leases.pass(time_ms, level) };
        self.expired.extend(before.expired(&leases, time_ms));
        for key in &ended {
            self.set(key, index, None);
        }
        if let Some((identity, op)) = write_in(entry) {
            self.write(identity, &op, index, state, &mut leases, &mut ended);
        }
        for token in ended_caches(entry) {
            leases.end_cache(token);
        }
        self.note_history(entry);
        let lost = ended
            .iter()
            .chain(leases.keys.keys())
            .find(|key| found(state, key).as_ref() != self.value(key));
        must!(
            lost.is_none() && shows(state, &leases),
            "keys and leases must expire with the first entry that reaches their deadline",
            "{id} at {index} ({time_ms} ms) has the leases {:?}, expected {:?}; wrong key: {:?}",
            state.leases(),
            leases.list(time_ms),
            lost.map(|key| shown(key))
        );
        if leases != before {
            self.leases.push((index, leases));
        }
    }

    /// Notes how far an entry may have compacted or trimmed the key history.
    fn note_history(&mut self, entry: &[u8]) {
        let until = match (write_in(entry), Command::decode(&entry[ENTRY_HEADER_LEN..])) {
            (Some((_, Op::History(HistoryOp::Compact { position, .. }))), _) => {
                self.compacted = self.compacted.max(Index(position));
                position
            }
            (Some((_, Op::History(HistoryOp::SetBudget { bytes: 0 }))), _) => u64::MAX,
            (Some((_, Op::History(_))), _) => 0,
            (_, Ok(Command::TrimHistory { budget })) => {
                let bytes = budget.memory_bytes.min(budget.disk_bytes).min(budget.free_space_bytes);
                if (bytes as usize) < QUIET_HISTORY_BYTES { u64::MAX } else { 0 }
            }
            _ => return,
        };
        self.is_history_cut = true;
        self.quiet_lost_until = self.quiet_lost_until.max(Index(until));
    }

    /// Returns an applied entry, with its header.
    pub(crate) fn entry_at(&self, index: Index) -> &[u8] {
        &self.entries[place(index)].bytes
    }

    /// Returns the digest of the state after an applied entry.
    pub(crate) fn digest_at(&self, index: Index) -> u64 {
        self.entries[place(index)].digest
    }

    /// Returns the level of the cluster after an applied entry.
    pub(crate) fn level_at(&self, index: Index) -> u16 {
        self.entries[place(index)].level
    }

    /// Returns the wall time of an entry, or 0 if there is none.
    pub(crate) fn wall_ms(&self, index: Index) -> u64 {
        let entry = (Index(0) < index).then(|| self.entries.get(place(index))).flatten();
        entry
            .and_then(|entry| EntryHeader::decode(&entry.bytes).ok())
            .map_or(0, |header| header.wall_ms)
    }

    /// Returns whether the cluster time of the last entry is more than a second behind the
    /// simulated time `now_us`, as it is after outages. An entry's wall time can then look like
    /// that of a wrong clock, so a node may refuse a read by time.
    pub(crate) fn has_lost_a_second(&self, now_us: u64) -> bool {
        self.time_ms + 1_000 < now_us / 1_000
    }

    /// Returns the leases after the last entry.
    pub(crate) fn leases(&self) -> Option<&Leases> {
        self.leases.last().map(|(_, leases)| leases)
    }

    pub(crate) fn leases_at(&self, position: Index) -> Option<&Leases> {
        self.leases.iter().rfind(|(at, _)| *at <= position).map(|(_, leases)| leases)
    }

    fn set(&mut self, key: &[u8], index: Index, after: Option<Value>) {
        let deleted =
            self.value(key).filter(|_| after.is_none()).map_or(0, |deleted| deleted.version);
        self.deleted_version = self.deleted_version.max(deleted);
        self.keys.entry(key.to_vec()).or_default().push((index, after));
    }

    /// Applies a client's write to the model, if the node's state shows that it took effect.
    fn write(
        &mut self,
        identity: SessionSeq,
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
                "a write must take effect at most once",
                "{} by {} took effect again at {index}",
                ShowOp(op),
                ShowWriteId(identity)
            );
        };
        if leases.forbid(op) {
            let is_same = |key: &Vec<u8>| found(state, key).as_ref() == self.value(key);
            must!(
                self.keys().all(is_same) && shows(state, leases),
                "a key must not be written while a cache has a claim on it",
                "{} by {}, at {index}",
                ShowOp(op),
                ShowWriteId(identity)
            );
            return;
        }
        if let Op::Lease(change) = op {
            let mut changed = leases.clone();
            let gone =
                changed.change(*change, LeaseId::granted_at(index), time_ms, self.levels.level);
            let is_kept =
                matches!(change, LeaseOp::Keep { lease } if leases.is_alive(*lease, time_ms));
            if changed == *leases && is_kept {
                self.unseen.entry(identity).or_insert(index);
            } else if changed != *leases && shows(state, &changed) {
                takes_effect(self);
                for key in &gone {
                    self.set(key, index, None);
                }
                ended.extend(gone);
                *leases = changed;
            }
            return;
        }
        if let Op::Lock(change) = op {
            let mut changed = leases.clone();
            changed.change_lock(*change, index, time_ms);
            if changed != *leases && shows(state, &changed) {
                changed.check_new_claim(*change, index, time_ms);
                takes_effect(self);
                *leases = changed;
            }
            return;
        }
        let changes = self.shown_changes(op, index, state, leases);
        if changes.is_empty() {
            return;
        }
        takes_effect(self);
        if let Some(ttl_ms) = own_ttl_ms(op) {
            leases.grant(LeaseId::granted_at(index), ttl_ms, time_ms, Grant::Implicit);
        }
        for (key, after) in changes {
            leases.written(&key, after.as_ref().and_then(|record| record.lease));
            self.set(&key, index, after.map(value_of));
        }
        leases.end_unused();
    }

    /// Returns the key changes that `op` made in a node's `state`, and checks that the model
    /// predicts them. Also records which replies would agree with these changes. A repeated or
    /// refused write has none.
    fn shown_changes(
        &mut self,
        op: &Op<'_>,
        index: Index,
        state: &State,
        leases: &Leases,
    ) -> Changes {
        let model = Model { ledger: self, leases, index, time_ms: state.time_ms() };
        let mut possible = model.possibilities(op);
        let modelled = possible.iter().flat_map(|(_, changes)| changes).map(|(key, _)| &key[..]);
        let changed: BTreeMap<_, _> = modelled
            .chain(op.keys())
            .map(|key| (key.to_vec(), found(state, key)))
            .filter(|(key, is_now)| is_now.as_ref() != self.value(key))
            .collect();
        let is_shown = |(key, after): &(Vec<u8>, Option<KeyRecord>)| {
            changed.get(key) == Some(&after.clone().map(value_of))
        };
        let writes_keys = !possible.is_empty();
        possible
            .retain(|(_, changes)| changes.len() == changed.len() && changes.iter().all(is_shown));
        if let Some((key, is_now)) = changed.first_key_value() {
            must!(
                !possible.is_empty(),
                "a command must have the effect that the model predicts",
                "{} at {index} found {} under {}, and left {}",
                ShowOp(op),
                held(self.value(key)),
                shown(key),
                held(is_now.as_ref())
            );
        }
        self.refused_count += u64::from(writes_keys && possible.is_empty());
        let (expected, mut changes): (_, Vec<_>) = possible.into_iter().unzip();
        self.expected.insert(index, expected);
        changes.pop().unwrap_or_default()
    }

    // After the loss of a majority.

    /// Adds an entry that the surviving node applies during recovery from a lost majority. If the
    /// old cluster had committed a different entry at that index, that entry and all later ones are
    /// dropped.
    pub(crate) fn recovers(&mut self, id: NodeId, state: &State, entry: &[u8]) {
        let before = state.last_applied().index.prev();
        if self.entries.get(place(before.next())).is_some_and(|known| known.bytes != entry) {
            self.truncate(before);
        }
        self.add(id, state, entry);
    }

    /// Cuts the ledger back to `last`, where a recovered cluster with the single member `new`
    /// begins.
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

    /// Skips ahead to `position`, as a recovered cluster does: all keys get it as their version,
    /// and no lock is granted for `wait_ms`. `shown` are the leases that the new cluster has.
    pub(crate) fn renumber(&mut self, position: Index, wait_ms: u64, shown: &[wire::LeaseStatus]) {
        let term = raft::Term(0);
        let time_ms = self.time_ms;
        let skipped =
            EntryHeader { term, time_ms, wall_ms: 0, payload_len: 0, kind: EntryKind::NoOp };
        self.entries.resize(
            place(position.next()),
            AppliedEntry { bytes: skipped.encode().to_vec(), digest: 0, level: 0 },
        );
        for history in self.keys.values_mut() {
            if let Some((_, Some(last))) = history.last().cloned() {
                let value = Value { version: position.0, modified: position, ..last };
                history.push((position, Some(value)));
            }
        }
        let mut leases = self.leases().cloned().unwrap_or_default();
        leases.recover(position, time_ms, wait_ms, shown);
        self.leases.push((position, leases));
        self.deleted_version = position.0;
        self.renumbered_at.push(position);
    }

    /// Returns the index up to which this ledger and `other` have the same entries.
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
        self.time_ms = self.entries.last().map_or(0, |entry| {
            EntryHeader::decode(&entry.bytes).expect("what was applied is an entry").time_ms
        });
        self.deleted_version = self.renumbered_at.last().map_or(0, |position| position.0);
        for history in self.keys.values_mut() {
            history.retain(|(since, _)| *since <= last);
            let deleted = history.windows(2).filter_map(|pair| match pair {
                [(_, before), (_, None)] => before.as_ref(),
                _ => None,
            });
            self.deleted_version =
                deleted.map(|value| value.version).fold(self.deleted_version, u64::max);
        }
        self.keys.retain(|_, history| !history.is_empty());
    }

    fn update_level(&mut self, state: &State, entry: &[u8]) {
        let header = EntryHeader::decode(entry).expect("what was applied is an entry");
        let payload = &entry[ENTRY_HEADER_LEN..];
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

    /// Returns the latest value of a key.
    pub(crate) fn value(&self, key: &[u8]) -> Option<&Value> {
        self.keys.get(key).and_then(|history| history.last()).and_then(|(_, value)| value.as_ref())
    }

    /// Returns the value of a key at `position`.
    pub(crate) fn value_at(&self, key: &[u8], position: Index) -> Option<&Value> {
        at(self.keys.get(key)?, position)
    }

    /// Returns the records of all keys at `position`.
    pub(crate) fn records_at(&self, position: Index) -> past::Records {
        self.keys().filter_map(|key| Some((key.clone(), self.record_at(key, position)?))).collect()
    }

    pub(crate) fn record_at(&self, key: &[u8], position: Index) -> Option<KeyRecord> {
        self.value_at(key, position)?;
        let (_, generation) =
            self.generations_of(key).take_while(|(at, _)| *at <= position).last()?;
        Some(record_of(key, generation?))
    }

    /// Returns whether this cluster has deleted the key after `position`.
    pub(crate) fn was_deleted_since(&self, key: &[u8], position: Index) -> bool {
        let since = self.renumbered_at.last().map_or(position, |first| position.max(*first));
        self.keys.get(key).into_iter().flatten().any(|(at, value)| since < *at && value.is_none())
    }

    /// Returns the record of a key after each of its changes.
    pub(crate) fn records_of(
        &self,
        key: &[u8],
    ) -> impl Iterator<Item = (Index, Option<KeyRecord>)> {
        self.generations_of(key)
            .map(|(at, generation)| (at, generation.map(|generation| record_of(key, generation))))
    }

    fn generations_of(
        &self,
        key: &[u8],
    ) -> impl Iterator<Item = (Index, Option<(&Value, Generation)>)> {
        self.keys[key].iter().scan(None, |generation: &mut Option<Generation>, (at, value)| {
            let Generation { created, writes } =
                generation.unwrap_or(Generation { created: *at, writes: 0 });
            let is_write = generation.is_none() || !self.renumbered_at.contains(at);
            *generation = value
                .as_ref()
                .map(|_| Generation { created, writes: writes + u64::from(is_write) });
            Some((*at, value.as_ref().zip(*generation)))
        })
    }

    /// Returns the index at which the lease with this id was last granted before `position`.
    pub(crate) fn granted_at(&self, lease: LeaseId, position: Index) -> Option<Index> {
        let grants = |at: &Index| {
            let op = write_in(&self.entries[place(*at)].bytes).map(|(_, op)| op);
            *at < position
                && matches!(op, Some(Op::Lease(LeaseOp::GrantAs { lease: id, .. })) if id == lease)
        };
        lease.position().or_else(|| self.effects.values().copied().filter(grants).max())
    }

    /// Returns the value that a key had in this version.
    pub(crate) fn with_version(&self, key: &[u8], version: u64) -> Option<&[u8]> {
        let mut values = self.keys.get(key)?.iter().filter_map(|(_, value)| value.as_ref());
        Some(&values.find(|value| value.version == version)?.value)
    }

    /// Returns the keys from `first` on that had a value at `position`, in byte order.
    pub(crate) fn values_from(
        &self,
        first: &[u8],
        position: Index,
    ) -> impl Iterator<Item = (&[u8], &Value)> {
        let keys = self.keys.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        keys.filter_map(move |(key, history)| Some((&key[..], at(history, position)?)))
    }

    /// Returns the log position and key of every change of the keys from `first` on, key by key.
    pub(crate) fn changes_from(&self, first: &[u8]) -> impl Iterator<Item = (Index, &[u8])> {
        let keys = self.keys.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        keys.flat_map(|(key, history)| history.iter().map(|(at, _)| (*at, &key[..])))
    }

    /// Returns the length of the longest value that a key has had, bytes.
    pub(crate) fn longest(&self, key: &[u8]) -> usize {
        let lens = self
            .keys
            .get(key)
            .into_iter()
            .flatten()
            .filter_map(|(_, value)| Some(value.as_ref()?.value.len()));
        lens.max().unwrap_or(0)
    }

    /// Returns all keys that have ever existed, in byte order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.keys()
    }

    /// Returns the log position at which this write took effect.
    pub(crate) fn effect(&self, identity: &SessionSeq) -> Option<Index> {
        self.effects.get(identity).copied()
    }

    /// Returns the log position at which this write may have taken effect, even if the state does
    /// not show it.
    pub(crate) fn possible_effect(&self, identity: &SessionSeq) -> Option<Index> {
        self.effect(identity).or_else(|| self.unseen.get(identity).copied())
    }

    /// Returns the earlier writes of the same session that took effect, and where.
    pub(crate) fn effects_before(
        &self,
        (session, seq): SessionSeq,
    ) -> impl Iterator<Item = (&SessionSeq, &Index)> {
        self.effects.range((session, 0)..(session, seq))
    }

    /// Returns the last index that any node has applied.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    /// Returns the user that has sent the write at `position`.
    pub(crate) fn author_at(&self, position: Index) -> Option<&str> {
        let entry = &self.entries.get(place(position))?.bytes;
        Command::decode(&entry[ENTRY_HEADER_LEN..])
            .ok()?
            .into_write()
            .map(|(author, ..)| author.user)
    }

    /// Returns the user that the history must name for a change at `position`. If the key has gone
    /// with the lease `ended`, that is the user who has revoked the lease, if any.
    pub(crate) fn user_of_change(&self, position: Index, ended: Option<LeaseId>) -> Option<&str> {
        let AppliedEntry { bytes, level, .. } = self.entries.get(place(position))?;
        let (_, op) = write_in(bytes).filter(|_| 7 <= *level)?;
        let user = match Command::decode(&bytes[ENTRY_HEADER_LEN..]).ok()? {
            Command::WriteBy { author, .. } => author.user,
            Command::OpenWrite { user, .. } => user,
            Command::KeyedWrite { key, .. } => key.user,
            _ => "",
        };
        let has_expired = ended.is_some_and(|lease| op != Op::Lease(LeaseOp::Revoke { lease }));
        (!user.is_empty() && !has_expired).then_some(user)
    }

    /// Returns the id of the write at `position`, if that entry is a client's write.
    pub(crate) fn identity_at(&self, position: Index) -> Option<SessionSeq> {
        let place = usize::try_from(position.0.checked_sub(1)?).expect("a short log");
        write_in(&self.entries.get(place)?.bytes).map(|(identity, _)| identity)
    }
}

/// Returns the position of an entry in `Ledger::entries`.
fn place(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("a short log")
}

fn at(history: &[(Index, Option<Value>)], position: Index) -> Option<&Value> {
    let next = history.partition_point(|(since, _)| *since <= position);
    history[..next].last().and_then(|(_, value)| value.as_ref())
}

/// Returns the write id and the operation of the client's write in an encoded entry, or `None` if
/// the entry holds something else.
pub(crate) fn write_in(entry: &[u8]) -> Option<(SessionSeq, Op<'_>)> {
    let header = EntryHeader::decode(entry).expect("what was applied is an entry");
    if header.kind != EntryKind::Command {
        return None;
    }
    match Command::decode(&entry[ENTRY_HEADER_LEN..]).expect("what was applied is a command") {
        Command::Write { write_id, op }
        | Command::WriteBy { write_id, op, .. }
        | Command::OpenWrite { write_id, op, .. }
        | Command::KeyedWrite { write_id, op, .. } => Some(((write_id.session, write_id.seq), op)),
        Command::Announce(_)
        | Command::SetLevel(_)
        | Command::Expire
        | Command::Clock(_)
        | Command::TrimHistory { .. }
        | Command::EndCaches { .. }
        | Command::AddAdmin { .. } => None,
    }
}

/// Returns the tokens of the client caches whose prefix reservations this log entry removes.
fn ended_caches(entry: &[u8]) -> Vec<Index> {
    match Command::decode(&entry[ENTRY_HEADER_LEN..]) {
        Ok(Command::EndCaches { tokens }) => tokens,
        _ => Vec::new(),
    }
}

/// The state of a key after one of its changes. The rest of its record follows from the changes
/// before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Value {
    pub(crate) value: Vec<u8>,
    pub(crate) version: u64,
    pub(crate) modified: Index,
    pub(crate) lease: Option<KeyLease>,
}

/// Returns whether a node's `state` has exactly the leases and lock queues of the model `leases`.
fn shows(state: &State, leases: &Leases) -> bool {
    let claims =
        state.claims().into_iter().map(|claim| LockClaim { lease: of(claim.lease.lease), ..claim });
    leases.list(state.time_ms()) == state.leases() && claims.eq(leases.claims())
}

pub(crate) fn value_of(KeyRecord { value, version, modified, lease, .. }: KeyRecord) -> Value {
    Value { value, version, modified, lease: lease.map(of) }
}

fn record_of(
    key: &[u8],
    (value, Generation { created, writes }): (&Value, Generation),
) -> KeyRecord {
    let Value { value, version, modified, lease } = value.clone();
    KeyRecord {
        key: key.to_vec(),
        value,
        version,
        modified,
        created,
        writes,
        lease: lease.map(|lease| lease.lease),
        remaining_ms: None,
    }
}

fn found(state: &State, key: &[u8]) -> Option<Value> {
    state.get(key).map(value_of)
}

fn of(lease: LeaseId) -> KeyLease {
    KeyLease { lease, remaining_ms: 0 }
}

/// Returns the TTL of the lease that this write grants implicitly, for its own keys, lock or cache.
pub(crate) fn own_ttl_ms(op: &Op<'_>) -> Option<u64> {
    match op {
        Op::Lock(
            LockOp::Claim { lease: NewLease::Ttl { ttl_ms }, .. }
            | LockOp::ClaimWith(wire::NewClaim { lease: NewLease::Ttl { ttl_ms }, .. })
            | LockOp::Cache { ttl_ms, .. },
        ) => Some(*ttl_ms),
        _ => as_txn(op)?.all_steps().find_map(|step| match step.lease()? {
            NewLease::Ttl { ttl_ms } => Some(ttl_ms),
            NewLease::Existing { .. } => None,
        }),
    }
}

/// The id of a write: its session and sequence number.
pub(crate) type SessionSeq = (SessionId, u64);
