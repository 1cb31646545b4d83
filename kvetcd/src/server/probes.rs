//! The health probes of etcd: `/health`, and `/livez` and `/readyz` with their single checks.

use hyper::{StatusCode, Uri};
use serde_json::json;
use tonic::Status;

use super::exchange::{JSON, Response, whole_response};
use crate::api::cluster::{check_read, has_alarm};
use crate::users::User;

#[derive(Clone, Copy)]
enum Check {
    /// The check passes whenever the gateway answers.
    Passes,
    Read {
        stale: bool,
    },
}

/// The checks of `/livez`. None asks the cluster, because restarting a gateway cannot repair that.
const LIVE: &[(&str, Check)] = &[("serializable_read", Check::Passes)];

/// The checks of `/readyz`. A gateway is no learner and has no data, and a node that finds its own
/// data corrupted stops.
const READY: &[(&str, Check)] = &[
    ("data_corruption", Check::Passes),
    ("non_learner", Check::Passes),
    ("linearizable_read", Check::Read { stale: false }),
    ("serializable_read", Check::Read { stale: true }),
];

/// Answers a probe, or returns `None` if `uri` names none. `own` is the gateway's own user.
pub(super) async fn probe(own: &User, uri: &Uri) -> Option<Response> {
    let options = Vec::from_iter(uri.query().unwrap_or_default().split('&'));
    let mut segments = uri.path().splitn(3, '/').skip(1);
    let (all, only) = match (segments.next()?, segments.next()) {
        ("health", None) => return Some(health(own, &options).await),
        ("livez", only) => (LIVE, only),
        ("readyz", only) => (READY, only),
        _ => return None,
    };
    let is_excluded = |name| options.iter().any(|one| one.strip_prefix("exclude=") == Some(name));
    let checks = match only {
        Some(only) => vec![*all.iter().find(|(name, _)| *name == only)?],
        None => all.iter().copied().filter(|(name, _)| !is_excluded(*name)).collect(),
    };
    let is_verbose = options.iter().any(|one| one.split('=').next() == Some("verbose"));
    Some(run_checks(own, checks, is_verbose).await)
}

/// Runs checks until one fails. The response lists them if one does, or if `is_verbose`.
async fn run_checks(own: &User, checks: Vec<(&str, Check)>, is_verbose: bool) -> Response {
    let mut lines = String::new();
    for (name, check) in checks {
        if let Check::Read { stale } = check
            && let Err(error) = check_read(own, stale).await
        {
            lines += &format!("[-]{name} failed: {}\n", Status::from(error).message());
            return whole_response(StatusCode::SERVICE_UNAVAILABLE, "text/plain", lines);
        }
        lines += &format!("[+]{name} ok\n");
    }
    let text = if is_verbose { lines + "ok\n" } else { "ok\n".to_owned() };
    whole_response(StatusCode::OK, "text/plain", text)
}

async fn health(own: &User, options: &[&str]) -> Response {
    let is_full = has_alarm(&own.gateway) && !options.contains(&"exclude=NOSPACE");
    let reason = match check_read(own, options.contains(&"serializable=true")).await {
        Ok(()) if is_full => "ALARM NOSPACE".to_owned(),
        Ok(()) => return whole_response(StatusCode::OK, JSON, r#"{"health":"true","reason":""}"#),
        Err(error) => Status::from(error).message().to_owned(),
    };
    let text = json!({ "health": "false", "reason": reason }).to_string();
    whole_response(StatusCode::SERVICE_UNAVAILABLE, JSON, text)
}
