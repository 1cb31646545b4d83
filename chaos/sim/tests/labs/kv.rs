//! The lab cases K: clients with their own or with common keys, under network and node faults.

use clerk::internal::Request;
use sim::Cluster;
use wire::{Op, Query, Reply};

use crate::clients::{Behaviour, Clients, get, key, limits, put_by, token, unreliable};
use crate::driver::{self, LABS_MAX, Load, Rounds, Writes, all_faults, clients};
use crate::under_seeds;

const LOAD: Load = Load { ms: 5_000, requests_min: 200, unreliable_requests_min: 5 };

fn own_keys(rounds: Rounds, seeds: u64) {
    let client = |client, _| FixedKey { client, expected: None, count: 0 };
    under_seeds(seeds, |seed| {
        rounds.run(seed, &LOAD, client, |cluster, clients| {
            assert!(clients.iter().all(|one| get(cluster, key(one.client)).is_some()));
        });
    });
}

fn random_keys(rounds: Rounds, seeds: u64) {
    let client = |client, round| RandomKeys { client, keys: rounds.clients, round, count: 0 };
    under_seeds(seeds, |seed| rounds.run(seed, &LOAD, client, |_, _| {}));
}

/// A client that randomly appends to its own key or reads it, and expects to read exactly its
/// appends.
struct FixedKey {
    client: usize,
    /// The value that the key must have, or `None` before the client's first write.
    expected: Option<String>,
    count: usize,
}

impl Behaviour for FixedKey {
    fn next(&mut self, cluster: &mut Cluster) -> Request {
        let key = key(self.client);
        if self.expected.is_none() {
            return Op::put(&key, b"").into();
        }
        if cluster.draw(2) == 0 {
            Op::append(&key, token(self.client, self.count).as_bytes()).into()
        } else {
            Request::Read(Query::get(key))
        }
    }

    fn answered(&mut self, answer: &Reply) {
        match (answer, &mut self.expected) {
            (Reply::Written(_), None) => self.expected = Some(String::new()),
            (Reply::Written(_), Some(expected)) => {
                expected.push_str(&token(self.client, self.count));
                self.count += 1;
            }
            (Reply::Records { records, .. }, Some(expected)) => {
                let value = records.first().map(|value| String::from_utf8_lossy(&value.value));
                assert_eq!(value.as_deref(), Some(expected.as_str()), "client {}", self.client);
            }
            (other, _) => panic!("{other:?} answers nothing that was asked"),
        }
    }
}

/// A client that appends to, puts and reads shared keys. Only the linearizability check judges its
/// replies.
struct RandomKeys {
    client: usize,
    keys: usize,
    round: usize,
    count: usize,
}

impl Behaviour for RandomKeys {
    fn next(&mut self, cluster: &mut Cluster) -> Request {
        let key = format!("{}", cluster.draw(self.keys as u64)).into_bytes();
        // All rounds are one recording, in which values must be unique.
        let value = format!("x {} {} {} y", self.round, self.client, self.count).into_bytes();
        self.count += 1;
        match cluster.draw(100) {
            0..50 => Op::append(&key, &value).into(),
            50..55 => Op::put(&key, &value).into(),
            _ => Request::Read(Query::get(key)),
        }
    }

    fn answered(&mut self, _: &Reply) {}
}

#[test]
fn k_a1_appends_of_one_client_apply_once_without_faults() {
    own_keys(clients(1), 1);
}

#[test]
#[ignore = "full tier"]
fn k_a2_sequential_appends_average_at_least_three_per_heartbeat_interval() {
    driver::a_thousand(Writes::Append, None);
}

#[test]
#[ignore = "full tier"]
fn k_a3_appends_of_five_clients_apply_once_without_faults() {
    own_keys(clients(5), 1);
}

#[test]
fn k_a4_appends_of_five_clients_apply_once_with_loss() {
    own_keys(clients(5).unreliable(), 3);
}

