//! Emulated disks for local nodes, which `chaos` serves.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};
use std::time::Duration;

use crate::{Node, command, spawn};

/// An emulated disk for each node of a cluster. They work for any program, and their content is
/// lost when this is dropped.
#[derive(Debug)]
pub struct Disks {
    lender: Child,
    orders: ChildStdin,
    are_devices: bool,
}

impl Disks {
    /// Moves the data directories of stopped nodes to disks that the program `chaos` serves.
    /// `speed` is as for `chaos run --disk`, or `None` for that of the machine's disk.
    ///
    /// # Errors
    /// If `chaos` cannot be started, or cannot create the disks. It prints the reason.
    pub fn attach(chaos: &Path, speed: Option<&str>, nodes: &mut [Node]) -> io::Result<Disks> {
        let mut lend = command(chaos);
        lend.args(["internal", "lend-disks"]).args(speed.map(|speed| format!("--speed={speed}")));
        lend.args(nodes.iter().map(|node| &node.data_dir));
        lend.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut lender = spawn(lend)?;
        let (Some(orders), Some(output)) = (lender.stdin.take(), lender.stdout.take()) else {
            unreachable!("both are piped")
        };
        let mut disks = Disks { lender, orders, are_devices: false };
        let mut lines = BufReader::new(output).lines();
        let mut next_line =
            || lines.next().ok_or_else(|| io::Error::other("chaos has made no disks"))?;
        disks.are_devices = next_line()?.parse().map_err(io::Error::other)?;
        for node in nodes {
            node.wrapper = next_line()?.split('\t').map(String::from).collect();
        }
        Ok(disks)
    }

    /// Whether they are block devices, which needs root. Otherwise system calls are delayed, and
    /// the nodes get no Linux AIO.
    pub fn are_devices(&self) -> bool {
        self.are_devices
    }

    /// Sets the extra time that each sync of a node's disk takes, also for those that are waiting.
    ///
    /// # Errors
    /// If `chaos` has ended.
    pub fn delay_syncs(&self, number: usize, delay: Duration) -> io::Result<()> {
        (&self.orders).write_all(format!("{number} {}\n", delay.as_micros()).as_bytes())
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        let _ = self.lender.kill();
        let _ = self.lender.wait();
    }
}
