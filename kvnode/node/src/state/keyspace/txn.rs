//! Transactions of both forms. A plan is made from the state before, and only a complete plan is
//! carried out.
//!
//! A session keeps no values. The node that answers gets the reads from the history, the first time
//! and after any retry alike.

use std::collections::BTreeMap;

use raft::Index;
use wire::client::WriteError;
use wire::limits::{EXAMINED_MAX, VALUES_LEN_MAX};
use wire::{
    At, Compare, KeyRecord, KeyWrite, Op, Operand, RangePage, RangeRead, Relation, Step, Txn,
    WriteOutcome, Written,
};

use super::Keyspace;
use super::past::Allowance;
use crate::requests::shares::{REQUEST_WORK, STEP_WORK};
use crate::state::history::Gone;
use crate::state::history::change::{Moment, Stamp};
use crate::state::map::key::KeyRange;
use crate::state::map::slot::Slot;

const ALLOWANCE: Allowance = Allowance { steps: EXAMINED_MAX, bytes: VALUES_LEN_MAX };

/// Keys of ranges that are deleted in the order of the steps. Larger ranges follow after all steps.
const DELETED_IN_ORDER_MAX: usize = 1024;

struct Plan<'t, 'a> {
    steps: Vec<&'t Step<'a>>,
    /// For each transaction that was reached: its first compare that does not hold.
    failed: Vec<Option<u16>>,
}

/// How far a plan has been carried out. Steps that replace long values may need several turns.
#[derive(Default)]
pub(super) struct Progress {
    branches: u64,
    steps_done: usize,
    /// Counts up to `DELETED_IN_ORDER_MAX`.
    deleted_in_order: usize,
    /// The next step has deleted a part of its range.
    is_deleting: bool,
}

/// Why a step is impossible. For `PositionGone` with the oldest position, and otherwise with 0.
struct Impossible(WriteError, u64);

impl From<WriteError> for Impossible {
    fn from(error: WriteError) -> Impossible {
        Impossible(error, 0)
    }
}

/// What the steps so far have written.
#[derive(Default)]
struct Touched<'a> {
    /// With an upper bound of the value's length, unless the key is deleted.
    keys: BTreeMap<&'a [u8], Option<usize>>,
    ranges: Vec<KeyRange<'a>>,
}

impl Keyspace {
    /// Returns the outcome, and the number for `Written::version`.
    pub(super) fn transaction(&mut self, op: &Op<'_>) -> (WriteOutcome, u64) {
        let txn = op.txn().unwrap_or_default();
        let mut left = ALLOWANCE;
        let plan = self.plan(&txn, self.now, &mut left);
        self.work.add(spent_work(left));
        let Plan { steps, failed } = match plan {
            Ok(plan) => plan,
            Err((write, Impossible(error, oldest))) => {
                return (WriteOutcome::WriteFailed { write, error }, oldest);
            }
        };
        let branches =
            failed.iter().rfold(0, |later, failed| later << 1 | u64::from(failed.is_none()));
        // A lease may lose its last key before it gets another. It exists until the end.
        leases_of(&steps).for_each(|lease| self.leases.joined(lease));
        self.take_steps(&steps, Progress { branches, ..Progress::default() });
        if let Op::Transaction(_) = op {
            return (failed[0].map_or(WriteOutcome::Committed, WriteOutcome::CheckFailed), 0);
        }
        (WriteOutcome::Decided { branches, deleted: 0 }, 0) // `finished` adds the numbers
    }

    /// The work of its compares and reads, if the transaction were the entry at `at`.
    pub(crate) fn plan_work(&self, txn: &Txn<'_>, at: Moment) -> usize {
        let mut left = ALLOWANCE;
        let _ = self.plan(txn, at, &mut left);
        spent_work(left)
    }

    /// Chooses the steps, and checks that all are possible. An error has the number of the first
    /// that is not.
    fn plan<'t, 'a>(
        &self,
        txn: &'t Txn<'a>,
        at: Moment,
        allowance: &mut Allowance,
    ) -> Result<Plan<'t, 'a>, (u16, Impossible)> {
        let mut failed = Vec::new();
        let steps = txn.choose(&mut |txn| {
            let first =
                (0..).zip(&txn.compares).find(|(_, compare)| !self.compare(compare, allowance));
            failed.push(first.map(|(number, _)| number));
            first.is_none()
        });
        if allowance.is_spent() || failed.len() > u64::BITS as usize {
            return Err((0, WriteError::TooLarge.into()));
        }
        let mut touched = Touched::default();
        for (number, step) in (0..).zip(&steps) {
            self.plan_step(step, at, &mut touched, allowance).map_err(|error| (number, error))?;
        }
        Ok(Plan { steps, failed })
    }

