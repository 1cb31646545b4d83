//! Access to the *target*: the directory, or folder in an S3 bucket, that holds an archive. Its
//! methods block, and several threads may call them.

use std::collections::VecDeque;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cli::{NewFile, PostponedSignals, UNFINISHED};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig};
use raft::Index;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::catalog::Catalog;
use crate::failure::{Exit, Failure};
use crate::limits::{
    BUCKET_TIMEOUT, DOWNLOAD_BYTES_MAX, DOWNLOADS_MAX, OBJECT_LEN_MAX, UPLOAD_TIMEOUT_MAX,
};
use crate::name::{BaseId, Cluster, KeyTag, Listed, Object};

/// The age at which the temporary file of an upload to a directory counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The name of a marker file in a cluster's folder. It means that the cluster has lost entries
/// which the archive holds, and no archiver starts for that cluster while it exists.
pub(crate) const ROLLED_BACK_FILE: &str = "rolled-back";

/// The directory or S3 bucket that holds an archive, opened for reading and writing.
pub(crate) struct Target {
    store: Arc<dyn ObjectStore>,
    /// A second client for the same storage as `store`, with a longer read timeout. Uploads need
    /// it, because a bucket sends nothing until it has received all their bytes.
    upload_store: Arc<dyn ObjectStore>,
    /// The directory, or `None` for a bucket.
    directory: Option<PathBuf>,
    /// The name of the directory or bucket, as messages show it.
    pub(crate) shown: String,
    /// The Tokio runtime for the storage's I/O and the archiver's background tasks. It is leaked,
    /// because dropping it would wait for an upload that hangs.
    pub(crate) runtime: &'static Runtime,
}

impl Target {
    /// Opens `s3://BUCKET/FOLDER`, with the settings in the `AWS_` variables, or a directory that
    /// exists. A bucket is not contacted yet.
    pub(crate) fn open(text: &str) -> Result<Target, Failure> {
        let place = text.strip_prefix("s3://");
        if place.is_none() && !FilePath::new(text).is_dir() {
            return Err(Exit::Target.with_message(format!("{text}: there is no such directory")));
        }
        let open = |silence_max| {
            let opened = match place {
                Some(place) => open_bucket(place, silence_max),
                None => open_directory(text),
            };
            opened.map_err(|why| Exit::Usage.with_message(format!("{text}: {why}")))
        };
        let store = open(BUCKET_TIMEOUT)?;
        let upload_store = open(UPLOAD_TIMEOUT_MAX)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .on_thread_start(PostponedSignals::leave_to_other_threads)
            .enable_all()
            .build()
            .map_err(|error| Exit::Local.with_message(format!("cannot start a thread: {error}")))?;
        let directory = place.is_none().then(|| std::path::absolute(text).unwrap_or(text.into()));
        let shown = directory.as_ref().map(|path| format!("the directory {}", path.display()));
        Ok(Target {
            store,
            upload_store,
            directory,
            shown: shown.unwrap_or(text.to_owned()),
            runtime: Box::leak(Box::new(runtime)),
        })
    }

    /// Opens a target like [`Target::open`], but creates a missing directory, for this user alone.
    pub(crate) fn create(text: &str) -> Result<Target, Failure> {
        if !text.starts_with("s3://") {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(text);
            created.map_err(|error| {
                Exit::Target.with_message(format!("cannot create {text}: {error}"))
            })?;
        }
        Target::open(text)
    }

    /// Returns the clusters that have a folder in this archive.
    pub(crate) fn clusters(&self) -> Result<Vec<Cluster>, Failure> {
        let listed = self.runtime.block_on(self.store.list_with_delimiter(None));
        let folders = listed.map_err(|error| self.failure("list", &error))?.common_prefixes;
        Ok(folders.iter().filter_map(|folder| Cluster::parse(folder.as_ref())).collect())
    }

