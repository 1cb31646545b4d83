//! Reads that combine the map with the history: ranges at any position, and changes with their
//! records.

use itertools::{Either, Itertools as _};
use raft::Index;
use wire::snapshot::Dated;
use wire::{ChangeKind, EventsPage, EventsRead, KeyEvent, KeyRecord, RangePage, RangeRead};

use super::Keyspace;
use crate::limits::PAGE_STEPS_MAX;
use crate::state::history::change::{Change, Stamp};
use crate::state::history::{FEW_CHANGES, Gone};
use crate::state::map::key::KeyRange;
use crate::state::map::slot::Slot;
use crate::work::{CHANGE_WORK, STEP_WORK};

/// The cost of each record that a read returns, in the steps by which `Allowance` limits the read's
/// work. A record may need a search of the history.
const RECORD_STEPS: usize = 16;

/// The cost of each change that a read examines in the history, in the steps by which `Allowance`
/// limits the read's work. It is above 1 since a change must be unpacked.
const CHANGE_STEPS: usize = 2;

/// The bytes of an examined key or value that cost one more of the steps by which `Allowance`
/// limits a read's work.
const BYTES_PER_STEP: usize = 256;

/// The life of a key from one creation to the next deletion, or to the present.
struct KeyGeneration<'a> {
    key: &'a [u8],
    /// The key's last value and metadata before it was deleted, or the current ones if it still
    /// exists.
    slot: Slot<&'a [u8]>,
    /// When the key was deleted, or `None` if it still exists.
    deleted: Option<Stamp>,
}

/// The steps of work and the bytes of results that a read may still spend. See `EXAMINED_MAX`: for
/// transactions, the way of counting is part of the format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) steps: usize,
    pub(crate) bytes: usize,
    /// The steps for finding a deleted key in the history. The format of transactions counts none.
    pub(crate) deleted_steps: usize,
}

impl Allowance {
    /// Returns the allowance for one page of keys or changes, with results of about `bytes`.
    pub(crate) const fn of_page(bytes: usize) -> Allowance {
        Allowance { steps: PAGE_STEPS_MAX, bytes, deleted_steps: RECORD_STEPS }
    }

    /// Returns an allowance on which the outcome of a transaction may depend.
    pub(crate) const fn of_transaction(steps: usize, bytes: usize) -> Allowance {
        Allowance { steps, bytes, deleted_steps: 0 }
    }

    pub(super) fn spend(&mut self, steps: usize, bytes: usize) {
        self.steps = self.steps.saturating_sub(steps);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn examine(&mut self, bytes: &[u8]) {
        self.spend(1 + bytes.len() / BYTES_PER_STEP, 0);
    }

    pub(super) fn is_spent(self) -> bool {
        self.steps == 0 || self.bytes == 0
    }
}

impl Keyspace {
    /// Returns the log position after which all changes of `range` are still in the history.
    pub(crate) fn oldest(&self, range: KeyRange<'_>) -> Index {
        let lost = self.history.oldest(range).position;
        let start = self.history.start();
        if lost == start || !range.is_one_key() {
            return lost;
        }
        // The loss may be that of a neighbour. The key's record tells since when it was unchanged.
        let record = self.undo(range.from, self.map.get(range.from), Stamp::after(lost));
        record.map_or(lost, |record| record.modified.max(start))
    }

    /// Returns the oldest log position at which the keys of `range` can be read.
    pub(crate) fn oldest_readable(&self, range: KeyRange<'_>) -> Index {
        self.oldest(range).max(self.history.compacted())
    }

    /// Returns a log position at which the keys of `range` were as they were at `wall_ms`. Fails if
    /// the history does not reach back that far.
    pub(crate) fn position_at(&self, range: KeyRange<'_>, wall_ms: u64) -> Result<Index, Gone> {
        let position = self.history.position_at(range, wall_ms);
        let position = position.ok_or_else(|| Gone(self.oldest_readable(range)))?;
        self.count_search(range, Index(position.0.saturating_sub(1)));
        // A compaction may keep the changes of its own position, but allows no read before them.
        let compacted = self.history.compacted();
        let is_same = position < compacted
            && !(self.history.after(range, position, 0))
                .take_while(|change| change.at.position <= compacted)
                .inspect(|_| self.work.add(CHANGE_STEPS * STEP_WORK))
                .any(|change| range.contains(change.key));
        Ok(if is_same { compacted } else { position })
    }

