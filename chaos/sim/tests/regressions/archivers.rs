//! Tests how much an archiver that follows the log slows the cluster down. All simulated disks
//! behave like cloud volumes.

use clerk::internal::Request;
use data::fake::Rot;
use node::Bounds;
use raft::{EntryHeader, Index};
use sim::{ClerkId, ClerkRequestId, Cluster};
use wire::{Op, Query, Reply};

use crate::SEED;

/// A client that follows the log at the pace of `kvarchive run`.
struct Archiver {
    clerk: ClerkId,
    /// The index of the last entry that this archiver has read.
    last: Index,
    pending: Option<ClerkRequestId>,
    due_ms: u64,
}

impl Archiver {
    /// Handles the reply to the pending request if it has arrived, and sends the next request if
    /// due.
    fn poll(&mut self, cluster: &mut Cluster) {
        if let Some(outcome) = self.pending.and_then(|pending| cluster.outcome(pending)) {
            let Ok(Reply::Log(page)) = outcome else { panic!("after {}: {outcome:?}", self.last) };
            let mut rest = &page.entries[..];
            while let Ok(header) = EntryHeader::decode(rest) {
                self.last = self.last.next();
                rest = &rest[header.meta(self.last).encoded_len()..];
            }
            let pause_ms = match page.entries.len() {
                _ if self.last == page.position => 200,
                0 => 5,
                _ => 0,
            };
            self.due_ms = cluster.now_ms() + pause_ms;
            self.pending = None;
        }
        if self.pending.is_none() && self.due_ms <= cluster.now_ms() {
            self.pending = Some(cluster.submit(self.clerk, log_after(self.last), 10_000));
        }
    }
}

fn log_after(after: Index) -> Request {
    Request::Read(Query::Log { after: Some(after) })
}

fn median(sorted: &[u64]) -> u64 {
    sorted[sorted.len() / 2]
}

/// A cluster of three nodes with its archivers.
struct Archived {
    cluster: Cluster,
    leader: usize,
    writer: ClerkId,
    archivers: Vec<Archiver>,
}

impl Archived {
    /// Creates a cluster with scrubbing turned off, so that no scrub adds to the disk reads.
    fn new() -> Archived {
        let bounds = Bounds { scrub_ticks: u32::MAX, ..Bounds::default() };
        let mut cluster = Cluster::in_cloud(SEED, 3, bounds);
        cluster.set_client_delay_us(1_000);
        let leader = cluster.one_leader();
        let writer = cluster.clerk_of(&[leader]);
        Archived { cluster, leader, writer, archivers: Vec::new() }
    }

    fn follower(&self, number: usize) -> usize {
        (self.leader + number) % 3
    }

    fn position(&self) -> Index {
        self.cluster.status(self.leader).applied_index
    }

    /// Adds an archiver that reaches only `node`, and wants the entries after `last`.
    fn add_archiver(&mut self, node: usize, last: Index) {
        let clerk = self.cluster.clerk_of(&[node]);
        self.cluster.reach_only(clerk, &[node]);
        self.archivers.push(Archiver { clerk, last, pending: None, due_ms: 0 });
    }

    fn run_for_ms(&mut self, ms: u64) {
        for _ in 0..ms {
            for archiver in &mut self.archivers {
                archiver.poll(&mut self.cluster);
            }
            self.cluster.run_for_ms(1);
        }
    }

    /// Writes a value of `len` bytes every `every_ms` for `ms` milliseconds, and returns the sorted
    /// latencies in milliseconds.
    fn write_for_ms(&mut self, ms: u64, every_ms: u64, len: usize) -> Vec<u64> {
        let value = vec![1; len];
        let mut pending = Vec::new();
        let mut latencies_ms = Vec::new();
        let mut now_ms = 0;
        while now_ms < ms || !pending.is_empty() {
            if now_ms < ms && now_ms % every_ms == 0 {
                // The simulator's checks are slow for a key with thousands of changes.
                let key = format!("k{}", now_ms / 100);
                let put = Op::put(key.as_bytes(), &value).into();
                pending.push(self.cluster.submit(self.writer, put, 10_000));
            }
            self.run_for_ms(1);
            now_ms += 1;
            pending.retain(|write| {
                let Some(outcome) = self.cluster.outcome(*write) else { return true };
                assert!(outcome.is_ok(), "{outcome:?}");
                latencies_ms.extend(self.cluster.latency_ms(*write));
                false
            });
        }
        latencies_ms.sort_unstable();
        latencies_ms
    }

    #[track_caller]
    fn assert_all_have_read(&self, position: Index) {
        let lasts = Vec::from_iter(self.archivers.iter().map(|archiver| archiver.last));
        assert!(lasts.iter().all(|last| position <= *last), "at {lasts:?} instead of {position}");
    }
}

