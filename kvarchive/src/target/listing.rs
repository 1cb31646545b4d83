//! Lists the objects of a target, in bounded memory.

use std::collections::BTreeSet;

use bytesize::ByteSize;
use futures_util::StreamExt as _;
use raft::Index;

use super::explain::Doing;
use super::{ROLLED_BACK_FILE, Target};
use crate::catalog::{Base, Catalog};
use crate::failure::{Exit, Failure};
use crate::limits::{LISTED_OBJECT_BYTES, LISTING_MEMORY_PARTS, LOG_OBJECT_TIME_MAX};
use crate::name::{Cluster, KeyTag, Listed, Object};
use crate::time::millis;

/// The memory that the listing of one cluster may take.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    bytes: u64,
}

impl Budget {
    pub(super) fn of_process() -> Budget {
        let memory_bytes = cli::memory_limit().map_or(u64::MAX, |(bytes, _)| bytes);
        Budget { bytes: memory_bytes / LISTING_MEMORY_PARTS }
    }
}

/// The objects of one cluster that have been listed so far.
#[derive(Clone)]
struct Listing {
    cluster: Cluster,
    listed: Vec<Listed>,
    cold: BTreeSet<Object>,
    /// The memory that is charged for them. Foreign files count too, so that every listing ends.
    bytes: u64,
}

impl Listing {
    fn new(cluster: Cluster) -> Listing {
        Listing { cluster, listed: Vec::new(), cold: BTreeSet::new(), bytes: 0 }
    }

    fn into_catalog(self) -> Catalog {
        let mut catalog = Catalog::new(self.cluster, self.listed);
        catalog.cold = self.cold;
        catalog
    }
}

impl Target {
    /// Returns the clusters that have a folder in this archive.
    pub(crate) fn clusters(&self) -> Result<Vec<Cluster>, Failure> {
        let listed = self.runtime.block_on(self.store.list_with_delimiter(None));
        let folders = listed.map_err(|error| self.failure(Doing::List, &error))?.common_prefixes;
        Ok(folders.iter().filter_map(|folder| Cluster::parse(folder.as_ref())).collect())
    }

    /// Returns whether the folder of `cluster` has the file [`ROLLED_BACK_FILE`]. It lists the
    /// folder, because an archiver may lack the permission to read files.
    pub(crate) fn is_marked_rolled_back(&self, cluster: Cluster) -> Result<bool, Failure> {
        let folder = cluster.to_string().into();
        let listed = self.runtime.block_on(self.store.list_with_delimiter(Some(&folder)));
        let files = listed.map_err(|error| self.failure(Doing::List, &error))?.objects;
        Ok(files.iter().any(|file| file.location.filename() == Some(ROLLED_BACK_FILE)))
    }

    /// Lists all archived objects of `cluster`, and returns them as a catalog.
    pub(crate) fn catalog(&self, cluster: Cluster) -> Result<Catalog, Failure> {
        self.catalog_from(cluster, Index(0))
    }

    /// Returns a catalog of the objects whose names begin with the position `first` or a later one.
    pub(crate) fn catalog_from(&self, cluster: Cluster, first: Index) -> Result<Catalog, Failure> {
        let mut listing = Listing::new(cluster);
        self.list("base", first, &mut listing)?;
        self.list("log", first, &mut listing)?;
        Ok(listing.into_catalog())
    }

    /// Returns a catalog with all bases of `cluster`, but only the recent log objects, to save
    /// time.
    ///
    /// The log object that spans the newest base for `key` begins before it. So the log is listed
    /// from an earlier base, which is older by `LOG_OBJECT_TIME_MAX`. The whole log is listed if
    /// there is no such base, or if no log object begins at or after it.
    pub(crate) fn recent_catalog(&self, cluster: Cluster, key: KeyTag) -> Result<Catalog, Failure> {
        let mut listing = Listing::new(cluster);
        self.list("base", Index(0), &mut listing)?;
        let bases = listing.clone().into_catalog().bases;
        let newest = bases.iter().rfind(|base| base.id.key == key).or(bases.last());
        let is_well_before = |base: &&Base| {
            newest.is_some_and(|newest| {
                base.id.position < newest.id.position
                    && base.id.begun_ms + millis(LOG_OBJECT_TIME_MAX) <= newest.id.begun_ms
            })
        };
        let first = bases.iter().rfind(is_well_before).map_or(Index(0), |base| base.id.position);
        let part_count = listing.listed.len();
        self.list("log", first, &mut listing)?;
        if listing.listed.len() == part_count && first != Index(0) {
            self.list("log", Index(0), &mut listing)?;
        }
        Ok(listing.into_catalog())
    }

