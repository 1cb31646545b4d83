//! Decides the outcome of requests: what a reply or its absence means.

use wire::{BusyReason, Query, RejectedReason, Reply, WriteError, WriteOutcome};

use super::latency::Latency;
use super::pending::{AttemptKind, PendingRequest, Phase};
use super::refresh::{MEMBERS_REQUEST, SLOW_READ_US};
use super::servers::ServerId;
use super::sessions::WriteSlot;
use super::{Action, Answer, AttemptId, Core, RequestNumber};
use crate::answer::is_result_of;
use crate::core::timeouts::DOUBLINGS_MAX;
use crate::error::ClerkError;
use crate::reason::Reason;
use crate::request::Request;
use crate::resume_token::{Purpose, ResumeToken};

/// The number of bytes of a write that add one more normal pause to its backoff after a busy reply.
/// Large writes cost more to send again.
const PAUSE_LEN: usize = 64 << 10;

impl Core {
    /// Handles the reply to an attempt: finishes the request, or decides where and when to retry
    /// it.
    pub(super) fn replied(&mut self, id: ServerId, attempt_id: AttemptId, reply: Reply) {
        if attempt_id == MEMBERS_REQUEST {
            return self.members_received(id, reply);
        }
        // The request may have timed out, or another server may have answered it.
        let Some(number) = self.attempts.remove(&attempt_id) else { return };
        let Some(pending) = self.requests.get_mut(&number) else { return };
        let Some(attempt) = pending.attempts.remove(&attempt_id) else { return };
        let took_us = (self.now_us - attempt.sent_us).saturating_sub(attempt.wait_us);
        // A repeated request may be fast only because an earlier attempt has done the work.
        let is_first = pending.reasons.is_empty();
        if !pending.lost && took_us < self.timeouts.reply_us {
            self.servers.replied_in_time(id);
        }
        let server = self.servers.get_mut(id);
        let is_written = matches!(reply, Reply::Written(_) | Reply::Transacted { .. });
        if is_written {
            server.wrote_us = Some(self.now_us);
        }
        let record = if is_written && is_first { Latency::record_write } else { Latency::record };
        record(&mut self.latency, self.now_us, took_us);
        // A request that only this node can answer also waits while the node is paused, which would
        // distort its latency.
        if !pending.request.is_bound() {
            record(&mut server.latency, self.now_us, took_us);
            self.refresh.needs_leader |=
                SLOW_READ_US <= took_us && pending.request.prefers_leader();
        }
        if attempt.kind == AttemptKind::BirthIndex {
            return self.birth_index_received(number, attempt_id, id, reply);
        }
        if is_result_of(&pending.request, &reply) {
            let answer = Answer::new(&pending.request, reply, server.link.connection());
            if let Some(next) = &answer.next {
                self.servers.lists.expect(next, id);
            }
            return self.complete(number, id, answer);
        }
        match (&pending.request, reply) {
            (Request::Read(_) | Request::Next(_), Reply::ScanLost) => {
                self.try_next_server(number, attempt_id, id, Reason::ScanLost)
            }
            (read, Reply::PositionGone { oldest, everywhere: true }) if !read.is_write() => {
                self.finish(number, Err(ClerkError::PositionGone { oldest }));
            }
            (
                Request::Read(
                    Query::Events(_)
                    | Query::EventsBy { .. }
                    | Query::Range { .. }
                    | Query::Log { .. },
                ),
                Reply::PositionGone { oldest, .. },
            ) => self.try_next_server(number, attempt_id, id, Reason::PositionGone { oldest }),
            // Other nodes may have capacity for another watch.
            (Request::Read(Query::Events(_) | Query::WaitLock { .. }), Reply::Busy { reason }) => {
                self.try_next_server(number, attempt_id, id, Reason::Busy { reason })
            }
            (Request::ChangeMembers(_), Reply::PositionGone { oldest, .. }) => {
                self.sessions.learn(oldest);
                pending.reasons.insert(id, Reason::Busy { reason: BusyReason::Changing });
                if pending.waits_for(attempt_id) {
                    self.pause(number, 1);
                }
            }
            (_, Reply::Refused { denied: true, .. })
                if *self.credentials.current() != self.servers.get(id).token =>
            {
                self.drop_server(id, Reason::OldToken);
            }
            // An operator's change that was made by an earlier attempt counts as a success, not as
            // a refusal. A denial says nothing about it.
            (request, Reply::Refused { message, denied }) => {
                match pending.may_take_effect() && (denied || matches!(request, Request::Write(_)))
                {
                    false if denied => self.finish(number, Err(ClerkError::Denied { message })),
                    false => self.finish(number, Err(ClerkError::Declined { message })),
                    true => {
                        pending.reasons.insert(id, Reason::NotReady { message });
                        let resume = self.token(number);
                        self.finish_unknown(number, resume);
                    }
                }
            }
            (_, Reply::NotLeader { leader, client_addr }) => {
                let hint = self.servers.resolve(leader, &client_addr).filter(|hint| *hint != id);
                if self.servers.leader == Some(id) {
                    self.servers.leader = None;
                }
                // Ignore a hint to a server that this request has just tried.
                if hint.is_some_and(|hint| !pending.tried.contains(&hint)) {
                    self.servers.leader = hint;
                }
                let name = hint.map(|hint| self.servers.get(hint).address.clone());
                self.try_next_server(number, attempt_id, id, Reason::NotLeader { leader: name });
            }
            (_, Reply::LeadershipLost) => {
                pending.lost |= pending.request.is_write();
                self.no_longer_leads(id);
                self.try_next_server(number, attempt_id, id, Reason::LeadershipLost);
            }
            (_, Reply::Replaced) => {
                self.no_longer_leads(id);
                self.try_next_server(number, attempt_id, id, Reason::Replaced);
            }
            (_, Reply::Forming { missing }) => {
                self.try_next_server(number, attempt_id, id, Reason::Forming { missing })
            }
            (_, Reply::Unavailable { message }) => {
                self.try_next_server(number, attempt_id, id, Reason::NotReady { message })
            }
            (_, Reply::Busy { reason }) => {
                pending.reasons.insert(id, Reason::Busy { reason });
                if matches!(reason, BusyReason::Full | BusyReason::NoSpace)
                    && !pending.may_take_effect()
                {
                    self.time_out(number); // it will stay full for longer than a pause
                } else if pending.waits_for(attempt_id) {
                    // Then ask the same server again: others would only name it.
                    let weight = 1 + (pending.sent_len / PAUSE_LEN) as u64;
                    self.pause(number, weight);
                }
            }
            (Request::Write(_), Reply::SessionExpired) => {
                pending.reasons.insert(id, Reason::SessionExpired);
                if pending.may_take_effect() {
                    // An earlier attempt may have taken effect before the session was evicted.
                    // That can no longer be found out.
                    self.finish_unknown(number, None);
                } else {
                    self.move_to_new_session(number, id);
                }
            }
            (_, Reply::Rejected { reason }) => match (pending.may_take_effect(), reason) {
                (false, _) => self.finish(number, Err(ClerkError::Rejected { reason })),
                // The session has moved past the request, so an earlier attempt was answered.
                (true, RejectedReason::Sequence) => self.finish_unknown(number, None),
                (true, _) => {
                    let resume = self.token(number);
                    self.finish_unknown(number, resume);
                }
            },
            (_, other) => {
                // Keep it among the attempts that the closed connection loses: it is not known what
                // this node did with it.
                pending.attempts.insert(attempt_id, attempt);
                self.attempts.insert(attempt_id, number);
                self.drop_server(
                    id,
                    Reason::Garbled {
                        message: format!("an unexpected reply: {}", name_of(&other)),
                    },
                );
            }
        }
    }

