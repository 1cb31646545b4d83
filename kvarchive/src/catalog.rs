//! The catalog of one cluster's archive. From the names of its objects (files) alone, it tells
//! which positions and times can be restored, and which objects are needed for that. It does no
//! I/O.

mod coverage; // ranges of positions without a hole
pub(crate) mod prune; // the objects that no kept time needs
pub(crate) mod succession; // which cluster has replaced which
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod timeline; // from times to positions

use std::collections::BTreeSet;

use coverage::Coverage;
use itertools::Itertools as _;
use raft::Index;

use crate::name::{BaseId, Cluster, KeyTag, Listed, LogName, Name, Object, PartName};

/// The objects (files) in one cluster's archive, as found by listing the directory or bucket.
pub(crate) struct Catalog {
    pub(crate) cluster: Cluster,
    /// The objects that hold log entries, sorted by their first and then their last position. Their
    /// ranges overlap if several archivers have saved the same entries.
    pub(crate) log: Vec<Object<LogName>>,
    /// The bases that have all their parts, oldest first.
    pub(crate) bases: Vec<Base>,
    /// The bases that lack parts: they are being written or pruned, were abandoned, or are damaged.
    pub(crate) incomplete: Vec<Base>,
    pub(crate) damaged: Vec<Damaged>,
    /// The objects that cannot be read now, because they are in an offline storage class.
    pub(crate) cold: BTreeSet<Object>,
    coverage: Coverage,
}

/// A base in the archive, with the objects (*parts*) into which it is split, sorted by number.
pub(crate) struct Base {
    pub(crate) id: BaseId,
    pub(crate) parts: Vec<Object<PartName>>,
}

/// An object whose name is invalid or whose length does not match the checksum in its name, for
/// example because it was truncated or renamed.
#[derive(Clone)]
pub(crate) struct Damaged {
    pub(crate) path: String,
    /// The last log position that the object holds, according to its name.
    pub(crate) last: Index,
}

/// A range of positions, including both ends, that can all be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stretch {
    pub(crate) first: Index,
    pub(crate) last: Index,
}

impl Stretch {
    pub(crate) fn contains(&self, position: Index) -> bool {
        self.first <= position && position <= self.last
    }
}

impl Base {
    /// Returns the base's parts without duplicate names. Duplicates occur if two archivers have
    /// begun a base at the same position in the same millisecond.
    pub(crate) fn distinct_parts(&self) -> impl Iterator<Item = Object<PartName>> {
        self.parts.iter().copied().dedup_by(|one, other| one.name == other.name)
    }

    /// Returns whether the base has its last part, which is written last and deleted first.
    pub(crate) fn is_finished(&self) -> bool {
        self.parts.last().is_some_and(|part| part.name.is_last)
    }

    fn is_complete(&self) -> bool {
        self.is_finished()
            && self.distinct_parts().zip(0..).all(|(part, number)| part.name.number == number)
    }
}

impl Catalog {
    pub(crate) fn new(cluster: Cluster, listed: impl IntoIterator<Item = Listed>) -> Catalog {
        let mut log = Vec::new();
        let mut parts = Vec::new();
        let mut damaged = Vec::new();
        for listed in listed {
            match listed {
                Listed::Intact(Object { name: Name::Log(name), len }) => {
                    log.push(Object { name, len })
                }
                Listed::Intact(Object { name: Name::Part(name), len }) => {
                    parts.push(Object { name, len })
                }
                Listed::Damaged { path, last } => damaged.push(Damaged { path, last }),
            }
        }
        log.sort_unstable();
        parts.sort_unstable();
        let (bases, incomplete) = parts
            .chunk_by(|one, other| one.name.base == other.name.base)
            .map(|parts| Base { id: parts[0].name.base, parts: parts.to_vec() })
            .partition(Base::is_complete);
        let coverage = Coverage::of(log.iter().map(|object| &object.name));
        Catalog { cluster, log, bases, incomplete, damaged, cold: BTreeSet::new(), coverage }
    }

