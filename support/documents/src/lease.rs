//! Lease ids in JSON. The ids that etcd's clients use can exceed 2^53, so they also appear as
//! strings: JavaScript and jq 1.6 parse numbers as doubles, and would round them.

use std::fmt;
use std::num::NonZeroU64;

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use wire::LeaseId;

/// A lease's id in JSON output, given twice: as a number in `lease`, and as a string in `lease_id`
/// for parsers that round large numbers.
#[derive(Serialize)]
pub struct LeaseFields {
    lease: NonZeroU64,
    lease_id: String,
}

impl From<LeaseId> for LeaseFields {
    fn from(lease: LeaseId) -> LeaseFields {
        LeaseFields { lease: lease.0, lease_id: lease.to_string() }
    }
}

/// A lease's id in a JSON request, given as a number or a string. It is not an untagged enum,
/// because serde would then buffer a value of the wrong type, however large, before rejecting it.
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

/// The JSON reply to a request that grants a lease.
#[derive(Serialize)]
pub struct Granted {
    /// The id of the new lease.
    #[serde(flatten)]
    pub lease: LeaseFields,
    /// The log position of the grant.
    pub position: u64,
}
