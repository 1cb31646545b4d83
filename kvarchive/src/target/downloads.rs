//! Reads the objects of a target.

use std::collections::VecDeque;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt as _};
use tokio::task::JoinHandle;

use super::Target;
use super::explain::{self, Doing};
use crate::failure::Failure;
use crate::limits::{DOWNLOAD_BYTES_MAX, DOWNLOADS_MAX, OBJECT_LEN_MAX};
use crate::name::{Cluster, Object};
use crate::object::Fault;

impl Target {
    /// Returns a queue that downloads `objects`, and yields them in the given order.
    pub(crate) fn download(&self, cluster: Cluster, objects: Vec<Object>) -> Downloads<'_> {
        Downloads { target: self, cluster, waiting: objects.into(), running: VecDeque::new() }
    }

    /// Reads the last byte of an object, and returns the reason if this object cannot be read.
    /// Fails if the target refuses or fails.
    pub(crate) fn probe(&self, cluster: Cluster, object: Object) -> Result<Option<Fault>, Failure> {
        let range = Some(GetRange::Offset(object.len.saturating_sub(1)));
        let options = GetOptions { range, ..GetOptions::default() };
        let path = Path::from(object.path(cluster));
        let read = async { self.store.get_opts(&path, options).await?.bytes().await };
        let error = self.runtime.block_on(read).err();
        // A server may answer a range with status 200.
        let error = error.filter(|error| !error.to_string().contains("non-partial response"));
        error.map(|error| self.fault(&error)).transpose()
    }

    /// Returns why one object cannot be read. Fails if `error` is not that object's alone.
    fn fault(&self, error: &object_store::Error) -> Result<Fault, Failure> {
        match error {
            object_store::Error::NotFound { .. } => Ok(Fault::Missing),
            _ if explain::is_cold(error) => Ok(Fault::Cold),
            _ => Err(self.failure(Doing::Read, error)),
        }
    }
}

/// An object with its bytes, or with the reason why it cannot be read.
pub(crate) struct Downloaded {
    pub(crate) object: Object,
    pub(crate) bytes: Result<Vec<u8>, Fault>,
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
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(self.target.fault(&error)?),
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
