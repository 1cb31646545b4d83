//! Clients that make one request after the other until they are stopped, while faults are injected.

use std::ops::Range;

use clerk::ClerkError;
use clerk::internal::Request;
use sim::{ClerkId, ClerkRequestId, Cluster, Conditions, Limits};
use wire::{Op, Query, Reply};

/// The logic of a test client: which requests it sends, and how it checks the replies.
pub(crate) trait Behaviour {
    /// Returns the client's next request.
    fn next(&mut self, cluster: &mut Cluster) -> Request;
    /// Handles the reply to the client's last request.
    fn answered(&mut self, answer: &Reply);
    /// Returns whether the client has sent all its requests.
    fn is_done(&self) -> bool {
        false
    }
}

/// A group of clients with the same kind of behaviour.
pub(crate) struct Clients<B> {
    pub(crate) members: Vec<Member<B>>,
    /// The timeout of each request. The test fails if one takes longer.
    timeout_ms: u64,
    /// The durations of all finished requests.
    waits_ms: Vec<u64>,
    pub(crate) done: usize,
    /// The number of partitions and power cuts so far.
    faults: usize,
    /// The period from the beginning of the first fault to the end of the last.
    faults_ms: Option<Range<u64>>,
}

/// What a client does when it has no pending request.
#[derive(Clone, Copy, PartialEq)]
enum WhenIdle {
    Send,
    Stop,
}

pub(crate) struct Member<B> {
    clerk: ClerkId,
    pending: Option<ClerkRequestId>,
    pub(crate) behaviour: B,
}

impl<B: Behaviour> Clients<B> {
    pub(crate) fn new(
        cluster: &mut Cluster,
        timeout_ms: u64,
        behaviours: impl IntoIterator<Item = B>,
    ) -> Clients<B> {
        let members = behaviours.into_iter().map(|behaviour| Member {
            clerk: cluster.clerk(),
            pending: None,
            behaviour,
        });
        Clients {
            members: members.collect(),
            timeout_ms,
            waits_ms: Vec::new(),
            done: 0,
            faults: 0,
            faults_ms: None,
        }
    }

    /// Handles finished requests. Then every idle client makes its next request, unless the clients
    /// must stop.
    #[track_caller]
    fn step(&mut self, cluster: &mut Cluster, idle: WhenIdle) {
        for (number, member) in self.members.iter_mut().enumerate() {
            if let Some(pending) = member.pending {
                let Some(outcome) = cluster.outcome(pending) else { continue };
                match outcome {
                    Ok(answer) => {
                        member.behaviour.answered(answer);
                        self.waits_ms.push(cluster.latency_ms(pending).expect("it is over"));
                        self.done += 1;
                        member.pending = None;
                    }
                    // The node that held the view of the scan has failed: the scan is repeated.
                    Err(ClerkError::ScanLost { .. }) => member.pending = None,
                    Err(error) => panic!(
                        "client {number} at {} ms: {error}\n{}",
                        cluster.now_ms(),
                        cluster.describe()
                    ),
                }
            }
            if idle == WhenIdle::Send && member.pending.is_none() && !member.behaviour.is_done() {
                let request = member.behaviour.next(cluster);
                member.pending = Some(cluster.submit(member.clerk, request, self.timeout_ms));
            }
        }
    }

    /// Runs the clients for a time.
    #[track_caller]
    pub(crate) fn run_for_ms(&mut self, cluster: &mut Cluster, ms: u64) {
        let end_ms = cluster.now_ms() + ms;
        while cluster.now_ms() < end_ms {
            self.step(cluster, WhenIdle::Send);
            cluster.run_for_ms(1);
        }
    }

    /// Runs until every client has made all its requests and has the answers.
    #[track_caller]
    pub(crate) fn run_to_the_end(&mut self, cluster: &mut Cluster) {
        while self.have_pending() || !self.members.iter().all(|member| member.behaviour.is_done()) {
            self.step(cluster, WhenIdle::Send);
            cluster.run_for_ms(1);
        }
    }

