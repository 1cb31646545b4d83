//! Identifies a pending request, its connection and its sender.

use std::rc::Rc;

use raft::NodeId;
use strum::{Display, EnumCount, EnumIter};
use wire::{Credentials, Query, Reply, Request};

use super::shares::{Account, Hold, Resource};

/// Identifies a client's connection, for the life of the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// The sender of a request. Its user and roles are looked up whenever they are needed, since they
/// may change.
#[derive(Default, Debug)]
pub(crate) struct Caller {
    pub(crate) credentials: Credentials,
    /// The name of the client's user when it connected. The audit log needs it after that user is
    /// removed.
    pub(crate) name: Option<String>,
    /// The follower that has forwarded the request.
    pub(crate) via: Option<NodeId>,
}

/// The handle of a pending request: where to send its reply, and whom to charge for it.
#[derive(Clone, Debug)]
pub(crate) struct RequestId {
    pub(crate) client: ClientId,
    /// The number by which the client, or the forwarding follower, recognises the reply.
    pub(crate) request_id: u64,
    /// The label under which the metrics count the request.
    pub(crate) kind: RequestKind,
    /// Whether the request is a write with an idempotency key.
    pub(crate) is_keyed: bool,
    pub(crate) received_us: u64,
    pub(crate) caller: Rc<Caller>,
    /// The request's memory, which counts against its user's quota.
    pub(crate) hold: Hold,
}

impl RequestId {
    pub(crate) fn account(&self) -> &Rc<Account> {
        &self.hold.account
    }

    /// Returns whether the request renews a lease, or reads its TTL.
    pub(crate) fn is_renewal(&self) -> bool {
        self.hold.resource == Resource::Renewals
    }

    /// Makes a request of this client, as in a cluster without users.
    #[cfg(test)]
    pub(crate) fn of(client: u64) -> RequestId {
        let hold = Rc::<Account>::default().hold(Resource::Requests, 0);
        RequestId {
            client: ClientId(client),
            request_id: 9,
            kind: RequestKind::Other,
            is_keyed: false,
            received_us: 0,
            caller: Rc::default(),
            hold,
        }
    }
}

pub(crate) type AddressedReply = (RequestId, Reply);

/// A class of requests with comparable latencies, used as a label of metrics.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Display, EnumCount, EnumIter,
)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum RequestKind {
    Write,
    Get,
    Scan,
    /// A request that waits for a change, so that its latency says nothing about the node.
    Watch,
    Other,
}

impl RequestKind {
    pub(crate) fn of(request: &Request<'_>) -> RequestKind {
        match request {
            Request::Write { .. } => RequestKind::Write,
            Request::Read(Query::Get { .. }) => RequestKind::Get,
            Request::Read(
                Query::Range { .. } | Query::ScanNext { .. } | Query::Backup { .. } | Query::Base,
            ) => RequestKind::Scan,
            Request::Read(Query::Events(_) | Query::EventsBy { .. } | Query::WaitLock { .. }) => {
                RequestKind::Watch
            }
            Request::Status
            | Request::Members
            | Request::ChangeMembers { .. }
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. }
            | Request::Read(
                Query::Leases { .. }
                | Query::LeaseKeys { .. }
                | Query::Log { .. }
                | Query::Users
                | Query::WhoAmI
                | Query::WhoIs { .. }
                | Query::Locks { .. },
            ) => RequestKind::Other,
        }
    }
}
