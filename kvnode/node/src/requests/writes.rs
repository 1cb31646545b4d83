//! Pending writes, in the order of their entries.

use std::collections::{BTreeMap, VecDeque};

use raft::Index;
use wire::client::Reply;
use wire::command::{CallId, SessionId};

use crate::limits::QUEUE_CAPACITY_KEPT;
use crate::requests::request_id::{AddressedReply, RequestId};
use crate::requests::shares::Account;

/// Repeated calls are recognised from this length of command on. For shorter ones that would cost
/// more than a second entry.
const LONG_COMMAND_LEN: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct WaitingWrites {
    queue: VecDeque<WaitingWrite>,
    /// Calls with long commands, by account. Over a slow link these take longer than the client's
    /// timeout, so clients repeat them.
    long: BTreeMap<(u64, SessionId, u64), Index>,
    /// Requests that repeat one of these.
    joined: BTreeMap<Index, Vec<RequestId>>,
    /// The sum over `queue`.
    transaction_keys: usize,
}

struct WaitingWrite {
    index: Index,
    request: RequestId,
    call: CallId,
    /// The number of keys that it writes, if there are several.
    transaction_keys: usize,
}

impl WaitingWrites {
    pub(crate) fn len(&self) -> usize {
        self.queue.len() + self.joined.values().map(Vec::len).sum::<usize>()
    }

    /// `request` waits for the entry at `index`, which this leader has just appended for `call`.
    pub(crate) fn wait(
        &mut self,
        index: Index,
        request: RequestId,
        call: CallId,
        command_len: usize,
        key_count: usize,
    ) {
        assert!(
            self.queue.back().is_none_or(|last| last.index < index),
            "{index} is not the leader's last entry"
        );
        let transaction_keys = if key_count > 1 { key_count } else { 0 };
        let account = request.account().id;
        self.queue.push_back(WaitingWrite { index, request, call, transaction_keys });
        self.transaction_keys += transaction_keys;
        if command_len >= LONG_COMMAND_LEN {
            self.long.insert((account, call.session, call.seq), index);
        }
    }

    /// The account of the write at `index`, which is the next to be answered.
    pub(crate) fn account_at(&self, index: Index) -> Option<&Account> {
        self.queue
            .front()
            .filter(|first| first.index == index)
            .map(|first| &**first.request.account())
    }

    /// The number of keys that pending transactions write.
    pub(crate) fn transaction_keys(&self) -> usize {
        self.transaction_keys
    }

    /// If `request` repeats a long command that is in the log already, it waits for the same entry.
    pub(crate) fn join(&mut self, request: &RequestId, call: &CallId) -> bool {
        let Some(index) = self.long.get(&(request.account().id, call.session, call.seq)) else {
            return false;
        };
        self.joined.entry(*index).or_default().push(request.clone());
        true
    }

    /// The entry at `index` was applied: calls `answer` for each request that waited for it. If a
    /// new leader has replaced the entry, their own writes will never take effect.
    pub(crate) fn applied(
        &mut self,
        index: Index,
        written: Option<(CallId, Reply)>,
        mut answer: impl FnMut(RequestId, Reply),
    ) {
        let Some(WaitingWrite { request, call, transaction_keys, .. }) =
            self.queue.pop_front_if(|first| first.index == index)
        else {
            return;
        };
        if self.queue.is_empty() {
            self.queue.shrink_to(QUEUE_CAPACITY_KEPT);
        }
        self.transaction_keys -= transaction_keys;
        let reply = match written {
            Some((written, reply))
                if (written.session, written.seq) == (call.session, call.seq) =>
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

    /// This node no longer leads. All clients are told at once, not only when the next entry comes.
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

    fn call(seq: u64) -> CallId {
        CallId { session: SessionId(7), birth_index: Index(1), seq, first_unanswered: 1 }
    }

    fn done() -> Reply {
        Reply::Written(Written { outcome: WriteOutcome::Done, version: 1, position: Index(5) })
    }

    fn applied(
        waiting: &mut WaitingWrites,
        index: Index,
        written: Option<(CallId, Reply)>,
    ) -> Vec<Reply> {
        let mut replies = Vec::new();
        waiting.applied(index, written, |_, reply| replies.push(reply));
        replies
    }

    #[test]
    fn a_writer_is_answered_only_for_its_own_command() {
        let mut waiting = WaitingWrites::default();
        waiting.wait(Index(5), RequestId::of(1), call(1), 100, 1);
        assert_eq!(applied(&mut waiting, Index(4), Some((call(1), done()))), []);
        assert_eq!(applied(&mut waiting, Index(5), Some((call(1), done()))), [done()]);
        waiting.wait(Index(6), RequestId::of(1), call(2), 100, 1);
        assert_eq!(applied(&mut waiting, Index(6), Some((call(3), done()))), [Reply::Replaced]);
        waiting.wait(Index(7), RequestId::of(1), call(2), 100, 1);
        assert_eq!(
            applied(&mut waiting, Index(7), None),
            [Reply::Replaced],
            "a no-op or an announcement took its place"
        );
        waiting.wait(Index(8), RequestId::of(1), call(3), 100, 9);
        assert_eq!(waiting.transaction_keys(), 9);
        applied(&mut waiting, Index(8), Some((call(3), done())));
        assert_eq!((waiting.len(), waiting.transaction_keys()), (0, 0));
    }
}
