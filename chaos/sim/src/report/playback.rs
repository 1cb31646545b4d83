//! Collects the playback of a run for the player: the states of the nodes, messages, cut links and
//! calls. All of it is read from outside the nodes. Times are virtual microseconds, and nodes count
//! from 0.

mod labels; // a few words for each entry, message and outcome
mod messages; // messages between nodes, in the words of the Raft paper

use std::collections::BTreeMap;
use std::ops::Range;

use raft::{Raft, RoleName};
use serde::Serialize;
use wire::{Reply, Request};

use crate::faults::inject;
use crate::machine::process;
use crate::network::{Packet, peers};
use crate::report::words::{ShowClerkRequest, ShowReply, ShowRequest, decoded, shown};
use crate::world::World;

/// The maximum number of node states and messages in the animation of a run. Each takes some 150
/// bytes of the HTML page.
const EVENTS_MAX: usize = 30_000;
/// The time for which a process must be blocked to be shown as paused. Most syncs are shorter.
const PAUSE_US_MIN: u64 = 20_000;
/// The key whose value the animation of a run shows at each node. All scripted Raft demonstrations
/// use this key.
pub(crate) const KEY: &[u8] = b"x";

/// The data from which the HTML player animates a run.
#[derive(Default, Serialize)]
pub struct Playback {
    pub(crate) from_us: u64,
    to_us: u64,
    /// The number of events before `from_us` that were dropped to limit the size.
    left_out: usize,
    /// For each node, its successive states with their times.
    nodes: Vec<Vec<(u64, State)>>,
    /// The successive sets of cut links, each with the time from which it applies.
    cuts: Vec<(u64, Vec<(usize, usize)>)>,
    /// The label and description of each log entry, by its id, such as `i7/t3`. If node 0 writes
    /// another entry with that id, which Raft rules out, that is `i7/t3 at 0`.
    entries: BTreeMap<String, (String, String)>,
    flights: Vec<Flight>,
    calls: Vec<Call>,
    /// The captions that explain the steps of a scripted Raft demonstration.
    pub(crate) steps: Vec<Step>,
    /// For each node, the ticks that its election timer had counted at the last update.
    #[serde(skip)]
    counted: BTreeMap<usize, u64>,
    /// The changes of leader, each as its time in microseconds and the new leader's node and term,
    /// or `None` if no node leads from then on.
    #[serde(skip)]
    leaders: Vec<(u64, Option<(usize, u64)>)>,
}

impl Playback {
    /// Returns the successive leaders of the whole run, each as its node, its term, and the span of
    /// time in microseconds in which it led. If two nodes think that they lead, the one with the
    /// higher term counts.
    pub fn leaders(&self) -> impl Iterator<Item = (usize, u64, Range<u64>)> {
        let ends = self.leaders.iter().skip(1).map(|(at_us, _)| *at_us).chain([self.to_us]);
        self.leaders.iter().zip(ends).filter_map(|((from_us, leader), to_us)| {
            leader.map(|(node, term)| (node, term, *from_us..to_us))
        })
    }

    /// Returns how many messages that the player labels with `label` have arrived at `node` so far.
    pub(crate) fn arrivals(&self, node: usize, label: &str) -> usize {
        let name = format!("n{}", node + 1);
        self.flights.iter().filter(|it| it.ends[1] == name && it.label == label && !it.lost).count()
    }
}

