//! Problems that are not visible in the recording.

use crate::cluster::Cluster;
use crate::cluster::local::node::Node;
use crate::exit::{Exit, Failure};

/// The problems that a run has found outside the linearizability check, such as diverged nodes or a
/// missed deadline.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) all: Vec<Finding>,
    /// Whether an error, such as an unreachable host, has ended a run on a deployed cluster early,
    /// so that the effects of its faults are unknown.
    pub(crate) is_cut_short: bool,
}

/// A reason why a run does not pass.
#[derive(PartialEq, Debug)]
pub(crate) struct Finding {
    /// The exit code of the run if this is its worst problem.
    pub(crate) exit: Exit,
    pub(crate) why: String,
}

impl Findings {
    pub(crate) fn push(&mut self, exit: Exit, why: String) {
        let finding = Finding { exit, why };
        // One cause, such as a lost host, can fail several steps of a run.
        if !self.all.contains(&finding) {
            self.all.push(finding);
        }
    }

    /// Adds a finding with this exit code for each of the messages.
    pub(crate) fn extend(&mut self, exit: Exit, messages: impl IntoIterator<Item = String>) {
        self.all.extend(messages.into_iter().map(|why| Finding { exit, why }));
    }

    /// Adds a violation for each of these messages.
    pub(crate) fn wrong(&mut self, why: impl IntoIterator<Item = String>) {
        self.extend(Exit::Violation, why);
    }

    /// Passes `outcome` through, except that a timeout (`Exit::Late`) is recorded as a finding and
    /// becomes `Ok(None)`. The run then goes on, because later checks may find something worse.
    pub(crate) fn late<T>(&mut self, outcome: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.exit == Exit::Late => {
                self.push(Exit::Late, failure.to_string());
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Returns the first failed assertion in the log of each kvnode that chaos has started.
pub(crate) fn bugs(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.local().map_or(&[][..], |local| local.nodes());
    let bug = |node: &Node| {
        let log = std::fs::read(&node.log_file).unwrap_or_default();
        let log = String::from_utf8_lossy_owned(log);
        log.lines()
            .find(|line| line.contains("this is a bug"))
            .map(|line| format!("{}: {line}", node.name))
    };
    nodes.iter().filter(|node| node.is_kvnode()).filter_map(bug).collect()
}
