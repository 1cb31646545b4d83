//! Clients that read keys of a bench through a cache while others use them. Each has threads of its
//! own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clerk::error::ClerkError;
use clerk::{CacheOptions, Cached, Clerk, Namespace, Options};
use hdrhistogram::Histogram;

use super::load::{KEYS, name};

/// Reads in a row, whose time is measured together: looking at the clock takes about as long as one
/// of them.
const ROW: u64 = 1_000;
/// The pause after a row.
const PAUSE: Duration = Duration::from_millis(10);
/// The timeout of a read. The end of the bench waits for it.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Few enough that all are in memory within a second.
const KEYS_READ_MAX: u64 = 1_000;
/// Longer reads are counted as this.
const NS_MAX: u64 = 1_000_000_000;

pub(super) struct Caches {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Reads>>,
}

/// The results of these clients.
pub(super) struct Reads {
    all: u64,
    from_memory: u64,
    /// The time of a read, on average over each row that came from memory as a whole.
    ns: Histogram<u64>,
}

impl Caches {
    /// Starts the clients. They cache all keys of the bench, and read the first of them.
    pub(super) fn start(
        count: u32,
        endpoints: &[String],
        options: &Options,
        namespace: &Namespace,
        keys: u64,
    ) -> Result<Caches, ClerkError> {
        let is_over = Arc::new(AtomicBool::new(false));
        let keys: Vec<Vec<u8>> =
            (0..keys.min(KEYS_READ_MAX)).map(|key| namespace.key(name(key).as_bytes())).collect();
        let start = |_| {
            let options = Options { timeout: TIMEOUT, ..options.clone() };
            let cached = Clerk::new(endpoints, options)?
                .cached(namespace.key(KEYS.as_bytes()), CacheOptions::default())?;
            let (keys, is_over) = (keys.clone(), Arc::clone(&is_over));
            Ok(thread::spawn(move || read(&cached, &keys, &is_over)))
        };
        let threads = (0..count).map(start).collect::<Result<_, ClerkError>>()?;
        Ok(Caches { is_over, threads })
    }

    /// Stops them, and returns their combined results.
    pub(super) fn end(&mut self) -> Reads {
        self.is_over.store(true, Ordering::Relaxed);
        let mut sum = Reads::new();
        for thread in self.threads.drain(..) {
            let reads = thread.join().expect("reading does not panic");
            (sum.all, sum.from_memory) = (sum.all + reads.all, sum.from_memory + reads.from_memory);
            sum.ns.add(reads.ns).expect("they have the same bounds");
        }
        sum
    }
}

impl Drop for Caches {
    /// Their claims must end even after Ctrl-C, since writers would wait for them.
    fn drop(&mut self) {
        self.end();
    }
}

impl Reads {
    fn new() -> Reads {
        Reads {
            all: 0,
            from_memory: 0,
            ns: Histogram::new_with_bounds(1, NS_MAX, 3).expect("bounds that make sense"),
        }
    }

    /// The share of the reads that came from memory.
    pub(super) fn memory_percent(&self) -> u64 {
        100 * self.from_memory / self.all.max(1)
    }

    /// The median time of a read from memory.
    pub(super) fn memory_ns(&self) -> Option<u64> {
        (!self.ns.is_empty()).then(|| self.ns.value_at_quantile(0.5))
    }
}

fn read(cached: &Cached, keys: &[Vec<u8>], is_over: &AtomicBool) -> Reads {
    let mut reads = Reads::new();
    let mut next = keys.iter().cycle();
    while !is_over.load(Ordering::Relaxed) {
        let (misses, began, mut count) = (cached.misses(), Instant::now(), 0);
        while count < ROW && cached.misses() == misses {
            // errors of the cluster are counted by the other clients
            let _ = std::hint::black_box(cached.get(next.next().expect("it has no end")));
            count += 1;
        }
        let ns = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX) / count;
        reads.all += count;
        if cached.misses() > misses {
            reads.from_memory += count - 1;
            continue;
        }
        reads.from_memory += count;
        reads.ns.saturating_record(ns.max(1));
        // sleeps because readers that never pause would take the processor from those that are
        // measured
        thread::sleep(PAUSE);
    }
    reads
}
