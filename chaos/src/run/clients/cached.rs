//! The workload `cached`: clients that read and write a few keys through a cache.

use std::time::Duration;

use checker::{Answer, Call, Op, Outcome};
use clerk::{CacheOptions, Cached, Clerk, ClerkError, Listing, Range, Reading};
use wire::{Reply, WriteOutcome, Written};

use super::Client;
use crate::run::checks::memory::MEMORY;
use crate::run::clients::perform::{Ended, now_ns};
use crate::run::clients::workload::{CACHED, NextCall};

impl Client {
    /// Sends requests through a cache until the run is over, and replaces the cache when necessary.
    pub(super) fn use_caches(&mut self) -> Result<(), String> {
        while !self.is_over() {
            let mut clerk = self.clerk()?;
            // Shorter than most faults, so that clients that are cut off lose their claims.
            let ttl = Duration::from_millis(self.rng.u64(200..1_000));
            let cached = clerk
                .cached(self.below_prefix(CACHED), CacheOptions::default().with_ttl(ttl))
                .map_err(|error| error.to_string())?;
            while self.wait_until_due() && self.request_cached(&mut clerk, &cached)?.is_some() {}
        }
        Ok(())
    }

    /// Performs and records the next operation through the cache. Returns `None` if the cache is to
    /// be replaced.
    fn request_cached(&mut self, clerk: &mut Clerk, cached: &Cached) -> Result<Option<()>, String> {
        let NextCall { mut call, .. } = self.script.next();
        let misses = cached.misses();
        let begun = now_ns(self.options.start);
        // A transaction through a cache does not tell its position. So each also writes a key that
        // no other client writes.
        let own_key = (self.below_prefix(CACHED) + &self.name()).into_bytes();
        if let Call::Transaction { writes, .. } = &mut call {
            writes.push(Call::Put { key: own_key.clone(), value: format!("t{begun}").into() });
        }
        let ended = perform(cached, &mut call);
        let mut op = Op::new(self.name().as_str(), call, begun);
        ended.close(&mut op, now_ns(self.options.start));
        if let Some(error) = ended.local {
            return Err(error);
        }
        match (&op.call, &op.outcome) {
            (_, Outcome::Unknown) => self.incarnation += 1,
            (Call::Transaction { .. }, Outcome::Ok(_)) => {
                op.position = self.last_write_of(clerk, &own_key)?
            }
            (call, Outcome::Ok(_)) if call.is_read() && cached.misses() == misses => {
                op.node = Some(MEMORY.into())
            }
            _ => {}
        }
        // After a write of unknown outcome most clients keep their cache: it must not return the
        // previous value.
        let needs_other =
            ended.is_refused || op.outcome == Outcome::Unknown && self.rng.u32(..4) == 0;
        self.send(op)?;
        Ok((!needs_other).then_some(()))
    }

    /// Returns the log position of the last write of a key, retrying until the run is over.
    fn last_write_of(&mut self, clerk: &mut Clerk, key: &[u8]) -> Result<Option<u64>, String> {
        loop {
            match clerk.get(key) {
                Ok(reading) => return Ok(reading.record.map(|value| value.modified.0)),
                Err(error) => self.tolerate(&error)?,
            }
            if self.is_over() {
                return Ok(None);
            }
            *clerk = self.clerk()?; // the nodes may belong to a new cluster
        }
    }
}

/// Sends a request through a cache. The reads of a transaction become its checks.
fn perform(cached: &Cached, call: &mut Call) -> Ended {
    let written = |position| Reply::Written(Written { outcome: WriteOutcome::Done, position });
    let read = |records, position| Reply::Records { position, age_ms: None, records };
    let answer = match call {
        Call::Get { key } => cached
            .get(key)
            .map(|Reading { record: value, position }| read(Vec::from_iter(value), position)),
        Call::Scan { from: Some(from), to, .. } => {
            let range = Range::new(from.clone(), to.clone());
            cached.scan(range).map(|Listing { items, position }| read(items, position))
        }
        Call::Put { key, value } => cached.put(key, value).map(written),
        Call::Delete { key } => cached.delete(key).map(written),
        Call::Transaction { checks, writes } => {
            let done = cached.transaction(|keys| -> Result<(), ClerkError> {
                for (key, found) in &mut *checks {
                    *found = keys.get(&**key)?;
                }
                for write in &*writes {
                    let Call::Put { key, value } = write else {
                        unreachable!("no write of this workload: {write:?}")
                    };
                    keys.put(&**key, &**value);
                }
                Ok(())
            });
            match done {
                Ok(()) => return Ended::of(Outcome::Ok(Answer::Done)),
                Err(error) => Err(error),
            }
        }
        other => unreachable!("no call of this workload: {other:?}"),
    };
    Ended::answered(answer).for_call(call)
}
