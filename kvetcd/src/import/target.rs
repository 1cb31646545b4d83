//! Compares the keys and leases in the kvraft cluster with those of the etcd being imported.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use clerk::{AsyncClerk, Index, Range};

use super::source::Content;
use crate::api::etcd_lease;

/// The result of comparing the cluster's keys and leases with those of etcd.
pub(super) struct Comparison {
    /// What the cluster has under each of etcd's keys, in the order of `Content::records`.
    pub(super) copies: Vec<Found>,
    /// The first key in the cluster that etcd lacks, or has with another value or lease. Leftovers
    /// of an earlier import whose lease has since ended in etcd do not count, as they will expire.
    pub(super) first_other: Option<Vec<u8>>,
    /// A lease id that is in use both in etcd and by a client of the cluster, if there is one. Such
    /// a conflict stops the import.
    taken_lease: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// The cluster has the key, but with another value or lease than etcd.
    Different,
    Equal {
        created: Index,
    },
}

impl Comparison {
    pub(super) async fn of(clerk: &AsyncClerk, content: &Content) -> Result<Comparison> {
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

        let places =
            BTreeMap::from_iter(content.records.iter().map(|record| &record.key).zip(0_usize..));
        let mut copies = vec![Found::Nothing; places.len()];
        let mut first_other = None;
        let mut scan = clerk.scan(Range::prefix("")).await?;
        while let Some(found) = scan.next().await.transpose()? {
            let lease = found.lease.map_or(0, etcd_lease);
            let is_expected = match places.get(&found.key) {
                Some(&place) => {
                    let record = &content.records[place];
                    let is_equal = record.value == found.value && record.lease == lease;
                    let equal = Found::Equal { created: found.created };
                    copies[place] = if is_equal { equal } else { Found::Different };
                    is_equal
                }
                None => imported.contains(&lease) && !content.leases.contains_key(&lease),
            };
            if !is_expected {
                first_other.get_or_insert(found.key);
            }
        }
        Ok(Comparison { copies, first_other, taken_lease })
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

    /// Returns the indexes in `content.records` of the keys that must still be written.
    ///
    /// These are the keys without an equal copy in the cluster, and some keys with a lease. Such a
    /// key may be queued for a lock, so its copy counts only if it was created after valid copies
    /// of all earlier keys with a lease.
    pub(super) fn missing(&self, content: &Content) -> Vec<usize> {
        let mut missing = Vec::new();
        let mut last_created = Index(0);
        let mut has_gap = false;
        for (place, (copy, record)) in self.copies.iter().zip(&content.records).enumerate() {
            match *copy {
                Found::Equal { .. } if record.lease == 0 => {}
                Found::Equal { created } if !has_gap && last_created < created => {
                    last_created = created;
                }
                _ => {
                    has_gap |= record.lease != 0;
                    missing.push(place);
                }
            }
        }
        missing
    }
}
