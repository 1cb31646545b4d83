//! The keys and values that clients write. They consist of words that contain their own name and
//! length, so every byte of a reply can be checked, and a megabyte is stored, judged and shown as a
//! few characters.
//!
//! A short word is its name and a semicolon: `c3w17;`. A longer one contains its length, followed
//! by filler, in which every eight bytes end with their number: `c3w17:4096;.......8......16`, up
//! to 4,096 bytes. A value may be several words, because of appends; a key may have more text after
//! the filler.
//!
//! A counter holds a number, to which every increment adds one. In a recording it is written as
//! that many strokes, and an increment as the append of one stroke: so the checker needs no
//! arithmetic.

use std::sync::LazyLock;

use fastrand::Rng;
use wire::limits::VALUE_LEN_MAX;

static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    (8..=VALUE_LEN_MAX).step_by(8).flat_map(|end| format!("{end:.>8}").into_bytes()).collect()
});

/// The maximum length in bytes of the header of a generated value, such as `c3w17:4096;`.
const HEAD_LEN_MAX: usize = 64;

/// The prefix of counter keys, which only increments write.
pub const COUNTER: &str = "counter";

/// The byte that stands for one increment of a counter. The linearizability checker has no
/// increments, so it sees each as an append of this byte.
pub const STROKE: &[u8] = b"|";

/// The number of bytes of a damaged value that are shown, from the first wrong one on.
const SHOWN_MAX: usize = 24;

/// Returns a self-describing value: `name` and `len`, padded with filler to `len` bytes. If `len`
/// is too short for filler, the value is just `name;`.
///
/// # Panics
///
/// Panics if the filler would be longer than [`VALUE_LEN_MAX`].
pub fn word(name: &str, len: usize) -> Vec<u8> {
    let head = format!("{name}:{len};").into_bytes();
    if len <= head.len() { format!("{name};").into_bytes() } else { with_filler(head, len) }
}

fn with_filler(mut head: Vec<u8>, len: usize) -> Vec<u8> {
    head.extend_from_slice(&FILLER[..len - head.len()]);
    head
}

/// Draws a length from 2 KiB up to `longest`. Half of the lengths are `longest` divided by a power
/// of two, as the sizes of buffers are.
///
/// # Panics
///
/// Panics if `longest` is below 4 KiB.
pub fn long_len(longest: usize, rng: &mut Rng) -> usize {
    let power = longest >> rng.u32(..=longest.ilog2() - 12);
    if rng.bool() { power } else { rng.usize(power / 2..power) }
}

/// Abbreviates a key or value made by [`word`], by removing its intact filler. Damaged filler is
/// kept and shown.
pub fn shorten(bytes: &[u8]) -> Vec<u8> {
    let mut short = Vec::new();
    let mut rest = bytes;
    while let Some(Split { head, behind, filler }) = split(rest) {
        short.extend_from_slice(head);
        let same = if behind.starts_with(filler) {
            filler.len()
        } else {
            behind.iter().zip(filler).take_while(|(a, b)| a == b).count()
        };
        rest = &behind[same..];
        if same < filler.len() {
            let found = String::from_utf8_lossy(&rest[..rest.len().min(SHOWN_MAX)]);
            let end = if rest.is_empty() {
                "the end".into()
            } else {
                format!("{found:?} and {} more bytes", rest.len().saturating_sub(SHOWN_MAX))
            };
            short.extend_from_slice(
                format!("(wrong from byte {} on: {end})", head.len() + same).as_bytes(),
            );
            return short;
        }
    }
    short.extend_from_slice(rest);
    short
}

/// Returns a value as it appears in a recording: without its filler or, for a counter, as one
/// [`STROKE`] per increment.
pub fn as_read(key: &[u8], value: &[u8]) -> Vec<u8> {
    let count = std::str::from_utf8(value)
        .ok()
        .filter(|_| key.starts_with(COUNTER.as_bytes()))
        .and_then(|digits| digits.parse().ok());
    count.map_or_else(|| shorten(value), |count: u16| STROKE.repeat(count.into()))
}

/// Restores the filler that [`shorten`] has removed from an intact value.
pub fn lengthen(short: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = short;
    while let Some(Split { head, behind, filler }) = split(rest) {
        bytes.extend_from_slice(head);
        bytes.extend_from_slice(filler);
        rest = behind;
    }
    bytes.extend_from_slice(rest);
    bytes
}

/// A key or value, split after the header of its first [`word`].
struct Split<'a> {
    head: &'a [u8],
    behind: &'a [u8],
    /// The padding bytes that must follow the header, at the start of `behind`, if the value is
    /// undamaged.
    filler: &'static [u8],
}

/// Splits off the header of the first [`word`], or returns `None` if there is none.
fn split(bytes: &[u8]) -> Option<Split<'_>> {
    let end = 1 + bytes.iter().take(HEAD_LEN_MAX).position(|byte| *byte == b';')?;
    let (head, behind) = bytes.split_at(end);
    let len =
        head[..end - 1].rsplit(|byte| *byte == b':').next().filter(|digits| digits.len() + 1 < end);
    let len = len.and_then(|digits| std::str::from_utf8(digits).ok()?.parse::<usize>().ok());
    let filler_len = len.map_or(0, |len| len.saturating_sub(end));
    Some(Split { head, behind, filler: FILLER.get(..filler_len)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> &str {
        std::str::from_utf8(bytes).expect("text")
    }

    #[test]
    fn a_generated_value_has_its_length_and_contains_its_offsets() {
        assert_eq!(text(&word("c1w2", 0)), "c1w2;");
        assert_eq!(text(&word("c1w2", 30)), "c1w2:30;.......8......16......");
        for len in [9, 200, 4096, VALUE_LEN_MAX] {
            assert_eq!(word("c1w2", len).len(), len);
        }
    }

    #[test]
    fn an_undamaged_value_can_be_abbreviated_and_restored() {
        let value = [word("a", 0), word("b", 5000), word("c", 0), word("d", 100), b"tail".to_vec()]
            .concat();
        assert_eq!(text(&shorten(&value)), "a;b:5000;c;d:100;tail");
        assert_eq!(lengthen(&shorten(&value)), value);
        for other in [&b""[..], b"no word", b"a:b;c", b";;", b"x:99999999;short"] {
            assert_eq!(lengthen(&shorten(other)), other);
        }
    }

    #[test]
    fn abbreviating_a_damaged_value_shows_the_offset_of_the_damage() {
        let whole = word("a", 5000);
        for lost in [7, 8, 4096, 4999] {
            let damaged = [&whole[..lost], &whole[lost + 1..]].concat();
            let short = shorten(&damaged);
            assert!(text(&short).starts_with("a:5000;(wrong from byte "), "{}", text(&short));
        }
        assert_eq!(text(&shorten(&whole[..4096])), "a:5000;(wrong from byte 4096 on: the end)");
        let damaged = [&whole[..4096], b"x", &whole[4097..]].concat();
        assert!(
            text(&shorten(&damaged)).starts_with("a:5000;(wrong from byte 4096 on: \"x"),
            "{}",
            text(&shorten(&damaged))
        );
    }
}
