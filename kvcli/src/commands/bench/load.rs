//! Generates the requests of a benchmark. It first writes every key that will be read, and then
//! keeps a fixed number of requests in flight for each client.

use clerk::internal::{Core, Finished, Request, RequestNumber, Transport};
use clerk::{ClerkError, Namespace, ResumeToken, Timeout};
use wire::{Condition, Op, Query, Reply, TxnBuilder, Write, WriteOutcome, Written};

use super::meter::{Meter, Report};
use super::{BenchArgs, BenchOp};

/// The prefix of all keys that a benchmark uses.
const KEY_PREFIX: &str = "bench/";
/// The total number of requests in flight while the keys are prepared. It is enough for full
/// batches, without a high load.
const PREPARING_IN_FLIGHT_MAX: usize = 1024;
const PREPARING_IN_FLIGHT_PER_CLIENT: usize = 32;
/// The number of bytes by which the random buffer is longer than a value, so that values can start
/// at different offsets.
const RANDOM_BYTES_EXTRA: usize = 4096;

/// The load generator of a benchmark: its clients, its current phase and its statistics.
pub(super) struct Load {
    op: BenchOp,
    namespace: Namespace,
    value_len: usize,
    keys: u64,
    in_flight: usize,
    failover: bool,
    timeout: Timeout,
    warmup_us: u64,
    measured_us: u64,
    clients: Vec<BenchClient>,
    /// Random bytes, of which all values are slices.
    random_bytes: Vec<u8>,
    random: fastrand::Rng,
    phase: Phase,
    pending_count: usize,
    meter: Meter,
    /// An error that ended the bench early.
    failure: Option<ClerkError>,
}

