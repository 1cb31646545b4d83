//! The place of an archive: a directory, or a folder in an S3 bucket. Its methods block, and
//! several threads may call them.

use std::collections::VecDeque;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::catalog::Catalog;
use crate::failure::{Exit, Failure};
use crate::limits::{DOWNLOAD_BYTES_MAX, DOWNLOADS_MAX, OBJECT_LEN_MAX};
use crate::name::{Cluster, Listed, Object};

/// The age at which the temporary file of an upload to a directory counts as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// An open directory or bucket.
pub(crate) struct Target {
    store: Arc<dyn ObjectStore>,
    /// The directory, or `None` for a bucket.
    directory: Option<PathBuf>,
    /// The name of the target in messages.
    pub(crate) shown: String,
    /// It is never dropped, because that would wait for an upload that hangs.
    pub(crate) runtime: &'static Runtime,
}

impl Target {
    /// Opens `s3://BUCKET/FOLDER`, with the settings in the `AWS_` variables, or a directory that
    /// exists. A bucket is not contacted yet.
    pub(crate) fn open(text: &str) -> Result<Target, Failure> {
        let place = text.strip_prefix("s3://");
        let store = match place {
            Some(place) => open_bucket(place),
            None if FilePath::new(text).is_dir() => open_directory(text),
            None => {
                return Err(
                    Exit::Target.with_message(format!("{text}: there is no such directory"))
                );
            }
        };
        let store = store.map_err(|why| Exit::Usage.with_message(format!("{text}: {why}")))?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(|error| Exit::Local.with_message(format!("cannot start a thread: {error}")))?;
        let directory = place.is_none().then(|| std::path::absolute(text).unwrap_or(text.into()));
        let shown = directory.as_ref().map(|path| format!("the directory {}", path.display()));
        Ok(Target {
            store,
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

    /// Returns the clusters that have a folder here.
    pub(crate) fn clusters(&self) -> Result<Vec<Cluster>, Failure> {
        let listed = self.runtime.block_on(self.store.list_with_delimiter(None));
        let folders = listed.map_err(|error| self.failure("list", &error))?.common_prefixes;
        Ok(folders.iter().filter_map(|folder| Cluster::parse(folder.as_ref())).collect())
    }

    /// Lists the folder of a cluster.
    pub(crate) fn catalog(&self, cluster: Cluster) -> Result<Catalog, Failure> {
        let found = self.store.list(Some(&cluster.to_string().into())).try_filter_map(|meta| {
            std::future::ready(Ok(Listed::parse(cluster, meta.location.as_ref(), meta.size)))
        });
        let listed: Result<Vec<Listed>, _> = self.runtime.block_on(found.try_collect());
        Ok(Catalog::new(cluster, listed.map_err(|error| self.failure("list", &error))?))
    }

    /// Stores an object durably. It appears whole or not at all.
    pub(crate) fn put(
        &self,
        cluster: Cluster,
        object: Object,
        bytes: &PutPayload,
    ) -> Result<(), Failure> {
        let path = object.path(cluster).into();
        let stored = self.runtime.block_on(self.store.put(&path, bytes.clone()));
        stored.map(drop).map_err(|error| self.failure("write to", &error))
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
    /// can. `object_store` names them `NAME#NUMBER`, and neither lists nor deletes them.
    pub(crate) fn remove_abandoned_uploads(&self, cluster: Cluster) {
        let Some(directory) = &self.directory else { return };
        let folders = ["base", "log"].map(|kind| directory.join(format!("{cluster}/{kind}")));
        for file in folders.iter().flat_map(std::fs::read_dir).flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let age = || file.metadata().ok()?.modified().ok()?.elapsed().ok();
            if (name.contains(".gz#") || name.contains(".age#")) && Some(ABANDONED_AFTER) < age() {
                let _ = std::fs::remove_file(file.path());
            }
        }
    }

    /// Begins to download objects, which arrive in this order.
    pub(crate) fn download(&self, cluster: Cluster, objects: Vec<Object>) -> Downloads<'_> {
        Downloads { target: self, cluster, waiting: objects.into(), running: VecDeque::new() }
    }

    fn failure(&self, doing: &str, error: &object_store::Error) -> Failure {
        let why = with_cause(error).replace('\n', " ");
        let why = if self.directory.is_none() { explain_s3(&why) } else { why };
        Exit::Target.with_message(format!("cannot {doing} {}: {why}", self.shown))
    }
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

/// Returns the message of an error together with its first cause, which `object_store` often omits.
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

fn open_bucket(place: &str) -> Result<Arc<dyn ObjectStore>, String> {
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
    /// Waits for the next object, or returns `None` after the last. Fails if the target does.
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
