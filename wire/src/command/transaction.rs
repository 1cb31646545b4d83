//! Transactions: checks and writes of several keys, in one log entry.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

use raft::{Index, TERM_AND_INDEX_LIMIT};

use crate::client::reasons::RejectedReason;
use crate::codec::{DecodeError, Field, Reader};
use crate::command::lease::NewLease;
use crate::limits::{KEYS_MAX, LEN_MAX_BELOW_LEVEL_5, TRANSACTION_LEN_MAX};

encoded! {
    /// All writes take effect if all checks hold; otherwise none does. It borrows its items and
    /// decodes them as they are needed, so that copying one costs nothing.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Transaction<'a> {
        /// What must hold before.
        pub checks: List<'a, Check<'a>>,
        /// What to write: each key once.
        pub writes: List<'a, KeyWrite<'a>>,
    }

    /// The state of a key that a transaction relies on.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Check<'a> {
        /// The key.
        pub key: &'a [u8],
        /// What must hold.
        pub condition: Condition<'a>,
    }

    /// What a `Check` expects of its key.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Condition<'a> {
        /// It does not exist.
        Absent = 0,
        /// It has this value.
        Value(&'a [u8]) = 1,
        /// It has this version.
        Version(u64) = 2,
        /// It exists.
        Present = 3,
        /// It exists, and was last written at this log index or before.
        UnchangedSince(Index) = 4,
        /// The key is the name of a lock, which the claim with this token holds.
        Locked(Index) = 5,
        /// It does not exist, and the history has no delete of it after this log index.
        AbsentSince(Index) = 6,
    }

    /// A write of a transaction. It does what the `Op` of this name does.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum KeyWrite<'a> {
        /// Sets the value of a key.
        Put {
            /// The key.
            key: &'a [u8],
            /// The new value.
            value: &'a [u8],
        } = 1,
        /// Appends to a value. A missing key counts as empty.
        Append {
            /// The key.
            key: &'a [u8],
            /// The bytes to add.
            value: &'a [u8],
        } = 2,
        /// Removes a key.
        Delete {
            /// The key.
            key: &'a [u8],
        } = 3,
        /// Adds to a number in decimal text. A missing key counts as 0.
        Incr {
            /// The key.
            key: &'a [u8],
            /// The number to add.
            amount: i64,
        } = 5,
        /// Sets the value of a key that is deleted when its lease ends.
        PutLeased {
            /// The key.
            key: &'a [u8],
            /// Its lease. All keys with a lease of their own share one, which has the position of
            /// the transaction as its id.
            lease: NewLease,
            /// The new value.
            value: &'a [u8],
        } = 6,
    }
}

/// Encoded items, all of which can be decoded.
pub struct List<'a, T> {
    count: u16,
    bytes: &'a [u8],
    item: PhantomData<T>,
}

impl<'a> KeyWrite<'a> {
    /// The key to write.
    pub fn key(&self) -> &'a [u8] {
        match self {
            KeyWrite::Put { key, .. }
            | KeyWrite::Append { key, .. }
            | KeyWrite::Delete { key }
            | KeyWrite::Incr { key, .. }
            | KeyWrite::PutLeased { key, .. } => key,
        }
    }
}

impl<'a> Transaction<'a> {
    /// What must hold before.
    pub fn checks(&self) -> impl ExactSizeIterator<Item = Check<'a>> + use<'a> {
        items(&self.checks)
    }

    /// What to write.
    pub fn writes(&self) -> impl ExactSizeIterator<Item = KeyWrite<'a>> + use<'a> {
        items(&self.writes)
    }

    /// The level at which all of it exists.
    pub(crate) fn level(&self) -> u16 {
        use Condition::*;
        use KeyWrite::*;
        let checks = self.checks().map(|check| match check.condition {
            Absent | Value(_) | Version(_) | Present | UnchangedSince(_) => 1,
            Locked(_) => 2,
            AbsentSince(_) => crate::HISTORY_LEVEL,
        });
        let writes = self.writes().map(|write| match write {
            Put { .. } | Append { .. } | Delete { .. } | Incr { .. } => 1,
            PutLeased { .. } => 2,
        });
        let long = (self.encoded_len() > LEN_MAX_BELOW_LEVEL_5).then_some(crate::HISTORY_LEVEL);
        checks.chain(writes).chain(long).max().unwrap_or(1)
    }

    /// The encoded length of all checks and writes, in bytes.
    pub fn encoded_len(&self) -> usize {
        self.checks.bytes.len() + self.writes.bytes.len()
    }

    /// Checks the limits. No key may be written twice: there is no order among the writes.
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        if self.encoded_len() > TRANSACTION_LEN_MAX
            || usize::from(self.checks.count.max(self.writes.count)) > KEYS_MAX
        {
            return Err(RejectedReason::TooLarge);
        }
        crate::Txn::from(*self).validate()?;
        let mut written = BTreeSet::new();
        if self.writes().all(|write| written.insert(write.key())) {
            Ok(())
        } else {
            Err(RejectedReason::KeyWrittenTwice)
        }
    }
}

/// A transaction that owns its checks and writes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnedTransaction {
    checks: (u16, Vec<u8>),
    writes: (u16, Vec<u8>),
}

impl OwnedTransaction {
    /// Adds a check.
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
        add(&mut self.checks, &Check { key, condition });
    }

    /// Adds a write.
    pub fn write(&mut self, write: KeyWrite<'_>) {
        add(&mut self.writes, &write);
    }

    /// The same, borrowed.
    pub fn borrow(&self) -> Transaction<'_> {
        let [(check_count, checks), (write_count, writes)] = [&self.checks, &self.writes];
        Transaction {
            checks: List::new(*check_count, checks),
            writes: List::new(*write_count, writes),
        }
    }
}

