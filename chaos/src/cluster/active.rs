//! Injects, maintains and heals faults, and records their effects.
//!
//! One fault at a time can affect a node. Several can affect a link; their policies add up.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use launcher::ProcessState;
use nix::sys::signal::Signal;
use serde::Serialize;

use super::damage::Damage;
use super::record::{Event, Line};
use super::{Cluster, Node};
use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::fault::shape::{self, Shape};
use crate::fault::skew::Skew;
use crate::fault::target::Target;
use crate::fault::{Fault, LinkFault, ProcessFault};
use crate::host::clock::{self, Clock, Gauge};
use crate::host::link::{Counters, LinkChange, Policy};
use crate::host::processes::HostProcesses;
use crate::host::slow_disk::SlowDisk;

/// The range from which a crash loop draws each uptime and downtime of a node, in milliseconds.
const LOOP_MS: std::ops::Range<u64> = 20..600;

/// The result of injecting a fault.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Injected {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    /// A description of which hosts are cut off from which, if the fault cuts links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cut: Option<String>,
    /// The fault with its targets resolved to host names, such as `pause n2` for `pause leader`.
    #[serde(skip)]
    pub(crate) exact: Fault,
    #[serde(skip)]
    pub(crate) begun: Instant,
    /// The measured effect of an instantaneous fault, such as a restart, or `None` if the fault is
    /// still active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) over: Option<Effect>,
}

/// A fault that has ended, and its effect.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Healed {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    pub(crate) effect: Effect,
}

/// An active fault, as `chaos status` shows it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultStatus {
    pub(crate) id: u64,
    /// The fault as it was requested, such as `pause leader`.
    pub(crate) fault: String,
    /// The affected nodes and hosts.
    pub(crate) targets: Vec<String>,
    /// How long the fault has been active.
    pub(crate) for_ms: u64,
    /// The time until the fault is healed automatically, if it has a deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ends_in_ms: Option<u64>,
    /// The fault's effect so far, or `None` if it was not measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) effect: Option<Effect>,
}

impl Cluster {
    /// Injects a fault. With `lasts` it ends after that time (see [`Cluster::turn`]), otherwise
    /// when it is healed.
    ///
    /// # Errors
    ///
    /// After an error no fault is active, unless the message says so. `Unsupported`: this host
    /// cannot do it. `Inconclusive`: there is no target at this moment.
    pub(crate) fn inject(
        &mut self,
        fault: &Fault,
        lasts: Option<Duration>,
    ) -> Result<Injected, Failure> {
        if let Some(runner) = self.runner() {
            runner.deployment.system.check(fault)?;
        }
        let exact = self.pin(fault)?;
        let begun = Instant::now();
        self.last_id += 1;
        let id = self.last_id;
        // A deadline beyond the range of the clock means never.
        let until = lasts.and_then(|time| begun.checked_add(time));
        let mut done = Effect::default();
        let (hosts, affected) = match &exact {
            Fault::Process(fault, target)
                if self.resolve(target)?.iter().any(|at| *at >= self.nodes.len()) =>
            {
                let hosts = self.resolve(target)?;
                let affected = self.break_clients(*fault, &hosts, &mut done)?;
                (hosts, affected)
            }
            Fault::Process(fault, target) => {
                let hosts = self.resolve_running(target)?;
                let affected = affected_by(*fault, &hosts);
                (hosts, affected)
            }
            Fault::Partition(shape) => {
                let (hosts, links) = self.shape_links(shape)?;
                (hosts, self.break_links(links, Policy { cut: true, ..Policy::default() })?)
            }
            Fault::OneWay(from, to) => {
                let (hosts, links) = self.between(from, to)?;
                (hosts, self.break_links(links, Policy { cut: true, ..Policy::default() })?)
            }
            Fault::Links(fault, target) => {
                let hosts = self.resolve(target)?;
                let all = 0..self.options.nodes + self.options.clients;
                let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
                // Links between two clients carry no traffic.
                let is_used =
                    |(from, to): &Link| from != to && (*from).min(*to) < self.options.nodes;
                let links = pairs
                    .filter(is_used)
                    .filter(|(from, to)| hosts.contains(from) || hosts.contains(to))
                    .collect();
                (hosts, self.break_links(links, policy(*fault))?)
            }
            Fault::Link(fault, from, to) => {
                let (hosts, links) = self.between(from, to)?;
                (hosts, self.break_links(links, policy(*fault))?)
            }
            Fault::Transfer(to) => {
                let (leader, is_new) = self.transfer(to.as_ref())?;
                done.transferred = is_new.into();
                (vec![leader], Affected::Down { nodes: Vec::new() })
            }
        };
        let targets = self.names(&hosts);
        let cut = self.describe_cut(&affected);
        let mut active = ActiveFault {
            id,
            fault: fault.clone(),
            targets: targets.clone(),
            begun,
            until,
            affected,
            done,
        };
        let outcome = match fault {
            Fault::Process(fault, _) => self.break_nodes(&mut active, *fault, &hosts),
            _ => Ok(()),
        };
        // Whatever fails now, `active` knows what has to be undone.
        if let Err(failure) = outcome.and_then(|()| self.record_begin(&active)) {
            let failure = self.roll_back(active, failure);
            self.note_conditions(&[]);
            return Err(failure);
        }
        // A fault that leaves nothing to heal, such as a restart, is over at once.
        let is_over = active.affected.is_empty();
        self.active.push(active);
        self.note_conditions(&[]);
        let over = if is_over { Some(self.heal(id)?.effect) } else { None };
        Ok(Injected { id, fault: fault.to_string(), targets, cut, exact, begun, over })
    }

