//! Reads that combine the map with the history: ranges at any position, and changes with their
//! records.

use itertools::{Either, Itertools as _};
use raft::Index;
use wire::limits::CHANGES_LEN_MAX;
use wire::{ChangeKind, EventsPage, EventsRead, KeyEvent, KeyRecord, RangePage, RangeRead};

use super::Keyspace;
use crate::requests::shares::STEP_WORK;
use crate::state::history::Gone;
use crate::state::history::change::{Change, Moment, Stamp};
use crate::state::map::key::KeyRange;
use crate::state::map::slot::Slot;

/// Steps for a record that is returned. It may need a search of the history.
const RECORD_STEPS: usize = 16;

/// Steps for a change that is looked at. Each has its own place in memory.
const CHANGE_STEPS: usize = 2;

/// Bytes of an encoded change besides its key and value.
const CHANGE_OVERHEAD: usize = 26;

/// What is left for a read. See `EXAMINED_MAX`: for transactions, the way of counting is part of
/// the format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) steps: usize,
    pub(crate) bytes: usize,
}

impl Allowance {
    pub(super) fn spend(&mut self, steps: usize, bytes: usize) {
        self.steps = self.steps.saturating_sub(steps);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn examine(&mut self, bytes: &[u8]) {
        self.spend(1 + bytes.len() / 256, 0);
    }

    pub(super) fn is_spent(self) -> bool {
        self.steps == 0 || self.bytes == 0
    }
}

impl Keyspace {
    /// The first page of a range at `position`.
    pub(crate) fn read_at(
        &self,
        read: &RangeRead,
        position: Index,
        allowance: &mut Allowance,
    ) -> Result<RangePage, Gone> {
        let oldest = self.history.oldest_readable(KeyRange::of(read));
        if position < oldest {
            return Err(Gone(oldest));
        }
        let then = Stamp::after(position);
        Ok(RangePage { position, ..self.read_page(read, then, |_, _| then, allowance) })
    }

    /// The same with a time for each key, which is not before `earliest`. The history must go back
    /// that far.
    pub(super) fn read_page(
        &self,
        read: &RangeRead,
        earliest: Stamp,
        time_of: impl Fn(&[u8], &mut Allowance) -> Stamp,
        allowance: &mut Allowance,
    ) -> RangePage {
        let mut page = RangePage { revision: self.history.revision(), ..RangePage::default() };
        let rest_from =
            |key: &[u8]| Some(if read.descending { [key, &[0]].concat() } else { key.to_vec() });
        let (mut last, mut time) = (None, None);
        for (key, slot, deleted) in self.lives(read, earliest) {
            if last.replace(key).is_some_and(|last| last != key) {
                if allowance.is_spent() {
                    return RangePage { rest: rest_from(key), ..page };
                }
                time = None;
            }
            allowance.examine(key);
            let has_changed = earliest < deleted.unwrap_or(Stamp::after(slot.modified));
            let then = if has_changed {
                *time.get_or_insert_with(|| time_of(key, allowance))
            } else {
                earliest
            };
            if then < Stamp::after(slot.life.created)
                || deleted.is_some_and(|deleted| deleted <= then)
            {
                continue;
            }
            if read.limit != Some(page.records.len() as u64) {
                let slot = self.history.undo(key, Some(slot), then).expect("the key existed then");
                let record = self.record(key, slot, !read.keys_only);
                allowance.spend(RECORD_STEPS, record.encoded_len());
                page.records.push(record);
            } else if !read.count {
                return RangePage { rest: rest_from(key), ..page };
            }
            page.count += 1;
        }
        page
    }

    /// Each time that a key of the range has existed since `earliest`, and some before: its last
    /// record, and when it was deleted. In the order of the read.
    fn lives<'a>(
        &'a self,
        read: &'a RangeRead,
        earliest: Stamp,
    ) -> impl Iterator<Item = (&'a [u8], Slot<&'a [u8]>, Option<Stamp>)> {
        let range = KeyRange::of(read);
        let is_past = earliest < Stamp::after(self.history.revision());
        let deletes = is_past.then(|| self.history.deletes(range)).into_iter().flatten();
        let (live, deletes) = match read.descending {
            false => (Either::Left(self.map.ascending(range)), Either::Left(deletes)),
            true => (Either::Right(self.map.descending(range)), Either::Right(deletes.rev())),
        };
        let ended =
            deletes.filter_map(|change| Some((&*change.key, change.old()?, Some(change.stamp()))));
        live.map(|(key, slot)| (key, slot, None))
            .merge_by(ended, |one, other| (one.0 < other.0) != read.descending)
    }

    fn record(&self, key: &[u8], slot: Slot<&[u8]>, with_value: bool) -> KeyRecord {
        let Slot { version, modified, life, lease, .. } = slot;
        let value = if with_value { self.check(slot).value.to_vec() } else { Vec::new() };
        KeyRecord {
            key: key.to_vec(),
            value,
            version,
            modified,
            created: life.created,
            writes: life.writes,
            lease,
        }
    }

    /// The record that a change has left.
    fn after(&self, change: &Change) -> Option<Slot<&[u8]>> {
        if change.is_delete() {
            return None;
        }
        let (key, present) = (&*change.key, self.map.get(&change.key));
        match &self.earlier {
            Some((end, earlier)) if change.at.position <= end.position => earlier.undo(
                key,
                self.history.undo(key, present, Stamp::after(end.position)),
                change.stamp(),
            ),
            _ => self.history.undo(key, present, change.stamp()),
        }
    }

