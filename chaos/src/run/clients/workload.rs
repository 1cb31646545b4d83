//! Generates the requests of each workload. Every value is written only once, so that a read shows
//! which write it has seen.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use checker::{Answer, Call};
use clap::ValueEnum;
use clerk::internal::Request;
use clerk::{Condition, Range};
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use sim::{
    Account, COUNTER, Change, KEY_LEN_MAX, STROKE, VALUE_LEN_MAX, accounts, long_len, shorten, word,
};
use wire::{Op, Query};

use super::perform::request_for;

/// The mix of requests that the clients of a run send.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Workload {
    /// Appends and reads on a few keys, so that each read shows the order of all appends.
    Append,
    /// Puts and reads.
    Register,
    /// Puts of new keys, which are read at the end to find lost writes.
    Insert,
    /// Compare-and-swap against what was last seen, and reads.
    Cas,
    /// A lock made of one key, which clients take and release with compare-and-swap.
    Mutex,
    /// Every operation, on short and long keys and values.
    Mixed,
    /// Transfers between accounts, each a transaction, and reads of all accounts at one moment.
    /// Their sum must never change.
    Bank,
    /// Services whose keys expire with their leases, and clients that watch them; also puts and
    /// reads of other keys.
    Registry,
    /// Clients that compete for locks, and try to write even after losing them; also puts and reads
    /// of other keys.
    Locks,
    /// Clients that read a few keys through a cache and sometimes write them, beside clients
    /// without a cache.
    Cached,
    /// Appends. If an outcome is unknown, another client later settles it at another node.
    Session,
    /// Puts of 1 MiB and a few reads, all sent to followers.
    Large,
    /// Guarded writes, leases, compactions, lists and watches through etcd's API; also puts and
    /// reads of other keys. It needs --system.
    Kubernetes,
}

impl Workload {
    /// Returns the timeout of a request, unless the scenario sets one. It is shorter than most
    /// faults, so that some writes time out with an unknown outcome and that case is tested too.
    pub(crate) fn timeout(self) -> Duration {
        match self {
            Workload::Session => Duration::from_millis(400),
            Workload::Large => Duration::from_secs(10),
            Workload::Append
            | Workload::Register
            | Workload::Insert
            | Workload::Cas
            | Workload::Mutex
            | Workload::Mixed
            | Workload::Bank
            | Workload::Registry
            | Workload::Locks
            | Workload::Kubernetes
            | Workload::Cached => Duration::from_secs(1),
        }
    }

    /// Returns the workload's name on the command line.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns N such that every Nth client runs the external client program of the system under
    /// test. It is 1, except in the workload `kubernetes`, whose other clients use etcd's API
    /// directly.
    pub(crate) fn clients_per_program(self) -> usize {
        if self == Workload::Kubernetes { 4 } else { 1 }
    }

    /// Decides whether a write of unknown outcome will later be resent by a new client to learn its
    /// result.
    pub(crate) fn settles(self, rng: &mut Rng) -> bool {
        match self {
            Workload::Session => true,
            Workload::Mixed | Workload::Bank => rng.bool(),
            Workload::Append
            | Workload::Register
            | Workload::Insert
            | Workload::Cas
            | Workload::Mutex
            | Workload::Registry
            | Workload::Locks
            | Workload::Large
            | Workload::Kubernetes
            | Workload::Cached => false,
        }
    }
}

/// The default and maximum number of keys that clients use at a time. Fewer keys make every read
/// contended; more make the recording easier to judge.
pub(crate) const SLOTS: usize = 8;
/// The number of appends after which a key is replaced by a new one, so that values stay short.
const APPENDS_PER_KEY: u64 = 200;

/// The length of values in the workload `large`.
const LARGE_LEN: usize = 1 << 20;

/// The prefix of the keys that clients cache.
pub(crate) const CACHED: &str = "cached/";

/// Returns whether this client of the workload `cached` has a cache. Every fourth has none.
pub(crate) fn has_cache(client: usize) -> bool {
    !client.is_multiple_of(4)
}

/// Shared counters of appends, one for each key in use. After `APPENDS_PER_KEY` appends all clients
/// move on to a fresh key, so that values stay short.
#[derive(Debug, Default)]
pub(crate) struct Rotation([AtomicU64; SLOTS]);