    /// Returns the fault with host names in place of its roles and random targets.
    fn pin(&mut self, fault: &Fault) -> Result<Fault, Failure> {
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        if matches!(fault, Fault::Partition(_)) {
            self.random.shuffle(&mut order);
        }
        let shape = match fault {
            Fault::Partition(Shape::Halves) if order.len() > 1 => {
                Shape::Isolate(Target::Named(self.names(&order[..order.len() / 2])))
            }
            Fault::Partition(Shape::Ring(given)) if given.is_empty() => {
                Shape::Ring(self.names(&order))
            }
            Fault::Partition(Shape::Bridge(given)) if given.is_empty() => {
                shape::move_leader_aside(&mut order, self.leader_now());
                Shape::Bridge(self.names(&order))
            }
            _ => {
                let mut failure = None;
                let pinned = fault.map_targets(|who| {
                    let hosts = self.resolve(who).map_err(|why| failure = Some(why));
                    Target::Named(self.names(&hosts.unwrap_or_default()))
                });
                return failure.map_or(Ok(pinned), Err);
            }
        };
        Ok(Fault::Partition(shape))
    }

    fn describe_cut(&self, affected: &Affected) -> Option<String> {
        let Affected::Links { links, policy, .. } = affected else { return None };
        policy.cut.then(|| shape::describe(links, |hosts| self.names(hosts).join(", ")))
    }

    /// Returns whether a process fault, such as a kill or a pause, currently affects this host.
    pub(crate) fn is_held(&self, host: usize) -> bool {
        self.active.iter().any(|active| active.affected.holds(host))
    }

    fn processes_on(&self, host: usize) -> HostProcesses {
        HostProcesses::of(&self.network.hosts()[host].network)
    }

    /// Kills or pauses all processes that `chaos exec` has started on the given client hosts.
    fn break_clients(
        &self,
        fault: ProcessFault,
        hosts: &[usize],
        done: &mut Effect,
    ) -> Result<Affected, Failure> {
        use ProcessFault::{Kill, Pause, Restart};
        if !matches!(fault, Kill | Restart | Pause) || hosts[0] < self.nodes.len() {
            return Err(Exit::Usage.with_message(
                "a client's host runs no node: use kill, restart or pause, and name only clients",
            ));
        }
        for (at, name) in hosts.iter().zip(self.names(hosts)) {
            self.check_unaffected(*at)?;
            if self.processes_on(*at).pids().is_empty() {
                return Err(Exit::Inconclusive.with_message(format!(
                    "nothing runs on {name}: start it with `chaos exec --as {name} -- COMMAND`"
                )));
            }
        }
        for processes in hosts.iter().map(|at| self.processes_on(*at)) {
            // Also before a kill, so that no process sees another one end.
            processes.signal(Signal::SIGSTOP);
            if fault != Pause {
                done.killed += processes.kill();
            }
        }
        let hosts = if fault == Restart { Vec::new() } else { hosts.to_vec() };
        Ok(Affected::Clients { hosts, is_paused: fault == Pause })
    }

