//! The archives of the cluster, as their archivers have reported them.

use std::collections::BTreeMap;

use crc32c::crc32c;
use raft::Index;
use wire::limits::ARCHIVES_MAX;
use wire::snapshot::SavedArchive;
use wire::{ArchiveId, ArchiveOp};

use super::hash::mix;
use super::history::change::Moment;
use super::snapshot::encoded;

/// The archives that the cluster knows.
#[derive(Default)]
pub(crate) struct Archives {
    table: BTreeMap<ArchiveId, SavedArchive>,
    digest: u64,
}

impl Archives {
    /// Applies the operation of the entry at `now`, whose wall time is `wall_ms`. An archive never
    /// moves back, because one of its archivers may be behind another.
    pub(crate) fn apply(&mut self, op: ArchiveOp<'_>, now: Moment, wall_ms: u64) {
        match op {
            ArchiveOp::Report { id, position, age_ms, lacks_base, target } => {
                let mut archive = SavedArchive {
                    id,
                    position: position.min(now.position),
                    saved_ms: now.time_ms.saturating_sub(age_ms.unwrap_or(0)),
                    saved_wall_ms: wall_ms.saturating_sub(age_ms.unwrap_or(0)),
                    is_restorable: age_ms.is_some() && !lacks_base,
                    target: String::from_utf8_lossy(target).into_owned(),
                };
                if let Some(known) = self.table.remove(&id) {
                    archive.position = archive.position.max(known.position);
                    if !archive.is_restorable
                        || known.is_restorable && archive.saved_ms < known.saved_ms
                    {
                        archive.saved_ms = known.saved_ms;
                        archive.saved_wall_ms = known.saved_wall_ms;
                        archive.is_restorable = known.is_restorable && !lacks_base;
                    }
                } else if ARCHIVES_MAX <= self.table.len() {
                    let oldest = self.iter().min_by_key(|it| it.saved_ms).map(|it| it.id);
                    self.table.retain(|id, _| Some(*id) != oldest);
                }
                self.table.insert(id, archive);
            }
            ArchiveOp::Forget { id } => _ = self.table.remove(&id),
        }
        self.update_digest();
    }

    /// Adds an archive from a snapshot.
    pub(crate) fn restore(&mut self, archive: SavedArchive) {
        self.table.insert(archive.id, archive);
        self.update_digest();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SavedArchive> {
        self.table.values()
    }

    /// Returns the log index after which some archive needs all entries. An archiver that resumes
    /// reads its last entry again.
    pub(crate) fn needed_after(&self) -> Option<Index> {
        self.iter().map(|archive| Index(archive.position.0.saturating_sub(1))).min()
    }

    /// Appends the snapshot records of all archives to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|archive| archive.encode(out));
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    fn update_digest(&mut self) {
        let bytes = encoded(|out| self.encode(out));
        self.digest = if bytes.is_empty() { 0 } else { mix(crc32c(&bytes).into()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a report in the entry at index 100 and the time `time_ms`.
    fn report(archives: &mut Archives, id: u32, position: u64, age_ms: Option<u64>, time_ms: u64) {
        let position = Index(position);
        let op = ArchiveOp::Report {
            id: ArchiveId(id),
            position,
            age_ms,
            lacks_base: false,
            target: b"",
        };
        archives.apply(op, Moment { position: Index(100), time_ms }, time_ms);
    }

    #[test]
    fn an_archive_gets_younger_only_by_a_report_of_a_later_moment_that_can_be_restored() {
        let mut archives = Archives::default();
        for (position, age_ms, time_ms, expected) in [
            (5, None, 10, (5, 10, false)),
            (6, None, 20, (6, 10, false)),
            (7, Some(25), 30, (7, 5, true)),
            (9, Some(1), 40, (9, 39, true)),
            (8, Some(20), 50, (9, 39, true)),
            (999, None, 60, (100, 39, true)),
        ] {
            report(&mut archives, 1, position, age_ms, time_ms);
            let known = archives.iter().next().unwrap();
            assert_eq!((known.position.0, known.saved_ms, known.is_restorable), expected);
        }
    }

    #[test]
    fn an_archive_beyond_the_limit_replaces_the_oldest() {
        let mut archives = Archives::default();
        for id in (0..=u32::try_from(ARCHIVES_MAX).unwrap()).rev() {
            report(&mut archives, id, 50 - u64::from(id), Some(id.into()), 100);
        }
        assert_eq!(archives.iter().count(), ARCHIVES_MAX);
        assert_eq!(archives.needed_after(), Some(Index(50 - ARCHIVES_MAX as u64)));
    }
}
