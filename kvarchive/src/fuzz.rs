//! Checks that must pass whatever names and bytes the objects of an archive have. The fuzz target
//! `archive` in `tests/fuzz` runs them, and so does a property test.
//!
//! Checksums would stop nearly all random bytes at once, so most checks add the right ones first.

use node::{Bounds, Replay};
use raft::{ClusterId, Index};

use crate::catalog::Catalog;
use crate::catalog::prune::Pruning;
use crate::catalog::timeline::Timeline;
use crate::keys::{Encryption, PrivateKeys};
use crate::name::{BaseId, Cluster, KeyTag, Listed, LogName, Name, Object, PartName};
use crate::object::{self, Content};

const CLUSTER: Cluster = Cluster { id: ClusterId(1), origin: 2 };
const KEY: KeyTag = KeyTag::UNENCRYPTED;

/// Runs one of four checks on arbitrary input, as an object's path, a listing of objects, a log
/// object or a base. The first byte chooses the check, and the rest is its input.
///
/// # Panics
///
/// Panics if the check fails.
pub fn check(bytes: &[u8]) {
    let Some((choice, bytes)) = bytes.split_first() else { return };
    match choice % 4 {
        0 => check_path(bytes),
        1 => check_listing(bytes),
        2 => check_log_object(bytes),
        _ => check_base(bytes),
    }
}

/// Checks that if `bytes` parse as an object's name, formatting and parsing that name gives it
/// back.
fn check_path(bytes: &[u8]) {
    let Some(name) = str::from_utf8(bytes).ok().and_then(Name::parse) else { return };
    let object = Object { name, len: 1 };
    let path = object.path(CLUSTER);
    match Listed::parse(CLUSTER, &path, object.len).expect("an archiver could have named it") {
        Listed::Intact(parsed) => assert_eq!(parsed, object),
        Listed::Damaged { .. } => assert!(matches!(name, Name::Log(log) if log.last < log.after)),
    }
}

/// Turns `bytes` into a listing of objects. Checks for a few times that each one which the timeline
/// accepts has a base and a log to restore it from, and that pruning up to it keeps the newest
/// restorable position.
fn check_listing(bytes: &[u8]) {
    let objects = Vec::from_iter(bytes.as_chunks().0.iter().map(object_of));
    let catalog_of =
        |objects: &[Object]| Catalog::new(CLUSTER, objects.iter().copied().map(Listed::Intact));
    let newest = |catalog: &Catalog| catalog.stretches().last().map(|stretch| stretch.last);
    let catalog = catalog_of(&objects);
    let timeline = Timeline::of(&catalog);
    for time_ms in [0, 1000, 50_000, 127_000, 255_000] {
        if let Ok(goal) = timeline.goal(time_ms) {
            assert!(catalog.bases_for(goal.from, goal.until).next().is_some(), "{goal:?}");
        }
        let Pruning { first, then } = Pruning::plan(&catalog, KEY, time_ms, 200_000);
        let mut rest = objects.clone();
        rest.retain(|object| !first.contains(object) && !then.contains(object));
        assert_eq!(newest(&catalog_of(&rest)), newest(&catalog));
    }
}

fn object_of(&[kind, position, count, time_s]: &[u8; 4]) -> Object {
    let position = Index(position.into());
    let time_ms = 1000 * u64::from(time_s);
    let name = if kind % 4 == 0 {
        let base = BaseId { position, begun_ms: time_ms, key: KEY };
        Name::Part(PartName { base, number: u32::from(count % 2), is_last: kind % 8 == 0 })
    } else {
        let last = Index(position.0 + u64::from(count));
        let time_ms = (kind % 4 != 1).then_some(time_ms);
        Name::Log(LogName { after: position, last, time_ms, fingerprint: 0, key: KEY })
    };
    Object { name, len: 1 }
}

/// Checks that a log object can be opened only if it holds as many complete entries as its name
/// says. `bytes` are tried both as the stored object and as the payload of a well-formed one.
fn check_log_object(bytes: &[u8]) {
    let log = LogName { after: Index(1), last: Index(3), time_ms: None, fingerprint: 0, key: KEY };
    let name = Name::Log(log);
    let (Ok(encryption), Ok(keys)) = (Encryption::new(&[]), PrivateKeys::read(&[])) else {
        unreachable!("there is no key that could be wrong")
    };
    let content = Content { digest: None, payload: bytes.to_vec() };
    let sealed = object::seal(CLUSTER, name, &content, &encryption).bytes;
    for bytes in [bytes, &sealed] {
        if let Ok(opened) = object::open(CLUSTER, name, bytes, &keys) {
            assert_eq!(object::entries(&opened.payload).map(|entries| entries.len()), Some(2));
        }
    }
}

/// Checks that a base with these records is refused, or else gives a valid backup.
fn check_base(records: &[u8]) {
    let mut writer = backup::Writer::new(CLUSTER.id, Index(1000), 0, 0);
    let mut base = Vec::new();
    if writer.push(records, &mut base).is_err() || writer.finish(&mut base).is_err() {
        return;
    }
    let Ok(mut replay) = Replay::from_base(&base[..], Bounds::default()) else { return };
    let mut extracted = Vec::new();
    let Ok((_, end)) = replay.write_backup(0, &mut extracted) else { return };
    extracted.extend(end);
    backup::read(&extracted[..], |_| true, |_| {}).expect("a valid backup");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn random_bytes_as_object_names_or_contents_pass_the_archives_fuzz_checks(bytes: Vec<u8>) {
            super::check(&bytes);
        }
    }
}
