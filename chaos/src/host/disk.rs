//! The disks of the nodes, which can be slow, stall and lose power.
//!
//! With root, each node gets a real file system on a block device that chaos serves:
//!
//! ```text
//! node -> ext4 or XFS -> loop device -> FUSE file -> server (timing, write cache) -> image file
//! ```
//!
//! Every way to reach a disk ends there, so it works for any program. Without root, `calls` delays
//! the node's system calls instead, and there is no power to cut. Both use the same `timing`.

mod cache; // the writes that a power cut can lose
pub(crate) mod calls; // slow system calls, without root
pub(crate) mod device; // a node's block device, as chaos controls it
pub(crate) mod image; // the file that holds a file system, and the way of data into and out of it
pub(crate) mod lending; // disks for the nodes of another program
mod mount; // loop devices and mounts
pub(crate) mod server; // the process that serves a block device
pub(crate) mod timing; // how long a request takes
