//! The names of the users whose changes the history has. A change holds only a number, and a name
//! is dropped with its last change, whether or not its user still exists.
//!
//! A new name gets the lowest free number, so all nodes that keep the same changes have the same
//! table, also after loading a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::rc::Rc;

use crc32c::crc32c;
use wire::snapshot::{SavedUserName, UserNumber};

use crate::state::hash::mix;

#[derive(Default, Debug)]
pub(crate) struct UserNames {
    /// The name with the number `n` is at `n - 1`.
    entries: Vec<Option<Entry>>,
    numbers: BTreeMap<Rc<str>, UserNumber>,
    /// The places in `entries` that have no name.
    free: BTreeSet<usize>,
    /// The sum of the hashes of all names with their numbers.
    digest: u64,
}

#[derive(Debug)]
struct Entry {
    name: Rc<str>,
    change_count: u32,
}

impl UserNames {
    /// Returns the number of a name, if the history has a change of that user.
    pub(crate) fn number(&self, name: &str) -> Option<UserNumber> {
        self.numbers.get(name).copied()
    }

    pub(crate) fn name(&self, number: UserNumber) -> Option<&str> {
        Some(&self.entries.get(place(number))?.as_ref()?.name)
    }

    /// Returns the number for a new change of the user `name`, which the caller must then `hold`.
    /// Returns `None` if the name is empty, or if other names have all 65,535 numbers.
    pub(super) fn number_or_add(&mut self, name: &str) -> Option<UserNumber> {
        if name.is_empty() {
            return None;
        }
        self.number(name).or_else(|| {
            let number = number_at(self.free.pop_first().unwrap_or(self.entries.len()))?;
            self.insert(number, name);
            Some(number)
        })
    }

    /// Counts a change that refers to `number`.
    pub(super) fn hold(&mut self, number: UserNumber) {
        self.entry(number).change_count += 1;
    }

    /// Counts a dropped change, and drops the name with its last one.
    pub(super) fn release(&mut self, number: UserNumber) {
        let entry = self.entry(number);
        entry.change_count -= 1;
        if entry.change_count == 0 {
            let name = Rc::clone(&entry.name);
            self.digest = self.digest.wrapping_sub(hash(number, &name));
            self.numbers.remove(&name);
            self.entries[place(number)] = None;
            self.free.insert(place(number));
        }
    }

    /// Returns a hash of the table, or `None` if it is empty, as it is below level 7.
    pub(super) fn digest(&self) -> Option<u64> {
        (!self.numbers.is_empty()).then_some(self.digest)
    }

    /// Returns the names by number, for a snapshot.
    pub(super) fn list(&self) -> impl Iterator<Item = (UserNumber, Rc<str>)> {
        let entries = self.entries.iter().enumerate();
        entries.filter_map(|(at, entry)| Some((number_at(at)?, Rc::clone(&entry.as_ref()?.name))))
    }

    /// Adds a name from a snapshot. Returns false if it is out of order, or already there.
    pub(super) fn restore(&mut self, SavedUserName { number, name }: SavedUserName<'_>) -> bool {
        let is_new = self.entries.len() <= place(number) && self.number(name).is_none();
        if is_new {
            self.free.extend(self.entries.len()..place(number));
            self.insert(number, name);
        }
        is_new
    }

    fn insert(&mut self, number: UserNumber, name: &str) {
        if self.entries.len() <= place(number) {
            self.entries.resize_with(place(number) + 1, || None);
        }
        let name = Rc::<str>::from(name);
        self.digest = self.digest.wrapping_add(hash(number, &name));
        self.numbers.insert(Rc::clone(&name), number);
        self.entries[place(number)] = Some(Entry { name, change_count: 0 });
    }

    fn entry(&mut self, number: UserNumber) -> &mut Entry {
        self.entries[place(number)].as_mut().expect("a name is kept as long as its changes")
    }
}

fn place(number: UserNumber) -> usize {
    usize::from(number.0.get()) - 1
}

fn number_at(place: usize) -> Option<UserNumber> {
    NonZeroU16::new(u16::try_from(place + 1).ok()?).map(UserNumber)
}

fn hash(number: UserNumber, name: &str) -> u64 {
    mix(u64::from(number.0.get()) << 32 | u64::from(crc32c(name.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_takes_a_new_name_only_after_another_has_lost_its_last_change() {
        let mut names = UserNames::default();
        for count in 0..u16::MAX {
            let number = names.number_or_add(&count.to_string()).unwrap();
            names.hold(number);
        }
        let seventh = names.number_or_add("7").unwrap();
        names.hold(seventh);
        for expected in [None, Some(seventh)] {
            names.release(seventh);
            assert_eq!(names.number_or_add("new"), expected);
        }
        assert_eq!((names.name(seventh), names.number("7")), (Some("new"), None));
    }
}
