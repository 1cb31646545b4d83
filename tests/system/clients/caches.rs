//! Client caches: a read from memory sees every write, by any client, that finished before it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clerk::internal::Request;
use clerk::{CacheOptions, Cached, Clerk, Range};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use test_support::effort;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, process, programs};
use wire::{Op, Query, Reply};

fn cached(cluster: &Cluster, ttl: Duration) -> Cached {
    cluster
        .clerk()
        .cached("app/", CacheOptions::default().with_ttl(ttl))
        .expect("threads can be started")
}

fn value(cached: &Cached, key: &str) -> Option<String> {
    let value = cached.get(key).expect("it serves").record?;
    Some(String::from_utf8(value.value).expect("it was written as text"))
}

fn wait_until_cached(cached: &Cached, key: &str) {
    wait_until("a read comes from memory", WAIT_MAX, || {
        let misses = cached.misses();
        cached.get(key).expect("it serves");
        cached.misses() == misses
    });
}

#[test]
fn a_cached_read_sees_every_write_that_finished_before_it() {
    let cluster = Cluster::start(3);
    let caches = [(); 3].map(|()| cached(&cluster, Duration::from_secs(60)));
    let writer = cluster.clerk();
    for round in 0..50 {
        let text = round.to_string();
        match round % 3 {
            0 => drop(writer.put("app/k", &*text).expect("it serves")),
            1 => drop(caches[0].put("app/k", &text).expect("it serves")),
            _ => caches[1]
                .transaction(|keys| -> Result<(), clerk::ClerkError> {
                    let last: u32 = keys
                        .get("app/k")?
                        .and_then(|value| String::from_utf8(value).ok()?.parse().ok())
                        .unwrap_or(0);
                    keys.put("app/k", (last + 1).to_string());
                    Ok(())
                })
                .expect("it serves"),
        }
        for cache in &caches {
            assert_eq!(value(cache, "app/k").as_ref(), Some(&text));
        }
        if round % 10 == 0 {
            for cache in &caches {
                wait_until_cached(cache, "app/k");
            }
        }
    }
    let whole = |cache: &Cached| cache.scan(Range::prefix("app/")).expect("it serves").items.len();
    writer.put("app/l", "v").expect("it serves");
    assert_eq!(caches.iter().map(whole).collect::<Vec<_>>(), [2; 3]);
    writer.put("b", "v").expect("it serves");
    for cache in &caches {
        assert_eq!(value(cache, "b"), Some("v".to_owned()), "other keys are read from the cluster");
        assert_eq!(cache.scan(Range::default()).expect("it serves").items.len(), 3);
    }
    writer.delete_prefix("app/").expect("it serves");
    assert_eq!(caches.iter().map(whole).collect::<Vec<_>>(), [0; 3]);
}

#[test]
fn an_unresponsive_cache_delays_writes_to_its_prefix_until_its_ttl_is_over() {
    let cluster = Cluster::start(3);
    let gone = cluster.clerk();
    let writer = cluster.clerk();
    let ttl = Duration::from_secs(2);
    let claim =
        Op::Lock(wire::LockOp::Cache { prefix: b"app/", shared: true, ttl_ms: 2_000 }).into();
    let began = Instant::now();
    let claim = gone.submit(claim, WAIT_MAX);
    claim.wait().expect("it serves");
    writer.put("other", "v").expect("nobody caches it");
    let exists = writer.locks("app/").expect("it serves").iter().any(|claim| claim.cache);
    assert!(exists || began.elapsed() >= ttl, "writes of other keys do not wait");
    writer.put("app/k", "new").expect("it serves");
    assert!(began.elapsed() >= ttl, "the client might still read from memory");
}

/// Parses a value as a decimal number. A missing key counts as 0.
fn number(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |value| String::from_utf8(value).expect("a number").parse().expect("a number"))
}

/// Reads the counters `app/a` and `app/b` atomically.
fn both(clerk: &Clerk) -> [u64; 2] {
    let read = clerk.submit(Request::Read(Query::get_many(["app/a", "app/b"], false)), WAIT_MAX);
    let Reply::Records { records, .. } = read.wait().expect("it serves").reply else {
        panic!("a page answers it")
    };
    ["app/a", "app/b"].map(|key| {
        number(
            records.iter().find(|item| item.key == key.as_bytes()).map(|item| item.value.clone()),
        )
    })
}

