//! The lab cases T-B, T-C, T-N20 to T-N25: puts and scans. A client's scans must show exactly its
//! puts, with the network and node faults of the labs.

use clerk::Range;
use clerk::internal::Request;
use sim::{ClerkId, Cluster, Conditions, Limits};
use test_support::effort;
use wire::{Op, Reply, WriteOutcome};

use crate::clients::{Behaviour, Clients, check_quiet, get_by, put_by, reliable, token, written};
use crate::under_seeds;

/// An upper bound on the length in bytes of a put in the log.
const ENTRY_LEN: u64 = 100;

fn limits(entries: Option<u64>) -> Limits {
    // Half of the bytes are kept below a snapshot as a tail, so a log has at most some 1.7 times as
    // many entries.
    Limits { max_log_entries: entries, max_log_bytes: entries.map(|entries| entries * ENTRY_LEN) }
}

/// The parameters of a lab case in which clients put and scan keys under faults.
struct PutAndScan {
    clients: usize,
    drops: bool,
    partitions: bool,
    restarts: bool,
    member_changes: bool,
    snapshot_every: Option<u64>,
}

impl PutAndScan {
    const QUIET: PutAndScan = PutAndScan {
        clients: 1,
        drops: false,
        partitions: false,
        restarts: false,
        member_changes: false,
        snapshot_every: None,
    };

    fn run(&self, seeds: u64) {
        under_seeds(seeds, |seed| self.run_under(seed));
    }

    fn run_under(&self, seed: u64) {
        let mut cluster = Cluster::new(seed, 5, slow(reliable()), limits(self.snapshot_every));
        cluster.run_for_ms(1_000);
        let term = cluster.term(0).expect("it is up").0;
        for round in 0..effort::share(3) {
            let clients = self.round(&mut cluster, round);
            if !self.drops && !self.restarts && !self.partitions && !self.member_changes {
                check_quiet(&cluster, term);
            }
            let reader = cluster.clerk();
            let puts: usize = clients.members.iter().map(|member| member.behaviour.count).sum();
            for member in &clients.members {
                let Scanner { client, count, .. } = member.behaviour;
                assert_eq!(
                    scan(&mut cluster, reader, client),
                    tokens(client, count),
                    "round {round}, client {client}"
                );
            }
            for member in clients.members {
                let Scanner { client, count, .. } = member.behaviour;
                for number in 0..count {
                    let written =
                        written(&cluster.done(reader, Op::delete(&key(client, number)).into()));
                    assert_eq!(written.outcome, WriteOutcome::Deleted);
                }
            }
            if let Some(entries) = self.snapshot_every {
                cluster.run_for_ms(1_000);
                for node in 0..cluster.size() {
                    let length = cluster.log_entries(node);
                    assert!(length <= 2 * entries, "n{} has a log of {length} entries", node + 1);
                    // Each key was put and deleted.
                    assert!(
                        cluster.status(node).snapshot_bytes > 0 || puts as u64 <= entries,
                        "n{} has no snapshot",
                        node + 1
                    );
                }
            }
        }
        cluster.judge();
    }

