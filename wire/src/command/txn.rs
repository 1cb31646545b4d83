//! Transactions: compares choose one of two lists of writes, reads and further transactions.

use crate::codec::{DecodeError, Field, Reader, decode};
use crate::limits::{TRANSACTION_LEN_MAX, TXN_DEPTH_MAX, TXN_ITEMS_MAX};
use crate::{
    At, Condition, NewLease, Op, OwnedOp, RangeRead, RejectedReason, Write, prefix_end,
    validate_key, validate_range,
};

encoded! {
    /// If all compares hold, the steps of `then` take effect, and else those of `otherwise`: all at
    /// one position, or none.
    ///
    /// All compares, also nested ones, see the state before the transaction. Reads see the writes
    /// before them. The steps that are taken may write a key only once, but delete it any number of
    /// times.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct Txn<'a> {
        /// What decides between the lists.
        pub compares: Vec<Compare<'a>> as Items,
        /// The steps if all compares hold.
        pub then: Vec<Step<'a>> as Items,
        /// The steps if one does not.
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
            /// What must hold.
            condition: Condition<'a>,
        } = 1,
        /// It must hold for each key of a range. If there is none, numbers count as 0, and no
        /// compare of a value holds.
        Range {
            /// The start of the range, included.
            from: &'a [u8],
            /// The end of the range, excluded. `None`: no end.
            to: Option<&'a [u8]>,
            /// What the key's field must be, compared with the operand.
            relation: Relation,
            /// The field, and what to compare it with.
            operand: Operand<'a>,
        } = 2,
    }

    /// How a field of a key relates to an operand.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Relation {
        /// The field is equal to it.
        Equal = 0,
        /// The field is greater.
        Greater = 1,
        /// The field is less.
        Less = 2,
        /// The field differs.
        NotEqual = 3,
    }

    /// A field of a `KeyRecord`, with something to compare it with.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Operand<'a> {
        /// The writes since the key was created.
        Writes(u64) = 0,
        /// The position at which it was created.
        Created(u64) = 1,
        /// The position of its last write.
        Modified(u64) = 2,
        /// Its value, in byte order.
        Value(&'a [u8]) = 3,
        /// The id of its lease, or 0.
        Lease(u64) = 4,
    }

    /// What a `Txn` does. To get the record that a write replaces, read it before.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Step<'a> {
        /// Writes or deletes a key.
        Write {
            /// The key.
            key: &'a [u8],
            /// What to do to it.
            write: Write<'a>,
        } = 1,
        /// Deletes any number of keys.
        DeleteRange {
            /// The start of the range, included.
            from: &'a [u8],
            /// The end of the range, excluded. `None`: no end.
            to: Option<&'a [u8]>,
        } = 2,
        /// Reads keys, now or at a position. The result is one page.
        Read(RangeRead) = 3,
        /// Another transaction.
        Nested(Txn<'a>) = 4,
    }
}

impl<'a> Txn<'a> {
    /// This one and all nested ones, in both lists.
    fn all(&self) -> Vec<&Txn<'a>> {
        let nested = self.then.iter().chain(&self.otherwise).flat_map(|step| match step {
            Step::Nested(txn) => txn.all(),
            _ => Vec::new(),
        });
        std::iter::once(self).chain(nested).collect()
    }

    /// All compares that it may evaluate.
    pub fn all_compares(&self) -> impl Iterator<Item = &Compare<'a>> {
        self.all().into_iter().flat_map(|txn| &txn.compares)
    }

    /// All steps that it may take.
    pub fn all_steps(&self) -> impl Iterator<Item = &Step<'a>> {
        self.all().into_iter().flat_map(|txn| txn.then.iter().chain(&txn.otherwise))
    }

    /// Whether it may compare, read or delete a range. Otherwise it names all keys that it uses.
    pub fn has_ranges(&self) -> bool {
        self.all_compares().any(|compare| matches!(compare, Compare::Range { .. }))
            || self.all_steps().any(|step| matches!(step, Step::DeleteRange { .. } | Step::Read(_)))
    }

    /// The prefix, if all that it does is to delete the keys with a prefix. Logs show it that way.
    pub fn deleted_prefix(&self) -> Option<&'a [u8]> {
        let [Step::DeleteRange { from, to }] = self.then[..] else { return None };
        (self.compares.is_empty() && to == prefix_end(from).as_deref()).then_some(from)
    }

    /// The steps that are taken, in order, without the nested transactions themselves. `holds`
    /// decides each one that is reached.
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

    /// The steps that were taken, given the `branches` of its outcome.
    pub fn taken(&self, branches: u64) -> Vec<&Step<'a>> {
        let mut held = (0..u64::BITS).map(|bit| branches >> bit & 1 == 1);
        self.choose(&mut |_| held.next() == Some(true))
    }

    /// Decodes one within the limits of length, items and depth.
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
            // A repeated call must read the same.
            Step::Read(RangeRead { at: At::AgeMs(_) | At::WallMs(_), .. }) => {
                Err(RejectedReason::NoSuchPosition)
            }
            Step::Read(ref read) => validate_range(&read.from, read.to.as_deref()),
            Step::Nested(_) => Ok(()),
        })?;
        let mut own =
            self.all_steps().filter_map(Step::lease).filter(|lease| lease.existing().is_none());
        match own.next().is_some_and(|first| own.any(|other| other != first)) {
            true => Err(RejectedReason::TtlsDiffer),
            false => Ok(()),
        }
    }
}

impl<'a> Step<'a> {
    /// The single key that it writes or deletes.
    pub fn key(&self) -> Option<&'a [u8]> {
        if let Step::Write { key, .. } = self { Some(key) } else { None }
    }

    /// Whether its key exists afterwards.
    pub fn stores(&self) -> bool {
        matches!(self, Step::Write { write, .. } if !write.traits().deletes)
    }

    /// The lease that it gives to its key.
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

/// A list of a `Txn`. The items of all its lists count together, so that decoding needs little
/// memory and stack.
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
        items.iter().for_each(|item| T::write(item, out));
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
    fn depth_and_items_are_limited_before_they_take_stack_or_memory() {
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
