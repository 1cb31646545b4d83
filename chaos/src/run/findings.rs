//! Problems that are not visible in the recording.

use crate::cluster::node::Node;
use crate::exit::{Exit, Failure};

/// The problems that a run has found besides those in its recording.
#[derive(Debug, Default)]
pub(crate) struct Findings(pub(crate) Vec<(Exit, String)>);

impl Findings {
    /// Adds a violation for each of these messages.
    pub(crate) fn wrong(&mut self, why: impl IntoIterator<Item = String>) {
        self.0.extend(why.into_iter().map(|why| (Exit::Violation, why)));
    }

    /// Turns a missed deadline in `outcome` into a finding and `None`, so that the run goes on: the
    /// recording may show something worse. Other errors are not the cluster's and are returned.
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

/// Returns the first failed assertion in the log of each kvnode.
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
