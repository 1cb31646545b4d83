//! A planned stop. The node first hands over its leadership and finishes a repair, while it serves
//! as usual. Then it *drains*: it sends new requests to other nodes, and waits for the outcome of
//! the writes that it has taken. docs/design/clients.md explains the steps.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::limits::{STOP_ELECTIONS_MAX, STOP_REPAIR_SNAPSHOTS_MAX, STOP_US_MAX, STOP_US_MIN};
use crate::node::Node;
use crate::requests::request_id::ClientId;

/// What a stopping node waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopStatus {
    /// The node rewrites damaged files from memory, which may hold the only good copy.
    Repairing,
    /// The node waits until another voter leads.
    HandingOver,
    /// The node waits for the outcome of writes.
    Draining,
    /// No write is pending, so the node may exit once its clients have their replies.
    Drained,
    /// The node has waited long enough, or has no leader to wait for, and must exit.
    TimedOut,
}

/// The progress of a planned stop.
pub(crate) struct Stop {
    /// The time from which the limit of the stop counts: its beginning, or the end of a repair.
    since_us: u64,
    /// The time until which this node tries to hand over, or `None` if it has not led during the
    /// stop.
    hand_over_until_us: Option<u64>,
    /// The number of snapshots that the node had taken when it began to wait for a repair.
    snapshots_before_repair: Option<u64>,
    /// The only clients whose new requests are still served, or `None` before the node drains.
    served: Option<BTreeSet<ClientId>>,
}

impl Node {
    /// Begins or continues a planned stop. Call it after each turn, until the status allows or
    /// requires an exit.
    ///
    /// Once the node drains, it serves new requests only from the clients in `served`, which may
    /// have sent them before the stop.
    pub fn advance_stop(&mut self, served: BTreeSet<ClientId>) -> StopStatus {
        let mut stop = self.stop.take().unwrap_or(Stop {
            since_us: self.replica.clock.now_us,
            hand_over_until_us: None,
            snapshots_before_repair: None,
            served: None,
        });
        let status = self.stop_status(&mut stop);
        let drains = !matches!(status, StopStatus::Repairing | StopStatus::HandingOver);
        if drains || stop.served.is_some() {
            stop.served = Some(served);
            self.requests.end_waits();
        }
        self.stop = Some(stop);
        status
    }

    /// Answers the writes that are still pending when a stopping node exits, and serves no further
    /// request. The next `drive` sends the replies.
    pub fn abandon_writes(&mut self) {
        if let Some(stop) = &mut self.stop {
            stop.served = Some(BTreeSet::new());
        }
        let not_leader = self.not_leader();
        self.requests.abandon_writes(&not_leader);
    }

    /// Returns whether a planned stop has begun.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Returns whether this node drains, and sends the new requests of this client elsewhere.
    pub(crate) fn turns_away(&self, client: ClientId) -> bool {
        let served = self.stop.as_ref().and_then(|stop| stop.served.as_ref());
        served.is_some_and(|served| !served.contains(&client))
    }

    fn stop_status(&mut self, stop: &mut Stop) -> StopStatus {
        let now_us = self.replica.clock.now_us;
        let limit_us =
            (STOP_ELECTIONS_MAX * self.replica.election_us()).clamp(STOP_US_MIN, STOP_US_MAX);
        let is_handing_over = self.hand_over(stop, limit_us / 2);
        if self.must_finish_repair(stop) {
            stop.since_us = now_us;
            StopStatus::Repairing
        } else if stop.since_us + limit_us <= now_us {
            StopStatus::TimedOut
        } else if is_handing_over {
            StopStatus::HandingOver
        } else if self.leader().is_none() && self.is_cut_off() {
            StopStatus::TimedOut
        } else if self.requests.has_pending_writes() {
            StopStatus::Draining
        } else {
            StopStatus::Drained
        }
    }

    /// Lets another voter lead, so that clients wait for milliseconds and not for an election.
    /// Returns whether to wait for that, which it does for two election timeouts or `us_max`.
    fn hand_over(&mut self, stop: &mut Stop, us_max: u64) -> bool {
        let now_us = self.replica.clock.now_us;
        if self.raft().is_leader() {
            let wait_us = us_max.min(2 * self.replica.election_us());
            stop.hand_over_until_us.get_or_insert(now_us + wait_us);
        }
        if stop.hand_over_until_us.is_none_or(|until_us| until_us <= now_us) {
            return false;
        }
        let raft = &mut self.replica.raft;
        // Until there is a next leader, followers may still forward writes to this node.
        raft.leader().is_none()
            || raft.transferring_to().is_some()
            || raft.transfer_leadership(None).is_ok()
    }

    /// Hurries a repair, and returns whether to wait for it. A disk that damages one snapshot after
    /// another must not keep the node running for ever.
    fn must_finish_repair(&mut self, stop: &mut Stop) -> bool {
        let taken = self.counters.snapshots_taken;
        !self.replica.is_refilling()
            && self.replica.snapshot_handler().hurry_repair(&self.state)
            && taken
                < *stop.snapshots_before_repair.get_or_insert(taken) + STOP_REPAIR_SNAPSHOTS_MAX
    }
}