    fn round(&self, cluster: &mut Cluster, round: u64) -> Clients<Scanner> {
        let scanners =
            (0..self.clients).map(|client| Scanner { client, round, count: 0, is_put: false });
        let mut clients = Clients::new(cluster, REQUEST_MS, scanners);
        clients.run_for_ms(cluster, 300);
        let end_ms = cluster.now_ms() + 5_000 - 300;
        let mut filters = 0;
        while cluster.now_ms() < end_ms {
            if self.partitions {
                clients.partition_randomly(cluster);
                filters = 0;
            }
            if self.drops {
                // The harder variant: one more filter each time, and none is removed in this round.
                filters += 1;
                cluster.set_conditions(slow(Conditions::drop_filters(filters)));
            }
            let ms = 500 + cluster.draw(200);
            let until_ms = end_ms.min(cluster.now_ms() + ms);
            while self.member_changes && cluster.now_ms() + 200 < until_ms {
                let node = cluster.draw_node();
                let ms = cluster.draw(200);
                cluster.remove_and_add_member(node, ms);
                clients.run_for_ms(cluster, ms);
            }
            clients.run_for_ms(cluster, until_ms - cluster.now_ms());
        }
        clients.heal(cluster);
        cluster.set_conditions(slow(reliable()));
        if self.restarts {
            clients.rest_for_ms(cluster, 500);
            clients.outlive_a_power_cut(cluster, 500);
        } else {
            clients.rest_for_ms(cluster, 500);
        }
        clients.finish(cluster);
        clients.check_waits(self.drops || self.member_changes);
        if self.member_changes {
            let is_done = cluster.run_until(30_000, |cluster| !cluster.is_changing_members());
            let has_new_member = is_done && (0..5).any(|node| cluster.status(node).id.0 > 5);
            assert!(has_new_member, "{}", cluster.describe());
        }
        let puts: usize = clients.members.iter().map(|member| member.behaviour.count).sum();
        assert!(puts > 5 * self.clients, "{puts} puts: this exercised nothing");
        clients
    }
}

/// The timeout of a request. The labs retry a request for five seconds. A round of faults takes as
/// long, possibly without any leader; `check_waits` has a limit that depends on the faults.
const REQUEST_MS: u64 = 12_000;

/// Returns these conditions with a delay that allows each client some fifty requests a second.
fn slow(conditions: Conditions) -> Conditions {
    Conditions { one_way_us: 4_000..4_500, ..conditions }
}

fn key(client: usize, number: usize) -> Vec<u8> {
    format!("{client} {number:08}").into_bytes()
}

fn tokens(client: usize, count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| token(client, number).into_bytes()).collect()
}

fn all_of(client: usize) -> Request {
    Request::from(Range::prefix(format!("{client} ")))
}

#[track_caller]
fn scan(cluster: &mut Cluster, clerk: ClerkId, client: usize) -> Vec<Vec<u8>> {
    values(&cluster.done(clerk, all_of(client)))
}

fn values(answer: &Reply) -> Vec<Vec<u8>> {
    match answer {
        Reply::Range(page) => page.records.iter().map(|item| item.value.clone()).collect(),
        other => panic!("{other:?} answers no scan"),
    }
}

/// A client that randomly puts a new key or scans all its keys, and expects to find exactly its
/// puts.
struct Scanner {
    client: usize,
    round: u64,
    count: usize,
    is_put: bool,
}

impl Behaviour for Scanner {
    fn next(&mut self, cluster: &mut Cluster) -> Request {
        self.is_put = cluster.draw(2) == 0;
        if !self.is_put {
            return all_of(self.client);
        }
        Op::put(&key(self.client, self.count), token(self.client, self.count).as_bytes()).into()
    }

