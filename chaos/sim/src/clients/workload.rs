//! The requests of the clients: a seed's mix of operations, keys and values, and of client and
//! connection faults.

use std::collections::{BTreeMap, VecDeque};

use clerk::internal::Request;
use clerk::{EventsRead, Range, Timeouts};
use fastrand::Rng;
use node::Bounds;
use raft::Index;
use wire::limits::{KEY_LEN_MAX, VALUE_LEN_MAX};
use wire::{
    Condition, LeaseId, LeaseOp, LockOp, NewClaim, NewLease, Op, OwnedOp, Query, TxnBuilder, Write,
};

use crate::clients::bank::{self, Account};
use crate::clients::contents::{COUNTER, long_len, word};
use crate::clients::writes::Writes;
use crate::network::addresses::Address;

/// The settings of a run's clients. Times in microseconds.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of clerks at any time.
    pub clerk_count: usize,
    /// The number of clerks that also watch a range of keys.
    pub watcher_count: usize,
    /// The number of clerks that cache keys.
    pub cache_count: usize,
    /// The number of archivers: extra clerks that fetch bases and follow the log like `kvarchive`.
    pub archiver_count: usize,
    /// The lowest clock rate of a caching clerk, in thousandths of the fastest node's rate. Below
    /// 950 a cache may be out of date.
    pub slowest_cache_permille: u64,
    /// Requests per second of all clerks together, on average, regardless of faults.
    pub requests_per_s: u64,
    pub weights: Weights,
    /// The usual number of slots of the workload's lock, if most clerks use it as a semaphore.
    pub slots: Option<u32>,
    /// The number of keys that all clerks use.
    pub hot_keys: u64,
    /// The share of requests to keys that are used for a few requests only.
    pub short_lived: f64,
    /// The length in bytes up to which ordinary values are padded.
    pub padding_len: usize,
    /// The maximum length in bytes of the occasional very long values, or `None` if there are none.
    pub long_value_len_max: Option<usize>,
    /// The length in bytes to which every second key is padded. These keys differ in their last
    /// bytes only.
    pub key_padding_len: usize,
    /// The share of requests that are made in bursts, by one clerk.
    pub bursts: f64,
    /// The limits of the nodes: tiny ones, or the real ones.
    pub bounds: Bounds,
    /// The timeouts of the clerks. Most wait longer between two rounds of retries than by default:
    /// that hides no bug, and saves much time.
    pub timeouts: Timeouts,
    /// The longest usual delay of data on a connection.
    pub delay_us_max: u64,
    /// The probability that data on a client connection stalls, for up to 1.5 s.
    pub stall: f64,
    /// The probability that a connection is refused although the node is up.
    pub refusal: f64,
    /// The mean time between two client faults: a clerk is cut off, interrupted or lost, or its
    /// connections are reset. With `None` there are none.
    pub fault_every_us: Option<u64>,
    /// The time within which every write must succeed, or `None` if faults may prevent that.
    pub write_us_max: Option<u64>,
    /// The longest allowed period without a successful write, or `None` if there is no limit.
    pub gap_us_max: Option<u64>,
    /// Whether no clerk reaches the leader, so that followers forward all writes.
    pub reaches_only_followers: bool,
}

/// The relative frequency of each kind of request.
#[derive(Clone, Copy, Default, Debug)]
pub struct Weights {
    pub get: u32,
    pub put: u32,
    pub append: u32,
    pub delete: u32,
    pub cas: u32,
    pub incr: u32,
    pub transaction: u32,
    pub get_many: u32,
    pub scan: u32,
    pub get_stale: u32,
    pub scan_stale: u32,
    pub status: u32,
    pub watch: u32,
    /// The relative frequency of transfers between bank accounts, and of reads of all accounts.
    pub bank: u32,
    /// The weight of requests for leases, locks and leased keys.
    pub lease: u32,
    /// The weight of reads of the past, compactions, and arbitrary writes and transactions.
    pub past: u32,
}

/// The number of digits at the end of a short-lived key. Padding must leave that many bytes of the
/// longest key.
const DIGITS: usize = 4;

