//! The labs' scans during puts, on real processes (rows T-B, and T-C with snapshots): a client's
//! scans must show exactly its puts, before and after all nodes were killed.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clerk::{Answer, Clerk, ClerkError, Op, Options, Range, WriteOutcome};
use tests::load::token;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, MaxLog, host, wait_for, wait_until};

const CLIENTS: usize = 20;
const SERVERS: usize = 5;
const ROUNDS: u64 = 3;
/// The labs load for 5 s; a log of 100 entries is full every few milliseconds.
const LOAD: Duration = Duration::from_millis(500);

fn clerk(endpoints: &str) -> Clerk {
    Clerk::new(endpoints.split(','), Options { timeout: WAIT_MAX, ..Options::default() })
        .expect("a clerk")
}

fn key(client: usize, count: usize) -> String {
    format!("{client} {count:08}")
}

/// The values of the client's keys, in the order of the keys. A scan is repeated if its node is
/// killed between two pages.
fn scan(clerk: &Clerk, client: usize) -> Vec<Vec<u8>> {
    let start = Instant::now();
    loop {
        let scanned = clerk
            .scan(Range::prefix(format!("{client} ")))
            .and_then(|scan| scan.collect::<Result<Vec<_>, _>>());
        match scanned {
            Ok(items) => return items.into_iter().map(|item| item.value).collect(),
            Err(ClerkError::ScanLost { .. }) if start.elapsed() < WAIT_MAX => {}
            Err(error) => panic!("{error}"),
        }
    }
}

fn tokens(client: usize, count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|count| token(client, count).into_bytes()).collect()
}

/// A client: half puts, each to a new key, half scans of all these keys. Returns the number of
/// puts, and the end of the last call.
fn put_and_scan(
    client: usize,
    new_version: u64,
    endpoints: &str,
    mut random: fastrand::Rng,
    stop: &AtomicBool,
    done: &AtomicUsize,
) -> (usize, Instant) {
    let (clerk, mut count) = (clerk(endpoints), 0);
    while !stop.load(Ordering::Relaxed) {
        if random.bool() {
            let written =
                clerk.put(key(client, count), token(client, count)).expect("a put finishes");
            assert_eq!(written.version, new_version, "the key is new, and put once");
            count += 1;
            done.fetch_add(1, Ordering::Relaxed);
        } else {
            assert!(
                scan(&clerk, client) == tokens(client, count),
                "client {client} scans something else than its {count} puts"
            );
        }
    }
    (count, Instant::now())
}

fn delete_all(endpoints: &str, puts: &[usize]) {
    let clerk = clerk(endpoints);
    let keys = puts
        .iter()
        .enumerate()
        .flat_map(|(client, count)| (0..*count).map(move |count| key(client, count)));
    let calls: Vec<_> =
        keys.map(|key| clerk.submit(Op::Delete { key: key.as_bytes() }.into(), WAIT_MAX)).collect();
    for call in calls {
        let answer = call.wait().expect("a delete is done");
        assert!(
            matches!(answer, Answer::Written(written) if written.outcome == WriteOutcome::Deleted),
            "{answer:?}"
        );
    }
}

/// A cluster that takes a snapshot at every so many entries. Below one it keeps a tail of half of
/// `--max-log-bytes`, so the limit in bytes is about what so many entries take: a log is then at
/// most some 1.7 times as many entries, with the tail.
fn prepare_snapshot_at(size: usize, entries: u64) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    let bytes = MaxLog::Bytes(entries * ENTRY_LEN);
    cluster.run_args =
        ["--max-log-entries".into(), entries.to_string(), "--max-log-bytes".into(), bytes.arg()]
            .into();
    cluster
}

/// A little more than what a put of these tests takes in the log: a header, its session and
/// numbers, a key and a token.
const ENTRY_LEN: u64 = 100;

/// The highest number of applied entries in the log of any node. Waits until a due snapshot has
/// been taken and the labs' limit holds.
fn longest_log(cluster: &Cluster, snapshot_every: u64) -> u64 {
    wait_for("no log is longer than twice what a snapshot is due after", WAIT_MAX, || {
        let status = cluster.status();
        let of_node = |name: &str| {
            let number = |field| status.number(name, field).expect("every node is up");
            number("applied_index") + 1 - number("first_log_index")
        };
        let longest = cluster.nodes.iter().map(|node| of_node(&node.name)).max().expect("a node");
        if longest <= 2 * snapshot_every {
            Ok(longest)
        } else {
            Err(format!("{longest} entries: {:#}", status.0))
        }
    })
}