    fn check_unaffected(&self, host: usize) -> Result<(), Failure> {
        let Some(holder) = self.active.iter().find(|active| active.affected.holds(host)) else {
            return Ok(());
        };
        Err(Exit::Inconclusive.with_message(format!(
            "{} is already affected by fault {}: {}",
            self.network.hosts()[host].name,
            holder.id,
            holder.fault
        )))
    }

    /// Applies `skew` to the clock of node `at`. The node is restarted if that needs other
    /// libfaketime settings than it was started with, as a change of speed does.
    fn set_clock(&mut self, at: usize, skew: Skew, done: &mut Effect) -> Result<(), Failure> {
        let node = &mut self.nodes[at];
        let before = node.clock.clone();
        match skew {
            Skew::Offset { ms } => node.set_clock_offset(ms)?,
            Skew::Rate(rate) => node.clock = Clock::Rate(rate),
        }
        if node.clock != before {
            done.killed += u64::from(node.kill()?);
        }
        done.down_ms += self.start_if_down(at)?;
        Ok(())
    }

    fn record_begin(&mut self, active: &ActiveFault) -> Result<(), Failure> {
        let links = if let Affected::Links { links, .. } = &active.affected {
            Some(links.len())
        } else {
            None
        };
        let backend = links.map(|_| self.network.backend());
        let id = active.id;
        let fault = active.fault.to_string();
        let targets = &active.targets;
        let line = Line {
            event: Event::Begin,
            id,
            fault,
            targets,
            links,
            cut: self.describe_cut(&active.affected),
            backend,
            effect: None,
        };
        self.record.write(active.begun, &line).map_err(unrecorded)
    }

    /// Undoes a fault that has failed halfway. If that fails too, the fault stays active, so that
    /// it can be healed later.
    fn roll_back(&mut self, mut active: ActiveFault, failure: Failure) -> Failure {
        let Err(second) = self.release(&mut active) else { return failure };
        let id = active.id;
        active.until = None;
        self.active.push(active);
        failure.exit.with_message(format!(
            "{failure}; undoing it failed, too, so it stays active as fault {id}: {second}"
        ))
    }

    /// Undoes one fault. If that fails, the fault stays active.
    pub(crate) fn heal(&mut self, id: u64) -> Result<Healed, Failure> {
        let at = self.active.iter().position(|active| active.id == id);
        let at = at.ok_or_else(|| Exit::Usage.with_message(format!("fault {id} is not active")))?;
        // Removed from the list first, so that the policies of its links are computed from the
        // remaining faults.
        let mut active = self.active.remove(at);
        if let Err(failure) = self.release(&mut active) {
            self.active.insert(at, active);
            return Err(failure);
        }
        self.note_conditions(&[]);
        let fault = active.fault.to_string();
        let effect = active.done;
        let line = Line {
            event: Event::End,
            id,
            fault: fault.clone(),
            targets: &active.targets,
            links: None,
            cut: None,
            backend: None,
            effect: Some(effect),
        };
        self.record.write(Instant::now(), &line).map_err(unrecorded)?;
        Ok(Healed { id, fault, targets: active.targets, effect })
    }

    /// Undoes all faults, the last first. An error does not prevent the others; the first one is
    /// reported.
    pub(crate) fn heal_all(&mut self) -> Result<Vec<Healed>, Failure> {
        let ids: Vec<u64> = self.active.iter().rev().map(|active| active.id).collect();
        let outcomes: Vec<Result<Healed, Failure>> =
            ids.into_iter().map(|id| self.heal(id)).collect();
        outcomes.into_iter().collect()
    }