impl Workload {
    /// Draws a random workload.
    pub fn draw(rng: &mut Rng) -> Workload {
        const WEIGHTS: [u32; 5] = [0, 1, 2, 4, 8];
        let mut weight = || WEIGHTS[rng.usize(0..WEIGHTS.len())];
        let weights = Weights {
            get: 1 + weight(),
            put: 1 + weight(),
            append: 1 + weight(),
            delete: weight() / 2,
            cas: weight(),
            incr: weight() / 4,
            transaction: weight() / 2,
            get_many: weight() / 4,
            scan: weight() / 4,
            get_stale: weight() / 2,
            scan_stale: weight() / 4,
            status: weight() / 8,
            watch: weight() / 2,
            bank: 0,
            lease: weight() / 2,
            past: weight(),
        };
        let defaults = Bounds::default();
        let mut sometimes = |most: f64| if rng.bool() { rng.f64() * most } else { 0.0 };
        let short_lived = sometimes(0.6);
        let bursts = sometimes(0.5);
        let stall = sometimes(0.02);
        let refusal = sometimes(0.1);
        let bounds = Bounds {
            sessions_max: if rng.u32(0..4) > 0 { rng.usize(2..=16) } else { defaults.sessions_max },
            session_idle_ms_max: if rng.bool() {
                rng.u64(200..3_000)
            } else {
                defaults.session_idle_ms_max
            },
            page_bytes_max: if rng.u32(0..4) > 0 {
                rng.usize(30..600)
            } else {
                defaults.page_bytes_max
            },
            view_bytes_max: if rng.u32(0..4) > 0 {
                rng.usize(100..2_000)
            } else {
                defaults.view_bytes_max
            },
            history_bytes_max: if rng.u32(0..8) > 0 {
                rng.usize(1_000..8_000)
            } else {
                defaults.history_bytes_max
            },
            chunk_bytes_max: if rng.u32(0..4) > 0 {
                rng.usize(200..4_000)
            } else {
                defaults.chunk_bytes_max
            },
            turn_work_max: if rng.u32(0..4) > 0 {
                rng.usize(1..=2) * 2 * node::work::CHANGE_WORK
            } else {
                defaults.turn_work_max
            },
            ..defaults
        };
        let timeouts = match rng.u32(0..32) {
            0 => Timeouts::default(),
            _ => Timeouts {
                pause_min_us: 200_000,
                pause_max_us: rng.u64(400_000..1_500_000),
                ..Timeouts::default()
            },
        };
        // A megabyte costs as much time as hundreds of short requests: few seeds have the longest
        // keys and values.
        let sizes = rng.u32(0..256);
        let (long_value_len_max, key_padding_len) = match sizes {
            0..8 => (Some(64 << 10), rng.usize(1_000..8_000)),
            8..64 => (None, rng.usize(1..1_000)),
            _ => (None, 0),
        };
        let workload = Workload {
            clerk_count: rng.usize(1..=8),
            watcher_count: rng.usize(0..=2),
            cache_count: 0,
            archiver_count: 0,
            slowest_cache_permille: 950,
            requests_per_s: rng.u64(19..=25),
            weights,
            slots: None,
            hot_keys: rng.u64(1..=6),
            short_lived,
            // Long values fill segments quickly, and on a full disk there is no space for the next
            // one.
            padding_len: match rng.u32(0..8) {
                0 => rng.usize(600..4_000),
                1..4 => rng.usize(0..600),
                _ => 0,
            },
            long_value_len_max,
            key_padding_len,
            bursts,
            bounds,
            timeouts,
            delay_us_max: rng.u64(200..20_000),
            stall,
            refusal,
            fault_every_us: (rng.u32(0..4) > 0).then(|| rng.u64(200_000..2_000_000)),
            write_us_max: None,
            gap_us_max: None,
            reaches_only_followers: false,
        };
        match sizes {
            0 => workload.of_every_size(),
            1..8 => workload.in_whole_chunks(),
            _ => workload,
        }
    }

    /// Returns this workload with keys and values of every length up to the limits.
    pub(crate) fn of_every_size(self) -> Workload {
        Workload {
            long_value_len_max: Some(VALUE_LEN_MAX),
            key_padding_len: KEY_LEN_MAX - DIGITS,
            ..self.in_whole_chunks()
        }
    }

