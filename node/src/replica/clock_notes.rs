//! Notices when the agreed wall time jumps or is disputed, and logs that as a leader.
//!
//! In the log, a jump forward looks like an outage. A machine's uptime tells them apart, because it
//! is never set: the wall time minus the uptime, the *boot time*, changes only with a jump. Each
//! node remembers the boot time that the log knows of, so a new leader also logs a jump that its
//! predecessor has missed.

use raft::EntryId;
use wire::{BootTime, ClockNote, Command};

use super::Replica;
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::state::State;
use crate::turn::Uptime;

/// The largest difference between the wall times of two nodes that both agree with a majority.
const APART_MS_MAX: u64 = 2 * CLOCK_TOLERANCE_MS;

/// This node's boot time by the agreed wall clock: now, and as far as the log knows.
#[derive(Default)]
pub(crate) struct BootTimes {
    /// The id of this machine's boot, if it has one.
    id: Option<u64>,
    present_ms: i64,
    /// The boot time without the jumps that the log lacks. It is `None` until this node has led, or
    /// has agreed with a leader.
    logged_ms: Option<i64>,
    /// The last note that this node has appended but not yet applied.
    pending: Option<PendingNote>,
}

#[derive(Clone, Copy)]
struct PendingNote {
    entry: EntryId,
    note: ClockNote,
    /// The boot time that the log will know after the note.
    logged_ms: Option<i64>,
}

impl Replica {
    /// Compares the agreed wall time `wall_ms` with the machine's uptime. A leader logs a note if
    /// the log lacks something about the clock.
    pub(crate) fn note_clock(&mut self, wall_ms: u64, uptime: Uptime, state: &State) {
        let times = &mut self.boot_times;
        times.id = uptime.boot_id;
        times.present_ms = wall_ms.wrapping_sub(uptime.us / 1000).cast_signed();
        let applied = state.last_applied().index;
        if let Some(pending) = times.pending.take_if(|pending| pending.entry.index <= applied) {
            times.logged_ms = pending.logged_ms;
        }
        if !self.has_applied_own_term(state) {
            return;
        }
        if !self.wall_clock.is_disputed {
            let present_ms = self.boot_times.present_ms;
            self.boot_times.logged_ms = self.logged_boot_ms(state).or(Some(present_ms));
        }
        let Some(note) = self.due_note(state).filter(|_| self.has_space_for_deletes()) else {
            return;
        };
        let mut payload = Vec::new();
        Command::Clock(note).encode(&mut payload);
        // If the log is busy, it takes no write either, and the next turn tries again.
        if let Ok(entry) = self.append(&payload) {
            let logged_ms = match note.is_disputed {
                true => self.expected_boot_ms(state),
                false => Some(self.boot_times.present_ms),
            };
            self.boot_times.pending = Some(PendingNote { entry, note, logged_ms });
        }
    }

    /// Returns whether this node has seen a jump or a dispute that its state does not record yet.
    pub(crate) fn has_unrecorded_doubt(&self, state: &State) -> bool {
        let pending = self.boot_times.pending.map(|pending| pending.note);
        let mut notes = pending.into_iter().chain(self.due_note(state));
        notes.any(|note| note.is_disputed || note.jump_ms != 0)
    }

    /// Returns the wall time for a leader's heartbeat. It lacks the jumps that are not committed,
    /// so that followers keep them in mind.
    pub(crate) fn logged_wall_ms(&self) -> u64 {
        let BootTimes { present_ms, logged_ms, .. } = self.boot_times;
        let jump_ms = logged_ms.map_or(0, |logged_ms| present_ms.wrapping_sub(logged_ms));
        self.wall_ms().saturating_sub_signed(jump_ms)
    }

    /// Takes the `logged_wall_ms` of the leader's heartbeat. If this node agrees with it, the log
    /// lacks no jump that this node has seen.
    pub(crate) fn follow_wall_clock(&mut self, wall_ms: u64) {
        self.boot_times.pending = None;
        if !self.wall_clock.is_disputed && self.wall_ms().abs_diff(wall_ms) <= APART_MS_MAX {
            self.boot_times.logged_ms = Some(self.boot_times.present_ms);
        }
    }

    /// Returns the boot time that the applied log knows. After a restart of the process, the state
    /// may still have it.
    fn logged_boot_ms(&self, state: &State) -> Option<i64> {
        let recorded = state.keyspace.history.clocks.boot();
        let own = recorded.filter(|boot| Some(boot.id) == self.boot_times.id);
        self.boot_times.logged_ms.or(own.map(|boot| boot.wall_ms))
    }

    /// Returns the boot time that the log will know once this node's notes are applied.
    fn expected_boot_ms(&self, state: &State) -> Option<i64> {
        self.boot_times.pending.map_or(self.logged_boot_ms(state), |pending| pending.logged_ms)
    }

    /// Returns the note that the log needs to be up to date about the clock, if any.
    fn due_note(&self, state: &State) -> Option<ClockNote> {
        if state.level.level < wire::LEVEL_0_5 {
            return None;
        }
        let history = &state.keyspace.history;
        let BootTimes { id, present_ms, pending, .. } = self.boot_times;
        let note = ClockNote {
            is_disputed: self.wall_clock.is_disputed,
            jump_ms: 0,
            is_measured: true,
            last_change_ms: history.wall_ms(),
            boot: id.map(|id| BootTime { id, wall_ms: present_ms }),
        };
        let was_disputed = pending.map_or(history.clocks.is_disputed(), |it| it.note.is_disputed);
        if note.is_disputed {
            return (!was_disputed).then_some(note);
        }
        let jump_ms = present_ms.wrapping_sub(self.expected_boot_ms(state).unwrap_or(present_ms));
        if CLOCK_TOLERANCE_MS < jump_ms.unsigned_abs() {
            return Some(ClockNote { jump_ms, ..note });
        }
        if pending.is_some() {
            return was_disputed.then_some(note);
        }
        // A change from the future shows that the clock was set back, for example during a reboot.
        let ahead_ms = self.labels_ahead_ms();
        if APART_MS_MAX < ahead_ms && !history.clocks.has_reached(note.last_change_ms) {
            let jump_ms = 0_i64.saturating_sub_unsigned(ahead_ms);
            return Some(ClockNote { jump_ms, is_measured: false, ..note });
        }
        let is_new_boot = id.is_some() && id != history.clocks.boot().map(|boot| boot.id);
        (was_disputed || is_new_boot).then_some(note)
    }
}
