//! Backups that are being read. Each is the content of a snapshot, encoded part by part as its
//! client requests.

use std::collections::BTreeMap;

use wire::{BackupPart, BusyReason, Reply};

use crate::limits::{BACKUPS_MAX, Bounds, PAGE_BYTES_MAX, SCAN_IDLE_US_MAX};
use crate::replica::clock::ClusterClock;
use crate::requests::request_id::ClientId;
use crate::state::State;
use crate::state::snapshot::{SliceStatus, StateEncoder};

/// The backups in progress, at most one for each client.
#[derive(Default)]
pub(crate) struct Backups(BTreeMap<ClientId, Backup>);

struct Backup {
    encoder: StateEncoder,
    /// A template for the replies that carry this backup, with the fields that are the same in all
    /// of them.
    empty_part: BackupPart,
    next_part: u64,
    last_used_us: u64,
}

impl Backups {
    /// Returns part `number` of a client's backup. Part 0 begins a backup of the state as it is
    /// now. The others must be requested in order.
    pub(crate) fn part(
        &mut self,
        state: &mut State,
        client: ClientId,
        number: u64,
        clock: &ClusterClock,
    ) -> Reply {
        if number > 0 {
            return self.next_part(state, client, number, clock);
        }
        // In an idle cluster the time of the last entry is long past, and would prolong leases.
        self.begin(state, client, StateEncoder::begin_backup, clock.now_ms(), clock)
    }

    /// Begins a base for an archive, and returns its part 0. Unlike a backup it includes the key
    /// history, which decides the outcome of some later entries.
    pub(crate) fn base(
        &mut self,
        state: &mut State,
        client: ClientId,
        clock: &ClusterClock,
    ) -> Reply {
        self.begin(state, client, StateEncoder::begin, state.time_ms(), clock)
    }

    fn begin(
        &mut self,
        state: &mut State,
        client: ClientId,
        begin_encoding: fn(&mut State) -> StateEncoder,
        time_ms: u64,
        clock: &ClusterClock,
    ) -> Reply {
        self.close(state, client);
        if self.0.len() >= BACKUPS_MAX {
            return Reply::Busy { reason: BusyReason::Waiting };
        }
        let encoder = begin_encoding(state);
        let empty_part = BackupPart {
            position: state.last_applied().index,
            time_ms,
            total_len: state.snapshot_len_max() - state.history_bytes() + encoder.history_bytes(),
            last: false,
            records: Vec::new(),
        };
        self.0.insert(client, Backup { encoder, empty_part, next_part: 0, last_used_us: 0 });
        self.next_part(state, client, 0, clock)
    }

    fn next_part(
        &mut self,
        state: &mut State,
        client: ClientId,
        number: u64,
        clock: &ClusterClock,
    ) -> Reply {
        let Some(backup) = self.0.get_mut(&client).filter(|backup| backup.next_part == number)
        else {
            return Reply::ScanLost;
        };
        backup.next_part = number + 1;
        backup.last_used_us = clock.now_us;
        let mut part = backup.empty_part.clone();
        part.last =
            backup.encoder.slice(state, PAGE_BYTES_MAX, &mut part.records) == SliceStatus::End;
        if part.last {
            self.close(state, client);
        }
        Reply::Backup(part)
    }

    /// Ends the backup of this client, if it has one.
    pub(crate) fn close(&mut self, state: &mut State, client: ClientId) {
        if let Some(backup) = self.0.remove(&client) {
            backup.encoder.close(state);
        }
    }

    /// Closes the backup that keeps the most overwritten values, if several together keep more than
    /// scans may.
    pub(crate) fn limit_kept_values(&mut self, state: &mut State, bounds: &Bounds) {
        let kept =
            self.0.iter().map(|(client, backup)| (backup.encoder.kept_bytes(state), *client));
        let Some((most, greediest)) = kept.clone().max() else { return };
        // The sum counts a value once for each backup that needs it.
        let sum =
            kept.map(|(bytes, _)| bytes).sum::<usize>().min(state.keyspace.views().saved_bytes());
        let of_one = state.keyspace.data_bytes().max(most as u64);
        if of_one + (bounds.view_bytes_max as u64) < sum as u64 {
            self.close(state, greediest);
        }
    }

    /// Closes the backups whose clients have stopped reading, after the same timeouts as for scans.
    pub(crate) fn close_idle(&mut self, state: &mut State, bounds: &Bounds, now_us: u64) {
        let is_idle = |_: &ClientId, backup: &mut Backup| {
            let keeps_much = backup.encoder.kept_bytes(state) > bounds.view_bytes_max;
            now_us.saturating_sub(backup.last_used_us)
                > if keeps_much { bounds.scan_stall_us } else { SCAN_IDLE_US_MAX }
        };
        for (_, backup) in self.0.extract_if(.., is_idle).collect::<Vec<_>>() {
            backup.encoder.close(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::Index;
    use wire::snapshot::SavedKey;

    use super::*;

    #[test]
    fn a_backup_is_closed_if_several_together_keep_more_old_values_than_the_data_has() {
        let mut state = State::default();
        let mut backups = Backups::default();
        let bounds = Bounds { view_bytes_max: 1000, ..Bounds::default() };
        let clock = ClusterClock::stopped(7, 2000);
        let overwrite = |state: &mut State| {
            for key in 0..8 {
                state.position.last.index.0 += 1;
                let value = vec![0; PAGE_BYTES_MAX];
                state.keyspace.apply(state.position.last.index, 0, &wire::Op::put(&[key], &value));
            }
        };
        overwrite(&mut state);
        for (clients, open) in [([1, 2], 2), ([3, 3], 2)] {
            for client in clients {
                backups.part(&mut state, ClientId(client), 0, &clock);
            }
            overwrite(&mut state);
            backups.limit_kept_values(&mut state, &bounds);
            assert_eq!(backups.0.len(), open);
        }
    }

    #[test]
    fn backups_are_limited_in_number_must_be_read_in_order_and_close_when_idle() {
        let mut state = State::default();
        let mut backups = Backups::default();
        for key in [b"a", b"b", b"c"] {
            state.keyspace.restore(
                &SavedKey {
                    generation: None,
                    version: 1,
                    modified: Index(0),
                    key,
                    value: &vec![0; PAGE_BYTES_MAX],
                },
                None,
            );
        }
        let clock = ClusterClock::stopped(7, 2000);
        let mut part = |client, number| backups.part(&mut state, ClientId(client), number, &clock);
        for client in 0..BACKUPS_MAX as u64 {
            assert!(matches!(
                part(client, 0),
                Reply::Backup(BackupPart { time_ms: 7, last: false, .. })
            ));
        }
        assert!(matches!(
            [part(9, 0), part(9, 1), part(0, 2)],
            [Reply::Busy { .. }, Reply::ScanLost, Reply::ScanLost]
        ));
        assert!(matches!(
            [part(0, 1), part(0, 1), part(0, 0)],
            [Reply::Backup(_), Reply::ScanLost, Reply::Backup(_)]
        ));
        for (idle_us, open) in [(SCAN_IDLE_US_MAX, BACKUPS_MAX), (SCAN_IDLE_US_MAX + 1, 0)] {
            backups.close_idle(&mut state, &Bounds::default(), clock.now_us + idle_us);
            assert_eq!(state.keyspace.views().count(), open);
        }
    }
}
