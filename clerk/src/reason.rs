//! Why a server did not help, for error messages.

use std::fmt;

use raft::Index;
use wire::BusyReason;
use wire::hello::RefusedReason;

/// Why a server did not help.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub enum Reason {
    /// Its name has no address.
    Unresolvable(String),
    /// The connection failed: refused, no route, and the like.
    Connect(String),
    /// No connection in time: the machine is down or cut off.
    ConnectTimeout,
    /// Connected, but no greeting in time: the process is stopped, or it is not a kvnode.
    NoGreeting,
    /// It refused the connection; or its certificate, or that of this client, was refused.
    Refused(RefusedReason, String),
    /// It refused a token that has been replaced since.
    OldToken,
    /// It speaks another protocol.
    Garbled(String),
    /// No reply in time.
    NoReply,
    /// The connection has ended.
    Closed(String),
    /// It does not lead. It may have named the leader.
    NotLeader(Option<String>),
    /// It lost its leadership after it had taken the request.
    LeadershipLost,
    /// A new leader has replaced the entry of this attempt.
    Replaced,
    /// It is overloaded or full.
    Busy(BusyReason),
    /// These members have not been up yet, so the cluster does not serve.
    Forming(Vec<String>),
    /// The member answers but cannot serve, for this reason.
    NotReady(String),
    /// It has forgotten the session.
    SessionExpired,
    /// It has forgotten the scan.
    ScanLost,
    /// It no longer has the changes to watch, only those after this position.
    PositionGone(Index),
}

impl Reason {
    /// Whether it refuses this client permanently.
    pub fn is_refusal(&self) -> bool {
        use RefusedReason::{Fresh, Loading, TooManyConnections};
        matches!(
            self,
            Reason::Refused(reason, _) if !matches!(reason, TooManyConnections | Loading | Fresh)
        )
    }

    /// Whether it serves another cluster.
    pub fn is_other_cluster(&self) -> bool {
        matches!(self, Reason::Refused(RefusedReason::WrongCluster, _))
    }

    /// Whether it never got a request.
    pub fn is_before_greeting(&self) -> bool {
        matches!(
            self,
            Reason::Unresolvable(_)
                | Reason::Connect(_)
                | Reason::ConnectTimeout
                | Reason::NoGreeting
                | Reason::Refused(RefusedReason::Fresh, _)
        )
    }

    /// Whether no node serves at its address.
    pub(crate) fn is_down(&self) -> bool {
        self.is_before_greeting()
            || matches!(self, Reason::Closed(_) | Reason::Refused(RefusedReason::Loading, _))
    }

    /// Whether it was silent: trying it costs a timeout, not a round trip.
    pub(crate) fn is_silence(&self) -> bool {
        matches!(self, Reason::ConnectTimeout | Reason::NoGreeting | Reason::NoReply)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Unresolvable(why) => write!(f, "cannot resolve the name: {why}"),
            Reason::Connect(why) => write!(f, "{why}"),
            Reason::ConnectTimeout => write!(f, "no connection in time"),
            Reason::NoGreeting => {
                write!(f, "connected, but it says nothing (stopped, or not a kvnode?)")
            }
            Reason::Refused(RefusedReason::Loading, message) => {
                let details = message.find(": ").map_or("", |at| &message[at..]);
                write!(f, "loading its data{details}")
            }
            Reason::Refused(RefusedReason::Fresh | RefusedReason::WrongCluster, message) => {
                f.write_str(message)
            }
            Reason::Refused(_, message) => write!(f, "refused: {message}"),
            Reason::OldToken => f.write_str("refused the previous token"),
            Reason::Garbled(why) => write!(f, "does not speak our protocol: {why}"),
            Reason::NoReply => write!(f, "no reply in time"),
            Reason::Closed(why) => write!(f, "connection lost: {why}"),
            Reason::NotLeader(Some(leader)) => write!(f, "not the leader, names {leader}"),
            Reason::NotLeader(None) => write!(f, "not the leader, knows of none"),
            Reason::LeadershipLost => write!(f, "lost its leadership meanwhile"),
            Reason::Replaced => write!(f, "lost its leadership, and the request with it"),
            Reason::Busy(BusyReason::Audit) => {
                f.write_str("busy: its audit log cannot be written fast enough")
            }
            Reason::Busy(BusyReason::Other) => f.write_str("busy"),
            Reason::Busy(BusyReason::Uncommitted) => {
                write!(f, "busy: too many bytes wait for a majority")
            }
            Reason::Busy(BusyReason::Waiting) => write!(f, "busy: too many requests are waiting"),
            Reason::Busy(BusyReason::Full) => {
                write!(f, "busy: full: it is at its --max-data-bytes; deletes still work")
            }
            Reason::Busy(BusyReason::Changing) => {
                f.write_str("busy: another change of the members is not finished")
            }
            Reason::Busy(BusyReason::Unwanted) => {
                f.write_str("busy: a write is waiting for a cache to release its keys")
            }
            Reason::Busy(BusyReason::Unconfirmed) => {
                f.write_str("busy: the leader has not heard from a majority lately")
            }
            Reason::Busy(BusyReason::Applying) => {
                f.write_str("busy: the leader has earlier writes to apply first")
            }
            Reason::Busy(BusyReason::RaisingLevel) => {
                f.write_str("busy: the leader is raising the level of the cluster")
            }
            Reason::Busy(BusyReason::HandingOver) => {
                f.write_str("busy: the leader is handing over to another member")
            }
            Reason::Busy(BusyReason::CatchingUp) => {
                f.write_str("busy: large or frequent writes wait while a member catches up")
            }
            Reason::Busy(BusyReason::Log) => f.write_str("busy: its log waits to be compacted"),
            Reason::Busy(BusyReason::NoSpace) => {
                write!(
                    f,
                    "busy: disk full, on this node or on too many others; reads still work, \
                     writes need free space"
                )
            }
            #[cfg(not(feature = "internals"))]
            Reason::Busy(_) => f.write_str("busy"),
            Reason::Forming(missing) if missing.is_empty() => {
                write!(f, "the cluster is still forming")
            }
            Reason::Forming(missing) => {
                write!(f, "the cluster is still forming, never heard of: {}", missing.join(", "))
            }
            Reason::NotReady(lack) => f.write_str(lack),
            Reason::SessionExpired => write!(f, "has forgotten the session"),
            Reason::PositionGone(oldest) => {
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
    /// `HOST:PORT`.
    pub address: String,
    /// The last failure.
    pub reason: Reason,
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.address, self.reason)
    }
}