    /// Finishes a request with the result from server `id`, and notes what it says of the cluster.
    fn complete(&mut self, number: RequestNumber, id: ServerId, answer: Answer) {
        match &answer.reply {
            Reply::Written(written) | Reply::Transacted { written, .. } => {
                self.sessions.learn(written.position);
                self.servers.leader.get_or_insert(id); // it leads, or forwards to the leader
                if written.outcome == WriteOutcome::from(WriteError::ValueTooLong) {
                    let reason = RejectedReason::ValueTooLong;
                    return self.finish(number, Err(ClerkError::Rejected { reason }));
                }
            }
            Reply::Records { position, .. }
            | Reply::Claim { position, .. }
            | Reply::Locks { position, .. }
            | Reply::Leases { position, .. }
            | Reply::Users { position, .. } => self.sessions.learn(*position),
            Reply::Range(page) => self.sessions.learn(page.position),
            Reply::Events(page) => {
                self.sessions.learn(page.position);
                self.servers.watched = Some(id);
            }
            Reply::Transferred { .. } => self.servers.leader = None,
            _ => {}
        }
        self.finish(number, Ok(answer));
    }

    /// Handles a request that has tried every server: it fails if a retry cannot help, and
    /// otherwise pauses.
    pub(super) fn end_sweep(&mut self, number: RequestNumber) {
        let Some(pending) = self.requests.get(&number) else { return };
        let is_gone = |reason: &Reason| matches!(reason, Reason::PositionGone { .. });
        let is_over = match pending.request {
            Request::Status { .. } => !pending.reasons.values().any(Reason::is_silence),
            _ => {
                pending.request.is_bound()
                    || self.servers.all_members(|id| pending.reasons.get(&id).is_some_and(is_gone))
                    || self.is_agreed(pending, is_gone)
                    || self.is_agreed(pending, Reason::is_refusal)
            }
        };
        if is_over {
            self.time_out(number);
        } else {
            self.pause(number, 1);
            self.rebalance(number);
        }
    }

