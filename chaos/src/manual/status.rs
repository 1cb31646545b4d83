//! The status of a cluster as JSON, which `chaos status` prints or formats.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::health::Health;
use crate::exit::Failure;

/// Builds the JSON for `chaos status`: the nodes, with their roles and terms from `health`, and the
/// active faults.
pub(super) fn describe(cluster: &mut Cluster, health: &Health) -> Result<Value, Failure> {
    let faults = cluster.faults_with_effects()?;
    let states = cluster.node_states();
    let layout = cluster.layout();
    let endpoints = &cluster.monitor().contact.endpoints;
    let mut nodes = Vec::new();
    for (at, (state, health)) in states.iter().zip(&health.nodes).enumerate() {
        let mut node = json!(state);
        node["name"] = json!(layout.names[at]);
        node["client_addr"] = json!(endpoints[at]);
        node["role"] = json!(health.role);
        node["term"] = json!(health.term);
        node["applied_index"] = json!(health.applied_index);
        node["commit_index"] = json!(health.commit_index);
        nodes.push(node);
    }
    let system = cluster.monitor().runner().map_or("kvraft", |it| &it.deployment.system.name);
    Ok(json!({
        "nodes": nodes, "headline": health.headline, "verdict": health.verdict,
        "leader": health.leader, "faults": faults, "endpoints": endpoints.join(","),
        "backend": cluster.backend(), "clients": layout.names[layout.clients()], "system": system,
    }))
}
