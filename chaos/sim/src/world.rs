//! The clock, the nodes and the events between them. Events are handled one at a time. After each,
//! the affected node is driven until it has no work left, and is checked.
//!
//! [`World`] is plain data with an event queue. What happens to it are functions of `machine`,
//! `network`, `clients`, `faults` and `checks`.

pub(crate) mod event; // the events of the simulation
pub(crate) mod progress; // lets other threads see a run that is stuck
pub(crate) mod queue; // the event queue

use data::InitialMember;
use event::{Death, Event};
use fastrand::Rng;
use queue::Queue;
use raft::NodeId;
use wire::PeerFrame;
use wire::frame::FrameBuffer;
use wire::limits::FRAME_BODY_LEN_MAX;

use crate::checks::Checker;
use crate::clients::clerks::Clerks;
use crate::clients::hostile::Hostile;
use crate::clients::operator::PendingChange;
use crate::clients::{clerks, connections, hostile, operator};
use crate::cluster::Conditions;
use crate::faults::inject::Triggers;
use crate::faults::lost_majority::LostCluster;
use crate::faults::{inject, moves, recovery};
use crate::machine::{Host, process, programs};
use crate::network::addresses::{Address, Addresses};
use crate::network::{Network, Traffic, links, peers};
use crate::plan::{Plan, stream};
use crate::report::Report;
use crate::report::playback::{self, Playback};
use crate::report::trace::Trace;

/// A script's filter, which is given sender, receiver and frame, and returns whether to drop the
/// frame.
type Loses = Box<dyn FnMut(usize, usize, &PeerFrame<'_>) -> bool>;

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) rng: Rng,
    pub(crate) now_us: u64,
    events: Queue<Event>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) addresses: Addresses,
    pub(crate) network: Network,
    /// The network conditions that a script has set; otherwise those drawn for the run apply.
    pub(crate) conditions: Option<Conditions>,
    pub(crate) loses: Loses,
    /// The buffer in which received frames are decoded. All nodes share it, because only one runs
    /// at a time.
    pub(crate) received: FrameBuffer,
    /// The buffer in which outgoing frames are encoded, shared by all nodes.
    pub(crate) sent: Vec<u8>,
    /// Counters of the messages between nodes.
    pub(crate) traffic: Traffic,
    pub(crate) clerks: Clerks,
    pub(crate) hostile: Option<Hostile>,
    pub(crate) checker: Checker,
    pub(crate) trace: Trace,
    /// The data collected for the HTML player, if the run is being recorded.
    pub(crate) playback: Option<Box<Playback>>,
    pub(crate) report: Report,
    pub(crate) triggers: Triggers,
    /// Whether the fault phase is over, so that no new faults begin.
    pub(crate) calm: bool,
    /// The node that is reading the events that arrived during its pause. It is driven only after
    /// it has read them all.
    pub(crate) waking: Option<usize>,
    /// The majority that must serve while the other nodes still have faults. Outside that phase,
    /// this holds all nodes.
    pub(crate) core: Vec<usize>,
    /// The index in `clerks.calls` of the write that must succeed once the faults are over for a
    /// majority.
    pub(crate) last_write: Option<usize>,
    /// Whether a node has reported that the cluster is formed.
    pub(crate) formed: bool,
    /// The change of the members that the operator is making.
    pub(crate) member_change: Option<PendingChange>,
    /// The machines that have yet to be replaced and join a recovered cluster.
    pub(crate) joins_due: Vec<usize>,
    /// The state of the invariant checks for a second cluster: the one lost before the last
    /// recovery, or one founded by mistake.
    pub(crate) former: Option<Box<LostCluster>>,
}

impl World {
    pub(crate) fn new(plan: Plan) -> World {
        let rng = stream(plan.seed, "script");
        let member = |(node, id)| InitialMember {
            id: NodeId(id),
            name: format!("n{id}"),
            peer_addr: Address::first(node).for_peers(),
        };
        let members: Vec<InitialMember> = (0..plan.node_count).zip(1..).map(member).collect();
        let hosts = (0..plan.node_count).map(|node| Host::new(&plan, &members, node)).collect();
        let mut world = World {
            rng,
            now_us: 0,
            events: Queue::new(),
            hosts,
            addresses: Addresses::new(plan.node_count),
            network: Network::new(&plan),
            conditions: None,
            loses: Box::new(|_, _, _| false),
            received: FrameBuffer::new(FRAME_BODY_LEN_MAX),
            sent: Vec::new(),
            traffic: Traffic::default(),
            clerks: Clerks::new(plan.seed),
            hostile: None,
            checker: Checker::default(),
            trace: Trace::new(plan.node_count),
            playback: None,
            report: Report::default(),
            triggers: Triggers::default(),
            calm: false,
            waking: None,
            core: (0..plan.node_count).collect(),
            last_write: None,
            formed: false,
            member_change: None,
            joins_due: Vec::new(),
            former: None,
            plan,
        };
        for node in 0..world.hosts.len() {
            world.after(world.plan.starts_us[node], Event::Restart { node, incarnation: 0 });
        }
        inject::plan_faults(&mut world);
        clerks::start_workload(&mut world);
        hostile::start_hostile(&mut world);
        world
    }

