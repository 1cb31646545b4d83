//! Builds the most common transaction: all writes take effect if all checks hold.

use std::collections::BTreeSet;

use raft::{Index, TERM_AND_INDEX_LIMIT};

use crate::codec::Field;
use crate::limits::KEYS_MAX;
use crate::{Compare, Condition, Op, OwnedOp, RejectedReason, Step, Write};

/// Collects the checks and writes of a [`Txn`](crate::Txn). The builder copies keys and values, so
/// the caller need not keep them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TxnBuilder {
    checks: EncodedList,
    writes: EncodedList,
    otherwise: EncodedList,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct EncodedList {
    count: u16,
    bytes: Vec<u8>,
}

impl TxnBuilder {
    /// Adds a condition that `key` must meet for the writes to take effect.
    pub fn check(&mut self, key: &[u8], condition: Condition<'_>) {
        // A higher index cannot be decoded. No log reaches this one either, so the check means the
        // same.
        let highest = Index(TERM_AND_INDEX_LIMIT - 1);
        let condition = match condition {
            Condition::UnchangedSince(index) => Condition::UnchangedSince(index.min(highest)),
            Condition::AbsentSince(index) => Condition::AbsentSince(index.min(highest)),
            Condition::Locked(token) => Condition::Locked(token.min(highest)),
            other => other,
        };
        self.checks.push(&Compare::Key { key, condition });
    }

    /// Adds a write of `key` to the transaction.
    pub fn write(&mut self, key: &[u8], write: Write<'_>) {
        self.then(&Step::Write { key, write });
    }

    /// Adds a step of any kind to the branch that runs if all checks hold.
    #[doc(hidden)]
    pub fn then(&mut self, step: &Step<'_>) {
        self.writes.push(step);
    }

    /// Adds a step that is taken if a check fails.
    #[doc(hidden)]
    pub fn otherwise(&mut self, step: &Step<'_>) {
        self.otherwise.push(step);
    }

    fn lists(&self) -> [&EncodedList; 3] {
        [&self.checks, &self.writes, &self.otherwise]
    }

    /// Returns the number of checks so far.
    pub fn check_count(&self) -> usize {
        self.checks.count.into()
    }

    /// Returns the encoded length of the transaction in bytes, which `TRANSACTION_LEN_MAX` limits.
    pub fn encoded_len(&self) -> usize {
        // Each of the three lists begins with its count.
        self.lists().iter().map(|list| size_of::<u16>() + list.bytes.len()).sum()
    }

    /// Returns the transaction as an operation. It is invalid with more than `KEYS_MAX` checks or
    /// writes, or if a key is written twice.
    pub fn build(&self) -> OwnedOp {
        if self.lists().iter().any(|list| usize::from(list.count) > KEYS_MAX) {
            return OwnedOp::invalid(RejectedReason::TooLarge);
        }
        let mut encoded = Vec::with_capacity(self.encoded_len());
        for list in self.lists() {
            u16::write(&list.count, &mut encoded);
            encoded.extend_from_slice(&list.bytes);
        }
        let op = Op::Txn { encoded: &encoded };
        let txn = op.decode_txn().unwrap_or_default();
        if writes_each_key_once(&txn.then) && writes_each_key_once(&txn.otherwise) {
            op.into()
        } else {
            OwnedOp::invalid(RejectedReason::KeyWrittenTwice)
        }
    }
}

fn writes_each_key_once(steps: &[Step<'_>]) -> bool {
    let mut written = BTreeSet::new();
    steps.iter().filter_map(Step::key).all(|key| written.insert(key))
}

impl EncodedList {
    fn push<'a, T: Field<'a>>(&mut self, item: &T) {
        self.count = self.count.saturating_add(1); // `build` refuses that many
        T::write(item, &mut self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Txn;
    use crate::limits::{KEY_LEN_MAX, TRANSACTION_LEN_MAX, VALUE_LEN_MAX};

    #[test]
    fn a_built_transaction_decodes_to_the_same_checks_and_writes() {
        let mut builder = TxnBuilder::default();
        let mut txn = Txn::default();
        for condition in Condition::kinds() {
            builder.check(b"k", condition);
            txn.compares.push(Compare::Key { key: b"k", condition });
        }
        let keys = Vec::from_iter(0..=u8::MAX);
        for (key, mut write) in keys.chunks(1).zip(Write::kinds()) {
            if let Write::Expire { ttl_ms } | Write::IncrWithTtl { ttl_ms, .. } = &mut write {
                *ttl_ms = crate::limits::TTL_MS_MIN;
            }
            builder.write(key, write);
            txn.then.push(Step::Write { key, write });
        }
        let built = builder.build();
        let Some(Op::Txn { encoded }) = built.borrow() else { panic!("{built:?}") };
        assert_eq!((Txn::decode(encoded), encoded.len()), (Ok(txn), builder.encoded_len()));
        for len in 0..encoded.len() {
            assert!(Txn::decode(&encoded[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn a_transaction_whose_condition_names_an_impossibly_high_log_index_is_valid() {
        let mut builder = TxnBuilder::default();
        builder.check(b"k", Condition::UnchangedSince(Index(u64::MAX)));
        builder.check(b"k", Condition::Locked(Index(TERM_AND_INDEX_LIMIT)));
        assert_eq!(builder.build().validate(), Ok(()));
    }

    #[test]
    fn a_transaction_is_invalid_if_it_exceeds_a_limit_or_writes_a_key_twice() {
        let verdict = |keys: &[&[u8]], value: &[u8]| {
            let mut builder = TxnBuilder::default();
            for key in keys {
                builder.write(key, Write::put(value));
            }
            builder.build().validate()
        };
        assert_eq!(verdict(&[], b""), Ok(()));
        assert_eq!(verdict(&[b"a", b"a"], b"1"), Err(RejectedReason::KeyWrittenTwice));
        assert_eq!(verdict(&[b""], b""), Err(RejectedReason::KeyEmpty));
        assert_eq!(verdict(&[&vec![0; KEY_LEN_MAX]], &vec![0; VALUE_LEN_MAX]), Ok(()));
        let half = vec![0; TRANSACTION_LEN_MAX / 2];
        assert_eq!(verdict(&[b"a", b"b"], &half[20..]), Ok(()));
        assert_eq!(verdict(&[b"a", b"b"], &half), Err(RejectedReason::TooLarge));
        let keys: Vec<String> = (0..=u16::MAX).map(|key| key.to_string()).collect();
        let keys: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
        assert_eq!(verdict(&keys[..KEYS_MAX], b""), Ok(()));
        for too_many in [&keys[..=KEYS_MAX], &keys] {
            assert_eq!(verdict(too_many, b""), Err(RejectedReason::TooLarge));
        }
    }
}
