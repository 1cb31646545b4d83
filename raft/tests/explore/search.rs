//! Breadth-first search through all reachable states of a cluster, each visited once.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use raft::{NodeId, ReadId};

use crate::models::{KINDS, Kind, Model};
use crate::node::{Event, InTransit, Node, StepOutput};
use crate::observations::{Fact, Observations, check_log_matching};

/// Assigns numbers to values, so that equal values get the same number.
struct Interner<T> {
    values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Interner<T> {
    fn new() -> Interner<T> {
        Interner { values: Vec::new(), numbers: HashMap::new() }
    }

    fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            u32::try_from(self.values.len() - 1).expect("memory ends before")
        })
    }

    fn get(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}

/// An input of a node: the interned number of a message or an event.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Input {
    InTransit(u32),
    Event(u32),
}

/// The cached result of passing one input to a node in one state: its next state, and what it sends
/// and reveals.
struct Step {
    node: u32,
    /// The interned numbers of the messages that the step has sent, sorted.
    in_transit: Vec<u32>,
    facts: Vec<Fact>,
    save_is_late: bool,
}

/// A state of a node, and its possible events.
struct NodeState {
    node: Node,
    events: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Cluster {
    nodes: [u32; 3],
    observations: u32,
    left: [u8; KINDS],
    /// The interned numbers of the messages in flight, sorted.
    in_transit: Box<[u32]>,
}

/// One step of the search from a cluster state to the next: a message or event at one node.
#[derive(Clone, Copy)]
struct Transition {
    at: u8,
    input: Input,
    save_is_late: bool,
    /// Whether the delivered message also stays in flight, as a duplicate.
    repeats: bool,
}

/// The size and the results of a search.
#[derive(Default)]
pub(crate) struct Searched {
    model: &'static str,
    states: usize,
    transitions: usize,
    pub(crate) depth: usize,
    /// Whether every order of all possible events was tried.
    is_complete: bool,
    elapsed: Duration,
    node_states: usize,
    pub(crate) seen: Seen,
}

/// The leaders, commits, reads and installs that a search has observed. They show that the search
/// has reached the situations that it is meant to check.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Seen {
    /// The highest term with a leader.
    pub(crate) term_max: u64,
    pub(crate) committed_max: usize,
    pub(crate) reads: usize,
    pub(crate) installs: usize,
}

impl fmt::Display for Searched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Searched {
            model, states, transitions, depth, is_complete, elapsed, node_states, ..
        } = self;
        let Seen { term_max, committed_max, reads, installs } = self.seen;
        let end = if *is_complete { "nothing left" } else { "cut there" };
        write!(
            f,
            "{model:<12} {states} states, {transitions} transitions, depth {depth} ({end}), {:.1} \
             s; ",
            elapsed.as_secs_f64()
        )?;
        write!(
            f,
            "{node_states} states of a node; terms to {term_max}, commits to i{committed_max}, \
             {reads} reads, {installs} installs"
        )
    }
}

/// A violation of a safety property, and the shortest sequence of events that leads to it.
pub(crate) struct Violation {
    pub(crate) why: String,
    pub(crate) path: Vec<String>,
}

struct StateSpace {
    model: Model,
    nodes: Vec<NodeState>,
    node_numbers: HashMap<u128, u32>,
    in_transit: Interner<InTransit>,
    events: Interner<Event>,
    observations: Interner<Observations>,
    steps: HashMap<(u32, Input, bool), u32>,
    step_values: Vec<Step>,
    matching: HashSet<(u32, u32)>,
    agreeing: HashSet<(u32, u32)>,
    seen: Seen,
}

