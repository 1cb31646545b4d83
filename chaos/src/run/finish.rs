//! The checks after the last fault: the nodes must converge to the same state, and every key is
//! read once more, through the leader and on every node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use checker::{Call, Op, Outcome};
use clerk::{Clerk, ClerkError, Options, Range};

use super::findings::Findings;
use super::perform::{now_ns, perform, scan};
use crate::cluster::Cluster;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::report::records::Coverage;

/// The timeout of a request when all faults are healed.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until every lease has expired, so that no key expires while the final states are compared.
pub(crate) fn wait_for_leases(endpoints: &[String], limit: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    let clerk = clerk(endpoints).map_err(|error| Exit::Io.with_message(error))?;
    loop {
        let leases = clerk.leases().map_err(|error| {
            Exit::Late.with_message(format!(
                "all faults are healed, but leases cannot be listed: {error}"
            ))
        })?;
        let Some(last) = leases.iter().max_by_key(|status| status.remaining_ms) else {
            return Ok(());
        };
        if began.elapsed() > limit {
            return Err(Exit::Late.with_message(format!(
                "lease {} did not expire within {limit:?}, although nobody renewed it",
                last.lease
            )));
        }
        // sleeps because a lease is deleted only when its TTL has passed
        std::thread::sleep(Duration::from_millis(last.remaining_ms.clamp(10, 1_000)));
    }
}

/// Puts the new key `name` to check that the healed cluster accepts writes, and adds a finding if
/// it does not. Returns the operation, with `name` as its client.
pub(crate) fn write_one(
    name: &str,
    endpoints: &[String],
    start: Instant,
    found: &mut Findings,
) -> Result<Op, Failure> {
    let call = Call::Put { key: name.into(), value: b"acknowledged".into() };
    let clerk = clerk(endpoints).map_err(|error| Exit::Io.with_message(error))?;
    let mut op = Op::new(name, call.clone(), now_ns(start));
    perform(&clerk, &call, super::CONVERGE_MAX).close(&mut op, now_ns(start));
    if !matches!(op.outcome, Outcome::Ok(_)) {
        found.push(Exit::Late, "all faults are healed, but no write succeeds".into());
    }
    Ok(op)
}

/// Kills all nodes at once, and waits until they are back. The final reads then show whether they
/// still hold every acknowledged write.
pub(crate) fn restart_all(cluster: &mut Cluster, limit: Duration) -> Result<(), Failure> {
    cluster.turn()?;
    cluster.check_running()?;
    cluster.inject(&Fault::parse(&["restart", "all"]).expect("our own words"), None)?;
    cluster.wait_healthy(limit).map(drop).map_err(|failure| {
        failure.exit.with_message(format!("after the final restart of all nodes: {failure}"))
    })
}

/// Adds durability and the equality of the nodes' data to the report's lists of checked and
/// unchecked properties. `is_complete` says whether the checks at the end of the run could all be
/// made.
pub(crate) fn cover(is_complete: bool, is_kvraft: bool, coverage: &mut Coverage) {
    let why = if is_complete { "" } else { ": the final checks could not be completed" };
    let survive = "whether acknowledged writes survive";
    coverage.add(is_complete, format!("{survive} a kill and restart of all nodes{why}"));
    coverage
        .add_not_checked(format!("{survive} a power failure: a kill does not lose unsynced data"));
    let why = if is_kvraft { why } else { ": chaos can only compare kvraft's nodes" };
    coverage.add(why.is_empty(), format!("whether all nodes end with the same data{why}"));
}

