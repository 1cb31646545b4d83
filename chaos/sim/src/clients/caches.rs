//! Clerks that cache keys. What they read from memory must be what the log holds at that moment: a
//! write can only have an effect once nobody reads the old value any more.

use std::collections::BTreeMap;

use clerk::internal::{Core, DueRequest, Job, Request, RequestNumber, Upkeep};
use clerk::{ClerkError, Range, Reading};
use fastrand::Rng;
use raft::Index;
use wire::{
    Compare, Condition, KeyRecord, Op, OwnedOp, Query, Reply, TxnBuilder, Write, WriteOutcome,
};

use crate::checks::ledger::value_of;
use crate::checks::writes::as_txn;
use crate::clients::clerks;
use crate::clients::clerks::Clerk;
use crate::clients::workload::{LEASED, OWNED, owned_key};
use crate::report::failure::must;
use crate::report::words::shown;
use crate::world::World;
use crate::world::event::{Due, Event};

/// The capacity of a cache, which is enough for a few keys.
const BYTES_MAX: usize = 2_000;

/// A clerk's cache of keys, which runs the code of `Clerk::cached` on a clock of its own.
pub(crate) struct Cache {
    pub(crate) prefix: &'static [u8],
    /// Whether this cache reserves its key prefix exclusively. If so, no other client can cache
    /// these keys, and this client buffers its writes to them.
    pub(crate) is_exclusive: bool,
    upkeep: Upkeep,
    jobs: BTreeMap<RequestNumber, Job>,
    /// The client's own pending writes to cached keys, by request number.
    writes: BTreeMap<RequestNumber, OwnWrite>,
    rate_permille: u64,
    /// How far the clerk's clock has jumped ahead, like that of a machine that was suspended.
    ahead_us: u64,
    /// The time until which the thread that updates the cache is paused, while other threads still
    /// read.
    pub(crate) paused_until_us: u64,
    /// The outcomes that arrived while the cache's thread was paused.
    unseen: Vec<(Job, Result<Reply, ClerkError>)>,
    due_us: Option<u64>,
    buffer: Buffer,
}

/// The buffered writes of an exclusive cache, which have not been sent to the cluster yet.
#[derive(Default)]
struct Buffer {
    token: Index,
    /// For each written key, the version that the first buffered write found, and the new value.
    written: BTreeMap<Vec<u8>, (Option<u64>, Vec<u8>)>,
}

/// A client's write to keys that it caches itself. It succeeds only if the cache still holds its
/// reservation of the prefix, which `token` identifies.
pub(crate) struct OwnWrite {
    token: Index,
    keys: Vec<Vec<u8>>,
    /// For a buffered write, the version of each key that it is based on.
    found: Vec<(Vec<u8>, Option<u64>)>,
}

impl Cache {
    pub(crate) fn new(rate_permille: u64, rng: &mut Rng) -> Cache {
        // The keys that all clerks use, one of them, those with leases, or those of which each has
        // one owner.
        let prefix = [&b"h"[..], b"h", b"h0", LEASED, OWNED, OWNED][rng.usize(0..6)];
        let is_exclusive = prefix == OWNED && rng.u32(0..4) > 0;
        let upkeep = Upkeep::new(
            prefix.to_vec(),
            !is_exclusive,
            [300_000, 1_000_000, 3_000_000][rng.usize(0..3)],
            BYTES_MAX,
        );
        let jobs = BTreeMap::new();
        let writes = BTreeMap::new();
        let buffer = Buffer::default();
        Cache {
            prefix,
            upkeep,
            jobs,
            writes,
            rate_permille,
            ahead_us: 0,
            paused_until_us: 0,
            unseen: Vec::new(),
            due_us: None,
            is_exclusive,
            buffer,
        }
    }

    /// Returns the time on the clerk's clock.
    fn clock_us(&self, now_us: u64) -> u64 {
        now_us * self.rate_permille / 1_000 + self.ahead_us
    }

    pub(crate) fn jump_ahead(&mut self, us: u64) {
        self.ahead_us += us;
    }

