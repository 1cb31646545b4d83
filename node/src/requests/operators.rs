//! Pending requests for the cluster itself: changes of members and levels, and transfers of
//! leadership.

use std::collections::BTreeMap;

use raft::Index;
use wire::client::{MemberChange, Reply};

use crate::requests::request_id::{AddressedReply, RequestId};

/// The pending requests of admins to change the members, the level or the leader.
#[derive(Default)]
pub(crate) struct WaitingOperators {
    /// Changes that wait until it is known which members answer.
    pub(super) checking: Vec<CheckedChange>,
    /// The changes that are in the log, by the index of their entry.
    pub(super) changes: BTreeMap<Index, RequestId>,
    /// The requests that wait for a transfer of leadership to finish.
    pub(super) transfers: Vec<RequestId>,
}

/// A `Request::ChangeMembers` that waits while the leader finds out which members answer.
pub(super) struct CheckedChange {
    pub(super) request: RequestId,
    pub(super) tried_after: Option<Index>,
    pub(super) change: MemberChange,
    pub(super) known: Index,
    /// The leader's clock when the request came. Only members that were heard later count as
    /// reachable.
    pub(super) since_ticks: u64,
}

impl WaitingOperators {
    /// Returns the reply to the request that waited for the entry at `index`, if any. If the entry
    /// changes neither members nor level, another leader has replaced the awaited one.
    pub(crate) fn applied(&mut self, index: Index, is_change: bool) -> Option<AddressedReply> {
        let request = self.changes.remove(&index)?;
        Some((
            request,
            if is_change { Reply::Changed { position: index } } else { Reply::Replaced },
        ))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.checking.is_empty() && self.changes.is_empty() && self.transfers.is_empty()
    }

    /// Answers all pending changes, after this node has lost its leadership.
    pub(crate) fn leadership_lost(&mut self) -> impl Iterator<Item = AddressedReply> {
        // Nothing was appended for these.
        let not_leader = || Reply::NotLeader { leader: None, client_addr: String::new() };
        let checking = std::mem::take(&mut self.checking)
            .into_iter()
            .map(move |checked| (checked.request, not_leader()));
        let changes = std::mem::take(&mut self.changes)
            .into_values()
            .map(|request| (request, Reply::LeadershipLost));
        changes.chain(checking)
    }
}
