//! Simulates a whole cluster in one thread, from a seed: real `Node`s run under the real `drive`,
//! on a virtual clock, network and disk.
//!
//! Only the environment is simulated. Time advances to the next event. Messages are encoded as they
//! would be on a socket, and may be late, lost or reordered. Links are cut and healed; processes
//! are killed, and lose whatever their disk had not synced. The simulator never sleeps, never reads
//! a clock, and shares no code with the parts that it checks.
//!
//! A seed always gives the same run, event for event: `Report::trace_digest` proves it. So a failed
//! run is simply repeated to record its last events ([`Failure::last_events`]).

mod checks; // invariants, checked at every step
mod clients; // the senders of requests: clerks, a hostile user and an operator
mod cluster; // a cluster that a script controls, without random faults
mod faults; // faults as data
mod machine; // the clock, disk and process of a node
mod network; // links, cuts and delays
mod plan; // all settings of a run, drawn from its seed
mod report; // the results of a run
mod run; // runs a plan
mod story; // short scripts with captions, which show how Raft works
mod world; // the clock and the events

pub use clients::bank::{Account, Change, accounts, transaction, transfer, wrong_total};
pub use clients::contents::{COUNTER, STROKE, as_read, lengthen, long_len, shorten, word};
pub use clients::workload::{Weights, Workload};
pub use cluster::{
    Agreement, ClerkId, ClerkRequestId, Cluster, Conditions, DiskCopy, Limits, Outcome, Proposal,
    RequestId,
};
pub use faults::effects::{Effect, Effects};
pub use faults::kind::FaultKind;
pub use faults::{Cut, Fault, Moment, Planned, Target, names};
pub use machine::view::NodeView;
pub use network::Traffic;
pub use plan::disk_speed::DiskSpeed;
pub use plan::network::{LinkQuality, NetworkPlan};
pub use plan::profile::{Profile, UnknownProfile};
pub use plan::shrink::{Omissions, Shrunk, shrink};
pub use plan::{ClockPlan, DiskPlan, MinorityState, Plan, Ticks};
pub use report::failure::{Failure, FailureKind};
pub use report::playback::Playback;
pub use report::reached::{RARE_PATHS, Reached};
pub use report::trace::Keep;
pub use report::{ArchiveCounts, Report};
pub use run::{Run, explain, repeat, run, run_twice};
pub use story::{Played, STORIES, Story};
pub use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};
pub use world::progress::{Progress, progress};
