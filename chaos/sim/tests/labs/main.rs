//! The teaching labs' cases in virtual time, with the labs' own values. `tests/lab-cases.tsv` names
//! the test of each case. A crash is a power cut here, and every check of a random run is made at
//! every step.

mod clients; // clients that send one request after the other
mod counter; // M-R
mod driver; // the steps that K and M-K share
mod elections; // R-A
mod kv; // K
mod persistence; // R-C
mod puts; // M-K
mod replication; // R-B
mod scans; // T-B, T-C
mod snapshots; // R-D

use test_support::effort;

/// The allocator, chosen for speed. A simulated second makes thousands of allocations: with glibc's
/// allocator the longest cases take a sixth more time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs a case with several seeds. `LAB_SEED` sets the first one, `LAB_SEEDS` their number. The
/// printed seed repeats a failure.
fn under_seeds(count: u64, case: impl Fn(u64)) {
    let asked = std::env::var("LAB_SEED").ok().and_then(|seed| seed.parse().ok());
    let count = std::env::var("LAB_SEEDS")
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(effort::share(count));
    let seeds = asked.map_or(1..=count, |seed| seed..=seed);
    for seed in seeds {
        println!("LAB_SEED={seed}");
        case(seed);
    }
}
