//! Entries of an append that this version can apply.

use raft::{EntryHeader, EntryKind, Membership, Message};
use wire::command::{Command, decode_membership};

use crate::replica::announcements::AnnouncedDisk;
use crate::state::members::membership_of;
use crate::state::payload;

/// An entry of an append that this version can apply.
pub(crate) struct CheckedEntry<'a> {
    pub(crate) encoded: &'a [u8],
    pub(crate) time_ms: u64,
    /// The member and its disk id, if this entry announces which data directory a member runs on.
    pub(crate) announced: Option<AnnouncedDisk>,
    /// The new membership, if the entry is one.
    pub(crate) membership: Option<Membership>,
}

/// Checks entries before they are appended to the log: once committed, a bad entry could never be
/// removed.
pub(crate) fn check_entries<'a>(
    message: &Message,
    mut rest: &'a [u8],
) -> Result<Vec<CheckedEntry<'a>>, wire::DecodeError> {
    let Message::Append { entries: metas, .. } = message else { return Ok(Vec::new()) };
    let mut checked = Vec::with_capacity(metas.len());
    for meta in metas {
        let (encoded, behind) = rest.split_at(meta.encoded_len());
        let mut announced = None;
        let mut membership = None;
        match meta.kind {
            EntryKind::Command => {
                if let Command::Announce(announce) = Command::decode(payload(encoded))? {
                    announced = Some(AnnouncedDisk::of(&announce));
                }
            }
            EntryKind::Membership => {
                membership = Some(membership_of(&decode_membership(payload(encoded))?))
            }
            EntryKind::NoOp => {}
        }
        let time_ms = EntryHeader::decode(encoded).map_or(0, |header| header.time_ms);
        checked.push(CheckedEntry { encoded, time_ms, announced, membership });
        rest = behind;
    }
    Ok(checked)
}
