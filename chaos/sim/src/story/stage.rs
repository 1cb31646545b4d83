//! A scripted cluster whose network is slow enough to watch, and its captions.

use std::ops::{Deref, DerefMut};
use std::panic::Location;

use clerk::internal::Request;
use raft::{Index, Raft, RoleName};
use wire::{Op, Query, Reply};

use crate::clients::clerks;
use crate::cluster::{ClerkId, ClerkRequestId, Cluster, Conditions, Limits};
use crate::report::playback::{KEY, Step};
use crate::world::event::Event;

pub(super) const N1: usize = 0;
pub(super) const N2: usize = 1;
pub(super) const N3: usize = 2;
pub(super) const N4: usize = 3;
pub(super) const N5: usize = 4;
pub(super) const C1: ClerkId = ClerkId(1);
pub(super) const C2: ClerkId = ClerkId(2);

/// The delay of every message.
const ONE_WAY_US: u64 = 15_000;
/// A timeout that is longer than anything in a scripted demonstration takes.
pub(super) const LONG_MS: u64 = 4_000;

/// The error for a condition that a script expected, but that did not come true.
pub(super) struct Unmet(pub(super) String);

pub(super) struct Stage {
    cluster: Cluster,
    pub(super) is_broken: bool,
    /// The log index that the captions are about. It replaces the placeholder `{i}` in their text.
    pub(super) focus: Option<Index>,
    /// Whether the broken assumption has led to a wrong result, such as a stale read. All captions
    /// from then on are marked as showing an error.
    pub(super) is_wrong: bool,
}

impl Deref for Stage {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Stage {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

pub(super) fn put(value: impl AsRef<[u8]>) -> Request {
    Op::put(KEY, value.as_ref()).into()
}

pub(super) fn get() -> Request {
    Request::Read(Query::get(KEY))
}

impl Stage {
    pub(super) fn new(seed: u64, node_count: usize, is_broken: bool) -> Stage {
        let conditions =
            Conditions { one_way_us: ONE_WAY_US..ONE_WAY_US + 1, ..Conditions::reliable() };
        let mut cluster = Cluster::stopped(seed, node_count, conditions, Limits::default());
        cluster.world.playback = Some(Box::default());
        Stage { cluster, is_broken, focus: None, is_wrong: false }
    }

    /// Forms the cluster under this leader, and adds two clients.
    pub(super) fn form(&mut self, leader: usize) -> Result<(), Unmet> {
        let nodes = Vec::from_iter(0..self.size());
        for node in &nodes {
            self.start(*node);
        }
        self.elect(leader)?;
        self.run_for_ms(1_500);
        for _ in [C1, C2] {
            clerks::add_clerk_of(&mut self.world, nodes.clone());
        }
        Ok(())
    }

    /// Sets `x` to `A`, and starts the visible part of the scripted demonstration.
    pub(super) fn begin(&mut self) -> Result<(), Unmet> {
        self.write(C1, "A")?;
        self.read(C2, "A")?;
        self.run_for_ms(200);
        let now_us = self.world.now_us;
        self.world.playback.as_mut().expect("it is recorded").from_us = now_us;
        Ok(())
    }

    /// Adds a step to the player for each caption, to explain what has just happened. The picture
    /// stands still between these steps. `source` is the section of the Raft paper or dissertation
    /// that the captions refer to.
    pub(super) fn say(&mut self, source: &'static str, captions: &[&str]) {
        // Messages that were just sent get out of their node.
        self.run_for_us(ONE_WAY_US / 2);
        // The player tells steps apart by their times, so each gets a microsecond of its own.
        let first_us = self.world.now_us - captions.len() as u64;
        let focus = self.focus.map(|index| index.0);
        let is_wrong = self.is_wrong;
        let steps = &mut self.world.playback.as_mut().expect("it is recorded").steps;
        for (caption, at_us) in captions.iter().zip(first_us..) {
            let text = caption.replace("{i}", &focus.unwrap_or(0).to_string());
            steps.push(Step { at_us, source, text, focus, is_wrong });
        }
    }

    #[track_caller]
    pub(super) fn expect(&self, holds: bool) -> Result<(), Unmet> {
        let place = Location::caller();
        holds.then_some(()).ok_or_else(|| Unmet(format!("{place} is untrue:\n{}", self.describe())))
    }

