//! Keys and ranges of keys. Short keys, which most are, need no allocation, and are compared as two
//! integers.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

/// The maximum length of a key that is stored inline. With its length and the tag, such a key takes
/// 24 bytes, as a long one does.
const SHORT_LEN_MAX: usize = 22;

/// An owned key, stored inline if it is short, and ordered like its bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    /// An inline key: its bytes, padded with zeros, and then its length. So the arrays have the
    /// order of their keys.
    Short([u8; SHORT_LEN_MAX + 1]),
    Long(Box<[u8]>),
}

impl Default for Key {
    fn default() -> Key {
        Key::Short([0; SHORT_LEN_MAX + 1])
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Key {
        if bytes.len() > SHORT_LEN_MAX {
            return Key::Long(bytes.into());
        }
        let mut short = [0; SHORT_LEN_MAX + 1];
        short[..bytes.len()].copy_from_slice(bytes);
        short[SHORT_LEN_MAX] = u8::try_from(bytes.len()).expect("it is short");
        Key::Short(short)
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Key {
        Key::from(bytes.as_slice())
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Key::Short([bytes @ .., len]) => &bytes[..usize::from(*len)],
            Key::Long(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (**self).hash(hasher);
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        let (Key::Short(one), Key::Short(other)) = (self, other) else {
            return (**self).cmp(&**other);
        };
        // The first 16 and the last 8 bytes together cover all 23.
        let head = |bytes: &[u8]| bytes.first_chunk().copied().map(u128::from_be_bytes);
        let tail = |bytes: &[u8]| bytes.last_chunk().copied().map(u64::from_be_bytes);
        head(one).cmp(&head(other)).then_with(|| tail(one).cmp(&tail(other)))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The keys from `from` (included) to `to` (excluded), or without an end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange<'a> {
    pub(crate) from: &'a [u8],
    pub(crate) to: Option<&'a [u8]>,
}

impl<'a> KeyRange<'a> {
    pub(crate) const ALL: KeyRange<'static> = KeyRange { from: b"", to: None };

    pub(crate) fn of(read: &'a wire::RangeRead) -> KeyRange<'a> {
        KeyRange { from: &read.from, to: read.to.as_deref() }
    }

    pub(crate) fn of_events(read: &'a wire::EventsRead) -> KeyRange<'a> {
        KeyRange { from: &read.from, to: read.to.as_deref() }
    }

    /// Returns whether `from` is the only key that the range can contain.
    pub(crate) fn is_one_key(self) -> bool {
        self.to.and_then(|to| to.strip_suffix(&[0])) == Some(self.from)
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        self.from <= key && self.to.is_none_or(|to| key < to)
    }
}

impl Key {
    /// Returns the bytes that the key occupies on the heap.
    pub(crate) fn heap_len(&self) -> usize {
        if let Key::Long(bytes) = self { bytes.len() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_order_of_their_bytes_at_every_length() {
        let with_end = |len| {
            [&[][..], &[1], &[255], &[1, 0], &[1, 255]].map(|end| [&vec![0; len], end].concat())
        };
        let all: Vec<Vec<u8>> = (0..SHORT_LEN_MAX + 3).flat_map(with_end).collect();
        for one in &all {
            let key = Key::from(one.clone());
            assert_eq!(*key, **one);
            for other in &all {
                assert_eq!(key.cmp(&other.clone().into()), one.cmp(other), "{one:?} and {other:?}");
            }
        }
    }
}
