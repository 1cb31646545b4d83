//! The names that were granted a role, or whose users were removed. Their clients need roles even
//! while the cluster has no admin. The table is empty below level 7.
//!
//! A name stays in the table when it loses its last role or its user, or that would give its
//! clients the full access that strangers have until there is an admin.

use std::collections::BTreeMap;

use raft::Index;
use wire::snapshot::{SavedLimitedName, SavedRoleStart};
use wire::{CertifiedName, User};

use super::starts::RoleStarts;

/// The number of removed users whose names are kept. It decides the outcome of commands, so it must
/// never change.
pub(super) const REMOVED_NAMES_MAX: usize = 4096;

/// The name under which the table keeps the time of the last removal that it has forgotten. No user
/// can have it.
const FORGOTTEN: &str = "";

#[derive(Default)]
pub(crate) struct LimitedNames(BTreeMap<String, Limits>);

/// What limits the clients of one name, besides its roles.
#[derive(Default)]
struct Limits {
    /// The wall time at which a user of this name was last removed. Certificates from before then
    /// do not identify a later user of the name.
    removed_ms: Option<u64>,
    /// Whether the user has only granted roles to itself, before there was an admin. It may then
    /// still change users, so that a script can go on to create the admin.
    is_voluntary: bool,
    starts: RoleStarts,
}

impl LimitedNames {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        name != FORGOTTEN && self.0.contains_key(name)
    }

    /// Returns whether nobody but the user `name` itself has limited that user.
    pub(crate) fn is_voluntary(&self, name: &str) -> bool {
        self.voluntary(name).is_some()
    }

    /// Returns the table's own copy of `name`, if nobody but that user has limited it.
    pub(super) fn voluntary(&self, name: &str) -> Option<&str> {
        let (name, limits) = self.0.get_key_value(name)?;
        limits.is_voluntary.then_some(name)
    }

    /// Returns whether the certificate may be that of a user who was removed.
    pub(crate) fn is_outdated(&self, certificate: &CertifiedName) -> bool {
        let removed_ms = self.0.get(&certificate.name).and_then(|limits| limits.removed_ms);
        removed_ms.is_some_and(|removed_ms| certificate.since_ms <= removed_ms)
    }

    /// Returns whether the certificate is older than a removal whose name is forgotten.
    pub(super) fn may_be_forgotten(&self, certificate: &CertifiedName) -> bool {
        self.forgotten_ms().is_some_and(|removed_ms| certificate.since_ms <= removed_ms)
    }

    fn forgotten_ms(&self) -> Option<u64> {
        self.0.get(FORGOTTEN)?.removed_ms
    }

    pub(super) fn starts(&self, name: &str) -> Option<&RoleStarts> {
        Some(&self.0.get(name)?.starts)
    }

    /// Notes that the user `name` was added. It may be the successor of a forgotten one. If it is
    /// `voluntary`, a user that had removed itself has come back.
    pub(super) fn added(&mut self, name: &str, voluntary: bool) {
        if voluntary {
            self.forget(name);
        } else if let Some(limits) = self.0.get_mut(name) {
            limits.is_voluntary = false;
        }
        if let removed_ms @ Some(_) = self.forgotten_ms() {
            self.0.entry(name.to_owned()).or_insert(Limits { removed_ms, ..Limits::default() });
        }
    }

    /// Notes that the user `name` got a role for `prefix`, after the last change of keys at
    /// `revision`.
    pub(super) fn granted(&mut self, name: &str, prefix: &[u8], revision: Index, voluntary: bool) {
        let limits = self.0.entry(name.to_owned()).or_default();
        limits.is_voluntary = voluntary;
        limits.starts.add(prefix, revision);
    }

    /// Notes that `user` has lost a role.
    pub(super) fn revoked(&mut self, user: &User, voluntary: bool) {
        let limits = self.0.entry(user.name.clone()).or_default();
        limits.is_voluntary = voluntary;
        limits.starts.keep_those_of(user);
    }

    /// Notes that the user `name` was removed at `wall_ms`. `users` are those that remain.
    pub(super) fn removed(
        &mut self,
        name: &str,
        wall_ms: u64,
        voluntary: bool,
        users: &BTreeMap<String, User>,
    ) {
        self.note_removal(name, Some(wall_ms)).is_voluntary = voluntary;
        let is_removed =
            |(name, _): &(&String, _)| *name != FORGOTTEN && !users.contains_key(*name);
        let removed = || self.0.iter().filter(is_removed);
        if removed().count() > REMOVED_NAMES_MAX
            && let Some((oldest, limits)) = removed().min_by_key(|(_, limits)| limits.removed_ms)
        {
            let removed_ms = limits.removed_ms;
            self.forget(&oldest.clone());
            self.note_removal(FORGOTTEN, removed_ms);
        }
    }

    fn note_removal(&mut self, name: &str, wall_ms: Option<u64>) -> &mut Limits {
        let limits = self.0.entry(name.to_owned()).or_default();
        // The clock may have been set back since an earlier removal.
        *limits = Limits { removed_ms: limits.removed_ms.max(wall_ms), ..Limits::default() };
        limits
    }

    fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Appends the table to `out` as records of a snapshot.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (name, &Limits { removed_ms, is_voluntary, ref starts }) in &self.0 {
            SavedLimitedName { name, removed_ms, is_voluntary }.encode(out);
            for (prefix, position) in starts.iter() {
                SavedRoleStart { user: name, position, prefix }.encode(out);
            }
        }
    }

    /// Adds a name from a snapshot.
    pub(crate) fn restore(&mut self, saved: SavedLimitedName<'_>) {
        let SavedLimitedName { name, removed_ms, is_voluntary } = saved;
        self.0.insert(name.to_owned(), Limits { removed_ms, is_voluntary, ..Limits::default() });
    }

    /// Adds the start of a role from a snapshot.
    pub(crate) fn restore_start(&mut self, saved: SavedRoleStart<'_>) {
        let limits = self.0.entry(saved.user.to_owned()).or_default();
        limits.starts.restore(saved.prefix, saved.position);
    }
}
