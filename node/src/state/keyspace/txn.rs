//! Executes transactions. All steps are first planned against the unchanged state, and are carried
//! out only if none would fail.
//!
//! A session keeps no values. The node that answers gets the reads from the history, the first time
//! and after any retry alike.

use std::collections::BTreeMap;

use raft::Index;
use wire::limits::{EXAMINED_MAX, VALUES_LEN_MAX};
use wire::{
    At, Compare, DecodedOp, KeyRecord, Operand, RangePage, RangeRead, Relation, Step, Txn,
    WriteError, WriteOutcome, Written,
};

use super::Keyspace;
use super::past::Allowance;
use crate::state::history::Gone;
use crate::state::history::change::{Moment, Stamp};
use crate::state::map::key::KeyRange;
use crate::state::map::slot::Slot;
use crate::work::{REQUEST_WORK, STEP_WORK};

const ALLOWANCE: Allowance = Allowance::of_transaction(EXAMINED_MAX, VALUES_LEN_MAX);

/// The number of keys below which a transaction's range deletes run in the order of its steps. Once
/// it is reached, the remaining ranges are deleted after all steps.
const DELETED_IN_ORDER_MAX: usize = 1024;

/// The maximum number of transactions whose read results are kept outside the history. Each may
/// have `VALUES_LEN_MAX` bytes.
const KEPT_READS_MAX: usize = 4;

/// The reads of a transaction with their results, by the number of their step.
type Reads = BTreeMap<usize, (RangeRead, RangePage)>;

/// The read results of the transaction that was applied at `position`.
pub(super) struct PlannedReads {
    position: Index,
    reads: Reads,
}

struct Plan<'t, 'a> {
    steps: Vec<&'t Step<'a>>,
    /// The number of the first failed compare, if any, of the outer transaction and of each nested
    /// one that was reached.
    failed: Vec<Option<u16>>,
    reads: Reads,
}

/// How far the steps of a transaction have been executed. Steps that replace long values may need
/// several turns.
#[derive(Default)]
pub(super) struct Progress {
    /// Which branch the transaction and each nested one that was reached have taken: one bit each,
    /// set if its compares held. The lowest bit is that of the outer transaction.
    branches: u64,
    steps_done: usize,
    /// The number of keys that the transaction's range deletes have covered so far, capped at
    /// `DELETED_IN_ORDER_MAX`.
    deleted_in_order: usize,
    /// Whether the current step has deleted only a part of its range.
    is_deleting: bool,
}

/// The keys and ranges that the earlier steps of a transaction have written or deleted.
#[derive(Default)]
struct Touched<'a> {
    /// The written keys, each with an upper bound for its value's length, or `None` if it is
    /// deleted.
    keys: BTreeMap<&'a [u8], Option<usize>>,
    ranges: Vec<KeyRange<'a>>,
}

impl Keyspace {
    pub(super) fn transaction(&mut self, txn: &Txn<'_>) -> WriteOutcome {
        let mut left = ALLOWANCE;
        let plan = self.plan(txn, self.now, &mut left);
        self.work.add(spent_work(left));
        let Plan { steps, failed, reads } = match plan {
            Ok(plan) => plan,
            Err((step, error)) => return WriteOutcome::Failed { step: Some(step), error },
        };
        let deleted = 0;
        let revision = Index(0); // `finished` sets them
        if let Some(check) = failed[0].filter(|_| txn.otherwise.is_empty()) {
            return WriteOutcome::CheckFailed { check, revision };
        }
        let branches =
            failed.iter().rfold(0, |later, failed| later << 1 | u64::from(failed.is_none()));
        // Pin the leases until the last step, since one may lose its last key before it gets
        // another.
        for lease in leases_of(&steps) {
            self.leases.add_reference(lease);
        }
        let has_reads = steps.iter().any(|step| matches!(step, Step::Read(_)));
        if has_reads {
            let lost = self.oldest(KeyRange::ALL);
            // The previous results are not needed if the history can reconstruct them.
            self.planned_reads.pop_back_if(|last| lost < last.position);
            self.planned_reads.push_back(PlannedReads { position: self.now.position, reads });
            self.planned_reads.drain(..self.planned_reads.len().saturating_sub(KEPT_READS_MAX));
        }
        self.take_steps(&steps, Progress { branches, ..Progress::default() });
        WriteOutcome::Decided { branches, deleted, has_reads, revision }
    }

