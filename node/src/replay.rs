//! Rebuilds the state of a past moment, by applying log entries to a base.
//!
//! A *base* is a backup that includes the key history. An ordinary backup would not do, because the
//! history decides the outcome of some writes, such as those of `kvcli revert`. For the same reason
//! a base is loaded with the replies of its sessions, or a retried write would run again.

#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use data::SnapshotMeta;
use raft::{ClusterId, EntryId, Index};
use wire::snapshot::Dated;
use wire::{ChangeKind, Command, EventsRead, KeyEvent, KeyRecord, LEVEL_MAX, RangeRead, User};

use crate::error::{NodeError, TooOld};
use crate::limits::{Bounds, PAGE_BYTES_MAX};
use crate::state::keyspace::past::Allowance;
use crate::state::snapshot::{Loading, SliceStatus, StateEncoder};
use crate::state::{Applied, State, payload};

/// A copy of the state machine that runs outside of any node, to apply log entries to a base.
pub struct Replay {
    state: State,
    cluster_id: ClusterId,
    /// Whether the last applied entry has changed any key.
    has_changed_keys: bool,
    /// The users after the last applied entry.
    users: Vec<User>,
    /// If that entry has changed any user, its payload and the users before it.
    user_change: Option<(Vec<u8>, Vec<User>)>,
}

impl Replay {
    /// Creates a replay from the file of a base. `bounds` must be the limits that the cluster's
    /// nodes use, or the same entries may lead to a different state.
    ///
    /// # Errors
    ///
    /// Fails if the base cannot be read, is damaged or incomplete, or needs a newer program.
    pub fn from_base(base: impl Read, bounds: Bounds) -> Result<Replay, backup::Error> {
        // The members stay, because they decide whether an entry may raise the level.
        let (state, summary) = load_backup(backup::Reader::new(base)?.with_replies(), |_| {})?;
        let cluster_id = summary.cluster_id;
        let users = state.users.list();
        Ok(Replay {
            state: state.bounded(bounds),
            cluster_id,
            has_changed_keys: false,
            users,
            user_change: None,
        })
    }

    /// Returns the state after the last applied entry.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the log index of the last applied entry.
    pub fn position(&self) -> Index {
        self.state.last_applied().index
    }

    /// Returns the digest of the replayed state, which should equal that of every node at the same
    /// position.
    pub fn digest(&self) -> u64 {
        self.state.content_digest()
    }

    /// Returns how far the wall clock at the log index `position` was ahead of the clock at the
    /// last applied entry, by the jumps that the leaders have logged.
    pub fn clock_ahead_ms(&self, position: Index) -> i64 {
        self.state.keyspace.history.clocks.ahead_ms(position)
    }

    /// Applies the next log entry. `entry` is its encoded header, followed by its payload.
    ///
    /// # Errors
    ///
    /// Fails if the entry is malformed, or needs a newer program. The replay is then unusable.
    pub fn apply(&mut self, entry: &[u8]) -> Result<(), NodeError> {
        let added_bytes = self.state.keyspace.history.added_bytes();
        let users = self.state.users.digest();
        apply_next(&mut self.state, entry, LEVEL_MAX)?;
        self.user_change = (users != self.state.users.digest()).then(|| {
            (payload(entry).to_vec(), std::mem::replace(&mut self.users, self.state.users.list()))
        });
        self.has_changed_keys = added_bytes != self.state.keyspace.history.added_bytes();
        // No client waits for a lock here.
        self.state.keyspace.locks.take_changed();
        Ok(())
    }

    /// Returns the changes that the last applied entry made to the keys that `range` selects. Its
    /// `since` and `cursor` are ignored. Returns `None` if the entry made more changes than the key
    /// history can hold.
    pub fn last_changes(&self, range: &EventsRead) -> Option<Vec<KeyEvent>> {
        let mut events = Vec::new();
        if !self.has_changed_keys {
            return Some(events);
        }
        let now = Dated { position: self.position(), wall_ms: 0 };
        let mut read = range.clone();
        read.since = Some(now.position.prev());
        read.cursor = None;
        loop {
            let allowance = &mut Allowance::of_page(PAGE_BYTES_MAX);
            let page = self.state.keyspace.events(&read, None, now, allowance).ok()?;
            read = read.after(&page);
            events.extend(page.events);
            if page.position == now.position {
                return Some(events);
            }
        }
    }

