//! Writes that wait until they may be proposed or forwarded.
//!
//! Nothing can overtake an entry in the log, or a frame on a link. So a node keeps few bytes there,
//! and the other writes wait here, where renewals of leases pass them. Each user has one queue for
//! its direct writes and one for each follower, and the queues get equal shares of bytes.

use std::collections::{BTreeMap, VecDeque};

use raft::NodeId;
use wire::Request;

use super::cached::Since;
use super::request_id::RequestId;
use super::shares::{Account, Resource};
use crate::node::Node;
use crate::work::REQUEST_WORK;

/// A write that waits until the node has the capacity to propose or forward it, or until a transfer
/// of leadership is over.
pub(crate) struct QueuedWrite {
    pub(super) request: RequestId,
    pub(super) command: Vec<u8>,
    /// The moment at which the write began to wait for clients to stop caching its keys, if it had
    /// to.
    pub(super) since: Option<Since>,
}

/// The key of a queue of waiting writes: the id of their user's `Account`, and the follower that
/// has forwarded the writes, if any.
type Source = (u64, Option<NodeId>);

#[derive(Default)]
pub(super) struct QueuedWrites(BTreeMap<Source, Queue>);

struct Queue {
    /// The waiting writes, oldest first. An empty queue is removed.
    writes: VecDeque<QueuedWrite>,
    /// A counter that grows by the work (in units of about one copied byte) of each write that
    /// leaves this queue. The queue with the least goes next.
    served_work: usize,
}

impl QueuedWrites {
    pub(super) fn push(&mut self, write: QueuedWrite) {
        let source = (write.request.account().id, write.request.caller.via);
        // A new queue gets the second place, so that ever new ones cannot starve the others.
        let served_work = self.0.values().map(|queue| queue.served_work + 1).min().unwrap_or(0);
        let queue = self.0.entry(source).or_insert(Queue { writes: VecDeque::new(), served_work });
        queue.writes.push_back(write);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns all waiting writes.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = QueuedWrite> {
        std::mem::take(&mut self.0).into_values().flat_map(|queue| queue.writes)
    }

    fn pop(&mut self, source: Source) -> Option<QueuedWrite> {
        let queue = self.0.get_mut(&source)?;
        let write = queue.writes.pop_front()?;
        queue.served_work += REQUEST_WORK + write.command.len();
        if queue.writes.is_empty() {
            self.0.remove(&source);
        }
        Some(write)
    }
}

impl Node {
    /// Returns whether a write must wait for capacity, or behind writes that are waiting already.
    pub(super) fn must_queue(&self, write: &RequestId) -> bool {
        !write.is_renewal()
            && (!self.may_start_write(write.account()) || self.next_queue().is_some())
    }

    /// Proposes or forwards queued writes, for as long as there is capacity.
    pub(super) fn start_queued_writes(&mut self) {
        while let Some(source) = self.next_queue()
            && let Some(QueuedWrite { request, command, since }) = self.requests.queued.pop(source)
        {
            self.requests.shares.charge_anyone(request.account(), REQUEST_WORK + command.len());
            let write = Request::Write { command: &command };
            let answer =
                match self.requests.forwarding.target(self.raft(), &self.state, &request, &write) {
                    Some(leader) => self.forward(leader, request.clone(), write),
                    None => self.write(request.clone(), &command, since),
                };
            self.requests.replies.extend(answer.map(|reply| (request, reply)));
        }
        // Otherwise the connections of a user with a long queue, and its renewals, stay unread.
        self.requests.shares.restart_turn_limits();
    }

    /// Returns the queue of waiting writes whose turn is next: among those whose first write may
    /// start, the one that has been granted the least work.
    fn next_queue(&self) -> Option<Source> {
        let queues = self.requests.queued.0.iter();
        queues
            .filter(|(_, queue)| self.may_start_write(queue.writes[0].request.account()))
            .min_by_key(|(_, queue)| queue.served_work)
            .map(|(source, _)| *source)
    }

    /// Returns whether another write of this user may be proposed or forwarded now. The length of
    /// the write does not matter, so short writes cannot starve long ones.
    fn may_start_write(&self, account: &Account) -> bool {
        let raft = &self.replica.raft;
        let has_capacity = match raft.is_leader() {
            // On full disks the proposed writes may wait for ever. Later ones must learn why.
            true => {
                !self.requests.writes.is_full() && !self.replica.is_disk_behind()
                    || !raft.majority_has_space()
            }
            false => account.has_quota(Resource::ForwardedWrites),
        };
        has_capacity && account.may_work()
    }
}
