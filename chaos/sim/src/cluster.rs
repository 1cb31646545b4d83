//! A cluster that a script controls. Nodes, disks, clock, messages and checks are those of a random
//! run, but the script decides on the faults. Used for known cases (`tests/labs`,
//! `tests/regressions`), in addition to those that random seeds find.
//!
//! ```
//! use sim::{Cluster, Conditions, Limits};
//!
//! let mut cluster = Cluster::new(1, 3, Conditions::reliable(), Limits::default());
//! let leader = cluster.one_leader();
//! assert_eq!(cluster.agree(b"x", 3), 1);
//! cluster.crash(leader);
//! assert_ne!(cluster.one_leader(), leader);
//! assert_eq!(cluster.agree(b"y", 2), 2);
//! ```

mod agree; // offers a command until enough nodes have applied it
mod applied; // the order of the applied commands
mod clerks; // clients and their requests
mod conditions; // the network of the teaching labs
mod disks; // slow, full and wiped disks
mod requests; // requests to a chosen node

use std::collections::{BTreeMap, BTreeSet};

use clerk::Timeouts;
use node::{Bounds, ClientId, MaxLogBytes};
use raft::{EntryId, Index, Term};
use wire::command::{Op, SessionId};
use wire::{KeyRecord, NodeStatus, PeerFrame};

pub use self::agree::Agreement;
use self::applied::Applied;
pub use self::clerks::{ClerkId, ClerkRequestId, Outcome};
pub use self::conditions::Conditions;
pub use self::disks::DiskCopy;
pub use self::requests::RequestId;
use crate::checks::end;
use crate::clients::{connections, operator};
use crate::faults::inject;
use crate::machine::disk::Process;
use crate::machine::process;
use crate::network::{Traffic, peers};
use crate::plan::network::{LinkQuality, NetworkPlan};
use crate::plan::{DiskPlan, Plan};
use crate::report::Report;
use crate::report::failure::{self, Violation};
use crate::world::World;
use crate::world::event::{Death, Event};

/// The client id of the requests that a scripted test passes directly to a node, without a
/// connection.
pub(crate) const SCRIPT_CLIENT: ClientId = ClientId(u64::MAX >> 1);

/// The log sizes above which a node takes a snapshot. `None` means no limit.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Limits {
    pub max_log_bytes: Option<u64>,
    pub max_log_entries: Option<u64>,
}

/// A command that a leader has appended to its log. It may still be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// The sequence number of the proposal within its script.
    pub number: u32,
    pub request: RequestId,
    /// The index and term at which the leader appended the command.
    pub at: EntryId,
}

/// A cluster that a script controls. Nodes are numbered from 0.
///
/// # Panics
///
/// All checks of a random run are made at every step, so any method that lets time pass or gives a
/// node input panics if a rule is violated. Methods also panic on the number of a node that does
/// not exist.
pub struct Cluster {
    pub(crate) world: World,
    applied: Applied,
    connected: Vec<bool>,
    /// For each node, its side of the partition.
    side: Vec<usize>,
    /// Links that are cut in one direction.
    one_way: BTreeSet<(usize, usize)>,
    /// The node at which the previous call of `propose_anywhere` began to look for a leader. The
    /// next call begins one node further.
    asked_first: usize,
    /// The number of requests that the script has sent without a clerk.
    request_count: u64,
    log_bytes_max: Vec<u64>,
}

impl Cluster {
    /// Starts a cluster, and returns when it is formed.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not form within a virtual minute.
    pub fn new(seed: u64, node_count: usize, conditions: Conditions, limits: Limits) -> Cluster {
        Cluster::stopped(seed, node_count, conditions, limits).formed()
    }

    /// Starts and forms a cluster that resembles production: the disks are cloud volumes,
    /// connections behave like TCP, and nodes have these bounds and otherwise their defaults.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not form within a virtual minute.
    pub fn in_cloud(seed: u64, node_count: usize, bounds: Bounds) -> Cluster {
        let mut plan = Cluster::scripted_plan(seed, node_count);
        plan.workload.bounds = bounds;
        plan.disks.fill(DiskPlan::cloud());
        plan.network = NetworkPlan::good(node_count);
        plan.segments_for = 4 << 20;
        plan.max_log_bytes = MaxLogBytes::Default;
        plan.max_log_entries = None;
        Cluster::of_plan(plan, None).formed()
    }

