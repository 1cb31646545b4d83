//! Measures the latency of one client during another load, and that of the disk alone at the same
//! time: a put is as slow as the syncs that it waits for, and on a shared machine some of these are
//! slow independently of the nodes.

use std::fmt;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tests::Cluster;
use tests::client::Client;
use tests::wait::{WAIT_MAX, let_pass};

/// The length of one raw write: that of a batch of some 25 puts.
const WRITE_LEN: usize = 4096;
/// The length of the file for raw writes, which is reused in a circle. It is allocated before, like
/// a log, so that a sync has no new length to write.
const FILE_LEN: usize = 4 << 20;
/// The pauses between two puts and between two raw writes. Raw writes are rare, so that they are no
/// load themselves.
const PUT_PAUSE: Duration = Duration::from_millis(1);
const SYNC_PAUSE: Duration = Duration::from_millis(5);

/// The start and the duration of an operation.
#[derive(Clone, Copy)]
struct Timed {
    start: Instant,
    took: Duration,
}

/// The measured puts and raw syncs, in order.
pub(crate) struct LatencySamples {
    puts: Vec<Timed>,
    syncs: Vec<Timed>,
}

/// Runs `act` while one client writes one value after the other, and a separate thread writes and
/// syncs its own file on the same disk.
pub(crate) fn measure_latency_during<T>(
    cluster: &Cluster,
    act: impl FnOnce() -> T,
) -> (T, LatencySamples) {
    let stop = AtomicBool::new(false);
    let (endpoints, file) = (cluster.endpoints(), cluster.path().join("raw"));
    std::thread::scope(|scope| {
        let puts = scope.spawn(|| {
            let mut client = Client::new(&endpoints, WAIT_MAX);
            // The first put has to find the leader.
            client.put("watched", "0").expect("a put");
            repeat(&stop, PUT_PAUSE, || {
                client.put("watched", "1").expect("a put");
            })
        });
        let syncs = scope.spawn(|| raw_syncs(&stop, &file));
        let done = act();
        stop.store(true, Ordering::Relaxed);
        (
            done,
            LatencySamples {
                puts: puts.join().expect("the writer"),
                syncs: syncs.join().expect("the raw writer"),
            },
        )
    })
}

fn raw_syncs(stop: &AtomicBool, path: &Path) -> Vec<Timed> {
    let file =
        OpenOptions::new().create(true).truncate(true).write(true).open(path).expect("a file");
    file.write_all_at(&vec![0; FILE_LEN], 0).and_then(|()| file.sync_all()).expect("a disk");
    let mut at = 0;
    let syncs = repeat(stop, SYNC_PAUSE, || {
        file.write_all_at(&[7; WRITE_LEN], at).and_then(|()| file.sync_data()).expect("a disk");
        at = (at + WRITE_LEN as u64) % FILE_LEN as u64;
    });
    std::fs::remove_file(path).expect("it was created");
    syncs
}

fn repeat(stop: &AtomicBool, pause: Duration, mut act: impl FnMut()) -> Vec<Timed> {
    let mut all = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        act();
        all.push(Timed { start, took: start.elapsed() });
        let_pass(pause);
    }
    all
}

impl LatencySamples {
    /// The duration of the slowest put, milliseconds.
    pub(crate) fn longest_put_ms(&self) -> f64 {
        longest(&self.puts).map_or(0.0, |put| ms(put.took))
    }

    /// The duration of the slowest raw sync, milliseconds.
    pub(crate) fn longest_sync_ms(&self) -> f64 {
        longest(&self.syncs).map_or(0.0, |sync| ms(sync.took))
    }

    /// The slowest raw sync that overlapped with the slowest put.
    fn sync_beside_longest_put(&self) -> Option<Timed> {
        let put = longest(&self.puts)?;
        let meets =
            |sync: &&Timed| sync.start < put.start + put.took && put.start < sync.start + sync.took;
        self.syncs.iter().filter(meets).max_by_key(|sync| sync.took).copied()
    }
}

/// `longest put 17.0 ms, p99 3.4 of 3508; raw sync 9.1 ms, p99 1.4 of 901, during that put 9.1 ms`
impl fmt::Display for LatencySamples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (puts, syncs) = (Summary::of(&self.puts), Summary::of(&self.syncs));
        write!(f, "longest put {puts}; raw sync {syncs}, during that put ")?;
        match self.sync_beside_longest_put() {
            Some(sync) => write!(f, "{:.1} ms", ms(sync.took)),
            None => f.write_str("none"),
        }
    }
}

struct Summary {
    longest_ms: f64,
    p99_ms: f64,
    count: usize,
}

impl Summary {
    fn of(all: &[Timed]) -> Summary {
        let mut took: Vec<f64> = all.iter().map(|one| ms(one.took)).collect();
        took.sort_by(f64::total_cmp);
        let at =
            |part: usize| took.get(took.len() * part / 100).or(took.last()).copied().unwrap_or(0.0);
        Summary { longest_ms: at(100), p99_ms: at(99), count: took.len() }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ms, p99 {:.1} of {}", self.longest_ms, self.p99_ms, self.count)
    }
}

fn longest(all: &[Timed]) -> Option<Timed> {
    all.iter().max_by_key(|one| one.took).copied()
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
