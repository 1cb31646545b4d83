//! The steps that the key/value labs of 2024 (K) and 2025 (M-K) share. They differ in how their
//! clients write.

use clerk::Condition;
use clerk::internal::Request;
use sim::{ClerkId, Cluster};
use test_support::effort;
use wire::{Op, Query};

use crate::clients::{
    Behaviour, Clients, check_quiet, check_sizes, get, get_by, limits, reliable, unreliable,
    written,
};
use crate::under_seeds;

pub(crate) const LABS_MAX: Option<u64> = Some(1000);

/// The parameters of a test with three rounds of load and faults.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rounds {
    pub(crate) clients: usize,
    servers: usize,
    unreliable: bool,
    restarts: bool,
    partitions: bool,
    max_log: Option<u64>,
}

/// The duration of one round of client load in a test, and the number of requests that each client
/// must complete for the round to prove anything.
pub(crate) struct Load {
    pub(crate) ms: u64,
    pub(crate) requests_min: usize,
    pub(crate) unreliable_requests_min: usize,
}

/// Returns a case with this many clients and five servers, without faults or snapshots.
pub(crate) fn clients(clients: usize) -> Rounds {
    Rounds { clients, servers: 5, ..Rounds::default() }
}

/// Returns the hardest case: seven servers and fifteen clients, with message loss, restarts and
/// partitions.
pub(crate) fn all_faults() -> Rounds {
    Rounds { servers: 7, ..clients(15).unreliable().restarts().partitions() }
}

impl Rounds {
    pub(crate) fn unreliable(self) -> Rounds {
        Rounds { unreliable: true, ..self }
    }

    pub(crate) fn restarts(self) -> Rounds {
        Rounds { restarts: true, ..self }
    }

    pub(crate) fn partitions(self) -> Rounds {
        Rounds { partitions: true, ..self }
    }

    pub(crate) fn snapshots(self) -> Rounds {
        Rounds { max_log: LABS_MAX, ..self }
    }

    /// Runs the rounds with one seed, and passes the clients to `check` after each round.
    pub(crate) fn run<B: Behaviour>(
        &self,
        seed: u64,
        load: &Load,
        client_of_round: impl Fn(usize, usize) -> B,
        mut check: impl FnMut(&mut Cluster, Vec<B>),
    ) {
        let conditions = if self.unreliable { unreliable() } else { reliable() };
        let mut cluster = Cluster::new(seed, self.servers, conditions, limits(self.max_log));
        let term = cluster.term(0).expect("it is up").0;
        for round in 0..effort::share(3) {
            let behaviours = (0..self.clients).map(|client| client_of_round(client, round));
            // Pending requests are finished within the time limit of the whole case.
            let mut clients = Clients::new(&mut cluster, 60_000, behaviours);
            self.round(&mut cluster, &mut clients, load);
            if !self.unreliable && !self.restarts && !self.partitions {
                check_quiet(&cluster, term);
            }
            check(&mut cluster, clients.members.into_iter().map(|one| one.behaviour).collect());
        }
        check_sizes(&cluster, self.max_log, self.clients);
        cluster.judge();
    }

    fn round(&self, cluster: &mut Cluster, clients: &mut Clients<impl Behaviour>, load: &Load) {
        if self.partitions {
            clients.run_for_ms(cluster, 1_000);
            let end_ms = cluster.now_ms() + load.ms;
            while cluster.now_ms() < end_ms {
                clients.partition_randomly(cluster);
                let ms = 1_000 + cluster.draw(200);
                clients.run_for_ms(cluster, ms.min(end_ms - cluster.now_ms()));
            }
            clients.heal(cluster);
            clients.rest_for_ms(cluster, 1_000);
        } else {
            clients.run_for_ms(cluster, load.ms);
        }
        if self.restarts {
            clients.outlive_a_power_cut(cluster, 1_000);
        }
        clients.finish(cluster);
        clients.check_waits(self.unreliable);
        let each = if self.unreliable { load.unreliable_requests_min } else { load.requests_min };
        assert!(clients.done >= each * self.clients, "only {} calls in a round", clients.done);
    }
}

