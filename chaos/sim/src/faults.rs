//! Faults of a cluster, as plain data. A plan holds faults that were drawn ahead, each with all its
//! parameters: if one is left out, the others stay the same.

pub(crate) mod damage; // bad disks, and whether they are repaired
pub(crate) mod effects; // counts the effects of faults
pub(crate) mod inject; // applies faults
pub(crate) mod kind; // the kinds of faults
pub(crate) mod lost_majority; // a new cluster after the loss of a majority
pub(crate) mod moves; // machines that come back on other addresses
pub mod names; // the names of faults, also of real ones
pub(crate) mod recovery; // ends the faults: for a majority, then for all
mod words; // faults as text

use data::fake::Rot;
use kind::FaultKind;

use crate::plan::network::LinkQuality;

/// A fault and the virtual time at which it begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Planned {
    pub at_us: u64,
    pub fault: Fault,
}

/// The nodes that a fault affects. Roles are looked up when the fault begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The node with this index, counted from 0.
    Node(usize),
    /// The current leader, or node 0 if there is none.
    Leader,
    /// The node that comes this many places after the leader in the list of nodes, wrapping around.
    BehindLeader(usize),
    All,
}

/// The exact point at which a fault ends a process. If the condition is not met within a second,
/// the process ends then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// The process ends at once, between two inputs.
    Now,
    /// The process ends after this many further disk operations.
    AtStep(u64),
    /// The process ends during a sync, after this many thousandths of its duration. Several nodes
    /// end at one instant, when most of them are in a sync.
    InSync(u64),
}

/// A fault, with all its parameters. `for_us` is the duration of a fault, `down_us` the time until
/// a node is restarted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A process is killed. Its operating system keeps all written data and closes the connections,
    /// so peers notice at once.
    Kill { target: Target, moment: Moment, down_us: u64 },
    /// The next follower that requests a read index from its leader is killed after `delay_us` and
    /// soon restarted: the reply may reach the new process.
    KillAfterReadRequest { delay_us: u64, down_us: u64 },
    /// A machine loses power: any part of the data that was not synced may be lost. Its connections
    /// are not closed.
    PowerCut {
        target: Target,
        moment: Moment,
        /// The downtime of each node, by its index.
        down_us: Vec<u64>,
    },
    /// The next node that receives a snapshot loses power at the end of it.
    PowerCutInInstall {
        /// The number of disk operations between the rename of the snapshot file and the power cut.
        steps: u64,
        down_us: u64,
    },
    /// The next node that removes conflicting entries from its log loses power while it syncs that
    /// truncation.
    PowerCutInTruncation { down_us: u64 },
    /// A power cut, and further ones during the restarts that follow: recovery itself is
    /// interrupted.
    CrashLoop {
        target: Target,
        /// The number of disk operations between each start and the next power cut.
        steps: Vec<u64>,
        down_us: u64,
    },
    /// A process is paused: data that is sent to it waits in its sockets.
    Pause { target: Target, for_us: u64 },
    /// The event loop of a process wakes up late, by `late_us` at most, again and again.
    LateTicks { target: Target, late_us: u64, for_us: u64 },
    /// Links lose all messages.
    Cut { cut: Cut, for_us: u64 },
    /// The connections that `from` has opened to `to` are reset, and the data in transit is lost.
    Reset { from: Target, to: Target },
    /// A node refuses new connections.
    RefuseDials { target: Target, for_us: u64 },
    /// A directed link has different delays, losses and bandwidth for a while.
    DegradedLink { from: Target, to: Target, quality: LinkQuality, for_us: u64 },
    /// Messages that were sent seconds ago are delivered again.
    Replay {
        from: Target,
        to: Target,
        /// The random seed that selects the messages.
        pick: u64,
        count: u32,
    },
    /// The next `count` syncs of a disk take `sync_us` each.
    SlowSyncs { target: Target, sync_us: u64, count: u32 },
    /// A sync fails, and its data is lost at the next power cut at the latest. The node must stop.
    SyncError {
        target: Target,
        /// The number of syncs that succeed before the failure.
        after_syncs: u64,
        down_us: u64,
        /// Time from the beginning of the fault to a power cut, if there is one.
        power_cut_us: Option<u64>,
    },
    /// A disk write fails after writing only part of its data. The node must stop.
    WriteError {
        target: Target,
        /// The number of disk writes that succeed before the failure.
        after_writes: u64,
        down_us: u64,
    },
    /// Another program fills the disk except for `free` bytes, and frees the space later.
    FullDisk { target: Target, free: u64, for_us: u64 },
    /// A disk damages a file, at a place that `pick` selects. With `down_us` its process is killed
    /// first. Skipped if the intact disks would be no majority.
    Damage { target: Target, rot: Rot, pick: u64, down_us: Option<u64> },
    /// The power fails, and `blocks` blocks of one of the last batches in the log are damaged,
    /// which `pick` selects. One block may hit any number of nodes. More are skipped like a
    /// `Damage`.
    DamageTail { target: Target, rot: Rot, blocks: usize, pick: u64, down_us: u64 },
    /// A data directory is deleted and created again. Skipped if the unwiped disks would be no
    /// majority any more.
    Wipe { node: usize, down_us: u64 },
    /// An operator asks for a transfer of leadership. If `to` is `None`, the leader chooses its
    /// successor.
    TransferLeader { to: Option<Target> },
    /// A process gets SIGTERM. A leader hands over before it exits.
    Stop { target: Target, down_us: u64 },
    /// A machine is lost with its disk. After `down_us` an operator gives its place to a new one.
    /// Skipped if a change of the members is under way, or if the remaining disks would be no
    /// majority.
    LoseMachine { node: usize, down_us: u64 },
    /// An operator removes a member, and adds a new one in its place. The removed node runs on for
    /// `away_us`. Skipped during another membership change, or if the remaining disks would be no
    /// majority.
    RemoveMember { node: usize, away_us: u64 },
    /// Node n1 loses its disk, and is initialised by mistake as a new single-node cluster with the
    /// same cluster id. After `for_us` the operator replaces it. Skipped under the same conditions
    /// as `LoseMachine`.
    FoundAgain { for_us: u64 },
    /// The first machines of `order`, a majority, are lost for good. After `down_us` the operator
    /// makes a new cluster of the best disk that is left. With `come_back`, the lost machines then
    /// return with their disks. Skipped under the same conditions as `LoseMachine`.
    LoseMajority { order: Vec<usize>, down_us: u64, come_back: bool },
    /// An operator installs a server version that supports feature levels up to `level`, node by
    /// node.
    Install {
        /// The indexes of the nodes, in the order of installation.
        order: Vec<usize>,
        level: u16,
        every_us: u64,
        down_us: u64,
    },
    /// An operator pins the cluster's feature level, so that it does not rise above `level`, or
    /// with `None` removes the pin.
    PinLevel { level: Option<u16> },
    /// Machines are shut down, and come back on other addresses: on new ones, or on those of each
    /// other.
    Move {
        nodes: Vec<usize>,
        exchange: bool,
        /// The downtime of each node, by its index.
        down_us: Vec<u64>,
    },
}

