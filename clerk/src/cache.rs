//! Reads from this process's memory that are never out of date.
//!
//! The cluster keeps a claim of all keys with the prefix. While the claim holds, no other client
//! can write them. If one tries to, the leader tells this client that its claim is unwanted; the
//! client stops reading from memory, ends the claim, and makes a new one at its next read. If this
//! client cannot be reached, the writers wait until the claim expires.

mod buffered; // transactions that are written later
mod cached; // the cache
mod content; // the cached keys and values
mod thread; // makes the requests of a cache
mod upkeep; // renews the claim, and fetches missed changes

pub use self::buffered::Buffered;
pub use self::cached::{CacheOptions, Cached};
#[cfg(feature = "internals")]
pub use self::upkeep::{DueRequest, Job, Upkeep};
