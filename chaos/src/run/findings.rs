//! Problems that are not visible in the history.

use crate::cluster::node::Node;
use crate::exit::{Exit, Failure};

/// The exit code and the text of each problem.
#[derive(Debug, Default)]
pub(crate) struct Findings(pub(crate) Vec<(Exit, String)>);

impl Findings {
    /// Adds violations.
    pub(crate) fn wrong(&mut self, why: impl IntoIterator<Item = String>) {
        self.0.extend(why.into_iter().map(|why| (Exit::Violation, why)));
    }

    /// Records a missed deadline, so that the run goes on: the history may show something worse.
    /// Other errors are not the cluster's and are returned.
    pub(crate) fn late<T>(&mut self, outcome: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.exit == Exit::Late => {
                self.0.push((Exit::Late, failure.to_string()));
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Failed assertions in the logs of the nodes.
pub(crate) fn bugs(nodes: &[Node]) -> Vec<String> {
    let bug = |node: &Node| {
        let log = std::fs::read(&node.log_file).unwrap_or_default();
        let log = String::from_utf8_lossy(&log).into_owned();
        log.lines()
            .find(|line| line.contains("this is a bug"))
            .map(|line| format!("{}: {line}", node.name))
    };
    nodes.iter().filter(|node| node.is_kvnode()).filter_map(bug).collect()
}
