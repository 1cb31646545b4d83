//! A range of keys, for scans and watches.

/// The keys of a scan, in byte order. The default is all keys, linearizable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Range {
    /// The start of the range, included.
    pub from: Vec<u8>,
    /// The end of the range, excluded. `None`: no end.
    pub to: Option<Vec<u8>>,
    /// The maximum number of keys.
    pub limit: Option<u64>,
    /// Return no values.
    pub keys_only: bool,
    /// Read what any one node has applied, leader or not. The values may be old.
    pub stale: bool,
}

impl Range {
    /// All keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Range {
        let from = prefix.as_ref().to_vec();
        Range { to: wire::prefix_end(&from), from, ..Range::default() }
    }
}