    /// Returns whether every server has failed for a reason that satisfies `is_such`, apart from a
    /// minority that is down. One that is up may yet know better, for example by having the changes
    /// that the others have dropped.
    fn is_agreed(&self, pending: &PendingRequest, is_such: fn(&Reason) -> bool) -> bool {
        let (agreeing, others): (Vec<_>, Vec<_>) =
            self.servers.candidates().partition(|id| pending.reasons.get(id).is_some_and(is_such));
        let is_down = |id: &ServerId| {
            self.servers.get(*id).is_silent()
                || pending.reasons.get(id).is_some_and(Reason::is_down)
        };
        others.is_empty()
            || !pending.may_take_effect()
                && self.servers.member_count() < 2 * agreeing.len()
                && others.iter().all(is_down)
    }

    /// Fails a request that has got no result, with the error that its attempts justify.
    pub(super) fn time_out(&mut self, number: RequestNumber) {
        let Some(pending) = self.requests.get(&number) else { return };
        let endpoints = self.tried_by(pending);
        let met_no_member = endpoints
            .iter()
            .all(|tried| tried.reason.is_refusal() || tried.reason.is_before_greeting());
        let refusal = endpoints.iter().rev().find(|tried| {
            tried.reason.is_refusal()
                && met_no_member
                && (pending.resumed.is_some() || !pending.may_take_effect())
        });
        let outcome = match refusal.map(|tried| tried.reason.clone()) {
            Some(Reason::Refused { reason: wire::RefusedReason::WrongVersion, .. })
                if !pending.may_take_effect() =>
            {
                Err(ClerkError::Rejected { reason: RejectedReason::Version })
            }
            Some(Reason::Refused { message, .. }) => {
                let resume = if pending.resumed.is_some() { self.token(number) } else { None };
                Err(ClerkError::Refused { message, resume, endpoints })
            }
            Some(other) => unreachable!("{other} is no refusal"),
            None if let Some(oldest) = pending.oldest_kept() => {
                Err(ClerkError::PositionGone { oldest })
            }
            None if matches!(pending.request, Request::Next(_)) => {
                Err(ClerkError::ScanLost { endpoints })
            }
            None if pending.may_take_effect() => {
                Err(ClerkError::Unknown { resume: self.token(number), endpoints })
            }
            None => Err(ClerkError::NotDone { endpoints }),
        };
        self.finish(number, outcome);
    }

