//! Checks the length of keys, and computes with their prefixes.

use crate::client::reasons::RejectedReason;
use crate::limits::KEY_LEN_MAX;

/// Checks the length of a key.
///
/// # Errors
/// `KeyEmpty`, or `KeyTooLong` above `KEY_LEN_MAX` bytes.
pub fn validate_key(key: &[u8]) -> Result<(), RejectedReason> {
    match key.len() {
        0 => Err(RejectedReason::KeyEmpty),
        1..=KEY_LEN_MAX => Ok(()),
        _ => Err(RejectedReason::KeyTooLong),
    }
}

/// Returns the end, excluded, of the range of all keys that begin with `prefix`. `None`: it has no
/// end.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while end.last() == Some(&u8::MAX) {
        end.pop();
    }
    *end.last_mut()? += 1;
    Some(end)
}

/// Returns the members of a sorted set that are prefixes of `key`, the longest first. `floor`
/// returns the greatest member at or before its argument, with its value.
///
/// Each search shortens the key, so the work does not grow with the number of unrelated members.
pub fn prefixes_of<'a, T>(
    key: &[u8],
    floor: impl Fn(&[u8]) -> Option<(&'a [u8], T)>,
) -> impl Iterator<Item = (&'a [u8], T)> {
    let mut len = Some(key.len());
    std::iter::from_fn(move || {
        loop {
            let (member, value) = floor(&key[..len?])?;
            if key.starts_with(member) {
                len = member.len().checked_sub(1);
                return Some((member, value));
            }
            len = Some(member.iter().zip(key).take_while(|(one, other)| one == other).count());
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_prefixes_of_a_key_are_found_the_longest_first() {
        let words = ["", "a", "aa", "aab", "ab", "abb", "b", "ba"].map(str::as_bytes);
        for (chosen, key) in (0..=u8::MAX).flat_map(|chosen| words.map(|key| (chosen, key))) {
            let set = || {
                (0..words.len())
                    .rev()
                    .filter(|place| chosen >> place & 1 == 1)
                    .map(|place| (words[place], ()))
            };
            let found = prefixes_of(key, |key| set().find(|(member, ())| *member <= key));
            assert!(
                found.eq(set().filter(|(member, ())| key.starts_with(member))),
                "{chosen:b} {key:?}"
            );
        }
    }

    #[test]
    fn prefix_end_is_the_first_key_after_all_keys_with_the_prefix() {
        let cases: [(&[u8], Option<&[u8]>); 6] = [
            (b"a", Some(b"b")),
            (b"ab\x00", Some(b"ab\x01")),
            (b"a\xff\xff", Some(b"b")),
            (b"\xff\xff", None),
            (b"", None),
            (b"\xfe", Some(b"\xff")),
        ];
        for (prefix, end) in cases {
            assert_eq!(prefix_end(prefix).as_deref(), end);
        }
    }
}
