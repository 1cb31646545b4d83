//! Turns the failure of a request to a target into a message that names its cause.

use std::error::Error;

use super::bucket::Service;
use super::{Place, Target};
use crate::failure::{Exit, Failure};
use crate::limits::BUCKET_RETRY_TIME;

const CREDENTIALS: &str = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the profile";

/// The purpose of a request.
#[derive(Clone, Copy)]
pub(super) enum Doing {
    List,
    Read,
    Write,
    Delete,
}

impl Doing {
    fn verb(self) -> &'static str {
        match self {
            Doing::List => "list",
            Doing::Read => "read from",
            Doing::Write => "write to",
            Doing::Delete => "delete from",
        }
    }

    /// Returns the permission that S3 demands.
    fn permission(self) -> &'static str {
        match self {
            Doing::List => "s3:ListBucket",
            Doing::Read => "s3:GetObject",
            Doing::Write => "s3:PutObject",
            Doing::Delete => "s3:DeleteObject",
        }
    }
}

impl Target {
    pub(super) fn failure(&self, doing: Doing, error: &object_store::Error) -> Failure {
        let why = match &self.place {
            Place::Directory(_) => with_causes(error),
            Place::Bucket(bucket, _) => explain(&with_causes(error), bucket.service, doing),
        };
        Exit::Target.with_message(format!("cannot {} {}: {why}", doing.verb(), self.shown))
    }
}

/// Shortens the long message of a failed request to a bucket, and says what to check.
fn explain(message: &str, service: Service, doing: Doing) -> String {
    let repeated = match message.contains(" retries, ") {
        true => format!(", after attempts for up to {} s", BUCKET_RETRY_TIME.as_secs()),
        false => String::new(),
    };
    let Some(code) = element(message, "Code") else {
        // A URL may have a signature in its query.
        let why = message.split_once(" - ").filter(|(head, _)| head.contains("Error performing"));
        let why = why.map_or(message, |(_, why)| why);
        let why = why.trim_start_matches("Generic S3 error: ").trim_start_matches("HTTP error: ");
        return match service {
            _ if repeated.is_empty() => why.to_owned(),
            Service::S3 => format!("{why}{repeated}. Check AWS_ENDPOINT_URL and AWS_REGION"),
            _ => format!("{why}{repeated}"),
        };
    };
    let advice = match (code, service) {
        ("NoSuchBucket" | "ContainerNotFound", _) => "create the bucket first".to_owned(),
        ("RequestTimeTooSkewed", _) => "set this machine's clock".to_owned(),
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch", Service::S3) => CREDENTIALS.to_owned(),
        ("ExpiredToken" | "InvalidToken", Service::S3) => "renew AWS_SESSION_TOKEN".to_owned(),
        ("AuthorizationHeaderMalformed", Service::S3)
            if let Some(it) = element(message, "Region") =>
        {
            format!("set AWS_REGION={it}")
        }
        _ => {
            let said = element(message, "Message").unwrap_or_default().trim_end_matches('.');
            match (code, service) {
                ("AccessDenied", Service::S3) => {
                    format!("{said}. The credentials need {}", doing.permission())
                }
                _ => format!("{said}{repeated}"),
            }
        }
    };
    format!("{code}: {advice}")
}

/// Returns whether a download has failed because its object is in an offline storage class.
pub(super) fn is_cold(error: &object_store::Error) -> bool {
    matches!(element(&with_causes(error), "Code"), Some("InvalidObjectState" | "BlobArchived"))
}

/// Returns the content of the first XML element with this name in `text`.
pub(super) fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}

/// Returns the message of an error in one line, with those of its causes that it omits.
pub(super) fn with_causes(error: &dyn Error) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |error| (*error).source()) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message.replace('\n', " ")
}
