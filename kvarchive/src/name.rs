//! The names of the archive's objects (its files). A name holds all that is needed to plan a
//! restore, to prune and to show `status`, so none of these has to open an object.
//!
//! ```text
//! CLUSTER-ORIGIN/log/AFTER-LAST-TIME-FINGERPRINT-KEY-CHECK.gz.age
//! CLUSTER-ORIGIN/base/POSITION-BEGUN-NUMBER-more-KEY-CHECK.gz.age
//! ```
//!
//! The fields are those of [`LogName`] and [`PartName`]. The last part of a base has `last` instead
//! of `more`, and an unencrypted object ends with `.gz`. CHECK is the CRC-32C of all that precedes
//! it and of the object's length. So a listing already shows that an object was cut, renamed, or
//! moved from another cluster.

use std::fmt;

use jiff::Timestamp;
use raft::{ClusterId, Index};

use crate::limits::OBJECT_LEN_MAX;
use crate::time::timestamp;

/// The word that replaces the time in a log object's name if that time cannot be trusted.
const UNTIMED: &str = "untimed";

/// The identity of a cluster, which names its folder. A cluster that is founded again with the same
/// members has the same id, but another origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) origin: u64,
}

/// A checksum of the public keys for which an object is encrypted, or 0 if it is unencrypted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyTag(pub(crate) u32);

impl KeyTag {
    pub(crate) const UNENCRYPTED: KeyTag = KeyTag(0);
}

/// The name of a *log object*: a file of the archive with the log entries after `after` up to
/// `last`. It holds no entries if the cluster was idle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LogName {
    /// The position before the first entry.
    pub(crate) after: Index,
    pub(crate) last: Index,
    /// A wall-clock time at which the cluster was at position `last`. It is `None` if a clock was
    /// wrong, so that the times of the entries cannot be trusted.
    pub(crate) time_ms: Option<u64>,
    /// A checksum of the header of the entry at `last`, or 0 if the archiver has not seen it.
    pub(crate) fingerprint: u32,
    pub(crate) key: KeyTag,
}

/// The identity of a base, which is in the name of each of its parts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BaseId {
    pub(crate) position: Index,
    /// When the archiver began to read the base, by its own clock.
    pub(crate) begun_ms: u64,
    pub(crate) key: KeyTag,
}

/// The name of one *part* of a base. A base is split into several objects to limit their size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PartName {
    pub(crate) base: BaseId,
    /// The number of the part, counted from 0.
    pub(crate) number: u32,
    pub(crate) is_last: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Name {
    Log(LogName),
    Part(PartName),
}

/// The name and stored size of an object: a file in the archive's directory or bucket. `N` is
/// [`Name`], or [`LogName`] or [`PartName`] where the kind of object is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Object<N = Name> {
    pub(crate) name: N,
    pub(crate) len: u64,
}

/// An object that was found by listing a cluster's folder, judged by its name and size alone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Listed {
    Intact(Object),
    /// An object whose name or size is invalid, or does not match the checksum in its name. `last`
    /// is the last log position in that name.
    Damaged {
        path: String,
        last: Index,
    },
}

impl Cluster {
    /// Parses the name of a cluster's folder.
    pub(crate) fn parse(folder: &str) -> Option<Cluster> {
        let (id, origin) = folder.split_once('-')?;
        let cluster = Cluster {
            id: ClusterId(u128::from_str_radix(id, 16).ok()?),
            origin: u64::from_str_radix(origin, 16).ok()?,
        };
        (cluster.to_string() == folder).then_some(cluster)
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.id, self.origin)
    }
}

impl Name {
    pub(crate) fn key(&self) -> KeyTag {
        match self {
            Name::Log(log) => log.key,
            Name::Part(part) => part.base.key,
        }
    }

    /// Returns the object's path without the final checksum and the extension. The same text is
    /// stored inside the object, so that swapped contents are noticed.
    pub(crate) fn stem(&self, cluster: Cluster) -> String {
        let time = |ms| timestamp(ms).strftime("%Y%m%dT%H%M%S%.3fZ").to_string();
        let KeyTag(key) = self.key();
        match *self {
            Name::Log(LogName { after, last, time_ms, fingerprint, .. }) => format!(
                "{cluster}/log/{:016}-{:016}-{}-{fingerprint:08x}-{key:08x}",
                after.0,
                last.0,
                time_ms.map_or(UNTIMED.to_owned(), time),
            ),
            Name::Part(PartName { base, number, is_last }) => format!(
                "{cluster}/base/{:016}-{}-{number:06}-{}-{key:08x}",
                base.position.0,
                time(base.begun_ms),
                if is_last { "last" } else { "more" },
            ),
        }
    }

