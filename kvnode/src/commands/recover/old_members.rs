//! Asks the members that a survivor has recorded whether they still run.
//!
//! The question is a client's greeting at a member's address for nodes. Every node refuses that,
//! and names itself and the origin of its cluster in the refusal. It does so even if it requires
//! TLS, so no certificate is needed. The answer is not authenticated, but a false one can only make
//! `recover` refuse.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use node::Survivor;
use wire::address::Address;
use wire::{Frame, Hello, Kind, MemberRole, Refuser};

use crate::commands::join::greet;
use crate::exit::{Exit, Failure, OrExit, warn};

/// How long the members together may take to answer. It also bounds name lookups, which have no
/// timeout of their own.
const ANSWERS_MAX: Duration = Duration::from_secs(10);

/// Fails if a majority of the survivor's voters answers, and warns of any other member that does.
///
/// The survivor's own address is asked, too, because its directory may be a copy.
pub(super) fn require_lost_majority(survivor: &Survivor) -> Result<(), Failure> {
    // A cluster without an origin has never served.
    let Some(origin) = survivor.origin() else { return Ok(()) };
    let members = Vec::from_iter(survivor.state.members.iter());
    let answers = ask_all(members.iter().filter_map(|member| member.peer_addr.parse().ok()))?;
    let (running, silent): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| {
        answers.iter().any(|answer| answer.node == member.id && answer.origin == Some(origin))
    });
    let names = running.iter().map(|member| format!("{} at {}", member.name, member.peer_addr));
    let names = Vec::from_iter(names).join(", ");
    let [running_voters, silent_voters] = [&running, &silent]
        .map(|members| members.iter().filter(|member| member.role == MemberRole::Voter).count());
    if silent_voters < running_voters {
        return Err(Exit::InUse.with_message(format!(
            "a majority of the old cluster still answers: {names}. A second cluster would grant \
             the same locks, and accept other writes, so none was made.\n  If the old cluster \
             serves, start this node again or replace it: see `kvcli status`. If not, stop those \
             nodes first.\n  To make a cluster beside it from a copy of a directory, add \
             --rehearsal"
        )));
    }
    if !running.is_empty() {
        warn(format_args!("stop the members of the old cluster that still run: {names}"));
    }
    Ok(())
}

/// Asks all addresses at once, and returns the nodes that have answered in time.
///
/// Each address gets a thread, because looking up and dialling a dead machine blocks, and must not
/// use up the time of the others. No node runs in this process.
fn ask_all(addresses: impl Iterator<Item = Address>) -> Result<Vec<Refuser>, Failure> {
    let deadline = Instant::now() + ANSWERS_MAX;
    let (sender, answers) = channel();
    for address in addresses {
        let sender = sender.clone();
        // The receiver is gone if the answer comes too late.
        let ask = move || ask(&address).map(|answer| sender.send(answer).is_ok());
        std::thread::Builder::new().spawn(ask).or_exit(Exit::Io, || "cannot start a thread")?;
    }
    drop(sender);
    let next = || answers.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
    Ok(std::iter::from_fn(next).collect())
}

/// Returns the node that answers at this address for nodes, if any.
fn ask(address: &Address) -> Option<Refuser> {
    let hello = Hello::Client { cluster_id: None, token: None };
    let decode = |frame: Frame<'_>| {
        Ok(if frame.kind == Kind::Refused { Refuser::decode(frame.body) } else { None })
    };
    let (answer, _) = greet(address, "", &hello, None, decode).ok()?;
    answer
}
