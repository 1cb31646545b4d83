//! A fair mutex, for the buffer of transactions.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A mutex that a busy thread cannot monopolise.
#[derive(Debug, Default)]
pub(super) struct FairLock<T> {
    value: Mutex<T>,
    /// Held while waiting for the value. Otherwise a busy thread could lock it again at once, and
    /// starve the others.
    next: Mutex<()>,
}

impl<T> FairLock<T> {
    /// Ignores poisoning: a holder that panics must leave the value consistent.
    pub(super) fn take(&self) -> MutexGuard<'_, T> {
        let _next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
