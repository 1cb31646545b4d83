//! The lines that one request of a load writes.

use clerk::Namespace;
use clerk::internal::Request;
use wire::{TxnBuilder, Write};

use super::record::Line;
use crate::input::lines::{Expiry, Pair};

/// The maximum number of keys in a batch. Clients of etcd expect no larger transaction, and a full
/// window of such batches is enough to keep a slow disk busy.
const KEYS_MAX: usize = 128;
/// The maximum size of the keys and values of a batch with several keys, in bytes. A node applies
/// that much quickly, so other clients hardly wait.
const LEN_MAX: usize = 64 << 10;

/// Lines with different keys, which are written in one transaction.
#[derive(Debug)]
pub(super) struct Batch {
    /// The lines, of which there is at least one.
    pub(super) lines: Vec<Line>,
    /// The size of their keys and values without the namespace, in bytes.
    len: usize,
}

impl Batch {
    pub(super) fn new(line: Line) -> Batch {
        Batch { len: line.len(), lines: vec![line] }
    }

    /// Returns whether `line` can join the batch. A key that expires is written alone, because a
    /// transaction can grant only one lease.
    pub(super) fn has_room_for(&self, line: &Line, namespace: &Namespace) -> bool {
        let count = self.lines.len() + 1;
        count <= KEYS_MAX
            && self.len + line.len() + count * namespace.prefix().len() <= LEN_MAX
            && [&self.lines[0], line].iter().all(|line| line.pair.expiry == Expiry::Never)
    }

    pub(super) fn push(&mut self, line: Line) {
        self.len += line.len();
        self.lines.push(line);
    }

    /// Returns the line that comes first in the input.
    pub(super) fn first(&self) -> &Line {
        self.lines.iter().min_by_key(|line| line.number).expect("a batch has a line")
    }

    /// Returns the request that writes the batch.
    pub(super) fn request(&self, namespace: &Namespace) -> Request {
        if let [line] = &self.lines[..] {
            return line.put(namespace);
        }
        let mut transaction = TxnBuilder::default();
        for Line { pair: Pair { key, value, .. }, .. } in &self.lines {
            transaction.write(&namespace.key(key), Write::Put { lease: None, value });
        }
        Request::Write(transaction.build())
    }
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
            let line = |pair: &Pair| Line { number: 1, pair: pair.clone() };
            Batch::new(line(first)).has_room_for(&line(next), &namespace)
        };
        assert!(has_room(&lasting, &lasting));
        assert!(!has_room(&lasting, &expiring) && !has_room(&expiring, &lasting));
    }
}
