//! The entries that were last read back from disk.

use std::sync::Arc;

use raft::{EntryHeader, EntryMeta, Index};

use crate::log::cache::Cache;
use crate::log::segment::Place;

/// Consecutive entries that were read from disk, and have passed their checksums.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    entries: Cache,
    metas: Arc<[EntryMeta]>,
}

impl Loaded {
    /// Replaces the content by the entries from `first` on, up to the first damaged place. `bytes`
    /// begin with the first of the `places`.
    pub(crate) fn replace(&mut self, first: Index, places: &[Place], bytes: &[u8]) {
        self.entries.clear();
        let mut metas = Vec::new();
        for place in places {
            let intact_count = metas.len();
            let run = bytes.get(place.range_from(&places[0])).unwrap_or_default();
            let mut rest = run;
            while let Ok(header) = EntryHeader::decode(rest) {
                let meta = header.meta(Index(first.0 + metas.len() as u64));
                let Some(after) = rest.get(meta.encoded_len()..) else { break };
                metas.push(meta);
                rest = after;
            }
            let entries = || split(run, &metas[intact_count..]);
            if !rest.is_empty() || !place.has(entries().map(|(_, encoded)| encoded)) {
                metas.truncate(intact_count);
                break;
            }
            for (index, encoded) in entries() {
                self.entries.put(index, &[encoded]);
            }
        }
        self.metas = metas.into();
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.metas = Arc::default();
    }

    /// Returns the encoded entry at `index`, if it is loaded.
    pub(crate) fn get(&self, index: Index) -> Option<&[u8]> {
        self.entries.get(index)
    }

    pub(crate) fn metas(&self) -> Arc<[EntryMeta]> {
        Arc::clone(&self.metas)
    }
}

/// Divides `bytes` into the entries that `metas` describe.
fn split<'a>(mut bytes: &'a [u8], metas: &[EntryMeta]) -> impl Iterator<Item = (Index, &'a [u8])> {
    metas.iter().map_while(move |meta| Some((meta.index, bytes.split_off(..meta.encoded_len())?)))
}