    /// Starts all nodes, and waits until they have formed the cluster.
    fn formed(mut self) -> Cluster {
        let Plan { seed, node_count, .. } = self.world.plan;
        for (node, start_us) in Plan::calm(seed, node_count).starts_us.into_iter().enumerate() {
            self.world.after(start_us, Event::Restart { node, incarnation: 0 });
        }
        let is_formed = |cluster: &mut Cluster| {
            cluster.world.formed && (0..node_count).all(|node| cluster.status(node).formed)
        };
        assert!(self.run_until(60_000, is_formed), "seed {seed}: the cluster does not form");
        self
    }

    /// Creates a cluster whose nodes have never been started.
    pub fn stopped(
        seed: u64,
        node_count: usize,
        conditions: Conditions,
        limits: Limits,
    ) -> Cluster {
        let mut plan = Plan {
            // Messages are independent of each other, as in the labs: a cut does not break
            // connections, and no part of a lost message arrives.
            network: NetworkPlan {
                in_order: false,
                part_len: u64::MAX,
                ..NetworkPlan::good(node_count)
            },
            // In half of the seeds syncs take time, so that a power cut can happen during one; in
            // the others they take none.
            disks: vec![
                if seed % 2 == 1 { DiskPlan::good() } else { DiskPlan::instant() };
                node_count
            ],
            segments_for: limits
                .max_log_bytes
                .map_or(128 << 10, |bytes| bytes.clamp(16 << 10, 4 << 20)),
            max_log_bytes: limits.max_log_bytes.map_or(MaxLogBytes::Never, MaxLogBytes::Above),
            max_log_entries: limits.max_log_entries,
            ..Cluster::scripted_plan(seed, node_count)
        };
        plan.workload.bounds.turn_work_max = node::limits::TURN_WORK_MAX;
        if limits.max_log_bytes.is_some() {
            plan.workload.bounds.history_bytes_max = 0; // the labs limit the size of snapshots
        }
        Cluster::of_plan(plan, Some(conditions))
    }

    /// Returns the simulation settings for a scripted test: no faults, no random clients, and nodes
    /// that start only when the test says so.
    fn scripted_plan(seed: u64, node_count: usize) -> Plan {
        let mut plan = Plan::calm(seed, node_count);
        plan.starts_us.fill(process::NEVER_US);
        plan.workload.clerk_count = 0;
        // Scripts check how long requests take, so their clerks have the real timeouts.
        plan.workload.timeouts = Timeouts::default();
        plan
    }

    fn of_plan(plan: Plan, conditions: Option<Conditions>) -> Cluster {
        let node_count = plan.node_count;
        let mut world = World::new(plan);
        world.conditions = conditions;
        world.calm = false;
        Cluster {
            world,
            applied: Applied::default(),
            connected: vec![true; node_count],
            side: vec![0; node_count],
            one_way: BTreeSet::new(),
            asked_first: 0,
            request_count: 0,
            log_bytes_max: vec![0; node_count],
        }
    }

    pub fn size(&self) -> usize {
        self.connected.len()
    }

    // Time.

    /// Returns the virtual time since the beginning of the run.
    pub fn now_ms(&self) -> u64 {
        self.world.now_us / 1000
    }

    pub fn run_for_ms(&mut self, ms: u64) {
        self.run_for_us(1000 * ms);
    }

    /// Runs until `done` holds, and returns whether it did so within `limit_ms`. Checks every
    /// millisecond.
    pub fn run_until(&mut self, limit_ms: u64, mut done: impl FnMut(&mut Cluster) -> bool) -> bool {
        let end_ms = self.now_ms() + limit_ms;
        while !done(self) {
            if self.now_ms() >= end_ms {
                return false;
            }
            self.run_for_ms(1);
        }
        true
    }

    #[track_caller]
    pub fn run_for_us(&mut self, us: u64) {
        let Cluster { world, applied, log_bytes_max, .. } = self;
        let look = |world: &World| {
            for (number, host) in world.hosts.iter().enumerate() {
                let Some(node) = &host.process else { continue };
                log_bytes_max[number] = log_bytes_max[number].max(node.store().held_bytes());
            }
            false
        };
        or_panic(failure::catch(|| world.until(world.now_us + us, look)));
        applied.read(&world.clerks.ledger);
    }

    /// Draws a random number below `end`.
    ///
    /// # Panics
    ///
    /// Panics if `end` is 0.
    pub fn draw(&mut self, end: u64) -> u64 {
        self.world.rng.u64(0..end)
    }

    /// Draws a random node.
    pub fn draw_node(&mut self) -> usize {
        let size = self.size();
        self.world.rng.usize(0..size)
    }

