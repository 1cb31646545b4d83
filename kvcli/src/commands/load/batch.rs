//! The lines that one request of a load writes.

use clerk::internal::Request;
use clerk::{Namespace, ResumeToken};
use wire::{TxnBuilder, Write};

use crate::input::lines::{Expiry, Pair};

/// The maximum number of keys in a batch. Clients of etcd expect no larger transaction, and a full
/// window of such batches is enough to keep a slow disk busy.
const KEYS_MAX: usize = 128;
/// The maximum size of the keys and values of a batch with several keys, in bytes. A node applies
/// that much quickly, so other clients hardly wait.
const LEN_MAX: usize = 64 << 10;

/// Consecutive lines with different keys, which are written in one transaction.
#[derive(Debug)]
pub(super) struct Batch {
    /// The number of the first line.
    pub(super) number: u64,
    /// The number of the last line.
    pub(super) last: u64,
    /// The keys and values, of which there is at least one.
    pub(super) pairs: Vec<Pair>,
    /// The size of the keys and values with their namespace, in bytes.
    len: usize,
}

impl Batch {
    pub(super) fn new(number: u64, pair: Pair, namespace: &Namespace) -> Batch {
        Batch { number, last: number, len: len(&pair, namespace), pairs: vec![pair] }
    }

    /// Returns whether `pair` can join the batch. A key that expires is written alone, because a
    /// transaction can grant only one lease.
    pub(super) fn has_room_for(&self, pair: &Pair, namespace: &Namespace) -> bool {
        self.pairs.len() < KEYS_MAX
            && self.len + len(pair, namespace) <= LEN_MAX
            && [&self.pairs[0], pair].iter().all(|pair| pair.expiry == Expiry::Never)
    }

    pub(super) fn push(&mut self, number: u64, pair: Pair, namespace: &Namespace) {
        self.last = number;
        self.len += len(&pair, namespace);
        self.pairs.push(pair);
    }

    /// Returns the request that writes the batch.
    pub(super) fn request(&self, namespace: &Namespace) -> Request {
        if self.pairs.len() == 1 {
            return self.first_put(namespace);
        }
        let mut transaction = TxnBuilder::default();
        for Pair { key, value, .. } in &self.pairs {
            transaction.write(&namespace.key(key), Write::Put { lease: None, value });
        }
        Request::Write(transaction.build())
    }

    /// Returns the digest for a token that resumes the load at this batch. A resumed load writes its
    /// first line alone, so the token does not depend on how lines are batched.
    pub(super) fn digest(&self, namespace: &Namespace) -> u32 {
        ResumeToken::digest_of(&self.first_put(namespace)).unwrap_or_default()
    }

    fn first_put(&self, namespace: &Namespace) -> Request {
        let pair = &self.pairs[0];
        Request::from(pair.put(&namespace.key(&pair.key)))
    }
}

fn len(pair: &Pair, namespace: &Namespace) -> usize {
    namespace.prefix().len() + pair.key.len() + pair.value.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_expires_shares_no_batch() {
        let namespace = Namespace::default();
        let lasting = Pair::new(b"k".into(), Vec::new()).unwrap();
        let expiring = Pair { expiry: Expiry::AfterMs(1000), ..lasting.clone() };
        let has_room = |first: &Pair, next: &Pair| {
            Batch::new(1, first.clone(), &namespace).has_room_for(next, &namespace)
        };
        assert!(has_room(&lasting, &lasting));
        assert!(!has_room(&lasting, &expiring) && !has_room(&expiring, &lasting));
    }
}
