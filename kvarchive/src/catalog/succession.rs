//! Tells the clusters of a target that were replaced from those that should still be archived.
//!
//! A cluster replaces at most one other: the last whose archive had ended when it began. Its id
//! must show that both have the same lineage, as after a restore, a recovery, or a new founding
//! with the same members.

use std::collections::BTreeMap;

use wire::limits::POSITION_EPOCH;

use super::Catalog;
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::name::Cluster;
use crate::time::millis;

/// A position that only a restored or recovered cluster reaches.
const RESTORED_POSITION_MIN: u64 = 10_000_000_000_000;

/// The time for which a cluster is known to have existed.
struct Life {
    cluster: Cluster,
    first_ms: u64,
    last_ms: u64,
    is_restored: bool,
}

impl Life {
    fn of(catalog: &Catalog) -> Option<Life> {
        let times = catalog.saved_times_ms();
        let base = catalog.bases.first().map(|base| base.id.position);
        let position = base.or(catalog.log_end()).unwrap_or_default().0;
        let is_restored = RESTORED_POSITION_MIN <= position;
        // Pruning moves the first time of an archive, but hardly this one.
        let restored_ms =
            if is_restored { millis(POSITION_EPOCH) + position / 1000 } else { u64::MAX };
        let first_ms = restored_ms.min(*times.first()?);
        Some(Life { cluster: catalog.cluster, first_ms, last_ms: *times.last()?, is_restored })
    }

    fn may_replace(&self, earlier: &Life) -> bool {
        self.cluster.id.lineage() == earlier.cluster.id.lineage()
            && (self.is_restored || self.cluster.id == earlier.cluster.id)
            && earlier.last_ms <= self.first_ms + CLOCK_TOLERANCE_MS
    }
}

/// Returns the successor of each cluster that has one.
pub(crate) fn successors(catalogs: &[Catalog]) -> BTreeMap<Cluster, Cluster> {
    let mut lives = Vec::from_iter(catalogs.iter().filter_map(Life::of));
    lives.sort_by_key(|life| life.first_ms);
    let mut successors = BTreeMap::new();
    for (count, life) in lives.iter().enumerate() {
        let replaced = lives[..count]
            .iter()
            .filter(|it| life.may_replace(it) && !successors.contains_key(&it.cluster))
            .max_by_key(|it| it.last_ms);
        successors.extend(replaced.map(|replaced| (replaced.cluster, life.cluster)));
    }
    successors
}

#[cfg(test)]
mod tests {
    use raft::ClusterId;

    use super::*;
    use crate::catalog::tests::{catalog, log};

    /// The id of a cluster that was restored from the one with id 1.
    const DESCENDANT: u128 = 7 << 32 | 1;

    /// A time in 2027, in seconds since 1970.
    const START_S: u64 = 1_800_000_000;

    /// Returns the archive of a cluster that was saved in these seconds after `START_S`, and that
    /// was restored at `restored_s`. Its origin is the first second.
    fn archive(id: u128, [first_s, last_s]: [u64; 2], restored_s: Option<u64>) -> Catalog {
        let position =
            restored_s.map_or(1, |s| (1000 * (START_S + s) - millis(POSITION_EPOCH)) * 1000);
        let mut catalog = catalog(&[first_s, last_s].map(|s| log(position, position, START_S + s)));
        catalog.cluster = Cluster { id: ClusterId(id), origin: first_s };
        catalog
    }

    fn replaced(catalogs: &[Catalog]) -> Vec<u64> {
        successors(catalogs).keys().map(|cluster| cluster.origin).collect()
    }

    #[test]
    fn a_cluster_is_replaced_only_by_one_that_is_restored_from_it_or_founded_again_after_its_end() {
        for (id, saved, restored_s, is_replaced) in [
            (DESCENDANT, [200, 300], Some(190), true),
            (2, [200, 300], Some(190), false),
            (1, [200, 300], None, true),
            (DESCENDANT, [200, 300], None, false),
            (1, [50, 300], None, false),
            (DESCENDANT, [200, 300], Some(50), false),
        ] {
            let catalogs = [archive(1, [0, 100], None), archive(id, saved, restored_s)];
            assert_eq!(replaced(&catalogs) == [0], is_replaced, "{id} {saved:?} {restored_s:?}");
        }
    }

    #[test]
    fn a_restored_cluster_replaces_only_the_one_that_has_ended_last() {
        let ended = [archive(1, [0, 50], None), archive(1, [10, 100], None)];
        let catalogs =
            Vec::from_iter(ended.into_iter().chain([archive(DESCENDANT, [200, 300], Some(190))]));
        assert_eq!(replaced(&catalogs), [10]);
    }
}
