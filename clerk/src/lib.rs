// The guide. `cargo package` copies it, and adjusts this path.
#![doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
#![warn(missing_docs)]
// The blocking client is built on the async one, which only the feature exports.
#![cfg_attr(not(feature = "async"), allow(dead_code, unreachable_pub))]

#[cfg(not(target_os = "linux"))]
compile_error!("kvraft runs only on Linux, and so does its Rust client.");

// Without I/O.
mod answer; // results of calls
mod backoff; // pauses after failures
pub mod core; // which server next, which retry is safe
pub mod endpoint; // addresses of servers
pub mod error; // errors of calls
mod keep_alive; // acquires and renews a lock or lease
mod lists; // lists that come in several replies
pub mod namespace; // prefixes that separate users of a cluster
pub mod overview; // the status of a whole cluster
mod partial; // changes of one position that take several replies
pub mod reason; // why a server did not help
pub mod request; // calls and their limits
pub mod resume_token; // settles a write of unknown outcome

// Sockets and threads.
mod driver; // a core on the caller's thread
mod options; // settings
pub mod transport; // the sockets of cores

// For applications.
pub mod cache; // reads from memory
mod handle; // the blocking and the async client

pub use core::{CallNumber, Timeouts};

pub use answer::{Answer, Cursor, Deleted, Incremented, Reading, StaleReading, Stored, Transacted};
pub use cache::{Buffered, CacheOptions, Cached, Listing};
pub use driver::Driver;
pub use endpoint::{parse_endpoint, parse_endpoints};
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
pub use handle::watch::{Update, Watch, WatchOptions, WatchState};
#[cfg(feature = "async")]
pub use handle::worker::EventLoop;
pub use handle::worker::Pending;
pub use keep_alive::{KeepAlive, since_boot};
pub use lists::Listed;
pub use namespace::Namespace;
pub use options::{DEFAULT_TIMEOUT, Options, new_core, read_token};
pub use overview::{Overview, Verdict};
pub use raft::{ClusterId, Index, NodeId, Term};
pub use reason::{Reason, Tried};
pub use request::{Range, Request};
pub use resume_token::{Purpose, ResumeToken};
pub use tls::{Client as Tls, FileError as TlsError};
/// The protocol, with the types inside of [`Op`] and [`NodeStatus`].
pub use wire;
pub use wire::address::AddressError;
pub use wire::{
    AccessToken, At, BusyReason, Change, ChangeKind, ClaimState, Compare, Condition, EventsPage,
    EventsRead, KeyEvent, KeyLease, KeyRecord, LeaseId, LeaseKeys, LeaseStatus, LockClaim,
    MemberChange, MemberRole, NewLease, NodeStatus, Op, Operand, OwnedOp, Query, RangePage,
    RangeRead, RefusedReason, RejectedReason, Relation, SessionId, Step, Txn, User, Write,
    WriteError, WriteOutcome, Written,
};
