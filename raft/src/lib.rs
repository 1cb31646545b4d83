//! The Raft algorithm without I/O: inputs go in, a [`Ready`] comes out.
//!
//! It has no clock, file, socket or random source. Time is a count of ticks, and the caller passes
//! the seed. The same inputs give the same outputs, byte for byte. It knows entries by index, term,
//! length and kind, but not their payloads.
//!
//! One turn looks like this. Its *order* is what makes it safe:
//! ```
//! # use raft::*;
//! # let config = Config { id: NodeId(1), incarnation: Incarnation(1), seed: 7, election_ticks: 30,
//! #     heartbeat_ticks: 5, append_bytes_max: 1 << 20, inflight_appends_max: 64,
//! #     inflight_bytes_max: 8 << 20, uncommitted_bytes_max: 16 << 20, unsaved_bytes_max: 16 << 20
//! #     };
//! # let recovered = Recovered { hard_state: HardState::default(), commit_index: Index(0),
//! #     applied_index: Index(0), snapshot: EntryId::default(), base: EntryId::default(),
//! #     entries: vec![], membership: Membership::of_voters([NodeId(1)]) };
//! # fn send(_: Vec<(NodeId, Message)>) {}
//! # fn write_and_sync(_: &Save) {}
//! let mut raft = Raft::new(config, recovered);
//! raft.tick(1); // inputs: tick, step(from, message), propose(len), read(id), ...
//! let mut applied = vec![];
//! while raft.has_ready() {
//!     let ready = raft.take_ready();
//!     // 1. a leader's entries may travel while its own disk syncs (dissertation 10.2.1)
//!     send(ready.appends);
//!     if let Some(save) = ready.save {
//!         // 2. hard state and entries: one batch, one sync
//!         write_and_sync(&save);
//!         // an input like any other: own votes and entries count from here
//!         raft.saved(save.id);
//!     }
//!     let released = raft.take_released();
//!     // 3. votes and acknowledgements leave after the disk agrees
//!     send(released.promises);
//!     if let Some((first, last)) = released.committed {
//!         // 4. apply in log order, then answer clients and `released.reads`
//!         applied.extend(first.0..=last.0);
//!         raft.applied(last);
//!     }
//! }
//! assert!(raft.is_leader()); // alone, it has elected itself, and its no-op is committed
//! assert_eq!(applied, [1]);
//! ```
//!
//! It deliberately has no leases (it trusts no clock), no more than one save at a time, and no
//! joint membership changes: voters change one at a time. It does not transfer snapshots: it names
//! the one that is offered ([`Raft::wanted_snapshot`]), and is told when it is installed
//! ([`Raft::install`]).
#![warn(missing_docs)]
#![cfg_attr(not(test), no_std)] // the compiler keeps that promise
extern crate alloc;

// Basic types.
mod coverage; // names for rare paths, for tests
mod entry; // entries and their encoding
mod limits; // limits, with their reasons
mod message; // messages between nodes
mod terms; // the term of each entry
mod types; // Term, Index, NodeId, EntryId

// Parts of a node.
mod log; // the log without payloads
mod membership; // members and majorities
mod pending_reads; // reads that wait for a confirmation
mod progress; // what a leader knows of a follower
mod ready; // the results of a turn, and messages that wait for the disk
mod role; // follower, pre-candidate, candidate, leader

// The node.
mod raft; // inputs, outputs and the rules for terms: start here

mod contradiction; // a node whose committed entries its leader lacks
mod cut; // a node that may have lost entries
mod election; // timers, pre-votes, votes
mod floor; // a node that has lost entries
mod in_memory; // which entries a leader can send
mod membership_change; // members are added and removed
mod reads; // linearizable reads without a log entry
mod replication; // appends, acknowledgements, commit
mod snapshot; // snapshots and compaction
mod timeouts; // how long to wait for peers
mod transfer; // a leader hands over

mod invariants; // checked after every step in tests
mod state_hash; // compares nodes, for exhaustive tests

pub use coverage::CoverageMarks;
pub use cut::LogReport;
pub use entry::{ENTRY_HEADER_LEN, EntryHeader, EntryHeaderError, EntryKind, EntryMeta};
pub use in_memory::InMemory;
pub use invariants::Facts;
pub use limits::READS_MAX;
pub use log::LogPositions;
pub use membership::Membership;
pub use membership_change::MembershipError;
pub use message::{AppendOutcome, Message, ReadTag};
pub use pending_reads::{ReadError, ReadId};
pub use progress::Progress;
pub use raft::{Config, Raft, Recovered};
pub use ready::{Ready, Released, Save, SaveId};
pub use replication::ProposeError;
pub use role::{ElectionReason, RoleName};
pub use terms::Terms;
pub use timeouts::Timeout;
pub use transfer::TransferError;
pub use types::{
    ClusterId, DiskId, EntryId, HardState, Incarnation, Index, NodeId, Start, TERM_AND_INDEX_LIMIT,
    Term,
};