/// Searches until all states were visited, or up to `depth_max` events.
pub(crate) fn search(model: Model, depth_max: usize) -> Result<Searched, Violation> {
    let begun = Instant::now();
    let mut space = StateSpace::new(model);
    let start = space.start().map_err(|why| Violation { why, path: Vec::new() })?;
    // Clusters are remembered by 64 bits: of 50 million, two share them with a chance of 1 in
    // 15,000, and one of those is then missed.
    let fingerprint =
        |cluster: &Cluster| BuildHasherDefault::<DefaultHasher>::default().hash_one(cluster);
    let mut visited = HashSet::from([fingerprint(&start)]);
    let mut came_from: Vec<(u32, Option<Transition>)> = vec![(0, None)];
    let mut layer = vec![(0u32, start)];
    let mut searched = Searched { model: model.name, ..Searched::default() };
    while !layer.is_empty() && searched.depth < depth_max {
        let mut next = Vec::new();
        for (parent, cluster) in &layer {
            for step in space.moves(cluster) {
                searched.transitions += 1;
                let violation = |space: &StateSpace, why| Violation {
                    why,
                    path: space.path(&came_from, *parent, step),
                };
                let reached = match space.follow(cluster, step) {
                    Ok(Some(reached)) => reached,
                    Ok(None) => continue,
                    Err(why) => return Err(violation(&space, why)),
                };
                if visited.insert(fingerprint(&reached)) {
                    space.check(&reached).map_err(|why| violation(&space, why))?;
                    next.push((
                        u32::try_from(came_from.len()).expect("memory ends before"),
                        reached,
                    ));
                    came_from.push((*parent, Some(step)));
                }
            }
        }
        searched.depth += usize::from(!next.is_empty());
        layer = next;
    }
    let states = visited.len();
    let node_states = space.nodes.len();
    Ok(Searched {
        states,
        node_states,
        is_complete: layer.is_empty(),
        elapsed: begun.elapsed(),
        seen: space.seen,
        ..searched
    })
}

impl StateSpace {
    fn new(model: Model) -> StateSpace {
        StateSpace {
            model,
            nodes: Vec::new(),
            node_numbers: HashMap::new(),
            in_transit: Interner::new(),
            events: Interner::new(),
            observations: Interner::new(),
            steps: HashMap::new(),
            step_values: Vec::new(),
            matching: HashSet::new(),
            agreeing: HashSet::new(),
            seen: Seen::default(),
        }
    }

    /// Returns the cluster at which the search starts, after running the model's earlier events
    /// without losses or delays.
    fn start(&mut self) -> Result<Cluster, String> {
        let nodes = (self.model.nodes)().map(|node| self.intern_node(node));
        let observations = self.observations.number(Observations::default());
        let mut cluster =
            Cluster { nodes, observations, left: [u8::MAX; KINDS], in_transit: Box::default() };
        for (node, event) in self.model.before {
            let input = Input::Event(self.events.number(event.clone()));
            cluster = self.follow_in_setup(
                cluster,
                Transition { at: node - 1, input, save_is_late: false, repeats: false },
            )?;
            while let Some(first) = cluster.in_transit.first().copied() {
                let step = self.delivery(first);
                cluster = self.follow_in_setup(cluster, step)?;
            }
        }
        self.check(&cluster)?;
        Ok(Cluster { left: self.model.left.0, ..cluster })
    }

    fn follow_in_setup(&mut self, cluster: Cluster, step: Transition) -> Result<Cluster, String> {
        let mut without = cluster.clone();
        if let Input::InTransit(packet) = step.input {
            without.in_transit = removed(&cluster.in_transit, packet);
        }
        Ok(self.follow(&cluster, step)?.unwrap_or(without))
    }

    fn intern_node(&mut self, node: Node) -> u32 {
        let hash = node.hash();
        if let Some(number) = self.node_numbers.get(&hash) {
            return *number;
        }
        let events = node.events().into_iter().map(|event| self.events.number(event)).collect();
        let number = u32::try_from(self.nodes.len()).expect("memory ends before");
        self.nodes.push(NodeState { node, events });
        self.node_numbers.insert(hash, number);
        number
    }

