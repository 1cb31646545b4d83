//! How many seeds, rounds and clients a test runs. The quick tier, which is the default, runs a
//! tenth of them. `cargo xtask test --full` and the mutants run all.

/// The environment variable that makes tests run all their seeds, rounds and clients, instead of a
/// tenth of them.
pub const FULL: &str = "KVRAFT_FULL";

const QUICK_DIVISOR: u8 = 10;

/// Returns whether tests run with reduced effort, which is the default without `KVRAFT_FULL`. A
/// test must then not rely on a rare event occurring.
pub fn is_quick() -> bool {
    std::env::var_os(FULL).is_none()
}

/// Scales a number of seeds, rounds or clients: returns `full` if `KVRAFT_FULL` is set, and
/// otherwise a tenth of it, but at least 1.
pub fn share<N: From<u8> + Ord + std::ops::Div<Output = N>>(full: N) -> N {
    if is_quick() { (full / N::from(QUICK_DIVISOR)).max(N::from(1)) } else { full }
}

/// Returns all of `cases` if `KVRAFT_FULL` is set, and otherwise every tenth, but at least one.
/// `KVRAFT_SEED` decides which, so that several runs cover all.
pub fn sample<I: IntoIterator>(cases: I) -> impl Iterator<Item = I::Item> {
    let cases: Vec<I::Item> = cases.into_iter().collect();
    let step = if is_quick() { cases.len().clamp(1, QUICK_DIVISOR.into()) } else { 1 };
    let seed: usize =
        std::env::var("KVRAFT_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    cases.into_iter().skip(seed % step).step_by(step)
}