    /// Submits the requests that keep the cache up to date. Returns when to call this again, unless
    /// a call is already scheduled by then.
    pub(crate) fn keep_up(&mut self, now_us: u64, core: &mut Core) -> Option<u64> {
        if now_us < self.paused_until_us {
            return None;
        }
        for (job, outcome) in std::mem::take(&mut self.unseen) {
            self.upkeep.finished(self.clock_us(now_us), job, &outcome);
        }
        if self.upkeep.is_unwanted()
            && self.writes.is_empty()
            && (self.buffer.written.is_empty() || self.upkeep.token() != Some(self.buffer.token))
        {
            self.upkeep.leave(self.clock_us(now_us));
        }
        while let Some(DueRequest { job, request, timeout_us }) =
            self.upkeep.next(self.clock_us(now_us))
        {
            self.jobs.insert(core.submit(now_us, request, super::clerks::exact(timeout_us)), job);
        }
        let due_us =
            (self.upkeep.due_us()?.saturating_sub(self.ahead_us) * 1_000 / self.rate_permille + 1)
                .max(now_us);
        if self.due_us.is_some_and(|known_us| now_us < known_us && known_us <= due_us) {
            return None;
        }
        self.due_us = Some(due_us);
        Some(due_us)
    }

    /// Returns whether this clerk alone may write the key.
    fn owns(&self, key: &[u8]) -> bool {
        self.is_exclusive
            && key.starts_with(self.prefix)
            && self.upkeep.token().is_some()
            && !self.upkeep.is_unwanted()
    }

    /// Appends to the value of a key in the write buffer. Returns whether that was possible.
    pub(crate) fn write_later(&mut self, now_us: u64, key: &[u8], added: &[u8]) -> bool {
        let Some(token) = self.upkeep.token().filter(|_| self.owns(key) && self.writes.is_empty())
        else {
            return false;
        };
        if !self.buffer.written.is_empty() && self.buffer.token != token {
            // The claim has ended before the buffer was flushed. A real user gets an error.
            self.buffer = Buffer::default();
        }
        let found = match self.buffer.written.get(key) {
            Some((version, value)) => Some((*version, value.clone())),
            None => self.read(now_us, key).map(|reading| {
                reading
                    .record
                    .map_or((None, Vec::new()), |value| (Some(value.version), value.value))
            }),
        };
        let Some((version, value)) = found.filter(|(_, value)| value.len() < 1_000) else {
            return false;
        };
        self.buffer.token = token;
        self.buffer.written.insert(key.to_vec(), (version, [&value, added].concat()));
        true
    }

    /// Empties the write buffer into a transaction if a flush is due: when another client waits for
    /// the cached keys, or when more than one key is buffered.
    pub(crate) fn take_buffer(&mut self) -> Option<(Request, OwnWrite)> {
        let is_due = self.upkeep.is_unwanted() || self.buffer.written.len() > 1;
        if !is_due
            || self.buffer.written.is_empty()
            || self.upkeep.token() != Some(self.buffer.token)
        {
            return None;
        }
        let Buffer { token, written } = std::mem::take(&mut self.buffer);
        let mut transaction = TxnBuilder::default();
        for (key, (_, value)) in &written {
            transaction.write(key, Write::put(value));
        }
        transaction.check(self.prefix, Condition::Locked(token));
        let keys: Vec<Vec<u8>> = written.keys().cloned().collect();
        self.upkeep.writes(&keys);
        let found = written.into_iter().map(|(key, (version, _))| (key, version)).collect();
        Some((transaction.build().into(), OwnWrite { token, keys, found }))
    }

    /// Returns the versions that a buffered write is based on, or nothing for any other request.
    pub(crate) fn found_by(&self, call: RequestNumber) -> &[(Vec<u8>, Option<u64>)] {
        self.writes.get(&call).map_or(&[], |write| &write.found)
    }

    /// Passes the outcome of a request to the cache. Returns whether `keep_up` had submitted the
    /// request.
    pub(crate) fn finished(
        &mut self,
        now_us: u64,
        call: RequestNumber,
        outcome: &Result<Reply, ClerkError>,
    ) -> bool {
        if let Some(OwnWrite { token, keys, .. }) = self.writes.remove(&call) {
            let written = match outcome {
                Ok(Reply::Written(written))
                    if matches!(written.outcome, WriteOutcome::Decided { .. }) =>
                {
                    Ok(Some(written.position))
                }
                Err(ClerkError::Unknown { .. }) => Err(()),
                _ => Ok(None),
            };
            self.upkeep.has_written(token, &keys, written);
        }
        let Some(job) = self.jobs.remove(&call) else { return false };
        match outcome {
            Ok(answer) if now_us < self.paused_until_us => {
                self.unseen.push((job, Ok(answer.clone())))
            }
            _ => self.upkeep.finished(self.clock_us(now_us), job, outcome),
        }
        true
    }