impl Rotation {
    /// Returns the current name of key number `slot`, which changes every `APPENDS_PER_KEY`
    /// appends. With `adds`, it also counts one append.
    fn key(&self, prefix: &str, slot: usize, adds: bool) -> Vec<u8> {
        let counter = &self.0[slot];
        let count = if adds {
            counter.fetch_add(1, Ordering::Relaxed)
        } else {
            counter.load(Ordering::Relaxed)
        };
        format!("{prefix}{slot}.{}", count / APPENDS_PER_KEY).into_bytes()
    }
}

/// A client's next operation, both as the checker's `Call` and as the clerk's `Request`.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct NextCall {
    pub(crate) call: Call,
    pub(crate) request: Request,
}

/// Returns whether the reply to this request may show an older state.
pub(crate) fn is_stale(request: &Request) -> bool {
    request
        .query()
        .is_some_and(|query| query.is_stale() || matches!(query, Query::Range { view: false, .. }))
}

/// Rewrites a compare-and-swap as a transaction that reads its key in both branches. That lets the
/// checker verify the version that a transaction returns, even if it was retried. Returns `None`
/// for other requests.
fn as_transaction(request: &Request) -> Option<Request> {
    use wire::{Compare, OwnedOp, RangeRead, Step, Txn};
    let Op::Key { key, only_if: Some(condition), write } = request.op()? else { return None };
    let read = Step::Read(RangeRead { keys_only: true, ..RangeRead::key(key) });
    let op = OwnedOp::from(&Txn {
        compares: vec![Compare::Key { key, condition }],
        then: vec![Step::Write { key, write }, read.clone()],
        otherwise: vec![read],
    });
    op.validate().is_ok().then_some(Request::Write(op))
}

/// Generates the requests of one client.
pub(crate) struct Script {
    workload: Workload,
    client: usize,
    slots: usize,
    /// The prefix of all keys.
    prefix: String,
    rng: Rng,
    rotation: Arc<Rotation>,
    writes: u64,
    /// The last value that this client saw under each key.
    seen: BTreeMap<Vec<u8>, Seen>,
}

struct Seen {
    value: Option<Vec<u8>>,
    version: Option<u64>,
}

