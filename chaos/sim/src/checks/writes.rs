//! The model of all writes of keys. A write of one key is judged as a transaction with one step.
//! The model works on copies of the keys, and shares no logic with a node.

use std::collections::BTreeSet;

use raft::Index;
use wire::limits::VALUE_LEN_MAX;
use wire::{
    At, Compare, Condition, KeyRecord, LeaseId, NewLease, Op, Operand, RangePage, Relation, Step,
    Txn, Write, WriteError, WriteOutcome,
};

use crate::checks::leases::Leases;
use crate::checks::ledger::Ledger;
use crate::checks::past::{Records, is_within, select};

/// The modelled state against which the write at `index` is evaluated.
pub(crate) struct Model<'a> {
    pub(crate) ledger: &'a Ledger,
    pub(crate) leases: &'a Leases,
    pub(crate) index: Index,
    pub(crate) time_ms: u64,
}

/// The keys that a write changes, each with its new record, or with `None` if it is deleted.
pub(crate) type Changes = Vec<(Vec<u8>, Option<KeyRecord>)>;

/// The reply that the model predicts for a write.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    outcome: WriteOutcome,
    /// The records and the count of each read.
    reads: Vec<(Vec<KeyRecord>, u64)>,
    pub(crate) changes_keys: bool,
    /// Whether this reply is right only if the nodes have trimmed a delete from their key history,
    /// so that an `AbsentSince` condition cannot see it.
    pub(crate) needs_cut_history: bool,
}

/// A placeholder for the revision in an outcome, which the model does not predict.
const ANY_REVISION: Index = Index(0);

/// The state of a key after a write.
enum After {
    Value(Vec<u8>, Option<LeaseId>),
    /// The key holds the result of an increment, which the reply reports too.
    Number(i64, Option<LeaseId>),
    Absent,
}

/// Returns the state in which `write` leaves a key whose record was `old`. `own_lease` is the id of
/// a lease that this entry grants.
fn after(
    write: Write<'_>,
    old: Option<&KeyRecord>,
    own_lease: LeaseId,
) -> Result<After, WriteError> {
    let (old_value, old_lease) = old.map_or((&[][..], None), |old| (&old.value, old.lease));
    let sum = |amount| {
        let text = old.map_or("0".into(), |old| String::from_utf8_lossy(&old.value));
        let number: i64 = text.parse().map_err(|_| WriteError::NotANumber)?;
        number.checked_add(amount).ok_or(WriteError::Overflow)
    };
    Ok(match write {
        Write::Put { value, lease } => {
            After::Value(value.to_vec(), lease.map(|lease| lease.existing().unwrap_or(own_lease)))
        }
        Write::Append { value } => After::Value([old_value, value].concat(), old_lease),
        Write::Delete => After::Absent,
        Write::Incr { amount } => After::Number(sum(amount)?, old_lease),
        Write::IncrWithTtl { amount, .. } => {
            After::Number(sum(amount)?, Some(old_lease.unwrap_or(own_lease)))
        }
        Write::Update { .. } | Write::Expire { .. } if old.is_none() => {
            return Err(WriteError::KeyNotFound);
        }
        Write::Expire { .. } => After::Value(old_value.to_vec(), Some(own_lease)),
        Write::Update { value, lease } => {
            After::Value(value.unwrap_or(old_value).to_vec(), lease.unwrap_or(old_lease))
        }
    })
}

/// Returns the transaction that is equivalent to `op`, or `None` if `op` is not a write of keys.
pub(crate) fn as_txn<'a>(op: &Op<'a>) -> Option<Txn<'a>> {
    let Op::Key { key, only_if, write } = *op else { return op.decode_txn() };
    let compares = Vec::from_iter(only_if.map(|condition| Compare::Key { key, condition }));
    Some(Txn { compares, then: vec![Step::Write { key, write }], otherwise: Vec::new() })
}

