//! The HTTP client beneath `object_store`, which sends each attempt at a request to a bucket.
//!
//! `object_store` repeats a request with back-off. This client notices silence, and reads the whole
//! response, so that a body that breaks off is repeated, too. All our requests can safely run
//! twice, so it reports each failure that may pass as one that the library repeats.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http_body_util::BodyExt as _;
use hyper::{Response, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::explain::{element, with_causes};
use crate::limits::{
    BUCKET_PAUSE_MAX, BUCKET_TIMEOUT, FOLDER_LISTING_LEN_MAX, RESPONSE_LEN_MAX, UPLOAD_RATES,
};
use crate::time::millis;
use crate::trouble::Trouble;

/// Returns an HTTP client that trusts the certificates in `ca_bundle`, or else those of the system.
pub(super) fn client(ca_bundle: Option<&Path>) -> Result<reqwest::Client, String> {
    let trusted = match ca_bundle {
        Some(path) => tls::certificates(path).map_err(|error| format!("the CA bundle {error}"))?,
        None => {
            // That library skips a certificate after a byte order mark.
            let file = std::env::var_os("SSL_CERT_FILE");
            let named = file.and_then(|file| tls::certificates(file.as_ref()).ok());
            [rustls_native_certs::load_native_certs().certs, named.unwrap_or_default()].concat()
        }
    };
    let tls = tls::web_config(trusted)
        .ok_or("No CA certificates were found: install ca-certificates, or set SSL_CERT_FILE")?;
    let name = concat!("kvarchive/", env!("CARGO_PKG_VERSION"));
    let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).user_agent(name);
    builder.http1_only().build().map_err(|error| with_causes(&error))
}

/// The names of the files that a listing under way has shown in an offline storage class.
/// `object_store` does not pass the class on.
#[derive(Clone, Default, Debug)]
pub(super) struct ColdFiles(Arc<Mutex<BTreeSet<String>>>);

impl ColdFiles {
    /// Returns whether this file is offline, and forgets it.
    pub(super) fn take(&self, name: &str) -> bool {
        self.0.lock().remove(name)
    }

    /// Notes the offline files in one page of a listing of S3 or Azure.
    fn note(&self, page: &str) {
        let of_s3 = page.split("<Contents>").filter_map(|file| {
            let is_cold = matches!(element(file, "StorageClass")?, "GLACIER" | "DEEP_ARCHIVE");
            element(file, "Key").filter(|_| is_cold)
        });
        let of_azure = page.split("<Blob>").skip(1).filter_map(|file| {
            element(file, "Name").filter(|_| element(file, "AccessTier") == Some("Archive"))
        });
        let names = of_s3.chain(of_azure).filter_map(|path| path.rsplit('/').next());
        self.0.lock().extend(names.map(str::to_owned));
    }
}

/// The connections to one bucket. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: reqwest::Client,
    cold_files: ColdFiles,
    /// The bytes per second that an upload is expected to reach. A bucket sends nothing until it
    /// has all of an upload, so a dead connection looks like a slow link.
    upload_rate: Arc<Mutex<u64>>,
    /// The length of the pages so far of the listing of one folder. `object_store` keeps them all.
    folder_len: Arc<Mutex<u64>>,
    trouble: Arc<Mutex<Trouble>>,
}

/// Why an attempt has brought no response.
enum Failed {
    /// Another attempt may succeed.
    ForNow(String),
    ForGood(String),
}

impl Transport {
    pub(super) fn new(client: reqwest::Client, cold_files: ColdFiles) -> Transport {
        Transport {
            client,
            cold_files,
            upload_rate: Arc::new(Mutex::new(*UPLOAD_RATES.end())),
            folder_len: Arc::default(),
            trouble: Arc::new(Mutex::new(Trouble::new("the bucket answers again"))),
        }
    }

