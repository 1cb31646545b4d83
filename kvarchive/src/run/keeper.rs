//! Takes bases, and prunes old objects. It decides from a listing of the archive, so the work of
//! another archiver counts, and an object that is lost, or was never stored, is noticed.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use raft::Index;

use super::base_reader::BaseReader;
use super::{Archiver, State, pause};
use crate::catalog::prune::Pruning;
use crate::catalog::timeline::Timeline;
use crate::catalog::{Base, Catalog};
use crate::failure::{Exit, Failure};
use crate::limits::{
    BASE_ENTRIES_MAX, BASE_ENTRIES_MIN, BASE_KEEP_ALIVE_INTERVAL, BASE_RETRY_PAUSE_MAX,
    LOG_PER_CHEAP_BASE, POLL_INTERVAL, PRUNE_INTERVAL_MAX, RETRY_PAUSE, REVIEW_PAUSE_FACTOR,
    REVIEW_PAUSE_MAX, idle_interval,
};
use crate::name::{BaseId, Name, Object, PartName};
use crate::object::{self, Content, Sealed};
use crate::trouble::Trouble;
use crate::{log, time};

pub(super) struct Keeper<'a> {
    archiver: &'a Archiver,
    base_interval: Duration,
    /// The numbers of entries after which a cheap base is taken, and any base.
    base_entries: [u64; 2],
    /// The position from which a listing has the current base and the log after it, if it is known.
    first_needed: Option<Index>,
    /// The base that the last review has taken, with the number of gaps at that time.
    unconfirmed: Option<(BaseId, u64)>,
    prune_at: Instant,
    prune_trouble: Trouble,
}

