//! A whole cluster in one thread, from a seed: real `Node`s under the real `drive`, on a virtual clock, network and disk.
//!
//! Only the environment is simulated. Time advances to the next event. Messages are encoded as they would be on a socket, and may be late,
//! lost or reordered. Links are cut and healed; processes are killed, and lose whatever their disk had not synced. The simulator never
//! sleeps, never reads a clock, and shares no code with the parts that it checks.
//!
//! The same seed gives the same run, event for event: `Report::trace_digest` proves it. So a failed run is simply repeated to record
//! its last events ([`Failure::last_events`]).

mod addresses; // the addresses of machines
mod bank; // accounts, and transfers between them
mod cache; // the memory of a client
mod caches; // clients that read from memory
mod check; // invariants, checked at every step
mod clerk; // the state of clients and their calls
mod clerks; // the actions and faults of clients
mod clock; // a node's clock
mod cluster; // a cluster that a script controls, without random faults
mod connection; // the data in transit between a client and a node
mod connections; // connections between clients and nodes
mod contents; // the contents of keys and values
mod damage; // bad disks, and whether they are repaired
mod disk; // a disk, and which log entries would survive a power cut
mod effects; // counts the effects of faults
mod end; // checks at the end of a run
mod environment; // the steps of a turn of a node
mod event; // the events of the simulation
mod failure; // a violated rule, as a value
mod fault; // faults as data
mod fault_kind; // the kinds of faults
mod faults; // applies faults
mod follower; // clients that follow keys
mod former; // the cluster that was lost
mod history; // the results of all calls, for the checker
mod host; // a machine
mod hostile; // a user who tries to harm the others
mod hosts; // starts, drives and kills processes
mod identity; // the identity of a write
mod leases; // leases, and which keys go with them
mod ledger; // all applied writes
mod levels; // the level of the cluster
mod links; // connections between nodes, opened and closed as the server does
mod lost_majority; // a new cluster after the loss of a majority
mod moves; // machines that come back on other addresses
mod network; // links, cuts and delays
mod network_plan; // the quality of the links
mod operator; // requests of an operator
mod outgoing; // the messages of one turn, and when they leave
mod pages; // what scans must show
mod peers; // messages between nodes
mod pending_change; // how far a change of the members has come
mod plan; // all settings of a run, drawn from its seed
mod profile; // profiles: which faults a seed may draw
mod programs; // versions of the program
mod queue; // the event queue
mod reached; // counts rare paths
mod recovery; // ends the faults: for a majority, then for all
mod replies; // checks replies to clients against all disks
mod report; // the results of a run
mod run; // runs a plan
mod schedule; // draws the faults of a plan
mod seconds; // virtual time as text
mod shrink; // finds a smaller plan that fails in the same way
mod stream; // independent random number streams
mod trace; // the events as text, and their digest
mod traffic; // counts messages and bytes between nodes
mod trigger; // faults that wait for a certain event
mod view; // the state of a node at one moment
mod watches; // judges the answers to watches
mod words; // frames as short text
mod workload; // the calls of clients
mod world; // the clock and the events

pub use bank::{Account, Change, accounts, transaction, transfer, wrong_total};
pub use cluster::{Agreement, CallId, ClerkId, Cluster, Conditions, DiskCopy, Limits, Outcome, Proposal, RequestId};
pub use contents::{COUNTER, STROKE, as_read, lengthen, long_len, shorten, word};
pub use effects::{Effect, Effects};
pub use failure::{Failure, FailureKind};
pub use fault::{Cut, Fault, Moment, Planned, Target};
pub use fault_kind::FaultKind;
pub use network_plan::{LinkQuality, NetworkPlan};
pub use plan::{ClockPlan, DiskPlan, Plan, Rest, Ticks};
pub use profile::{Profile, UnknownProfile};
pub use reached::{RARE_PATHS, Reached};
pub use report::Report;
pub use run::{Run, explain, repeat, run, run_twice};
pub use shrink::{Omissions, Shrunk, shrink};
pub use trace::Keep;
pub use traffic::Traffic;
pub use view::NodeView;
pub use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};
pub use workload::{Weights, Workload};