    /// Lists all archived objects of `cluster`, and returns them as a catalog.
    pub(crate) fn catalog(&self, cluster: Cluster) -> Result<Catalog, Failure> {
        let bases = self.list(cluster, "base", Index(0))?;
        let log = self.list(cluster, "log", Index(0))?;
        Ok(Catalog::new(cluster, bases.into_iter().chain(log)))
    }

    /// Returns a catalog with all bases of `cluster`, but only the recent log objects, to save
    /// time.
    ///
    /// The log is listed from the second newest position that has a base encrypted for `key`,
    /// because the log object that spans the newest base begins before it. The whole log is listed
    /// if there is no such position, or if no log object begins at or after it.
    pub(crate) fn recent_catalog(&self, cluster: Cluster, key: KeyTag) -> Result<Catalog, Failure> {
        let bases = self.list(cluster, "base", Index(0))?;
        let own = Catalog::new(cluster, bases.clone()).of_key(key);
        let positions = own.bases.iter().rev().map(|base| base.id.position);
        let Some(first) = positions.dedup().nth(1) else { return self.catalog(cluster) };
        let log = self.list(cluster, "log", first)?;
        if log.is_empty() {
            return self.catalog(cluster);
        }
        Ok(Catalog::new(cluster, bases.into_iter().chain(log)))
    }

    /// Returns whether a base still has all its parts.
    pub(crate) fn has_base(&self, cluster: Cluster, id: BaseId) -> Result<bool, Failure> {
        let catalog = Catalog::new(cluster, self.list(cluster, "base", id.position)?);
        Ok(catalog.bases.iter().any(|base| base.id == id))
    }

    /// Lists the objects in a cluster's subfolder `folder`, which is `base` or `log`, whose names
    /// begin with the position `first` or a later one.
    fn list(&self, cluster: Cluster, folder: &str, first: Index) -> Result<Vec<Listed>, Failure> {
        let prefix = format!("{cluster}/{folder}");
        let offset = format!("{prefix}/{:016}", first.0);
        let found = self.store.list_with_offset(Some(&prefix.into()), &offset.into());
        let listed = found.try_filter_map(|meta| {
            std::future::ready(Ok(Listed::parse(cluster, meta.location.as_ref(), meta.size)))
        });
        self.runtime.block_on(listed.try_collect()).map_err(|error| self.failure("list", &error))
    }

    /// Uploads `bytes` as `object`, durably and atomically.
    ///
    /// An upload to a bucket that takes too long is repeated with twice the time, because a dead
    /// connection looks the same as a slow link.
    pub(crate) fn put(
        &self,
        cluster: Cluster,
        object: Object,
        bytes: &PutPayload,
    ) -> Result<(), Failure> {
        if let Some(directory) = &self.directory {
            let path = directory.join(object.path(cluster));
            return write_file(&path, bytes).map_err(|error| {
                let why = format!("{}: {error}", path.display());
                Exit::Target.with_message(format!("cannot write to {}: {why}", self.shown))
            });
        }
        let path = object.path(cluster).into();
        let mut timeout = BUCKET_TIMEOUT;
        loop {
            let upload = self.upload_store.put(&path, bytes.clone());
            match self.runtime.block_on(async { tokio::time::timeout(timeout, upload).await }) {
                Ok(stored) => {
                    return stored.map(drop).map_err(|error| self.failure("write to", &error));
                }
                Err(_) => crate::log(format_args!(
                    "{} has not taken {} bytes within {} s: trying again",
                    self.shown,
                    object.len,
                    timeout.as_secs()
                )),
            }
            timeout = (2 * timeout).min(UPLOAD_TIMEOUT_MAX);
        }
    }

    /// Creates the file [`ROLLED_BACK_FILE`] in the folder of `cluster`, so that no archiver starts
    /// for that cluster.
    pub(crate) fn mark_rolled_back(&self, cluster: Cluster) -> Result<(), Failure> {
        let path = format!("{cluster}/{ROLLED_BACK_FILE}").into();
        let text = "No archiver writes to this folder while this file exists.\n";
        let stored = self.runtime.block_on(self.store.put(&path, text.into()));
        stored.map(drop).map_err(|error| self.failure("write to", &error))
    }