    #[track_caller]
    pub(super) fn until(&mut self, holds: impl Fn(&Stage) -> bool) -> Result<(), Unmet> {
        let end_ms = self.now_ms() + LONG_MS;
        while !holds(self) && self.now_ms() < end_ms {
            self.run_for_ms(1);
        }
        self.expect(holds(self))
    }

    /// Waits until a node meets a condition and has no work left. Otherwise its work could wait for
    /// its next tick.
    #[track_caller]
    pub(super) fn until_at(
        &mut self,
        node: usize,
        holds: impl Fn(&Raft) -> bool,
    ) -> Result<(), Unmet> {
        self.until(|s| holds(s.raft(node)) && !s.raft(node).has_ready())
    }

    /// Runs the simulation until one more message that the player labels with `label` has arrived
    /// at `node`. Fails if none arrives within `LONG_MS`.
    #[track_caller]
    pub(super) fn until_arrived(&mut self, node: usize, label: &str) -> Result<(), Unmet> {
        let count =
            |s: &Stage| s.world.playback.as_ref().expect("it is recorded").arrivals(node, label);
        let before = count(self);
        self.until(|s| before < count(s))
    }

    /// Waits until these nodes have applied the whole log of the leader.
    #[track_caller]
    pub(super) fn until_current(&mut self, nodes: &[usize]) -> Result<(), Unmet> {
        self.until(|s| {
            let last = s.leader().map(|leader| s.last(leader));
            nodes.iter().all(|node| Some(s.raft(*node).applied_index()) == last)
        })
    }

    pub(super) fn raft(&self, node: usize) -> &Raft {
        self.node(node).expect("it is up").raft()
    }

    pub(super) fn last(&self, node: usize) -> Index {
        self.raft(node).log().last_index()
    }

    pub(super) fn is(&self, node: usize, role: RoleName, term: u64) -> bool {
        (self.raft(node).role(), self.raft(node).term().0) == (role, term)
    }

    /// Lets only the election timers of these nodes run out.
    pub(super) fn favour(&mut self, nodes: &[usize]) {
        for (node, host) in self.world.hosts.iter_mut().enumerate() {
            host.clock.is_held = !nodes.contains(&node);
        }
    }

    #[track_caller]
    pub(super) fn elect(&mut self, node: usize) -> Result<(), Unmet> {
        self.favour(&[node]);
        self.until_at(node, Raft::is_leader)?;
        self.favour(&[]);
        Ok(())
    }

    #[track_caller]
    pub(super) fn hand_over(&mut self, node: usize) -> Result<(), Unmet> {
        let to = Some(format!("n{}", node + 1));
        let pending = self.submit(C2, Request::TransferLeader { to }, LONG_MS);
        self.until_done(pending)
    }

    /// Ends the pause of a node that was cut off, so what was sent to it meanwhile is lost.
    pub(super) fn wake(&mut self, node: usize) {
        let host = &mut self.world.hosts[node];
        host.paused_until_us = 0;
        host.inbox.retain(|event| !matches!(event, Event::Deliver { .. }));
        let incarnation = host.incarnation;
        self.world.after(0, Event::Wake { node, incarnation });
    }

    #[track_caller]
    pub(super) fn until_done(&mut self, pending: ClerkRequestId) -> Result<(), Unmet> {
        self.until(|s| matches!(s.outcome(pending), Some(Ok(_))))
    }

    #[track_caller]
    pub(super) fn until_read(&mut self, pending: ClerkRequestId, value: &str) -> Result<(), Unmet> {
        self.until_done(pending)?;
        self.expect(matches!(self.outcome(pending),
            Some(Ok(Reply::Records { records, .. })) if records[0].value == value.as_bytes()))
    }

    #[track_caller]
    pub(super) fn write(&mut self, clerk: ClerkId, value: &str) -> Result<(), Unmet> {
        let pending = self.submit(clerk, put(value), LONG_MS);
        self.until_done(pending)
    }

    #[track_caller]
    pub(super) fn read(&mut self, clerk: ClerkId, value: &str) -> Result<(), Unmet> {
        let pending = self.submit(clerk, get(), LONG_MS);
        self.until_read(pending, value)
    }

    /// Adds a client that knows only this node. The two default clients, `C1` and `C2`, would first
    /// have to find the node.
    pub(super) fn client_of(&mut self, node: usize) -> ClerkId {
        ClerkId(clerks::add_clerk_of(&mut self.world, vec![node]))
    }
}
