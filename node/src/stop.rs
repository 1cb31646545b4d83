//! A planned stop. The node first hands over its leadership and finishes a repair, while it serves
//! as usual. Then it *drains*: it sends new requests to other nodes, and waits for the outcome of
//! the writes that it has taken. Last, it waits for the peers that drain at the same time.
//! docs/design/clients.md explains the steps.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use raft::NodeId;
use wire::peer::StopReport;

use crate::limits::{STOP_ELECTIONS_MAX, STOP_REPAIR_SNAPSHOTS_MAX, STOP_US_MAX, STOP_US_MIN};
use crate::node::Node;
use crate::requests::request_id::ClientId;

/// What a stopping node waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopStatus {
    /// The node rewrites damaged files from memory, which may hold the only good copy.
    Repairing,
    /// Like `Repairing`, but the disk does not answer or lacks space, so it may never end.
    RepairStalled,
    /// The node waits until another voter leads.
    HandingOver,
    /// The node waits for the outcome of writes, or for its clients.
    Draining,
    /// The node has answered its clients, but other stopping nodes may need it to answer theirs.
    AwaitingPeers,
    /// Nobody needs the node any more, so it may exit.
    Drained,
    /// The node has waited long enough, or has no leader to wait for, and must exit.
    TimedOut,
}

/// The progress of a planned stop.
pub(crate) struct Stop {
    began_us: u64,
    status: StopStatus,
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

impl Stop {
    fn new(now_us: u64) -> Stop {
        Stop {
            began_us: now_us,
            status: StopStatus::HandingOver,
            since_us: now_us,
            hand_over_until_us: None,
            snapshots_before_repair: None,
            served: None,
        }
    }
}

impl Node {
    /// Notes a request to stop at the time `now_us`, so that the next pongs report it. Returns
    /// false if the node is already stopping.
    pub fn begin_stop(&mut self, now_us: u64) -> bool {
        let is_new = self.stop.is_none();
        self.stop.get_or_insert(Stop::new(now_us));
        is_new
    }

    /// Continues a planned stop, or begins one. Call it after each turn, until the status allows or
    /// requires an exit.
    ///
    /// Once the node drains, it serves new requests only from the clients in `served`, which may
    /// have sent them before the stop. `awaits_clients` says whether a request or a reply of theirs
    /// is still under way outside the node.
    pub fn advance_stop(&mut self, served: BTreeSet<ClientId>, awaits_clients: bool) -> StopStatus {
        let mut stop = self.stop.take().unwrap_or(Stop::new(self.replica.clock.now_us));
        let status = self.stop_status(&mut stop, awaits_clients);
        stop.status = status;
        let drains = !matches!(
            status,
            StopStatus::Repairing | StopStatus::RepairStalled | StopStatus::HandingOver
        );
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
            stop.status = StopStatus::Drained;
        }
        let not_leader = self.not_leader();
        self.requests.abandon_writes(&not_leader);
    }

    /// Returns whether a planned stop has begun.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Returns what this node's pongs say about its stop, or `None` if none has begun.
    pub(crate) fn stop_report(&self) -> Option<StopReport> {
        self.stop.as_ref().map(|stop| match stop.status {
            StopStatus::Repairing
            | StopStatus::RepairStalled
            | StopStatus::HandingOver
            | StopStatus::Draining => StopReport::Busy,
            StopStatus::AwaitingPeers | StopStatus::Drained | StopStatus::TimedOut => {
                StopReport::Done
            }
        })
    }

    /// Returns whether this node drains, and sends a new request of this client elsewhere. `via` is
    /// the follower that has forwarded the request. One that stops, too, is served, because it has
    /// only a few requests left, and no other leader may follow.
    pub(crate) fn turns_away(&self, client: ClientId, via: Option<NodeId>) -> bool {
        let Some(Stop { served: Some(served), status, .. }) = &self.stop else { return false };
        let is_over = matches!(status, StopStatus::Drained | StopStatus::TimedOut);
        match via {
            Some(follower) => is_over || !self.replica.is_peer_stopping(follower),
            None => !served.contains(&client),
        }
    }

    fn stop_status(&mut self, stop: &mut Stop, awaits_clients: bool) -> StopStatus {
        let now_us = self.replica.clock.now_us;
        let limit_us =
            (STOP_ELECTIONS_MAX * self.replica.election_us()).clamp(STOP_US_MIN, STOP_US_MAX);
        let is_handing_over = self.hand_over(stop, limit_us / 2);
        if self.must_finish_repair(stop) {
            stop.since_us = now_us;
            let is_stalled =
                self.replica.stalled_us().is_some() || self.replica.store.waits_for_space();
            if is_stalled { StopStatus::RepairStalled } else { StopStatus::Repairing }
        } else if stop.since_us + limit_us <= now_us {
            StopStatus::TimedOut
        } else if is_handing_over {
            StopStatus::HandingOver
        } else if self.leader().is_none() && self.is_cut_off() {
            StopStatus::TimedOut
        } else if awaits_clients || self.requests.has_pending_writes() {
            StopStatus::Draining
        } else if self.replica.may_peer_be_draining(stop.began_us) {
            StopStatus::AwaitingPeers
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
        let successor = self.raft().successor().filter(|to| !self.replica.is_peer_stopping(*to));
        let raft = &mut self.replica.raft;
        // Until there is a next leader, followers may still forward writes to this node.
        raft.leader().is_none()
            || raft.transferring_to().is_some()
            || successor.is_some() && raft.transfer_leadership(successor).is_ok()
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