    async fn attempt(&self, request: HttpRequest) -> Result<Response<Vec<u8>>, Failed> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let (head, mut body) = self.send(request).await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = timeout(BUCKET_TIMEOUT, body.frame()).await.map_err(|_| silent())? {
            bytes.extend_from_slice(&frame.map_err(broken)?.into_data().unwrap_or_default());
            if RESPONSE_LEN_MAX < bytes.len() as u64 {
                return Err(Failed::ForGood("its response is longer than any object".to_owned()));
            }
        }
        let text = || str::from_utf8(&bytes).unwrap_or_default();
        match (head.status, head.headers.get("x-amz-bucket-region")) {
            (StatusCode::OK, _) if query.contains("delimiter=") => {
                let is_continued =
                    query.contains("continuation-token=") || query.contains("marker=");
                let mut folder_len = self.folder_len.lock();
                *folder_len = bytes.len() as u64 + if is_continued { *folder_len } else { 0 };
                if FOLDER_LISTING_LEN_MAX < *folder_len {
                    let why = "it has too many other files: give the archive a folder of its own";
                    return Err(Failed::ForGood(why.to_owned()));
                }
            }
            (StatusCode::OK, _) if query.contains("list") => self.cold_files.note(text()),
            (StatusCode::MOVED_PERMANENTLY, Some(region)) => {
                let region = String::from_utf8_lossy(region.as_bytes());
                return Err(Failed::ForGood(format!("it is elsewhere: set AWS_REGION={region}")));
            }
            (StatusCode::BAD_REQUEST, _) if element(text(), "Code") == Some("RequestTimeout") => {
                return Err(Failed::ForNow("RequestTimeout".to_owned()));
            }
            _ => {}
        }
        Ok(Response::from_parts(head, bytes))
    }

    /// Sends a request, and waits for the head of the response.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failed> {
        let len = request.body().content_length() as u64;
        let rate = *self.upload_rate.lock();
        let began = Instant::now();
        let time_max = BUCKET_TIMEOUT + Duration::from_secs(len / rate);
        let response = timeout(time_max, HttpService::call(&self.client, request)).await;
        // A short request says little about the speed of the link.
        if *UPLOAD_RATES.start() * BUCKET_TIMEOUT.as_secs() < len {
            let reached = 1000 * len / millis(began.elapsed()).max(1);
            *self.upload_rate.lock() =
                (reached / 4).clamp(*UPLOAD_RATES.start(), *UPLOAD_RATES.end());
        }
        response.map_err(|_| silent())?.map_err(broken)
    }
}

fn silent() -> Failed {
    Failed::ForNow(format!("no answer within {} s", BUCKET_TIMEOUT.as_secs()))
}

fn broken(error: HttpError) -> Failed {
    let why = with_causes(&error).replace("HTTP error: ", "");
    if why.contains("invalid peer certificate") {
        Failed::ForGood(format!(
            "{why}. If the service has a private CA, name its file in AWS_CA_BUNDLE or SSL_CERT_FILE"
        ))
    } else if error.kind() == HttpErrorKind::InvalidRequest {
        Failed::ForGood(why)
    } else {
        Failed::ForNow(why)
    }
}

/// Returns whether `object_store` repeats a request that has got this status.
fn is_repeated(status: StatusCode) -> bool {
    status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT)
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let result = self.attempt(request).await;
        let mut trouble = self.trouble.lock();
        let mut repeat = |why: &dyn std::fmt::Display| {
            trouble.failed(format_args!("a request to {host} has failed, and is repeated: {why}"));
        };
        match result {
            Ok(response) => {
                if is_repeated(response.status()) {
                    let text = String::from_utf8_lossy(response.body());
                    repeat(&element(&text, "Code").unwrap_or(response.status().as_str()));
                } else {
                    trouble.ended_if_quiet_for(BUCKET_PAUSE_MAX);
                }
                Ok(response.map(Into::into))
            }
            Err(Failed::ForNow(why)) => {
                repeat(&why);
                Err(HttpError::new_boxed(HttpErrorKind::Request, format!("{host}: {why}").into()))
            }
            Err(Failed::ForGood(why)) => {
                Err(HttpError::new_boxed(HttpErrorKind::InvalidRequest, why.into()))
            }
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
