//! Requests for the cluster itself: changes of the membership, and the transfer of leadership.

use raft::{Index, MembershipError, NodeId, ProposeError, TransferError};
use wire::command::{ClusterLevel, LEVEL_MAX};
use wire::{BusyReason, MemberChange, Reply};

use crate::limits::SLOW_VOTER_TIMEOUTS;
use crate::node::Node;
use crate::replica::Replica;
use crate::requests::access::{Access, Action};
use crate::requests::audit::{Audit, Auditor, Operation};
use crate::requests::operators::{CheckedChange, WaitingOperators};
use crate::requests::request_id::{AddressedReply, RequestId};
use crate::requests::shares::Shares;
use crate::requests::withdrawals::Withdrawals;
use crate::state::State;

/// Describes a change of the members for the audit log.
pub(super) fn operation(change: &MemberChange) -> Operation {
    let (name, what) = match change {
        MemberChange::Add { name, peer_addr, .. } => ("member add", format!("{name}={peer_addr}")),
        MemberChange::Promote { name, .. } => ("member promote", name.clone()),
        MemberChange::Remove { name, .. } => ("member remove", name.clone()),
        MemberChange::Replace { old, name, peer_addr, .. } => {
            ("member replace", format!("{old} {name}={peer_addr}"))
        }
    };
    Operation { name, key: None, what: Some(what) }
}

/// Describes pinning or unpinning the cluster level (the version of operations and formats) for the
/// audit log.
pub(super) fn pin(level: Option<u16>) -> Operation {
    Operation {
        name: "pin-level",
        key: None,
        what: Some(level.map_or("none".to_owned(), |level| level.to_string())),
    }
}

/// Describes a transfer of leadership for the audit log.
pub(super) fn transfer(to: Option<&str>) -> Operation {
    Operation { name: "transfer-leader", key: None, what: to.map(str::to_owned) }
}

/// Carries out the requests of admins for the cluster itself. It appends to the log and starts
/// transfers of leadership, but cannot change the state or other pending requests.
pub(crate) struct MembershipHandler<'a> {
    pending: &'a mut WaitingOperators,
    replica: &'a mut Replica,
    state: &'a State,
    audit: &'a mut Audit,
    shares: &'a Shares,
    withdrawals: &'a Withdrawals,
    replies: &'a mut Vec<AddressedReply>,
}

impl Node {
    pub(crate) fn membership_handler(&mut self) -> MembershipHandler<'_> {
        MembershipHandler {
            pending: &mut self.requests.operators,
            replica: &mut self.replica,
            state: &self.state,
            audit: &mut self.requests.audit,
            shares: &self.requests.shares,
            withdrawals: &self.requests.withdrawals,
            replies: &mut self.requests.replies,
        }
    }
}

