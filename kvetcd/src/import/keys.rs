//! Writes the imported keys to the cluster in the order in which etcd created them, each at its own
//! log position. That order decides who holds a lock or leads an election, and who is next.
//!
//! Waiting for each write would take a sync per key. So many writes are sent at once, and each
//! checks that the previous key exists. A write that overtakes its predecessor therefore fails, as
//! do all later ones, and they are sent again.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, bail};
use clerk::ClerkError;
use clerk::internal::{Driver, Request};
use wire::limits::SESSION_WINDOW;
use wire::{Condition, Op, OwnedOp, TxnBuilder, Write, WriteOutcome, Written};

use super::source::Content;
use super::target::{Comparison, Found};
use super::{Progress, shown};
use crate::api::native_lease;
use crate::messages::KeyValue;

/// Fails if the cluster would reject a key or value.
pub(super) fn check_limits(Content { records, .. }: &Content) -> Result<()> {
    for (place, record) in records.iter().enumerate() {
        if let Err(reason) = creation(record, records[..place].last()).validate() {
            let error = ClerkError::Rejected { reason };
            bail!(
                "{}: {error}. Nothing was changed. Shorten or delete it in etcd",
                shown(&record.key)
            );
        }
    }
    Ok(())
}

/// Writes the keys of `content` that the cluster lacks, or has with the wrong value, lease or
/// order. `present` says what the cluster already has, and `timeout` applies to each write.
pub(super) fn write(
    mut driver: Driver,
    content: &Content,
    present: &Comparison,
    timeout: Duration,
) -> Result<()> {
    let missing = present.missing(content);
    // A put would keep the position at which such a key was created.
    let misplaced = missing.iter().filter(|place| present.copies[**place] != Found::Nothing);
    let deletes = misplaced.map(|place| Op::delete(&content.records[*place].key).into());
    pipeline(&mut driver, deletes, timeout, |_| true)?;

    let records = Vec::from_iter(missing.iter().map(|place| &content.records[*place]));
    let mut done = 0;
    let mut progress = Progress::begin("keys written");
    while done < records.len() {
        let first = done;
        let creations = (first..records.len())
            .map(|place| creation(records[place], records[..place].last().copied()));
        pipeline(&mut driver, creations, timeout, |outcome| {
            let is_created = matches!(outcome, WriteOutcome::Decided { .. });
            done += usize::from(is_created);
            progress.show(done, records.len());
            is_created
        })?;
        if done == first {
            bail!(
                "cannot create {}: another client writes these keys, or a lease has ended",
                shown(&records[done].key)
            );
        }
    }
    Ok(())
}

/// Returns a transaction that puts the key of `record`, on the condition that the key of
/// `previous`, if given, exists.
fn creation(record: &KeyValue, previous: Option<&KeyValue>) -> OwnedOp {
    let KeyValue { key, value, lease, .. } = record;
    let mut txn = TxnBuilder::default();
    if let Some(previous) = previous {
        txn.check(&previous.key, Condition::Present);
    }
    txn.write(key, Write::Put { lease: native_lease(*lease).map(Into::into), value });
    txn.build()
}

/// Sends the writes `ops`, many at a time, and passes their outcomes in order to `go_on`. Sends no
/// more once `go_on` returns false. On success, every write that was sent has been answered.
fn pipeline(
    driver: &mut Driver,
    mut ops: impl Iterator<Item = OwnedOp>,
    timeout: Duration,
    mut go_on: impl FnMut(WriteOutcome) -> bool,
) -> Result<()> {
    let mut pending = VecDeque::new();
    let mut is_going = true;
    loop {
        while is_going
            && (pending.len() as u64) < SESSION_WINDOW
            && let Some(op) = ops.next()
        {
            pending.push_back(driver.submit(Request::Write(op), timeout));
        }
        let Some(oldest) = pending.pop_front() else { return Ok(()) };
        let written: Written = driver.wait(oldest)?.decode()?;
        is_going = is_going && go_on(written.outcome);
    }
}