#[test]
fn t_c1_a_reconnected_node_gets_new_keys_and_loses_deleted_ones() {
    const ENTRIES: u64 = 10;
    let mut cluster = prepare_snapshot_at(3, ENTRIES);
    // a peer is disconnected after 3 s of silence, not after a sync of a third of a second
    cluster.start_all_calm(300);
    let writer = clerk(&cluster.endpoints());
    writer.put("k1", "v1").expect("a put");
    writer.put("k2", "v2").expect("a put");
    cluster.wait_equal();
    let victim = cluster.follower();
    let applied =
        cluster.status().number(&cluster.nodes[victim].name, "applied_index").expect("it answers");
    cluster.cut_off(victim);
    for key in 100..115 {
        writer.put(format!("k{key}"), "v").expect("a put");
    }
    writer.delete("k2").expect("a delete");
    wait_until("the others no longer have what it needs", WAIT_MAX, || {
        let status = cluster.status();
        let mut others =
            (0..3).filter(|other| *other != victim).map(|other| &cluster.nodes[other].name);
        others.all(|name| status.number(name, "first_log_index") > Some(applied + 1))
    });
    cluster.resume(victim);
    cluster.wait_equal();
    wait_until("it says that it was sent a snapshot", WAIT_MAX, || {
        cluster.log(victim).contains("caught up")
    });

    let stale = |cluster: &Cluster, key: &str| cluster.kvcli_at([victim], ["get", "--stale", key]);
    for (key, value) in [("k1", &b"v1"[..]), ("k100", b"v"), ("k114", b"v")] {
        assert_eq!(stale(&cluster, key).expect_code(0).stdout, value, "{key}");
    }
    stale(&cluster, "k2").expect_code(1);
    assert!(cluster.terminate(victim).success());
    cluster.start_node(victim);
    cluster.wait_healthy();
    assert_eq!(stale(&cluster, "k1").expect_code(0).stdout, b"v1");
    stale(&cluster, "k2").expect_code(1);
    let longest = longest_log(&cluster, ENTRIES);
    host::report(format!(
        "T-C1: a log of at most {longest} entries, with a snapshot at every {ENTRIES}"
    ));
}

#[test]
fn t_c3_snapshot_recover_twenty_clients() {
    const ENTRIES: u64 = 100;
    let seed = host::seed();
    let mut cluster = prepare_snapshot_at(SERVERS, ENTRIES);
    cluster.start_all();
    cluster.wait_healthy();
    let mut longest = 0;
    for round in 0..ROUNDS {
        let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
        // One above the version of any key that was deleted in earlier rounds, including the one
        // that was written repeatedly at their ends.
        let new_version = 1 + round * (1 + ENTRIES);
        let puts: Vec<usize> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..CLIENTS)
                .map(|client| {
                    let mut random = fastrand::Rng::with_seed(seed ^ (round << 32) ^ client as u64);
                    let mut order: Vec<usize> = (0..SERVERS).collect();
                    random.shuffle(&mut order);
                    let (endpoints, stop, done) = (cluster.endpoints_of(order), &stop, &done);
                    scope.spawn(move || {
                        put_and_scan(client, new_version, &endpoints, random, stop, done)
                    })
                })
                .collect();
            let_pass(LOAD);
            // Required even on a slow disk.
            wait_until("the clients have put", WAIT_MAX, || done.load(Ordering::Relaxed) > CLIENTS);
            // The labs let the clients finish first. Here every client has a pending call, which
            // must be sent again.
            cluster.kill_all();
            let_pass(Duration::from_millis(300));
            stop.store(true, Ordering::Relaxed);
            let up = Instant::now();
            cluster.start_all();
            let told: Vec<_> = threads
                .into_iter()
                .map(|thread| thread.join().expect("every call finishes and is right"))
                .collect();
            assert!(
                told.iter().any(|(_, over)| *over > up),
                "no call was under way while all nodes were down"
            );
            told.into_iter().map(|(count, _)| count).collect()
        });
        assert!(puts.iter().sum::<usize>() > CLIENTS, "this round exercised nothing: {puts:?}");
        let independent = clerk(&cluster.endpoints());
        for (client, count) in puts.iter().enumerate() {
            assert!(
                scan(&independent, client) == tokens(client, *count),
                "not the {count} puts of client {client}, once each"
            );
        }
        delete_all(&cluster.endpoints(), &puts);
        assert_eq!(
            independent.scan(Range::default()).expect("a scan").count(),
            0,
            "all keys are deleted"
        );
        // After a restart the log begins with the oldest file, until the next snapshot.
        for count in 0..ENTRIES {
            independent.put("one more", count.to_string()).expect("a put");
        }
        independent.delete("one more").expect("a delete");
        cluster.wait_equal();
        longest = longest.max(longest_log(&cluster, ENTRIES));
    }
    cluster.wait_equal();
    host::report(format!(
        "{CLIENTS} clients: a log of at most {longest} entries, with a snapshot at every {ENTRIES}"
    ));
}