#[test]
fn k_a5_concurrent_appends_to_one_key_apply_once_despite_loss() {
    struct TenAppends {
        client: usize,
        count: usize,
    }
    impl Behaviour for TenAppends {
        fn next(&mut self, _: &mut Cluster) -> Request {
            Op::append(b"one", token(self.client, self.count).as_bytes()).into()
        }
        fn answered(&mut self, _: &Reply) {
            self.count += 1;
        }
        fn is_done(&self) -> bool {
            self.count == 10
        }
    }
    under_seeds(5, |seed| {
        let mut cluster = Cluster::new(seed, 3, unreliable(), limits(None));
        let clerk = cluster.clerk();
        put_by(&mut cluster, clerk, "one", "");
        let mut clients = Clients::new(
            &mut cluster,
            60_000,
            (0..5).map(|client| TenAppends { client, count: 0 }),
        );
        clients.run_to_the_end(&mut cluster);
        let value = get(&mut cluster, "one").expect("the key exists").value;
        assert_eq!(value.iter().filter(|byte| **byte == b'y').count(), 50);
        cluster.judge();
    });
}

#[test]
fn k_a6_a_minority_answers_no_client_and_serves_them_after_healing() {
    under_seeds(10, |seed| driver::one_partition(Writes::Put, seed));
}

#[test]
#[ignore = "full tier"]
fn k_a7_appends_of_one_client_apply_once_with_partitions() {
    own_keys(clients(1).partitions(), 2);
}

#[test]
#[ignore = "full tier"]
fn k_a8_appends_of_five_clients_apply_once_with_partitions() {
    own_keys(clients(5).partitions(), 1);
}

#[test]
#[ignore = "full tier"]
fn k_a9_appends_of_one_client_apply_once_with_restarts() {
    own_keys(clients(1).restarts(), 2);
}

#[test]
#[ignore = "full tier"]
fn k_a10_appends_of_five_clients_apply_once_with_restarts() {
    own_keys(clients(5).restarts(), 1);
}

#[test]
fn k_a11_appends_of_five_clients_apply_once_with_restarts_and_loss() {
    own_keys(clients(5).unreliable().restarts(), 3);
}

#[test]
#[ignore = "full tier"]
fn k_a12_appends_of_five_clients_apply_once_with_restarts_and_partitions() {
    own_keys(clients(5).restarts().partitions(), 1);
}

#[test]
fn k_a13_appends_of_five_clients_apply_once_with_restarts_partitions_and_loss() {
    own_keys(clients(5).unreliable().restarts().partitions(), 3);
}

#[test]
#[ignore = "full tier"]
fn k_a14_fifteen_clients_on_shared_keys_are_linearizable_with_all_faults() {
    random_keys(all_faults(), 2);
}

#[test]
fn k_b1_a_reconnected_node_catches_up_by_snapshot_and_can_then_complete_a_majority() {
    driver::rejoin(Writes::Put);
}

#[test]
#[ignore = "full tier"]
fn k_b2_snapshots_stay_small_when_one_key_is_overwritten() {
    driver::snapshot_size(Writes::Put);
}

#[test]
#[ignore = "full tier"]
fn k_b3_sequential_appends_average_at_least_three_per_heartbeat_interval_with_snapshots() {
    driver::a_thousand(Writes::Append, LABS_MAX);
}

#[test]
#[ignore = "full tier"]
fn k_b4_appends_of_one_client_apply_once_with_snapshots_and_restarts() {
    own_keys(clients(1).restarts().snapshots(), 2);
}

#[test]
#[ignore = "full tier"]
fn k_b5_appends_of_twenty_clients_apply_once_with_snapshots_and_restarts() {
    own_keys(clients(20).restarts().snapshots(), 1);
}

#[test]
fn k_b6_appends_of_five_clients_apply_once_with_snapshots_and_loss() {
    own_keys(clients(5).unreliable().snapshots(), 3);
}

#[test]
fn k_b7_appends_of_five_clients_apply_once_with_snapshots_restarts_and_loss() {
    own_keys(clients(5).unreliable().restarts().snapshots(), 3);
}

#[test]
fn k_b8_appends_of_five_clients_apply_once_with_snapshots_restarts_partitions_and_loss() {
    own_keys(clients(5).unreliable().restarts().partitions().snapshots(), 3);
}

#[test]
#[ignore = "full tier"]
fn k_b9_fifteen_clients_on_shared_keys_are_linearizable_with_all_faults_and_snapshots() {
    random_keys(all_faults().snapshots(), 2);
}