    /// The changes after `since` that may be of these keys.
    pub(crate) fn changes_after<'a>(
        &'a self,
        range: KeyRange<'a>,
        since: Index,
    ) -> Result<impl Iterator<Item = &'a Change>, Gone> {
        let oldest = self.history.oldest(range).position;
        let earlier = self
            .earlier
            .as_ref()
            .filter(|(end, _)| end.position == oldest)
            .map(|(_, earlier)| earlier);
        let oldest = earlier.map_or(oldest, |earlier| earlier.oldest(range).position);
        if since < oldest {
            return Err(Gone(oldest));
        }
        Ok(earlier
            .into_iter()
            .chain([&self.history])
            .flat_map(move |history| history.after(range, since, 0)))
    }

    /// An upper bound of the length of these changes with their records. `None`: that would take a
    /// look at more than `count_max`.
    pub(crate) fn changes_len(
        &self,
        range: KeyRange<'_>,
        since: Index,
        count_max: usize,
    ) -> Option<usize> {
        let Ok(mut changes) = self.changes_after(range, since) else { return Some(0) };
        let len = |change: &Change| -> usize {
            let slots = change.old().into_iter().chain(self.after(change));
            slots.map(|slot| KeyRecord::OVERHEAD + change.key.len() + slot.value.len()).sum()
        };
        let sum = changes
            .by_ref()
            .take(count_max)
            .inspect(|_| self.work.add(CHANGE_STEPS * STEP_WORK))
            .filter(|change| range.contains(&change.key))
            .map(len)
            .sum();
        changes.next().is_none().then_some(sum)
    }

    /// The changes of a range after `since`, and the position up to which there are no others. It
    /// ends between two positions. One whose changes fit into no reply counts as gone.
    pub(crate) fn changes(
        &self,
        range: KeyRange<'_>,
        keys_only: bool,
        [since, applied]: [Index; 2],
        allowance: &mut Allowance,
    ) -> Result<(Index, Vec<wire::Change>), Gone> {
        let (mut found, mut bytes, mut position) = (Vec::<wire::Change>::new(), 0, since);
        for change in self.changes_after(range, since)? {
            if change.at.position != position && allowance.is_spent() {
                return Ok((position, found));
            }
            position = change.at.position;
            allowance.spend(CHANGE_STEPS + change.key.len() / 256, 0);
            if !range.contains(&change.key) {
                continue;
            }
            let (key, after) = (change.key.to_vec(), self.after(change));
            let value = after
                .filter(|_| !keys_only)
                .map_or(Vec::new(), |slot| slot.value[change.kept_len as usize..].to_vec());
            let len = CHANGE_OVERHEAD + key.len() + value.len();
            allowance.spend(RECORD_STEPS, len);
            bytes += len;
            if bytes > CHANGES_LEN_MAX {
                found.retain(|change| change.position < position);
                return if found.is_empty() {
                    Err(Gone(position))
                } else {
                    Ok((position.prev(), found))
                };
            }
            let version = after.or(change.old()).map_or(0, |slot| slot.version);
            let leased = after.is_some_and(|slot| slot.lease.is_some());
            found.push(wire::Change { position, kind: change.kind, key, version, value, leased });
        }
        Ok((applied, found))
    }

    /// A page of changes with their records. `now` has the last applied entry and the present time.
    pub(crate) fn events(
        &self,
        read: &EventsRead,
        now: Moment,
        allowance: &mut Allowance,
    ) -> Result<EventsPage, Gone> {
        let range = KeyRange { from: &read.from, to: read.to.as_deref() };
        let oldest = self.history.oldest(range).position;
        let since = read.since.unwrap_or(oldest);
        if since < oldest {
            return Err(Gone(oldest));
        }
        let revision = self.history.revision().min(now.position);
        let mut page =
            EventsPage { position: now.position, revision, oldest, ..EventsPage::default() };
        let mut last = None;
        for change in self.history.after(range, since, read.cursor.unwrap_or(0)) {
            if let Some(last) = last.replace(change).filter(|_| allowance.is_spent()) {
                let cursor = (last.at == change.at).then_some(last.offset);
                return Ok(EventsPage { position: change.at.position.prev(), cursor, ..page });
            }
            allowance.spend(CHANGE_STEPS + change.key.len() / 256, 0);
            if range.contains(&change.key) {
                let event = self.event(change, read, now.time_ms);
                allowance.spend(RECORD_STEPS, event.encoded_len());
                page.events.push(event);
            }
        }
        Ok(page)
    }

    fn event(&self, change: &Change, read: &EventsRead, now_ms: u64) -> KeyEvent {
        let Change { at, kind, ref key, kept_len, .. } = *change;
        let after = self.after(change);
        let before = match after.filter(|_| kind == ChangeKind::Append) {
            Some(after) => change.old().map(|old| old.with(&after.value[..kept_len as usize])),
            None => change.old(),
        };
        KeyEvent {
            position: at.position,
            age_ms: now_ms.saturating_sub(at.time_ms),
            kind,
            kept_len,
            previous: before
                .map(|slot| self.record(key, slot, read.previous_values && !read.keys_only)),
            record: after.map(|slot| self.record(key, slot, !read.keys_only)),
        }
    }
}
