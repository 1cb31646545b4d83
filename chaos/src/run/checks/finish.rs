//! The checks after the last fault: the nodes must converge to the same state, and every key is
//! read once more, through the leader and on every node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use checker::{Call, Op, Outcome};
use clerk::{Clerk, ClerkError, LeaseId, Range};

use super::findings::Findings;
use crate::cluster::Cluster;
use crate::cluster::active::Until;
use crate::cluster::health::Contact;
use crate::exit::{Exit, Failure};
use crate::fault::target::Target;
use crate::fault::{Fault, ProcessFault};
use crate::interrupt::Interrupt;
use crate::report::records::Coverage;
use crate::run::CONVERGE_MAX;
use crate::run::clients::perform::{now_ns, perform, scan};
use crate::run::plan::Step;
use crate::run::plan::scenario::Scenario;

/// The timeout of a request when all faults are healed.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How the nodes are restarted before the final reads, which then show whether they still hold
/// every acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::run) enum Restart {
    /// All nodes are killed and restarted at once.
    All,
    /// The nodes are killed and restarted one at a time, so that the cluster keeps its majority.
    OneByOne,
    /// No node is restarted, because this is a run without faults on a deployed cluster, or because
    /// the cluster must keep its majority and has fewer than three voters.
    None,
}

impl Restart {
    pub(in crate::run) fn of(scenario: &Scenario, steps: &[Step]) -> Restart {
        let scope = &scenario.scope;
        if scope.is_deployed && steps.is_empty() {
            Restart::None
        } else if !scope.keeps_majority {
            Restart::All
        } else if scope.layout.voters >= 3 {
            Restart::OneByOne
        } else {
            Restart::None
        }
    }

    /// Restarts the nodes, and waits until the cluster is healthy. After Ctrl-C or SIGTERM, it
    /// fails instead of killing another node.
    pub(in crate::run) fn perform(
        self,
        cluster: &mut Cluster,
        interrupt: &Interrupt,
    ) -> Result<(), Failure> {
        let names = cluster.layout().node_names().iter();
        let targets = match self {
            Restart::All => vec![Target::All],
            Restart::OneByOne => names.map(|name| Target::Named(vec![name.clone()])).collect(),
            Restart::None => Vec::new(),
        };
        for target in targets {
            let whom = if target == Target::All { "all nodes".into() } else { target.to_string() };
            interrupt.check()?;
            cluster.turn()?;
            cluster.check_running()?;
            let restart = Fault::Process(ProcessFault::Restart, target);
            cluster.inject(&restart, Until::Planned(Duration::ZERO)).map_err(|failure| {
                // Another node may have become unfit meanwhile.
                let exit =
                    if failure.exit == Exit::Inconclusive { Exit::Late } else { failure.exit };
                exit.with_message(failure)
            })?;
            cluster.wait_healthy(CONVERGE_MAX).map_err(|failure| {
                failure.exit.with_message(format!("after the final restart of {whom}: {failure}"))
            })?;
        }
        Ok(())
    }

    /// Adds durability to the report's lists of checked and unchecked properties. `is_complete`
    /// says whether the checks at the end of the run could all be made, and `happened` has the
    /// faults that were injected.
    pub(in crate::run) fn cover(
        self,
        is_complete: bool,
        happened: &[Step],
        coverage: &mut Coverage,
    ) {
        let why = if is_complete { "" } else { INCOMPLETE };
        let survive = "whether acknowledged writes survive";
        let of_all = format!("{survive} a kill and restart of all nodes");
        match self {
            Restart::All => coverage.add(is_complete, format!("{of_all}{why}")),
            Restart::OneByOne => {
                let of_each = format!("{survive} a kill and restart of one node after the other");
                coverage.add(is_complete, format!("{of_each}{why}"));
                coverage.add_not_checked(format!("{of_all} at once: that needs --allow-outage"));
            }
            Restart::None => {
                coverage.add_not_checked(format!("{of_all}: chaos has restarted none"))
            }
        }
        if happened.iter().any(|step| step.fault.kind() == sim::names::POWER_CUT) {
            coverage.add(is_complete, format!("{survive} the power cuts of this run{why}"));
        } else {
            coverage.add_not_checked(format!(
                "{survive} a power failure: a kill does not lose unsynced data"
            ));
        }
    }
}

/// The suffix of an entry in the report's list of unchecked properties, if the reason is that the
/// final checks were cut short.
pub(in crate::run) const INCOMPLETE: &str = ": the final checks could not be completed";

/// Access to the keys that a run has used in a kvraft cluster, for the reads, writes and
/// comparisons after the last fault.
pub(in crate::run) struct Keys<'a> {
    pub(in crate::run) contact: &'a Contact,
    /// The prefix of all keys of the run. It is empty if the run has the cluster to itself.
    pub(in crate::run) prefix: &'a str,
    /// The instant from which the timestamps of recorded operations are counted.
    pub(in crate::run) start: Instant,
}

type Items = Vec<(Vec<u8>, Vec<u8>)>;

