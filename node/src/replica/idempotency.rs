//! The leader's part in remembering idempotency keys: it states their limit in each keyed entry, so
//! that all nodes refuse the same writes, and it lets time pass for them in an idle cluster.

use super::Replica;
use crate::limits::{IDEMPOTENCY_HISTORY_PARTS, IDEMPOTENCY_KEY_BYTES};
use crate::state::State;

impl Replica {
    /// Returns the number of idempotency keys for which every member has memory.
    pub(crate) fn idempotency_keys_max(&self, state: &State) -> u32 {
        let bytes = u64::from(self.common_memory_budget(state)) / IDEMPOTENCY_HISTORY_PARTS;
        u32::try_from(bytes / IDEMPOTENCY_KEY_BYTES).unwrap_or(u32::MAX)
    }

    /// As leader, appends an `Expire` entry if the hour of some keys is over. Otherwise a full
    /// memory would stay full, because the writes that it refuses get no entries.
    pub(crate) fn expire_idempotency_keys(&mut self, state: &State) {
        if state.idempotency_keys.has_expired(self.clock.now_ms())
            && self.has_applied_own_term(state)
            && !self.is_pending(self.last_expiry, state)
            && self.has_space_for_deletes()
        {
            self.append_expiry(); // if the log is busy, the next tick tries again
        }
    }
}