    /// Draws `len` random bytes.
    pub fn draw_bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.world.rng.u8(..)).collect()
    }

    // The network.

    /// Sets the delays and loss rates of network messages from now on.
    pub fn set_conditions(&mut self, conditions: Conditions) {
        self.world.conditions = Some(conditions);
    }

    /// Sets the round-trip time between this node and all others. The delays of the network's
    /// `Conditions` are added to that for messages, but not for pings.
    pub fn set_round_trip_ms(&mut self, node: usize, ms: u64) {
        let quality = LinkQuality { base_us: 500 * ms, ..LinkQuality::GOOD };
        for peer in 0..self.size() {
            self.world.network.set_temporary_quality(node, peer, None, quality);
            self.world.network.set_temporary_quality(peer, node, None, quality);
        }
    }

    /// Limits the bandwidth of each connection to this node, in a cluster from `in_cloud`.
    pub fn set_bytes_per_ms(&mut self, node: usize, bytes_per_ms: u64) {
        let quality = LinkQuality { bytes_per_ms: Some(bytes_per_ms), ..LinkQuality::GOOD };
        for peer in 0..self.size() {
            self.world.network.set_temporary_quality(peer, node, None, quality);
        }
    }

    /// Sets the longest usual network delay between a clerk and a node. This is meant for a cluster
    /// from [`Cluster::in_cloud`].
    pub fn set_client_delay_us(&mut self, us: u64) {
        self.world.plan.workload.delay_us_max = us;
    }

    /// Makes all further DNS lookups of this node's host name hang.
    pub fn lose_name(&mut self, node: usize) {
        self.world.hosts[node].is_nameless = true;
    }

    /// Cuts a node off from all others and from all clients; its process runs on.
    pub fn disconnect(&mut self, node: usize) {
        self.connected[node] = false;
        self.cut();
    }

    /// Reconnects a node that [`Cluster::disconnect`] has cut off.
    pub fn connect(&mut self, node: usize) {
        self.connected[node] = true;
        self.cut();
    }

    pub fn is_connected(&self, node: usize) -> bool {
        self.connected[node]
    }

    /// Cuts all links between these nodes and the others. This replaces an earlier partition.
    pub fn partition(&mut self, one_side: &[usize]) {
        self.side = (0..self.size()).map(|node| usize::from(one_side.contains(&node))).collect();
        self.cut();
    }

    /// Cuts the link from `from` to `to`.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        self.one_way.insert((from, to));
        self.cut();
    }

    /// Restores all network links that were cut.
    pub fn heal(&mut self) {
        self.connected.fill(true);
        self.side.fill(0);
        self.one_way.clear();
        self.cut();
    }

    fn cut(&mut self) {
        let mut links = self.one_way.clone();
        for (from, to) in
            (0..self.size()).flat_map(|from| (0..self.size()).map(move |to| (from, to)))
        {
            if from != to
                && (!self.connected[from]
                    || !self.connected[to]
                    || self.side[from] != self.side[to])
            {
                links.insert((from, to));
            }
        }
        self.world.network.cut_exactly(&links);
        peers::cuts_healed(&mut self.world);
        self.world.clerks.unreachable =
            (0..self.size()).filter(|node| !self.connected[*node]).collect();
    }

    /// Loses the frames between nodes for which `loses(from, to, frame)` returns true, from now on.
    /// Replaces the function of an earlier call.
    pub fn lose(&mut self, loses: impl FnMut(usize, usize, &PeerFrame<'_>) -> bool + 'static) {
        self.world.loses = Box::new(loses);
    }

    /// Returns whether `from` has a connection to `to`, as far as it knows.
    pub fn has_connection(&mut self, from: usize, to: usize) -> bool {
        self.world.network.connection(from, to, wire::Purpose::Control).up.is_some()
    }

    /// Returns the counters of the messages between nodes since the beginning.
    pub fn traffic(&self) -> Traffic {
        self.world.traffic
    }

    // Processes.

    /// Cuts the power of a node, which may lose any data that was not synced.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn crash(&mut self, node: usize) {
        assert!(self.is_up(node), "n{} is down", node + 1);
        process::kill(&mut self.world, node, Death::Power, None);
        // As in the labs, connected clients notice at once.
        connections::reset_connections_of(&mut self.world, node);
    }

    /// Kills the process of a node. Its machine runs on, so peers notice at once.
    pub fn kill(&mut self, node: usize) {
        process::kill(&mut self.world, node, Death::Process, None);
    }

    /// Starts the process of a node that is down.
    ///
    /// # Panics
    ///
    /// Panics if the node is up.
    pub fn start(&mut self, node: usize) {
        assert!(!self.is_up(node), "n{} is up", node + 1);
        let incarnation = self.world.hosts[node].incarnation;
        self.world.after(0, Event::Restart { node, incarnation });
        self.run_for_us(1);
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.world.hosts[node].process.is_some()
    }

    /// Returns whether the process is paused or busy. A real one would read no request now.
    pub fn is_blocked(&self, node: usize) -> bool {
        process::is_paused(&self.world, node)
    }

    /// Pauses a node's process for `ms`. Messages to it wait.
    pub fn pause(&mut self, node: usize, ms: u64) {
        let now_us = self.world.now_us;
        process::pause(&mut self.world, node, now_us + 1000 * ms);
    }

    /// Gives an id to a machine's boot, so that later processes can compare their uptime with that
    /// of earlier ones.
    pub fn set_boot_id(&mut self, node: usize, id: u64) {
        self.world.hosts[node].clock.boot_id = Some(id);
    }

    /// Sets the wall clock of a machine `offset_ms` ahead of the virtual time.
    pub fn set_wall_offset_ms(&mut self, node: usize, offset_ms: u64) {
        self.world.hosts[node].clock.wall_offset_us = 1000 * offset_ms;
    }

    /// Gives a node `--avoid-leading` from its next start on.
    pub fn avoid_leading(&mut self, node: usize) {
        self.world.plan.avoids_leading[node] = true;
    }

    /// Gives a node `--max-data-bytes` from its next start on.
    pub fn set_max_data_bytes(&mut self, node: usize, bytes: u64) {
        self.world.plan.max_data_bytes[node] = Some(bytes);
    }

    // Members.

    /// Lets an operator remove a member, and after `away_ms` add a new one with its name. Does
    /// nothing while another change is under way.
    pub fn remove_and_add_member(&mut self, node: usize, away_ms: u64) {
        operator::remove_member(&mut self.world, node, 1000 * away_ms);
    }

    /// Returns whether a membership change is under way. It lasts until the new member votes.
    pub fn is_changing_members(&self) -> bool {
        self.world.member_change.is_some()
    }

    // The state of nodes.

    pub(crate) fn node(&self, node: usize) -> Option<&Process> {
        self.world.hosts[node].process.as_ref()
    }

    /// Returns the current term of a node, or `None` if it is down.
    pub fn term(&self, node: usize) -> Option<Term> {
        self.node(node).map(|node| node.raft().term())
    }

    /// Returns whether a node is up and believes that it is the leader.
    pub fn leads(&self, node: usize) -> bool {
        self.node(node).is_some_and(|node| node.raft().is_leader())
    }

    /// Returns the node that leads in the highest term, if any.
    pub fn leader(&self) -> Option<usize> {
        inject::leader(&self.world)
    }

    /// Returns the status of a node.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    #[track_caller]
    pub fn status(&self, node: usize) -> NodeStatus {
        self.node(node).expect("it is up").status()
    }

    /// Returns the largest size in bytes that any node's log has had so far.
    pub fn log_bytes_max(&self) -> u64 {
        self.log_bytes_max.iter().copied().max().unwrap_or_default()
    }

    /// Returns the number of applied entries that a node's log still holds.
    pub fn log_entries(&self, node: usize) -> u64 {
        let status = self.node(node).map(Process::status);
        status.map_or(0, |status| status.applied_index.0 + 1 - status.first_log_index.0)
    }

    /// Returns a key's record directly from a node's state, or `None` if the key is absent or the
    /// node is down.
    pub fn peek(&self, node: usize, key: &[u8]) -> Option<KeyRecord> {
        self.node(node)?.state().get(key)
    }

    /// Returns the counters of the run so far.
    pub fn report(&self) -> &Report {
        &self.world.report
    }

    /// Describes the state of all nodes, for failure messages.
    pub fn describe(&self) -> String {
        end::describe(&self.world)
    }

    // The labs' helpers.

    /// Waits for a leader among the connected nodes, and returns the one with the highest term. The
    /// Raft course labs have this as ONE-LEADER.
    ///
    /// # Panics
    ///
    /// Panics if a term has two leaders, or if there is none after ten rounds of 450 to 549 ms.
    #[track_caller]
    pub fn one_leader(&mut self) -> usize {
        for _ in 0..10 {
            let ms = 450 + self.draw(100);
            self.run_for_ms(ms);
            let mut leaders = BTreeMap::new();
            for node in (0..self.size()).filter(|node| self.connected[*node] && self.leads(*node)) {
                let term = self.term(node).expect("it leads");
                let other = leaders.insert(term, node);
                assert_eq!(other, None, "two leaders of {term}");
            }
            if let Some((_, leader)) = leaders.pop_last() {
                return leader;
            }
        }
        panic!("no leader within ten rounds of half a second:\n{}", end::describe(&self.world));
    }

    /// Asserts that no connected node is a leader. The Raft course labs have this as NO-LEADER.
    ///
    /// # Panics
    ///
    /// Panics if one is.
    #[track_caller]
    pub fn no_leader(&self) {
        let leader = (0..self.size()).find(|node| self.connected[*node] && self.leads(*node));
        assert_eq!(leader, None, "a leader without a majority");
    }

    /// Passes a command to this node only, and does not wait. Returns `None` if the node is not the
    /// leader, or accepts no writes now.
    pub fn propose_no_wait(&mut self, node: usize, value: &[u8]) -> Option<Proposal> {
        // A follower would forward it.
        if process::is_paused(&self.world, node)
            || self.world.hosts[node].process.as_ref().is_none_or(|node| !node.raft().is_leader())
        {
            return None;
        }
        let session = SessionId(self.world.rng.u128(..));
        let number = self.applied.proposed(session, value);
        let (request, appended) =
            self.write_in(session, node, &Op::put(&applied::key(number), value));
        appended.map(|at| Proposal { number, request, at })
    }

    /// Passes a command to the connected nodes in turn until one accepts it. Each call starts with
    /// another node.
    pub fn propose_anywhere(&mut self, value: &[u8]) -> Option<Proposal> {
        self.asked_first = (self.asked_first + 1) % self.size();
        let order = (0..self.size()).map(|step| (self.asked_first + step) % self.size());
        let open: Vec<usize> =
            order.filter(|node| self.connected[*node] && self.is_up(*node)).collect();
        open.into_iter().find_map(|node| self.propose_no_wait(node, value))
    }

    /// Returns the number of commands that this node has applied; 0 while it is down.
    pub fn applied_count(&self, node: usize) -> usize {
        self.node(node).map_or(0, |node| self.applied.count(node.state().last_applied().index))
    }

    /// Returns the rank of a proposal among all applied commands, from 1, or `None` if it is not
    /// applied.
    pub fn ordinal(&self, proposal: Proposal) -> Option<usize> {
        self.applied.ordinal(proposal.number)
    }

    /// Returns the number of running nodes that have applied at least `ordinal` commands.
    ///
    /// # Panics
    ///
    /// Panics if the state of such a node lacks the value of that command.
    pub fn nodes_applied(&self, ordinal: usize) -> usize {
        let Some((key, value)) = self.applied.left_by(ordinal) else { return 0 };
        let has_applied = |node: &usize| self.applied_count(*node) >= ordinal;
        let mut count = 0;
        for node in (0..self.size()).filter(has_applied) {
            let held = self.peek(node, &key).map(|held| held.value);
            assert_eq!(held.as_deref(), Some(value), "n{}", node + 1);
            count += 1;
        }
        count
    }

    /// Returns the number of running nodes that have applied the entry at this index, by itself or
    /// as part of a snapshot.
    pub fn nodes_past(&self, index: Index) -> usize {
        (0..self.size())
            .filter(|node| {
                self.node(*node).is_some_and(|node| index <= node.state().last_applied().index)
            })
            .count()
    }

    /// Waits until `nodes` nodes have applied `ordinal` commands. The Raft course labs have this as
    /// WAIT.
    ///
    /// # Panics
    ///
    /// Panics after thirty checks, whose intervals double from 10 ms to 1.28 s.
    #[track_caller]
    pub fn wait_applied(&mut self, ordinal: usize, nodes: usize) {
        let mut pause_ms = 10;
        for _ in 0..30 {
            if self.nodes_applied(ordinal) >= nodes {
                return;
            }
            self.run_for_ms(pause_ms);
            pause_ms = (2 * pause_ms).min(1280);
        }
        panic!(
            "only {} nodes have applied command {ordinal}, not {nodes}:\n{}",
            self.nodes_applied(ordinal),
            end::describe(&self.world)
        );
    }
}

/// Unwraps `result`, and turns a violated rule into an ordinary panic.
#[track_caller]
fn or_panic<T>(result: Result<T, Violation>) -> T {
    result.unwrap_or_else(|Violation { rule, detail, .. }| panic!("{rule}: {detail}"))
}