    /// Lets time pass; no new requests are made.
    #[track_caller]
    pub(crate) fn rest_for_ms(&mut self, cluster: &mut Cluster, ms: u64) {
        let end_ms = cluster.now_ms() + ms;
        while cluster.now_ms() < end_ms {
            self.step(cluster, WhenIdle::Stop);
            cluster.run_for_ms(1);
        }
    }

    /// Runs until no request is pending.
    #[track_caller]
    pub(crate) fn finish(&mut self, cluster: &mut Cluster) {
        while self.have_pending() {
            self.step(cluster, WhenIdle::Stop);
            cluster.run_for_ms(1);
        }
    }

    /// Partitions the nodes: each is put on a random side.
    pub(crate) fn partition_randomly(&mut self, cluster: &mut Cluster) {
        let side: Vec<usize> = (0..cluster.size()).filter(|_| cluster.draw(2) == 0).collect();
        cluster.partition(&side);
        self.faults += 1;
        self.extend_fault_period(cluster);
    }

    /// Ends the partitions.
    pub(crate) fn heal(&mut self, cluster: &mut Cluster) {
        cluster.heal();
        self.extend_fault_period(cluster);
    }

    /// Cuts the power of all nodes for a time, while all clients have pending requests, which must
    /// be sent again. The labs let the clients finish first.
    #[track_caller]
    pub(crate) fn outlive_a_power_cut(&mut self, cluster: &mut Cluster, down_ms: u64) {
        self.finish(cluster);
        self.step(cluster, WhenIdle::Send);
        let us = cluster.draw(2_000);
        cluster.run_for_us(us);
        self.faults += 1;
        self.extend_fault_period(cluster);
        let nodes = Vec::from_iter((0..cluster.size()).filter(|node| cluster.is_up(*node)));
        for &node in &nodes {
            cluster.crash(node);
        }
        self.rest_for_ms(cluster, down_ms);
        assert!(self.have_pending(), "nobody waits while all nodes are down");
        for node in nodes {
            cluster.start(node);
        }
        self.extend_fault_period(cluster);
    }

    fn extend_fault_period(&mut self, cluster: &Cluster) {
        let now_ms = cluster.now_ms();
        self.faults_ms.get_or_insert(now_ms..now_ms).end = now_ms;
    }

    /// Checks the latencies of the requests, more strictly than the labs, which limit only the
    /// mean. If no message is lost, only requests that are pending during a fault are delayed, and
    /// at most until the last fault has ended and a leader is elected. If messages are lost, a few
    /// retries are added.
    #[track_caller]
    pub(crate) fn check_waits(&mut self, is_lossy: bool) {
        let faults_ms = self.faults_ms.as_ref().map_or(0, |period| period.end - period.start);
        let waits_ms = &mut self.waits_ms;
        waits_ms.sort_unstable();
        let percentile_99_ms = waits_ms[(waits_ms.len() - 1) * 99 / 100];
        let longest_ms = waits_ms[waits_ms.len() - 1];
        if is_lossy {
            assert!(
                percentile_99_ms <= faults_ms + 4_000,
                "of 100 calls one took {percentile_99_ms} ms; faults were there for {faults_ms} \
                 ms"
            );
            assert!(
                longest_ms <= faults_ms + 6_000,
                "a call took {longest_ms} ms; faults were there for {faults_ms} ms"
            );
        } else {
            let slow = waits_ms.iter().rev().take_while(|ms| **ms > 100).count();
            assert!(
                slow <= self.faults * self.members.len(),
                "{slow} calls took more than 100 ms, with {} faults in their way",
                self.faults
            );
            assert!(
                longest_ms <= faults_ms + 3_000,
                "a call took {longest_ms} ms; faults were there for {faults_ms} ms"
            );
        }
    }

