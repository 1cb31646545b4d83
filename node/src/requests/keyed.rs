//! The steps of a write that has an idempotency key. The leader decides whose key it is, because a
//! follower may not have heard of a new token yet.

#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use raft::NodeId;
use wire::limits::IDEMPOTENCY_KEY_LEN_MAX;
use wire::{
    BusyReason, Command, IdempotencyKey, LEVEL_0_5, Op, RejectedReason, Reply, Request, WriteId,
};

use super::request_id::{Caller, RequestId};
use super::write_path::{NewWrite, Stop};
use crate::node::Node;
use crate::state::idempotency::{KeyRefusal, Verdict};
use crate::state::sessions::Admission;

/// The idempotency key of a write on its way to the log.
#[derive(Clone, Copy)]
pub(super) struct Keyed<'a> {
    pub(super) key: IdempotencyKey<'a>,
    /// Whether the client's token belongs to no user that this node knows. The key then counts as
    /// that of an anonymous client.
    has_unknown_token: bool,
}

impl Node {
    /// Returns the user that owns the idempotency keys of `caller`, or `""` for an anonymous
    /// client. Returns `None` if its token is unknown here.
    pub(super) fn key_user(&self, caller: &Caller) -> Option<String> {
        let name = caller.name.clone().or_else(|| self.access().name_in(&caller.credentials));
        name.or_else(|| caller.credentials.token.is_none().then(String::new))
    }

    /// Replaces what a client cannot decide in a keyed write: its user, its session, and the limit
    /// of memory. `user` is the result of `key_user`.
    pub(super) fn complete_key<'a>(
        &self,
        key: IdempotencyKey<'a>,
        user: Option<&'a str>,
        WriteId { birth_index, .. }: WriteId,
        op: &Op<'_>,
    ) -> (Keyed<'a>, WriteId) {
        let keys_max = self.replica.idempotency_keys_max(&self.state);
        let key = IdempotencyKey { user: user.unwrap_or_default(), keys_max, ..key };
        let write_id =
            WriteId { session: key.session(op), birth_index, seq: 1, first_unanswered: 1 };
        (Keyed { key, has_unknown_token: user.is_none() }, write_id)
    }

    /// Stops a keyed write that has run before, or that must not run. Applying it checks again, for
    /// the entries that are still pending now.
    pub(super) fn check_key(&self, write: &NewWrite<'_>, keyed: &Keyed<'_>) -> ControlFlow<Stop> {
        let Node { state, replica, .. } = self;
        match keyed.key.text.len() {
            0 => return Stop::rejected(RejectedReason::KeyEmpty),
            1..=IDEMPOTENCY_KEY_LEN_MAX => {}
            _ => return Stop::rejected(RejectedReason::KeyTooLong),
        }
        let Keyed { key, .. } = keyed;
        let keeps_keys = LEVEL_0_5 <= state.level.level;
        let verdict = if keeps_keys {
            Some(state.idempotency_keys.check(&state.sessions, key, &write.write_id))
        } else if let Admission::Repeated(written) = state.sessions.check(key.user, &write.write_id)
        {
            Some(Verdict::Repeated(written))
        } else {
            None
        };
        if let Some(Verdict::Repeated(written)) = verdict
            && !keyed.has_unknown_token
        {
            return Break(Stop::Repeated(written));
        }
        self.check_as_leader(write)?;
        if (keyed.has_unknown_token || !keeps_keys) && !replica.has_applied_own_term(state) {
            return Stop::busy(BusyReason::Applying);
        }
        if !keeps_keys {
            // Behind the entry that raises the level, an ordinary write would leave no fingerprint.
            if replica.is_raising_level(state) {
                return Stop::busy(BusyReason::RaisingLevel);
            }
        } else if keyed.has_unknown_token
            && (!state.users.is_empty() || state.idempotency_keys.has_users())
        {
            // Without an admin any token is accepted, but it may have been valid at first.
            let message = "no user has this token, so a retry with an idempotency key could not be \
                           recognised. Make a new one: kvcli user token NAME";
            return Break(Stop::Denied(Reply::Refused { message: message.into(), denied: true }));
        }
        match verdict {
            Some(Verdict::Repeated(written)) => Break(Stop::Repeated(written)),
            Some(Verdict::Refused(refusal)) => Break(Stop::Declined(reply_to(refusal))),
            Some(Verdict::Run(_)) | None => Continue(()),
        }
    }

    /// Forwards a request to the leader. Returns a reply only if it cannot be forwarded.
    ///
    /// A leader that does not support level 7 knows no keyed writes, and gets an ordinary write
    /// with the same session.
    pub(super) fn forward(
        &mut self,
        leader: NodeId,
        from: RequestId,
        request: Request<'_>,
    ) -> Option<Reply> {
        let now_us = self.replica.clock.now_us;
        let hello = || self.replica.announcements.heard.get(&leader);
        let level = self.state.level.level;
        if level < LEVEL_0_5
            && let Request::Write { command } = request
            && let Ok(Command::KeyedWrite { key, write_id, op, .. }) = Command::decode(command)
            && hello().is_some_and(|hello| hello.level < LEVEL_0_5)
        {
            let user = self.key_user(&from.caller);
            if user.is_none() && self.is_behind() {
                let message = "this node is behind, and may not know all users yet".to_owned();
                return Some(Reply::Unavailable { message });
            }
            let (_, write_id) = self.complete_key(key, user.as_deref(), write_id, &op);
            let mut command = Vec::new();
            wire::encode_write(&write_id, &op, &mut command);
            let ordinary = Request::Write { command: &command };
            return self.requests.forwarding.forward(leader, from, ordinary, level, now_us);
        }
        self.requests.forwarding.forward(leader, from, request, level, now_us)
    }
}

pub(super) fn reply_to(refusal: KeyRefusal) -> Reply {
    match refusal {
        KeyRefusal::KeyReused => Reply::Rejected { reason: RejectedReason::KeyReused },
        KeyRefusal::AlreadyRan => Reply::Rejected { reason: RejectedReason::AlreadyRan },
        KeyRefusal::KeysFull => Reply::Busy { reason: BusyReason::KeysFull },
    }
}