    /// Adds the result of a read from the cluster to the cache.
    pub(crate) fn learn(&mut self, request: &Request, outcome: &Result<Reply, ClerkError>) {
        match (request, outcome) {
            (
                Request::Read(Query::Get { keys, stale: false }),
                Ok(Reply::Records { position, records, .. }),
            ) if let Some(key) = keys.single() => {
                self.upkeep.has_read(*position, key.to_vec(), records.first().cloned())
            }
            (_, Ok(Reply::Range(page))) if *request == Range::prefix(self.prefix).into() => {
                self.upkeep.has_read_all(page.position, page.records.clone());
            }
            _ => {}
        }
    }

    /// Marks the cache as in use, if `key` has its prefix.
    pub(crate) fn set_used(&self, key: &[u8]) {
        if key.starts_with(self.prefix) {
            self.upkeep.set_used();
        }
    }

    /// Returns the cached reading of a key, if the cache may answer for it now.
    pub(crate) fn read(&self, now_us: u64, key: &[u8]) -> Option<Reading> {
        self.upkeep.get(key, self.clock_us(now_us)).filter(|_| key.starts_with(self.prefix))
    }

    /// Turns a write of cached keys into a transaction that succeeds only while this cache holds
    /// its reservation of the prefix. Returns `None` if the request is to be sent unchanged.
    pub(crate) fn check_claim(&mut self, request: &Request) -> Option<(Request, OwnWrite)> {
        if self.is_exclusive {
            return None; // it would overtake what is buffered
        }
        let op = request.op()?;
        let len = match op {
            Op::Txn { encoded } => encoded.len(),
            Op::Key { key, only_if: None, write: Write::Put { value, .. } } => {
                key.len() + value.len()
            }
            _ => return None,
        };
        let mut txn = as_txn(&op).filter(|txn| txn.otherwise.is_empty() && !txn.has_ranges())?;
        let keys: Vec<Vec<u8>> = op.keys().into_iter().map(Vec::from).collect();
        let is_long = len > wire::limits::TRANSACTION_LEN_MAX / 2;
        if is_long || !keys.iter().any(|key| key.starts_with(self.prefix)) {
            return None;
        }
        let token = self.upkeep.writes(&keys)?;
        txn.compares.push(Compare::Key { key: self.prefix, condition: Condition::Locked(token) });
        Some((OwnedOp::from(&txn).into(), OwnWrite { token, keys, found: Vec::new() }))
    }

    /// Registers the client's own write to cached keys as pending. `write` comes from `check_claim`
    /// or `take_buffer`.
    pub(crate) fn submitted(&mut self, call: RequestNumber, write: OwnWrite) {
        self.writes.insert(call, write);
    }
}

/// The timeout of the requests that fill and flush a write buffer.
const BUFFER_TIMEOUT_US: u64 = 2_000_000;

/// Creates a cache for the clerk with this index in the workload, if it should have one.
pub(crate) fn new_cache(world: &mut World, place: usize) -> Option<Cache> {
    let workload = &world.plan.workload;
    if place + workload.cache_count < workload.clerk_count {
        return None;
    }
    // A claim lasts for 5 % less time at the client than in the cluster, so the client's clock may
    // run slower by as much.
    let fastest =
        world.plan.clocks.iter().map(|clock| clock.rate_permille).max().expect("there are nodes");
    let rng = &mut world.clerks.rng;
    let rate_permille = fastest * rng.u64(workload.slowest_cache_permille..=1_200) / 1_000 + 1;
    Some(Cache::new(rate_permille, rng))
}

/// Submits the requests that a clerk's cache needs now, and schedules the next check.
pub(crate) fn keep_up(world: &mut World, number: u64) {
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    if let Some(due_us) =
        clerk.cache.as_mut().and_then(|cache| cache.keep_up(world.now_us, &mut clerk.core))
    {
        world.after(due_us - world.now_us, Event::Clerks(Due::Cache { clerk: number }));
    }
}