impl MembershipHandler<'_> {
    /// Accepts a change of the members, which first waits until it is known which members answer.
    /// Returns a reply only if this node does not lead.
    pub(super) fn change_members(
        &mut self,
        request: RequestId,
        tried_after: Option<Index>,
        change: MemberChange,
        known: Index,
    ) -> Option<Reply> {
        if !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        let since_ticks = self.replica.raft.led_ticks();
        self.pending.checking.push(CheckedChange {
            request,
            tried_after,
            change,
            known,
            since_ticks,
        });
        None
    }

    /// Proposes or refuses the changes that have waited long enough to tell which members answer.
    pub(crate) fn make_checked_changes(&mut self) {
        let (due, waiting) = std::mem::take(&mut self.pending.checking)
            .into_iter()
            .partition(|checked| self.is_checked(checked));
        self.pending.checking = waiting;
        for checked in due {
            let answer = self.make_change(&checked);
            self.replies.extend(answer.map(|reply| (checked.request, reply)));
        }
    }

    /// Returns whether a requested change of the members has waited long enough to tell which
    /// members are reachable. That is a few heartbeats, unless the answer of a slow member could
    /// still alter the outcome.
    fn is_checked(&self, CheckedChange { change, since_ticks, .. }: &CheckedChange) -> bool {
        let raft = &self.replica.raft;
        let members = &self.state.members;
        let waited_ticks = raft.led_ticks().saturating_sub(*since_ticks);
        if waited_ticks < 3 * u64::from(self.replica.config.heartbeat_ticks) {
            return false;
        }
        let may_answer = |peer| raft.awaits_answer_since(peer, *since_ticks);
        if let MemberChange::Replace { old, force: false, .. } = change
            && members.find(old).is_ok_and(may_answer)
        {
            return false;
        }
        let may_catch_up = |peer| {
            raft.membership().voters.contains(&peer)
                && raft.has_heard_since(peer, *since_ticks)
                && !raft.has_caught_up(peer)
                && waited_ticks
                    < SLOW_VOTER_TIMEOUTS * u64::from(raft.peer_timeout(peer).save_ticks)
        };
        let planned = members.after(change, raft.log().last_index().next());
        let lacks_members = planned
            .is_ok_and(|planned| self.check_reachable(change, &planned, *since_ticks).is_err());
        !(lacks_members && raft.progress().any(|(peer, _)| may_answer(peer) || may_catch_up(peer)))
    }

    /// Proposes a change of the members. Returns its reply, or `None` if it now waits for its
    /// entry.
    fn make_change(&mut self, checked: &CheckedChange) -> Option<Reply> {
        let CheckedChange { request, tried_after, change, known, since_ticks } = checked;
        let raft = &self.replica.raft;
        // The next membership is computed from the applied one, so that must be the newest.
        let applied = self.state.last_applied().index;
        if !raft.own_term_committed() {
            return Some(Reply::Busy { reason: BusyReason::Applying });
        }
        // The caller may have lost its role while the change waited. Its retry is then denied.
        let access = Access::new(self.state, self.replica);
        if access.restricts(&request.caller.credentials)
            && access.deny(&request.caller, Action::Administer).is_some()
            || access.is_being_withdrawn(&request.caller, Action::Administer, self.withdrawals)
        {
            return Some(Reply::Busy { reason: BusyReason::Applying });
        }
        if applied < raft.membership_index() {
            return Some(Reply::Busy { reason: BusyReason::Changing });
        }
        let members = &self.state.members;
        if tried_after.is_some_and(|index| members.already_reflect(change, index)) {
            return Some(Reply::Changed { position: applied });
        }
        // This may be a late copy of a request that has succeeded, and names are used again.
        if *known < raft.membership_index() {
            return Some(Reply::PositionGone { oldest: applied, everywhere: true });
        }
        let planned = members.after(change, raft.log().last_index().next()).and_then(|planned| {
            self.check_reachable(change, &planned, *since_ticks).map(|()| planned)
        });
        let planned = match planned {
            Ok(planned) => planned,
            Err(message) => return Some(Reply::Refused { message, denied: false }),
        };
        match self.replica.append_membership(&planned) {
            Ok(entry) => {
                self.pending.changes.insert(entry.index, request.clone());
                self.auditor().appended(request, entry, || vec![operation(change)]);
                None
            }
            Err(MembershipError::Unsettled) => Some(Reply::Busy { reason: BusyReason::Changing }),
            Err(MembershipError::Proposal(ProposeError::Busy)) => {
                Some(Reply::Busy { reason: self.replica.why_log_is_busy() })
            }
            Err(MembershipError::Proposal(ProposeError::NotLeader { .. })) => {
                Some(self.not_leader())
            }
        }
    }

    /// Refuses a change after which too few voters would answer, and one that concerns the wrong
    /// machine.
    fn check_reachable(
        &self,
        change: &MemberChange,
        planned: &[wire::Member],
        since_ticks: u64,
    ) -> Result<(), String> {
        let raft = &self.replica.raft;
        let members = &self.state.members;
        let answers = |member| raft.has_heard_since(member, since_ticks);
        match change {
            MemberChange::Add { .. } if !raft.membership().is_quorum(answers) => {
                return Err("fewer than a majority of the voters answer, so nothing can be \
                            changed: start them first"
                    .to_owned());
            }
            MemberChange::Add { .. } => return Ok(()),
            MemberChange::Promote { name, .. }
                if members.announced(members.find(name)?).is_none() =>
            {
                return Err(format!("{name} has never been up: it cannot vote yet"));
            }
            MemberChange::Promote { force: true, .. }
            | MemberChange::Remove { force: true, .. }
            | MemberChange::Replace { force: true, .. } => return Ok(()),
            MemberChange::Promote { name, .. } if !raft.has_caught_up(members.find(name)?) => {
                return Err(format!(
                    "{name} has not caught up yet: wait until `kvcli member list` calls it ready, \
                     or add --force"
                ));
            }
            MemberChange::Replace { old, .. } if answers(members.find(old)?) => {
                return Err(format!(
                    "{old} answers, with the disk that it joined with. To move it, add the new \
                     machine first, and then remove {old}; or add --force"
                ));
            }
            _ => {}
        }
        let voters = crate::state::members::membership_of(planned);
        let is_ready =
            |member| answers(member) && (member == self.replica.id() || raft.has_caught_up(member));
        if voters.is_quorum(is_ready) {
            return Ok(());
        }
        let silent = voters
            .voters
            .iter()
            .filter(|voter| !is_ready(**voter))
            .map(|voter| members.name(*voter));
        let silent = silent.collect::<Vec<_>>().join(", ");
        Err(format!(
            "of the {} voters that would be left, too many do not answer or are behind \
             ({silent}), and nothing could be written. Start them, or add --force",
            voters.voters.len()
        ))
    }

    /// Makes voters of the joining members that have caught up, one at a time.
    pub(crate) fn promote_joined(&mut self) {
        let raft = &self.replica.raft;
        if !raft.is_leader() || self.state.last_applied().index < raft.membership_index() {
            return;
        }
        let members = &self.state.members;
        let is_ready = |id: &NodeId| raft.has_caught_up(*id) && members.announced(*id).is_some();
        let mut joining = members.iter().filter(|member| member.role == wire::MemberRole::Joining);
        let Some(member) = joining.find(|member| is_ready(&member.id)) else { return };
        let promote = MemberChange::Promote { name: member.name.to_owned(), force: true };
        if let Ok(planned) = members.after(&promote, Index(0)) {
            // if the log is busy, the next tick tries again
            let _ = self.replica.append_membership(&planned);
        }
    }

    /// Proposes to pin or unpin the cluster level (the version of operations and formats). Returns
    /// the reply, or `None` if it now waits for its entry.
    pub(super) fn pin_level(&mut self, request: RequestId, pinned: Option<u16>) -> Option<Reply> {
        if !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        let level = &self.state.level;
        if pinned.is_some_and(|pinned| pinned < level.level) {
            let message =
                format!("the cluster is at level {} already, and a level never falls", level.level);
            return Some(Reply::Refused { message, denied: false });
        }
        let highest = self.state.members.highest_level().max(LEVEL_MAX);
        if let Some(unknown) = pinned.filter(|pinned| highest < *pinned) {
            let message =
                format!("there is no level {unknown} yet: the members support {highest} at most");
            return Some(Reply::Refused { message, denied: false });
        }
        match self.replica.append_level(&ClusterLevel { pinned, ..level.clone() }) {
            Ok(entry) => {
                self.auditor().appended(&request, entry, || vec![pin(pinned)]);
                self.pending.changes.insert(entry.index, request);
                None
            }
            Err(ProposeError::Busy) => Some(Reply::Busy { reason: self.replica.why_log_is_busy() }),
            Err(ProposeError::NotLeader { .. }) => Some(self.not_leader()),
        }
    }

    /// Starts a transfer of leadership. Returns the reply, or `None` if it now waits for the
    /// outcome.
    pub(super) fn transfer_leader(
        &mut self,
        request: RequestId,
        to: Option<&str>,
    ) -> Option<Reply> {
        if !self.replica.raft.is_leader() {
            return Some(self.not_leader());
        }
        let to = match to.map(|name| self.state.members.find(name)).transpose() {
            Ok(to) => to,
            Err(message) => return Some(Reply::Refused { message, denied: false }),
        };
        let me = self.replica.id();
        match self.replica.raft.transfer_leadership(to) {
            Ok(chosen) if chosen == me => Some(Reply::Transferred { leader: me }),
            Ok(_) => {
                self.pending.transfers.push(request);
                None
            }
            Err(TransferError::NotLeader) => Some(self.not_leader()),
            Err(TransferError::NotAVoter) => Some(Reply::Refused {
                message: "a learner cannot lead: promote it first".to_owned(),
                denied: false,
            }),
            Err(TransferError::Behind) => {
                let who = to.map_or("no other voter", |to| self.state.members.name(to));
                let message = if to.is_some() {
                    "does not answer, or is too far behind, or has a full disk"
                } else {
                    "answers and has caught up"
                };
                Some(Reply::Refused {
                    message: format!("{who} {message}: the leader stays"),
                    denied: false,
                })
            }
        }
    }

    /// Answers pending transfer requests, once there is a new leader or the transfer was abandoned.
    pub(crate) fn answer_transfers(&mut self) {
        let raft = &self.replica.raft;
        if self.pending.transfers.is_empty() || raft.transferring_to().is_some() {
            return;
        }
        let reply = match raft.leader() {
            None => return,
            Some(leader) if leader != self.replica.id() => Reply::Transferred { leader },
            Some(_) => Reply::Refused {
                message: "the chosen node did not take over within an election timeout: the \
                          leader stays"
                    .to_owned(),
                denied: false,
            },
        };
        let waiting = std::mem::take(&mut self.pending.transfers);
        self.replies.extend(waiting.into_iter().map(|request| (request, reply.clone())));
    }

    fn not_leader(&self) -> Reply {
        super::not_leader(&self.replica.raft, &self.state.members)
    }

    fn auditor(&mut self) -> Auditor<'_> {
        Auditor {
            audit: self.audit,
            shares: self.shares,
            access: Access::new(self.state, self.replica),
        }
    }
}
