//! Pages: keys with their values, as of one log position.

use raft::Index;

use crate::codec::{DecodeError, Field, Many, Reader};
use crate::command::lease::KeyLease;

encoded! {
    /// One page of a scan.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Page {
        /// Requests the next page.
        pub scan: u64,
        /// The log index of the whole scan.
        pub position: Index,
        /// For a stale scan: milliseconds since the node was up to date with its leader. `None`:
        /// not since it started.
        pub age_ms: Option<u64>,
        /// Whether this is the last page. Then the node has closed the scan.
        pub last: bool,
        /// In byte order.
        pub items: Vec<Item> as Items,
    }

    /// A part of the whole state.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct BackupPart {
        /// The log index of the whole backup.
        pub position: Index,
        /// Cluster time when it began, in milliseconds.
        pub time_ms: u64,
        /// An estimate of the length of all parts, in bytes.
        pub total_len: u64,
        /// Whether this is the last part.
        pub last: bool,
        /// Records of a snapshot: see [`crate::image`].
        pub records: Vec<u8>,
    }

    /// A key in a page.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Item {
        /// The key.
        pub key: Vec<u8>,
        /// Grows by one with every write. A deleted and recreated key repeats no version.
        pub version: u64,
        /// The log index of the last write.
        pub modified: Index,
        /// Empty if only keys were requested.
        pub value: Vec<u8>,
        /// Its lease, if it has one.
        pub lease: Option<KeyLease> as TrailingLease,
    }
}

/// The lease of an item: `Items` has those of all items behind the last one.
struct TrailingLease;

impl Field<'_, Option<KeyLease>> for TrailingLease {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "behind the last item";

    fn read(_: &mut Reader<'_>, _: &'static str) -> Result<Option<KeyLease>, DecodeError> {
        Ok(None)
    }

    fn write(_: &Option<KeyLease>, _: &mut Vec<u8>) {}
}

/// The items of a page, then their leases.
struct Items;

impl Field<'_, Vec<Item>> for Items {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "count 4, that many `Item`, their leases";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Vec<Item>, DecodeError> {
        let mut items: Vec<Item> = Many::read(reader, what)?;
        if !reader.is_empty() {
            for _ in 0..u32::read(reader, what)? {
                let (place, lease) =
                    (u32::read(reader, what)? as usize, KeyLease::read(reader, what)?);
                items
                    .get_mut(place)
                    .ok_or(DecodeError::OutOfRange {
                        what,
                        offset: reader.offset(),
                        found: place as u64,
                    })?
                    .lease = Some(lease);
            }
        }
        Ok(items)
    }

    fn write(items: &Vec<Item>, out: &mut Vec<u8>) {
        Many::write(items, out);
        let leases = || (0_u32..).zip(items).filter_map(|(place, item)| Some((place, item.lease?)));
        u32::write(&u32::try_from(leases().count()).expect("a page is short"), out);
        for (place, lease) in leases() {
            u32::write(&place, out);
            KeyLease::write(&lease, out);
        }
    }
}