/// The shape of a network partition. `order` holds the indexes of all nodes, shuffled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cut {
    /// Cuts all links of one node, in both directions.
    Isolate(Target),
    /// Cuts the links from a node to the others.
    Outbound(Target),
    /// Cuts the links from the others to a node.
    Inbound(Target),
    /// Cuts the link between two nodes.
    Pair { from: Target, to: Target, both_ways: bool },
    /// The first nodes of `order` are separated from the others.
    Halves {
        order: Vec<usize>,
        /// The number of nodes on the first side.
        first: usize,
        /// Whether the leader is moved to the front of `order`.
        leader_first: bool,
    },
    /// Splits the cluster into two sides. Only the first node of `order` is connected to both.
    Bridge { order: Vec<usize> },
    /// Every node is connected to a majority, and no two nodes to the same one.
    MajoritiesRing { order: Vec<usize> },
}

impl Fault {
    /// Returns the planned duration of the fault in microseconds, or 0 if it is instantaneous.
    pub fn duration_us(&self) -> u64 {
        match self {
            Fault::Kill { down_us: us, .. }
            | Fault::KillAfterReadRequest { down_us: us, .. }
            | Fault::PowerCutInInstall { down_us: us, .. }
            | Fault::PowerCutInTruncation { down_us: us }
            | Fault::SyncError { down_us: us, .. }
            | Fault::WriteError { down_us: us, .. }
            | Fault::Wipe { down_us: us, .. }
            | Fault::Stop { down_us: us, .. }
            | Fault::LoseMachine { down_us: us, .. }
            | Fault::FoundAgain { for_us: us }
            | Fault::LoseMajority { down_us: us, .. }
            | Fault::RemoveMember { away_us: us, .. }
            | Fault::Pause { for_us: us, .. }
            | Fault::LateTicks { for_us: us, .. }
            | Fault::Cut { for_us: us, .. }
            | Fault::RefuseDials { for_us: us, .. }
            | Fault::DegradedLink { for_us: us, .. }
            | Fault::FullDisk { for_us: us, .. } => *us,
            Fault::PowerCut { down_us, .. } | Fault::Move { down_us, .. } => {
                down_us.iter().copied().max().unwrap_or(0)
            }
            Fault::CrashLoop { steps, down_us, .. } => (steps.len() as u64 + 1) * down_us,
            Fault::SlowSyncs { sync_us, count, .. } => sync_us * u64::from(*count),
            Fault::Install { order, every_us, .. } => order.len() as u64 * every_us,
            Fault::Damage { down_us, .. } => down_us.unwrap_or(0),
            Fault::DamageTail { down_us, .. } => *down_us,
            Fault::Reset { .. }
            | Fault::Replay { .. }
            | Fault::TransferLeader { .. }
            | Fault::PinLevel { .. } => 0,
        }
    }

    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Kill { .. } | Fault::KillAfterReadRequest { .. } => FaultKind::Kills,
            Fault::PowerCut { .. }
            | Fault::PowerCutInInstall { .. }
            | Fault::PowerCutInTruncation { .. } => FaultKind::PowerCuts,
            Fault::CrashLoop { .. } => FaultKind::CrashLoops,
            Fault::Pause { .. } => FaultKind::Pauses,
            Fault::LateTicks { .. } => FaultKind::LateTicks,
            Fault::Cut { .. } => FaultKind::Cuts,
            Fault::Reset { .. } => FaultKind::Resets,
            Fault::RefuseDials { .. } => FaultKind::RefusedDials,
            Fault::DegradedLink { .. } => FaultKind::DegradedLinks,
            Fault::Replay { .. } => FaultKind::Replays,
            Fault::SlowSyncs { .. } => FaultKind::SlowSyncs,
            Fault::SyncError { .. } => FaultKind::SyncErrors,
            Fault::WriteError { .. } => FaultKind::WriteErrors,
            Fault::FullDisk { .. } => FaultKind::FullDisks,
            Fault::Damage { .. } | Fault::DamageTail { .. } => FaultKind::Damage,
            Fault::Wipe { .. } => FaultKind::Wipes,
            Fault::TransferLeader { .. } | Fault::Stop { .. } => FaultKind::Transfers,
            Fault::LoseMachine { .. } | Fault::FoundAgain { .. } => FaultKind::Replacements,
            Fault::RemoveMember { .. } => FaultKind::Removals,
            Fault::LoseMajority { .. } => FaultKind::Recoveries,
            Fault::Install { .. } | Fault::PinLevel { .. } => FaultKind::Upgrades,
            Fault::Move { .. } => FaultKind::Moves,
        }
    }
}