    /// Returns the work that a transaction's compares and reads would take if it were applied at
    /// `at`.
    pub(crate) fn plan_work(&self, txn: &Txn<'_>, at: Moment) -> usize {
        let mut left = ALLOWANCE;
        let _ = self.plan(txn, at, &mut left);
        spent_work(left)
    }

    /// Returns the steps that a transaction would take if it were applied now.
    pub(crate) fn chosen_steps<'t, 'a>(&self, txn: &'t Txn<'a>) -> Vec<&'t Step<'a>> {
        let mut left = ALLOWANCE;
        txn.choose(&mut |txn| txn.compares.iter().all(|compare| self.compare(compare, &mut left)))
    }

    /// Evaluates a transaction's compares to choose its steps, and checks that all are possible. An
    /// error has the number of the first impossible step.
    fn plan<'t, 'a>(
        &self,
        txn: &'t Txn<'a>,
        at: Moment,
        allowance: &mut Allowance,
    ) -> Result<Plan<'t, 'a>, (u16, WriteError)> {
        let mut failed = Vec::new();
        let steps = txn.choose(&mut |txn| {
            let first =
                (0..).zip(&txn.compares).find(|(_, compare)| !self.compare(compare, allowance));
            failed.push(first.map(|(number, _)| number));
            first.is_none()
        });
        // The outcome has one bit for each transaction that was reached.
        if allowance.is_spent() || failed.len() > u64::BITS as usize {
            return Err((0, WriteError::TooLarge));
        }
        let mut touched = Touched::default();
        let mut reads = Reads::new();
        for (number, step) in (0..).zip(&steps) {
            if let Step::Read(read) = step {
                let page = self.plan_read(read, at.position, &touched, allowance);
                let page = page.map_err(|error| (number, error))?;
                reads.extend(page.map(|page| (usize::from(number), (read.clone(), page))));
            }
            self.plan_step(step, at, &mut touched, allowance).map_err(|error| (number, error))?;
        }
        Ok(Plan { steps, failed, reads })
    }

    fn compare(&self, compare: &Compare<'_>, allowance: &mut Allowance) -> bool {
        self.work.add(REQUEST_WORK);
        let (range, relation, operand) = match *compare {
            Compare::Key { key, condition } => return self.holds(key, condition),
            Compare::Range { from, to, relation, operand } => {
                (KeyRange { from, to }, relation, operand)
            }
        };
        let mut keys = self.map.ascending(range).peekable();
        if keys.peek().is_none() {
            return relates(None, relation, operand);
        }
        keys.all(|(key, slot)| {
            allowance.examine(key);
            if let Operand::Value(_) = operand
                && !allowance.is_spent()
            {
                allowance.examine(self.check(slot).value);
            }
            let modified = match (relation, operand) {
                (Relation::Less, Operand::Modified(bound)) => {
                    self.modified_for(slot.modified, Index(bound.saturating_sub(1)))
                }
                (Relation::Greater, Operand::Modified(bound)) => {
                    self.modified_for(slot.modified, Index(bound))
                }
                _ => slot.modified,
            };
            !allowance.is_spent() && relates(Some(Slot { modified, ..slot }), relation, operand)
        })
    }