    /// Removes a request, frees its place in the session, and reports its outcome.
    pub(super) fn finish(&mut self, number: RequestNumber, outcome: Result<Answer, ClerkError>) {
        let Some(mut pending) = self.requests.remove(&number) else { return };
        self.timers.clear(number, &mut pending);
        self.window_len -= pending.sent_len;
        self.choosing.remove(&number);
        self.queued.remove(&number);
        for attempt_id in pending.attempts.keys() {
            self.attempts.remove(attempt_id);
        }
        if let Some(slot) = pending.slot {
            match outcome {
                Err(ClerkError::Unknown { .. } | ClerkError::Refused { resume: Some(_), .. }) => {
                    self.sessions.abandoned(slot)
                }
                _ => self.sessions.settled(slot),
            }
        }
        // Wake queued writes even if this one never had a sequence number: it may have been woken
        // in the place of another.
        if pending.request.is_write() {
            self.dequeue();
        }
        self.actions.push(Action::Finished { number, outcome });
    }

    fn finish_unknown(&mut self, number: RequestNumber, resume: Option<Box<ResumeToken>>) {
        let Some(pending) = self.requests.get(&number) else { return };
        let endpoints = self.tried_by(pending);
        self.finish(number, Err(ClerkError::Unknown { resume, endpoints }));
    }

    /// Wakes queued writes after earlier writes have finished or a new session has begun. Wakes
    /// only as many writes as can be sent: waking a hundred thousand with every reply would take
    /// minutes.
    fn dequeue(&mut self) {
        for _ in 0..self.sessions.capacity() {
            let Some(number) = self.queued.pop_first() else { return };
            self.with_request(number, |pending| pending.phase = Phase::Choosing);
            self.choosing.insert(number);
        }
    }

    /// Records that an attempt has failed. If the request was waiting for it, the next server is
    /// tried.
    fn try_next_server(
        &mut self,
        number: RequestNumber,
        attempt_id: AttemptId,
        id: ServerId,
        reason: Reason,
    ) {
        let Some(pending) = self.requests.get_mut(&number) else { return };
        pending.failed_at(id, reason);
        if pending.waits_for(attempt_id) {
            pending.phase = Phase::Choosing;
            self.choosing.insert(number);
        }
    }

    fn no_longer_leads(&mut self, id: ServerId) {
        if self.servers.leader == Some(id) {
            self.servers.leader = None;
        }
    }

    /// Makes a request back off. `weight` multiplies the pause, up to `Timeouts::avoid_us`.
    fn pause(&mut self, number: RequestNumber, weight: u64) {
        let Some(pending) = self.requests.get_mut(&number) else { return };
        let pause_us = (self.timeouts.pause_min_us << pending.sweeps.min(DOUBLINGS_MAX))
            .min(self.timeouts.pause_max_us);
        let pause_us = pause_us.max((weight * pause_us).min(self.timeouts.avoid_us));
        pending.sweeps += 1;
        // random, so that clients do not retry together
        let until_us = self.now_us + self.random.u64(pause_us / 2..=pause_us);
        // Do not send a write again shortly before its deadline: without a reply in time its
        // outcome would become unknown.
        let is_too_late = pending.request.is_write()
            && !pending.may_take_effect()
            && pending.deadline_us < until_us + pause_us;
        pending.phase =
            Phase::Pausing { until_us: if is_too_late { pending.deadline_us } else { until_us } };
        self.timers.set(number, pending);
    }