    /// Returns the active faults, the oldest first.
    pub(crate) fn faults(&self) -> Vec<FaultStatus> {
        let now = Instant::now();
        let describe = |active: &ActiveFault| FaultStatus {
            id: active.id,
            fault: active.fault.to_string(),
            targets: active.targets.clone(),
            for_ms: ms(now - active.begun),
            ends_in_ms: active.until.map(|until| ms(until.saturating_duration_since(now))),
            effect: None,
        };
        self.active.iter().map(describe).collect()
    }

    /// Returns the active faults with their effects so far. This may query the firewall of every
    /// host.
    pub(crate) fn faults_with_effects(&mut self) -> Result<Vec<FaultStatus>, Failure> {
        let mut faults = self.faults();
        let all_active = std::mem::take(&mut self.active);
        let effects: Result<Vec<Effect>, Failure> =
            all_active.iter().map(|active| self.effect_until_now(active)).collect();
        self.active = all_active;
        for (fault, effect) in faults.iter_mut().zip(effects?) {
            fault.effect = Some(effect);
        }
        Ok(faults)
    }

    fn effect_until_now(&mut self, active: &ActiveFault) -> Result<Effect, Failure> {
        let down = |nodes: &[Node], at: usize| {
            nodes[at].down_since().map_or(0, |since| ms(since.elapsed()))
        };
        let mut effect = active.done;
        match &active.affected {
            Affected::Clients { hosts, is_paused: true } => {
                let is_stopped = |at: &&usize| {
                    self.processes_on(**at).pids().into_iter().any(crate::external::is_stopped)
                };
                effect.stopped_ms += ms(active.begun.elapsed()).max(1)
                    * hosts.iter().filter(is_stopped).count() as u64;
            }
            Affected::Clients { hosts, is_paused: false } => {
                effect.down_ms += ms(active.begun.elapsed()) * hosts.len() as u64
            }
            Affected::SlowDisks { nodes, .. } => {
                effect.syncs_delayed = nodes.iter().map(|(_, disk)| disk.delayed()).sum()
            }
            Affected::Clocks { gauges, .. } => {
                effect.skewed_ms = gauges.borrow_mut().iter_mut().filter_map(Gauge::error_ms).sum()
            }
            Affected::Links { links, policy, before } => {
                for ((from, to), before) in links.iter().zip(before) {
                    effect.add_packets(self.network.counters(*from, *to)?.since(*before), policy);
                }
            }
            Affected::Down { nodes } => {
                effect.down_ms += nodes.iter().map(|at| down(&self.nodes, *at)).sum::<u64>()
            }
            Affected::Stopped { nodes } => {
                let stopped = nodes.iter().filter(|(at, _)| self.nodes[*at].is_stopped());
                effect.stopped_ms += stopped.map(|(_, since)| ms(since.elapsed())).sum::<u64>();
            }
            Affected::Loop { nodes } => {
                effect.down_ms += nodes.iter().map(|(at, _)| down(&self.nodes, *at)).sum::<u64>()
            }
            Affected::Damaged { damages, .. } => {
                effect.down_ms +=
                    damages.iter().map(|damage| down(&self.nodes, damage.node)).sum::<u64>();
            }
        }
        Ok(effect)
    }

    /// Heals the faults whose deadline has passed, and kills or restarts the nodes of crash loops
    /// that are due.
    pub(super) fn turn_faults(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        let is_due = |active: &&ActiveFault| active.until.is_some_and(|until| until <= now);
        let due: Vec<u64> = self.active.iter().filter(is_due).map(|active| active.id).collect();
        let mut outcome = Ok(());
        for id in due {
            if let Err(failure) = self.heal(id) {
                // Reported once. From now on the fault stays active until it is healed by a
                // command.
                for active in self.active.iter_mut().filter(|active| active.id == id) {
                    active.until = None;
                }
                outcome = outcome.and(Err(failure));
            }
        }
        for number in 0..self.active.len() {
            let Affected::Loop { nodes } = &self.active[number].affected else { continue };
            for (place, (at, next)) in nodes.clone().into_iter().enumerate() {
                if next > now {
                    continue;
                }
                // Set before the attempt, so that a failed one is not repeated at once.
                let pause = Duration::from_millis(self.random.u64(LOOP_MS));
                if let Affected::Loop { nodes } = &mut self.active[number].affected {
                    nodes[place] = (at, now + pause);
                }
                if self.nodes[at].down_since().is_none() {
                    self.active[number].done.killed += u64::from(self.nodes[at].kill()?);
                } else {
                    self.active[number].done.down_ms += self.start_if_down(at)?;
                }
            }
        }
        outcome
    }

