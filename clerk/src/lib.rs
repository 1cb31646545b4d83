// The guide. `cargo package` copies it, and adjusts this path.
#![doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
#![warn(missing_docs)]
// The layers that only a feature exports are always built, because `Clerk` runs on them.
#![cfg_attr(
    not(all(feature = "async", feature = "cache", feature = "internals")),
    allow(dead_code, unreachable_pub)
)]
// Without this feature, the structs of `wire` cannot be written as literals.
#![cfg_attr(feature = "internals", allow(clippy::field_reassign_with_default))]

#[cfg(not(target_os = "linux"))]
compile_error!("kvraft runs only on Linux, and so does its Rust client.");

// Without I/O.
mod answer; // replies, and their conversion to results
mod backoff; // pauses after failures
mod core; // which server next, which retry is safe
mod endpoint; // addresses of servers
mod error; // errors of requests
mod keep_alive; // acquires and renews a lock or lease
mod lists; // lists that come in several replies
mod namespace; // prefixes that separate users of a cluster
mod overview; // the status of a whole cluster
mod partial; // changes of one position that take several replies
mod reason; // why a server did not help
mod request; // requests and their limits
mod requests; // requests that know the type of their result
mod results; // what the methods of a clerk return
mod resume_token; // settles a write of unknown outcome
mod timeout; // how long a request may take

// Sockets and threads.
mod driver; // a core on the caller's thread
mod options; // settings
mod transport; // the sockets of cores

// For applications.
#[cfg(feature = "cache")]
mod cache; // reads from memory
mod handle; // the blocking and the async client

// For kvraft's own programs.
#[cfg(feature = "internals")]
pub mod internal; // the lower layers, without a promise of stability

#[cfg(all(doctest, not(feature = "internals")))]
mod promise; // what callers can and cannot write

// The stable API. CONTRIBUTING.md says how to extend it.
pub use core::Timeouts;

#[cfg(feature = "cache")]
pub use cache::{Buffered, CacheOptions, Cached};
pub use endpoint::{DEFAULT_PORT, parse_endpoint, parse_endpoints};
pub use error::ClerkError;
#[cfg(feature = "async")]
pub use handle::AsyncClerk;
pub use handle::Clerk;
pub use handle::guard::{Fence, Guard, LeaseGuard, LockGuard, LockRequest};
#[cfg(feature = "async")]
pub use handle::scan::AsyncScan;
pub use handle::scan::Scan;
#[cfg(feature = "async")]
pub use handle::transaction::AsyncTransaction;
pub use handle::transaction::Transaction;
#[cfg(feature = "async")]
pub use handle::watch::AsyncWatch;
pub use handle::watch::{Update, Watch, WatchOptions};
#[cfg(feature = "async")]
pub use handle::worker::EventLoop;
pub use lists::Listed;
pub use namespace::Namespace;
pub use options::{Options, read_token};
pub use raft::{ClusterId, Index};
pub use reason::{Reason, Tried};
pub use request::Range;
pub use results::{
    Deleted, Incremented, Listing, Reading, Settled, StaleReading, Stored, Transacted,
};
pub use resume_token::{ResumeToken, ResumeTokenError};
pub use timeout::Timeout;
#[cfg(feature = "tls")]
pub use tls::{Client as Tls, FileError as TlsError};
pub use wire::address::AddressError;
pub use wire::{
    AccessToken, At, BusyReason, Change, ChangeKind, Compare, Condition, EventsPage, EventsRead,
    KeyEvent, KeyLease, KeyRecord, LeaseId, LeaseKeys, LeaseStatus, LockClaim, NewLease, Operand,
    RangePage, RangeRead, RefusedReason, RejectedReason, Relation, Step, Txn, Write,
};
