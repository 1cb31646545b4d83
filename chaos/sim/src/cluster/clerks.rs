//! Clients of a scripted cluster: real Clerks, whose requests the script makes one at a time.

use checker::Verdict;
use clerk::ClerkError;
use clerk::internal::Request;
use wire::Reply;

use super::{Cluster, or_panic};
use crate::checks::outcomes::recording;
use crate::clients::clerks;
use crate::report::failure;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClerkId(pub(crate) u64);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClerkRequestId(pub(crate) usize);

/// The result of a clerk's request.
pub type Outcome = Result<Reply, ClerkError>;

impl Cluster {
    /// Adds a client that knows all nodes, in a random order.
    pub fn clerk(&mut self) -> ClerkId {
        let mut order: Vec<usize> = (0..self.size()).collect();
        self.world.rng.shuffle(&mut order);
        ClerkId(clerks::add_clerk_of(&mut self.world, order))
    }

    /// Adds a client whose endpoints are the addresses of `nodes`, in this order.
    pub fn clerk_of(&mut self, nodes: &[usize]) -> ClerkId {
        ClerkId(clerks::add_clerk_of(&mut self.world, nodes.to_vec()))
    }

    /// Cuts the client off from all nodes except these.
    pub fn reach_only(&mut self, clerk: ClerkId, nodes: &[usize]) {
        let others = (0..self.size()).filter(|node| !nodes.contains(node)).collect();
        self.world.clerks.cut(clerk.0, others);
    }

    /// Submits a clerk's request without waiting for its outcome.
    pub fn submit(&mut self, clerk: ClerkId, request: Request, timeout_ms: u64) -> ClerkRequestId {
        ClerkRequestId(or_panic(failure::catch(|| {
            clerks::submit(&mut self.world, clerk.0, request, 1000 * timeout_ms)
        })))
    }

    /// Returns the outcome of a request, or `None` while it is pending.
    pub fn outcome(&self, id: ClerkRequestId) -> Option<&Outcome> {
        self.world.clerks.calls[id.0].outcome.as_ref()
    }

    /// Returns how long a request took, or `None` while it is pending.
    pub fn latency_ms(&self, id: ClerkRequestId) -> Option<u64> {
        let call = &self.world.clerks.calls[id.0];
        Some(call.returned_us? / 1000 - call.called_us / 1000)
    }

    /// Submits a clerk's request, and waits for its outcome.
    ///
    /// # Panics
    ///
    /// Panics if the clerk has no outcome after the timeout.
    pub fn submit_and_wait(
        &mut self,
        clerk: ClerkId,
        request: Request,
        timeout_ms: u64,
    ) -> &Outcome {
        let id = self.submit(clerk, request, timeout_ms);
        self.run_until(timeout_ms + 1, |cluster| cluster.outcome(id).is_some());
        self.outcome(id).expect("a call is over after its timeout")
    }

    /// Submits a clerk's request, waits for it to succeed, and returns the reply.
    ///
    /// # Panics
    ///
    /// Panics if the request fails, or times out after ten virtual seconds.
    #[track_caller]
    pub fn done(&mut self, clerk: ClerkId, request: Request) -> Reply {
        const TIMEOUT_MS: u64 = 10_000;
        let asked = format!("{request:?}");
        match self.submit_and_wait(clerk, request, TIMEOUT_MS) {
            Ok(answer) => answer.clone(),
            Err(error) => panic!("{asked}: {error}"),
        }
    }

    /// Checks that all calls so far are linearizable. The Raft course labs have this as LIN-CHECK.
    ///
    /// # Panics
    ///
    /// Panics if they are not, or if the checker reaches its limits.
    #[track_caller]
    pub fn judge(&self) {
        let recording = recording(&self.world.clerks.calls, Some(&self.world.clerks.ledger));
        match checker::check(&recording, &checker::Limits::default()) {
            Verdict::Linearizable => {}
            Verdict::Violation(violation) => panic!("not linearizable: {violation}"),
            Verdict::Unknown(why) => panic!("undecided: {why}"),
        }
    }
}
