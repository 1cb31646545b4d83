//! The labs' key/value cases on real processes (rows K-A, and K-B as far as they are K-A with
//! snapshots, of `tests/lab-cases.tsv`).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clerk::{Clerk, Options};
use tests::client::Client;
use tests::load::{Account, Outcome, token};
use tests::{Cluster, MaxLog, Sampler, host, wait};

const CLIENTS: usize = 20;
const SERVERS: usize = 5;
/// The labs load for 5 s; a log of 1000 bytes is full every few milliseconds.
const LOAD: Duration = Duration::from_millis(500);

/// One client with its own key: half appends, half reads that must return exactly what it has
/// written.
fn put_then_append_and_get(
    client: usize,
    endpoints: &str,
    mut random: fastrand::Rng,
    stop: &AtomicBool,
    done: &AtomicUsize,
) -> Vec<Outcome> {
    let (mut clerk, key) = (Client::new(endpoints, wait::WAIT_MAX), client.to_string());
    let (mut told, mut expected) = (Vec::new(), String::new());
    clerk.put(&key, "").expect("a put finishes");
    while !stop.load(Ordering::Relaxed) {
        if random.bool() {
            let token = token(client, told.len());
            clerk.append(&key, &token).expect("an append finishes");
            told.push(Outcome::Done);
            done.fetch_add(1, Ordering::Relaxed);
            expected += &token;
        } else {
            let value = clerk.get(&key).expect("a read finishes");
            assert_eq!(
                value.as_deref().map(String::from_utf8_lossy).as_deref(),
                Some(expected.as_str()),
                "client {client}"
            );
        }
    }
    told
}

fn a_thousand_appends_in_sequence(max_log: MaxLog, case: &str) {
    const APPENDS: usize = 1000;
    let cluster = Cluster::start_with_log(3, max_log);
    let sampler = Sampler::start(&cluster);
    let endpoints = cluster.endpoints();
    let clerk =
        Clerk::new(endpoints.split(','), Options { timeout: wait::WAIT_MAX, ..Options::default() })
            .expect("a clerk");
    assert_eq!(clerk.get("speed").expect("a read").value, None);
    let (start, mut position) = (Instant::now(), None);
    for count in 0..APPENDS {
        let written = clerk.append("speed", token(0, count)).expect("an append");
        assert_eq!(written.version, count as u64 + 1);
        // Otherwise a clerk that answers before the append is in the log would pass.
        assert!(position < Some(written.position), "each append has its own place in the log");
        position = Some(written.position);
    }
    let took = start.elapsed();
    host::report(format!(
        "{case}: {APPENDS} acknowledged appends in sequence, {} us each",
        took.as_micros() / APPENDS as u128
    ));
    let value = clerk.get("speed").expect("a read").value.expect("the key exists").value;
    let account =
        Account { told: [(0, vec![Outcome::Done; APPENDS])].into(), longest: Duration::ZERO };
    account.check(0, &value);
    sampler.stop_and_check(&cluster, max_log, case);
}

#[test]
fn k_a2_speed_a_thousand_appends_in_sequence() {
    a_thousand_appends_in_sequence(MaxLog::Never, "K-A2");
}

#[test]
fn k_b3_speed_a_thousand_appends_in_sequence_with_snapshots() {
    a_thousand_appends_in_sequence(MaxLog::LABS, "K-B3");
}

#[test]
fn k_b5_snapshot_recover_twenty_clients() {
    let seed = host::seed();
    let mut cluster = Cluster::start_with_log(SERVERS, MaxLog::LABS);
    let sampler = Sampler::start(&cluster);
    for round in 0..3 {
        let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
        let account = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS)
                .map(|client| {
                    let mut random = fastrand::Rng::with_seed(seed ^ (round << 32) ^ client as u64);
                    let mut order: Vec<usize> = (0..SERVERS).collect();
                    random.shuffle(&mut order); // every clerk has its own idea of who is first
                    let (endpoints, stop, done) = (cluster.endpoints_of(order), &stop, &done);
                    scope.spawn(move || {
                        put_then_append_and_get(client, &endpoints, random, stop, done)
                    })
                })
                .collect();
            wait::let_pass(LOAD);
            // Required even on a slow disk.
            wait::wait_until("the clients have written", wait::WAIT_MAX, || {
                done.load(Ordering::Relaxed) > CLIENTS
            });
            stop.store(true, Ordering::Relaxed);
            // The clients have pending calls, which must succeed by retries.
            cluster.kill_all();
            wait::let_pass(Duration::from_millis(300));
            cluster.start_all();
            let told = clients
                .into_iter()
                .map(|client| client.join().expect("the client found what it had written"));
            Account { told: told.enumerate().collect(), longest: Duration::ZERO }
        });
        let mut independent = Client::new(&cluster.endpoints(), wait::WAIT_MAX);
        for client in 0..CLIENTS {
            let value =
                independent.get(&client.to_string()).expect("a read").expect("the key exists");
            account.check(client, &value);
        }
        assert!(account.count(Outcome::Done) > CLIENTS, "this round exercised nothing");
        assert_eq!(
            account.count(Outcome::Done),
            account.told.values().map(Vec::len).sum::<usize>(),
            "every operation finishes by retrying"
        );
    }
    cluster.wait_equal();
    sampler.stop_and_check(&cluster, MaxLog::LABS, "K-B5");
}