    fn compare(&self, compare: &Compare<'_>, allowance: &mut Allowance) -> bool {
        self.work.add(REQUEST_WORK);
        let (range, relation, operand) = match *compare {
            Compare::Key(check) => return self.holds(check.key, check.condition),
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
            !allowance.is_spent() && relates(Some(slot), relation, operand)
        })
    }

    /// Each key is written once, so the state before tells whether a write is possible.
    fn plan_step<'a>(
        &self,
        step: &Step<'a>,
        at: Moment,
        touched: &mut Touched<'a>,
        allowance: &mut Allowance,
    ) -> Result<(), Impossible> {
        self.work.add(REQUEST_WORK);
        let value_len = match *step {
            Step::Write(KeyWrite::Put { value, .. } | KeyWrite::PutLeased { value, .. }) => {
                value.len()
            }
            Step::Write(KeyWrite::Append { key, value }) => self.value_len(key) + value.len(),
            Step::Write(KeyWrite::Incr { key, amount }) => self.sum(key, amount)?.to_string().len(),
            Step::Update { key, value, .. } => {
                value.unwrap_or(self.map.get(key).ok_or(WriteError::KeyNotFound)?.value).len()
            }
            Step::Read(ref read) => {
                self.plan_read(read, at.position, touched, allowance).map(|()| 0)?
            }
            Step::Write(KeyWrite::Delete { .. }) | Step::DeleteRange { .. } | Step::Nested(_) => 0,
        };
        let lease = step.lease().and_then(|lease| lease.existing());
        let error = if value_len > self.value_len_max() {
            WriteError::ValueTooLong
        } else if lease.is_some_and(|lease| !self.leases.is_alive(lease, at.time_ms)) {
            WriteError::LeaseNotFound
        } else if touched.conflicts(step, allowance) {
            WriteError::KeyWrittenTwice
        } else if allowance.is_spent() {
            WriteError::TooLarge
        } else {
            touched.add(step, value_len);
            return Ok(());
        };
        Err(error.into())
    }

    /// Spends what the read will need.
    fn plan_read(
        &self,
        read: &RangeRead,
        index: Index,
        touched: &Touched<'_>,
        allowance: &mut Allowance,
    ) -> Result<(), Impossible> {
        let position = match read.at {
            At::Position(position) if index.0 <= position => {
                return Err(WriteError::NoSuchPosition.into());
            }
            // What one node alone still has must not decide.
            At::Position(_) if !self.history.is_replicated() => {
                return Err(Impossible(WriteError::PositionGone, index.prev().0));
            }
            At::Position(position) => Index(position),
            At::Now | At::AgeMs(_) => index,
        };
        let page = self
            .read_at(read, position, allowance)
            .map_err(|Gone(oldest)| Impossible(WriteError::PositionGone, oldest.0))?;
        allowance.spend(1, overhead_of(&page));
        for (key, value_len) in touched.within(KeyRange::of(read)) {
            let value_len = value_len.filter(|_| !read.keys_only).unwrap_or(0);
            allowance.spend(1, KeyRecord::OVERHEAD + key.len() + value_len);
        }
        Ok(())
    }

    /// Continues `op` if it is an unfinished transaction. Returns whether all its steps are done.
    pub(crate) fn resume_transaction(&mut self, op: &Op<'_>) -> bool {
        if let Some(progress) = self.unfinished.take_if(|_| !self.work.is_spent()) {
            self.take_steps(&op.txn().unwrap_or_default().taken(progress.branches), progress);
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
        leases_of(steps).for_each(|lease| self.leases.left(lease));
    }

    fn take_step(&mut self, step: &Step<'_>, progress: &mut Progress) {
        let Moment { position: index, time_ms } = self.now;
        match *step {
            Step::Write(write) => {
                let outcome = self.apply(index, time_ms, &Op::from(write)).outcome;
                assert_ne!(outcome, WriteOutcome::LeaseNotFound, "the plan has checked {write:?}");
            }
            Step::Update { key, value, lease } => {
                let old = self.checked(key).expect("the plan has found the key");
                let (value, lease) =
                    (value.unwrap_or(old.value).to_vec(), lease.unwrap_or(old.lease));
                self.put(index, key, &value, lease);
            }
            Step::DeleteRange { from, to } => {
                let range = KeyRange { from, to };
                if !progress.is_deleting {
                    let left = DELETED_IN_ORDER_MAX - progress.deleted_in_order;
                    progress.deleted_in_order += self.map.ascending(range).take(left).count();
                }
                if progress.deleted_in_order == DELETED_IN_ORDER_MAX {
                    self.delete_later(range);
                } else if self.delete_some(range, &mut progress.is_deleting) {
                    progress.is_deleting = false;
                }
            }
            Step::Read(_) | Step::Nested(_) => {}
        }
    }

    /// What the reads of a transaction have seen, and the steps that finding it took. `None`: the
    /// history no longer tells.
    pub(crate) fn reads_of(
        &self,
        txn: &Txn<'_>,
        written: Written,
    ) -> (Option<Vec<RangePage>>, usize) {
        let WriteOutcome::Decided { branches, .. } = written.outcome else { return (None, 0) };
        let (index, revision) = (written.position, Index(written.version));
        // More than the plan had: keys that were deleted or created since are examined, too.
        let steps = 4 * EXAMINED_MAX;
        let (mut allowance, mut touched, mut pages) =
            (Allowance { steps, ..ALLOWANCE }, Touched::default(), Vec::new());
        for step in txn.taken(branches) {
            touched.add(step, 0);
            let Step::Read(read) = step else { continue };
            let page = match read.at {
                At::Position(position) => {
                    self.read_at(read, Index(position).min(index), &mut allowance).ok()
                }
                _ => (self.history.oldest(KeyRange::of(read)).position < index).then(|| {
                    let time_of = |key: &[u8], allowance: &mut Allowance| match touched
                        .contains(key, allowance)
                    {
                        true => Stamp::after(index),
                        false => Stamp::before(index),
                    };
                    RangePage {
                        position: index,
                        ..self.read_page(read, Stamp::before(index), time_of, &mut allowance)
                    }
                }),
            };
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

/// Its encoded length without the records.
fn overhead_of(page: &RangePage) -> usize {
    KeyRecord::OVERHEAD + page.rest.as_ref().map_or(0, Vec::len)
}

fn relates(slot: Option<Slot<&[u8]>>, relation: Relation, operand: Operand<'_>) -> bool {
    let order = match operand {
        Operand::Writes(writes) => slot.map_or(0, |slot| slot.life.writes).cmp(&writes),
        Operand::Created(position) => slot.map_or(0, |slot| slot.life.created.0).cmp(&position),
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

    /// Whether the step and an earlier one change the same key, and not both delete it.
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
