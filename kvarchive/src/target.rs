//! Access to the *target*: the directory, or folder in a bucket, that holds an archive. Its methods
//! block, and several threads may call them.

mod aws; // the settings and credentials for S3
mod bucket; // opens a bucket
mod downloads; // reads objects
mod explain; // says why a request has failed
mod identity; // how the cluster knows a target
mod listing; // makes a catalog, in bounded memory
mod transport; // sends the requests to a bucket

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use bucket::Bucket;
use cli::{NewFile, PostponedSignals, UNFINISHED};
pub(crate) use downloads::{Downloaded, Downloads};
use explain::Doing;
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use listing::Budget;
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use transport::ColdFiles;

use crate::catalog::prune::Pruning;
use crate::failure::{Exit, Failure};
use crate::name::{Cluster, Object};

/// The age at which the temporary file of an upload to a directory counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The name of a marker file in a cluster's folder. It means that the cluster has lost entries
/// which the archive holds, and no archiver starts for that cluster while it exists.
pub(crate) const ROLLED_BACK_FILE: &str = "rolled-back";

/// The directory or bucket that holds an archive, opened for reading and writing.
pub(crate) struct Target {
    store: Arc<dyn ObjectStore>,
    place: Place,
    cold_files: ColdFiles,
    budget: Budget,
    /// The text that has last identified a directory, or nothing.
    id_text: Mutex<Vec<u8>>,
    /// The name of the directory or bucket, as messages show it.
    pub(crate) shown: String,
    /// The Tokio runtime for the storage's I/O and the archiver's background tasks. It is leaked,
    /// because dropping it would wait for an upload that hangs.
    pub(crate) runtime: &'static Runtime,
}

enum Place {
    Directory(PathBuf),
    /// A bucket, with the address or account of its service if the settings name one.
    Bucket(Bucket, Option<String>),
}

impl Target {
    /// Opens the URL of a bucket, with the settings in the environment, or a directory that exists.
    /// A bucket is not contacted yet.
    pub(crate) fn open(text: &str) -> Result<Target, Failure> {
        let unusable = |why: String| Exit::Usage.with_message(format!("{text}: {why}"));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .on_thread_start(PostponedSignals::leave_to_other_threads)
            .enable_all()
            .build()
            .map_err(|error| Exit::Local.with_message(format!("cannot start a thread: {error}")))?;
        let runtime = &*Box::leak(Box::new(runtime));
        let cold_files = ColdFiles::default();
        let (store, place, shown) = match Bucket::parse(text).map_err(unusable)? {
            Some(bucket) => {
                let (store, server) =
                    runtime.block_on(bucket.open(cold_files.clone())).map_err(unusable)?;
                (store, Place::Bucket(bucket, server), text.to_owned())
            }
            None if FilePath::new(text).is_dir() => {
                let path = std::path::absolute(text).unwrap_or(text.into());
                let shown = format!("the directory {}", path.display());
                (open_directory(text).map_err(unusable)?, Place::Directory(path), shown)
            }
            None if FilePath::new(text).is_file() => {
                let why = "this is a file, not an archive's directory. `kvcli load` reads a backup";
                return Err(unusable(why.to_owned()));
            }
            None => {
                let message = format!("{text}: there is no such directory");
                return Err(Exit::Target.with_message(message));
            }
        };
        let budget = Budget::of_process();
        Ok(Target { store, place, cold_files, budget, id_text: Mutex::default(), shown, runtime })
    }

    /// Opens a target like [`Target::open`], but creates a missing directory, for this user alone.
    pub(crate) fn create(text: &str) -> Result<Target, Failure> {
        if let Ok(None) = Bucket::parse(text) {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(text);
            created.map_err(|error| {
                Exit::Target.with_message(format!("cannot create {text}: {error}"))
            })?;
        }
        Target::open(text)
    }

    /// Uploads `bytes` as `object`, durably and atomically.
    pub(crate) fn put(
        &self,
        cluster: Cluster,
        object: Object,
        bytes: &PutPayload,
    ) -> Result<(), Failure> {
        if let Place::Directory(directory) = &self.place {
            let path = directory.join(object.path(cluster));
            return write_file(&path, bytes).map_err(|error| {
                let why = format!("{}: {error}", path.display());
                Exit::Target.with_message(format!("cannot write to {}: {why}", self.shown))
            });
        }
        let path = object.path(cluster).into();
        let stored = self.runtime.block_on(self.store.put(&path, bytes.clone()));
        stored.map(drop).map_err(|error| self.failure(Doing::Write, &error))
    }

    /// Creates the file [`ROLLED_BACK_FILE`] in the folder of `cluster`, so that no archiver starts
    /// for that cluster.
    pub(crate) fn mark_rolled_back(&self, cluster: Cluster) -> Result<(), Failure> {
        let path = format!("{cluster}/{ROLLED_BACK_FILE}").into();
        let text = "No archiver writes to this folder while this file exists.\n";
        let stored = self.runtime.block_on(self.store.put(&path, text.into()));
        stored.map(drop).map_err(|error| self.failure(Doing::Write, &error))
    }

    /// Deletes the objects of a pruning, in its order.
    pub(crate) fn prune(&self, cluster: Cluster, pruning: Pruning) -> Result<(), Failure> {
        self.delete(cluster, pruning.first)?;
        self.delete(cluster, pruning.then)
    }

    /// Deletes objects, in any order. Another archiver may have deleted them already.
    pub(crate) fn delete(&self, cluster: Cluster, objects: Vec<Object>) -> Result<(), Failure> {
        let paths = stream::iter(objects).map(move |object| Ok(object.path(cluster).into()));
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = self.runtime.block_on(results.next()) {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failure(Doing::Delete, &error)),
            }
        }
        Ok(())
    }

    /// Removes the temporary files that killed archivers have left in a directory, as far as it
    /// can. Only file systems such as NFS have any, and the archives of 0.4.0, as `NAME#NUMBER`.
    pub(crate) fn remove_abandoned_uploads(&self, cluster: Cluster) {
        let Place::Directory(directory) = &self.place else { return };
        let folders = ["base", "log"].map(|kind| directory.join(format!("{cluster}/{kind}")));
        for file in folders.iter().flat_map(std::fs::read_dir).flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let age = || file.metadata().ok()?.modified().ok()?.elapsed().ok();
            let is_temporary =
                name.ends_with(UNFINISHED) || name.contains(".gz#") || name.contains(".age#");
            if is_temporary && Some(ABANDONED_AFTER) < age() {
                let _ = std::fs::remove_file(file.path());
            }
        }
    }
}

/// Writes an object to a directory, and creates its folders. `object_store` would leave a part of
/// the file behind if the process were killed.
fn write_file(path: &FilePath, bytes: &PutPayload) -> std::io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().skip(1).take_while(|folder| !folder.exists()));
    for folder in missing.into_iter().rev() {
        std::fs::create_dir_all(folder)?;
        std::fs::File::open(folder.join(".."))?.sync_all()?;
    }
    NewFile::replace(path, &bytes.iter().map(|part| &part[..]).collect_vec().concat(), 0o666)
}

fn open_directory(path: &str) -> Result<Arc<dyn ObjectStore>, String> {
    let store = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    Ok(Arc::new(store.with_fsync(true)))
}
