//! The tools of the whole-system tests: real `kvnode` processes that are started, killed, paused
//! and queried; the real `kvcli`; and clients that write under load and record the result of every
//! request.
//!
//! It never uses the internals of a node, only the output of commands, sockets, log files and
//! `/proc`. It waits for conditions, not for time to pass.
//!
//! ```no_run
//! let mut cluster = tests::Cluster::start(3);
//! cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
//! let leader = cluster.leader();
//! cluster.kill(leader);
//! assert_eq!(cluster.kvcli(["get", "city"]).expect_code(0).stdout, b"Turin");
//! ```

pub mod browser; // Chromium, remote-controlled
pub mod cli; // a finished command, and assertions about it
pub mod client; // a Clerk with the outcomes that the tests distinguish
pub mod cluster; // clusters of real nodes
pub mod connections; // many connections to one node
pub mod disk; // a small disk for one node
pub mod dumps; // dumps during writes
pub mod firewall; // dropped packets
pub mod load; // clients that append, and the result of every append
pub mod lossy; // proxies that lose replies and delay requests
pub mod machine; // a machine with its own systemd
pub mod process; // child processes that end with the test
pub mod programs; // the binaries under test
pub mod proxied; // Python clients behind nginx, under faults
pub mod python; // Python with our package
pub mod raw; // a bare connection
pub mod site; // machines that are managed over SSH
pub mod status; // `kvcli status -o json`, read
pub mod strace; // system calls of a node, and delays in them
pub mod unique; // addresses and directories that no other test uses
pub mod values; // long values
pub mod wait; // conditions

pub use cli::CommandOutput;
pub use cluster::Cluster;
pub use launcher::{Node, ProcessState};
pub use page;
pub use status::Status;
pub use test_support::{host, saved};
pub use wait::{wait_for, wait_until};
