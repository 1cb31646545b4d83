//! The model of old reads, events and full transactions. It works on whole copies of the keys,
//! where a node uses its history.

use std::collections::BTreeMap;

use clerk::{Request, Transacted};
use raft::Index;
use wire::client::WriteError;
use wire::{
    At, Compare, EventsPage, KeyRecord, KeyWrite, LeaseId, Operand, RangePage, RangeRead, Relation,
    Step, Txn,
};

use crate::checks::ledger::Ledger;
use crate::clients::clerks::Call;
use crate::report::failure::must;

pub(crate) type Records = BTreeMap<Vec<u8>, KeyRecord>;

/// What a transaction does if it runs.
#[derive(Clone, Default, Debug)]
pub(crate) struct TxnEffect {
    branches: Vec<bool>,
    /// The records and the count of each read.
    reads: Vec<(Vec<KeyRecord>, u64)>,
    pub(crate) changes: Vec<(Vec<u8>, Option<KeyRecord>)>,
}

pub(crate) fn is_within(key: &[u8], from: &[u8], to: Option<&[u8]>) -> bool {
    from <= key && to.is_none_or(|to| key < to)
}

/// The records and the count of a read.
fn select(all: &Records, read: &RangeRead) -> (Vec<KeyRecord>, u64) {
    let mut found: Vec<KeyRecord> = all
        .values()
        .filter(|record| is_within(&record.key, &read.from, read.to.as_deref()))
        .cloned()
        .collect();
    let count = found.len();
    if read.descending {
        found.reverse();
    }
    found.truncate(read.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(count));
    found.iter_mut().filter(|_| read.keys_only).for_each(|record| record.value.clear());
    let count = if read.count { count } else { found.len() };
    (found, count as u64)
}

pub(crate) fn check_range(call: &Call, page: &RangePage, ledger: &Ledger) {
    let Request::Range { read, .. } = &call.request else { panic!("a range answers {call}") };
    let covered = match page.rest.clone() {
        Some(from) if read.descending => RangeRead { from, ..read.clone() },
        Some(to) => RangeRead { to: Some(to), ..read.clone() },
        None => read.clone(),
    };
    let position =
        if let At::Position(position) = read.at { Index(position) } else { page.position };
    let (records, count) = select(&ledger.records_at(position), &covered);
    must!(
        (&records, count, position) == (&page.records, page.count, page.position),
        "an old read shows the state at its position",
        "{call}: {page:?} instead of {count} and {records:?}"
    );
}

pub(crate) fn check_events(call: &Call, page: &EventsPage, ledger: &Ledger) {
    let Request::Events(read) = &call.request else { panic!("events answer {call}") };
    let since = read.since.unwrap_or(page.oldest);
    let shown = |record: Option<KeyRecord>, has_value: bool| {
        record.map(
            |record| if has_value { record } else { KeyRecord { value: Vec::new(), ..record } },
        )
    };
    let mut known = Vec::new();
    for key in ledger.keys().filter(|key| is_within(key, &read.from, read.to.as_deref())) {
        let mut previous = None;
        for (at, record) in ledger.records_of(key) {
            let previous = std::mem::replace(&mut previous, record.clone());
            known.push((
                at,
                shown(previous, read.previous_values && !read.keys_only),
                shown(record, !read.keys_only),
            ));
        }
    }
    known.retain(|(at, ..)| since < *at);
    for event in &page.events {
        let is_event = |(at, previous, record): &mut (_, _, _)| {
            (*at, &*previous, &*record) == (event.position, &event.previous, &event.record)
        };
        must!(
            known.extract_if(.., is_event).count() == 1,
            "an event has the records before and after its change",
            "{call}: {event:?}"
        );
    }
    let missing = known.iter().find(|(at, ..)| *at <= page.position);
    let is_ordered = page.events.is_sorted_by_key(|event| event.position);
    must!(
        missing.is_none() && is_ordered,
        "a watch returns every change once",
        "{call}: {page:?} lacks {missing:?}"
    );
}

/// Whichever attempt was answered, the reply has the reads of the one that ran.
pub(crate) fn check_transacted(call: &Call, done: &Transacted, ledger: &Ledger) {
    let expected = ledger.txns.get(&done.position).and_then(|effect| effect.as_ref().ok());
    let agrees = |effect: &TxnEffect| {
        let branches =
            (0..).zip(&effect.branches).map(|(bit, held)| u64::from(*held) << bit).sum::<u64>();
        let deleted = effect.changes.iter().filter(|(_, after)| after.is_none()).count();
        let reads = done.reads.as_ref().map(|pages| {
            pages.iter().map(|page| (page.records.clone(), page.count)).collect::<Vec<_>>()
        });
        (branches, deleted) == (done.branches, done.deleted as usize)
            && reads.is_none_or(|reads| reads == effect.reads)
    };
    must!(
        expected.is_some_and(agrees),
        "a transaction returns its first reads, or says that they are gone",
        "{call}: {done:?} instead of {expected:?}"
    );
}

