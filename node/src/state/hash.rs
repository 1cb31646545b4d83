//! The hash function for the digest, by which nodes compare their states.

/// Hashes `x` with one step of SplitMix64, so that each input bit affects about half of the output.
pub(crate) fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Mixes a user's name into a digest. An empty name leaves the digest unchanged.
pub(crate) fn mix_name(digest: u64, name: &str) -> u64 {
    if name.is_empty() { digest } else { mix(digest ^ u64::from(crc32c::crc32c(name.as_bytes()))) }
}