#[derive(Default)]
struct BenchClient {
    /// The requests that this client has in flight.
    pending: Vec<(RequestNumber, BenchRequest)>,
    /// The number of the next key that this client writes before the measurement.
    next_key: u64,
    /// The number of new requests to start in the next tick. A failed request is only replaced
    /// then, to spare a cluster in trouble.
    replacements_due: usize,
    /// The requests to retry in the next tick, each with its resume token if its outcome is
    /// unknown.
    retries: Vec<(BenchRequest, Option<Box<ResumeToken>>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The first `keys` keys are being written, before the warm-up.
    Preparing { keys: u64 },
    /// The measurement lasts from `from_us` to `until_us`.
    Running { from_us: u64, until_us: u64 },
    /// The measurement is over, and the benchmark waits for the requests in flight.
    Draining,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct BenchRequest {
    kind: Kind,
    key: u64,
    /// The offset of the request's value in `Load::random_bytes`.
    value_at: usize,
    began_us: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Put,
    /// Writes an empty value, which prepares a key for a benchmark of appends.
    Empty,
    Append,
    Get,
    Txn,
}

impl Load {
    pub(super) fn new(args: &BenchArgs, namespace: &Namespace, timeout: Timeout) -> Load {
        let clients = u64::from(args.clients);
        // a fixed seed, so that results are comparable
        let mut random = fastrand::Rng::with_seed(0x6265_6e63_6800);
        let mut random_bytes = vec![0; args.value_size + RANDOM_BYTES_EXTRA];
        random.fill(&mut random_bytes);
        // A bench of puts needs no keys in advance. One per client is enough to have all clients
        // connected at the start.
        let keys = if args.op == BenchOp::Put { args.keys.min(clients) } else { args.keys };
        let preparing_in_flight = (PREPARING_IN_FLIGHT_MAX / args.clients as usize)
            .clamp(1, PREPARING_IN_FLIGHT_PER_CLIENT);
        Load {
            op: args.op,
            namespace: namespace.clone(),
            value_len: args.value_size,
            keys: args.keys,
            in_flight: args.in_flight as usize,
            failover: args.failover,
            timeout,
            warmup_us: u64::from(args.warmup) * 1_000_000,
            measured_us: u64::from(args.seconds) * 1_000_000,
            clients: (0..clients)
                .map(|at| BenchClient {
                    next_key: at,
                    replacements_due: preparing_in_flight,
                    ..BenchClient::default()
                })
                .collect(),
            random_bytes,
            random,
            phase: Phase::Preparing { keys },
            pending_count: 0,
            meter: Meter::new(),
            failure: None,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.failure.is_some() || (self.phase == Phase::Draining && self.pending_count == 0)
    }

    pub(super) fn into_report(self) -> Result<Report, ClerkError> {
        match self.failure {
            Some(failure) => Err(failure),
            None => Ok(self.meter.report(self.measured_us)),
        }
    }

    /// Moves on to the next phase if the current one is over.
    fn advance_phase(&mut self, now_us: u64) {
        match self.phase {
            Phase::Preparing { .. } if self.pending_count == 0 => {
                let from_us = now_us + self.warmup_us;
                self.phase = Phase::Running { from_us, until_us: from_us + self.measured_us };
                for client in &mut self.clients {
                    client.replacements_due = self.in_flight;
                }
            }
            Phase::Running { from_us, until_us } => {
                if now_us >= from_us {
                    self.meter.begin(from_us);
                }
                if now_us >= until_us {
                    self.meter.end(until_us);
                    self.phase = Phase::Draining;
                }
            }
            Phase::Preparing { .. } | Phase::Draining => {}
        }
    }

    /// Starts the retries and new requests that are due, and advances the phase.
    pub(super) fn tick(&mut self, transport: &mut Transport, now_us: u64) {
        for at in 0..self.clients.len() {
            let BenchClient { retries, replacements_due, .. } = &mut self.clients[at];
            let retries = std::mem::take(retries);
            let replacements_due = std::mem::take(replacements_due);
            for (planned, token) in retries {
                self.submit(at, transport.core_mut(at), planned, token, now_us);
            }
            for _ in 0..replacements_due {
                self.next(at, transport.core_mut(at), now_us);
            }
        }
        self.advance_phase(now_us);
    }

    /// Records the result of a request of client `at`, and starts or schedules its next one.
    pub(super) fn finished(
        &mut self,
        at: usize,
        core: &mut Core,
        (number, outcome): Finished,
        now_us: u64,
    ) {
        let pending = &mut self.clients[at].pending;
        let Some(found) = pending.iter().position(|(known, _)| *known == number) else { return };
        let (_, planned) = pending.swap_remove(found);
        self.pending_count -= 1;
        let is_write = planned.kind != Kind::Get;
        // Retry only while the benchmark runs: before that the cluster may be down, and afterwards
        // it may stay down.
        let may_try_again = self.failover && matches!(self.phase, Phase::Running { .. });
        match outcome.map(|answer| answer.reply) {
            Ok(Reply::Records { records, .. }) if records.is_empty() => {
                self.meter.record_error(&format!("no value at {}", name(planned.key)))
            }
            Ok(Reply::Written(Written { outcome: WriteOutcome::CheckFailed { .. }, .. })) => {
                self.meter.record_error(&format!("no value at {}", name(planned.key)))
            }
            Ok(_) => {
                if let Phase::Running { from_us, until_us } = self.phase
                    && (from_us..until_us).contains(&now_us)
                {
                    // Phases change with ticks, so a request may be the first to notice that the
                    // measurement has begun.
                    self.meter.begin(from_us);
                    self.meter.record_latency(now_us - planned.began_us);
                    if is_write || self.op == BenchOp::Get {
                        self.meter.end_gap(now_us);
                    }
                }
            }
            Err(ClerkError::Unknown { resume: Some(token), .. }) if may_try_again => {
                return self.retry_later(at, planned, Some(token));
            }
            Err(ClerkError::NotDone { .. }) if may_try_again => {
                return self.retry_later(at, planned, None);
            }
            Err(failure) if matches!(self.phase, Phase::Preparing { .. }) => {
                self.failure.get_or_insert(failure);
                return;
            }
            Err(failure) => {
                self.meter.record_error(&failure.to_string());
                self.clients[at].replacements_due += 1;
                return;
            }
        }
        self.next(at, core, now_us);
    }

    fn retry_later(&mut self, at: usize, planned: BenchRequest, token: Option<Box<ResumeToken>>) {
        self.pending_count += 1; // it still counts as in flight, though not in the core
        self.clients[at].retries.push((planned, token));
    }

    /// Starts the next request of a client, unless the bench is ending.
    fn next(&mut self, at: usize, core: &mut Core, now_us: u64) {
        let (kind, key) = match self.phase {
            Phase::Preparing { keys } => {
                let clients = self.clients.len() as u64;
                let next_key = &mut self.clients[at].next_key;
                if *next_key >= keys {
                    return;
                }
                // The clients take turns: of n clients, each prepares every nth key.
                let key = *next_key;
                *next_key += clients;
                (if self.op == BenchOp::Append { Kind::Empty } else { Kind::Put }, key)
            }
            Phase::Running { until_us, .. } if now_us < until_us => {
                let kind = match self.op {
                    BenchOp::Put => Kind::Put,
                    BenchOp::Get => Kind::Get,
                    BenchOp::Append => Kind::Append,
                    BenchOp::Txn => Kind::Txn,
                    BenchOp::Mixed => [Kind::Put, Kind::Get][self.random.usize(..2)],
                };
                (kind, self.random.u64(..self.keys))
            }
            Phase::Running { .. } | Phase::Draining => return,
        };
        let planned = BenchRequest {
            kind,
            key,
            value_at: self.random.usize(..RANDOM_BYTES_EXTRA),
            began_us: now_us,
        };
        self.pending_count += 1;
        self.submit(at, core, planned, None, now_us);
    }

    fn submit(
        &mut self,
        at: usize,
        core: &mut Core,
        planned: BenchRequest,
        token: Option<Box<ResumeToken>>,
        now_us: u64,
    ) {
        let request = self.build_request(&planned);
        let number = match token {
            Some(token) => core.resume(now_us, request, *token, self.timeout),
            None => core.submit(now_us, request, self.timeout),
        };
        self.clients[at].pending.push((number, planned));
    }

    fn build_request(&self, planned: &BenchRequest) -> Request {
        let key = self.namespace.key(name(planned.key).as_bytes());
        let value = || &self.random_bytes[planned.value_at..planned.value_at + self.value_len];
        match planned.kind {
            Kind::Put => Op::put(&key, value()).into(),
            Kind::Empty => Op::put(&key, b"").into(),
            Kind::Append => Op::append(&key, value()).into(),
            Kind::Get => Request::Read(Query::get(key)),
            Kind::Txn => {
                let next = self.namespace.key(name((planned.key + 1) % self.keys).as_bytes());
                let value = value();
                let mut transaction = TxnBuilder::default();
                for key in [&key, &next].into_iter().take(if key == next { 1 } else { 2 }) {
                    transaction.check(key, Condition::Present);
                    transaction.write(key, Write::put(value));
                }
                transaction.build().into()
            }
        }
    }
}

/// Returns the key with this number, such as `bench/0000000042`.
fn name(key: u64) -> String {
    format!("{KEY_PREFIX}{key:010}")
}