    pub(crate) fn have_pending(&self) -> bool {
        self.members.iter().any(|member| member.pending.is_some())
    }
}

/// The one-way delay of the labs' reliable network. With it a client makes some 150 to 200 requests
/// a second; in the labs' reference run, 265.
const ONE_WAY_US: Range<u64> = 900..1_000;

pub(crate) fn reliable() -> Conditions {
    Conditions { one_way_us: ONE_WAY_US, ..Conditions::reliable() }
}

pub(crate) fn unreliable() -> Conditions {
    Conditions { one_way_us: ONE_WAY_US, ..Conditions::unreliable() }
}

/// Returns the limits for the labs' `maxraftstate`, where `None` stands for -1 (no snapshots).
pub(crate) fn limits(max_log_bytes: Option<u64>) -> Limits {
    Limits { max_log_bytes, ..Limits::default() }
}

/// The maximum length in bytes of the log entry in which a member announces its disk id. Each
/// member makes one at every start.
const ANNOUNCEMENT_LEN_MAX: u64 = 150;
/// The maximum length in bytes of one write of these clients in the log.
const WRITE_LEN_MAX: u64 = 100;

/// Checks that no log ever exceeded its size limit, and that nodes have snapshots exactly if there
/// is a limit. The labs allow eight times the configured size. Here the limit is twice the size,
/// plus the pending writes of all clients.
#[track_caller]
pub(crate) fn check_sizes(cluster: &Cluster, max_log_bytes: Option<u64>, clients: usize) {
    for node in 0..cluster.size() {
        assert_eq!(
            cluster.status(node).snapshot_bytes > 0,
            max_log_bytes.is_some(),
            "n{} has a snapshot, or none",
            node + 1
        );
    }
    if let Some(max) = max_log_bytes {
        let bytes = cluster.log_bytes_max();
        assert!(
            bytes
                <= 2 * max
                    + clients as u64 * WRITE_LEN_MAX
                    + cluster.size() as u64 * ANNOUNCEMENT_LEN_MAX,
            "a log of {bytes} bytes"
        );
    }
}

/// Checks that all nodes are still in `term`. Unlike the labs, we allow no election without faults.
#[track_caller]
pub(crate) fn check_quiet(cluster: &Cluster, term: u64) {
    for node in 0..cluster.size() {
        assert_eq!(
            cluster.term(node).map(|term| term.0),
            Some(term),
            "the term has changed in a quiet run:\n{}",
            cluster.describe()
        );
    }
}

/// Returns the text of a client's append number `count`.
pub(crate) fn token(client: usize, count: usize) -> String {
    format!("x {client} {count} y")
}

pub(crate) fn key(client: usize) -> Vec<u8> {
    client.to_string().into_bytes()
}

/// Returns the value of a key, read by a new client.
#[track_caller]
pub(crate) fn get(cluster: &mut Cluster, key: impl Into<Vec<u8>>) -> Option<clerk::KeyRecord> {
    let clerk = cluster.clerk();
    get_by(cluster, clerk, key)
}

#[track_caller]
pub(crate) fn get_by(
    cluster: &mut Cluster,
    clerk: ClerkId,
    key: impl Into<Vec<u8>>,
) -> Option<clerk::KeyRecord> {
    match cluster.done(clerk, Request::Read(Query::get(key.into()))) {
        Reply::Records { mut records, .. } => records.pop(),
        other => panic!("{other:?} answers no get"),
    }
}

#[track_caller]
pub(crate) fn put_by(
    cluster: &mut Cluster,
    clerk: ClerkId,
    key: impl Into<Vec<u8>>,
    value: impl Into<Vec<u8>>,
) -> wire::Written {
    written(&cluster.done(clerk, Op::put(&key.into(), &value.into()).into()))
}

#[track_caller]
pub(crate) fn written(answer: &Reply) -> wire::Written {
    match answer {
        Reply::Written(written) => *written,
        other => panic!("{other:?} answers no write"),
    }
}
