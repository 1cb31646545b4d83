//! Tests how much one impaired member delays the clients, alone and together with a second event.
//! All disks are cloud volumes.

use node::Bounds;
use sim::{Cluster, RequestId};
use strum::VariantArray;
use wire::{MemberChange, NewLease, Op, Reply, Request};

use crate::{SEED, health_findings};

/// The way in which one follower is impaired.
#[derive(Clone, Copy, PartialEq, Debug, VariantArray)]
enum Trouble {
    Down,
    Paused,
    SlowDisk,
    ThinLink,
    /// The follower was down, and starts just before the test's second disturbance (`Event`).
    CatchingUp,
    /// The follower is down, and lookups of its name hang.
    NoName,
}

/// A second event that hits the cluster while one follower is impaired.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Nothing,
    LeaderKilled,
    LeaderPaused,
    /// A healthy follower restarts.
    Restart,
    MemberRemoved,
    Snapshot,
}

/// Each disturbance, with the longest stall of writes in milliseconds that it may cause if all
/// members are otherwise healthy.
const EVENTS: [(Event, u64); 6] = [
    (Event::Nothing, 60),
    (Event::LeaderKilled, 200),
    (Event::LeaderPaused, 700),
    (Event::Restart, 60),
    (Event::MemberRemoved, 60),
    (Event::Snapshot, 60),
];

/// The time that a split vote adds to an election: the longest election timeout.
const SPLIT_VOTE_MS: u64 = 600;
const SLOW_SYNC_MS: u64 = 1_000;
const THIN_LINK_BYTES_PER_MS: u64 = 250;
/// The length of a large value, which is still in transit on a low-bandwidth link when the test's
/// `Event` hits the cluster.
const UPLOAD_LEN: usize = 500_000;
/// The time between two writes. Each is saved alone, and so takes a whole block of the log.
const WRITE_EVERY_MS: u64 = 5;
const WRITES_BEFORE_EVENT: u64 = 2_000;
const FOR_EVER_MS: u64 = 1_000_000;

/// The most that an idle node may read from its disk. It only scrubs its files, at 256 KiB in 100
/// ms.
const IDLE_READ_BYTES_PER_S_MAX: u64 = 2_700_000;
/// The most traffic that an idle cluster may have. It only exchanges heartbeats.
const IDLE_TRAFFIC_BYTES_PER_S_MAX: u64 = 20_000;

/// One test case: a cluster size, an impaired follower and a second event.
#[derive(Clone, Copy, Debug)]
struct Row {
    node_count: usize,
    trouble: Trouble,
    event: Event,
}

impl Row {
    /// Returns how many milliseconds longer writes may stall in this case because the majority
    /// needs the impaired follower, or `None` if no majority remains.
    fn extra_ms(self) -> Option<u64> {
        let loses_healthy_member = match self.event {
            Event::LeaderKilled | Event::LeaderPaused | Event::Restart => true,
            Event::MemberRemoved => self.trouble == Trouble::SlowDisk,
            Event::Nothing | Event::Snapshot => false,
        };
        match self.trouble {
            _ if self.node_count > 3 || !loses_healthy_member => Some(0),
            // The member reads its log, and is back.
            _ if self.event == Event::Restart => Some(300),
            Trouble::Down | Trouble::Paused | Trouble::NoName => None,
            // The upload takes six syncs, because it needs a new segment of the log. Three more are
            // for the vote, two for entries, and three for other files.
            Trouble::SlowDisk => Some(14 * SLOW_SYNC_MS),
            Trouble::ThinLink => Some(UPLOAD_LEN as u64 / THIN_LINK_BYTES_PER_MS + 500),
            Trouble::CatchingUp => Some(600),
        }
    }

