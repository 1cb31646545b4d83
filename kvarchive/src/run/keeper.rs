//! Takes bases, and prunes. It decides from a listing of the target, so the work of another
//! archiver counts, and an object that somebody has deleted is noticed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clerk::internal::{BackupPage, requests};

use super::trouble::Trouble;
use super::{Archiver, State, new_driver, pause};
use crate::catalog::Catalog;
use crate::catalog::prune::Pruning;
use crate::failure::{Exit, Failure};
use crate::limits::{
    BASE_ENTRIES_MAX, BASE_INTERVAL, BASE_RETRY_PAUSE_MAX, CONTENT_LEN, POLL_INTERVAL, RETRY_PAUSE,
    REVIEW_INTERVAL_MAX,
};
use crate::name::{BaseId, Name, Object, PartName};
use crate::object::{self, Content, Sealed};
use crate::options::RunArgs;
use crate::{log, time};

pub(super) struct Keeper {
    archiver: Arc<Archiver>,
    endpoints: Vec<String>,
    options: clerk::Options,
    keep: Option<Duration>,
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
            endpoints: args.endpoints.clone(),
            options,
            keep: args.keep,
            base_interval: args.base_interval.unwrap_or(by_default) * percent / 100,
            base_entries: BASE_ENTRIES_MAX * u64::from(percent) / 100,
            prune_trouble: Trouble::new("pruning works again"),
        }
    }

    /// Reviews the archive now and then, until the process ends.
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

    /// Prunes, takes a base if one is due, and returns the newest base.
    fn review(&mut self, before: &State) -> Result<BaseId, Failure> {
        let Archiver { cluster, target, encryption, state } = &*Arc::clone(&self.archiver);
        let catalog = target.catalog(*cluster)?;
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
        let shortest = self.keep.map_or(self.base_interval, |keep| keep.min(self.base_interval));
        let due = Instant::now() + (shortest / 2).min(REVIEW_INTERVAL_MAX);
        loop {
            pause(POLL_INTERVAL);
            let has_gap = self.archiver.state.lock().gap_count != before.gap_count;
            if has_gap || due <= Instant::now() || self.is_outdated(base) {
                return;
            }
        }
    }

    /// Deletes what `--keep` no longer needs. It goes by a time that the nodes have confirmed, so
    /// that one clock which is far ahead deletes nothing.
    fn prune(&self, catalog: &Catalog) -> Result<(), Failure> {
        let Archiver { cluster, target, encryption, state } = &*self.archiver;
        let Some((keep, now_ms)) = self.keep.zip(state.lock().agreed_ms) else { return Ok(()) };
        let cutoff_ms = now_ms.saturating_sub(time::millis(keep));
        let Pruning { first, then } = Pruning::plan(catalog, encryption.tag, cutoff_ms);
        let count = first.len() + then.len();
        target.delete(*cluster, first)?;
        target.delete(*cluster, then)?;
        if count > 0 {
            log(format_args!("pruned {count} objects from before {}", time::shown(cutoff_ms)));
        }
        Ok(())
    }

    /// Takes a base. After a failure it deletes the parts, so that attempts do not fill the target.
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

    /// Reads a base from the cluster and uploads it. `parts` gets each object that may be stored.
    fn upload_base(&self, parts: &mut Vec<Object>) -> Result<BaseId, Failure> {
        let Archiver { cluster, target, encryption, .. } = &*self.archiver;
        let failed = |error: &dyn std::fmt::Display| Exit::Refused.with_message(error.to_string());
        // The connection ends with this attempt, so the node frees what it has kept for it.
        let mut driver = new_driver(&self.endpoints, &self.options)?;
        let BackupPage { mut part, mut next } =
            driver.execute(requests::base()).map_err(|error| failed(&error))?;
        let base =
            BaseId { position: part.position, begun_ms: time::now_ms(), key: encryption.tag };
        let mut writer =
            backup::Writer::new(cluster.id, base.position, base.begun_ms, part.time_ms);
        let mut upload = |payload: Vec<u8>, is_last| {
            let number = u32::try_from(parts.len()).expect("a node's memory holds fewer parts");
            let name = Name::Part(PartName { base, number, is_last });
            let Sealed { object, bytes } =
                object::seal(*cluster, name, &Content { digest: None, payload }, encryption);
            parts.push(object);
            target.put(*cluster, object, &bytes.into())
        };
        let mut pending = Vec::new();
        loop {
            writer.push(&part.records, &mut pending).map_err(|error| failed(&error))?;
            while CONTENT_LEN <= pending.len() {
                let rest = pending.split_off(CONTENT_LEN);
                upload(std::mem::replace(&mut pending, rest), false)?;
            }
            let Some(request) = next else { break };
            BackupPage { part, next } = driver.execute(request).map_err(|error| failed(&error))?;
        }
        writer.finish(&mut pending).map_err(|error| failed(&error))?;
        upload(pending, true)?;
        Ok(base)
    }
}

fn is_last_part(object: &Object) -> bool {
    matches!(object.name, Name::Part(part) if part.is_last)
}
