//! The warning of `status` and `doctor` about a node's certificate.

use std::time::{SystemTime, UNIX_EPOCH};

use wire::NodeStatus;

const DAY_S: u64 = 24 * 60 * 60;

/// From 30 days before the certificate expires.
pub(crate) fn warning(node: &NodeStatus) -> Option<String> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    match node.setup?.certificate_until_s?.saturating_sub(now_s) {
        0 => Some("others refuse its certificate; its log says why".to_owned()),
        left_s => (left_s < 30 * DAY_S).then(|| format!("its certificate expires in {} days", left_s / DAY_S)),
    }
}
