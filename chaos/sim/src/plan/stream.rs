//! Independent streams of random numbers.

use fastrand::Rng;

/// The random numbers of this seed for one purpose.
pub(crate) fn stream(seed: u64, purpose: &str) -> Rng {
    let spread = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    Rng::with_seed(purpose.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, spread))
}
