//! A machine: its clock, its disk, and its process, if one runs.

pub(crate) mod clock; // a node's clock
pub(crate) mod disk; // a disk, and which log entries would survive a power cut
pub(crate) mod environment; // the steps of a turn of a node
pub(crate) mod outgoing; // the messages of one turn, and when they leave
pub(crate) mod process; // starts, drives and kills processes
pub(crate) mod programs; // versions of the program
pub(crate) mod view; // the state of a node at one moment

use std::collections::VecDeque;

use clock::Clock;
use data::{FakeDisk, Identity, InitialMember};
use disk::{Process, WatchedDisk};
use fastrand::Rng;
use node::names::Names;
use outgoing::Sent;
use raft::{DiskId, EntryId, NodeId};

use crate::faults::damage::Damage;
use crate::network::addresses::Address;
use crate::plan::{DiskPlan, Plan, stream};
use crate::world::event::{Death, Event};

pub(crate) struct Host {
    pub(crate) identity: Identity,
    pub(crate) disk: WatchedDisk,
    /// Earlier disks, which were wiped or lost, each with the id of its member. Entries that were
    /// acknowledged while such a disk held them were acknowledged correctly.
    pub(crate) former_disks: Vec<(NodeId, WatchedDisk)>,
    pub(crate) disk_plan: DiskPlan,
    /// The random number generator for the disk's sync times and crashes.
    pub(crate) disk_rng: Rng,
    /// The random number generator for the processes: it seeds their timeouts, and decides which
    /// inputs are handled in the same iteration of the event loop.
    pub(crate) rng: Rng,
    /// The number of process starts on this machine so far.
    pub(crate) incarnation: u64,
    pub(crate) process: Option<Process>,
    /// The highest feature level that the installed program supports.
    pub(crate) program: u16,
    pub(crate) address: Address,
    /// The process's state of name lookups for its peers.
    pub(crate) names: Names<Address>,
    /// Whether lookups of this machine's name hang, even while its node is up.
    pub(crate) is_nameless: bool,
    /// The bootstrap address (`--peer`) with which the node is started.
    pub(crate) bootstrap_address: Option<Address>,
    /// Whether the machine is powered off, so that it does not even refuse connections.
    pub(crate) has_no_power: bool,
    pub(crate) clock: Clock,
    /// The time until which the process is paused, busy, or blocked by its disk.
    pub(crate) paused_until_us: u64,
    /// The events that arrived while the process was paused.
    pub(crate) inbox: Vec<Event>,
    /// Whether the process handles the waiting events of clients next, because it last handled
    /// those of peers. The two alternate, even if each keeps it busy.
    pub(crate) clients_are_next: bool,
    /// Whether a tick was due while the process was paused.
    pub(crate) tick_postponed: bool,
    /// The time of the next `Event::TurnDue`.
    pub(crate) turn_at_us: Option<u64>,
    /// The current fault that delays the node's ticks.
    pub(crate) late: LateTicks,
    /// The time until which the node refuses new connections from peers.
    pub(crate) refuses_until_us: u64,
    /// The kill or power cut that takes effect when the disk reaches the operation chosen by a
    /// fault, with the downtime after it.
    pub(crate) planned_death: Option<PlannedDeath>,
    /// The downtime after a disk error.
    pub(crate) error_down_us: u64,
    /// The remaining power cuts of a crash loop.
    pub(crate) crash_loop: CrashLoop,
    /// Whether another program has filled the disk, so recovery may fail for that reason.
    pub(crate) is_full: bool,
    /// The number of slow syncs that are left, and the duration of each.
    pub(crate) slow_syncs: SlowSyncs,
    /// The sequence number of the latest timed request, by which an outdated `Event::RequestDone`
    /// is ignored.
    pub(crate) request_number: u64,
    /// Whether a request is in flight, which an `Event::RequestDone` will finish.
    pub(crate) has_request: bool,
    /// The messages to send when the calls to the disk that block the process have returned.
    pub(crate) delayed: Option<Sent>,
    /// Whether the log was truncated during the current request.
    pub(crate) overtaken: bool,
    /// Whether the disk was wiped, so that the cluster may have to work without this node.
    pub(crate) wiped: bool,
    /// The damage on the disk, until the node has finished repairing it.
    pub(crate) damage: Option<Damage>,
    /// Whether the machine was lost with its disk, and no new one has joined yet.
    pub(crate) is_lost: bool,
    /// Whether the node belongs to a cluster that was lost, or that was founded by mistake.
    pub(crate) is_former: bool,
    /// The first incarnation that used the present disk.
    pub(crate) first_incarnation_on_disk: u64,
    /// Whether a member of the formed cluster has refused this node's greeting.
    pub(crate) refused: bool,
    /// The number of messages and other inputs that the node has received since its event loop last
    /// ran.
    pub(crate) inputs: u64,
    /// A copy of the disk from the node's last start, to which `Plan::sabotage` rolls it back in
    /// order to lose synced data on purpose.
    pub(crate) backup: Option<FakeDisk>,
    /// The newest snapshot of this node that was counted in the report.
    pub(crate) newest_snapshot: Option<EntryId>,
}

