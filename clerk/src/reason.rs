//! Why a server did not help, for error messages.

use std::fmt;

use raft::Index;
use wire::BusyReason;
use wire::hello::RefusedReason;

/// Why a request has failed at one server.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub enum Reason {
    /// The server's host name could not be resolved.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Unresolvable {
        /// The resolver's error.
        message: String,
    },
    /// The connection failed: refused, no route, and the like.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Connect {
        /// The error of the connection attempt.
        message: String,
    },
    /// The connection attempt timed out, so the machine may be down or cut off.
    ConnectTimeout,
    /// The server accepted the connection but sent no greeting in time. It may be paused, or not a
    /// kvnode.
    NoGreeting,
    /// The server refused the connection, or one side rejected the other's certificate.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Refused {
        /// The kind of refusal.
        reason: RefusedReason,
        /// The explanation, for people.
        message: String,
    },
    /// The server refused an access token that the client has since replaced.
    OldToken,
    /// The server sent bytes that are not valid in kvraft's protocol.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Garbled {
        /// What was wrong with the bytes.
        message: String,
    },
    /// The server did not reply in time.
    NoReply,
    /// The connection was closed or reset.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Closed {
        /// How the connection ended.
        message: String,
    },
    /// The server is not the leader.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    NotLeader {
        /// The leader's address, if the server knows it.
        leader: Option<String>,
    },
    /// The server lost its leadership after it had accepted the request.
    LeadershipLost,
    /// A new leader has replaced the log entry of this attempt.
    Replaced,
    /// The server cannot accept the request now, for example because it is overloaded or full.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Busy {
        /// What keeps the server from accepting the request.
        reason: BusyReason,
    },
    /// The cluster does not serve, because some of its members have not been up yet.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Forming {
        /// The names of the members that have never been up.
        missing: Vec<String>,
    },
    /// The member answers but cannot serve.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    NotReady {
        /// Why the member cannot serve.
        message: String,
    },
    /// The cluster has evicted this client's session.
    SessionExpired,
    /// The server has dropped the scan.
    ScanLost,
    /// The server's history no longer has the requested changes.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    PositionGone {
        /// The log position after which the server still has all changes.
        oldest: Index,
    },
}

impl Reason {
    /// Returns whether the server refuses this client permanently, so that a retry cannot help.
    pub fn is_refusal(&self) -> bool {
        use RefusedReason::{Fresh, Loading, TooManyConnections};
        let Reason::Refused { reason, .. } = self else { return false };
        !matches!(reason, TooManyConnections | Loading | Fresh)
    }

    /// Returns whether the server belongs to another cluster.
    pub fn is_other_cluster(&self) -> bool {
        matches!(self, Reason::Refused { reason: RefusedReason::WrongCluster, .. })
    }

    /// Returns whether no member has greeted the client at this address, so that no request was
    /// sent.
    pub fn is_before_greeting(&self) -> bool {
        matches!(
            self,
            Reason::Unresolvable { .. }
                | Reason::Connect { .. }
                | Reason::ConnectTimeout
                | Reason::NoGreeting
                | Reason::Refused { reason: RefusedReason::Fresh, .. }
        )
    }

    /// Returns whether the failure shows that no node is serving at the address.
    pub(crate) fn is_down(&self) -> bool {
        self.is_before_greeting()
            || matches!(
                self,
                Reason::Closed { .. } | Reason::Refused { reason: RefusedReason::Loading, .. }
            )
    }

