//! The client library of kvraft: the blocking [`Clerk`], and its core without I/O.
//!
//! A clerk finds the leader and follows it, tries the next server when one is silent, and numbers its writes, so that a retried write takes effect
//! once. Every call ends within its timeout. An error says what happened: *not done* (try again), *unknown* (it may have happened; the [`Token`] in
//! the error settles it), *refused* or *rejected*.
//!
//! It never retries a write under a new number if the first may have taken effect, and never confuses *unknown* with *not done*.
//!
//! ```no_run
//! use clerk::{Clerk, ClerkError, Expect, Options, Range, Update, WatchOptions};
//!
//! let mut clerk = Clerk::new(["127.0.0.1:7117"], Options::default())?;
//! clerk.put("greeting", "hello")?;
//! clerk.append("greeting", ", world")?;
//! let reading = clerk.get("greeting")?;
//! assert_eq!(reading.value.map(|value| value.value), Some(b"hello, world".to_vec()));
//!
//! // Only if the key has not changed since.
//! let swapped = clerk.cas("greeting", Expect::Version(2), "goodbye")?;
//! println!("{:?}, now at version {}", swapped.outcome, swapped.version);
//!
//! let visits = clerk.incr("visits", 1)?.outcome;
//! println!("{visits:?}"); // Incremented(1)
//!
//! // All keys with this prefix, as of one point in time.
//! let scan = clerk.scan(Range::prefix("greet"))?;
//! println!("as of position {}", scan.position());
//! for item in scan {
//!     let item = item?;
//!     println!("{} bytes under {:?}", item.value.len(), item.key);
//! }
//!
//! // The same keys, then every change of them. A lost node is replaced without gaps or repeats.
//! let options = WatchOptions { range: Range::prefix("greet"), with_state: true, ..WatchOptions::default() };
//! for update in clerk.watch(options).take(3) {
//!     match update? {
//!         Update::State { items, .. } => println!("{} keys", items.len()),
//!         Update::Changes { changes, .. } => println!("{changes:?}"),
//!     }
//! }
//!
//! match clerk.append("log", "one line\n") {
//!     Ok(written) => println!("at position {}", written.position),
//!     Err(ClerkError::NotDone { .. }) => println!("it did not happen, and will not"),
//!     Err(ClerkError::Unknown { resume: Some(token), .. }) => println!("it may have happened; settle it with {token}"),
//!     Err(other) => return Err(other),
//! }
//! # Ok::<(), ClerkError>(())
//! ```
#![warn(missing_docs)]

mod answer; // results of calls
pub mod ask; // calls and their limits
mod backoff; // pauses after failures
pub mod core; // the client without I/O
mod range; // a range of keys
mod resolve; // name lookups without blocking
pub mod transport; // the sockets of a core

pub mod cache; // reads from memory
pub mod clerk; // the blocking client
pub mod endpoint; // addresses of servers
pub mod error; // errors of calls
mod lock; // locks
pub mod namespace; // prefixes that separate users of a cluster
pub mod overview; // the status of a whole cluster
pub mod reason; // why a server did not help
pub mod scan; // reading many keys, page by page
pub mod token; // settles a write of unknown outcome
mod token_file; // the secret of a user
pub mod transaction; // several keys at once, all or nothing
pub mod watch; // changes of keys, as they happen

pub use answer::Answer;
pub use ask::Ask;
pub use cache::{Buffered, CacheOptions, Cached, Listing};
pub use clerk::{Clerk, DEFAULT_TIMEOUT, Options, Reading, StaleReading, Tls};
pub use core::CallNumber;
pub use endpoint::{parse_endpoint, parse_endpoints};
pub use error::ClerkError;
pub use lock::Lock;
pub use namespace::Namespace;
pub use overview::{Overview, Verdict};
pub use range::Range;
pub use reason::{Reason, Tried};
pub use scan::Scan;
pub use token::{Purpose, Token};
pub use token_file::read_token;
pub use transaction::Transaction;
pub use watch::{Follow, Update, Watch, WatchOptions};
pub use wire::{
    AccessToken, Change, ChangeKind, Expect, Item, KeyLease, LeaseId, LeaseStatus, LockClaim, MemberChange, MemberRole, NewLease, Op, Page,
    Value, WriteOutcome, Written,
};