/// Randomly lets a clerk with an exclusive cache make some buffered appends. Returns whether it
/// tried to.
pub(crate) fn write_later(world: &mut World, number: u64) -> bool {
    let is_owner = world
        .clerks
        .running
        .get(&number)
        .and_then(|clerk| clerk.cache.as_ref())
        .is_some_and(|cache| cache.is_exclusive);
    if !is_owner || world.clerks.rng.u32(0..4) == 0 {
        return false;
    }
    for _ in 0..world.clerks.rng.u32(1..8) {
        let key = owned_key(&mut world.clerks.rng);
        let value = format!("b{};", world.report.buffered_writes);
        let Some(cache) =
            world.clerks.running.get_mut(&number).and_then(|clerk| clerk.cache.as_mut())
        else {
            break;
        };
        cache.set_used(&key);
        if cache.write_later(world.now_us, &key, value.as_bytes()) {
            world.report.buffered_writes += 1;
        } else {
            // Read the key, so that the next attempt finds it in the cache.
            clerks::submit(world, number, Request::Read(Query::get(key)), BUFFER_TIMEOUT_US);
        }
    }
    write_buffer(world, number);
    true
}

/// Flushes a clerk's write buffer, if a flush is due.
pub(crate) fn write_buffer(world: &mut World, number: u64) {
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    if let Some((request, write)) = clerk.cache.as_mut().and_then(Cache::take_buffer) {
        clerks::submit_checked(world, number, request, Some(write), BUFFER_TIMEOUT_US);
    }
}

/// Checks that no other client wrote the keys of a buffered write between its reads and `position`,
/// where it took effect.
pub(crate) fn check_buffered(
    world: &World,
    number: u64,
    found: &[(Vec<u8>, Option<u64>)],
    position: Index,
) {
    for (key, version) in found {
        let before = world.clerks.ledger.value_at(key, position.prev()).map(|value| value.version);
        must!(
            before == *version,
            "a buffered write must replace the version that its client read",
            "c{number} read version {version:?} of {}, but replaced {before:?} at {position}",
            shown(key)
        );
    }
}

/// Answers a get of one key from a clerk's cache, if possible.
pub(crate) fn read_cached(world: &mut World, number: u64, request: &Request) -> Option<Reply> {
    let Request::Read(Query::Get { keys, stale: false }) = request else { return None };
    let key = keys.single()?;
    world.clerks.running.get(&number)?.cache.as_ref()?.set_used(key);
    let value = read_memory(world, number, key)?;
    // The memory may have been filled long before, and shows the state of this moment.
    Some(Reply::Records {
        records: Vec::from_iter(value),
        age_ms: None,
        position: world.clerks.ledger.last_index(),
    })
}

/// Reads a key from a clerk's cache, and checks that it is not stale. The outer `None` is a cache
/// miss.
fn read_memory(world: &mut World, number: u64, key: &[u8]) -> Option<Option<KeyRecord>> {
    let Reading { record: value, .. } =
        world.clerks.running.get(&number)?.cache.as_ref()?.read(world.now_us, key)?;
    let latest = world.clerks.ledger.value(key);
    must!(
        value.clone().map(value_of).as_ref() == latest,
        "a cache must never be stale",
        "c{number} read {} for key {}, but the log has {:?}",
        value.as_ref().map_or("nothing".into(), |value| format!("version {}", value.version)),
        shown(key),
        latest.map(|latest| latest.version)
    );
    world.report.cached_reads += 1;
    Some(value)
}

/// Checks that no clerk's cache holds a stale key. Call it whenever a new log entry has been
/// applied.
pub(crate) fn check_caches(world: &mut World) {
    let cached = |clerk: &Clerk| clerk.cache.as_ref().map(|cache| cache.prefix);
    let caches: Vec<(u64, &[u8])> = world
        .clerks
        .running
        .iter()
        .filter_map(|(number, clerk)| Some((*number, cached(clerk)?)))
        .collect();
    for (clerk, prefix) in caches {
        let keys: Vec<Vec<u8>> =
            world.clerks.ledger.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
        for key in &keys {
            read_memory(world, clerk, key);
        }
    }
}
