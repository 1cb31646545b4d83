//! Compares the cluster with what etcd has.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use clerk::{AsyncClerk, Index, Range};

use super::source::Content;
use crate::api::etcd_lease;

/// How the cluster relates to the content of etcd.
pub(super) struct Comparison {
    /// What the cluster has for each record of etcd, in their order.
    pub(super) copies: Vec<Found>,
    /// The first key that is no copy, and that no earlier import has left to expire.
    pub(super) first_other: Option<Vec<u8>>,
    /// A lease of etcd whose id a client of the cluster has taken.
    taken_lease: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// The key has another value or lease.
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

    /// Fails if keys would be attached to the lease of another client, who could then delete them.
    pub(super) fn check_leases(&self) -> Result<()> {
        let Some(id) = self.taken_lease else { return Ok(()) };
        bail!(
            "a client of the cluster has a lease with the id {id:x}, which etcd uses too. Nothing \
             was changed. Revoke it on one side: etcdctl lease revoke {id:x}"
        )
    }

    /// Returns the places of the records that have no equal copy yet. A key with a lease may queue
    /// for a lock, so its copy counts only if those before it were created in the right order.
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
