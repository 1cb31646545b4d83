//! The labs' conditional puts on real processes (rows M-K): a put takes effect only on the version
//! that it names.
//!
//! The labs' clerk reports "maybe" if a repeated put is refused, because its first attempt may have
//! succeeded. Ours repeats the put under the same number and gets the original result. So in every
//! run, not only without faults, each put has a definite result, and the version of the key is the
//! number of successful puts.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clerk::{Clerk, ClerkError, Expect, Options};
use tests::versions::{
    Call, CallResult, {self},
};
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, MaxLog, Sampler, host, wait_until};

const KEY: &str = "k";
const ROUNDS: usize = 3;
const CLIENTS: usize = 20;
const SERVERS: usize = 5;
/// The labs load for 5 s; a log of 1000 bytes is full every few milliseconds.
const LOAD: Duration = Duration::from_millis(500);

fn clerk(endpoints: &str) -> Clerk {
    Clerk::new(endpoints.split(','), Options { timeout: WAIT_MAX, ..Options::default() })
        .expect("a clerk")
}

/// A client that alternates between a read and a put on the version that it has read.
fn put_and_get(
    round: usize,
    client: usize,
    endpoints: &str,
    stop: &AtomicBool,
    [done, refused]: [&AtomicUsize; 2],
) -> Vec<Call> {
    let (clerk, mut calls) = (clerk(endpoints), Vec::<Call>::new());
    let mut mine = None;
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        let read = clerk.get(KEY).expect("a read finishes").value;
        let ended = Instant::now();
        let seen = read.as_ref().map_or(0, |value| value.version);
        let value = read.map(|value| String::from_utf8(value.value).expect("text"));
        assert!(
            mine.as_ref()
                .is_none_or(|(version, mine)| *version != seen || value.as_ref() == Some(mine)),
            "{value:?}, not {mine:?}"
        );
        calls.push(Call { client, began, ended, saw: CallResult::Read { version: seen, value } });

        let value = format!("{round} {client} {}", calls.len());
        let expect = if seen == 0 { Expect::Absent } else { Expect::Version(seen) };
        let began = Instant::now();
        let written = clerk.cas(KEY, expect, value.as_str());
        let ended = Instant::now();
        let saw = match written {
            Ok(written) => {
                assert_eq!(written.version, seen + 1, "a put makes the next version");
                mine = Some((written.version, value.clone()));
                done.fetch_add(1, Ordering::Relaxed);
                CallResult::Put { version: written.version, value }
            }
            Err(ClerkError::NotSwapped { version }) => {
                refused.fetch_add(1, Ordering::Relaxed);
                CallResult::Refused { expected: seen, found: version }
            }
            other => panic!("{other:?} is no answer to a conditional put"),
        };
        calls.push(Call { client, began, ended, saw });
    }
    calls
}

fn a_thousand_conditional_puts_in_sequence(max_log: MaxLog, case: &str) {
    const PUTS: u64 = 1000;
    let cluster = Cluster::start_with_log(3, max_log);
    let sampler = Sampler::start(&cluster);
    let clerk = clerk(&cluster.endpoints());
    let start = Instant::now();
    let mut position = None;
    for version in 0..PUTS {
        let expect = if version == 0 { Expect::Absent } else { Expect::Version(version) };
        let written = clerk.cas("speed", expect, version.to_string()).expect("a put");
        assert_eq!(written.version, version + 1);
        assert!(position < Some(written.position), "each put has its own place in the log");
        position = Some(written.position);
    }
    let took = start.elapsed();
    host::report(format!(
        "{case}: {PUTS} conditional puts in sequence, {} us each",
        took.as_micros() / u128::from(PUTS)
    ));
    let reading = clerk.get("speed").expect("a read").value.expect("the key exists");
    assert_eq!((reading.version, reading.value), (PUTS, (PUTS - 1).to_string().into_bytes()));
    sampler.stop_and_check(&cluster, max_log, case);
}

#[test]
fn m_k2_speed_a_thousand_conditional_puts_in_sequence() {
    a_thousand_conditional_puts_in_sequence(MaxLog::Never, "M-K2");
}

#[test]
fn m_k16_speed_a_thousand_conditional_puts_in_sequence_with_snapshots() {
    a_thousand_conditional_puts_in_sequence(MaxLog::LABS, "M-K16");
}

/// Clients compete for one key. All rounds are one history.
#[test]
fn m_k18_snapshot_recover_twenty_clients() {
    let seed = host::seed();
    let mut cluster = Cluster::start_with_log(SERVERS, MaxLog::LABS);
    let sampler = Sampler::start(&cluster);
    let mut calls = Vec::new();
    for round in 0..ROUNDS {
        let (stop, done, refused) =
            (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
        let (of_round, up) = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS)
                .map(|client| {
                    let mut order: Vec<usize> = (0..SERVERS).collect();
                    fastrand::Rng::with_seed(seed ^ ((round as u64) << 32) ^ client as u64)
                        .shuffle(&mut order);
                    let (endpoints, stop, done, refused) =
                        (cluster.endpoints_of(order), &stop, &done, &refused);
                    scope.spawn(move || {
                        put_and_get(round, client, &endpoints, stop, [done, refused])
                    })
                })
                .collect();
            let_pass(LOAD);
            // Required even on a slow disk.
            wait_until("the clients have put, and fought", WAIT_MAX, || {
                done.load(Ordering::Relaxed) > CLIENTS && refused.load(Ordering::Relaxed) > 0
            });
            // The clients are stopped only afterwards, so every one has a pending call, which must
            // be sent again.
            cluster.kill_all();
            let_pass(Duration::from_millis(300));
            let up = Instant::now();
            cluster.start_all();
            stop.store(true, Ordering::Relaxed);
            let calls = clients
                .into_iter()
                .flat_map(|client| client.join().expect("every call is answered"));
            (calls.collect::<Vec<Call>>(), up)
        });
        let met_restart = |call: &Call| call.began < up && call.ended > up;
        assert!(of_round.iter().any(met_restart), "a call was under way while all nodes were down");
        calls.extend(of_round);
        let version = versions::check(&calls);
        assert!(version > (CLIENTS * (round + 1)) as u64, "this round exercised nothing");
        let reading =
            clerk(&cluster.endpoints()).get(KEY).expect("a read").value.expect("the key exists");
        assert_eq!(
            reading.version, version,
            "the version of the key is the number of puts that were done"
        );
    }
    let refused =
        calls.iter().filter(|call| matches!(call.saw, CallResult::Refused { .. })).count();
    assert!(refused > 0, "no put was refused");
    cluster.wait_equal();
    sampler.stop_and_check(&cluster, MaxLog::LABS, "M-K18");
}