fn add<'a, T: Field<'a>>((count, bytes): &mut (u16, Vec<u8>), item: &T) {
    // Saturates: `validate` refuses more than `KEYS_MAX`.
    *count = count.saturating_add(1);
    T::write(item, bytes);
}

impl<'a, T> List<'a, T> {
    fn new(count: u16, bytes: &'a [u8]) -> List<'a, T> {
        List { count, bytes, item: PhantomData }
    }
}

fn items<'a, T: Field<'a>>(list: &List<'a, T>) -> Items<'a, T> {
    Items { left: list.count, reader: Reader::new(list.bytes), item: PhantomData }
}

struct Items<'a, T> {
    left: u16,
    reader: Reader<'a>,
    item: PhantomData<T>,
}

impl<'a, T: Field<'a>> Iterator for Items<'a, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.left = self.left.checked_sub(1)?;
        Some(T::read(&mut self.reader, "item").expect("it was decoded or encoded before"))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left.into(), Some(self.left.into()))
    }
}

impl<'a, T: Field<'a>> ExactSizeIterator for Items<'a, T> {}

impl<'a, T: Field<'a>> Field<'a> for List<'a, T> {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<List<'a, T>, DecodeError> {
        let count = u16::read(reader, what)?;
        let bytes =
            reader.passed(|reader| (0..count).try_for_each(|_| T::read(reader, what).map(drop)))?;
        Ok(List::new(count, bytes))
    }

    fn write(value: &List<'a, T>, out: &mut Vec<u8>) {
        u16::write(&value.count, out);
        out.extend_from_slice(value.bytes);
    }

    #[cfg(test)]
    fn type_name() -> String {
        format!("count 2, then that many {}", T::type_name())
    }
}

impl<T> Clone for List<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for List<'_, T> {}

impl<T> PartialEq for List<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        (self.count, self.bytes) == (other.count, other.bytes)
    }
}

impl<T> Eq for List<'_, T> {}

impl<'a, T: Field<'a> + fmt::Debug> fmt::Debug for List<'a, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(items(self)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CallId, Command, Op, SessionId, encode_write};

    fn put<'a>(key: &'a [u8], value: &'a [u8]) -> KeyWrite<'a> {
        KeyWrite::Put { key, value }
    }

    fn with(writes: &[KeyWrite<'_>]) -> OwnedTransaction {
        let mut transaction = OwnedTransaction::default();
        writes.iter().for_each(|write| transaction.write(*write));
        transaction
    }

    #[test]
    fn a_transaction_is_read_as_it_was_written() {
        let mut transaction = with(&[
            put(b"a", b"1"),
            KeyWrite::Delete { key: b"b" },
            KeyWrite::Incr { key: b"c", amount: -1 },
        ]);
        let conditions = [
            Condition::Absent,
            Condition::Present,
            Condition::Value(b""),
            Condition::Version(7),
            Condition::UnchangedSince(Index(9)),
        ];
        conditions.iter().for_each(|condition| transaction.check(b"k", *condition));
        let call =
            CallId { session: SessionId(1), birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let mut bytes = Vec::new();
        encode_write(&call, &Op::Transaction(transaction.borrow()), &mut bytes);
        let Ok(Command::Write { op: Op::Transaction(read), .. }) = Command::decode(&bytes) else {
            panic!("{bytes:?}")
        };
        assert_eq!(read, transaction.borrow());
        assert_eq!(read.checks().map(|check| check.condition).collect::<Vec<_>>(), conditions);
        assert_eq!(read.writes().map(|write| write.key()).collect::<Vec<_>>(), [b"a", b"b", b"c"]);
        for len in 0..bytes.len() {
            assert!(Command::decode(&bytes[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn a_check_may_name_any_index() {
        let mut transaction = OwnedTransaction::default();
        transaction.check(b"k", Condition::UnchangedSince(Index(u64::MAX)));
        transaction.check(b"k", Condition::Locked(Index(TERM_AND_INDEX_LIMIT)));
        assert_eq!(transaction.borrow().validate(), Ok(()));
    }

    #[test]
    fn a_transaction_is_valid_up_to_its_limits_and_writes_no_key_twice() {
        let verdict =
            |transaction: OwnedTransaction| Op::Transaction(transaction.borrow()).validate();
        assert_eq!(verdict(with(&[])), Ok(()));
        assert_eq!(
            verdict(with(&[put(b"a", b"1"), put(b"a", b"1")])),
            Err(RejectedReason::KeyWrittenTwice)
        );
        assert_eq!(verdict(with(&[put(b"", b"")])), Err(RejectedReason::KeyEmpty));
        let value = vec![0; crate::limits::VALUE_LEN_MAX];
        let key = vec![0; TRANSACTION_LEN_MAX - value.len() - 8];
        assert_eq!(verdict(with(&[put(&key[1..], &value)])), Ok(()));
        assert_eq!(verdict(with(&[put(&key, &value)])), Err(RejectedReason::TooLarge));
        let keys: Vec<Vec<u8>> = (0..=KEYS_MAX).map(|key| key.to_string().into_bytes()).collect();
        let writes: Vec<KeyWrite<'_>> = keys.iter().map(|key| put(key, b"")).collect();
        assert_eq!(verdict(with(&writes[1..])), Ok(()));
        assert_eq!(verdict(with(&writes)), Err(RejectedReason::TooLarge));
    }
}