impl Cut {
    /// Returns the directed links, as (from, to), that are cut in a cluster of this size with this
    /// leader.
    ///
    /// # Panics
    ///
    /// May panic if `order` does not hold every node, or if `first` exceeds their number.
    pub fn links(&self, node_count: usize, leader: Option<usize>) -> Vec<(usize, usize)> {
        let one = |target: Target| target.positions(node_count, leader)[0];
        let all = (0..node_count)
            .flat_map(|from| (0..node_count).map(move |to| (from, to)))
            .filter(|(from, to)| from != to);
        match self {
            Cut::Isolate(target) => {
                all.filter(|(from, to)| *from == one(*target) || *to == one(*target)).collect()
            }
            Cut::Outbound(target) => all.filter(|(from, _)| *from == one(*target)).collect(),
            Cut::Inbound(target) => all.filter(|(_, to)| *to == one(*target)).collect(),
            Cut::Pair { from, to, both_ways } => {
                let from = one(*from);
                let mut to = one(*to);
                if from == to {
                    to = (to + 1) % node_count;
                }
                all.filter(|link| *link == (from, to) || *both_ways && *link == (to, from))
                    .collect()
            }
            Cut::Halves { order, first, leader_first } => {
                let mut order = order.clone();
                if *leader_first && let Some(leader) = leader {
                    order.sort_by_key(|node| *node != leader);
                }
                let side = &order[..*first];
                all.filter(|(from, to)| side.contains(from) != side.contains(to)).collect()
            }
            Cut::Bridge { order } => {
                let bridge = order[0];
                let side = &order[1..1 + (node_count - 1) / 2];
                let is_bridged = |node: &usize| *node == bridge;
                all.filter(|(from, to)| {
                    !is_bridged(from) && !is_bridged(to) && side.contains(from) != side.contains(to)
                })
                .collect()
            }
            Cut::MajoritiesRing { order } => {
                let place = |node: usize| {
                    order
                        .iter()
                        .position(|other| *other == node)
                        .expect("an order of all positions")
                };
                // A node and so many neighbours on either side are a majority.
                let reach = (node_count / 2).div_ceil(2);
                let distance = |a: usize, b: usize| {
                    let apart = place(a).abs_diff(place(b));
                    apart.min(node_count - apart)
                };
                // Three nodes on a ring are all neighbours: there the link between the first and
                // the last is cut.
                let is_cut = |a: usize, b: usize| match node_count {
                    3 => place(a).abs_diff(place(b)) == 2,
                    _ => distance(a, b) > reach,
                };
                all.filter(|(from, to)| is_cut(*from, *to)).collect()
            }
        }
    }
}

