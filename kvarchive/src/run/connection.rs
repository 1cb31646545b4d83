//! An archiver's connections to its cluster.

use std::time::Duration;

use clerk::internal::{Driver, requests};
use clerk::{ClerkError, Reason, RefusedReason, Tried};
use raft::Index;

use super::pause;
use crate::failure::{Exit, Failure};
use crate::limits::RETRY_PAUSE;
use crate::log;
use crate::name::Cluster;
use crate::options::ArchiverArgs;
use crate::trouble::Trouble;

pub(super) fn load_tls(args: &ArchiverArgs) -> Result<Option<tls::Client>, Failure> {
    let [ca, cert, key] = [&args.tls_ca, &args.tls_cert, &args.tls_key]
        .map(|file| file.as_deref().or(args.tls.as_deref()));
    let tls = ca.map(|ca| tls::Client::load(ca, cert.zip(key))).transpose();
    tls.map_err(|error| Exit::Usage.with_message(error.to_string()))
}

/// Logs a warning now and once a day, as long as the archiver's certificate expires soon.
pub(super) async fn warn_before_expiry(tls: tls::Client) {
    let mut days = tokio::time::interval(Duration::from_hours(24));
    loop {
        days.tick().await;
        if let Some(warning) = tls.expiry_warning() {
            log(format_args!("warning: {warning}"));
        }
    }
}

pub(super) fn new_driver(
    endpoints: &[String],
    options: &clerk::Options,
) -> Result<Driver, Failure> {
    Driver::new(endpoints, options.clone())
        .map_err(|error| Exit::Local.with_message(error.to_string()))
}

/// Returns the identity and the present position of the cluster. If `is_patient`, it waits until
/// the cluster answers.
pub(super) fn find_cluster(
    endpoints: &[String],
    options: &clerk::Options,
    is_patient: bool,
) -> Result<(Cluster, Index), Failure> {
    let mut trouble = Trouble::new("the cluster answers");
    loop {
        // A client that has met a cluster before it had formed does not know its origin.
        let mut driver = new_driver(endpoints, options)?;
        match (driver.execute(requests::log(None)), driver.cluster_id().zip(driver.origin())) {
            (Ok(page), Some((id, origin))) => {
                trouble.ended();
                return Ok((Cluster { id, origin }, page.position));
            }
            (Ok(_), None) => {}
            (Err(error), _) => {
                fail_if_final(&error, is_patient)?;
                trouble.failed(format_args!("waiting for the cluster: {error}"));
            }
        }
        pause(RETRY_PAUSE);
    }
}

/// Fails if `error` means that the cluster will go on refusing this process. Unless `is_patient`,
/// it fails in any case.
pub(super) fn fail_if_final(error: &ClerkError, is_patient: bool) -> Result<(), Failure> {
    let message = match error {
        ClerkError::Denied { message } => format!("cannot read the log: {message}"),
        ClerkError::Refused { endpoints, .. } if endpoints.iter().any(is_of_other_cluster) => {
            format!(
                "{error}. If the cluster was restored or founded again, start the archiver again: \
                 it then writes to a new folder"
            )
        }
        ClerkError::Refused { .. } => error.to_string(),
        _ if is_patient => return Ok(()),
        _ => return Err(Exit::Target.with_message(format!("cannot read the log: {error}"))),
    };
    Err(Exit::Refused.with_message(message))
}

fn is_of_other_cluster(tried: &Tried) -> bool {
    matches!(tried.reason, Reason::Refused { reason: RefusedReason::WrongCluster, .. })
}