    /// Returns this workload with snapshot chunks of the default size. Megabytes in chunks of a few
    /// hundred bytes would take longer than the run.
    fn in_whole_chunks(self) -> Workload {
        Workload {
            bounds: Bounds { chunk_bytes_max: Bounds::default().chunk_bytes_max, ..self.bounds },
            ..self
        }
    }

    /// Turns this workload into steady overwrites of 200 long values. Together they far exceed the
    /// memory that the nodes get for the key history and for scans, so those limits are reached.
    pub(crate) fn large(self, rng: &mut Rng) -> Workload {
        Workload {
            watcher_count: 0,
            requests_per_s: rng.u64(150..400),
            weights: Weights { get: 2, put: 60, delete: 1, ..Weights::default() },
            hot_keys: 200,
            write_us_max: Some(1_000_000),
            short_lived: 0.0,
            padding_len: 600,
            bounds: Bounds { view_bytes_max: 2_000, history_bytes_max: 2_000, ..Bounds::default() },
            timeouts: Timeouts::default(),
            ..self.calm()
        }
    }

    /// Returns this workload without client faults and unusual settings.
    pub fn calm(self) -> Workload {
        let clerk_count = self.clerk_count.min(4);
        let bounds = Bounds::default();
        let small =
            Workload { padding_len: 0, long_value_len_max: None, key_padding_len: 0, ..self };
        Workload {
            clerk_count,
            archiver_count: 0,
            bounds,
            bursts: 0.0,
            stall: 0.0,
            refusal: 0.0,
            fault_every_us: None,
            ..small
        }
    }
}

/// The source of the workload's random requests. It remembers the values in replies, for
/// conditional writes.
#[derive(Default)]
pub(crate) struct RequestGenerator {
    count: u64,
    short_lived_count: u64,
    seen: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// The last log position that any node has applied.
    pub(crate) position: Index,
    /// The wall time of the entry at `position`.
    pub(crate) wall_ms: u64,
    quiet_writes: u32,
    /// The last leases that were granted.
    leases: VecDeque<LeaseId>,
    /// The fencing tokens of the most recent requests to acquire the workload's only lock.
    claims: VecDeque<Index>,
}

/// The length above which the workload replaces a value instead of appending to it.
const VALUE_LEN_ENOUGH: usize = 8 << 10;

/// The TTLs from which leases are drawn.
const TTLS_MS: [u64; 3] = [300, 1_000, 3_000];

/// The prefix of the keys for leases, and for all other writes that the linearizability checker
/// cannot model. Only the reference model (`Ledger`) judges these keys.
pub(crate) const LEASED: &[u8] = b"leased";

/// The number of keys under [`LEASED`]. It is small, so that they change their leases often.
const LEASED_KEYS: u8 = 4;

/// The name of the only lock.
const LOCK: &[u8] = b"lock";

/// The number of recent fencing tokens of the workload's lock that are remembered for use in later
/// requests.
const CLAIMS_USED: usize = 4;

/// The number of recently granted leases that are remembered for use in later requests.
const LEASES_USED: usize = 3;

impl RequestGenerator {
    /// Forgets all values and versions that clerks have seen. A recovered cluster may give the
    /// versions of lost writes to other values, so its clients must read again.
    pub(crate) fn forget_seen(&mut self) {
        self.seen.clear();
    }

    /// Remembers the value and version of a key that a clerk has seen, or with `None` that the key
    /// was absent.
    pub(crate) fn saw(&mut self, key: &[u8], value: Option<(&[u8], u64)>) {
        match value {
            Some((value, version)) => self.seen.insert(key.to_vec(), (value.to_vec(), version)),
            None => self.seen.remove(key),
        };
    }

    /// Remembers a granted lease for later requests.
    pub(crate) fn granted(&mut self, lease: LeaseId) {
        self.leases.push_back(lease);
        self.leases.drain(..self.leases.len().saturating_sub(LEASES_USED));
    }

    /// Remembers the fencing token that a request for the workload's lock has received, for use in
    /// later requests.
    pub(crate) fn claimed(&mut self, token: Index) {
        self.claims.push_back(token);
        self.claims.drain(..self.claims.len().saturating_sub(CLAIMS_USED));
    }