impl Model<'_> {
    /// Returns the replies and changes that `op` may have if it runs. There are several
    /// possibilities only if an `AbsentSince` condition depends on a past delete, because the model
    /// does not know what the history has dropped.
    pub(crate) fn possibilities(&self, op: &Op<'_>) -> Vec<(Expected, Changes)> {
        let Some(txn) = as_txn(op) else { return Vec::new() };
        let in_doubt = txn.all_compares().filter_map(|compare| match *compare {
            Compare::Key { key, condition: Condition::AbsentSince(position) } => {
                self.ledger.was_deleted_since(key, position).then_some(key)
            }
            _ => None,
        });
        // The history may have dropped any subset of these deletes.
        let mut subsets = vec![Vec::new()];
        for key in BTreeSet::from_iter(in_doubt) {
            subsets.extend(subsets.clone().into_iter().map(|others| [others, vec![key]].concat()));
        }
        subsets.into_iter().map(|forgotten| self.run(op, &txn, forgotten)).collect()
    }

    fn run(&self, op: &Op<'_>, txn: &Txn<'_>, forgotten: Vec<&[u8]>) -> (Expected, Changes) {
        let keys = match txn.has_ranges() {
            true => self.ledger.records_at(self.index),
            false => Records::new(), // a copy of all keys for every put would be slow
        };
        let mut run = Run {
            model: self,
            forgotten,
            keys,
            deleted_version: self.ledger.deleted_version,
            branches: Vec::new(),
            reads: Vec::new(),
            changes: Vec::new(),
            last_write: WriteOutcome::NotFound,
        };
        let outcome = match (*op, run.transaction(txn)) {
            (Op::Key { key, .. }, WriteOutcome::CheckFailed { .. }) => WriteOutcome::NotSwapped {
                version: self.record(key).map_or(0, |record| record.version),
            },
            (Op::Key { .. }, WriteOutcome::Failed { error, .. }) => error.into(),
            (Op::Key { only_if, .. }, _) => match run.last_write {
                WriteOutcome::Stored { version } if only_if.is_some() => {
                    WriteOutcome::Swapped { version }
                }
                outcome => outcome,
            },
            (_, outcome) => outcome,
        };
        let Run { reads, changes, forgotten, .. } = run;
        let changes_keys = !changes.is_empty();
        let needs_cut_history = !forgotten.is_empty();
        (Expected { outcome, reads, changes_keys, needs_cut_history }, changes)
    }

    /// Returns the record of a key before the write.
    fn record(&self, key: &[u8]) -> Option<KeyRecord> {
        self.ledger.record_at(key, self.index)
    }
}

/// The state of a transaction while the model executes it.
struct Run<'a> {
    model: &'a Model<'a>,
    /// The keys whose past deletes are assumed to have been trimmed from the nodes' key history.
    forgotten: Vec<&'a [u8]>,
    /// The working copy of the keys, on which range reads, compares and deletes operate.
    keys: Records,
    /// The highest version of any deleted key.
    deleted_version: u64,
    branches: Vec<bool>,
    reads: Vec<(Vec<KeyRecord>, u64)>,
    changes: Changes,
    /// The outcome that the last write step would have had as a request of its own.
    last_write: WriteOutcome,
}

