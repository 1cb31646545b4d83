//! Transactions: compares choose one of two lists of writes, reads and further transactions.

use crate::codec::{DecodeError, Field, Reader, decode};
use crate::limits::{TRANSACTION_LEN_MAX, TXN_DEPTH_MAX, TXN_ITEMS_MAX};
use crate::{
    At, Condition, NewLease, Op, OwnedOp, RangeRead, RejectedReason, Write, prefix_end,
    validate_key, validate_range,
};

encoded! {
    /// A transaction. If all compares hold, the steps of `then` take effect, and else those of
    /// `otherwise`: atomically, at one log position.
    ///
    /// All compares, also nested ones, see the state before the transaction. Reads see the writes
    /// before them. The steps that are taken may write a key only once, but delete it any number of
    /// times.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct Txn<'a> {
        /// The conditions that choose between `then` and `otherwise`.
        pub compares: Vec<Compare<'a>> as Items,
        /// The steps if all compares hold.
        pub then: Vec<Step<'a>> as Items,
        /// The steps if any compare fails.
        pub otherwise: Vec<Step<'a>> as Items,
    }

    /// A condition of a `Txn`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Compare<'a> {
        /// A check of one key or lock.
        Key {
            /// The key, or the name of the lock.
            key: &'a [u8],
            /// The condition that the key or lock must meet.
            condition: Condition<'a>,
        } = 1,
        /// A comparison that must hold for each key of a range. If the range is empty, numeric
        /// fields are compared as 0, and a comparison of the value fails.
        Range {
            /// The start of the range, included.
            from: &'a [u8],
            /// The end of the range, excluded. `None`: no end.
            to: Option<&'a [u8]>,
            /// How the key's field must relate to the operand.
            relation: Relation,
            /// The field to compare, and the value to compare it with.
            operand: Operand<'a>,
        } = 2,
    }

    /// How a field of a key relates to an operand.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Relation {
        /// The field equals the operand.
        Equal = 0,
        /// The field is greater than the operand.
        Greater = 1,
        /// The field is less than the operand.
        Less = 2,
        /// The field differs from the operand.
        NotEqual = 3,
    }

    /// A field of a `KeyRecord`, with a value to compare it with.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Operand<'a> {
        /// The number of writes since the key was created.
        Writes(u64) = 0,
        /// The log position at which the key was created.
        Created(u64) = 1,
        /// The log position of the key's last write.
        Modified(u64) = 2,
        /// The key's value, in byte order.
        Value(&'a [u8]) = 3,
        /// The id of the key's lease, or 0.
        Lease(u64) = 4,
    }

    /// One step of a [`Txn`]. To get the record that a write replaces, read it before.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Step<'a> {
        /// Writes or deletes a key.
        Write {
            /// The key to write or delete.
            key: &'a [u8],
            /// The change to make to the key.
            write: Write<'a>,
        } = 1,
        /// Deletes all keys in a range.
        DeleteRange {
            /// The start of the range, included.
            from: &'a [u8],
            /// The end of the range, excluded. `None`: no end.
            to: Option<&'a [u8]>,
        } = 2,
        /// Reads a range of keys, as they are now or were at an earlier log position. The result is
        /// one page.
        Read(RangeRead) = 3,
        /// Runs a nested transaction.
        Nested(Txn<'a>) = 4,
    }
}