    /// Runs the case, and returns a description of each bound that the cluster exceeded.
    fn run(self, gap_ms_max: u64) -> Vec<String> {
        let mut bounds = Bounds::default();
        if self.event == Event::Snapshot {
            bounds.log_entries_default = WRITES_BEFORE_EVENT + 100;
            bounds.history_bytes_max = 100_000; // otherwise it would delay the snapshot
        }
        let mut cluster = Cluster::in_cloud(SEED, self.node_count, bounds);
        let leader = cluster.one_leader();
        // The first follower is also the first that the others dial.
        let followers = Vec::from_iter((0..self.node_count).filter(|node| *node != leader));
        self.begin_trouble(&mut cluster, leader, followers[0]);
        let term = |cluster: &Cluster| cluster.status(followers[1]).term.0;
        let term_before = term(&cluster);
        let change = self.begin_event(&mut cluster, leader, &followers);
        let gap_ms = longest_gap_ms(&mut cluster, gap_ms_max + 2_000);
        // Two followers may time out together. Whether they do depends on the seed.
        let was_split = self.event == Event::LeaderPaused && term_before + 1 < term(&cluster);
        let gap_ms_max = gap_ms_max + if was_split { SPLIT_VOTE_MS } else { 0 };

        let mut wrong = idle_costs(&mut cluster);
        if gap_ms_max < gap_ms {
            wrong.push(format!("no write for {gap_ms} ms, and the bound is {gap_ms_max}"));
        }
        if let Some(reply) = change.map(|change| cluster.reply(change))
            && !matches!(reply, Some(Reply::Changed { .. }))
        {
            wrong.push(format!("the removal ends with {reply:?}"));
        }
        assert!(self.event != Event::Snapshot || cluster.report().snapshots > 0);
        wrong
    }

    fn begin_trouble(self, cluster: &mut Cluster, leader: usize, node: usize) {
        match self.trouble {
            Trouble::Down | Trouble::CatchingUp => cluster.kill(node),
            Trouble::Paused => cluster.pause(node, FOR_EVER_MS),
            Trouble::SlowDisk => cluster.set_sync_ms(node, SLOW_SYNC_MS),
            Trouble::ThinLink => cluster.set_bytes_per_ms(node, THIN_LINK_BYTES_PER_MS),
            Trouble::NoName => {
                cluster.lose_name(node);
                cluster.kill(node);
            }
        }
        longest_gap_ms(cluster, WRITES_BEFORE_EVENT * WRITE_EVERY_MS);
        if self.trouble == Trouble::CatchingUp {
            cluster.start(node);
        }
        cluster.write(leader, &Op::put(b"upload", &vec![1; UPLOAD_LEN]));
        cluster.run_for_ms(30);
    }

    /// Triggers the event. Returns the request for a membership change, if the event is one.
    fn begin_event(
        self,
        cluster: &mut Cluster,
        leader: usize,
        followers: &[usize],
    ) -> Option<RequestId> {
        match self.event {
            Event::Nothing | Event::Snapshot => {}
            Event::LeaderKilled => cluster.kill(leader),
            Event::LeaderPaused => cluster.pause(leader, FOR_EVER_MS),
            Event::Restart => {
                cluster.kill(followers[1]);
                cluster.start(followers[1]);
            }
            Event::MemberRemoved => {
                // A slow voter can stand in for a healthy one. The other troubled members cannot.
                let removed = followers[usize::from(self.trouble == Trouble::SlowDisk)];
                let change =
                    MemberChange::Remove { name: format!("n{}", removed + 1), force: false };
                let known = cluster.status(leader).applied_index;
                let request = Request::ChangeMembers { tried_after: None, change, known };
                return Some(cluster.request(leader, request));
            }
        }
        None
    }
}

/// Sends writes to the leader for this long, and returns the longest time in which none succeeded.
pub(crate) fn longest_gap_ms(cluster: &mut Cluster, for_ms: u64) -> u64 {
    let mut pending = Vec::new();
    let mut written_ms = cluster.now_ms();
    let mut gap_ms = 0;
    for _ in 0..for_ms / WRITE_EVERY_MS {
        let leader = cluster.leader().filter(|leader| !cluster.is_blocked(*leader));
        pending.extend(leader.map(|leader| cluster.write(leader, &Op::put(b"k", b"v"))));
        cluster.run_for_ms(WRITE_EVERY_MS);
        gap_ms = gap_ms.max(cluster.now_ms() - written_ms);
        if pending.iter().any(|write| matches!(cluster.reply(*write), Some(Reply::Written(_)))) {
            written_ms = cluster.now_ms();
        }
        pending.retain(|write| cluster.reply(*write).is_none());
    }
    gap_ms
}

