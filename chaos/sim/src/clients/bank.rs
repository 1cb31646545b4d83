//! Accounts between which clients move money. A transfer happens only if both accounts are as its
//! client has last seen them, so the sum of all balances never changes.
//!
//! A balance is followed by the name of its write: `97 c3w17`. So no value occurs twice, and a read
//! shows which transfers it has seen.

use fastrand::Rng;
use wire::{Condition, TxnBuilder, Write};

/// The number of accounts. It is small, so that transfers often conflict.
const ACCOUNTS: usize = 8;

/// The initial balance of each account.
const BALANCE: u64 = 100;

/// Returns the keys of all accounts.
pub fn accounts() -> impl Iterator<Item = Vec<u8>> {
    (0..ACCOUNTS).map(|number| format!("account{number}").into_bytes())
}

/// An account as a client has seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    pub value: Vec<u8>,
    pub version: Option<u64>,
}

/// A new value for an account, to be written only if the account is still as `found`. `None` there
/// means that it did not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub key: Vec<u8>,
    pub found: Option<Account>,
    pub value: Vec<u8>,
}

/// Draws the next transfer, under a `name` that must be unique. A client that has seen fewer than
/// two accounts tries to create them all instead.
pub fn transfer(seen: impl Fn(&[u8]) -> Option<Account>, name: &str, rng: &mut Rng) -> Vec<Change> {
    let mut known: Vec<(Vec<u8>, Account)> =
        accounts().filter_map(|key| Some((key.clone(), seen(&key)?))).collect();
    if known.len() < 2 {
        return accounts()
            .map(|key| Change { key, found: None, value: format!("{BALANCE} {name}").into_bytes() })
            .collect();
    }
    rng.shuffle(&mut known);
    let (_, payer) = &known[0];
    let amount = rng.u64(..=balance(&payer.value).unwrap_or(0));
    let change = |(key, account): (Vec<u8>, Account), add: u64, take: u64| {
        let balance = balance(&account.value).unwrap_or(0) + add - take;
        Change { key, found: Some(account), value: format!("{balance} {name}").into_bytes() }
    };
    let mut known = known.into_iter();
    let from = known.next().expect("two accounts");
    let to = known.next().expect("two accounts");
    vec![change(from, 0, amount), change(to, amount, 0)]
}

/// Builds the transaction that makes these changes. It checks values or versions.
pub fn transaction(changes: &[Change], rng: &mut Rng) -> TxnBuilder {
    let mut transaction = TxnBuilder::default();
    for Change { key, found, value } in changes {
        let condition = match found {
            None => Condition::Absent,
            Some(Account { version: Some(version), .. }) if rng.bool() => {
                Condition::Version(*version)
            }
            Some(Account { value, .. }) => Condition::Value(value),
        };
        transaction.check(key, condition);
        transaction.write(key, Write::put(value));
    }
    transaction
}

fn balance(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.split(' ').next()?.parse().ok()
}

/// Checks that all accounts exist or none, and that their balances add up to the initial total.
/// Returns a description of the violation, if any.
pub fn wrong_total<'a>(values: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let balances: Vec<Option<u64>> = values.map(balance).collect();
    let total = balances.iter().copied().sum::<Option<u64>>();
    let expected = BALANCE * ACCOUNTS as u64;
    match (balances.len(), total) {
        (0, _) => None,
        (ACCOUNTS, Some(total)) if total == expected => None,
        (ACCOUNTS, Some(total)) => {
            Some(format!("the balances add up to {total} instead of {expected}"))
        }
        (ACCOUNTS, None) => Some("a balance is not a number".into()),
        (count, _) => Some(format!("{count} of {ACCOUNTS} accounts exist")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn bank_transfers_preserve_the_total_balance() {
        let mut rng = Rng::with_seed(7);
        let mut held: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut moved = BTreeSet::new();
        for number in 0..1000 {
            let seen = |key: &[u8]| Some(Account { value: held.get(key)?.clone(), version: None });
            let changes = transfer(seen, &format!("w{number}"), &mut rng);
            moved.insert(changes.len());
            for Change { key, found, value } in changes {
                assert_eq!(held.insert(key, value), found.map(|found| found.value));
            }
            assert_eq!(wrong_total(held.values().map(Vec::as_slice)), None);
        }
        assert_eq!(moved, [2, ACCOUNTS].into());
    }

    #[test]
    fn a_wrong_total_or_a_missing_account_is_reported() {
        let mut held: Vec<&[u8]> = vec![b"100 w1"; ACCOUNTS];
        let wrong = |held: &[&[u8]]| wrong_total(held.iter().copied());
        assert_eq!((wrong(&held), wrong(&[])), (None, None));
        held[3] = b"99 w2";
        assert_eq!(wrong(&held).as_deref(), Some("the balances add up to 799 instead of 800"));
        held.pop();
        assert_eq!(wrong(&held).as_deref(), Some("7 of 8 accounts exist"));
    }
}
