//! The reads and writes of one run of a transaction, without I/O.

use std::collections::BTreeMap;

use wire::{
    Condition, KeyRecord, NewLease, RejectedReason, TxnBuilder, Write, WriteOutcome, Written,
};

use crate::error::{ClerkError, effective};
use crate::handle::guard::Fence;

/// The new value of each key, or `None` if it is to be deleted.
pub(crate) type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;
/// The version of each key that exists.
pub(crate) type Versions = BTreeMap<Vec<u8>, u64>;

#[derive(Default, Debug)]
pub(super) struct Draft {
    /// The record of each key that was read, or `None` if the key did not exist.
    read: BTreeMap<Vec<u8>, Option<KeyRecord>>,
    written: Writes,
    leases: BTreeMap<Vec<u8>, NewLease>,
    pub(super) required: Vec<Fence>,
}

impl Draft {
    /// Returns the value of a key that this attempt of the transaction has written or read.
    pub(super) fn known(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.written
            .get(key)
            .cloned()
            .or_else(|| Some(self.read.get(key)?.as_ref().map(|read| read.value.clone())))
    }

    /// Records a read from the cluster, and returns the value that the transaction sees. Of
    /// concurrent reads of one key, the first counts.
    pub(super) fn has_read(&mut self, key: &[u8], value: Option<KeyRecord>) -> Option<Vec<u8>> {
        self.read.entry(key.to_vec()).or_insert(value);
        self.known(key).flatten()
    }

    pub(super) fn write(&mut self, key: &[u8], value: Option<&[u8]>, lease: Option<NewLease>) {
        self.written.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        self.leases.remove(key);
        self.leases.extend(lease.map(|lease| (key.to_vec(), lease)));
    }

    pub(super) fn into_plain_writes(self) -> Option<Writes> {
        (self.leases.is_empty() && self.required.is_empty()).then_some(self.written)
    }

    /// Checks whether the keys of a read-only transaction are all unchanged at one log position.
    /// Returns `None` if the transaction must go through the log instead.
    pub(super) async fn verify<F: Future<Output = Result<Versions, ClerkError>>>(
        &self,
        versions: impl FnOnce(Vec<Vec<u8>>) -> F,
    ) -> Result<Option<bool>, ClerkError> {
        if !self.written.is_empty() || !self.required.is_empty() {
            return Ok(None);
        }
        // A single linearizable read is consistent by itself.
        if self.read.len() <= 1 {
            return Ok(Some(true));
        }
        let versions = match versions(self.read.keys().cloned().collect()).await {
            // The values do not fit into one reply. Checks need none of them, but an entry in the
            // log.
            Err(ClerkError::Rejected { reason: RejectedReason::TooLarge }) => return Ok(None),
            versions => versions?,
        };
        Ok(Some(self.read.iter().all(|(key, read)| {
            versions.get(key).copied() == read.as_ref().map(|read| read.version)
        })))
    }

    /// Builds the transaction to commit: it makes the writes if the required locks are still held
    /// and the keys that were read are unchanged.
    pub(super) fn checked(&self) -> TxnBuilder {
        let mut transaction = TxnBuilder::default();
        for fence in &self.required {
            transaction.check(&fence.name, Condition::Locked(fence.token));
        }
        for (key, read) in &self.read {
            transaction.check(
                key,
                read.as_ref().map_or(Condition::Absent, |read| Condition::Version(read.version)),
            );
        }
        for (key, value) in &self.written {
            let lease = self.leases.get(key).copied();
            let write = value.as_ref().map_or(Write::Delete, |value| Write::Put { lease, value });
            transaction.write(key, write);
        }
        transaction
    }

    /// Returns whether the outcome `written` shows that the transaction has committed. If not, a
    /// key that it read has changed, and another attempt may succeed.
    pub(super) fn is_committed(&self, written: Written) -> Result<bool, ClerkError> {
        match written.outcome {
            WriteOutcome::CheckFailed { check, .. } if usize::from(check) < self.required.len() => {
                Err(ClerkError::LockLost)
            }
            WriteOutcome::CheckFailed { .. } => Ok(false),
            _ => effective(written).map(|_| true),
        }
    }
}