impl Keys<'_> {
    /// Waits until every lease of the run has expired, so that no key expires while the final
    /// states are compared.
    pub(in crate::run) fn wait_for_leases(&self) -> Result<(), Failure> {
        let began = Instant::now();
        let clerk = self.clerk()?;
        loop {
            let leases = self.leases(&clerk).map_err(|error| {
                Exit::Late
                    .with_message(format!("after the last fault, leases cannot be listed: {error}"))
            })?;
            let Some((remaining_ms, lease)) = leases.into_iter().max() else { return Ok(()) };
            if began.elapsed() > CONVERGE_MAX {
                return Err(Exit::Late.with_message(format!(
                    "lease {lease} did not expire within {CONVERGE_MAX:?}, although nobody renewed it"
                )));
            }
            // sleeps because a lease is deleted only when its TTL has passed
            std::thread::sleep(Duration::from_millis(remaining_ms.clamp(10, 1_000)));
        }
    }

    /// Returns the remaining milliseconds and the id of each lease of the run. In a cluster shared
    /// with other clients, it finds only the leases that have a key below the run's prefix.
    fn leases(&self, clerk: &Clerk) -> Result<Vec<(u64, LeaseId)>, ClerkError> {
        if self.prefix.is_empty() {
            return Ok(clerk.leases()?.iter().map(|it| (it.remaining_ms, it.lease)).collect());
        }
        let records: Vec<_> = clerk.scan(Range::prefix(self.prefix))?.collect::<Result<_, _>>()?;
        Ok(records
            .iter()
            .filter_map(|it| Some((it.remaining_ms.unwrap_or(0), it.lease?)))
            .collect())
    }

    /// Puts the new key `name` to check that the healed cluster accepts writes, and adds a finding
    /// if it does not. Returns the operation, with `name` as its client.
    pub(in crate::run) fn write_one(
        &self,
        name: &str,
        found: &mut Findings,
    ) -> Result<Op, Failure> {
        let key = format!("{}{name}", self.prefix).into_bytes();
        let call = Call::Put { key, value: b"acknowledged".into() };
        let mut op = Op::new(name, call.clone(), now_ns(self.start));
        perform(&self.clerk()?, &call, CONVERGE_MAX).close(&mut op, now_ns(self.start));
        if !matches!(op.outcome, Outcome::Ok(_)) {
            found.push(Exit::Late, "after the last fault, no write succeeds".into());
        }
        Ok(op)
    }

    /// Waits until the nodes have converged, and adds a violation if their digests or the keys of
    /// the run differ.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if the nodes could not be compared.
    pub(in crate::run) fn compare_nodes(
        &self,
        cluster: &mut Cluster,
        found: &mut Findings,
    ) -> Result<(), Failure> {
        found.wrong(cluster.converge(CONVERGE_MAX)?.differ);
        let range = Range::prefix(self.prefix);
        let truth = state("all nodes", self.contact, range.clone())?;
        for (node, name) in cluster.layout().node_names().iter().enumerate() {
            let state = state(name, &self.contact.only(node), range.clone().with_stale(true))?;
            if state == truth {
                continue;
            }
            let place = match truth.iter().zip(&state).find(|(a, b)| a != b) {
                Some(((key, _), _)) => format!("first at key {}", String::from_utf8_lossy(key)),
                None => format!("its number of keys is {}, not {}", state.len(), truth.len()),
            };
            found.wrong([format!("{name} has a different state than the leader: {place}")]);
        }
        Ok(())
    }

    /// Reads every key that occurs in `ops`, and adds the reads to `reads`. Fails at the first key
    /// that cannot be read.
    pub(in crate::run) fn read_all(&self, ops: &[Op], reads: &mut Vec<Op>) -> Result<(), Failure> {
        self.read_within(TIMEOUT, ops, reads)
    }

    fn read_within(
        &self,
        timeout: Duration,
        ops: &[Op],
        reads: &mut Vec<Op>,
    ) -> Result<(), Failure> {
        let clerk = self.clerk()?;
        let keys: BTreeSet<&[u8]> = ops.iter().flat_map(|op| op.call.keys()).collect();
        for key in keys {
            let call = Call::Get { key: key.to_vec() };
            let mut op = Op::new("final", call.clone(), now_ns(self.start));
            let ended = perform(&clerk, &call, timeout);
            if let Some(error) = ended.local {
                return Err(Exit::Io.with_message(error));
            }
            ended.close(&mut op, now_ns(self.start));
            let is_ok = matches!(op.outcome, Outcome::Ok(_));
            reads.push(op);
            if !is_ok {
                let key = String::from_utf8_lossy(key);
                return Err(Exit::Late.with_message(format!(
                    "after the last fault, key {key} cannot be read at {}",
                    self.contact.endpoints.join(", ")
                )));
            }
        }
        Ok(())
    }

    fn clerk(&self) -> Result<Clerk, Failure> {
        self.contact.clerk(TIMEOUT).map_err(|error| Exit::Io.with_message(error))
    }
}

/// Reads the keys and values in `range` through `contact`. `source` names the node or nodes that
/// are asked, for the error message.
fn state(source: &str, contact: &Contact, range: Range) -> Result<Items, Failure> {
    let (_, state) = contact.clerk(TIMEOUT).and_then(|it| scan(&it, range)).map_err(|error| {
        Exit::Late.with_message(format!("after the last fault, a scan of {source} fails: {error}"))
    })?;
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_final_read_is_reported_and_stays_in_the_recording() {
        let ops = [Op::new(1, Call::Get { key: b"city".into() }, 0)];
        let mut reads = Vec::new();
        // No process listens on this port.
        let contact = Contact::plain(vec!["127.0.0.1:1".to_owned()]);
        let keys = Keys { contact: &contact, prefix: "", start: Instant::now() };
        let timeout = Duration::from_millis(50);
        let failure = keys.read_within(timeout, &ops, &mut reads).expect_err("nobody answers");
        assert_eq!((failure.exit, reads.len()), (Exit::Late, 1));
        assert!(failure.to_string().contains("key city cannot be read"), "{failure}");
    }
}