    fn lock(
        &self,
        lease: Option<LeaseId>,
        ttl_ms: u64,
        slots: Option<u32>,
        rng: &mut Rng,
    ) -> Request {
        let Some(token) = self.claims.get(rng.usize(0..2 * CLAIMS_USED)).copied() else {
            let lease =
                lease.filter(|_| rng.bool()).map_or(NewLease::Ttl { ttl_ms }, NewLease::from);
            let plain = NewClaim { name: LOCK, shared: rng.bool(), lease, slots: None, value: b"" };
            let claim = slots.map_or(plain, |slots| match rng.u32(0..8) {
                0 => NewClaim { value: b"plain", ..plain },
                1 => NewClaim { shared: false, slots: Some(slots + 1), value: b"other", ..plain },
                _ => NewClaim { shared: false, slots: Some(slots), ..plain },
            });
            return Op::Lock(claim.into()).into();
        };
        match rng.u32(0..3) {
            0 => Op::Lock(LockOp::Release { name: LOCK, token }).into(),
            1 => Request::Read(Query::WaitLock {
                name: LOCK.to_vec(),
                token,
                wait_ms: rng.u32(0..3_000),
                unused: false,
            }),
            _ => {
                let mut transaction = TxnBuilder::default();
                transaction.check(LOCK, Condition::Locked(token));
                self.write_leased(&mut transaction, rng);
                transaction.build().into()
            }
        }
    }

    fn lease(&self, workload: &Workload, rng: &mut Rng) -> Request {
        let key = leased_key(rng.u8(0..LEASED_KEYS));
        let ttl_ms = TTLS_MS[rng.usize(0..TTLS_MS.len())];
        let lease = self.leases.get(rng.usize(0..LEASES_USED)).copied();
        let own = NewLease::Ttl { ttl_ms };
        match (lease, rng.u32(0..26)) {
            (_, 0) | (None, 1..6) => Op::Lease(LeaseOp::Grant { ttl_ms }).into(),
            (Some(lease), 1..6) => Op::Lease(LeaseOp::Keep { lease }).into(),
            (Some(lease), 6) => Op::Lease(LeaseOp::Revoke { lease }).into(),
            (Some(lease), 7..10) => Op::put_leased(&key, b"owned", lease.into()).into(),
            (_, 10) => Op::Key {
                key: &key,
                only_if: Some(Condition::Absent),
                write: Write::Put { lease: Some(own), value: b"first" },
            }
            .into(),
            (_, 11..14) => Request::Read(Query::get(key)),
            (_, 14) => OwnedOp::delete_prefix(LEASED).into(),
            (_, 18..) => self.lock(lease, ttl_ms, workload.slots, rng),
            (_, 15 | 16) => {
                let mut transaction = TxnBuilder::default();
                self.write_leased(&mut transaction, rng);
                transaction.build().into()
            }
            _ => Op::put_leased(&key, b"own", own).into(),
        }
    }

    /// Adds writes of two leased keys to a transaction. One of them may be a delete.
    fn write_leased(&self, transaction: &mut TxnBuilder, rng: &mut Rng) {
        let first = rng.u8(0..LEASED_KEYS);
        let ttl_ms = TTLS_MS[rng.usize(0..TTLS_MS.len())];
        let second = (first + rng.u8(1..LEASED_KEYS)) % LEASED_KEYS;
        let deleted = rng.usize(0..3);
        for (place, number) in [first, second].into_iter().enumerate() {
            let key = &leased_key(number);
            let lease = self
                .leases
                .get(rng.usize(0..2 * LEASES_USED))
                .map_or(NewLease::Ttl { ttl_ms }, |lease| (*lease).into());
            let put = Write::Put { lease: Some(lease), value: b"both" };
            transaction.write(key, if place == deleted { Write::Delete } else { put });
        }
    }