impl<'a> Txn<'a> {
    /// Returns this transaction and all nested ones, from both branches.
    fn all(&self) -> Vec<&Txn<'a>> {
        let nested = self.then.iter().chain(&self.otherwise).flat_map(|step| match step {
            Step::Nested(txn) => txn.all(),
            _ => Vec::new(),
        });
        std::iter::once(self).chain(nested).collect()
    }

    /// Returns all compares, including those of nested transactions.
    #[doc(hidden)]
    pub fn all_compares(&self) -> impl Iterator<Item = &Compare<'a>> {
        self.all().into_iter().flat_map(|txn| &txn.compares)
    }

    /// Returns the steps of both branches, including those of nested transactions.
    #[doc(hidden)]
    pub fn all_steps(&self) -> impl Iterator<Item = &Step<'a>> {
        self.all().into_iter().flat_map(|txn| txn.then.iter().chain(&txn.otherwise))
    }

    /// Whether the transaction may compare, read or delete a range. Otherwise it names all keys
    /// that it uses.
    #[doc(hidden)]
    pub fn has_ranges(&self) -> bool {
        self.all_compares().any(|compare| matches!(compare, Compare::Range { .. }))
            || self.all_steps().any(|step| matches!(step, Step::DeleteRange { .. } | Step::Read(_)))
    }

    /// Returns the prefix, if the transaction does nothing but delete all keys with a prefix. Logs
    /// show it that way.
    #[doc(hidden)]
    pub fn deleted_prefix(&self) -> Option<&'a [u8]> {
        let [Step::DeleteRange { from, to }] = self.then[..] else { return None };
        (self.compares.is_empty() && to == prefix_end(from).as_deref()).then_some(from)
    }

    /// Returns the steps to execute, in order, with nested transactions flattened. `holds` says for
    /// each transaction that is reached whether its compares hold.
    #[doc(hidden)]
    pub fn choose(&self, holds: &mut impl FnMut(&Txn<'a>) -> bool) -> Vec<&Step<'a>> {
        let mut taken = Vec::new();
        for step in if holds(self) { &self.then } else { &self.otherwise } {
            match step {
                Step::Nested(txn) => taken.extend(txn.choose(holds)),
                step => taken.push(step),
            }
        }
        taken
    }

    /// Returns the steps that were executed, given the `branches` of the transaction's outcome.
    pub fn taken(&self, branches: u64) -> Vec<&Step<'a>> {
        let mut held = (0..u64::BITS).map(|bit| branches >> bit & 1 == 1);
        self.choose(&mut |_| held.next() == Some(true))
    }

    /// Decodes a transaction within the limits of length, items and depth.
    pub(crate) fn decode(encoded: &'a [u8]) -> Result<Txn<'a>, RejectedReason> {
        if encoded.len() > TRANSACTION_LEN_MAX {
            return Err(RejectedReason::TooLarge);
        }
        decode(encoded).map_err(|error| match error {
            DecodeError::TooLong { .. } => RejectedReason::TooLarge,
            _ => RejectedReason::Version,
        })
    }

    /// Checks the limits of keys, values and leases.
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        self.all_compares().try_for_each(|compare| match *compare {
            Compare::Key { key, .. } => validate_key(key),
            Compare::Range { from, to, .. } => validate_range(from, to),
        })?;
        self.all_steps().try_for_each(|step| match *step {
            Step::Write { key, write } => write.validate(key),
            Step::DeleteRange { from, to } => validate_range(from, to),
            // A retry must read the same state, and only a position guarantees that.
            Step::Read(RangeRead { at: At::AgeMs(_) | At::WallMs(_), .. }) => {
                Err(RejectedReason::NoSuchPosition)
            }
            Step::Read(ref read) => validate_range(&read.from, read.to.as_deref()),
            Step::Nested(_) => Ok(()),
        })?;
        // The id of a new lease is the position of the transaction, so there can be only one.
        let mut own =
            self.all_steps().filter_map(Step::lease).filter(|lease| lease.existing().is_none());
        match own.next().is_some_and(|first| own.any(|other| other != first)) {
            true => Err(RejectedReason::TtlsDiffer),
            false => Ok(()),
        }
    }
}

impl<'a> Step<'a> {
    /// Returns the key of a `Write` step, or `None` for other steps.
    #[doc(hidden)]
    pub fn key(&self) -> Option<&'a [u8]> {
        if let Step::Write { key, .. } = self { Some(key) } else { None }
    }

    /// Whether the step stores a value under a single key, as opposed to deleting or reading keys.
    #[doc(hidden)]
    pub fn stores(&self) -> bool {
        matches!(self, Step::Write { write, .. } if !write.traits().deletes)
    }

    /// Returns the lease that the step attaches to its key, if any.
    #[doc(hidden)]
    pub fn lease(&self) -> Option<NewLease> {
        if let Step::Write { write, .. } = self { write.traits().lease } else { None }
    }
}

impl From<&Txn<'_>> for OwnedOp {
    fn from(txn: &Txn<'_>) -> OwnedOp {
        let mut encoded = Vec::new();
        Txn::write(txn, &mut encoded);
        Op::Txn { encoded: &encoded }.into()
    }
}

/// The encoding of a list of compares or steps in a `Txn`. The limit on the number of items applies
/// to all nested lists together, so that decoding needs little memory and stack.
struct Items;

impl<'a, T: Field<'a>> Field<'a, Vec<T>> for Items {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Vec<T>, DecodeError> {
        let offset = reader.offset();
        let count = u16::read(reader, what)?;
        reader.items += usize::from(count);
        reader.depth += 1;
        for (found, max) in [(reader.items, TXN_ITEMS_MAX), (reader.depth, TXN_DEPTH_MAX)] {
            if found > max {
                return Err(DecodeError::TooLong { what, offset, found, max });
            }
        }
        let items = (0..count).map(|_| T::read(reader, what)).collect();
        reader.depth -= 1;
        items
    }

    fn write(items: &Vec<T>, out: &mut Vec<u8>) {
        u16::write(&u16::try_from(items.len()).unwrap_or(u16::MAX), out); // then it is refused
        for item in items {
            T::write(item, out);
        }
    }

    #[cfg(test)]
    fn type_name() -> String {
        format!("count 2, then that many {}", T::type_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(then: Vec<Step<'_>>) -> Txn<'_> {
        Txn { then, ..Txn::default() }
    }

    #[test]
    fn a_transaction_that_is_too_deep_or_has_too_many_items_is_rejected() {
        let nested = |depth| (1..depth).fold(of(vec![]), |inner, _| of(vec![Step::Nested(inner)]));
        let wide = |count| of(vec![Step::DeleteRange { from: b"", to: None }; count]);
        for (most, more) in [
            (nested(TXN_DEPTH_MAX), nested(TXN_DEPTH_MAX + 1)),
            (wide(TXN_ITEMS_MAX), wide(TXN_ITEMS_MAX + 1)),
        ] {
            assert_eq!(OwnedOp::from(&most).borrow().unwrap().decode_txn(), Some(most));
            assert_eq!(OwnedOp::from(&more).validate(), Err(RejectedReason::TooLarge));
        }
        let endless = [0, 0, 1, 0, 4].repeat(200_000);
        assert_eq!(Op::Txn { encoded: &endless }.validate(), Err(RejectedReason::TooLarge));
    }
}