#[test]
fn archivers_that_keep_up_cause_no_disk_reads() {
    let mut archived = Archived::new();
    let nodes = [archived.leader, archived.leader, archived.follower(1)];
    for node in nodes {
        archived.add_archiver(node, archived.position());
        archived.run_for_ms(70);
    }
    let read_before = nodes.map(|node| archived.cluster.read_bytes(node));
    archived.write_for_ms(3_000, 10, 100);
    archived.run_for_ms(300);
    archived.assert_all_have_read(archived.position());
    assert_eq!(nodes.map(|node| archived.cluster.read_bytes(node)), read_before);
}

/// One follower is killed, so every write waits for the other, which reads its disk for the
/// archiver. That follower must leave time for writes, although their clients talk only to the
/// leader.
#[test]
fn writes_stay_fast_while_a_follower_reads_its_disk_for_a_lagging_archiver() {
    let mut archived = Archived::new();
    let start = archived.position();
    archived.write_for_ms(1_000, 20, 200_000);
    archived.cluster.kill(archived.follower(2));
    archived.cluster.set_read_ms(archived.follower(1), 50);
    archived.add_archiver(archived.follower(1), start);
    let latencies_ms = archived.write_for_ms(1_500, 10, 100);
    assert!(start < archived.archivers[0].last);
    assert!(median(&latencies_ms) <= 20, "{latencies_ms:?}");
}

/// The test needs no assertion about the reads, because the simulator itself fails if one turn of a
/// node's event loop waits for many disk reads.
#[test]
fn a_node_spreads_its_disk_reads_for_many_lagging_archivers_over_several_turns() {
    let mut archived = Archived::new();
    let start = archived.position();
    archived.write_for_ms(1_000, 20, 200_000);
    archived.run_for_ms(1_500);
    for number in 0..5 {
        archived.add_archiver(archived.leader, Index(start.0 + 10 * number));
    }
    archived.run_for_ms(4_000);
    archived.assert_all_have_read(archived.position());
}

/// Checks that an archiver that starts 5 s behind the leader catches up, and hardly delays writes.
/// A value of `len` bytes is written every `every_ms`, and a disk read at the leader takes
/// `read_ms`.
fn catch_up_beside_writes(read_ms: u64, every_ms: u64, len: usize) {
    let mut archived = Archived::new();
    let term = archived.cluster.term(archived.leader);
    let start = archived.position();
    let alone_ms = archived.write_for_ms(5_000, every_ms, len);
    archived.cluster.set_read_ms(archived.leader, read_ms);
    archived.add_archiver(archived.leader, start);
    let beside_ms = archived.write_for_ms(6_000, every_ms, len);
    let end = archived.position();
    archived.write_for_ms(400, every_ms, len);
    archived.assert_all_have_read(end);
    assert_eq!(archived.cluster.term(archived.leader), term);
    let longest = |latencies_ms: &[u64]| latencies_ms[latencies_ms.len() - 1];
    assert!(median(&beside_ms) <= median(&alone_ms) + 2, "{beside_ms:?}");
    assert!(longest(&beside_ms) <= longest(&alone_ms) + read_ms + 20, "{beside_ms:?}");
}

#[test]
#[ignore = "full tier"]
fn an_archiver_catches_up_beside_heavy_writes_without_slowing_them() {
    catch_up_beside_writes(1, 1, 4_000);
}

#[test]
#[ignore = "full tier"]
fn an_archiver_catches_up_beside_writes_although_disk_reads_are_slow() {
    catch_up_beside_writes(50, 10, 16_000);
}

#[test]
fn an_archiver_does_not_slow_the_catch_up_of_a_follower_in_an_idle_cluster() {
    let mut archived = Archived::new();
    let behind = archived.follower(1);
    archived.cluster.kill(behind);
    archived.write_for_ms(1_000, 20, 200_000);
    let position = archived.position();
    archived.add_archiver(archived.leader, position);
    archived.run_for_ms(1_000);
    archived.cluster.set_read_ms(archived.leader, 50);
    archived.cluster.start(behind);
    // The 50 reads take under 3 s, and ten times as long with pauses.
    archived.run_for_ms(4_000);
    assert_eq!(archived.cluster.nodes_past(position), 3, "{}", archived.cluster.describe());
}

#[test]
fn an_entry_that_is_damaged_on_one_node_is_read_from_another() {
    const VALUE: &[u8] = b"only on disk";
    let Archived { mut cluster, leader, .. } = Archived::new();
    let before = cluster.status(leader).applied_index;
    let clerk = cluster.clerk_of(&[leader, (leader + 1) % 3]);
    cluster.done(clerk, Op::put(b"k", VALUE).into());
    cluster.run_for_ms(100);
    cluster.damage(leader, VALUE, Rot::FlippedBit, 1);
    // Each node first replies without entries, and then reads them from its disk.
    assert!((0..4).any(|_| {
        let Reply::Log(page) = cluster.done(clerk, log_after(before)) else { panic!("no page") };
        page.entries.windows(VALUE.len()).any(|bytes| bytes == VALUE)
    }));
    // The leader was asked first, and has noticed the damage.
    assert!(cluster.run_until(5_000, |cluster| cluster.status(leader).setup.repairs == 1));
}
