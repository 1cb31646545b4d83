//! What a client has seen of its own writes, and the states that fit it. No two clients change the
//! same item, and each waits for one write before the next. So at any moment, a client's items must
//! be as after some number of its writes.

use crate::facts::{Backup, Facts, Item};

/// The writes of one client, in order.
pub(super) struct Recording {
    /// The client's name. Its keys and the users that it adds begin with that, and its leases
    /// belong to the user of that name.
    pub(super) name: &'static str,
    pub(super) writes: Vec<Write>,
}

/// The new descriptions of some items. `None` means that the item is removed.
pub(super) type Changes = Vec<(Item, Option<String>)>;

/// A write that has taken effect at some point from `earliest` to `latest`.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) earliest: Point,
    pub(super) latest: Point,
    pub(super) changes: Changes,
}

/// A time and a position in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) time_ms: u64,
    pub(super) position: u64,
}

/// The moment for which a backup was extracted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    TimeMs(u64),
    Position(u64),
}

impl Point {
    /// The latest point of an expiry that the client has not seen any more.
    pub(super) const NEVER: Point = Point { time_ms: u64::MAX, position: u64::MAX };
}

impl Recording {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the client's items after its first `count` writes.
    pub(super) fn facts_after(&self, count: usize) -> Facts {
        let mut facts = Facts::new();
        for write in &self.writes[..count] {
            apply(&mut facts, &write.changes);
        }
        facts
    }

    fn owns(&self, item: &Item) -> bool {
        match item {
            Item::Key(name) | Item::Lease { user: name, .. } => name.starts_with(self.name),
            Item::User(name) => name.starts_with(self.name) && name != self.name,
        }
    }

    /// Returns the number of this client's writes that a backup includes. Panics if its items fit
    /// no number that is possible at its position.
    fn count_in(&self, backup: &Backup) -> usize {
        let mut found = backup.facts.clone();
        found.retain(|item, _| self.owns(item));
        let least = self.writes.partition_point(|it| it.latest.position <= backup.position);
        let most = self.writes.partition_point(|it| it.earliest.position <= backup.position);
        (least..=most).find(|count| self.facts_after(*count) == found).unwrap_or_else(|| {
            panic!(
                "at position {}, {} expects {:#?}\nand perhaps {:?}\nbut the backup has {found:#?}",
                backup.position,
                self.name,
                self.facts_after(least),
                &self.writes[least..most],
            )
        })
    }
}

pub(super) fn apply(facts: &mut Facts, changes: &Changes) {
    for (item, description) in changes {
        match description {
            Some(description) => facts.insert(item.clone(), description.clone()),
            None => facts.remove(item),
        };
    }
}

/// Checks that a backup has every write that was acknowledged before `moment`, and none that began
/// after it.
///
/// There is one exception. A leader dates a write with the beginning of the turn of its event loop,
/// and may read the request later in that turn. That can happen only to a client's first write
/// after the moment, since a commit takes another turn. Returns how much later such writes began.
pub(super) fn compare(recordings: &[Recording], backup: &Backup, moment: Moment) -> Vec<u64> {
    let is_known = |item: &Item| {
        recordings.iter().any(|it| it.owns(item) || *item == Item::User(it.name.to_owned()))
    };
    assert_eq!(backup.facts.keys().find(|item| !is_known(item)), None, "{moment:?}");
    let mut early_ms = Vec::new();
    for recording in recordings {
        let name = recording.name;
        assert!(backup.facts.contains_key(&Item::User(name.to_owned())), "{name}, {moment:?}");
        let (included, excluded) = recording.writes.split_at(recording.count_in(backup));
        match moment {
            Moment::Position(position) => assert_eq!(backup.position, position),
            Moment::TimeMs(time_ms) => {
                let missing = excluded.first().filter(|write| write.latest.time_ms < time_ms);
                assert!(missing.is_none(), "at {time_ms}, {name} misses {missing:?}");
                let begun = included.partition_point(|write| write.earliest.time_ms <= time_ms);
                match &included[begun..] {
                    [] => {}
                    [write] => early_ms.push(write.earliest.time_ms - time_ms),
                    later => panic!("at {time_ms}, {name} already has {later:?}"),
                }
            }
        }
    }
    early_ms
}

/// Returns the time from the first to the last acknowledgement of a write after `position`.
pub(super) fn lost_ms(recordings: &[Recording], position: u64) -> u64 {
    let writes = recordings.iter().flat_map(|recording| &recording.writes);
    let lost = writes.filter(|it| position < it.earliest.position && it.latest.time_ms < u64::MAX);
    let times: Vec<u64> = lost.map(|write| write.latest.time_ms).collect();
    times.iter().max().zip(times.iter().min()).map_or(0, |(last, first)| last - first)
}
