//! The lab cases M-K: clients that compete for keys with conditional puts. The labs' clerk reports
//! "maybe" if a repeated put is refused, because its first attempt may have succeeded. Ours repeats
//! the put under the same number and gets the original result. So in every run, not only without
//! faults, the version of a key is the number of successful puts.

use std::collections::BTreeMap;

use clerk::internal::Request;
use sim::Cluster;
use wire::{Query, Reply, WriteOutcome};

use crate::clients::{Behaviour, get};
use crate::driver::{self, LABS_MAX, Load, Rounds, Writes, all_faults, clients};
use crate::under_seeds;

const LOAD: Load = Load { ms: 1_000, requests_min: 50, unreliable_requests_min: 4 };

fn one_key(rounds: Rounds, seeds: u64) {
    contend(1, rounds, seeds);
}

fn contend(keys: u64, rounds: Rounds, seeds: u64) {
    let client = |client, round| Contender { round, client, keys, ..Contender::default() };
    under_seeds(seeds, |seed| {
        let mut puts = BTreeMap::<Vec<u8>, u64>::new();
        let mut refused = 0;
        rounds.run(seed, &LOAD, client, |cluster, clients| {
            refused += clients.iter().map(|client| client.refused).sum::<u64>();
            for (key, count) in clients.into_iter().flat_map(|client| client.puts) {
                *puts.entry(key).or_default() += count;
            }
            for (key, count) in &puts {
                let version = get(cluster, key.clone()).expect("it was put").version;
                assert_eq!(version, *count, "a version is the number of successful puts");
            }
        });
        let must_meet = rounds.clients > 1 && keys == 1;
        assert!(!must_meet || refused > 0, "no put was refused: this exercised nothing");
    });
}

/// A client that alternates between a put on the last version that it has seen, and a read.
#[derive(Default)]
struct Contender {
    round: usize,
    client: usize,
    keys: u64,
    count: u64,
    /// The last seen version of each key.
    seen: BTreeMap<Vec<u8>, u64>,
    /// The key that the client is currently writing or reading.
    key: Vec<u8>,
    has_put: bool,
    mine: Option<(u64, Vec<u8>)>,
    puts: BTreeMap<Vec<u8>, u64>,
    refused: u64,
}

impl Contender {
    fn value(&self) -> Vec<u8> {
        format!("{} {} {}", self.round, self.client, self.count).into_bytes()
    }
}

impl Behaviour for Contender {
    fn next(&mut self, cluster: &mut Cluster) -> Request {
        if self.has_put {
            return Request::Read(Query::get(&self.key));
        }
        self.key = format!("k{}", cluster.draw(self.keys)).into_bytes();
        self.count += 1;
        let version = self.seen.get(&self.key).copied().unwrap_or(0);
        Writes::Conditional.request(&self.key, &self.value(), version)
    }

    fn answered(&mut self, answer: &Reply) {
        match answer {
            Reply::Written(written) => {
                self.has_put = true;
                let version = self.seen.get(&self.key).copied().unwrap_or(0);
                self.mine = None;
                match written.outcome {
                    WriteOutcome::Swapped { version: now } => {
                        assert_eq!(now, version + 1, "a put makes the next version");
                        *self.puts.entry(self.key.clone()).or_default() += 1;
                        self.mine = Some((now, self.value()));
                    }
                    WriteOutcome::NotSwapped { version: now } => {
                        assert_ne!(now, version, "a put is refused though it found what it is for");
                        self.refused += 1;
                    }
                    other => panic!("{other:?} answers no conditional put"),
                }
            }
            Reply::Records { records, .. } => {
                let value = records.first();
                self.has_put = false;
                let version = value.as_ref().map_or(0, |value| value.version);
                if let Some((_, mine)) = self.mine.take_if(|(made, _)| *made == version) {
                    assert_eq!(
                        value.as_ref().map(|value| &value.value),
                        Some(&mine),
                        "the version that it made holds its value"
                    );
                }
                self.seen.insert(self.key.clone(), version);
            }
            other => panic!("{other:?} answers nothing that was asked"),
        }
    }
}

