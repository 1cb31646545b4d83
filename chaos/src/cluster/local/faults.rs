//! Applies faults to the processes, files and links of a local cluster, measures their effects, and
//! undoes them.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use launcher::{ProcessState, describe_exit};
use nix::sys::signal::Signal;

use super::damage::Damage;
use super::{Local, Node};
use crate::cluster::conditions::policy_of;
use crate::cluster::{Hosts, NodeState, Order, ms};
use crate::exit::{Exit, Failure};
use crate::fault::aim::{Change, Link};
use crate::fault::effect::Effect;
use crate::fault::skew::Skew;
use crate::fault::{Fault, ProcessFault};
use crate::host::clock::{self, Clock, Gauge};
use crate::host::link::{Counters, LinkChange, Policy};
use crate::host::namespaces::Host;
use crate::host::processes::HostProcesses;
use crate::process::Process;

/// The range from which a crash loop draws each uptime and downtime of a node, in milliseconds.
const LOOP_MS: std::ops::Range<u64> = 20..600;

impl Hosts for Local {
    fn check(&self, fault: &Fault) -> Result<(), Failure> {
        self.monitor.runner().map_or(Ok(()), |runner| runner.deployment.system.check(fault))
    }

    fn begin(&mut self, order: &Order<'_>) -> Result<(), Failure> {
        let mut done = Effect::default();
        let affected = match order.change {
            Change::Processes(fault, hosts) if hosts.iter().any(|at| *at >= self.nodes.len()) => {
                self.break_clients(*fault, hosts, &mut done)?
            }
            Change::Processes(fault, hosts) => {
                self.check_nodes_run(hosts)?;
                affected_by(*fault, hosts)
            }
            Change::Links(policy, links) => self.break_links(links, *policy)?,
            Change::Transfer(_) => return Ok(()),
        };
        let change = order.change.clone();
        let mut held = Held { id: order.id, change, begun: Instant::now(), affected, done };
        let outcome = match order.change {
            Change::Processes(fault, hosts) => self.break_nodes(&mut held, *fault, hosts),
            _ => Ok(()),
        };
        // Also after an error, `held` knows what has to be undone.
        self.held.push(held);
        outcome
    }

    fn is_in_force(&self, id: u64) -> bool {
        self.held.iter().any(|held| held.id == id && !held.affected.is_empty())
    }

    fn holds(&self, id: u64, host: usize) -> bool {
        self.held.iter().any(|held| held.id == id && held.affected.holds(host))
    }

    fn effect(&mut self, id: u64) -> Result<Effect, Failure> {
        self.with_held(id, |local, held| local.effect_until_now(held))
    }

    fn end(&mut self, id: u64) -> Result<Effect, Failure> {
        let effect = self.with_held(id, |local, held| local.release(held).map(|()| held.done))?;
        self.held.retain(|held| held.id != id);
        Ok(effect)
    }

    fn turn(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            node.poll_exit();
        }
        self.turn_crash_loops()
    }

    fn check_running(&mut self) -> Result<(), Failure> {
        match self.nodes.iter().find(|node| node.failed().is_some()) {
            Some(node) => Err(Exit::Late.with_message(node.describe_state())),
            None => Ok(()),
        }
    }

    fn node_states(&mut self) -> Vec<NodeState> {
        let state = |(node, host): (&Node, &Host)| {
            let ended = node.failed().map(describe_exit);
            NodeState {
                process: if ended.is_some() { "ended".into() } else { node.state().to_string() },
                ended,
                pid: node.pid(),
                address: host.address.to_string(),
                peer_addr: Some(node.peer_addr.clone()),
                http_addr: node.http_addr.clone(),
                log: Some(node.log_file.clone()),
                data: Some(self.options.dir.join(&node.name)),
            }
        };
        self.nodes.iter().zip(self.network.hosts()).map(state).collect()
    }
}