    fn node(&self, number: u32) -> &Node {
        &self.nodes[number as usize].node
    }

    fn delivery(&self, packet: u32) -> Transition {
        let to = self.in_transit.get(packet).to;
        Transition {
            at: place(to),
            input: Input::InTransit(packet),
            save_is_late: false,
            repeats: false,
        }
    }

    /// Returns all possible next events.
    fn moves(&mut self, cluster: &Cluster) -> Vec<Transition> {
        let left = |kind: Kind| cluster.left[kind as usize] > 0;
        let mut moves = Vec::new();
        let mut push = |step: Transition| {
            moves.push(step);
            if left(Kind::LateSave) {
                moves.push(Transition { save_is_late: true, ..step });
            }
        };
        for (at, packet) in cluster.in_transit.iter().enumerate() {
            if at == 0 || cluster.in_transit[at - 1] != *packet {
                push(self.delivery(*packet));
                if left(Kind::Repeat) {
                    push(Transition { repeats: true, ..self.delivery(*packet) });
                }
            }
        }
        // Three nodes with equal states are interchangeable, so only n1 is tried.
        let all_alike = self.model.is_symmetric && cluster.left == self.model.left.0;
        for (at, node) in (0u8..).zip(cluster.nodes) {
            if all_alike && at > 0 {
                break;
            }
            for index in 0..self.nodes[node as usize].events.len() {
                let mut number = self.nodes[node as usize].events[index];
                let event = self.events.get(number);
                if event.kind().is_none_or(left) {
                    if let Event::Read(_) = event {
                        let asked = self.model.left.0[Kind::Read as usize]
                            - cluster.left[Kind::Read as usize];
                        number = self.events.number(Event::Read(ReadId(u64::from(asked) + 1)));
                    }
                    push(Transition {
                        at,
                        input: Input::Event(number),
                        save_is_late: false,
                        repeats: false,
                    });
                }
            }
            if let Some((from, wanted)) = self.node(node).wanted_snapshot()
                && let Some(snapshot) =
                    self.node(cluster.nodes[usize::from(place(from))]).snapshot()
                && wanted.index <= snapshot.last().index
            {
                let number = self.events.number(Event::Fetch(snapshot.clone()));
                push(Transition {
                    at,
                    input: Input::Event(number),
                    save_is_late: false,
                    repeats: false,
                });
            }
        }
        moves
    }

    /// Returns the state of the cluster after `step`, or `None` if that leads to no new state. If a
    /// message changes nothing, the cluster that still has it in transit can reach all states that
    /// the one without it can.
    fn follow(&mut self, cluster: &Cluster, step: Transition) -> Result<Option<Cluster>, String> {
        let Transition { at, input, save_is_late, repeats } = step;
        let node = cluster.nodes[usize::from(at)];
        let number = self.step(node, input, save_is_late)?;
        let Step { node: then, in_transit, facts, save_is_late: is_late } =
            &self.step_values[number as usize];
        if (*then == node && in_transit.is_empty() && facts.is_empty()) || *is_late != save_is_late
        {
            return Ok(None);
        }
        let mut reached = cluster.clone();
        reached.nodes[usize::from(at)] = *then;
        let mut in_flight = match input {
            Input::InTransit(packet) if !repeats => removed(&cluster.in_transit, packet).into_vec(),
            _ => cluster.in_transit.to_vec(),
        };
        in_flight.extend(in_transit);
        in_flight.sort_unstable();
        reached.in_transit = in_flight.into_boxed_slice();
        let kind = match input {
            Input::Event(event) => self.events.get(event).kind(),
            Input::InTransit(_) => repeats.then_some(Kind::Repeat),
        };
        for kind in kind.into_iter().chain(is_late.then_some(Kind::LateSave)) {
            let left = &mut reached.left[kind as usize];
            *left -= u8::from(*left < u8::MAX);
        }
        if !facts.is_empty() {
            let mut observations = self.observations.get(cluster.observations).clone();
            for fact in facts {
                observations.learn(fact)?;
                match fact {
                    Fact::Leads { term, .. } => self.seen.term_max = self.seen.term_max.max(term.0),
                    Fact::Committed { .. } => {
                        self.seen.committed_max =
                            self.seen.committed_max.max(observations.committed_count())
                    }
                    Fact::Served { .. } => self.seen.reads += 1,
                    Fact::Installed => self.seen.installs += 1,
                    Fact::Voted { .. } | Fact::ReadStarted(_) | Fact::Failed(_) => {}
                }
            }
            reached.observations = self.observations.number(observations);
        }
        Ok(Some(reached))
    }

