//! The archiver's thread that takes bases and prunes old objects. It decides from a listing of the
//! archive, so the work of another archiver counts, and an object that somebody has deleted is
//! noticed.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use super::base_reader::BaseReader;
use super::trouble::Trouble;
use super::{Archiver, State, new_driver, pause};
use crate::catalog::Catalog;
use crate::catalog::prune::Pruning;
use crate::failure::Failure;
use crate::limits::{
    BASE_ENTRIES_MAX, BASE_INTERVAL, BASE_KEEP_ALIVE_INTERVAL, BASE_RETRY_PAUSE_MAX, POLL_INTERVAL,
    RETRY_PAUSE, REVIEW_INTERVAL_MAX, idle_interval,
};
use crate::name::{BaseId, Name, Object, PartName};
use crate::object::{self, Content, Sealed};
use crate::options::RunArgs;
use crate::{log, time};

pub(super) struct Keeper {
    archiver: Arc<Archiver>,
    options: clerk::Options,
    /// The time between two checks that the newest base still exists.
    check_interval: Duration,
    base_interval: Duration,
    base_entries: u64,
    prune_trouble: Trouble,
}

impl Keeper {
    pub(super) fn new(archiver: Arc<Archiver>, args: &RunArgs, options: clerk::Options) -> Keeper {
        let by_default = args.keep.map_or(BASE_INTERVAL, |keep| keep.min(BASE_INTERVAL));
        // Up to a tenth earlier, so that the second of two archivers finds the first one's base.
        let percent = 100 - getrandom::u32().unwrap_or(0) % 10;
        Keeper {
            archiver,
            options,
            check_interval: idle_interval(args.interval),
            base_interval: args.base_interval.unwrap_or(by_default) * percent / 100,
            base_entries: BASE_ENTRIES_MAX * u64::from(percent) / 100,
            prune_trouble: Trouble::new("pruning works again"),
        }
    }

    /// Periodically prunes the archive and takes a base if one is due, until the process ends.
    pub(super) fn run(mut self) {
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
            match self.review(&before) {
                Ok(base) => {
                    trouble.ended();
                    retry_pause = RETRY_PAUSE;
                    self.wait_for_next_review(base, &before);
                }
                Err(failure) => {
                    self.archiver.state.lock().failure_count += 1;
                    trouble.failed(format_args!("cannot take or find a base: {failure}"));
                    pause(retry_pause);
                    retry_pause = (2 * retry_pause).min(BASE_RETRY_PAUSE_MAX);
                }
            }
        }
    }

    /// Lists the archive, prunes it, takes a base if one is due, and returns the newest usable
    /// base. `before` is the archiver's state from before the listing.
    fn review(&mut self, before: &State) -> Result<BaseId, Failure> {
        let Archiver { cluster, target, encryption, keep, state, .. } =
            &*Arc::clone(&self.archiver);
        // An archive that is never pruned may have millions of objects.
        let catalog = match keep {
            Some(_) => target.catalog(*cluster)?,
            None => target.recent_catalog(*cluster, encryption.tag)?,
        };
        target.remove_abandoned_uploads(*cluster);
        // This comes first, because a full target may have room for the base afterwards.
        match self.prune(&catalog) {
            Ok(()) => self.prune_trouble.ended(),
            Err(failure) => {
                state.lock().failure_count += 1;
                self.prune_trouble.failed(format_args!("cannot prune: {failure}"));
            }
        }
        let own = catalog.of_key(encryption.tag);
        let newest = own.bases.iter().rfind(|base| before.needed_position <= own.reach(base));
        let newest = newest.map(|base| base.id);
        drop((own, catalog));
        self.note_base(newest.is_some(), before);
        if let Some(base) = newest.filter(|base| !self.is_outdated(*base)) {
            return Ok(base);
        }
        let base = self.take_base()?;
        self.note_base(true, before);
        Ok(base)
    }

    fn note_base(&self, has_base: bool, before: &State) {
        let mut state = self.archiver.state.lock();
        state.has_base = has_base && state.gap_count == before.gap_count;
        state.update_restorable();
    }

    fn is_outdated(&self, base: BaseId) -> bool {
        let read_position = self.archiver.state.lock().read_position;
        self.base_entries <= read_position.0.saturating_sub(base.position.0)
            || time::millis(self.base_interval) <= time::now_ms().abs_diff(base.begun_ms)
    }

    fn wait_for_next_review(&self, base: BaseId, before: &State) {
        let Archiver { cluster, target, keep, state, .. } = &*self.archiver;
        let shortest = keep.map_or(self.base_interval, |keep| keep.min(self.base_interval));
        let due = Instant::now() + (shortest / 2).min(REVIEW_INTERVAL_MAX);
        let mut checked = Instant::now();
        loop {
            pause(POLL_INTERVAL);
            let has_gap = state.lock().gap_count != before.gap_count;
            if has_gap || due <= Instant::now() || self.is_outdated(base) {
                return;
            }
            if self.check_interval <= checked.elapsed() {
                checked = Instant::now();
                // If the target fails, the uploader says so.
                if target.has_base(*cluster, base).is_ok_and(|has_base| !has_base) {
                    log(format_args!("the base at position {} is gone", base.position.0));
                    return;
                }
            }
        }
    }

    /// Deletes the objects that are not needed to restore any moment within the retention period
    /// (`--keep`). Does nothing without that option, or before the clocks have agreed on a time.
    fn prune(&self, catalog: &Catalog) -> Result<(), Failure> {
        let Archiver { cluster, target, encryption, keep, state, .. } = &*self.archiver;
        let Some((keep, clock)) = keep.zip(state.lock().clock) else { return Ok(()) };
        let now_ms = clock.wall_ms(Instant::now());
        let cutoff_ms = now_ms.saturating_sub(time::millis(keep));
        let Pruning { first, then } = Pruning::plan(catalog, encryption.tag, cutoff_ms, now_ms);
        let count = first.len() + then.len();
        target.delete(*cluster, first)?;
        target.delete(*cluster, then)?;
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
        let Archiver { cluster, encryption, addresses, .. } = &*self.archiver;
        let driver = new_driver(&addresses.lock(), &self.options)?;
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
        let Archiver { cluster, target, .. } = &*self.archiver;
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

fn is_last_part(object: &Object) -> bool {
    matches!(object.name, Name::Part(part) if part.is_last)
}