    /// Returns whether the keys of `range` are known to be the same at all wall times within
    /// `error_ms` of `wall_ms`.
    pub(crate) fn is_unchanged_around(
        &self,
        range: KeyRange<'_>,
        wall_ms: u64,
        error_ms: u64,
    ) -> bool {
        let earliest = self.position_at(range, wall_ms.saturating_sub(error_ms));
        let latest = self.position_at(range, wall_ms.saturating_add(error_ms));
        let (Ok(earliest), Ok(latest)) = (earliest, latest) else { return false };
        latest <= self.unchanged_until(range, earliest)
    }

    /// Returns whether the keys of `range` are known to have had no change after `since` and up to
    /// `until`. It gives up if both the keys and the changes in between are many.
    pub(crate) fn is_unchanged_between(
        &self,
        range: KeyRange<'_>,
        since: Index,
        until: Index,
    ) -> bool {
        if since < self.oldest(range) {
            return false;
        }
        self.count_search(range, since);
        let later = self.history.after(range, since, 0);
        for (count, change) in later.take_while(|change| change.at.position <= until).enumerate() {
            self.work.add(CHANGE_STEPS * STEP_WORK);
            if range.contains(change.key) {
                return false;
            }
            if count == FEW_CHANGES {
                return until <= self.unchanged_until(range, since);
            }
        }
        true
    }

    /// Adds to each leased record of a page the time that its lease had left when the record was
    /// replaced, or has left at the cluster time `now_ms` if the record still exists.
    pub(crate) fn add_time_left(&self, page: &mut RangePage, now_ms: u64) {
        let then = Stamp::after(page.position);
        for record in &mut page.records {
            let Some(lease) = record.lease else { continue };
            record.remaining_ms = match self.history.next_change(&record.key, then) {
                Some(change) => change.left_ms,
                None => Some(self.leases.of_key(lease, now_ms).remaining_ms),
            };
        }
    }

    fn count_search(&self, range: KeyRange<'_>, since: Index) {
        self.work.add(RECORD_STEPS * STEP_WORK * self.history.search_steps(range, since));
    }

    /// Reads the first page of a range as of `position`. Fails if the history does not reach back
    /// that far.
    pub(crate) fn read_at(
        &self,
        read: &RangeRead,
        position: Index,
        allowance: &mut Allowance,
    ) -> Result<RangePage, Gone> {
        let position = self.resolve(KeyRange::of(read), position, allowance)?;
        let oldest = self.oldest_readable(KeyRange::of(read));
        if position < oldest {
            return Err(Gone(oldest));
        }
        let then = Stamp::after(position);
        Ok(RangePage { position, ..self.read_page(read, then, |_, _| Some(then), allowance) })
    }

    /// Reads a page of a range, showing each key as of the point in the history (`Stamp`) that
    /// `time_of` returns for it, and leaving it out for `None`. No stamp may precede `earliest`,
    /// and the history must reach back that far.
    pub(super) fn read_page(
        &self,
        read: &RangeRead,
        earliest: Stamp,
        time_of: impl Fn(&[u8], &mut Allowance) -> Option<Stamp>,
        allowance: &mut Allowance,
    ) -> RangePage {
        let mut page = RangePage { revision: self.history.revision(), ..RangePage::default() };
        let rest_from =
            |key: &[u8]| Some(if read.descending { [key, &[0]].concat() } else { key.to_vec() });
        let mut last = None;
        let mut time = None;
        for KeyGeneration { key, slot, deleted } in
            self.generations(KeyRange::of(read), earliest, read.descending)
        {
            // A key may come several times, once per generation. A page ends only between keys.
            if last.replace(key).is_some_and(|last| last != key) {
                if allowance.is_spent() {
                    return RangePage { rest: rest_from(key), ..page };
                }
                time = None;
            }
            allowance.examine(key);
            allowance.spend(deleted.map_or(0, |_| allowance.deleted_steps), 0);
            let Some(then) = *time.get_or_insert_with(|| time_of(key, allowance)) else { continue };
            if then < Stamp::after(slot.generation.created)
                || deleted.is_some_and(|deleted| deleted <= then)
            {
                continue;
            }
            if read.limit != Some(page.records.len() as u64) {
                let slot = self.undo(key, Some(slot), then).expect("the key existed then");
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

    /// Returns, in key order, the live keys of `range` and the first deleted generations of its
    /// keys after `earliest`. A generation is the life of a key from its creation to its deletion.
    fn generations<'a>(
        &'a self,
        range: KeyRange<'a>,
        earliest: Stamp,
        descending: bool,
    ) -> impl Iterator<Item = KeyGeneration<'a>> {
        let live = match descending {
            false => Either::Left(self.map.ascending(range)),
            true => Either::Right(self.map.descending(range)),
        };
        let deletes = self.history.deletes(range, earliest, descending);
        let deleted = deletes.filter_map(|change| {
            Some(KeyGeneration {
                key: change.key,
                slot: change.old()?,
                deleted: Some(change.stamp()),
            })
        });
        live.map(|(key, slot)| KeyGeneration { key, slot, deleted: None })
            .merge_by(deleted, move |one, other| (one.key < other.key) != descending)
    }

    /// Returns the record that a key had at `then`, and counts the work of searching the history.
    fn undo<'a>(
        &'a self,
        key: &[u8],
        present: Option<Slot<&'a [u8]>>,
        then: Stamp,
    ) -> Option<Slot<&'a [u8]>> {
        if present.is_none_or(|present| then < Stamp::after(present.modified)) {
            self.work.add(CHANGE_WORK);
        }
        self.history.undo(key, present, then)
    }

