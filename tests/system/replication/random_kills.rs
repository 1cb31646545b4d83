//! All faults together: nodes are killed, paused and started at random times from the run's seed,
//! while clients append, one client writes a register and others read it. No acknowledged write may
//! be lost or duplicated, and no read may be stale.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use test_support::effort;
use tests::client::{Client, Failed};
use tests::load::Load;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, ProcessState, host, wait_until};

const LENGTH_S: u64 = 12;
/// The minimum number of faults for a valid run.
const FAULTS_MIN: usize = 10;
/// The minimum number of appends, of register writes and of reads for a valid run.
const OPERATIONS_MIN: u64 = 100;
const CLIENTS: usize = 3;
const READERS: usize = 2;

/// A register with a single writer, which writes increasing numbers.
#[derive(Default)]
struct Register {
    stop: AtomicBool,
    /// The highest value whose write was begun.
    begun: AtomicU64,
    /// The highest value whose write was acknowledged.
    done: AtomicU64,
    reads: AtomicU64,
}

impl Register {
    fn write(&self, endpoints: &str) {
        let mut client = Client::new(endpoints, WAIT_MAX);
        let mut value = 0;
        while !self.stop.load(Ordering::SeqCst) {
            value += 1;
            self.begun.store(value, Ordering::SeqCst);
            match client.put("register", value.to_string()) {
                Ok(_) => self.done.store(value, Ordering::SeqCst),
                Err(Failed::NotDone(_) | Failed::Unknown(_)) => {}
            }
        }
    }

    fn read(&self, endpoints: &str) {
        let mut client = Client::new(endpoints, WAIT_MAX);
        let mut seen = 0;
        while !self.stop.load(Ordering::SeqCst) {
            let done = self.done.load(Ordering::SeqCst);
            let Ok(value) = client.get("register") else { continue };
            let begun = self.begun.load(Ordering::SeqCst);
            let value = value.map_or(0, |value| {
                String::from_utf8(value).expect("text").parse().expect("a number")
            });
            assert!(
                value >= done,
                "a stale read: {value}, after the write of {done} was acknowledged"
            );
            assert!(value >= seen, "reads went back from {seen} to {value}");
            assert!(value <= begun, "a read from the future: {value}, and only {begun} was begun");
            seen = value;
            self.reads.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Kills, pauses and restarts random nodes, and finally brings all back. Returns the number of
/// faults.
fn inject_faults(cluster: &mut Cluster, random: &mut fastrand::Rng) -> usize {
    let start = Instant::now();
    let size = cluster.nodes.len();
    let mut faults = 0;
    while start.elapsed().as_secs() < effort::share(LENGTH_S) || faults <= FAULTS_MIN {
        let_pass(Duration::from_millis(random.u64(100..700)));
        let victim = random.usize(0..size);
        faults += 1;
        match (random.u8(0..10), cluster.nodes[victim].state()) {
            (0, _) => cluster.kill_all(),
            (1..5, ProcessState::Running | ProcessState::Paused) => cluster.kill(victim),
            (5..8, ProcessState::Running) => cluster.pause(victim),
            (_, ProcessState::Paused) => cluster.resume(victim),
            (_, ProcessState::Down) => cluster.start_node(victim),
            _ => faults -= 1,
        }
    }
    for number in 0..size {
        match cluster.nodes[number].state() {
            ProcessState::Paused => cluster.resume(number),
            ProcessState::Down => cluster.start_node(number),
            _ => {}
        }
    }
    faults
}

fn kill_at_random(size: usize) {
    let mut random = fastrand::Rng::with_seed(host::seed() ^ size as u64);
    let mut cluster = Cluster::start(size);
    let register = Register::default();
    let load = Load::start(&cluster.endpoints(), CLIENTS);
    let faults = std::thread::scope(|scope| {
        let mut shuffled = || {
            let mut order: Vec<usize> = (0..size).collect();
            random.shuffle(&mut order);
            cluster.endpoints_of(order)
        };
        let writer = shuffled();
        let readers = [(); READERS].map(|()| shuffled());
        let register = &register;
        scope.spawn(move || register.write(&writer));
        for endpoints in readers {
            scope.spawn(move || register.read(&endpoints));
        }
        let faults = inject_faults(&mut cluster, &mut random);
        load.wait_progress(30); // the cluster recovers
        wait_until("enough has happened, on a slow machine too", 4 * WAIT_MAX, || {
            [&register.done, &register.reads]
                .iter()
                .all(|count| count.load(Ordering::SeqCst) > OPERATIONS_MIN)
                && load.done() as u64 > OPERATIONS_MIN
        });
        register.stop.store(true, Ordering::SeqCst);
        faults
    });
    let recording = load.stop();
    cluster.wait_healthy();
    recording.check_all(&cluster.endpoints());
    cluster.wait_equal();
    let done = recording.done();
    let writes = register.done.into_inner();
    let reads = register.reads.into_inner();
    host::report(format!(
        "{size} nodes, {faults} faults: {done} appends, {writes} register writes, {reads} reads"
    ));
}

#[test]
fn three_nodes_under_kills_and_pauses_lose_and_duplicate_nothing() {
    kill_at_random(3);
}

#[test]
fn five_nodes_under_kills_and_pauses_lose_and_duplicate_nothing() {
    kill_at_random(5);
}
