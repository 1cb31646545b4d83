//! A replica of kvraft. [`Node`] is the replica without its sockets: the replicated state, the member of a Raft group, and the pending requests. It
//! has no clock (the caller passes the time), no thread and no socket, and uses files only through `data::Store`. The simulator runs it with a
//! virtual clock and disk. Around it are the event loop and the command line of the program `kvnode`.

// The node.
mod checked_entry; // entries from a leader, checked before they are appended
mod config; // the configuration of a node
mod counters; // for `status` and the metrics
mod drive; // sending, saving, applying and replying, in order
mod error; // errors that stop a node
mod event; // events to log
#[cfg(test)]
mod fixture; // one node for tests
pub mod limits; // bounds, with their reasons
mod metrics; // for Prometheus
mod new_cluster; // the data of one member, or of a backup, as the beginning of a new cluster
mod node; // the whole node, without sockets
mod outbox; // where a node sends messages and replies
mod peers; // frames from peers
mod replica; // one member of a Raft group
mod requests; // requests of clients, pending and answered
mod state; // the replicated state
mod status; // the reply to a status request
pub mod turn; // one turn of the event loop

// The program.
mod apply_trace; // `--apply-trace`
mod audit_log; // `--audit-log`
mod certs; // `kvnode certs`
mod config_file; // the file of `--config`
mod dev; // `kvnode dev`
mod dump; // `kvnode dump`
mod exit; // exit codes
mod first_admin; // `--admin-token-file`
mod first_position; // where a restored or recovered cluster begins
mod first_start; // `kvnode run` with an empty directory
mod init; // `kvnode init`
mod join; // `kvnode init --join`
mod journal; // log lines for systemd, with fields
mod loading; // refuses clients while the data is loaded
mod logging; // log lines on stderr
mod memory; // the default of `--max-data-bytes`
mod notify; // messages to the service manager
mod port_owner; // which process uses a port
mod program; // subcommands and exit codes
mod recover; // `kvnode recover`
mod restore; // `kvnode restore`
mod run; // `kvnode run`
mod server; // the event loop
mod settings; // `kvnode config`, and rules for several settings together
mod signals; // signals as events

pub use config::{MaxLogBytes, NodeConfig};
pub use error::{ImageError, NodeError, TooOld};
pub use event::Event;
pub use limits::Bounds;
pub use new_cluster::Survivor;
pub use node::Node;
pub use outbox::Outbox;
pub use program::{definition, main};
pub use replica::repair::PROTECTED_LEVEL;
pub use requests::audit::AuditRecord;
pub use requests::request_id::ClientId;
pub use server::limits::LINK_OUTPUT_BYTES_MAX;
pub use server::peer_links::PeerLinks;
pub use server::{clock, link};
pub use state::members::first_entry;
pub use state::{Applied, Change, State, WriteResult};
pub use wire::Credentials;
