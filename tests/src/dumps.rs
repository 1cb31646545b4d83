//! Checks that each dump taken during writes shows one point in time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clerk::{Clerk, Options};
use wire::Op;

use crate::Cluster;
use crate::wait::WAIT_MAX;

/// A set of keys that reveals whether a dump is consistent. A writer always writes the same number
/// to the first key and then to the last.
pub struct Dumps {
    keys: usize,
}

impl Dumps {
    /// Writes `keys` keys to the cluster. The first and the last get the number 0.
    ///
    /// # Panics
    ///
    /// Panics if a put fails.
    pub fn of(cluster: &Cluster, keys: usize) -> Dumps {
        let dumps = Dumps { keys };
        let clerk = clerk(cluster);
        let value =
            |number| if number == 0 || number == keys - 1 { b"0".to_vec() } else { vec![b'v'; 80] };
        // A session has at most 64 pending writes; more would only wait inside the clerk.
        let numbers: Vec<usize> = (0..keys).collect();
        for some in numbers.chunks(1000) {
            let put = |number: &usize| Op::put(&dumps.key(*number), &value(*number)).into();
            let writes: Vec<_> =
                some.iter().map(|number| clerk.submit(put(number), WAIT_MAX)).collect();
            for write in writes {
                write.wait().expect("a put is done");
            }
        }
        dumps
    }

    /// Runs `kvcli dump` repeatedly while another thread writes, and checks that each dump shows
    /// one point in time. It takes `at_least` dumps, and continues while `more` returns true.
    /// Returns the number of dumps.
    ///
    /// # Panics
    ///
    /// Panics if a request fails, if a dump is inconsistent, or if the writer made no progress.
    pub fn check_while(
        &self,
        cluster: &Cluster,
        at_least: usize,
        mut more: impl FnMut() -> bool,
    ) -> usize {
        let stop = AtomicBool::new(false);
        let written = AtomicU64::new(0);
        let stop_writing = Stop(&stop); // also if this panics: the scope waits for the writer
        let seen = std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let clerk = clerk(cluster);
                while !stop.load(Ordering::Relaxed) {
                    let number = (written.load(Ordering::Relaxed) + 1).to_string();
                    clerk.put(self.key(0), number.clone()).expect("a put is done");
                    clerk.put(self.key(self.keys - 1), number).expect("a put is done");
                    written.fetch_add(1, Ordering::Relaxed);
                }
            });
            let stop_writing = stop_writing;
            let mut seen = Vec::new();
            while seen.len() < at_least || more() {
                let dump = cluster.kvcli(["dump"]).expect_code(0).stdout;
                seen.push(self.first_of(&dump));
            }
            drop(stop_writing);
            writer.join().expect("the writer");
            seen
        });
        let written = written.into_inner();
        assert!(
            seen.is_sorted() && seen[0] < written,
            "later dumps see later writes, and the writer never stopped: {seen:?} of {written}"
        );
        seen.len()
    }

    /// Checks that `dump` shows one point in time, and returns the number in its first key.
    ///
    /// # Panics
    ///
    /// Panics if a key is missing, or if the first and the last key are from different times.
    pub fn first_of(&self, dump: &[u8]) -> u64 {
        // Other clients may write other keys at the same time, with any bytes.
        let lines = dump.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"key "));
        let lines: Vec<&str> = lines.map(|line| std::str::from_utf8(line).expect("text")).collect();
        assert_eq!(lines.len(), self.keys);
        let number = |line: &str| {
            line.split_once('\t')
                .and_then(|(_, value)| value.parse::<u64>().ok())
                .expect("a number")
        };
        let first = number(lines[0]);
        let last = number(lines[self.keys - 1]);
        assert!(last <= first && first <= last + 1, "first {first}, last {last}");
        first
    }

    fn key(&self, number: usize) -> Vec<u8> {
        format!("key {number:08}").into_bytes()
    }
}

/// A guard that sets a stop flag when it is dropped.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn clerk(cluster: &Cluster) -> Clerk {
    let options = Options::default().with_timeout(WAIT_MAX);
    Clerk::new(cluster.endpoints().split(','), options).expect("a clerk")
}
