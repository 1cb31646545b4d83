//! The ids of leases. Those of etcd's clients exceed 2^53, so a parser that has only doubles, as in
//! JavaScript or jq 1.6, rounds them unless they are strings.

use std::fmt;
use std::num::NonZeroU64;

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use wire::LeaseId;

/// The id of a lease in two fields: `lease` is a number, and `lease_id` a string.
#[derive(Serialize)]
pub struct LeaseFields {
    lease: NonZeroU64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_id: Option<String>,
}

impl LeaseFields {
    /// Leaves `lease_id` out.
    pub fn only_number(self) -> LeaseFields {
        LeaseFields { lease_id: None, ..self }
    }
}

impl From<LeaseId> for LeaseFields {
    fn from(lease: LeaseId) -> LeaseFields {
        LeaseFields { lease: lease.0, lease_id: Some(lease.to_string()) }
    }
}

impl fmt::Display for LeaseFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lease.fmt(f)
    }
}

/// The id of a lease in a request, which may be a number or a string. An untagged enum would do the
/// same, but would first copy any other value into memory, however large it is.
pub(crate) struct GivenLease(pub(crate) LeaseId);

impl<'de> Deserialize<'de> for GivenLease {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(IdVisitor).map(LeaseId).map(GivenLease)
    }
}

struct IdVisitor;

impl Visitor<'_> for IdVisitor {
    type Value = NonZeroU64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the id of a lease, such as \"4711\"")
    }

    fn visit_u64<E: de::Error>(self, id: u64) -> Result<NonZeroU64, E> {
        NonZeroU64::new(id).ok_or_else(|| E::invalid_value(Unexpected::Unsigned(id), &self))
    }

    fn visit_str<E: de::Error>(self, id: &str) -> Result<NonZeroU64, E> {
        id.parse().map_err(|_| E::invalid_value(Unexpected::Str(id), &self))
    }
}

/// The answer to the grant of a lease.
#[derive(Serialize)]
pub struct Granted {
    /// The id of the new lease.
    #[serde(flatten)]
    pub lease: LeaseFields,
    /// The log position of the grant.
    pub position: u64,
}
