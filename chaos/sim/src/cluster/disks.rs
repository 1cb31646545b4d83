//! The disks of a scripted cluster.

use data::fake::Rot;
use data::limits::BLOCK_LEN;
use data::{Disk, DiskCall, Promised};

use super::{Cluster, or_panic};
use crate::faults::inject;
use crate::machine::SlowSyncs;
use crate::machine::disk::WatchedDisk;
use crate::report::failure;

/// A copy of a node's data directory, made by [`Cluster::copy_disk`].
pub struct DiskCopy(WatchedDisk);

impl Cluster {
    /// Uses up all free space on a node's disk, as another program might.
    pub fn fill_disk(&mut self, node: usize) {
        self.world.hosts[node].fill_disk(0);
    }

    /// Gives a disk this size.
    pub fn set_disk_bytes(&mut self, node: usize, bytes: u64) {
        self.world.hosts[node].disk.set_space(Some(bytes));
    }

    /// Lets a node's files grow by only `bytes` more, although its disk has free space.
    pub fn limit_by_quota(&mut self, node: usize, bytes: u64) {
        let disk = &self.world.hosts[node].disk;
        disk.set_quota(disk.used() + bytes);
    }

    /// Sets the sizes of a machine's memory and disk, as its node sees them from its next start on.
    pub fn set_machine(&mut self, node: usize, memory_bytes: u64, disk_bytes: u64) {
        self.world.plan.memory_bytes[node] = Some(memory_bytes);
        self.world.plan.disk_bytes[node] = Some(disk_bytes);
    }

    /// Gives a node's disk unlimited free space again.
    pub fn free_disk(&mut self, node: usize) {
        self.world.hosts[node].free_disk();
    }

    /// Makes every further sync of a node's disk take `sync_ms`.
    pub fn set_sync_ms(&mut self, node: usize, sync_ms: u64) {
        let plan = &mut self.world.hosts[node].disk_plan;
        plan.sync_us_min = 1000 * sync_ms;
        plan.sync_us_max = plan.sync_us_min;
        plan.spike_in = 0;
    }

    /// Makes the next sync of a node's disk take `stall_ms`.
    pub fn stall_disk(&mut self, node: usize, stall_ms: u64) {
        self.world.hosts[node].slow_syncs = SlowSyncs { remaining: 1, sync_us: 1000 * stall_ms };
    }

    /// Makes a node wait for every later request to its disk, as if the kernel refused AIO.
    pub fn refuse_aio(&mut self, node: usize) {
        self.world.hosts[node].disk_plan.is_blocking = true;
    }

    /// Gives the reads of a disk this latency from now on.
    pub fn set_read_ms(&mut self, node: usize, read_ms: u64) {
        self.world.hosts[node].disk_plan.speed.read_latency_us = 1000 * read_ms;
    }

    /// Returns the bytes that were read from this disk since the beginning.
    pub fn read_bytes(&self, node: usize) -> u64 {
        self.world.hosts[node].disk.usage().of(DiskCall::Read).bytes
    }

    /// Returns the number of reads from this disk since the beginning.
    pub fn read_count(&self, node: usize) -> u64 {
        self.world.hosts[node].disk.usage().of(DiskCall::Read).count
    }

    /// Damages `blocks` blocks in every file of a node that contains `text`, beginning at that
    /// text.
    ///
    /// # Panics
    ///
    /// Panics if no file contains the text, unless the disk is already damaged.
    pub fn damage(&mut self, node: usize, text: &[u8], rot: Rot, blocks: usize) {
        let host = &mut self.world.hosts[node];
        let disk = host.disk.fork();
        for path in disk.files() {
            if let Some(offset) = disk
                .content(&path)
                .and_then(|content| content.windows(text.len()).position(|bytes| bytes == text))
            {
                for block in 0..blocks {
                    host.disk.rot(&path, offset + block * BLOCK_LEN, rot, 1);
                }
                host.damage.get_or_insert_default();
            }
        }
        assert!(host.damage.is_some(), "no file has the text");
    }

    /// Leaves garbage after the last batch of a node that is down, as if a power cut had torn the
    /// next one.
    ///
    /// # Panics
    ///
    /// Panics if the node is up, or if its last segment is full.
    pub fn tear_log(&mut self, node: usize) {
        assert!(!self.is_up(node), "n{} is up", node + 1);
        let host = &self.world.hosts[node];
        let promised = Promised::read(&mut host.disk.fork(), &host.identity).expect("it is intact");
        let path = promised.segment.name.to_string();
        let content = host.disk.content(&path).expect("the segment exists");
        let end = data::written_len(&content);
        assert!(end < content.len(), "{path} is full");
        host.disk.rot(&path, end, Rot::GarbledBlock, 1);
    }

    /// Returns a copy of a node's data directory. The node may be running.
    pub fn copy_disk(&mut self, node: usize) -> DiskCopy {
        DiskCopy(self.world.hosts[node].disk.copy())
    }

    /// Replaces the data directory of a node that is down with an earlier copy. The copy may lack
    /// votes and entries that the node has acknowledged, so its peers may refuse it.
    ///
    /// # Panics
    ///
    /// Panics if the node is up.
    pub fn restore_disk(&mut self, node: usize, copy: DiskCopy) {
        assert!(!self.is_up(node), "n{} is up", node + 1);
        let host = &mut self.world.hosts[node];
        host.set_disk(host.identity.clone(), copy.0);
        host.wiped = true;
        self.world.checker.wiped(host.identity.node);
    }

    /// Deletes the data directory of a node, and initialises it again.
    ///
    /// # Panics
    ///
    /// Panics if the node is up, if a membership change is under way, or if the intact disks would
    /// be no majority.
    pub fn wipe(&mut self, node: usize) {
        assert!(!self.is_up(node), "n{} is up", node + 1);
        or_panic(failure::catch(|| inject::wipe(&mut self.world, node, None, 0)));
        assert!(self.world.hosts[node].wiped, "a majority would be wiped");
    }
}
