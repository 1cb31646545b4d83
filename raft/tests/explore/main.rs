//! Checks Raft's safety for every order of events, to a stated depth: a breadth-first search over
//! clusters of three real [`raft::Raft`] values.
//!
//! Random schedules find likely errors; this search finds every error within its depth. The network
//! is a multiset: any message in it may arrive next, at once or long after its term, repeatedly, or
//! never, which is a loss. A save may end at any time; a crash loses unsaved data; a timeout may
//! expire at any time. A *model* defines the start of a search and the number of events of each
//! kind.
//!
//! A node is a value and a step is a function of it, so each (state of a node, input) is computed
//! once, by raft itself, and looked up from then on: clusters are many, states of one node are few.
//! A cluster is three numbers of node states, the numbers of the messages in flight, the number of
//! a set of observations and what may still happen.
//!
//! After every step the search checks raft's own assertions and invariants, and the safety
//! properties of the whole cluster. The first violation ends it, with the shortest sequence of
//! events that leads there.

#[path = "../suite/disk.rs"]
mod disk; // what survives a crash, as in the other tests
mod models; // where searches begin, and what may happen in them
mod node; // one node on its disk: states and inputs
mod observations; // what has been true so far, and what follows from that
mod search; // breadth first, each cluster once
