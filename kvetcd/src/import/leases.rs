//! Grants etcd's leases in the cluster, and renews them until the import ends.

use std::time::Duration;

use anyhow::{Context as _, Result};
use clerk::{AsyncClerk, ClerkError, LeaseId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use wire::limits::TTL_MS_MAX;
use wire::{LeaseOp, Op};

use super::source::Content;
use super::{Progress, apply};
use crate::api::native_lease;

/// The number of leases that are granted at the same time, so that they share their syncs.
const GRANTS_AT_ONCE: usize = 512;

/// The background tasks that renew the imported leases, one per lease. Dropping this stops them.
pub(super) struct Keepers {
    tasks: JoinSet<Result<()>>,
    end: watch::Sender<()>,
}

impl Keepers {
    /// Grants all leases of `content` in the cluster, and starts a task for each that renews it.
    pub(super) async fn start(clerk: &AsyncClerk, content: &Content) -> Result<Keepers> {
        let mut keepers = Keepers { tasks: JoinSet::new(), end: watch::Sender::new(()) };
        let mut progress = Progress::begin("leases granted");
        let grants = stream::iter(&content.leases).map(async |(&id, &seconds)| {
            let lease = native_lease(id).context("etcd has a lease with the id 0")?;
            let ttl_ms = TTL_MS_MAX.min(seconds.saturating_mul(1000));
            grant(clerk, lease, ttl_ms).await.with_context(|| format!("lease {id:x}"))?;
            anyhow::Ok((lease, Duration::from_millis(ttl_ms)))
        });
        let mut grants = grants.buffer_unordered(GRANTS_AT_ONCE);
        while let Some((lease, ttl)) = grants.try_next().await? {
            keepers.tasks.spawn(keep(clerk.clone(), lease, ttl, keepers.end.subscribe()));
            progress.show(keepers.tasks.len(), content.leases.len());
        }
        Ok(keepers)
    }

    /// Renews all leases a last time and stops the tasks, so that clients have a full TTL to switch
    /// from etcd to the cluster.
    pub(super) async fn finish(self) -> Result<()> {
        drop(self.end);
        self.tasks.join_all().await.into_iter().collect()
    }
}

/// Grants a lease, or renews it if an earlier import has granted it.
async fn grant(clerk: &AsyncClerk, lease: LeaseId, ttl_ms: u64) -> Result<()> {
    match clerk.keep_lease(lease).await {
        Err(ClerkError::LeaseNotFound) => {}
        renewed => return Ok(renewed?),
    }
    apply(clerk, Op::Lease(LeaseOp::Import { lease, ttl_ms })).await
}

async fn keep(
    clerk: AsyncClerk,
    lease: LeaseId,
    ttl: Duration,
    mut end: watch::Receiver<()>,
) -> Result<()> {
    loop {
        let is_last = timeout(ttl / 3, end.changed()).await.is_ok();
        let renewed = clerk.keep_lease(lease).await;
        // An earlier failure has done no harm if the last renewal succeeds.
        if is_last {
            return renewed.with_context(|| format!("cannot renew lease {lease}"));
        }
    }
}