    /// Draws the next request.
    pub(crate) fn next(&mut self, workload: &Workload, rng: &mut Rng) -> Request {
        self.count += 1;
        let key = self.key(workload, rng);
        let Weights {
            get,
            put,
            append,
            delete,
            cas,
            incr,
            transaction,
            get_many,
            scan,
            get_stale,
            scan_stale,
            status,
            watch,
            bank,
            lease,
            past,
        } = workload.weights;
        let writes = put + append + delete + cas + incr + transaction;
        let mut drawn = rng.u32(
            0..writes
                + get
                + get_many
                + scan
                + get_stale
                + scan_stale
                + status
                + watch
                + bank
                + lease
                + past,
        );
        // Each call tests whether the drawn number falls into the next weight's share.
        let mut is = |weight: u32| {
            let is_this = drawn < weight;
            drawn = drawn.wrapping_sub(weight);
            is_this
        };
        if is(get) {
            Request::Read(Query::get(key))
        } else if is(put) {
            Op::put(&key, &self.value(workload, rng)).into()
        } else if is(append) {
            let enough = workload
                .long_value_len_max
                .map_or(VALUE_LEN_ENOUGH, |longest| longest + VALUE_LEN_ENOUGH);
            let is_long = self.seen.get(&key).is_some_and(|(value, _)| value.len() > enough);
            let key = &key;
            let value = &self.value(workload, rng);
            Request::from(if is_long { Op::put(key, value) } else { Op::append(key, value) })
        } else if is(delete) {
            Op::delete(&key).into()
        } else if is(cas) {
            let expect = match (self.seen.get(&key), rng.u32(0..8)) {
                (None, _) | (_, 0) => Condition::Absent,
                (Some((value, _)), 1..4) => Condition::Value(value),
                (Some((_, version)), _) => Condition::Version(*version),
            };
            Op::cas(&key, expect, &self.value(workload, rng)).into()
        } else if is(incr) {
            let key: Vec<u8> = COUNTER.into();
            if rng.bool() { Op::incr(&key, 1).into() } else { Request::Read(Query::get(key)) }
        } else if is(transaction) {
            let transaction = self.transaction(&key, workload, rng);
            let op = transaction.build();
            // With the longest keys and values, the transaction exceeds its size limit.
            if op.validate().is_ok() { op.into() } else { Op::delete(&key).into() }
        } else if is(get_many) {
            let keys = [key, COUNTER.into()]
                .into_iter()
                .chain((0..rng.u32(0..3)).map(|_| self.key(workload, rng)))
                .collect();
            Request::Read(Query::Get { keys, stale: rng.u32(0..4) == 0 })
        } else if is(scan) {
            Request::from(range(workload, rng))
        } else if is(get_stale) {
            Request::Read(Query::get_stale(key))
        } else if is(scan_stale) {
            Request::from(range(workload, rng).with_stale(true))
        } else if is(watch) {
            let since = Index(self.position.0.saturating_sub(rng.u64(0..100)));
            let keys = range(workload, rng).into();
            Request::Read(Query::Events(EventsRead::watch(keys, since, rng.u32(0..3_000))))
        } else if is(past) {
            if self.quiet_writes < super::past::QUIET_WRITES {
                self.quiet_writes += 1;
                return Op::put(super::past::QUIET, &word(&self.count.to_string(), 0)).into();
            }
            if rng.u32(..5) < 3 {
                return self.any_write(rng);
            }
            super::past::draw(
                range(workload, rng),
                wire::snapshot::Dated { position: self.position, wall_ms: self.wall_ms },
                workload.write_us_max.is_none(),
                rng,
            )
        } else if is(lease) {
            self.lease(workload, rng)
        } else if is(status) {
            Request::Status { address: Address::first(rng.usize(0..3)).for_clients() }
        } else if rng.bool() {
            Request::Read(Query::get_many(bank::accounts(), rng.u32(0..4) == 0))
        } else {
            let seen = |key: &[u8]| {
                self.seen.get(key).map(|(value, version)| Account {
                    value: value.clone(),
                    version: Some(*version),
                })
            };
            let changes = bank::transfer(seen, &format!("w{}", self.count), rng);
            bank::transaction(&changes, rng).build().into()
        }
    }

