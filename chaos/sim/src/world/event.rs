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
    /// A node has asked for a turn before its next tick.
    TurnDue {
        node: usize,
        incarnation: u64,
    },
    /// The end of a pause, or of a sync that the process waited for.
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
    /// The resolver of a node gives up a lookup that has hung.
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
    /// A node closes its connections with a peer, because the log names a later start of it.
    GreetAgain {
        node: usize,
        peer: usize,
    },
    /// A node greets the address of `--peer`.
    GreetSeed {
        node: usize,
        incarnation: u64,
    },
    /// The operator looks for nodes that cannot find each other.
    FindUnreached,
    /// An operator installs another program.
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
    SyncDone {
        node: usize,
        incarnation: u64,
        number: u64,
        took_us: u64,
    },
    Clerks(Due),
    Wire(Wire),
    /// A fault of the plan, by index.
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
    /// A process that has got SIGTERM ends, unless it must still wait.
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
    Room {
        node: usize,
    },
    /// The end of a cut.
    Mend {
        links: Rc<[(usize, usize)]>,
    },
    TemporaryQualityEnds {
        from: usize,
        to: usize,
        number: u64,
    },
    /// A node outside the core is killed once more.
    KillAgain {
        node: usize,
    },
    /// The operator takes the next step of a change of the members.
    Operator,
    /// The hostile user sends its next requests.
    Hostile,
}

/// Events of the clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Due {
    /// A timer of a clerk; ignored if its next deadline is another one by now.
    Tick { clerk: u64, at_us: u64 },
    /// A clerk begins a call.
    Call,
    /// A call with an unknown outcome is resumed by its token.
    Resume { call: usize, token: Box<ResumeToken> },
    /// The last write has failed and is repeated.
    LastWrite,
    /// A fault of a clerk.
    Fault,
    /// A clerk can reach all nodes again.
    Mend { clerk: u64 },
    /// The cache of a clerk may need a call.
    Cache { clerk: u64 },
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
    Over(u64),
}

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Death {
    /// By a signal, or by its own exit: written data is kept, and the kernel closes its
    /// connections.
    Process,
    /// With its machine: data that was not synced may be lost, and the connections are not closed.
    Power,
}