impl Target {
    /// Returns the indexes of the targeted nodes in a cluster of this size with this leader.
    pub fn positions(self, node_count: usize, leader: Option<usize>) -> Vec<usize> {
        match self {
            Target::Node(node) => vec![node % node_count],
            Target::Leader => vec![leader.unwrap_or(0)],
            Target::BehindLeader(places) => vec![(leader.unwrap_or(0) + places) % node_count],
            Target::All => (0..node_count).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each node the nodes that it can still hear, including itself.
    fn heard(cut: &Cut, node_count: usize, leader: Option<usize>) -> Vec<Vec<usize>> {
        let cut = cut.links(node_count, leader);
        let hears = |to: usize| {
            (0..node_count).filter(|from| *from == to || !cut.contains(&(*from, to))).collect()
        };
        (0..node_count).map(hears).collect()
    }

    #[test]
    fn in_a_ring_partition_every_node_hears_a_different_majority() {
        for node_count in [5, 7] {
            let ring = Cut::MajoritiesRing { order: (0..node_count).rev().collect() };
            let heard = heard(&ring, node_count, None);
            for (node, hears) in heard.iter().enumerate() {
                assert!(
                    hears.len() > node_count / 2 && hears.len() < node_count,
                    "{node_count}: {node} hears {hears:?}"
                );
                assert_eq!(heard.iter().filter(|other| *other == hears).count(), 1, "{heard:?}");
            }
        }
        assert_eq!(
            heard(&Cut::MajoritiesRing { order: vec![0, 1, 2] }, 3, None),
            [vec![0, 1], vec![0, 1, 2], vec![1, 2]]
        );
    }

    #[test]
    fn the_bridge_node_hears_both_sides_which_do_not_hear_each_other() {
        let heard = heard(&Cut::Bridge { order: vec![2, 0, 4, 1, 3] }, 5, None);
        assert_eq!(
            heard,
            [vec![0, 2, 4], vec![1, 2, 3], vec![0, 1, 2, 3, 4], vec![1, 2, 3], vec![0, 2, 4]]
        );
    }

    #[test]
    fn a_partition_can_put_the_leader_into_the_minority() {
        let halves = Cut::Halves { order: vec![0, 1, 2, 3, 4], first: 2, leader_first: true };
        assert_eq!(heard(&halves, 5, Some(3))[3], [0, 3]);
        assert_eq!(heard(&halves, 5, None)[3], [2, 3, 4]);
    }

    #[test]
    fn a_one_way_cut_blocks_links_in_only_one_direction() {
        assert_eq!(Cut::Outbound(Target::Node(1)).links(3, None), [(1, 0), (1, 2)]);
        assert_eq!(Cut::Inbound(Target::Leader).links(3, Some(1)), [(0, 1), (2, 1)]);
        assert_eq!(
            Cut::Pair { from: Target::Leader, to: Target::BehindLeader(1), both_ways: false }
                .links(3, Some(2)),
            [(2, 0)]
        );
        assert_eq!(
            Cut::Pair { from: Target::Node(0), to: Target::Node(0), both_ways: true }
                .links(3, None),
            [(0, 1), (1, 0)]
        );
    }
}
