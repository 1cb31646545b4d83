//! Keeps the members and the leader up to date. A follower forwards writes, so replies to requests
//! tell neither.

use wire::{Reply, Request};

use super::servers::{Link, ServerId};
use super::{Action, AttemptId, Core, RequestNumber};
use crate::reason::Reason;

/// The interval at which each connected node is asked for the members.
const REFRESH_US: u64 = 2_000_000;
/// The latency above which a read counts as slow. The client then connects to the leader, because
/// its follower may be far away or behind.
pub(super) const SLOW_READ_US: u64 = 20_000;
/// The id on the wire of every request for the member list. Other ids count from 1.
pub(super) const MEMBERS_REQUEST: AttemptId = AttemptId(u64::MAX);
/// The number of failed passes over all servers after which the client reconnects to a load
/// balancer. They take about as long as an election.
const SWEEPS_PER_CONNECTION: u32 = 12;

#[derive(Default, Debug)]
pub(super) struct Refresh {
    /// The time of the next request for the member list, or `None` until a node has greeted the
    /// client.
    due_us: Option<u64>,
    while_idle: bool,
    /// Whether any node has named a leader since the client last asked for the member list.
    is_informed: bool,
    /// Whether the client keeps a connection to the leader. Only clients that write, that read the
    /// log, or whose reads are slow, connect to the leader. The others stay spread over the nodes.
    pub(super) needs_leader: bool,
}

impl Core {
    /// Makes the core refresh the member list even while no request is in flight.
    pub fn refresh_while_idle(&mut self) {
        self.refresh.while_idle = true;
    }

    /// Returns the addresses of all known servers, except those of former members.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.servers.candidates().map(|id| self.servers.get(id).address.clone()).collect()
    }

    pub(super) fn refresh_due_us(&self) -> Option<u64> {
        self.refresh.due_us.filter(|_| self.refresh.while_idle || !self.requests.is_empty())
    }

    /// Records that a node has sent the member list, and schedules the first refresh.
    pub(super) fn informed(&mut self, has_leader: bool) {
        self.refresh.due_us.get_or_insert(self.now_us + REFRESH_US);
        self.refresh.is_informed |= has_leader;
    }

    /// Asks every connected node for the members, and closes connections that have long been
    /// silent.
    pub(super) fn refresh_members(&mut self) {
        self.refresh.due_us = Some(self.now_us + REFRESH_US);
        for id in self.servers.ids() {
            let server = self.servers.get_mut(id);
            let Link::Ready { connection, heard_us, .. } = server.link else { continue };
            match server.asked_us.filter(|asked_us| heard_us < *asked_us) {
                None => {
                    server.asked_us = Some(self.now_us);
                    let mut bytes = Vec::new();
                    wire::encode_request(MEMBERS_REQUEST.0, &Request::Members, &mut bytes);
                    self.actions.push(Action::Send { connection, bytes, number: None });
                }
                Some(asked_us)
                    if asked_us + self.timeouts.reply_max_us <= self.now_us
                        && self
                            .requests
                            .values()
                            .all(|pending| pending.attempt_at(id).is_none()) =>
                {
                    self.drop_server(id, Reason::NoReply);
                }
                Some(_) => {}
            }
        }
        // Requests look for a working node by themselves.
        if !std::mem::take(&mut self.refresh.is_informed) && self.requests.is_empty() {
            let down = self
                .servers
                .candidates()
                .filter(|id| matches!(self.servers.get(*id).link, Link::Down));
            if let Some(id) = down.min_by_key(|id| self.servers.get(*id).dialled_us) {
                self.dial(id);
            }
        }
    }

    pub(super) fn members_received(&mut self, id: ServerId, reply: Reply) {
        let Reply::Members { leader, members } = reply else { return };
        self.informed(leader.is_some());
        let Some(leader) = self.servers.learn(id, &members, leader) else { return };
        self.servers.leader = Some(leader);
        if self.refresh.needs_leader && matches!(self.servers.get(leader).link, Link::Down) {
            self.dial(leader);
        }
    }

    /// Closes connections through a load balancer to a node that keeps failing this request. The
    /// next one may reach another node.
    pub(super) fn rebalance(&mut self, number: RequestNumber) {
        let Some(pending) =
            self.requests.get(&number).filter(|pending| pending.sweeps >= SWEEPS_PER_CONNECTION)
        else {
            return;
        };
        for (id, reason) in pending.reasons.clone() {
            let server = self.servers.get(id);
            let is_stuck = server.is_alias
                && server.link.is_ready()
                && server.dialled_us + self.timeouts.reply_us <= self.now_us
                && matches!(
                    reason,
                    Reason::NotLeader { .. }
                        | Reason::NotReady { .. }
                        | Reason::PositionGone { .. }
                );
            // The outcome of an unanswered write would become unknown.
            if is_stuck
                && !self
                    .requests
                    .values()
                    .any(|pending| pending.request.is_write() && pending.attempt_at(id).is_some())
            {
                self.drop_server(id, reason);
            }
        }
    }
}
