//! The rows of the lists of leases, locks and roles.

use serde::Serialize;
use wire::{Grant, LeaseStatus, LockClaim};

use crate::{LeaseFields, Pair, text_or_base64};

/// The owner of a lease, or of a place in a lock's queue.
#[derive(Serialize)]
pub struct Holder {
    pub user: Option<String>,
    pub host: Option<String>,
    #[serde(flatten)]
    pub start: Start,
}

/// The time at which a lease, or a place in a lock's queue, began. It is null if it is unknown.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// The form of `kvcli`: the time in UTC, by the client's clock.
    Since(Option<String>),
    /// The form of the HTTP API: the age by the cluster's clock.
    AgeMs(Option<u64>),
}

/// A lease in a list.
#[derive(Serialize)]
pub struct ListedLease {
    #[serde(flatten)]
    lease: LeaseFields,
    ttl_ms: u64,
    remaining_ms: u64,
    keys: u64,
    #[serde(flatten)]
    holder: Holder,
}

impl ListedLease {
    pub fn new(status: &LeaseStatus, holder: Holder) -> ListedLease {
        let LeaseStatus { lease, ttl_ms, remaining_ms, key_count } = *status;
        ListedLease { lease: lease.into(), ttl_ms, remaining_ms, keys: key_count, holder }
    }
}

/// A place in a lock's queue, in a list.
#[derive(Serialize)]
pub struct ListedClaim<'a> {
    #[serde(flatten)]
    name_and_value: Pair<'a>,
    token: u64,
    held: bool,
    shared: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<u32>,
    cache: bool,
    remaining_ms: u64,
    #[serde(flatten)]
    lease: LeaseFields,
    #[serde(flatten)]
    holder: Holder,
}

impl<'a> ListedClaim<'a> {
    pub fn new(claim: &'a LockClaim, holder: Holder) -> ListedClaim<'a> {
        let value = Some(&claim.value[..]).filter(|value| !value.is_empty());
        ListedClaim {
            name_and_value: Pair::new(&claim.name, value),
            token: claim.token.0,
            held: claim.held,
            shared: claim.shared,
            slots: claim.slots,
            cache: claim.cache,
            remaining_ms: claim.lease.remaining_ms,
            lease: claim.lease.lease.into(),
            holder,
        }
    }
}

/// A role of a user, with the prefix that it applies to.
#[derive(Serialize)]
pub struct ListedRole<'a> {
    role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_b64: Option<String>,
}

impl<'a> ListedRole<'a> {
    pub fn new(grant: &'a Grant) -> ListedRole<'a> {
        let (prefix, prefix_b64) = text_or_base64(&grant.prefix);
        ListedRole { role: grant.role.name(), prefix, prefix_b64 }
    }
}
