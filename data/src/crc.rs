//! CRC-32C (RFC 3720), by two crates. `crc-fast` is faster for short inputs, but its function takes no initial value. `crc32c` does the rest.

/// On x86, `crc-fast` has a separate loop for inputs up to this length. Just above it, `crc32c` is faster.
const SHORT_LEN_MAX: usize = 256;

/// The CRC-32C of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The CRC-32C of earlier bytes followed by `bytes`. `crc` is that of the earlier bytes, or 0 if there are none.
#[inline]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    if crc == 0 && bytes.len() <= SHORT_LEN_MAX { crc_fast::crc32_iscsi(bytes) } else { crc32c::crc32c_append(crc, bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_long_and_appended_inputs_have_the_standard_checksum() {
        let reference = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
        let mut bytes = [0; 2 * SHORT_LEN_MAX];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        for len in 0..=bytes.len() {
            let (head, tail) = bytes.split_at(len);
            assert_eq!([head, tail].map(crc32c), [head, tail].map(|part| reference.checksum(part)), "split at {len}");
            assert_eq!(crc32c_append(crc32c(head), tail), reference.checksum(&bytes), "split at {len}");
        }
    }
}
