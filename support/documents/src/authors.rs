//! Who has changed a key, as the plan of a revert says it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use wire::ChangeKind;

/// The causes of several changes of one key. The default is that of no change.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Authors {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    users: BTreeSet<String>,
    /// Whether there may be further changes, whose users are not known.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unknown_users: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

impl Authors {
    /// Adds a change.
    pub fn add(&mut self, kind: ChangeKind, user: Option<&str>) {
        match user {
            Some(user) if self.users.contains(user) => {}
            Some(user) => _ = self.users.insert(user.to_owned()),
            None if kind == ChangeKind::Expire => self.expired = true,
            None => self.add_unknown(),
        }
    }

    /// Adds changes that could not be read.
    pub fn add_unknown(&mut self) {
        self.unknown_users = true;
    }

    /// Adds other changes of the same key.
    pub fn merge(&mut self, other: &Authors) {
        self.users.extend(other.users.iter().cloned());
        self.unknown_users |= other.unknown_users;
        self.expired |= other.expired;
    }

    /// Returns whether any of the changes has a user.
    pub fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Returns whether there is anything to tell: a user, or an expiry.
    pub fn is_known(&self) -> bool {
        self.has_users() || self.expired
    }
}

/// Writes words such as `changed by ann, bob; expired`. The names are not escaped.
impl fmt::Display for Authors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.has_users() {
            let names = Vec::from_iter(self.users.iter().map(String::as_str)).join(", ");
            let others = if self.unknown_users { " and unknown users" } else { "" };
            parts.push(format!("changed by {names}{others}"));
        }
        if self.expired {
            parts.push("expired".to_owned());
        }
        f.write_str(&parts.join("; "))
    }
}
