//! Compares the keys and leases in the kvraft cluster with those of the etcd being imported.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use clerk::{AsyncClerk, Index, Range};

use super::source::Content;
use crate::api::etcd_lease;
use crate::messages::KeyValue;

/// The result of comparing the cluster's keys and leases with those of etcd.
pub(super) struct Comparison<'a> {
    /// The log position at which the cluster's keys were read.
    pub(super) position: Index,
    /// The keys of etcd that the cluster lacks, or has with another value, lease or revision.
    pub(super) missing: Vec<&'a KeyValue>,
    /// Whether the cluster has any key that etcd lacks.
    pub(super) has_other_keys: bool,
    /// The first key in the cluster that etcd lacks, or has with another value or lease. Leftovers
    /// of an earlier import whose lease has since ended in etcd do not count, as they will expire.
    pub(super) first_other: Option<Vec<u8>>,
    /// A lease id that is in use both in etcd and by a client of the cluster, if there is one. Such
    /// a conflict stops the import.
    taken_lease: Option<i64>,
}

impl<'a> Comparison<'a> {
    pub(super) async fn of(clerk: &AsyncClerk, content: &'a Content) -> Result<Comparison<'a>> {
        let mut imported = BTreeSet::new();
        let mut taken_lease = None;
        for listed in clerk.leases().await? {
            let id = etcd_lease(listed.lease);
            // The cluster knows the client of every other lease.
            if listed.host.is_none() && listed.user.is_none() {
                imported.insert(id);
            } else if content.leases.contains_key(&id) {
                taken_lease = Some(id);
            }
        }

        let mut missing =
            BTreeMap::from_iter(content.records.iter().map(|record| (&record.key, record)));
        let mut has_other_keys = false;
        let mut first_other = None;
        let mut scan = clerk.scan(Range::prefix("")).await?;
        while let Some(found) = scan.next().await.transpose()?.map(KeyValue::from) {
            let is_expected = if let Some(&record) = missing.get(&found.key) {
                if *record == found {
                    missing.remove(&found.key);
                }
                record.value == found.value && record.lease == found.lease
            } else {
                has_other_keys = true;
                imported.contains(&found.lease) && !content.leases.contains_key(&found.lease)
            };
            if !is_expected {
                first_other.get_or_insert(found.key);
            }
        }
        let position = scan.position();
        let missing = missing.into_values().collect();
        Ok(Comparison { position, missing, has_other_keys, first_other, taken_lease })
    }

    /// Fails if a client of the cluster already uses the id of one of etcd's leases. Imported keys
    /// would be attached to that client's lease, and it could delete them by revoking it.
    pub(super) fn check_leases(&self) -> Result<()> {
        let Some(id) = self.taken_lease else { return Ok(()) };
        bail!(
            "a client of the cluster has a lease with the id {id:x}, which etcd uses too. Nothing \
             was changed. Revoke it on one side: etcdctl lease revoke {id:x}"
        )
    }
}