/// The kind of request with which a test writes a key.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Writes {
    Put,
    Append,
    /// A compare-and-swap on the version of the key.
    Conditional,
}

impl Writes {
    /// Returns a write of this kind for a key whose current version is `version`.
    pub(crate) fn request(self, key: &[u8], value: &[u8], version: u64) -> Request {
        Request::from(match self {
            Writes::Put => Op::put(key, value),
            Writes::Append => Op::append(key, value),
            Writes::Conditional if version == 0 => Op::cas(key, Condition::Absent, value),
            Writes::Conditional => Op::cas(key, Condition::Version(version), value),
        })
    }

    /// Replaces this version of a key, and reads the key back.
    #[track_caller]
    fn set(self, cluster: &mut Cluster, clerk: ClerkId, key: &str, value: &str, version: u64) {
        let answer = cluster.done(clerk, self.request(key.as_bytes(), value.as_bytes(), version));
        assert_eq!(written(&answer).version(), Some(version + 1), "{key}");
        expect(cluster, clerk, key, value, version + 1);
    }
}

#[track_caller]
fn expect(cluster: &mut Cluster, clerk: ClerkId, key: &str, value: &str, version: u64) {
    let found = get_by(cluster, clerk, key).map(|record| (record.value, record.version));
    assert_eq!(found, Some((value.into(), version)), "{key}");
}

/// Checks the speed of a thousand sequential writes of one client.
pub(crate) fn a_thousand(writes: Writes, max_log: Option<u64>) {
    under_seeds(2, |seed| {
        let mut cluster = Cluster::new(seed, 3, reliable(), limits(max_log));
        let clerk = cluster.clerk();
        assert_eq!(get_by(&mut cluster, clerk, "speed"), None);
        let began_ms = cluster.now_ms();
        let mut last = None;
        let mut longest_ms = 0;
        for count in 0..1000 {
            let sent_ms = cluster.now_ms();
            let request = writes.request(b"speed", format!("x 0 {count} y").as_bytes(), count);
            let written = written(&cluster.done(clerk, request));
            // Otherwise a clerk that answers before the write is in the log would pass.
            assert!(last < Some(written.position), "each write has its own place in the log");
            last = Some(written.position);
            longest_ms = longest_ms.max(cluster.now_ms() - sent_ms);
        }
        let took_ms = cluster.now_ms() - began_ms;
        // The limit is three writes per heartbeat interval of 100 ms.
        assert!(took_ms <= 33_300, "a thousand writes took {took_ms} ms");
        assert!(longest_ms <= 100, "one of them took {longest_ms} ms, with nothing in its way");
        assert_eq!(get(&mut cluster, "speed").map(|record| record.version), Some(1000));
        cluster.judge();
        check_sizes(&cluster, max_log, 1);
    });
}

/// Partitions the leader into a minority, and checks that only the majority serves until the
/// partition heals. Only the lab with conditional puts loses messages meanwhile.
pub(crate) fn one_partition(writes: Writes, seed: u64) {
    let conditions = if writes == Writes::Conditional { unreliable() } else { reliable() };
    let mut cluster = Cluster::new(seed, 5, conditions, limits(None));
    let clerk = cluster.clerk();
    writes.set(&mut cluster, clerk, "1", "13", 0);
    let leader = cluster.one_leader();
    let minority = [leader, (leader + 1) % 5];
    let majority = [(leader + 2) % 5, (leader + 3) % 5, (leader + 4) % 5];
    cluster.partition(&minority);

    let inside = [cluster.clerk(), cluster.clerk()];
    let outside = cluster.clerk();
    cluster.reach_only(outside, &majority);
    writes.set(&mut cluster, outside, "1", "14", 1);

    for clerk in inside {
        cluster.reach_only(clerk, &minority);
    }
    // It expects the version that the majority will create next.
    let request = writes.request(b"1", b"15", 3);
    let late = cluster.submit(inside[0], request, 60_000);
    let read = cluster.submit(inside[1], Request::Read(Query::get(b"1")), 60_000);
    cluster.run_for_ms(1_000);
    assert!(
        cluster.outcome(late).is_none() && cluster.outcome(read).is_none(),
        "a minority has answered"
    );
    expect(&mut cluster, outside, "1", "14", 2);
    writes.set(&mut cluster, outside, "1", "16", 2);

    cluster.heal();
    for clerk in inside {
        cluster.reach_only(clerk, &[0, 1, 2, 3, 4]);
    }
    let over = cluster.run_until(3_000, |cluster| {
        cluster.outcome(late).is_some() && cluster.outcome(read).is_some()
    });
    assert!(
        over,
        "no answer within three seconds after the end of the partition:\n{}",
        cluster.describe()
    );
    let written = written(cluster.outcome(late).expect("it is over").as_ref().expect("it is done"));
    assert_eq!(written.version(), Some(4));
    assert!(cluster.outcome(read).is_some_and(Result::is_ok));
    expect(&mut cluster, clerk, "1", "15", 4);
    cluster.judge();
}