    /// Draws a transaction that may check `key`, and writes it together with the counter and
    /// perhaps other keys.
    fn transaction(&mut self, key: &[u8], workload: &Workload, rng: &mut Rng) -> TxnBuilder {
        let mut transaction = TxnBuilder::default();
        let condition = match (self.seen.get(key), rng.u32(0..8)) {
            (None, _) => Some(Condition::Absent),
            (_, 0..3) => None,
            (_, 3) => Some(Condition::Present),
            (Some((value, _)), 4) => Some(Condition::Value(value)),
            (Some((_, version)), _) => Some(Condition::Version(*version)),
        };
        if let Some(condition) = condition {
            transaction.check(key, condition);
        }
        transaction.write(COUNTER.as_ref(), Write::Incr { amount: 1 });
        let value = self.value(workload, rng);
        transaction.write(key, Write::put(&value));
        let other = self.key(workload, rng);
        if other != key {
            self.count += 1; // no two values are equal
            let value = self.value(workload, rng);
            transaction.write(&other, Write::Append { value: &value });
        }
        if workload.weights.lease > 0 && rng.bool() {
            self.write_leased(&mut transaction, rng);
        }
        transaction
    }

    fn any_write(&self, rng: &mut Rng) -> Request {
        let keys: Vec<Vec<u8>> = (0..=LEASED_KEYS).map(leased_key).collect();
        let writes = Writes {
            keys: &keys.iter().map(Vec::as_slice).collect::<Vec<_>>(),
            version_of: &|key| self.seen.get(key).map_or(1, |(_, version)| *version),
            lock: LOCK,
            token: rng.choice(&self.claims).copied().unwrap_or_default(),
            last: self.position,
        };
        writes.draw(rng).into()
    }

    /// Draws requests until one is a write, and returns it.
    pub(crate) fn next_write(&mut self, workload: &Workload, rng: &mut Rng) -> Request {
        loop {
            let request = self.next(workload, rng);
            if request.is_write() {
                return request;
            }
        }
    }

    fn key(&mut self, workload: &Workload, rng: &mut Rng) -> Vec<u8> {
        if workload.cache_count > 0 && rng.u32(0..40) == 0 {
            return owned_key(rng); // its owner has to write what it has buffered
        }
        let (kind, number, digits) = if rng.f64() >= workload.short_lived {
            ("h", rng.u64(0..workload.hot_keys), 1)
        } else {
            self.short_lived_count += 1;
            ("s", (self.short_lived_count / 4).saturating_sub(rng.u64(0..2)), DIGITS)
        };
        let number = format!("{number:0digits$}");
        let is_padded = workload.key_padding_len > 0 && number.ends_with(['1', '3', '5', '7', '9']);
        let kind = if is_padded { word(kind, workload.key_padding_len) } else { kind.into() };
        [kind, number.into_bytes()].concat()
    }

    /// Draws a value that is unique within the run.
    fn value(&self, workload: &Workload, rng: &mut Rng) -> Vec<u8> {
        let len = match (rng.u32(0..100), workload.long_value_len_max) {
            (0..10, Some(longest)) => long_len(longest, rng),
            (0, None) => 4 << 10,
            _ => rng.usize(0..=workload.padding_len),
        };
        word(&self.count.to_string(), len)
    }
}

/// The prefix of the keys that a client cache may reserve exclusively, in order to buffer its
/// writes to them.
pub(crate) const OWNED: &[u8] = b"own";

pub(crate) fn owned_key(rng: &mut Rng) -> Vec<u8> {
    [OWNED, &[rng.u8(b'0'..b'3')]].concat()
}

fn leased_key(number: u8) -> Vec<u8> {
    [LEASED, &[b'0' + number]].concat()
}

/// Draws a range over the keys that the clerks use.
pub(crate) fn range(workload: &Workload, rng: &mut Rng) -> Range {
    let whole = match rng.u32(0..4) {
        _ if rng.u32(0..10) < workload.weights.lease.min(8) => Range::prefix(LEASED),
        0 => Range::default(),
        1 => Range::prefix("h"),
        2 => Range::prefix("s0"),
        _ => Range::new(b"h1".to_vec(), Some(b"s0008".to_vec())),
    };
    let limit = if rng.u32(0..4) == 0 { Some(rng.u64(0..12)) } else { None };
    whole.with_limit(limit).with_keys_only(rng.u32(0..8) == 0)
}
