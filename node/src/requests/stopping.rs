//! The pending requests of a node that stops.

use wire::Reply;

use super::pending::Requests;
use super::request_id::RequestKind;

impl Requests {
    /// Returns whether a write or an operator's change waits anywhere on its way.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self.writes.len() > 0
            || self.forwarding.has_writes()
            || !self.queued.is_empty()
            || !self.awaiting_transfer.is_empty()
            || !self.cached.is_empty()
            || !self.operators.is_empty()
    }

    /// Answers all pending writes. Those that were neither proposed nor forwarded get `not_leader`,
    /// and the outcome of the others is unknown.
    pub(crate) fn abandon_writes(&mut self, not_leader: &Reply) {
        self.leadership_lost(not_leader);
        self.replies.extend(self.forwarding.abandon_kinds(|_| true));
        let unsent = self.queued.take_all().chain(self.awaiting_transfer.drain(..));
        self.replies.extend(unsent.map(|write| (write.request, not_leader.clone())));
    }

    /// Answers the requests that wait for a change or for a lock, so that their clients go on
    /// waiting at another node.
    pub(crate) fn end_waits(&mut self) {
        self.watches.wake(self.watches.unchanged_where(|_, _| true));
        self.replies.extend(self.forwarding.abandon_kinds(|kind| kind == RequestKind::Watch));
    }
}
