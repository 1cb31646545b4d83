//! Which server a request tries next.

use wire::Query;

use super::pending::{Attempt, PendingRequest, Phase};
use super::servers::{Failure, Link, PendingConnection, ServerId, Servers};
use super::{Core, RequestNumber, Timeouts};
use crate::reason::Reason;
use crate::request::Request;

impl Core {
    /// Chooses a server for a request, and sends the request or dials the server.
    pub(super) fn place(&mut self, number: RequestNumber) {
        let is_alone = self.requests.len() == 1;
        let Some(pending) = self.requests.get_mut(&number) else { return };
        let is_only_write =
            is_alone && matches!(pending.request, Request::Write(_)) && !self.servers.has_written();
        let Some(id) = choose(pending, is_only_write, &self.servers, self.now_us, &self.timeouts)
        else {
            return self.end_sweep(number);
        };
        let is_bound = pending.request.is_bound();
        let is_status = matches!(pending.request, Request::Status { .. });
        // The servers that are electing a leader must be asked again soon.
        let must_hurry = self.servers.get(id).is_slow(self.now_us)
            && pending.reasons.values().any(|why| *why == Reason::NotLeader { leader: None });
        if let Some(attempt) = pending.attempt_at(id) {
            // It has this request already. If it is alive, another copy does not help; if it has
            // fallen silent, the connection may be dead.
            let timeout_us = self.servers.silence_timeout_us(id, attempt.sent_us, &self.timeouts);
            if self.now_us < attempt.sent_us + timeout_us
                || self.servers.has_spoken_since(id, self.now_us - timeout_us)
            {
                return self.pass_over(number, id, None);
            }
            self.servers.get_mut(id).failed_requests += 1;
            self.drop_server(id, Reason::NoReply);
        }
        let redial_us = self.redial_us(id);
        let server = self.servers.get(id);
        let failed = server.failed.as_ref().filter(|Failure { reason, .. }| {
            !is_status || server.unformed.as_ref() != Some(reason)
        });
        match (&server.link, failed) {
            (Link::Ready { .. }, _) if !is_status && let Some(reason) = server.unformed.clone() => {
                self.with_request(number, |pending| pending.phase = Phase::Joining(id));
                return self.drop_server(id, reason);
            }
            (Link::Ready { .. }, _) if !is_status && self.cluster_id.is_none() => {
                return self.choose_cluster(number, id);
            }
            (Link::Ready { .. }, _) => return self.send(number, id),
            // The server has just failed, so reuse that result instead of dialling in a loop.
            (Link::Down, Some(Failure { at_us, reason }))
                if !reason.is_silence() && self.now_us < at_us + redial_us =>
            {
                return self.pass_over(number, id, Some(reason.clone()));
            }
            // The machine may be dead, or unreachable from here for ever. Requests wait for it only
            // once.
            (Link::Down, _) if server.failed_connections > 0 && !is_bound => {
                self.dial(id);
                self.servers.skip(id);
                self.choosing.insert(number);
                return;
            }
            (Link::Down, _) => self.dial(id),
            (link, _) => {
                // The request has already waited for this server as long as it may.
                if let Some(PendingConnection { reason, .. }) =
                    link.awaited().filter(|awaited| awaited.is_skipped)
                {
                    return self.pass_over(number, id, Some(reason));
                }
                if must_hurry {
                    return self.pass_over(number, id, None);
                }
            }
        }
        let until_us = self.servers.get(id).slow_at_us().filter(|at_us| self.now_us < *at_us);
        self.with_request(number, |pending| {
            pending.phase = Phase::Joining(id);
            pending.joining_until_us = until_us.unwrap_or(u64::MAX);
            pending.joined.insert(id);
        });
    }

    /// Lets a request choose again, without the server `id`. `failure` is what to report of it.
    fn pass_over(&mut self, number: RequestNumber, id: ServerId, failure: Option<Reason>) {
        self.with_request(number, |pending| match failure {
            Some(reason) => pending.failed_at(id, reason),
            None => _ = pending.tried.insert(id),
        });
        self.choosing.insert(number);
    }
}

/// Returns a new `Phase::Waiting` that extends a write's wait for its reply, if its server has
/// recently completed other writes of this client. Any other server would only forward a copy to
/// the same queue.
pub(super) fn behind_other_writes(
    pending: &PendingRequest,
    servers: &Servers,
    now_us: u64,
    timeouts: &Timeouts,
) -> Option<Phase> {
    let may_be_queued = pending.slot.is_some() && !pending.request.is_renewal();
    pending.attempts.iter().find_map(|(&attempt_id, &Attempt { server, .. })| {
        let since_us = servers.get(server).wrote_us.filter(|_| may_be_queued)?;
        let until_us = since_us + servers.reply_timeout_us(server, since_us, timeouts);
        (now_us < until_us).then_some(Phase::Waiting { attempt_id, server, since_us, until_us })
    })
}

/// Returns the next server for a request, or `None` if all were tried in the current pass over the
/// servers. `is_only_write` says that it is the client's first write, and its only request.
fn choose(
    pending: &PendingRequest,
    is_only_write: bool,
    servers: &Servers,
    now_us: u64,
    timeouts: &Timeouts,
) -> Option<ServerId> {
    let is_avoided =
        |id: ServerId| servers.get(id).avoided_until_us.is_some_and(|until_us| now_us < until_us);
    let open = |id: &ServerId| !pending.tried.contains(id);
    match &pending.request {
        Request::Status { address } => return servers.find(address).filter(open),
        Request::Next(cursor) => {
            return servers.by_connection(cursor.connection).filter(open);
        }
        _ => {}
    }
    let preferred = match &pending.request {
        Request::Read(Query::Events(_) | Query::EventsBy { .. }) => servers.watched,
        request if request.is_later_page() => servers.lists.server_of(request).or(servers.leader),
        request if request.prefers_leader() => servers.leader,
        _ => None,
    };
    let is_slow = |id: ServerId| servers.get(id).is_slow(now_us);
    // Followers forward writes, so wait for the leader only if that is necessary, or if it is quick
    // and more writes are likely. A new connection takes two round trips, and forwarding one.
    let is_worth_waiting = |leader: ServerId| {
        let is_redirected = pending
            .reasons
            .values()
            .any(|reason| matches!(reason, Reason::NotLeader { leader: Some(_) }));
        let has_other =
            servers.ids().any(|id| open(&id) && !is_avoided(id) && servers.get(id).link.is_ready());
        let is_detour = has_other && (is_only_write || is_slow(leader));
        is_redirected || servers.get(leader).failed.is_none() && !is_detour
    };
    if let Some(preferred) = preferred.filter(|id| open(id) && !servers.get(*id).is_silent())
        && (servers.get(preferred).link.is_ready()
            || pending.request.is_write() && is_worth_waiting(preferred))
    {
        return Some(preferred);
    }
    // The lowest rank wins, and `false` sorts first.
    let rank = |id: ServerId| {
        let server = servers.get(id);
        let failed_lately = server
            .failed
            .as_ref()
            .is_some_and(|Failure { at_us, .. }| now_us < at_us + timeouts.avoid_us);
        let is_untried = !server.is_given && server.node.is_none();
        (server.is_silent(), !server.link.is_ready(), is_slow(id), is_untried, failed_lately, id)
    };
    let all_avoided = servers.candidates().all(is_avoided);
    servers
        .candidates()
        .filter(open)
        .filter(|id| all_avoided || !is_avoided(*id))
        .min_by_key(|id| rank(*id))
}