    /// Returns the nodes that a target stands for. Fails if one of them is not running, or if
    /// another fault already affects it.
    fn resolve_running(&mut self, target: &Target) -> Result<Vec<usize>, Failure> {
        let hosts = self.resolve(target)?;
        for at in &hosts {
            self.nodes[*at].poll_exit();
            self.check_unaffected(*at)?;
            if self.nodes[*at].state() != ProcessState::Running {
                return Err(Exit::Inconclusive
                    .with_message(format!("not running: {}", self.nodes[*at].describe_state())));
            }
        }
        Ok(hosts)
    }

    /// Applies a process fault to the nodes in `hosts`. A node is listed as affected whenever it
    /// may have been changed, so that it can be restored after an error, too.
    fn break_nodes(
        &mut self,
        active: &mut ActiveFault,
        fault: ProcessFault,
        hosts: &[usize],
    ) -> Result<(), Failure> {
        match fault {
            ProcessFault::SlowDisk(_) => {}
            ProcessFault::Recover => self.note_conditions(&Vec::from_iter(0..self.nodes.len())),
            _ => self.note_conditions(hosts),
        }
        let ActiveFault { id, affected, done, .. } = active;
        match affected {
            Affected::Links { .. } | Affected::Loop { .. } | Affected::Clients { .. } => {}
            Affected::SlowDisks { nodes, delay } => {
                for at in hosts {
                    let disk = SlowDisk::attach(
                        &self.nodes[*at].processes.pids(),
                        *delay,
                        &self.options.dir,
                    );
                    nodes.push((*at, disk.map_err(unsupported)?));
                }
            }
            Affected::Clocks { nodes, skew, gauges } => {
                clock::library().map_err(unsupported)?;
                for at in hosts {
                    self.nodes[*at]
                        .processes
                        .pids()
                        .into_iter()
                        .try_for_each(clock::check_process)
                        .map_err(unsupported)?;
                    nodes.push(*at);
                    self.set_clock(*at, *skew, done)?;
                    gauges
                        .get_mut()
                        .push(Gauge::start(&self.nodes[*at].clock).map_err(unsupported)?);
                }
            }
            Affected::Down { nodes } if fault == ProcessFault::Recover => {
                self.resolve_running(&Target::All)?;
                self.recover(hosts[0], nodes, done)?;
            }
            Affected::Down { nodes } => {
                done.killed = self.kill_all(hosts)?;
                if fault == ProcessFault::Replace {
                    hosts.iter().try_for_each(|at| self.replace(*at, done))?;
                }
                if fault == ProcessFault::Move {
                    self.change_addresses(hosts);
                }
                if fault != ProcessFault::Kill {
                    self.start_all(nodes, done)?;
                }
                // As after a removal: otherwise the next fault could affect the last voters.
                if fault == ProcessFault::Replace && self.active.is_empty() {
                    self.await_voters()?;
                }
            }
            Affected::Stopped { nodes } => {
                for at in hosts {
                    nodes.push((*at, Instant::now()));
                    self.nodes[*at].pause()?;
                    *nodes.last_mut().expect("just pushed") = (*at, Instant::now());
                }
            }
            Affected::Damaged { damages, down } if fault == ProcessFault::Remove => {
                down.clear(); // they run until they are removed
                for at in hosts {
                    self.remove(*at, damages)?;
                    done.killed += u64::from(self.nodes[*at].kill()?);
                }
            }
            Affected::Damaged { damages, down } => {
                done.killed = self.kill_all(hosts)?;
                while let Some(at) = down.first().copied() {
                    self.damage(*id, at, fault, done, damages)?;
                    down.remove(0);
                }
            }
        }
        Ok(())
    }

