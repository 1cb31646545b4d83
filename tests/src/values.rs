//! Generates long, distinct values for tests.

/// Returns a value of `len` bytes that consists of repetitions of `number`.
pub fn value(number: usize, len: usize) -> Vec<u8> {
    let mut bytes = format!("{number:08} ").into_bytes().repeat(len / 9 + 1);
    bytes.truncate(len);
    bytes
}

/// Returns `count` values of `len` bytes in the format of `kvcli load`, with the keys `k00000` and
/// so on.
pub fn value_lines(count: usize, len: usize) -> Vec<u8> {
    let line = |number| [format!("k{number:05}\t").as_bytes(), &value(number, len), b"\n"].concat();
    (0..count).map(line).collect::<Vec<_>>().concat()
}