    /// Returns whether the folder of `cluster` has the file [`ROLLED_BACK_FILE`]. It lists the
    /// folder, because an archiver may lack the permission to read files.
    pub(crate) fn is_marked_rolled_back(&self, cluster: Cluster) -> Result<bool, Failure> {
        let folder = cluster.to_string().into();
        let listed = self.runtime.block_on(self.store.list_with_delimiter(Some(&folder)));
        let files = listed.map_err(|error| self.failure("list", &error))?.objects;
        Ok(files.iter().any(|file| file.location.filename() == Some(ROLLED_BACK_FILE)))
    }

    /// Deletes objects, in any order. Another archiver may have deleted them already.
    pub(crate) fn delete(&self, cluster: Cluster, objects: Vec<Object>) -> Result<(), Failure> {
        let paths = stream::iter(objects).map(move |object| Ok(object.path(cluster).into()));
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = self.runtime.block_on(results.next()) {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failure("delete from", &error)),
            }
        }
        Ok(())
    }

    /// Removes the temporary files that killed archivers have left in a directory, as far as it
    /// can. Only file systems such as NFS have any, and the archives of 0.4.0, as `NAME#NUMBER`.
    pub(crate) fn remove_abandoned_uploads(&self, cluster: Cluster) {
        let Some(directory) = &self.directory else { return };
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

    /// Returns a queue that downloads `objects`, and yields them in the given order.
    pub(crate) fn download(&self, cluster: Cluster, objects: Vec<Object>) -> Downloads<'_> {
        Downloads { target: self, cluster, waiting: objects.into(), running: VecDeque::new() }
    }

    fn failure(&self, doing: &str, error: &object_store::Error) -> Failure {
        let why = with_cause(error).replace('\n', " ");
        let why = if self.directory.is_none() { explain_s3(&why) } else { why };
        Exit::Target.with_message(format!("cannot {doing} {}: {why}", self.shown))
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

/// Shortens the long message of a failed request to a bucket, and says what to check.
fn explain_s3(message: &str) -> String {
    let code = message.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    let credentials = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    match code.map(|(code, _)| code) {
        Some(code @ "NoSuchBucket") => format!("{code}: create the bucket first"),
        Some(code @ ("InvalidAccessKeyId" | "SignatureDoesNotMatch")) => {
            format!("{code}: {credentials}")
        }
        Some(code @ "AccessDenied") => format!("{code}: {credentials}, and that they allow this"),
        Some(_) => message.to_owned(),
        // Without credentials, those of a cloud machine's role are looked for at this address.
        None if message.contains("//169.254.169.254/") => {
            format!("there are no credentials, and this machine has no role: {credentials}")
        }
        None => {
            format!("{message}. Check AWS_ENDPOINT_URL and AWS_REGION, and that the service is up")
        }
    }
}

/// Returns the message of an error together with its root cause, which `object_store` often omits.
fn with_cause(error: &object_store::Error) -> String {
    let message = error.to_string();
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |e| e.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    if message.contains(&cause) { message } else { format!("{message}: {cause}") }
}

fn open_directory(path: &str) -> Result<Arc<dyn ObjectStore>, String> {
    let store = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    Ok(Arc::new(store.with_fsync(true)))
}

/// Opens `BUCKET/FOLDER`. A request fails if the bucket sends nothing for `silence_max`.
fn open_bucket(place: &str, silence_max: Duration) -> Result<Arc<dyn ObjectStore>, String> {
    let (bucket, folder) = place.split_once('/').unwrap_or((place, ""));
    if bucket.is_empty()
        || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    {
        return Err(
            "expected s3://BUCKET/FOLDER, with letters, digits and . _ - in BUCKET".to_owned()
        );
    }
    let folder = Path::parse(folder).map_err(|error| error.to_string())?;
    #[expect(deprecated, reason = "it is the library that our other connections use")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    // The archiver repeats a failed upload by itself, and a reader should soon hear of a failure.
    let retry_timeout = Duration::from_secs(10);
    let retry = RetryConfig { max_retries: 5, retry_timeout, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    // By default a whole request may take 30 s, in which a slow link carries no large object.
    for (key, time) in [
        (ClientConfigKey::Timeout, Duration::from_secs(24 * 3600)),
        (ClientConfigKey::ReadTimeout, silence_max),
    ] {
        builder =
            builder.with_config(AmazonS3ConfigKey::Client(key), format!("{}s", time.as_secs()));
    }
    let endpoints = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    if let Some(endpoint) = endpoints.iter().find_map(|key| builder.get_config_value(key)) {
        let url = reqwest::Url::parse(&endpoint).ok();
        builder = match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => builder,
            Some("http") => builder.with_allow_http(true),
            _ => return Err(format!("AWS_ENDPOINT_URL is {endpoint}: expected https://HOST:PORT")),
        };
    }
    let store = builder.build().map_err(|error| with_cause(&error))?;
    Ok(Arc::new(PrefixStore::new(store, folder)))
}

/// An object with its bytes, which are `None` if it has disappeared since the listing.
pub(crate) struct Downloaded {
    pub(crate) object: Object,
    pub(crate) bytes: Option<Vec<u8>>,
}

/// Objects that are downloaded a few at a time, ahead of their use.
pub(crate) struct Downloads<'a> {
    target: &'a Target,
    cluster: Cluster,
    waiting: VecDeque<Object>,
    running: VecDeque<Download>,
}