#[test]
fn m_k1_puts_of_one_client_apply_once_without_faults() {
    one_key(clients(1), 2);
}

#[test]
#[ignore = "full tier"]
fn m_k2_sequential_puts_average_at_least_three_per_heartbeat_interval() {
    driver::a_thousand(Writes::Conditional, None);
}

#[test]
#[ignore = "full tier"]
fn m_k3_puts_of_five_clients_apply_once_without_faults() {
    one_key(clients(5), 2);
}

#[test]
fn m_k4_puts_of_five_clients_apply_once_with_loss() {
    one_key(clients(5).unreliable(), 3);
}

#[test]
fn m_k5_a_minority_answers_no_client_and_serves_them_after_healing_with_loss() {
    under_seeds(5, |seed| driver::one_partition(Writes::Conditional, seed));
}

#[test]
fn m_k6_puts_of_one_client_apply_once_with_partitions() {
    one_key(clients(1).partitions(), 3);
}

#[test]
#[ignore = "full tier"]
fn m_k7_puts_of_five_clients_apply_once_with_partitions() {
    one_key(clients(5).partitions(), 3);
}

#[test]
fn m_k8_puts_of_one_client_apply_once_with_restarts() {
    one_key(clients(1).restarts(), 3);
}

#[test]
#[ignore = "full tier"]
fn m_k9_puts_of_five_clients_apply_once_with_restarts() {
    one_key(clients(5).restarts(), 3);
}

#[test]
fn m_k10_puts_of_five_clients_apply_once_with_restarts_and_loss() {
    one_key(clients(5).unreliable().restarts(), 5);
}

#[test]
#[ignore = "full tier"]
fn m_k11_puts_of_five_clients_apply_once_with_restarts_and_partitions() {
    one_key(clients(5).restarts().partitions(), 3);
}

#[test]
fn m_k12_puts_of_five_clients_apply_once_with_restarts_partitions_and_loss() {
    one_key(clients(5).unreliable().restarts().partitions(), 5);
}

#[test]
#[ignore = "full tier"]
fn m_k13_puts_of_fifteen_clients_on_many_keys_apply_once_with_all_faults() {
    contend(100, all_faults(), 3);
}

#[test]
fn m_k14_a_reconnected_node_catches_up_by_snapshot_and_can_then_complete_a_majority() {
    driver::rejoin(Writes::Conditional);
}

#[test]
#[ignore = "full tier"]
fn m_k15_snapshots_stay_small_when_one_key_is_overwritten() {
    driver::snapshot_size(Writes::Conditional);
}

#[test]
#[ignore = "full tier"]
fn m_k16_sequential_puts_average_at_least_three_per_heartbeat_interval_with_snapshots() {
    driver::a_thousand(Writes::Conditional, LABS_MAX);
}

#[test]
fn m_k17_puts_of_one_client_apply_once_with_snapshots_and_restarts() {
    one_key(clients(1).restarts().snapshots(), 3);
}

#[test]
#[ignore = "full tier"]
fn m_k18_puts_of_twenty_clients_apply_once_with_snapshots_and_restarts() {
    one_key(clients(20).restarts().snapshots(), 1);
}

#[test]
fn m_k19_puts_of_five_clients_apply_once_with_snapshots_and_loss() {
    one_key(clients(5).unreliable().snapshots(), 3);
}

#[test]
fn m_k20_puts_of_five_clients_apply_once_with_snapshots_restarts_and_loss() {
    one_key(clients(5).unreliable().restarts().snapshots(), 3);
}

#[test]
fn m_k21_puts_of_five_clients_apply_once_with_snapshots_restarts_partitions_and_loss() {
    one_key(clients(5).unreliable().restarts().partitions().snapshots(), 3);
}

#[test]
#[ignore = "full tier"]
fn m_k22_puts_of_fifteen_clients_on_many_keys_apply_once_with_all_faults_and_snapshots() {
    contend(100, all_faults().snapshots(), 3);
}
