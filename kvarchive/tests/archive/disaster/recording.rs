//! Records each client's writes, and checks extracted backups against them. No two clients change
//! the same key, lease or user, and each waits for one write before the next. So at any moment, a
//! client's items must be the result of its first N writes, for some N.

use crate::facts::{Backup, Facts, Item};

/// The writes of one client, in order.
pub(super) struct Recording {
    /// The client's name, which is the prefix of its keys and of the users that it adds. Its leases
    /// belong to the user of this name.
    pub(super) name: &'static str,
    pub(super) writes: Vec<Write>,
}

/// The effect of a write: each key, lease or user that it changed, with the new content as in
/// [`Facts`], or `None` if it was removed.
pub(super) type Changes = Vec<(Item, Option<String>)>;

/// A recorded write, which took effect between `earliest` and `latest`, inclusive.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) earliest: Point,
    pub(super) latest: Point,
    pub(super) changes: Changes,
}

/// A moment of the test run, given both as a wall-clock time and as a log position.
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
    /// A point after all others. It is the `latest` bound of a lease's expiry if the client stopped
    /// before it saw the expiry.
    pub(super) const NEVER: Point = Point { time_ms: u64::MAX, position: u64::MAX };
}

impl Recording {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the keys, leases and users that result from the client's first `count` writes.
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

    /// Returns how many of this client's writes `backup` includes. Panics unless the client's items
    /// in the backup are the result of a number of writes that is possible at the backup's
    /// position.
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
/// There is one exception. A leader timestamps a write with the start of the current turn of its
/// event loop, but may read the request later in that turn. So a client's first write after
/// `moment` may be included; its second cannot be, since a commit takes another turn. Returns, for
/// each such write, how many milliseconds after `moment` it began.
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

/// Returns how many milliseconds of writes a restore at `position` loses: the time between the
/// first and the last acknowledgement of the writes after it.
pub(super) fn lost_ms(recordings: &[Recording], position: u64) -> u64 {
    let writes = recordings.iter().flat_map(|recording| &recording.writes);
    let lost = writes.filter(|it| position < it.earliest.position && it.latest.time_ms < u64::MAX);
    let times: Vec<u64> = lost.map(|write| write.latest.time_ms).collect();
    times.iter().max().zip(times.iter().min()).map_or(0, |(last, first)| last - first)
}