    /// Returns the kind and the user of the last change that the last applied entry made, even if
    /// the key history cannot hold all its changes.
    pub fn last_change(&self) -> Option<(ChangeKind, Option<&str>)> {
        let history = &self.state.keyspace.history;
        let change = history.last_change().filter(|_| self.has_changed_keys)?;
        Some((change.kind, history.user_of(&change)))
    }

    /// Returns the command of the last applied entry and the users before it, if it has changed any
    /// user.
    pub fn last_user_change(&self) -> Option<(Command<'_>, &[User])> {
        let (payload, before) = self.user_change.as_ref()?;
        Some((Command::decode(payload).ok()?, before))
    }

    /// Returns the records of `range` as of `position`, or `None` if the key history does not reach
    /// back that far. It always reaches the present position.
    pub fn records_at(&self, mut range: RangeRead, position: Index) -> Option<Vec<KeyRecord>> {
        let keyspace = &self.state.keyspace;
        let mut records = Vec::new();
        loop {
            let allowance = &mut Allowance::of_page(PAGE_BYTES_MAX);
            let mut page = keyspace.read_at(&range, position, allowance).ok()?;
            keyspace.add_time_left(&mut page, self.state.time_ms());
            records.append(&mut page.records);
            let Some(rest) = page.rest else { return Some(records) };
            range.from = rest;
        }
    }

    /// Writes the state to `out` as an ordinary backup with the timestamp `wall_ms`, but holds back
    /// the file's last bytes. Returns the summary and those bytes: the backup is valid only once
    /// the caller has appended them.
    ///
    /// # Errors
    ///
    /// Fails if `out` fails, or if a value has changed in memory.
    pub fn write_backup(
        &mut self,
        wall_ms: u64,
        out: &mut dyn Write,
    ) -> io::Result<(backup::Summary, Vec<u8>)> {
        let time_ms = self.state.time_ms();
        let mut writer = backup::Writer::new(self.cluster_id, self.position(), wall_ms, time_ms);
        let mut encoder = StateEncoder::begin_backup(&mut self.state);
        let mut records = Vec::new();
        let mut bytes = Vec::new();
        let mut status = SliceStatus::More;
        while status == SliceStatus::More {
            records.clear();
            status = encoder.slice(&mut self.state, PAGE_BYTES_MAX, &mut records);
            self.state.check_memory().map_err(io::Error::other)?;
            writer.push(&records, &mut bytes).map_err(io::Error::other)?;
            out.write_all(&bytes)?;
            bytes.clear();
        }
        let summary = writer.finish(&mut bytes).map_err(io::Error::other)?;
        Ok((summary, bytes))
    }
}

/// Loads the state in a backup or base. `progress` gets the number of bytes that were read so far.
pub(crate) fn load_backup(
    reader: backup::Reader<impl Read>,
    progress: impl FnMut(u64),
) -> Result<(State, backup::Summary), backup::Error> {
    let mut loading = Loading::new(LEVEL_MAX);
    let summary = reader.read_all(|record| loading.record(record).is_ok(), progress)?;
    let last = EntryId { index: summary.position, ..EntryId::default() };
    let state = loading
        .finish(SnapshotMeta { last, time_ms: summary.cluster_time_ms })
        .map_err(|_| backup::Error::Damaged { offset: summary.bytes })?;
    Ok((state, summary))
}

/// Applies `entry` as the state's next log entry, to completion, even if that takes several steps.
/// Fails if the entry is malformed, or raises the cluster's level above `level_max`.
pub(crate) fn apply_next(
    state: &mut State,
    entry: &[u8],
    level_max: u16,
) -> Result<Applied, NodeError> {
    let index = state.last_applied().index.next();
    loop {
        if let Some(applied) = state.apply(index, entry)? {
            TooOld::check(&state.level, level_max)?;
            return Ok(applied);
        }
    }
}
