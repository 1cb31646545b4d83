//! What a backup holds, in a form that a test can predict and compare.

use std::collections::BTreeMap;

use clerk::{Clerk, LeaseId, RangeRead};
use wire::snapshot::Record;

/// Identifies a key, lease or user in a backup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Item {
    Key(String),
    Lease { user: String, id: LeaseId },
    User(String),
}

/// The keys, leases and users of a state, each with its content as text: the value and lease of a
/// key, the TTL of a lease, or the prefixes on which a user has a role.
pub(crate) type Facts = BTreeMap<Item, String>;

/// The content of a backup.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Backup {
    pub(crate) position: u64,
    pub(crate) facts: Facts,
}

impl Backup {
    /// Parses the bytes of a backup file record by record, without using the node's state machine.
    pub(crate) fn read(bytes: &[u8]) -> Backup {
        let mut facts = Facts::new();
        let note = |record: Record<'_>| {
            let (item, description) = match record {
                Record::Key(lease, key) => (Item::Key(text(key.key)), value(key.value, lease)),
                Record::Lease(lease) => {
                    let item = Item::Lease { user: lease.holder.user, id: lease.id };
                    (item, lease.ttl_ms.to_string())
                }
                Record::User(user) => {
                    let prefixes = user.grants.iter().map(|grant| text(&grant.prefix));
                    (Item::User(user.name), prefixes.collect())
                }
                _ => return true,
            };
            facts.insert(item, description).is_none()
        };
        let summary = backup::read(bytes, note, |_| {}).expect("an intact backup");
        Backup { position: summary.position.0, facts }
    }

    pub(crate) fn keys(&self) -> Facts {
        let mut keys = self.facts.clone();
        keys.retain(|item, _| matches!(item, Item::Key(_)));
        keys
    }
}

/// Reads all keys of a running cluster, with their values and leases.
pub(crate) fn keys_of(clerk: &Clerk) -> Facts {
    let records = clerk.range(RangeRead::prefix("")).unwrap().records;
    records.iter().map(|it| (Item::Key(text(&it.key)), value(&it.value, it.lease))).collect()
}

/// Formats a key's value and lease as the text that [`Facts`] holds for the key.
pub(crate) fn value(value: impl AsRef<[u8]>, lease: Option<LeaseId>) -> String {
    let value = text(value.as_ref());
    match lease {
        Some(LeaseId(id)) => format!("{value} with lease {id}"),
        None => value,
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