struct Download {
    object: Object,
    task: JoinHandle<object_store::Result<Vec<u8>>>,
}

impl Downloads<'_> {
    /// Waits for the next object, or returns `None` after the last. Fails if the directory or
    /// bucket cannot be read.
    pub(crate) fn next(&mut self) -> Result<Option<Downloaded>, Failure> {
        self.start_more();
        let Some(Download { object, task }) = self.running.pop_front() else { return Ok(None) };
        let bytes = match self.target.runtime.block_on(task).expect("a panic ends the process") {
            Ok(bytes) => Some(bytes),
            Err(object_store::Error::NotFound { .. }) => None,
            Err(error) => return Err(self.target.failure("read from", &error)),
        };
        self.start_more();
        Ok(Some(Downloaded { object, bytes }))
    }

    fn start_more(&mut self) {
        while self.running.len() < DOWNLOADS_MAX
            && self.running.iter().map(|download| download.object.len).sum::<u64>()
                < DOWNLOAD_BYTES_MAX
            && let Some(object) = self.waiting.pop_front()
        {
            let store = Arc::clone(&self.target.store);
            let path = Path::from(object.path(self.cluster));
            let task = self.target.runtime.spawn(async move {
                let found = store.get(&path).await?;
                // It was replaced after the listing. Without bytes it counts as damaged.
                if OBJECT_LEN_MAX < found.meta.size {
                    return Ok(Vec::new());
                }
                Ok(found.bytes().await?.into())
            });
            self.running.push_back(Download { object, task });
        }
    }
}

impl Drop for Downloads<'_> {
    fn drop(&mut self) {
        for download in &self.running {
            download.task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{CLUSTER, KEY, base, log};

    #[test]
    fn a_recent_catalog_lists_the_log_from_the_second_newest_base_on_or_else_the_whole_log() {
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
        assert_eq!(recent_log(&[base(15, 15)]), [10]);
        // The end of the log is needed even if it lies before both of the newest bases.
        assert_eq!(recent_log(&[base(25, 25)]), [0, 10]);
        assert_eq!(recent_log(&[log(20, 30, 30)]), [20]);
    }
}
