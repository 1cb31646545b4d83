//! The URL of a bucket, and the client for it.

use std::sync::Arc;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use super::aws;
use super::explain::with_causes;
use super::transport::{self, ColdFiles, Transport};
use crate::limits::{BUCKET_PAUSE_MAX, BUCKET_RETRY_TIME};

/// A folder in a bucket.
pub(crate) struct Bucket {
    pub(super) service: Service,
    name: String,
    folder: Path,
}

/// The API by which a bucket is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Azure,
    Google,
}

impl Bucket {
    /// Parses a target. Returns `None` for a directory. Fails if the text is empty, or looks like a
    /// URL but is not that of a bucket.
    pub(crate) fn parse(text: &str) -> Result<Option<Bucket>, String> {
        let (service, place) = match text.split_once("://") {
            Some(("s3", place)) => (Service::S3, place),
            Some(("az", place)) => (Service::Azure, place),
            Some(("gs", place)) => (Service::Google, place),
            _ if text.is_empty() || text.split('/').next().is_some_and(|it| it.contains(':')) => {
                return Err("expected s3://BUCKET/FOLDER, az://CONTAINER/FOLDER, \
                            gs://BUCKET/FOLDER, or a directory"
                    .to_owned());
            }
            _ => return Ok(None),
        };
        let (name, folder) = place.split_once('/').unwrap_or((place, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_allowed) {
            return Err(
                "expected a bucket whose name has only letters, digits and . _ -".to_owned()
            );
        }
        let folder = Path::parse(folder).map_err(|error| error.to_string())?;
        Ok(Some(Bucket { service, name: name.to_owned(), folder }))
    }

    /// Returns a client for the folder, with the settings in the environment, and the endpoint or
    /// account that they name. Its listings add to `cold_files`.
    pub(super) async fn open(
        &self,
        cold_files: ColdFiles,
    ) -> Result<(Arc<dyn ObjectStore>, Option<String>), String> {
        let retry = RetryConfig {
            backoff: BackoffConfig { max_backoff: BUCKET_PAUSE_MAX, ..BackoffConfig::default() },
            max_retries: usize::MAX,
            retry_timeout: BUCKET_RETRY_TIME,
        };
        let failed = |error: object_store::Error| with_causes(&error);
        let mut server = None;
        let store: Arc<dyn ObjectStore> = match self.service {
            Service::S3 => {
                let builder = aws::builder(cold_files).await?.with_bucket_name(&self.name);
                server = builder.get_config_value(&AmazonS3ConfigKey::Endpoint);
                Arc::new(builder.with_retry(retry).build().map_err(failed)?)
            }
            Service::Azure => {
                let builder = MicrosoftAzureBuilder::from_env()
                    .with_http_connector(Transport::new(transport::client(None)?, cold_files))
                    .with_container_name(&self.name);
                server = builder.get_config_value(&AzureConfigKey::AccountName);
                Arc::new(builder.with_retry(retry).build().map_err(failed)?)
            }
            Service::Google => {
                let builder = GoogleCloudStorageBuilder::from_env()
                    .with_http_connector(Transport::new(transport::client(None)?, cold_files))
                    .with_bucket_name(&self.name);
                Arc::new(builder.with_retry(retry).build().map_err(failed)?)
            }
        };
        Ok((Arc::new(PrefixStore::new(store, self.folder.clone())), server))
    }

    /// Returns the URL of the folder, in one spelling.
    pub(super) fn url(&self) -> String {
        let scheme = match self.service {
            Service::S3 => "s3",
            Service::Azure => "az",
            Service::Google => "gs",
        };
        format!("{scheme}://{}/{}", self.name, self.folder)
    }
}