    fn record(&self, key: &[u8], slot: Slot<&[u8]>, with_value: bool) -> KeyRecord {
        let value = if with_value { self.check(slot).value.to_vec() } else { Vec::new() };
        slot.record(key.to_vec(), value)
    }

    /// Returns the record that the key had right after `change`, or `None` if it was deleted.
    fn after(&self, change: &Change<'_>) -> Option<Slot<&[u8]>> {
        if change.is_delete() {
            return None;
        }
        self.undo(change.key, self.map.get(change.key), change.stamp())
    }

    /// Returns the changes after `since`, of which some may lie outside `range`. Returns `None` if
    /// they are compacted, or too many to scan.
    pub(crate) fn few_changes_after<'a>(
        &'a self,
        range: KeyRange<'a>,
        since: Index,
    ) -> Option<impl Iterator<Item = Change<'a>>> {
        let are_few = self.history.start() <= since && !self.history.is_far_back(since);
        are_few.then(|| self.history.after(range, since, 0))
    }

    /// Returns a position up to which the keys of `range` have not changed after `since`. If the
    /// keys are few, their records show that, so a watch of them need not scan the changes of all
    /// other keys.
    fn unchanged_until(&self, range: KeyRange<'_>, since: Index) -> Index {
        let then = Stamp::after(since);
        let mut until = self.history.revision();
        let descending = false;
        let generations = self.generations(range, then, descending);
        for (count, KeyGeneration { key, slot, deleted }) in generations.enumerate() {
            if count == FEW_CHANGES || until <= since {
                return since;
            }
            self.work.add(RECORD_STEPS * STEP_WORK);
            let next = match slot.generation.created {
                created if since < created => Some(created),
                _ if deleted.is_none() && slot.modified <= since => None,
                _ => self.history.next_change(key, then).map(|change| change.at.position),
            };
            until = next.map_or(until, |next| until.min(next.prev()));
        }
        until.max(since)
    }

    /// Returns the changes of `range` after `since` by looking them up key by key, or `None` if
    /// that would take too many steps. So the many watches that one large delete wakes do not each
    /// scan all of it.
    fn changes_by_key<'a>(&'a self, range: KeyRange<'a>, since: Index) -> Option<Vec<Change<'a>>> {
        let mut steps = (0..FEW_CHANGES).inspect(|_| self.work.add(RECORD_STEPS * STEP_WORK));
        let mut changes = Vec::new();
        let descending = false;
        let generations = self.generations(range, Stamp::after(since), descending);
        for key in generations.map(|generation| generation.key).dedup() {
            let mut found_until = Some(Stamp::after(since));
            while let Some(then) = found_until {
                steps.next()?;
                let next = self.history.next_change(key, then);
                let record = next.map_or_else(|| self.map.get(key), |next| next.old());
                let created = record.map(|record| record.generation.created);
                // Creations are not indexed, so search the changes of the creating entry.
                if let Some(created) = created.filter(|created| then < Stamp::after(*created)) {
                    steps.nth(self.history.search_steps(range, created.prev()))?;
                    let mut later = self.history.after(range, created.prev(), 0).zip(&mut steps);
                    let (creation, _) =
                        later.find(|(one, _)| *one.key == *key && !one.is_delete())?;
                    changes.push(creation);
                }
                changes.extend(next);
                found_until = next.map(|next| next.stamp());
            }
        }
        changes.sort_unstable_by_key(|change| change.offset);
        Some(changes)
    }

    /// Returns an upper bound for the encoded length of the changes of `range` after `since`, or
    /// `None` if they are compacted or too many to scan.
    pub(crate) fn changes_len(&self, range: KeyRange<'_>, since: Index) -> Option<usize> {
        let changes = self.few_changes_after(range, since)?;
        let mut sum = 0;
        for change in changes {
            self.work.add(CHANGE_STEPS * STEP_WORK);
            if range.contains(change.key) {
                sum += self.records_len(&change);
            }
        }
        Some(sum)
    }

    fn records_len(&self, change: &Change<'_>) -> usize {
        let slots = change.old().into_iter().chain(self.after(change));
        let lens = slots.map(|slot| KeyRecord::OVERHEAD + change.key.len() + slot.value.len());
        lens.chain(self.history.user_of(change).map(str::len)).sum()
    }

    /// Returns a page of changes with their records, or `Gone` if some have been dropped. `now` has
    /// the last applied entry and the present time. With a `user`, the changes of others are left
    /// out, but they still spend the allowance, so the page may be empty.
    pub(crate) fn events(
        &self,
        read: &EventsRead,
        user: Option<&str>,
        now: Dated,
        allowance: &mut Allowance,
    ) -> Result<EventsPage, Gone> {
        let range = KeyRange::of_events(read);
        let oldest = self.oldest(range);
        let mut since = self.resolve(range, read.since.unwrap_or(oldest), allowance)?;
        if since < oldest {
            return Err(Gone(oldest));
        }
        // The change that a compaction has kept may be an imported key, whose record hides it.
        let asks_records =
            |since| self.history.compacted() <= since && self.history.is_far_back(since);
        if asks_records(since) {
            since = self.unchanged_until(range, since);
            self.count_search(range, since);
        }
        let cursor = read.cursor.unwrap_or(0);
        let changes = match asks_records(since).then(|| self.changes_by_key(range, since)) {
            Some(Some(few)) => Either::Left(few.into_iter().filter(|one| cursor < one.offset)),
            _ => Either::Right(self.history.after(range, since, cursor)),
        };
        let revision = self.history.revision().min(now.position);
        let mut page =
            EventsPage { position: now.position, revision, oldest, ..EventsPage::default() };
        let mut last = None::<Change<'_>>;
        let mut len = 0;
        let number = user.and_then(|name| self.history.user_number(name));
        let is_by_user =
            |change: &Change<'_>| user.is_none() || number.is_some() && change.user == number;
        for change in changes {
            let is_wanted = is_by_user(&change) && range.contains(change.key);
            let is_too_long = read.bytes_max.filter(|_| is_wanted).is_some_and(|bytes_max| {
                len += self.records_len(&change);
                len > bytes_max as usize
            });
            let last = last.replace(change);
            if is_too_long || last.is_some() && allowance.is_spent() {
                // If the page ends within the changes of one entry, a cursor says where.
                let cursor =
                    last.map_or(read.cursor, |last| (last.at == change.at).then_some(last.offset));
                return Ok(EventsPage { position: change.at.position.prev(), cursor, ..page });
            }
            allowance.spend(CHANGE_STEPS + change.key.len() / BYTES_PER_STEP, 0);
            if is_wanted {
                let event = self.event(&change, read, now.wall_ms);
                allowance.spend(RECORD_STEPS, event.encoded_len());
                page.events.push(event);
            }
        }
        Ok(page)
    }

    fn event(&self, change: &Change<'_>, read: &EventsRead, now_ms: u64) -> KeyEvent {
        let Change { at, kind, key, kept_len, .. } = *change;
        let after = self.after(change);
        let before = match after.filter(|_| kind == ChangeKind::Append) {
            Some(after) => change.old().map(|old| old.with(&after.value[..kept_len as usize])),
            None => change.old(),
        };
        let previous = before
            .filter(|_| !read.brief || after.is_none())
            .map(|slot| self.record(key, slot, read.previous_values && !read.keys_only));
        let omitted_len = if read.brief { kept_len } else { 0 };
        let record = after.map(|slot| match omitted_len as usize {
            // The checksum covers the whole value, which is too much to read for every append.
            start @ 1.. if !read.keys_only => {
                slot.record(key.to_vec(), slot.value[start..].to_vec())
            }
            _ => self.record(key, slot, !read.keys_only),
        });
        let age_ms = now_ms.saturating_sub(at.wall_ms);
        let kept_len = kept_len - omitted_len;
        KeyEvent {
            position: at.position,
            wall_ms: at.wall_ms,
            age_ms,
            kind,
            kept_len,
            previous,
            record,
            user: self.history.user_of(change).map(str::to_owned),
        }
    }
}