/// The state of a node as the HTML player shows it. A node that is down keeps its last state,
/// unless its disk is lost.
#[derive(Clone, Default, PartialEq, Serialize)]
struct State {
    role: &'static str,
    term: u64,
    vote: Option<usize>,
    /// The voters that this node knows, each as its place in the list of simulated machines. A
    /// voter is `None` if no machine has its identity any more, as after its disk was replaced.
    voters: Vec<Option<usize>>,
    commit: u64,
    /// The index up to which entries are only in a snapshot.
    base: u64,
    /// The log as runs of entries of one term: the last index and the term of each run.
    log: Vec<(u64, u64)>,
    /// A leader's replication progress for each other member: the index of the member's machine,
    /// its `matchIndex` and its `nextIndex`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    progress: Vec<(usize, u64, u64)>,
    /// When the election timer was set, and when it runs out.
    timer: Option<(u64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
}

/// A message as the HTML player shows it. Its sender and receiver have names such as `n1` and `c2`.
#[derive(Serialize)]
struct Flight {
    ends: [String; 2],
    /// The times at which the message is sent and arrives.
    us: [u64; 2],
    /// The short label of the message, which is empty for routine ones such as heartbeats.
    label: String,
    text: String,
    lost: bool,
}

impl Flight {
    fn sent_us(&self) -> u64 {
        self.us[0]
    }
}

#[derive(Serialize)]
struct Call {
    client: u64,
    text: String,
    called_us: u64,
    returned_us: Option<u64>,
    /// The class of the outcome (`ok`, `failed` or `unknown`) and its text, once the call has
    /// returned.
    outcome: Option<(&'static str, String)>,
}

/// A caption in the animation of a scripted run, which explains what has happened up to `at_us`.
#[derive(Serialize)]
pub(crate) struct Step {
    pub(crate) at_us: u64,
    pub(crate) source: &'static str,
    pub(crate) text: String,
    /// The log index that the caption is about.
    pub(crate) focus: Option<u64>,
    /// Whether the last answer to a client was wrong.
    pub(crate) is_wrong: bool,
}

/// Adds the changes of nodes and links since the last call to the playback, if the run is being
/// recorded.
pub(crate) fn update(world: &mut World) {
    let Some(mut playback) = world.playback.take() else { return };
    playback.nodes.resize(world.hosts.len(), Vec::new());
    for (node, host) in world.hosts.iter().enumerate() {
        for (index, bytes) in host.disk.take_entries() {
            let (id, words) = labels::entry(index, &bytes);
            if *playback.entries.entry(id.clone()).or_insert(words.clone()) != words {
                playback.entries.insert(format!("{id} at {node}"), words);
            }
        }
        let before = playback.nodes[node].last().map(|(_, state)| state.clone());
        let counted = playback.counted.entry(node).or_default();
        let now = state(world, node, before.unwrap_or_default(), counted);
        note(&mut playback.nodes[node], world.now_us, now);
    }
    note(&mut playback.cuts, world.now_us, world.network.cut_links().collect());
    let leader = inject::leader(world)
        .and_then(|node| Some((node, world.hosts[node].process.as_ref()?.raft().term().0)));
    note(&mut playback.leaders, world.now_us, leader);
    world.playback = Some(playback);
}

fn note<T: PartialEq>(series: &mut Vec<(u64, T)>, now_us: u64, now: T) {
    if series.last().is_none_or(|(_, last)| *last != now) {
        series.pop_if(|(at_us, _)| *at_us == now_us);
        series.push((now_us, now));
    }
}

fn state(world: &World, node: usize, before: State, counted: &mut u64) -> State {
    let host = &world.hosts[node];
    let Some(running) = &host.process else {
        let kept = if host.is_lost { State::default() } else { before };
        let progress = Vec::new();
        return State { role: "down", progress, timer: None, paused: false, value: None, ..kept };
    };
    let raft = running.raft();
    let tick_us = world.plan.ticks.tick_us;
    let timer = raft.election_timer().map(|(ticks, timeout)| {
        let is_running = std::mem::replace(counted, ticks) <= ticks;
        let set_us = world.now_us.saturating_sub(ticks * tick_us);
        let us = timeout * tick_us;
        let same = before.timer.filter(|(set_us, end_us)| is_running && end_us - set_us == us);
        same.unwrap_or((set_us, set_us + us))
    });
    let base = raft.log().base().index.0;
    let last = raft.log().last();
    let mut log = before.log;
    if (before.base, log.last()) != (base, Some(&(last.index.0, last.term.0))) {
        log.clear();
        for entry in raft.log().from(raft.log().first_index()) {
            log.pop_if(|(_, term)| *term == entry.term.0);
            log.push((entry.index.0, entry.term.0));
        }
    }
    let value = if running.state().is_partial() {
        before.value
    } else {
        running.state().get(KEY).map(|record| shown(&record.value).into())
    };
    let place = |id| peers::place_of(world, node, id);
    let progress = raft.progress().filter_map(|(id, follower)| {
        Some((place(id)?, follower.match_index().0, follower.next_index().0))
    });
    State {
        role: role(raft),
        term: raft.term().0,
        vote: raft.voted_for().and_then(place),
        voters: raft.membership().voters.iter().copied().map(place).collect(),
        commit: raft.commit_index().0,
        base,
        log,
        progress: progress.collect(),
        timer,
        value,
        paused: world.now_us + PAUSE_US_MIN < host.paused_until_us
            || before.paused && process::is_paused(world, node),
    }
}

/// Returns the name of a node's role, as `kvcli status` prints it.
fn role(raft: &Raft) -> &'static str {
    match raft.role() {
        RoleName::Leader => "leader",
        RoleName::Candidate => "candidate",
        RoleName::PreCandidate => "pre-candidate",
        RoleName::Follower if raft.membership().learners.contains(&raft.id()) => "learner",
        RoleName::Follower => "follower",
    }
}

/// Whether a message has reached its receiver's machine.
#[derive(PartialEq)]
pub(crate) enum Delivery {
    Arrived,
    Lost,
}

/// Adds a message between nodes to the playback, when it arrives or is lost.
pub(crate) fn packet(world: &mut World, packet: &Packet, delivery: Delivery) {
    let Some(playback) = &mut world.playback else { return };
    playback.flights.extend(decoded(&packet.frame, |frame| {
        Some(Flight {
            ends: [packet.from, packet.to].map(|node| format!("n{}", node + 1)),
            us: [packet.sent_us, world.now_us],
            label: labels::frame(frame)?,
            text: messages::describe(frame),
            lost: delivery == Delivery::Lost || world.hosts[packet.to].process.is_none(),
        })
    }));
}

/// Returns the delay with which the animation shows a client's message: the shortest possible one.
/// Clients send streams of bytes, so only the time at the node is known.
fn client_delay_us(world: &World) -> u64 {
    world.conditions.as_ref().map_or(50, |conditions| conditions.one_way_us.start)
}

/// Adds a request that a node reads to the playback.
pub(crate) fn request(world: &mut World, clerk: u64, node: usize, request: &Request<'_>) {
    let us = [world.now_us.saturating_sub(client_delay_us(world)), world.now_us];
    let Some(playback) = &mut world.playback else { return };
    let ends = [format!("c{clerk}"), format!("n{}", node + 1)];
    let text = ShowRequest(request);
    let text = labels::short(text.to_string());
    playback.flights.push(Flight { ends, us, label: labels::verb(&text), text, lost: false });
}

/// Adds a reply that a node sends to the playback.
pub(crate) fn reply(world: &mut World, node: usize, clerk: u64, reply: &Reply) {
    let us = [world.now_us, world.now_us + client_delay_us(world)];
    let Some(playback) = &mut world.playback else { return };
    playback.flights.push(Flight {
        ends: [format!("n{}", node + 1), format!("c{clerk}")],
        us,
        label: if matches!(reply, Reply::NotLeader { .. }) { "not leader" } else { "reply" }.into(),
        text: labels::reply(reply).unwrap_or_else(|| labels::short(ShowReply(reply).to_string())),
        lost: !world.calm && world.clerks.is_cut(clerk, node),
    });
}

/// Stops recording, and returns the playback. Of a long one only the end is kept, because that is
/// where a run fails.
pub(crate) fn finish(world: &mut World) -> Playback {
    update(world);
    let mut playback = *world.playback.take().unwrap_or_default();
    let Playback { from_us, left_out, nodes, cuts, flights, .. } = &mut playback;
    flights.sort_by_key(|flight| flight.sent_us());
    let mut times = Vec::from_iter(flights.iter().map(|flight| flight.sent_us()));
    times.extend(nodes.iter().flatten().map(|(at_us, _)| at_us));
    times.sort_unstable();
    if EVENTS_MAX < times.len() {
        *left_out = times.len() - EVENTS_MAX;
        *from_us = times[*left_out];
    }
    let from_us = *from_us;
    flights.retain(|flight| from_us <= flight.sent_us());
    for states in nodes.iter_mut() {
        begin_at(states, from_us);
    }
    begin_at(cuts, from_us);
    let calls = world.clerks.calls.iter().filter(|call| from_us <= call.called_us);
    let calls = calls.map(|call| Call {
        client: call.clerk,
        text: labels::short(ShowClerkRequest(&call.request).to_string()),
        called_us: call.called_us,
        returned_us: call.returned_us,
        outcome: call.outcome.as_ref().map(labels::outcome),
    });
    Playback { to_us: world.now_us, calls: calls.collect(), ..playback }
}

/// Drops the values of a time series that were already superseded at `from_us`.
fn begin_at<T>(series: &mut Vec<(u64, T)>, from_us: u64) {
    series.drain(..series.partition_point(|(at_us, _)| *at_us <= from_us).saturating_sub(1));
}