/// Lets the cluster come to rest, and returns the bounds on reads and traffic that it then exceeds.
fn idle_costs(cluster: &mut Cluster) -> Vec<String> {
    const MEASURED_S: u64 = 3;
    cluster.run_for_ms(8_000);
    let read_before = Vec::from_iter((0..cluster.size()).map(|node| cluster.read_bytes(node)));
    let sent_before = cluster.traffic().bytes;
    cluster.run_for_ms(1_000 * MEASURED_S);
    let mut wrong = Vec::new();
    for (node, before) in read_before.into_iter().enumerate() {
        let bytes_per_s = (cluster.read_bytes(node) - before) / MEASURED_S;
        if IDLE_READ_BYTES_PER_S_MAX < bytes_per_s {
            wrong.push(format!("the idle n{} reads {bytes_per_s} bytes a second", node + 1));
        }
    }
    let bytes_per_s = (cluster.traffic().bytes - sent_before) / MEASURED_S;
    if IDLE_TRAFFIC_BYTES_PER_S_MAX < bytes_per_s {
        wrong.push(format!("the idle nodes send {bytes_per_s} bytes a second"));
    }
    wrong
}

fn check_rows(node_count: usize, troubles: &[Trouble], events: &[(Event, u64)]) {
    let mut wrong = Vec::new();
    for &trouble in troubles {
        for &(event, gap_ms) in events {
            let row = Row { node_count, trouble, event };
            let Some(extra_ms) = row.extra_ms() else { continue };
            wrong.extend(row.run(gap_ms + extra_ms).iter().map(|what| format!("{row:?}: {what}")));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn a_member_that_is_down_causes_no_write_stalls_or_idle_load() {
    check_rows(3, &[Trouble::Down], &EVENTS[..1]);
}

#[test]
#[ignore = "full tier"]
fn three_members_with_an_impaired_follower_write_as_fast_as_the_remaining_majority_allows() {
    check_rows(3, Trouble::VARIANTS, &EVENTS);
}

#[test]
#[ignore = "full tier"]
fn five_members_with_an_impaired_follower_write_as_fast_as_the_remaining_majority_allows() {
    check_rows(5, Trouble::VARIANTS, &EVENTS);
}

#[test]
#[ignore = "full tier"]
fn a_member_catches_up_after_a_long_outage_without_stalling_writes() {
    // The log is long enough for the first outage, and the second one needs a snapshot.
    for (write_count, installs) in [(5_000, 0), (30_000, 1)] {
        let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
        let leader = cluster.one_leader();
        let absent = (leader + 1) % 3;
        cluster.kill(absent);
        let away_gap_ms = longest_gap_ms(&mut cluster, write_count * WRITE_EVERY_MS);
        cluster.start(absent);
        let back_gap_ms = longest_gap_ms(&mut cluster, 10_000);
        assert!(away_gap_ms.max(back_gap_ms) <= 60, "{away_gap_ms} and {back_gap_ms} ms");
        assert!(cluster.status(leader).commit_index.0 < cluster.status(absent).commit_index.0 + 10);
        assert_eq!(cluster.report().installs, installs);
    }
}

#[test]
#[ignore = "full tier"]
fn lagging_members_reduce_their_lag_although_the_leader_reads_its_disk_slowly() {
    let mut cluster = Cluster::in_cloud(SEED, 5, Bounds::default());
    let leader = cluster.one_leader();
    let absent = [(leader + 1) % 5, (leader + 2) % 5];
    let write_for_5_s = |cluster: &mut Cluster| {
        for _ in 0..500 {
            cluster.write(leader, &Op::put(b"k", &vec![1; 16_000]));
            cluster.run_for_ms(10);
        }
    };
    for node in absent {
        cluster.kill(node);
        write_for_5_s(&mut cluster);
    }
    cluster.set_read_ms(leader, 50);
    for node in absent {
        cluster.start(node);
    }
    write_for_5_s(&mut cluster);
    let ahead = cluster.status(leader).commit_index.0;
    let behind = cluster.status(absent[0]).commit_index.0;
    assert!(ahead < behind + 700, "it lacked 1,000 entries, and is now at {behind} of {ahead}");
    assert_eq!(cluster.report().installs, 0);
}

#[test]
#[ignore = "full tier"]
fn a_snapshot_transfer_keeps_ahead_of_heavy_writers_although_reads_are_slow() {
    let Lagging { mut cluster, leader, behind } = with_absent_member();
    cluster.set_read_ms(leader, 50);
    cluster.start(behind);
    for _ in 0..30 {
        cluster.write(leader, &Op::put(b"upload", &vec![1; UPLOAD_LEN]));
        cluster.run_for_ms(50);
    }
    assert_eq!(cluster.report().installs, 1);
}

#[test]
#[ignore = "full tier"]
fn leases_expire_while_commits_are_slow_but_steady() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    cluster.write(leader, &Op::put_leased(b"leased", b"v", NewLease::Ttl { ttl_ms: 5_000 }));
    cluster.run_for_ms(100);
    cluster.kill((leader + 1) % 3);
    cluster.set_bytes_per_ms((leader + 2) % 3, 1_000);
    // Each of these uploads waits for a second, behind the others.
    let mut uploads = Vec::new();
    for _ in 0..800 {
        uploads.retain(|upload| cluster.reply(*upload).is_none());
        if uploads.len() < 10 {
            uploads.push(cluster.write(leader, &Op::put(b"upload", &vec![1; 100_000])));
        }
        cluster.run_for_ms(10);
    }
    assert!(cluster.peek(leader, b"leased").is_none());
}

#[test]
fn a_member_whose_name_does_not_resolve_is_dialled_at_its_last_address() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    let nameless = (leader + 1) % 3;
    cluster.lose_name(nameless);
    cluster.kill(nameless);
    cluster.run_for_ms(15_000);
    cluster.start(nameless);
    assert!(cluster.run_until(500, |cluster| cluster.has_connection(leader, nameless)));
}

#[test]
fn slow_disk_reads_for_catch_up_leave_half_of_the_time_to_writers_and_are_reported() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    let absent = (leader + 1) % 3;
    cluster.kill(absent);
    longest_gap_ms(&mut cluster, 10_000);
    cluster.set_read_ms(leader, 100);
    cluster.start(absent);
    let reads_before = cluster.read_count(leader);
    longest_gap_ms(&mut cluster, 1_400);
    let read_count = cluster.read_count(leader) - reads_before;
    assert!((5..=8).contains(&read_count), "{read_count} reads of 100 ms in 1.4 s");
    assert!(health_findings(&cluster, leader).starts_with("its disk is slow: a read takes 1"));
    assert_eq!(health_findings(&cluster, (leader + 2) % 3), "");
    let last = cluster.status(leader).commit_index;
    assert!(cluster.run_until(8_000, |cluster| cluster.nodes_past(last) == 3));
}

