//! The claims with which the leader of a recovered or restored cluster stands in for the unknown
//! holders of locks. `new_cluster::old_holders` explains why.

use std::ops::ControlFlow;
use std::ops::ControlFlow::Continue;

use wire::{Author, Command, LockOp, NewClaim, Op, SessionId, WriteId};

use super::write_path::Stop;
use crate::new_cluster::old_holders::{RECOVERY, recovery_lease_without};
use crate::node::Node;

impl Node {
    /// Appends a claim under the recovery lease, if there is such a lease and `op` asks for a lock.
    /// The client's entry must follow at once, so that it is never committed without this one.
    ///
    /// If the lease has expired by then, the claim has no effect. Several claims for one lock do no
    /// harm, because they all end with the lease.
    pub(super) fn claim_for_old_holder(&mut self, op: &Op<'_>) -> ControlFlow<Stop> {
        let Op::Lock(lock) = op else { return Continue(()) };
        let Some(NewClaim { name, .. }) = lock.as_claim() else { return Continue(()) };
        let Some(lease) = recovery_lease_without(&self.state.keyspace, name) else {
            return Continue(());
        };
        // The session belongs to this process. It opens again if it was evicted, because it is born
        // with each entry.
        let index = self.raft().log().last_index().next();
        let write_id = WriteId {
            session: SessionId(self.replica.config.incarnation.0.into()),
            birth_index: index,
            seq: index.0,
            first_unanswered: index.0,
        };
        let op = Op::Lock(LockOp::Claim { name, shared: false, lease: lease.into() });
        let mut command = Vec::new();
        Command::WriteBy { author: Author { user: "", host: RECOVERY }, write_id, op }
            .encode(&mut command);
        self.append_command(&command)?;
        Continue(())
    }
}