    /// Gives these nodes new peer addresses. If all nodes move, none could find another, so they
    /// get the first node's new address as a bootstrap address.
    fn change_addresses(&mut self, hosts: &[usize]) {
        let have_all_moved = hosts.len() == self.nodes.len();
        let mut known = None;
        for at in hosts {
            self.nodes[*at].change_address(known.clone());
            if have_all_moved {
                known.get_or_insert(self.nodes[*at].peer_addr.clone());
            }
        }
    }

    /// Kills these nodes, and returns how many were running. All get the signal before the first is
    /// awaited, so that they die at the same instant.
    pub(super) fn kill_all(&mut self, hosts: &[usize]) -> Result<u64, Failure> {
        for at in hosts {
            self.nodes[*at].begin_kill()?;
        }
        let mut killed = 0;
        for at in hosts {
            killed += u64::from(self.nodes[*at].kill()?);
        }
        Ok(killed)
    }

    /// Starts these nodes, and removes each from the list once it runs.
    fn start_all(&mut self, nodes: &mut Vec<usize>, done: &mut Effect) -> Result<(), Failure> {
        while let Some(at) = nodes.first().copied() {
            done.down_ms += self.start_if_down(at)?;
            nodes.remove(0);
        }
        Ok(())
    }

    /// Starts a node, unless it runs. Returns how long it was down, in milliseconds, at least 1.
    pub(super) fn start_if_down(&mut self, at: usize) -> Result<u64, Failure> {
        let Some(since) = self.nodes[at].down_since() else { return Ok(0) };
        self.start_node(at)?;
        Ok(ms(since.elapsed()).max(1))
    }

    /// Adds the network faults in `policy` to `links`, and saves their packet counters so that the
    /// effect can be measured later.
    fn break_links(&mut self, mut links: Vec<Link>, policy: Policy) -> Result<Affected, Failure> {
        links.sort_unstable();
        links.dedup(); // a link that is listed twice would be counted twice
        if links.is_empty() {
            return Err(Exit::Usage.with_message("that affects no link of this cluster"));
        }
        let before = links
            .iter()
            .map(|(from, to)| self.network.counters(*from, *to))
            .collect::<Result<_, _>>()?;
        let changes = links.iter().map(|&(from, to)| LinkChange {
            from,
            to,
            policy: self.policy_of(from, to).and(policy),
        });
        let changes: Vec<LinkChange> = changes.collect();
        self.network.set(&changes)?;
        Ok(Affected::Links { links, policy, before })
    }

    /// Returns the combined policy of all active faults on a link.
    pub(super) fn policy_of(&self, from: usize, to: usize) -> Policy {
        let on_it = |active: &ActiveFault| match &active.affected {
            Affected::Links { links, policy, .. } if links.contains(&(from, to)) => Some(*policy),
            _ => None,
        };
        self.active.iter().filter_map(on_it).fold(Policy::default(), Policy::and)
    }

    /// Returns the hosts of both targets, and the links from the first target to the second.
    fn between(&mut self, from: &Target, to: &Target) -> Result<(Vec<usize>, Vec<Link>), Failure> {
        let mut from = self.resolve(from)?;
        let to = self.resolve(to)?;
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
        let links = pairs.filter(|(from, to)| from != to).collect();
        from.extend(to);
        from.sort_unstable();
        from.dedup();
        Ok((from, links))
    }

    /// Returns the hosts that a partition names, and the links that it cuts in both directions.
    fn shape_links(&mut self, shape: &Shape) -> Result<(Vec<usize>, Vec<Link>), Failure> {
        let all: Vec<usize> = (0..self.options.nodes).collect();
        let (hosts, pairs) = match shape {
            Shape::Isolate(target) => {
                let group = self.resolve(target)?;
                let pairs = shape::apart(&group, &all);
                (group, pairs)
            }
            // `pin` has replaced it, unless there is only one node.
            Shape::Halves => (Vec::new(), Vec::new()),
            Shape::Ring(given) | Shape::Bridge(given) => {
                let order = shape::order(given, &self.names(&all), &mut self.random)
                    .map_err(|why| Exit::Usage.with_message(why))?;
                let pairs = if let Shape::Ring(_) = shape {
                    shape::ring(&order)
                } else {
                    shape::bridge(&order)
                };
                (order, pairs)
            }
            Shape::Clients(target) => {
                let hosts = self.resolve(target)?;
                let clients = self.options.nodes..self.options.nodes + self.options.clients;
                let pairs = hosts
                    .iter()
                    .flat_map(|node| clients.clone().map(move |client| (*node, client)))
                    .collect();
                (hosts, pairs)
            }
        };
        let links = pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect();
        Ok((hosts, links))
    }