    fn step(&mut self, node: u32, input: Input, saves_late: bool) -> Result<u32, String> {
        if let Some(number) = self.steps.get(&(node, input, saves_late)) {
            return Ok(*number);
        }
        let mut then = self.node(node).clone();
        let take = || match input {
            Input::InTransit(packet) => then.receive(self.in_transit.get(packet), saves_late),
            Input::Event(event) => then.handle(self.events.get(event), saves_late),
        };
        let StepOutput { in_transit, facts, save_is_late } = catch_unwind(AssertUnwindSafe(take))
            .map_err(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
                .unwrap_or_default()
        })?;
        let mut in_transit: Vec<u32> =
            in_transit.into_iter().map(|packet| self.in_transit.number(packet)).collect();
        in_transit.sort_unstable();
        let step = Step { node: self.intern_node(then), in_transit, facts, save_is_late };
        let number = u32::try_from(self.step_values.len()).expect("memory ends before");
        self.step_values.push(step);
        self.steps.insert((node, input, saves_late), number);
        Ok(number)
    }

    /// Checks the invariants of a cluster. It skips pairs of node states that were compared before,
    /// and likewise a node state that was compared with the same known commits.
    fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        let [one, two, three] = cluster.nodes;
        let observations = self.observations.get(cluster.observations);
        for (left, right) in [(one, two), (one, three), (two, three)] {
            if self.matching.insert((left, right)) {
                check_log_matching(
                    self.nodes[left as usize].node.raft.log(),
                    self.nodes[right as usize].node.raft.log(),
                )?;
            }
        }
        for node in cluster.nodes {
            if self.agreeing.insert((cluster.observations, node)) {
                observations.check(&self.nodes[node as usize].node)?;
            }
        }
        observations.check_disks(cluster.nodes.map(|node| self.node(node)))
    }

    /// Describes the events that lead from the initial state to the state numbered `last`, followed
    /// by `step`, for the report of a violation.
    fn path(
        &self,
        came_from: &[(u32, Option<Transition>)],
        last: u32,
        step: Transition,
    ) -> Vec<String> {
        let mut path = vec![self.notation(step)];
        let mut at = last;
        while let (parent, Some(step)) = came_from[at as usize] {
            path.push(self.notation(step));
            at = parent;
        }
        path.reverse();
        path
    }

    fn notation(&self, step: Transition) -> String {
        let node = NodeId(u64::from(step.at) + 1);
        let mut text = match step.input {
            Input::InTransit(packet) => {
                let InTransit { from, to, message } = self.in_transit.get(packet);
                format!("{from} -> {to} {message}")
            }
            Input::Event(event) => format!("{node} {:?}", self.events.get(event)),
        };
        if step.repeats {
            text += " (and it stays in flight)";
        }
        if step.save_is_late {
            text += " (a save begins and does not end yet)";
        }
        text
    }
}

fn place(node: NodeId) -> u8 {
    u8::try_from(node.0 - 1).expect("three nodes")
}

fn removed(in_transit: &[u32], packet: u32) -> Box<[u32]> {
    let at = in_transit.binary_search(&packet).expect("it is in flight");
    [&in_transit[..at], &in_transit[at + 1..]].concat().into_boxed_slice()
}
