use std::rc::Rc;

use raft::NodeId;
use wire::{Credentials, Query, Reply, Request};

use super::shares::{Account, Hold, Resource};

/// Identifies a client's connection, for the life of the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// Who has sent a request. Its user and the roles are looked up each time that they are needed.
#[derive(Default, Debug)]
pub(crate) struct Caller {
    pub(crate) credentials: Credentials,
    /// The user that it was when it connected. The audit log still names it after its removal.
    pub(crate) name: Option<String>,
    /// The follower that has forwarded the request.
    pub(crate) via: Option<NodeId>,
}

/// A pending request of a client, which its reply is sent to.
#[derive(Clone, Debug)]
pub(crate) struct RequestId {
    pub(crate) client: ClientId,
    /// Chosen by the client, or by the follower that has forwarded it.
    pub(crate) request_id: u64,
    /// This and the time are for the metrics.
    pub(crate) kind: RequestKind,
    pub(crate) received_us: u64,
    pub(crate) caller: Rc<Caller>,
    /// Its memory, in the account of its user.
    pub(crate) hold: Hold,
}

impl RequestId {
    pub(crate) fn account(&self) -> &Rc<Account> {
        &self.hold.account
    }

    /// Whether it renews a lease, or reads its TTL.
    pub(crate) fn is_renewal(&self) -> bool {
        self.hold.resource == Resource::Renewals
    }

    /// A request of this client of a cluster without users.
    #[cfg(test)]
    pub(crate) fn of(client: u64) -> RequestId {
        let hold = Rc::<Account>::default().hold(Resource::Requests, 0);
        RequestId {
            client: ClientId(client),
            request_id: 9,
            kind: RequestKind::Other,
            received_us: 0,
            caller: Rc::default(),
            hold,
        }
    }
}

pub(crate) type AddressedReply = (RequestId, Reply);

/// Requests that take about equally long for the same reasons.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum RequestKind {
    Write,
    Get,
    Scan,
    /// It is answered when something has changed.
    Watch,
    Other,
}

impl RequestKind {
    pub(crate) const ALL: [(RequestKind, &str); 5] = [
        (RequestKind::Write, "write"),
        (RequestKind::Get, "get"),
        (RequestKind::Scan, "scan"),
        (RequestKind::Watch, "watch"),
        (RequestKind::Other, "other"),
    ];

    pub(crate) fn of(request: &Request<'_>) -> RequestKind {
        match request {
            Request::Write { .. } => RequestKind::Write,
            Request::Read(Query::Get { .. }) => RequestKind::Get,
            Request::Read(Query::Range { .. } | Query::ScanNext { .. } | Query::Backup { .. }) => {
                RequestKind::Scan
            }
            Request::Read(Query::Events(_) | Query::WaitLock { .. }) => RequestKind::Watch,
            Request::Status
            | Request::Members
            | Request::ChangeMembers { .. }
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. }
            | Request::Read(
                Query::Leases { .. }
                | Query::LeaseKeys { .. }
                | Query::Users
                | Query::WhoAmI
                | Query::WhoIs { .. }
                | Query::Locks { .. },
            ) => RequestKind::Other,
        }
    }
}
