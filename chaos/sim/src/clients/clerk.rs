//! The state of clients and their calls.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use clerk::core::{ConnectionId, Core};
use clerk::{Answer, Ask, CallNumber, ClerkError};
use fastrand::Rng;
use raft::Index;
use wire::Item;
use wire::client::Reply;

use crate::checks::identity::Identity;
use crate::checks::ledger::Ledger;
use crate::clients::cache::Cache;
use crate::clients::connection::Connections;
use crate::clients::follower::Follower;
use crate::clients::workload::Asks;
use crate::report::seconds::Seconds;
use crate::report::words::{Scans, ShowOp, shown};

/// All clients, present and former ones.
pub(crate) struct Clerks {
    pub(crate) rng: Rng,
    pub(crate) connections: Connections,
    pub(crate) living: BTreeMap<u64, Clerk>,
    /// The clerks of the workload.
    pub(crate) hired: Vec<u64>,
    /// Nodes that no clerk can reach.
    pub(crate) unreachable: BTreeSet<usize>,
    /// Replies to proposals that a script has made without a clerk.
    pub(crate) told: BTreeMap<u64, Reply>,
    pub(crate) last_clerk: u64,
    /// All calls, in the order in which they were made.
    pub(crate) calls: Vec<Call>,
    pub(crate) asks: Asks,
    /// The number of tokens that will still be used to resume a call.
    pub(crate) resumes_due: usize,
    /// Writes that a node has received.
    pub(crate) asked: BTreeSet<Identity>,
    pub(crate) ledger: Ledger,
}

pub(crate) struct Clerk {
    pub(crate) core: Core,
    pub(crate) tick_us: Option<u64>,
    pub(crate) connections: BTreeMap<ConnectionId, u64>,
    pub(crate) in_flight: BTreeMap<CallNumber, usize>,
    /// Nodes that it cannot reach.
    pub(crate) cut_from: BTreeSet<usize>,
    /// The node whose reply it is reading.
    pub(crate) hears: Option<usize>,
    /// Counts its calls of unknown outcome: after each it appears in the history as a new client.
    pub(crate) unknown_count: u64,
    /// It follows some keys besides its other calls.
    pub(crate) follower: Option<Follower>,
    /// It reads some keys from memory.
    pub(crate) cache: Option<Cache>,
    /// It makes only one call.
    pub(crate) is_guest: bool,
    /// It uses one session for all its writes, as `kvcli load` does.
    pub(crate) is_loader: bool,
}

/// One call, as needed for the history.
pub(crate) struct Call {
    pub(crate) clerk: u64,
    pub(crate) unknown_count: u64,
    pub(crate) ask: Ask,
    pub(crate) called_us: u64,
    pub(crate) deadline_us: u64,
    /// `None`: it is pending, or its clerk was lost.
    pub(crate) returned_us: Option<u64>,
    pub(crate) outcome: Option<Result<Answer, ClerkError>>,
    /// All (session, sequence number) pairs under which it was sent.
    pub(crate) identities: Vec<Identity>,
    /// The node that answered.
    pub(crate) node: Option<usize>,
    /// The items of a scan so far.
    pub(crate) items: Vec<Item>,
    pub(crate) resumes: u32,
    /// After this write no older call of its session may take effect: it belongs to a load that was resumed.
    pub(crate) fence: Option<Identity>,
    /// The position from which on that holds.
    pub(crate) fenced_at: Option<Index>,
}

/// The call as on the command line.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{} ", self.clerk)?;
        match &self.ask {
            Ask::Get { key } => write!(f, "get {}", shown(key))?,
            Ask::GetStale { key } => write!(f, "get {} --stale", shown(key))?,
            Ask::GetMany { keys, .. } => write!(f, "get {}", keys.iter().map(|key| shown(key)).collect::<Vec<_>>().join(" "))?,
            Ask::Scan(range) => Scans(range).fmt(f)?,
            Ask::ScanNext { .. } => f.write_str("next page")?,
            Ask::Watch { range, since, .. } => write!(f, "watch after {since}: {}", Scans(range))?,
            Ask::Status { address } => write!(f, "status of {address}")?,
            Ask::ChangeMembers(change) => write!(f, "{change:?}")?,
            Ask::TransferLeader { to: Some(to) } => write!(f, "transfer-leader {to}")?,
            Ask::TransferLeader { to: None } => f.write_str("transfer-leader")?,
            Ask::PinLevel { level: Some(level) } => write!(f, "pin-level {level}")?,
            Ask::PinLevel { level: None } => f.write_str("pin-level none")?,
            write => ShowOp(&write.op().expect("all else writes")).fmt(f)?,
        }
        write!(f, ", called at {} s", Seconds(self.called_us))
    }
}

impl Call {
    /// Whether it was resumed by its token.
    pub(crate) fn resumed(&self) -> bool {
        self.resumes > 0 || self.fence.is_some()
    }
}

impl Clerks {
    pub(crate) fn new(seed: u64) -> Clerks {
        Clerks {
            rng: Rng::with_seed(seed ^ 0xc1e2_c500),
            connections: Connections::default(),
            living: BTreeMap::new(),
            hired: Vec::new(),
            unreachable: BTreeSet::new(),
            told: BTreeMap::new(),
            last_clerk: 0,
            calls: Vec::new(),
            asks: Asks::default(),
            resumes_due: 0,
            asked: BTreeSet::new(),
            ledger: Ledger::default(),
        }
    }

    /// Whether no call is pending, and none will be resumed. Followers always wait for more.
    pub(crate) fn are_idle(&self) -> bool {
        self.resumes_due == 0 && self.living.values().all(|clerk| clerk.in_flight.is_empty())
    }

    /// Whether all followers know of every change.
    pub(crate) fn followers_are_current(&self) -> bool {
        self.living.values().filter_map(|clerk| clerk.follower.as_ref()).all(|follower| follower.is_current(&self.ledger))
    }

    pub(crate) fn describe(&self) -> String {
        let under_way = |clerk: &Clerk| {
            let calls = clerk.in_flight.iter().map(|(call, place)| {
                let tried: Vec<String> = clerk.core.tried(*call).iter().map(ToString::to_string).collect();
                format!("{}: {}\n", self.calls[*place], tried.join("; "))
            });
            calls.collect::<String>()
        };
        self.living.values().map(under_way).collect()
    }

    pub(crate) fn is_cut(&self, clerk: u64, node: usize) -> bool {
        self.unreachable.contains(&node) || self.living.get(&clerk).is_some_and(|clerk| clerk.cut_from.contains(&node))
    }

    /// Cuts a clerk off from these nodes, if it still exists.
    pub(crate) fn cut(&mut self, clerk: u64, nodes: BTreeSet<usize>) {
        if let Some(clerk) = self.living.get_mut(&clerk) {
            clerk.cut_from = nodes;
        }
    }

    pub(crate) fn connections_of(&self, clerk: u64) -> Vec<u64> {
        self.living.get(&clerk).map(|clerk| clerk.connections.values().copied().collect()).unwrap_or_default()
    }

    /// A connection of a clerk has ended.
    pub(crate) fn forget(&mut self, clerk: u64, connection: ConnectionId) {
        if let Some(clerk) = self.living.get_mut(&clerk) {
            clerk.connections.remove(&connection);
        }
    }

    /// The next reply that a clerk reads comes from this node.
    pub(crate) fn hears(&mut self, clerk: u64, node: usize) {
        if let Some(clerk) = self.living.get_mut(&clerk) {
            clerk.hears = Some(node);
        }
    }
}
