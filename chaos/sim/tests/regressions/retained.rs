//! The log is retained for a member or an archive that is behind, while that is affordable and
//! worth it.

use node::Bounds;
use raft::Index;
use sim::Cluster;
use wire::{ArchiveId, ArchiveOp, Op};

use crate::SEED;

/// A cluster with 6 MB of data and a short log, in which a follower has just gone down.
struct Outage {
    cluster: Cluster,
    leader: usize,
    absent: usize,
    /// The end of the absent member's log.
    last: Index,
}

impl Outage {
    fn new(node_count: usize) -> Outage {
        let bounds =
            Bounds { history_bytes_max: 100_000, log_entries_default: 40, ..Bounds::default() };
        let mut cluster = Cluster::in_cloud(SEED, node_count, bounds);
        let leader = cluster.one_leader();
        for number in 0..12 {
            cluster.write(leader, &Op::put(&[number], &vec![1; 500_000]));
            cluster.run_for_ms(100);
        }
        cluster.run_for_ms(1_000);
        let absent = (leader + 1) % node_count;
        let last = cluster.status(absent).last_log_index;
        cluster.kill(absent);
        Outage { cluster, leader, absent, last }
    }

    /// Returns the same cluster with all members up, and an archive that ends at `last`.
    fn of_archiver() -> Outage {
        let mut outage = Outage::new(3);
        outage.come_back();
        let position = outage.last;
        let report = ArchiveOp::Report {
            id: ArchiveId(1),
            position,
            age_ms: Some(0),
            lacks_base: false,
            target: b"t",
        };
        outage.cluster.write(outage.leader, &Op::Archive(report));
        outage
    }

    /// Writes this many values of 20 kB, one at a time.
    fn write(&mut self, count: u64) {
        for _ in 0..count {
            self.cluster.write(self.leader, &Op::put(b"k", &vec![1; 20_000]));
            self.cluster.run_for_ms(30);
        }
        self.cluster.run_for_ms(1_000);
        assert!(self.last < self.cluster.status(self.leader).snapshot_index);
    }

    fn is_retained_at(&self, node: usize) -> bool {
        self.cluster.status(node).first_log_index <= self.last.next()
    }

    /// Starts the absent member, and returns how many snapshots it has needed to catch up.
    fn come_back(&mut self) -> u64 {
        let installs = self.cluster.report().installs;
        let last = self.cluster.status(self.leader).commit_index;
        let node_count = self.cluster.size();
        self.cluster.start(self.absent);
        assert!(self.cluster.run_until(3_000, |cluster| cluster.nodes_past(last) == node_count));
        self.cluster.report().installs - installs
    }
}

#[test]
fn a_member_catches_up_from_the_retained_log_which_then_goes() {
    let mut outage = Outage::new(3);
    outage.write(100);
    assert_eq!(outage.come_back(), 0);
    outage.cluster.run_for_ms(500);
    assert!((0..3).all(|node| !outage.is_retained_at(node)));
}

#[test]
fn followers_retain_the_log_too_in_case_they_become_the_leader() {
    let mut outage = Outage::new(5);
    outage.write(100);
    let old = outage.leader;
    outage.cluster.kill(old);
    outage.leader = outage.cluster.one_leader();
    outage.cluster.start(old);
    assert_eq!(outage.come_back(), 0);
}

#[test]
fn a_member_that_is_down_gets_the_snapshot_once_that_is_less_to_read() {
    let mut outage = Outage::new(3);
    outage.write(150);
    assert!(outage.is_retained_at(outage.leader));
    outage.write(150);
    assert!(!outage.is_retained_at(outage.leader));
    assert_eq!(outage.come_back(), 1);
}

#[test]
fn the_retained_log_takes_only_a_part_of_the_free_space() {
    let mut outage = Outage::new(3);
    outage.write(150);
    let follower = (outage.leader + 2) % 3;
    let released_at = (1..60).rev().find(|mib| {
        outage.cluster.set_disk_bytes(follower, mib << 20);
        outage.cluster.run_for_ms(30);
        !outage.is_retained_at(follower)
    });
    assert!(released_at.is_some() && outage.is_retained_at(outage.leader));
    let status = outage.cluster.status(follower);
    assert!(
        status.first_log_index < status.snapshot_index,
        "space is not short, so the tail stays"
    );
}

#[test]
fn the_retained_log_goes_when_a_quota_stops_a_write() {
    let mut outage = Outage::new(5);
    outage.write(100);
    let follower = (outage.leader + 2) % 5;
    assert!(outage.is_retained_at(follower));
    outage.cluster.limit_by_quota(follower, 0);
    outage.write(60);
    assert!(!outage.is_retained_at(follower) && outage.is_retained_at(outage.leader));
}

#[test]
fn an_archive_gets_the_newest_log_that_fits_into_a_quarter_of_the_free_space() {
    let mut outage = Outage::of_archiver();
    let follower = outage.absent;
    outage.cluster.set_disk_bytes(follower, 64 << 20);
    outage.write(1_000);
    assert!(outage.is_retained_at(outage.leader) && !outage.is_retained_at(follower));
    let status = outage.cluster.status(follower);
    let retained_bytes = status.setup.archives[0].retained_bytes;
    let free_bytes = status.setup.disk_free_bytes.expect("it has a size");
    assert!((4 << 20..=free_bytes / 3).contains(&retained_bytes), "{retained_bytes} {free_bytes}");
}

#[test]
fn the_log_for_an_archive_goes_when_a_quota_stops_a_write() {
    let mut outage = Outage::of_archiver();
    outage.write(100);
    outage.cluster.limit_by_quota(outage.absent, 0);
    outage.write(60);
    assert_eq!(outage.cluster.status(outage.absent).setup.archives[0].retained_bytes, 0);
}

#[test]
fn the_leader_reports_an_archive_that_is_more_than_five_minutes_old() {
    let mut outage = Outage::of_archiver();
    let mut findings_after = |minutes: u64| {
        outage.cluster.run_for_ms(minutes * 60_000 + 1_000);
        let found = health::findings(&outage.cluster.status(outage.leader), Default::default());
        Vec::from_iter(found.iter().map(ToString::to_string).filter(|it| it.contains("archive")))
    };
    assert_eq!(findings_after(4), [""; 0]);
    let text = "archive 00000001 in t has ended 5 minutes ago; the nodes keep log for it, here \
                0MiB so far";
    assert_eq!(findings_after(1), [text]);
}

#[test]
fn an_archive_gets_older_while_all_nodes_are_down() {
    let Outage { mut cluster, .. } = Outage::of_archiver();
    cluster.run_for_ms(10_000);
    (0..3).for_each(|node| cluster.crash(node));
    cluster.run_for_ms(20_000);
    (0..3).for_each(|node| cluster.start(node));
    let leader = cluster.one_leader();
    cluster.run_for_ms(500);
    assert!(30_000 <= cluster.status(leader).setup.archives[0].age_ms);
}
