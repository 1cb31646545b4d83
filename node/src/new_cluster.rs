//! What is left of a cluster, in the directory of one member or in a backup, as the beginning of a
//! new cluster with one member.
//!
//! The new cluster has a new id. If the old members come back, they could form a majority of the
//! old cluster and accept writes; with the same id they would mix with the new one. The id is
//! random, not derived from the members, so that two directories that are both recovered cannot mix
//! either.

pub(crate) mod old_holders; // the locks of the lost cluster
#[cfg(test)]
mod tests;

use std::io::Read;

use data::{Disk, Identity, InitError, Options};
use raft::{EntryId, HardState, Index};
use wire::{Announce, Member, MemberRole};

use crate::error::NodeError;
use crate::limits::{Bounds, SLICE_BYTES_MAX};
use crate::replay::{apply_next, load_backup};
use crate::state::members::Members;
use crate::state::snapshot::{SliceStatus, StateEncoder};
use crate::state::{Applied, State};
use crate::stored::Stored;

/// The remaining state of a lost cluster, read from one member's directory or from a backup.
pub struct Survivor {
    pub state: State,
    hard_state: HardState,
    is_from_backup: bool,
}

impl Survivor {
    /// Reads the directory of a stopped node. All entries count as committed: the lost members may
    /// have acknowledged them. `applied` is called after each entry that is not in its snapshot.
    ///
    /// # Errors
    ///
    /// Fails if a file is damaged or cannot be read, or if the data needs a newer program.
    pub fn read(
        mut disk: impl Disk + 'static,
        identity: &Identity,
        bounds: Bounds,
        level_max: u16,
        mut applied: impl FnMut(&State, &[u8], &Applied),
    ) -> Result<Survivor, NodeError> {
        // a log that has lost entries must not pass for complete
        data::verify(&mut disk, identity)?;
        let Stored { mut store, recovered, state } =
            Stored::open(disk, identity, Options::default(), level_max)?;
        let mut state = state?.bounded(bounds);
        for index in state.last_applied().index.0 + 1..=store.last_index().0 {
            let entry = store.entry(Index(index))?;
            let change = apply_next(&mut state, entry, level_max)?;
            applied(&state, entry, &change);
        }
        let hard_state = HardState { voted_for: None, ..recovered.hard_state };
        Ok(Survivor { state, hard_state, is_from_backup: false })
    }

    /// Reads a backup. `progress` gets the number of bytes that were read so far.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, is not a backup, or is damaged or incomplete.
    pub fn restored(
        file: impl Read,
        progress: impl FnMut(u64),
    ) -> Result<(Survivor, backup::Summary), backup::Error> {
        let (mut state, summary) = load_backup(backup::Reader::new(file)?, progress)?;
        state.members = Members::default();
        Ok((Survivor { state, hard_state: HardState::default(), is_from_backup: true }, summary))
    }

    /// Returns whether the state may hold data, because its cluster has formed or it comes from a
    /// backup.
    pub fn has_data(&self) -> bool {
        self.state.members.formed()
            || 0 < self.state.keyspace.key_count()
            || !self.state.users.is_empty()
    }

    /// Returns the origin of the old cluster (a hash that tells it from all other clusters), or
    /// `None` for a backup and for a cluster that has never served.
    pub fn origin(&self) -> Option<u64> {
        self.state.members.origin()
    }

    /// Returns the wall time of the last change of a key, in milliseconds since 1970, or 0.
    pub fn last_change_ms(&self) -> u64 {
        self.state.keyspace.history.wall_ms()
    }

    /// Moves the state to `position`, the beginning of the new cluster, which must be above all
    /// positions and versions so far.
    ///
    /// Clients of the old cluster may still rely on its locks. So the known ones stay held for
    /// their full TTL, and no other is granted in the first `lock_wait_ms` of cluster time.
    pub fn begin_at(&mut self, position: Index, lock_wait_ms: u64) {
        self.state.renumber(position);
        let start = self.state.moment();
        // A backup brings back a past moment, in which each lease had only so much time left.
        if !self.is_from_backup {
            self.state.keyspace.leases.restart_renewable(start.time_ms);
        }
        old_holders::protect(&mut self.state.keyspace, start, lock_wait_ms);
    }

    /// Replaces the directory with that of a new cluster, whose only member is `new`. Returns the
    /// last entry of that cluster. `progress` gets the bytes written so far, and an estimate of the
    /// total.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written or synced.
    pub fn found_cluster(
        self,
        disk: &mut dyn Disk,
        new: &Identity,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<EntryId, InitError> {
        let Survivor { mut state, hard_state, .. } = self;
        state.members = only_member(&state.members, new);
        let position = state.position;
        let mut encoder = StateEncoder::begin(&mut state);
        let mut done = 0;
        let total = state.snapshot_len_max();
        let content = |out: &mut Vec<u8>| {
            let status = encoder.slice(&mut state, SLICE_BYTES_MAX, out);
            done += out.len() as u64;
            progress(done, total);
            status == SliceStatus::More
        };
        data::replace(disk, new, hard_state, position, content)?;
        Ok(position.last)
    }
}

/// Returns the membership of a recovered cluster, whose only member is `new`. If the old cluster
/// had recorded a disk id for it, the new disk id is recorded instead, so no other disk can take
/// its place. After a restore the member announces its disk id when it starts, as after `kvnode
/// init`.
fn only_member(old: &Members, new: &Identity) -> Members {
    let own = |member: &data::InitialMember| {
        let id = member.id;
        let name = member.name.clone();
        let peer_addr = member.peer_addr.clone();
        let announced = old.announced(id).map(|announced| Announce {
            disk_id: new.disk_id,
            peer_addr: peer_addr.clone(),
            ..announced.clone()
        });
        (Member { id, name, peer_addr, role: MemberRole::Voter }, announced)
    };
    Members::restored(
        old.formed(),
        &new.members.iter().map(own).collect::<Vec<_>>(),
        old.removed().to_vec(),
    )
    .founded_on(new.disk_id)
}
