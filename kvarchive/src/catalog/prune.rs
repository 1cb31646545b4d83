//! Chooses the objects that no kept time needs.

use super::timeline::{Point, Timeline};
use super::{Base, Catalog};
use crate::name::{KeyTag, LogName, Object};

/// The objects to delete, in two steps. The archive is valid wherever the deletion is interrupted.
#[derive(Default)]
pub(crate) struct Pruning {
    /// The last parts of bases. Without them the rest no longer looks like a base with a gap.
    pub(crate) first: Vec<Object>,
    pub(crate) then: Vec<Object>,
}

impl Pruning {
    /// Plans the deletion of what only times before `cutoff_ms` need, by an archiver with `key`.
    ///
    /// The holder of one key cannot use the objects of another. So only those of `key` count as
    /// enough to restore a time, and the others stay until they are all older than that.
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

    fn delete(&mut self, base: &Base) {
        for part in &base.parts {
            let step = if part.name.is_last { &mut self.first } else { &mut self.then };
            step.push(Object::from(*part));
        }
    }
}

/// Returns whether a log object ends before `start`. In an idle cluster only its time tells.
fn is_before(name: &LogName, start: Point) -> bool {
    Point { position: name.last, time_ms: name.time_ms.unwrap_or(0) } < start
}
