//! Reads the keys and leases of the etcd that is being imported. Nothing here changes etcd, or
//! renews its leases.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::grpc::Etcd;
use super::{Options, Progress, shown};
use crate::log;
use crate::messages::{
    KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse,
};

/// The maximum number of keys to read from etcd in one request. Small pages are slow, because etcd
/// counts all remaining keys for each. This many of the longest values still stay below etcd's
/// response limit of 2 GiB.
const PAGE_KEYS: i64 = 1000;
/// The number of leases that are read at the same time.
const READS_AT_ONCE: usize = 32;

/// All keys and leases of etcd, with the revision at which the keys were read.
pub(super) struct Content {
    pub(super) revision: i64,
    pub(super) records: Vec<KeyValue>,
    /// The TTL with which each lease was granted, in seconds, by lease id.
    pub(super) leases: BTreeMap<i64, u64>,
}

impl Content {
    pub(super) async fn read(options: &Options) -> Result<Content> {
        let read = async {
            let etcd = Etcd::connect(options).await?;
            // Leases come first, because they go on expiring, and have no revisions.
            let leases = read_leases(&etcd).await?;
            let (revision, records) = read_keys(&etcd).await?;
            anyhow::Ok(Content { revision, records, leases })
        };
        let content = read.await.with_context(|| format!("cannot read {}", options.source))?;
        content.check_ttls()?;
        Ok(content)
    }

    /// Fails if etcd has not told the TTL of a key's lease. Such a key must not become permanent.
    fn check_ttls(&self) -> Result<()> {
        let mut records = self.records.iter();
        let Some(record) = records.find(|record| self.lacks_lease_of(record)) else {
            return Ok(());
        };
        bail!(
            "{} has the lease {:x}, which etcd does not list. Nothing was changed. Stop etcd's \
             writers, and import again. If that does not help, delete the key in etcd, or put it \
             again, with another lease or with none",
            shown(&record.key),
            record.lease
        )
    }

    /// Reads etcd again, and fails if it differs from this content, except that leases may have
    /// expired or been revoked.
    pub(super) async fn confirm(&self, options: &Options) -> Result<()> {
        // The first connection may have been idle for so long that it was closed.
        let etcd = Etcd::connect(options).await?;
        // Now leases come last, so that the lease of each expired key is gone, too.
        let (revision, records) = read_keys(&etcd).await?;
        self.check_unchanged(&Content { revision, records, leases: read_leases(&etcd).await? })
    }

    /// Fails if a key in `later` was added, changed or deleted. Keys that were deleted together
    /// with their lease are allowed, and only logged.
    fn check_unchanged(&self, later: &Content) -> Result<()> {
        let mut left =
            BTreeMap::from_iter(later.records.iter().map(|record| (&record.key, record)));
        let mut expired_count = 0;
        let mut changed = None;
        for record in &self.records {
            match left.remove(&record.key) {
                Some(same) if same == record => {}
                None if later.lacks_lease_of(record) => expired_count += 1,
                _ => changed = changed.or(Some(&record.key)),
            }
        }
        if let Some(key) = changed.or(left.into_keys().next()) {
            bail!(
                "{} has changed in etcd during the import. Stop its writers, and first remove the \
                 outdated copy, for example with: kvcli delete --all",
                shown(key)
            );
        }
        if expired_count > 0 {
            log(format_args!(
                "{expired_count} keys have since ended with their leases in etcd. They stay in the \
                 cluster for another TTL, or for as long as their clients renew them"
            ));
        }
        Ok(())
    }

    fn lacks_lease_of(&self, record: &KeyValue) -> bool {
        record.lease != 0 && !self.leases.contains_key(&record.lease)
    }
}

async fn read_leases(etcd: &Etcd) -> Result<BTreeMap<i64, u64>> {
    let LeaseLeasesResponse { leases, .. } = etcd.call("Lease/LeaseLeases", &()).await?;
    let read = async |id| {
        etcd.call("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: false }).await
    };
    let mut responses = stream::iter(&leases).map(|lease| read(lease.id)).buffered(READS_AT_ONCE);
    let mut ttls = BTreeMap::new();
    let mut progress = Progress::begin("leases read from etcd");
    let mut count = 0;
    while let Some(LeaseTimeToLiveResponse { id, granted_ttl, .. }) = responses.try_next().await? {
        // A lease that has just ended has none.
        if granted_ttl > 0 {
            ttls.insert(id, granted_ttl.cast_unsigned());
        }
        count += 1;
        progress.show(count, leases.len());
    }
    Ok(ttls)
}

/// Returns etcd's current revision, and all keys at that revision.
async fn read_keys(etcd: &Etcd) -> Result<(i64, Vec<KeyValue>)> {
    let mut request =
        RangeRequest { key: vec![0], range_end: vec![0], limit: PAGE_KEYS, ..Default::default() };
    let mut records = Vec::new();
    let mut progress = Progress::begin("keys read from etcd");
    loop {
        let page: RangeResponse = etcd.call("KV/Range", &request).await?;
        if request.revision == 0 {
            request.revision = page.header.context("a response has no revision")?.revision;
        }
        let total = records.len() + usize::try_from(page.count)?;
        records.extend(page.kvs);
        progress.show(records.len(), total);
        let Some(last) = records.last().filter(|_| page.more) else { break };
        request.key = [&last.key[..], &[0]].concat();
    }
    Ok((request.revision, records))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_refuses_a_key_whose_lease_has_no_known_ttl() {
        let records = vec![KeyValue { key: "k".into(), lease: 7, ..KeyValue::default() }];
        let mut content = Content { revision: 1, records, leases: BTreeMap::from([(8, 10)]) };
        assert!(content.check_ttls().is_err());
        content.leases.insert(7, 10);
        assert!(content.check_ttls().is_ok());
    }

    #[test]
    fn an_import_fails_if_etcd_changes_meanwhile_except_by_the_end_of_a_lease() {
        let record = |key: &str, lease| KeyValue { key: key.into(), lease, ..KeyValue::default() };
        let content = |records: &[&KeyValue], leases: &[i64]| Content {
            revision: 1,
            records: records.iter().copied().cloned().collect(),
            leases: leases.iter().map(|id| (*id, 10)).collect(),
        };
        let plain = record("plain", 0);
        let leased = record("leased", 7);
        let rewritten = KeyValue { mod_revision: 2, ..plain.clone() };
        for (later, is_unchanged) in [
            (content(&[&plain, &leased], &[7]), true),
            (content(&[&plain], &[]), true),
            (content(&[&plain], &[7]), false),
            (content(&[], &[]), false),
            (content(&[&rewritten, &leased], &[7]), false),
            (content(&[&plain, &leased, &record("new", 0)], &[7]), false),
        ] {
            let result = content(&[&plain, &leased], &[7]).check_unchanged(&later);
            assert_eq!(result.is_ok(), is_unchanged, "{:?}", later.records);
        }
    }
}
