//! How many seeds, rounds and clients a test runs. The quick tier, which is the default, runs a
//! tenth of them. `cargo xtask test --full` and the mutants run all.

/// The environment variable that asks for the effort of the full tier.
pub const FULL: &str = "KVRAFT_FULL";

const QUICK_DIVISOR: u8 = 10;

/// Returns whether this is a run of the quick tier, which must not expect a rare event.
pub fn is_quick() -> bool {
    std::env::var_os(FULL).is_none()
}

/// Scales a count to the test tier: returns `full` in the full tier, and a tenth of it, but at
/// least 1, in the quick tier.
pub fn share<N: From<u8> + Ord + std::ops::Div<Output = N>>(full: N) -> N {
    if is_quick() { (full / N::from(QUICK_DIVISOR)).max(N::from(1)) } else { full }
}

/// Returns all of `cases`, or in a quick run every tenth, but at least one. The seed of the run
/// decides which, so that several runs cover all.
pub fn sample<I: IntoIterator>(cases: I) -> impl Iterator<Item = I::Item> {
    let cases: Vec<I::Item> = cases.into_iter().collect();
    let step = if is_quick() { cases.len().clamp(1, QUICK_DIVISOR.into()) } else { 1 };
    let seed: usize =
        std::env::var("KVRAFT_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    cases.into_iter().skip(seed % step).step_by(step)
}
