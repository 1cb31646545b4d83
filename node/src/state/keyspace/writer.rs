//! Decides which user the history names for a change.

use wire::{ChangeKind, LeaseId};

/// The client whose write is being executed.
#[derive(Default)]
pub(crate) struct Writer {
    /// The client's name. It is empty if the client is anonymous, and below level 7.
    user: String,
    /// The lease that the write revokes.
    revoked: Option<LeaseId>,
}

impl Writer {
    /// Notes that `user` has sent the write of the current entry.
    pub(crate) fn begin(&mut self, user: &str) {
        user.clone_into(&mut self.user);
    }

    /// Notes that the write revokes `lease`.
    pub(super) fn revokes(&mut self, lease: LeaseId) {
        self.revoked = Some(lease);
    }

    /// Notes that the entry is applied.
    pub(crate) fn end(&mut self) {
        self.user.clear();
        self.revoked = None;
    }

    /// Returns the user who stores a value, or `""`.
    pub(super) fn user(&self) -> &str {
        &self.user
    }

    /// Returns the user who removes a key that has this `lease`, or `""`. Other leases may expire
    /// in the entry of a revocation, and nobody has removed their keys.
    pub(super) fn of_removal(&self, kind: ChangeKind, lease: Option<LeaseId>) -> &str {
        if kind == ChangeKind::Expire && lease != self.revoked { "" } else { &self.user }
    }
}