/// Checks that a node that was cut off catches up by a snapshot, when the majority then depends on
/// it.
pub(crate) fn rejoin(writes: Writes) {
    under_seeds(5, |seed| {
        let mut cluster = Cluster::new(seed, 3, reliable(), limits(LABS_MAX));
        let clerk = cluster.clerk();
        writes.set(&mut cluster, clerk, "a", "A", 0);
        cluster.partition(&[2]);
        cluster.reach_only(clerk, &[0, 1]);
        for number in 0..50 {
            writes.set(&mut cluster, clerk, &number.to_string(), &number.to_string(), 0);
        }
        cluster.run_for_ms(1_000);
        writes.set(&mut cluster, clerk, "b", "B", 0);
        assert!((0..2).all(|node| cluster.status(node).log_bytes <= 8_000
            && cluster.status(node).snapshot_bytes > 0));

        let installs = cluster.report().installs;
        cluster.partition(&[1]);
        cluster.reach_only(clerk, &[0, 2]);
        writes.set(&mut cluster, clerk, "c", "C", 0);
        writes.set(&mut cluster, clerk, "d", "D", 0);
        writes.set(&mut cluster, clerk, "a", "AA", 1);
        expect(&mut cluster, clerk, "49", "49", 1);
        assert!(cluster.report().installs > installs, "it was sent a snapshot");

        cluster.heal();
        cluster.reach_only(clerk, &[0, 1, 2]);
        writes.set(&mut cluster, clerk, "e", "E", 0);
        for (key, value, version) in [
            ("a", "AA", 2),
            ("b", "B", 1),
            ("c", "C", 1),
            ("e", "E", 1),
            ("1", "1", 1),
            ("49", "49", 1),
        ] {
            expect(&mut cluster, clerk, key, value, version);
        }
        check_sizes(&cluster, LABS_MAX, 1);
        cluster.judge();
    });
}

/// Checks that many writes of one key leave only small snapshots.
pub(crate) fn snapshot_size(writes: Writes) {
    under_seeds(3, |seed| {
        let mut cluster = Cluster::new(seed, 3, reliable(), limits(LABS_MAX));
        let clerk = cluster.clerk();
        let began_ms = cluster.now_ms();
        cluster.done(clerk, wire::Op::History(wire::HistoryOp::SetBudget { bytes: 0 }).into());
        for version in 0..400 {
            writes.set(&mut cluster, clerk, "x", &(version % 2).to_string(), version);
        }
        let took_ms = cluster.now_ms() - began_ms;
        assert!(took_ms < 20_000, "{took_ms} ms");
        check_sizes(&cluster, LABS_MAX, 1);
        // The labs allow 500 bytes. Ours also has a record of the wall clock, of a fixed length.
        for node in 0..3 {
            assert!(
                cluster.status(node).snapshot_bytes <= 500 + 52,
                "a snapshot of {} bytes",
                cluster.status(node).snapshot_bytes
            );
        }
        cluster.judge();
    });
}