impl<'a> Keeper<'a> {
    pub(super) fn new(archiver: &'a Archiver, base_interval: Duration) -> Keeper<'a> {
        // Up to a tenth earlier, so that the second of two archivers finds the first one's base.
        let permille = 1000 - getrandom::u32().unwrap_or(0) % 100;
        Keeper {
            archiver,
            base_interval: base_interval * permille / 1000,
            base_entries: [BASE_ENTRIES_MIN, BASE_ENTRIES_MAX]
                .map(|count| count * u64::from(permille) / 1000),
            first_needed: None,
            unconfirmed: None,
            prune_at: Instant::now(),
            prune_trouble: Trouble::new("pruning works again"),
        }
    }

    /// Periodically prunes and reviews the archive, until the process ends. `interval` is the time
    /// between two uploads of the log.
    pub(super) fn run(mut self, interval: Duration) {
        let mut trouble = Trouble::new("the archive has a current base");
        let mut retry_pause = RETRY_PAUSE;
        loop {
            // This is read before the listing, which must then have all that it calls uploaded.
            let before = *self.archiver.state.lock();
            // The base of a cluster whose disks were put back would spoil the archive.
            if !before.is_following {
                pause(POLL_INTERVAL / 10);
                continue;
            }
            self.prune_if_due();
            let began = Instant::now();
            match self.review(&before) {
                Ok(Some(base)) => {
                    trouble.ended();
                    retry_pause = RETRY_PAUSE;
                    let wait = (REVIEW_PAUSE_FACTOR * began.elapsed())
                        .clamp(idle_interval(interval), REVIEW_PAUSE_MAX);
                    self.wait_for_next_review(base, &before, wait);
                }
                Ok(None) => {}
                Err(failure) => {
                    trouble.failed(format_args!("cannot take or find a base: {failure}"));
                    pause(retry_pause);
                    retry_pause = (2 * retry_pause).min(BASE_RETRY_PAUSE_MAX);
                    // A full target may have room for the base afterwards.
                    self.prune_at = Instant::now();
                }
            }
        }
    }

    /// Lists the archive, and returns a current base from which the log leads to the present. If
    /// there is none, it takes one and returns `None`, since only the next listing shows that it is
    /// stored. `before` is the archiver's state from before the listing.
    pub(super) fn review(&mut self, before: &State) -> Result<Option<BaseId>, Failure> {
        let Archiver { target, state, .. } = self.archiver;
        let own = self.list(before).inspect_err(|_| state.lock().has_base = false)?;
        self.note_bases(&own, before);
        let current = self.current_base(&own, before);
        let unconfirmed = self.unconfirmed.take();
        self.first_needed = current.map(|base| {
            let spanning = own.log.iter().find(|object| base.position < object.name.last);
            let first = spanning.map_or(base.position, |object| object.name.after);
            first.min(base.position).min(before.needed_position)
        });
        drop(own);
        if current.is_none() {
            if unconfirmed.is_some_and(|(_, gap_count)| gap_count == before.gap_count) {
                return Err(Exit::Target.with_message(format!(
                    "{} does not list all objects that it has just accepted, or has made them \
                     offline",
                    target.shown
                )));
            }
            self.unconfirmed = Some((self.take_base()?, before.gap_count));
        }
        Ok(current)
    }

    /// Returns the recent objects that can be read with this archiver's key. A short listing does
    /// if it shows a current base.
    fn list(&self, before: &State) -> Result<Catalog, Failure> {
        let Archiver { cluster, target, encryption, .. } = self.archiver;
        let own = |catalog: Catalog| catalog.readable().of_key(encryption.tag);
        if let Some(first) = self.first_needed {
            let short = own(target.catalog_from(*cluster, first)?);
            if self.current_base(&short, before).is_some() {
                return Ok(short);
            }
        }
        target.recent_catalog(*cluster, encryption.tag).map(own)
    }

    fn current_base(&self, own: &Catalog, before: &State) -> Option<BaseId> {
        let is_new = |base: &BaseId| self.unconfirmed.is_some_and(|(new, _)| new == *base);
        let is_due = |base: &Base| self.is_outdated(base.id) || self.is_cheap_to_replace(base, own);
        let current = usable_bases(own, before).rfind(|base| is_new(&base.id) || !is_due(base));
        current.map(|base| base.id)
    }

    /// Returns whether so much log follows `base` that another base would add little to it.
    fn is_cheap_to_replace(&self, base: &Base, own: &Catalog) -> bool {
        let later = own.log.iter().filter(|object| base.id.position < object.name.last);
        let base_len: u64 = base.parts.iter().map(|part| part.len).sum();
        self.base_entries[0] <= self.entries_after(base.id.position)
            && LOG_PER_CHEAP_BASE * base_len <= later.map(|object| object.len).sum()
    }

    /// Returns how many entries have been read after `position`.
    fn entries_after(&self, position: Index) -> u64 {
        self.archiver.state.lock().read_position.0.saturating_sub(position.0)
    }

    /// Updates what the metrics say of the archive.
    fn note_bases(&self, own: &Catalog, before: &State) {
        let has_base = usable_bases(own, before).next().is_some();
        let mut state = self.archiver.state.lock();
        let is_same_log = state.gap_count == before.gap_count;
        if !has_base {
            state.restorable_ms = Timeline::of(own).end_ms().unwrap_or(0);
            if before.has_base && is_same_log {
                state.loss_count += 1;
                log("an object that the newest writes need is gone, or cannot be read any more");
            }
        }
        state.has_base = has_base && is_same_log;
        state.lacks_base = !has_base;
        state.update_restorable();
    }

    fn is_outdated(&self, base: BaseId) -> bool {
        self.base_entries[1] <= self.entries_after(base.position)
            || time::millis(self.base_interval) <= time::now_ms().abs_diff(base.begun_ms)
    }

    fn wait_for_next_review(&self, base: BaseId, before: &State, wait: Duration) {
        let due = self.prune_at.min(Instant::now() + wait);
        loop {
            pause(POLL_INTERVAL);
            let has_gap = self.archiver.state.lock().gap_count != before.gap_count;
            let has_grown = self.base_entries[0] / 4 <= self.entries_after(before.read_position);
            if has_gap || has_grown || due <= Instant::now() || self.is_outdated(base) {
                return;
            }
        }
    }

    fn prune_if_due(&mut self) {
        if Instant::now() < self.prune_at {
            return;
        }
        let Archiver { cluster, target, keep, .. } = self.archiver;
        target.remove_abandoned_uploads(*cluster);
        match self.prune() {
            Ok(()) => self.prune_trouble.ended(),
            Err(failure) => self.prune_trouble.failed(format_args!("cannot prune: {failure}")),
        }
        let shortest = keep.map_or(self.base_interval, |keep| keep.min(self.base_interval));
        self.prune_at = Instant::now() + (shortest / 2).min(PRUNE_INTERVAL_MAX);
    }

    /// Deletes the objects that are not needed to restore any moment within the retention period
    /// (`--keep`). Does nothing without that option, or before the clocks have agreed on a time.
    fn prune(&self) -> Result<(), Failure> {
        let Archiver { cluster, target, encryption, keep, state, .. } = self.archiver;
        let Some((keep, clock)) = keep.zip(state.lock().clock) else { return Ok(()) };
        let catalog = target.catalog(*cluster)?;
        let now_ms = clock.wall_ms(Instant::now());
        let cutoff_ms = now_ms.saturating_sub(time::millis(keep));
        let pruning = Pruning::plan(&catalog, encryption.tag, cutoff_ms, now_ms);
        let count = pruning.objects().count();
        target.prune(*cluster, pruning)?;
        if count > 0 {
            log(format_args!("pruned {count} objects from before {}", time::shown(cutoff_ms)));
        }
        Ok(())
    }

    /// Reads a base from the cluster and uploads it. After a failure it deletes the uploaded parts,
    /// so that retries do not fill the storage, unless the last part may have been stored.
    fn take_base(&self) -> Result<BaseId, Failure> {
        let mut parts = Vec::new();
        let taken = self.upload_base(&mut parts);
        match &taken {
            Ok(base) => log(format_args!(
                "saved a base at position {}, of {}",
                base.position.0,
                ByteSize(parts.iter().map(|part| part.len).sum())
            )),
            // If the last part has arrived after all, another archiver may rely on this base.
            Err(_) if parts.iter().any(is_last_part) => {}
            Err(_) => _ = self.archiver.target.delete(self.archiver.cluster, parts),
        }
        taken
    }

    /// Reads a base from the cluster and uploads it part by part. Each part is added to `parts`
    /// before its upload, so that the caller can clean up after a failure.
    fn upload_base(&self, parts: &mut Vec<Object>) -> Result<BaseId, Failure> {
        let Archiver { cluster, encryption, .. } = self.archiver;
        let driver = self.archiver.driver()?;
        let begun_ms = time::now_ms();
        let mut reader = BaseReader::begin(driver, cluster.id, begun_ms)?;
        let base = BaseId { position: reader.position, begun_ms, key: encryption.tag };
        while !reader.is_done() {
            let content = Content { digest: None, payload: reader.next_part()? };
            let number = u32::try_from(parts.len()).expect("a node's memory holds fewer parts");
            let name = Name::Part(PartName { base, number, is_last: reader.is_done() });
            let sealed = object::seal(*cluster, name, &content, encryption);
            parts.push(sealed.object);
            self.upload_part(sealed, &mut reader)?;
        }
        Ok(base)
    }

    /// Uploads one part of a base on another thread. Meanwhile it lets `reader` read ahead, so that
    /// the node does not end the transfer as idle.
    fn upload_part(&self, part: Sealed, reader: &mut BaseReader) -> Result<(), Failure> {
        let Archiver { cluster, target, .. } = self.archiver;
        let (sender, receiver) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(move || sender.send(target.put(*cluster, part.object, &part.bytes.into())));
            loop {
                match receiver.recv_timeout(BASE_KEEP_ALIVE_INTERVAL) {
                    Ok(uploaded) => return uploaded,
                    Err(_) => reader.keep_alive()?,
                }
            }
        })
    }
}

/// Returns the bases from which the log leads to all that was uploaded `before`, oldest first.
fn usable_bases<'a>(own: &'a Catalog, before: &State) -> impl DoubleEndedIterator<Item = &'a Base> {
    own.bases.iter().filter(|base| before.needed_position <= own.reach(base))
}

fn is_last_part(object: &Object) -> bool {
    matches!(object.name, Name::Part(part) if part.is_last)
}
