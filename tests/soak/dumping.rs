//! Checks that dumps are consistent under load. One writer always writes the same number to the
//! first and then to the last of 100,000 keys. Every dump must show one point in time, and no
//! request of the other writers may fail.

use tests::dumps::Dumps;

use crate::bench::Bench;

const KEYS: usize = 100_000;

/// Runs `kvcli dump` repeatedly under write load for `seconds`, and panics if a dump is
/// inconsistent. Returns whether all writes succeeded without an election.
pub(crate) fn run(seconds: u64) -> bool {
    let cluster = crate::cluster();
    let dumps = Dumps::of(&cluster, KEYS);
    let mut bench = Bench::start(&cluster, &format!("--clients=16 --seconds={seconds}"));
    let count = dumps.check_while(&cluster, 1, || bench.is_running());
    println!("{count} dumps of {KEYS} keys, each of one point in time");
    bench.finish(&cluster)
}
