//! The history in a snapshot. Changes are never modified, so a snapshot shares them with the live
//! history.

use std::collections::BTreeMap;
use std::rc::Rc;

use wire::image::{ChangeImage, HistoryImage, OldImage, PartImage};

use super::change::{Change, Moment};
use super::{History, Part};
use crate::state::map::slot::Slot;

/// What is still to be encoded.
#[derive(Default, Debug)]
pub(crate) struct HistoryEncoder {
    head: Option<HistoryImage>,
    parts: BTreeMap<Box<[u8]>, Part>,
    current: Part,
    changes_digest: u64,
    /// A change differs from what was written.
    pub(crate) is_rotten: bool,
}

impl HistoryEncoder {
    pub(crate) fn begin(history: &History) -> HistoryEncoder {
        let head = history.has_head.then_some(history.head);
        if !history.is_replicated() {
            return HistoryEncoder { head, ..HistoryEncoder::default() };
        }
        let parts = history.parts.clone();
        HistoryEncoder {
            head,
            parts,
            changes_digest: history.changes_digest,
            ..HistoryEncoder::default()
        }
    }

    /// Appends records until `out` is `end` bytes long. Returns whether all are encoded.
    pub(crate) fn slice(&mut self, end: usize, out: &mut Vec<u8>) -> bool {
        self.head.take().inspect(|head| head.encode(out));
        while out.len() < end {
            if let Some(change) = self.current.changes.pop_front() {
                self.is_rotten |= !change.is_intact();
                self.changes_digest = self.changes_digest.wrapping_sub(change.digest());
                image_of(&change).encode(out);
            } else if let Some((prefix, part)) = self.parts.pop_first() {
                let Moment { position: oldest, time_ms: oldest_ms } = part.oldest;
                PartImage { oldest, oldest_ms, is_granted: part.is_granted, prefix: &prefix }
                    .encode(out);
                self.current = part;
            } else {
                break;
            }
        }
        let is_done = self.parts.is_empty() && self.current.changes.is_empty();
        self.is_rotten |= is_done && self.changes_digest != 0;
        is_done
    }
}

fn image_of(change: &Change) -> ChangeImage<'_> {
    let Change { offset, at: Moment { position, time_ms }, kind, ref key, kept_len, .. } = *change;
    let old = change.old().map(|Slot { value, checksum, version, modified, life, lease }| {
        OldImage { value, checksum, version, modified, life, lease }
    });
    ChangeImage { offset, position, time_ms, kind, kept_len, key, old }
}

/// Each method adds a record of a snapshot, and returns false if it is out of order or invalid.
impl History {
    pub(crate) fn restore(&mut self, head: HistoryImage) -> bool {
        self.head = head;
        !std::mem::replace(&mut self.has_head, true)
    }

    pub(crate) fn restore_part(&mut self, image: &PartImage<'_>) -> bool {
        let is_first = self.parts.len() == 1 && self.bytes == 0;
        let is_next =
            is_first || self.parts.last_key_value().is_some_and(|(last, _)| **last < *image.prefix);
        let oldest = Moment { position: image.oldest, time_ms: image.oldest_ms };
        self.parts.insert(
            image.prefix.into(),
            Part { oldest, is_granted: image.is_granted, ..Part::default() },
        );
        self.is_replicated() && is_next
    }

    pub(crate) fn restore_change(&mut self, image: &ChangeImage<'_>) -> bool {
        let ChangeImage { offset, position, time_ms, kind, kept_len, key, old } = *image;
        let old = old.map(|OldImage { value, checksum, version, modified, life, lease }| Slot {
            value: value.into(),
            checksum,
            version,
            modified,
            life,
            lease,
        });
        let at = Moment { position, time_ms };
        let change = Rc::new(Change { offset, at, kind, key: key.into(), kept_len, old });
        self.index(&change);
        let part = self.parts.values_mut().next_back().expect("there are parts");
        let is_valid =
            change.is_intact() && part.changes.back().is_none_or(|last| last.offset < offset);
        part.push(change);
        self.is_replicated() && is_valid
    }
}
