//! The settings and credentials for S3. Amazon's crates find them where its own tools do: in
//! variables, in profiles, or in the role of a pod or machine.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials as _, SharedCredentialsProvider};
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use aws_smithy_types::checksum_config::RequestChecksumCalculation;
use aws_types::os_shim_internal::{Env, Fs};
use aws_types::service_config::ServiceConfigKey;
use http_body_util::BodyExt as _;
use hyper::Response;
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum};
use tokio::sync::Mutex;

use super::explain::with_causes;
use super::transport::{self, ColdFiles, Transport};
use crate::limits::{BUCKET_PAUSE_MAX, BUCKET_RETRY_TIME, BUCKET_TIMEOUT, RETRY_PAUSE};

/// The time for which credentials must still be valid when a request is signed with them.
const VALIDITY_MIN: Duration = BUCKET_RETRY_TIME.saturating_add(BUCKET_TIMEOUT);

/// Returns a builder with all settings but the bucket and the retries. It sends no request.
pub(super) async fn builder(cold_files: ColdFiles) -> Result<AmazonS3Builder, String> {
    // Files that cannot be parsed are reported if the credentials are looked for in them.
    let profile =
        aws_config::profile::load(&Fs::real(), &Env::real(), &Default::default(), None).await.ok();
    let in_profile = |name: &str| Some(profile.as_ref()?.get(name)?.to_owned());
    let ca_bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
    let ca_bundle = ca_bundle.map(PathBuf::from).or(in_profile("ca_bundle").map(PathBuf::from));
    let client = transport::client(ca_bundle.as_deref())?;

    let mut builder = AmazonS3Builder::from_env();
    // Amazon's crates would go on to the machine's role.
    if let Some(name) = std::env::var("AWS_PROFILE").ok().filter(|name| !name.is_empty())
        && profile.as_ref().is_some_and(|all| all.get_profile(&name).is_none())
        && builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none()
    {
        return Err(format!("AWS_PROFILE is {name}, but no file such as ~/.aws/config has it"));
    }
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region).or(in_profile("region"));
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let config = load_config(client.clone(), Region::new(region.clone())).await;
    let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
        .iter()
        .find_map(|key| builder.get_config_value(key))
        .or_else(|| endpoint_of_service(&config))
        .or(in_profile("endpoint_url"));
    if let Some(endpoint) = endpoint {
        if !reqwest::Url::parse(&endpoint).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
        {
            return Err(format!(
                "AWS_ENDPOINT_URL, or endpoint_url in the profile, is {endpoint}: expected \
                 https://HOST:PORT"
            ));
        }
        builder = builder.with_endpoint(endpoint);
    }
    // A bucket with Object Lock takes no upload without a checksum.
    if config.request_checksum_calculation() != Some(RequestChecksumCalculation::WhenRequired) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let source = config.credentials_provider().expect("there is a default chain");
    Ok(builder
        .with_region(region)
        .with_credentials(Arc::new(CachedCredentials { source, cached: Mutex::default() }))
        .with_http_connector(Transport::new(client, cold_files)))
}

async fn load_config(client: reqwest::Client, region: Region) -> SdkConfig {
    let http = http_client_fn(move |settings, _| {
        let timeout = settings.read_timeout().unwrap_or(BUCKET_TIMEOUT);
        SharedHttpConnector::new(Connector { client: client.clone(), timeout })
    });
    aws_config::defaults(BehaviorVersion::latest()).http_client(http).region(region).load().await
}

/// Returns the endpoint that the section `services` of the profile has for S3.
fn endpoint_of_service(config: &SdkConfig) -> Option<String> {
    let key = ServiceConfigKey::builder().service_id("S3").env("AWS_ENDPOINT_URL");
    config.service_config()?.load_config(key.profile("endpoint_url").build().ok()?)
}

/// The credentials for requests, which are fetched again before they expire.
#[derive(Debug)]
struct CachedCredentials {
    source: SharedCredentialsProvider,
    cached: Mutex<Option<Credentials>>,
}

impl CachedCredentials {
    /// Returns new credentials, or else the `old` ones while they last. A source that has worked
    /// before gets as much time as a bucket.
    async fn renew(&self, old: &Credentials) -> Result<Credentials, CredentialsError> {
        let began = Instant::now();
        loop {
            match self.source.provide_credentials().await {
                Err(_) if Some(SystemTime::now() + BUCKET_TIMEOUT) < old.expiry() => {
                    return Ok(old.clone());
                }
                Err(_) if began.elapsed() < BUCKET_RETRY_TIME => {
                    tokio::time::sleep(began.elapsed().clamp(RETRY_PAUSE, BUCKET_PAUSE_MAX)).await;
                }
                result => return result,
            }
        }
    }
}

#[async_trait]
impl CredentialProvider for CachedCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        let needed_until = SystemTime::now() + VALIDITY_MIN;
        let credentials = match &*cached {
            Some(old) if old.expiry().is_none_or(|expiry| needed_until < expiry) => old,
            Some(old) => {
                let renewed = self.renew(old).await.map_err(explain)?;
                cached.insert(renewed)
            }
            None => cached.insert(self.source.provide_credentials().await.map_err(explain)?),
        };
        Ok(Arc::new(AwsCredential {
            key_id: credentials.access_key_id().to_owned(),
            secret_key: credentials.secret_access_key().to_owned(),
            token: credentials.session_token().map(str::to_owned),
        }))
    }
}

fn explain(error: CredentialsError) -> object_store::Error {
    let why = match error {
        CredentialsError::CredentialsNotLoaded(_) => {
            "there are no credentials, and this machine has no role: set both AWS_ACCESS_KEY_ID \
             and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE to a profile that has them"
                .to_owned()
        }
        _ => match with_causes(&error) {
            why if why.contains("cargo feature") => {
                "a profile that logs in with SSO or a browser works only through another one with \
                 `credential_process = aws configure export-credentials --profile NAME`"
                    .to_owned()
            }
            why => why,
        },
    };
    object_store::Error::Generic { store: "S3", source: why.into() }
}

/// The HTTP client with which Amazon's crates fetch credentials.
#[derive(Clone, Debug)]
struct Connector {
    client: reqwest::Client,
    timeout: Duration,
}

impl Connector {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        let request = request.try_into_http1x()?;
        let request = request.map(|body| body.bytes().unwrap_or_default().to_vec());
        let mut request = reqwest::Request::try_from(request)?;
        *request.timeout_mut() = Some(self.timeout);
        let (head, body) = Response::from(self.client.execute(request).await?).into_parts();
        let body = SdkBody::from(body.collect().await?.to_bytes());
        Ok(Response::from_parts(head, body).try_into()?)
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let connector = self.clone();
        HttpConnectorFuture::new(async move {
            connector.send(request).await.map_err(ConnectorError::io)
        })
    }
}
