//! Lists that come in several replies.

use std::ops::Deref;
use std::time::Duration;

use raft::Index;
use wire::{Holder, LeaseStatus, LockClaim};

use crate::answer::ListPage;
use crate::error::ClerkError;
use crate::request::TypedRequest;
use crate::requests;

/// Fetches all pages of the list of leases.
pub(crate) async fn leases<F: Future<Output = Result<ListPage<LeaseStatus>, ClerkError>>>(
    mut send: impl FnMut(TypedRequest<ListPage<LeaseStatus>>) -> F,
) -> Result<Vec<Listed<LeaseStatus>>, ClerkError> {
    let mut all: Vec<Listed<LeaseStatus>> = Vec::new();
    loop {
        let after = all.last().map_or(0, |last| last.lease.0.get());
        let ListPage { items: leases, last } = send(requests::leases(after)).await?;
        all.extend(leases);
        if last {
            return Ok(all);
        }
    }
}

/// Fetches the holders and waiters of all locks whose names begin with `prefix`, page by page.
pub(crate) async fn locks<F: Future<Output = Result<ListPage<LockClaim>, ClerkError>>>(
    prefix: &[u8],
    mut send: impl FnMut(TypedRequest<ListPage<LockClaim>>) -> F,
) -> Result<Vec<Listed<LockClaim>>, ClerkError> {
    let mut all = Vec::<Listed<LockClaim>>::new();
    let mut from = prefix.to_vec();
    let mut after = Index(0);
    loop {
        let ListPage { items: claims, last } = send(requests::locks(from, after)).await?;
        let Some(end) = claims.last().filter(|end| !last && end.name.starts_with(prefix)) else {
            all.extend(claims.into_iter().filter(|claim| claim.name.starts_with(prefix)));
            return Ok(all);
        };
        from = end.name.clone();
        after = end.token;
        all.extend(claims);
    }
}

/// An entry of a list, with details of its owner: a lease, or a claim (a client that holds or waits
/// for a lock). It dereferences to the lease or claim.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Listed<T> {
    /// The lease or the client's place in a lock's queue.
    pub item: T,
    /// The name of the owner, or `None` if the client was not logged in as a user.
    pub user: Option<String>,
    /// The IP address from which the owner has connected.
    pub host: Option<String>,
    /// The age of the lease, or of the client's place in the lock's queue, not counting the time in
    /// which all nodes were down.
    pub age: Option<Duration>,
}

impl<T> Listed<T> {
    /// Pairs each lease or lock entry with the details of its owner. `time_ms` is the current time
    /// of the clock by which the cluster expires leases.
    pub(crate) fn all(items: Vec<T>, holders: Vec<Holder>, time_ms: u64) -> Vec<Listed<T>> {
        let known = |text: String| Some(text).filter(|text| !text.is_empty());
        let listed = |(item, holder): (T, Holder)| {
            let age = (holder != Holder::default())
                .then(|| Duration::from_millis(time_ms.saturating_sub(holder.since_ms)));
            Listed { item, user: known(holder.user), host: known(holder.host), age }
        };
        items
            .into_iter()
            .zip(holders.into_iter().chain(std::iter::repeat_with(Holder::default)))
            .map(listed)
            .collect()
    }
}

impl<T> Deref for Listed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.item
    }
}