/// Runs a transaction at `index`. `deleted_version` is the highest version of a deleted key.
pub(crate) fn run(
    txn: &Txn<'_>,
    index: Index,
    mut deleted_version: u64,
    is_alive: impl Fn(LeaseId) -> bool,
    ledger: &Ledger,
) -> Result<TxnEffect, WriteError> {
    let (mut keys, mut effect, mut steps) =
        (ledger.records_at(index), TxnEffect::default(), Vec::new());
    choose(txn, &keys, &mut effect.branches, &mut steps);
    for (number, step) in steps.iter().enumerate() {
        if steps[..number]
            .iter()
            .any(|earlier| overwrites(earlier, step) || overwrites(step, earlier))
        {
            return Err(WriteError::KeyWrittenTwice);
        }
        if step.lease().and_then(|lease| lease.existing()).is_some_and(|lease| !is_alive(lease)) {
            return Err(WriteError::LeaseNotFound);
        }
        let old = step.key().and_then(|key| keys.get(key));
        let (old_value, old_lease) = old.map_or((&[][..], None), |old| (&old.value, old.lease));
        let (key, value, lease) = match **step {
            Step::Write(KeyWrite::Put { key, value }) => (key, value.to_vec(), None),
            Step::Write(KeyWrite::PutLeased { key, value, lease }) => {
                (key, value.to_vec(), lease.existing())
            }
            Step::Write(KeyWrite::Append { key, value }) => {
                (key, [old_value, value].concat(), old_lease)
            }
            Step::Update { .. } if old.is_none() => return Err(WriteError::KeyNotFound),
            Step::Update { key, value, lease } => {
                (key, value.unwrap_or(old_value).to_vec(), lease.unwrap_or(old_lease))
            }
            Step::Read(ref read) => {
                let past = if let At::Position(position) = read.at {
                    Some(ledger.records_at(Index(position)))
                } else {
                    None
                };
                effect.reads.push(select(past.as_ref().unwrap_or(&keys), read));
                continue;
            }
            Step::Write(KeyWrite::Delete { .. }) | Step::DeleteRange { .. } => {
                for (key, record) in keys.extract_if(.., |key, _| changes(step, key)) {
                    deleted_version = deleted_version.max(record.version);
                    effect.changes.push((key, None));
                }
                continue;
            }
            Step::Write(KeyWrite::Incr { .. }) | Step::Nested(_) => {
                unreachable!("not among the chosen steps of any workload")
            }
        };
        let (version, created, writes) =
            old.map_or((deleted_version, index, 0), |old| (old.version, old.created, old.writes));
        let record = KeyRecord {
            key: key.to_vec(),
            value,
            version: version + 1,
            modified: index,
            created,
            writes: writes + 1,
            lease,
        };
        keys.insert(key.to_vec(), record.clone());
        effect.changes.push((key.to_vec(), Some(record)));
    }
    Ok(effect)
}

fn choose<'t, 'a>(
    txn: &'t Txn<'a>,
    keys: &Records,
    branches: &mut Vec<bool>,
    steps: &mut Vec<&'t Step<'a>>,
) {
    let all_hold = txn.compares.iter().all(|compare| holds(compare, keys));
    branches.push(all_hold);
    for step in if all_hold { &txn.then } else { &txn.otherwise } {
        match step {
            Step::Nested(inner) => choose(inner, keys, branches, steps),
            step => steps.push(step),
        }
    }
}

fn holds(compare: &Compare<'_>, keys: &Records) -> bool {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let Compare::Range { from, to, relation, operand } = *compare else {
        unreachable!("no workload has {compare:?}")
    };
    let holds_for = |record: &KeyRecord| {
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
    };
    let each = keys.values().filter(|record| is_within(&record.key, from, to)).map(holds_for);
    each.min().unwrap_or_else(|| {
        !matches!(operand, Operand::Value(_)) && holds_for(&KeyRecord::default())
    })
}

fn changes(step: &Step<'_>, key: &[u8]) -> bool {
    step.key() == Some(key)
        || matches!(*step, Step::DeleteRange { from, to } if is_within(key, from, to))
}

fn overwrites(one: &Step<'_>, other: &Step<'_>) -> bool {
    one.stores() && one.key().is_some_and(|key| changes(other, key))
}
