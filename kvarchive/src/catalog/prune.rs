//! Chooses the archive's objects to delete: those that are not needed to restore any moment within
//! the retention period (`--keep`).

use super::timeline::{Point, Timeline};
use super::{Base, Catalog};
use crate::name::{KeyTag, LogName, Object};

/// The objects to delete from an archive, in two steps: all of `first`, and afterwards `then`. In
/// that order the archive stays valid wherever the deletion is interrupted.
#[derive(Default)]
pub(crate) struct Pruning {
    /// The last part of each base to delete. Without its last part, a half-deleted base counts as
    /// unfinished rather than damaged.
    pub(crate) first: Vec<Object>,
    pub(crate) then: Vec<Object>,
}

impl Pruning {
    /// Chooses the objects that are needed only to restore times before `cutoff_ms`. `key`
    /// identifies the encryption keys of the archiver that prunes.
    ///
    /// The holder of one private key cannot read objects that are encrypted for another. So the
    /// objects of `key` alone must suffice for later times, and those of any other key stay until
    /// all its log objects are too old.
    pub(crate) fn plan(catalog: &Catalog, key: KeyTag, cutoff_ms: u64, now_ms: u64) -> Pruning {
        let mut pruning = Pruning::default();
        let own = catalog.of_key(key);
        let timeline = Timeline::of(&own);
        // A time after `now_ms` is from a clock that was wrong, and would stop pruning until then.
        let past_points = timeline.points().filter(|point| point.time_ms <= now_ms);
        let early_points = past_points.take_while(|point| point.time_ms <= cutoff_ms);
        let Some(start) = early_points.last() else { return pruning };
        let Some(anchor) = own.bases_for(start.position, start.position).next() else {
            return pruning;
        };
        let log = || catalog.log.iter().map(|object| &object.name);
        let mut kept_keys: Vec<KeyTag> = log()
            .filter(|name| name.key != key && !is_before(name, start))
            .map(|name| name.key)
            .collect();
        kept_keys.sort_unstable();
        kept_keys.dedup();
        let may_delete = |key| !kept_keys.contains(&key);

        for base in catalog.bases.iter().filter(|base| may_delete(base.id.key)) {
            if base.id < anchor.id {
                pruning.delete(base);
            }
        }
        // Another archiver may still be writing one, but its time is then no longer kept.
        for base in catalog.incomplete.iter().filter(|base| base.id.begun_ms <= cutoff_ms) {
            if own.bases.last().is_some_and(|newest| base.id < newest.id) && may_delete(base.id.key)
            {
                pruning.delete(base);
            }
        }
        for object in catalog.log.iter().filter(|object| may_delete(object.name.key)) {
            if object.name.last <= anchor.id.position && is_before(&object.name, start) {
                pruning.then.push(Object::from(*object));
            }
        }
        pruning
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.first.iter().chain(&self.then)
    }

    fn delete(&mut self, base: &Base) {
        for part in &base.parts {
            let step = if part.name.is_last { &mut self.first } else { &mut self.then };
            step.push(Object::from(*part));
        }
    }
}

/// Returns whether the log object `name` ends before `start`. Positions are compared first, and
/// times only if the positions are equal, as in an idle cluster.
fn is_before(name: &LogName, start: Point) -> bool {
    Point { position: name.last, time_ms: name.time_ms.unwrap_or(0) } < start
}