    /// Adds to `listing` the objects in its cluster's subfolder `folder`, which is `base` or `log`,
    /// whose names begin with the position `first` or a later one.
    fn list(&self, folder: &str, first: Index, listing: &mut Listing) -> Result<(), Failure> {
        let prefix = format!("{}/{folder}", listing.cluster);
        let offset = format!("{prefix}/{:016}", first.0);
        let mut files = self.store.list_with_offset(Some(&prefix.into()), &offset.into());
        while let Some(file) = self.runtime.block_on(files.next()) {
            let file = file.map_err(|error| self.failure(Doing::List, &error))?;
            let is_cold = self.cold_files.take(file.location.filename().unwrap_or_default());
            let listed = Listed::parse(listing.cluster, file.location.as_ref(), file.size);
            match &listed {
                Some(Listed::Intact(object)) if is_cold => _ = listing.cold.insert(*object),
                Some(Listed::Damaged { path, .. }) => listing.bytes += path.len() as u64,
                _ => {}
            }
            listing.listed.extend(listed);
            listing.bytes += LISTED_OBJECT_BYTES;
            if self.budget.bytes < listing.bytes {
                return Err(self.too_many_objects(listing.cluster));
            }
        }
        Ok(())
    }

    fn too_many_objects(&self, cluster: Cluster) -> Failure {
        Exit::Config.with_message(format!(
            "{} lists more objects for cluster {cluster} than the {} that fit into {} of memory. \
             Give kvarchive more memory, at least to prune the archive",
            self.shown,
            self.budget.bytes / LISTED_OBJECT_BYTES,
            ByteSize(self.budget.bytes * LISTING_MEMORY_PARTS),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{CLUSTER, KEY, base, log};

    #[test]
    fn a_recent_catalog_lists_the_log_from_a_base_well_before_the_newest_or_else_the_whole_log() {
        let dir = tempfile::tempdir().unwrap();
        let Ok(target) = Target::open(dir.path().to_str().unwrap()) else { panic!("no target") };
        let recent_log = |new_objects: &[Object]| {
            for object in new_objects {
                assert!(target.put(CLUSTER, *object, &"x".into()).is_ok());
            }
            let Ok(catalog) = target.recent_catalog(CLUSTER, KEY) else { panic!("no listing") };
            Vec::from_iter(catalog.log.iter().map(|object| object.name.after.0))
        };
        assert_eq!(recent_log(&[base(5, 5), log(0, 10, 10), log(10, 20, 20)]), [0, 10]);
        assert_eq!(recent_log(&[base(15, 1500)]), [10]);
        // Two archivers have taken their bases within one log object.
        assert_eq!(recent_log(&[base(16, 1501)]), [10]);
        assert_eq!(recent_log(&[log(20, 21, 21), base(17, 1502)]), [10, 20]);
        // The end of the log is needed even if it lies before both of the newest bases.
        assert_eq!(recent_log(&[base(25, 2500), base(26, 3500)]), [0, 10, 20]);
        assert_eq!(recent_log(&[log(25, 30, 30)]), [25]);
    }

    #[test]
    fn a_listing_beyond_the_memory_for_it_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let Ok(mut target) = Target::open(dir.path().to_str().unwrap()) else { panic!("none") };
        target.budget = Budget { bytes: 2 * LISTED_OBJECT_BYTES };
        let exits = [base(5, 5), log(0, 10, 10), log(10, 20, 20)].map(|object| {
            assert!(target.put(CLUSTER, object, &"x".into()).is_ok());
            target.catalog(CLUSTER).err().map(|failure| failure.exit)
        });
        assert_eq!(exits, [None, None, Some(Exit::Config)]);
    }
}
