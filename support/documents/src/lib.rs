//! The JSON that `kvcli` and the HTTP API have in common. Scripts rely on it, so fields may be
//! added, but none removed.

mod authors; // who has changed a key
pub mod base64; // bytes as base 64, for serde
mod bytes; // keys and values as text or base 64
mod changes; // events, and the deletion of a prefix
mod lease; // the ids of leases
mod listed; // leases, locks and roles in lists
mod record; // a key with its value
mod span; // what `kvarchive` tells `kvcli revert`
mod txn_request; // parses a transaction
mod txn_result; // the outcome and the reads of a transaction

pub use authors::Authors;
pub use bytes::{bytes, from_base64, text_or_base64};
pub use changes::{Deleted, Event};
pub use lease::{Granted, LeaseFields};
pub use listed::{Holder, ListedClaim, ListedLease, ListedRole, Start};
pub use record::{Counted, Item, Pair, Record};
pub use span::{EarlierValue, Span, SpanKey, have_same_content};
pub use txn_request::{TxnError, TxnRequest};
pub use txn_result::{TxnResult, explain};
