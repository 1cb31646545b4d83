//! Pending writes, in the order of their entries.

use std::collections::{BTreeMap, VecDeque};

use raft::Index;
use wire::client::Reply;
use wire::command::{SessionId, WriteId};

use crate::limits::{PROPOSED_BYTES_MAX, PROPOSED_WORK_MAX, QUEUE_CAPACITY_KEPT};
use crate::requests::request_id::{AddressedReply, RequestId};
use crate::requests::shares::Account;

/// The length from which a retry waits for the entry of its first attempt. For shorter commands,
/// finding that entry would cost more than appending a second one.
const LONG_COMMAND_LEN: usize = 64 << 10;

/// The writes that this leader has appended, and not yet applied.
#[derive(Default)]
pub(crate) struct WaitingWrites {
    queue: VecDeque<WaitingWrite>,
    /// The entries of long commands, by account, session and sequence number. Over a slow link
    /// these take longer than the client's timeout, so clients repeat them.
    long: BTreeMap<(u64, SessionId, u64), Index>,
    /// The retries that wait for the entry of a long command.
    joined: BTreeMap<Index, Vec<RequestId>>,
    /// The memory and work that all writes in `queue` are expected to need.
    cost: Cost,
}

struct WaitingWrite {
    index: Index,
    request: RequestId,
    write_id: WriteId,
    cost: Cost,
}

/// The memory and work that a proposed write is expected to need.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    /// The length of the encoded command.
    pub(crate) bytes: usize,
    /// The work of applying the write.
    pub(crate) work: usize,
    /// The number of written keys if there are several, and otherwise 0.
    pub(crate) transaction_keys: usize,
    /// The bytes that the write may take from the reserve: the extra memory that a full store
    /// allows beyond its limit.
    pub(crate) reserve_bytes: u64,
}

impl WaitingWrites {
    pub(crate) fn len(&self) -> usize {
        self.queue.len() + self.joined.values().map(Vec::len).sum::<usize>()
    }

    /// Makes `request` wait for the entry at `index`, which this leader has just appended.
    pub(crate) fn wait(&mut self, index: Index, request: RequestId, write_id: WriteId, cost: Cost) {
        assert!(
            self.queue.back().is_none_or(|last| last.index < index),
            "{index} is not the leader's last entry"
        );
        let account = request.account().id;
        self.queue.push_back(WaitingWrite { index, request, write_id, cost });
        self.cost.bytes += cost.bytes;
        self.cost.work += cost.work;
        self.cost.transaction_keys += cost.transaction_keys;
        self.cost.reserve_bytes += cost.reserve_bytes;
        if cost.bytes >= LONG_COMMAND_LEN {
            self.long.insert((account, write_id.session, write_id.seq), index);
        }
    }

    /// Returns the `Account` of the user whose write is at log index `index`, provided that it is
    /// the oldest pending write.
    pub(crate) fn account_at(&self, index: Index) -> Option<&Account> {
        self.queue
            .front()
            .filter(|first| first.index == index)
            .map(|first| &**first.request.account())
    }

    /// Returns the memory and work that all pending writes are expected to need.
    pub(crate) fn cost(&self) -> Cost {
        self.cost
    }

    /// Whether further writes must wait before they are proposed.
    pub(crate) fn is_full(&self) -> bool {
        self.cost.bytes >= PROPOSED_BYTES_MAX || self.cost.work >= PROPOSED_WORK_MAX
    }

    /// Lets the retry of a long command wait for the entry of its first attempt. Returns whether
    /// there is such an entry.
    pub(crate) fn join(&mut self, request: &RequestId, write_id: &WriteId) -> bool {
        let Some(index) = self.long.get(&(request.account().id, write_id.session, write_id.seq))
        else {
            return false;
        };
        self.joined.entry(*index).or_default().push(request.clone());
        true
    }

    /// Calls `answer` for each request that waited for the entry at `index`. If a new leader has
    /// replaced that entry, the reply says that their write has not taken effect.
    pub(crate) fn applied(
        &mut self,
        index: Index,
        written: Option<(WriteId, Reply)>,
        mut answer: impl FnMut(RequestId, Reply),
    ) {
        let Some(WaitingWrite { request, write_id, cost, .. }) =
            self.queue.pop_front_if(|first| first.index == index)
        else {
            return;
        };
        if self.queue.is_empty() {
            self.queue.shrink_to(QUEUE_CAPACITY_KEPT);
        }
        self.cost.bytes -= cost.bytes;
        self.cost.work -= cost.work;
        self.cost.transaction_keys -= cost.transaction_keys;
        self.cost.reserve_bytes -= cost.reserve_bytes;
        let reply = match written {
            Some((written, reply))
                if (written.session, written.seq) == (write_id.session, write_id.seq) =>
            {
                reply
            }
            _ => Reply::Replaced,
        };
        if !self.long.is_empty() {
            self.long.retain(|_, waits_for| *waits_for != index);
        }
        for joined in self.joined.remove(&index).unwrap_or_default() {
            answer(joined, reply.clone());
        }
        answer(request, reply);
    }

    /// Answers all pending writes with an unknown outcome, after this node has lost its leadership.
    pub(crate) fn leadership_lost(&mut self) -> impl Iterator<Item = AddressedReply> {
        let WaitingWrites { queue, joined, .. } = std::mem::take(self);
        let first = queue.into_iter().map(|write| write.request);
        first.chain(joined.into_values().flatten()).map(|request| (request, Reply::LeadershipLost))
    }
}

#[cfg(test)]
mod tests {
    use wire::client::{WriteOutcome, Written};
    use wire::command::SessionId;

    use super::*;

    fn write_id(seq: u64) -> WriteId {
        WriteId { session: SessionId(7), birth_index: Index(1), seq, first_unanswered: 1 }
    }

    fn done() -> Reply {
        Reply::Written(Written { outcome: WriteOutcome::Stored { version: 1 }, position: Index(5) })
    }

    fn applied(
        waiting: &mut WaitingWrites,
        index: Index,
        written: Option<(WriteId, Reply)>,
    ) -> Vec<Reply> {
        let mut replies = Vec::new();
        waiting.applied(index, written, |_, reply| replies.push(reply));
        replies
    }

    #[test]
    fn a_write_is_reported_as_replaced_if_another_entry_is_applied_at_its_index() {
        let mut waiting = WaitingWrites::default();
        waiting.wait(Index(5), RequestId::of(1), write_id(1), Cost::default());
        assert_eq!(applied(&mut waiting, Index(4), Some((write_id(1), done()))), []);
        assert_eq!(applied(&mut waiting, Index(5), Some((write_id(1), done()))), [done()]);
        waiting.wait(Index(6), RequestId::of(1), write_id(2), Cost::default());
        assert_eq!(applied(&mut waiting, Index(6), Some((write_id(3), done()))), [Reply::Replaced]);
        waiting.wait(Index(7), RequestId::of(1), write_id(2), Cost::default());
        assert_eq!(
            applied(&mut waiting, Index(7), None),
            [Reply::Replaced],
            "a no-op or an announcement took its place"
        );
        waiting.wait(
            Index(8),
            RequestId::of(1),
            write_id(3),
            Cost { transaction_keys: 9, ..Cost::default() },
        );
        assert_eq!(waiting.cost().transaction_keys, 9);
        applied(&mut waiting, Index(8), Some((write_id(3), done())));
        assert_eq!((waiting.len(), waiting.cost().transaction_keys), (0, 0));
    }
}