    /// Moves a write to a new session, because its old one was evicted before any attempt could
    /// take effect. The new session must begin at a later log index than all evicted ones, so this
    /// first asks the refusing node for its applied index.
    fn move_to_new_session(&mut self, number: RequestNumber, id: ServerId) {
        let Some(pending) = self.requests.get_mut(&number) else { return };
        self.window_len -= std::mem::take(&mut pending.sent_len);
        if let Some(slot) = pending.slot.take() {
            self.sessions.settled(slot);
            self.sessions.retire(slot.session);
        }
        let Some(connection) = self.servers.get(id).link.connection() else { return };
        let attempt_id = AttemptId(self.next_attempt);
        self.next_attempt += 1;
        let mut bytes = Vec::new();
        wire::encode_request(attempt_id.0, &wire::Request::Status, &mut bytes);
        self.await_reply(number, attempt_id, id, AttemptKind::BirthIndex);
        self.actions.push(Action::Send { connection, bytes, number: Some(number) });
        self.dequeue();
    }

    /// Handles a node's status reply, whose applied index is where the session that replaces an
    /// evicted one begins.
    fn birth_index_received(
        &mut self,
        number: RequestNumber,
        attempt_id: AttemptId,
        id: ServerId,
        reply: Reply,
    ) {
        match reply {
            Reply::Status(status) => {
                self.sessions.learn(status.applied_index);
                // Pause first: a node that forgets every session must not be asked in a tight loop.
                if self.requests.get(&number).is_some_and(|pending| pending.waits_for(attempt_id)) {
                    self.pause(number, 1);
                }
            }
            other => self.drop_server(
                id,
                Reason::Garbled { message: format!("no status: {}", name_of(&other)) },
            ),
        }
    }

    /// Returns the resume token of a write that has a sequence number.
    fn token(&self, number: RequestNumber) -> Option<Box<ResumeToken>> {
        let pending = self.requests.get(&number)?;
        let op_digest = ResumeToken::digest_of(&pending.request)?;
        let slot = pending.slot?;
        let cluster_id = self.cluster_id?;
        let WriteSlot { session, birth_index, seq } = slot;
        let purpose = pending.resumed.unwrap_or(Purpose::Write);
        Some(Box::new(ResumeToken {
            purpose,
            cluster_id,
            origin: self.origin,
            session,
            birth_index,
            seq,
            op_digest,
        }))
    }
}

impl PendingRequest {
    fn waits_for(&self, attempt_id: AttemptId) -> bool {
        matches!(self.phase, Phase::Waiting { attempt_id: waited, .. } if waited == attempt_id)
    }
}

fn name_of(reply: &Reply) -> &'static str {
    match reply {
        Reply::Written(_) => "written",
        Reply::Records { .. } => "records",
        Reply::Backup(_) => "backup",
        Reply::Log(_) => "log",
        Reply::ScanLost => "scan lost",
        Reply::Status(_) => "status",
        Reply::Members { .. } => "members",
        Reply::NotLeader { .. } => "not leader",
        Reply::Busy { .. } => "busy",
        Reply::Forming { .. } => "forming",
        Reply::Replaced => "replaced",
        Reply::LeadershipLost => "leadership lost",
        Reply::SessionExpired => "session expired",
        Reply::Rejected { .. } => "rejected",
        Reply::Changed { .. } => "changed",
        Reply::Transferred { .. } => "transferred",
        Reply::Refused { .. } => "refused",
        Reply::Unavailable { .. } => "unavailable",
        Reply::PositionGone { .. } => "position gone",
        Reply::Caller { .. } => "a user",
        Reply::Leases { .. } => "leases",
        Reply::Claim { .. } => "claim",
        Reply::Locks { .. } => "locks",
        Reply::Range(_) => "range",
        Reply::Events(_) => "events",
        Reply::LeaseKeys(_) => "lease keys",
        Reply::Transacted { .. } => "transacted",
        Reply::Users { .. } => "users",
    }
}