#[test]
fn concurrent_buffered_transactions_are_atomic_and_lose_no_update() {
    let buffered: u64 = effort::share(500);
    let plain: u64 = effort::share(100);
    let cluster = Cluster::start(3);
    let options = CacheOptions::default().with_ttl(Duration::from_secs(12));
    let clients = [(); 2]
        .map(|()| cluster.clerk().buffered("app/", options).expect("threads can be started"));
    let reader = cluster.clerk();
    let writer = cluster.clerk();
    let add = |keys: &mut clerk::Transaction<'_>| -> Result<(), clerk::ClerkError> {
        for key in ["app/a", "app/b"] {
            let sum = number(keys.get(key)?) + 1;
            keys.put(key, sum.to_string());
        }
        Ok(())
    };
    thread::scope(|scope| {
        let mut running: Vec<_> = [&clients[0], &clients[0], &clients[1]]
            .into_iter()
            .map(|client| {
                scope.spawn(move || {
                    for _ in 0..buffered {
                        client.transaction(add).expect("nobody is cut off");
                    }
                    client.flush().expect("nobody is cut off");
                })
            })
            .collect();
        running.push(scope.spawn(move || {
            for _ in 0..plain {
                writer.transaction(add).expect("it serves");
            }
        }));
        while !running.iter().all(|client| client.is_finished()) {
            let [a, b] = both(&reader);
            assert_eq!(a, b);
        }
    });
    assert_eq!(both(&reader), [3 * buffered + plain; 2]);
}

#[test]
fn dropping_a_cache_releases_its_reservation_of_the_key_prefix() {
    let cluster = Cluster::start(3);
    let other = cluster.clerk();
    let mut ended = 0;
    for round in 0..20 {
        let cached = cached(&cluster, Duration::from_secs(60));
        cached.get("app/k").expect("it serves");
        if round % 2 == 0 {
            wait_until_cached(&cached, "app/k"); // otherwise its claim is still under way
        }
        let began = Instant::now();
        drop(cached);
        // After a second it leaves its claim behind.
        if began.elapsed() < Duration::from_secs(1) {
            assert_eq!(other.locks("app/").expect("it serves"), [], "round {round}");
            ended += 1;
        }
    }
    assert!(ended > 0, "a majority is up");
}

