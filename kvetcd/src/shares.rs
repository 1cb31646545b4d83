//! Divides a bounded resource. An account may hold only as much as stays free, so the first gets
//! half at most, the next a quarter, and there is always some left for another.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use crate::errors::{Error, Result};
use crate::locked;

pub(crate) struct Pool {
    max: usize,
    used: AtomicUsize,
    accounts: Mutex<HashMap<String, Weak<Account>>>,
}

/// A token, or the address of a client.
pub(crate) struct Account {
    pool: Arc<Pool>,
    name: String,
    held: AtomicUsize,
}

/// A part of the resource. Dropping it gives it back.
pub(crate) struct Share {
    account: Arc<Account>,
    amount: usize,
}

impl Pool {
    pub(crate) fn new(max: usize) -> Arc<Pool> {
        Arc::new(Pool { max, used: AtomicUsize::new(0), accounts: Mutex::default() })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub(crate) fn account(self: &Arc<Pool>, name: impl ToString) -> Arc<Account> {
        let (name, mut accounts) = (name.to_string(), locked(&self.accounts));
        accounts.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Arc::new(Account { pool: self.clone(), name, held: 0.into() });
            accounts.insert(account.name.clone(), Arc::downgrade(&account));
            account
        })
    }
}

impl Account {
    pub(crate) fn has_room(&self, amount: usize) -> bool {
        self.held.load(Relaxed) + amount <= self.pool.max.saturating_sub(self.pool.used() + amount)
    }

    pub(crate) fn take(self: &Arc<Account>, amount: usize) -> Result<Share> {
        self.has_room(amount).then(|| self.charge(amount)).ok_or(Error::TooManyRequests)
    }

    /// Counts what exists already, even beyond the limit.
    pub(crate) fn charge(self: &Arc<Account>, amount: usize) -> Share {
        self.held.fetch_add(amount, Relaxed);
        self.pool.used.fetch_add(amount, Relaxed);
        Share { account: self.clone(), amount }
    }
}

impl Share {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    pub(crate) fn grow(&mut self, amount: usize) -> Result<()> {
        self.amount += std::mem::take(&mut self.account.take(amount)?.amount);
        Ok(())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        locked(&self.pool.accounts).remove(&self.name);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.account.held.fetch_sub(self.amount, Relaxed);
        self.account.pool.used.fetch_sub(self.amount, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_gets_half_of_what_the_others_leave() {
        let pool = Pool::new(64);
        let greedy = |name| {
            let mut share = pool.account(name).charge(0);
            while share.grow(1).is_ok() {}
            share
        };
        let shares = ["a", "a", "b", "c"].map(greedy);
        assert_eq!(shares.each_ref().map(Share::amount), [32, 0, 16, 8]);
        drop(shares);
        assert_eq!((pool.used(), locked(&pool.accounts).len()), (0, 0));
    }
}