/// Makes the final checks of a run: waits until the nodes have converged, reads every key, compares
/// the data of all nodes, and writes a new key. Returns the operations that it has made, for the
/// linearizability check.
pub(crate) fn finish(
    cluster: &mut Cluster,
    ops: &[Op],
    endpoints: &[String],
    start: Instant,
    converges_in: Option<Duration>,
    found: &mut Findings,
) -> Result<Vec<Op>, Failure> {
    let converged = converges_in.map(|limit| cluster.converge(limit)).transpose();
    let converged = found.late(converged)?.flatten();
    let have_converged = converged.is_some();
    found.wrong(converged.and_then(|converged| converged.differ));
    let mut reads = Vec::new();
    let read = read_all(ops, endpoints, TIMEOUT, start, &mut reads);
    found.late(read)?;
    // Nodes that have not converged have different states; that is reported already.
    if have_converged
        && let Some(truth) = found.late(state("all nodes", endpoints, Consistency::Linearizable))?
    {
        for (node, address) in cluster.nodes().iter().zip(endpoints) {
            let Some(state) =
                found.late(state(&node.name, std::slice::from_ref(address), Consistency::Stale))?
            else {
                continue;
            };
            if state != truth {
                let key = truth
                    .iter()
                    .zip(&state)
                    .find(|(a, b)| a != b)
                    .map(|((key, _), _)| String::from_utf8_lossy(key).into_owned());
                let place = key.map_or(
                    format!("its number of keys is {}, not {}", state.len(), truth.len()),
                    |key| format!("first at key {key}"),
                );
                found.wrong([format!(
                    "{} has a different state than the leader: {place}",
                    node.name
                )]);
            }
        }
        reads.push(write_one("final", endpoints, start, found)?);
    }
    Ok(reads)
}

/// Reads every key that occurs in `ops`, and adds the reads to `reads`. Fails at the first key that
/// cannot be read.
fn read_all(
    ops: &[Op],
    endpoints: &[String],
    timeout: Duration,
    start: Instant,
    reads: &mut Vec<Op>,
) -> Result<(), Failure> {
    let clerk = clerk(endpoints).map_err(|error| Exit::Io.with_message(error))?;
    let keys: BTreeSet<&[u8]> = ops.iter().flat_map(|op| op.call.keys()).collect();
    for key in keys {
        let call = Call::Get { key: key.to_vec() };
        let mut op = Op::new("final", call.clone(), now_ns(start));
        let ended = perform(&clerk, &call, timeout);
        if let Some(error) = ended.local {
            return Err(Exit::Io.with_message(error));
        }
        ended.close(&mut op, now_ns(start));
        let is_ok = matches!(op.outcome, Outcome::Ok(_));
        reads.push(op);
        if !is_ok {
            let key = String::from_utf8_lossy(key);
            return Err(Exit::Late.with_message(format!(
                "all faults are healed, but key {key} cannot be read at {}",
                endpoints.join(", ")
            )));
        }
    }
    Ok(())
}

/// Whether a scan shows the leader's state, or that of the node that is asked.
#[derive(Clone, Copy, PartialEq)]
enum Consistency {
    Linearizable,
    Stale,
}

type Items = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns all keys and values of `source`: the cluster, or one node.
fn state(source: &str, endpoints: &[String], consistency: Consistency) -> Result<Items, Failure> {
    let stale = consistency == Consistency::Stale;
    let read = || scan(&clerk(endpoints)?, Range::default().with_stale(stale));
    let (_, state) = read().map_err(|error| {
        Exit::Late
            .with_message(format!("all faults are healed, but a scan of {source} fails: {error}"))
    })?;
    Ok(state)
}

fn clerk(endpoints: &[String]) -> Result<Clerk, ClerkError> {
    Clerk::new(endpoints, Options::default().with_timeout(TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_final_read_is_reported_and_stays_in_the_recording() {
        let ops = [Op::new(1, Call::Get { key: b"city".into() }, 0)];
        let mut reads = Vec::new();
        // No process listens on this port.
        let endpoints = ["127.0.0.1:1".to_owned()];
        let timeout = Duration::from_millis(50);
        let failure = read_all(&ops, &endpoints, timeout, Instant::now(), &mut reads)
            .expect_err("nobody answers");
        assert_eq!((failure.exit, reads.len()), (Exit::Late, 1));
        assert!(failure.to_string().contains("key city cannot be read"), "{failure}");
    }
}