    /// Returns all parts of bases and all log objects, except those in `damaged`.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Object> {
        let parts = self.bases.iter().chain(&self.incomplete).flat_map(|base| &base.parts);
        parts.map(|part| Object::from(*part)).chain(self.log.iter().map(|log| Object::from(*log)))
    }

    /// Returns a catalog of only those objects that are encrypted for the public keys which `key`
    /// identifies.
    pub(crate) fn of_key(&self, key: KeyTag) -> Catalog {
        let objects = self.objects().filter(|object| object.name.key() == key);
        Catalog::new(self.cluster, objects.map(Listed::Intact))
    }

    /// Returns this catalog without the objects that are `excluded`.
    pub(crate) fn without(self, excluded: impl Fn(&Object) -> bool) -> Catalog {
        let rest = self.objects().filter(|object| !excluded(object));
        let rest = Catalog::new(self.cluster, rest.map(Listed::Intact));
        Catalog { damaged: self.damaged, cold: self.cold, ..rest }
    }

    /// Returns this catalog without its cold objects, and without the bases that have one.
    pub(crate) fn readable(self) -> Catalog {
        if self.cold.is_empty() {
            return self;
        }
        let is_cold = |part: &Object<PartName>| self.cold.contains(&Object::from(*part));
        let bases = self.bases.iter().filter(|base| base.parts.iter().any(is_cold));
        let mut excluded = self.cold.clone();
        excluded.extend(bases.flat_map(|base| &base.parts).map(|part| Object::from(*part)));
        self.without(|object| excluded.contains(object))
    }

    /// Returns the times at which this archive was written, in the order of the log. If no log
    /// object has a time, they are those of the bases, which come from the archiver's clock alone.
    pub(crate) fn saved_times_ms(&self) -> Vec<u64> {
        let of_log = Vec::from_iter(self.log.iter().filter_map(|object| object.name.time_ms));
        let of_bases = self.bases.iter().chain(&self.incomplete).map(|base| base.id.begun_ms);
        if of_log.is_empty() { of_bases.sorted().collect() } else { of_log }
    }

    /// Returns the last position that can be restored from `base`: where the archived log after it
    /// ends, or has its first hole.
    pub(crate) fn reach(&self, base: &Base) -> Index {
        self.reach_from(base.id.position)
    }

    /// Returns the last position up to which the archive has every log entry after `position`. That
    /// is `position` itself if the next entry is missing.
    pub(crate) fn reach_from(&self, position: Index) -> Index {
        self.coverage.reach(position)
    }

    /// Returns the bases from which all positions from `from` to `until` can be restored, newest
    /// first.
    pub(crate) fn bases_for(&self, from: Index, until: Index) -> impl Iterator<Item = &Base> {
        self.bases
            .iter()
            .rev()
            .filter(move |base| base.id.position <= from && until <= self.reach(base))
    }

    /// Returns the ranges of positions that can be restored, in order. A gap lies between any two.
    pub(crate) fn stretches(&self) -> Vec<Stretch> {
        let stretches = self
            .bases
            .iter()
            .map(|base| Stretch { first: base.id.position, last: self.reach(base) });
        stretches.dedup_by(|earlier, later| earlier.last == later.last).collect()
    }

    /// Returns the highest position in the name of any log object or damaged object, or `None` if
    /// there are no such objects.
    pub(crate) fn log_end(&self) -> Option<Index> {
        let intact = self.log.iter().map(|object| object.name.last);
        intact.chain(self.damaged.iter().map(|damaged| damaged.last)).max()
    }

    /// Returns whether the archived log continues beyond the first range of restorable positions,
    /// which means that entries are missing in between. A new base that is merely ahead of the
    /// archived log does not count as a gap.
    pub(crate) fn has_gap(&self) -> bool {
        self.stretches().first().is_some_and(|first| Some(first.last) < self.log_end())
    }
}
