//! The events of the simulation.

use std::rc::Rc;

use clerk::ResumeToken;

use crate::network::addresses::Address;
use crate::network::{Dial, Packet};

pub(crate) enum Event {
    Tick {
        node: usize,
        incarnation: u64,
    },
    /// A node's event loop runs at the time that the node has asked for, before its next tick.
    TurnDue {
        node: usize,
        incarnation: u64,
    },
    /// A process resumes after a pause, or after a sync that it waited for.
    Wake {
        node: usize,
        incarnation: u64,
    },
    Deliver {
        packet: Packet,
    },
    /// Part of a long frame has arrived.
    Progress {
        packet: Packet,
    },
    /// The sender of a long frame learns that a part has arrived.
    Receipt {
        packet: Packet,
    },
    /// Messages that were held back by a cut are sent again.
    Resume {
        from: usize,
        to: usize,
    },
    /// A node's name lookup times out.
    LookupFailed {
        node: usize,
        incarnation: u64,
        name: Address,
    },
    /// The reply to a connection attempt arrives.
    Dialled(Dial),
    /// The peer, with this incarnation, replies to the hello on an open connection.
    Greets {
        dial: Dial,
        to_incarnation: u64,
    },
    /// A node learns that its connections to this incarnation of a peer have ended.
    Ended {
        node: usize,
        incarnation: u64,
        gone: usize,
        to_incarnation: u64,
    },
    /// A node closes its connections with a peer, because the log names a later incarnation of that
    /// peer.
    GreetAgain {
        node: usize,
        peer: usize,
    },
    /// A node sends a greeting to its bootstrap address (`--peer`).
    GreetBootstrapAddress {
        node: usize,
        incarnation: u64,
    },
    /// The operator looks for nodes that cannot find each other.
    FindUnreached,
    /// An operator installs another version of the server on a node.
    Install {
        node: usize,
        level: u16,
        down_us: u64,
    },
    /// A node has learned that a peer has another disk id than before.
    ClosePeer {
        node: usize,
        peer: usize,
    },
    /// A disk completes its request.
    RequestDone {
        node: usize,
        incarnation: u64,
        number: u64,
        took_us: u64,
    },
    Clerks(Due),
    Wire(Wire),
    /// The fault with this index in `Plan::faults` begins.
    Fault {
        index: usize,
    },
    /// Ends a process that a fault has selected, if it has not ended yet.
    Kill {
        node: usize,
        incarnation: u64,
        death: Death,
        down_us: u64,
    },
    /// A process that has received SIGTERM exits, unless it must first hand over or finish its
    /// work.
    Stop {
        node: usize,
        incarnation: u64,
        down_us: u64,
    },
    PowerCut {
        node: usize,
        down_us: u64,
    },
    Restart {
        node: usize,
        incarnation: u64,
    },
    /// The disk has free space again.
    FreeDisk {
        node: usize,
    },
    /// A cut of these links heals.
    Heal {
        links: Rc<[(usize, usize)]>,
    },
    TemporaryQualityEnds {
        from: usize,
        to: usize,
        number: u64,
    },
    /// A crash-looping node outside the healthy majority is killed again.
    KillAgain {
        node: usize,
    },
    /// The operator takes the next step of a change of the members.
    Operator,
    /// The hostile user sends its next requests.
    Hostile,
}

/// A scheduled event of the simulated clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Due {
    /// A clerk's timer fires. The event is ignored if the clerk's next deadline has changed since.
    Tick { clerk: u64, at_us: u64 },
    /// A random clerk of the workload sends a request, or a burst of them.
    Submit,
    /// A write with an unknown outcome is retried with its resume token.
    Resume { call: usize, token: Box<ResumeToken> },
    /// The final write, which proves that the cluster serves, has failed and is retried.
    LastWrite,
    /// A random clerk suffers a fault.
    Fault,
    /// A clerk can reach all nodes again.
    Heal { clerk: u64 },
    /// A clerk's cache may need to send a request, for example to renew its reservation of a key
    /// prefix.
    Cache { clerk: u64 },
    /// The archiver with the index `place` in `Clerks::archivers` sends its next request.
    Archive { place: usize },
}

/// Events of a client's connection, which is identified by its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Wire {
    /// The connection request reaches the node's machine.
    ConnectRequest(u64),
    /// The clerk learns that it is connected.
    Connected(u64),
    /// Bytes reach the node.
    Up(u64),
    /// Bytes reach the clerk.
    Down(u64),
    /// The clerk learns that the connection has ended.
    Closed(u64),
}

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Death {
    /// The process is killed or exits: written data is kept, and the kernel closes its connections.
    Process,
    /// The machine loses power: data that was not synced may be lost, and the connections are not
    /// closed.
    Power,
}
