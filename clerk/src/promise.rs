//! Tests of the stable API, as a program sees it without the feature `internals`.
//! `cargo xtask lint` runs them.
//!
//! Options are built with methods or by assignment, and matches allow for additions:
//!
//! ```
//! let _ = clerk::Options::default().with_timeout(clerk::Timeout::Adaptive);
//! let mut read = clerk::RangeRead::default();
//! read.count = true;
//! let clerk::Stored { version, position, .. } = Default::default();
//! let _ = |error| matches!(error, clerk::ClerkError::NotSwapped { version: 1, .. });
//! let _ = |reason| matches!(reason, clerk::Reason::NotLeader { leader: None, .. });
//! let _ = |kind| {
//!     use clerk::ChangeKind::*;
//!     match kind { Put | Append | Delete | Expire => {} _ => {} }
//! };
//! ```
//!
//! Errors have constructors, for the tests of callers:
//!
//! ```
//! let error = clerk::ClerkError::not_swapped(7);
//! assert!(matches!(error, clerk::ClerkError::NotSwapped { version: 7, .. }));
//! ```
//!
//! Code that a new field or variant would break does not compile:
//!
//! ```compile_fail
//! let _ = clerk::Options { timeout: clerk::Timeout::Adaptive, ..Default::default() };
//! ```
//!
//! ```compile_fail
//! let _ = clerk::RangeRead { count: true, ..Default::default() };
//! ```
//!
//! ```compile_fail
//! let clerk::Stored { version, position } = Default::default();
//! ```
//!
//! ```compile_fail
//! let _ = |error| matches!(error, clerk::ClerkError::NotSwapped { version: 1 });
//! ```
//!
//! ```compile_fail
//! let _ = |reason| matches!(reason, clerk::Reason::NotLeader { leader: None });
//! ```
//!
//! ```compile_fail
//! use clerk::ChangeKind::*;
//! let _ = |kind| match kind { Put | Append | Delete | Expire => {} };
//! ```
//!
//! The protocol and the lower layers are out of reach:
//!
//! ```compile_fail
//! use clerk::wire;
//! ```
//!
//! ```compile_fail
//! use clerk::internal;
//! ```
//!
//! ```compile_fail
//! let _ = clerk::Clerk::driver;
//! ```
