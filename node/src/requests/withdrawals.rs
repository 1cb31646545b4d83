//! The changes of users that a leader has proposed but not applied, as far as they take permissions
//! away.
//!
//! A write is authorized by the applied state, but runs after all earlier entries of the log. If
//! the leader overlooked those, an admin whose role is being revoked could put a new grant right
//! behind the revocation, and so keep the role.

use std::collections::VecDeque;

use raft::EntryId;
use wire::{Grant, Role, UserOp};

/// What a change of a user may take away.
pub(super) enum Withdrawal {
    /// The user `name`, with all its roles.
    User { name: String },
    /// Some or all access tokens of the user `name`.
    Tokens { name: String },
    /// One role of the user `name`.
    Role { name: String, grant: Grant },
    /// The access that every client has until some user becomes an admin of all keys.
    OpenAccess,
    /// The access that the user `name` has without an admin, until it is granted a role.
    OpenAccessOf { name: String },
}

impl Withdrawal {
    /// Returns what `change` may take away, or `None` if it only adds.
    fn of(change: &UserOp<'_>) -> Option<Withdrawal> {
        let name = change.name().to_owned();
        match *change {
            UserOp::Remove { .. } => Some(Withdrawal::User { name }),
            UserOp::SetToken { .. } | UserOp::RevokeTokens { .. } => {
                Some(Withdrawal::Tokens { name })
            }
            UserOp::Revoke { role, prefix, .. } => {
                Some(Withdrawal::Role { name, grant: Grant { role, prefix: prefix.to_vec() } })
            }
            UserOp::Grant { role: Role::Admin, prefix: b"", .. } => Some(Withdrawal::OpenAccess),
            UserOp::Grant { .. } => Some(Withdrawal::OpenAccessOf { name }),
            UserOp::Add { .. } | UserOp::AddToken { .. } => None,
        }
    }
}

/// The withdrawals that this node has proposed, in the order of their log entries.
#[derive(Default)]
pub(super) struct Withdrawals(VecDeque<(EntryId, Withdrawal)>);

impl Withdrawals {
    /// Notes that this leader has appended `change` as `entry`.
    pub(super) fn proposed(&mut self, entry: EntryId, change: &UserOp<'_>) {
        self.0.extend(Withdrawal::of(change).map(|withdrawal| (entry, withdrawal)));
    }

    /// Stops tracking the proposed removals of permissions up to the entry that was just `applied`.
    /// Those of an earlier term go too, because they were either applied before it or lost.
    pub(super) fn forget_up_to(&mut self, applied: EntryId) {
        let is_over = |(entry, _): &mut (EntryId, Withdrawal)| {
            entry.index <= applied.index || entry.term < applied.term
        };
        while self.0.pop_front_if(is_over).is_some() {}
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Withdrawal> {
        self.0.iter().map(|(_, withdrawal)| withdrawal)
    }
}