    // Time.

    /// Schedules an event `delay_us` from now.
    pub(crate) fn after(&mut self, delay_us: u64, event: Event) {
        self.events.push(self.now_us + delay_us, event);
    }

    /// Makes the messages between nodes without faults arrive by `at_us`, even if their links were
    /// slow when they were sent.
    pub(crate) fn hasten_messages(&mut self, at_us: u64) {
        self.network.hasten(at_us);
        self.events.hasten(at_us, |event| match event {
            Event::Deliver { packet } | Event::Progress { packet } => {
                self.network.is_calm_between(packet.from, packet.to)
            }
            _ => false,
        });
    }

    /// Handles events until virtual time `end_us`, or until `done` holds. Returns whether it holds.
    pub(crate) fn until(&mut self, end_us: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        playback::update(self);
        let gauge = progress::Gauge::new(self.plan.seed, self.now_us);
        while let Some(at_us) = self.events.next_us().filter(|at_us| *at_us < end_us) {
            let Some((sequence, event)) = self.events.pop() else { break };
            self.now_us = at_us;
            gauge.set(at_us);
            self.trace.hash_number(at_us ^ sequence.rotate_left(32));
            self.handle(event);
            playback::update(self);
            if done(self) {
                return true;
            }
        }
        // No event is left before `end_us`.
        self.now_us = end_us;
        done(self)
    }

    pub(crate) fn handle(&mut self, event: Event) {
        match event {
            Event::Tick { node, incarnation } => process::tick(self, node, incarnation),
            Event::TurnDue { node, incarnation } => process::turn_due(self, node, incarnation),
            Event::Wake { node, incarnation } => process::wake(self, node, incarnation),
            Event::Deliver { packet } => peers::deliver(self, packet),
            Event::Resume { from, to } => peers::resume_link(self, from, to),
            Event::LookupFailed { node, incarnation, name } => {
                links::lookup_failed(self, node, incarnation, name)
            }
            Event::Dialled(dial) => links::dialled(self, dial),
            Event::Greets { dial, to_incarnation } => links::greets(self, dial, to_incarnation),
            Event::Ended { node, incarnation, gone, to_incarnation } => {
                links::ended(self, node, incarnation, gone, to_incarnation)
            }
            Event::Progress { packet } => peers::progress(self, packet),
            Event::Receipt { packet } => peers::receipt(self, packet),
            Event::GreetBootstrapAddress { node, incarnation } => {
                moves::greet_bootstrap_address(self, node, incarnation)
            }
            Event::FindUnreached => moves::connect_unreached(self),
            Event::Install { node, level, down_us } => {
                programs::install(self, node, level, down_us)
            }
            Event::ClosePeer { node, peer } => links::close_peer(self, node, peer),
            Event::GreetAgain { node, peer } => {
                links::reset(self, node, peer);
                links::reset(self, peer, node);
            }
            Event::RequestDone { node, incarnation, number, took_us } => {
                process::request_done(self, node, incarnation, number, took_us)
            }
            Event::Clerks(due) => clerks::handle_due(self, due),
            Event::Wire(wire) => connections::handle_wire(self, wire),
            Event::Fault { index } => inject::fault(self, index),
            Event::Kill { node, incarnation, death, down_us } => {
                if !self.calm && self.hosts[node].incarnation == incarnation {
                    process::kill(self, node, death, Some(down_us));
                }
            }
            Event::Stop { node, incarnation, down_us } => {
                process::stop(self, node, incarnation, down_us)
            }
            Event::PowerCut { node, down_us } => {
                if !self.calm {
                    process::kill(self, node, Death::Power, Some(down_us));
                }
            }
            Event::Restart { node, incarnation } => {
                let host = &self.hosts[node];
                if host.process.is_none()
                    && host.incarnation == incarnation
                    && recovery::may_start(self, node)
                {
                    process::start(self, node);
                }
            }
            Event::FreeDisk { node } => {
                if !self.calm {
                    self.hosts[node].free_disk();
                }
            }
            Event::Heal { links } => inject::heal_links(self, &links),
            Event::TemporaryQualityEnds { from, to, number } => {
                self.network.clear_temporary_quality(from, to, number)
            }
            Event::KillAgain { node } => recovery::kill_again(self, node),
            Event::Operator => operator::operate(self),
            Event::Hostile => hostile::attack(self),
        }
    }
}
