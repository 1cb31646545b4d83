//! A replica of kvraft without its sockets: the replicated state, the member of a Raft group, and
//! the pending requests.
//!
//! A [`Node`] has no clock (the caller passes the time), no thread and no socket, and uses files
//! only through `data::Store`. `clippy.toml` beside the manifest forbids them. The program `kvnode`
//! puts an event loop around it; the simulator runs it with a virtual clock, network and disk.

mod checked_entry; // entries from a leader, checked before they are appended
pub mod clock; // time as ticks
mod config; // the configuration of a node
mod counters; // for `status` and the metrics
mod drive; // sending, saving, applying and replying, in order
mod error; // errors that stop a node
mod event; // events to log
#[cfg(test)]
mod fixture; // one node for tests
pub mod limits; // bounds, with their reasons
pub mod link; // outgoing connections, without their sockets
mod max_tree; // a search tree for watched ranges and deleted keys
pub mod metrics; // for Prometheus
pub mod names; // the addresses of host names
mod new_cluster; // the data of one member, or of a backup, as the beginning of a new cluster
mod node; // the whole node, without sockets
mod other_clusters; // nodes of other clusters
mod outbox; // where a node sends messages and replies
mod peers; // frames from peers
mod replay; // the state of the past, from a base and the entries after it
mod replica; // one member of a Raft group
mod requests; // requests of clients, pending and answered
mod state; // the replicated state
mod status; // the reply to a status request
mod stop; // a planned stop
mod stored; // the data directory at a start
pub mod turn; // one turn of the event loop
pub mod work; // how much one turn may do

pub use config::{MaxLogBytes, NodeConfig};
pub use error::{NodeError, SnapshotContentError, TooOld};
pub use event::Event;
pub use limits::{Bounds, LINK_OUTPUT_BYTES_MAX};
pub use link::PeerLinks;
pub use new_cluster::Survivor;
pub use node::Node;
pub use outbox::Outbox;
pub use replay::Replay;
pub use requests::audit::AuditRecord;
pub use requests::request_id::ClientId;
pub use requests::{audit, shares};
pub use state::idempotency::KeyRefusal;
pub use state::members::first_entry;
pub use state::{Applied, Change, State, WriteResult};
pub use status::ProcessStatus;
pub use stop::StopStatus;
pub use stored::Stored;
pub use wire::Credentials;
