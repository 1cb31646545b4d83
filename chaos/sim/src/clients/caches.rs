//! Clerks that cache keys. What they read from memory must be what the log holds at that moment: a write can only have an effect once nobody reads the old
//! value any more.

use clerk::{Answer, Ask, Reading};
use raft::Index;
use wire::Value;

use crate::checks::ledger::timeless;
use crate::clients::cache::Cache;
use crate::clients::clerk::Clerk;
use crate::clients::workload::owned_key;
use crate::report::failure::must;
use crate::report::words::shown;
use crate::world::World;
use crate::world::event::{Due, Event};

/// For a write of what was buffered.
const BUFFER_TIMEOUT_US: u64 = 2_000_000;

impl World {
    /// The cache that the clerk in this place begins with.
    pub(crate) fn new_cache(&mut self, place: usize) -> Option<Cache> {
        let workload = &self.plan.workload;
        if place + workload.cache_count < workload.clerk_count {
            return None;
        }
        // A claim lasts for 5 % less time at the client than in the cluster, so the client's clock may run slower by as much.
        let fastest = self.plan.clocks.iter().map(|clock| clock.rate_permille).max().expect("there are nodes");
        let rng = &mut self.clerks.rng;
        let rate_permille = fastest * rng.u64(workload.slowest_cache_permille..=1_200) / 1_000 + 1;
        Some(Cache::new(rate_permille, rng))
    }

    /// Makes the calls that a clerk's cache needs now.
    pub(crate) fn keep_up(&mut self, number: u64) {
        let Some(clerk) = self.clerks.living.get_mut(&number) else { return };
        if let Some(due_us) = clerk.cache.as_mut().and_then(|cache| cache.keep_up(self.now_us, &mut clerk.core)) {
            self.after(due_us - self.now_us, Event::Clerks(Due::Cache { clerk: number }));
        }
    }

    /// A clerk that caches keys alone adds to some of their values in its memory. Returns whether it does.
    pub(crate) fn write_later(&mut self, number: u64) -> bool {
        let is_owner = self.clerks.living.get(&number).and_then(|clerk| clerk.cache.as_ref()).is_some_and(|cache| cache.is_exclusive);
        if !is_owner || self.clerks.rng.u32(0..4) == 0 {
            return false;
        }
        for _ in 0..self.clerks.rng.u32(1..8) {
            let (key, value) = (owned_key(&mut self.clerks.rng), format!("b{};", self.report.buffered_writes));
            let Some(cache) = self.clerks.living.get_mut(&number).and_then(|clerk| clerk.cache.as_mut()) else { break };
            cache.set_used(&key);
            if cache.write_later(self.now_us, &key, value.as_bytes()) {
                self.report.buffered_writes += 1;
            } else {
                self.submit(number, Ask::Get { key }, BUFFER_TIMEOUT_US); // next time it is known
            }
        }
        self.write_buffer(number);
        true
    }

    /// Writes what a clerk has buffered, if it is due.
    pub(crate) fn write_buffer(&mut self, number: u64) {
        let Some(clerk) = self.clerks.living.get_mut(&number) else { return };
        if let Some((ask, write)) = clerk.cache.as_mut().and_then(Cache::take_buffer) {
            self.submit_checked(number, ask, Some(write), BUFFER_TIMEOUT_US);
        }
    }

    /// A buffered write has taken effect at this position. Nobody else may have written its keys since it had read them.
    pub(crate) fn check_buffered(&self, number: u64, found: &[(Vec<u8>, Option<u64>)], position: Index) {
        for (key, version) in found {
            let before = self.clerks.ledger.value_at(key, position.prev()).map(|value| value.version);
            must!(
                before == *version,
                "a buffered write changes what it has read",
                "c{number} had read version {version:?} of {}, and replaced {before:?} at {position}",
                shown(key)
            );
        }
    }

    /// What a clerk's memory has for this call, if that is possible.
    pub(crate) fn read_cached(&mut self, number: u64, ask: &Ask) -> Option<Answer> {
        let Ask::Get { key } = ask else { return None };
        self.clerks.living.get(&number)?.cache.as_ref()?.set_used(key);
        let value = self.read_memory(number, key)?;
        // The memory may have been filled long before, and shows the state of this moment.
        Some(Answer::Value { value, position: self.clerks.ledger.last_index() })
    }

    fn read_memory(&mut self, number: u64, key: &[u8]) -> Option<Option<Value>> {
        let Reading { value, .. } = self.clerks.living.get(&number)?.cache.as_ref()?.read(self.now_us, key)?;
        let latest = self.clerks.ledger.value(key);
        must!(
            value.clone().map(timeless).as_ref() == latest,
            "a cache is never out of date",
            "c{number} reads {} under {}, and the log has {:?}",
            value.as_ref().map_or("nothing".into(), |value| format!("version {}", value.version)),
            shown(key),
            latest.map(|latest| latest.version)
        );
        self.report.cached_reads += 1;
        Some(value)
    }

    /// An entry was applied for the first time: reads all cached keys in the memory of every clerk.
    pub(crate) fn check_caches(&mut self) {
        let cached = |clerk: &Clerk| clerk.cache.as_ref().map(|cache| cache.prefix);
        let caches: Vec<(u64, &[u8])> = self.clerks.living.iter().filter_map(|(number, clerk)| Some((*number, cached(clerk)?))).collect();
        for (clerk, prefix) in caches {
            let keys: Vec<Vec<u8>> = self.clerks.ledger.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
            keys.iter().for_each(|key| drop(self.read_memory(clerk, key)));
        }
    }
}