    fn answered(&mut self, answer: &Reply) {
        if self.is_put {
            // All keys of the round before were deleted.
            assert_eq!(
                written(answer).version(),
                Some(self.round + 1),
                "the key is new, and put once"
            );
            self.count += 1;
        } else {
            assert_eq!(values(answer), tokens(self.client, self.count), "client {}", self.client);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn t_b1_scans_of_one_client_see_all_puts_without_faults() {
    PutAndScan::QUIET.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_b2_scans_of_five_clients_see_all_puts_without_faults() {
    PutAndScan { clients: 5, ..PutAndScan::QUIET }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_b3_scans_of_five_clients_see_all_puts_with_increasing_loss() {
    PutAndScan { clients: 5, drops: true, ..PutAndScan::QUIET }.run(3);
}

fn holds(cluster: &Cluster, node: usize, key: &str) -> Option<String> {
    cluster
        .peek(node, key.as_bytes())
        .map(|value| String::from_utf8_lossy(&value.value).into_owned())
}

#[test]
fn t_b4_the_majority_continues_and_the_minority_catches_up_after_healing() {
    under_seeds(10, |seed| {
        let mut cluster = Cluster::new(seed, 5, reliable(), Limits::default());
        let leader = cluster.one_leader();
        let node = |step: usize| (leader + step) % 5;
        let clerk = cluster.clerk();
        cluster.partition(&[node(0), node(1), node(2)]);
        put_by(&mut cluster, clerk, "k1", "v1");
        assert_eq!(get_by(&mut cluster, clerk, "k1").map(|value| value.value), Some(b"v1".into()));
        assert!(
            [3, 4].iter().all(|step| holds(&cluster, node(*step), "k1").is_none()),
            "a put crossed a cut"
        );
        cluster.partition(&[]);
        cluster.run_for_ms(1_000);

        let leader = cluster.one_leader();
        let other = (leader + 1) % 5;
        let majority: Vec<usize> =
            (0..5).filter(|node| *node != leader && *node != other).collect();
        cluster.partition(&majority);
        cluster.reach_only(clerk, &majority);
        assert_eq!(get_by(&mut cluster, clerk, "k1").map(|value| value.value), Some(b"v1".into()));
        put_by(&mut cluster, clerk, "k1", "changed");
        let sees = |cluster: &Cluster, node: usize, key: &str, value: &str| {
            holds(cluster, node, key).as_deref() == Some(value)
        };
        assert!(
            [leader, other].iter().all(|node| sees(&cluster, *node, "k1", "v1")),
            "a put crossed a cut"
        );
        cluster.partition(&[]);
        cluster.reach_only(clerk, &[0, 1, 2, 3, 4]);
        put_by(&mut cluster, clerk, "k2", "v2");
        // The time limit of the labs is six seconds.
        let learned = cluster.run_until(6_000, |cluster| {
            sees(cluster, leader, "k2", "v2") && sees(cluster, leader, "k1", "changed")
        });
        assert!(learned, "{}", cluster.describe());
        cluster.judge();
    });
}

#[test]
fn t_b5_scans_of_one_client_see_all_puts_with_partitions() {
    PutAndScan { partitions: true, ..PutAndScan::QUIET }.run(3);
}

#[test]
#[ignore = "full tier"]
fn t_b6_scans_of_five_clients_see_all_puts_with_partitions() {
    PutAndScan { clients: 5, partitions: true, ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_b7_scans_of_one_client_see_all_puts_with_restarts() {
    PutAndScan { restarts: true, ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_b8_scans_of_five_clients_see_all_puts_with_restarts() {
    PutAndScan { clients: 5, restarts: true, ..PutAndScan::QUIET }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_b9_scans_of_five_clients_see_all_puts_with_restarts_and_loss() {
    PutAndScan { clients: 5, restarts: true, drops: true, ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_b10_scans_of_five_clients_see_all_puts_with_restarts_and_partitions() {
    PutAndScan { clients: 5, restarts: true, partitions: true, ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_b11_scans_of_five_clients_see_all_puts_with_restarts_partitions_and_loss() {
    PutAndScan { clients: 5, restarts: true, partitions: true, drops: true, ..PutAndScan::QUIET }
        .run(2);
}

#[test]
fn t_c1_a_node_that_catches_up_by_snapshot_gets_new_keys_and_drops_deleted_ones() {
    const ENTRIES: u64 = 12; // a new cluster logs its members
    under_seeds(10, |seed| {
        let mut cluster = Cluster::new(seed, 3, reliable(), limits(Some(ENTRIES)));
        let clerk = cluster.clerk();
        put_by(&mut cluster, clerk, "k1", "v1");
        put_by(&mut cluster, clerk, "k2", "v2");
        // The labs begin with a truncated state at index 5, this test with an empty one.
        cluster.run_for_ms(200);
        assert!(
            (0..3).all(|node| cluster.status(node).snapshot_bytes == 0),
            "there is a snapshot already"
        );
        let victim = 1;
        cluster.disconnect(victim);
        for number in 100..115 {
            put_by(&mut cluster, clerk, format!("k{number}"), "v");
        }
        assert_eq!(
            written(&cluster.done(clerk, Op::delete(b"k2").into())).outcome,
            WriteOutcome::Deleted
        );
        cluster.run_for_ms(500);
        assert_eq!(
            (holds(&cluster, victim, "k100"), holds(&cluster, victim, "k2").as_deref()),
            (None, Some("v2"))
        );
        let installs = cluster.report().installs;
        cluster.connect(victim);
        let caught_up = |cluster: &mut Cluster| {
            holds(cluster, victim, "k114").is_some()
                && holds(cluster, victim, "k1").is_some()
                && holds(cluster, victim, "k2").is_none()
        };
        assert!(cluster.run_until(6_000, caught_up), "{}", cluster.describe());
        assert!(cluster.report().installs > installs, "it was sent a snapshot");
        cluster.crash(victim);
        cluster.start(victim);
        assert!(cluster.run_until(6_000, caught_up), "{}", cluster.describe());
        for node in 0..3 {
            let length = cluster.log_entries(node);
            assert!(length <= 2 * ENTRIES, "n{} has a log of {length} entries", node + 1);
        }
        cluster.judge();
    });
}

#[test]
#[ignore = "full tier"]
fn t_c2_scans_of_one_client_see_all_puts_with_snapshots_and_restarts() {
    PutAndScan { restarts: true, snapshot_every: Some(100), ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_c3_scans_of_twenty_clients_see_all_puts_with_snapshots_and_restarts() {
    PutAndScan { clients: 20, restarts: true, snapshot_every: Some(100), ..PutAndScan::QUIET }
        .run(1);
}

#[test]
#[ignore = "full tier"]
fn t_c4_scans_of_five_clients_see_all_puts_with_snapshots_and_loss() {
    PutAndScan { clients: 5, drops: true, snapshot_every: Some(100), ..PutAndScan::QUIET }.run(2);
}

#[test]
#[ignore = "full tier"]
fn t_c5_scans_of_five_clients_see_all_puts_with_snapshots_restarts_and_loss() {
    PutAndScan {
        clients: 5,
        restarts: true,
        drops: true,
        snapshot_every: Some(100),
        ..PutAndScan::QUIET
    }
    .run(2);
}

#[test]
#[ignore = "full tier"]
fn t_c6_scans_of_five_clients_see_all_puts_with_all_faults_and_snapshots() {
    PutAndScan {
        clients: 5,
        restarts: true,
        partitions: true,
        drops: true,
        snapshot_every: Some(100),
        ..PutAndScan::QUIET
    }
    .run(2);
}

const CHANGES: PutAndScan = PutAndScan { clients: 5, member_changes: true, ..PutAndScan::QUIET };

#[test]
#[ignore = "full tier"]
fn t_n20_scans_of_one_client_see_all_puts_with_member_changes_and_restarts() {
    PutAndScan { clients: 1, restarts: true, ..CHANGES }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_n21_scans_of_twenty_clients_see_all_puts_with_member_changes_and_restarts() {
    PutAndScan { clients: 20, restarts: true, ..CHANGES }.run(1);
}

#[test]
fn t_n22_scans_see_all_puts_with_member_changes_and_loss() {
    PutAndScan { drops: true, ..CHANGES }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_n23_scans_see_all_puts_with_member_changes_loss_and_restarts() {
    PutAndScan { drops: true, restarts: true, ..CHANGES }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_n24_scans_see_all_puts_with_member_changes_loss_restarts_and_snapshots() {
    PutAndScan { drops: true, restarts: true, snapshot_every: Some(100), ..CHANGES }.run(1);
}

#[test]
#[ignore = "full tier"]
fn t_n25_scans_see_all_puts_with_member_changes_all_faults_and_snapshots() {
    PutAndScan {
        drops: true,
        restarts: true,
        partitions: true,
        snapshot_every: Some(100),
        ..CHANGES
    }
    .run(1);
}