    /// Parses a path relative to a cluster's folder, such as `log/...`, without verifying its
    /// checksum. Returns `None` if it does not have the form of an object's name.
    pub(crate) fn parse(path: &str) -> Option<Name> {
        let (kind, file) = path.split_once('/')?;
        let position = |text: &str| text.parse().ok().map(Index);
        let time = |text: &str| text.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok();
        let hex = |text| u32::from_str_radix(text, 16).ok();
        let (fields, _check) =
            file.strip_suffix(".gz").or(file.strip_suffix(".gz.age"))?.rsplit_once('-')?;
        match (kind, &fields.split('-').collect::<Vec<_>>()[..]) {
            ("log", &[after, last, wall, fingerprint, key]) => Some(Name::Log(LogName {
                after: position(after)?,
                last: position(last)?,
                time_ms: if wall == UNTIMED { None } else { Some(time(wall)?) },
                fingerprint: hex(fingerprint)?,
                key: KeyTag(hex(key)?),
            })),
            ("base", &[at, begun, number, end, key]) => Some(Name::Part(PartName {
                base: BaseId {
                    position: position(at)?,
                    begun_ms: time(begun)?,
                    key: KeyTag(hex(key)?),
                },
                number: number.parse().ok()?,
                is_last: end == "last",
            })),
            _ => None,
        }
    }
}

impl Object {
    /// Returns the object's path relative to the root of the archive.
    pub(crate) fn path(&self, cluster: Cluster) -> String {
        let stem = self.name.stem(cluster);
        let check = crc32c::crc32c(format!("{stem}-{}", self.len).as_bytes());
        let extension = if self.name.key() == KeyTag::UNENCRYPTED { "gz" } else { "gz.age" };
        format!("{stem}-{check:08x}.{extension}")
    }
}

impl From<Object<LogName>> for Object {
    fn from(Object { name, len }: Object<LogName>) -> Object {
        Object { name: Name::Log(name), len }
    }
}

impl From<Object<PartName>> for Object {
    fn from(Object { name, len }: Object<PartName>) -> Object {
        Object { name: Name::Part(name), len }
    }
}

impl Listed {
    /// Classifies the file of `len` bytes at `path`, relative to the root of the archive, as an
    /// intact or damaged object of `cluster`. Returns `None` if it is not named like an object.
    pub(crate) fn parse(cluster: Cluster, path: &str, len: u64) -> Option<Listed> {
        let (_folder, below) = path.split_once('/')?;
        let object = Object { name: Name::parse(below)?, len };
        let (after, last) = match object.name {
            Name::Log(log) => (log.after, log.last),
            Name::Part(part) => (part.base.position, part.base.position),
        };
        if object.path(cluster) == path && len <= OBJECT_LEN_MAX && after <= last {
            Some(Listed::Intact(object))
        } else {
            Some(Listed::Damaged { path: path.to_owned(), last })
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLUSTER: Cluster = Cluster { id: ClusterId(0xc1), origin: 7 };
    const LOG: LogName = LogName {
        after: Index(100),
        last: Index(250),
        time_ms: Some(1_799_050_500_120),
        fingerprint: 0xf1,
        key: KeyTag(0xab),
    };

    fn names() -> [Name; 3] {
        let base = BaseId { position: Index(9), begun_ms: 1000, key: KeyTag::UNENCRYPTED };
        let part = PartName { base, number: 2, is_last: true };
        [Name::Log(LOG), Name::Log(LogName { time_ms: None, ..LOG }), Name::Part(part)]
    }

    #[test]
    fn names_have_the_documented_form_and_are_parsed_again() {
        let folder = "000000000000000000000000000000c1-0000000000000007";
        let stems = [
            "log/0000000000000100-0000000000000250-20270104T081500.120Z-000000f1-000000ab",
            "log/0000000000000100-0000000000000250-untimed-000000f1-000000ab",
            "base/0000000000000009-19700101T000001.000Z-000002-last-00000000",
        ];
        assert_eq!(Cluster::parse(folder), Some(CLUSTER));
        for (name, stem) in names().into_iter().zip(stems) {
            assert_eq!(name.stem(CLUSTER), format!("{folder}/{stem}"));
            let object = Object { name, len: 500 };
            let listed = Listed::parse(CLUSTER, &object.path(CLUSTER), 500);
            assert_eq!(listed, Some(Listed::Intact(object)));
        }
    }

    #[test]
    fn a_listing_shows_that_an_object_was_cut_renamed_or_moved_from_another_cluster() {
        let object = Object { name: Name::Log(LOG), len: 500 };
        let path = object.path(CLUSTER);
        let other = Cluster { origin: 8, ..CLUSTER };
        let moved = object.path(other).replace(&other.to_string(), &CLUSTER.to_string());
        for (path, len) in [(&path, 499), (&path.replace("0100-", "0101-"), 500), (&moved, 500)] {
            let damaged = Listed::Damaged { path: path.clone(), last: LOG.last };
            assert_eq!(Listed::parse(CLUSTER, path, len), Some(damaged));
        }
    }

    proptest! {
        #[test]
        fn a_random_path_that_resembles_an_objects_name_is_never_listed_as_intact(
            path in "c/(log|base)/([0-9a-fTZ.]{0,20}-){5}.{8}\\.gz",
        ) {
            prop_assert!(!matches!(Listed::parse(CLUSTER, &path, 1), Some(Listed::Intact(_))));
        }
    }
}