/// A child process that uses a cache, and prints one line for each line of input.
struct CacheProcess {
    process: Child,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl CacheProcess {
    fn start(program: &str, cluster: &Cluster, prefix: &str, ttl: Duration) -> CacheProcess {
        let mut command = programs::command(programs::example(program));
        command
            .args([&cluster.endpoints(), prefix, &ttl.as_millis().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = process::spawn(command).expect("it starts");
        let requests = process.stdin.take().expect("a pipe");
        let answers = process.stdout.take().expect("a pipe");
        CacheProcess { process, requests, answers: BufReader::new(answers) }
    }

    fn ask(&mut self, line: &str) {
        writeln!(self.requests, "{line}").expect("it reads its input");
    }

    fn answer(&mut self) -> String {
        let mut line = String::new();
        self.answers.read_line(&mut line).expect("it answers");
        line.trim_end().to_owned()
    }

    /// Waits until SIGSTOP has stopped the process.
    fn wait_until_stopped(&self) {
        let pid = Pid::from_raw(self.process.id().try_into().expect("a pid"));
        assert_eq!(
            waitpid(pid, Some(WaitPidFlag::WUNTRACED)),
            Ok(WaitStatus::Stopped(pid, Signal::SIGSTOP))
        );
    }
}

#[test]
fn a_cache_paused_past_its_ttl_returns_no_stale_value() {
    let cluster = Cluster::start(3);
    let ttl = Duration::from_secs(1);
    let writer = cluster.clerk();
    let mut reader = CacheProcess::start("read_cached", &cluster, "app/k", ttl);
    writer.put("app/k", "0").expect("it serves");
    for round in 1..=4 {
        let old = format!("memory {}", round - 1);
        wait_until("a read comes from memory", WAIT_MAX, || {
            reader.ask("");
            reader.answer() == old
        });
        process::signal(&reader.process, Signal::SIGSTOP);
        reader.wait_until_stopped();
        writer
            .put("app/k", round.to_string())
            .expect("the claim ends, although its client does not answer");
        // This line waits for it, so that it reads at once.
        reader.ask("");
        process::signal(&reader.process, Signal::SIGCONT);
        let answer = reader.answer();
        assert!(answer.ends_with(&format!(" {round}")), "an old value after the pause: {answer}");
    }
}

#[test]
fn the_buffered_writes_of_a_paused_client_are_dropped_after_writes_of_others() {
    let cluster = Cluster::start(3);
    let ttl = Duration::from_secs(1);
    let mut client = CacheProcess::start("write_buffered", &cluster, "app/", ttl);
    let writer = cluster.clerk();
    wait_until("something is lost", WAIT_MAX, || {
        client.ask("stop");
        client.wait_until_stopped();
        let reset = |keys: &mut clerk::Transaction<'_>| -> Result<(), clerk::ClerkError> {
            for key in ["app/a", "app/b"] {
                keys.put(key, "1000");
            }
            Ok(())
        };
        writer.transaction(reset).expect("the claim ends, although its client does not answer");
        process::signal(&client.process, Signal::SIGCONT);
        assert_eq!(client.answer(), "done", "in memory, or in the cluster before the pause");
        client.ask("");
        match client.answer().as_str() {
            "lost" => true,
            answer => {
                assert_eq!(answer, "done");
                false // it had no claim yet, so nothing was buffered
            }
        }
    });
    assert_eq!(both(&writer), [1000; 2]);
    client.process.kill().expect("it runs");
}

#[test]
fn the_buffered_writes_of_a_killed_client_are_all_applied_or_all_lost() {
    let cluster = Cluster::start(3);
    let reader = cluster.clerk();
    for _ in 0..3 {
        let mut client =
            CacheProcess::start("write_buffered", &cluster, "app/", Duration::from_secs(1));
        for _ in 0..1000 {
            client.ask("");
        }
        for _ in 0..fastrand::u32(1..1000) {
            client.answer();
        }
        client.process.kill().and_then(|()| client.process.wait()).expect("it runs");
        let [a, b] = both(&reader);
        assert_eq!(a, b);
    }
}

/// A guard that sets a stop flag when it is dropped, so that scoped threads also exit after a
/// panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn buffered_transactions_are_written_whole_and_once_though_leaders_are_killed() {
    let mut cluster = Cluster::start(3);
    let ends = AtomicBool::new(false);
    let endpoints = cluster.endpoints();
    let client =
        || Clerk::new(endpoints.split(','), clerk::Options::default()).expect("valid endpoints");
    let add = |keys: &mut clerk::Transaction<'_>| -> Result<(), clerk::ClerkError> {
        for key in ["app/a", "app/b"] {
            let sum = number(keys.get(key)?) + 1;
            keys.put(key, sum.to_string());
        }
        Ok(())
    };
    // Returns how many transactions have happened for certain, and how many may have.
    let add_until_the_end = || {
        let mut certain = 0;
        let mut possible = 0;
        while !ends.load(Ordering::Relaxed) {
            let options = CacheOptions::default().with_ttl(Duration::from_secs(1));
            let buffered = client().buffered("app/", options).expect("threads can be started");
            loop {
                let results: Vec<Result<(), clerk::ClerkError>> =
                    (0..50).map(|_| buffered.transaction(add)).collect();
                possible += 50;
                if results.iter().any(Result::is_err) || buffered.flush().is_err() {
                    break; // another one is needed
                }
                certain += 50;
                if ends.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
        (certain, possible)
    };
    let sums = thread::scope(|scope| {
        let adding = [(); 2].map(|()| scope.spawn(add_until_the_end));
        let reading = scope.spawn(|| {
            let reader = client();
            while !ends.load(Ordering::Relaxed) {
                let [a, b] = both(&reader);
                assert_eq!(a, b);
            }
        });
        let running = StopOnDrop(&ends);
        for _ in 0..2 {
            let leader = cluster.leader();
            let before = both(&client())[0];
            cluster.kill(leader);
            wait_until("others write again", WAIT_MAX, || both(&client())[0] > before + 100);
            cluster.start_node(leader);
        }
        drop(running);
        reading.join().expect("nobody sees half of a transaction");
        adding.map(|adding| adding.join().expect("it ends"))
    });
    let sum = both(&client())[0];
    let certain: u64 = sums.iter().map(|(certain, _)| certain).sum();
    let possible: u64 = sums.iter().map(|(_, possible)| possible).sum();
    assert!((certain..=possible).contains(&sum), "{sum} of {certain} to {possible}");
}

#[test]
fn a_cache_whose_prefix_has_no_upper_bound_scans_from_memory() {
    let cluster = Cluster::start(1);
    cluster.clerk().put([255, 1], "v").expect("it serves");
    let cached =
        cluster.clerk().cached([255], CacheOptions::default()).expect("threads can be started");
    wait_until("a scan comes from memory", WAIT_MAX, || {
        let misses = cached.misses();
        assert_eq!(cached.scan(Range::prefix([255])).expect("it serves").items.len(), 1);
        cached.misses() == misses
    });
}

/// Checks that a cache keeps its reservation of a key prefix when it flushes its own buffered
/// writes. Any other write to the prefix would wait until that reservation is gone.
#[test]
fn flushing_buffered_writes_keeps_the_key_prefix_reserved_for_the_cache() {
    let cluster = Cluster::start(1);
    let other = cluster.clerk();
    let options = CacheOptions::default().with_ttl(Duration::from_secs(30));
    let buffered = other.buffered("app/", options).expect("threads can be started");
    wait_until("a read comes from memory", WAIT_MAX, || {
        let latest = other.put("elsewhere", "v").expect("it serves").position;
        buffered.get("app/k").expect("it serves").position < latest
    });
    let tokens = || {
        other.locks("app/").expect("it serves").iter().map(|claim| claim.token).collect::<Vec<_>>()
    };
    let before = tokens();
    buffered
        .transaction(|keys| keys.get("app/k").map(|_| keys.put("app/k", "v")))
        .expect("it serves");
    buffered.flush().expect("nobody else writes");
    assert_eq!((before.len(), tokens()), (1, before));
}
