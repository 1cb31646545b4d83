//! `kvnode` processes on this machine: started, paused, killed and waited for. The demo, the tests
//! and `chaos` all use this.
//!
//! It never connects to a node and never reads its data. Use a client to get the status of a node.
//!
//! ```no_run
//! use launcher::{Node, find_program, free_addresses, spawn};
//!
//! let kvnode = find_program("kvnode")?;
//! let [client, peer] = free_addresses([127, 0, 0, 1].into(), 2)?[..] else {
//!     unreachable!("two were asked for")
//! };
//! let mut node = Node::new(
//!     &kvnode,
//!     "/tmp/demo".as_ref(),
//!     "n1",
//!     client.to_string(),
//!     peer.to_string(),
//! );
//! spawn(node.init_command(&format!("n1={peer}")))?.wait()?;
//! node.start(node.run_command(), spawn)?;
//! node.kill()?;
//! # std::io::Result::Ok(())
//! ```

mod address; // free ports
mod node; // one node and its process
mod program; // where programs are, and what they inherit
mod spawn; // children that die with this process

pub use address::free_addresses;
pub use node::{Node, ProcessState};
pub use program::{command, find_in_path, find_program};
pub use spawn::{describe_exit, signal, spawn};
