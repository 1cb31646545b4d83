//! Divides a bounded resource. An account may hold only as much as its parent has left, so the
//! first gets half at most, the next a quarter, and there is always some left for another.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::errors::{Error, Result};

/// A quota in a tree of quotas: a whole resource, or the part of a token, an address or a
/// connection.
pub(crate) struct Account {
    limit: Limit,
    /// The amount in use, including what the child accounts hold.
    held: AtomicUsize,
    children: Mutex<HashMap<u64, Weak<Account>>>,
}

enum Limit {
    Total(usize),
    PartOf { parent: Arc<Account>, name: u64 },
}

/// An amount of a resource, such as memory, that is charged to a quota (`Account`). Dropping it
/// gives it back.
pub(crate) struct Share {
    pub(crate) account: Arc<Account>,
    amount: usize,
}

impl Account {
    pub(crate) fn root(total: usize) -> Arc<Account> {
        Account::new(Limit::Total(total))
    }

    fn new(limit: Limit) -> Arc<Account> {
        Arc::new(Account { limit, held: 0.into(), children: Mutex::default() })
    }

    /// Returns the sub-quota with this name, which exists for as long as it is in use.
    pub(crate) fn child(self: &Arc<Account>, name: impl Hash) -> Arc<Account> {
        let mut children = self.children.lock();
        let name = children.hasher().hash_one(name);
        children.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let child = Account::new(Limit::PartOf { parent: self.clone(), name });
            children.insert(name, Arc::downgrade(&child));
            child
        })
    }

    pub(crate) fn held(&self) -> usize {
        self.held.load(Relaxed)
    }

    /// Returns how much more of the resource may be charged to this quota.
    pub(crate) fn available(&self) -> usize {
        match &self.limit {
            Limit::Total(total) => total.saturating_sub(self.held()),
            // Taking x must keep held + x <= what the parent has left - x.
            Limit::PartOf { parent, .. } => parent.available().saturating_sub(self.held()) / 2,
        }
    }

    pub(crate) fn take(self: &Arc<Account>, amount: usize) -> Result<Share> {
        (amount <= self.available()).then(|| self.charge(amount)).ok_or(Error::TooManyRequests)
    }

    /// Charges `amount` to this quota, even if that exceeds its limit. Dropping the result releases
    /// it.
    pub(crate) fn charge(self: &Arc<Account>, amount: usize) -> Share {
        for account in self.with_ancestors() {
            account.held.fetch_add(amount, Relaxed);
        }
        Share { account: self.clone(), amount }
    }

    fn with_ancestors(&self) -> impl Iterator<Item = &Account> {
        std::iter::successors(Some(self), |account| match &account.limit {
            Limit::Total(_) => None,
            Limit::PartOf { parent, .. } => Some(parent),
        })
    }
}

impl Share {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    /// Grows the share to at least `amount`. Fails if that exceeds the account's quota.
    pub(crate) fn grow_to(&mut self, amount: usize) -> Result<()> {
        if self.amount < amount {
            self.amount += std::mem::take(&mut self.account.take(amount - self.amount)?.amount);
        }
        Ok(())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if let Limit::PartOf { parent, name } = &self.limit {
            parent.children.lock().remove(name);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        for account in self.account.with_ancestors() {
            account.held.fetch_sub(self.amount, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_child_quota_may_take_half_of_what_its_siblings_leave_free() {
        let pool = Account::root(64);
        let greedy = |account: Arc<Account>| account.take(account.available()).unwrap();
        let users = ["a", "a", "b", "c"].map(|name| greedy(pool.child(name)));
        assert_eq!(users.each_ref().map(Share::amount), [32, 0, 16, 8]);
        assert!(pool.child("a").take(1).is_err());
        drop(users);
        let connections = [1, 2].map(|id| greedy(pool.child("a").child(id)));
        assert_eq!(connections.each_ref().map(Share::amount), [16, 8]);
        drop(connections);
        assert_eq!((pool.held(), pool.children.lock().len()), (0, 0));
    }
}
