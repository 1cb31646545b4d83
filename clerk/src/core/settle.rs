//! Decides the outcome of requests: what a reply or its absence means.

use wire::limits::SESSION_WINDOW;
use wire::{BusyReason, Query, RejectedReason, Reply, WriteError, WriteOutcome};

use super::call::{AttemptKind, Call, Phase};
use super::latency::Latency;
use super::refresh::{MEMBERS_REQUEST, SLOW_READ_US};
use super::servers::ServerId;
use super::sessions::CallSlot;
use super::{Action, Answer, CallNumber, Core, RequestId};
use crate::answer::is_result_of;
use crate::core::timeouts::DOUBLINGS_MAX;
use crate::error::ClerkError;
use crate::reason::Reason;
use crate::request::Request;
use crate::resume_token::{Purpose, ResumeToken};

/// The size of a write, in bytes, for which its pause after a busy reply grows by one more normal
/// pause. Large writes cost more to send again.
const PAUSE_LEN: usize = 64 << 10;

impl Core {
    /// Handles the reply to an attempt: finishes the request, or decides where and when to retry
    /// it.
    pub(super) fn replied(&mut self, id: ServerId, request: RequestId, reply: Reply) {
        if request == MEMBERS_REQUEST {
            return self.members_came(id, reply);
        }
        // The request may have timed out, or another server may have answered it.
        let Some(number) = self.requests.remove(&request) else { return };
        let Some(call) = self.calls.get_mut(&number) else { return };
        let Some(attempt) = call.attempts.remove(&request) else { return };
        let took_us = (self.now_us - attempt.sent_us).saturating_sub(attempt.wait_us);
        // A repeated request may be fast only because an earlier attempt has done the work.
        let is_first = call.reasons.is_empty();
        if !call.lost && took_us < self.timeouts.reply_us {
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
        if !call.request.is_bound() {
            record(&mut server.latency, self.now_us, took_us);
            self.refresh.needs_leader |= SLOW_READ_US <= took_us && call.request.prefers_leader();
        }
        if attempt.kind == AttemptKind::News {
            return self.news_came(number, request, id, reply);
        }
        if is_result_of(&call.request, &reply) {
            let answer = Answer::new(&call.request, reply, server.link.connection());
            return self.complete(number, id, answer);
        }
        match (&call.request, reply) {
            (Request::Read(_) | Request::Next(_), Reply::ScanLost) => {
                self.go_on(number, request, id, Reason::ScanLost)
            }
            (read, Reply::PositionGone { oldest, everywhere: true }) if !read.is_write() => {
                self.finish(number, Err(ClerkError::PositionGone { oldest }));
            }
            (
                Request::Read(Query::Events(_) | Query::Range { .. }),
                Reply::PositionGone { oldest, .. },
            ) => self.go_on(number, request, id, Reason::PositionGone(oldest)),
            // Other nodes may have capacity for another watch.
            (Request::Read(Query::Events(_) | Query::WaitLock { .. }), Reply::Busy { reason }) => {
                self.go_on(number, request, id, Reason::Busy(reason))
            }
            (Request::ChangeMembers(_), Reply::PositionGone { oldest, .. }) => {
                self.sessions.learn(oldest);
                call.reasons.insert(id, Reason::Busy(BusyReason::Changing));
                if call.waits_for(request) {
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
                match call.maybe() && (denied || matches!(request, Request::Write(_))) {
                    false if denied => self.finish(number, Err(ClerkError::Denied { message })),
                    false => self.finish(number, Err(ClerkError::Declined { message })),
                    true => {
                        call.reasons.insert(id, Reason::NotReady(message));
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
                if hint.is_some_and(|hint| !call.tried.contains(&hint)) {
                    self.servers.leader = hint;
                }
                let name = hint.map(|hint| self.servers.get(hint).address.clone());
                self.go_on(number, request, id, Reason::NotLeader(name));
            }
            (_, Reply::LeadershipLost) => {
                call.lost |= call.request.is_write();
                self.no_longer_leads(id);
                self.go_on(number, request, id, Reason::LeadershipLost);
            }
            (_, Reply::Replaced) => {
                self.no_longer_leads(id);
                self.go_on(number, request, id, Reason::Replaced);
            }
            (_, Reply::Forming { missing }) => {
                self.go_on(number, request, id, Reason::Forming(missing))
            }
            (_, Reply::Unavailable { message }) => {
                self.go_on(number, request, id, Reason::NotReady(message))
            }
            (_, Reply::Busy { reason }) => {
                call.reasons.insert(id, Reason::Busy(reason));
                if matches!(reason, BusyReason::Full | BusyReason::NoSpace) && !call.maybe() {
                    self.time_out(number); // it will stay full for longer than a pause
                } else if call.waits_for(request) {
                    // Then ask the same server again: others would only name it.
                    let weight = 1 + (call.sent_len / PAUSE_LEN) as u64;
                    self.pause(number, weight);
                    if reason == BusyReason::CatchingUp {
                        self.let_others_pass(number);
                    }
                }
            }
            (Request::Write(_), Reply::SessionExpired) => {
                call.reasons.insert(id, Reason::SessionExpired);
                if call.maybe() {
                    // An earlier attempt may have taken effect before the session was evicted.
                    // That can no longer be found out.
                    self.finish_unknown(number, None);
                } else {
                    self.redraw(number, id);
                }
            }
            (_, Reply::Rejected { reason }) => match (call.maybe(), reason) {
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
                call.attempts.insert(request, attempt);
                self.requests.insert(request, number);
                self.drop_server(
                    id,
                    Reason::Garbled(format!("an unexpected reply: {}", name_of(&other))),
                );
            }
        }
    }

    /// Finishes a request with the result from server `id`, and notes what it says of the cluster.
    fn complete(&mut self, number: CallNumber, id: ServerId, answer: Answer) {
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
    pub(super) fn end_sweep(&mut self, number: CallNumber) {
        let Some(call) = self.calls.get(&number) else { return };
        let is_gone = |reason: &Reason| matches!(reason, Reason::PositionGone(_));
        let is_over = match call.request {
            Request::Status { .. } => !call.reasons.values().any(Reason::is_silence),
            _ => {
                call.request.is_bound()
                    || self.servers.all_members(|id| call.reasons.get(&id).is_some_and(is_gone))
                    || self.is_agreed(call, is_gone)
                    || self.is_agreed(call, Reason::is_refusal)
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
    fn is_agreed(&self, call: &Call, is_such: fn(&Reason) -> bool) -> bool {
        let (agreeing, others): (Vec<_>, Vec<_>) =
            self.servers.candidates().partition(|id| call.reasons.get(id).is_some_and(is_such));
        let is_down = |id: &ServerId| {
            self.servers.get(*id).is_silent() || call.reasons.get(id).is_some_and(Reason::is_down)
        };
        others.is_empty()
            || !call.maybe()
                && self.servers.member_count() < 2 * agreeing.len()
                && others.iter().all(is_down)
    }

    /// Fails a request that has got no result, with the error that its attempts justify.
    pub(super) fn time_out(&mut self, number: CallNumber) {
        let Some(call) = self.calls.get(&number) else { return };
        let endpoints = self.tried_by(call);
        let met_no_member = endpoints
            .iter()
            .all(|tried| tried.reason.is_refusal() || tried.reason.is_before_greeting());
        let refusal = endpoints.iter().rev().find(|tried| {
            tried.reason.is_refusal() && met_no_member && (call.resumed.is_some() || !call.maybe())
        });
        let outcome = match refusal.map(|tried| tried.reason.clone()) {
            Some(Reason::Refused(wire::RefusedReason::WrongVersion, _)) if !call.maybe() => {
                Err(ClerkError::Rejected { reason: RejectedReason::Version })
            }
            Some(Reason::Refused(_, message)) => {
                let resume = if call.resumed.is_some() { self.token(number) } else { None };
                Err(ClerkError::Refused { message, resume, endpoints })
            }
            Some(other) => unreachable!("{other} is no refusal"),
            None if let Some(oldest) = call.oldest_kept() => {
                Err(ClerkError::PositionGone { oldest })
            }
            None if matches!(call.request, Request::Next(_)) => {
                Err(ClerkError::ScanLost { endpoints })
            }
            None if call.maybe() => {
                Err(ClerkError::Unknown { resume: self.token(number), endpoints })
            }
            None => Err(ClerkError::NotDone { endpoints }),
        };
        self.finish(number, outcome);
    }

    /// Removes a request, frees its place in the session, and reports its outcome.
    pub(super) fn finish(&mut self, number: CallNumber, outcome: Result<Answer, ClerkError>) {
        let Some(mut call) = self.calls.remove(&number) else { return };
        self.timers.clear(number, &mut call);
        self.window_len -= call.sent_len;
        self.choosing.remove(&number);
        self.queued.remove(&number);
        for request in call.attempts.keys() {
            self.requests.remove(request);
        }
        if let Some(slot) = call.slot {
            match outcome {
                Err(ClerkError::Unknown { .. } | ClerkError::Refused { resume: Some(_), .. }) => {
                    self.sessions.given_up(slot)
                }
                _ => self.sessions.settled(slot),
            }
        }
        // Wake queued writes even if this one never had a sequence number: it may have been woken
        // in the place of another.
        if call.request.is_write() {
            self.dequeue();
        }
        self.actions.push(Action::Finished { call: number, outcome });
    }

    fn finish_unknown(&mut self, number: CallNumber, resume: Option<Box<ResumeToken>>) {
        let Some(call) = self.calls.get(&number) else { return };
        let endpoints = self.tried_by(call);
        self.finish(number, Err(ClerkError::Unknown { resume, endpoints }));
    }

    /// Wakes queued writes after the window has moved or a new session has begun. Wakes only as
    /// many writes as can be sent: waking a hundred thousand with every reply would take minutes.
    fn dequeue(&mut self) {
        for _ in 0..self.sessions.room() {
            let Some(number) = self.queued.pop_first() else { return };
            self.with_call(number, |call| call.phase = Phase::Choosing);
            self.choosing.insert(number);
        }
    }

    /// Records that an attempt has failed. If the request was waiting for it, the next server is
    /// tried.
    fn go_on(&mut self, number: CallNumber, request: RequestId, id: ServerId, reason: Reason) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        call.failed_at(id, reason);
        if call.waits_for(request) {
            call.phase = Phase::Choosing;
            self.choosing.insert(number);
        }
    }

    fn no_longer_leads(&mut self, id: ServerId) {
        if self.servers.leader == Some(id) {
            self.servers.leader = None;
        }
    }

    /// Makes a request back off. `weight` multiplies the pause, up to `Timeouts::avoid_us`.
    fn pause(&mut self, number: CallNumber, weight: u64) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let pause_us = (self.timeouts.pause_min_us << call.sweeps.min(DOUBLINGS_MAX))
            .min(self.timeouts.pause_max_us);
        let pause_us = pause_us.max((weight * pause_us).min(self.timeouts.avoid_us));
        call.sweeps += 1;
        // random, so that clients do not retry together
        let until_us = self.now_us + self.random.u64(pause_us / 2..=pause_us);
        // Do not send a write again shortly before its deadline: without a reply in time its
        // outcome would become unknown.
        let is_too_late =
            call.request.is_write() && !call.maybe() && call.deadline_us < until_us + pause_us;
        call.phase =
            Phase::Pausing { until_us: if is_too_late { call.deadline_us } else { until_us } };
        self.timers.set(number, call);
    }

    /// Removes a throttled write from the window, so that it does not block smaller writes that the
    /// leader still accepts. It keeps its number, and later writes get a new session.
    fn let_others_pass(&mut self, number: CallNumber) {
        // A long queue is better held back here than refused again and again by the leader.
        if self.sessions.is_held() || SESSION_WINDOW < self.calls.len() as u64 {
            return;
        }
        let Some(call) = self.calls.get_mut(&number) else { return };
        self.window_len -= std::mem::take(&mut call.sent_len);
        if let Some(slot) = call.slot {
            self.sessions.retire(slot.session);
        }
        self.dequeue();
    }

    /// Moves a write to a new session, because its old one was evicted before any attempt could
    /// take effect. The new session must be born after all evicted ones, so this first asks the
    /// refusing node for its applied index.
    fn redraw(&mut self, number: CallNumber, id: ServerId) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        self.window_len -= std::mem::take(&mut call.sent_len);
        if let Some(slot) = call.slot.take() {
            self.sessions.settled(slot);
            self.sessions.retire(slot.session);
        }
        let Some(connection) = self.servers.get(id).link.connection() else { return };
        let request = RequestId(self.next_request);
        self.next_request += 1;
        let mut bytes = Vec::new();
        wire::encode_request(request.0, &wire::Request::Status, &mut bytes);
        self.await_reply(number, request, id, AttemptKind::News);
        self.actions.push(Action::Send { connection, bytes, call: Some(number) });
        self.dequeue();
    }

    /// Handles the status that was requested to learn the birth index of a new session.
    fn news_came(&mut self, number: CallNumber, request: RequestId, id: ServerId, reply: Reply) {
        match reply {
            Reply::Status(status) => {
                self.sessions.learn(status.applied_index);
                // Pause first: a node that forgets every session must not be asked in a tight loop.
                if self.calls.get(&number).is_some_and(|call| call.waits_for(request)) {
                    self.pause(number, 1);
                }
            }
            other => {
                self.drop_server(id, Reason::Garbled(format!("no status: {}", name_of(&other))))
            }
        }
    }

    /// Returns the resume token of a write that has a sequence number.
    fn token(&self, number: CallNumber) -> Option<Box<ResumeToken>> {
        let call = self.calls.get(&number)?;
        let op_digest = ResumeToken::digest_of(&call.request)?;
        let slot = call.slot?;
        let cluster_id = self.cluster_id?;
        let CallSlot { session, birth_index, seq } = slot;
        let purpose = call.resumed.unwrap_or(Purpose::Write);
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

impl Call {
    fn waits_for(&self, request: RequestId) -> bool {
        matches!(self.phase, Phase::Waiting { request: waited, .. } if waited == request)
    }
}

fn name_of(reply: &Reply) -> &'static str {
    match reply {
        Reply::Written(_) => "written",
        Reply::Records { .. } => "records",
        Reply::Backup(_) => "backup",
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
