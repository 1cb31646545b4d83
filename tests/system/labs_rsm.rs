//! The labs' replicated counter on real processes (rows M-R). The counter is a key's version, which
//! counts its writes; an increment is an append of a token, so that the value tells *which*
//! increments happened.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tests::client::{Client, Failed};
use tests::load::{Account, Outcome, token};
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, MaxLog, Sampler, host, wait_for, wait_until};
use wire::{Reply, Request};

const INCREMENTS: usize = 100;
/// The timeout of the clients in the burst: short enough that their calls end as "unknown" in time.
const BURST_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes increments one after the other; increment number i must return i.
fn count_to_a_hundred(cluster: &Cluster) {
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for count in 0..INCREMENTS {
        assert_eq!(
            client.append("counter", &token(0, count)).expect("an increment"),
            count as u64 + 1
        );
    }
    cluster.wait_equal();
}

/// Waits until every node has exactly this count.
fn wait_counter(cluster: &Cluster, count: u64) {
    for node in &cluster.nodes {
        let (mut raw, _) = Raw::client(&node.client_addr);
        wait_for(&format!("{} counts to {count}", node.name), WAIT_MAX, || {
            raw.request(1, &Request::GetStale { key: b"counter" });
            match raw.reply().1 {
                Reply::StaleValue { value, .. } => {
                    let version = value.map_or(0, |value| value.version);
                    assert!(
                        version <= count,
                        "{} counts {version} after {count} increments",
                        node.name
                    );
                    if version == count { Ok(()) } else { Err(format!("it counts {version}")) }
                }
                other => panic!("{other:?}"),
            }
        });
    }
}

fn restart_all(cluster: &mut Cluster) {
    cluster.kill_all();
    let_pass(Duration::from_secs(1));
    cluster.start_all();
}

fn check_counter(cluster: &Cluster) {
    let value = Client::new(&cluster.endpoints(), WAIT_MAX)
        .get("counter")
        .expect("a read")
        .expect("the key exists");
    Account { told: [(0, vec![Outcome::Done; INCREMENTS + 1])].into(), longest: Duration::ZERO }
        .check(0, &value);
}

/// A hundred clients write at the same time, and 20 ms later all servers are killed.
fn burst_and_shutdown(cluster: &mut Cluster) -> Account {
    let (endpoints, start) = (cluster.endpoints(), Instant::now());
    let told = std::thread::scope(|scope| {
        let clients: Vec<_> = (1..=100)
            .map(|client| {
                let endpoints = &endpoints;
                scope.spawn(move || {
                    match Client::new(endpoints, BURST_TIMEOUT).append("burst", &token(client, 0)) {
                        Ok(_) => Outcome::Done,
                        Err(Failed::NotDone(_)) => Outcome::NotDone,
                        Err(Failed::Unknown(_)) => Outcome::Unknown,
                    }
                })
            })
            .collect();
        let_pass(Duration::from_millis(20));
        cluster.kill_all();
        clients
            .into_iter()
            .enumerate()
            .map(|(client, told)| (client + 1, vec![told.join().expect("an answer")]))
            .collect()
    });
    host::report(format!(
        "the last of 100 clients was answered {} ms after the first had asked",
        start.elapsed().as_millis()
    ));
    Account { told, longest: Duration::ZERO }
}

fn check_burst(cluster: &Cluster, account: &Account) {
    let value = Client::new(&cluster.endpoints(), WAIT_MAX)
        .get("burst")
        .expect("a read")
        .unwrap_or_default();
    for client in account.told.keys() {
        account.check(*client, &value);
    }
}

#[test]
fn m_r1_every_increment_returns_the_next_count_and_reaches_every_node() {
    let cluster = Cluster::start(3);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for count in 1..=10 {
        assert_eq!(client.append("counter", &token(0, count)).expect("an increment"), count as u64);
        wait_counter(&cluster, count as u64);
    }
}

#[test]
fn m_r2_fifty_increments_at_once_count_to_fifty_on_every_node() {
    const CLIENTS: usize = 50;
    let cluster = Cluster::start(3);
    let endpoints = cluster.endpoints();
    let counts: BTreeSet<u64> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                scope.spawn({
                    let endpoints = &endpoints;
                    move || {
                        Client::new(endpoints, WAIT_MAX)
                            .append("counter", &token(client, 0))
                            .expect("an increment")
                    }
                })
            })
            .collect();
        clients.into_iter().map(|client| client.join().expect("an answer")).collect()
    });
    assert!(counts.into_iter().eq(1..=CLIENTS as u64), "everyone is told a count of their own");
    wait_counter(&cluster, CLIENTS as u64);
}

#[test]
fn m_r5_restart_replays_every_increment_once() {
    let mut cluster = Cluster::start(3);
    count_to_a_hundred(&cluster);
    restart_all(&mut cluster);
    let next = Client::new(&cluster.endpoints(), WAIT_MAX).append("counter", &token(0, INCREMENTS));
    assert_eq!(next.expect("an increment"), INCREMENTS as u64 + 1);
    wait_counter(&cluster, INCREMENTS as u64 + 1);
    check_counter(&cluster);
}

#[test]
fn m_r6_shutdown_answers_every_waiting_client() {
    let mut cluster = Cluster::start(3);
    let account = burst_and_shutdown(&mut cluster);
    cluster.start_all();
    check_burst(&cluster, &account);
}

#[test]
fn m_r7_after_a_restart_old_requests_get_no_new_result() {
    let mut cluster = Cluster::start(3);
    count_to_a_hundred(&cluster);
    restart_all(&mut cluster);
    wait_until("writes are taken again", WAIT_MAX, || {
        Client::new(&cluster.endpoints(), WAIT_MAX).put("warm", "").is_ok()
    });
    let account = burst_and_shutdown(&mut cluster);
    cluster.start_all();
    let next = Client::new(&cluster.endpoints(), WAIT_MAX).append("counter", &token(0, INCREMENTS));
    assert_eq!(next.expect("an increment"), INCREMENTS as u64 + 1);
    wait_counter(&cluster, INCREMENTS as u64 + 1);
    check_counter(&cluster);
    check_burst(&cluster, &account);
}

#[test]
fn m_r8_a_hundred_increments_leave_a_short_log_and_survive_a_restart() {
    let mut cluster = Cluster::start_with_log(3, MaxLog::LABS);
    let sampler = Sampler::start(&cluster);
    count_to_a_hundred(&cluster);
    wait_counter(&cluster, INCREMENTS as u64);
    let sizes = sampler.stop_and_check(&cluster, MaxLog::LABS, "M-R8");
    // The labs' limit is stricter for this case than for others: twice the size, not eight times.
    assert!(sizes.log_bytes <= 2 * 1000, "a log of {} bytes", sizes.log_bytes);
    restart_all(&mut cluster);
    let next = Client::new(&cluster.endpoints(), WAIT_MAX).append("counter", &token(0, INCREMENTS));
    assert_eq!(next.expect("an increment"), INCREMENTS as u64 + 1);
    wait_counter(&cluster, INCREMENTS as u64 + 1);
    check_counter(&cluster);
}