impl Local {
    /// Runs `work` on fault `id`, which is taken out of `self.held` meanwhile, so that `policy_of`
    /// sees only the other faults. Returns an empty effect if there is no such fault.
    fn with_held(
        &mut self,
        id: u64,
        work: impl FnOnce(&mut Local, &mut Held) -> Result<Effect, Failure>,
    ) -> Result<Effect, Failure> {
        let Some(at) = self.held.iter().position(|held| held.id == id) else {
            return Ok(Effect::default());
        };
        let mut held = self.held.remove(at);
        let outcome = work(self, &mut held);
        self.held.insert(at, held);
        outcome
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
        for at in hosts {
            let name = &self.network.hosts()[*at].name;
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

    /// Applies `skew` to the clock of node `at`. If that changes the node's libfaketime settings,
    /// as a new clock speed does, the node is restarted, and the kill and downtime are added to
    /// `done`.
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

    fn effect_until_now(&mut self, held: &Held) -> Result<Effect, Failure> {
        let down = |nodes: &[Node], at: usize| {
            nodes[at].down_since().map_or(0, |since| ms(since.elapsed()))
        };
        let mut effect = held.done;
        match &held.affected {
            Affected::Clients { hosts, is_paused: true } => {
                let is_stopped = |at: &&usize| {
                    let pids = self.processes_on(**at).pids();
                    pids.into_iter().filter_map(Process::find).any(Process::is_stopped)
                };
                effect.stopped_ms += ms(held.begun.elapsed()).max(1)
                    * hosts.iter().filter(is_stopped).count() as u64;
            }
            Affected::Clients { hosts, is_paused: false } => {
                effect.down_ms += ms(held.begun.elapsed()) * hosts.len() as u64
            }
            Affected::SlowDisks { nodes, .. } => {
                for (at, before) in nodes {
                    effect.syncs_delayed += self.disks[*at].delay()?.count()? - before;
                }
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

    /// Advances the crash loops: each node whose next step is due is killed if it runs, and started
    /// if it is down.
    fn turn_crash_loops(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        for number in 0..self.held.len() {
            let Affected::Loop { nodes } = &self.held[number].affected else { continue };
            for (place, (at, next)) in nodes.clone().into_iter().enumerate() {
                if next > now {
                    continue;
                }
                // Set before the attempt, so that a failed one is not repeated at once.
                let pause = Duration::from_millis(self.random.u64(LOOP_MS));
                if let Affected::Loop { nodes } = &mut self.held[number].affected {
                    nodes[place] = (at, now + pause);
                }
                if self.nodes[at].down_since().is_none() {
                    self.held[number].done.killed += u64::from(self.nodes[at].kill()?);
                } else {
                    self.held[number].done.down_ms += self.start_if_down(at)?;
                }
            }
        }
        Ok(())
    }

    /// Fails if one of these nodes is not running.
    fn check_nodes_run(&mut self, hosts: &[usize]) -> Result<(), Failure> {
        for at in hosts {
            self.nodes[*at].poll_exit();
            if self.nodes[*at].state() != ProcessState::Running {
                return Err(Exit::Inconclusive
                    .with_message(format!("not running: {}", self.nodes[*at].describe_state())));
            }
        }
        Ok(())
    }

    /// Applies a process fault to the nodes in `hosts`. Every node that may have been changed is
    /// listed in `held.affected`, so that it can be restored even after an error.
    fn break_nodes(
        &mut self,
        held: &mut Held,
        fault: ProcessFault,
        hosts: &[usize],
    ) -> Result<(), Failure> {
        let Held { id, affected, done, .. } = held;
        match affected {
            Affected::Links { .. } | Affected::Loop { .. } | Affected::Clients { .. } => {}
            Affected::SlowDisks { nodes, delay } => {
                for at in hosts {
                    let disk = self.disks[*at].delay()?;
                    nodes.push((*at, disk.count()?));
                    disk.set(*delay)?;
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
                self.check_nodes_run(&Vec::from_iter(0..self.nodes.len()))?;
                self.recover(hosts[0], nodes, done)?;
            }
            Affected::Down { nodes } if fault == ProcessFault::PowerCut => {
                self.cut_power(hosts, done)?;
                self.start_all(nodes, done)?;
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
                if fault == ProcessFault::Replace && self.held.is_empty() {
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

    /// Starts `nodes`, removing each from the list once it has started, and adds their downtime to
    /// `done`.
    fn start_all(&mut self, nodes: &mut Vec<usize>, done: &mut Effect) -> Result<(), Failure> {
        while let Some(at) = nodes.first().copied() {
            done.down_ms += self.start_if_down(at)?;
            nodes.remove(0);
        }
        Ok(())
    }

    /// Starts node `at` if it is down. Returns its downtime in milliseconds, which is at least 1,
    /// or 0 if the node was not down.
    pub(super) fn start_if_down(&mut self, at: usize) -> Result<u64, Failure> {
        let Some(since) = self.nodes[at].down_since() else { return Ok(0) };
        self.start_node(at)?;
        Ok(ms(since.elapsed()).max(1))
    }

    /// Adds the network faults in `policy` to `links`, and saves their packet counters so that the
    /// effect can be measured later.
    fn break_links(&mut self, links: &[Link], policy: Policy) -> Result<Affected, Failure> {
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
        Ok(Affected::Links { links: links.to_vec(), policy, before })
    }

    /// Returns the combination of all active network faults on the link from host `from` to host
    /// `to`.
    fn policy_of(&self, from: usize, to: usize) -> Policy {
        policy_of((from, to), self.held.iter().map(|held| &held.change))
    }

    /// Undoes the fault `held` by restoring the nodes, files and links that it still affects. After
    /// an error, another call continues where this one stopped.
    fn release(&mut self, held: &mut Held) -> Result<(), Failure> {
        if let Affected::Links { links, .. } = &held.affected {
            let effect = self.effect_until_now(held)?;
            let changes: Vec<_> = links
                .iter()
                .map(|&(from, to)| LinkChange { from, to, policy: self.policy_of(from, to) })
                .collect();
            self.network.set(&changes)?;
            held.done = effect;
            return Ok(());
        }
        if let Affected::Clients { .. } | Affected::SlowDisks { .. } | Affected::Clocks { .. } =
            held.affected
        {
            held.done = self.effect_until_now(held)?;
        }
        let Held { change, affected, done, .. } = held;
        match affected {
            Affected::Links { .. } => {}
            Affected::Clients { hosts, .. } => {
                for at in hosts.drain(..) {
                    self.processes_on(at).signal(Signal::SIGCONT);
                }
            }
            Affected::SlowDisks { nodes, .. } => {
                nodes.iter().try_for_each(|(at, _)| self.disks[*at].heal())?;
                nodes.clear();
            }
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
                if matches!(change, Change::Processes(ProcessFault::Remove, _))
                    && self.held.is_empty()
                {
                    self.await_voters()?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the initial record of what must be restored when the process fault `fault` on `hosts` is
/// healed.
fn affected_by(fault: ProcessFault, hosts: &[usize]) -> Affected {
    let now = Instant::now();
    match fault {
        ProcessFault::Kill
        | ProcessFault::Restart
        | ProcessFault::PowerCut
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

fn unsupported(error: std::io::Error) -> Failure {
    Exit::Unsupported.with_message(error)
}

/// An active fault of a local cluster, with what is needed to measure and undo it.
#[derive(Debug)]
pub(super) struct Held {
    id: u64,
    change: Change,
    begun: Instant,
    /// The nodes, files and links that are still to be restored.
    affected: Affected,
    /// The effect that has been counted so far, such as kills and downtime. More is added as nodes
    /// and links are restored.
    done: Effect,
}

/// The links, nodes or files that a fault has changed and that are not restored yet. A failed
/// attempt to restore them can be continued.
#[derive(Debug)]
enum Affected {
    Links {
        links: Vec<Link>,
        policy: Policy,
        before: Vec<Counters>,
    },
    Down {
        nodes: Vec<usize>,
    },
    /// Paused nodes, each with the time at which it was paused.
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
    /// Nodes with a slow disk, each with the number of syncs that earlier faults had delayed.
    SlowDisks {
        nodes: Vec<(usize, u64)>,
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
    fn holds(&self, node: usize) -> bool {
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

    fn is_empty(&self) -> bool {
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