/// A period in which a node's ticks are delayed at random.
#[derive(Default)]
pub(crate) struct LateTicks {
    pub(crate) until_us: u64,
    pub(crate) delay_us_max: u64,
}

/// The way in which a process will end, and its downtime after that.
#[derive(Clone, Copy)]
pub(crate) struct PlannedDeath {
    pub(crate) death: Death,
    pub(crate) down_us: u64,
}

/// A series of power cuts, each of which interrupts a restart.
#[derive(Default)]
pub(crate) struct CrashLoop {
    /// For each remaining power cut, the number of disk operations between the start and the cut.
    pub(crate) steps: VecDeque<u64>,
    pub(crate) down_us: u64,
}

/// The next syncs of a disk that a fault has slowed down.
#[derive(Default)]
pub(crate) struct SlowSyncs {
    pub(crate) remaining: u32,
    pub(crate) sync_us: u64,
}

impl Host {
    /// Creates a machine with a new data directory.
    pub(crate) fn new(plan: &Plan, members: &[InitialMember], node: usize) -> Host {
        let named: Vec<(&str, &str)> = members
            .iter()
            .map(|member| (member.name.as_str(), member.peer_addr.as_str()))
            .collect();
        let mut rng = stream(plan.seed, &format!("process {node}"));
        let disk_rng = stream(plan.seed, &format!("disk {node}"));
        let identity = Identity {
            cluster_id: data::cluster_id("", &named),
            node: members[node].id,
            name: members[node].name.clone(),
            disk_id: DiskId(u128::from(rng.u64(..))),
            members: members.to_vec(),
            origin: None,
        };
        let mut disk = WatchedDisk::new();
        data::init(&mut disk, &identity, &node::first_entry(members))
            .expect("init succeeds on an empty disk");
        disk.set_space(plan.disk_bytes[node]);
        Host {
            identity,
            disk,
            former_disks: Vec::new(),
            disk_plan: plan.disks[node].clone(),
            disk_rng,
            rng,
            incarnation: 0,
            process: None,
            program: wire::LEVEL_MAX,
            address: Address::first(node),
            names: Names::default(),
            is_nameless: false,
            bootstrap_address: None,
            has_no_power: true,
            clock: Clock::new(plan.clocks[node].rate_permille),
            paused_until_us: 0,
            inbox: Vec::new(),
            clients_are_next: false,
            tick_postponed: false,
            turn_at_us: None,
            late: LateTicks::default(),
            refuses_until_us: 0,
            planned_death: None,
            error_down_us: 0,
            crash_loop: CrashLoop::default(),
            is_full: false,
            slow_syncs: SlowSyncs::default(),
            request_number: 0,
            has_request: false,
            delayed: None,
            overtaken: false,
            wiped: false,
            damage: None,
            is_lost: false,
            is_former: false,
            first_incarnation_on_disk: 0,
            refused: false,
            inputs: 0,
            backup: None,
            newest_snapshot: None,
        }
    }

    /// Replaces the machine's disk and identity, and keeps the old disk in `former_disks`.
    pub(crate) fn set_disk(&mut self, identity: Identity, disk: WatchedDisk) {
        let node = std::mem::replace(&mut self.identity, identity).node;
        self.former_disks.push((node, std::mem::replace(&mut self.disk, disk)));
        self.newest_snapshot = None;
        self.backup = None;
        self.damage = None;
        self.wiped = false;
        self.is_lost = false;
        self.is_former = false;
        self.refused = false;
        self.is_full = false;
        self.first_incarnation_on_disk = self.incarnation + 1;
    }

    /// Returns whether the disk of this member holds the entry, or a former disk of it did.
    pub(crate) fn held(&self, member: NodeId, entry: EntryId) -> bool {
        let former = self.former_disks.iter().map(|(node, disk)| (*node, disk));
        former
            .chain((!self.is_former).then_some((self.identity.node, &self.disk)))
            .any(|(node, disk)| node == member && disk.holds(entry))
    }

    /// Fills the disk except for `free` bytes, as another program might.
    pub(crate) fn fill_disk(&mut self, free: u64) {
        self.disk.set_space(Some(self.disk.used() + free));
        self.is_full = true;
    }

    pub(crate) fn free_disk(&mut self) {
        self.disk.set_space(None);
        self.is_full = false;
    }
}
