//! Which cluster a client uses. Until that is decided it sends only requests for the status, and
//! afterwards it leaves every node of another cluster.
//!
//! Usually the first greeting decides, because its members account for all endpoints. Otherwise the
//! other endpoints are asked, too. They may be other names of the same nodes, or the majority that
//! a restored copy knows nothing of. All are asked if the first node has met another cluster.

use std::cmp::Ordering;
use std::fmt;

use raft::ClusterId;
use wire::{Origin, RefusedReason, Welcome};

use super::pending::Phase;
use super::servers::{Failure, Link, ServerId};
use super::{Core, RequestNumber};
use crate::error::ClerkError;
use crate::reason::{Reason, Tried};

/// The shortest wait for the greetings of the remaining endpoints, once most are known to belong to
/// one cluster.
const MINORITY_WAIT_US: u64 = 10_000;

/// The full identity of a cluster: its id, and a hash (the origin) that tells apart clusters with
/// the same id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ClusterName {
    pub(crate) id: ClusterId,
    pub(crate) origin: Option<u64>,
}

impl ClusterName {
    fn of(welcome: &Welcome) -> ClusterName {
        let origin = if let Origin::Known(origin) = welcome.origin { Some(origin) } else { None };
        ClusterName { id: welcome.cluster_id, origin }
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {}", self.id)?;
        self.origin.map_or(Ok(()), |origin| write!(f, " (origin {:08x})", origin >> 32))
    }
}

impl Core {
    /// Decides whether the client adopts the cluster of `first`, the connected node that a request
    /// has chosen. Otherwise the request waits for other endpoints, or is refused.
    pub(super) fn choose_cluster(&mut self, number: RequestNumber, first: ServerId) {
        let Some(welcome) = self.welcome(first).cloned() else { return };
        let Some(pending) = self.requests.get_mut(&number) else { return };
        let since_us = *pending.compares_since_us.get_or_insert(self.now_us);
        let name = ClusterName::of(&welcome);
        let is_listed = |id: ServerId| {
            welcome.members.iter().any(|member| member.client_addr == self.servers.get(id).address)
        };
        let mut agreeing_count = 0;
        let mut missing = Vec::new();
        let mut is_split = false;
        for id in self.servers.ids().filter(|id| self.servers.get(*id).is_given) {
            match self.welcome(id) {
                Some(other) if ClusterName::of(other) != name => is_split = true,
                None if welcome.has_foreign_peers || !is_listed(id) => {
                    missing.extend(self.may_greet(id).then_some(id))
                }
                _ => agreeing_count += 1,
            }
        }
        // The first endpoint is another name of a member, so the missing ones may be, too.
        let may_be_aliases =
            !is_listed(first) && agreeing_count + missing.len() <= welcome.members.len();
        // An earlier endpoint was only slower to greet, and nothing suggests that it is a member.
        let is_pending = |id: &ServerId| {
            self.servers.get(*id).link.awaited().is_some_and(|awaited| !awaited.is_skipped)
        };
        let has_overtaken =
            is_listed(first) && missing.iter().any(|id| *id < first && is_pending(id));
        // The more likely the missing endpoints are another cluster, the longer the wait.
        let until_us = since_us
            + match missing.len().cmp(&agreeing_count) {
                _ if welcome.has_foreign_peers => self.timeouts.connect_max_us,
                Ordering::Greater => self.timeouts.connect_max_us,
                Ordering::Equal if !may_be_aliases => self.timeouts.connect_us,
                _ if has_overtaken => self.timeouts.connect_us,
                _ => self.servers.get(first).latency.timeout_us(since_us, MINORITY_WAIT_US),
            };
        match missing.first().filter(|_| self.now_us < until_us) {
            Some(&awaited) => {
                missing.retain(|id| matches!(self.servers.get(*id).link, Link::Down));
                for id in missing {
                    self.dial(id);
                }
                self.with_request(number, |pending| {
                    pending.phase = Phase::Joining(awaited);
                    pending.joining_until_us = until_us;
                });
            }
            None if is_split => self.finish(number, Err(self.two_clusters())),
            None => {
                self.cluster_id = Some(name.id);
                self.origin = name.origin;
                for id in self.servers.ids() {
                    self.take_welcome(id);
                }
                self.choosing.insert(number);
            }
        }
    }

    /// Learns the members from a server's greeting, or disconnects it if it belongs to another
    /// cluster. Does nothing until the client has chosen its cluster.
    pub(super) fn take_welcome(&mut self, id: ServerId) {
        let Some(cluster_id) = self.cluster_id else { return };
        let Some(welcome) = self.welcome(id).cloned() else { return };
        let theirs = ClusterName::of(&welcome);
        let ours = ClusterName { id: cluster_id, origin: self.origin.or(theirs.origin) };
        if theirs != ours {
            let message = format!("it belongs to another cluster: {theirs}, not {ours}");
            return self
                .drop_server(id, Reason::Refused { reason: RefusedReason::WrongCluster, message });
        }
        self.origin = ours.origin;
        self.sessions.learn(welcome.applied_index);
        self.learn_members(id, &welcome);
    }

    fn welcome(&self, id: ServerId) -> Option<&Welcome> {
        let server = self.servers.get(id);
        server.welcome.as_ref().filter(|_| server.link.is_ready())
    }

    /// Returns whether a greeting from this server is still worth waiting for. A node that accepts
    /// a connection and says nothing may only be slow.
    fn may_greet(&self, id: ServerId) -> bool {
        let server = self.servers.get(id);
        !server.link.is_ready()
            && server.failed.as_ref().is_none_or(|Failure { at_us, reason }| {
                *reason == Reason::NoGreeting || at_us + self.timeouts.avoid_us <= self.now_us
            })
    }

    fn two_clusters(&self) -> ClerkError {
        let tried = |id: ServerId| {
            let welcome = self.welcome(id)?;
            let names: Vec<&str> = welcome.members.iter().map(|member| &*member.name).collect();
            let text = format!("belongs to {} of {}", ClusterName::of(welcome), names.join(", "));
            let reason = Reason::Refused { reason: RefusedReason::WrongCluster, message: text };
            Some(Tried { address: self.servers.get(id).address.clone(), reason })
        };
        ClerkError::two_clusters(self.servers.ids().filter_map(tried).collect())
    }
}