    /// Checks that a step of a transaction can succeed, and adds its keys to `touched`. Each key is
    /// written once, so the state before tells whether a write is possible.
    fn plan_step<'a>(
        &self,
        step: &Step<'a>,
        at: Moment,
        touched: &mut Touched<'a>,
        allowance: &mut Allowance,
    ) -> Result<(), WriteError> {
        self.work.add(REQUEST_WORK);
        let value_len = match *step {
            Step::Write { key, write } => self.effect_on(key, &write, at.time_ms)?.value_len(),
            Step::Read(_) | Step::DeleteRange { .. } | Step::Nested(_) => 0,
        };
        if touched.conflicts(step, allowance) {
            return Err(WriteError::KeyWrittenTwice);
        }
        touched.add(step, value_len);
        if allowance.is_spent() { Err(WriteError::TooLarge) } else { Ok(()) }
    }

    /// Evaluates a read step before its transaction changes anything, deducts the cost from
    /// `allowance`, and returns the result. Returns `None` if an earlier step stores a key of its
    /// range, because the result is not known yet.
    fn plan_read(
        &self,
        read: &RangeRead,
        index: Index,
        touched: &Touched<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<RangePage>, WriteError> {
        let page = match read.at {
            At::Position(position) if index.0 <= position => {
                return Err(WriteError::NoSuchPosition);
            }
            // Nodes keep different changes, so the outcome must not depend on them.
            At::Position(_) if !self.history.is_replicated() => {
                return Err(WriteError::PositionGone { oldest: index.prev() });
            }
            At::Position(position) => self
                .read_at(read, Index(position), allowance)
                .map_err(|Gone(oldest)| WriteError::PositionGone { oldest })?,
            At::Now | At::AgeMs(_) | At::WallMs(_) => {
                let now = Stamp::after(index);
                let time_of = |key: &[u8], allowance: &mut Allowance| {
                    (!touched.contains(key, allowance)).then_some(now)
                };
                RangePage { position: index, ..self.read_page(read, now, time_of, allowance) }
            }
        };
        allowance.spend(1, overhead_of(&page));
        let mut is_exact = true;
        for (key, value_len) in touched.within(KeyRange::of(read)) {
            is_exact &= value_len.is_none();
            let value_len = value_len.filter(|_| !read.keys_only).unwrap_or(0);
            allowance.spend(1, KeyRecord::OVERHEAD + key.len() + value_len);
        }
        Ok(is_exact.then_some(page))
    }

    /// Continues `op` if it is an unfinished transaction. Returns whether all its steps are done.
    pub(crate) fn resume_transaction(&mut self, op: &DecodedOp<'_>) -> bool {
        if let Some(progress) = self.unfinished.take_if(|_| !self.work.is_spent()) {
            let steps = op.txn().map(|txn| txn.taken(progress.branches)).unwrap_or_default();
            self.take_steps(&steps, progress);
        }
        self.unfinished.is_none()
    }

    fn take_steps(&mut self, steps: &[&Step<'_>], mut progress: Progress) {
        while let Some(step) = steps.get(progress.steps_done) {
            if self.work.is_spent() {
                self.unfinished = Some(progress);
                return;
            }
            self.take_step(step, &mut progress);
            progress.steps_done += usize::from(!progress.is_deleting);
        }
        for lease in leases_of(steps) {
            self.leases.drop_reference(lease);
        }
    }

    fn take_step(&mut self, step: &Step<'_>, progress: &mut Progress) {
        match *step {
            Step::Write { key, write } => {
                self.write_key(key, &write).expect("the plan has checked the write");
            }
            Step::DeleteRange { from, to } => {
                let range = KeyRange { from, to };
                if !progress.is_deleting {
                    let left = DELETED_IN_ORDER_MAX - progress.deleted_in_order;
                    progress.deleted_in_order += self.map.ascending(range).take(left).count();
                }
                if progress.deleted_in_order == DELETED_IN_ORDER_MAX {
                    self.delete_later(range);
                } else {
                    progress.is_deleting = !self.delete_some(range);
                }
            }
            // A range that is left to `remove_some` would still be seen.
            Step::Read(ref read) if read.at == At::Now && self.removals.is_empty() => {
                self.complete_read(progress.steps_done, read);
            }
            Step::Read(_) | Step::Nested(_) => {}
        }
    }

    /// Runs a transaction's read step whose result could not be computed in advance, because it
    /// depends on the writes of earlier steps.
    fn complete_read(&mut self, number: usize, read: &RangeRead) {
        let Some(PlannedReads { position, mut reads }) = self.planned_reads.pop_back() else {
            return;
        };
        reads.entry(number).or_insert_with(|| {
            let now = Stamp::after(position);
            let mut left = Allowance { steps: usize::MAX, ..ALLOWANCE };
            let page = self.read_page(read, now, |_, _| Some(now), &mut left);
            self.work.add(STEP_WORK * (usize::MAX - left.steps));
            (read.clone(), RangePage { position, ..page })
        });
        self.planned_reads.push_back(PlannedReads { position, reads });
    }

    /// Reconstructs the read results of an applied transaction, and returns them with the steps of
    /// work that this took. The results are `None` if the history no longer has them.
    pub(crate) fn reads_of(
        &self,
        txn: &Txn<'_>,
        written: Written,
    ) -> (Option<Vec<RangePage>>, usize) {
        let WriteOutcome::Decided { branches, revision, .. } = written.outcome else {
            return (None, 0);
        };
        let index = written.position;
        let planned = self.planned_reads.iter().find(|planned| planned.position == index);
        // More than the plan had: keys that were deleted or created since are examined, too.
        let steps = 4 * EXAMINED_MAX;
        let mut allowance = Allowance { steps, ..ALLOWANCE };
        let mut touched = Touched::default();
        let mut pages = Vec::new();
        for (number, step) in txn.taken(branches).into_iter().enumerate() {
            touched.add(step, 0);
            let Step::Read(read) = step else { continue };
            let page = match read.at {
                At::Position(position) => {
                    self.read_at(read, Index(position).min(index), &mut allowance).ok()
                }
                _ => (self.oldest(KeyRange::of(read)) < index).then(|| {
                    let time_of = |key: &[u8], allowance: &mut Allowance| match touched
                        .contains(key, allowance)
                    {
                        true => Some(Stamp::after(index)),
                        false => Some(Stamp::before(index)),
                    };
                    RangePage {
                        position: index,
                        ..self.read_page(read, Stamp::before(index), time_of, &mut allowance)
                    }
                }),
            };
            // A retry may ask for other keys, and its roles were checked only for those.
            let page = page.or_else(|| {
                let (asked, page) = planned?.reads.get(&number)?;
                (asked == read).then(|| page.clone())
            });
            allowance.spend(1, page.as_ref().map_or(0, overhead_of));
            match page.filter(|_| !allowance.is_spent()) {
                Some(page) => pages.push(RangePage { revision, ..page }),
                None => return (None, steps - allowance.steps),
            }
        }
        (Some(pages), steps - allowance.steps)
    }
}

fn spent_work(left: Allowance) -> usize {
    STEP_WORK * (ALLOWANCE.steps - left.steps) + ALLOWANCE.bytes - left.bytes
}

fn leases_of(steps: &[&Step<'_>]) -> impl Iterator<Item = wire::LeaseId> {
    steps.iter().filter_map(|step| step.lease()?.existing())
}

/// Returns the encoded length of a page without its records.
fn overhead_of(page: &RangePage) -> usize {
    KeyRecord::OVERHEAD + page.rest.as_ref().map_or(0, Vec::len)
}

fn relates(slot: Option<Slot<&[u8]>>, relation: Relation, operand: Operand<'_>) -> bool {
    let order = match operand {
        Operand::Writes(writes) => slot.map_or(0, |slot| slot.generation.writes).cmp(&writes),
        Operand::Created(position) => {
            slot.map_or(0, |slot| slot.generation.created.0).cmp(&position)
        }
        Operand::Modified(position) => slot.map_or(0, |slot| slot.modified.0).cmp(&position),
        Operand::Lease(id) => {
            slot.and_then(|slot| slot.lease).map_or(0, |lease| lease.0.get()).cmp(&id)
        }
        Operand::Value(value) if let Some(slot) = slot => slot.value.cmp(value),
        Operand::Value(_) => return false,
    };
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
    }
}

impl<'a> Touched<'a> {
    fn add(&mut self, step: &Step<'a>, value_len: usize) {
        self.keys.extend(step.key().map(|key| (key, step.stores().then_some(value_len))));
        if let Step::DeleteRange { from, to } = *step {
            self.ranges.push(KeyRange { from, to });
        }
    }

    fn within<'s>(
        &'s self,
        range: KeyRange<'s>,
    ) -> impl Iterator<Item = (&'s [u8], Option<usize>)> {
        let later = self
            .keys
            .range::<[u8], _>((std::ops::Bound::Included(range.from), std::ops::Bound::Unbounded));
        later.map(|(key, len)| (*key, *len)).take_while(move |(key, _)| range.contains(key))
    }

    fn contains(&self, key: &[u8], allowance: &mut Allowance) -> bool {
        allowance.spend(self.ranges.len(), 0);
        self.keys.contains_key(key) || self.ranges.iter().any(|range| range.contains(key))
    }

    /// Returns whether `step` changes a key that an earlier step of the transaction has changed.
    /// Deleting a key twice is no conflict.
    fn conflicts(&self, step: &Step<'_>, allowance: &mut Allowance) -> bool {
        match (step, step.key()) {
            (&Step::DeleteRange { from, to }, _) => {
                self.within(KeyRange { from, to }).any(|(key, stored)| {
                    allowance.examine(key);
                    stored.is_some()
                })
            }
            (_, Some(key)) if step.stores() => self.contains(key, allowance),
            (_, key) => key.and_then(|key| *self.keys.get(key)?).is_some(),
        }
    }
}