impl Run<'_> {
    fn transaction(&mut self, txn: &Txn<'_>) -> WriteOutcome {
        let failed = (0..).zip(&txn.compares).find(|(_, compare)| !self.holds(compare));
        if let Some((check, _)) = failed.filter(|_| txn.otherwise.is_empty()) {
            return WriteOutcome::CheckFailed { check, revision: ANY_REVISION };
        }
        let steps = self.choose(txn);
        for (number, step) in (0..).zip(&steps) {
            if let Err(error) = self.take(step, &steps[..usize::from(number)]) {
                self.changes.clear();
                return WriteOutcome::Failed { step: Some(number), error };
            }
        }
        WriteOutcome::Decided {
            branches: (0..).zip(&self.branches).map(|(bit, held)| u64::from(*held) << bit).sum(),
            deleted: self.changes.iter().map(|(_, after)| u32::from(after.is_none())).sum(),
            has_reads: !self.reads.is_empty(),
            revision: ANY_REVISION,
        }
    }

    /// Evaluates the compares, and returns the steps of the chosen branches, with nested
    /// transactions flattened.
    fn choose<'t, 'a>(&mut self, txn: &'t Txn<'a>) -> Vec<&'t Step<'a>> {
        let all_hold = txn.compares.iter().all(|compare| self.holds(compare));
        self.branches.push(all_hold);
        let list = if all_hold { &txn.then } else { &txn.otherwise };
        list.iter()
            .flat_map(
                |step| if let Step::Nested(inner) = step { self.choose(inner) } else { vec![step] },
            )
            .collect()
    }

    fn holds(&self, compare: &Compare<'_>) -> bool {
        match *compare {
            Compare::Key { key, condition } => self.meets(key, condition),
            Compare::Range { from, to, relation, operand } => {
                let within = self.keys.values().filter(|record| is_within(&record.key, from, to));
                within.map(|record| relates(record, relation, operand)).min().unwrap_or_else(|| {
                    !matches!(operand, Operand::Value(_))
                        && relates(&KeyRecord::default(), relation, operand)
                })
            }
        }
    }

    fn meets(&self, key: &[u8], condition: Condition<'_>) -> bool {
        let Model { ledger, leases, .. } = self.model;
        let now = ledger.value(key);
        match condition {
            Condition::Absent => now.is_none(),
            Condition::AbsentSince(position) => {
                now.is_none()
                    && (self.forgotten.contains(&key) || !ledger.was_deleted_since(key, position))
            }
            Condition::Present => now.is_some(),
            Condition::Value(value) => now.is_some_and(|now| now.value == value),
            Condition::Version(version) => now.is_some_and(|now| now.version == version),
            Condition::Versions { list, excluded } => {
                let version = now.map_or(0, |now| now.version).to_le_bytes();
                let is_listed = list.chunks(8).any(|listed| listed == version);
                if excluded { !is_listed } else { is_listed }
            }
            Condition::UnchangedSince(position) => now.is_some_and(|now| now.modified <= position),
            Condition::Locked(token) => leases.holds(key, token) == Some(true),
        }
    }

    fn take(&mut self, step: &Step<'_>, earlier: &[&Step<'_>]) -> Result<(), WriteError> {
        let Model { ledger, leases, time_ms, .. } = self.model;
        match *step {
            Step::Write { key, write } => self.last_write = self.write(key, write)?,
            Step::DeleteRange { .. } => {
                let doomed = self.keys.extract_if(.., |key, _| changes(step, key));
                for (_, record) in Vec::from_iter(doomed) {
                    self.delete(record);
                }
            }
            Step::Read(ref read) => self.reads.push(match read.at {
                At::Position(position) => select(&ledger.records_at(Index(position)), read),
                At::Now | At::AgeMs(_) | At::WallMs(_) => select(&self.keys, read),
            }),
            Step::Nested(_) => unreachable!("its steps were chosen instead"),
        }
        let lease = step.lease().and_then(NewLease::existing);
        if lease.is_some_and(|lease| !leases.is_alive(lease, *time_ms)) {
            Err(WriteError::LeaseNotFound)
        } else if earlier.iter().any(|other| overwrites(other, step) || overwrites(step, other)) {
            Err(WriteError::KeyWrittenTwice)
        } else {
            Ok(())
        }
    }

    fn write(&mut self, key: &[u8], write: Write<'_>) -> Result<WriteOutcome, WriteError> {
        let old = self.model.record(key);
        let modified = self.model.index;
        let (version, created, writes) = match &old {
            Some(old) => (old.version + 1, old.created, old.writes + 1),
            None => (self.deleted_version + 1, modified, 1),
        };
        let after = after(write, old.as_ref(), LeaseId::granted_at(modified))?;
        let (value, lease, outcome) = match after {
            After::Value(value, _) if value.len() > VALUE_LEN_MAX => {
                return Err(WriteError::ValueTooLong);
            }
            After::Value(value, lease) => (value, lease, WriteOutcome::Stored { version }),
            After::Number(sum, lease) => {
                (sum.to_string().into_bytes(), lease, WriteOutcome::Incremented { sum, version })
            }
            After::Absent => {
                let Some(old) = old else { return Ok(WriteOutcome::NotFound) };
                self.delete(old);
                return Ok(WriteOutcome::Deleted);
            }
        };
        let record = KeyRecord {
            remaining_ms: None,
            key: key.to_vec(),
            value,
            version,
            modified,
            created,
            writes,
            lease,
        };
        self.keys.insert(key.to_vec(), record.clone());
        self.changes.push((key.to_vec(), Some(record)));
        Ok(outcome)
    }

    /// Deletes a key. A key that several steps delete changes once.
    fn delete(&mut self, old: KeyRecord) {
        self.keys.remove(&old.key);
        self.deleted_version = self.deleted_version.max(old.version);
        self.changes.retain(|(key, _)| *key != old.key);
        self.changes.push((old.key, None));
    }
}

fn relates(record: &KeyRecord, relation: Relation, operand: Operand<'_>) -> bool {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let order = match operand {
        Operand::Writes(number) => record.writes.cmp(&number),
        Operand::Created(number) => record.created.0.cmp(&number),
        Operand::Modified(number) => record.modified.0.cmp(&number),
        Operand::Lease(number) => record.lease.map_or(0, |lease| lease.0.get()).cmp(&number),
        Operand::Value(value) => record.value[..].cmp(value),
    };
    matches!(
        (relation, order),
        (Relation::Equal, Equal)
            | (Relation::Less | Relation::NotEqual, Less)
            | (Relation::Greater | Relation::NotEqual, Greater)
    )
}

fn changes(step: &Step<'_>, key: &[u8]) -> bool {
    step.key() == Some(key)
        || matches!(*step, Step::DeleteRange { from, to } if is_within(key, from, to))
}

fn overwrites(one: &Step<'_>, other: &Step<'_>) -> bool {
    one.stores() && one.key().is_some_and(|key| changes(other, key))
}

impl Expected {
    pub(crate) fn has_outcome(&self, mut outcome: WriteOutcome) -> bool {
        if let WriteOutcome::Decided { revision, .. } | WriteOutcome::CheckFailed { revision, .. } =
            &mut outcome
        {
            *revision = ANY_REVISION;
        }
        outcome == self.outcome
    }

    pub(crate) fn has_reads(&self, pages: &[RangePage]) -> bool {
        let found = pages.iter().map(|page| (&page.records, page.count));
        found.eq(self.reads.iter().map(|(records, count)| (records, *count)))
    }
}