/// A cluster in which the follower `behind` needs a snapshot.
struct Lagging {
    cluster: Cluster,
    leader: usize,
    behind: usize,
}

/// Returns a cluster with its leader, and a follower that is down and will need a snapshot of 4 MB.
fn with_absent_member() -> Lagging {
    let bounds =
        Bounds { log_bytes_default: 128 << 10, history_bytes_max: 100_000, ..Bounds::default() };
    let mut cluster = Cluster::in_cloud(SEED, 3, bounds);
    let leader = cluster.one_leader();
    let behind = (leader + 1) % 3;
    cluster.kill(behind);
    for number in 0..20 {
        cluster.write(leader, &Op::put(&[number % 8], &vec![1; UPLOAD_LEN]));
        cluster.run_for_ms(100);
    }
    Lagging { cluster, leader, behind }
}

/// Returns a cluster with its leader, and a follower that has begun to receive a snapshot over a
/// thin link.
fn with_transfer() -> Lagging {
    let Lagging { mut cluster, leader, behind } = with_absent_member();
    cluster.set_bytes_per_ms(behind, 100);
    cluster.start(behind);
    cluster.run_for_ms(4_000);
    assert!(cluster.status(behind).setup.awaited_snapshot.is_some());
    Lagging { cluster, leader, behind }
}

#[test]
#[ignore = "full tier"]
fn writes_of_any_length_pass_while_a_member_catches_up_over_a_thin_link() {
    let Lagging { mut cluster, leader, .. } = with_transfer();
    let first = cluster.status(leader).first_log_index;
    for _ in 0..30 {
        let upload = cluster.write(leader, &Op::put(b"upload", &vec![1; UPLOAD_LEN]));
        assert!(longest_gap_ms(&mut cluster, 200) <= 60);
        assert!(matches!(cluster.reply(upload), Some(Reply::Written(_))));
    }
    assert!(first < cluster.status(leader).first_log_index, "a newer snapshot is less to send");
}

