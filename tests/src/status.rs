//! The parsed output of `kvcli status -o json`.

use serde_json::Value;

/// The status of a cluster.
#[derive(Clone, Debug)]
pub struct Status(pub Value);

impl Status {
    /// Returns the cluster's overall health, such as `healthy`, `degraded`, `no-quorum`, `forming`
    /// or `unreachable`.
    pub fn verdict(&self) -> &str {
        self.0["verdict"].as_str().unwrap_or("no verdict")
    }

    /// Returns the status of one node.
    ///
    /// # Panics
    ///
    /// Panics if the status has no valid list of nodes.
    pub fn node(&self, name: &str) -> &Value {
        let nodes = self.0["nodes"].as_array().expect("nodes");
        nodes.iter().find(|node| node["name"] == name).unwrap_or(&Value::Null)
    }

    /// Returns a number in the status of a node; `None` if the node does not answer.
    ///
    /// # Panics
    ///
    /// Panics if the status has no valid list of nodes.
    pub fn number(&self, name: &str, field: &str) -> Option<u64> {
        self.node(name)[field].as_u64()
    }

    /// Returns all nodes that claim to be the leader, with their terms.
    ///
    /// # Panics
    ///
    /// Panics if the status has no valid list of nodes.
    pub fn leaders(&self) -> Vec<(String, u64)> {
        let nodes = self.0["nodes"].as_array().expect("nodes");
        let leaders =
            nodes.iter().filter(|node| node["role"] == "leader" && node["reachable"] == true);
        leaders
            .map(|node| {
                (
                    node["name"].as_str().expect("a name").to_owned(),
                    node["term"].as_u64().expect("a term"),
                )
            })
            .collect()
    }

    /// Returns the highest term among the nodes that answer.
    ///
    /// # Panics
    ///
    /// Panics if the status has no valid list of nodes.
    pub fn term(&self) -> u64 {
        let nodes = self.0["nodes"].as_array().expect("nodes");
        nodes.iter().filter_map(|node| node["term"].as_u64()).max().unwrap_or(0)
    }
}
