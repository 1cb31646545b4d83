//! Starts, pauses, kills and waits for `kvnode` processes on this machine. The demo, the tests, the
//! benchmark and `chaos` all use this.
//!
//! It never connects to a node and never reads its data. Use a client to get the status of a node.
//!
//! ```no_run
//! let kvnode = launcher::find_program("kvnode")?;
//! let mut cluster = launcher::Cluster::on_free_ports(&kvnode, "/tmp/demo".as_ref(), 3)?;
//! cluster.init_all()?;
//! cluster.start_all()?;
//! cluster.nodes[0].kill()?;
//! # Ok::<(), launcher::Error>(())
//! ```

mod address; // free ports
mod cluster; // the nodes of one cluster
mod disks; // emulated disks
mod node; // one node and its process
mod program; // where programs are, and what they inherit
mod spawn; // children that die with this process

pub use address::free_addresses;
pub use cluster::{Cluster, Error};
pub use disks::Disks;
pub use node::{Node, ProcessState};
pub use program::{command, find_in_path, find_program};
pub use spawn::{describe_exit, signal, spawn};