#[test]
#[ignore = "full tier"]
fn a_member_is_reported_while_it_is_slower_than_the_writers() {
    let Lagging { mut cluster, leader, .. } = with_transfer();
    let mut is_reported_after = |value_len| {
        for _ in 0..210 {
            cluster.write(leader, &Op::put(b"k", &vec![1; value_len]));
            cluster.run_for_ms(100);
        }
        health_findings(&cluster, leader).contains("slower than the writers")
    };
    assert_eq!([2_000, 20_000, 2_000].map(&mut is_reported_after), [false, true, false]);
    let last = cluster.status(leader).commit_index;
    assert!(cluster.run_until(60_000, |cluster| cluster.nodes_past(last) == 3));
    assert_eq!(cluster.report().installs, 1);
}

#[test]
#[ignore = "full tier"]
fn a_member_is_not_called_slow_for_the_time_in_which_it_was_down() {
    let Lagging { mut cluster, leader, behind } = with_absent_member();
    for step in 0..100 {
        if step == 60 {
            cluster.set_bytes_per_ms(behind, 400);
            cluster.start(behind);
        }
        cluster.write(leader, &Op::put(b"k", &vec![1; 20_000]));
        cluster.run_for_ms(100);
    }
    assert!(cluster.status(behind).setup.awaited_snapshot.is_some());
    assert!(!health_findings(&cluster, leader).contains("slower than the writers"));
}

#[test]
#[ignore = "full tier"]
fn a_member_gains_on_writers_that_keep_the_disks_busy() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    let absent = (leader + 1) % 3;
    let mut uploads = Vec::new();
    let mut write_for_ms = |cluster: &mut Cluster, ms| {
        for _ in 0..ms {
            uploads.retain(|upload| cluster.reply(*upload).is_none());
            if uploads.len() < 4 {
                uploads.push(cluster.write(leader, &Op::put(b"upload", &vec![1; 100_000])));
            }
            cluster.run_for_ms(1);
        }
        cluster.status(leader).commit_index.0
    };
    cluster.set_sync_ms(leader, 20);
    cluster.set_sync_ms((leader + 2) % 3, 20);
    cluster.kill(absent);
    let lag = write_for_ms(&mut cluster, 3_000);
    cluster.set_read_ms(leader, 200);
    cluster.start(absent);
    let committed = write_for_ms(&mut cluster, 6_000);
    let behind = cluster.status(absent).last_log_index.0;
    assert!(committed < behind + lag / 4, "it lacked {lag}, and is now at {behind} of {committed}");
}

#[test]
fn leases_stop_as_soon_as_commits_need_a_member_that_is_far_behind() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    let [behind, healthy] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.kill(behind);
    for _ in 0..20 {
        cluster.write(leader, &Op::put(b"upload", &vec![1; 2 * UPLOAD_LEN]));
        cluster.run_for_ms(40);
    }
    cluster.set_bytes_per_ms(behind, 1_000);
    cluster.set_sync_ms(behind, 150); // which raises the timeouts once it is needed
    cluster.start(behind);
    cluster.run_for_ms(3_000);
    cluster.write(leader, &Op::put_leased(b"leased", b"v", NewLease::Ttl { ttl_ms: 400 }));
    cluster.run_for_ms(50);
    cluster.kill(healthy);
    cluster.run_for_ms(4_000);
    let write = cluster.write(leader, &Op::put(b"k", b"v"));
    cluster.start(healthy);
    assert!(cluster.run_until(2_000, |cluster| cluster.reply(write).is_some()));
    assert!(cluster.peek(leader, b"leased").is_some());
}

#[test]
#[ignore = "full tier"]
fn leases_do_not_expire_while_commits_wait_for_a_snapshot_transfer() {
    let Lagging { mut cluster, leader, .. } = with_transfer();
    cluster.write(leader, &Op::put_leased(b"leased", b"v", NewLease::Ttl { ttl_ms: 3_000 }));
    cluster.run_for_ms(100);
    cluster.kill((leader + 2) % 3);
    cluster.run_for_ms(10_000);
    cluster.start((leader + 2) % 3);
    cluster.run_for_ms(1_000);
    assert!(cluster.peek(leader, b"leased").is_some());
    cluster.run_for_ms(3_000);
    assert!(cluster.peek(leader, b"leased").is_none());
}
