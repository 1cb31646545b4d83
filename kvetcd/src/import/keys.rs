//! Writes the imported keys to the cluster, with the revisions and versions that they have in etcd.
//! Those decide the comparisons of clients, who holds a lock or leads an election, and who is next.

use anyhow::{Context as _, Result, bail};
use clerk::{AsyncClerk, ClerkError, Index};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use wire::limits::SESSION_WINDOW;
use wire::{ImportOp, Op};

use super::source::Content;
use super::{Progress, apply, shown};
use crate::api::native_lease;
use crate::messages::KeyValue;

/// Fails if the cluster would reject a key or value.
pub(super) fn check_limits(content: &Content) -> Result<()> {
    for record in &content.records {
        if let Err(reason) = import_of(record).validate() {
            let error = ClerkError::Rejected { reason };
            bail!(
                "{}: {error}. Nothing was changed. Shorten or delete it in etcd",
                shown(&record.key)
            );
        }
    }
    Ok(())
}

/// Writes `records` to the cluster, many at a time, so that they share their syncs.
pub(super) async fn write(clerk: &AsyncClerk, records: &[&KeyValue]) -> Result<()> {
    let writes = stream::iter(records).map(async |record| {
        let written = apply(clerk, import_of(record)).await;
        written.with_context(|| format!("cannot write {}", shown(&record.key)))
    });
    let mut writes = writes.buffered(SESSION_WINDOW.try_into()?);
    let mut progress = Progress::begin("keys written");
    let mut count = 0;
    while writes.try_next().await?.is_some() {
        count += 1;
        progress.show(count, records.len());
    }
    Ok(())
}

fn import_of(record: &KeyValue) -> Op<'_> {
    Op::Import(ImportOp::Key {
        key: &record.key,
        value: &record.value,
        lease: native_lease(record.lease),
        created: Index(record.create_revision.cast_unsigned()),
        modified: Index(record.mod_revision.cast_unsigned()),
        writes: record.version.cast_unsigned(),
    })
}