    /// Returns whether the server was silent, so that trying it costs a timeout instead of a round
    /// trip.
    pub(crate) fn is_silence(&self) -> bool {
        matches!(self, Reason::ConnectTimeout | Reason::NoGreeting | Reason::NoReply)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Unresolvable { message } => write!(f, "cannot resolve the name: {message}"),
            Reason::Connect { message } => write!(f, "{message}"),
            Reason::ConnectTimeout => write!(f, "no connection in time"),
            Reason::NoGreeting => {
                write!(f, "connected, but it says nothing (stopped, or not a kvnode?)")
            }
            Reason::Refused { reason: RefusedReason::Loading, message } => {
                let details = message.find(": ").map_or("", |at| &message[at..]);
                write!(f, "loading its data{details}")
            }
            Reason::Refused {
                reason: RefusedReason::Fresh | RefusedReason::WrongCluster,
                message,
            } => f.write_str(message),
            Reason::Refused { message, .. } => write!(f, "refused: {message}"),
            Reason::OldToken => f.write_str("refused the previous token"),
            Reason::Garbled { message } => write!(f, "does not speak our protocol: {message}"),
            Reason::NoReply => write!(f, "no reply in time"),
            Reason::Closed { message } => write!(f, "connection lost: {message}"),
            Reason::NotLeader { leader: Some(leader) } => {
                write!(f, "not the leader, names {leader}")
            }
            Reason::NotLeader { leader: None } => write!(f, "not the leader, knows of none"),
            Reason::LeadershipLost => write!(f, "lost its leadership meanwhile"),
            Reason::Replaced => write!(f, "lost its leadership, and the request with it"),
            Reason::Busy { reason: BusyReason::Audit } => {
                f.write_str("busy: its audit log cannot be written fast enough")
            }
            Reason::Busy { reason: BusyReason::Other } => f.write_str("busy"),
            Reason::Busy { reason: BusyReason::Uncommitted } => {
                write!(f, "busy: too many bytes wait for a majority")
            }
            Reason::Busy { reason: BusyReason::Waiting } => {
                write!(f, "busy: too many requests are waiting")
            }
            Reason::Busy { reason: BusyReason::Full } => {
                write!(f, "busy: full: it is at its --max-data-bytes; deletes still work")
            }
            Reason::Busy { reason: BusyReason::Changing } => {
                f.write_str("busy: another change of the members is not finished")
            }
            Reason::Busy { reason: BusyReason::Unwanted } => {
                f.write_str("busy: a write is waiting for a cache to release its keys")
            }
            Reason::Busy { reason: BusyReason::Unconfirmed } => {
                f.write_str("busy: the leader has not heard from a majority lately")
            }
            Reason::Busy { reason: BusyReason::Applying } => {
                f.write_str("busy: the leader has earlier writes to apply first")
            }
            Reason::Busy { reason: BusyReason::RaisingLevel } => {
                f.write_str("busy: the leader is raising the level of the cluster")
            }
            Reason::Busy { reason: BusyReason::HandingOver } => {
                f.write_str("busy: the leader is handing over to another member")
            }
            Reason::Busy { reason: BusyReason::CatchingUp } => {
                f.write_str("busy: large or frequent writes wait while a member catches up")
            }
            Reason::Busy { reason: BusyReason::KeysFull } => {
                f.write_str("busy: the user's memory for idempotency keys is full")
            }
            Reason::Busy { reason: BusyReason::Log } => {
                f.write_str("busy: its log waits to be compacted")
            }
            Reason::Busy { reason: BusyReason::NoSpace } => {
                write!(
                    f,
                    "busy: disk full, on this node or on too many others; reads still work, \
                     writes need free space"
                )
            }
            #[cfg(not(feature = "internals"))]
            Reason::Busy { .. } => f.write_str("busy"),
            Reason::Forming { missing } if missing.is_empty() => {
                write!(f, "the cluster is still forming")
            }
            Reason::Forming { missing } => {
                write!(f, "the cluster is still forming, never heard of: {}", missing.join(", "))
            }
            Reason::NotReady { message } => f.write_str(message),
            Reason::SessionExpired => write!(f, "has forgotten the session"),
            Reason::PositionGone { oldest } => {
                write!(f, "has only the changes after position {oldest}")
            }
            Reason::ScanLost => write!(
                f,
                "has forgotten the scan: its reader was too slow, or too much changed meanwhile"
            ),
        }
    }
}

/// A server that was tried, and why it did not help.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Tried {
    /// The server's address, as `HOST:PORT`.
    pub address: String,
    /// The request's last failure at this server.
    pub reason: Reason,
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.reason)
    }
}