impl Script {
    pub(crate) fn new(
        workload: Workload,
        client: usize,
        seed: u64,
        rotation: Arc<Rotation>,
    ) -> Script {
        let rng = Rng::with_seed(seed ^ (client as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        // The first call of `word` computes a table. Later, that would look like a write gap.
        word("", 100);
        Script {
            workload,
            client,
            slots: SLOTS,
            prefix: String::new(),
            rng,
            rotation,
            writes: 0,
            seen: BTreeMap::new(),
        }
    }

    pub(crate) fn with_keys(self, keys: usize) -> Script {
        Script { slots: keys, ..self }
    }

    pub(crate) fn with_prefix(self, prefix: &str) -> Script {
        Script { prefix: prefix.to_owned(), ..self }
    }

    /// Returns the key that consists of the run's prefix followed by `name`.
    fn key(&self, name: impl AsRef<[u8]>) -> Vec<u8> {
        [self.prefix.as_bytes(), name.as_ref()].concat()
    }

    pub(crate) fn next(&mut self) -> NextCall {
        if self.workload == Workload::Bank && self.rng.bool() {
            return self.transfer();
        }
        let call = self.call();
        let request = match (request_for(&call), &call) {
            (Request::Read(Query::Get { keys, .. }), Call::Get { .. })
                if self.is_mixed() && self.rng.u32(..8) == 0 =>
            {
                Request::Read(Query::Get { keys, stale: true })
            }
            (Request::Read(Query::Range { read, .. }), _) if self.rng.u32(..4) == 0 => {
                Request::Read(Query::scan(read, true))
            }
            (Request::Read(Query::Range { read, .. }), _) if self.is_mixed() && self.rng.bool() => {
                // The reply names the position, at which the checker compares it with its model.
                let at = wire::At::AgeMs(self.rng.u64(..=self.writes.min(4_000) / 4));
                let descending = read.limit.is_none() && self.rng.bool();
                Request::Read(Query::range(wire::RangeRead { at, descending, ..read }, false))
            }
            (request, Call::Cas { .. }) if self.is_mixed() && self.rng.u32(..3) == 0 => {
                as_transaction(&request).unwrap_or(request)
            }
            // No value and no version occurs twice, so expecting a value is equivalent to expecting
            // its version.
            (request, Call::Cas { key: short, expect: Some(_), .. })
                if self.rng.bool()
                    && let Some(version) = self.seen.get(short).and_then(|seen| seen.version) =>
            {
                let Some(Op::Key { key, write, .. }) = request.op() else {
                    unreachable!("no compare-and-swap: {request:?}")
                };
                Op::Key { key, only_if: Some(Condition::Version(version)), write }.into()
            }
            (request, _) => request,
        };
        NextCall { call, request }
    }

    /// Forgets the values and versions that this client has seen.
    pub(crate) fn forget(&mut self) {
        self.seen.clear();
    }

    /// Generates a transfer between bank accounts, based on the balances that this client last saw.
    fn transfer(&mut self) -> NextCall {
        self.writes += 1;
        let prefix = self.prefix.as_bytes();
        let seen = |name: &[u8]| {
            let Seen { value, version } = self.seen.get(&[prefix, name].concat())?;
            Some(Account { value: value.clone()?, version: *version })
        };
        let mut changes =
            sim::transfer(seen, &format!("c{}w{}", self.client, self.writes), &mut self.rng);
        for change in &mut changes {
            change.key = self.key(&change.key);
        }
        let request = sim::transaction(&changes, &mut self.rng).build().into();
        let checks = changes
            .iter()
            .map(|change| {
                (change.key.clone(), change.found.as_ref().map(|found| found.value.clone()))
            })
            .collect();
        let writes =
            changes.into_iter().map(|Change { key, value, .. }| Call::Put { key, value }).collect();
        NextCall { call: Call::Transaction { checks, writes }, request }
    }

    /// Generates a transaction that writes two keys and a counter. One in four requires that the
    /// first key still has the value that this client last saw, which mostly fails if there are
    /// many clients.
    fn transaction(&mut self) -> Call {
        let slot = self.rng.usize(..SLOTS);
        let other = (slot + self.rng.usize(1..SLOTS)) % SLOTS;
        let other = self.key(format!("m{other}"));
        let counter = self.key(self.rotation.key(COUNTER, slot % 2, true));
        let key = self.key(format!("m{slot}"));
        let seen = self.seen.get(&key).and_then(|seen| seen.value.clone());
        let checks = if self.rng.u32(..4) == 0 { vec![(key.clone(), seen)] } else { Vec::new() };
        let writes = vec![
            Call::Put { key, value: self.value() },
            if self.rng.u32(..4) == 0 {
                Call::Delete { key: other }
            } else {
                Call::Append { key: other, value: self.value() }
            },
            Call::Append { key: counter, value: STROKE.to_vec() },
        ];
        Call::Transaction { checks, writes }
    }

    fn is_mixed(&self) -> bool {
        self.workload == Workload::Mixed
    }

    fn call(&mut self) -> Call {
        let slot = self.rng.usize(..self.slots);
        let is_write = self.rng.bool();
        match self.workload {
            Workload::Append | Workload::Session => {
                let key = self.key(self.rotation.key("a", slot, is_write));
                if is_write { Call::Append { key, value: self.value() } } else { Call::Get { key } }
            }
            Workload::Register | Workload::Registry | Workload::Locks | Workload::Kubernetes => {
                let key = self.key(format!("r{slot}"));
                if is_write { Call::Put { key, value: self.value() } } else { Call::Get { key } }
            }
            Workload::Large => {
                let key = self.key(format!("l{slot}"));
                if self.rng.u32(..8) == 0 {
                    Call::Get { key }
                } else {
                    Call::Put { key, value: self.value_of(Some(LARGE_LEN)) }
                }
            }
            Workload::Insert => {
                let key = self.key(format!("k{}-{}", self.client, self.writes));
                Call::Put { key, value: self.value() }
            }
            Workload::Cas => {
                let key = self.key(format!("x{slot}"));
                if is_write { self.cas(key, None) } else { Call::Get { key } }
            }
            Workload::Mutex => self.mutex(is_write),
            Workload::Bank => {
                Call::GetMany { keys: accounts().map(|name| self.key(name)).collect() }
            }
            Workload::Cached => self.cached(slot),
            Workload::Mixed => self.anything(slot),
        }
    }

    /// Generates an operation of the workload `mutex`, which takes the lock only if it was free,
    /// and releases only its own. So two holders at once would make a recording that is not
    /// linearizable.
    fn mutex(&mut self, is_write: bool) -> Call {
        let key = self.key("mutex");
        let mine = format!("held-c{}w", self.client);
        let expect = self.seen.get(&key).and_then(|seen| seen.value.clone());
        let state = match expect.as_deref().unwrap_or(b"free-") {
            seen if is_write && seen.starts_with(b"free-") => b"held-",
            seen if is_write && seen.starts_with(mine.as_bytes()) => b"free-",
            _ => return Call::Get { key },
        };
        Call::Cas { key, expect, value: [state.to_vec(), self.value()].concat() }
    }

    /// Generates an operation of the workload `cached`. Writes are rare, because each invalidates
    /// the caches of all other clients. Most come from clients without a cache, so that some
    /// caching clients only read while they are partitioned. Writes are more frequent at first, so
    /// that a short run has some too.
    fn cached(&mut self, slot: usize) -> Call {
        let cached = format!("{}{CACHED}", self.prefix);
        let key = |slot: usize| format!("{cached}{slot}").into_bytes();
        let requests_per_write = match self.writes {
            _ if has_cache(self.client) => 512,
            0 => 1,
            1 => 4,
            2 => 16,
            _ => 64,
        };
        if self.rng.u32(..requests_per_write) > 0 {
            let Range { from, to, .. } = Range::prefix(&*cached);
            return match self.rng.u32(..32) {
                0 => Call::Scan { from: Some(from), to, limit: None },
                1 => Call::Scan { from: Some(key(slot)), to, limit: None },
                _ => Call::Get { key: key(slot) },
            };
        }
        match self.rng.u32(..3) {
            0 => Call::Put { key: key(slot), value: self.value() },
            1 => Call::Delete { key: key(slot) },
            _ => {
                let seen = self.seen.get(&key(slot)).and_then(|seen| seen.value.clone());
                let other = key((slot + self.rng.usize(1..SLOTS)) % SLOTS);
                Call::Transaction {
                    checks: vec![(key(slot), seen)],
                    writes: vec![Call::Put { key: other, value: self.value() }],
                }
            }
        }
    }

    /// Generates an operation of any kind, for the workload `mixed`. Few requests use long keys or
    /// values: a megabyte takes as long as hundreds of short requests.
    fn anything(&mut self, slot: usize) -> Call {
        match self.rng.u32(..32) {
            0 | 1 => return self.transaction(),
            2 => {
                return Call::GetMany {
                    keys: (0..=slot).map(|slot| self.key(format!("m{slot}"))).collect(),
                };
            }
            _ => {}
        }
        let few = slot % 2; // of each length, so that they are read before they are written again
        let (key, longest) = match self.rng.u32(..1000) {
            // many pages, because of the long values
            0 => {
                let Range { from, to, .. } = Range::prefix(&*self.prefix);
                return Call::Scan {
                    from: Some(from).filter(|from| !from.is_empty()),
                    to,
                    limit: None,
                };
            }
            1..4 => (format!("long{few}"), Some(VALUE_LEN_MAX)),
            4 => (format!("m:{};{few}", KEY_LEN_MAX - 1), None),
            5..50 => (format!("m:300;{few}"), None),
            50..100 => {
                let is_write = self.rng.bool();
                let key = self.key(self.rotation.key(COUNTER, few, is_write));
                return if is_write {
                    Call::Append { key, value: STROKE.to_vec() }
                } else {
                    Call::Get { key }
                };
            }
            _ => (format!("m{slot}"), None),
        };
        let key = self.key(key);
        let len = longest.map(|longest| long_len(longest, &mut self.rng));
        match self.rng.u32(..16) {
            0..=2 => Call::Put { key, value: self.value_of(len) },
            3..=5 => Call::Append { key, value: self.value_of(len) },
            6 | 7 => Call::Delete { key },
            8..=10 => self.cas(key, len),
            11 => self.scan(),
            _ => Call::Get { key },
        }
    }

    fn value(&mut self) -> Vec<u8> {
        self.value_of(None)
    }

    /// Generates a unique value of about `len` bytes, or a short one if `len` is `None`.
    fn value_of(&mut self, len: Option<usize>) -> Vec<u8> {
        self.writes += 1;
        let len = len.or_else(|| {
            (self.is_mixed() && self.rng.u32(..32) == 0).then(|| self.rng.usize(..1000))
        });
        let name = format!("c{}w{}", self.client, self.writes);
        shorten(&word(&name, len.unwrap_or(0)))
    }

    fn cas(&mut self, key: Vec<u8>, len: Option<usize>) -> Call {
        let expect = self.seen.get(&key).and_then(|seen| seen.value.clone());
        Call::Cas { key, expect, value: self.value_of(len) }
    }

    fn scan(&mut self) -> Call {
        let first = self.rng.usize(..SLOTS);
        let last = self.rng.usize(..SLOTS);
        let limit = (self.rng.u32(..4) == 0).then(|| self.rng.u64(..SLOTS as u64));
        let bound = |slot: usize| Some(self.key(format!("m{slot}")));
        Call::Scan { from: bound(first.min(last)), to: bound(first.max(last) + 1), limit }
    }

    /// Remembers the values in a reply, for later requests that depend on them. `versions` has the
    /// version of the key, or of each key that a multi-key read has found.
    pub(crate) fn learn(&mut self, call: &Call, answer: &Answer, versions: &[u64]) {
        let version = versions.first().copied();
        match (call, answer) {
            (Call::GetMany { .. }, Answer::List(items)) => {
                for ((key, value), version) in items.iter().zip(versions) {
                    self.seen.insert(
                        key.clone(),
                        Seen { value: Some(value.clone()), version: Some(*version) },
                    );
                }
            }
            (Call::Transaction { writes, .. }, Answer::Done) if self.workload == Workload::Bank => {
                for write in writes {
                    self.learn(write, answer, &[]);
                }
            }
            (Call::Get { key }, Answer::Value(value)) => {
                drop(self.seen.insert(key.clone(), Seen { value: value.clone(), version }))
            }
            (Call::Put { key, value }, _) | (Call::Cas { key, value, .. }, Answer::Flag(true)) => {
                self.seen.insert(key.clone(), Seen { value: Some(value.clone()), version });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client's first 1000 operations, with each transaction replaced by its writes.
    fn calls(workload: Workload, client: usize) -> Vec<Call> {
        let mut script = Script::new(workload, client, 7, Arc::default());
        let writes =
            |call| if let Call::Transaction { writes, .. } = call { writes } else { vec![call] };
        (0..1000).flat_map(|_| writes(script.next().call)).collect()
    }

    #[test]
    fn workloads_never_write_the_same_value_to_a_key_twice() {
        for workload in [
            Workload::Append,
            Workload::Register,
            Workload::Cas,
            Workload::Mixed,
            Workload::Bank,
            Workload::Registry,
            Workload::Locks,
            Workload::Session,
        ] {
            let values: Vec<(Vec<u8>, Vec<u8>)> = [calls(workload, 1), calls(workload, 11)]
                .concat()
                .into_iter()
                .filter_map(|call| match call {
                    Call::Append { value, .. } if value == STROKE => None,
                    Call::Put { key, value }
                    | Call::Append { key, value }
                    | Call::Cas { key, value, .. } => Some((key, value)),
                    _ => None,
                })
                .collect();
            let different: std::collections::BTreeSet<_> = values.iter().collect();
            assert!(
                different.len() == values.len() && values.len() > 500,
                "{workload:?}: {} of {}",
                different.len(),
                values.len()
            );
        }
    }

    #[test]
    fn every_workload_stays_below_the_key_prefix_of_its_run_in_all_reads_writes_and_scans() {
        let prefix = format!("{}01234567/", "p".repeat(32));
        let Range { from: first, to: end, .. } = Range::prefix(&*prefix);
        for workload in Workload::value_variants() {
            let mut script = Script::new(*workload, 0, 7, Arc::default()).with_prefix(&prefix);
            let count = if *workload == Workload::Mixed { 10_000 } else { 100 };
            for NextCall { call, request } in std::iter::repeat_with(|| script.next()).take(count) {
                assert!(call.keys().iter().all(|key| key.starts_with(&first)), "{call:?}");
                if let Call::Scan { from, to, .. } = &call {
                    assert!(
                        from.as_ref() >= Some(&first) && to.is_some() && *to <= end,
                        "{call:?}"
                    );
                }
                if let Request::Write(op) = request {
                    assert_eq!(op.validate(), Ok(()), "{call:?}");
                }
            }
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_operations() {
        assert_eq!(calls(Workload::Mixed, 1), calls(Workload::Mixed, 1));
        assert_ne!(calls(Workload::Mixed, 1), calls(Workload::Mixed, 2));
    }

    #[test]
    fn in_the_cached_workload_a_client_without_a_cache_writes_first_and_then_mostly_reads() {
        for seed in 0..100 {
            let mut script = Script::new(Workload::Cached, 0, seed, Arc::default());
            let writes: Vec<usize> = (0..1000).filter(|_| !script.next().call.is_read()).collect();
            assert!(writes[0] == 0 && writes.len() < 50, "seed {seed}: {writes:?}");
        }
    }

    /// Generates as many operations as a default run does in its minute, and checks that every kind
    /// occurs.
    #[test]
    fn the_mixed_workload_contains_every_operation() {
        let mut script = Script::new(Workload::Mixed, 3, 7, Arc::default());
        let mut kinds = std::collections::HashSet::new();
        let mut longest_key = 0;
        let mut longest_value = 0;
        let mut stale = 0;
        let mut by_version = 0;
        let mut transactions = 0;
        let mut counters: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
        for _ in 0..120_000 {
            let NextCall { call, request } = script.next();
            for write in if let Call::Transaction { writes, .. } = &call {
                writes
            } else {
                std::slice::from_ref(&call)
            } {
                if matches!(write, Call::Append { value, .. } if value == STROKE) {
                    *counters
                        .entry(write.key().expect("an append has one").to_vec())
                        .or_default() += 1;
                }
            }
            let call = &call;
            transactions += usize::from(matches!(call, Call::Transaction { .. }));
            kinds.insert(std::mem::discriminant(call));
            stale += usize::from(is_stale(&request));
            by_version += usize::from(matches!(
                request.op(),
                Some(Op::Key { only_if: Some(Condition::Version(_)), .. })
            ));
            if let Some(Op::Key { key, only_if: None, write: wire::Write::Put { value, .. } }) =
                request.op()
            {
                longest_key = longest_key.max(key.len());
                longest_value = longest_value.max(value.len());
                script.learn(call, &Answer::Done, &[1]);
            }
        }
        assert!(
            kinds.len() == 8 && stale > 1000 && by_version > 1000,
            "{} {stale} {by_version}",
            kinds.len()
        );
        assert!(transactions > 1000, "{transactions}");
        // In a recording a counter is as long as its number: in hours it must not grow without end.
        assert!(
            counters.len() > 2 && counters.values().all(|count| *count <= APPENDS_PER_KEY),
            "{counters:?}"
        );
        assert!(
            longest_key == KEY_LEN_MAX && longest_value > VALUE_LEN_MAX / 2,
            "{longest_key} {longest_value}"
        );
    }

    #[test]
    fn a_mutex_is_taken_when_it_is_free_and_released_only_by_its_holder() {
        for (seen, next) in
            [("free-c2w2;", "held-c1w1;"), ("held-c1w5;", "free-c1w1;"), ("held-c11w5;", "")]
        {
            let mut script = Script::new(Workload::Mutex, 1, 7, Arc::default());
            let read = script.mutex(false);
            script.learn(&read, &Answer::Value(Some(seen.into())), &[]);
            let value =
                if let Call::Cas { value, .. } = script.mutex(true) { value } else { vec![] };
            assert_eq!(value, next.as_bytes());
        }
    }

    #[test]
    fn a_generated_compare_and_swap_expects_the_value_that_its_client_last_saw() {
        let mut script = Script::new(Workload::Cas, 1, 7, Arc::default());
        let key = b"x3".to_vec();
        script.learn(&Call::Get { key: key.clone() }, &Answer::Value(Some(b"seen".into())), &[3]);
        assert!(matches!(
            script.cas(key.clone(), None),
            Call::Cas { expect: Some(value), .. } if value == b"seen"
        ));
        let call = Call::Cas { key: key.clone(), expect: None, value: b"lost".into() };
        script.learn(&call, &Answer::Flag(false), &[3]);
        assert!(matches!(
            script.cas(key, None), Call::Cas { expect: Some(value), .. } if value == b"seen"
        ));
    }
}