    /// Restores everything that a fault still affects. After an error it can be called again, and
    /// continues.
    fn release(&mut self, active: &mut ActiveFault) -> Result<(), Failure> {
        if let Affected::Links { links, .. } = &active.affected {
            let effect = self.effect_until_now(active)?;
            let changes: Vec<_> = links
                .iter()
                .map(|&(from, to)| LinkChange { from, to, policy: self.policy_of(from, to) })
                .collect();
            self.network.set(&changes)?;
            active.done = effect;
            return Ok(());
        }
        if let Affected::Clients { .. } | Affected::SlowDisks { .. } | Affected::Clocks { .. } =
            active.affected
        {
            active.done = self.effect_until_now(active)?;
        }
        let ActiveFault { fault, affected, done, .. } = active;
        match affected {
            Affected::Links { .. } => {}
            Affected::Clients { hosts, .. } => {
                for at in hosts.drain(..) {
                    self.processes_on(at).signal(Signal::SIGCONT);
                }
            }
            Affected::SlowDisks { nodes, .. } => nodes.clear(),
            Affected::Clocks { nodes, .. } => {
                while let Some(at) = nodes.last() {
                    self.set_clock(*at, Skew::Offset { ms: 0 }, done)?;
                    nodes.pop();
                }
            }
            Affected::Down { nodes } => self.start_all(nodes, done)?,
            Affected::Stopped { nodes } => {
                while let Some((at, since)) = nodes.first().copied() {
                    // Another program may have resumed or killed the process: then the duration of
                    // the pause is unknown.
                    let stood = self.nodes[at].is_stopped();
                    self.nodes[at].resume()?;
                    if stood {
                        done.stopped_ms += ms(since.elapsed()).max(1);
                    }
                    nodes.remove(0);
                }
            }
            Affected::Loop { nodes } => {
                while let Some((at, _)) = nodes.first().copied() {
                    done.down_ms += self.start_if_down(at)?;
                    nodes.remove(0);
                }
            }
            Affected::Damaged { damages, down } => {
                while let Some(damage) = damages.first() {
                    self.put_back(damage)?;
                    // Not repeated, even if the node does not start: it may have used its files by
                    // then.
                    let at = damages.remove(0).node;
                    if !down.contains(&at) {
                        down.push(at);
                    }
                }
                self.start_all(down, done)?;
                // Otherwise the next fault could affect the last voters. During another fault new
                // members may be unable to catch up.
                if matches!(fault, Fault::Process(ProcessFault::Remove, _))
                    && self.active.is_empty()
                {
                    self.await_voters()?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the `Affected` value with which a process fault on `hosts` starts. It tracks what must
/// be restored when the fault is healed.
fn affected_by(fault: ProcessFault, hosts: &[usize]) -> Affected {
    let now = Instant::now();
    match fault {
        ProcessFault::Kill
        | ProcessFault::Restart
        | ProcessFault::Move
        | ProcessFault::Replace
        | ProcessFault::Recover => Affected::Down { nodes: hosts.to_vec() },
        ProcessFault::CrashLoop => {
            Affected::Loop { nodes: hosts.iter().map(|at| (*at, now)).collect() }
        }
        ProcessFault::SlowDisk(delay) => Affected::SlowDisks { nodes: Vec::new(), delay },
        ProcessFault::ClockSkew(skew) => {
            Affected::Clocks { nodes: Vec::new(), skew, gauges: RefCell::default() }
        }
        ProcessFault::Pause => Affected::Stopped { nodes: Vec::new() },
        ProcessFault::Truncate(_)
        | ProcessFault::Flip
        | ProcessFault::DiskFull
        | ProcessFault::Wipe
        | ProcessFault::Remove => Affected::Damaged { damages: Vec::new(), down: hosts.to_vec() },
    }
}

fn policy(fault: LinkFault) -> Policy {
    let good = Policy::default();
    match fault {
        LinkFault::Loss(loss) => Policy { loss, ..good },
        LinkFault::Reset => Policy { reset: true, ..good },
        LinkFault::Delay(delay) => Policy { delay, ..good },
        LinkFault::Jitter(jitter) => Policy { jitter, ..good },
        LinkFault::Reorder(reorder) => Policy { reorder, ..good },
        LinkFault::Duplicate(duplicate) => Policy { duplicate, ..good },
        LinkFault::Rate(rate) => Policy { rate: Some(rate), ..good },
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn unsupported(error: std::io::Error) -> Failure {
    Exit::Unsupported.with_message(error)
}

fn unrecorded(error: std::io::Error) -> Failure {
    Exit::Io.with_message(format!("cannot write faults.jsonl: {error}"))
}

/// A directed link, as the indexes of its sending and its receiving host.
pub(crate) type Link = (usize, usize);

/// A fault that has been injected and not yet healed.
#[derive(Debug)]
pub(super) struct ActiveFault {
    pub(crate) id: u64,
    pub(crate) fault: Fault,
    pub(crate) targets: Vec<String>,
    pub(crate) begun: Instant,
    pub(crate) until: Option<Instant>,
    /// The nodes, files and links that are still to be restored.
    pub(crate) affected: Affected,
    /// The effect that has been counted so far, such as kills and downtime. More is added as nodes
    /// and links are restored.
    pub(crate) done: Effect,
}

/// The links, nodes or files that a fault has changed and that are not restored yet. A failed
/// attempt to restore them can be continued.
#[derive(Debug)]
pub(crate) enum Affected {
    Links {
        links: Vec<Link>,
        policy: Policy,
        before: Vec<Counters>,
    },
    Down {
        nodes: Vec<usize>,
    },
    /// Paused nodes, each with the time at which it stopped.
    Stopped {
        nodes: Vec<(usize, Instant)>,
    },
    /// Nodes in a crash loop, each with the time of its next kill or start.
    Loop {
        nodes: Vec<(usize, Instant)>,
    },
    /// Client hosts whose processes are paused, or were killed.
    Clients {
        hosts: Vec<usize>,
        is_paused: bool,
    },
    SlowDisks {
        nodes: Vec<(usize, SlowDisk)>,
        delay: Duration,
    },
    Clocks {
        nodes: Vec<usize>,
        skew: Skew,
        gauges: RefCell<Vec<Gauge>>,
    },
    /// Nodes whose files were damaged, or that were removed from the cluster. The nodes in `down`
    /// are stopped, but have no damage to undo.
    Damaged {
        damages: Vec<Damage>,
        down: Vec<usize>,
    },
}

impl Affected {
    /// Returns whether the processes or files of this host are affected.
    pub(crate) fn holds(&self, node: usize) -> bool {
        match self {
            Affected::Links { .. } => false,
            Affected::Down { nodes }
            | Affected::Clocks { nodes, .. }
            | Affected::Clients { hosts: nodes, .. } => nodes.contains(&node),
            Affected::SlowDisks { nodes, .. } => nodes.iter().any(|(at, _)| *at == node),
            Affected::Stopped { nodes } | Affected::Loop { nodes } => {
                nodes.iter().any(|(at, _)| *at == node)
            }
            Affected::Damaged { damages, down } => {
                damages.iter().any(|damage| damage.node == node) || down.contains(&node)
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Affected::Links { links, .. } => links.is_empty(),
            Affected::Down { nodes }
            | Affected::Clocks { nodes, .. }
            | Affected::Clients { hosts: nodes, .. } => nodes.is_empty(),
            Affected::SlowDisks { nodes, .. } => nodes.is_empty(),
            Affected::Stopped { nodes } | Affected::Loop { nodes } => nodes.is_empty(),
            Affected::Damaged { damages, down } => damages.is_empty() && down.is_empty(),
        }
    }
}
