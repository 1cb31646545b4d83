//! The handlers of etcd's lease service. Its TTLs are whole seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clerk::LeaseId;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use wire::limits::TTL_MS_MAX;
use wire::{LeaseOp, Op};

use super::{Messages, etcd_lease, native_lease, read_ahead};
use crate::buffers::{Buffer, Buffered};
use crate::errors::{Error, Result};
use crate::messages::{
    HeaderResponse, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::users::{Caller, User};

/// The shortest TTL, in seconds. As in etcd, a shorter one is raised to this.
const TTL_MIN: i64 = 2;
/// The longest TTL that may be requested, in seconds, as in etcd.
const TTL_MAX: i64 = 9_000_000_000;
/// The maximum number of lease renewals in flight for one keep-alive stream. An etcd client renews
/// all its leases on a single stream. The cluster client can send this many renewals at once, each
/// together with a read.
const RENEWALS_MAX: usize = 1024;

pub(crate) async fn grant(user: &User, request: LeaseGrantRequest) -> Result<LeaseResponse> {
    if request.ttl > TTL_MAX {
        return Err(Error::TtlTooLarge);
    }
    let ttl_ms = TTL_MS_MAX.min(1000 * request.ttl.max(TTL_MIN).cast_unsigned());
    let header = user.gateway.header(user.revision().await?);
    loop {
        let next = || (user.gateway.last_lease.fetch_add(1, Relaxed) + 1).cast_signed();
        let id = if request.id == 0 { next() } else { request.id };
        match user.apply(Op::Lease(LeaseOp::GrantAs { lease: existing(id)?, ttl_ms })).await {
            Err(Error::LeaseExists) if request.id == 0 => {}
            result => return result.map(|_| LeaseResponse { header, id, ttl: seconds(ttl_ms) }),
        }
    }
}

pub(crate) async fn revoke(user: &User, Lease { id }: Lease) -> Result<HeaderResponse> {
    user.apply(Op::Lease(LeaseOp::Revoke { lease: existing(id)? })).await?;
    let revision = user.revision().await.map_err(|_| Error::TimedOut)?; // it has taken effect
    Ok(HeaderResponse { header: user.gateway.header(revision) })
}

/// Handles `LeaseKeepAlive`, which renews the lease of each request.
///
/// A Go client repeats an unanswered request twice a second, which must not add to an overload. So
/// one renewal answers all requests for its lease that have arrived before it begins.
pub(crate) fn keep_alive(caller: Caller, requests: Messages<Lease>) -> Messages<LeaseResponse> {
    let waiting = Arc::new(Mutex::new(BTreeMap::<i64, usize>::new()));
    let counts = waiting.clone();
    let distinct = requests.try_filter(move |lease| {
        let count = *counts.lock().entry(lease.id).and_modify(|count| *count += 1).or_insert(1);
        std::future::ready(count == 1)
    });
    let renewals = read_ahead(&caller, distinct.boxed()).map_ok(move |(Lease { id }, memory)| {
        let count = waiting.lock().remove(&id).unwrap_or(1);
        let caller = caller.clone();
        // As a task, it counts for as long as the clerk has it, even if the client hangs up.
        let renewal = tokio::spawn(async move { (renew(caller, id).await, memory) });
        async move {
            let (response, memory) = renewal.await.map_err(|_| Error::Stopped)?;
            Ok((stream::repeat(response).take(count), memory))
        }
    });
    renewals.try_buffered(RENEWALS_MAX).map_ok(|(responses, _)| responses).try_flatten().boxed()
}

/// Renews a lease. The response has a TTL of 0 if the lease has expired or was revoked.
async fn renew(caller: Caller, id: i64) -> Result<LeaseResponse> {
    let read = time_to_live(&caller, LeaseTimeToLiveRequest { id, keys: false });
    let keep = async { caller.apply(Op::Lease(LeaseOp::Keep { lease: existing(id)? })).await };
    // Both at once: on a slow cluster the lease could expire during the read.
    let (status, renewed) = tokio::join!(read, keep);
    let LeaseTimeToLiveResponse { header, granted_ttl, .. } = status?.value;
    match renewed {
        _ if granted_ttl == 0 => Ok(LeaseResponse { header, id, ttl: 0 }),
        Ok(_) => Ok(LeaseResponse { header, id, ttl: granted_ttl }),
        Err(Error::LeaseNotFound) => Ok(LeaseResponse { header, id, ttl: 0 }),
        Err(error) => Err(error),
    }
}

/// Handles `LeaseTimeToLive`. The response has a TTL of -1 if the lease has expired or was revoked.
pub(crate) async fn time_to_live(
    caller: &Caller,
    request: LeaseTimeToLiveRequest,
) -> Result<Buffered<LeaseTimeToLiveResponse>> {
    let mut buffer = caller.reply_buffer();
    loop {
        match read_lease(caller, &request, &mut buffer).await {
            Ok(response) => return Ok(buffer.with(response)),
            Err(error) => buffer.recover(error).await?,
        }
    }
}

async fn read_lease(
    user: &User,
    &LeaseTimeToLiveRequest { id, keys }: &LeaseTimeToLiveRequest,
    buffer: &mut Buffer,
) -> Result<LeaseTimeToLiveResponse> {
    let not_found =
        |header| Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
    let Some(lease) = native_lease(id) else {
        return not_found(user.gateway.header(user.revision().await?));
    };
    let mut from = keys.then(Vec::new);
    let mut keys = Vec::new();
    loop {
        let page = user.clerk.lease_keys(lease, from).await?;
        let header = user.gateway.header(page.revision.0);
        let Some(status) = page.status else { return not_found(header) };
        for key in &page.keys {
            buffer.grow(size_of::<Vec<u8>>() + key.len())?;
        }
        keys.extend(page.keys);
        from = page.rest;
        if from.is_none() {
            let ttl = seconds(status.remaining_ms);
            let granted_ttl = seconds(status.ttl_ms).max(1);
            return Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys });
        }
    }
}

/// Lists the leases in the order in which they expire.
pub(crate) async fn list(user: &User) -> Result<LeaseLeasesResponse> {
    let mut leases = user.clerk.leases().await?;
    leases.sort_by_key(|one| one.remaining_ms);
    let revision = user.revision().await.unwrap_or(user.gateway.revision());
    let leases = leases.iter().map(|one| Lease { id: etcd_lease(one.lease) }).collect();
    Ok(LeaseLeasesResponse { header: user.gateway.header(revision), leases })
}

fn existing(id: i64) -> Result<LeaseId> {
    native_lease(id).ok_or(Error::LeaseNotFound)
}

fn seconds(ms: u64) -> i64 {
    (ms / 1000).cast_signed()
}
